//! The syntax that the schedule files of all simulators share: a header, and then one item on each
//! line. An error names the line, the cause and the fix.

use super::TextError;
use super::actions::AnyAction;
use super::settings::AnySettings;
use super::step::{SourceLine, Step, TIME};
use super::timers;
use super::value::{FieldType, Notation};
use std::collections::BTreeMap;

/// The name and the versions of a file format.
pub struct Format {
    pub name: &'static str,
    pub oldest_version: u64,
    /// The first version with words and units. Earlier ones have only numbers.
    pub worded_version: u64,
    /// The version that is written. It changes whenever an existing file would run differently.
    pub version: u64,
}

impl Format {
    pub fn header(&self) -> String {
        format!("{} {}\n", self.name, self.version)
    }

    /// Checks a file's header, and splits the rest into words, without comments and blank lines.
    pub fn read<'a>(&self, text: &'a str) -> Result<File<'a>, TextError> {
        let mut lines = split_lines(text);
        let (line, header) = lines.next().unwrap_or((1, Vec::new()));
        let version = self.parse_header(&header).map_err(|what| TextError { line, what })?;
        Ok(File { version, lines: lines.collect() })
    }

    fn parse_header(&self, words: &[&str]) -> Result<u64, String> {
        let Self { name, oldest_version, version: latest, .. } = *self;
        let version = match words {
            [first, version] if first.eq_ignore_ascii_case(name) => version.parse().ok(),
            _ => None,
        };

        match version {
            Some(version) if (oldest_version..=latest).contains(&version) => Ok(version),
            Some(version) => Err(format!(
                "this schedule has version {version}, but this build supports {oldest_version} to \
                 {latest} and would run it differently; use the build that wrote it"
            )),
            None => Err(format!("a schedule begins with `{name} {latest}`; write that")),
        }
    }
}

/// Returns the number and the words of each line that has more than a comment.
pub fn split_lines(text: &str) -> impl Iterator<Item = (usize, Vec<&str>)> {
    // Accept the line endings of all systems.
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let lines = lines.map(|line| {
        let content = line.split('#').next().unwrap_or_default();
        content.split_whitespace().collect::<Vec<_>>()
    });
    (1..).zip(lines).filter(|(_, words)| !words.is_empty())
}

/// Returns the first word of a file in lower case, which names its format.
pub fn format_name(text: &str) -> String {
    split_lines(text).next().map(|(_, words)| words[0].to_ascii_lowercase()).unwrap_or_default()
}

/// A schedule file with a valid header.
pub struct File<'a> {
    pub version: u64,
    /// The number and the words of each item's line.
    pub lines: Vec<(usize, Vec<&'a str>)>,
}

impl File<'_> {
    /// Passes the words of each line to `parse_line`, the first of them in lower case.
    pub fn parse_lines(
        &self,
        mut parse_line: impl FnMut(&[&str]) -> Result<(), String>,
    ) -> Result<(), TextError> {
        for (line, words) in &self.lines {
            let first = words[0].to_ascii_lowercase();
            let words = [&[first.as_str()], &words[1..]].concat();
            parse_line(&words).map_err(|what| TextError { line: *line, what })?;
        }
        Ok(())
    }

    fn beginning_with(&self, first: &str) -> impl DoubleEndedIterator<Item = &(usize, Vec<&str>)> {
        self.lines.iter().filter(move |(_, words)| words[0].eq_ignore_ascii_case(first))
    }

    /// Returns the line that decides a setting, which is the last one.
    fn find_setting(&self, key: &str) -> Option<&(usize, Vec<&str>)> {
        self.beginning_with("set")
            .rfind(|(_, words)| words.get(1).is_some_and(|word| word.eq_ignore_ascii_case(key)))
    }

    pub fn has_setting(&self, key: &str) -> bool {
        self.find_setting(key).is_some()
    }

    /// Applies all `set` lines.
    pub fn parse_settings(&self, settings: &mut impl AnySettings) -> Result<(), TextError> {
        self.parse_lines(|words| match words {
            ["set", key, _] if timers::KEYS.contains(&&*key.to_ascii_lowercase()) => Ok(()),
            ["set", rest @ ..] => settings.parse_line(rest),
            _ => Ok(()),
        })?;
        timers::apply(self, settings)
    }

    /// Gives each of the settings `keys` its value in `defaults`, unless a line has set it.
    pub fn apply_defaults<S: AnySettings>(&self, settings: &mut S, defaults: &S, keys: &[&str]) {
        for key in keys.iter().filter(|key| !self.has_setting(key)) {
            settings.set(key, defaults.get(key));
        }
    }

    /// Returns the steps of all `at` lines in time order. Simultaneous steps keep their order.
    pub fn parse_steps<A: AnyAction>(&self) -> Result<Vec<(u64, Step<A>)>, TextError> {
        let mut all = Vec::new();
        for &(line, ref words) in self.beginning_with("at") {
            let (time, steps) =
                parse_step_line(&words[1..]).map_err(|what| TextError { line, what })?;
            let line = SourceLine(Some(line));
            all.extend(steps.into_iter().map(|step| (time, Step { line, ..step })));
        }

        all.sort_by_key(|(time, _)| *time);
        Ok(all)
    }

    /// Finds the line of a problem. A problem without a line of its own gets the last one.
    pub fn locate(&self, problem: Problem) -> TextError {
        let found = match problem.item {
            Item::Line(line) => return TextError { line, what: problem.what },
            Item::Setting(key) if key.contains("_ticks") => {
                [key].into_iter().chain(timers::KEYS).find_map(|key| self.find_setting(key))
            }
            Item::Setting(key) => self.find_setting(key),
            Item::Link(index) => self.beginning_with("link").nth(index),
            Item::Step(index) => self.beginning_with("at").nth(index),
            Item::Topology => None,
        };

        let line = found.or(self.lines.last()).map_or(1, |(line, _)| *line);
        TextError { line, what: problem.what }
    }
}

