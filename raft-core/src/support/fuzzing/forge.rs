//! Generates forged messages from fuzzer input. Terms, indexes, offsets and lengths are chosen near
//! the receiver's own values or at the limits of their types, so that many messages pass
//! validation.

use crate::probe::View;
use crate::testing::node::{Node, Snapshot};
use crate::testing::peers::{REPORT_VERSION, encode};
use crate::{
    Ballot, Body, Boot, Cause, Chunk, Configuration, Entry, EntryId, EntryKind, Incarnation, Index,
    Leave, LogTime, Member, MemberId, MemberRole, Message, NodeId, RequestNumber, SnapshotId,
    SnapshotMeta, Status, Term,
};
use bytes::Bytes;
use std::vec::Vec;

/// The number of message kinds.
#[cfg(test)]
pub(super) const KINDS: usize = 17;

/// A generator of forged messages that consumes input bytes, and uses zeros once the input is
/// exhausted.
pub(super) struct Forge<'a> {
    bytes: &'a [u8],
}

impl<'a> Forge<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    pub(super) const fn has_input(&self) -> bool {
        !self.bytes.is_empty()
    }

    pub(super) fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.bytes.split_first() else { return 0 };
        self.bytes = rest;
        *first
    }

    /// Forges a message to the core `to`, using the state of `other` for plausible values.
    pub(super) fn message(&mut self, to: &Node, other: &Node) -> Message {
        let status = to.raft.status();
        let from = self.sender(to.me, other.me);
        let term = self.term(status.term);
        let body = self.body(&status, term, to, other);
        // One message in 16 gets an arbitrary id as its receiver.
        let to = if self.one_in(16) { self.sender(to.me, other.me) } else { to.me };
        Message { from, to, term, body }
    }

    /// Corrupts the sender, receiver or term of a real message.
    pub(super) fn corrupt(&mut self, message: &mut Message, to: &Node) {
        match self.byte() % 8 {
            0 => message.to = self.sender(message.to, message.from),
            1..4 => message.from = self.sender(message.to, message.from),
            _ => message.term = self.term(to.raft.status().term),
        }
    }

    /// Forges a control message from `from` to the core `to`.
    pub(super) fn report(&mut self, from: MemberId, to: &Node) -> Bytes {
        let status = to.raft.status();
        let rounds = View(&to.raft).connections().map(|(_, connection)| connection.first_round);
        let round = self.number(rounds.max().unwrap_or(0));
        let kind = u64::from(self.byte() % 3);
        let is_leader = u64::from(self.one_in(2));
        let mut fields =
            std::vec![REPORT_VERSION, kind, from.incarnation.0, to.boots, round, is_leader];

        fields.extend(self.position(&status));
        let committed = self.id(&status, status.term);
        fields.extend([committed.term.0, committed.index.0]);

        let bounds = self.byte() % 3;
        fields.push(bounds.into());
        for _ in 0..bounds {
            let member = self.sender(to.me, from);
            fields.extend([member.node.0, member.incarnation.0]);
            fields.extend(self.position(&status));
        }

        fields.extend(self.history(&status));
        self.encode_with_faults(fields)
    }

    /// Forges an encoded metadata record.
    pub(super) fn metadata(&mut self, status: &Status) -> Bytes {
        const VERSION: u64 = 1;
        let promise_millis = self.number(0);
        let has_diverged = self.one_in(8);
        let is_rolled_back = self.one_in(8);
        let mut fields =
            std::vec![VERSION, promise_millis, has_diverged.into(), is_rolled_back.into()];

        if is_rolled_back {
            fields.extend(self.position(status));
            fields.extend(self.position(status));
        }

        fields.extend(self.history(status));
        self.encode_with_faults(fields)
    }

    /// Forges the fields of a member's position, or of a bound on it.
    fn position(&mut self, status: &Status) -> [u64; 6] {
        let term = self.term(status.term);
        let last = self.id(status, term);
        let candidate = u64::from(self.byte() % 4);
        [term.0, last.index.0, self.term(term).0, candidate, last.term.0, last.index.0]
    }

    /// Forges the fields of a history with up to two leaderships.
    fn history(&mut self, status: &Status) -> Vec<u64> {
        let count = self.byte() % 3;
        let mut fields = std::vec![count.into()];
        let mut term = self.term(status.term).0;
        for _ in 0..count {
            let previous_term = term.saturating_sub(1);
            fields.extend([term, self.byte().into(), previous_term, self.index(status).0]);
            term = previous_term;
        }
        fields
    }

    /// Encodes fields, and occasionally changes one or truncates the result.
    fn encode_with_faults(&mut self, mut fields: Vec<u64>) -> Bytes {
        if self.one_in(4) {
            let position = usize::from(self.byte()) % fields.len();
            fields[position] = self.number(fields[position]);
        }

        let mut bytes = encode(&fields);
        if self.one_in(8) {
            bytes.truncate(self.byte().into());
        }
        bytes
    }

    pub(super) fn one_in(&mut self, count: u8) -> bool {
        self.byte().is_multiple_of(count)
    }

    /// Picks a sender id: usually a real member, and sometimes the receiver itself, a wrong
    /// incarnation or an unknown node.
    pub(super) fn sender(&mut self, me: MemberId, other: MemberId) -> MemberId {
        // The real members have node ids 1 to 3, and 1000 times the node id as their incarnation.
        let next = NodeId(me.node.0 % 3 + 1);
        match self.byte() % 16 {
            0 => me,
            1 => MemberId::new(other.node, Incarnation(other.incarnation.0 ^ 1)),
            2 => MemberId::new(NodeId(u64::from(self.byte())), Incarnation(7)),
            3 => MemberId::new(NodeId(u64::MAX), Incarnation(u64::MAX)),
            4 => MemberId::default(),
            5..10 if other.node != me.node => other,
            _ => MemberId::new(next, Incarnation(next.0 * 1000)),
        }
    }

    /// Picks a number close to `near`, or an extreme value.
    fn number(&mut self, near: u64) -> u64 {
        match self.byte() % 24 {
            0 => 0,
            1 => 1,
            2 => u64::MAX,
            3 => u64::MAX - 1,
            // 2^62 is the largest term or index that passes validation.
            4 => 1 << 62,
            5 => (1 << 62) + 1,
            6 => u64::from(self.byte()),
            7 => near / 2,
            8..12 => near.wrapping_add(u64::from(self.byte() % 8)),
            12..16 => near.wrapping_sub(u64::from(self.byte() % 8)),
            16..18 => near.wrapping_add(1),
            _ => near,
        }
    }

    /// Picks a term, usually one that the receiver accepts.
    fn term(&mut self, near: Term) -> Term {
        match self.byte() % 16 {
            0 => Term(self.number(near.0)),
            1 => Term(near.0.wrapping_add(1)),
            _ => near.max(Term(1)),
        }
    }

    fn index(&mut self, status: &Status) -> Index {
        let near = [status.last.index, status.committed, status.start.index, status.durable];
        let near = near[usize::from(self.byte()) % near.len()];
        Index(self.number(near.0))
    }

    /// Picks the id of an entry in the receiver's log, or a nearby id.
    fn id(&mut self, status: &Status, term: Term) -> EntryId {
        match self.byte() % 4 {
            0 => status.last,
            1 => status.start,
            2 => EntryId::new(status.last.term, self.index(status)),
            _ => EntryId::new(Term(self.number(term.0)), self.index(status)),
        }
    }

    /// Forges a message body of a random kind, with fields close to the receiver's state.
    fn body(&mut self, status: &Status, term: Term, to: &Node, other: &Node) -> Body {
        // `boot` and `number` identify a forwarded request. The constants passed to `self.number`
        // are plausible small values, near which the result is chosen.
        let boot = Boot(self.number(to.boots));
        let number = RequestNumber(self.number(3));

        match self.byte() % 23 {
            0 => Body::PreVote { last: self.id(status, term) },
            1 => Body::PreVoted(self.ballot()),
            2 => Body::Vote { last: self.id(status, term), cause: self.cause() },
            3 => Body::Voted(self.ballot()),
            4..8 => self.append(status, term, to),
            8 => Body::Appended { matched: self.index(status) },
            9 => Body::Rejected { prev: self.index(status), hint: self.id(status, term) },
            10 => Body::Heartbeat { round: self.number(1), commit: self.index(status) },
            11 => Body::HeartbeatAck { round: self.number(1) },
            12 => Body::TimeoutNow,
            13..16 => Body::Snapshot(self.chunk(status, term, other).into()),
            16 => Body::Received { snapshot: self.snapshot_id(status, to), stored: self.number(4) },
            17 => Body::Propose { boot, number, data: Bytes::from_static(b"forged") },
            18 => Body::Proposed { boot, number, appended: self.maybe(|f| f.id(status, term)) },
            19 => Body::Read { boot, number },
            20 => Body::ReadAt { boot, number, index: self.maybe(|f| f.index(status)) },
            21 => Body::Committed { commit: self.index(status) },
            _ => Body::Appended { matched: status.last.index },
        }
    }

    fn maybe<T>(&mut self, generate: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let is_present = !self.one_in(4);
        is_present.then(|| generate(self))
    }

    fn ballot(&mut self) -> Ballot {
        if self.one_in(4) { Ballot::Refused } else { Ballot::Granted }
    }

    fn cause(&mut self) -> Cause {
        if self.one_in(2) { Cause::Transfer } else { Cause::Timeout }
    }

    /// Forges an append with up to three entries, occasionally with a wrong index, term or log
    /// time.
    fn append(&mut self, status: &Status, term: Term, to: &Node) -> Body {
        let prev = self.id(status, term);
        let mut last = prev;
        let mut time = to.written.entry(status.last.index).map_or(0, |entry| entry.time.0);
        let mut entries = Vec::new();
        for _ in 0..self.byte() % 4 {
            let index = last.index.0.wrapping_add(1);
            let is_wrong = self.one_in(24);
            let index = if is_wrong { self.number(index) } else { index };
            let entry_term = if self.one_in(3) { Term(self.number(last.term.0)) } else { term };
            if self.one_in(4) {
                time = self.number(time);
            }

            let (kind, data) = self.content();
            last = EntryId::new(entry_term, Index(index));
            entries.push(Entry { id: last, time: LogTime(time), kind, data });
        }
        Body::Append { prev, entries, commit: self.index(status) }
    }

    /// Picks an entry's kind and payload, which may be invalid for that kind.
    fn content(&mut self) -> (EntryKind, Bytes) {
        match self.byte() % 8 {
            0 => (EntryKind::Noop, Bytes::new()),
            1 => (EntryKind::Noop, Bytes::from_static(b"not empty")),
            // A truncated encoding.
            2 => (EntryKind::Configuration, Bytes::from_static(&[1, 0, 1])),
            3..5 => (EntryKind::Configuration, self.configuration().encode()),
            _ => (EntryKind::Command, Bytes::from_static(b"forged")),
        }
    }

    /// Forges a configuration of real and unknown members with random roles and incarnations, and
    /// sometimes a witness. The result may be empty or malformed.
    fn configuration(&mut self) -> Configuration {
        let mut members = Vec::new();
        for _ in 0..self.byte() % 6 {
            let node = NodeId(u64::from(self.byte() % 5));
            // A real member's incarnation is 1000 times its node id, so 7 is a wrong one.
            let incarnation = if self.one_in(8) { 7 } else { node.0 * 1000 };
            let id = MemberId::new(node, Incarnation(incarnation));
            let role = match self.byte() % 12 {
                0 => MemberRole::Incoming,
                1 => MemberRole::Outgoing,
                2 => MemberRole::Demoted,
                3 => MemberRole::Learner,
                4 => MemberRole::Joining,
                _ => MemberRole::Voter,
            };
            members.push((Member { id, info: Bytes::new() }, role));
        }

        let choice = self.byte();
        let leave = if choice.is_multiple_of(2) { Leave::Asked } else { Leave::Automatic };
        // The witness need not be a member.
        let witness = (choice >= 192).then_some(NodeId(u64::from(choice / 2 % 5)));
        Configuration { leave, witness, ..Configuration::with_roles(members) }
    }

    /// Forges a chunk of a real or invented snapshot, occasionally with one corrupt field.
    fn chunk(&mut self, status: &Status, term: Term, other: &Node) -> Chunk {
        let invent = |forge: &mut Self| {
            let meta = SnapshotMeta {
                last: EntryId::new(Term(forge.number(term.0)), forge.index(status)),
                // 9 ms is an arbitrary plausible timestamp.
                time: LogTime(forge.number(9)),
                configuration: forge.configuration(),
                configuration_index: forge.index(status),
            };
            let length = usize::from(forge.byte() % 12);
            Snapshot { meta, data: std::vec![forge.byte(); length].into() }
        };

        let real_snapshot = self.maybe(|_| other.durable.snapshot.clone()).flatten();
        let snapshot = real_snapshot.unwrap_or_else(|| invent(self));

        let offset = self.number(0).min(snapshot.data.len() as u64);
        let length = u64::from(self.byte() % 13);
        let mut chunk = snapshot.chunk(offset, length);

        match self.byte() % 16 {
            0 => chunk.length = self.number(chunk.length),
            1 => chunk.offset = self.number(chunk.offset),
            2 => chunk.checksum ^= u32::from(self.byte()),
            3 => chunk.data = Bytes::from_static(b"other"),
            4 => chunk.meta.configuration = self.configuration(),
            _ => {}
        }
        chunk
    }

    /// Picks the id of the receiver's snapshot or a default id, occasionally with a changed entry
    /// and length.
    fn snapshot_id(&mut self, status: &Status, to: &Node) -> SnapshotId {
        let real_snapshot =
            self.maybe(|_| to.durable.snapshot.as_ref().map(Snapshot::id)).flatten();
        let mut id = real_snapshot.unwrap_or_default();
        if self.one_in(4) {
            id.last = self.id(status, status.term);
            id.length = self.number(id.length);
        }
        id
    }
}
