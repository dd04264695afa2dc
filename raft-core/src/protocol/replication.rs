//! Both sides of log replication (paper §5.3, §5.4.2). A leader appends entries, sends them, and
//! commits the entries that a quorum holds. A follower runs the consistency check, appends the
//! entries, and acknowledges them once they are durable.

use crate::extensions::{Idleness, Watchdog, Witness};
use crate::mutation::bug;
use crate::protocol::idle_time::IdleTime;
use crate::protocol::progress::Progress;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::reads::ReadQueue;
use crate::protocol::transfer::Transfer;
use crate::vocabulary::{
    Body, Configuration, Entry, EntryId, EntryKind, Index, LogTime, MemberId, NodeId, Outbound,
    Round,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

/// The heartbeat rounds between two unanswered probes of a follower that can't store entries.
const FUTILE_PROBE_PAUSE: u64 = 3;

/// The state of a leader. The leader's lease is stored in [`Core`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    /// The other members, learners included.
    pub(crate) followers: BTreeMap<NodeId, Progress>,
    pub(crate) reads: ReadQueue,
    /// The latest heartbeat round.
    pub(crate) round: u64,
    /// The log time at the start of this leadership. New entries are stamped with this value plus
    /// the time elapsed since.
    time_base: LogTime,
    /// The clock reading at the start of this leadership, in milliseconds.
    pub(crate) elected_at: u64,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) watchdog: Box<Watchdog>,
    pub(crate) witness: Option<Witness>,
    pub(crate) idleness: Idleness,
    /// Whether there may be something to send. The flag saves an idle leader from scanning its
    /// followers on every tick.
    pub(crate) dirty: bool,
}

/// The last index that a follower may receive for now, although the log may be longer.
#[derive(Clone, Copy)]
pub(crate) struct SendLimit {
    pub(crate) node: NodeId,
    pub(crate) last: Index,
}

impl Leader {
    /// Gives the waiting reads their index. A quorum must acknowledge the round that starts now.
    fn begin_reads(&mut self, committed: Index) {
        bug!(ReadRoundReused => return self.reads.begin(self.round - 1, committed));
        self.reads.begin(self.round, committed);
    }
}

impl Raft {
    /// Becomes the leader of the current term and appends a no-op entry. Committing the no-op also
    /// commits all earlier entries in the log (§8). `votes` holds the responses in the election.
    pub(crate) fn become_leader(&mut self, votes: &BTreeMap<NodeId, bool>) {
        bug!(OneEntryPerRoundTrip => self.core.shrink_window());
        let next = self.core.log.last().index.next();
        let follower = |id: MemberId| (id.node, Progress::new(id, next));
        let leader = Leader {
            followers: self.core.other_members().into_iter().map(follower).collect(),
            reads: ReadQueue::default(),
            round: 0,
            time_base: self.core.initial_log_time(),
            elected_at: self.core.now,
            transfer: None,
            watchdog: Box::default(),
            witness: None,
            idleness: Idleness::default(),
            dirty: true,
        };
        self.become_role(Role::Leader(leader));

        // Start detecting duplicates among forwarded proposals, and abandon any partly received
        // snapshot.
        self.core.dedup = Some(BTreeMap::new());
        self.core.snapshot_receiver = None;

        let prev = self.core.log.last();
        self.append(EntryKind::Noop, Bytes::new());
        self.record_leadership(prev);

        self.start_witness(votes);
        self.broadcast_heartbeat();
    }

    /// Appends an entry of the current term. Only a leader may call this method. The entry's
    /// timestamp (log time) is the log time at the election, plus the milliseconds since.
    pub(crate) fn append(&mut self, kind: EntryKind, data: Bytes) -> EntryId {
        let Role::Leader(leader) = &self.role else { unreachable!("only a leader appends") };
        let leadership_millis = self.core.now - leader.elected_at;
        let time = LogTime(leader.time_base.0.saturating_add(leadership_millis))
            .max(self.core.log.last_time());

        let id = EntryId::new(self.core.term, self.core.log.last().index.next());
        self.core.append_entry(Entry { id, time, kind, data });
        self.wake_for_request();
        self.mark_dirty();
        id
    }

