//! Disks on which each sync takes time.
//!
//! A simulated disk runs a job in an instant. A slow disk counts the job's syncs, and delays its
//! completion accordingly, so a job that syncs two files and a directory takes three times as long.

use crate::node_sim::context::RunState;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::trace_note;
use holm_wal::{Disk, intercept_jobs};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Default)]
struct Syncs {
    time_by_member: BTreeMap<u64, Duration>,
    /// The number of syncs since the latest job began. Jobs never interleave.
    count: u32,
}

impl RunState for Syncs {}

pub(crate) fn set_sync_time(member: u64, time: Duration) {
    trace_note(|| format!("each sync of member {member} takes {time:?}"));
    Disturbances::of_run().record_fault();
    Syncs::with(|syncs| syncs.time_by_member.insert(member, time));
}

/// Returns the time that each sync adds to a disk job of this member.
pub(crate) fn sync_time(member: u64) -> Duration {
    Syncs::with(|syncs| syncs.time_by_member.get(&member).copied().unwrap_or_default())
}

/// Counts a call of any simulated disk, if it is a sync.
pub(crate) fn record_call(call: &str) {
    if matches!(call, "sync" | "sync_directory") {
        Syncs::with(|syncs| syncs.count += 1);
    }
}

/// Returns the `disk` of `member`, with syncs that take the member's [`sync_time`].
pub(super) fn with_slow_syncs(member: u64, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
    intercept_jobs(disk, move |disk, job, done| {
        let counted_job = move || {
            Syncs::with(|syncs| syncs.count = 0);
            job()
        };

        let complete_later = move |result| {
            let delay = sync_time(member) * Syncs::with(|syncs| syncs.count);
            if delay.is_zero() {
                return done(result);
            }

            Disturbances::of_run().record_delay(delay);
            tokio::task::spawn(async move {
                sleep(delay).await;
                done(result);
            });
        };

        disk.run(Box::new(counted_job), Box::new(complete_later));
    })
}
