//! Leader election: pre-votes, votes and how they are counted (paper §5.2, §5.4.1; thesis §4.2.3,
//! §9.6), and the randomized time-outs behind them. A leader transfers its role (thesis §3.10) on
//! request, or because its disk hangs or is full.

use crate::interface::Outbound;
use crate::message::{Ballot, Body, Cause, Message};
use crate::mutation::bug;
use crate::quorum::{self, Tally};
use crate::raft::{Core, Raft, Role};
use crate::types::{EntryId, MemberId, NodeId, Term, WriteNumber};
use crate::writes::HAND_OVER_TICKS;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// A learner stands in for the voters once it has heard no leader for this many election time-outs.
/// Voters need one or two, so they come first.
const STAND_IN_TIMEOUTS: u32 = 4;

/// Asks whether it could win, before it disturbs anybody with a new term (thesis §9.6).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PreCandidate {
    pub(crate) votes: BTreeMap<NodeId, bool>,
}

/// Asks for votes. Its own vote counts once the write `own_vote` is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    pub(crate) own_vote: WriteNumber,
    pub(crate) votes: BTreeMap<NodeId, bool>,
}

/// Whether a member may ask for votes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Candidacy {
    /// Not now.
    None,
    /// It votes, or did before a change that may not be committed.
    Voter,
    /// It is a learner, and nobody has led for long.
    StandIn,
}

impl Raft {
    /// An election time-out passed without a leader.
    pub(crate) fn time_out(&mut self) {
        match if self.keeps_earlier_promise() { Candidacy::None } else { self.core.candidacy() } {
            Candidacy::None => {
                // It can only forget that leader, so that callers learn of it.
                if self.leader().is_some() {
                    self.follow(self.core.term, None);
                }
            }
            // Nobody has been asked yet. A disk that hangs must not drive up the term.
            _ if self.waits_for_its_own_vote() => {}
            Candidacy::Voter if !self.core.config.pre_vote.is_on() => {
                self.campaign(Cause::Timeout);
            }
            // A stand-in always asks first: it must not disturb the voters.
            Candidacy::Voter | Candidacy::StandIn => self.pre_campaign(),
        }
    }

    fn waits_for_its_own_vote(&self) -> bool {
        let Role::Candidate(candidate) = &self.role else { return false };
        self.core.writes.waits_for(candidate.own_vote)
    }

    /// The leader hands over to this member, which campaigns without a pre-vote (thesis §3.10).
    pub(crate) fn on_timeout_now(&mut self, from: MemberId) {
        if self.core.candidacy() == Candidacy::Voter && self.leader() == Some(from) {
            self.campaign(Cause::Transfer);
        } else {
            self.core.dropped.outdated += 1;
        }
    }

    /// Asks whether an election could be won. Changes no term, so it disturbs nobody.
    fn pre_campaign(&mut self) {
        let me = self.core.config.me;
        let votes = BTreeMap::from([(me.node, true)]);
        self.become_role(Role::PreCandidate(PreCandidate { votes }));
        let (term, last) = (self.core.term.next(), self.core.log.last());
        for to in self.core.other_voters() {
            let message = Message { from: me, to, term, body: Body::PreVote { last } };
            self.core.out.send.push(Outbound::Message(message));
        }
        self.count_pre_votes();
    }

    fn campaign(&mut self, cause: Cause) {
        let me = self.core.config.me;
        self.core.elections += 1;
        self.core.advance_term(self.core.term.next());
        self.core.vote = Some(me);
        self.core.writes.hard_state(self.core.hard_state());
        let own_vote = self.core.writes.upcoming();
        self.become_role(Role::Candidate(Candidate { own_vote, votes: BTreeMap::new() }));
        let last = self.core.log.last();
        for to in self.core.other_voters() {
            self.core.answer_durably(to, Body::Vote { last, cause });
        }
    }

    pub(crate) fn on_pre_vote(&mut self, from: MemberId, term: Term, last: EntryId) {
        let own = self.core.last_acknowledged();
        let mut up_to_date = is_up_to_date(last, own);
        bug!(PreVoteByLength => up_to_date = last.index >= own.index);
        let granted = term > self.core.term
            && !self.keeps_its_leader()
            && self.core.knows_its_vote()
            && up_to_date;
        let (term, ballot) =
            if granted { (term, Ballot::Granted) } else { (self.core.term, Ballot::Refused) };
        let body = Body::PreVoted(ballot);
        let message = Message { from: self.core.config.me, to: from, term, body };
        self.core.out.send.push(Outbound::Message(message));
    }

