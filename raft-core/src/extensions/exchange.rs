//! Detects reverted disks. Members exchange [`Report`]s, which reveal a [`rollback`] before an
//! election and a [`divergence`] before replication. A rollback implies a restart, and so a new
//! connection; established connections are therefore not checked again.
//!
//! A member's *position* is the part of its state that never decreases. A *bound* is a position
//! that the member is known to have reached.
//!
//! 1. When a peer connects, a member *polls* it for its bounds. If the peer may vote, the member
//!    polls its other peers too. Election messages wait for these responses, up to a timeout.
//! 2. A peer's election messages also wait until it has passed a *check*: it has responded with a
//!    position that is not behind its bound. The request follows the bound, so a delayed response
//!    causes no false alarm. A poll that raises the bound starts a new check.
//! 3. A member helps to elect no log that lacks an entry that a peer has reported as committed.
//! 4. A follower accepts a leader's entries only after comparing their histories. A new leader
//!    sends its report ahead of its first entry, so a failover takes no extra round trip.
//! 5. A peer deposes no leader unless its committed entries are known to agree.

mod divergence;
mod history;
pub(crate) mod report;
mod rollback;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use history::History;
pub use report::Report;
pub use rollback::Rollback;

use crate::mutation::bug;
use crate::probe::{Probe, Unhandled};
use crate::protocol::deadline::{NEXT_TICK, NO_DEADLINE};
use crate::protocol::raft::{Core, Raft};
use crate::vocabulary::{
    Ballot, Body, Configuration, EntryId, Incarnation, MemberId, MemberRole, Message, Term,
};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use history::LEADERSHIPS_MAX;
use report::{Kind, RequestId};
use rollback::{Position, TermEnd};

/// The longest time for which a silent peer delays elections, unless its round trips take longer.
const POLL_TIMEOUT_MILLIS: u64 = 1_000;
/// The number of poll timeouts for which peers that keep connecting can delay elections, and for
/// which a leader of another history may be about to step down.
const GRACE_TIMEOUTS: u32 = 3;
/// A request is repeated this many times less often while data is in transit on the link.
const BUSY_LINK_FACTOR: u32 = 8;
/// The number of bounds in a report besides those of the voters. A peer with an older log may still
/// count the votes of learners and former members.
const OTHER_BOUNDS_MAX: usize = 8;
/// The number of leaderships in a report, unless a follower requests more.
const RECENT_LEADERSHIPS: usize = 8;
/// Beyond this number of bounds, those of former members are discarded.
const BOUNDS_MAX: usize = 2 * Configuration::MEMBERS_MAX;

/// A member's state for the exchange of reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Exchange {
    /// Whether a leader's history has contradicted this member's.
    has_diverged: bool,
    /// The first terms that this member has left since its start.
    past_terms: Vec<TermEnd>,
    /// Whether this member has accepted a leader's message since its start.
    has_followed: bool,
    /// Rises on each tick in which a new peer's response is awaited, and otherwise falls.
    waited_ticks: u32,
    bounds: BTreeMap<MemberId, Position>,
    rollbacks: BTreeMap<MemberId, Rollback>,
    history: History,
    has_unsaved_history: bool,
    connections: BTreeMap<MemberId, Connection>,
    /// False only if no connection needs a response or holds a message, as on most ticks.
    may_be_pending: bool,
    /// The ticks since the start.
    ticks: u64,
    /// The number in current requests. Each poll and each check raises it.
    round: u64,
    outbox: Vec<(MemberId, Report)>,
}

/// The state of the exchange with one connected peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Connection {
    /// The rounds in which the peer connected, was last polled, and has last responded.
    first_round: u64,
    poll_round: u64,
    response_round: u64,
    /// The round of the open check, or `None` if the peer has passed.
    check_round: Option<u64>,
    /// The peer's bound at the start of the latest check.
    expected: Position,
    /// Whether a response has failed the open check.
    is_suspect: bool,
    /// The term in which the peer leads, with a history that agrees with this member's.
    verified_term: Term,
    /// The last entry that the peer has reported as committed, if that agrees with this member.
    committed: Option<EntryId>,
    /// The peer's latest election message that may not count yet.
    held: Option<Message>,
    connected_at_tick: u64,
    /// The tick from which a request may be repeated.
    retry_at_tick: u64,
}

