//! Snapshots and log compaction (paper §7). A driver takes snapshots and keeps their bytes; the
//! core knows what they stand for. The log drops what a snapshot covers. Within a bound, it keeps
//! the entries that followers need after the older snapshot that they are installing.

use crate::configuration::Configuration;
use crate::interface::LogStart;
use crate::log::Log;
use crate::membership::Membership;
use crate::progress::Progress;
use crate::raft::{Core, Raft, Role};
use crate::types::{EntryId, Index, LogTime, MemberId, NodeId};
use alloc::vec::Vec;
use bytes::Bytes;

/// What a snapshot stands for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The last entry whose effect it includes.
    pub last: EntryId,
    /// That entry's log time.
    pub time: LogTime,
    /// The configuration in force at `last`.
    pub configuration: Configuration,
    /// The entry that set that configuration.
    pub configuration_index: Index,
}

impl SnapshotMeta {
    /// Where the log may begin once this snapshot is durable, for
    /// [`Event::Compact`](crate::Event::Compact).
    #[must_use]
    pub const fn log_start(&self) -> LogStart {
        LogStart { id: self.last, time: self.time }
    }
}

/// The identity of a snapshot's bytes. Two members may store the same state as different bytes; an
/// interrupted transfer resumes only if all three fields are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// The last entry whose effect it includes.
    pub last: EntryId,
    /// The length of the state machine's data in bytes.
    pub length: u64,
    /// The CRC-32 (ISO-HDLC) of the data, or another checksum that all drivers of a cluster agree
    /// on: the core only compares it.
    pub checksum: u32,
}

/// A chunk of a snapshot. Each chunk describes the whole snapshot, so it makes sense alone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chunk {
    /// What the snapshot stands for.
    pub meta: SnapshotMeta,
    /// The length of the whole data in bytes.
    pub length: u64,
    /// The checksum of the whole data.
    pub checksum: u32,
    /// Where in the whole data `data` begins.
    pub offset: u64,
    /// Some of the state machine's bytes, which the core never reads.
    pub data: Bytes,
}

impl Chunk {
    /// Which snapshot it belongs to.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { last: self.meta.last, length: self.length, checksum: self.checksum }
    }

    /// Where the chunk ends.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.offset.saturating_add(self.data.len() as u64)
    }
}

/// A snapshot that has arrived in part.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Partial {
    /// What the snapshot stands for.
    pub meta: SnapshotMeta,
    /// The length of the whole data in bytes.
    pub length: u64,
    /// The checksum of the whole data.
    pub checksum: u32,
    /// How many bytes, from the beginning, are stored and survive a crash. If this is `length`,
    /// they match `checksum`.
    pub stored: u64,
}

impl Partial {
    /// Which snapshot it belongs to.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { last: self.meta.last, length: self.length, checksum: self.checksum }
    }

    /// Whether nothing is missing.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.stored == self.length
    }
}

impl Raft {
    /// The driver has a durable snapshot of everything up to `start`.
    pub(crate) fn compact(&mut self, start: LogStart) {
        if self.is_needed_after(start) {
            let later = self.core.deferred.is_none_or(|known| known.id.index < start.id.index);
            if later {
                self.core.deferred = Some(start);
            }
        } else {
            self.core.compact(start);
        }
    }

    /// The followers that this leader is sending a snapshot to. The driver must keep the snapshots
    /// that it began to send until they are gone from here.
    pub fn installing(&self) -> impl Iterator<Item = NodeId> + '_ {
        let followers = match &self.role {
            Role::Leader(leader) => Some(&leader.followers),
            _ => None,
        };
        let sent = |(node, progress): (&NodeId, &Progress)| progress.sending().map(|_| *node);
        followers.into_iter().flatten().filter_map(sent)
    }

    /// Chunks of a snapshot for this follower still wait to be written to the network, for instance
    /// because the rate is limited. Call it before each tick for which that is so: otherwise the
    /// core takes them for lost after an election time-out, and sends them again.
    pub fn snapshot_held_back(&mut self, to: NodeId) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.followers.get_mut(&to)
            && let Some(sending) = progress.sending_mut()
        {
            sending.held_back();
        }
    }

    /// Compacts what had to wait, if no follower needs it any more.
    pub(crate) fn compact_deferred(&mut self) {
        if let Some(start) = self.core.deferred
            && !self.is_needed_after(start)
        {
            self.core.deferred = None;
            self.core.compact(start);
        }
    }

    /// Whether a follower is installing a snapshot that a log beginning at `start` would no longer
    /// reach back to. Not if the log has grown so much meanwhile that the follower must start over.
    fn is_needed_after(&self, start: LogStart) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let (appended, config) = (self.core.weights.total(), &self.core.config);
        let (patience, kept_max) = (config.election_ticks, config.install_log_bytes_max);
        leader.followers.values().filter_map(Progress::sending).any(|sending| {
            let needed = sending.needs_log_after(patience, appended, kept_max);
            needed.is_some_and(|index| index < start.id.index)
        })
    }

    /// The follower has stored this much of a snapshot, and is sent what comes next.
    pub(crate) fn on_received(&mut self, from: MemberId, snapshot: SnapshotId, stored: u64) {
        let Some(progress) = self.progress(from) else { return };
        progress.active = true;
        if let Some(sending) = progress.sending_mut() {
            sending.received(snapshot, stored);
        }
    }
}

