//! Messages between members (paper, figure 2): [`Message`] with its [`Body`], and the checks that
//! each must pass before a handler sees it. Anybody may send a request, which is judged by term and
//! log; answers count only from current members.

use crate::configuration::Configuration;
use crate::interface::Reason;
use crate::mutation::bug;
use crate::promise;
use crate::raft::Core;
use crate::snapshot::{Chunk, SnapshotId};
use crate::types::{Boot, Entry, EntryId, EntryKind, Index, MemberId, RequestNumber, Term};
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
    /// The sender's term; in a pre-vote and a granted answer to it, the term to be campaigned in.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// Asks whether the receiver would vote for the sender (thesis §9.6). Changes nothing there.
    PreVote {
        /// The end of the sender's log.
        last: EntryId,
    },
    /// The answer to a pre-vote.
    PreVoted(Ballot),
    /// `RequestVote` (paper §5.2).
    Vote {
        /// The end of the candidate's log.
        last: EntryId,
        /// Why it campaigns.
        cause: Cause,
    },
    /// The answer to a vote request.
    Voted(Ballot),
    /// `AppendEntries` (paper §5.3).
    Append {
        /// The entry that the receiver must hold for these to follow.
        prev: EntryId,
        /// The entries, in order, the first right after `prev`. May be none.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The receiver's log is durable and equal to the leader's up to this index.
    Appended {
        /// The highest index known to match and durable at the sender.
        matched: Index,
    },
    /// The receiver does not hold `prev`.
    Rejected {
        /// The index of the `prev` that was refused.
        prev: Index,
        /// A position at or before which the logs may agree: the end of the receiver's entries
        /// whose terms are not above `prev`'s (paper §5.3, the optimisation at its end).
        hint: EntryId,
    },
    /// The leader has committed more of what the receiver holds. Not answered: if it is lost, the
    /// next message says the same.
    Committed {
        /// The leader's commit index, clipped to what it knows the receiver holds.
        commit: Index,
    },
    /// An empty `AppendEntries` (paper §5.2). Its answers also confirm reads (thesis §6.4).
    Heartbeat {
        /// Numbers the leader's rounds within its term, from 1. The upper bits may request a
        /// [promise](crate::Raft::exchange_promises); [`Body::round`] omits them.
        round: u64,
        /// The leader's commit index, clipped to what it knows the receiver holds.
        commit: Index,
    },
    /// The answer to a heartbeat.
    HeartbeatAck {
        /// The round that is answered. The upper bits may hold a promise.
        round: u64,
    },
    /// The leader hands over: the receiver, whose log is complete, campaigns at once (thesis
    /// §3.10).
    TimeoutNow,
    /// `InstallSnapshot` (paper §7): a chunk of a snapshot.
    Snapshot(Box<Chunk>),
    /// How much of a snapshot the sender of this message has stored.
    Received {
        /// Which snapshot.
        snapshot: SnapshotId,
        /// The number of bytes, from the beginning.
        stored: u64,
    },
    /// A follower passes a caller's proposal on to the leader of this term.
    Propose {
        /// The sender's boot.
        boot: Boot,
        /// The sender's number for it.
        number: RequestNumber,
        /// The command.
        data: Bytes,
    },
    /// The outcome of a forwarded proposal.
    Proposed {
        /// The boot of the member that asked.
        boot: Boot,
        /// The number that member gave it.
        number: RequestNumber,
        /// Its place in the log. `None`: refused, and never appended later.
        appended: Option<EntryId>,
    },
    /// A follower asks for the index at which it may serve a linearizable read (thesis §6.4).
    Read {
        /// The sender's boot.
        boot: Boot,
        /// The sender's number for it.
        number: RequestNumber,
    },
    /// The answer to a read.
    ReadAt {
        /// The boot of the member that asked.
        boot: Boot,
        /// The number that member gave it.
        number: RequestNumber,
        /// The read is linearizable once this index is applied. `None`: refused.
        index: Option<Index>,
    },
}

