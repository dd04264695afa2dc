//! [`Packet`]: what one member sends to another.

use super::network::{self, HEADER_BYTES};
use bytes::Bytes;
use holm_raft_core::{Body, Index, MemberId, Message, Term};

#[derive(Clone)]
pub(super) enum Packet {
    Message(Message),
    /// A control message of the sender's core.
    Control {
        from: MemberId,
        data: Bytes,
    },
    /// The match index of each member, as the leader of `term` broadcasts it.
    MatchIndexes {
        term: Term,
        matched: Vec<(MemberId, Index)>,
    },
}

impl Packet {
    /// Returns the packet's kind in traces.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Message(message) => message.body.name(),
            Self::Control { .. } => "control",
            Self::MatchIndexes { .. } => "match-indexes",
        }
    }

    /// Returns the term for traces, which is 0 for a control message.
    pub(super) const fn term(&self) -> Term {
        match self {
            Self::Message(Message { term, .. }) | Self::MatchIndexes { term, .. } => *term,
            Self::Control { .. } => Term(0),
        }
    }

    /// Describes the content, for traces.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Message(message) => message.body.to_string(),
            Self::Control { data, .. } => format!("bytes={}", data.len()),
            Self::MatchIndexes { matched, .. } => {
                let pairs =
                    matched.iter().map(|(member, index)| format!("{}={index}", member.node));
                pairs.collect::<Vec<_>>().join(" ")
            }
        }
    }

    pub(super) fn has_entries(&self) -> bool {
        let Self::Message(message) = self else { return false };
        matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty())
    }

    /// Returns the size for the network. Only Raft messages count as data, which the others may
    /// overtake as they do in the real transport.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Message(message) => network::bytes(message),
            Self::Control { .. } | Self::MatchIndexes { .. } => HEADER_BYTES,
        }
    }
}
