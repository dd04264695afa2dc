//! Detects rollbacks: members that have lost votes or acknowledged entries, for example because
//! their disk was reverted to an older copy.
//!
//! A member's [`Position`] never decreases while its disk keeps what it has synced. Each vote and
//! acknowledgement therefore proves a lower bound, which the peers remember and
//! [exchange](super). A member below its bound takes no further part in the protocol.
//!
//! Unlike a member with a corrupt log, it cannot repair itself. The bound is only
//! the part of the loss that one peer has seen, and a disconnected candidate may still
//! count a forgotten vote.

use crate::mutation::bug;
use crate::protocol::raft::{Core, Raft, Role};
use crate::vocabulary::{EntryId, Index, MemberId, NodeId, Term};
use core::fmt;

/// The number of terms after a start whose final positions a member keeps.
const PAST_TERMS_MAX: usize = 64;

/// A member's current term and last index, compared in that order: only the leader of a later term
/// can truncate acknowledged entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LogProgress {
    pub(super) term: Term,
    pub(super) last: Index,
}

/// This member's position at the moment when it left a term for `next_term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct TermEnd {
    next_term: Term,
    position: Position,
}

/// The parts of a member's state that never decrease, or a lower bound on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Position {
    pub(super) progress: LogProgress,
    /// The member casts no new vote in this term or an earlier one.
    pub(super) voted: Term,
    /// The candidate that has the vote of that term, if known.
    pub(super) candidate: Option<NodeId>,
    /// The member's last entry. A bound holds a committed entry, which is never truncated, so term
    /// and index are compared separately.
    pub(super) entry: EntryId,
}

impl Position {
    /// Returns the lowest position that is behind neither `self` nor `other`.
    pub(super) fn join(self, other: Self) -> Self {
        let later_vote = core::cmp::max_by_key(self, other, |side| (side.voted, side.candidate));
        let entry_term = self.entry.term.max(other.entry.term);
        let entry_index = self.entry.index.max(other.entry.index);

        Self {
            progress: self.progress.max(other.progress),
            voted: later_vote.voted,
            candidate: later_vote.candidate,
            entry: EntryId::new(entry_term, entry_index),
        }
    }

    /// Whether a member at this position has lost something that it had at `bound`.
    pub(super) fn is_behind(self, bound: Self) -> bool {
        let has_lost_entries = self.progress < bound.progress
            || self.entry.term < bound.entry.term
            || self.entry.index < bound.entry.index;

        // A vote for another candidate in the same term shows that the first vote was forgotten.
        let candidates = self.candidate.zip(bound.candidate);
        let has_other_vote = candidates.is_some_and(|(own, remembered)| own != remembered);
        let has_lost_vote =
            self.voted < bound.voted || (self.voted == bound.voted && has_other_vote);

        has_lost_entries || has_lost_vote
    }
}

/// The evidence that a member has lost votes or acknowledged entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Rollback {
    pub(super) bound: Position,
    pub(super) position: Position,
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
        let bound_without_vote = Position { voted: Term(0), ..bound };
        if !position.is_behind(bound_without_vote) {
            return write!(f, "it has forgotten its vote of term {}", bound.voted);
        }

        let acknowledged = bound.progress.last.max(bound.entry.index);
        let LogProgress { term, last } = position.progress;
        write!(f, "it had entry {acknowledged} and term {}, ", bound.progress.term)?;
        write!(f, "but now has entry {last} and term {term}")
    }
}

impl Raft {
    /// Returns the members that are known to have lost votes or acknowledged entries. The core
    /// ignores their messages. If this member is among them, the core ignores all messages, also
    /// after a restart with its [`Metadata`](crate::Metadata). Its storage must then be replaced.
    pub fn rollbacks(&self) -> impl Iterator<Item = (MemberId, Rollback)> {
        self.core.exchange.rollbacks.iter().map(|(member, rollback)| (*member, *rollback))
    }