    /// Records that a leader may have something new to send to its followers.
    pub(crate) const fn mark_dirty(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.dirty = true;
        }
    }

    /// Runs a leader's periodic work: snapshot retransmission, deferred compaction, transfer
    /// timeouts, the handover, learner promotion, the witness, check-quorum and heartbeats.
    pub(crate) fn tick_leader(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        self.core.tick_followers(leader);
        let round_interval = self.core.round_interval(leader);
        self.compact_deferred();

        self.tick_transfer();
        self.tick_handover();
        if !self.is_leader() {
            return;
        }

        self.promote_caught_up();
        if let Role::Leader(leader) = &mut self.role {
            self.core.tick_witness(leader);
        }

        // On a leader, `elapsed_ticks` counts the ticks since the last quorum check.
        if self.core.elapsed_ticks >= self.core.timeouts.effective_ticks() {
            self.core.elapsed_ticks = 0;
            if self.core.config.check_quorum.is_on() && !self.check_quorum_active() {
                self.become_follower(self.core.term, None);
                return;
            }
        }

        if self.core.elapsed_ticks.is_multiple_of(round_interval)
            && self.has_recipient_for_round(round_interval)
        {
            self.broadcast_heartbeat();
        }
    }

    /// Whether a periodic round is worth starting. An idle leader skips one without a recipient.
    fn has_recipient_for_round(&self, round_interval: u32) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_due = |progress| self.core.is_heartbeat_due(progress, round_interval);
        !leader.idleness.is_idle() || leader.followers.values().any(is_due)
    }

    /// Check-quorum (thesis §6.2): returns whether a quorum has responded since the previous check,
    /// and resets the followers' activity flags.
    fn check_quorum_active(&mut self) -> bool {
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        let is_active = self.core.is_quorum_active(leader);

        for progress in leader.followers.values_mut() {
            // A follower that has not responded starts its hold time as the preferred leader again.
            if !progress.active {
                progress.eligibility.restart();
            }

            // A quiet follower counts for this period, so that it has a whole one after waking.
            progress.active = self.core.quiet_interval(progress).is_some();
        }
        is_active
    }

    /// Starts a heartbeat round, with the followers whose heartbeat is due. While reads are
    /// pending, the round also includes the voters whose responses confirm the reads.
    fn broadcast_heartbeat(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.round += 1;
        leader.idleness.on_round();
        self.core.lease.round_sent(leader.round, self.core.now);

        let committed = self.core.log.committed();
        if self.core.can_serve_reads() {
            leader.begin_reads(committed);
        }

        let round = self.core.request_promises(leader.round);
        let round_interval = self.core.round_interval(leader);
        let mut read_voters = self.core.voters_for_reads(leader);
        for progress in leader.followers.values_mut() {
            let confirms_reads = read_voters.select(&self.core, progress);
            if !confirms_reads && !self.core.is_heartbeat_due(progress, round_interval) {
                continue;
            }

            self.core.record_heartbeat(progress);
            let round =
                self.core.mark_heartbeat(progress, round, leader.idleness.is_idle()).encode();
            let commit = self.core.heartbeat_commit(progress);
            self.core.send_now(progress.member, Body::Heartbeat { round, commit });
        }

        // A leader that is the only voter needs no response.
        self.confirm_reads();
    }

    /// Advances the commit index to the highest entry of the current term that a quorum holds
    /// durably. Entries of earlier terms are committed only indirectly (§5.4.2, figure 8).
    pub(crate) fn advance_commit(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let core = &mut self.core;
        let durable = core.log.durable();

        // The leader is not among the followers, and counts with its own durable index.
        let quorum_index = quorum::committed(core.configuration(), |node| {
            leader.followers.get(&node).map_or(durable, |progress| progress.matched)
        });

        if quorum_index > core.log.committed() && core.is_of_current_term(quorum_index) {
            core.log.commit(quorum_index);
            self.after_commit();
        }
    }

    /// Handles a follower's acknowledgement, which may advance the commit index or complete a
    /// leadership transfer.
    pub(crate) fn on_appended(&mut self, from: MemberId, matched: Index) {
        let end = self.core.log.last().index;
        let log_position = self.core.log_position();
        let Some(progress) = self.progress_mut(from) else { return };
        progress.active = true;

        if matched > end {
            self.core.dropped.impossible += 1;
        } else if progress.on_appended(matched, log_position) {
            if matched > self.core.log.committed() {
                self.advance_commit();
            }
            self.send_timeout_now();
        }
    }

    /// Handles a follower's rejection of an append: moves the follower's next index back to where
    /// the logs may match.
    pub(crate) fn on_rejected(&mut self, from: MemberId, prev: Index, hint: EntryId) {
        // A hint before the start of the log means that the follower needs a snapshot.
        let match_hint = if hint.index < self.core.log.start().index {
            hint.index
        } else {
            self.core.log.at_or_below(hint).index
        };

        if let Some(progress) = self.progress_mut(from) {
            progress.active = true;
            progress.on_rejected(prev, match_hint);
        }
    }

    /// Handles a heartbeat response: marks the follower as active, schedules a probe if an append
    /// may be lost, and confirms pending reads.
    pub(crate) fn on_heartbeat_ack(&mut self, from: MemberId, round: Round) {
        let Role::Leader(leader) = &self.role else { return };
        self.core.record_promise(from, round);
        if round.number > leader.round {
            self.core.dropped.impossible += 1;
            return;
        }

        let overtaking_rounds = self.core.overtaking_rounds(from.node);
        let Some(progress) = self.progress_mut(from) else { return };
        progress.active = true;
        let needs_probe = progress.on_heartbeat_ack(round.number, overtaking_rounds);

        if let Role::Leader(leader) = &mut self.role {
            leader.dirty |= needs_probe;

            // Without pending reads, the lease is extended lazily by the next lease read.
            if leader.reads.is_confirming() {
                self.confirm_reads();
            }
        }
    }

    /// Returns the progress of the follower with this node id and incarnation, if this member is
    /// the leader.
    pub(crate) fn progress_mut(&mut self, from: MemberId) -> Option<&mut Progress> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        leader.followers.get_mut(&from.node).filter(|progress| progress.member == from)
    }

    /// Sends each follower the missing entries that fit into its window, and starts a heartbeat
    /// round if reads are waiting or the leader has woken. Called once per `Output`, so that the
    /// proposals of a batch share appends.
    pub(crate) fn send_appends(&mut self) {
        if let Role::Leader(leader) = &self.role
            && (leader.idleness.needs_round()
                || (leader.reads.needs_round() && self.core.can_serve_reads()))
        {
            self.broadcast_heartbeat();
        }

        let Role::Leader(leader) = &mut self.role else { return };
        if !leader.dirty {
            return;
        }
        leader.dirty = false;

        let last = self.core.log.last().index;
        let witness_limit = self.core.witness_limit(leader);
        for (node, progress) in &mut leader.followers {
            let limit = match witness_limit {
                Some(limit) if limit.node == *node => limit.last,
                _ => last,
            };
            while self.core.send_append(progress, limit, leader.round) {}
        }
    }
}

