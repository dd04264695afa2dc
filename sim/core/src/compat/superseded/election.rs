//! The superseded checkers of `checkers::election`.
//!
//! One vote per term (paper §5.2): a member votes for at most one candidate in each term, even
//! across restarts. A leader has the votes of a majority, in each half of a joint configuration
//! (§6).
//!
//! Leader Completeness (paper §5.4, figure 3; TLA+ `LeaderCompletenessInv`; Lemmas 8 and 9 of the
//! thesis): the leader of a term has every entry that was *committed* in an earlier term,
//! regardless of the term in which the entry was created.

use crate::checkers::log_model::LogModel;
use crate::checkers::replication::{Committed, is_quorum};
use crate::checkers::{Check, describe, ensure};
use holm_raft_core::{Ballot, Body, Configuration, EntryId, MemberId, Message, Term};
use std::collections::BTreeMap;

const COMPLETENESS: &str = "leader completeness";

const TRANSFER: &str = "transfer target is up to date";

/// Records each member's vote in each term.
#[derive(Clone, Debug, Default)]
pub struct OneVote {
    votes: BTreeMap<(Term, MemberId), MemberId>,
}

impl OneVote {
    const NAME: &str = "one vote per term";
    const ELECTED: &str = "a majority elects the leader";

    /// Records the vote in an outgoing message: a granted vote, or a candidate's vote for itself.
    ///
    /// # Errors
    /// Fails if the sender has already voted for another candidate in the same term.
    pub fn check_sent(&mut self, message: &Message) -> Check {
        let candidate = match message.body {
            Body::Voted(Ballot::Granted) => message.to,
            Body::Vote { .. } => message.from,
            _ => return Ok(()),
        };

        let Message { from: voter, term, .. } = *message;
        let first_vote = *self.votes.entry((term, voter)).or_insert(candidate);
        ensure((first_vote == candidate).into(), Self::NAME, || {
            let voter = voter.node;
            let first = first_vote.node;
            let second = candidate.node;
            format!("member {voter} votes for members {first} and {second} in term {term}")
        })
    }

    /// Checks that a quorum has voted for a newly elected leader.
    ///
    /// # Errors
    /// Fails if the leader lacks the votes of a quorum.
    pub fn check_elected(
        &self,
        (me, term): (MemberId, Term),
        configuration: &Configuration,
    ) -> Check {
        let has_voted = |member| member == me || self.votes.get(&(term, member)) == Some(&me);
        ensure(is_quorum(configuration, has_voted).into(), Self::ELECTED, || {
            let supporters = describe::members_where(configuration, has_voted);
            format!(
                "member {me} leads in term {term} with votes only from {supporters}",
                me = me.node
            )
        })
    }
}

/// Checks the election restriction (§5.4.1): votes and pre-votes go only to candidates whose log is
/// at least as up to date as the voter's log. A vote is checked when the voter decides, although it
/// is sent only once it is durable.
#[derive(Clone, Debug, Default)]
pub struct UpToDate {
    /// The last log entry of each candidate, by term.
    candidates: BTreeMap<(Term, MemberId), EntryId>,
}

impl UpToDate {
    const NAME: &str = "election restriction";

    /// Records the last log entry in a candidate's vote or pre-vote request.
    pub fn record_request(&mut self, message: &Message) {
        if let Body::Vote { last, .. } | Body::PreVote { last } = message.body {
            // A candidate may send several requests for one term. Keep the most up-to-date entry.
            let newest_last = self.candidates.entry((message.term, message.from)).or_default();
            *newest_last = last.max(*newest_last);
        }
    }

    /// Checks a vote or pre-vote that a member has decided to send. `log` is the voter's log.
    ///
    /// # Errors
    /// Fails if the member grants its vote to a candidate whose log is behind the member's own log.
    pub fn check_vote(&self, message: &Message, log: &LogModel) -> Check {
        if !matches!(message.body, Body::Voted(Ballot::Granted) | Body::PreVoted(Ballot::Granted)) {
            return Ok(());
        }
        let Some(last) = self.candidates.get(&(message.term, message.to)) else { return Ok(()) };

        let own_last = log.last_acknowledged();
        ensure((*last >= own_last).into(), Self::NAME, || {
            format!(
                "member {}, whose log ends with {own_last}, votes in term {} for member {}, whose \
                 log ends with {last}",
                message.from.node, message.term, message.to.node
            )
        })
    }
}

/// Checks that a newly elected leader holds all entries committed in earlier terms.
///
/// # Errors
/// Fails if the leader's log lacks a committed entry.
pub fn check_new_leader(term: Term, me: MemberId, log: &LogModel, committed: &Committed) -> Check {
    // Compare the hashes of both logs up to the last entry committed before `term`. If the leader
    // has compacted that entry, compare at the start of the leader's log.
    let index = committed.last_before(term).max(log.start.index.min(committed.last()));
    let leader_hash = log.chain_with_unwritten(index);
    let committed_hash = committed.chain(index);

    ensure((leader_hash == committed_hash).into(), COMPLETENESS, || {
        format!(
            "member {me} is leader in term {term} but lacks committed entries up to {index}",
            me = me.node
        )
    })
}

/// Checks a leader that sends `TimeoutNow` to a transfer target. `target` holds the target's id and
/// log.
///
/// # Errors
/// Fails if the target never had the leader's whole log. Entries that the target has since lost to
/// corruption count, because the leader may not know of the loss yet.
pub fn check_transfer(me: MemberId, log: &LogModel, target: (MemberId, &LogModel)) -> Check {
    let (target_id, target_log) = target;
    let last = log.last();

    ensure((target_log.last_acknowledged() >= last).into(), TRANSFER, || {
        format!(
            "member {me}, whose log ends with {last}, transfers leadership to member {}, whose \
             log ends with {}",
            target_id.node,
            target_log.last(),
            me = me.node
        )
    })
}
