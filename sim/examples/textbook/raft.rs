//! Raft as its paper describes it, with reads and snapshots, as a [`Protocol`].
//!
//! Each call of `makes` is a [mistake](Mistake) that can be switched on. Without them, the code is
//! correct.

use super::log::{Entry, EntryId, Log, Snapshot, Write};
use super::mistake::Mistake::{self, *};
use super::mistake::makes;
use holm_sim::Random;
use holm_sim::protocol::{Output, Protocol, Setup};
use holm_sim::trace::State;
use std::collections::BTreeMap;

/// The size of an entry without its command.
const ENTRY_HEADER_BYTES: usize = 16;

pub(crate) struct Textbook {
    setup: Setup,
    random: Random,
    /// The ticks until the next election, or a leader's next heartbeat.
    timer: u64,
    role: Role,
    leader: Option<u64>,
    /// The latest term in which this process has won.
    led_term: Option<u64>,
    term: u64,
    vote: Option<u64>,
    log: Log,
    commit: u64,
    followers: BTreeMap<u64, Follower>,
    /// The number of a leader's latest round of heartbeats.
    round: u64,
    /// The reads that wait, each with the round that must confirm it.
    reads: Vec<(u64, u64)>,
}

#[derive(PartialEq, Eq)]
enum Role {
    Follower,
    /// A candidate, with the members that have voted for it.
    Candidate(Vec<u64>),
    Leader,
}

/// What a leader knows of a follower.
#[derive(Default)]
struct Follower {
    /// The index after which the next append begins.
    sent_after: u64,
    matched: u64,
    round: u64,
}

#[derive(Clone)]
pub(crate) struct Message {
    term: u64,
    body: Body,
}

#[derive(Clone)]
enum Body {
    RequestVote {
        last: EntryId,
    },
    Vote,
    Append {
        previous: EntryId,
        entries: Vec<Entry>,
        commit: u64,
        round: u64,
    },
    Snapshot(Snapshot),
    Accepted {
        matched: u64,
        round: u64,
    },
    /// The leader should try again after this index, at the latest.
    Rejected {
        retry_after: u64,
        round: u64,
    },
}

type Out = Output<Textbook>;

impl Protocol for Textbook {
    const NAME: &'static str = "textbook";
    type Message = Message;
    type Write = Write;

    fn start(setup: &Setup, disk: &[Write], out: &mut Out) -> Self {
        let peers = (1..=setup.members).filter(|id| *id != setup.id);
        let mut member = Self {
            setup: setup.clone(),
            random: Random::new(setup.seed, 0),
            timer: 0,
            role: Role::Follower,
            leader: None,
            led_term: None,
            term: 0,
            vote: None,
            log: Log::default(),
            commit: 0,
            followers: peers.map(|id| (id, Follower::default())).collect(),
            round: 0,
            reads: Vec::new(),
        };

        for write in disk {
            member.log.apply(write);
            if let Write::Vote { term, vote } = *write {
                member.term = term;
                member.vote = vote;
            }
        }
        if member.log.start() > 0 {
            member.restore(out);
        }

        member.reset_election_timer();
        member
    }

    fn tick(&mut self, _now_millis: u64, out: &mut Out) {
        self.timer -= 1;
        match self.role {
            _ if self.timer > 0 => {}
            Role::Leader if makes(NoHeartbeats) => self.reset_election_timer(),
            Role::Leader if makes(LeadershipNeedsAll) && self.misses_follower() => {
                self.expire_election_timer(out);
            }
            Role::Leader => self.broadcast(out),
            _ => _ = self.expire_election_timer(out),
        }
    }

    fn expire_election_timer(&mut self, out: &mut Out) -> bool {
        self.enter_term(self.term + 1);
        self.vote = Some(self.setup.id);
        self.role = Role::Candidate(Vec::new());
        self.reset_election_timer();
        self.save_vote(out);

        for peer in self.followers.keys() {
            self.send(*peer, Body::RequestVote { last: self.last_for_votes() }, out);
        }
        self.on_vote(self.setup.id, out);
        true
    }

