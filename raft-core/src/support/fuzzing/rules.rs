//! Checks that each member of a `Cluster` follows the protocol's rules.
//!
//! A broken rule rarely breaks a safety property, because that takes several further faults.
//! [`Rules`] therefore records the messages, and requires that they justify each vote, election,
//! commit and read. It counts quorums itself, so that it shares no bug with the core.

use crate::protocol::raft::Role;
use crate::testing::node::Node;
use crate::vocabulary::{PromiseStatus, Round};
use crate::{
    Ballot, Body, Configuration, EntryId, EntryKind, Index, MemberId, MemberRole, Message, Term,
};
use std::collections::BTreeMap;
use std::vec::Vec;

/// The evidence from which the rules are checked. Times are milliseconds of real time.
#[derive(Default)]
pub(super) struct Rules {
    terms: BTreeMap<Term, TermRecord>,
    members: BTreeMap<MemberId, MemberRecord>,
    /// The ids of the committed entries, from index 1.
    committed: Vec<EntryId>,
    /// The number of reads that have begun, which orders reads and heartbeat rounds.
    reads_begun: u64,
}

#[derive(Default)]
struct TermRecord {
    leader: Option<MemberId>,
    /// The most up-to-date log with which each member has requested pre-votes.
    pre_candidates: BTreeMap<MemberId, EntryId>,
    /// The last entry with which each member has requested votes.
    candidates: BTreeMap<MemberId, EntryId>,
    /// The candidate of each member that has sent a vote or a vote request.
    votes: BTreeMap<MemberId, MemberId>,
    /// The configurations that the leader has had.
    configurations: Vec<Configuration>,
    rounds: BTreeMap<u64, SentRound>,
    /// What the leader has received from each follower.
    responses: BTreeMap<MemberId, Responses>,
    /// Whether the leader has sent `TimeoutNow`, which releases the voters from their promises.
    is_transferred: bool,
}

#[derive(Clone, Copy, Default)]
struct SentRound {
    number: u64,
    sent_at: u64,
    reads_begun: u64,
}

#[derive(Clone, Copy, Default)]
struct Responses {
    matched: Index,
    /// The latest acknowledged round, or round 0.
    round: SentRound,
    promised_until: u64,
}

/// A member's state at its previous check, and its promise.
#[derive(Clone, Copy, Default)]
struct MemberRecord {
    term: Term,
    vote: Option<MemberId>,
    last: EntryId,
    /// The end of the promises in the member's heartbeat responses, which outlast a restart.
    promised_until: u64,
    /// The end of the wait after the latest start. No leader learns of it, so the next start may
    /// shorten it.
    waits_until: u64,
}

/// Records of the inputs.
impl Rules {
    /// Records that `node` has started. A lease may rely on the member's previous process.
    pub(super) fn record_start(&mut self, node: &Node, now: u64) {
        let config = &node.raft.core.config;
        let wait_millis = if config.check_quorum.is_on() { config.stickiness_millis() } else { 0 };

        self.members.entry(node.me).or_default().waits_until = now + wait_millis;
        self.record_state(node);
    }

    /// Records the state with which the next checks compare `node`.
    pub(super) fn record_state(&mut self, node: &Node) {
        let core = &node.raft.core;
        let member = self.members.entry(node.me).or_default();
        *member =
            MemberRecord { term: core.term, vote: core.vote, last: core.log.last(), ..*member };

        if node.raft.is_leader() {
            let configurations = &mut self.terms.entry(core.term).or_default().configurations;
            if configurations.last() != Some(core.configuration()) {
                configurations.push(core.configuration().clone());
            }
        }
    }

    /// Records the arrival of a message.
    pub(super) fn record_delivery(&mut self, message: &Message) {
        let term = self.terms.entry(message.term).or_default();
        match message.body {
            Body::Appended { matched } => {
                let responses = term.responses.entry(message.from).or_default();
                responses.matched = responses.matched.max(matched);
            }
            Body::HeartbeatAck { round } => {
                let Round { number, promise } = Round::decode(round);
                let Some(&round) = term.rounds.get(&number) else { return };

                let responses = term.responses.entry(message.from).or_default();
                if number > responses.round.number {
                    responses.round = round;
                }
                if let PromiseStatus::Given { millis } = promise {
                    responses.promised_until = responses.promised_until.max(round.sent_at + millis);
                }
            }
            _ => {}
        }
    }

    /// Records the start of a read, and returns the read's position among all reads.
    pub(super) const fn begin_read(&mut self) -> u64 {
        self.reads_begun += 1;
        self.reads_begun
    }
}

