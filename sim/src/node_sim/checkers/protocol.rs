//! Runs the [`Protocol`] checkers, which the node simulator shares with the core simulator.

use crate::checkers::protocol::{Assumptions, Protocol};
use crate::common::schedule::Mode;
use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{Findings, now, record_check};
use holm_raft_core::probe::Probe;

/// The rate error of clocks that the guarantees allow, in thousandths.
const DRIFT: u64 = 100;

impl RunState for Protocol {}

/// Creates the checkers of a run with this fault mode.
pub(crate) fn begin(mode: Mode) {
    let exceeds_drift = mode == Mode::BeyondDrift;
    let run =
        Assumptions { lacks_pre_vote: false, drift: DRIFT, exceeds_drift, implicit_promise: 0 };
    Protocol::with(|protocol| *protocol = Protocol::new(run));
}

/// Passes a probe to the checkers, and records their first violation.
pub(crate) fn observe(probe: Probe<'_>) {
    let violation = Protocol::with(|protocol| {
        let has_failed = protocol.violation.is_some();
        protocol.set_time(now());
        protocol.observe(probe);
        protocol.violation.as_ref().filter(|_| !has_failed).cloned()
    });

    if let Some(violation) = violation {
        // Unlike the other checkers, these allow for reverted disks.
        Findings::with(|findings| findings.is_suspended = false);
        record_check(Err(violation));
    }
}

pub(crate) fn expect_rollback(node: u64) {
    Protocol::with(|protocol| protocol.expect_rollback(node));
}

pub(crate) fn allow_second_history() {
    Protocol::with(Protocol::allow_second_history);
}

/// Returns the term and the index of the last entry that a member has lost to corruption.
pub(crate) fn last_lost(node: u64) -> (u64, u64) {
    Protocol::with(|protocol| protocol.last_lost(node))
}

pub(crate) fn count_steps() {
    Findings::with(|findings| {
        Protocol::with(|protocol| protocol.count_steps(&mut findings.coverage))
    });
}