    fn receive(&mut self, from: u64, Message { term, body }: Message, out: &mut Out) {
        if term > self.term {
            self.enter_term(term);
            if !makes(TermNotSaved) {
                self.save_vote(out);
            }
        }

        // §5.1: a message of an earlier term only tells its sender of the current one.
        let is_current = term == self.term
            || match body {
                Body::Vote => makes(OldVoteCounts),
                Body::Append { .. } => makes(OldLeaderAccepted) && self.role != Role::Leader,
                Body::Accepted { .. } => makes(OldAckCounts),
                _ => false,
            };

        match body {
            Body::Append { .. } | Body::Snapshot(_) if !is_current => {
                self.send(from, Body::Rejected { retry_after: u64::MAX, round: 0 }, out);
            }
            _ if !is_current => {}
            Body::RequestVote { last } => self.on_request_vote(from, last, out),
            Body::Vote => self.on_vote(from, out),
            Body::Append { previous, entries, commit, round } => {
                self.follow(from);
                let response = self.on_append(previous, entries, commit, round, out);
                self.send(from, response, out);
            }
            Body::Snapshot(snapshot) => self.on_snapshot(from, snapshot, out),
            Body::Accepted { matched, round } => self.on_accepted(from, matched, round, out),
            Body::Rejected { retry_after, round } => {
                self.on_rejected(from, retry_after, round, out)
            }
        }
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Out) {
        if self.role == Role::Leader {
            self.append(Some(command), out);
        }
    }

    fn start_read(&mut self, number: u64, _now_millis: u64, out: &mut Out) {
        let round = match () {
            () if self.role != Role::Leader => return,
            () if makes(ReadWithoutQuorum) => 0,
            () if makes(ReadUsesOldRound) => self.round,
            () => self.round + 1,
        };
        self.reads.push((number, round));
        self.broadcast(out);
        self.finish_reads(out);
    }

    fn compact(&mut self, data: Vec<u8>, out: &mut Out) -> bool {
        if self.commit == self.log.start() {
            return false;
        }

        let last = self.log.id(self.commit).expect("the log has what is committed");
        let entries = self.log.after(self.commit).to_vec();
        self.write(Write::Snapshot { snapshot: Snapshot { last, data }, entries }, out);
        true
    }

    fn leadership(&self) -> Option<u64> {
        self.led_term.filter(|_| self.role == Role::Leader || makes(DeposedLeaderClaimsToLead))
    }

    fn trace_message(message: &Message) -> (&'static str, u64, String) {
        let id = |id: &EntryId| format!("{}@{}", id.index, id.term);
        let (kind, content) = match &message.body {
            Body::RequestVote { last } => ("vote", format!("last={}", id(last))),
            Body::Vote => ("voted", "granted".to_owned()),
            Body::Append { previous, entries, commit, .. } => {
                let kind = if entries.is_empty() { "heartbeat" } else { "append" };
                (kind, format!("after={} entries={} commit={commit}", id(previous), entries.len()))
            }
            Body::Snapshot(snapshot) => ("snapshot", format!("last={}", id(&snapshot.last))),
            Body::Accepted { matched, .. } => ("appended", format!("matched={matched}")),
            Body::Rejected { .. } => ("rejected", String::new()),
        };
        (kind, message.term, content)
    }

    fn trace_state(&self) -> (State, Vec<(u64, u64)>) {
        let start = self.log.start();
        let mut terms: Vec<_> =
            (start + 1..).zip(self.log.after(start).iter().map(|entry| entry.term)).collect();
        terms.dedup_by_key(|(_, term)| *term);

        let state = State {
            role: match self.role {
                Role::Follower => "follower",
                Role::Candidate(_) => "candidate",
                Role::Leader => "leader",
            },
            term: self.term,
            leader: self.leader.unwrap_or(0),
            start,
            last: self.log.last().index,
            last_term: self.log.last().term,
            durable: self.log.last().index,
            commit: self.commit,
            applied: self.commit,
            ..State::default()
        };
        (state, terms)
    }
}

// Terms and elections (§5.1, §5.2).
impl Textbook {
    fn reset_election_timer(&mut self) {
        let min = self.setup.election_ticks.into();
        let max = u64::from(self.setup.election_ticks_max).saturating_sub(1).max(min);
        self.timer = self.random.between(min, max);
    }

    fn enter_term(&mut self, term: u64) {
        if self.role == Role::Leader {
            self.reset_election_timer();
        }

        self.term = term;
        self.vote = None;
        self.role = Role::Follower;
        self.leader = None;
        self.reads.clear();
    }

    fn follow(&mut self, leader: u64) {
        self.role = Role::Follower;
        self.leader = Some(leader);
        self.reset_election_timer();
        if makes(VoteClearedByLeader) {
            self.vote = None;
        }
    }

    fn save_vote(&mut self, out: &mut Out) {
        let vote = self.vote.filter(|_| !makes(VoteNotSaved));
        self.write(Write::Vote { term: self.term, vote }, out);
    }

    fn last_for_votes(&self) -> EntryId {
        let last = self.log.last();
        let is_lost = makes(LastTermLostInCompaction) && last.index == self.log.start();
        if is_lost { EntryId { term: 0, ..last } } else { last }
    }

