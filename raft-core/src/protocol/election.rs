//! Leader election: pre-votes, votes and vote counting (paper §5.2, §5.4.1; thesis §4.2.3, §9.6).

use crate::mutation::bug;
use crate::protocol::quorum::{self, Tally};
use crate::protocol::raft::{Core, Raft, Role};
use crate::vocabulary::{
    Ballot, Body, Cause, EntryId, MemberId, Message, NodeId, Outbound, Term, WriteNumber,
};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// A learner may campaign after this many election timeouts without contact with a leader. Voters
/// campaign after one or two timeouts, so voters get the first chance.
const LEARNER_CANDIDACY_TIMEOUTS: u32 = 4;

/// The state of a pre-candidate, which checks whether it could win an election before it increments
/// its term (thesis §9.6).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PreCandidate {
    pub(crate) votes: BTreeMap<NodeId, bool>,
}

/// The state of a candidate. The candidate's own vote counts once the write `own_vote` is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    pub(crate) own_vote: WriteNumber,
    pub(crate) votes: BTreeMap<NodeId, bool>,
}

/// A member's eligibility to campaign.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Candidacy {
    /// The member may not campaign now.
    None,
    /// The member is a voter, or was a voter before a change that may still be uncommitted.
    Voter,
    /// The member is a learner that has had no contact with a leader for a long time.
    Learner,
}

impl Raft {
    /// Handles an election timeout: starts a pre-vote or an election if this member may campaign. A
    /// restarted member may not campaign while a leader's lease may still rely on its earlier
    /// [promise](Raft::promise_millis).
    pub(crate) fn on_election_timeout(&mut self) {
        if self.core.awaits_votes_on_disks() {
            return self.repeat_vote_requests();
        }
        self.back_off_after_failed_election();

        let must_wait = self.keeps_earlier_promise() || self.is_pausing();
        let candidacy = if must_wait { Candidacy::None } else { self.core.candidacy() };
        match candidacy {
            Candidacy::None => {
                // This member cannot campaign. It forgets the leader, so that callers learn of the
                // loss.
                if self.leader().is_some() {
                    self.become_follower(self.core.term, None);
                }
            }
            // This candidate's previous vote requests are still waiting for its own vote to become
            // durable. Start no new election, so that a stalled disk does not drive up the term.
            _ if self.is_own_vote_pending() => {}
            Candidacy::Voter if !self.core.config.pre_vote.is_on() => {
                self.campaign(Cause::Timeout);
            }
            // A learner always uses pre-vote, so that it cannot disrupt the voters.
            Candidacy::Voter | Candidacy::Learner => self.pre_campaign(),
        }
    }

    /// Asks again for the overdue votes. A candidate may wait for a slow disk for many timeouts,
    /// during which a lost request would otherwise stay lost.
    fn repeat_vote_requests(&mut self) {
        let Role::Candidate(candidate) = &self.role else { return };

        // The first requests have not been sent yet.
        if self.is_own_vote_pending() {
            return;
        }

        // The cause `Timeout` overrides no promise to a leader, so it is always safe.
        let request = Body::Vote { last: self.core.log.last(), cause: Cause::Timeout };

        // A request restarts the timer of a voter that grants it, so it must not come too early.
        for to in self.core.other_voters() {
            if !candidate.votes.contains_key(&to.node) && self.core.is_vote_overdue(to.node) {
                self.core.send_after_write(to, request.clone());
            }
        }
    }

    /// Lets the election timer expire early, unless the member must wait.
    pub(crate) fn campaign_early(&mut self) {
        if self.may_campaign_early() {
            self.core.reset_timer();
            self.on_election_timeout();
        }
    }

    /// Whether an election timeout would start a campaign now. A candidate votes for itself, so a
    /// member on which a lease may rely must wait.
    pub(crate) fn may_campaign_early(&self) -> bool {
        let must_wait = self.is_bound_to_leader()
            || self.is_pausing()
            || self.is_own_vote_pending()
            || self.core.awaits_new_peer()
            || self.core.awaits_votes_on_disks();
        !must_wait && !self.is_leader() && self.core.candidacy() != Candidacy::None
    }

    /// Whether this member is a candidate whose vote for itself is not durable yet.
    fn is_own_vote_pending(&self) -> bool {
        let Role::Candidate(candidate) = &self.role else { return false };
        self.core.writes.is_pending(candidate.own_vote)
    }

