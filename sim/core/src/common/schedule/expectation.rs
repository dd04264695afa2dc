//! [`Expectation`]: the state that a schedule requires of its members, and its `expect` line.
//!
//! ```text
//! at 1.1s expect member=2,3 role=follower term=2.. log=1,2,2 within=500ms
//! ```
//!
//! An expectation proves that a run has reached the situation that its author had in mind. It only
//! reads, so a run is the same without it.

use super::TextError;
use super::deviation::NO_LEADER;
use super::step::{self, Naming, SourceLine, Step, TIME};
use super::text::{File, Item, Pairs, Problem};
use super::value::{FieldType, Notation, Unit};
use crate::common::violation::Violation;
use crate::trace::{Trace, TraceEvent};
use std::fmt;
use std::ops::RangeInclusive;

/// The checker that fails if an expectation is not met.
pub const CHECKER: &str = crate::trace::EXPECTATION_CHECKER;
pub const KEYWORD: &str = "expect";

const MEMBER: Notation = Notation::number("member", Unit::Plain);
const WITHIN: Notation = Notation::number("within", Unit::Micros);
/// The role of a member that is not running.
pub const DOWN: &str = "down";
const ROLES: [&str; 5] = ["follower", "pre-candidate", "candidate", "leader", DOWN];

/// Conditions that all the named members must meet at the same moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// The time of the first check, in microseconds.
    pub time: u64,
    /// The time for which the checks continue until one passes, in microseconds.
    pub within: u64,
    /// The number of the plan's steps that begin before the first check.
    pub steps_before: usize,
    members: Vec<u64>,
    naming: Naming,
    conditions: Vec<(Key, Wanted)>,
    /// Whether the line says `try`, so that a failure is only a warning.
    is_optional: bool,
    line: SourceLine,
}

/// A part of a member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Role,
    Term,
    /// The leader that the member knows, or 0.
    Leader,
    /// The candidate for which the member has voted in its term, or 0.
    Vote,
    /// The index before the log's first entry.
    Start,
    Last,
    /// The term of each entry in the log.
    Log,
    Durable,
    Commit,
    Applied,
    /// The voters, the old half of a joint configuration, and the learners, each in ascending
    /// order, according to the latest configuration in the member's log.
    Voters,
    Outgoing,
    Learners,
}

/// The keys by name, in the order of a line.
const KEYS: [(&str, Key); 13] = [
    ("role", Key::Role),
    ("term", Key::Term),
    ("leader", Key::Leader),
    ("vote", Key::Vote),
    ("start", Key::Start),
    ("last", Key::Last),
    ("log", Key::Log),
    ("durable", Key::Durable),
    ("commit", Key::Commit),
    ("applied", Key::Applied),
    ("voters", Key::Voters),
    ("outgoing", Key::Outgoing),
    ("learners", Key::Learners),
];

/// The value that a member has for a [`Key`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Actual {
    Role(&'static str),
    Number(u64),
    /// A member's id, or 0 for none.
    Member(u64),
    List(Vec<u64>),
}

/// The values that meet a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Wanted {
    Exactly(Actual),
    Range(RangeInclusive<u64>),
    AnyMember,
}

/// The members' states in a running simulation.
pub trait MemberStates {
    /// Returns a part of a member's state. A member that is down has only its role, and another
    /// protocol than Holm may not show a part.
    fn get(&self, member: u64, key: Key) -> Option<Actual>;

    /// Returns the running leader with the highest term.
    fn leader(&self) -> Option<u64>;
}

impl Expectation {
    /// Returns the time of the last check, in microseconds.
    pub const fn deadline(&self) -> u64 {
        self.time.saturating_add(self.within)
    }

    /// Replaces roles by ids, if there is a leader for them. An expectation with a deadline keeps
    /// its roles, because it waits for whichever member leads.
    pub fn resolve_roles(&mut self, leader: Option<u64>) {
        if self.within == 0
            && let Some(members) = self.ids(leader)
        {
            self.members = members;
            self.naming = Naming::ById;
        }
    }

