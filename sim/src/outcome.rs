//! The result of a run in either world: `Outcome`, as a line of text and as JSON.

use crate::checkers::Violation;
use crate::coverage::Coverage;
use crate::schedule::Mode;
use crate::trace::Trace;
use std::fmt;

/// Whether a run records a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tracing {
    /// It does.
    Kept,
    /// It does not, and is faster.
    Off,
}

/// The checkers that may fail if a majority loses acknowledged writes.
const LOST_TO_A_LIE: [&str; 8] = [
    "answers wait for the disk",
    "durability of acknowledgements",
    "election safety",
    "exactly once",
    "linearizability",
    "one vote a term",
    "own invariants",
    "state machine safety",
];

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// Entries that were committed.
    pub commits: u64,
    /// Terms that had a leader.
    pub elections: u64,
    /// Snapshots of a leader that followers installed.
    pub installed: u64,
    /// Requests of clients.
    pub operations: u64,
    /// Answered requests.
    pub answered: u64,
    /// Stale lease reads, in the mode in which they are allowed.
    pub stale_leases: u64,
    /// Messages that were sent.
    pub messages: u64,
    /// Events of the simulator.
    pub events: u64,
    /// Simulated microseconds.
    pub micros: u64,
    /// A hash of all replies and states of the embedder's state machine; 0 without one.
    pub digest: u64,
    /// The run's coverage.
    pub coverage: Coverage,
    /// The broken invariant, if there is one.
    pub violation: Option<Violation>,
    /// The trace, if it was recorded.
    pub trace: Trace,
}

impl Outcome {
    /// The checker that failed, if that was expected because a majority of disks failed: if they
    /// are lost or beyond repair, nothing can be committed; if they lie, a power cut loses
    /// acknowledged writes and votes.
    #[must_use]
    pub fn foretold(&self, mode: Mode) -> Option<&'static str> {
        let checker = self.violation.as_ref()?.checker;
        let lied = self.coverage.happened.contains_key("lie");
        let expected = checker == "liveness" || (lied && LOST_TO_A_LIE.contains(&checker));
        (mode == Mode::BeyondDisks && expected).then_some(checker)
    }

    /// JSON on a single line.
    #[cfg(feature = "cli")]
    #[must_use]
    pub fn json(&self) -> String {
        let violation = self.violation.as_ref().map(
            |violation| serde_json::json!({ "checker": violation.checker, "says": violation.says }),
        );
        let json = serde_json::json!({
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

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}: {} commits, {} elections, {} installed, {} of {} operations answered, {}, {} \
             ms, {} events",
            self.seed,
            self.commits,
            self.elections,
            self.installed,
            self.answered,
            self.operations,
            self.coverage.faults_in_words(),
            self.micros / 1_000,
            self.events,
        )?;
        match &self.violation {
            Some(violation) => write!(f, "; BROKEN: {violation}"),
            None => Ok(()),
        }
    }
}
