//! Snapshots and log compaction (paper §7). The driver takes snapshots and stores their bytes, and
//! the core tracks only their metadata. The log discards the entries that a snapshot covers. Up to
//! a limit, a leader retains the entries that a follower will need after installing an older
//! snapshot.

use crate::configuration::Configuration;
use crate::interface::LogStart;
use crate::log::{Log, Weights};
use crate::membership::Membership;
use crate::mutation::bug;
use crate::progress::Progress;
use crate::raft::{Core, Raft, Role};
use crate::types::{EntryId, Index, LogTime, MemberId, NodeId};
use alloc::vec::Vec;
use bytes::Bytes;

/// The metadata of a snapshot: the log position and the configuration that the snapshot replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The log time of the last included entry.
    pub time: LogTime,
    /// The configuration in effect at `last`.
    pub configuration: Configuration,
    /// The index of the entry that holds `configuration`.
    pub configuration_index: Index,
}

impl SnapshotMeta {
    /// Returns the log start to pass in [`Event::Compact`](crate::Event::Compact) once this
    /// snapshot is durable.
    #[must_use]
    pub const fn log_start(&self) -> LogStart {
        LogStart { id: self.last, time: self.time }
    }
}

/// Identifies the bytes of a snapshot. Two members may serialize the same state differently, so an
/// interrupted transfer resumes only if all three fields are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The length of the state machine's data in bytes.
    pub length: u64,
    /// The CRC-32 (ISO-HDLC) of the data, or another checksum that all drivers of a cluster agree
    /// on. The core only compares checksums.
    pub checksum: u32,
}

/// A chunk of a snapshot. Each chunk carries the metadata of the whole snapshot, so it can be
/// validated independently.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chunk {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The length of the whole snapshot in bytes.
    pub length: u64,
    /// The checksum of the whole snapshot.
    pub checksum: u32,
    /// The byte offset of `data` within the snapshot.
    pub offset: u64,
    /// Part of the serialized state, which the core never reads.
    pub data: Bytes,
}

impl Chunk {
    /// Returns the id of the snapshot that this chunk belongs to.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { last: self.meta.last, length: self.length, checksum: self.checksum }
    }

    /// Returns the offset just past the chunk's last byte.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.offset.saturating_add(self.data.len() as u64)
    }
}

/// A partially received snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Partial {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The length of the whole snapshot in bytes.
    pub length: u64,
    /// The checksum of the whole snapshot.
    pub checksum: u32,
    /// The number of bytes durably stored from offset 0. If this equals `length`, the bytes match
    /// `checksum`.
    pub stored: u64,
}

impl Partial {
    /// Returns the id of the snapshot.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { last: self.meta.last, length: self.length, checksum: self.checksum }
    }

    /// Whether all bytes of the snapshot are stored.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.stored == self.length
    }
}

impl Raft {
    /// Compacts the log up to `start`, which a durable snapshot covers. Defers the compaction while
    /// a follower still needs the entries.
    pub(crate) fn compact(&mut self, start: LogStart) {
        if self.blocks_compaction(start) {
            let is_later = self
                .core
                .deferred_compaction
                .is_none_or(|deferred| deferred.id.index < start.id.index);
            if is_later {
                self.core.deferred_compaction = Some(start);
            }
        } else {
            self.core.compact(start);
        }
    }

    /// Returns the followers to which this leader is sending a snapshot. The driver must keep each
    /// snapshot that it is sending until the receiver is no longer listed.
    pub fn installing(&self) -> impl Iterator<Item = NodeId> + '_ {
        let followers = match &self.role {
            Role::Leader(leader) => Some(&leader.followers),
            _ => None,
        };
        let receiving_node =
            |(node, progress): (&NodeId, &Progress)| progress.snapshot_sender().map(|_| *node);
        followers.into_iter().flatten().filter_map(receiving_node)
    }

    /// Reports that snapshot chunks for a follower are still queued for the network, for example
    /// because of a rate limit. Call this method before each tick while chunks are queued.
    /// Otherwise the core considers the chunks lost after an election timeout, and retransmits
    /// them.
    pub fn snapshot_held_back(&mut self, to: NodeId) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.followers.get_mut(&to)
            && let Some(sender) = progress.snapshot_sender_mut()
        {
            sender.on_backpressure();
        }
    }

    /// Runs the deferred compaction, once no follower needs the entries.
    pub(crate) fn compact_deferred(&mut self) {
        if let Some(start) = self.core.deferred_compaction
            && !self.blocks_compaction(start)
        {
            self.core.deferred_compaction = None;
            self.core.compact(start);
        }
    }

    /// Whether compacting up to `start` would discard entries that a follower needs after its
    /// current snapshot transfer. A follower stops blocking compaction once it is silent for too
    /// long, or the log has grown beyond `install_log_bytes_max`. A witness never blocks
    /// compaction, because its snapshots have no data.
    fn blocks_compaction(&self, start: LogStart) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let core = &self.core;
        let (appended_bytes, bytes_max) = (core.weights.total(), core.config.install_log_bytes_max);
        leader.followers.iter().any(|(node, progress)| {
            let needed_after = progress.snapshot_sender().and_then(|sender| {
                sender.needs_log_after(core.timeout_with(*node), appended_bytes, bytes_max)
            });
            needed_after.is_some_and(|index| index < start.id.index)
                && !core.configuration().is_witness(progress.member)
                || core.catches_up_from_log(progress, start.id.index)
        })
    }

    /// Handles a follower's report of how many bytes of a snapshot it has stored.
    pub(crate) fn on_received(&mut self, from: MemberId, snapshot: SnapshotId, stored: u64) {
        let Some(progress) = self.progress_mut(from) else { return };
        progress.active = true;
        if let Some(sender) = progress.snapshot_sender_mut() {
            sender.on_received(snapshot, stored);
        }
    }
}