/// The leader's side of replication.
impl Core {
    /// Sends a follower its next append or snapshot chunk, if one is due. The append has no entry
    /// after index `limit`. Returns whether the caller should try to send more.
    fn send_append(&mut self, progress: &mut Progress, limit: Index, round: u64) -> bool {
        let to = progress.member;
        if let Some(sender) = progress.snapshot_sender_mut() {
            return self.send_chunk(to, sender);
        }

        let limits = self.inflight_limits(to.node);
        if !progress.can_send(limits) {
            return false;
        }

        // A probe is an append that must be sent even without entries, to learn where the
        // follower's log ends. With neither entries nor a probe to send, only the commit index is
        // sent.
        let needs_probe = progress.needs_probe();
        if progress.next > limit && !needs_probe {
            self.send_commit(progress);
            return false;
        }

        let Some(prev) = self.entry_before(progress.next) else {
            // The entries that the follower needs are compacted. The next call sends a chunk.
            progress.start_snapshot(self.log_position());
            return true;
        };

        // A member with a failed disk answers no probe, so each heartbeat would repeat its entries.
        let is_futile = needs_probe && !self.can_store(to.node);
        let (limit, round) =
            if is_futile { (prev.index, round + FUTILE_PROBE_PAUSE) } else { (limit, round) };

        // The limit on bytes in flight may leave no room for an entry.
        let term = self.term;
        let commit = self.log.committed();
        let end = progress.window_end(limit.max(prev.index), limits, &self.weights);
        if end == prev.index && !needs_probe {
            self.send_commit(progress);
            return false;
        }

        let mut last = self.log.id(end).expect("within the log");
        bug!(AppendEndsInCurrentTerm => last.term = term);
        self.out.send.push(Outbound::Entries { to, term, prev, last, commit });
        progress.on_append_sent(end, commit.min(end), round);
        end > prev.index && !needs_probe
    }

