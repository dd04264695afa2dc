//! `InstallSnapshot` (paper §7, figure 13), both ends of it.
//!
//! The leader ([`Sending`]) sends the first chunk alone. The answer says how much of the snapshot
//! the follower already has, and a window of chunks continues from there. Without news for an
//! election time-out, one chunk is sent again. If chunks have been slower than that, the leader
//! waits twice their time, and without any answer at all, the repeats become rarer.
//!
//! The follower ([`Receiving`]) has its driver store the chunks in order. Once all are stored, the
//! snapshot replaces the log. A new leader continues a transfer that another began, provided its
//! snapshot has the same bytes.

use crate::interface::Outbound;
use crate::log::Weights;
use crate::membership::Membership;
use crate::message::Body;
use crate::mutation::bug;
use crate::raft::{Core, Raft, Role};
use crate::snapshot::{Chunk, Partial, SnapshotId, SnapshotMeta};
use crate::types::{Index, MemberId, Term};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The longest wait between repeats, as a multiple of the first.
const PATIENCE_GROWS_TO: u32 = 16;

/// The state of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sending {
    state: Phase,
    window: ChunkWindow,
    /// Ticks since the last news, the last repeat, or the last chunk left this member.
    waited: u32,
    /// Ticks without news after which a chunk is sent again; 0: the shortest wait.
    patience: u32,
    /// Ticks since the follower answered anything.
    silent: u32,
    /// Ticks without news, repeats or not, while the follower answered other messages.
    quiet: u32,
    /// The longest such time of late: chunks can be slow in a relay, or on the follower's disk.
    slowest: u32,
    began: Baseline,
}

/// Where a leader's log is at some moment. A transfer is judged by where it was when it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Baseline {
    /// Bytes of entries appended since the leader started.
    pub(crate) appended_bytes: u64,
    /// The log begins after this entry. No snapshot on offer ends before it.
    pub(crate) log_start: Index,
}

/// How many chunks may be under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ChunkWindow {
    Open,
    /// One: the earlier chunks may be lost, or only late.
    One,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Offers the newest snapshot. The follower has not said which one it takes.
    Offer { sent: bool },
    /// The follower has `stored` bytes of this snapshot; the next chunk begins at `next`.
    Transfer { snapshot: SnapshotId, stored: u64, next: u64 },
}

/// The size of chunks, and how many bytes may be under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkLimits {
    pub(crate) bytes_max: u64,
    pub(crate) inflight_max: u64,
}

impl Sending {
    pub(crate) const fn new(began: Baseline) -> Self {
        let state = Phase::Offer { sent: false };
        let window = ChunkWindow::Open;
        Self { state, window, waited: 0, patience: 0, silent: 0, quiet: 0, slowest: 0, began }
    }

    /// The next chunk, if one may be sent: of which snapshot, and from which offset.
    pub(crate) fn next_chunk(&mut self, limits: ChunkLimits) -> Option<(Option<SnapshotId>, u64)> {
        match &mut self.state {
            Phase::Offer { sent: true } => None,
            Phase::Offer { sent } => {
                *sent = true;
                Some((None, 0))
            }
            Phase::Transfer { snapshot, stored, next } => {
                let offset = *next;
                let end = snapshot.length.min(offset.saturating_add(limits.bytes_max));
                let alone = offset <= *stored;
                let one = self.window == ChunkWindow::One;
                let inflight_max = if one { 0 } else { limits.inflight_max };
                if offset == snapshot.length || (!alone && end - *stored > inflight_max) {
                    return None;
                }
                *next = end;
                Some((Some(*snapshot), offset))
            }
        }
    }

