//! The invariants of leader election.
//!
//! Election Safety (paper §5.2, figure 3; TLA+ `ElectionSafetyInv` and `MoreThanOneLeaderInv`;
//! Lemma 2 of the thesis): each term has at most one leader.

use super::{Check, ensure};
use holm_raft_core::{MemberId, Term};
use std::collections::BTreeMap;

/// The leader of each term.
#[derive(Clone, Debug, Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<Term, MemberId>,
}

impl ElectionSafety {
    const NAME: &str = "election safety";

    /// Records that `me` is leader in `term`.
    ///
    /// # Errors
    /// Fails if another member was leader in the same term.
    pub fn record_leader(&mut self, term: Term, me: MemberId) -> Check {
        let first_leader = *self.leaders.entry(term).or_insert(me);
        ensure((first_leader == me).into(), Self::NAME, || {
            if first_leader.node == me.node {
                return format!(
                    "two incarnations of member {me} lead in term {term}",
                    me = me.node
                );
            }
            format!("members {} and {} both lead in term {term}", first_leader.node, me.node)
        })
    }

    /// The latest term with a leader.
    pub(crate) fn latest_term(&self) -> Term {
        self.leaders.last_key_value().map_or(Term(0), |(term, _)| *term)
    }

    /// The number of terms with a leader.
    #[must_use]
    pub fn terms(&self) -> u64 {
        self.leaders.len() as u64
    }
}