    /// Sends a follower the commit index, capped at its match index, unless that value was already
    /// sent.
    fn send_commit(&mut self, progress: &mut Progress) {
        bug!(CommitWaitsForHeartbeat => return);
        let commit = self.log.committed().min(progress.matched);
        if progress.commit_sent < commit {
            progress.commit_sent = commit;
            self.send_now(progress.member, Body::Committed { commit });
        }
    }

    /// Returns the entry before `next`. The log still knows the id of the last compacted entry.
    fn entry_before(&self, next: Index) -> Option<EntryId> {
        bug!(SnapshotOffByOne => if next.prev() <= self.log.start().index { return None });
        self.log.id(next.prev())
    }

    /// A heartbeat has no consistency check, so it commits only entries that are known to match.
    fn heartbeat_commit(&self, progress: &Progress) -> Index {
        bug!(HeartbeatCommitNotClipped => return self.log.committed());
        self.log.committed().min(progress.matched)
    }

    fn is_of_current_term(&self, index: Index) -> bool {
        bug!(OlderTermCommit => return true);
        self.log.term(index) == Some(self.term)
    }

    /// Whether a quorum has shown signs of life since the last check. The leader is not among the
    /// followers, and always counts as active.
    fn is_quorum_active(&self, leader: &Leader) -> bool {
        let followers = &leader.followers;
        bug!(LearnersInCheckQuorum =>
            let active = followers.values().filter(|progress| progress.active).count();
            return active + 1 >= quorum::majority(followers.len() + 1));
        bug!(CheckQuorumNeedsAll =>
            if followers.values().any(|progress| !progress.active) { return false });

        let has_responded = |node| followers.get(&node).is_none_or(|progress| progress.active);
        let is_active = |node| u64::from(has_responded(node) || self.is_transmitting_with(node));
        quorum::majority_value(self.configuration(), is_active) == 1
    }
}

/// The follower's side of replication.
impl Core {
    /// Handles `AppendEntries` according to the receiver rules of figure 2.
    pub(crate) fn on_append(
        &mut self,
        leader: MemberId,
        prev: EntryId,
        entries: Vec<Entry>,
        commit: Index,
    ) {
        // Up to the commit index the logs always match (Leader Completeness, §5.4.3), so the
        // consistency check applies only beyond that index.
        if prev.index > self.log.committed() && !self.log.contains(prev) {
            let hint = self.log.at_or_below(prev);
            self.send_now(leader, Body::Rejected { prev: prev.index, hint });
            return;
        }

        // The leader's history differs from this member's, which only a faulty disk can cause.
        if self.contradicts(prev, &entries) {
            self.record_divergence();
            return;
        }

        if self.exceeds_full_disk_buffer(&entries) {
            self.dropped.full += 1;
            return;
        }

        let end = entries.last().map_or(prev, |entry| entry.id).index;
        self.accept_append(leader, entries, end, commit);
    }

