//! The messages between members (paper, figure 2): [`Message`], its [`Body`], and the validation
//! that runs before any handler. Vote and replication requests are accepted from any sender and
//! judged by term and log. Responses and forwarded requests are accepted only from current members.

use crate::extensions::promise::Round;
use crate::interface::output::DropReason;
use crate::mutation::bug;
use crate::protocol::raft::Core;
use crate::protocol::snapshot::{Chunk, SnapshotId};
use crate::vocabulary::configuration::Configuration;
use crate::vocabulary::types::{
    Boot, Entry, EntryId, EntryKind, Index, MemberId, RequestNumber, Term,
};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;

/// A message between two members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender.
    pub from: MemberId,
    /// The receiver.
    pub to: MemberId,
    /// The sender's term. In a pre-vote request and in a granted pre-vote, the term of the
    /// prospective election.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// A pre-vote request (thesis §9.6): would the receiver vote for the sender? The request
    /// changes no state on the receiver.
    PreVote {
        /// The last entry of the sender's log.
        last: EntryId,
    },
    /// The response to a pre-vote request.
    PreVoted(Ballot),
    /// `RequestVote` (paper §5.2).
    Vote {
        /// The last entry of the candidate's log.
        last: EntryId,
        /// The reason for the election.
        cause: Cause,
    },
    /// The response to `RequestVote`.
    Voted(Ballot),
    /// `AppendEntries` (paper §5.3).
    Append {
        /// The entry that precedes `entries`, for the consistency check.
        prev: EntryId,
        /// Consecutive entries that start right after `prev`. May be empty.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// A successful response to `AppendEntries` or `InstallSnapshot`.
    Appended {
        /// The highest index up to which the follower's log is durable and matches the leader's
        /// log.
        matched: Index,
    },
    /// A failed response to `AppendEntries`: the follower's log does not contain `prev`.
    Rejected {
        /// The index of `prev` in the rejected append.
        prev: Index,
        /// The follower's last entry whose index and term are at most those of `prev`. The logs can
        /// match only at or before this entry (the optimization at the end of paper §5.3).
        hint: EntryId,
    },
    /// Notifies a follower of a new commit index. The message has no response: if it is lost, the
    /// next heartbeat carries the same information.
    Committed {
        /// The leader's commit index, capped at the follower's match index.
        commit: Index,
    },
    /// A heartbeat, the paper's empty `AppendEntries` (§5.2). Heartbeat responses also confirm
    /// leadership for reads (thesis §6.4).
    Heartbeat {
        /// The number of the heartbeat round within the leader's term, from 1. The upper bits may
        /// request a [promise](crate::Raft::exchange_promises): the time for which the follower
        /// will reject other candidates. [`Body::round`] omits those bits.
        round: u64,
        /// The leader's commit index, capped at the follower's match index.
        commit: Index,
    },
    /// The response to a heartbeat.
    HeartbeatAck {
        /// The round of the heartbeat. The upper bits may hold a promise.
        round: u64,
    },
    /// Completes a leadership transfer: the receiver, whose log is up to date, starts an election
    /// immediately (thesis §3.10).
    TimeoutNow,
    /// `InstallSnapshot` (paper §7): a chunk of a snapshot.
    Snapshot(Box<Chunk>),
    /// A follower's progress report during a snapshot transfer.
    Received {
        /// The snapshot that the follower is storing.
        snapshot: SnapshotId,
        /// The number of bytes stored from offset 0.
        stored: u64,
    },
    /// A proposal that a follower forwards to the leader of this term.
    Propose {
        /// The follower's boot id.
        boot: Boot,
        /// The follower's number for the request.
        number: RequestNumber,
        /// The command.
        data: Bytes,
    },
    /// The outcome of a forwarded proposal.
    Proposed {
        /// The boot id of the follower that forwarded the proposal.
        boot: Boot,
        /// The follower's number for the request.
        number: RequestNumber,
        /// The id of the appended entry. `None` means that the proposal was refused and will never
        /// be appended.
        appended: Option<EntryId>,
    },
    /// A follower's ReadIndex request, for a linearizable read (thesis §6.4).
    Read {
        /// The follower's boot id.
        boot: Boot,
        /// The follower's number for the request.
        number: RequestNumber,
    },
    /// The response to a ReadIndex request.
    ReadAt {
        /// The boot id of the follower that sent the request.
        boot: Boot,
        /// The follower's number for the request.
        number: RequestNumber,
        /// The read index: the read is linearizable once this index is applied. `None` means that
        /// the read was refused.
        index: Option<Index>,
    },
}

impl Body {
    names! {
        /// The names of all message kinds.
        pub NAMES;
        /// Returns the name of this message's kind.
        pub name;
        Self::PreVote { .. } => "pre-vote",
        Self::PreVoted(_) => "pre-voted",
        Self::Vote { .. } => "vote",
        Self::Voted(_) => "voted",
        Self::Append { .. } => "append",
        Self::Appended { .. } => "appended",
        Self::Rejected { .. } => "rejected",
        Self::Committed { .. } => "committed",
        Self::Heartbeat { .. } => "heartbeat",
        Self::HeartbeatAck { .. } => "heartbeat-ack",
        Self::TimeoutNow => "timeout-now",
        Self::Snapshot(_) => "snapshot",
        Self::Received { .. } => "received",
        Self::Propose { .. } => "propose",
        Self::Proposed { .. } => "proposed",
        Self::Read { .. } => "read",
        Self::ReadAt { .. } => "read-at",
    }
}

