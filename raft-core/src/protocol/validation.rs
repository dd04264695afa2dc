//! The checks that run before any message handler. Vote and replication requests are accepted from
//! any sender and judged by term and log. Responses and forwarded requests are accepted only from
//! current members.

use crate::mutation::bug;
use crate::protocol::raft::Core;
use crate::vocabulary::{
    Body, Chunk, Configuration, DropReason, Entry, EntryId, EntryKind, Index, LogTime, MemberId,
    Message, NUMBER_MAX, Term,
};

impl Core {
    /// Validates an incoming message. The message must be addressed to this member and well formed.
    /// A response or forwarded request must also come from a current member. A witness may only
    /// respond.
    pub(crate) fn validate(&self, message: &Message) -> Result<(), DropReason> {
        if message.to != self.config.me || message.from.node == self.config.me.node {
            return Err(DropReason::Misdirected);
        }

        let configuration = self.configuration();
        let from = message.from;
        if !is_well_formed(message)
            || (configuration.is_witness(from) && !message.body.is_allowed_from_witness())
        {
            return Err(DropReason::Impossible);
        }

        if message.body.requires_membership() && !self.is_member(from) {
            return Err(DropReason::NonMember);
        }
        Ok(())
    }

    fn is_member(&self, id: MemberId) -> bool {
        bug!(ResponsesFromAnyIncarnation => return self.configuration().member(id.node).is_some());
        self.configuration().contains(id)
    }

    /// Responds to a message from an earlier term, so that the stale leader or candidate learns the
    /// current term.
    pub(crate) fn respond_to_stale(&mut self, message: &Message) {
        bug!(StaleAppendResetsTheTimer =>
            if let Body::Append { .. } = message.body { self.elapsed_ticks = 0 });
        match message.body.stale_response() {
            Some(body) => self.send_now(message.from, body),
            None => self.dropped.outdated += 1,
        }
    }
}

/// Whether a correct member could have sent this message, judging only by the message's own fields.
fn is_well_formed(message: &Message) -> bool {
    let term = message.term;

    // A member in term 0 has no configuration yet, and sends nothing but pre-vote refusals.
    let is_invalid_term_zero = term == Term(0) && !message.body.is_refused_pre_vote();
    if is_invalid_term_zero || term.0 > NUMBER_MAX {
        return false;
    }

    let is_valid_index = |index: Index| index.0 <= NUMBER_MAX;
    let is_of_earlier_term = |id: EntryId| is_valid_index(id.index) && id.term < term;
    let is_within_term = |id: EntryId| is_valid_index(id.index) && id.term <= term;

    match &message.body {
        // A candidate's log has no entry of the term for which the candidate campaigns.
        Body::PreVote { last } | Body::Vote { last, .. } => is_of_earlier_term(*last),
        Body::Append { prev, entries, commit } => {
            is_within_term(*prev)
                && is_valid_index(*commit)
                && are_valid_entries(*prev, entries, term)
        }
        Body::Appended { matched } => is_valid_index(*matched),
        Body::Committed { commit } => is_valid_index(*commit),
        Body::Rejected { prev, hint } => {
            is_valid_index(*prev) && is_valid_index(hint.index) && hint.index <= *prev
        }
        // Heartbeat rounds are numbered from 1.
        Body::Heartbeat { round, commit } => {
            *round > 0 && *round <= NUMBER_MAX && is_valid_index(*commit)
        }
        Body::HeartbeatAck { round } => *round <= NUMBER_MAX,
        Body::Snapshot(chunk) => is_within_term(chunk.meta.last) && is_valid_chunk(chunk),
        Body::Received { snapshot, stored } => {
            is_within_term(snapshot.last)
                && *stored <= snapshot.length
                && snapshot.length <= NUMBER_MAX
        }
        Body::Proposed { appended, .. } => appended.is_none_or(is_within_term),
        Body::ReadAt { index: read_index, .. } => read_index.is_none_or(is_valid_index),
        Body::PreVoted(_)
        | Body::Voted(_)
        | Body::TimeoutNow
        | Body::Propose { .. }
        | Body::Read { .. } => true,
    }
}

/// Whether a snapshot chunk's metadata and bounds are consistent. Only an empty snapshot has an
/// empty chunk.
fn is_valid_chunk(chunk: &Chunk) -> bool {
    let meta = &chunk.meta;
    meta.time.0 <= NUMBER_MAX
        && meta.last.index > Index(0)
        && meta.configuration_index <= meta.last.index
        && !meta.configuration.is_empty()
        && meta.configuration.is_well_formed()
        && meta.configuration.is_within_limits()
        && chunk.length <= NUMBER_MAX
        && chunk.end() <= chunk.length
        && chunk.data.is_empty() == (chunk.length == 0)
}

/// Whether `entries` can follow `prev` in the log of a leader of `term`: indexes are consecutive,
/// terms and log times never decrease, and payloads are valid.
fn are_valid_entries(prev: EntryId, entries: &[Entry], term: Term) -> bool {
    let mut last = prev;
    let mut last_time = LogTime(0);

    for entry in entries {
        let Entry { id, time, .. } = *entry;
        let is_index_valid = id.index == last.index.next() && id.index.0 <= NUMBER_MAX;
        let is_term_valid = id.term > Term(0) && (last.term..=term).contains(&id.term);
        let is_time_valid = time >= last_time && time.0 <= NUMBER_MAX;
        if !(is_index_valid && is_term_valid && is_time_valid && has_valid_payload(entry)) {
            return false;
        }

        last = id;
        last_time = time;
    }
    true
}

/// Whether an entry's payload is valid for the entry's kind.
fn has_valid_payload(entry: &Entry) -> bool {
    match entry.kind {
        EntryKind::Noop => entry.data.is_empty(),
        EntryKind::Command => true,
        EntryKind::Configuration => Configuration::decode(entry.data.clone())
            .is_ok_and(|configuration| !configuration.is_empty()),
    }
}

#[cfg(test)]
mod tests;