    fn on_request_vote(&mut self, candidate: u64, last: EntryId, out: &mut Out) {
        let is_free = self.vote.is_none_or(|vote| vote == candidate) || makes(VotesTwice);
        let is_up_to_date = match () {
            () if makes(NoLogCheck) => true,
            () if makes(LongestLogWins) => last.index >= self.log.last().index,
            () => last >= self.last_for_votes(),
        };

        if is_free && is_up_to_date {
            self.vote = Some(candidate);
            self.reset_election_timer();
            self.save_vote(out);
            self.send(candidate, Body::Vote, out);
        }
    }

    fn on_vote(&mut self, voter: u64, out: &mut Out) {
        let Role::Candidate(voters) = &mut self.role else { return };
        if !voters.contains(&voter) || makes(DuplicateVoteCounts) {
            voters.push(voter);
        }

        let votes = voters.len();
        let is_counted = voter != self.setup.id || !makes(OwnVoteNotCounted);
        if is_counted && self.is_quorum(votes, ElectionNeedsAll) {
            self.become_leader(out);
        }
    }

    /// Returns whether so many members are a majority, or all of them if `needs_all` is made.
    fn is_quorum(&self, count: usize, needs_all: Mistake) -> bool {
        if makes(needs_all) {
            return count as u64 == self.setup.members;
        }
        2 * count as u64 + u64::from(makes(HalfIsMajority)) > self.setup.members
    }

    fn become_leader(&mut self, out: &mut Out) {
        self.role = Role::Leader;
        self.leader = Some(self.setup.id);
        self.led_term = Some(self.term);
        for follower in self.followers.values_mut() {
            let matched = if makes(MatchIndexKept) { follower.matched } else { 0 };
            *follower = Follower { sent_after: self.log.last().index, matched, round: self.round };
        }

        // §5.4.2: only an entry of its own term lets a leader commit the earlier ones.
        self.append(None, out);
    }
}

// A leader's replication and reads (§5.3, thesis §6.4).
impl Textbook {
    fn append(&mut self, command: Option<Vec<u8>>, out: &mut Out) {
        let entries = vec![Entry { term: self.term, command }];
        self.write(Write::Entries { after: self.log.last().index, entries }, out);
        self.broadcast(out);
        self.advance_commit(out);
    }

    fn broadcast(&mut self, out: &mut Out) {
        self.round += 1;
        self.timer = self.setup.heartbeat_ticks.into();
        for peer in self.followers.keys() {
            self.replicate(*peer, out);
        }
    }

    fn replicate(&self, peer: u64, out: &mut Out) {
        let after = self.followers[&peer].sent_after;
        let Some(previous) = self.log.id(after) else {
            return self.send(peer, Body::Snapshot(self.log.snapshot.clone()), out);
        };

        let count = usize::try_from(self.setup.append_entries_max).unwrap_or(usize::MAX);
        let entries = self.log.after(after).iter().take(count).cloned().collect();
        let append = Body::Append { previous, entries, commit: self.commit, round: self.round };
        self.send(peer, append, out);
    }

    fn on_accepted(&mut self, peer: u64, matched: u64, round: u64, out: &mut Out) {
        let last = self.log.last().index;
        let Some(follower) = self.record_response(peer, round) else { return };
        follower.matched = follower.matched.max(matched.min(last));
        let has_advanced = follower.sent_after < follower.matched;
        follower.sent_after = follower.sent_after.max(follower.matched);
        let lacks_entries = follower.sent_after < last;

        self.advance_commit(out);
        self.finish_reads(out);
        if has_advanced && lacks_entries {
            self.replicate(peer, out);
        }
    }

    fn on_rejected(&mut self, peer: u64, retry_after: u64, round: u64, out: &mut Out) {
        let Some(follower) = self.record_response(peer, round) else { return };
        if retry_after < follower.sent_after && !makes(RejectionIgnored) {
            follower.sent_after = retry_after;
            self.replicate(peer, out);
        }
        self.finish_reads(out);
    }

    /// Records the round that a follower has answered, if this member leads.
    fn record_response(&mut self, peer: u64, round: u64) -> Option<&mut Follower> {
        let follower = self.followers.get_mut(&peer).filter(|_| self.role == Role::Leader)?;
        follower.round = follower.round.max(round);
        Some(follower)
    }

    /// Returns whether this member and the followers that pass `test` are a quorum.
    fn has_quorum(&self, needs_all: Mistake, test: impl Fn(&Follower) -> bool) -> bool {
        let followers = self.followers.values().filter(|follower| test(follower));
        self.is_quorum(1 + followers.count(), needs_all)
    }

    fn misses_follower(&self) -> bool {
        const ROUNDS_MAX: u64 = 8;

        self.followers.values().any(|follower| follower.round + ROUNDS_MAX < self.round)
    }

    fn is_own_entry(&self, index: u64) -> bool {
        self.log.contains(EntryId { term: self.term, index })
    }