/// A part of a plan that contradicts another one.
#[derive(Debug)]
pub struct Problem {
    item: Item,
    what: String,
}

/// A part of a plan. Links and steps are identified by their indexes.
#[derive(Clone, Copy, Debug)]
pub enum Item {
    Setting(&'static str),
    Link(usize),
    Step(usize),
    Line(usize),
    Topology,
}

impl Item {
    pub fn problem(self, what: impl Into<String>) -> Problem {
        Problem { item: self, what: what.into() }
    }
}

/// The `KEY=VALUE` words of a line.
pub struct Pairs<'a>(BTreeMap<String, &'a str>);

impl<'a> Pairs<'a> {
    /// Splits the words that follow `keyword`, which may have each of the `keys` once.
    pub fn parse(keyword: &str, words: &[&'a str], keys: &[&str]) -> Result<Self, String> {
        let mut pairs = BTreeMap::new();
        for word in words {
            let Some((key, value)) = word.split_once('=') else {
                return Err(format!(
                    "`{word}` is not a key with a value; write KEY=VALUE, without spaces"
                ));
            };

            let key = key.to_ascii_lowercase();
            if !keys.contains(&key.as_str()) {
                let known = if keys.is_empty() { "none".to_owned() } else { keys.join(", ") };
                return Err(format!(
                    "`{keyword}` has no key `{key}`; write only its keys: {known}"
                ));
            }
            if pairs.insert(key.clone(), value).is_some() {
                return Err(format!("`{key}` appears twice; remove one"));
            }
        }
        Ok(Self(pairs))
    }

    /// Adds each of these pairs whose key is missing.
    pub fn with_defaults(mut self, defaults: &[(&str, &'a str)]) -> Self {
        for (key, text) in defaults {
            self.0.entry((*key).to_owned()).or_insert(text);
        }
        self
    }

    pub fn text(&self, key: &str) -> Option<&'a str> {
        self.0.get(key).copied()
    }

    pub fn required(&self, notation: &Notation) -> Result<&'a str, String> {
        let key = notation.key;
        let missing =
            || format!("`{key}` is missing; write `{key}=` and {}", notation.expectation());
        self.text(key).ok_or_else(missing)
    }

    pub fn get<T: FieldType>(&self, notation: &Notation) -> Result<T, String> {
        notation.parse(self.required(notation)?).map(T::from_value)
    }
}

/// Formats an `at` line, given the text of its step.
pub fn step_line(time: u64, step: &str) -> String {
    format!("at {} {step}\n", TIME.unit.format(time))
}

/// Parses the words after `at`, and returns the time with the steps.
fn parse_step_line<A: AnyAction>(words: &[&str]) -> Result<(u64, Vec<Step<A>>), String> {
    let is_optional = words.get(1).is_some_and(|word| word.eq_ignore_ascii_case("try"));
    let Some([keyword, pairs @ ..]) = words.get(1 + usize::from(is_optional)..) else {
        return Err("`at` lacks a time or an action; write `at TIME ACTION KEY=VALUE …`".to_owned());
    };

    let time = u64::from_value(TIME.parse(words[0])?);
    let steps = Step::parse(keyword, pairs)?.into_iter();
    Ok((time, steps.map(|step| Step { is_optional, ..step }).collect()))
}