impl Body {
    names! {
        /// The kinds of messages.
        pub NAMES;
        /// The kind of message in a word.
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

/// The fields in a few words, without the kind and without commands and snapshot data.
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
                write!(f, "round={} commit={commit}", promise::number(*round))
            }
            Self::HeartbeatAck { round } => write!(f, "round={}", promise::number(*round)),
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

/// Why a candidate campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// It heard no leader. Members that do hear one ignore it (thesis §4.2.3).
    Timeout,
    /// The leader hands over to it, so members that hear the leader may vote for it.
    Transfer,
}

/// The answer to a (pre-)vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ballot {
    /// The vote is the candidate's.
    Granted,
    /// It is not.
    Refused,
}

/// No real term or index comes near this. Larger numbers are damaged or hostile, and refusing them
/// keeps all sums far from an overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

impl Core {
    /// Whether a message is for this member, possible, and, if it is an answer, from a member.
    pub(crate) fn admit(&self, message: &Message) -> Result<(), Reason> {
        if message.to != self.config.me || message.from.node == self.config.me.node {
            return Err(Reason::Misdirected);
        }
        if !is_possible(message) {
            return Err(Reason::Impossible);
        }
        if !message.body.is_answer() {
            return Ok(());
        }
        let known = self.configuration();
        let mut is_member = known.contains(message.from);
        bug!(AnswersFromAnyIncarnation => is_member |= known.member(message.from.node).is_some());
        if is_member { Ok(()) } else { Err(Reason::Stranger) }
    }

    /// Answers a message of an earlier term, so that its leader or candidate learns of this term.
    pub(crate) fn answer_stale(&mut self, message: &Message) {
        let body = match message.body {
            Body::PreVote { .. } => Body::PreVoted(Ballot::Refused),
            Body::Vote { .. } => Body::Voted(Ballot::Refused),
            // Round 0, because the sender may lead this term too, and rounds restart in each term.
            Body::Heartbeat { .. }
            | Body::Append { .. }
            | Body::Committed { .. }
            | Body::Snapshot(_) => Body::HeartbeatAck { round: 0 },
            Body::Propose { boot, number, .. } => Body::Proposed { boot, number, appended: None },
            Body::Read { boot, number } => Body::ReadAt { boot, number, index: None },
            _ => {
                self.dropped.outdated += 1;
                return;
            }
        };
        self.answer(message.from, body);
    }
}

impl Body {
    /// A refused pre-vote counts whatever its term.
    pub(crate) const fn is_refused_pre_vote(&self) -> bool {
        matches!(self, Self::PreVoted(Ballot::Refused))
    }

