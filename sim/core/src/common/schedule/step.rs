//! A [`Step`] of a plan, and its `at` line in a schedule.

use super::actions::AnyAction;
use super::text::Pairs;
use super::value::{Notation, Unit, Value};
use std::collections::BTreeMap;

/// An action, with what only a run can decide: whom it hits, and when it ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step<A> {
    pub action: A,
    pub naming: Naming,
    /// Whether the fault is part of an [outage](crate::common::outage), and lasts until the cluster
    /// has made progress.
    pub is_persistent: bool,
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

impl<A> From<A> for Step<A> {
    fn from(action: A) -> Self {
        Self { action, naming: Naming::ById, is_persistent: false }
    }
}

impl<A: AnyAction> Step<A> {
    /// Returns a fault that lasts until the cluster has made progress.
    pub fn persistent(mut action: A, naming: Naming) -> Self {
        action.set("lasting", Value::Number(PERSISTENT_MICROS_MIN));
        Self { action, naming, is_persistent: true }
    }

    /// Resets the naming of a step without members, which a schedule could not show.
    pub fn normalize(&mut self) {
        if self.action.members().next().is_none() {
            self.naming = Naming::ById;
        }
    }

    /// Replaces roles by ids. If there is no leader, member 1 takes its place.
    pub fn resolve_roles(&mut self, leader: Option<u64>) {
        if self.naming == Naming::ByRole
            && let Some(leader) = leader
        {
            self.action.renumber(|position| match position {
                LEADER => leader,
                _ if position == leader => 1,
                _ => position,
            });
        }
        self.naming = Naming::ById;
    }

    /// Formats the step as it appears in a schedule, after the time.
    pub fn text(&self) -> String {
        let mut text = self.action.kind().keyword.to_owned();
        for field in self.action.kind().fields {
            if !(self.is_persistent && field.name == "lasting") {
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
        let is_role = field.is_member() && self.naming == Naming::ByRole;
        let text = match value {
            Value::Number(LEADER) if is_role => "leader".to_owned(),
            Value::Number(position @ LEADER..) if is_role => {
                format!("follower-{}", position - LEADER)
            }
            _ => notation.format(value),
        };
        format!("{}={text}", notation.key)
    }

    /// Parses a step from its keyword and its `KEY=VALUE` words.
    pub fn parse(keyword: &str, words: &[&str]) -> Result<Self, String> {
        let Some(kind) = A::find_kind(keyword) else {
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
        let pairs = Pairs::parse(keyword, words, &keys)?;
        let is_persistent = parse_persistence(&pairs)?;

        let mut naming = None;
        let mut values = BTreeMap::new();
        for field in kind.fields {
            let notation = field.notation();
            let value = if is_persistent && field.name == "lasting" {
                Value::Number(PERSISTENT_MICROS_MIN)
            } else if field.is_member() {
                let (own_naming, member) = parse_member(notation.key, pairs.required(&notation)?)?;
                if *naming.get_or_insert(own_naming) != own_naming {
                    return Err(format!(
                        "`{keyword}` names one member by its id and one by its role; write two \
                         ids, or two roles such as `leader` and `follower-1`"
                    ));
                }
                Value::Number(member)
            } else {
                notation.parse(pairs.required(&notation)?)?
            };
            values.insert(field.name, value);
        }

        let action = A::build(kind.keyword, |name| values[name]);
        Ok(Self { action, naming: naming.unwrap_or(Naming::ById), is_persistent })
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