/// Checks of the messages.
impl Rules {
    /// Checks and records a message that `node` sends.
    pub(super) fn check_sent(&mut self, node: &Node, message: &Message, now: u64) {
        let Message { from, to, .. } = *message;
        let term = self.terms.entry(message.term).or_default();
        match message.body {
            Body::PreVote { last } => {
                let best = term.pre_candidates.entry(from).or_default();
                *best = last.max(*best);
            }
            Body::PreVoted(Ballot::Granted) => {
                let candidate_last = term.pre_candidates[&to];
                self.check_support(node, candidate_last);
                self.check_promise(node, now);
            }
            Body::Vote { last, .. } => {
                term.candidates.insert(from, last);
                term.check_vote(node, message.term, from);
            }
            Body::Voted(Ballot::Granted) => term.check_vote(node, message.term, to),

            Body::Appended { matched } => {
                // In a later term, another leader may already have replaced the entries.
                let stored_term = node.durable.hard_state.term;
                let is_durable = stored_term == message.term && durable_end(node) >= matched;
                assert!(is_durable || stored_term > message.term, "acknowledgements are durable");
            }
            Body::Heartbeat { round, .. } => {
                let number = Round::decode(round).number;
                let round = SentRound { number, sent_at: now, reads_begun: self.reads_begun };
                term.rounds.entry(number).or_insert(round);
            }
            Body::HeartbeatAck { round } => {
                if let PromiseStatus::Given { millis } = Round::decode(round).promise {
                    let member = self.members.entry(from).or_default();
                    member.promised_until = member.promised_until.max(now + millis);
                }
            }
            Body::TimeoutNow => {
                term.is_transferred = true;
                let is_caught_up = term.responses_of(to).matched >= self.members[&from].last.index;
                assert!(is_caught_up, "the target of a transfer has the whole log (thesis §3.10)");
            }
            _ => {}
        }
    }

    /// Checks that `node` may support a candidate whose log ends with `candidate_last`.
    fn check_support(&self, node: &Node, candidate_last: EntryId) {
        // The log may have grown since the member's decision.
        let own_last = node.raft.core.last_kept().min(self.members[&node.me].last);
        assert!(candidate_last >= own_last, "a supported candidate is up to date (§5.4.1)");
    }

    fn check_promise(&self, node: &Node, now: u64) {
        let MemberRecord { promised_until, waits_until, .. } = self.members[&node.me];
        assert!(now >= waits_until, "a start counts as contact with a leader");
        assert!(now >= promised_until, "a voter keeps its promise (thesis §4.2.3)");
    }
}

impl TermRecord {
    /// Checks and records a vote of `node` that others will rely on (§5.2).
    fn check_vote(&mut self, node: &Node, term: Term, candidate: MemberId) {
        let stored = node.durable.hard_state;
        let is_durable =
            stored.term > term || (stored.term, stored.vote) == (term, Some(candidate));
        assert!(is_durable, "votes are durable");

        let first_candidate = *self.votes.entry(node.me).or_insert(candidate);
        assert_eq!(first_candidate, candidate, "a member votes once in a term");
    }

    fn responses_of(&self, member: MemberId) -> Responses {
        self.responses.get(&member).copied().unwrap_or_default()
    }
}

/// Checks of a member's state.
impl Rules {
    /// Checks the changes of `node` since [`record_state`](Self::record_state).
    pub(super) fn check_state(&mut self, node: &Node, now: u64) {
        self.check_new_vote(node, now);
        self.check_log(node);
        self.check_leader(node);
        self.check_commit(node);
    }

    /// Checks a vote when it is cast, because the response may wait for the disk.
    fn check_new_vote(&self, node: &Node, now: u64) {
        let core = &node.raft.core;
        let previous = self.members[&node.me];
        if previous.term == core.term && previous.vote.is_some() {
            assert_eq!(previous.vote, core.vote, "a vote lasts for its term");
        } else if let Some(candidate) = core.vote.filter(|candidate| *candidate != node.me) {
            self.check_support(node, self.terms[&core.term].candidates[&candidate]);

            let previous_term = self.terms.get(&Term(core.term.0 - 1));
            if !previous_term.is_some_and(|term| term.is_transferred) {
                self.check_promise(node, now);
            }
        }
    }

    fn check_log(&self, node: &Node) {
        let core = &node.raft.core;
        let log = &core.log;

        let previous = self.members[&node.me].last;
        let is_kept = log.last().index >= previous.index || previous.term < core.term;
        assert!(is_kept, "only a conflict truncates a log (§5.3)");

        let durable = log.durable();
        let is_stored = durable <= log.start().index || node.durable.id(durable) == log.id(durable);
        assert!(is_stored, "the disk has the entries that count as durable");

        let (_, latest) = node.raft.configuration_at(log.last().index);
        assert_eq!(node.raft.configuration(), latest, "the latest configuration is in effect (§6)");
    }

    fn check_leader(&mut self, node: &Node) {
        let core = &node.raft.core;
        let Role::Leader(leader) = &node.raft.role else { return };

        let term = self.terms.entry(core.term).or_default();
        let earlier_leader = term.leader.replace(node.me);
        assert!(earlier_leader.is_none_or(|id| id == node.me), "election safety (figure 3)");
        if earlier_leader.is_none() {
            term.check_vote(node, core.term, node.me);
            let has_voted = |term: &TermRecord, id| term.votes.get(&id) == Some(&node.me);
            assert!(self.has_quorum(node, has_voted), "a quorum has elected the leader (§5.2)");
        }

        let term = &self.terms[&core.term];
        for progress in leader.followers.values() {
            let Responses { matched, round, .. } = term.responses_of(progress.member);
            let is_justified = progress.matched <= matched && progress.round <= round.number;
            assert!(is_justified, "a leader counts only a member's own responses");
        }

        let last = core.log.last();
        let is_change =
            node.entry(last.index).is_some_and(|it| it.kind == EntryKind::Configuration);
        if is_change && last != self.members[&node.me].last {
            let committed = core.log.committed();
            let (previous_index, _) = node.raft.configuration_at(last.index.prev());
            assert!(previous_index <= committed, "one change at a time (thesis §4.1)");
            assert_eq!(core.log.term(committed), Some(core.term), "a change follows a commit");
        }
    }

