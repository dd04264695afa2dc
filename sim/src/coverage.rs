//! Coverage counters for simulated runs: the faults that took effect, the message kinds that each
//! role received, and the role transitions.

use crate::core_sim::action::Action;
use crate::node_sim;
use crate::schedule::Class;
use holm_raft_core::{Body, Raft};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

/// The names of all Raft roles.
const ROLES: &[&str] = Raft::ROLES;
/// The names of all Raft message kinds.
const KINDS: &[&str] = Body::NAMES;

/// Message kinds that a long sweep must deliver to every role.
const RECEIVED_BY_ALL_ROLES: [&str; 13] = [
    "pre-vote",
    "pre-voted",
    "vote",
    "voted",
    "append",
    "appended",
    "committed",
    "heartbeat",
    "heartbeat-ack",
    "propose",
    "proposed",
    "read",
    "read-at",
];
/// Message kinds that a long sweep must deliver only to the listed roles. Other roles receive them
/// rarely: as late responses, or from one leader during another leader's term or election. A kind
/// that is in neither list must reach at least one role.
const RECEIVED_BY_ROLES: [(&str, &[&str]); 4] = [
    ("rejected", &["follower", "leader"]),
    ("timeout-now", &["follower"]),
    ("snapshot", &["follower"]),
    ("received", &["leader"]),
];
/// The possible role transitions (Raft paper, figure 4, plus pre-vote from the thesis, §9.6).
const ROLE_TRANSITIONS: [(&str, &str); 8] = [
    ("follower", "pre-candidate"),
    ("follower", "candidate"),
    ("pre-candidate", "follower"),
    ("pre-candidate", "candidate"),
    ("candidate", "follower"),
    ("candidate", "pre-candidate"),
    ("candidate", "leader"),
    ("leader", "follower"),
];

/// Identifies one of the two simulators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum World {
    /// The core simulator, which runs the Raft core and the log.
    #[default]
    Core,
    /// The node simulator, which runs the whole node.
    Node,
}

/// The action keywords of a schedule, each with its class and keys.
type Keywords = &'static [(&'static str, Class, &'static [&'static str])];

impl World {
    /// Returns the action keywords of this simulator's schedules.
    pub(crate) const fn keywords(self) -> Keywords {
        match self {
            Self::Core => Action::KEYWORDS,
            Self::Node => crate::node_sim::action::Action::KEYWORDS,
        }
    }

    /// Returns the rare events that a very long sweep must reach, in addition to the action
    /// keywords.
    const fn rare_events(self) -> &'static [&'static str] {
        match self {
            Self::Core => &[
                "change taken",
                "damage found",
                "damage given up",
                "damage repaired",
                "disk counted as lost",
                "joint configuration",
                "led without a vote",
                "log salvaged with a loss",
                "log salvaged without a loss",
                "power cut in a mixed batch",
                "relayed",
                "site lost while redundant",
                "stranger made a voter",
                "witness activated",
                "witness added",
                "witness on standby",
            ],
            Self::Node => &[],
        }
    }

    /// Returns the events that a sweep must reach in order to pass.
    fn expected_events(self) -> Vec<&'static str> {
        match self {
            Self::Core => Vec::new(),
            Self::Node => {
                node_sim::EXPECTED.iter().copied().chain(node_sim::limits::names()).collect()
            }
        }
    }
}

/// Counts the faults, messages, role transitions and other events that one or more runs reached.
///
/// Sweeps add up the coverage of their runs with `+=`, and fail if an expected event is
/// [`missing`](Self::missing).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The simulator that produced the counts.
    pub world: World,
    /// The number of scheduled actions that took effect, by keyword.
    pub happened: BTreeMap<String, u64>,
    /// The number of received messages, indexed by the receiver's role and then by message kind.
    pub taken: Vec<Vec<u64>>,
    /// The number of role transitions, indexed by the old role and then by the new role.
    pub became: Vec<Vec<u64>>,
    /// The counts of all other events, by name.
    pub others: BTreeMap<String, u64>,
}

