//! Detects rollbacks: members that have lost votes or acknowledged entries, for example because
//! their disk was reverted to an older copy.
//!
//! A member's [`Position`] never decreases while its disk keeps what it has synced. Each vote and
//! acknowledgement therefore proves a lower bound, which the peers remember and
//! [exchange](crate::extensions::exchange). A member below its bound takes no further part in the protocol.
//!
//! Unlike a member with a [corrupt log](crate::extensions::repair), it cannot repair itself. The bound is only
//! the part of the loss that one peer has seen, and a disconnected candidate may still
//! count a forgotten vote.

use crate::mutation::bug;
use crate::protocol::raft::{Core, Raft, Role};
use crate::vocabulary::types::{EntryId, Index, MemberId, NodeId, Term};
use core::fmt;

/// The number of terms after a start whose final positions a member keeps.
const PAST_TERMS_MAX: usize = 64;

/// The parts of a member's state that never decrease, or a lower bound on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Position {
    /// The member's term and last index, compared in that order: only the leader of a later term
    /// can truncate acknowledged entries.
    pub(crate) progress: (Term, Index),
    /// The member casts no new vote in this term or an earlier one.
    pub(crate) voted: Term,
    /// The candidate that has the vote of that term, if known.
    pub(crate) candidate: Option<NodeId>,
    /// The member's last entry. A bound holds a committed entry, which is never truncated, so term
    /// and index are compared separately.
    pub(crate) entry: EntryId,
}

impl Position {
    /// Returns the lowest position that is behind neither `self` nor `other`.
    pub(crate) fn join(self, other: Self) -> Self {
        let (own, entry) = (self.entry, other.entry);
        let (voted, candidate) = (self.voted, self.candidate).max((other.voted, other.candidate));
        Self {
            progress: self.progress.max(other.progress),
            voted,
            candidate,
            entry: EntryId::new(own.term.max(entry.term), own.index.max(entry.index)),
        }
    }

    pub(crate) fn is_behind(self, bound: Self) -> bool {
        let has_other_vote = self.candidate.zip(bound.candidate).is_some_and(|(a, b)| a != b);
        Self { candidate: self.candidate, ..self.join(bound) } != self
            || (self.voted == bound.voted && has_other_vote)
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
        let Self { bound, position } = *self;
        if !position.is_behind(Position { voted: Term(0), ..bound }) {
            return write!(f, "it has forgotten its vote of term {}", bound.voted);
        }
        let (acknowledged, (term, last)) =
            (bound.progress.1.max(bound.entry.index), position.progress);
        write!(f, "it had entry {acknowledged} and term {}, ", bound.progress.0)?;
        write!(f, "but now has entry {last} and term {term}")
    }
}

impl Raft {
    /// Returns the members that are known to have lost votes or acknowledged entries. The core
    /// ignores their messages. If this member is among them, the core ignores all messages, and
    /// the driver must never start it from the same storage again.
    pub fn rollbacks(&self) -> impl Iterator<Item = (MemberId, Rollback)> {
        self.core.exchange.rollbacks.iter().map(|(member, rollback)| (*member, *rollback))
    }

    /// Remembers what `member` has acknowledged to the leader of the current term.
    pub(crate) fn on_match_index(&mut self, member: MemberId, matched: Index) {
        bug!(MatchIndexesIgnored => return);
        let bound = self.core.bound_from_match(self.core.term, matched);
        if self.leader().is_some_and(|leader| self.core.shares_history_with(leader)) {
            self.core.raise_bound(member, bound);
            if member == self.core.config.me {
                self.check_own_position(bound);
            }
        }
    }

    /// On a leader, raises the bounds to the current match indexes. Called when the bounds are
    /// needed, so that an acknowledgement costs nothing extra.
    pub(crate) fn record_progress(&mut self) {
        bug!(AcknowledgementsNotRemembered => return);
        let Role::Leader(leader) = &self.role else { return };
        let core = &mut self.core;
        // A leader that steps down may already be in a later term.
        let term = core.log.last().term;
        let followers = leader.followers.values().map(|it| (it.member, it.matched));
        for (member, matched) in followers.chain([(core.config.me, core.log.durable())]) {
            core.raise_bound(member, core.bound_from_match(term, matched));
        }
    }

    /// Withdraws this member from the protocol if it is, or has been, behind this bound.
    pub(crate) fn check_own_position(&mut self, bound: Position) {
        bug!(OwnRollbackIgnored => return self.core.raise_bound(self.core.config.me, bound));
        let (me, core) = (self.core.config.me, &mut self.core);
        core.raise_bound(me, bound);
        // A term that was entered since the start must not hide a loss in an earlier one.
        let Position { voted, candidate, .. } = core.position_after(bound.voted);
        let progress = core.position_after(bound.progress.0).progress;
        let position = Position { progress, voted, candidate, entry: core.position().entry };
        if position.is_behind(bound) && !core.is_rolled_back(me) {
            core.exchange.rollbacks.insert(me, Rollback { bound, position });
            self.become_follower(self.core.term, None);
        }
    }
}

impl Core {
    /// Returns this member's position, including the entries that it knows it has lost.
    pub(crate) fn position(&self) -> Position {
        let candidate = self.vote.map(|vote| vote.node);
        let voted = Term(self.term.0.saturating_sub(u64::from(candidate.is_none())));
        let at = |entry: EntryId| Position {
            progress: (self.term, entry.index),
            voted,
            candidate,
            entry,
        };
        at(self.log.last()).join(at(self.last_lost()))
    }

    /// Records this member's position as it leaves the current term for `next`.
    pub(crate) fn record_term_end(&mut self, next: Term) {
        if self.exchange.is_on && self.exchange.past_terms.len() < PAST_TERMS_MAX {
            self.exchange.past_terms.push((next, self.position()));
        }
    }

    /// Returns the position from which this member went beyond `term`, or else the current one.
    fn position_after(&self, term: Term) -> Position {
        bug!(NewTermHidesRollback => return self.position());
        let past = self.exchange.past_terms.iter().find(|(next, _)| *next > term);
        past.map_or_else(|| self.position(), |(_, position)| *position)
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

    /// Records that `member` has voted for `candidate` in the term `voted`.
    pub(crate) fn record_vote(&mut self, member: MemberId, voted: Term, candidate: MemberId) {
        bug!(VotesNotRemembered => return);
        let candidate = Some(candidate.node);
        self.raise_bound(member, Position { voted, candidate, ..Position::default() });
    }

    /// Returns the bound that a match index of the leader of `term` proves.
    fn bound_from_match(&self, term: Term, matched: Index) -> Position {
        // The member has acknowledged nothing to this leader, and may not know its term.
        if matched == Index(0) {
            return Position::default();
        }
        let index = matched.min(self.log.committed());
        let entry = EntryId::new(self.log.term(index).unwrap_or_default(), index);
        Position { progress: (term, matched), entry, ..Position::default() }
    }
}
