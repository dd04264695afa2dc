//! Coverage of runs: `Coverage` counts the faults that took effect, the kinds of messages that each
//! role received, and the changes between roles.

use crate::core_world::happening::Happening;
use crate::schedule::Class;
use holm_raft_core::{Body, Raft};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

/// The roles.
const ROLES: &[&str] = Raft::ROLES;
/// The kinds of messages.
const KINDS: &[&str] = Body::NAMES;

/// Messages that a long sweep delivers to every role.
const TAKEN_BY_ALL: [&str; 13] = [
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
/// Other messages, with the roles that a long sweep delivers them to. Other roles get them only as
/// late answers, or from one leader during another's term or election. A message in neither list
/// must reach at least one role.
const TAKEN_BY: [(&str, &[&str]); 4] = [
    ("rejected", &["follower", "leader"]),
    ("timeout-now", &["follower"]),
    ("snapshot", &["follower"]),
    ("received", &["leader"]),
];
/// The possible changes of roles (paper, figure 4, and the pre-vote of the thesis, §9.6).
const STEPS: [(&str, &str); 8] = [
    ("follower", "pre-candidate"),
    ("follower", "candidate"),
    ("pre-candidate", "follower"),
    ("pre-candidate", "candidate"),
    ("candidate", "follower"),
    ("candidate", "pre-candidate"),
    ("candidate", "leader"),
    ("leader", "follower"),
];

/// The world of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum World {
    /// Core and log.
    #[default]
    Core,
    /// The whole node.
    Node,
}

/// The words of a schedule, with their classes and keys.
type Words = &'static [(&'static str, Class, &'static [&'static str])];

impl World {
    /// The words of its schedules.
    pub(crate) const fn words(self) -> Words {
        match self {
            Self::Core => Happening::WORDS,
            Self::Node => crate::node_world::happening::Happening::WORDS,
        }
    }

    /// Rare events that many runs must reach, besides the words of schedules.
    const fn seldom(self) -> &'static [&'static str] {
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
                "stranger made a voter",
            ],
            Self::Node => &[],
        }
    }

    /// Events that a sweep must reach to pass.
    const fn expected(self) -> &'static [&'static str] {
        match self {
            Self::Core => &[],
            Self::Node => crate::node_world::EXPECTED,
        }
    }
}

/// Counts of events reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// Where.
    pub world: World,
    /// Happenings that took effect, by word.
    pub happened: BTreeMap<String, u64>,
    /// Messages received, by role and kind.
    pub taken: Vec<Vec<u64>>,
    /// Changes of roles.
    pub became: Vec<Vec<u64>>,
    /// Other events, by name.
    pub others: BTreeMap<String, u64>,
}

impl Coverage {
    pub(crate) fn happens(&mut self, word: &'static str) {
        if let Some(count) = self.happened.get_mut(word) {
            *count += 1;
        } else {
            self.happened.insert(word.to_owned(), 1);
        }
    }

    pub(crate) fn other(&mut self, name: &'static str) {
        *self.others.entry(name.to_owned()).or_default() += 1;
    }

    pub(crate) fn takes(&mut self, role: &str, kind: &str) {
        add(&mut self.taken, (place(ROLES, role), KINDS.len()), place(KINDS, kind));
    }

    pub(crate) fn becomes(&mut self, before: &str, after: &str) {
        add(&mut self.became, (place(ROLES, before), ROLES.len()), place(ROLES, after));
    }

