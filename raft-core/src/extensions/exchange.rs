//! The exchange of [`Report`]s, which reveals a [rollback](crate::extensions::rollback) before an election and
//! a [divergence](crate::extensions::divergence) before replication. A rollback implies a restart, and so a new
//! connection; established connections are therefore not checked again.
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

pub(crate) mod report;
#[cfg(test)]
mod tests;

pub(crate) use report::Kind;
pub use report::Report;

use crate::extensions::history::{History, LEADERSHIPS_MAX};
use crate::extensions::rollback::{Position, Rollback};
use crate::mutation::bug;
use crate::probe::Probe;
use crate::protocol::raft::{Core, Raft, Role};
use crate::vocabulary::configuration::{Configuration, MemberRole};
use crate::vocabulary::message::{Ballot, Body, Message};
use crate::vocabulary::types::{EntryId, MemberId, Term};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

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
pub(crate) const RECENT_LEADERSHIPS: usize = 8;

/// A member's state for the exchange of reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Exchange {
    pub(crate) is_on: bool,
    /// The first terms that this member has entered since its start, each with its position before.
    pub(crate) past_terms: Vec<(Term, Position)>,
    /// Whether this member has accepted a leader's message since its start.
    pub(crate) has_followed: bool,
    /// Rises on each tick in which a new peer's response is awaited, and otherwise falls.
    pub(crate) waited_ticks: u32,
    pub(crate) bounds: BTreeMap<MemberId, Position>,
    pub(crate) rollbacks: BTreeMap<MemberId, Rollback>,
    pub(crate) history: History,
    pub(crate) has_unsaved_history: bool,
    pub(crate) connections: BTreeMap<MemberId, Connection>,
    /// The number in current requests. Each poll and each check raises it.
    round: u64,
    pub(crate) outbox: Vec<(MemberId, Report)>,
}

/// The state of the exchange with one connected peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Connection {
    /// The rounds in which the peer connected, was last polled, and has last responded.
    pub(crate) first_round: u64,
    poll_round: u64,
    pub(crate) response_round: u64,
    /// The round of the open check, or `None` if the peer has passed.
    check_round: Option<u64>,
    /// The peer's bound at the start of the latest check.
    expected: Position,
    /// Whether a response has failed the open check.
    is_suspect: bool,
    /// Whether the peer runs a version that exchanges no reports.
    pub(crate) is_outdated: bool,
    /// The term in which the peer leads, with a history that agrees with this member's.
    pub(crate) verified_term: Term,
    /// The last entry that the peer has reported as committed, if that agrees with this member.
    committed: Option<EntryId>,
    /// The peer's latest election message that may not count yet.
    held: Option<Message>,
    pub(crate) age_ticks: u32,
    /// The ticks until a request may be repeated.
    retry_ticks: u32,
}

impl Raft {
    /// Enables the detection of reverted disks and of a second history.
    pub(crate) fn enable_reports(&mut self, history: &[u8]) {
        self.core.exchange.is_on = true;
        self.core.exchange.history = History::decode(history).unwrap_or_default();
    }