impl Coverage {
    /// Counts a scheduled action that took effect.
    pub(crate) fn count_action(&mut self, keyword: &'static str) {
        if let Some(count) = self.happened.get_mut(keyword) {
            *count += 1;
        } else {
            self.happened.insert(keyword.to_owned(), 1);
        }
    }

    pub(crate) fn count_event(&mut self, name: &'static str) {
        match self.others.get_mut(name) {
            Some(count) => *count += 1,
            None => _ = self.others.insert(name.to_owned(), 1),
        }
    }

    pub(crate) fn count_message(&mut self, role: &str, kind: &str) {
        increment(&mut self.taken, (index_of(ROLES, role), KINDS.len()), index_of(KINDS, kind));
    }

    pub(crate) fn count_transition(&mut self, before: &str, after: &str) {
        increment(&mut self.became, (index_of(ROLES, before), ROLES.len()), index_of(ROLES, after));
    }

    /// Parses coverage from its JSON form.
    ///
    /// # Errors
    /// Fails if the JSON does not have the expected shape.
    #[cfg(feature = "cli")]
    pub fn parse(json: &serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json.clone()).map_err(|error| format!("`coverage`: {error}"))
    }

    /// The number of faults that took effect.
    #[must_use]
    pub fn faults(&self) -> u64 {
        let faults = self.world.keywords().iter().filter(|(_, class, _)| class.is_fault());
        faults.filter_map(|(keyword, ..)| self.happened.get(*keyword)).sum()
    }

    /// Returns the action keywords and expected events that never occurred.
    #[must_use]
    pub fn missing(&self) -> BTreeSet<&'static str> {
        let keywords = self.world.keywords().iter().map(|(keyword, ..)| *keyword);
        let keywords = keywords.filter(|keyword| !self.happened.contains_key(*keyword));
        let others = self.world.expected_events().into_iter();
        keywords.chain(others.filter(|name| !self.others.contains_key(*name))).collect()
    }

    /// Returns the rare events that a very long sweep should reach but that never occurred.
    #[must_use]
    pub fn missing_rare_events(&self) -> BTreeSet<&'static str> {
        let rare_events = self.world.rare_events().iter().copied();
        rare_events.filter(|name| !self.others.contains_key(*name)).collect()
    }

    /// Returns the expected role and message combinations, and the role transitions, that never
    /// occurred. Always empty for the node simulator, whose sweeps are too short to reach them all.
    #[must_use]
    pub fn missing_role_coverage(&self) -> BTreeSet<String> {
        if self.world == World::Node {
            return BTreeSet::new();
        }
        // `taken` counts received messages by role and kind; `became` counts transitions by old and
        // new role.
        let reached = |table: &[Vec<u64>], row: usize, column: usize| {
            table.get(row).and_then(|row| row.get(column)).is_some_and(|count| *count > 0)
        };
        let missing_messages = KINDS.iter().enumerate().flat_map(|(column, kind)| {
            let has_received = |role: &&str| reached(&self.taken, index_of(ROLES, role), column);
            let listed_roles =
                RECEIVED_BY_ROLES.iter().find(|(entry, _)| entry == kind).map(|(_, roles)| *roles);
            let expected_roles =
                listed_roles.or_else(|| RECEIVED_BY_ALL_ROLES.contains(kind).then_some(ROLES));
            match expected_roles {
                Some(roles) => {
                    let missing = roles.iter().filter(|role| !has_received(role));
                    missing.map(|role| format!("a {role} receives {kind}")).collect()
                }
                None if ROLES.iter().any(has_received) => Vec::new(),
                None => vec![format!("any role receives {kind}")],
            }
        });
        let missing_transitions = ROLE_TRANSITIONS.iter().filter(|(from, to)| {
            !reached(&self.became, index_of(ROLES, from), index_of(ROLES, to))
        });
        missing_messages
            .chain(missing_transitions.map(|(from, to)| format!("a {from} becomes {to}")))
            .collect()
    }

    /// Summarizes the faults that took effect, such as `3 faults (cut 2, kill 1)`.
    #[must_use]
    pub fn fault_summary(&self) -> String {
        let faults = self.world.keywords().iter().filter(|(_, class, _)| class.is_fault());
        let counted =
            faults.filter_map(|(keyword, ..)| Some((keyword, self.happened.get(*keyword)?)));
        let counted: Vec<String> =
            counted.map(|(keyword, count)| format!("{keyword} {count}")).collect();
        let breakdown =
            if counted.is_empty() { String::new() } else { format!(" ({})", counted.join(", ")) };
        format!("{} faults{breakdown}", self.faults())
    }

    /// Formats three text tables: the counts of actions and other events, the received messages by
    /// kind and role (`taken`), and the role transitions (`became`).
    #[must_use]
    pub fn table(&self) -> String {
        let mut out = String::from("event                          count\n");
        for (keyword, ..) in self.world.keywords() {
            let count = self.happened.get(*keyword).copied().unwrap_or(0);
            out.push_str(&format!("{keyword:<28} {count:>7}\n"));
        }
        for (name, count) in &self.others {
            out.push_str(&format!("{name:<28} {count:>7}\n"));
        }
        let roles: String = ROLES.iter().map(|role| format!("{role:>14}")).collect();
        out.push_str("\nmessage        ");
        out.push_str(&roles);
        for (index, kind) in KINDS.iter().enumerate() {
            let count = |role: usize| self.taken.get(role).and_then(|row| row.get(index)).copied();
            let row: String =
                (0..ROLES.len()).map(|role| format!("{:>14}", count(role).unwrap_or(0))).collect();
            out.push_str(&format!("\n{kind:<15}{row}"));
        }
        out.push_str("\n\nfrom \\ to      ");
        out.push_str(&roles);
        for (index, role) in ROLES.iter().enumerate() {
            let count = |to: usize| self.became.get(index).and_then(|row| row.get(to)).copied();
            let row: String =
                (0..ROLES.len()).map(|to| format!("{:>14}", count(to).unwrap_or(0))).collect();
            out.push_str(&format!("\n{role:<15}{row}"));
        }
        out.push('\n');
        out
    }
}