    /// The follower has `has` bytes of a snapshot. Returns whether that changes anything.
    pub(crate) fn received(&mut self, snapshot: SnapshotId, has: u64) -> bool {
        self.answered();
        // An empty snapshot has no next chunk: its offer is repeated until it is installed.
        if snapshot.length == 0 {
            return false;
        }
        match &mut self.state {
            Phase::Transfer { snapshot: under_way, stored, next } if *under_way == snapshot => {
                if has == *stored {
                    return false;
                }
                // It may have lost some. If this answer is only late, a few chunks are sent twice.
                *next = if has < *stored { has } else { has.max(*next) };
                *stored = has;
            }
            // Of the same entry it may have other bytes: those of another leader at first, and then
            // ours.
            Phase::Transfer { snapshot: under_way, .. } if snapshot.last < under_way.last => {
                return false;
            }
            Phase::Offer { .. } | Phase::Transfer { .. } => {
                self.state = Phase::Transfer { snapshot, stored: has, next: has };
            }
        }
        self.slowest = self.quiet.max(self.slowest - self.slowest / 4);
        (self.window, self.waited, self.quiet) = (ChunkWindow::Open, 0, 0);
        true
    }

    /// The follower answered something, a heartbeat for instance.
    pub(crate) const fn answered(&mut self) {
        (self.patience, self.silent) = (0, 0);
    }

    /// Chunks still wait to leave this member, so they are neither lost nor late.
    pub(crate) const fn held_back(&mut self) {
        (self.waited, self.quiet) = (0, 0);
    }

    /// A tick passed. `patience` is the shortest election time-out.
    pub(crate) fn tick(&mut self, patience: u32, limits: ChunkLimits) {
        self.silent = self.silent.saturating_add(1);
        self.quiet = if self.silent > patience { 0 } else { self.quiet + 1 };
        self.waited += 1;
        let longest = patience.saturating_mul(PATIENCE_GROWS_TO);
        let slow = self.slowest.saturating_mul(2).min(longest);
        if self.waited < self.patience.max(patience).max(slow) {
            return;
        }
        (self.window, self.waited) = (ChunkWindow::One, 0);
        self.patience = self.patience.max(patience).saturating_mul(2).min(longest);
        match &mut self.state {
            Phase::Offer { sent } => *sent = false,
            Phase::Transfer { snapshot, stored, next } => {
                // Even a follower that has everything gets the last chunk again: the answer says
                // what became of the snapshot.
                let last = snapshot.length.saturating_sub(limits.bytes_max);
                *next = (*stored).min(last);
            }
        }
    }

    /// Whether a follower that matches up to `matched` has installed the snapshot.
    pub(crate) fn is_done(&self, matched: Index) -> bool {
        matches!(self.state, Phase::Transfer { snapshot, .. } if snapshot.last.index <= matched)
    }

    /// The entry after which the follower will need the log once it has installed the snapshot.
    /// `None` if it has been silent for long, or if the leader has appended more than `kept_max`
    /// bytes since the transfer began: then the follower must start over.
    pub(crate) fn needs_log_after(
        &self,
        patience: u32,
        appended_bytes: u64,
        kept_max: u64,
    ) -> Option<Index> {
        let silent_max = patience.saturating_mul(PATIENCE_GROWS_TO);
        let kept = appended_bytes - self.began.appended_bytes <= kept_max;
        (kept && self.silent <= silent_max).then_some(match self.state {
            Phase::Transfer { snapshot, .. } => snapshot.last.index,
            Phase::Offer { .. } => self.began.log_start,
        })
    }
}

impl Core {
    /// Where this member's log is now.
    pub(crate) fn baseline(&self) -> Baseline {
        Baseline { appended_bytes: self.weights.total(), log_start: self.log.start().index }
    }

    /// Sends the next chunk, if one may be sent. Returns whether it did.
    pub(crate) fn send_chunk(&mut self, to: MemberId, sending: &mut Sending) -> bool {
        let limits = self.config.chunk_limits();
        let Some((snapshot, offset)) = sending.next_chunk(limits) else { return false };
        let (term, bytes_max) = (self.term, limits.bytes_max);
        self.out.send.push(Outbound::Snapshot { to, term, snapshot, offset, bytes_max });
        true
    }
}

