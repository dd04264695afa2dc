//! Log replication (paper §5.3, §5.4.2), both ends of it: a leader appends, sends, and commits what
//! a majority holds; a follower checks, appends, and answers once its disk holds the entries.

use crate::configuration::Configuration;
use crate::election::Transfer;
use crate::interface::Outbound;
use crate::message::Body;
use crate::mutation::bug;
use crate::progress::Progress;
use crate::quorum;
use crate::raft::{Core, Raft, Role};
use crate::requests::ReadQueue;
use crate::types::{Entry, EntryId, EntryKind, Index, LogTime, MemberId, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

/// The state of a leader. Its lease is in [`Core`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    /// The other members, learners included.
    pub(crate) followers: BTreeMap<NodeId, Progress>,
    pub(crate) reads: ReadQueue,
    /// The latest heartbeat round.
    pub(crate) round: u64,
    /// The log time when leadership began. Entries are stamped with this plus the time since.
    time_base: LogTime,
    /// The clock when leadership began.
    pub(crate) since: u64,
    pub(crate) transfer: Option<Transfer>,
    /// Whether there may be something to send. Saves an idle leader from looking at each follower
    /// on every tick.
    pub(crate) dirty: bool,
}

impl Raft {
    /// Becomes the leader of this term. Its first entry is empty: committing it commits all that it
    /// found in its log (§8).
    pub(crate) fn lead(&mut self) {
        let next = self.core.log.last().index.next();
        let follower = |id: MemberId| (id.node, Progress::new(id, next));
        let mut time_base = self.core.log.last_time();
        bug!(LogTimeOfTheLeadersClock => time_base = LogTime(self.core.now));
        let leader = Leader {
            followers: self.core.other_members().into_iter().map(follower).collect(),
            reads: ReadQueue::default(),
            round: 0,
            time_base,
            since: self.core.now,
            transfer: None,
            dirty: true,
        };
        self.become_role(Role::Leader(leader));
        self.core.dedup = Some(BTreeMap::new());
        self.core.receiving = None;
        self.append(EntryKind::Noop, Bytes::new());
        self.heartbeat();
    }

    /// Appends an entry of this term. Only for a leader.
    pub(crate) fn append(&mut self, kind: EntryKind, data: Bytes) -> EntryId {
        let Role::Leader(leader) = &self.role else { unreachable!("only a leader appends") };
        let led = self.core.now - leader.since;
        let time = LogTime(leader.time_base.0.saturating_add(led)).max(self.core.log.last_time());
        let id = EntryId::new(self.core.term, self.core.log.last().index.next());
        self.core.append_entry(Entry { id, time, kind, data });
        self.mark_dirty();
        id
    }