impl AddAssign<&Self> for Coverage {
    /// Adds all counters of `other`: actions (`happened`), other events, received messages
    /// (`taken`) and role transitions (`became`).
    fn add_assign(&mut self, other: &Self) {
        for (keyword, count) in &other.happened {
            *self.happened.entry(keyword.clone()).or_default() += count;
        }
        for (name, count) in &other.others {
            *self.others.entry(name.clone()).or_default() += count;
        }
        for (role, row) in other.taken.iter().enumerate() {
            for (kind, count) in row.iter().enumerate() {
                add_count(&mut self.taken, (role, KINDS.len()), kind, *count);
            }
        }
        for (role, row) in other.became.iter().enumerate() {
            for (to, count) in row.iter().enumerate() {
                add_count(&mut self.became, (role, ROLES.len()), to, *count);
            }
        }
    }
}

fn index_of(names: &[&str], name: &str) -> usize {
    names.iter().position(|entry| *entry == name).expect("the name is listed")
}

fn increment(table: &mut Vec<Vec<u64>>, row: (usize, usize), column: usize) {
    add_count(table, row, column, 1);
}

/// Adds `count` to a cell of a table with one row per role, growing the table as needed.
fn add_count(table: &mut Vec<Vec<u64>>, (row, width): (usize, usize), column: usize, count: u64) {
    if table.len() <= row {
        table.resize_with(ROLES.len(), Vec::new);
    }
    if table[row].len() <= column {
        table[row].resize(width, 0);
    }
    table[row][column] += count;
}
