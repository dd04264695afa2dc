//! Coverage counters for simulated runs: the faults that took effect, the message kinds that each
//! role received, and the role transitions.

use crate::trace::keywords::reported_keyword;
use holm_raft_core::{Body, Raft};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::LazyLock;

/// The names of all Raft roles.
pub(crate) const ROLES: &[&str] = Raft::ROLES;
/// The names of all Raft message kinds.
pub const KINDS: &[&str] = Body::NAMES;

/// The event that counts the simulator's own requests, which test for progress.
pub(crate) const PROBES: &str = "probes";

/// The features that must occur in pairs, each with the events that show it. The core
/// simulator has the first four.
const FEATURES: [(&str, &[&str]); 7] = [
    ("witness", &["witness activated", "payloads searched at the witness"]),
    (
        "membership change",
        &["change taken", "changes of the members", "members that joined by a ticket"],
    ),
    ("corruption", &["damage found", "restart: corrupt log", "restart: corrupt snapshot"]),
    ("long link", &["wide-area runs"]),
    ("rollback", &["disks reverted"]),
    ("database", &["databases synced"]),
    ("restore", &["clusters with an old log"]),
];
/// The number of [`PAIRS`] that the core simulator has.
pub(crate) const CORE_PAIRS: usize = 6;

/// The name of each pair's row, and the positions of its features.
pub(crate) static PAIRS: LazyLock<Vec<(String, [usize; 2])>> = LazyLock::new(|| {
    let pairs = (0..FEATURES.len()).flat_map(|b| (0..b).map(move |a| [a, b]));
    pairs.map(|[a, b]| (format!("pair: {} and {}", FEATURES[a].0, FEATURES[b].0), [a, b])).collect()
});

/// Identifies the core simulator or the node simulator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum World {
    /// The core simulator, which runs the Raft core and the log.
    #[default]
    Core,
    /// The node simulator, which runs the whole node.
    Node,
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
    #[doc(hidden)]
    pub fn count_action(&mut self, keyword: &'static str) {
        increment(&mut self.happened, reported_keyword(keyword));
    }

    #[doc(hidden)]
    pub fn count_event(&mut self, name: &'static str) {
        increment(&mut self.others, name);
    }

    /// Counts the pairs of features that have occurred, at the end of a run.
    #[doc(hidden)]
    pub fn count_pairs(&mut self) {
        let occurred =
            FEATURES.map(|(_, events)| events.iter().any(|name| self.others.contains_key(*name)));

        for (name, [first, second]) in PAIRS.iter() {
            if occurred[*first] && occurred[*second] {
                self.count_event(name);
            }
        }
    }

    #[doc(hidden)]
    pub fn count_message(&mut self, role: &str, kind: &str) {
        add_count(&mut self.taken, KINDS.len(), index_of(ROLES, role), index_of(KINDS, kind), 1);
    }

    #[doc(hidden)]
    pub fn count_transition(&mut self, before: &str, after: &str) {
        let row = index_of(ROLES, before);
        let column = index_of(ROLES, after);
        add_count(&mut self.became, ROLES.len(), row, column, 1);
    }

    /// Parses coverage from its JSON form.
    ///
    /// # Errors
    /// Fails if the JSON does not have the expected shape.
    #[cfg(feature = "view")]
    pub fn parse(json: &serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json.clone()).map_err(|error| format!("`coverage`: {error}"))
    }
}

impl AddAssign<&Self> for Coverage {
    fn add_assign(&mut self, other: &Self) {
        for (keyword, count) in &other.happened {
            *self.happened.entry(keyword.clone()).or_default() += count;
        }
        for (name, count) in &other.others {
            *self.others.entry(name.clone()).or_default() += count;
        }

        for (role, row) in other.taken.iter().enumerate() {
            for (kind, count) in row.iter().enumerate() {
                add_count(&mut self.taken, KINDS.len(), role, kind, *count);
            }
        }
        for (role, row) in other.became.iter().enumerate() {
            for (to, count) in row.iter().enumerate() {
                add_count(&mut self.became, ROLES.len(), role, to, *count);
            }
        }
    }
}

pub(crate) fn index_of(names: &[&str], name: &str) -> usize {
    names.iter().position(|entry| *entry == name).expect("the name is listed")
}

/// Adds `count` to a cell of a table with one row per role, growing the table as needed.
fn add_count(table: &mut Vec<Vec<u64>>, width: usize, row: usize, column: usize, count: u64) {
    if table.len() <= row {
        table.resize_with(ROLES.len(), Vec::new);
    }
    if table[row].len() <= column {
        table[row].resize(width, 0);
    }

    table[row][column] += count;
}

fn increment(counts: &mut BTreeMap<String, u64>, name: &str) {
    if let Some(count) = counts.get_mut(name) {
        *count += 1;
    } else {
        counts.insert(name.to_owned(), 1);
    }
}
