//! The leaderships that wrote a log, by which members tell two histories apart.
//!
//! Entry ids are not enough. After a rollback, a term can have a second leader, whose entries get
//! the same ids, and compaction discards the ids that would differ. Each leader therefore records a
//! random id and the entry that precedes its first one. The records of a log form a chain, which
//! is kept when the entries are compacted. A missing record ends the chain, so a start infers what
//! it can from the log: the preceding entry, but not the id.
//!
//! A record can be lost to a crash right after the election, a full disk or corruption. A member
//! also discards the records that contradict its log.

use crate::mutation::bug;
use crate::vocabulary::{EntryId, Term};
use alloc::collections::BTreeMap;

/// The number of leaderships that a member remembers.
pub(super) const LEADERSHIPS_MAX: usize = 1_024;

/// The record of one term's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leadership {
    /// `None` if the record was inferred from a log.
    pub(super) id: Option<u64>,
    /// The last entry of the leader's log at its election.
    pub(super) prev: EntryId,
}

impl Leadership {
    /// Whether two records of one term provably describe different leaderships.
    fn differs(self, other: Self) -> bool {
        self.prev != other.prev || self.id.zip(other.id).is_some_and(|(own, other)| own != other)
    }
}

/// Leaderships by term. Invariant: each `prev` is of an earlier term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History(pub(super) BTreeMap<Term, Leadership>);

impl History {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the leaderships of a log whose last entry is of `term`, newest first.
    pub(super) fn chain(&self, term: Term) -> impl Iterator<Item = (Term, Leadership)> {
        let get = |term| Some((term, *self.0.get(&term)?));
        core::iter::successors(get(term), move |(_, leadership)| get(leadership.prev.term))
    }

    /// Adds leaderships, and forgets the oldest beyond the limit. Returns whether any was new.
    pub(super) fn extend(&mut self, chain: impl IntoIterator<Item = (Term, Leadership)>) -> bool {
        let mut has_changed = false;
        for (term, leadership) in chain {
            // An inferred record adds nothing to a known one that agrees with it.
            let agrees = |known: &Leadership| !known.differs(leadership);
            if leadership.id.is_none() && self.0.get(&term).is_some_and(agrees) {
                continue;
            }
            has_changed |= self.0.insert(term, leadership) != Some(leadership);
        }

        while self.0.len() > LEADERSHIPS_MAX {
            self.0.pop_first();
        }
        has_changed
    }

    /// Whether the log that ends in `last` provably neither contains `entry` nor can grow to
    /// contain it.
    pub(super) fn excludes(&self, last: EntryId, entry: EntryId) -> bool {
        bug!(TermBoundariesNotCompared => return false);

        // Within one log, terms never decrease.
        let is_out_of_order = |a: EntryId, b: EntryId| a.index <= b.index && a.term > b.term;

        // Each leadership proves two entries of the log: its first one, and the one before.
        let boundaries = self.chain(last.term).flat_map(|(term, Leadership { prev, .. })| {
            [prev, EntryId::new(term, prev.index.next())]
        });
        boundaries.chain([last]).any(|id| is_out_of_order(id, entry) || is_out_of_order(entry, id))
    }

    /// Whether two logs, whose last entries are of these terms, have different leaderships of one
    /// term.
    pub(super) fn differs(&self, term: Term, other: &Self, other_term: Term) -> bool {
        bug!(LeadershipsNotCompared => return false);

        // Both chains descend, so one pass meets all common terms.
        let mut others = other.chain(other_term).peekable();
        self.chain(term).any(|(term, own)| {
            while others.next_if(|(later, _)| *later > term).is_some() {}
            others
                .peek()
                .is_some_and(|(other_term, other)| *other_term == term && other.differs(own))
        })
    }
}
