//! Checks that a member restarts with all that it had applied two seconds before, without a leader.

use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{ensure, now};
use holm_runtime::Status;
use std::collections::{BTreeMap, VecDeque};

const NAME: &str = "a restart does not go back";
const WINDOW_MICROS: u64 = 2_000_000;

#[derive(Default)]
struct Applied {
    /// The times and the applied indexes of each member's samples within the window.
    recent: BTreeMap<u64, VecDeque<(u64, u64)>>,
    /// The applied index before the window, by incarnation.
    promised: BTreeMap<u64, u64>,
}

impl RunState for Applied {}

/// Samples a member. `status` is `None` unless it runs, on a disk that syncs within a second.
pub(crate) fn sample(member: u64, status: Option<&Status>) {
    Applied::with(|Applied { recent, promised }| {
        let recent = recent.entry(member).or_default();
        let Some(status) = status else { return recent.clear() };

        recent.push_back((now(), status.applied));
        while let Some((_, applied)) =
            recent.pop_front_if(|(time, _)| *time + WINDOW_MICROS < now())
        {
            promised.insert(status.incarnation.0, applied);
        }
    });
}

/// Returns the index with which this incarnation must restart.
pub(crate) fn promised(incarnation: u64) -> u64 {
    Applied::with(|applied| applied.promised.get(&incarnation).copied()).unwrap_or(0)
}

/// Checks the first status of a process whose disk has lost nothing that was synced.
pub(crate) fn check_start(status: &Status) {
    let Status { node, commit, .. } = *status;
    let promised = promised(status.incarnation.0);
    ensure(commit >= promised, NAME, || {
        format!("member {node} had long applied entry {promised}, but restarts with {commit}")
    });
}