    /// There may be something new to send to followers.
    pub(crate) const fn mark_dirty(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.dirty = true;
        }
    }

    pub(crate) fn tick_leader(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let election_ticks = self.core.config.election_ticks;
        let limits = self.core.config.chunk_limits();
        for sending in leader.followers.values_mut().filter_map(Progress::sending_mut) {
            sending.tick(election_ticks, limits);
            leader.dirty = true;
        }
        self.compact_deferred();
        self.tick_transfer();
        if self.hands_over_from_a_bad_disk() {
            return;
        }
        self.promote_caught_up();
        if self.core.elapsed >= election_ticks {
            self.core.elapsed = 0;
            if self.core.config.check_quorum.is_on() && !self.hears_a_majority() {
                self.follow(self.core.term, None);
                return;
            }
        }
        if self.core.elapsed.is_multiple_of(self.core.config.heartbeat_ticks) {
            self.heartbeat();
        }
    }

    /// Check-quorum (thesis §6.2): whether a majority answered within the last election time-out. A
    /// leader without one only keeps callers waiting.
    fn hears_a_majority(&mut self) -> bool {
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        let active = quorum::reached(self.core.configuration(), |node| {
            leader.followers.get(&node).map_or(1, |progress| u64::from(progress.active))
        });
        let heard = leader.followers.values().filter(|progress| progress.active).count();
        let all = leader.followers.len();
        for progress in leader.followers.values_mut() {
            progress.active = false;
        }
        bug!(LearnersInCheckQuorum => return heard + 1 >= quorum::majority(all + 1));
        active == 1
    }

    /// Begins a heartbeat round, which also confirms the reads that wait.
    fn heartbeat(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.round += 1;
        self.core.lease.round_sent(leader.round, self.core.now);
        let committed = self.core.log.committed();
        if self.core.may_serve_reads() {
            let mut round = leader.round;
            bug!(ReadRoundReused => round -= 1);
            leader.reads.begin(round, committed);
        }
        let round = self.core.request_promises(leader.round);
        for progress in leader.followers.values() {
            let mut commit = committed.min(progress.matched);
            bug!(HeartbeatCommitNotClipped => commit = committed);
            self.core.answer(progress.member, Body::Heartbeat { round, commit });
        }
        self.confirm_reads();
    }

    /// Commits what a majority holds durably, if it is of this term. Older entries commit only with
    /// an entry of this term after them (§5.4.2, figure 8).
    pub(crate) fn commit(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let core = &mut self.core;
        let durable = core.log.durable();
        let held = quorum::committed(core.configuration(), |node| {
            leader.followers.get(&node).map_or(durable, |progress| progress.matched)
        });
        let mut of_this_term = core.log.term(held) == Some(core.term);
        bug!(OlderTermCommit => of_this_term = true);
        if held > core.log.committed() && of_this_term {
            core.log.commit(held);
            self.after_commit();
        }
    }

    pub(crate) fn on_appended(&mut self, from: MemberId, matched: Index) {
        let end = self.core.log.last().index;
        let now = self.core.baseline();
        let Some(progress) = self.progress(from) else { return };
        progress.active = true;
        if matched > end {
            self.core.dropped.impossible += 1;
        } else if progress.appended(matched, now) {
            if matched > self.core.log.committed() {
                self.commit();
            }
            self.send_timeout_now();
        }
    }

    pub(crate) fn on_rejected(&mut self, from: MemberId, prev: Index, hint: EntryId) {
        let agree = self.core.log.at_or_below(hint).index;
        // If the log begins after the hint, only a snapshot helps.
        let agree = if hint.index < self.core.log.start().index { hint.index } else { agree };
        if let Some(progress) = self.progress(from) {
            progress.active = true;
            progress.rejected(prev, agree);
        }
    }

    pub(crate) fn on_heartbeat_ack(&mut self, from: MemberId, round: u64) {
        let Role::Leader(leader) = &self.role else { return };
        let round = self.core.record_promise(from, round);
        if round > leader.round {
            self.core.dropped.impossible += 1;
            return;
        }
        let Some(progress) = self.progress(from) else { return };
        progress.active = true;
        let asks = progress.heartbeat_answered(round);
        if let Role::Leader(leader) = &mut self.role {
            leader.dirty |= asks;
            // The lease is extended when a read asks for it.
            if leader.reads.is_confirming() {
                self.confirm_reads();
            }
        }
    }

    /// The progress of this very incarnation, if it is a follower.
    pub(crate) fn progress(&mut self, from: MemberId) -> Option<&mut Progress> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        leader.followers.get_mut(&from.node).filter(|progress| progress.member == from)
    }

    /// Sends each follower what it lacks and its window allows. Called once per turn, so that all
    /// proposals of a turn travel together.
    pub(crate) fn send_appends(&mut self) {
        if let Role::Leader(leader) = &self.role
            && leader.reads.wants_round()
            && self.core.may_serve_reads()
        {
            self.heartbeat();
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if !core::mem::replace(&mut leader.dirty, false) {
            return;
        }
        for progress in leader.followers.values_mut() {
            while self.core.send_append(progress, leader.round) {}
        }
    }
}

/// The leader's end.
impl Core {
    /// Sends one append, or a chunk of a snapshot, if it is due. Returns whether there may be more.
    fn send_append(&mut self, progress: &mut Progress, round: u64) -> bool {
        let to = progress.member;
        if let Some(sending) = progress.sending_mut() {
            return self.send_chunk(to, sending);
        }
        let window = self.config.window();
        if !progress.may_send(window) {
            return false;
        }
        let asks = progress.must_ask();
        if progress.next > self.log.last().index && !asks {
            self.send_commit(progress);
            return false;
        }
        // The log still knows the id of the entry it begins after.
        let mut prev = self.log.id(progress.next.prev());
        bug!(SnapshotOffByOne => prev = prev.filter(|prev| prev.index > self.log.start().index));
        let Some(prev) = prev else {
            progress.install(self.baseline());
            return true;
        };
        let (term, commit) = (self.term, self.log.committed());
        let end = progress.window_end(self.log.last().index, window, &self.weights);
        if end == prev.index && !asks {
            self.send_commit(progress);
            return false;
        }
        let last = self.log.id(end).expect("within the log");
        self.out.send.push(Outbound::Entries { to, term, prev, last, commit });
        progress.sent(end, commit.min(end), round);
        end > prev.index && !asks
    }