impl Core {
    /// Compacts the log up to `start`. Ignores a start that is already compacted, not yet applied,
    /// or not an entry of this log.
    fn compact(&mut self, start: LogStart) {
        let (index, log) = (start.id.index, &mut self.log);
        if index > log.start().index && index <= log.applying() && log.contains(start.id) {
            log.compact(start.id);
            self.weights.compact(start.id.index);
            self.membership.compact(index);
            self.writes.compact(start);
        }
    }

    /// Reconciles the log with the restored snapshot at startup. A crash during an installation can
    /// leave a snapshot whose last entry is not in the log. The snapshot then replaces the log.
    pub(crate) fn restore_snapshot(&mut self, snapshot: &SnapshotMeta) {
        if self.log.contains(snapshot.last) || snapshot.last.index <= self.log.start().index {
            return;
        }
        self.log = Log::default();
        let start = self.reset_to(snapshot);
        // `None`: the snapshot is already installed on disk, so only the log's new start is
        // written.
        self.writes.install(start, None);
        self.advance_term(self.term.max(snapshot.last.term));
    }

    /// Replaces the log and everything derived from it with a snapshot. Returns the log's new
    /// start, which the caller must write.
    pub(crate) fn reset_to(&mut self, snapshot: &SnapshotMeta) -> LogStart {
        let start = snapshot.log_start();
        self.log.reset(start.id, start.time);
        self.weights = Weights::default();
        let mut membership = Membership::restore(snapshot, Vec::new());
        bug!(SnapshotLosesConfiguration => membership = self.membership.clone());
        self.membership = membership;
        start
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Restored, Switch};
    use crate::configuration::Member;
    use crate::interface::Event;
    use crate::message::{Ballot, Body, Message};
    use crate::types::{Boot, Incarnation, RequestNumber, Term};

    fn id(node: u64) -> MemberId {
        MemberId::new(NodeId(node), Incarnation(node))
    }

    /// Acknowledges all pending writes.
    fn complete_writes(raft: &mut Raft) {
        while let Some(persist) = raft.ready().persist {
            raft.handle(Event::Persisted(persist.number));
        }
    }

    fn deliver(raft: &mut Raft, from: u64, body: Body) {
        let term = raft.status().term;
        raft.handle(Event::Message(Message { from: id(from), to: id(1), term, body }));
        complete_writes(raft);
    }

    fn propose(raft: &mut Raft, count: u64) {
        for number in (1..=count).map(RequestNumber) {
            raft.handle(Event::Propose { number, data: Bytes::from_static(b"12345678") });
        }
        complete_writes(raft);
    }

    /// Returns the leader of three members. The leader's log is compacted up to index 5 and ends at
    /// 12, and member 2 holds all entries.
    fn leader() -> Raft {
        let config = Config {
            pre_vote: Switch::Off,
            install_log_bytes_max: 300,
            ..Config::new(id(1), Boot(1), 1)
        };
        let mut raft = Raft::new(config, Restored::default()).unwrap();
        let member = |node| Member { id: id(node), info: Bytes::new() };
        raft.handle(Event::Form(Configuration::new((1..=3).map(member))));
        raft.set_election_timeout(1);
        raft.handle(Event::Tick { now: 1 });
        complete_writes(&mut raft);
        deliver(&mut raft, 2, Body::Voted(Ballot::Granted));
        propose(&mut raft, 10);
        deliver(&mut raft, 2, Body::Appended { matched: Index(12) });
        compact(&mut raft, 5);
        assert_eq!(log_start(&raft), 5);
        raft
    }