    fn ids(&self, leader: Option<u64>) -> Option<Vec<u64>> {
        let id = |member: &u64| match self.naming {
            Naming::ById => Some(*member),
            Naming::ByRole => Some(step::member_at(*member, leader?)),
        };
        self.members.iter().map(id).collect()
    }

    pub fn is_met(&self, states: &impl MemberStates) -> bool {
        let meets_all = |member: &u64| self.unmet_keys(*member, states).next().is_none();
        self.ids(states.leader()).is_some_and(|members| members.iter().all(meets_all))
    }

    /// Returns why the expectation is not met, with the members' actual states, unless it is met.
    pub fn find_failure(&self, states: &impl MemberStates) -> Option<String> {
        let Some(members) = self.ids(states.leader()) else { return Some(NO_LEADER.to_owned()) };

        let mut findings = Vec::new();
        for member in members {
            let unmet: Vec<Key> = self.unmet_keys(member, states).collect();
            if unmet.is_empty() {
                continue;
            }

            // The other keys help to find the cause, except for a log that may be long.
            let all = KEYS.into_iter().map(|(_, key)| key);
            let known = all.filter(|key| states.get(member, *key).is_some());
            let others = known.filter(|key| *key != Key::Log && !unmet.contains(key));
            let unmet = describe_state(member, unmet.iter().copied(), states);
            findings.push(match states.get(member, Key::Role) {
                Some(Actual::Role(DOWN)) => format!("member {member} is down"),
                _ => {
                    let others = describe_state(member, others, states);
                    format!("member {member} has {unmet} (and {others})")
                }
            });
        }
        (!findings.is_empty()).then(|| findings.join("; "))
    }

    /// Traces the result of the last check. Fails unless it has passed, or the line has `try`.
    pub fn conclude(
        &self,
        failure: Option<String>,
        now: u64,
        trace: &mut Trace,
    ) -> Result<(), Violation> {
        let Some(failure) = failure else {
            trace.record(now, || TraceEvent::Note { says: format!("met: {self}") });
            return Ok(());
        };

        let line = self.line.0.map(|line| format!("line {line}: ")).unwrap_or_default();
        let says = format!("{line}`{self}` fails at {}: {failure}", TIME.unit.format(now));
        if !self.is_optional {
            return Err(Violation::found(CHECKER, says));
        }

        trace.record(now, || TraceEvent::Note { says: format!("not met: {self}: {failure}") });
        trace.add_warning(says);
        Ok(())
    }

    fn unmet_keys(&self, member: u64, states: &impl MemberStates) -> impl Iterator<Item = Key> {
        let is_unmet = move |(key, wanted): &&(Key, Wanted)| {
            // `try` passes over what a running black box does not show, such as its vote.
            let Some(actual) = states.get(member, *key) else {
                let is_down = states.get(member, Key::Role) == Some(Actual::Role(DOWN));
                return is_down || !self.is_optional;
            };

            // A member continues to follow a leader that is down or deposed.
            if (*key, wanted) == (Key::Leader, &Wanted::AnyMember) {
                return Some(actual) != states.leader().map(Actual::Member);
            }
            !wanted.accepts(&actual)
        };
        self.conditions.iter().filter(is_unmet).map(|(key, _)| *key)
    }

    /// Checks that each member that the expectation names exists in a cluster of this size.
    pub fn check_members(&self, members: u64) -> Result<(), Problem> {
        let mut named = self.members.clone();
        for (key, wanted) in &self.conditions {
            match wanted {
                Wanted::Exactly(Actual::Member(id @ 1..)) => named.push(*id),
                Wanted::Exactly(Actual::List(ids)) if *key != Key::Log => named.extend(ids),
                _ => {}
            }
        }

        if named.iter().any(|member| !(1..=members).contains(member)) {
            return Err(self.item().problem(format!(
                "`{self}` names a member that does not exist; members are 1 to {members}"
            )));
        }
        Ok(())
    }

