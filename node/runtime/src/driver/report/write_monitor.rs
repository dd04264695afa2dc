//! Reports slow and stalled disks, and commits that have stopped. The Raft core does the measuring,
//! so that an operator sees what the protocol acts on.

use crate::config::time::millis;
use crate::driver::context::Context;
use crate::health::status::{DiskState, DiskStatus};
use crate::health::write_health::{OUTAGE_MS_MIN, WriteHealth};
use holm_raft_core::bug;
use holm_raft_core::probe::View;

/// The sync time from which a disk is slow. A healthy hard disk needs a fraction of it.
const SLOW_SYNC_MS: u64 = 100;
/// The time for which a problem must be absent before its end is logged.
const RECOVERY_MS: u64 = 10_000;

/// Returns this member's current sync time, and the state of its commits.
///
/// Commits are stalled if entries wait, and no voter has come closer to the next commit for the
/// longest of three times: `OUTAGE_MS_MIN`, the core's stall limit of at least four election
/// timeouts, and four syncs of the slowest working data voter, up to 10 s. The transmission of a
/// large entry or a snapshot counts as progress.
///
/// The sync time is a median, so after a sudden slowdown the first three syncs may count as stalls.
pub(crate) fn write_health(cx: &Context) -> WriteHealth {
    // Even the fastest sync may span one tick.
    let sync_ms = cx.raft.sync_millis();
    let mut disk_slow = sync_ms >= SLOW_SYNC_MS && sync_ms > millis(cx.config.tick);
    bug!(SlowDiskUnreported => disk_slow = false);

    // The core's stall limit allows only for the leader's own disk. A commit may wait for the
    // slowest one, as a transfer does.
    let limit_ms = cx.transfer_syncs_ms().max(OUTAGE_MS_MIN);
    let commit_wait_ms = cx.raft.commit_wait_millis();
    let mut commit_stalled = View(&cx.raft).stuck_millis() >= limit_ms;
    bug!(CommitStallUnreported => commit_stalled = false);
    bug!(SlowCommitCountsAsStalled => commit_stalled = commit_wait_ms > cx.election_timeout_ms());

    WriteHealth { sync_ms, disk_slow, commit_wait_ms, commit_stalled }
}

/// Logs the beginning and the end of each problem.
#[derive(Default)]
pub(crate) struct WriteProblemLog {
    stalled_disk: Incident,
    slow_disk: Incident,
    stalled_commit: Incident,
}

impl WriteProblemLog {
    /// Logs the changes on the member `node`. `now` is the time since startup in milliseconds.
    pub(crate) fn observe(&mut self, node: u64, disk: DiskStatus, health: WriteHealth, now: u64) {
        if disk.state == DiskState::Stalled && self.stalled_disk.record(now) {
            tracing::warn!(
                node,
                "the disk is stalled: a write is not durable after {} ms; check the device and its \
                 load",
                disk.for_ms
            );
        } else if self.stalled_disk.expire(now) {
            tracing::info!(node, "the disk is no longer stalled");
        }

        if health.disk_slow && self.slow_disk.record(now) {
            tracing::warn!(
                node,
                "the disk is slow: a sync takes {} ms; check the device and its load",
                health.sync_ms
            );
        } else if self.slow_disk.expire(now) {
            tracing::info!(node, "the disk is no longer slow");
        }

        if health.commit_stalled && self.stalled_commit.record(now) {
            tracing::warn!(
                node,
                "no entry has committed for {} ms, so writes fail; check the voters' disks and \
                 links (see `holm status`)",
                health.commit_wait_ms
            );
        } else if self.stalled_commit.expire(now) {
            tracing::info!(node, "commits are no longer stalled at this member");
        }
    }
}

/// Merges the occurrences of a problem that are less than `RECOVERY_MS` apart.
#[derive(Default)]
struct Incident {
    last_seen_at: Option<u64>,
}

impl Incident {
    /// Records an occurrence, and returns whether it begins a new incident.
    const fn record(&mut self, now: u64) -> bool {
        self.last_seen_at.replace(now).is_none()
    }

    /// Ends the incident if the problem has stayed away, and returns whether it did so.
    fn expire(&mut self, now: u64) -> bool {
        self.last_seen_at.take_if(|seen_at| now - *seen_at >= RECOVERY_MS).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recurring_problem_is_one_incident() {
        let mut incident = Incident::default();
        assert!(incident.record(0));
        assert!(!incident.record(9_000));
        assert!(!incident.expire(18_000));

        assert!(incident.expire(19_000));
        assert!(!incident.expire(20_000));
        assert!(incident.record(21_000));
    }
}
