//! A member's state and counters, for monitoring and tests.

#[cfg(doc)]
use crate::Output;
use crate::vocabulary::{EntryId, Index, MemberId, NodeId, Term};
use alloc::collections::BTreeMap;
use core::fmt;

/// The state of a member at one moment, for monitoring and tests.
///
/// A node logs it at the level `debug` when its role changes, and the simulator's traces show it:
///
/// ```text
/// 2 leader term=3 leader=2 log=(0@0, 5@3] durable=4 commit=4 handed=4 1:probe=0
/// ```
///
/// Member 2's log holds the entries after `0@0` up to `5@3`, written as `index@term`. `handed` is
/// the highest index passed to the state machine. `1:probe=0` is member 1's replication state and
/// match index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    /// The id of this member.
    pub me: MemberId,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: &'static str,
    /// The current term.
    pub term: Term,
    /// The leader of the current term, if known.
    pub leader: Option<MemberId>,
    /// The last compacted entry. The log starts after this entry.
    pub start: EntryId,
    /// The log's last entry.
    pub last: EntryId,
    /// The highest index that is durable on this member.
    pub durable: Index,
    /// The commit index.
    pub committed: Index,
    /// The highest index returned in [`Output::committed`] for the driver to apply.
    pub handed: Index,
    /// The replication progress of the other members, including learners. Empty unless this member
    /// is the leader.
    pub followers: BTreeMap<NodeId, FollowerStatus>,
    /// The number of elections that this member has started since its boot.
    pub elections: u64,
    /// Dropped messages, by reason.
    pub dropped: Dropped,
}

/// The parts of [`Status`] that are cheap enough to read after every input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StatusSummary {
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: &'static str,
    /// The current term.
    pub term: Term,
    /// The leader of the current term, if known.
    pub leader: Option<MemberId>,
    /// The last compacted entry. The log starts after this entry.
    pub start: EntryId,
    /// The log's last entry.
    pub last: EntryId,
    /// The highest index that is durable on this member.
    pub durable: Index,
    /// The commit index.
    pub committed: Index,
    /// The highest index returned in [`Output::committed`] for the driver to apply.
    pub handed: Index,
}

/// A leader's view of one follower's replication progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FollowerStatus {
    /// The highest index known to be durable on the follower (`matchIndex`).
    pub matched: Index,
    /// `probe`, `replicate` or `snapshot`.
    pub state: &'static str,
}

/// Counters of dropped messages, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Dropped {
    /// Messages addressed to another member, or to another incarnation of this member.
    pub misdirected: u64,
    /// Responses and forwarded requests from a node that is not a current member.
    pub stranger: u64,
    /// Messages that no correct member sends.
    pub impossible: u64,
    /// Responses to requests of an earlier term or role.
    pub outdated: u64,
    /// Appends that arrived while the disk was full and exceeded the in-memory buffer.
    pub full: u64,
}

/// The reason why a message fails validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    Misdirected,
    NonMember,
    Impossible,
}

impl Dropped {
    /// Returns the sum of all counters.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.misdirected + self.stranger + self.impossible + self.outdated + self.full
    }

    pub(crate) const fn count(&mut self, reason: DropReason) {
        match reason {
            DropReason::Misdirected => self.misdirected += 1,
            DropReason::NonMember => self.stranger += 1,
            DropReason::Impossible => self.impossible += 1,
        }
    }
}

impl fmt::Display for StatusSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, term, start, last, durable, committed, handed, .. } = self;
        write!(f, "{role} in term {term}, log ({start}, {last}], durable up to {durable}, ")?;
        write!(f, "committed up to {committed}, issued up to {handed}")
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} term={} leader=", self.me.node, self.role, self.term)?;
        match self.leader {
            Some(leader) => write!(f, "{}", leader.node)?,
            None => write!(f, "-")?,
        }

        write!(f, " log=({}, {}]", self.start, self.last)?;
        write!(f, " durable={} commit={}", self.durable, self.committed)?;
        write!(f, " handed={}", self.handed)?;

        for (node, follower) in &self.followers {
            write!(f, " {node}:{}={}", follower.state, follower.matched)?;
        }
        Ok(())
    }
}
