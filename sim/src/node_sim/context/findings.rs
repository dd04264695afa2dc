//! The findings of the current run: its coverage, its first violation and its trace.

use super::{RunState, cluster, configurations};
use crate::checkers::election::ElectionSafety;
use crate::checkers::{Check, Violation, describe, is_off, reached};
use crate::common::active_member;
use crate::common::coverage::{Coverage, World};
use crate::common::outcome::Tracing;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::deviation::{self, Deviations};
use crate::common::schedule::step::Step;
use crate::trace::{Trace, TraceEvent};
use holm_sim_core::trace::keywords::reported_keyword;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;

/// The findings of a run.
#[derive(Default)]
pub(crate) struct Findings {
    /// The actions that took effect, and the events that they caused.
    pub(crate) coverage: Coverage,
    pub(super) deviations: Deviations,
    /// The first violated invariant.
    pub(crate) violation: Option<Violation>,
    /// Whether violations are ignored because the run has deliberately left the fault model.
    pub(crate) is_suspended: bool,
    /// The trace, if it is recorded.
    pub(crate) trace: Trace,
    /// The checker for at most one leader per term.
    pub(crate) election: ElectionSafety,
    /// The number of messages that arrived.
    pub(crate) messages: u64,
    /// The number of driver iterations.
    pub(crate) iterations: u64,
    /// The index before the cluster's first entry.
    pub(crate) first_index: Option<u64>,
    /// The highest known commit index.
    pub(crate) commit: u64,
    pub(crate) operations: OperationCounts,
    /// The number of stale lease reads, which are tolerated when clocks drift beyond the bound.
    pub(crate) stale_leases: u64,
    /// The time at which the run ended, in simulated microseconds.
    pub(crate) micros: u64,
}

impl RunState for Findings {}

/// The numbers of client operations.
#[derive(Clone, Copy, Default)]
pub(crate) struct OperationCounts {
    pub(crate) started: u64,
    pub(crate) completed: u64,
}

/// Signals the first violation.
#[derive(Default)]
struct Violated(Rc<Notify>);

impl RunState for Violated {}

impl Findings {
    pub(super) fn new(tracing: Tracing) -> Self {
        let trace = if tracing == Tracing::Kept { Trace::recording() } else { Trace::default() };
        let coverage = Coverage { world: World::Node, ..Coverage::default() };
        Self { coverage, trace, ..Self::default() }
    }
}

/// Returns the simulated microseconds since the start of the run, or 0 outside a madsim runtime.
pub(crate) fn now() -> u64 {
    let elapsed =
        madsim::time::TimeHandle::try_current().map_or(Duration::ZERO, |time| time.elapsed());
    u64::try_from(elapsed.as_micros()).expect("the run time fits in u64")
}

/// Appends an event to the trace, unless tracing is off or a violation has already ended the trace.
pub(crate) fn trace_event(event: impl FnOnce() -> TraceEvent) {
    with_trace(|trace| trace.record(now(), event));
}

/// Calls `record`, unless tracing is off or a violation has already ended the trace.
pub(crate) fn with_trace(record: impl FnOnce(&mut Trace)) {
    Findings::with(|findings| {
        if findings.trace.is_recording() && findings.violation.is_none() {
            record(&mut findings.trace);
        }
    });
}

/// Appends a free-form remark to the trace.
pub(crate) fn trace_note(message: impl FnOnce() -> String) {
    trace_event(|| TraceEvent::Note { says: message() });
}

/// Counts a scheduled action that took effect.
pub(crate) fn count_action(keyword: &'static str) {
    Findings::with(|findings| findings.coverage.count_action(keyword));
}

/// Returns how many actions with this keyword took effect. `flip-bit` includes `corrupt-log`.
pub(crate) fn action_count(keyword: &'static str) -> u64 {
    let keyword = reported_keyword(keyword);
    Findings::with(|findings| findings.coverage.happened.get(keyword).copied().unwrap_or(0))
}

