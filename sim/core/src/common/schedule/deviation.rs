//! Reports the steps that don't happen as they are written.
//!
//! In an *exact* plan, such a deviation fails the run. A generated plan can't know the state in
//! which its steps will find the cluster, so it is not exact, and a deviation is only recorded.

use super::actions::AnyAction;
use super::step::Step;
use crate::common::coverage::Coverage;
use crate::common::violation::Violation;
use crate::trace::{Trace, TraceEvent};
use std::collections::BTreeSet;
use std::fmt::Display;

/// The checker that fails at a deviation.
pub const CHECKER: &str = crate::trace::DEVIATION_CHECKER;
/// The coverage event that counts the steps with a deviation.
pub const DEVIATIONS: &str = "steps not as written";

/// The most power cuts that one fault causes.
pub const POWER_CUTS_MAX: u64 = 30;
/// The most restarts of one restart loop.
pub const RESTARTS_MAX: u64 = 20;
/// The most cuts of a flapping link in the node simulator.
pub const FLAPS_MAX: u64 = 100;
/// The shortest time between two toggles of a flapping link, in microseconds.
pub const FLAP_PERIOD_MIN: u64 = 1_000;
/// The highest latency of a slow disk, in microseconds.
pub const DISK_LATENCY_MAX: u64 = 10_000_000;

// The reasons that several simulators give.
pub const NO_LEADER: &str = "there is no leader";
pub const NO_LINK: &str = "there is no such link";
pub const NEEDS_BLACK_BOX: &str = "it needs a schedule that runs with `--black-box` or a program";
pub const NOT_RUNNING: &str = "the member is down or paused";
pub const NOT_TOLERATED: &str = "the cluster might not survive it";
pub const NOT_TRIGGERED: &str = "the disk did not perform the operation that it waits for";
pub const NO_OLDER_FILE: &str =
    "there is no snapshot or older segment yet; lower `snapshot_entries`";
pub const OVERLAPS: &str = "an earlier fault of this kind is still in effect there";
pub const ENDED_BY_CRASH: &str = "a crash of the member ends it early";
pub const CLIENT_IS_BUSY: &str = "the client still waits for a response; write another `client`";
pub const AFTER_FAULTS_END: &str = "`faults_end` comes first; raise or remove that setting";
pub const OUTAGE_IS_LATE: &str = "`until=progress` must wait for the earlier faults to end";
pub const NO_PROGRESS: &str = "the remaining members can make no progress; write `for`";
pub const CANNOT_CAMPAIGN: &str = "the member leads, is no voter, lacks committed entries, \
    is bound to its leader by `check_quorum`, or still exchanges reports because it or a peer has \
    just started or connected";

/// The deviations of one run.
#[derive(Default)]
pub struct Deviations {
    is_exact: bool,
    /// The numbers of the steps that have deviated, from 1.
    steps: BTreeSet<u64>,
}

impl Deviations {
    pub const fn exact() -> Self {
        Self { is_exact: true, steps: BTreeSet::new() }
    }

    /// Records the first deviation of the step with this number. Fails if the step must be exact.
    pub fn record(
        &mut self,
        number: u64,
        step: &Step<impl AnyAction>,
        reason: impl Display,
        now: u64,
        trace: &mut Trace,
    ) -> Result<(), Violation> {
        if !self.steps.insert(number) {
            return Ok(());
        }
        if self.is_exact && !step.is_optional {
            return Err(Violation::found(CHECKER, describe(step, reason)));
        }

        // The event has no line number, because a seed and its file give the same trace.
        if trace.is_recording() {
            let says = format!("not as written: {} ({number}): {reason}", step.text());
            trace.record(now, || TraceEvent::Note { says });
            if step.line.0.is_some() {
                trace.add_warning(describe(step, reason));
            }
        }
        Ok(())
    }

    /// Adds the number of deviations to the coverage of a run that has ended.
    pub fn count(&self, coverage: &mut Coverage) {
        if !self.steps.is_empty() {
            coverage.others.insert(DEVIATIONS.to_owned(), self.steps.len() as u64);
        }
    }
}

/// Names a step with its line, and the reason why it deviates.
pub fn describe(step: &Step<impl AnyAction>, reason: impl Display) -> String {
    let line = step.line.0.map(|line| format!("line {line}: ")).unwrap_or_default();
    format!("{line}`{}` does not run as written: {reason}", step.text())
}

/// Returns the problem with a number for which a simulator would substitute another.
pub fn find_unsupported_value(action: &impl AnyAction) -> Option<String> {
    const RATE_MAX: u64 = 1_000_000;
    const FACTOR_MAX: u64 = 1_000_000;
    const MILLIS_MAX: u64 = 1_000_000_000_000;

    action.values().find_map(|(field, value)| {
        let bounds = match (action.kind().keyword, field.name) {
            (_, "cuts") => 1..=POWER_CUTS_MAX,
            ("flap", "times") => 1..=FLAPS_MAX,
            ("restart-loop", "times") => 1..=RESTARTS_MAX,
            ("flap", "period") => FLAP_PERIOD_MIN..=u64::MAX,
            ("slow-disk" | "flaky-disk", "micros") => 0..=DISK_LATENCY_MAX,
            ("clock-jump", "millis") => 0..=MILLIS_MAX,
            (_, "millionths" | "errors" | "no_space" | "delays") => 0..=RATE_MAX,
            (_, "factor" | "permille") => 1..=FACTOR_MAX,
            (_, "bytes") | ("power-cut-in-io", "operations") => 1..=u64::MAX,
            _ => return None,
        };
        field.notation().within(bounds).check_bounds(value.number()?).err()
    })
}

/// Whether both faults set the same property of the same link or member, which has only one value.
pub fn overrides<A: AnyAction>(action: &A, other: &A) -> bool {
    const KEYWORDS: [&str; 10] = [
        "slow",
        "lossy",
        "duplicate",
        "reorder",
        "throttle",
        "corrupt-packets",
        "clock-rate",
        "fill-disk",
        "misdirect-write",
        "pause-retries",
    ];

    let keyword = action.kind().keyword;
    keyword == other.kind().keyword
        && KEYWORDS.contains(&keyword)
        && action.members().map(|(_, id)| id).eq(other.members().map(|(_, id)| id))
}
