//! Validates the exchange of reports, by which members detect a rollback.

use super::validator::{Validator, entry};
use crate::checkers::Check;
use crate::common::coverage::World;
use crate::common::excuse::Excuse;
use holm_raft_core::probe::{self, Variables, View};
use holm_spec::{Action, Bound, Id};

/// By the guarantees, a peer is connected if it responds within this time or an election timeout.
const POLL_TIMEOUT_MILLIS: u64 = 1_000;
/// Peers that keep reconnecting delay an election by at most this many poll timeouts.
const DELAY_TIMEOUTS_MAX: u64 = 3;
/// A member checks its own position in this many terms after its start.
const PAST_TERMS_MAX: usize = 64;

impl Validator {
    pub(super) fn exchange(&mut self, me: Id, view: View<'_>) -> Check {
        for (member, bound) in view.bounds() {
            let peer = self.id(member);
            if self.processes[me].bounds.insert(peer, bound) != Some(bound) {
                let result = self.take(me, Action::Remember(peer, self.bound(peer, bound)));
                let is_replaced = self.members[peer + 1..].iter().any(|it| it.node == member.node);
                if !Excuse::ReplacedIncarnation.applies_if(result.is_err() && is_replaced) {
                    result?;
                }
            }
        }
        let current: Vec<_> = view.connections().map(|(peer, it)| (self.id(peer), it)).collect();
        let find = |id: Id| current.iter().find(|(peer, _)| *peer == id).map(|(_, it)| it);
        while let Some(&peer) =
            self.processes[me].connections.keys().find(|it| find(**it).is_none())
        {
            self.processes[me].connections.remove(&peer);
            self.take(me, Action::Disconnect(peer))?;
        }
        for &(peer, probe::Connection { first_round, .. }) in &current {
            if self.processes[me].connections.insert(peer, first_round) != Some(first_round) {
                self.take(me, Action::Connect(peer))?;
            }
        }
        let millis = |ticks: u32| u64::from(ticks) * view.config().tick_millis;
        let timeout = POLL_TIMEOUT_MILLIS.max(millis(view.config().election_ticks));
        let is_delay_over = millis(view.waited_ticks()) >= DELAY_TIMEOUTS_MAX * timeout;
        for &(peer, connection) in &current {
            let awaited = self.spec.members[me].connections[&peer].awaited.keys();
            for from in awaited.copied().collect::<Vec<_>>() {
                if find(from).is_some_and(|it| it.response_round >= connection.first_round) {
                    self.take(me, Action::ReceiveReport(from, peer))?;
                    [me, peer].into_iter().try_for_each(|id| self.compare_bound(me, id))?;
                } else if millis(connection.age_ticks) >= timeout || (from == peer && is_delay_over)
                {
                    self.take(me, Action::PollTimeout(from, peer))?;
                }
            }
        }
        Ok(())
    }

    /// Few members enter a new term before they learn of a rollback. So a copy of the core is told
    /// of an acknowledgement beyond the end of the term that it has just left.
    pub(super) fn try_past_bound(&self, me: Id, view: View<'_>, before: &Variables) -> Check {
        let (term, index) =
            (before.status.term, before.status.last.index.max(before.lost.index).next());
        let stops = self.assumptions.world == World::Core
            || view.is_stopped_by((term, index))
            || Excuse::ManyTerms.applies_if(self.spec.members[me].past.len() > PAST_TERMS_MAX);
        self.require(me, stops, "a new term hides no loss in an earlier one", || {
            format!("would not notice that it has lost index {index} in term {term}")
        })
    }

    fn compare_bound(&self, me: Id, id: Id) -> Check {
        let own = self.bound(id, self.processes[me].bounds.get(&id).copied().unwrap_or_default());
        let Bound { acknowledged, vote, committed } = self.spec.members[me].bound(id);
        let covers_vote = own.vote.map(|(term, _)| term) >= vote.map(|(term, _)| term);
        let covers = covers_vote && own.acknowledged >= acknowledged && own.committed >= committed;
        self.require(me, covers, "a member remembers all that its peers report", || {
            format!("has too low a bound for #{id}")
        })
    }

    /// The core remembers only the candidate's node id, without the incarnation.
    fn bound(&self, voter: Id, ((term, index), vote, committed): probe::Bound) -> Bound {
        let vote = vote.map(|(term, node)| {
            let mut ids = (0..self.members.len()).filter(|id| self.members[*id].node == node);
            (term.0, ids.find(|id| self.spec.has_voted(term.0, voter, *id)).unwrap_or(Id::MAX))
        });
        Bound { acknowledged: (term.0, index.0), vote, committed: entry(committed) }
    }
}
