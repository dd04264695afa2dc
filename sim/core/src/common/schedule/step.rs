//! A [`Step`] of a plan, and its `at` line in a schedule.

use super::actions::AnyAction;
use super::expectation;
use super::text::{Item, Pairs};
use super::value::{Notation, Unit, Value};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// An action, with what only a run can decide: whom it hits, and when it ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step<A> {
    pub action: A,
    pub naming: Naming,
    /// Whether the fault is part of an [outage](crate::common::outage), and lasts until the cluster
    /// has made progress.
    pub is_persistent: bool,
    /// Whether the line says `try`, so that the run continues after a
    /// [deviation](super::deviation).
    pub is_optional: bool,
    pub line: SourceLine,
}

/// The line of a step that was read from a file. It has no effect on a run, so all values are
/// equal.
#[derive(Clone, Copy, Debug, Eq)]
pub struct SourceLine(pub Option<usize>);

impl PartialEq for SourceLine {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl PartialOrd for SourceLine {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SourceLine {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

/// The leader to which the roles in an exact plan refer. Steps with the same time see the same
/// leader, even if the first of them stops it.
#[derive(Default)]
pub struct Roles {
    time: Option<u64>,
    leader: Option<u64>,
}

impl Roles {
    /// Returns the leader for a step with this planned time, given the `current` one.
    pub fn leader_at(&mut self, time: u64, current: Option<u64>) -> Option<u64> {
        if self.time.replace(time) != Some(time) {
            self.leader = current;
        }
        self.leader
    }
}

/// How a step names members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Naming {
    ById,
    /// By their positions when the step begins: first the leader, and then the followers. The order
    /// is that of the ids, except that the leader and member 1 change places.
    ByRole,
}

/// The position of the leader with [`Naming::ByRole`].
pub const LEADER: u64 = 1;
/// The time of an `at` line.
pub const TIME: Notation = Notation::number("at", Unit::Micros);
/// The time for which a persistent fault lasts at least, in microseconds.
const PERSISTENT_MICROS_MIN: u64 = 1;
/// The keys that a request may omit.
const DEFAULTS: [(&str, &str); 3] = [("client", "1"), ("key", "0"), ("via", "leader")];
/// The most members in a set, which is the size of the largest cluster.
const SET_MEMBERS_MAX: usize = 64;

impl<A> From<A> for Step<A> {
    fn from(action: A) -> Self {
        Self {
            action,
            naming: Naming::ById,
            is_persistent: false,
            is_optional: false,
            line: SourceLine(None),
        }
    }
}

impl<A: AnyAction> Step<A> {
    /// Returns a fault that lasts until the cluster has made progress.
    pub fn persistent(mut action: A, naming: Naming) -> Self {
        action.set("lasting", Value::Number(PERSISTENT_MICROS_MIN));
        Self { naming, is_persistent: true, ..action.into() }
    }

    /// Resets the naming of a step without members, which a schedule could not show.
    pub fn normalize(&mut self) {
        if self.action.members().next().is_none() {
            self.naming = Naming::ById;
        }
    }

    /// Returns the step as the subject of a problem. `index` is its position in the plan.
    pub fn item(&self, index: usize) -> Item {
        self.line.0.map_or(Item::Step(index), Item::Line)
    }

    /// Returns the time from the step's beginning to its planned end, in microseconds.
    pub fn span(&self) -> u64 {
        let number = |name| self.action.get(name).and_then(Value::number);
        let repetitions = || Some(number("times")?.saturating_mul(number("period")?));
        number("lasting").or_else(repetitions).unwrap_or(0)
    }

    /// Replaces roles by ids. If there is no leader, member 1 takes its place.
    pub fn resolve_roles(&mut self, leader: Option<u64>) {
        if self.naming == Naming::ByRole
            && let Some(leader) = leader
        {
            self.action.renumber(|position| member_at(position, leader));
        }
        self.naming = Naming::ById;
    }

    /// Formats the step as it appears in a schedule, after the time.
    pub fn text(&self) -> String {
        let prefix = if self.is_optional { "try " } else { "" };
        let mut text = format!("{prefix}{}", self.action.kind().keyword);
        for (field, value) in self.action.values() {
            // A change goes to the leader unless it names another member.
            let is_default = field.is_member() && matches!(value, Value::Word(_));
            let is_replaced = self.is_persistent && field.name == "lasting";
            if !is_default && !is_replaced {
                text += &format!(" {}", self.pair_of(field.name));
            }
        }

        if self.is_persistent {
            text += " until=progress";
        }
        text
    }

    /// Formats the field with this name as `KEY=VALUE`. Panics if there is none.
    pub fn pair_of(&self, name: &str) -> String {
        let (field, value) =
            self.action.values().find(|(field, _)| field.name == name).expect("a known field");
        let notation = field.notation();
        let text = match value {
            Value::Number(_) | Value::Set(_) if field.is_member() => {
                format_members(value.numbers(), self.naming)
            }
            _ => notation.format(value),
        };
        format!("{}={text}", notation.key)
    }