    /// `RequestVote` in the current term (§5.2).
    pub(crate) fn on_vote(&mut self, from: MemberId, last: EntryId, cause: Cause) {
        // Another message may have brought this term a few ticks after the last heartbeat of the
        // previous leader, whose lease still relies on this member.
        let promised = self.has_promised(cause);
        let mut free = match self.core.vote {
            None => self.leader().is_none() && !promised,
            Some(vote) => vote == from,
        };
        bug!(DoubleVote => free |= self.core.vote.is_some());
        let core = &mut self.core;
        let mut formed = core.knows_its_vote();
        bug!(WipedDiskVotesAgain => formed = true);
        if !(free && formed && is_up_to_date(last, core.last_acknowledged())) {
            core.answer(from, Body::Voted(Ballot::Refused));
            return;
        }
        if core.vote.is_none() {
            core.vote = Some(from);
            let mut hard_state = core.hard_state();
            bug!(VoteNotWritten => hard_state.vote = None);
            core.writes.hard_state(hard_state);
        }
        core.elapsed = 0;
        bug!(VoteSentBeforeItIsDurable => core.answer(from, Body::Voted(Ballot::Granted)));
        core.answer_durably(from, Body::Voted(Ballot::Granted));
        // A member about to campaign lets this candidate try first.
        if matches!(self.role, Role::PreCandidate(_)) {
            self.follow(self.core.term, None);
        }
    }

    pub(crate) fn on_pre_voted(&mut self, from: MemberId, term: Term, ballot: Ballot) {
        let granted = ballot == Ballot::Granted;
        bug!(PreVoteCountsAsVote => self.count_vote(from.node, granted));
        // A grant holds for the term that was asked about, not for one of an earlier campaign.
        match &mut self.role {
            Role::PreCandidate(candidate) if !granted || term == self.core.term.next() => {
                candidate.votes.insert(from.node, granted);
                self.count_pre_votes();
            }
            _ => self.core.dropped.outdated += 1,
        }
    }

    fn count_pre_votes(&mut self) {
        let Role::PreCandidate(candidate) = &self.role else { return };
        match quorum::tally(self.core.configuration(), &candidate.votes) {
            // A member that can't write must not lead.
            Tally::Won if self.core.writes.is_full() => self.follow(self.core.term, None),
            Tally::Won => self.campaign(Cause::Timeout),
            Tally::Lost => self.follow(self.core.term, None),
            Tally::Open => {}
        }
    }

    pub(crate) fn on_voted(&mut self, from: MemberId, ballot: Ballot) {
        self.count_vote(from.node, ballot == Ballot::Granted);
    }

    /// A candidate's own vote counts like any other: once it is durable.
    pub(crate) fn count_own_vote(&mut self, persisted: WriteNumber) {
        if let Role::Candidate(candidate) = &self.role
            && candidate.own_vote <= persisted
        {
            self.count_vote(self.core.config.me.node, true);
        }
    }

    fn count_vote(&mut self, from: NodeId, granted: bool) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        candidate.votes.insert(from, granted);
        match quorum::tally(self.core.configuration(), &candidate.votes) {
            Tally::Won => self.lead(),
            Tally::Lost => self.follow(self.core.term, None),
            Tally::Open => {}
        }
    }

    /// Whether this member has promised its leader not to vote yet. A candidate that the leader
    /// itself sends is free of that.
    pub(crate) fn has_promised(&self, cause: Cause) -> bool {
        bug!(PromiseForgottenWithTheTerm => return false);
        cause == Cause::Timeout && self.keeps_its_leader()
    }

    /// Whether this member heard a leader within an election time-out, and so takes no part in
    /// replacing it (§6; thesis §4.2.3). True after a start as well: it may have promised before.
    fn keeps_its_leader(&self) -> bool {
        let config = &self.core.config;
        let heard = self.core.since_leader < config.election_ticks;
        let keeps = config.check_quorum.is_on() && (heard || matches!(self.role, Role::Leader(_)));
        keeps || self.keeps_earlier_promise()
    }
}

/// Whether a candidate whose log ends in `last` holds all that a voter whose log ends in `own` may
/// have seen committed (§5.4.1).
fn is_up_to_date(last: EntryId, own: EntryId) -> bool {
    bug!(IdsComparedTheWrongWayRound => return (last.index, last.term) >= (own.index, own.term));
    bug!(NoUpToDateCheck => return true);
    last >= own
}

impl Core {
    /// Whether this member may ask for votes. Not while its disk is full, or its log lacks entries
    /// that it may have acknowledged.
    ///
    /// A voter may. So may a member that a change removed or demoted, until that change is known to
    /// be committed: it may be the only one who can win, though its own vote does not count (thesis
    /// §4.2.2, figure 4.6). A member that just started knows of no commit, so every configuration
    /// in its log counts.
    ///
    /// After long without a leader a learner may, too. A member whose log can block an election
    /// must be allowed to stand in one: voters may need the vote of this member, which another log
    /// calls a voter, while its own newer log makes it refuse all of them. This is safe: every
    /// candidate needs a majority of its configuration, and a learner's own vote does not count.
    /// Removed members receive nothing, so they never hold entries that others lack.
    fn candidacy(&self) -> Candidacy {
        let (me, current) = (self.config.me, self.configuration());
        if self.writes.is_full() || self.log.last() < self.last_acknowledged() {
            return Candidacy::None;
        }
        let mut possible = self.membership.possible(self.log.committed());
        if possible.any(|configuration| configuration.is_voter(me)) || current.is_voter(me) {
            return Candidacy::Voter;
        }
        // Without check-quorum the voters would let it replace a leader that they still hear.
        let long = self.config.election_ticks.saturating_mul(STAND_IN_TIMEOUTS);
        let waited = self.config.check_quorum.is_on() && self.since_leader >= long;
        if current.contains(me) && waited { Candidacy::StandIn } else { Candidacy::None }
    }

