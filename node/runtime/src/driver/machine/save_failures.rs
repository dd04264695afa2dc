//! Decides when a snapshot that could not be saved is tried again, and reports the failure.

use super::retry_timer::RetryTimer;
use crate::cluster::error::Error;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use holm_raft_core::limit::Limit;
use std::io::{self, ErrorKind};
use std::time::Duration;

/// The shortest pause before a snapshot that did not fit on the disk is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The same for a snapshot that did not fit into the address space.
const RETRY_UNMAPPED_PAUSE: Duration = Duration::from_secs(10);
/// The pause after an encoded snapshot has failed the check that it can be decoded. By then, the
/// state may no longer contain the offending value.
const RETRY_UNREADABLE_PAUSE: Duration = Duration::from_mins(1);
/// The time after which snapshots that keep failing are a problem.
const PROBLEM_DELAY: Duration = Duration::from_mins(1);

/// The failed snapshots since the last successful one.
#[derive(Default)]
pub(super) struct SaveFailures {
    /// Each attempt may encode the whole state.
    pub(super) retry: RetryTimer,
    /// Why snapshots keep failing, and the remedy.
    pub(super) problem: Option<String>,
}

/// Why a snapshot is saved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Compaction,
    /// The snapshot replaces a lost database, which is unusable until then.
    Repair,
}

impl SaveFailures {
    /// Handles a failed save, which leaves the older snapshots and the log unchanged. A lack of
    /// disk space or memory, or an undecodable state, schedules a retry, and returns the error for
    /// callers. Any other error stops the member.
    pub(super) fn record(
        &mut self,
        cx: &Context,
        error: &io::Error,
        purpose: Purpose,
    ) -> Result<Error, Stop> {
        let (pause_min, failure) = match error.kind() {
            ErrorKind::InvalidData => (RETRY_UNREADABLE_PAUSE, Error::Encode(error.to_string())),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => (RETRY_PAUSE, Error::DiskFull),
            // The file can't be mapped. Stopping would prevent the deletions that free memory.
            ErrorKind::OutOfMemory => {
                (RETRY_UNMAPPED_PAUSE, Error::Busy { limit: Limit::AddressSpace.name() })
            }
            _ => {
                let problem = format!("saving a snapshot failed ({error})");
                return Err(Stop::Disk(format!("{problem}; check the disk, then restart")));
            }
        };
        self.report(cx, error);

        let pause_min = if purpose == Purpose::Repair { RETRY_PAUSE } else { pause_min };
        self.retry.back_off(cx, pause_min);
        Ok(failure)
    }

    /// Logs the first of consecutive failures, and makes them a problem once they persist.
    fn report(&mut self, cx: &Context, error: &io::Error) {
        let reason = match error.kind() {
            ErrorKind::InvalidData => error.to_string(),
            ErrorKind::OutOfMemory => format!("no memory for a snapshot: {error}; delete data"),
            _ => format!(
                "no space for a snapshot: {error}; free disk space, so that the log can be \
                 compacted"
            ),
        };

        // Space may return by itself, but a state that can't be encoded needs another build.
        let is_unencodable = error.kind() == ErrorKind::InvalidData;
        let is_first = !self.retry.has_failed();
        let node = cx.config.node;
        if is_first && is_unencodable {
            tracing::error!(
                node,
                "the log cannot be compacted until a snapshot succeeds: {reason}"
            );
        } else if is_first {
            tracing::warn!(node, "{reason}");
        }

        if is_unencodable || self.retry.waited() >= PROBLEM_DELAY {
            self.problem = Some(reason);
        }
    }

    /// Records a successful snapshot.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }
}