/// Whether any fault of this run so far may have corrupted a file.
pub(crate) fn may_be_corrupt() -> bool {
    ["flip-bit", "misdirect-write", "ignore-syncs"]
        .into_iter()
        .any(|keyword| action_count(keyword) > 0)
}

/// Counts a coverage event.
pub(crate) fn count_event(name: &'static str) {
    Findings::with(|findings| findings.coverage.count_event(name));
}

/// Returns how often a coverage event occurred.
pub(crate) fn event_count(name: &'static str) -> u64 {
    Findings::with(|findings| findings.coverage.others.get(name).copied().unwrap_or(0))
}

/// Records the violation of a failed check with its context, unless there is an earlier violation
/// or checking is suspended.
pub(crate) fn record_check(check: Check) {
    let Err(violation) = check else { return };

    // The time limit ends a run that continues without progress.
    if is_off(violation.checker)
        || reached::continues()
        || Findings::with(|findings| findings.violation.is_some() || findings.is_suspended)
    {
        return;
    }

    let violation =
        if violation.checker == deviation::CHECKER { violation } else { add_context(violation) };
    Findings::with(|findings| {
        let Violation { checker, says } = violation.clone();
        findings.trace.record(now(), || TraceEvent::Violation { checker, says });
        findings.violation = Some(violation);
    });
    Violated::with(|Violated(notify)| notify.notify_one());
}

/// Makes each deviation from the plan fail the run.
pub(crate) fn require_exactness() {
    Findings::with(|findings| findings.deviations = Deviations::exact());
}

/// Ends the effect of [`require_exactness`].
pub(crate) fn allow_deviations() {
    Findings::with(|findings| findings.deviations = Deviations::default());
}

/// Reports that the step with this number, from 1, does not happen as written.
pub(crate) fn deviate(number: u64, step: &Step<impl AnyAction>, reason: impl Display) {
    if !has_violation() {
        record_check(Findings::with(|Findings { deviations, trace, .. }| {
            deviations.record(number, step, reason, now(), trace)
        }));
    }
}

/// Awaits `work`, but cancels it at the first violation.
pub(crate) async fn until_violation(work: impl Future<Output = ()>) {
    let violated = Violated::with(|Violated(notify)| Rc::clone(notify));
    tokio::select! {
        biased;
        () = violated.notified() => {}
        () = work => {}
    }
}

/// Appends the machine that has detected a violation and the voters in force, where they are known.
/// A violation of liveness also gets the leader and the members that are down.
fn add_context(mut violation: Violation) -> Violation {
    if let Some(name) = active_member::name().filter(|name| !violation.says.contains(name)) {
        violation = violation.with_context(format!("detected on {name}"));
    }

    let Some(voters) = configurations::describe_voters() else { return violation };
    violation = violation.with_context(format!("the voters in force are {voters}"));
    if violation.checker != "liveness" {
        return violation;
    }

    let members = configurations::latest_committed().members;
    let down = members
        .iter()
        .map(|member| member.node)
        .filter(|node| cluster::last_entry(*node).is_none());
    let leader = describe::members(cluster::leader());
    let down = describe::list(down);
    violation.with_context(format!("{leader} leads; members that are down: {down}"))
}

/// Records a violation of the named checker.
#[track_caller]
pub(crate) fn report_violation(checker: &'static str, message: String) {
    record_check(Err(Violation::found(checker, message)));
}

/// Returns whether an invariant has been violated, in which case the run should end.
pub(crate) fn has_violation() -> bool {
    Findings::with(|findings| findings.violation.is_some())
}

/// Reports a violation of `checker` unless `condition` holds.
#[track_caller]
pub(crate) fn ensure(condition: bool, checker: &'static str, message: impl FnOnce() -> String) {
    if !condition {
        report_violation(checker, message());
    }
}

/// Records a violation of a checker, with a message in the syntax of `format!`.
macro_rules! report {
    ($checker:expr, $($message:tt)+) => {
        $crate::node_sim::context::findings::report_violation($checker, format!($($message)+))
    };
}
pub(crate) use report;
