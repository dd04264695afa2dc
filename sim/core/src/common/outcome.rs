//! [`Outcome`] is the result of a run in either simulator, with text and JSON forms.
//! A panic in simulated code is caught and reported as a violation.

use super::active_member;
use super::coverage::Coverage;
use super::schedule::Mode;
use super::violation::Violation;
use crate::trace::Trace;
use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

/// Whether a run records a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tracing {
    /// The run records a trace.
    Kept,
    /// The run records no trace, which is faster.
    Off,
}

/// The checkers that may fail when the disks of a majority acknowledge syncs without performing
/// them and then lose the writes.
const VIOLATED_BY_IGNORED_SYNCS: [&str; 7] = [
    "specification",
    "durability of acknowledgements",
    "election safety",
    "exactly once",
    "linearizability",
    "own invariants",
    "state machine safety",
];

/// The result of one simulated run: its statistics, its coverage, and the first violated invariant,
/// if any.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed of the run.
    pub seed: u64,
    /// The number of committed entries.
    pub commits: u64,
    /// The number of terms that had a leader.
    pub elections: u64,
    /// The number of snapshots that followers installed from a leader.
    pub installed: u64,
    /// The number of client requests, without the simulator's own probes.
    pub operations: u64,
    /// The number of client requests that got a response.
    pub answered: u64,
    /// The number of stale lease reads. They are tolerated only in [`Mode::BeyondDrift`].
    pub stale_leases: u64,
    /// The number of Raft messages.
    pub messages: u64,
    /// The number of events that the simulator processed.
    pub events: u64,
    /// The duration of the run, in simulated microseconds.
    pub micros: u64,
    /// A hash of all replies and states of the application's state machine; 0 if there is none.
    pub digest: u64,
    /// The run's coverage.
    pub coverage: Coverage,
    /// The first violated invariant, if any.
    pub violation: Option<Violation>,
    /// The trace, if it was recorded.
    pub trace: Trace,
}

impl Outcome {
    /// Returns the name of the failed checker if `mode` explains the failure, and otherwise `None`.
    ///
    /// Only [`Mode::BeyondDisks`] explains any failure. Liveness may fail there, because a majority
    /// of the disks is lost. If the disks also ignored syncs, a power cut loses acknowledged writes
    /// and votes, so the checkers that rely on durability may fail too.
    #[must_use]
    pub fn expected_violation(&self, mode: Mode) -> Option<&'static str> {
        let checker = self.violation.as_ref()?.checker;

        // `lie` is the keyword of the fault that makes a disk ignore syncs.
        let syncs_were_ignored = self.coverage.happened.contains_key("lie");
        let is_expected = checker == "liveness"
            || (syncs_were_ignored && VIOLATED_BY_IGNORED_SYNCS.contains(&checker));
        (mode == Mode::BeyondDisks && is_expected).then_some(checker)
    }

    /// Formats the outcome, without its trace, as one line of JSON.
    #[cfg(feature = "view")]
    #[must_use]
    pub fn json(&self) -> String {
        let violation = self.violation.as_ref().map(
            |violation| serde_json::json!({ "checker": violation.checker, "says": violation.says }),
        );
        let provenance = self.trace.provenance.keys();
        let json = serde_json::json!({
            "holm": provenance.holm,
            "commit": provenance.commit,
            "mutation": provenance.mutation,
            "seed": self.seed,
            "commits": self.commits,
            "elections": self.elections,
            "installed": self.installed,
            "operations": self.operations,
            "answered": self.answered,
            "stale_leases": self.stale_leases,
            "messages": self.messages,
            "events": self.events,
            "micros": self.micros,
            "coverage": self.coverage,
            "violation": violation,
        });
        json.to_string()
    }
}

/// The source location of a panic, and the name of the member that was active.
#[derive(Default)]
struct PanicSite {
    location: Option<String>,
    member: Option<String>,
}

thread_local! {
    /// `Some` while this thread runs inside [`catch_panic`]. The panic hook fills it in.
    static PANIC_SITE: RefCell<Option<PanicSite>> = const { RefCell::new(None) };
}

/// Runs a closure and converts a panic into a violation that contains the message, the source
/// location and the member. Panics outside this function still reach the previous panic hook.
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, Violation> {
    install_panic_hook();

    // Save and restore the slot, because calls may be nested.
    let outer_site = PANIC_SITE.replace(Some(PanicSite::default()));
    let result = catch_unwind(AssertUnwindSafe(run));
    let site = PANIC_SITE.replace(outer_site).unwrap_or_default();

    result.map_err(|payload| panic_violation(&*payload, site))
}

/// Installs, once per process, the hook that records the site of a panic in [`catch_panic`].
fn install_panic_hook() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = take_hook();
        set_hook(Box::new(move |info| {
            if PANIC_SITE.with_borrow(Option::is_none) {
                return previous_hook(info);
            }

            // madsim reports its time limit and deadlocks between two tasks, on no machine.
            let is_in_madsim = |file: &str| file.contains("madsim-") && file.contains("/src/sim/");
            let location = info.location().filter(|location| !is_in_madsim(location.file()));
            let member = location.and_then(|_| active_member::name());
            PANIC_SITE.set(Some(PanicSite { location: location.map(ToString::to_string), member }));
        }));
    });
}

/// Describes a caught panic on one line.
fn panic_violation(panic: &(dyn Any + Send), site: PanicSite) -> Violation {
    let message = panic.downcast_ref::<String>().map(String::as_str);
    let message = message.or_else(|| panic.downcast_ref::<&str>().copied());

    // `assert_eq!` prints its operands on further lines.
    let lines = message.unwrap_or("a panic without a message").lines().map(str::trim);
    let message = lines.collect::<Vec<_>>().join(", ");

    let says = match (site.member, site.location) {
        (Some(member), Some(location)) => format!("{message} ({member} panics at {location})"),
        (None, Some(location)) => format!("{message} ({location})"),
        (_, None) => message,
    };
    Violation::found("own assertions", says)
}