    /// Without a configuration the disk is empty, and an empty disk may have forgotten a vote. A
    /// log under repair has kept its vote, even if it has lost every entry.
    fn knows_its_vote(&self) -> bool {
        !self.configuration().is_empty() || self.repair.is_some()
    }

    fn other_voters(&self) -> Vec<MemberId> {
        let voters = self.configuration().voters().map(|member| member.id);
        voters.filter(|id| id.node != self.config.me.node).collect()
    }
}

/// The core's only randomness, for election time-outs. Its seed is in the `Config`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) const fn next_u64(&mut self) -> u64 {
        split_mix(&mut self.0)
    }

    /// A number from `low`, which is at least 1, up to but not including twice `low`.
    pub(crate) fn up_to_twice(&mut self, low: u32) -> u32 {
        let drawn = self.next_u64() % u64::from(low);
        low + u32::try_from(drawn).expect("less than a u32")
    }
}

/// The next number of SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number
/// generators", OOPSLA 2014). Holm's crates draw their seeded numbers from it. Not for secrets.
pub const fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// A transfer that takes longer than this many election time-outs is given up.
const TRANSFER_TIMEOUTS: u32 = 2;

/// A transfer under way. The leader refuses proposals meanwhile, so that its target can catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer {
    to: MemberId,
    /// Ticks since it began.
    ticks: u32,
    /// Whether the target was told to campaign.
    sent: bool,
}

impl Raft {
    /// Begins a transfer. It ends the lease for the rest of the term: the next leader may take over
    /// at any time, whatever the voters promised.
    pub(crate) fn transfer(&mut self, to: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        let voter = self.core.configuration().new_voters().any(|node| node == to);
        let Some(progress) = leader.followers.get(&to).filter(|_| voter) else { return };
        let to = progress.member;
        if leader.transfer.is_none_or(|transfer| transfer.to != to) {
            leader.transfer = Some(Transfer { to, ticks: 0, sent: false });
            self.core.lease.end();
        }
        self.send_timeout_now();
    }

    /// Tells the target to campaign, once it holds the whole log.
    pub(crate) fn send_timeout_now(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let last = self.core.log.last().index;
        let target = leader.followers.get(&transfer.to.node);
        let mut complete = target.is_some_and(|progress| progress.matched == last);
        bug!(HandedOverTooEarly => complete = true);
        if complete && !transfer.sent {
            transfer.sent = true;
            self.core.answer(transfer.to, Body::TimeoutNow);
        }
    }

    /// The best successor: a voter that answers, and among those the one with the longest log.
    fn next_leader(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else { return None };
        let voters: Vec<NodeId> = self.core.configuration().new_voters().collect();
        let others = leader.followers.iter().rev().filter(|(node, _)| voters.contains(node));
        let best = others.max_by_key(|(_, progress)| (progress.active, progress.matched));
        best.map(|(node, _)| *node)
    }

    /// Steps down because this leader no longer votes. A successor that holds the whole log may
    /// campaign at once.
    pub(crate) fn resign(&mut self) {
        let last = self.core.log.last().index;
        if let Some(node) = self.next_leader()
            && let Role::Leader(leader) = &self.role
            && let Some(progress) = leader.followers.get(&node)
            && progress.matched == last
        {
            self.core.answer(progress.member, Body::TimeoutNow);
        }
        self.follow(self.core.term, None);
    }

    /// Gives up a transfer that takes too long, and accepts proposals again.
    pub(crate) fn tick_transfer(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(transfer) = &mut leader.transfer {
            transfer.ticks += 1;
            let patience = self.core.config.election_ticks.saturating_mul(TRANSFER_TIMEOUTS);
            if transfer.ticks >= patience {
                leader.transfer = None;
            }
        }
    }

    /// Transfers leadership away from a disk that hangs or is full: its heartbeats alone would keep
    /// the cluster from electing a leader that can write. Steps down if no transfer succeeds, and
    /// returns whether it did.
    pub(crate) fn hands_over_from_a_bad_disk(&mut self) -> bool {
        let patience = u64::from(self.core.config.election_ticks);
        let bound = u64::from(self.core.config.stalled_write_ticks);
        let stalled = self.core.writes.oldest().checked_sub(bound);
        let full = self.core.writes.full_for().and_then(|ticks| ticks.checked_sub(HAND_OVER_TICKS));
        if stalled.is_none() && full.is_none() {
            return false;
        }
        let next = self.next_leader();
        let failed = |overdue: Option<u64>| overdue.is_some_and(|ticks| ticks >= patience);
        // If the disk is full and nobody else can lead, stepping down does not help.
        if failed(stalled) || failed(full) && next.is_some() {
            self.follow(self.core.term, None);
            return true;
        }
        if (stalled == Some(0) || full == Some(0))
            && let Some(node) = next
        {
            self.transfer(node);
        }
        false
    }
}