    /// Remembers what `member` has acknowledged to the leader of the current term.
    pub(crate) fn on_match_index(&mut self, member: MemberId, matched: Index) {
        bug!(MatchIndexesIgnored => return);

        // The indexes of another history say nothing about this one.
        let Some(leader) = self.leader() else { return };
        if !self.core.shares_history_with(leader) {
            return;
        }

        let bound = self.core.bound_from_match(self.core.term, matched);
        self.core.raise_bound(member, bound);
        if member == self.core.config.me {
            self.check_own_position(bound);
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
        for progress in leader.followers.values() {
            core.raise_bound(progress.member, core.bound_from_match(term, progress.matched));
        }
        core.raise_bound(core.config.me, core.bound_from_match(term, core.log.durable()));
    }

    /// Withdraws this member from the protocol if it is, or has been, behind this bound.
    pub(super) fn check_own_position(&mut self, bound: Position) {
        bug!(OwnRollbackIgnored => return self.core.raise_bound(self.core.config.me, bound));
        let me = self.core.config.me;
        let core = &mut self.core;
        core.raise_bound(me, bound);

        // A term that was entered since the start must not hide a loss in an earlier one.
        let Position { voted, candidate, .. } = core.position_after(bound.voted);
        let progress = core.position_after(bound.progress.term).progress;
        let position = Position { progress, voted, candidate, entry: core.position().entry };

        if position.is_behind(bound) && !core.is_rolled_back(me) {
            core.exchange.rollbacks.insert(me, Rollback { bound, position });
            bug!(RollbackKeepsRole => return);
            self.become_follower(self.core.term, None);
        }
    }
}

impl Core {
    /// Returns the evidence that this member's own disk was reverted.
    pub(crate) fn own_rollback(&self) -> Option<Rollback> {
        self.exchange.rollbacks.get(&self.config.me).copied()
    }

    /// Withdraws this member because of a rollback that was detected before its start.
    pub(crate) fn restore_rollback(&mut self, rollback: Rollback) {
        self.exchange.rollbacks.insert(self.config.me, rollback);
    }

    /// Returns this member's position, including the entries that it knows it has lost.
    pub(super) fn position(&self) -> Position {
        // A member that has not voted in its current term may still do so.
        let candidate = self.vote.map(|vote| vote.node);
        let voted = match candidate {
            Some(_) => self.term,
            None => Term(self.term.0.saturating_sub(1)),
        };

        let ending_at = |entry: EntryId| Position {
            progress: LogProgress { term: self.term, last: entry.index },
            voted,
            candidate,
            entry,
        };
        ending_at(self.log.last()).join(ending_at(self.last_lost()))
    }

    /// Records this member's position as it leaves the current term for `next`.
    pub(crate) fn record_term_end(&mut self, next: Term) {
        if self.exchange.past_terms.len() < PAST_TERMS_MAX {
            self.exchange.past_terms.push(TermEnd { next_term: next, position: self.position() });
        }
    }

    /// Returns the position from which this member went beyond `term`, or else the current one.
    fn position_after(&self, term: Term) -> Position {
        bug!(NewTermHidesRollback => return self.position());
        match self.exchange.past_terms.iter().find(|end| end.next_term > term) {
            Some(end) => end.position,
            None => self.position(),
        }
    }

    pub(super) fn is_rolled_back(&self, member: MemberId) -> bool {
        self.exchange.rollbacks.contains_key(&member)
    }

    /// Returns the highest position that `member` is known to have reached.
    pub(super) fn bound_of(&self, member: MemberId) -> Position {
        self.exchange.bounds.get(&member).copied().unwrap_or_default()
    }

    /// Remembers that `member` has reached at least the position `bound`.
    pub(super) fn raise_bound(&mut self, member: MemberId, bound: Position) {
        let known = self.exchange.bounds.entry(member).or_default();
        *known = known.join(bound);
    }

    /// Records that `member` has voted for `candidate` in the term `voted`.
    pub(super) fn record_vote(&mut self, member: MemberId, voted: Term, candidate: MemberId) {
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

        // A later leader may truncate the acknowledged entries, but not the committed ones.
        let index = matched.min(self.log.committed());
        let entry = EntryId::new(self.log.term(index).unwrap_or_default(), index);
        Position { progress: LogProgress { term, last: matched }, entry, ..Position::default() }
    }
}
