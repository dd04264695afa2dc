//! Checks that the run's cluster begins with its founders' common state version.
//!
//! Invariants, if the members upgrade automatically:
//! - The first committed command raises the state to that version, unless its data has it.
//! - No read sees a lower version, on any member and after any restart.

use super::features::needed_by_entry;
use crate::node_sim::context::RunState;
use crate::node_sim::context::builds;
use crate::node_sim::context::conditions::{is_witness, upgrades_automatically, uses_store};
use crate::node_sim::context::findings::{ensure, event_count};
use holm_raft_core::{Entry, EntryKind};

const NAME: &str = "a new cluster begins with its version";

#[derive(Default)]
struct Beginning {
    /// The lowest version with which a data member has started.
    common_version: Option<u32>,
    /// The version of the imported or restored data.
    data_version: u32,
    has_command: bool,
}

impl RunState for Beginning {}

pub(crate) fn record_start(member: u64) {
    if !upgrades_automatically() || uses_store() || is_witness(member) {
        return;
    }

    let version = builds::of(member).state_version;
    Beginning::with(|run| {
        run.common_version = Some(run.common_version.unwrap_or(version).min(version));
    });
}

pub(crate) fn record_data(version: u32) {
    Beginning::with(|run| run.data_version = version);
}

pub(crate) fn data_version() -> u32 {
    Beginning::with(|run| run.data_version)
}

/// Whether the cluster has yet to choose its version.
pub(crate) fn is_undecided() -> bool {
    upgrades_automatically() && !uses_store() && !Beginning::with(|run| run.has_command)
}

/// Whether the cluster has yet to choose its version, and may not have seen all founders' builds.
pub(super) fn may_omit_founder() -> bool {
    is_undecided()
        && event_count("clusters with an old log") + event_count("starts of another program") > 0
}

pub(crate) fn check_committed(member: u64, entry: &Entry) {
    if entry.kind != EntryKind::Command || is_witness(member) {
        return;
    }

    let is_first = !Beginning::with(|run| std::mem::replace(&mut run.has_command, true));
    if is_first {
        let version = needed_by_entry(entry);
        check("the first command leaves the state at", version.max(data_version()));
    }
}

/// Checks the version of a state that a client sees.
pub(crate) fn check_read(version: u32) {
    check("a read sees", version);
}

fn check(event: &str, version: u32) {
    let common = Beginning::with(|run| run.common_version).unwrap_or(0);
    ensure(version >= common, NAME, || {
        format!("{event} version {version}, although all founders support version {common}")
    });
}
