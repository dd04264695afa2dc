//! The basic types of the protocol: member ids, terms, indexes, log time, entries and the hard
//! state. Numbers are newtypes, so that a term cannot be confused with an index.

use bytes::Bytes;
use core::fmt;

/// An entry's identity: its index and the term of the leader that created it, written `5@2` for
/// index 5 of term 2.
///
/// Two logs that contain the same entry id are identical up to that entry (Log Matching, paper
/// §5.3). The derived order compares terms first, and so implements the up-to-date rule for
/// elections (§5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term in which the entry was created. Compared first.
    pub term: Term,
    /// The entry's position in the log, from 1.
    pub index: Index,
}

impl EntryId {
    /// The position before the first entry of every log.
    pub const ZERO: Self = Self { term: Term(0), index: Index(0) };

    /// Creates the entry id `index@term`.
    #[must_use]
    pub const fn new(term: Term, index: Index) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl From<u64> for $name {
            fn from(value: u64) -> Self {
                Self(value)
            }
        }
    };
}

number! {
    /// A member's node id, chosen by the operator. Unique within a cluster, and at least 1.
    NodeId
}

number! {
    /// A random number generated when a data directory is created. A node with a wiped disk is a
    /// new incarnation of the same `NodeId`, and its votes and acknowledgements do not count for
    /// the old incarnation.
    Incarnation
}

number! {
    /// A Raft term (paper §5.1), which has at most one leader. The term is 0 before the first
    /// election.
    Term
}

number! {
    /// A position in the log, from 1. 0 is the position before the first entry.
    Index
}

number! {
    /// The sequence number of a write, from 1. Acknowledging a number covers all writes up to that
    /// number. A log index could not serve this purpose, because the entry at an index may be
    /// overwritten while the write is in flight.
    WriteNumber
}

number! {
    /// Log time: the number of milliseconds for which the cluster has had a leader. Each leader
    /// stamps the log time on its entries. Log time never decreases along the log, and stops while
    /// there is no leader.
    LogTime
}

number! {
    /// Identifies a caller's proposal, read or membership change. Unique within a boot.
    RequestNumber
}

number! {
    /// A boot id, generated randomly at each start of a node, so that request numbers from
    /// different runs are never confused.
    Boot
}

impl Term {
    /// The term after this one.
    ///
    /// # Panics
    /// Panics at `u64::MAX`, which would take 584 billion years to reach at one term per second.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("terms never run out"))
    }
}

impl Index {
    /// The index after this one.
    ///
    /// # Panics
    /// At `u64::MAX`, as for [`Term::next`].
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("indexes never run out"))
    }

    /// Returns the previous index, saturating at 0.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// The identity of a member: a node id *and* an incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId {
    /// The node id that the operator assigned.
    pub node: NodeId,
    /// Identifies the node's current data directory.
    pub incarnation: Incarnation,
}

impl MemberId {
    /// Creates a member id.
    #[must_use]
    pub const fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self { node, incarnation }
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{:x}", self.node, self.incarnation.0)
    }
}

/// The state that must survive a restart for elections to be safe (`currentTerm` and `votedFor` in
/// figure 2 of the paper). Term and vote are stored in one record, because a crash between two
/// records could allow a second vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate for which this member voted in `term`.
    pub vote: Option<MemberId>,
}

impl fmt::Display for HardState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.vote {
            Some(vote) => write!(f, "term {} and a vote for {vote}", self.term),
            None => write!(f, "term {} and no vote", self.term),
        }
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The entry's index and term.
    pub id: EntryId,
    /// The log time assigned by the leader. Never lower than the log time of the previous entry.
    pub time: LogTime,
    /// The type of the payload.
    pub kind: EntryKind,
    /// The payload: a command, an encoded configuration, or nothing for a no-op.
    pub data: Bytes,
}

impl Entry {
    /// The bytes that each entry counts against byte limits in addition to its payload: index,
    /// term, log time, kind and length, as encoded in log records and frames.
    pub const OVERHEAD: u64 = 32;

    /// Returns the size in bytes that the entry counts against byte limits.
    #[must_use]
    pub fn weight(&self) -> u64 {
        Self::OVERHEAD + self.data.len() as u64
    }

    /// Returns the entry as a witness receives it: a command becomes a no-op with the same id and
    /// log time.
    #[must_use]
    pub fn without_command(self) -> Self {
        match self.kind {
            EntryKind::Command => Self { kind: EntryKind::Noop, data: Bytes::new(), ..self },
            EntryKind::Noop | EntryKind::Configuration => self,
        }
    }
}

/// The type of an entry's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// The empty first entry of a new leader. Committing the no-op also commits the entries of
    /// earlier terms (paper §8).
    Noop,
    /// A command for the state machine.
    Command,
    /// An encoded [`Configuration`](crate::Configuration).
    Configuration,
}

impl EntryKind {
    /// Returns the code that represents this kind in log records and frames.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Noop => 0,
            Self::Command => 1,
            Self::Configuration => 2,
        }
    }

    /// Returns the kind with this code, or `None` for an unknown code.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Noop),
            1 => Some(Self::Command),
            2 => Some(Self::Configuration),
            _ => None,
        }
    }
}