/// Invariant: `stored ≤ taken ≤ id.length`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Receiving {
    id: SnapshotId,
    meta: SnapshotMeta,
    /// The term in which its last chunk came; 0 if that was before a restart.
    term: Term,
    /// Bytes handed to the driver.
    taken: u64,
    /// Bytes that the driver has stored. `None` before its first report: an empty snapshot must be
    /// stored as well.
    stored: Option<u64>,
}

impl Receiving {
    fn begin(chunk: &Chunk, term: Term) -> Self {
        let (id, meta) = (chunk.id(), chunk.meta.clone());
        Self { id, meta, term, taken: 0, stored: None }
    }

    pub(crate) fn restore(partial: Partial) -> Self {
        let (id, stored) = (partial.id(), partial.stored);
        Self { id, meta: partial.meta, term: Term(0), taken: stored, stored: Some(stored) }
    }

    fn is_whole(&self) -> bool {
        self.stored == Some(self.id.length)
    }

    /// The bytes that a sender need not send again.
    fn kept(&self) -> u64 {
        self.stored.unwrap_or(0)
    }

    /// The new part of a chunk, if it continues what was taken and the disk keeps up.
    fn take(&mut self, mut chunk: Chunk, inflight_max: u64) -> Option<Chunk> {
        let waiting = self.taken - self.kept();
        let end = chunk.end();
        let mut follows = chunk.offset <= self.taken;
        bug!(PieceTakenAtAGap => follows = true);
        let is_new = follows && end > self.taken;
        if !is_new || (waiting > 0 && waiting.saturating_add(end - self.taken) > inflight_max) {
            return None;
        }
        let known = self.taken.saturating_sub(chunk.offset);
        chunk.data = chunk.data.split_off(usize::try_from(known).ok()?);
        chunk.offset += known;
        self.taken = end;
        Some(chunk)
    }

    pub(crate) fn check(&self) {
        assert!(self.kept() <= self.taken, "only issued chunks are stored");
        assert!(self.taken <= self.id.length, "nothing is taken beyond the snapshot's end");
    }
}

impl Core {
    /// `InstallSnapshot`, one chunk of it.
    pub(crate) fn on_snapshot(&mut self, leader: MemberId, chunk: Chunk) {
        let (id, last) = (chunk.id(), chunk.meta.last);
        if self.contradicts_commit(last) {
            self.diverge();
            return;
        }
        // A snapshot covers committed entries only. A log that holds its last entry needs nothing.
        if last.index > self.log.committed() && self.log.contains(last) {
            self.log.commit(last.index);
        }
        let mut has_all = last.index <= self.log.committed();
        bug!(InstallBehindCommit => has_all = false);
        if has_all {
            self.forget_outrun_snapshot();
            let matched = self.log.committed();
            self.answer_durably(leader, Body::Appended { matched });
            return;
        }
        let continues = |receiving: &Receiving| {
            bug!(TransferResumedByEntryAlone => return receiving.id.last == last);
            receiving.id == id
        };
        if !self.receiving.as_deref().is_some_and(continues) {
            if self.is_superseded(&chunk) {
                self.dropped.outdated += 1;
                return;
            }
            if chunk.offset > 0 {
                self.answer(leader, Body::Received { snapshot: id, stored: 0 });
                return;
            }
            if self.storing.is_some() {
                // The leader asks again. Until then, the driver reports on the earlier chunks: a
                // report only names the snapshot, and this one may have been among them.
                return;
            }
            self.receiving = Some(Box::new(Receiving::begin(&chunk, self.term)));
            if chunk.length == 0 {
                // There are no bytes to take, but the driver must still store the snapshot.
                self.hand_out(chunk);
                return;
            }
        }
        self.take(leader, chunk);
    }