/// Formats the fields compactly, without the message kind, commands or snapshot data.
impl fmt::Display for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PreVote { last } => write!(f, "last={last}"),
            Self::Vote { last, cause } => write!(f, "last={last} {cause:?}"),
            Self::PreVoted(ballot) | Self::Voted(ballot) => write!(f, "{ballot:?}"),
            Self::Append { prev, entries, commit } => {
                let last = entries.last().map_or(*prev, |entry| entry.id);
                write!(f, "({prev}, {last}] commit={commit}")
            }
            Self::Appended { matched } => write!(f, "matched={matched}"),
            Self::Rejected { prev, hint } => write!(f, "prev={prev} hint={hint}"),
            Self::Committed { commit } => write!(f, "commit={commit}"),
            Self::Heartbeat { round, commit } => {
                write!(f, "round={} commit={commit}", Round::decode(*round).number)
            }
            Self::HeartbeatAck { round } => write!(f, "round={}", Round::decode(*round).number),
            Self::TimeoutNow => Ok(()),
            Self::Snapshot(chunk) => {
                let (last, offset, end) = (chunk.meta.last, chunk.offset, chunk.end());
                write!(f, "{last} {offset}..{end} of {}", chunk.length)
            }
            Self::Received { snapshot, stored } => write!(f, "{} {stored}", snapshot.last),
            Self::Propose { number, .. } | Self::Read { number, .. } => {
                write!(f, "number={number}")
            }
            Self::Proposed { number, appended: Some(id), .. } => {
                write!(f, "number={number} appended={id}")
            }
            Self::ReadAt { number, index: Some(index), .. } => {
                write!(f, "number={number} index={index}")
            }
            Self::Proposed { number, .. } | Self::ReadAt { number, .. } => {
                write!(f, "number={number} refused")
            }
        }
    }
}

/// The reason for an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// The candidate's election timer expired. Members in contact with a leader ignore the request
    /// (thesis §4.2.3).
    Timeout,
    /// The leader is transferring leadership to the candidate, so leader stickiness does not apply.
    Transfer,
}

/// The result of a vote or pre-vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ballot {
    /// The vote is granted.
    Granted,
    /// The vote is refused.
    Refused,
}

/// An upper bound that no real term or index approaches. Larger numbers are corrupt or malicious,
/// and rejecting them rules out arithmetic overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

impl Core {
    /// Validates an incoming message. The message must be addressed to this member and well formed.
    /// A response or forwarded request must also come from a current member. A witness may only
    /// respond.
    pub(crate) fn validate(&self, message: &Message) -> Result<(), DropReason> {
        if message.to != self.config.me || message.from.node == self.config.me.node {
            return Err(DropReason::Misdirected);
        }
        let (configuration, from) = (self.configuration(), message.from);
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

impl Body {
    /// Returns the refusal of this message, if it is a request.
    const fn stale_response(&self) -> Option<Self> {
        Some(match *self {
            Self::PreVote { .. } => Self::PreVoted(Ballot::Refused),
            Self::Vote { .. } => Self::Voted(Ballot::Refused),
            // Respond with round 0, which confirms no heartbeat. The sender may since have become
            // the leader of the current term, where the stale round number would confirm a
            // different heartbeat.
            Self::Heartbeat { .. }
            | Self::Append { .. }
            | Self::Committed { .. }
            | Self::Snapshot(_) => Self::HeartbeatAck { round: 0 },
            Self::Propose { boot, number, .. } => Self::Proposed { boot, number, appended: None },
            Self::Read { boot, number } => Self::ReadAt { boot, number, index: None },
            _ => return None,
        })
    }

    /// Whether this is a refused pre-vote, which counts regardless of its term.
    pub(crate) const fn is_refused_pre_vote(&self) -> bool {
        matches!(self, Self::PreVoted(Ballot::Refused))
    }

    pub(crate) const fn is_for_election(&self) -> bool {
        matches!(
            self,
            Self::PreVote { .. } | Self::PreVoted(_) | Self::Vote { .. } | Self::Voted(_)
        )
    }

    /// Whether this message comes from a leader, and refers to that leader's log.
    pub(crate) const fn is_from_leader(&self) -> bool {
        matches!(
            self,
            Self::Append { .. }
                | Self::Committed { .. }
                | Self::Heartbeat { .. }
                | Self::Snapshot(_)
                | Self::ReadAt { index: Some(_), .. }
        )
    }

    /// Whether this kind of message is accepted only from a current member.
    pub(crate) const fn requires_membership(&self) -> bool {
        match self {
            Self::PreVoted(_)
            | Self::Voted(_)
            | Self::Appended { .. }
            | Self::Rejected { .. }
            | Self::HeartbeatAck { .. }
            | Self::Received { .. }
            | Self::Proposed { .. }
            | Self::ReadAt { .. } => true,
            // Only members forward requests.
            Self::Propose { .. } | Self::Read { .. } => true,
            Self::PreVote { .. }
            | Self::Vote { .. }
            | Self::Append { .. }
            | Self::Committed { .. }
            | Self::Heartbeat { .. }
            | Self::TimeoutNow
            | Self::Snapshot(_) => false,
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
    let mut last_time = None;
    entries.iter().all(|entry| {
        let is_valid_successor = entry.id.index == last.index.next()
            && entry.id.index.0 <= NUMBER_MAX
            && entry.id.term >= last.term
            && entry.id.term > Term(0)
            && entry.id.term <= term
            && entry.time.0 <= NUMBER_MAX
            && last_time.is_none_or(|previous_time| entry.time >= previous_time);
        last = entry.id;
        last_time = Some(entry.time);
        is_valid_successor && has_valid_payload(entry)
    })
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