    /// Handles `TimeoutNow`, the last step of a leadership transfer: campaigns without a pre-vote
    /// (thesis §3.10).
    pub(crate) fn on_timeout_now(&mut self, from: MemberId) {
        let may_campaign = self.core.candidacy() == Candidacy::Voter && !self.is_pausing();
        if may_campaign && self.leader() == Some(from) {
            self.campaign(Cause::Transfer);
            self.forestall_rivals();
        } else {
            self.core.dropped.outdated += 1;
        }
    }

    /// Tells the voters this candidate's term at once if its vote requests wait for a slow disk.
    /// They would otherwise time out, and campaign in the same term. The message is the refusal
    /// that their pre-votes would get, so every version understands it.
    fn forestall_rivals(&mut self) {
        let core = &mut self.core;
        let is_slow = core.disk_allowance_ticks(core.config.me.node) > core.config.election_ticks;
        if !is_slow || !core.peers.has_links() {
            return;
        }

        for to in core.other_voters() {
            core.send_now(to, Body::PreVoted(Ballot::Refused));
        }
    }

    /// Starts a pre-vote round. No term changes, so the round cannot disrupt a leader.
    fn pre_campaign(&mut self) {
        bug!(PreVoteSkipped => return self.campaign(Cause::Timeout));
        let me = self.core.config.me;
        let votes = BTreeMap::from([(me.node, true)]);
        self.become_role(Role::PreCandidate(PreCandidate { votes }));
        bug!(CampaignsBackOffWithoutBound => self.core.back_off_without_bound());

        let term = self.core.term.next();
        let last = self.core.log.last();
        for to in self.core.other_voters() {
            let message = Message { from: me, to, term, body: Body::PreVote { last } };
            self.core.out.send.push(Outbound::Message(message));
        }

        // A single voter needs no response.
        self.count_pre_votes();
    }

    /// Starts an election in the next term. The vote requests are sent once the new term and this
    /// member's own vote are durable.
    pub(crate) fn campaign(&mut self, cause: Cause) {
        let me = self.core.config.me;
        self.core.elections += 1;
        self.core.advance_term(self.core.term.next());
        self.core.vote = Some(me);
        self.core.writes.set_hard_state(self.core.hard_state());

        // The own vote counts only once it is durable, or a crash could allow a second vote.
        let own_vote = self.core.writes.next_number();
        self.become_role(Role::Candidate(Candidate { own_vote, votes: BTreeMap::new() }));

        let last = self.core.log.last();
        for to in self.core.other_voters() {
            self.core.send_after_write(to, Body::Vote { last, cause });
        }
    }

    /// Handles a pre-vote request for `term` from a member whose log ends with `last`. Changes no
    /// local state.
    pub(crate) fn on_pre_vote(&mut self, from: MemberId, term: Term, last: EntryId) {
        let granted = term > self.core.term && self.grants_pre_vote(from, last);

        // A grant echoes the proposed term, and a refusal carries this member's own term.
        let term = if granted { term } else { self.core.term };
        let ballot = if granted { Ballot::Granted } else { Ballot::Refused };
        let body = Body::PreVoted(ballot);
        let message = Message { from: self.core.config.me, to: from, term, body };
        self.core.out.send.push(Outbound::Message(message));

        if granted {
            self.yield_to_rival(from.node, last);
        }
    }

    /// Whether this member would vote for `candidate`, whose log ends with `last`, in a later term.
    fn grants_pre_vote(&self, candidate: MemberId, last: EntryId) -> bool {
        bug!(PriorityAffectsVote => if self.core.outranks(candidate) { return false });

        // Such a disk can't persist the vote, and each lost election would abort the others.
        if self.is_disk_stalled() || self.core.writes.refuses_everything() {
            return false;
        }

        let is_free =
            !self.is_bound_to_leader() && !self.expects_leader() && self.core.has_vote_record();
        bug!(PreVoteByLength => return is_free && last.index >= self.core.last_required().index);
        is_free && is_up_to_date(last, self.core.last_required())
    }

    /// Handles `RequestVote` in the current term (§5.2).
    pub(crate) fn on_vote(&mut self, from: MemberId, last: EntryId, cause: Cause) {
        if !(self.can_vote_for(from, cause) && self.core.accepts_candidate_log(last)) {
            return self.core.send_now(from, Body::Voted(Ballot::Refused));
        }

        self.core.grant_vote(from);

        // A pre-candidate that has granted its vote lets the other candidate try first.
        if matches!(self.role, Role::PreCandidate(_)) {
            self.become_follower(self.core.term, None);
        }
    }

