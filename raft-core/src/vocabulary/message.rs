//! The messages between members (paper, figure 2): [`Message`] and its [`Body`].

use crate::mutation::bug;
use crate::vocabulary::{
    Boot, Chunk, Entry, EntryId, Index, MemberId, RequestNumber, SnapshotId, Term,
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
        /// request a [promise](crate::Raft::promise_millis): the time for which the follower
        /// will reject other candidates. [`Body::round`] omits those bits.
        round: u64,
        /// The leader's commit index, capped at the follower's match index.
        commit: Index,
    },
    /// The response to a heartbeat.
    HeartbeatAck {
        /// The round of the heartbeat. The upper bits may hold a promise. 0 confirms no heartbeat,
        /// and wakes a [quiet](crate::Input::SetIdleHeartbeat) receiver.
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
                let mark = if self.is_quiet_heartbeat() { " quiet" } else { "" };
                write!(f, "round={} commit={commit}{mark}", Round::decode(*round).number)
            }
            Self::HeartbeatAck { round } => write!(f, "round={}", Round::decode(*round).number),
            Self::TimeoutNow => Ok(()),

            Self::Snapshot(chunk) => {
                let last = chunk.meta.last;
                let offset = chunk.offset;
                let end = chunk.end();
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

const ROUND_BITS: u32 = 48;
/// The longest promise that fits into a heartbeat response, in milliseconds.
pub(crate) const PROMISE_MILLIS_MAX: u64 = (1 << 14) - 1;

/// A heartbeat round, in a heartbeat or in its response. Their field `round` has the number in bits
/// 0 to 47, and the promise in bits 48 to 61.
#[derive(Clone, Copy)]
pub(crate) struct Round {
    /// The number of the round within the leader's term.
    pub(crate) number: u64,
    pub(crate) promise: PromiseStatus,
}

impl Round {
    pub(crate) const fn decode(field: u64) -> Self {
        let promise = match field >> ROUND_BITS {
            0 => PromiseStatus::NotRequested,
            1 => PromiseStatus::Requested,
            2 => PromiseStatus::RequestedQuietly,
            millis => PromiseStatus::Given { millis },
        };
        Self { number: field & ((1 << ROUND_BITS) - 1), promise }
    }

    /// A promise of less than 3 ms is decoded as no promise.
    pub(crate) const fn encode(self) -> u64 {
        let promise = match self.promise {
            PromiseStatus::NotRequested => 0,
            PromiseStatus::Requested => 1,
            PromiseStatus::RequestedQuietly => 2,
            PromiseStatus::Given { millis } => millis,
        };
        promise << ROUND_BITS | self.number
    }
}

/// What a heartbeat or its response says about the follower's promise.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PromiseStatus {
    NotRequested,
    /// The leader requests a promise. In a response, this means that none is given.
    Requested,
    /// The same from an idle leader, whose next heartbeat may take an idle interval.
    RequestedQuietly,
    Given {
        millis: u64,
    },
}

/// A follower's report that it has lost entries, and that its acknowledgements beyond `verified`
/// no longer hold. It is sent as the rejection of an index that no log reaches.
#[derive(Clone, Copy)]
pub(crate) struct Withdrawal {
    pub(crate) verified: Index,
}

impl Withdrawal {
    pub(crate) fn decode(prev: Index, hint: EntryId) -> Option<Self> {
        (prev == Index(NUMBER_MAX)).then_some(Self { verified: hint.index })
    }

    pub(crate) const fn encode(self) -> Body {
        Body::Rejected { prev: Index(NUMBER_MAX), hint: EntryId::new(Term(0), self.verified) }
    }
}

/// An upper bound that no real term or index approaches. Larger numbers are corrupt or malicious,
/// and rejecting them rules out arithmetic overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

impl Body {
    /// The round number of a heartbeat or its response, without the bits of the
    /// [promise](crate::Raft::promise_millis).
    #[must_use]
    pub const fn round(&self) -> Option<u64> {
        match self {
            Self::Heartbeat { round, .. } | Self::HeartbeatAck { round } => {
                Some(Round::decode(*round).number)
            }
            _ => None,
        }
    }

    /// Whether this is a heartbeat after which the next one may take an
    /// [idle interval](crate::Input::SetIdleHeartbeat).
    #[must_use]
    pub const fn is_quiet_heartbeat(&self) -> bool {
        let Self::Heartbeat { round, .. } = self else { return false };
        matches!(Round::decode(*round).promise, PromiseStatus::RequestedQuietly)
    }

    /// Returns the refusal of this message, if it is a request.
    pub(crate) const fn stale_response(&self) -> Option<Self> {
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

    /// Whether a witness may send this kind of message: a response to a candidate or a leader.
    #[must_use]
    pub fn is_allowed_from_witness(&self) -> bool {
        bug!(WitnessMayCampaign => return true);
        matches!(
            self,
            Self::PreVoted(_)
                | Self::Voted(_)
                | Self::Appended { .. }
                | Self::Rejected { .. }
                | Self::HeartbeatAck { .. }
                | Self::Received { .. }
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