    /// Polls the peers, and checks the one that has connected.
    pub(crate) fn on_connected(&mut self, peer: MemberId) {
        self.record_progress();
        let is_learner = |id| self.configuration().role(id) == Some(MemberRole::Learner);
        let may_count_vote =
            !is_learner(peer) && (!is_learner(self.core.config.me) || self.leader().is_none());
        let exchange = &mut self.core.exchange;
        let first_round = exchange.round + 1;
        exchange.connections.retain(|member, _| member.node != peer.node);
        exchange.connections.insert(peer, Connection { first_round, ..Connection::default() });
        for (member, connection) in &mut exchange.connections {
            if may_count_vote || *member == peer {
                (connection.poll_round, connection.retry_ticks) = (first_round, 0);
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
    pub(crate) fn receive_report(&mut self, from: MemberId, report: &Report) {
        if report.sender != from.incarnation {
            return;
        }
        self.record_progress();
        let me = self.core.config.me;
        // The positions of two histories are not comparable.
        let is_comparable = !self.core.has_diverged && !self.core.is_forked(report);
        if let Some(bound) = report.bounds.get(&me).filter(|_| is_comparable) {
            self.check_own_position(*bound);
        }
        if let Some(connection) = self.core.exchange.connections.get_mut(&from) {
            connection.committed = is_comparable.then_some(report.committed);
        }
        match report.kind {
            Kind::Request => self.send_report(from, Kind::Response, Some(report)),
            Kind::Response | Kind::Substitute if report.request.0 == self.core.config.boot => {
                let content = is_comparable.then_some(report);
                self.core.on_response(from, report.request.1, content);
            }
            _ => {}
        }
        self.compare_history(from, report);
    }

    /// Returns the message if it may be handled now. An election message may be held until later.
    pub(crate) fn admit(&mut self, message: Message) -> Option<Message> {
        let (core, from, body) = (&self.core, message.from, &message.body);
        if !core.exchange.is_on {
            return Some(message);
        }
        if core.is_rolled_back(from) || core.is_rolled_back(message.to) {
            return None;
        }
        if body.is_for_election() && !core.counts_in_elections(from) {
            self.core.exchange.connections.get_mut(&from)?.held = Some(message);
            return None;
        }
        let affects_leader =
            body.is_from_leader() || (message.term > core.term && self.leader().is_some());
        let agrees =
            || core.exchange.connections.get(&from).is_some_and(|it| it.committed.is_some());
        if affects_leader && !agrees() && !core.has_diverged {
            self.request_report(from);
            return None;
        }
        match body {
            Body::Vote { .. } => self.core.record_vote(from, message.term, from),
            Body::Voted(Ballot::Granted) => self.core.record_vote(from, message.term, message.to),
            _ => {}
        }
        Some(message)
    }

    pub(crate) fn tick_exchange(&mut self) {
        let core = &mut self.core;
        core.exchange.waited_ticks = if core.has_new_peer() {
            core.exchange.waited_ticks.min(core.grace_ticks().saturating_mul(2) - 1) + 1
        } else {
            core.exchange.waited_ticks.saturating_sub(1)
        };
        for connection in self.core.exchange.connections.values_mut() {
            connection.age_ticks = connection.age_ticks.saturating_add(1);
            connection.retry_ticks = connection.retry_ticks.saturating_sub(1);
        }
    }

    /// Sends the requests that are due, and handles the held messages that now count.
    pub(crate) fn advance_exchange(&mut self, observe: &mut impl FnMut(Probe<'_>)) {
        observe(Probe::Exchanging(self));
        let connections = self.core.exchange.connections.iter();
        let is_open = |it: &Connection| it.check_round.is_some() || it.awaits(u64::MAX);
        let pending = connections.filter(|(_, it)| is_open(it) || it.held.is_some());
        for peer in pending.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            let Some(connection) = self.core.exchange.connections.get_mut(&peer) else { continue };
            let held = connection.held.take();
            if is_open(connection) {
                self.request_report(peer);
            }
            if let Some(message) = held {
                observe(Probe::Releasing(self, &message));
                self.on_message(message);
                observe(Probe::Stepped(self));
            }
        }
    }

    /// Requests a peer's report, unless a recent request may still be in flight.
    pub(crate) fn request_report(&mut self, peer: MemberId) {
        let factor = if self.core.is_transmitting_with(peer.node) { BUSY_LINK_FACTOR } else { 1 };
        let retry_ticks = self.core.timeout_with(peer.node).saturating_mul(factor);
        let connection = self.core.exchange.connections.get_mut(&peer);
        if let Some(connection) = connection.filter(|it| it.retry_ticks == 0) {
            connection.retry_ticks = retry_ticks;
            self.send_report(peer, Kind::Request, None);
        }
    }

    pub(crate) fn notify_peers(&mut self) {
        for peer in self.core.exchange.connections.keys().copied().collect::<Vec<_>>() {
            self.send_report(peer, Kind::Notification, None);
        }
    }

    fn send_report(&mut self, to: MemberId, kind: Kind, request: Option<&Report>) {
        let (is_leader, core) = (matches!(self.role, Role::Leader(_)), &mut self.core);
        let mut report = Report { kind, is_leader, position: core.position(), ..Report::default() };
        report.sender = core.config.me.incarnation;
        report.request = request.map_or((core.config.boot, core.exchange.round), |it| it.request);
        // What a diverged member remembers must not stop the history that continues.
        if !core.has_diverged {
            report.committed = core.last_committed();
            report.bounds = core.bounds_for(to);
            let oldest = request.filter(|_| is_leader).map(|request| request.committed.term);
            let chain = (0..LEADERSHIPS_MAX).zip(core.exchange.history.chain(core.log.last().term));
            let needed = chain.take_while(|(count, (term, _))| {
                *count < RECENT_LEADERSHIPS || oldest.is_some_and(|oldest| *term >= oldest)
            });
            report.history = History(needed.map(|(_, leadership)| leadership).collect());
        }
        if let Some(Rollback { bound, position }) = core.exchange.rollbacks.get(&core.config.me) {
            report.position = *position;
            report.bounds.insert(core.config.me, *bound);
        }
        core.exchange.outbox.push((to, report));
    }
}

impl Connection {
    /// Whether the peer has yet to respond to a poll of `round` or earlier.
    fn awaits(&self, round: u64) -> bool {
        self.response_round < self.poll_round.min(round)
    }
}

impl Core {
    /// Returns the newest entry that a connected peer has reported as committed.
    pub(crate) fn last_committed_by_peers(&self) -> EntryId {
        bug!(PeerCommitsIgnored => return EntryId::ZERO);
        self.exchange.connections.values().filter_map(|it| it.committed).max().unwrap_or_default()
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
        self.exchange.has_followed |= is_accepted && self.exchange.is_on;
        is_accepted
    }

    pub(crate) fn grace_ticks(&self) -> u32 {
        let timeout = self.timeouts.effective_ticks.max(self.config.ticks(POLL_TIMEOUT_MILLIS));
        timeout.saturating_mul(GRACE_TIMEOUTS)
    }

    fn has_new_peer(&self) -> bool {
        self.exchange.connections.iter().any(|(peer, it)| self.awaits_poll((*peer, it), it))
    }

    /// Whether the poll that the connection `cause` has started still waits for `peer`.
    fn awaits_poll(&self, (peer, polled): (MemberId, &Connection), cause: &Connection) -> bool {
        let timeout = self.timeout_with(peer.node).max(self.config.ticks(POLL_TIMEOUT_MILLIS));
        polled.awaits(cause.first_round) && cause.age_ticks < timeout
    }

    fn counts_in_elections(&self, sender: MemberId) -> bool {
        bug!(ElectionSkipsReports => return true);
        let connections = &self.exchange.connections;
        connections.get(&sender).is_some_and(|sender| {
            sender.check_round.is_none()
                && !self.awaits_new_peer()
                && !connections.iter().any(|(peer, it)| self.awaits_poll((*peer, it), sender))
        })
    }

    /// Starts checking a connected peer against its current bound.
    fn begin_check(&mut self, peer: MemberId) {
        let (expected, exchange) = (self.bound_of(peer), &mut self.exchange);
        let Some(connection) = exchange.connections.get_mut(&peer) else { return };
        exchange.round += 1;
        (connection.check_round, connection.expected) = (Some(exchange.round), expected);
        (connection.is_suspect, connection.retry_ticks) = (false, 0);
    }

    /// Handles a response to a request of `round`. `report` is `None` for another history.
    fn on_response(&mut self, from: MemberId, round: u64, report: Option<&Report>) {
        let exchange = &mut self.exchange;
        let Some(connection) = exchange.connections.get_mut(&from) else { return };
        if !(connection.first_round..=exchange.round).contains(&round) {
            return;
        }
        let is_poll = connection.awaits(round);
        connection.response_round = connection.response_round.max(round);
        connection.is_outdated = report.is_some_and(|report| report.kind == Kind::Substitute);
        if connection.check_round.is_some_and(|check_round| round >= check_round) {
            exchange.finish_check(from, report);
        }
        // Bounds rise all the time under load, so checks would start each other without end if
        // their responses counted as polls.
        for (member, bound) in report.iter().filter(|_| is_poll).flat_map(|it| &it.bounds) {
            self.raise_bound(*member, *bound);
            let connection = self.exchange.connections.get(member).filter(|_| *member != from);
            if connection.is_some_and(|it| it.expected.is_behind(*bound)) {
                self.begin_check(*member);
            }
        }
    }

    /// Selects the bounds for a report: those of both ends, of the voters, and the newest others.
    fn bounds_for(&self, to: MemberId) -> BTreeMap<MemberId, Position> {
        let is_needed = |id| id == to || id == self.config.me || self.configuration().is_voter(id);
        let (needed, mut others): (Vec<_>, Vec<_>) =
            self.exchange.bounds.clone().into_iter().partition(|(id, _)| is_needed(*id));
        others.sort_by_key(|(_, bound)| core::cmp::Reverse((bound.voted, bound.progress)));
        needed.into_iter().chain(others.into_iter().take(OTHER_BOUNDS_MAX)).collect()
    }

    /// Limits the memory for the bounds of former members.
    fn forget_former_members(&mut self) {
        if self.exchange.bounds.len() > 2 * Configuration::MEMBERS_MAX {
            let configuration = self.configuration().clone();
            self.exchange.bounds.retain(|member, _| configuration.contains(*member));
        }
    }
}

impl Exchange {
    /// Evaluates a peer's response to its open check. A failed check is repeated.
    fn finish_check(&mut self, peer: MemberId, mut report: Option<&Report>) {
        bug!(PeerRollbackIgnored => report = None);
        let Some(connection) = self.connections.get_mut(&peer) else { return };
        let rollback = report.map(|report| {
            let mut bound = report.bounds.get(&peer).copied().unwrap_or_default();
            // A peer of an older version keeps running, and a leader may bring it up to date. It
            // must still not vote in the term whose vote it may have lost.
            if connection.is_suspect && self.rollbacks.contains_key(&peer) {
                bound.voted = connection.expected.progress.0.max(connection.expected.voted).next();
            }
            Rollback { bound: bound.join(connection.expected), position: report.position }
        });
        let Some(rollback) = rollback.filter(|it| it.position.is_behind(it.bound)) else {
            (connection.check_round, connection.retry_ticks) = (None, 0);
            self.rollbacks.remove(&peer);
            return;
        };
        // A substitute may be slightly stale, so it takes a second one.
        if core::mem::replace(&mut connection.is_suspect, true) || !connection.is_outdated {
            self.rollbacks.entry(peer).or_insert(rollback);
        }
        self.round += 1;
        connection.check_round = Some(self.round);
    }
}