impl Raft {
    /// Polls the peers, and checks the one that has connected.
    pub(crate) fn on_connected(&mut self, peer: MemberId) {
        self.record_progress();

        // Any peer may remember what the new one has forgotten. That matters only if this member
        // may count the new peer's vote.
        let is_learner = |id| self.configuration().role(id) == Some(MemberRole::Learner);
        let may_campaign = !is_learner(self.core.config.me) || self.leader().is_none();
        let may_count_vote = may_campaign && !is_learner(peer);

        // The connection replaces that of any incarnation of the same node.
        let exchange = &mut self.core.exchange;
        let first_round = exchange.round + 1;
        exchange.connections.retain(|member, _| member.node != peer.node);
        let connection =
            Connection { first_round, connected_at_tick: exchange.ticks, ..Connection::default() };
        exchange.connections.insert(peer, connection);

        for (member, connection) in &mut exchange.connections {
            if may_count_vote || *member == peer {
                connection.poll_round = first_round;
                connection.retry_at_tick = 0;
            }
        }

        self.core.begin_check(peer);
        self.core.forget_former_members();
    }

    /// Forgets the connection to a peer.
    pub(crate) fn on_disconnected(&mut self, peer: MemberId) {
        self.core.exchange.connections.remove(&peer);
    }

    /// Handles a peer's control message, which holds a report.
    pub(crate) fn on_control(&mut self, from: MemberId, data: &[u8]) {
        match Report::decode(data) {
            Some(report) => self.receive_report(from, &report),
            None => self.core.dropped.impossible += 1,
        }
    }

    /// Handles a peer's report.
    fn receive_report(&mut self, from: MemberId, report: &Report) {
        if report.sender != from.incarnation {
            return;
        }
        self.record_progress();

        // The positions of two histories are not comparable.
        let is_comparable = !self.core.has_diverged() && !self.core.is_forked(report);
        let mut own_bound = report.bounds.get(&self.core.config.me);
        bug!(ReportedRollbackIgnored => own_bound = None);
        if is_comparable && let Some(bound) = own_bound {
            self.check_own_position(*bound);
        }
        if let Some(connection) = self.core.exchange.connections.get_mut(&from) {
            // An older report may arrive after a newer one.
            let newest = connection.committed.unwrap_or_default().max(report.committed);
            connection.committed = is_comparable.then_some(newest);
        }

        // Round numbers start again at each boot, so a response to an earlier boot proves nothing.
        let is_for_this_boot = report.request.boot == self.core.config.boot;
        match report.kind {
            Kind::Request => self.send_report(from, Kind::Response, Some(report)),
            Kind::Response if is_for_this_boot => {
                let comparable_report = is_comparable.then_some(report);
                self.core.on_response(from, report.request.round, comparable_report);
            }
            _ => {}
        }

        self.compare_history(from, report);
    }

    /// Checks that the protocol may handle the message now, given what is known about rollbacks and
    /// divergence.
    pub(crate) fn screen_message(&mut self, message: &Message) -> Result<(), Unhandled> {
        self.admit(message)?;

        // A diverged member only keeps track of the leader, and must not depose it.
        let is_from_current_leader =
            message.term >= self.core.term && message.body.is_from_leader();
        if self.core.has_diverged() && !is_from_current_leader {
            return Err(Unhandled::Diverged);
        }
        Ok(())
    }

    /// Handles a message from a leader whose history may differ, without accepting its content.
    pub(crate) fn on_unverified_leader(&mut self, message: &Message) -> Unhandled {
        // A read index from another history means nothing in this log, so refuse the read.
        if let Body::ReadAt { boot, number, .. } = message.body {
            self.core.on_read_at(boot, number, None);
        } else {
            self.on_leader_contact(message.from);
        }

        if self.core.has_diverged() {
            return Unhandled::Diverged;
        }
        self.request_report(message.from);
        Unhandled::Unverified
    }

