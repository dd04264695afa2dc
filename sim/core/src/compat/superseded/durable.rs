//! The superseded checkers of `checkers::durable`.
//!
//! Responses wait for durability (paper figure 2, "updated on stable storage before responding";
//! thesis §3.8). A member sends a vote, a vote request or an acknowledgement only after the
//! corresponding state is durable. The invariant has no name in TLA+, where variables survive a
//! restart.

use crate::checkers::log_model::LogModel;
use crate::checkers::{Check, describe, ensure};
use holm_raft_core::{Ballot, Body, Index, MemberId, Message};

const APPLIED: &str = "applied entries are durable";

const RESPONSES: &str = "responses wait for durability";

/// Checks that an entry is locally durable when a member applies the entry.
///
/// # Errors
/// Fails if the entry is not durable, because a restart could leave the member's state ahead of its
/// log.
pub fn check_apply(me: MemberId, index: Index, log: &LogModel) -> Check {
    // `acked` is the log's durable state. A snapshot covers the entries up to `start`.
    let durable_index = log.acked.last.index.max(log.acked.start.index);
    ensure((index <= durable_index).into(), APPLIED, || {
        format!(
            "member {me} applies entry {index}, but its log is durable only up to {durable_index}",
            me = me.node
        )
    })
}

/// Checks that a crash cannot undo the state behind an outgoing message. `log` is the sender's log.
///
/// # Errors
/// Fails if the message is a vote, vote request or acknowledgement of state that is not durable.
pub fn check_outgoing(message: &Message, log: &LogModel) -> Check {
    match message.body {
        Body::Voted(Ballot::Granted) => check_vote_is_durable(message, message.to, log),
        Body::Vote { .. } => check_vote_is_durable(message, message.from, log),
        // An acknowledgement from an earlier term is exempt: the log may since have dropped entries
        // that were durable then.
        Body::Appended { matched } if message.term >= log.hard_state.term => {
            // `acked` is the log's durable state. A snapshot covers the entries up to `start`.
            let acked = &log.acked;
            let is_term_durable = acked.hard_state.term >= message.term;
            let is_index_durable = acked.last.index >= matched || acked.start.index >= matched;
            ensure((is_term_durable && is_index_durable).into(), RESPONSES, || {
                let Message { from, term, .. } = message;
                format!(
                    "member {} acknowledges index {matched} in term {term}, but its log is durable \
                     only up to {}, with {}",
                    from.node, acked.last, acked.hard_state
                )
            })
        }
        _ => Ok(()),
    }
}

/// Checks that the sender's vote for `candidate` in the message's term is durable, or that a later
/// term is durable. `log` is the sender's log, and `log.acked` its durable state.
fn check_vote_is_durable(message: &Message, candidate: MemberId, log: &LogModel) -> Check {
    let term = message.term;
    let durable = log.acked.hard_state;
    let is_durable =
        durable.term > term || (durable.term == term && is_vote_for(durable.vote, candidate));

    ensure(is_durable.into(), RESPONSES, || {
        let voter = message.from.node;
        let candidate = candidate.node;
        let vote = describe::members(durable.vote.map(|vote| vote.node));
        format!(
            "member {voter} votes for member {candidate} in term {term}, but its durable state is \
             term {} with a vote for {vote}",
            durable.term
        )
    })
}

fn is_vote_for(vote: Option<MemberId>, candidate: MemberId) -> bool {
    vote == Some(candidate)
}