    /// Whether it must come from a current member.
    pub(crate) const fn is_answer(&self) -> bool {
        match self {
            Self::PreVoted(_)
            | Self::Voted(_)
            | Self::Appended { .. }
            | Self::Rejected { .. }
            | Self::HeartbeatAck { .. }
            | Self::Received { .. }
            | Self::Proposed { .. }
            | Self::ReadAt { .. } => true,
            // Only members pass on the requests of their callers.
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

fn is_possible(message: &Message) -> bool {
    let term = message.term;
    // In term 0 a member has no configuration yet, and can only refuse pre-votes.
    let unformed = term == Term(0) && !message.body.is_refused_pre_vote();
    if unformed || term.0 > NUMBER_MAX {
        return false;
    }
    let index = |index: Index| index.0 <= NUMBER_MAX;
    let before = |id: EntryId| index(id.index) && id.term < term;
    let within = |id: EntryId| index(id.index) && id.term <= term;
    match &message.body {
        Body::PreVote { last } | Body::Vote { last, .. } => before(*last),
        Body::Append { prev, entries, commit } => {
            within(*prev) && index(*commit) && entries_follow(*prev, entries, term)
        }
        Body::Appended { matched } => index(*matched),
        Body::Committed { commit } => index(*commit),
        Body::Rejected { prev, hint } => index(*prev) && index(hint.index) && hint.index <= *prev,
        Body::Heartbeat { round, commit } => *round > 0 && *round <= NUMBER_MAX && index(*commit),
        Body::HeartbeatAck { round } => *round <= NUMBER_MAX,
        Body::Snapshot(chunk) => within(chunk.meta.last) && is_a_chunk(chunk),
        Body::Received { snapshot, stored } => {
            within(snapshot.last) && *stored <= snapshot.length && snapshot.length <= NUMBER_MAX
        }
        Body::Proposed { appended, .. } => appended.is_none_or(within),
        Body::ReadAt { index: at, .. } => at.is_none_or(index),
        Body::PreVoted(_)
        | Body::Voted(_)
        | Body::TimeoutNow
        | Body::Propose { .. }
        | Body::Read { .. } => true,
    }
}

/// Whether this can be a chunk of a snapshot. Only an empty snapshot has an empty chunk.
fn is_a_chunk(chunk: &Chunk) -> bool {
    let meta = &chunk.meta;
    meta.time.0 <= NUMBER_MAX
        && meta.last.index > Index(0)
        && meta.configuration_index <= meta.last.index
        && !meta.configuration.is_empty()
        && meta.configuration.is_sound()
        && meta.configuration.fits()
        && chunk.length <= NUMBER_MAX
        && chunk.end() <= chunk.length
        && chunk.data.is_empty() == (chunk.length == 0)
}

/// Whether `entries` can follow `prev` in the log of a leader of `term`.
fn entries_follow(prev: EntryId, entries: &[Entry], term: Term) -> bool {
    let mut last = prev;
    let mut time = None;
    entries.iter().all(|entry| {
        let follows = entry.id.index == last.index.next()
            && entry.id.index.0 <= NUMBER_MAX
            && entry.id.term >= last.term
            && entry.id.term > Term(0)
            && entry.id.term <= term
            && entry.time.0 <= NUMBER_MAX
            && time.is_none_or(|before| entry.time >= before);
        last = entry.id;
        time = Some(entry.time);
        follows && is_readable(entry)
    })
}

fn is_readable(entry: &Entry) -> bool {
    match entry.kind {
        EntryKind::Noop => entry.data.is_empty(),
        EntryKind::Command => true,
        EntryKind::Configuration => Configuration::decode(entry.data.clone())
            .is_ok_and(|configuration| !configuration.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Restored};
    use crate::configuration::{Member, Standing};
    use crate::interface::Event;
    use crate::raft::Raft;
    use crate::snapshot::SnapshotMeta;
    use crate::types::{Incarnation, LogTime, NodeId};
    use alloc::vec;

    fn member(node: u64, info: &[u8]) -> Member {
        let id = MemberId::new(NodeId(node), Incarnation(node));
        Member { id, info: Bytes::copy_from_slice(info) }
    }

    #[test]
    fn a_snapshot_with_an_impossible_configuration_is_dropped() {
        let long = vec![0; Configuration::INFO_BYTES_MAX + 1];
        let voters = |count: u64| Configuration::new((1..=count).map(|node| member(node, b"")));
        let learners = [(member(1, b""), Standing::Learner)];
        let nobody_votes_for_the_new = [(member(1, b""), Standing::Outgoing)];
        for (configuration, dropped) in [
            (Configuration::with_standings(learners), 1),
            (Configuration::with_standings(nobody_votes_for_the_new), 1),
            (Configuration::new([member(1, &long)]), 1),
            (voters(256), 1),
            (voters(0), 1),
            (voters(255), 0),
        ] {
            let (me, from) = (member(1, b"").id, member(2, b"").id);
            let mut raft = Raft::new(Config::new(me, Boot(1), 1), Restored::default()).unwrap();
            let last = EntryId::new(Term(1), Index(9));
            let configuration_index = Index(1);
            let time = LogTime(0);
            let meta = SnapshotMeta { last, time, configuration, configuration_index };
            let data = Bytes::from_static(b"state");
            let chunk = Chunk { meta, length: 5, checksum: 0, offset: 0, data };
            let body = Body::Snapshot(chunk.into());
            raft.handle(Event::Message(Message { from, to: me, term: Term(1), body }));
            assert_eq!(raft.status().dropped.impossible, dropped);
        }
    }
}