    /// Checks that the message may be handled now. An election message may be held until later.
    fn admit(&mut self, message: &Message) -> Result<(), Unhandled> {
        let core = &self.core;
        let from = message.from;
        let body = &message.body;

        // A member with a reverted disk could vote twice, or help to overwrite committed entries.
        if core.is_rolled_back(from) || core.is_rolled_back(message.to) {
            return Err(Unhandled::RolledBack);
        }

        // `advance_exchange` tries again once the sender's check has made progress.
        if body.is_for_election() && !core.counts_in_elections(from) {
            let connection = self.core.exchange.connections.get_mut(&from);
            connection.ok_or(Unhandled::NotConnected)?.held = Some(message.clone());
            self.core.exchange.may_be_pending = true;
            return Err(Unhandled::Held);
        }

        // A peer with another history must neither lead this member nor depose its leader.
        let deposes_leader = message.term > core.term && self.leader().is_some();
        let affects_leader = body.is_from_leader() || deposes_leader;
        if affects_leader && !core.exchange.agrees_with(from) && !core.has_diverged() {
            self.request_report(from);
            return Err(Unhandled::Unverified);
        }

        // Remember each vote, in case the voter forgets it. A candidate has voted for itself.
        match body {
            Body::Vote { .. } => self.core.record_vote(from, message.term, from),
            Body::Voted(Ballot::Granted) => self.core.record_vote(from, message.term, message.to),
            _ => {}
        }
        Ok(())
    }

    /// Advances the timers of the exchange by one tick.
    pub(crate) fn tick_exchange(&mut self) {
        // The count rises beyond the grace period, so that a short pause between new connections
        // does not let them delay elections again.
        let core = &mut self.core;
        core.exchange.waited_ticks = if core.has_new_peer() {
            let waited_ticks_max = core.grace_ticks().saturating_mul(2);
            core.exchange.waited_ticks.saturating_add(1).min(waited_ticks_max)
        } else {
            core.exchange.waited_ticks.saturating_sub(1)
        };

        core.exchange.ticks += 1;
    }

    /// Sends the requests that are due, and handles the held messages that now count.
    pub(crate) fn advance_exchange(&mut self, observe: &mut impl FnMut(Probe<'_>)) {
        observe(Probe::Exchanging(self));
        if !self.core.exchange.may_be_pending {
            return;
        }

        let pending = self.core.exchange.pending_peers();
        self.core.exchange.may_be_pending = !pending.is_empty();
        for peer in pending {
            let Some(connection) = self.core.exchange.connections.get_mut(&peer) else { continue };
            let held = connection.held.take();

            if connection.needs_response() {
                self.request_report(peer);
            }

            // `admit` holds the message again if it still may not count.
            if let Some(message) = held {
                observe(Probe::Releasing(self, &message));
                observe(Probe::Screened(self.on_message(message)));
                observe(Probe::Stepped(self));
            }
        }
    }

    /// Requests a peer's report, unless a recent request may still be in flight.
    fn request_report(&mut self, peer: MemberId) {
        let factor = if self.core.is_transmitting_with(peer.node) { BUSY_LINK_FACTOR } else { 1 };
        let retry_ticks = self.core.timeout_with(peer.node).saturating_mul(factor);

        let now = self.core.exchange.ticks;
        if let Some(connection) = self.core.exchange.connections.get_mut(&peer)
            && connection.retry_at_tick <= now
        {
            connection.retry_at_tick = now + u64::from(retry_ticks);

            // The response to this request also serves any earlier one that has not left yet.
            self.core
                .exchange
                .outbox
                .retain(|(to, report)| *to != peer || report.kind != Kind::Request);
            self.send_report(peer, Kind::Request, None);
        }
    }

    /// Sends this member's report to all connected peers.
    fn notify_peers(&mut self) {
        for peer in self.core.exchange.connections.keys().copied().collect::<Vec<_>>() {
            self.send_report(peer, Kind::Notification, None);
        }
    }

    /// Queues this member's report for a peer. `request` is the report that it responds to, if any.
    fn send_report(&mut self, to: MemberId, kind: Kind, request: Option<&Report>) {
        let is_leader = self.is_leader();
        let core = &mut self.core;
        let own_request = RequestId { boot: core.config.boot, round: core.exchange.round };
        let mut report = Report {
            kind,
            sender: core.config.me.incarnation,
            request: request.map_or(own_request, |request| request.request),
            is_leader,
            position: core.position(),
            ..Report::default()
        };

        // What a diverged member remembers must not stop the history that continues.
        if !core.has_diverged() {
            report.committed = core.last_committed();
            report.bounds = core.bounds_for(to, request);
            if kind == Kind::Request {
                core.name_connected_voters(&mut report);
            }

            // A follower needs its leader's history back to its own last committed entry.
            let follower_request = request.filter(|_| is_leader);
            let oldest_needed = follower_request.map(|request| request.committed.term);
            report.history = core.history_for_report(oldest_needed);
        }

        // A member that knows of its own rollback reports the evidence, so that every check fails.
        if let Some(Rollback { bound, position }) = core.exchange.rollbacks.get(&core.config.me) {
            report.position = *position;
            report.bounds.insert(core.config.me, bound.join(core.bound_of(core.config.me)));
        }

        core.exchange.outbox.push((to, report));
    }
}

impl Connection {
    /// Whether the peer has yet to respond to a poll of `round` or earlier.
    fn awaits(&self, round: u64) -> bool {
        self.response_round < self.poll_round.min(round)
    }

