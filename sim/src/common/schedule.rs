//! The parts of the schedule format that all simulators share: the fault [`Mode`], the [`Class`]
//! of an action, the macros that define a simulator's actions and settings, and the line parser.

pub(crate) mod shrink;

use super::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Selects whether the faults of a run stay within Holm's fault model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Only faults that Holm tolerates. No invariant may be violated.
    #[default]
    Within,
    /// Clocks drift beyond the bound that leases assume. Lease reads may be stale, but all other
    /// invariants must hold.
    BeyondDrift,
    /// The disks of a majority fail at once. Acknowledged writes may be lost and commits may stop,
    /// but all other invariants must hold. Node simulator only.
    BeyondDisks,
}

/// The category of a scheduled action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// A network fault.
    Link,
    /// A process fault, such as a kill, a pause or a power cut.
    Process,
    /// A disk fault.
    Disk,
    /// A clock fault.
    Clock,
    /// An operator's action, such as a membership change.
    Operator,
    /// A client request.
    Client,
}

impl Class {
    /// Returns whether this is a class of faults, as opposed to operator actions and client
    /// requests.
    #[must_use]
    pub const fn is_fault(self) -> bool {
        !matches!(self, Self::Operator | Self::Client)
    }
}

/// A parse error in a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TextError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the problem and its fix.
    pub what: String,
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
    }
}

impl std::error::Error for TextError {}

/// The location of a member: an island of data members, or the witness's own island.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Site {
    Data(u64),
    Witness,
}

impl Site {
    /// Returns a member's site if the data members alternate between two sites.
    pub(crate) const fn alternating(member: u64, witness: u64) -> Self {
        if member == witness { Self::Witness } else { Self::Data(2 - member % 2) }
    }
}

/// Returns whether the ordinary plan of this seed has a witness, as one in eight does.
pub(crate) const fn has_witness(seed: u64) -> bool {
    const WITNESS_STREAM: u64 = 17;

    Random::new(seed, WITNESS_STREAM).one_in(8)
}

/// The keys of an action whose values are member numbers.
pub(crate) const MEMBER_KEYS: [&str; 7] = ["member", "from", "to", "a", "b", "leaves", "at"];