    /// Returns the leader from `leader()`, while member 3 receives a snapshot up to `index`.
    fn leader_sending_snapshot(index: u64) -> Raft {
        let mut raft = leader();
        let (prev, hint) = (raft.status().start.index, EntryId::ZERO);
        // The first probe was for the entry after 1.
        for prev in [prev, Index(1)] {
            deliver(&mut raft, 3, Body::Rejected { prev, hint });
        }
        report_progress(&mut raft, index);
        raft
    }

    /// The third member reports part of a snapshot up to `index`.
    fn report_progress(raft: &mut Raft, index: u64) {
        let last = EntryId::new(raft.status().term, Index(index));
        let snapshot = SnapshotId { last, length: 100, checksum: 1 };
        deliver(raft, 3, Body::Received { snapshot, stored: 10 });
    }

    fn compact(raft: &mut Raft, index: u64) {
        let id = EntryId::new(raft.status().term, Index(index));
        raft.handle(Event::Compact(LogStart { id, time: LogTime(0) }));
    }

    fn log_start(raft: &Raft) -> u64 {
        raft.status().start.index.0
    }

    #[test]
    fn compaction_ignores_invalid_starts() {
        let mut raft = leader();
        complete_writes(&mut raft);
        compact(&mut raft, 5);
        assert_eq!(raft.ready().persist, None, "it begins there already");
        propose(&mut raft, 1);
        compact(&mut raft, 13);
        let id = EntryId::new(Term(1), Index(7));
        raft.handle(Event::Compact(LogStart { id, time: LogTime(0) }));
        assert_eq!(log_start(&raft), 5, "13 is not committed, and 7 is of another term");
        assert_eq!(raft.ready().persist, None);
    }

    #[test]
    fn compaction_waits_for_snapshot_transfer() {
        let mut raft = leader_sending_snapshot(5);
        for target in [8, 7, 10, 9] {
            compact(&mut raft, target);
            assert_eq!(log_start(&raft), 5, "a follower needs the entries after 5");
        }
        raft.handle(Event::Tick { now: 2 });
        assert_eq!(log_start(&raft), 5, "it still does");
        deliver(&mut raft, 3, Body::Appended { matched: Index(12) });
        raft.handle(Event::Tick { now: 3 });
        assert_eq!(log_start(&raft), 10);
    }

    #[test]
    fn restored_snapshot_discards_sizes_of_replaced_log() {
        let snapshot = SnapshotMeta {
            last: EntryId::new(Term(2), Index(3)),
            configuration: Configuration::new([Member { id: id(1), info: Bytes::new() }]),
            configuration_index: Index(1),
            ..SnapshotMeta::default()
        };
        let restored = Restored {
            hard_state: crate::HardState { term: Term(2), vote: None },
            terms: alloc::vec![EntryId::new(Term(1), Index(1))],
            last: Index(5),
            weights: (1..=5).map(|index| (Index(index), 100 * index)).collect(),
            snapshot: Some(snapshot),
            ..Restored::default()
        };
        let mut raft = Raft::new(Config::new(id(1), Boot(1), 1), restored).unwrap();
        assert_eq!(raft.core.log.last().index, Index(3));
        raft.core.weights.append(Index(4), 40);
        assert_eq!(raft.core.weights.between(Index(3), Index(4)), 40);
    }

    #[test]
    fn compaction_up_to_sent_snapshot_proceeds() {
        let mut raft = leader_sending_snapshot(8);
        compact(&mut raft, 8);
        assert_eq!(log_start(&raft), 8);
        compact(&mut raft, 9);
        assert_eq!(log_start(&raft), 8);
    }

    #[test]
    fn compaction_deferral_is_bounded_in_bytes() {
        let mut raft = leader_sending_snapshot(5);
        compact(&mut raft, 8);
        propose(&mut raft, 7);
        raft.handle(Event::Tick { now: 2 });
        assert_eq!(log_start(&raft), 5, "280 bytes were appended");
        propose(&mut raft, 1);
        raft.handle(Event::Tick { now: 3 });
        assert_eq!(log_start(&raft), 8);
    }

    #[test]
    fn second_transfer_gets_full_deferral() {
        let mut raft = leader_sending_snapshot(5);
        compact(&mut raft, 8);
        propose(&mut raft, 8);
        raft.handle(Event::Tick { now: 2 });
        assert_eq!(log_start(&raft), 8, "too much was appended during the first transfer");
        deliver(&mut raft, 3, Body::Appended { matched: Index(5) });
        report_progress(&mut raft, 8);
        compact(&mut raft, 12);
        assert_eq!(log_start(&raft), 8, "the follower needs the entries after 8");
    }
}
