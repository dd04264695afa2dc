//! Saves the commit index (the *commit hint*), so that a restarted member applies its log without
//! a leader. Frequent writes cover a crash of the process, and rarer syncs a power cut.

use crate::config::stop::Stop;
use crate::driver::context::{Context, DiskEvent};
use crate::messages::stamp::Stamp;
use crate::storage::is_disk_full;
use holm_raft_core::{EntryId, Index, bug};
use holm_wal::{CommitHint, Job};
use std::io;

/// The maximum number of times between two ticks that the commit index is saved to disk (the commit
/// hint). Each hint costs a system call and may wake a thread, so a hint after every log write
/// would slow down a loaded member.
const HINTS_PER_TICK_MAX: u8 = 2;
/// The least time between the starts of two syncs. Even if a sync takes a second, a power cut then
/// undoes less than two.
const SYNC_INTERVAL_MS: u64 = 900;

/// Writes commit hints at a limited rate. A commit hint tells a restarted member how much of its
/// log was committed.
pub(super) struct CommitHintWriter {
    hint: CommitHint,
    /// The index in the last hint that was written or is being written.
    hinted_index: Index,
    /// The number of hints that may still be written before the next tick.
    remaining: u8,
    /// The index in the last hint that this process has synced. A crash may have left a later one
    /// in the page cache.
    synced_index: Index,
    /// The index in the hint that is being synced.
    syncing_index: Option<Index>,
    /// The earliest clock reading for the next sync.
    next_sync_ms: u64,
    /// A stamp that is yet to be written.
    stamp: Option<(EntryId, [u8; CommitHint::STAMP_BYTES])>,
    /// Whether a stamp is about to be written, which the next sync should cover.
    pub(super) expects_stamp: bool,
    /// The clock reading since which an entry is committed that no sync covers.
    outdated_since_ms: Option<u64>,
}

impl CommitHintWriter {
    pub(super) fn new(hint: CommitHint, hinted_index: Index) -> Self {
        Self {
            hint,
            hinted_index,
            remaining: HINTS_PER_TICK_MAX,
            synced_index: Index(0),
            syncing_index: None,
            next_sync_ms: 0,
            stamp: None,
            expects_stamp: false,
            outdated_since_ms: None,
        }
    }

    pub(super) const fn reset_rate_limit(&mut self) {
        self.remaining = HINTS_PER_TICK_MAX;
    }

    /// Returns a disk job that saves `last`, the newest committed entry, as the commit hint for the
    /// next restart. Returns `None` if the hint is already up to date, another hint is being
    /// written, or the rate limit is reached.
    pub(super) fn job(&mut self, last: EntryId) -> Option<Job> {
        if last.index <= self.hinted_index || self.remaining == 0 {
            return None;
        }

        let job = self.hint.job(last)?;
        self.hinted_index = last.index;
        self.remaining -= 1;
        Some(job)
    }

    pub(super) fn is_outdated(&self, committed: Index) -> bool {
        self.hinted_index < committed
    }

    /// Returns the time until `committed` is to be synced, unless it is synced or a sync is
    /// running.
    pub(super) fn ms_until_sync(&self, cx: &Context, committed: Index) -> Option<u64> {
        bug!(CommitHintNotSynced => return None);

        // A witness has no state that could go back.
        let is_needed =
            self.synced_index < committed && self.syncing_index.is_none() && !cx.is_witness;

        // A stamp that missed the sync would cost another write of the same block.
        let waiting_since_ms = self.outdated_since_ms.filter(|_| self.expects_stamp);
        let stamp_due_ms = waiting_since_ms.map_or(0, |since_ms| since_ms + SYNC_INTERVAL_MS);
        is_needed.then(|| self.next_sync_ms.max(stamp_due_ms).saturating_sub(cx.env.clock.now()))
    }

    /// Prepares the write of `stamp`, whose entry is `entry`.
    pub(super) fn add_stamp(&mut self, entry: EntryId, stamp: &Stamp) {
        let mut data = [0; CommitHint::STAMP_BYTES];
        postcard::to_slice(stamp, &mut data).expect("a stamp has a few numbers");
        self.stamp = Some((entry, data));
    }

    /// Makes `last` durable as the hint. The sync is a job of its own, so no write waits for it.
    pub(super) fn sync_if_due(&mut self, cx: &Context, last: EntryId) {
        if last.index > self.syncing_index.unwrap_or(self.synced_index) {
            self.outdated_since_ms.get_or_insert_with(|| cx.env.clock.now());
        }

        match self.ms_until_sync(cx, last.index) {
            None => {}
            Some(0) => {
                self.outdated_since_ms = None;
                self.hinted_index = last.index;
                self.syncing_index = Some(last.index);
                self.next_sync_ms = cx.env.clock.now() + SYNC_INTERVAL_MS;
                cx.env.disk.run(self.durable_job(last), cx.disk_callback(DiskEvent::HintSynced));
            }
            Some(delay_ms) => cx.schedule.wake_after(delay_ms),
        }
    }

    /// Handles the end of that job. A full disk causes a retry, and any other error stops the
    /// member.
    pub(super) fn on_synced(&mut self, result: io::Result<()>) -> Result<(), Stop> {
        let index = self.syncing_index.take().expect("a sync was started");
        match result {
            Ok(()) => self.synced_index = index,
            Err(error) if is_disk_full(&error) => {}
            Err(error) => {
                return Err(Stop::Disk(format!(
                    "syncing the file `committed` failed: {error}; check the disk, then restart"
                )));
            }
        }
        Ok(())
    }

    /// Writes a stamp that no sync has taken along.
    pub(super) fn write_stamp(&mut self, cx: &Context) {
        if let Some((entry, data)) = self.stamp.take() {
            cx.env.disk.run(self.hint.stamp_job(entry, data), Box::new(drop));
        }
    }

    /// Syncs `last` and the log's sync point for a member that stops, whatever the rate.
    pub(super) fn sync_finally(&mut self, cx: &Context, last: EntryId) {
        cx.env.disk.run(self.durable_job(last), Box::new(drop));
    }

    /// Returns a job that writes any new stamp, and makes it durable together with `last`.
    fn durable_job(&mut self, last: EntryId) -> Job {
        let stamp = self.stamp.take().map(|(entry, data)| self.hint.stamp_job(entry, data));
        let sync = self.hint.durable_job(last);
        Box::new(move || stamp.map_or(Ok(()), |write| write()).and_then(|()| sync()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::Term;
    use holm_wal::{Identity, MemoryDisk};
    use std::sync::Arc;

    #[test]
    fn commit_hints_are_rate_limited_per_tick() {
        let hint = CommitHint::open(Arc::new(MemoryDisk::new()), Identity::default());
        let mut hints = CommitHintWriter::new(hint, Index(1));
        let mut write_hints = |indexes: [u64; 4]| {
            hints.reset_rate_limit();
            indexes.map(|index| hints.job(EntryId::new(Term(1), Index(index))).is_some())
        };
        assert_eq!(write_hints([1, 2, 3, 4]), [false, true, true, false]);
        assert_eq!(write_hints([4, 4, 5, 6]), [true, false, true, false]);
    }
}
