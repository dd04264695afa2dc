//! Validates the exchange of reports, by which members detect a rollback.

use super::validator::{Validator, entry};
use crate::checkers::Check;
use crate::common::excuse::Excuse;
use holm_raft_core::Index;
use holm_raft_core::probe::{self, Variables, View};
use holm_spec::{Action, Bound, Id};

/// By the guarantees, a peer is connected if it responds within this time or an election timeout.
const POLL_TIMEOUT_MILLIS: u64 = 1_000;
/// Peers that keep reconnecting delay an election by at most this many poll timeouts.
const DELAY_TIMEOUTS_MAX: u64 = 3;
/// A member checks its own position in this many terms after its start.
const PAST_TERMS_MAX: usize = 64;

impl Validator {
    /// Validates a step of the exchange of reports, by which members detect a reverted disk.
    pub(super) fn exchange(&mut self, me: Id, view: View<'_>) -> Check {
        // This runs at every tick, and most ticks change nothing.
        if self.processes[me].is_exchange_settled {
            return Ok(());
        }

        self.remember_bounds(me, view)?;

        let connections: Vec<_> =
            view.connections().map(|(peer, connection)| (self.id(peer), connection)).collect();
        self.update_connections(me, view, &connections)?;
        self.finish_polls(me, view, &connections)?;
        self.check_alarms(me, view)?;
        self.check_suspects(me, &connections)?;

        let mut polls = self.spec.members[me].connections.values();
        let is_settled = polls.all(|connection| connection.awaited.is_empty());
        self.processes[me].is_exchange_settled = is_settled;
        Ok(())
    }

    /// Checks that a member stops if it is behind its own bound, and suspects only reverted peers.
    fn check_alarms(&mut self, me: Id, view: View<'_>) -> Check {
        let has_reacted = !self.spec.members[me].is_stopped || view.variables().is_withdrawn;
        self.require(me, has_reacted, "a member that is behind its own bound stops", || {
            "continues".to_owned()
        })?;

        for (member, _) in view.0.rollbacks() {
            let peer = self.id(member);
            let is_true = self.may_diverge || self.spec.members[peer].is_reverted;
            self.require(me, is_true, "only a rollback raises an alarm", || {
                format!("suspects #{peer}")
            })?;
        }
        Ok(())
    }

    /// Checks that no peer passes its check that has been behind its bound since it connected. Such
    /// a peer usually stops by itself, so that no election would show the fault.
    fn check_suspects(&self, me: Id, current: &[(Id, probe::Connection)]) -> Check {
        for &(peer, connection) in current {
            let is_behind = self.processes[me].suspects[&peer] && self.is_behind_expected(me, peer);
            let is_right = !is_behind || !connection.has_passed || self.may_diverge;
            self.require(me, is_right, "a peer that is behind its bound is ignored", || {
                format!("trusts #{peer}")
            })?;
        }
        Ok(())
    }

    /// Records the members that may still act on messages that `peer` sent while it was intact.
    pub(super) fn before_rollback(&mut self, peer: Id) {
        self.has_rollback = true;

        for me in 0..self.members.len() {
            let is_connected = self.processes[me].connections.contains_key(&peer);
            if is_connected && !self.is_behind_expected(me, peer) {
                self.processes[me].unnoticed_rollbacks.insert(peer);
            }
        }
    }

    /// Whether `peer` lacks a vote or an entry that `me` expects on its connection.
    pub(super) fn is_behind_expected(&self, me: Id, peer: Id) -> bool {
        let connection = self.spec.members[me].connections.get(&peer);
        connection.is_some_and(|connection| self.spec.is_behind(peer, connection.expected))
    }

    /// Requires `me` to remember that `peer` has acknowledged `matched` in the current term.
    pub(super) fn remember_match(&mut self, me: Id, peer: Id, matched: Index) -> Check {
        if matched == Index(0) {
            return Ok(());
        }

        let acknowledged = (self.spec.members[me].state.term, matched.0);
        self.take(me, Action::Remember(peer, Bound { acknowledged, ..Bound::default() }))
    }

    /// Validates each changed bound: the votes and acknowledgements that `me` remembers of a peer.
    fn remember_bounds(&mut self, me: Id, view: View<'_>) -> Check {
        for (member, bound) in view.bounds() {
            let peer = self.id(member);
            if self.processes[me].bounds.insert(peer, bound) != Some(bound) {
                self.take(me, Action::Remember(peer, self.bound(peer, bound)))?;
            }
        }
        Ok(())
    }