    fn advance_commit(&mut self, out: &mut Out) {
        let is_committed = |index: &u64| {
            self.has_quorum(CommitNeedsAll, |follower| follower.matched >= *index)
                && (self.is_own_entry(*index) || makes(OldEntryCommitted))
        };

        if let Some(index) = (self.commit + 1..=self.log.last().index).rfind(is_committed) {
            if !makes(LeaderCountsBeforeSync) {
                out.wait_for_disk();
            }
            self.commit_up_to(index, out);
        }
    }

    fn commit_up_to(&mut self, index: u64, out: &mut Out) {
        while self.commit < index {
            let entry = self.log.after(self.commit).first().expect("the log has what is committed");
            if let Some(command) = &entry.command {
                out.commit(command.clone());
            }
            self.commit += 1;
        }
    }

    fn finish_reads(&mut self, out: &mut Out) {
        // Until then, a leader may not know all that its predecessors have committed.
        if !self.is_own_entry(self.commit) && !makes(ReadBeforeOwnCommit) {
            return;
        }

        for (number, round) in std::mem::take(&mut self.reads) {
            if self.has_quorum(ReadNeedsAll, |follower| follower.round >= round) {
                out.finish_read(number);
            } else {
                self.reads.push((number, round));
            }
        }
    }
}

// A follower's log and snapshots (§5.3, §7).
impl Textbook {
    /// Handles an append of the leader, and returns the response.
    fn on_append(
        &mut self,
        previous: EntryId,
        mut entries: Vec<Entry>,
        commit: u64,
        round: u64,
        out: &mut Out,
    ) -> Body {
        // What is compacted is committed, and so matches every leader's log.
        if previous.index < self.log.start() {
            return Body::Accepted { matched: self.log.start(), round };
        }

        let is_unchecked = makes(NoConsistencyCheck) && previous.index <= self.log.last().index;
        if !self.log.contains(previous) && !is_unchecked {
            // Any entry that is not committed may conflict.
            return Body::Rejected { retry_after: self.commit, round };
        }

        // A delayed append must not remove what a later one has added.
        let matched = previous.index + entries.len() as u64;
        let ids = (previous.index + 1..)
            .zip(&entries)
            .map(|(index, it)| EntryId { term: it.term, index });
        let known =
            ids.take_while(|id| self.log.contains(*id) && !makes(OldAppendTruncates)).count();
        if known < entries.len() {
            let after = previous.index + known as u64;
            self.write(Write::Entries { after, entries: entries.split_off(known) }, out);
        }

        let verified = if makes(CommitBeyondMatch) { self.log.last().index } else { matched };
        if makes(AppliesTwice) && commit == self.commit && commit > self.log.start() {
            self.commit -= 1;
        }
        if matched > previous.index || !makes(HeartbeatDoesNotCommit) {
            self.commit_up_to(commit.min(verified), out);
        }
        Body::Accepted { matched, round }
    }

    fn on_snapshot(&mut self, leader: u64, snapshot: Snapshot, out: &mut Out) {
        self.follow(leader);
        let last = snapshot.last;

        let is_new = last.index > self.commit;
        if is_new || (makes(OldSnapshotInstalled) && last.index >= self.log.start()) {
            let keeps_entries = self.log.contains(last) && !makes(SnapshotDiscardsEntries);
            let entries = if keeps_entries { self.log.after(last.index) } else { &[] };
            let write = Write::Snapshot { snapshot, entries: entries.to_vec() };
            if makes(SnapshotNotSaved) {
                self.log.apply(&write);
            } else {
                self.write(write, out);
            }
            self.restore(out);
        }
        self.send(leader, Body::Accepted { matched: last.index, round: 0 }, out);
    }

    fn restore(&mut self, out: &mut Out) {
        self.commit = self.log.start();
        out.restore(self.log.snapshot.data.clone());
    }
}

// The disk and the network.
impl Textbook {
    fn write(&mut self, write: Write, out: &mut Out) {
        self.log.apply(&write);
        out.persist(write);
    }

    /// Sends a message, once all that it may promise is durable.
    fn send(&self, to: u64, body: Body, out: &mut Out) {
        let is_early = match body {
            Body::Vote => makes(VoteSentBeforeSync),
            Body::Accepted { .. } => makes(AckBeforeSync),
            Body::Append { .. } => makes(LeaderCountsBeforeSync),
            _ => false,
        };
        if !is_early {
            out.wait_for_disk();
        }

        let size = |entry: &Entry| ENTRY_HEADER_BYTES + entry.command.as_ref().map_or(0, Vec::len);
        let payload_bytes = match &body {
            Body::Append { entries, .. } => entries.iter().map(size).sum(),
            Body::Snapshot(snapshot) => snapshot.data.len(),
            _ => 0,
        };
        out.send(to, Message { term: self.term, body }, payload_bytes);
    }
}