    /// Whether this term's vote is still available to `candidate`. Leader stickiness applies even
    /// in a new term: another message may have advanced the term just after the previous leader's
    /// last heartbeat, and that leader's lease still relies on this member not voting.
    fn can_vote_for(&self, candidate: MemberId, cause: Cause) -> bool {
        bug!(DoubleVote => if self.core.vote.is_some() { return true });
        bug!(PriorityAffectsVote => if self.core.outranks(candidate) { return false });
        match self.core.vote {
            None => self.leader().is_none() && !self.has_promised(cause),
            Some(vote) => vote == candidate,
        }
    }

    /// Counts a pre-vote response, unless the response belongs to an earlier pre-vote round.
    pub(crate) fn on_pre_voted(&mut self, from: MemberId, term: Term, ballot: Ballot) {
        let granted = ballot == Ballot::Granted;
        bug!(PreVoteCountsAsVote => self.count_vote(from.node, granted));

        // No refusal is due outside a pre-vote, so it may come from `forestall_rivals`.
        if !granted && term == self.core.term && matches!(self.role, Role::Follower(_)) {
            self.core.disk.on_pre_vote_refused(from.node);
        }

        // A grant is valid only for the term that this round proposed.
        match &mut self.role {
            Role::PreCandidate(candidate) if !granted || term == self.core.term.next() => {
                candidate.votes.insert(from.node, granted);
                self.count_pre_votes();
            }
            _ => self.core.dropped.outdated += 1,
        }
    }

    /// Starts the election if the pre-vote is won, and becomes a follower if the pre-vote is lost.
    fn count_pre_votes(&mut self) {
        let Role::PreCandidate(candidate) = &self.role else { return };
        match quorum::tally(self.core.configuration(), &candidate.votes) {
            // A member with a full disk must not become leader.
            Tally::Won if self.core.writes.is_full() => self.become_follower(self.core.term, None),
            Tally::Won => {
                self.campaign(Cause::Timeout);

                // A voter refuses the pre-votes of its rivals, but they never ask another member.
                if !self.core.configuration().is_voter(self.core.config.me) {
                    self.forestall_rivals();
                }
            }
            Tally::Lost => self.become_follower(self.core.term, None),
            Tally::Open => {}
        }
    }

    pub(crate) fn on_voted(&mut self, from: MemberId, ballot: Ballot) {
        self.count_vote(from.node, ballot == Ballot::Granted);
    }

    /// Counts a candidate's own vote once the write that holds the vote is durable.
    pub(crate) fn count_own_vote(&mut self, persisted: WriteNumber) {
        if let Role::Candidate(candidate) = &self.role
            && candidate.own_vote <= persisted
        {
            self.count_vote(self.core.config.me.node, true);
        }
    }

    /// Records a vote response, and becomes leader or follower once the election is decided.
    fn count_vote(&mut self, from: NodeId, granted: bool) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        candidate.votes.insert(from, granted);

        match quorum::tally(self.core.configuration(), &candidate.votes) {
            // A peer has reported a committed entry since the campaign began.
            Tally::Won if self.core.lacks_entries() => self.become_follower(self.core.term, None),
            Tally::Won => {
                let votes = core::mem::take(&mut candidate.votes);
                self.become_leader(&votes);
            }
            Tally::Lost => self.become_follower(self.core.term, None),
            Tally::Open => {}
        }
    }

    /// Whether this member must ignore a vote request because it recently had contact with a leader
    /// (leader stickiness). A request caused by a leadership transfer is exempt.
    pub(crate) fn has_promised(&self, cause: Cause) -> bool {
        bug!(PromiseForgottenWithTheTerm => return false);
        cause == Cause::Timeout && self.is_bound_to_leader()
    }

    /// Leader stickiness (§6; thesis §4.2.3): whether this member has had contact with a leader
    /// within an election timeout, and so must not help to replace that leader. Also true shortly
    /// after a restart, because a lease may still rely on this member.
    fn is_bound_to_leader(&self) -> bool {
        let config = &self.core.config;
        let has_recent_contact = self.core.ticks_since_leader < config.election_ticks;
        let is_sticky = config.check_quorum.is_on() && (has_recent_contact || self.is_leader());
        is_sticky || self.keeps_earlier_promise()
    }
}