    /// Returns the expectation as the subject of a problem.
    pub fn item(&self) -> Item {
        self.line.0.map_or(Item::Topology, Item::Line)
    }

    /// Parses the words after `at`.
    fn parse(words: &[&str]) -> Result<Self, String> {
        let time = words[0];
        let is_optional = !words[1].eq_ignore_ascii_case(KEYWORD);
        let words = &words[2 + usize::from(is_optional)..];

        let state_keys = KEYS.map(|(name, _)| name);
        let keys = [&[MEMBER.key], &state_keys[..], &[WITHIN.key]].concat();
        let pairs = Pairs::parse(KEYWORD, words, &keys)?.with_defaults(&[(WITHIN.key, "0s")]);

        let mut conditions = Vec::new();
        for (name, key) in KEYS {
            if let Some(text) = pairs.text(name) {
                conditions.push((key, Wanted::parse(key, text)?));
            }
        }
        if conditions.is_empty() {
            return Err(format!("`expect` checks nothing; add one of {}", state_keys.join(", ")));
        }

        let mut naming = None;
        Ok(Self {
            time: u64::from_value(TIME.parse(time)?),
            within: pairs.get(&WITHIN)?,
            steps_before: 0,
            members: step::parse_members(MEMBER.key, pairs.required(&MEMBER)?, &mut naming)?,
            naming: naming.unwrap_or(Naming::ById),
            conditions,
            is_optional,
            line: SourceLine(None),
        })
    }
}

/// Formats the expectation as it appears in a schedule, after the time.
impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = step::format_members(self.members.iter().copied(), self.naming);
        let prefix = if self.is_optional { "try " } else { "" };
        write!(f, "{prefix}{KEYWORD} {}={members}", MEMBER.key)?;
        for (key, wanted) in &self.conditions {
            write!(f, " {}={wanted}", key.name())?;
        }
        if self.within > 0 {
            f.write_str(&WITHIN.pair(self.within))?;
        }
        Ok(())
    }
}

impl File<'_> {
    /// Returns the file without its `expect` lines.
    pub fn without_expectations(&self) -> Self {
        let lines = self.lines.iter().filter(|(_, words)| !is_expectation(words));
        Self { version: self.version, lines: lines.cloned().collect() }
    }

    /// Returns the expectations in time order, each with its place among the file's `steps`.
    pub fn parse_expectations<A>(
        &self,
        steps: &[(u64, Step<A>)],
    ) -> Result<Vec<Expectation>, TextError> {
        let mut expectations = Vec::new();
        for &(line, ref words) in self.lines.iter().filter(|(_, words)| is_expectation(words)) {
            let parsed =
                Expectation::parse(&words[1..]).map_err(|what| TextError { line, what })?;

            // Lines with the same time run in their order.
            let position = (parsed.time, Some(line));
            let steps_before =
                steps.partition_point(|(time, step)| (*time, step.line.0) < position);
            expectations.push(Expectation { steps_before, line: SourceLine(Some(line)), ..parsed });
        }

        expectations.sort_by_key(|expectation| expectation.time);
        Ok(expectations)
    }
}

fn is_expectation(words: &[&str]) -> bool {
    let is = |word: &str, expected| word.eq_ignore_ascii_case(expected);
    match words {
        [at, _, first, second, ..] if is(first, "try") => is(at, "at") && is(second, KEYWORD),
        [at, _, keyword, ..] => is(at, "at") && is(keyword, KEYWORD),
        _ => false,
    }
}

fn describe_state(
    member: u64,
    keys: impl Iterator<Item = Key>,
    states: &impl MemberStates,
) -> String {
    let pair = |key: Key| match states.get(member, key) {
        Some(actual) => format!("{}={actual}", key.name()),
        None => format!("{}=unknown", key.name()),
    };
    keys.map(pair).collect::<Vec<_>>().join(" ")
}

