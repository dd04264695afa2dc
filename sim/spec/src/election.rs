//! Elections (§5.2, §5.4.1) and leadership transfer (thesis §3.10). Holm implements them in
//! `raft-core/src/protocol/election.rs`.

use crate::{Bound, Check, Cluster, Entry, Guard, Id, Leadership, Member, Record, Role};
use crate::{Term, Time, require};
use std::collections::BTreeSet;

/// The messages of one campaign.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Candidacy {
    /// The candidate's log.
    pub log: Entry,
    /// Whether the previous leader has chosen the candidate, which overrides promises.
    pub is_transfer: bool,
    /// The members that have sent their vote. The candidate's own vote is its request.
    pub votes: BTreeSet<Id>,
}

impl Cluster {
    /// Lets `me` adopt a higher term, as a follower that has not voted (§5.1). The campaign need
    /// not be durable yet, so a candidate on a slow disk may announce its term ahead of its vote.
    pub(crate) fn enter_term(&mut self, me: Id, term: Term) -> Check {
        let member = &mut self.members[me];
        require(term > member.state.term, "terms never decrease")?;
        require(term <= self.latest_term, "only a campaign begins a term")?;

        // Rollback detection needs the member's state at the end of each term.
        member.past.push((term, member.position()));
        member.state.term = term;
        member.state.vote = None;
        member.role = Role::Follower;
        Ok(())
    }

    /// Lets `me` grant a pre-vote to the member `to`, whose log is `log`. A pre-vote has the guards
    /// of a vote, but does not bind the voter (thesis §9.6).
    pub(crate) fn pre_vote(&mut self, me: Id, to: Id, log: Entry) -> Check {
        self.may_elect(me, &Candidacy { log, ..Candidacy::default() }, Guard::VoteCoversLoss)?;

        self.covers_peer_commits(me, log)?;
        if to != me {
            self.counts_in_elections(me, to)?;
            self.members[to].pre_voters.insert(me);
        }
        Ok(())
    }

    /// Lets `me` enter the next term as a candidate that votes for itself (§5.2). A member need not
    /// be a voter to campaign, but then its own vote does not count.
    pub(crate) fn campaign(&mut self, me: Id) -> Check {
        let Member { state: Record { term, log, .. }, is_witness, .. } = self.members[me];
        let is_transfer = self.progress(term, me).is_successor;
        self.guard(Guard::WitnessNeverCampaigns, !is_witness, "a witness never campaigns")?;
        let candidacy = Candidacy { log, is_transfer, ..Candidacy::default() };
        self.may_elect(me, &candidacy, Guard::CampaignCoversLoss)?;

        // A member whose disk was rolled back could repeat its vote, and lead the same term twice.
        // So its peers must first report what they remember of it, and grant pre-votes.
        let has_reports = is_transfer || !self.members[me].awaits_new_peer();
        self.guard(Guard::ElectionAwaitsReports, has_reports, "a campaign waits for new peers")?;

        let is_checked = is_transfer
            || self.is_quorum(log, |id| id == me || self.members[me].pre_voters.contains(&id));
        self.guard(Guard::CampaignNeedsPreVotes, is_checked, "a quorum grants pre-votes first")?;

        self.latest_term = self.latest_term.max(term + 1);
        self.enter_term(me, term + 1)?;

        // After a rollback, the votes of an earlier campaign in this term may still be in flight.
        let candidacy = self.candidacies.entry((term + 1, me)).or_default();
        candidacy.log = log;
        candidacy.is_transfer = is_transfer;

        let member = &mut self.members[me];
        member.state.vote = Some(me);
        member.role = Role::Candidate(BTreeSet::new());
        member.granted.insert(term + 1, me);
        Ok(())
    }

    /// Lets `me` vote for `candidate` in its current term. The vote is only in memory so far.
    pub(crate) fn grant(&mut self, me: Id, candidate: Id) -> Check {
        let Record { term, vote, .. } = self.members[me].state;
        require(vote.is_none(), "a member votes once per term")?;
        require(self.has_voted(term, candidate, candidate), "a vote responds to a request")?;
        let candidacy = &self.candidacies[&(term, candidate)];
        self.may_elect(me, candidacy, Guard::VoteCoversLoss)?;
        self.covers_peer_commits(me, candidacy.log)?;
        self.counts_in_elections(me, candidate)?;

        if candidacy.log < self.members[me].state.log
            && !self.disabled.contains(&Guard::VoteCancelsAcknowledgements)
        {
            self.cancel_unwritten_acknowledgements(me);
        }
        self.members[me].state.vote = Some(candidate);
        self.members[me].granted.insert(term, candidate);

        // Remember the candidate's vote for itself, to detect a later rollback of its disk.
        self.raise_bound(
            me,
            candidate,
            Bound { vote: Some((term, candidate)), ..Bound::default() },
        );
        Ok(())
    }

    /// Returns the log of `me` without the uncommitted entries that no write has included, as on a
    /// full disk. A vote may ignore those, as it would after a restart.
    fn kept_log(&self, me: Id) -> Entry {
        let member = &self.members[me];
        let written = self.common(member.state.log, member.written().log);
        self.prefix(member.state.log, written.index.max(member.commit))
    }

