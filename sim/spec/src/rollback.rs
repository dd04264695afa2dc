//! The detection of a disk that was reverted to an older copy. Holm implements it in
//! `raft-core/src/extensions/{exchange,exchange/rollback}.rs`.
//!
//! Votes and acknowledgements prove a lower *bound* on a member's state. A rollback implies a new
//! connection, on which a member polls its peers for their bounds. If no connected peer remembers
//! the loss, a second history can begin, which this specification does not describe.

use crate::{Check, Cluster, Entry, Guard, Id, Index, Member, Record, Term, require};
use std::collections::BTreeMap;

/// A lower bound on a member's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bound {
    /// The term and the index of its latest acknowledgement.
    pub acknowledged: (Term, Index),
    /// The term and the candidate of its latest vote.
    pub vote: Option<(Term, Id)>,
    /// The last committed entry that it has acknowledged.
    pub committed: Entry,
}

/// A member's state for one connected peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Connection {
    /// The reports that were requested when the peer connected and are in flight, by sender.
    pub awaited: BTreeMap<Id, Report>,
    /// The bound against which the peer is checked.
    pub expected: Bound,
    /// The last entry that the peer has reported as committed.
    pub committed: Entry,
}

/// The least that a polled member reports: what it knew at the time of the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Report {
    on_requester: Bound,
    on_new_peer: Bound,
    committed: Entry,
}

impl Cluster {
    /// Replaces the member's disk with an older copy. A restart follows.
    pub(crate) fn revert(&mut self, me: Id, disk: Record) -> Check {
        let is_witness = self.members[me].is_witness;
        self.members[me] = Member { disk, is_witness, is_reverted: true, ..Member::default() };
        Ok(())
    }

    /// Lets `me` remember `bound`: a vote and acknowledgements that `peer` has sent, and so must
    /// still have. The evidence comes from the peer's own messages, the leader or a report.
    pub(crate) fn remember(&mut self, me: Id, peer: Id, bound: Bound) -> Check {
        // A leader acknowledges nothing, so its own log counts instead.
        let (term, index) = bound.acknowledged;
        let led = self.leaderships.get(&term).filter(|leadership| leadership.leader == Some(peer));
        let held =
            led.map_or(self.progress(term, peer).acknowledged, |leadership| leadership.log.index);
        let has_voted = bound.vote.is_none_or(|(term, to)| self.has_voted(term, peer, to));
        let is_true = index <= held && has_voted && bound.committed <= self.committed;

        // A leader also sends a reverted member its old acknowledgement, under the current term.
        let rule = "a bound holds only true votes and acknowledgements";
        require(is_true || self.members[peer].is_reverted, rule)?;

        self.raise_bound(me, peer, bound);
        Ok(())
    }

    /// Connects `me` to `peer`. Either may have restarted from an older disk, so `me` requests
    /// reports of the votes and acknowledgements (bounds) that others remember of both.
    pub(crate) fn connect(&mut self, me: Id, peer: Id) -> Check {
        self.disconnect(me, peer)?;

        // Poll the new peer and, if both ends are voters, all other connected peers.
        let member = &self.members[me];
        let are_voters = [me, peer].iter().all(|id| self.is_voter(member.state.log, *id));
        let polled = member.connections.keys().copied().filter(|_| are_voters).chain([peer]);
        let report = |sender: &Member| Report {
            on_requester: sender.bound(me),
            on_new_peer: sender.bound(peer),
            committed: self.prefix(sender.state.log, sender.commit),
        };
        let awaited = polled.map(|id| (id, report(&self.members[id]))).collect();

        let connection =
            Connection { awaited, expected: member.bound(peer), committed: Entry::default() };
        self.members[me].connections.insert(peer, connection);
        Ok(())
    }

    /// Closes the connection to `peer`, and stops waiting for any report from that peer.
    pub(crate) fn disconnect(&mut self, me: Id, peer: Id) -> Check {
        self.members[me].connections.remove(&peer);
        for connection in self.members[me].connections.values_mut() {
            connection.awaited.remove(&peer);
        }
        Ok(())
    }

    /// Lets `me` receive the report that it requested of `from` when `peer` connected: the votes
    /// and acknowledgements (bounds) that `from` remembers of `me` and of `peer`.
    pub(crate) fn receive_report(&mut self, me: Id, from: Id, peer: Id) -> Check {
        let connections = &mut self.members[me].connections;
        let connection = connections.get_mut(&peer).ok_or(POLL)?;
        let report = connection.awaited.remove(&from).ok_or(POLL)?;

        connection.expected = connection.expected.join(report.on_new_peer);
        if let Some(sender) = connections.get_mut(&from) {
            sender.committed = sender.committed.max(report.committed);
        }

        self.raise_bound(me, peer, report.on_new_peer);
        self.raise_bound(me, me, report.on_requester);
        Ok(())
    }