impl Key {
    fn name(self) -> &'static str {
        let (name, _) = KEYS.iter().find(|(_, key)| *key == self).expect("each key has a name");
        name
    }
}

impl Wanted {
    fn accepts(&self, actual: &Actual) -> bool {
        match (self, actual) {
            (Self::Exactly(wanted), _) => wanted == actual,
            (Self::Range(range), Actual::Number(number)) => range.contains(number),
            (Self::AnyMember, Actual::Member(id)) => *id != 0,
            _ => false,
        }
    }

    fn parse(key: Key, text: &str) -> Result<Self, String> {
        let word = text.to_ascii_lowercase();
        let (wanted, forms) = match key {
            Key::Role => {
                let role = ROLES.into_iter().find(|role| *role == word);
                let wanted = role.map(|role| Self::Exactly(Actual::Role(role)));
                (wanted, "`follower`, `pre-candidate`, `candidate`, `leader` or `down`")
            }
            Key::Leader | Key::Vote => (Self::parse_member(&word), "an id, `none` or `any`"),
            Key::Log => {
                let wanted = parse_list(&word).map(|terms| Self::Exactly(Actual::List(terms)));
                (wanted, "the term of each entry, as in `1,2,2`, or `none`")
            }
            Key::Voters | Key::Outgoing | Key::Learners => {
                (Self::parse_ids(&word), "ids, as in `1,2,3`, or `none`")
            }
            _ => (Self::parse_number(&word), "a number, or a range such as `2..4`, `2..` or `..4`"),
        };
        wanted.ok_or_else(|| format!("`{}` is `{text}`; write {forms}", key.name()))
    }

    fn parse_member(word: &str) -> Option<Self> {
        match word {
            "any" => Some(Self::AnyMember),
            "none" => Some(Self::Exactly(Actual::Member(0))),
            _ => word.parse().ok().map(|id| Self::Exactly(Actual::Member(id))),
        }
    }

    fn parse_ids(word: &str) -> Option<Self> {
        let mut ids = parse_list(word)?;
        ids.sort_unstable();
        ids.dedup();
        Some(Self::Exactly(Actual::List(ids)))
    }

    /// Parses a number, or a range that includes its ends and excludes some numbers.
    fn parse_number(word: &str) -> Option<Self> {
        let Some((min, max)) = word.split_once("..") else {
            return word.parse().ok().map(|number| Self::Exactly(Actual::Number(number)));
        };

        let min = if min.is_empty() { 0 } else { min.parse().ok()? };
        let max = if max.is_empty() { u64::MAX } else { max.parse().ok()? };
        let range = min..=max;
        (!range.is_empty() && range != (0..=u64::MAX)).then_some(Self::Range(range))
    }
}

fn parse_list(word: &str) -> Option<Vec<u64>> {
    if word == "none" {
        return Some(Vec::new());
    }
    word.split(',').map(|number| number.parse().ok()).collect()
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exactly(actual) => actual.fmt(f),
            Self::AnyMember => f.write_str("any"),
            Self::Range(range) => match (*range.start(), *range.end()) {
                (0, max) => write!(f, "..{max}"),
                (min, u64::MAX) => write!(f, "{min}.."),
                (min, max) => write!(f, "{min}..{max}"),
            },
        }
    }
}

impl fmt::Display for Actual {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role(role) => f.write_str(role),
            Self::Member(0) => f.write_str("none"),
            Self::List(numbers) if numbers.is_empty() => f.write_str("none"),
            Self::Number(number) | Self::Member(number) => number.fmt(f),
            Self::List(numbers) => {
                let texts: Vec<_> = numbers.iter().map(u64::to_string).collect();
                f.write_str(&texts.join(","))
            }
        }
    }
}