    /// Tells a follower how much of what it holds is committed, if it has not heard that yet.
    fn send_commit(&mut self, progress: &mut Progress) {
        let commit = self.log.committed().min(progress.matched);
        if progress.commit_sent < commit {
            progress.commit_sent = commit;
            self.answer(progress.member, Body::Committed { commit });
        }
    }
}

/// The follower's end.
impl Core {
    /// `AppendEntries`, the receiver's rules (figure 2).
    pub(crate) fn on_append(
        &mut self,
        leader: MemberId,
        prev: EntryId,
        entries: Vec<Entry>,
        commit: Index,
    ) {
        let end = entries.last().map_or(prev, |entry| entry.id).index;
        // Up to the commit index the logs agree, whatever `prev` says (Leader Completeness,
        // §5.4.3).
        if prev.index > self.log.committed() && !self.log.contains(prev) {
            let hint = self.log.at_or_below(prev);
            self.answer(leader, Body::Rejected { prev: prev.index, hint });
            return;
        }
        if self.contradicts(prev, &entries) {
            self.diverge();
            return;
        }
        if self.has_no_room_for(&entries) {
            self.dropped.full += 1;
            return;
        }
        bug!(CommitAcknowledgedBeforeDurable => if end <= self.log.committed() {
            return self.answer(leader, Body::Appended { matched: end });
        });
        self.append_new(entries);
        let matched = end.max(self.log.committed());
        self.record_verified(matched, commit);
        self.log.commit(commit.min(matched).min(self.log.last().index));
        bug!(AckBeforeDurable => return self.answer(leader, Body::Appended { matched }));
        self.answer_durably(leader, Body::Appended { matched });
    }

    /// Bounds the entries kept in memory while the disk is full. A leader with the same settings
    /// never has more than its window under way, which is half of this.
    fn has_no_room_for(&self, entries: &[Entry]) -> bool {
        if entries.is_empty() || !self.writes.is_full() {
            return false;
        }
        let waiting = self.weights.between(self.writes.written(), self.log.last().index);
        let bytes: u64 = entries.iter().map(Entry::weight).sum();
        waiting.saturating_add(bytes) > self.config.inflight_bytes_max.saturating_mul(2)
    }

    /// Appends the entries that are missing. Only a conflict truncates: an old message that arrives
    /// late must not cut off what a newer one brought (figure 2, receiver rule 3).
    fn append_new(&mut self, mut entries: Vec<Entry>) {
        let committed = self.log.committed();
        let is_new = |entry: &Entry| {
            bug!(TruncateWithoutConflict => return entry.id.index > committed);
            entry.id.index > committed && !self.log.contains(entry.id)
        };
        let Some(first) = entries.iter().position(is_new) else { return };
        let index = entries[first].id.index;
        if index <= self.log.last().index {
            self.log.truncate(index);
            self.membership.truncate(index);
            self.weights.truncate(index);
            self.writes.truncate(index);
        }
        // After the first new entry all are new.
        entries.drain(..first);
        for entry in &entries {
            self.note_entry(entry);
        }
        self.writes.entries(entries);
    }

    /// Appends one entry. A configuration is in force from now on (§6).
    pub(crate) fn append_entry(&mut self, entry: Entry) {
        self.note_entry(&entry);
        self.writes.entry(entry);
    }

    fn note_entry(&mut self, entry: &Entry) {
        if entry.kind == EntryKind::Configuration {
            let configuration =
                Configuration::decode(entry.data.clone()).expect("checked when it was admitted");
            self.membership.append(entry.id.index, configuration);
        }
        self.log.append(entry.id, entry.time);
        self.weights.append(entry.id.index, entry.weight());
    }

    /// The leader says how far this log is committed, which is never beyond what this member has
    /// acknowledged. Returns whether that can be.
    pub(crate) fn on_committed(&mut self, commit: Index) -> bool {
        let commit = commit.min(self.verified());
        let possible = commit <= self.log.last().index;
        if possible {
            self.log.commit(commit);
        } else {
            self.dropped.impossible += 1;
        }
        possible
    }
}

#[cfg(test)]
mod tests;
