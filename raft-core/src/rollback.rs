//! Detects rollbacks: members that have lost votes or acknowledged entries, for example because
//! their disk was reverted to an older copy.
//!
//! A member's [`Position`] never decreases while its disk keeps what it has synced. Each vote and
//! acknowledgement therefore proves a lower bound, which the peers remember and
//! [exchange](crate::exchange). A member below its bound takes no further part in the protocol.
//!
//! Unlike a member with a [corrupt log](crate::repair), it cannot repair itself. The bound is only
//! the part of the loss that one peer has seen, and a candidate that nobody can reach may still
//! count a forgotten vote.

use crate::raft::{Core, Raft, Role};
use crate::types::{EntryId, Index, MemberId, Term};
use core::fmt;

/// The parts of a member's state that never decrease, or a lower bound on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Position {
    /// The member's term and last index, compared in that order: only the leader of a later term
    /// can truncate acknowledged entries.
    pub(crate) progress: (Term, Index),
    /// The member casts no new vote in this term or an earlier one.
    pub(crate) voted: Term,
    /// The member's last entry. A bound holds a committed entry, which is never truncated, so term
    /// and index are compared separately.
    pub(crate) entry: EntryId,
}

impl Position {
    /// Returns the lowest position that is behind neither `self` nor `other`.
    pub(crate) fn join(self, other: Self) -> Self {
        let (own, entry) = (self.entry, other.entry);
        Self {
            progress: self.progress.max(other.progress),
            voted: self.voted.max(other.voted),
            entry: EntryId::new(own.term.max(entry.term), own.index.max(entry.index)),
        }
    }

    pub(crate) fn is_behind(self, bound: Self) -> bool {
        self.join(bound) != self
    }
}

/// The evidence that a member has lost votes or acknowledged entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Rollback {
    pub(crate) bound: Position,
    pub(crate) position: Position,
}

impl Rollback {
    /// The highest committed index that the member is known to have acknowledged.
    #[must_use]
    pub const fn committed(&self) -> Index {
        self.bound.entry.index
    }
}

impl fmt::Display for Rollback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (term, last) = self.position.progress;
        let acknowledged = self.bound.progress.1.max(self.committed());
        write!(f, "it had entry {acknowledged} and term {}, ", self.bound.progress.0)?;
        write!(f, "but now has entry {last} and term {term}")?;
        if self.position.voted < self.bound.voted {
            write!(f, ", and lacks its vote of term {}", self.bound.voted)?;
        }
        Ok(())
    }
}

impl Raft {
    /// Returns the members that are known to have lost votes or acknowledged entries. The core
    /// ignores their messages. If this member is among them, the core ignores all messages, and
    /// the driver must never start it from the same storage again.
    pub fn rollbacks(&self) -> impl Iterator<Item = (MemberId, Rollback)> {
        self.core.exchange.rollbacks.iter().map(|(member, rollback)| (*member, *rollback))
    }

    /// Records that `member` has acknowledged the entries up to `matched` to the leader of the
    /// current term. A driver that passes the leader's match indexes to the followers lets them
    /// detect a rollback after that leader has failed.
    pub fn record_match_index(&mut self, member: MemberId, matched: Index) {
        let bound = self.core.bound_from_match(self.core.term, matched);
        if self.leader().is_some_and(|leader| self.core.shares_history_with(leader)) {
            self.core.raise_bound(member, bound);
            self.check_own_position();
        }
    }

    /// On a leader, raises the bounds to the current match indexes. Called when the bounds are
    /// needed, so that an acknowledgement costs nothing extra.
    pub(crate) fn record_progress(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let core = &mut self.core;
        // A leader that steps down may already be in a later term.
        let term = core.log.last().term;
        let followers = leader.followers.values().map(|it| (it.member, it.matched));
        for (member, matched) in followers.chain([(core.config.me, core.log.durable())]) {
            core.raise_bound(member, core.bound_from_match(term, matched));
        }
    }

    /// Withdraws this member from the protocol if it is behind its bound.
    pub(crate) fn check_own_position(&mut self) {
        let me = self.core.config.me;
        let rollback = Rollback { bound: self.core.bound_of(me), position: self.core.position() };
        if rollback.position.is_behind(rollback.bound) && !self.core.is_rolled_back(me) {
            self.core.exchange.rollbacks.insert(me, rollback);
            self.become_follower(self.core.term, None);
        }
    }
}

impl Core {
    /// Returns this member's position, including the entries that it knows it has lost.
    pub(crate) fn position(&self) -> Position {
        let voted = Term(self.term.0.saturating_sub(u64::from(self.vote.is_none())));
        let at = |entry: EntryId| Position { progress: (self.term, entry.index), voted, entry };
        at(self.log.last()).join(at(self.last_lost()))
    }

    pub(crate) fn is_rolled_back(&self, member: MemberId) -> bool {
        self.exchange.rollbacks.contains_key(&member)
    }

    pub(crate) fn bound_of(&self, member: MemberId) -> Position {
        self.exchange.bounds.get(&member).copied().unwrap_or_default()
    }

    pub(crate) fn raise_bound(&mut self, member: MemberId, bound: Position) {
        if self.exchange.is_on {
            self.exchange.bounds.insert(member, self.bound_of(member).join(bound));
        }
    }

    /// Records that `member` has voted in `term`, possibly for itself.
    pub(crate) fn record_vote(&mut self, member: MemberId, term: Term) {
        let progress = (term, Index(0));
        self.raise_bound(member, Position { progress, voted: term, entry: EntryId::ZERO });
    }

    /// Returns the bound that a match index of the leader of `term` proves.
    fn bound_from_match(&self, term: Term, matched: Index) -> Position {
        // The member has acknowledged nothing to this leader, and may not know its term.
        if matched == Index(0) {
            return Position::default();
        }
        let index = matched.min(self.log.committed());
        let entry = EntryId::new(self.log.term(index).unwrap_or_default(), index);
        Position { progress: (term, matched), voted: Term(0), entry }
    }
}