    /// Lets `me` stop waiting for the report that it requested of `from` when `peer` connected.
    /// A member that does not respond in time does not count as connected.
    pub(crate) fn poll_timeout(&mut self, me: Id, from: Id, peer: Id) -> Check {
        let connection = self.members[me].connections.get_mut(&peer).ok_or(POLL)?;
        require(connection.awaited.remove(&from).is_some(), POLL)
    }

    /// Lets `me` begin to accept the messages of leaders after its start. Its peers must report
    /// first, because after a disk rollback it may have forgotten that its leader is deposed.
    pub(crate) fn follow(&mut self, me: Id) -> Check {
        let rule = "after a start, a follower waits for the reports of its new peers";
        self.guard(Guard::FollowerAwaitsReports, !self.members[me].awaits_new_peer(), rule)?;
        self.members[me].has_followed = true;
        Ok(())
    }

    /// Requires that `me` has not stopped because it detected a rollback of its own disk.
    pub(crate) fn is_running(&self, me: Id) -> Check {
        let rule = "a member that is behind its own bound stops";
        self.guard(Guard::RollbackStopsMember, !self.members[me].is_stopped, rule)
    }

    /// Checks that `me` may act on a vote or a vote request of `peer`: the requested reports on
    /// past votes and acknowledgements have arrived, and show no rollback of the peer's disk.
    pub(crate) fn counts_in_elections(&self, me: Id, peer: Id) -> Check {
        let connection = self.members[me].connections.get(&peer);
        let is_polled = connection.is_some_and(|connection| connection.awaited.is_empty());
        let has_reports = is_polled && !self.members[me].awaits_new_peer();
        self.guard(Guard::ElectionAwaitsReports, has_reports, "elections wait for all reports")?;

        let passes = connection.is_none_or(|connection| !self.is_behind(peer, connection.expected));
        self.guard(Guard::PeerIsChecked, passes, "a peer that is behind its bound is ignored")
    }

    /// Checks that a candidate's `log` is as up to date as each commit that peers report to `me`.
    pub(crate) fn covers_peer_commits(&self, me: Id, log: Entry) -> Check {
        let covers = self.members[me].connections.values().all(|peer| log >= peer.committed);
        let rule = "a candidate has every entry that a peer has reported as committed";
        self.guard(Guard::ElectionCoversPeerCommits, covers, rule)
    }

    /// Whether the member `id` lacks a vote or an entry that `bound` proves it once had.
    #[must_use]
    pub fn is_behind(&self, id: Id, bound: Bound) -> bool {
        let member = &self.members[id];
        let log = member.position().log;

        // A term that the member has entered since its start must not hide an earlier loss.
        let at_end_of = |term| match member.past.iter().find(|(next, _)| *next > term) {
            Some((_, state)) if !self.disabled.contains(&Guard::PastTermsAreChecked) => *state,
            _ => member.position(),
        };

        let has_lost_vote = bound.vote.is_some_and(|(term, candidate)| {
            let state = at_end_of(term);
            state.term < term || (state.term == term && state.vote != Some(candidate))
        });

        let (acknowledged_term, _) = bound.acknowledged;
        let state = at_end_of(acknowledged_term);
        let has_lost_entries = (state.term, state.log.index) < bound.acknowledged;
        has_lost_vote || has_lost_entries || log < bound.committed
    }

    /// Raises the bound that `me` remembers for `peer`. A member stops if it is behind its own.
    pub(crate) fn raise_bound(&mut self, me: Id, peer: Id, bound: Bound) {
        self.members[me].is_stopped |= peer == me && self.is_behind(me, bound);
        let known = self.members[me].bounds.entry(peer).or_default();
        *known = known.join(bound);
    }

    /// Empties the reports from the member `id`, which after a restart may know less than before.
    pub(crate) fn drop_reports_of(&mut self, id: Id) {
        for Member { connections, .. } in &mut self.members {
            if let Some(connection) = connections.get_mut(&id) {
                connection.committed = Entry::default();
            }

            for connection in connections.values_mut() {
                if let Some(report) = connection.awaited.get_mut(&id) {
                    *report = Report::default();
                }
            }
        }
    }
}

const POLL: &str = "a report responds to a poll";

impl Member {
    /// Returns the bound that this member remembers for the member `id`.
    #[must_use]
    pub fn bound(&self, id: Id) -> Bound {
        self.bounds.get(&id).copied().unwrap_or_default()
    }

    /// Returns the state that is compared with a bound. It includes the entries known to be lost.
    pub(crate) fn position(&self) -> Record {
        let Entry { term, index } = self.last_acknowledged();
        Record { log: Entry { term, index: index.max(self.state.log.index) }, ..self.state }
    }

    /// Whether a newly connected peer has yet to send its own report.
    pub(crate) fn awaits_new_peer(&self) -> bool {
        self.connections.iter().any(|(peer, connection)| connection.awaited.contains_key(peer))
    }
}

impl Bound {
    /// Returns the lowest bound that implies both bounds.
    fn join(self, other: Self) -> Self {
        Self {
            acknowledged: self.acknowledged.max(other.acknowledged),
            vote: self.vote.max(other.vote),
            committed: self.committed.max(other.committed),
        }
    }
}
