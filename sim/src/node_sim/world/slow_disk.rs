//! Disks on which each sync takes time.
//!
//! A simulated disk runs a job in an instant. [`SlowDisk`] counts the job's syncs, and delays its
//! completion accordingly, so a job that syncs two files and a directory takes three times as long.

use crate::node_sim::context::RunState;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::trace_note;
use holm_wal::{Disk, File, Job, JobCallback};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// A member's disk, whose syncs take the member's [`sync_time`].
pub(super) struct SlowDisk {
    pub(super) member: u64,
    pub(super) inner: Arc<dyn Disk>,
}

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

impl Disk for SlowDisk {
    fn run(&self, job: Job, done: JobCallback) {
        let counted_job = move || {
            Syncs::with(|syncs| syncs.count = 0);
            job()
        };

        let member = self.member;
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

        self.inner.run(Box::new(counted_job), Box::new(complete_later));
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.inner.create(name, bytes)
    }

    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.inner.create_to_fill(name, bytes)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.inner.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.inner.free_bytes()
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.inner.sync_directory()
    }
}