    /// Stores a consistent append that ends at `end`, and acknowledges it once it is durable.
    fn accept_append(&mut self, leader: MemberId, entries: Vec<Entry>, end: Index, commit: Index) {
        bug!(CommitAcknowledgedBeforeDurable => if end <= self.log.committed() {
            return self.send_now(leader, Body::Appended { matched: end });
        });

        self.append_new(entries);

        // Entries beyond this append may differ from the leader's, and so must not be committed.
        let matched = end.max(self.log.committed());
        self.record_verified(matched, commit);
        self.log.commit(commit.min(matched).min(self.log.last().index));

        bug!(AckBeforeDurable => return self.send_now(leader, Body::Appended { matched }));
        self.send_after_write(leader, Body::Appended { matched });
    }

    /// Whether the disk is full, and the unwritten entries in memory together with `entries` would
    /// exceed twice `inflight_bytes_max`. A leader with the same settings keeps at most
    /// `inflight_bytes_max` in flight.
    fn exceeds_full_disk_buffer(&self, entries: &[Entry]) -> bool {
        if entries.is_empty() || !self.writes.is_full() {
            return false;
        }

        let buffered_bytes = self.weights.between(self.writes.written(), self.log.last().index);
        let bytes: u64 = entries.iter().map(Entry::weight).sum();
        buffered_bytes.saturating_add(bytes) > self.config.inflight_bytes_max.saturating_mul(2)
    }

    /// Appends the entries that the log lacks. Only a conflict truncates the log, so that a delayed
    /// append cannot remove entries that a newer append delivered (figure 2, receiver rule 3).
    fn append_new(&mut self, mut entries: Vec<Entry>) {
        let Some(first_new) = entries.iter().position(|entry| self.lacks(entry.id)) else { return };

        let index = entries[first_new].id.index;
        if index <= self.log.last().index {
            self.log.truncate(index);
            self.membership.truncate(index);
            self.weights.truncate(index);
            self.writes.truncate(index);
        }

        // All entries after the first new entry are also new.
        entries.drain(..first_new);
        for entry in &entries {
            self.record_entry(entry);
        }
        self.writes.push_entries(entries);
    }

    /// Whether an entry from the leader is new to this log. Committed entries always match.
    fn lacks(&self, id: EntryId) -> bool {
        bug!(TruncateWithoutConflict => return id.index > self.log.committed());
        id.index > self.log.committed() && !self.log.contains(id)
    }

    /// Appends one entry to the log and to the next write. A configuration entry takes effect
    /// immediately (§6).
    pub(crate) fn append_entry(&mut self, entry: Entry) {
        self.record_entry(&entry);
        self.writes.push_entry(entry);
    }

    /// Updates the log metadata, the size estimates and the membership for an appended entry.
    fn record_entry(&mut self, entry: &Entry) {
        if entry.kind == EntryKind::Configuration {
            let configuration =
                Configuration::decode(entry.data.clone()).expect("validated on arrival");
            self.membership.append(entry.id.index, configuration);
        }

        self.log.append(entry.id, entry.time);
        self.idle_time = IdleTime::default();
        self.weights.append(entry.id.index, entry.weight());
    }

    /// Responds to a heartbeat, unless its commit index is invalid.
    pub(crate) fn on_heartbeat(&mut self, leader: MemberId, round: Round, commit: Index) {
        self.record_mark(round);
        if self.on_committed(commit) {
            self.send_now(leader, self.heartbeat_ack(round));
        }
        self.withdraw_acknowledgements(leader);
    }

    /// Advances a follower's commit index to the value from the leader. Returns false and drops the
    /// message if the index is beyond the log, because a correct leader caps the index at the
    /// follower's match index.
    pub(crate) fn on_committed(&mut self, commit: Index) -> bool {
        let commit = commit.min(self.verified_index());

        let is_valid = commit <= self.log.last().index;
        if is_valid {
            self.log.commit(commit);
        } else {
            self.dropped.impossible += 1;
        }
        is_valid
    }
}

#[cfg(test)]
mod tests;