    /// Keeps `me` from ever acknowledging such entries to the leaders that have sent them.
    fn cancel_unwritten_acknowledgements(&mut self, me: Id) {
        let kept = self.kept_log(me).index;
        let first_unwritten = self.prefix(self.members[me].state.log, kept + 1);

        for (term, verified) in self.members[me].verified.clone() {
            if self.contains(self.leaderships[&term].log, first_unwritten) {
                self.members[me].verified.insert(term, verified.min(kept));
            }
        }
    }

    /// Checks the rules that a voter and a candidate share. `covers_loss` is the switch for the
    /// rule that entries lost to corruption still count in the comparison of logs.
    fn may_elect(&self, me: Id, candidacy: &Candidacy, covers_loss: Guard) -> Check {
        let member = &self.members[me];
        let log = candidacy.log;
        self.is_running(me)?;

        require(log >= self.kept_log(me), "a candidate's log is as up to date as the voter's")?;
        require(member.last_acknowledged().index > 0, "a member with an empty disk never votes")?;
        self.guard(
            covers_loss,
            !member.is_repairing || log >= member.lost,
            "lost entries count in votes",
        )?;

        let is_free = candidacy.is_transfer || self.now >= member.promised_until;
        self.guard(Guard::PromiseIsKept, is_free, "a member keeps its promise not to vote")
    }

    /// Lets `me` send its vote of `term`. A candidate's vote for itself is its vote request.
    pub(crate) fn send_vote(&mut self, me: Id, term: Term, candidate: Id) -> Check {
        let Member { disk, granted, .. } = &self.members[me];
        require(granted.get(&term) == Some(&candidate), "a member votes once per term")?;

        // A durable later term also prevents a second vote in `term`.
        let is_durable = disk.term > term || (disk.term, disk.vote) == (term, Some(candidate));
        require(is_durable, "a vote is durable before it is sent")?;

        self.candidacies.entry((term, candidate)).or_default().votes.insert(me);
        Ok(())
    }

    /// Lets the candidate `me` count the vote of `voter`.
    pub(crate) fn count_vote(&mut self, me: Id, voter: Id) -> Check {
        let term = self.members[me].state.term;
        require(self.has_voted(term, voter, me), "only sent votes count")?;
        self.counts_in_elections(me, voter)?;

        let Role::Candidate(votes) = &mut self.members[me].role else { return Err(CANDIDATE) };
        votes.insert(voter);

        // Remember the vote, to detect a later rollback of the voter's disk.
        self.raise_bound(me, voter, Bound { vote: Some((term, me)), ..Bound::default() });
        Ok(())
    }

    /// Makes the candidate `me` the leader of its term. A new leader appends a no-op (§8).
    pub(crate) fn lead(&mut self, me: Id) -> Check {
        let Member { state: Record { term, log: inherited, .. }, commit, .. } = self.members[me];
        let Role::Candidate(votes) = &self.members[me].role else { return Err(CANDIDATE) };
        let counts = |id| votes.contains(&id) || (id == me && self.has_voted(term, me, me));
        require(self.is_quorum(inherited, counts), "a quorum elects the leader")?;
        self.is_running(me)?;
        self.covers_peer_commits(me, inherited)?;

        let log = Entry { term, index: inherited.index + 1 };
        let configurations = self.configuration(inherited).cloned().into_iter().collect();
        let new = Leadership { leader: Some(me), witness_end: log.index, ..Leadership::default() };
        let leadership = Leadership { inherited, log, commit, configurations, ..new };
        self.has_second_leader |= self.leaderships.insert(term, leadership).is_some();

        let member = &mut self.members[me];
        member.role = Role::Leader;
        member.state.log = log;
        member.is_repairing = false;
        Ok(())
    }

    pub(crate) fn step_down(&mut self, me: Id) -> Check {
        self.members[me].role = Role::Follower;
        Ok(())
    }

    /// Lets the leader `me` tell the member `to` to campaign at once (thesis §3.10).
    pub(crate) fn transfer(&mut self, me: Id, to: Id) -> Check {
        let log = self.leading(me)?.log;
        let is_data_voter = self.is_voter(log, to) && !self.members[to].is_witness;
        require(is_data_voter && to != me, "a transfer's target is another data voter")?;
        require(self.matched(me, to) >= log.index, "a transfer's target has the whole log")?;

        self.progress_mut(log.term, to).is_successor = true;
        Ok(())
    }

    /// Lets the leader `me`, which delays writes by `delay`, decide to yield to a quorum of `voter`
    /// that would need `alternative`. `Transfer` and `StepDown` have the effects, and are always
    /// safe.
    pub(crate) fn hand_over(&mut self, me: Id, voter: Id, delay: Time, alternative: Time) -> Check {
        let log = self.leading(me)?.log;
        require(self.is_voter(log, voter) && voter != me, "a leader yields to another voter")?;
        require(self.is_quorum(log, |id| id != me), "a leader that every quorum needs stays")?;
        require(delay > alternative.saturating_mul(2), "the other quorum is twice as fast")
    }

    /// Whether `voter` has sent its vote of `term` to `candidate`.
    #[must_use]
    pub fn has_voted(&self, term: Term, voter: Id, candidate: Id) -> bool {
        let candidacy = self.candidacies.get(&(term, candidate));
        candidacy.is_some_and(|candidacy| candidacy.votes.contains(&voter))
    }
}

const CANDIDATE: &str = "only a candidate is elected";