impl Core {
    fn compact(&mut self, start: LogStart) {
        let (index, log) = (start.id.index, &mut self.log);
        if index > log.start().index && index <= log.applying() && log.contains(start.id) {
            log.compact(start.id);
            self.weights.compact(start.id.index);
            self.membership.compact(index);
            self.writes.compact(start);
        }
    }

    /// A crash may leave a snapshot whose last entry the log does not hold. Then the snapshot wins.
    pub(crate) fn restore_snapshot(&mut self, snapshot: &SnapshotMeta) {
        if self.log.contains(snapshot.last) || snapshot.last.index <= self.log.start().index {
            return;
        }
        let start = snapshot.log_start();
        self.log = Log::default();
        self.log.reset(start.id, start.time);
        self.membership = Membership::restore(snapshot, Vec::new());
        self.writes.install(start, None);
        self.advance_term(self.term.max(snapshot.last.term));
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

    /// Does everything the core asks for at once.
    fn work(raft: &mut Raft) {
        while let Some(persist) = raft.ready().persist {
            raft.handle(Event::Persisted(persist.number));
        }
    }

    fn say(raft: &mut Raft, from: u64, body: Body) {
        let term = raft.status().term;
        raft.handle(Event::Message(Message { from: id(from), to: id(1), term, body }));
        work(raft);
    }

    fn propose(raft: &mut Raft, count: u64) {
        for number in (1..=count).map(RequestNumber) {
            raft.handle(Event::Propose { number, data: Bytes::from_static(b"12345678") });
        }
        work(raft);
    }

    /// The leader of three members. Its log has 12 entries, all of which the second member holds,
    /// and begins after 5.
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
        work(&mut raft);
        say(&mut raft, 2, Body::Voted(Ballot::Granted));
        propose(&mut raft, 10);
        say(&mut raft, 2, Body::Appended { matched: Index(12) });
        compact(&mut raft, 5);
        assert_eq!(starts(&raft), 5);
        raft
    }

    /// The same leader, while the third member receives a snapshot up to `index`.
    fn leader_that_sends(index: u64) -> Raft {
        let mut raft = leader();
        let (prev, hint) = (raft.status().start.index, EntryId::ZERO);
        // The first probe was for the entry after 1.
        for prev in [prev, Index(1)] {
            say(&mut raft, 3, Body::Rejected { prev, hint });
        }
        receives(&mut raft, index);
        raft
    }

    /// The third member reports part of a snapshot up to `index`.
    fn receives(raft: &mut Raft, index: u64) {
        let last = EntryId::new(raft.status().term, Index(index));
        let snapshot = SnapshotId { last, length: 100, checksum: 1 };
        say(raft, 3, Body::Received { snapshot, stored: 10 });
    }

    fn compact(raft: &mut Raft, index: u64) {
        let id = EntryId::new(raft.status().term, Index(index));
        raft.handle(Event::Compact(LogStart { id, time: LogTime(0) }));
    }

    fn starts(raft: &Raft) -> u64 {
        raft.status().start.index.0
    }

    #[test]
    fn only_applied_entries_are_compacted_and_only_once() {
        let mut raft = leader();
        work(&mut raft);
        compact(&mut raft, 5);
        assert_eq!(raft.ready().persist, None, "it begins there already");
        propose(&mut raft, 1);
        compact(&mut raft, 13);
        let id = EntryId::new(Term(1), Index(7));
        raft.handle(Event::Compact(LogStart { id, time: LogTime(0) }));
        assert_eq!(starts(&raft), 5, "13 is not committed, and 7 is of another term");
        assert_eq!(raft.ready().persist, None);
    }

    #[test]
    fn compaction_waits_while_a_follower_installs_an_older_snapshot() {
        let mut raft = leader_that_sends(5);
        for wish in [8, 7, 10, 9] {
            compact(&mut raft, wish);
            assert_eq!(starts(&raft), 5, "a follower needs what comes behind 5");
        }
        raft.handle(Event::Tick { now: 2 });
        assert_eq!(starts(&raft), 5, "it still does");
        say(&mut raft, 3, Body::Appended { matched: Index(12) });
        raft.handle(Event::Tick { now: 3 });
        assert_eq!(starts(&raft), 10);
    }

    #[test]
    fn a_log_may_begin_where_the_snapshot_under_way_ends() {
        let mut raft = leader_that_sends(8);
        compact(&mut raft, 8);
        assert_eq!(starts(&raft), 8);
        compact(&mut raft, 9);
        assert_eq!(starts(&raft), 8);
    }

    #[test]
    fn compaction_waits_for_a_bounded_number_of_bytes() {
        let mut raft = leader_that_sends(5);
        compact(&mut raft, 8);
        propose(&mut raft, 7);
        raft.handle(Event::Tick { now: 2 });
        assert_eq!(starts(&raft), 5, "280 bytes were taken on");
        propose(&mut raft, 1);
        raft.handle(Event::Tick { now: 3 });
        assert_eq!(starts(&raft), 8);
    }

    #[test]
    fn a_second_attempt_may_take_as_long_as_the_first() {
        let mut raft = leader_that_sends(5);
        compact(&mut raft, 8);
        propose(&mut raft, 8);
        raft.handle(Event::Tick { now: 2 });
        assert_eq!(starts(&raft), 8, "too much was taken on for the first");
        say(&mut raft, 3, Body::Appended { matched: Index(5) });
        receives(&mut raft, 8);
        compact(&mut raft, 12);
        assert_eq!(starts(&raft), 8, "the follower needs what comes behind 8");
    }
}