    /// Whether a check or a poll of the peer is open.
    const fn needs_response(&self) -> bool {
        self.check_round.is_some() || self.response_round < self.poll_round
    }
}

impl Core {
    /// Returns the newest entry that a connected peer has reported as committed.
    pub(crate) fn last_committed_by_peers(&self) -> EntryId {
        bug!(PeerCommitsIgnored => return EntryId::ZERO);
        let connections = self.exchange.connections.values();
        connections.filter_map(|connection| connection.committed).max().unwrap_or_default()
    }

    /// Whether elections wait for the first response of a peer that has just connected.
    pub(crate) fn awaits_new_peer(&self) -> bool {
        self.has_new_peer() && self.exchange.waited_ticks < self.grace_ticks()
    }

    /// Returns whether to accept a message from the leader of the current term. After a start, the
    /// first one waits for the new peers, because this member may have forgotten a later term.
    pub(crate) fn accept_leader(&mut self, leader: MemberId) -> bool {
        bug!(FollowerSkipsReports => self.exchange.has_followed = true);
        let is_accepted = self.shares_history_with(leader)
            && (self.exchange.has_followed || !self.awaits_new_peer());

        if is_accepted {
            self.exchange.has_followed = true;
        }
        is_accepted
    }

    /// Returns the grace period of [`GRACE_TIMEOUTS`] in ticks.
    fn grace_ticks(&self) -> u32 {
        let timeout = self.timeouts.effective_ticks().max(self.config.ticks(POLL_TIMEOUT_MILLIS));
        timeout.saturating_mul(GRACE_TIMEOUTS)
    }

    /// Whether a peer that has recently connected has yet to respond for the first time.
    fn has_new_peer(&self) -> bool {
        self.exchange.may_be_pending
            && self
                .exchange
                .connections
                .iter()
                .any(|(peer, connection)| self.awaits_poll(*peer, connection, connection))
    }

    /// Whether the poll that the connection `cause` has started still waits for `peer`, whose own
    /// connection is `polled`. A silent peer is awaited only up to a timeout.
    fn awaits_poll(&self, peer: MemberId, polled: &Connection, cause: &Connection) -> bool {
        let timeout = || self.timeout_with(peer.node).max(self.config.ticks(POLL_TIMEOUT_MILLIS));
        polled.awaits(cause.first_round) && self.exchange.age_ticks(cause) < timeout()
    }

    /// Whether the election messages of `sender` may be handled: it has passed its check, and no
    /// response that could reveal a rollback is outstanding.
    fn counts_in_elections(&self, sender: MemberId) -> bool {
        bug!(ElectionSkipsReports => return true);
        let connections = &self.exchange.connections;
        let Some(connection) = connections.get(&sender) else { return false };
        if connection.check_round.is_some() || self.awaits_new_peer() {
            return false;
        }

        !connections.iter().any(|(peer, polled)| self.awaits_poll(*peer, polled, connection))
    }