    /// Parses the steps of one line from its keyword and its `KEY=VALUE` words. Sets of members
    /// give one step for each combination.
    pub fn parse(keyword: &str, words: &[&str]) -> Result<Vec<Self>, String> {
        let Some(kind) = A::find_kind(keyword) else {
            if keyword.eq_ignore_ascii_case(expectation::KEYWORD) {
                return Err("only the core simulator's schedules can `expect`; remove it".into());
            }

            let known: Vec<_> = A::KINDS.iter().map(|kind| kind.keyword).collect();
            return Err(format!(
                "unknown action `{keyword}`; expected one of {}",
                known.join(", ")
            ));
        };

        let mut keys: Vec<_> = kind.fields.iter().map(|field| field.notation().key).collect();
        if kind.can_persist() {
            keys.push("until");
        }
        let pairs = Pairs::parse(keyword, words, &keys)?.with_defaults(&DEFAULTS);
        let is_persistent = parse_persistence(&pairs)?;

        let mut naming = None;
        let mut values = BTreeMap::new();
        let mut sets = Vec::new();
        for field in kind.fields {
            let notation = field.notation();
            let value = if is_persistent && field.name == "lasting" {
                Value::Number(PERSISTENT_MICROS_MIN)
            } else if field.is_member() && !notation.has_word(pairs.required(&notation)?) {
                let members = parse_members(notation.key, pairs.required(&notation)?, &mut naming)?;
                if notation.has_sets {
                    Value::set_of(&members).ok_or_else(|| unknown_member_in_set(notation.key))?
                } else {
                    let (_, members) = sets.push_mut((field.name, members));
                    Value::Number(members[0])
                }
            } else {
                notation.parse(pairs.required(&notation)?)?
            };
            values.insert(field.name, value);
        }

        let action = A::build(kind.keyword, |name| values[name]);
        let naming = naming.unwrap_or(Naming::ById);
        Self { naming, is_persistent, ..action.into() }.for_each_of(&sets)
    }

    /// Returns a copy of the step for each combination of members, given the set of each field.
    fn for_each_of(self, sets: &[(&str, Vec<u64>)]) -> Result<Vec<Self>, String> {
        let kind = self.action.kind();
        let mut steps = vec![self];
        for (name, members) in sets {
            for mut step in std::mem::take(&mut steps) {
                for member in members {
                    step.action.set(name, Value::Number(*member));
                    steps.push(step.clone());
                }
            }
        }

        let takes_sets = kind.class.is_fault() || ["campaign", "snapshot"].contains(&kind.keyword);
        if steps.len() > 1 && !takes_sets {
            return Err(format!(
                "`{}` takes no set of members; write one line for each",
                kind.keyword
            ));
        }
        Ok(steps)
    }

    /// Checks that each member that the step names exists in a cluster of this size.
    pub fn check_members(&self, members: u64) -> Result<(), String> {
        let unknown = self.action.members().find(|(_, member)| !(1..=members).contains(member));
        let Some((field, _)) = unknown else { return Ok(()) };

        let fix = match self.naming {
            Naming::ById => format!("members are 1 to {members}"),
            Naming::ByRole => format!("members are 1 to {members}, of which one is the leader"),
        };
        let pair = self.pair_of(field.name);
        Err(format!("`{}` has {pair}; {fix}", self.action.kind().keyword))
    }
}

/// Returns whether a step has `until=progress`.
fn parse_persistence(pairs: &Pairs<'_>) -> Result<bool, String> {
    let Some(end) = pairs.text("until") else { return Ok(false) };
    if !end.eq_ignore_ascii_case("progress") {
        return Err(format!(
            "`until` is `{end}`; write `until=progress`, or a duration with `for`"
        ));
    }
    if pairs.text("for").is_some() {
        return Err("both `for` and `until` end the fault; remove one".to_owned());
    }
    Ok(true)
}

fn unknown_member_in_set(key: &str) -> String {
    format!("`{key}` names a member that does not exist; write ids from 1 to {SET_MEMBERS_MAX}")
}

/// Returns the id of the member with this position in [`Naming::ByRole`].
pub(super) const fn member_at(position: u64, leader: u64) -> u64 {
    match position {
        LEADER => leader,
        _ if position == leader => 1,
        _ => position,
    }
}

/// The inverse of [`parse_members`].
pub(super) fn format_members(members: impl Iterator<Item = u64>, naming: Naming) -> String {
    let name = |member| match (naming, member) {
        (Naming::ByRole, LEADER) => "leader".to_owned(),
        (Naming::ByRole, LEADER..) => format!("follower-{}", member - LEADER),
        _ => member.to_string(),
    };
    members.map(name).collect::<Vec<_>>().join(",")
}

/// Parses members that are separated by commas. `naming` is that of the line's earlier members.
pub(super) fn parse_members(
    key: &str,
    text: &str,
    naming: &mut Option<Naming>,
) -> Result<Vec<u64>, String> {
    let mut members = Vec::new();
    for name in text.split(',') {
        let (own_naming, member) = parse_member(key, name)?;
        if *naming.get_or_insert(own_naming) != own_naming {
            return Err("one member has an id and another a role; write two ids, or two roles \
                        such as `leader` and `follower-1`"
                .to_owned());
        }
        if members.contains(&member) || members.len() == SET_MEMBERS_MAX {
            return Err(format!("`{key}` repeats a member, or has too many; remove `{name}`"));
        }
        members.push(member);
    }
    Ok(members)
}

/// Parses a member's id, or its role as a position.
fn parse_member(key: &str, text: &str) -> Result<(Naming, u64), String> {
    if let Ok(id) = text.parse() {
        return Ok((Naming::ById, id));
    }

    let role = text.to_ascii_lowercase();
    match role.strip_prefix("follower-").map(str::parse::<u32>) {
        Some(Ok(number @ 1..)) => Ok((Naming::ByRole, LEADER + u64::from(number))),
        _ if role == "leader" => Ok((Naming::ByRole, LEADER)),
        _ => Err(format!("`{key}` is `{text}`; write an id, or a role: `leader`, `follower-1`, …")),
    }
}