/// The election restriction (§5.4.1): whether a candidate's log, which ends with `last`, is at
/// least as up to date as the voter's log, which ends with `own`.
fn is_up_to_date(last: EntryId, own: EntryId) -> bool {
    bug!(IndexComparedBeforeTerm => return (last.index, last.term) >= (own.index, own.term));
    bug!(NoUpToDateCheck => return true);

    // Entry ids are ordered by term, and then by index.
    last >= own
}

impl Core {
    /// Returns whether this member may campaign. A member may not campaign while its disk is full
    /// or stalled, while its log lacks required entries, or after a divergence or a rollback. A
    /// witness never may.
    ///
    /// A voter may campaign. So may a removed or demoted member, until the change is known to be
    /// committed: that member may be the only one that can win, although its own vote does not
    /// count (thesis §4.2.2, figure 4.6). A restarted member may not know its commit index, so
    /// every configuration in its log counts.
    ///
    /// A learner may campaign after a long time without a leader, to resolve a deadlock. Members
    /// with an older configuration may regard the learner as a voter and need its vote, but the
    /// learner refuses that vote because its own log is newer. Learner candidacy is safe: every
    /// candidate needs a majority of its configuration, and a learner's own vote does not count.
    /// Removed members receive no entries, so their logs never cause this deadlock.
    fn candidacy(&self) -> Candidacy {
        let me = self.config.me;
        let current = self.configuration();
        if !self.may_lead() || self.has_disk_failed() || self.is_withdrawn() || self.lacks_entries()
        {
            return Candidacy::None;
        }

        let mut configurations = self.membership.possibly_committed(self.log.committed());
        if configurations.any(|configuration| configuration.is_voter(me)) || current.is_voter(me) {
            return Candidacy::Voter;
        }

        // Without check-quorum, the voters would let a learner replace a healthy leader.
        let learner_timeout =
            self.timeouts.effective_ticks().saturating_mul(LEARNER_CANDIDACY_TIMEOUTS);
        let has_timed_out =
            self.config.check_quorum.is_on() && self.ticks_since_leader >= learner_timeout;
        if current.contains(me) && has_timed_out { Candidacy::Learner } else { Candidacy::None }
    }

    fn may_lead(&self) -> bool {
        bug!(WitnessMayCampaign => return true);
        !self.is_witness()
    }

    /// Returns the last entry, apart from uncommitted ones that a full disk has refused. A restart
    /// would drop those too. If they counted, a member that can't campaign would refuse all others.
    pub(crate) fn last_kept(&self) -> EntryId {
        let kept =
            self.writes.first_held_index().map(|first| first.prev().max(self.log.committed()));
        kept.and_then(|index| self.log.id(index)).unwrap_or(self.log.last())
    }

    /// Whether the log ends before an entry that this member has lost, or a peer has committed.
    fn lacks_entries(&self) -> bool {
        self.log.last() < self.last_required()
    }

    /// Whether this member can be sure that it has not forgotten a vote. A member without a
    /// configuration cannot: its disk is empty, and may have been wiped after a vote. The exception
    /// is a member that is repairing a corrupt log, which keeps its vote even if every entry is
    /// lost.
    fn has_vote_record(&self) -> bool {
        !self.configuration().is_empty() || self.is_repairing()
    }

    /// Whether this member's stored state permits a vote for a log that ends with `last`.
    fn accepts_candidate_log(&self, last: EntryId) -> bool {
        bug!(WipedDiskVotesAgain => return is_up_to_date(last, self.last_required()));
        self.has_vote_record() && is_up_to_date(last, self.last_required())
    }

    /// Votes for `candidate`, resets the election timer, and responds once the vote is durable.
    fn grant_vote(&mut self, candidate: MemberId) {
        // The candidate may lack the entries after `last_kept`, so no earlier leader may commit
        // them.
        self.writes.cancel_held_acknowledgements();

        if self.vote.is_none() {
            self.vote = Some(candidate);
            let mut hard_state = self.hard_state();
            bug!(VoteNotWritten => hard_state.vote = None);
            self.writes.set_hard_state(hard_state);
        }

        self.elapsed_ticks = 0;
        bug!(VoteSentBeforeItIsDurable => self.send_now(candidate, Body::Voted(Ballot::Granted)));
        self.send_after_write(candidate, Body::Voted(Ballot::Granted));
    }

    pub(crate) fn other_voters(&self) -> Vec<MemberId> {
        let voters = self.configuration().voters().map(|member| member.id);
        voters.filter(|id| id.node != self.config.me.node).collect()
    }
}
