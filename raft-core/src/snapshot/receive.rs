//! Receiving a snapshot (paper §7): [`Receiving`]. The driver stores its pieces in order; once all
//! are stored, the snapshot replaces the log. A new leader continues a transfer that another began,
//! provided its snapshot has the same bytes.

use crate::log::Weights;
use crate::membership::Membership;
use crate::message::Body;
use crate::mutation::bug;
use crate::raft::{Core, Raft, Role};
use crate::snapshot::{Chunk, Partial, SnapshotId, SnapshotMeta};
use crate::types::{MemberId, Term};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Invariant: `stored ≤ taken ≤ id.length`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Receiving {
    id: SnapshotId,
    meta: SnapshotMeta,
    /// The term in which its last piece came; 0 if that was before a restart.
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

    /// The new part of a piece, if it continues what was taken and the disk keeps up.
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
        assert!(self.kept() <= self.taken, "nothing is stored that was not handed out");
        assert!(self.taken <= self.id.length, "nothing is taken beyond the snapshot's end");
    }
}

impl Core {
    /// `InstallSnapshot`, one piece of it.
    pub(crate) fn on_snapshot(&mut self, leader: MemberId, chunk: Chunk) {
        let (id, last) = (chunk.id(), chunk.meta.last);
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
                // The leader asks again. Until then, the driver reports on the earlier pieces: a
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

    /// Takes the new part of a piece. That is answered once it is stored; a piece without anything
    /// new is answered at once.
    fn take(&mut self, leader: MemberId, chunk: Chunk) {
        let Some(receiving) = &mut self.receiving else { return };
        bug!(TransferResumedByEntryAlone => receiving.id = chunk.id());
        receiving.term = self.term;
        let (snapshot, stored) = (receiving.id, receiving.kept());
        let taken = receiving.take(chunk, self.config.snapshot_inflight_bytes_max);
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

    /// Whether a piece belongs to a snapshot that its leader has given up for a newer one.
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
        // Without a leader, the next piece from any leader is answered with what is stored.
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
mod tests {
    use super::*;
    use crate::interface::config::{Config, Restored};
    use crate::interface::{Event, Ready};
    use crate::membership::{Configuration, Member};
    use crate::message::Message;
    use crate::types::{Boot, Entry, EntryId, EntryKind, Incarnation, Index, LogTime, NodeId};
    use bytes::Bytes;

    fn id(node: u64) -> MemberId {
        MemberId::new(NodeId(node), Incarnation(node))
    }

    fn configuration() -> Configuration {
        Configuration::new((1..=3).map(|node| Member { id: id(node), info: Bytes::new() }))
    }

    fn say(raft: &mut Raft, body: Body) {
        let (from, to, term) = (id(2), id(1), Term(5));
        raft.handle(Event::Message(Message { from, to, term, body }));
    }

    /// A follower of member 2 with entries 1 to 4. It knows that the first is committed.
    fn follower() -> Raft {
        let config = Config { snapshot_inflight_bytes_max: 4, ..Config::new(id(1), Boot(1), 1) };
        let mut raft = Raft::new(config, Restored::default()).unwrap();
        raft.handle(Event::Form(configuration()));
        append(&mut raft, 1, 4, 1);
        _ = done(&mut raft);
        raft
    }

    /// Entries of term 3 after `prev` up to `last` arrive from the leader of term 5.
    fn append(raft: &mut Raft, prev: u64, last: u64, commit: u64) {
        let at = |index| EntryId::new(Term(if index == 1 { 1 } else { 3 }), Index(index));
        let data = Bytes::new();
        let entry = |index| Entry {
            id: at(index),
            time: LogTime(0),
            kind: EntryKind::Command,
            data: data.clone(),
        };
        let entries = (prev + 1..=last).map(entry).collect();
        say(raft, Body::Append { prev: at(prev), entries, commit: Index(commit) });
    }

    /// What the core asks for. Writes are durable at once.
    fn done(raft: &mut Raft) -> Ready {
        let ready = raft.ready();
        if let Some(persist) = &ready.persist {
            raft.handle(Event::Persisted(persist.number));
        }
        ready
    }

    fn chunk(last: u64, length: u64, offset: u64, bytes: usize) -> Chunk {
        let meta = SnapshotMeta {
            last: EntryId::new(Term(3), Index(last)),
            configuration: configuration(),
            configuration_index: Index(1),
            ..SnapshotMeta::default()
        };
        let data = alloc::vec![7; bytes].into();
        Chunk { meta, length, checksum: 1, offset, data }
    }

    fn piece(raft: &mut Raft, piece: Chunk) {
        say(raft, Body::Snapshot(piece.into()));
    }

    fn stored(raft: &mut Raft, of: &Chunk, stored: Option<u64>) {
        raft.handle(Event::Stored { snapshot: of.id(), stored });
    }

    #[test]
    fn only_the_new_part_of_a_piece_is_taken_and_only_while_the_disk_keeps_up() {
        let mut receiving = Receiving::begin(&chunk(9, 100, 0, 0), Term(5));
        let mut take = |offset, bytes| {
            let taken = receiving.take(chunk(9, 100, offset, bytes), 10);
            taken.map(|chunk| (chunk.offset, chunk.end()))
        };
        assert_eq!(take(0, 20), Some((0, 20)), "the first may be larger");
        assert_eq!(take(0, 20), None, "there is nothing new in it");
        assert_eq!(take(20, 1), None, "20 bytes wait");
        receiving.stored = Some(16);
        let mut take = |offset, bytes| {
            let taken = receiving.take(chunk(9, 100, offset, bytes), 10);
            taken.map(|chunk| (chunk.offset, chunk.end()))
        };
        assert_eq!(take(18, 9), None, "11 would wait");
        assert_eq!(take(18, 8), Some((20, 26)));
        assert_eq!(take(27, 1), None, "a gap");
    }

    #[test]
    fn a_log_that_matches_needs_no_snapshot() {
        let mut raft = follower();
        piece(&mut raft, chunk(9, 8, 0, 4));
        assert_eq!(done(&mut raft).chunks.len(), 1);
        append(&mut raft, 4, 9, 1);
        piece(&mut raft, chunk(9, 8, 0, 4));
        let ready = done(&mut raft);
        assert_eq!((ready.chunks.len(), raft.status().committed), (0, Index(9)));
        let then = ready.persist.map(|persist| persist.then).unwrap_or_default();
        assert_eq!(then.last().map(|m| m.body.clone()), Some(Body::Appended { matched: Index(9) }));
        assert_eq!(raft.core.receiving, None);
    }

    #[test]
    fn a_log_that_catches_up_during_a_transfer_is_kept() {
        // The log holds the snapshot's last entry, the second time as a committed one.
        for (commit, committed) in [(1, 9), (11, 11)] {
            let mut raft = follower();
            let whole = chunk(9, 4, 0, 4);
            piece(&mut raft, whole.clone());
            append(&mut raft, 4, 12, commit);
            _ = done(&mut raft);
            stored(&mut raft, &whole, Some(4));
            let persist = done(&mut raft).persist.expect("an answer");
            assert_eq!((persist.snapshot, persist.compact), (None, None));
            let status = raft.status();
            assert_eq!((status.last.index, status.committed), (Index(12), Index(committed)));
        }
    }

    #[test]
    fn a_snapshot_completed_without_a_leader_is_installed_under_the_next_one() {
        let mut raft = follower();
        let whole = chunk(9, 4, 0, 4);
        piece(&mut raft, whole.clone());
        _ = done(&mut raft);
        for now in 0..60 {
            raft.handle(Event::Tick { now });
        }
        assert_eq!(raft.leader(), None);
        stored(&mut raft, &whole, Some(4));
        assert_eq!(raft.status().start, EntryId::ZERO);
        piece(&mut raft, whole);
        assert_eq!(raft.status().start.index, Index(9));
    }

    #[test]
    fn impossible_reports_from_the_driver_are_ignored() {
        let mut raft = follower();
        let (first, other) = (chunk(9, 8, 0, 4), chunk(8, 8, 0, 4));
        piece(&mut raft, first.clone());
        _ = done(&mut raft);
        stored(&mut raft, &other, Some(4));
        stored(&mut raft, &first, Some(8));
        assert!(done(&mut raft).is_empty());
        assert_eq!(raft.status().start, EntryId::ZERO);
        stored(&mut raft, &other, None);
        stored(&mut raft, &first, Some(4));
        assert_eq!(done(&mut raft).send.len(), 1, "and this is answered");
    }

    #[test]
    fn another_snapshot_begins_only_when_the_disk_is_done_with_the_pieces_before() {
        let mut raft = follower();
        let (first, other) = (chunk(9, 8, 0, 4), chunk(12, 8, 0, 4));
        piece(&mut raft, first.clone());
        assert_eq!(done(&mut raft).chunks, core::slice::from_ref(&first));
        piece(&mut raft, other.clone());
        assert!(done(&mut raft).is_empty(), "4 bytes of the first are not stored yet");
        stored(&mut raft, &first, Some(4));
        _ = done(&mut raft);
        piece(&mut raft, other.clone());
        assert_eq!(done(&mut raft).chunks, core::slice::from_ref(&other));
        // The log catches up, so this transfer is over. Its piece is still on its way to the disk.
        append(&mut raft, 4, 12, 12);
        piece(&mut raft, other.clone());
        _ = done(&mut raft);
        assert_eq!(raft.core.receiving, None);
        let later = chunk(20, 8, 0, 4);
        piece(&mut raft, later.clone());
        assert_eq!(done(&mut raft).chunks, []);
        stored(&mut raft, &other, None);
        piece(&mut raft, later.clone());
        assert_eq!(done(&mut raft).chunks, [later]);
    }

    #[test]
    fn pending_pieces_of_a_snapshot_that_could_not_be_stored_are_dropped() {
        let mut raft = follower();
        raft.core.config.snapshot_inflight_bytes_max = 100;
        piece(&mut raft, chunk(9, 8, 0, 4));
        _ = done(&mut raft);
        piece(&mut raft, chunk(9, 8, 4, 2));
        stored(&mut raft, &chunk(9, 8, 0, 4), None);
        assert_eq!(done(&mut raft).chunks, []);
        piece(&mut raft, chunk(9, 8, 0, 4));
        assert_eq!(done(&mut raft).chunks.len(), 1, "it comes anew");
    }
}