    /// Disconnects and connects peers in the specification, so that it has the `current` ones.
    fn update_connections(
        &mut self,
        me: Id,
        view: View<'_>,
        current: &[(Id, probe::Connection)],
    ) -> Check {
        let is_closed = |id: &&Id| current.iter().all(|(peer, _)| peer != *id);
        while let Some(&peer) = self.processes[me].connections.keys().find(is_closed) {
            self.processes[me].connections.remove(&peer);
            self.take(me, Action::Disconnect(peer))?;
        }

        // `first_round` identifies a connection, so a new value shows a reconnection.
        for &(peer, probe::Connection { first_round, .. }) in current {
            if self.processes[me].connections.insert(peer, first_round) != Some(first_round) {
                // A leader must check the peer against all that it has acknowledged.
                if let Some((follower, matched)) = view.matched(self.members[peer].node)
                    && follower == self.members[peer]
                {
                    self.remember_match(me, peer, matched)?;
                }
                self.take(me, Action::Connect(peer))?;

                let is_suspect = self.is_behind_expected(me, peer);
                self.processes[me].suspects.insert(peer, is_suspect);
            }
        }
        Ok(())
    }

    /// Ends the specification's wait for each report that has arrived or timed out. On each new
    /// connection, `me` polls its peers for the votes and acknowledgements that they remember.
    /// `current` holds the open connections of `me`.
    fn finish_polls(
        &mut self,
        me: Id,
        view: View<'_>,
        current: &[(Id, probe::Connection)],
    ) -> Check {
        let millis = |ticks: u32| u64::from(ticks) * view.config().tick_millis;
        let timeout = POLL_TIMEOUT_MILLIS.max(millis(view.config().election_ticks));
        let is_delay_over = millis(view.waited_ticks()) >= DELAY_TIMEOUTS_MAX * timeout;

        for &(peer, connection) in current {
            let awaited = &self.spec.members[me].connections[&peer].awaited;
            if awaited.is_empty() {
                continue;
            }

            for from in awaited.keys().copied().collect::<Vec<_>>() {
                let sender = current.iter().find(|(id, _)| *id == from).map(|(_, sender)| sender);
                if sender.is_some_and(|sender| sender.response_round >= connection.first_round) {
                    self.take(me, Action::ReceiveReport(from, peer))?;
                    self.compare_bound(me, me)?;
                    self.compare_bound(me, peer)?;
                } else if millis(connection.age_ticks) >= timeout || (from == peer && is_delay_over)
                {
                    self.take(me, Action::PollTimeout(from, peer))?;
                }
            }
        }
        Ok(())
    }

    /// Checks that a member that has just entered a term would still detect a rollback of its disk
    /// in the previous term. Runs rarely reach that case, so a copy of the core is told that it had
    /// acknowledged one more entry than it had `before`, and must stop.
    pub(super) fn try_past_bound(&self, me: Id, view: View<'_>, before: &Variables) -> Check {
        let term = before.status.term;
        let index = before.status.last.index.max(before.lost.index).next();

        let stops = view.is_stopped_by((term, index))
            || Excuse::ManyTerms.applies_if(self.spec.members[me].past.len() > PAST_TERMS_MAX);
        self.require(me, stops, "a new term hides no loss in an earlier one", || {
            format!("would not notice that it has lost index {index} in term {term}")
        })
    }

    /// Checks that the core of `me` remembers at least those votes and acknowledgements of the
    /// member `id` (its bound) that the specification requires.
    fn compare_bound(&self, me: Id, id: Id) -> Check {
        let own = self.bound(id, self.processes[me].bounds.get(&id).copied().unwrap_or_default());
        let Bound { acknowledged, vote, committed } = self.spec.members[me].bound(id);

        let covers_vote = own.vote.map(|(term, _)| term) >= vote.map(|(term, _)| term);
        let covers = covers_vote && own.acknowledged >= acknowledged && own.committed >= committed;
        self.require(me, covers, "a member remembers all that its peers report", || {
            format!("has too low a bound for #{id}")
        })
    }

    /// Converts what a core remembers of the votes and acknowledgements of `voter` to the
    /// specification's type. A vote that was never sent gets the invalid candidate `Id::MAX`.
    fn bound(&self, voter: Id, bound: probe::Bound) -> Bound {
        let ((term, index), vote, committed) = bound;

        // The core remembers only the candidate's node id, without the incarnation.
        let vote = vote.map(|(term, node)| {
            let mut ids = (0..self.members.len()).filter(|id| self.members[*id].node == node);
            (term.0, ids.find(|id| self.spec.has_voted(term.0, voter, *id)).unwrap_or(Id::MAX))
        });

        Bound { acknowledged: (term.0, index.0), vote, committed: entry(committed) }
    }
}
