//! Answers wait for the disk (paper figure 2, "updated on stable storage before responding"; thesis
//! §3.8; no name in TLA+, whose variables survive a restart): votes, vote requests and
//! acknowledgements leave a member only when what they say is durable.

use super::shadow::Shadow;
use super::{Check, ensure};
use holm_raft_core::{Ballot, Body, MemberId, Message, Term};

const NAME: &str = "answers wait for the disk";

/// Checks a message that leaves a member with this log.
///
/// # Errors
/// If it says something that a crash could undo.
pub fn leaves(message: &Message, log: &Shadow) -> Check {
    match message.body {
        Body::Voted(Ballot::Granted) => vote(message, message.to, log),
        Body::Vote { .. } => vote(message, message.from, log),
        // In an earlier term, the log may since have dropped what was durable then.
        Body::Appended { matched } if message.term >= log.hard_state.term => {
            let acked = &log.acked;
            let term = acked.hard_state.term >= message.term;
            let durable = acked.last.index >= matched || acked.start.index >= matched;
            ensure((term && durable).into(), NAME, || {
                let Message { from, term, .. } = message;
                format!("{from} acknowledges {matched} in term {term}, with {acked:?} durable")
            })
        }
        _ => Ok(()),
    }
}

fn vote(message: &Message, candidate: MemberId, log: &Shadow) -> Check {
    let (term, durable) = (message.term, log.acked.hard_state);
    let kept = durable.term > term || (durable.term == term && names(durable.vote, candidate));
    ensure(kept.into(), NAME, || {
        format!("{} votes for {candidate} in term {term}, with {durable:?} durable", message.from)
    })
}

fn names(vote: Option<MemberId>, candidate: MemberId) -> bool {
    vote == Some(candidate)
}

/// Votes and pre-votes only go to candidates whose log is at least as up to date as the voter's
/// (§5.4.1). Checked when the vote is decided, though it is sent only when it is durable. A
/// pre-vote says that a vote would be granted.
#[derive(Debug, Default)]
pub struct UpToDate {
    /// The last log entry of each candidate, by term.
    candidates: std::collections::BTreeMap<(Term, MemberId), holm_raft_core::EntryId>,
}

impl UpToDate {
    const NAME: &str = "votes for who is up to date";

    /// Records a candidate's request for votes.
    pub fn asks(&mut self, message: &Message) {
        if let Body::Vote { last, .. } | Body::PreVote { last } = message.body {
            let known = self.candidates.entry((message.term, message.from)).or_default();
            *known = last.max(*known);
        }
    }

    /// Checks an answer that a member with this log will send.
    ///
    /// # Errors
    /// If it grants a vote to a candidate whose log is behind its own.
    pub fn will_say(&self, message: &Message, log: &Shadow) -> Check {
        if !matches!(message.body, Body::Voted(Ballot::Granted) | Body::PreVoted(Ballot::Granted)) {
            return Ok(());
        }
        let Some(last) = self.candidates.get(&(message.term, message.to)) else { return Ok(()) };
        let own = log.last_acknowledged();
        ensure((*last >= own).into(), Self::NAME, || {
            format!("{} holds {own} and votes for {}, who holds {last}", message.from, message.to)
        })
    }
}