    fn check_commit(&mut self, node: &Node) {
        let core = &node.raft.core;
        let committed = core.log.committed();

        // Every founder writes the same first entry, which needs no quorum.
        if committed > self.last_committed().max(Index(1)) {
            let leader = self.terms.get(&core.term).and_then(|term| term.leader);
            assert_eq!(leader, Some(node.me), "only a leader commits");
            assert_eq!(
                core.log.term(committed),
                Some(core.term),
                "a commit is of its term (§5.4.2)"
            );

            let has_stored = |term: &TermRecord, id| {
                let own_end = core.log.durable();
                committed <= if id == node.me { own_end } else { term.responses_of(id).matched }
            };
            assert!(self.has_quorum(node, has_stored), "a committed entry is durable on a quorum");
        }

        while self.last_committed() < committed {
            let id = core.log.id(self.last_committed().next());
            self.committed.push(id.expect("an entry is compacted only after its commit"));
        }

        for index in [core.log.start().index, committed].into_iter().filter(|index| index.0 > 0) {
            let expected = self.committed[usize::try_from(index.0 - 1).expect("a short log")];
            assert_eq!(core.log.id(index), Some(expected), "committed entries never change");
        }
    }
}

/// Queries.
impl Rules {
    /// Returns the highest index that any member has committed.
    pub(super) fn last_committed(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Returns the number of terms that had a leader.
    pub(super) fn leader_count(&self) -> u64 {
        self.terms.values().filter(|term| term.leader.is_some()).count() as u64
    }

    /// Whether `node` has led its term, and a quorum has acknowledged a heartbeat that is newer
    /// than the read at `read_position` (thesis §6.4).
    pub(super) fn has_confirmed(&self, node: &Node, read_position: u64) -> bool {
        let term = self.terms.get(&node.raft.core.term);
        term.is_some_and(|term| term.leader == Some(node.me))
            && self.has_quorum(node, |term, id| {
                id == node.me || term.responses_of(id).round.reads_begun >= read_position
            })
    }

    /// Whether `node` is a leader whose lease and whose voters' promises last beyond `now` (thesis
    /// §6.4.1).
    pub(super) fn has_lease(&self, node: &Node, now: u64) -> bool {
        let core = &node.raft.core;
        let is_recent = |term: &TermRecord, id| {
            let round = term.responses_of(id).round;
            id == node.me || (round.number > 0 && now < round.sent_at + core.config.lease_millis())
        };
        let has_promised =
            |term: &TermRecord, id| id == node.me || now < term.responses_of(id).promised_until;

        let Some(term) = self.terms.get(&core.term).filter(|_| node.raft.is_leader()) else {
            return false;
        };

        // A lease outlasts the configuration that has confirmed it. As in the specification, the
        // promises of the current voters keep it safe.
        let is_confirmed = |configuration| is_quorum(configuration, |id| is_recent(term, id));
        !term.is_transferred
            && term.configurations.iter().any(is_confirmed)
            && self.has_quorum(node, has_promised)
    }

    /// Whether the members that satisfy `counts` in the term of `node` are a quorum. The step that
    /// needed the quorum may also have appended a configuration, so the one before counts too.
    fn has_quorum(&self, node: &Node, counts: impl Fn(&TermRecord, MemberId) -> bool) -> bool {
        let core = &node.raft.core;
        let term = &self.terms[&core.term];
        let first = self.members[&node.me].last.index.max(core.log.start().index);

        (first.0..=core.log.last().index.0).any(|index| {
            let (_, configuration) = node.raft.configuration_at(Index(index));
            is_quorum(configuration, |id| counts(term, id))
        })
    }
}

/// Whether the members that satisfy `counts` are a majority of both halves of `configuration` (§6).
fn is_quorum(configuration: &Configuration, counts: impl Fn(MemberId) -> bool) -> bool {
    use MemberRole::{Demoted, Incoming, Outgoing, Voter};

    let is_majority = |roles: &[MemberRole]| {
        let voters = || configuration.members().filter(|(_, role)| roles.contains(role));
        2 * voters().filter(|(member, _)| counts(member.id)).count() > voters().count()
    };
    is_majority(&[Voter, Incoming]) && is_majority(&[Voter, Outgoing, Demoted])
}

/// Returns the last index that the disk of `node` has, in its log or in its snapshot.
fn durable_end(node: &Node) -> Index {
    let snapshot_end = node.durable.snapshot.as_ref().map(|snapshot| snapshot.meta.last.index);
    node.durable.last().index.max(snapshot_end.unwrap_or_default())
}