    /// Reads the JSON form.
    ///
    /// # Errors
    /// If it is something else.
    #[cfg(feature = "cli")]
    pub fn parse(json: &serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json.clone()).map_err(|error| format!("`coverage`: {error}"))
    }

    /// The number of faults that took effect.
    #[must_use]
    pub fn faults(&self) -> u64 {
        let faults = self.world.words().iter().filter(|(_, class, _)| class.is_fault());
        faults.filter_map(|(word, ..)| self.happened.get(*word)).sum()
    }

    /// Words of schedules, and other events, that were never reached.
    #[must_use]
    pub fn missing(&self) -> BTreeSet<&'static str> {
        let words = self.world.words().iter().map(|(word, ..)| *word);
        let words = words.filter(|word| !self.happened.contains_key(*word));
        let others = self.world.expected().iter().copied();
        words.chain(others.filter(|name| !self.others.contains_key(*name))).collect()
    }

    /// Rare events that many runs should have reached, but did not.
    #[must_use]
    pub fn missing_consequences(&self) -> BTreeSet<&'static str> {
        let seldom = self.world.seldom().iter().copied();
        seldom.filter(|name| !self.others.contains_key(*name)).collect()
    }

    /// Combinations of role and message, and changes of roles, that many runs should have reached,
    /// but did not. Only for the core world, since sweeps of the other one are shorter.
    #[must_use]
    pub fn missing_arms(&self) -> BTreeSet<String> {
        if self.world == World::Node {
            return BTreeSet::new();
        }
        let reached = |table: &[Vec<u64>], row: usize, column: usize| {
            table.get(row).and_then(|row| row.get(column)).is_some_and(|count| *count > 0)
        };
        let arms = KINDS.iter().enumerate().flat_map(|(column, kind)| {
            let takes = |role: &&str| reached(&self.taken, place(ROLES, role), column);
            let known = TAKEN_BY.iter().find(|(known, _)| known == kind).map(|(_, roles)| *roles);
            let by = known.or_else(|| TAKEN_BY_ALL.contains(kind).then_some(ROLES));
            match by {
                Some(roles) => {
                    let missing = roles.iter().filter(|role| !takes(role));
                    missing.map(|role| format!("a {role} takes {kind}")).collect()
                }
                None if ROLES.iter().any(takes) => Vec::new(),
                None => vec![format!("somebody takes {kind}")],
            }
        });
        let steps = STEPS
            .iter()
            .filter(|(from, to)| !reached(&self.became, place(ROLES, from), place(ROLES, to)));
        arms.chain(steps.map(|(from, to)| format!("a {from} becomes {to}"))).collect()
    }

    /// A summary of the faults that took effect.
    #[must_use]
    pub fn faults_in_words(&self) -> String {
        let faults = self.world.words().iter().filter(|(_, class, _)| class.is_fault());
        let counted = faults.filter_map(|(word, ..)| Some((word, self.happened.get(*word)?)));
        let counted: Vec<String> = counted.map(|(word, count)| format!("{word} {count}")).collect();
        let each =
            if counted.is_empty() { String::new() } else { format!(" ({})", counted.join(", ")) };
        format!("{} faults{each}", self.faults())
    }

    /// A table of all counts.
    #[must_use]
    pub fn table(&self) -> String {
        let mut out = String::from("what happened                  times\n");
        for (word, ..) in self.world.words() {
            let count = self.happened.get(*word).copied().unwrap_or(0);
            out.push_str(&format!("{word:<28} {count:>7}\n"));
        }
        for (name, count) in &self.others {
            out.push_str(&format!("{name:<28} {count:>7}\n"));
        }
        let roles: String = ROLES.iter().map(|role| format!("{role:>14}")).collect();
        out.push_str("\nmessage        ");
        out.push_str(&roles);
        for (at, kind) in KINDS.iter().enumerate() {
            let count = |role: usize| self.taken.get(role).and_then(|row| row.get(at)).copied();
            let row: String =
                (0..ROLES.len()).map(|role| format!("{:>14}", count(role).unwrap_or(0))).collect();
            out.push_str(&format!("\n{kind:<15}{row}"));
        }
        out.push_str("\n\nfrom \\ to      ");
        out.push_str(&roles);
        for (at, role) in ROLES.iter().enumerate() {
            let count = |to: usize| self.became.get(at).and_then(|row| row.get(to)).copied();
            let row: String =
                (0..ROLES.len()).map(|to| format!("{:>14}", count(to).unwrap_or(0))).collect();
            out.push_str(&format!("\n{role:<15}{row}"));
        }
        out.push('\n');
        out
    }
}

impl AddAssign<&Self> for Coverage {
    fn add_assign(&mut self, other: &Self) {
        for (word, count) in &other.happened {
            *self.happened.entry(word.clone()).or_default() += count;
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

fn place(names: &[&str], name: &str) -> usize {
    names.iter().position(|known| *known == name).expect("a name that is known")
}

fn add(table: &mut Vec<Vec<u64>>, row: (usize, usize), column: usize) {
    add_count(table, row, column, 1);
}

fn add_count(table: &mut Vec<Vec<u64>>, (row, width): (usize, usize), column: usize, count: u64) {
    if table.len() <= row {
        table.resize_with(ROLES.len(), Vec::new);
    }
    if table[row].len() <= column {
        table[row].resize(width, 0);
    }
    table[row][column] += count;
}