    /// Starts checking a connected peer against its current bound.
    fn begin_check(&mut self, peer: MemberId) {
        let expected = self.bound_of(peer);
        let exchange = &mut self.exchange;
        let Some(connection) = exchange.connections.get_mut(&peer) else { return };

        // Only a response to the new round is certain to be newer than the bound.
        exchange.round += 1;
        exchange.may_be_pending = true;
        connection.check_round = Some(exchange.round);
        connection.expected = expected;
        connection.is_suspect = false;
        connection.retry_at_tick = 0;
    }

    /// Handles a peer's response to the request that this member sent in `round`. `report` is
    /// `None` if the peer has another history, so that its positions mean nothing here.
    fn on_response(&mut self, from: MemberId, round: u64, report: Option<&Report>) {
        let exchange = &mut self.exchange;
        let Some(connection) = exchange.connections.get_mut(&from) else { return };

        // A response from before this connection may describe the peer before its restart.
        if !(connection.first_round..=exchange.round).contains(&round) {
            return;
        }

        let is_poll = connection.awaits(round);
        connection.response_round = connection.response_round.max(round);

        bug!(DelayedResponseEndsCheck => if let Some(open) = &mut connection.check_round {
            *open = round;
        });
        if connection.check_round.is_some_and(|check_round| round >= check_round) {
            exchange.finish_check(from, report);
        }

        // Bounds rise all the time under load, so checks would start each other without end if
        // their responses counted as polls.
        if is_poll && let Some(report) = report {
            self.adopt_bounds(from, report);
        }
    }

    /// Raises the bounds to those that the peer `from` reports. Any other peer that was checked
    /// against a lower bound is checked again.
    fn adopt_bounds(&mut self, from: MemberId, report: &Report) {
        for (&member, &bound) in &report.bounds {
            self.raise_bound(member, bound);

            if member != from
                && let Some(connection) = self.exchange.connections.get(&member)
                && connection.expected.is_behind(bound)
            {
                self.begin_check(member);
            }
        }
    }

    /// Selects the leaderships for a report: the recent ones, and all from `oldest_needed` on.
    fn history_for_report(&self, oldest_needed: Option<Term>) -> History {
        let is_needed = |term| oldest_needed.is_some_and(|oldest| term >= oldest);
        let newest_first = self.exchange.history.chain(self.log.last().term).take(LEADERSHIPS_MAX);

        let selected = newest_first
            .enumerate()
            .take_while(|(count, (term, _))| *count < RECENT_LEADERSHIPS || is_needed(*term))
            .map(|(_, leadership)| leadership);
        History(selected.collect())
    }

    /// Selects the bounds for a report: those of both ends, of the voters, of the members that the
    /// `request` names, and the newest others.
    fn bounds_for(&self, to: MemberId, request: Option<&Report>) -> BTreeMap<MemberId, Position> {
        if self.exchange.bounds.len() <= OTHER_BOUNDS_MAX {
            return self.exchange.bounds.clone();
        }

        let is_named = |id| request.is_some_and(|request| request.bounds.contains_key(&id));
        let is_needed = |id| {
            id == to || is_named(id) || id == self.config.me || self.configuration().is_voter(id)
        };
        let (needed, mut others): (Vec<_>, Vec<_>) =
            self.exchange.bounds.clone().into_iter().partition(|(id, _)| is_needed(*id));

        // A node's replaced incarnations vote no more, and must not crowd out those that may.
        others.sort_by_cached_key(|(id, bound)| {
            Reverse((!self.exchange.is_replaced(*id, *bound), bound.voted, bound.progress))
        });
        needed.into_iter().chain(others.into_iter().take(OTHER_BOUNDS_MAX)).collect()
    }

    /// Gives each connected voter a bound in `request`, so that the response has one too. The
    /// recipient may have another configuration, and can't tell which incarnations vote here.
    fn name_connected_voters(&self, request: &mut Report) {
        for &peer in self.exchange.connections.keys() {
            if self.configuration().is_voter(peer) {
                request.bounds.entry(peer).or_default();
            }
        }
    }

