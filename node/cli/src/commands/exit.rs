//! The exit codes, their description in `--help`, and the [`Failure`] that selects one.

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicBool, Ordering};

/// A failed command: the exit code and a one-line error message.
#[derive(Clone)]
pub(crate) struct Failure {
    pub(super) code: u8,
    pub(super) message: String,
}

pub(super) const EXIT_FAILED: u8 = 1;
/// clap uses the same code.
pub(super) const EXIT_USAGE: u8 = 2;
pub(super) const EXIT_DISK_FAILED: u8 = 3;
pub(super) const EXIT_REMOVED: u8 = 4;
pub(super) const EXIT_NO: u8 = 5;
pub(super) const EXIT_UNKNOWN: u8 = 6;

const MEANINGS: [(u8, &str); 7] = [
    (0, "success, or `serve` was stopped by a signal"),
    (EXIT_FAILED, "failed or rejected, and wrote nothing to the cluster; see standard error"),
    (
        EXIT_USAGE,
        "invalid command line or configuration, or a data directory of another member or cluster",
    ),
    (
        EXIT_DISK_FAILED,
        "`serve` only: the member stopped because its disk failed or its log is unusable",
    ),
    (EXIT_REMOVED, "`serve` only: the member stopped because it was removed from the cluster"),
    (EXIT_NO, "a definite no, such as a missing key or a failed --expect; nothing was written"),
    (
        EXIT_UNKNOWN,
        "unknown outcome: a write may have taken effect, wholly or in part, or still may",
    ),
];

/// Whether this process has sent a write that has, or may have, taken effect.
static HAS_WRITTEN: AtomicBool = AtomicBool::new(false);

/// Returns the section of `holm --help` that lists the exit codes.
pub(super) fn help() -> String {
    let mut text = "Exit codes:\n".to_owned();
    for (code, meaning) in MEANINGS {
        writeln!(text, "  {code}  {meaning}").expect("a string accepts all text");
    }
    text
}

/// Records that a write has, or may have, taken effect. See [`Failure::after_writes`].
pub(super) fn record_write() {
    HAS_WRITTEN.store(true, Ordering::Relaxed);
}

impl<E: Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self { code: EXIT_FAILED, message: error.to_string() }
    }
}

impl Failure {
    /// Creates the failure for an invalid command line or configuration.
    pub(super) fn usage(error: impl Display) -> Self {
        Self { code: EXIT_USAGE, message: error.to_string() }
    }

    /// Creates the failure for a definite no, such as a missing key or a failed condition.
    pub(super) fn no(error: impl Display) -> Self {
        Self { code: EXIT_NO, message: error.to_string() }
    }

    /// Creates the failure for a write that may have taken effect.
    pub(super) fn unknown(error: impl Display) -> Self {
        Self { code: EXIT_UNKNOWN, message: error.to_string() }
    }

    /// Corrects a code which says that nothing was written, if an earlier step of the command has
    /// written. A later request may be refused, for example, or the result can't be printed.
    pub(super) fn after_writes(self) -> Self {
        let denies_writes = matches!(self.code, EXIT_FAILED | EXIT_NO);
        if !denies_writes || !HAS_WRITTEN.load(Ordering::Relaxed) {
            return self;
        }
        Self::unknown(format!("{}; the command may already have changed the cluster", self.message))
    }
}