/// Defines a simulator's action enum and its text form from a list of classes, keywords, variant
/// names and keys.
macro_rules! actions {
    (
        $(#![$attribute:meta])*
        $($(#[$doc:meta])* $class:ident $word:literal $name:ident { $($field:ident),* })*
    ) => {
        /// A scheduled fault, operator action or client request. Members are numbered from 1; times
        /// and durations are in simulated microseconds.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs, reason = "the fields' names are the keys of the schedule's text")]
        $(#[$attribute])*
        pub enum Action {
            $($(#[$doc])* $name { $($field: u64),* },)*
        }

        impl Action {
            /// The keywords of all actions, each with its class and keys.
            pub const KEYWORDS: &[(&str, $crate::Class, &[&str])] =
                &[$(($word, $crate::Class::$class, &[$(stringify!($field)),*]),)*];

            /// Returns the keyword that names this action in a schedule.
            #[must_use]
            pub const fn keyword(&self) -> &'static str {
                match self { $(Self::$name { .. } => $word,)* }
            }

            /// Returns the class of this action.
            #[must_use]
            pub const fn class(&self) -> $crate::Class {
                match self { $(Self::$name { .. } => $crate::Class::$class,)* }
            }

            /// Returns the keys of this action with their values.
            #[must_use]
            pub fn fields(&self) -> Vec<(&'static str, u64)> {
                match self { $(Self::$name { $($field),* } => {
                    vec![$((stringify!($field), *$field)),*]
                })* }
            }

            /// Builds the action with the given keyword, calling `value` for each of its keys.
            /// Returns `None` if the keyword is unknown.
            ///
            /// # Errors
            /// Passes on the first error that `value` returns.
            pub fn build<E>(
                keyword: &str,
                mut value: impl FnMut(&'static str) -> Result<u64, E>,
            ) -> Option<Result<Self, E>> {
                match keyword {
                    $($word => {
                        #[allow(unused_mut, reason = "some have no fields")]
                        let mut built = || {
                            Ok(Self::$name { $($field: value(stringify!($field))?),* })
                        };
                        Some(built())
                    })*
                    _ => None,
                }
            }

            /// Returns whether this action is a fault.
            #[must_use]
            pub const fn is_fault(&self) -> bool {
                self.class().is_fault()
            }

            /// Returns the duration in microseconds, or `None` for an instantaneous action.
            #[must_use]
            pub fn duration(&self) -> Option<u64> {
                self.field("lasting")
            }

            /// Returns the value of a key, or `None` if this action has no such key.
            #[must_use]
            pub fn field(&self, key: &str) -> Option<u64> {
                let fields = self.fields();
                fields.iter().find(|(name, _)| *name == key).map(|(_, value)| *value)
            }

            /// Returns a copy of this action in which `key` has the given value.
            #[must_use]
            pub fn with(&self, key: &str, value: u64) -> Self {
                let fields = self.fields();
                let find = |name| fields.iter().find(|(key, _)| *key == name);
                let built = Self::build(self.keyword(), |name| {
                    let old_value = find(name).map_or(0, |(_, value)| *value);
                    Ok::<_, std::convert::Infallible>(if name == key { value } else { old_value })
                });

                match built {
                    Some(Ok(built)) => built,
                    _ => unreachable!("the keyword is known"),
                }
            }

            /// Returns whether this action involves a member whose number is above `member`.
            #[must_use]
            pub fn involves_member_above(&self, member: u64) -> bool {
                let members = $crate::common::schedule::MEMBER_KEYS;
                self.fields().iter().any(|(key, value)| members.contains(key) && *value > member)
            }

            /// Formats the action as it appears in a schedule, after the time.
            pub(crate) fn text(&self) -> String {
                let fields = self.fields().into_iter();
                let fields: String = fields.map(|(key, value)| format!(" {key}={value}")).collect();
                format!("{}{fields}", self.keyword())
            }

            /// Parses an action from its keyword and its `KEY=NUMBER` words.
            pub(crate) fn parse(keyword: &str, rest: &[&str]) -> Result<Self, String> {
                let mut pairs = $crate::common::schedule::parse_pairs(rest)?;
                let built = Self::build(keyword, |key| {
                    let missing = || format!("`{key}` is missing; write `{key}=NUMBER`");
                    pairs.remove(key).ok_or_else(missing)
                });
                let Some(action) = built else {
                    let words: Vec<&str> = Self::KEYWORDS.iter().map(|(word, ..)| *word).collect();
                    let words = words.join(", ");
                    return Err(format!("unknown action `{keyword}`; expected one of {words}"));
                };

                let action = action?;
                match pairs.keys().next() {
                    Some(key) => Err(format!("`{keyword}` has no key `{key}`; remove it")),
                    None => Ok(action),
                }
            }
        }
    };
}
pub(crate) use actions;

/// Defines a simulator's numeric settings and their text form from a list of keys, defaults and
/// bounds.
macro_rules! settings {
    (
        $(#![$attribute:meta])*
        $($(#[$doc:meta])* $key:ident = $default:literal in $low:literal ..= $high:expr;)*
    ) => {
        /// The numeric settings of a run.
        #[derive(Clone, Debug, PartialEq, Eq)]
        $(#[$attribute])*
        pub struct Settings {
            $($(#[$doc])* pub $key: u64,)*
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($key: $default),* }
            }
        }

        impl Settings {
            /// Returns each setting's key, value and allowed range.
            #[must_use]
            pub fn all(&self) -> Vec<(&'static str, u64, std::ops::RangeInclusive<u64>)> {
                vec![$((stringify!($key), self.$key, $low..=$high)),*]
            }

            /// Returns a mutable reference to the setting with this key, if there is one.
            pub fn value(&mut self, key: &str) -> Option<&mut u64> {
                match key { $(stringify!($key) => Some(&mut self.$key),)* _ => None }
            }

            /// Formats the settings as the `set` lines of a schedule.
            pub(crate) fn text(&self) -> String {
                let all = self.all().into_iter();
                all.map(|(key, value, _)| format!("set {key} {value}\n")).collect()
            }

            /// Applies one `set` line, given the words after `set`.
            pub(crate) fn set(&mut self, rest: &[&str]) -> Result<(), String> {
                let [key, value] = rest else {
                    let as_in = "as in `set members 3`";
                    return Err(format!("`set` takes a key and a value, {as_in}"));
                };
                let number = $crate::common::schedule::parse_number(key, value)?;

                let all = self.all();
                let Some((_, _, allowed)) = all.iter().find(|(name, ..)| name == key) else {
                    let keys = all.iter().map(|(key, ..)| *key).collect::<Vec<_>>().join(", ");
                    return Err(format!("`{key}` is not a setting; expected one of {keys}"));
                };
                if !allowed.contains(&number) {
                    let low = allowed.start();
                    let high = allowed.end();
                    let bounds = format!("write a number from {low} to {high}");
                    return Err(format!("`{key}` is {number}; {bounds}"));
                }

                if let Some(value) = self.value(key) {
                    *value = number;
                }
                Ok(())
            }
        }
    };
}
pub(crate) use settings;

/// Checks that the first line of a schedule has the format `name` and one of the `versions` (in
/// ascending order), then passes the words of each further line to `parse_line`, skipping comments
/// and blank lines. Returns the schedule's version.
pub(crate) fn parse_lines(
    text: &str,
    name: &str,
    versions: &[u64],
    mut parse_line: impl FnMut(&[&str]) -> Result<(), String>,
) -> Result<u64, TextError> {
    // Accept a byte order mark, and the line endings of all systems.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = (1..).zip(text.lines());

    let (line, first) = lines.next().unwrap_or((1, ""));
    let version = check_version(first, name, versions).map_err(|what| TextError { line, what })?;

    for (line, text) in lines {
        let text = text.split('#').next().unwrap_or_default().trim();
        if !text.is_empty() {
            let words: Vec<&str> = text.split_whitespace().collect();
            parse_line(&words).map_err(|what| TextError { line, what })?;
        }
    }
    Ok(version)
}

/// Parses the header line `NAME VERSION` of a schedule, and returns the version if this build
/// supports it.
fn check_version(header: &str, name: &str, versions: &[u64]) -> Result<u64, String> {
    let latest = versions.last().expect("there is a version");
    let Some(version) = header.strip_prefix(name).and_then(|rest| rest.strip_prefix(' ')) else {
        return Err(format!("a schedule begins with `{name} {latest}`; write that"));
    };

    let version = parse_number(name, version.trim())?;
    if versions.contains(&version) {
        return Ok(version);
    }

    let supported: Vec<String> = versions.iter().map(u64::to_string).collect();
    let supported = supported.join(" and ");
    Err(format!(
        "this schedule has version {version}, but this build supports {supported} and would run it \
         differently; use the build that wrote it"
    ))
}

/// Parses the time of an `at` line and appends the action. Fails if the time precedes that of the
/// previous action.
pub(crate) fn push_action<H>(
    actions: &mut Vec<(u64, H)>,
    time: &str,
    parse_action: impl FnOnce() -> Result<H, String>,
) -> Result<(), String> {
    let time = parse_number("at", time)?;
    if let Some((previous_time, _)) = actions.last()
        && *previous_time > time
    {
        return Err(format!("`at` is {time}, before the line above; write the lines in order"));
    }

    actions.push((time, parse_action()?));
    Ok(())
}

pub(crate) fn parse_number(key: &str, value: &str) -> Result<u64, String> {
    value.parse().map_err(|_| format!("`{key}` is `{value}`; write a whole number"))
}

/// Parses `KEY=NUMBER` words into a map, rejecting duplicate keys.
pub(crate) fn parse_pairs<'a>(words: &[&'a str]) -> Result<BTreeMap<&'a str, u64>, String> {
    let mut pairs = BTreeMap::new();
    for word in words {
        let Some((key, value)) = word.split_once('=') else {
            return Err(format!("`{word}` is not a key with a value; write KEY=NUMBER"));
        };
        if pairs.insert(key, parse_number(key, value)?).is_some() {
            return Err(format!("`{key}` appears twice; remove one"));
        }
    }
    Ok(pairs)
}

/// Parses `KEY=NUMBER` words that must have exactly the given keys, and returns the values in the
/// order of `keys`.
pub(crate) fn parse_values<const N: usize>(
    words: &[&str],
    keys: [&str; N],
) -> Result<[u64; N], String> {
    let pairs = parse_pairs(words)?;
    if let Some(other) = pairs.keys().find(|key| !keys.contains(key)) {
        return Err(format!("unknown key `{other}`; expected one of {}", keys.join(", ")));
    }

    let mut values = [0; N];
    for (value, key) in values.iter_mut().zip(keys) {
        let parsed = pairs.get(key);
        *value = *parsed.ok_or_else(|| format!("`{key}` is missing; write `{key}=NUMBER`"))?;
    }
    Ok(values)
}

/// Checks that every member that an action refers to exists.
pub(crate) fn check_members(
    time: u64,
    word: &str,
    fields: &[(&'static str, u64)],
    members: u64,
) -> Result<(), String> {
    let exists = |member: &u64| (1..=members).contains(member);
    let unknown_member =
        fields.iter().find(|(key, value)| MEMBER_KEYS.contains(key) && !exists(value));
    let Some((key, value)) = unknown_member else { return Ok(()) };
    Err(format!("at {time}, `{word}` has {key}={value}; members are 1 to {members}"))
}

/// Formats a count with the singular or plural form of a noun.
fn plural(count: usize, singular: &str, plural_form: &str) -> String {
    if count == 1 { format!("1 {singular}") } else { format!("{count} {plural_form}") }
}

/// Summarizes a schedule by its numbers of members, faults, operator steps and client operations.
/// `actions` holds the class of each action and, for a request, its client.
pub(crate) fn summarize(members: u64, actions: &[(Class, Option<u64>)]) -> String {
    let count = |matches_class: fn(Class) -> bool| {
        actions.iter().filter(|(class, _)| matches_class(*class)).count()
    };
    let clients: BTreeSet<u64> = actions.iter().filter_map(|(_, client)| *client).collect();
    let steps = count(|class| class == Class::Operator);
    format!(
        "{}, {}, {}, {} of {}, {} in all",
        plural(usize::try_from(members).unwrap_or(usize::MAX), "node", "nodes"),
        plural(count(Class::is_fault), "fault", "faults"),
        plural(steps, "operator's step", "operators' steps"),
        plural(count(|class| class == Class::Client), "operation", "operations"),
        plural(clients.len(), "client", "clients"),
        plural(actions.len(), "event", "events"),
    )
}
