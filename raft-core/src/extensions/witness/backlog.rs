//! Decides whether a lagging voter has a *backlog*: more missing data than its round trip and its
//! syncs explain. Slower commits can clear a backlog, but can't shorten a round trip or a sync.

use crate::limit::{self, Limit};
use crate::mutation::bug;
use crate::protocol::progress::Progress;
use crate::protocol::raft::Core;
use crate::vocabulary::Index;

/// A voter that lacks more than this has a backlog.
const LAG_BYTES_MAX: u64 = 2 << 20;
/// The same for a voter with a slow disk, on which a window of entries may wait for each sync.
const SLOW_DISK_LAG_BYTES_MAX: u64 = 16 << 20;
/// A thin link needs minutes for those amounts, so this much is a backlog if it is overdue.
const OVERDUE_BYTES_MAX: u64 = 128 << 10;
/// A committed entry is overdue after this time, plus an election timeout and `SYNCS_PER_ENTRY`.
const OVERDUE_MILLIS: u64 = 1_000;
/// An entry may wait for space in the window, for the sync in progress, and for its own sync.
const SYNCS_PER_ENTRY: u64 = 3;

/// How far a voter is behind the commit index, in bytes and in time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Lag {
    /// The commit index when the voter began to lag.
    first_committed: Index,
    /// The committed data that the voter lacks.
    bytes: u64,
    /// An earlier commit index, and the time for which the voter has been reachable since.
    target: Index,
    target_age_millis: u64,
    /// The voter's longest recent sync time. Older versions announce none.
    sync_millis: Option<u64>,
}

impl Lag {
    pub(super) fn new(committed: Index) -> Self {
        Self { first_committed: committed, ..Self::default() }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn tick(&mut self, core: &Core, progress: &Progress) {
        let node = progress.member.node;
        let tick_millis = core.config.tick_millis;
        self.bytes = self.missing_bytes(core, progress);

        if progress.matched >= self.target {
            self.target = core.log.committed();
            self.target_age_millis = 0;
        } else if core.responsive_link(progress).is_some() {
            self.target_age_millis = self.target_age_millis.saturating_add(tick_millis);
        }

        // The announced time is a median, and so drops after each of the first slow syncs. Let the
        // earlier value fade over two such syncs. A full disk announces no real time.
        let faded = self.sync_millis.map(|millis| millis.saturating_sub(tick_millis.div_ceil(2)));
        let announced = core.peers.announcement(node).and_then(|peer| peer.sync_millis);
        self.sync_millis = faded.max(announced.filter(|millis| *millis != u64::MAX));
    }

    pub(super) fn is_backlog(&self, core: &Core, progress: &Progress) -> bool {
        bug!(PacedWithoutBacklog => return true);
        let timeout_millis = core.config.millis(core.timeout_with(progress.member.node));
        let disk_millis = self.sync_millis.map(|millis| millis.saturating_mul(SYNCS_PER_ENTRY));

        let is_disk_slow = disk_millis.is_some_and(|millis| millis > timeout_millis);
        let is_large = if is_disk_slow {
            self.bytes > SLOW_DISK_LAG_BYTES_MAX
        } else {
            limit::is_exceeded(Limit::LagBytes, self.bytes, LAG_BYTES_MAX)
        };

        let late_millis = self.target_age_millis.saturating_sub(timeout_millis);
        let is_overdue =
            disk_millis.is_some_and(|millis| late_millis.saturating_sub(millis) > OVERDUE_MILLIS);
        is_large || (is_overdue && self.bytes > OVERDUE_BYTES_MAX)
    }

    fn missing_bytes(&self, core: &Core, progress: &Progress) -> u64 {
        // A new leader does not know the log of a voter that has not responded yet.
        let is_known = progress.matched > Index(0);
        let matched = if is_known { progress.matched } else { self.first_committed };
        let entry_bytes = core.weights.growth(matched, core.log.committed());

        let transfer = progress.snapshot_sender().and_then(|sender| sender.stored_and_length());
        let snapshot_bytes = transfer.map_or(0, |(stored, length)| length.saturating_sub(stored));
        entry_bytes.saturating_add(snapshot_bytes)
    }
}
