//! The findings of the current run: its coverage, its first broken invariant, and its trace. Each
//! run has its own thread, so all of it is thread-local, and even a state machine can report
//! something.

use crate::checkers::election::ElectionSafety;
use crate::checkers::{Check, Violation};
use crate::coverage::{Coverage, World};
use crate::outcome::Tracing;
use crate::trace::{Trace, What};
use std::cell::RefCell;
use std::time::Duration;

/// The findings of a run.
#[derive(Default)]
pub(super) struct Findings {
    /// What took effect, and what resulted from it.
    pub(super) coverage: Coverage,
    /// The first broken invariant.
    pub(super) violation: Option<Violation>,
    /// Whether broken invariants are ignored, because the run has left the fault model on purpose.
    pub(super) is_suspended: bool,
    /// The trace, if it is recorded.
    pub(super) trace: Trace,
    /// The leader of each term.
    pub(super) election: ElectionSafety,
    /// The number of messages that arrived.
    pub(super) messages: u64,
    /// The number of driver turns.
    pub(super) turns: u64,
    /// The highest known commit index.
    pub(super) commit: u64,
    /// The number of clients' operations, and of those that were answered.
    pub(super) operations: (u64, u64),
    /// Stale lease reads, in the mode in which they are allowed.
    pub(super) stale_leases: u64,
    /// When the run ended, in simulated microseconds.
    pub(super) micros: u64,
}

std::thread_local! {
    static FINDINGS: RefCell<Findings> = RefCell::default();
}

/// Starts a new run.
pub(super) fn begin(tracing: Tracing) {
    let trace = if tracing == Tracing::Kept { Trace::kept() } else { Trace::default() };
    let coverage = Coverage { world: World::Node, ..Coverage::default() };
    FINDINGS.replace(Findings { coverage, trace, ..Findings::default() });
}

/// Returns the findings and clears them.
pub(super) fn take() -> Findings {
    FINDINGS.take()
}

/// Gives access to the findings.
pub(super) fn with<T>(change: impl FnOnce(&mut Findings) -> T) -> T {
    FINDINGS.with_borrow_mut(change)
}

/// Simulated microseconds since the run began.
pub(super) fn now() -> u64 {
    let elapsed = madsim::runtime::Handle::try_current()
        .map_or(Duration::ZERO, |_| madsim::time::TimeHandle::current().elapsed());
    u64::try_from(elapsed.as_micros()).expect("runs end before that")
}

/// Adds an event to the trace, unless it ended with a violation.
pub(super) fn record(what: impl FnOnce() -> What) {
    FINDINGS.with_borrow_mut(|found| {
        if found.trace.is_kept() && found.violation.is_none() {
            found.trace.say(now(), what);
        }
    });
}

/// Adds a free-form note to the trace.
pub(super) fn note(says: impl FnOnce() -> String) {
    record(|| What::Note { says: says() });
}

/// Records that a happening takes effect.
pub(super) fn takes_effect(word: &'static str) {
    FINDINGS.with_borrow_mut(|found| found.coverage.happens(word));
}

/// How often a happening took effect.
pub(super) fn times_took_effect(word: &'static str) -> u64 {
    FINDINGS.with_borrow(|found| found.coverage.happened.get(word).copied().unwrap_or(0))
}

/// Records an event.
pub(super) fn happened(name: &'static str) {
    FINDINGS.with_borrow_mut(|found| found.coverage.other(name));
}

/// How often an event was recorded.
pub(super) fn times(name: &'static str) -> u64 {
    FINDINGS.with_borrow(|found| found.coverage.others.get(name).copied().unwrap_or(0))
}

/// Records the result of a check, unless an earlier one failed.
pub(super) fn judge(check: Check) {
    let Err(violation) = check else { return };
    FINDINGS.with_borrow_mut(|found| {
        if found.violation.is_none() && !found.is_suspended {
            let Violation { checker, says } = violation.clone();
            found.trace.say(now(), || What::Violation { checker, says });
            found.violation = Some(violation);
        }
    });
}

/// Records a broken invariant.
pub(super) fn broken(checker: &'static str, says: String) {
    judge(Err(Violation { checker, says }));
}

/// Whether an invariant was broken, so that the run can end.
pub(super) fn any_broken() -> bool {
    FINDINGS.with_borrow(|found| found.violation.is_some())
}
