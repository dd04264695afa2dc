//! Read-only access to the exchange, for trace validation. No production code calls it.

use super::rollback::{LogProgress, Position};
use crate::probe::{Bound, Connection, View};
use crate::vocabulary::{Index, MemberId, Term};

impl<'a> View<'a> {
    /// Whether the member no longer waits for its peers before it follows a leader.
    pub(crate) const fn has_followed(self) -> bool {
        self.0.core.exchange.has_followed
    }

    /// Whether a report, or the wait for one, keeps the member from campaigning.
    pub fn defers_to_peers(self) -> bool {
        let core = &self.0.core;
        core.awaits_new_peer() || core.log.last() < core.last_committed_by_peers()
    }

    /// Whether the member knows the random id of the leadership of `term`.
    pub fn knows_leadership(self, term: Term) -> bool {
        let record = self.0.core.exchange.history.0.get(&term);
        record.is_some_and(|leadership| leadership.id.is_some())
    }

    /// For how many ticks new peers have recently delayed elections.
    pub const fn waited_ticks(self) -> u32 {
        self.0.core.exchange.waited_ticks
    }

    /// The state of the polls of each connected peer.
    pub fn connections(self) -> impl Iterator<Item = (MemberId, Connection)> + 'a {
        let exchange = &self.0.core.exchange;
        exchange.connections.iter().map(|(peer, connection)| {
            let super::Connection { first_round, response_round, .. } = *connection;
            let age_ticks = exchange.age_ticks(connection);
            let has_passed = connection.check_round.is_none();
            (*peer, Connection { first_round, response_round, age_ticks, has_passed })
        })
    }

    /// Whether the member would stop if a peer remembered this acknowledgement.
    pub fn is_stopped_by(self, progress: (Term, Index)) -> bool {
        let (term, last) = progress;
        let progress = LogProgress { term, last };

        let mut copy = self.0.clone();
        copy.check_own_position(Position { progress, ..Position::default() });
        copy.core.is_withdrawn()
    }

    /// What the member remembers of itself and its peers.
    pub fn bounds(self) -> impl Iterator<Item = (MemberId, Bound)> + 'a {
        self.0.core.exchange.bounds.iter().map(|(member, bound)| {
            let progress = (bound.progress.term, bound.progress.last);
            let vote = bound.candidate.map(|candidate| (bound.voted, candidate));
            (*member, (progress, vote, bound.entry))
        })
    }
}