    /// Takes the new part of a chunk. That is answered once it is stored; a chunk without anything
    /// new is answered at once.
    fn take(&mut self, leader: MemberId, chunk: Chunk) {
        let Some(receiving) = &mut self.receiving else { return };
        bug!(TransferResumedByEntryAlone => receiving.id = chunk.id());
        receiving.term = self.term;
        let (snapshot, stored) = (receiving.id, receiving.kept());
        // A leader with larger chunks has a larger window. Each chunk that is dropped here would
        // cost a timeout.
        let scale = (chunk.data.len() as u64).div_ceil(self.config.snapshot_chunk_bytes).max(1);
        let inflight_max = self.config.snapshot_inflight_bytes_max.saturating_mul(scale);
        let taken = receiving.take(chunk, inflight_max);
        bug!(StoredBeforeDurable => receiving.stored = Some(receiving.taken));
        if receiving.is_whole() {
            self.install_received(leader);
        } else if taken.is_none() {
            self.answer(leader, Body::Received { snapshot, stored });
        }
        if let Some(chunk) = taken {
            self.hand_out(chunk);
        }
    }

    fn hand_out(&mut self, chunk: Chunk) {
        self.storing = Some((chunk.id(), chunk.end()));
        self.out.chunks.push(chunk);
    }

    /// Whether a chunk belongs to a snapshot that its leader has given up for a newer one.
    fn is_superseded(&self, chunk: &Chunk) -> bool {
        let arrives = self.receiving.as_ref().filter(|receiving| receiving.term == self.term);
        arrives.is_some_and(|receiving| chunk.meta.last.index <= receiving.id.last.index)
    }

    /// Forgets a snapshot that the log has caught up with.
    pub(crate) fn forget_outrun_snapshot(&mut self) {
        let committed = self.log.committed();
        if self.receiving.as_ref().is_some_and(|receiving| receiving.id.last.index <= committed) {
            self.receiving = None;
        }
    }

    /// The whole snapshot is stored. It replaces the log, unless that has caught up meanwhile.
    fn install_received(&mut self, leader: MemberId) {
        if let Some(receiving) = self.receiving.take() {
            let last = receiving.id.last;
            let mut behind = last.index > self.log.committed() && !self.log.contains(last);
            bug!(InstallBehindCommit => behind |= last.index <= self.log.committed());
            if behind {
                self.install(receiving.meta);
            } else {
                self.log.commit(last.index);
            }
        }
        let matched = self.log.committed();
        self.answer_durably(leader, Body::Appended { matched });
    }

    fn install(&mut self, meta: SnapshotMeta) {
        let start = meta.log_start();
        self.log.reset(start.id, start.time);
        let mut membership = Membership::restore(&meta, Vec::new());
        bug!(SnapshotLosesConfiguration => membership = self.membership.clone());
        self.membership = membership;
        self.weights = Weights::default();
        self.writes.install(start, Some(meta));
    }
}

impl Raft {
    /// The driver reports how much of a snapshot it has stored. `None`: it has nothing, and needs
    /// the snapshot from the beginning.
    pub(crate) fn stored(&mut self, snapshot: SnapshotId, stored: Option<u64>) {
        let is_last = |(id, end)| id == snapshot && stored.is_none_or(|stored| stored == end);
        if self.core.storing.is_some_and(is_last) {
            self.core.storing = None;
        }
        let Some(receiving) = &mut self.core.receiving else { return };
        // Ignore reports on a transfer that has been superseded.
        if receiving.id != snapshot || stored.is_some_and(|stored| stored > receiving.taken) {
            return;
        }
        receiving.stored = stored;
        let (whole, kept) = (receiving.is_whole(), receiving.kept());
        if stored.is_none() {
            self.core.receiving = None;
            self.core.out.chunks.retain(|chunk| chunk.id() != snapshot);
        }
        // Without a leader, the next chunk from any leader is answered with what is stored.
        if let Role::Follower(follower) = &self.role
            && let Some(leader) = follower.leader
        {
            if whole {
                self.core.install_received(leader);
            } else {
                self.core.answer(leader, Body::Received { snapshot, stored: kept });
            }
        }
    }
}

#[cfg(test)]
mod tests;