    /// Limits the memory for the bounds of former members.
    fn forget_former_members(&mut self) {
        if self.exchange.bounds.len() > BOUNDS_MAX {
            let configuration = self.configuration().clone();
            self.exchange.bounds.retain(|member, _| configuration.contains(*member));
        }
    }
}

impl Exchange {
    /// Restores the stored history of leaderships. A corrupt one counts as empty.
    pub(crate) fn restore_history(&mut self, stored_history: &[u8]) {
        self.history = History::decode(stored_history).unwrap_or_default();
    }

    /// Asserts the invariant of `may_be_pending`.
    pub(crate) fn check(&self) {
        let is_flag_correct = self.may_be_pending || self.pending_peers().is_empty();
        assert!(is_flag_correct, "no pending connection is overlooked");
    }

    /// Returns the ticks until a request may be repeated, or a held message may count.
    pub(crate) const fn deadline(&self) -> u32 {
        if self.may_be_pending { NEXT_TICK } else { NO_DEADLINE }
    }

    /// Whether reports are waiting to be sent.
    pub(crate) const fn has_reports(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Removes the reports to send, each with its recipient.
    pub(crate) fn take_reports(&mut self) -> impl Iterator<Item = (MemberId, Report)> {
        self.outbox.drain(..)
    }

    pub(crate) const fn has_unsaved_history(&self) -> bool {
        self.has_unsaved_history
    }

    /// Returns the history for the driver to store, and considers it saved.
    pub(crate) const fn issue_history(&mut self) -> &History {
        self.has_unsaved_history = false;
        &self.history
    }

    /// Whether another incarnation of the same node is known to be further than `member`'s `bound`.
    fn is_replaced(&self, member: MemberId, bound: Position) -> bool {
        let first = MemberId::new(member.node, Incarnation(0));
        let last = MemberId::new(member.node, Incarnation(u64::MAX));
        self.bounds.range(first..=last).any(|(_, other)| other.progress > bound.progress)
    }

    fn age_ticks(&self, connection: &Connection) -> u32 {
        u32::try_from(self.ticks - connection.connected_at_tick).unwrap_or(u32::MAX)
    }

    /// Whether a peer's committed entries are known to agree with this member's.
    fn agrees_with(&self, peer: MemberId) -> bool {
        self.connections.get(&peer).is_some_and(|connection| connection.committed.is_some())
    }

    /// Returns the peers with an outstanding response or a held message.
    fn pending_peers(&self) -> Vec<MemberId> {
        self.connections
            .iter()
            .filter(|(_, connection)| connection.needs_response() || connection.held.is_some())
            .map(|(peer, _)| *peer)
            .collect()
    }

    /// Evaluates a peer's response to its open check. A failed check is repeated.
    fn finish_check(&mut self, peer: MemberId, mut report: Option<&Report>) {
        bug!(PeerRollbackIgnored => report = None);
        let rollback = report.and_then(|report| self.find_rollback(peer, report));
        let Some(connection) = self.connections.get_mut(&peer) else { return };

        let Some(rollback) = rollback else {
            // The peer has passed.
            connection.check_round = None;
            connection.retry_at_tick = 0;
            self.rollbacks.remove(&peer);
            return;
        };

        self.rollbacks.entry(peer).or_insert(rollback);
        connection.is_suspect = true;

        self.round += 1;
        connection.check_round = Some(self.round);
    }

    /// Returns the evidence if a peer reports a position behind the bound of its open check, or
    /// behind the bound that it reports for itself.
    fn find_rollback(&self, peer: MemberId, report: &Report) -> Option<Rollback> {
        let connection = self.connections.get(&peer)?;
        let expected = connection.expected;
        let mut bound = report.bounds.get(&peer).copied().unwrap_or_default();

        // A leader may bring the peer up to date before it stops. It must still not vote in the
        // term whose vote it may have lost.
        if connection.is_suspect && self.rollbacks.contains_key(&peer) {
            bound.voted = expected.progress.term.max(expected.voted).next();
        }

        let bound = bound.join(expected);
        let position = report.position;
        position.is_behind(bound).then_some(Rollback { bound, position })
    }
}
