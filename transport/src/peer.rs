//! This member's state for one other member. A [`PeerHandle`] holds the send queue of the direct
//! link, the route through relays, the relay session and the statistics.

use crate::config::{Limits, Peer};
use crate::link::connection::Connection;
use crate::link::queue::{Item, Payload, Queue};
use crate::path::limits::{PeerLimits, SizeLimits};
use crate::path::window::WINDOW_BYTES_MAX;
use crate::path::{Path, PathEstimate, PathKind};
use crate::relay::session::{PeerSessions, RelayChannel};
use crate::status::{
    Counts, DropReason, HandshakeError, PeerStatus, Reachability, RefusalReason, Traffic,
};
use crate::transport::Inbound;
use crate::wire::frame::FrameKind;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{Backoff, MemberId, NodeId};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// The maximum number of accepted connections from one peer that wait for the peer's link task.
const ACCEPTED_MAX: usize = 4;
/// The minimum of [`PathEstimate::window_bytes`].
const ESTIMATED_WINDOW_BYTES_MIN: usize = 1 << 20;

/// Identifies one run of a member's process: the member id, and the random start id that its
/// transport generated at start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessId {
    pub(crate) member: MemberId,
    pub(crate) start_id: u64,
}

impl ProcessId {
    pub(crate) const fn new(member: MemberId, start_id: u64) -> Self {
        Self { member, start_id }
    }
}

/// The peer's process that was last reported to the application as up, if any. The lock is held
/// while an `Up` or `Down` event is delivered, which keeps these events in order.
pub(crate) type AnnouncedProcess = Arc<tokio::sync::Mutex<Option<ProcessId>>>;

/// The state that this member's tasks share about one peer.
#[derive(Debug)]
pub(crate) struct PeerHandle {
    pub(crate) node: NodeId,
    /// The send queue of the direct link to the peer.
    pub(crate) queue: Queue,
    /// The end-to-end session for frames that travel through relays.
    pub(crate) relay_channel: RelayChannel,
    config: Mutex<Peer>,
    routes: Mutex<Routes>,
    /// The measurements of the direct link and of the route through relays.
    direct_path: Mutex<Path>,
    relayed_path: Mutex<Path>,
    limits: Mutex<PeerLimits>,
    /// Cloned for each message to the peer that is partly sent.
    pub(crate) partly_sent: Arc<()>,
    pub(crate) announced: AnnouncedProcess,
    started_at: Instant,
    stats: Mutex<Stats>,
    inbound: mpsc::Sender<Inbound>,
    /// Passes accepted connections to the peer's link task.
    accepted: mpsc::Sender<Connection>,
    /// Tells the peer's link task to dial again, because the peer's address has changed.
    pub(crate) address_changed: Notify,
    /// Tells the peer's link task to close its connections, and to dial again.
    pub(crate) restart_requested: Notify,
    /// Tells the peer's link task that the reason for a refusal may have ended.
    pub(crate) redial_requested: Notify,
}

/// The current routes to a peer.
#[derive(Debug, Default)]
struct Routes {
    /// The peer's process and the direction of the direct link, while that link is up.
    link: Option<(ProcessId, Reachability)>,
    /// The route through relays, if one exists.
    relay_route: Option<RelayRoute>,
    /// The reason why the last direct link ended.
    link_error: Option<String>,
    /// Whether the peer was removed from the set of peers.
    is_removed: bool,
}

/// The route to a member through relays.
#[derive(Clone, Debug)]
pub(crate) struct RelayRoute {
    /// The process at the end of the route.
    pub(crate) process: ProcessId,
    /// The next hop: the first relay, to which this member has a direct link.
    pub(crate) next_hop: Arc<PeerHandle>,
    /// The smallest limits of this member and the relays.
    pub(crate) limits: SizeLimits,
}

#[derive(Debug)]
struct Stats {
    member: Option<MemberId>,
    reached: Reachability,
    since: Instant,
    round_trip: Option<Duration>,
    sent: Traffic,
    received: Traffic,
    dropped: Counts<DropReason>,
    dials_failed: u64,
    duplicates: u64,
    last_error: Option<String>,
    /// The latest refusal of a handshake, with its time. A failed dial would hide it as last error.
    refusal: Option<(Instant, HandshakeError)>,
    /// The latest sign that two processes run as the peer, with its time.
    clone_error: Option<(Instant, String)>,
}

/// The time by which a refusal outlasts the pause after which the refused process dials again.
const REFUSAL_MARGIN: Duration = Duration::from_secs(10);

impl PeerHandle {
    /// Returns the handle, and the receiver from which the peer's link task takes accepted
    /// connections.
    pub(crate) fn new(
        config: Peer,
        limits: Limits,
        started_at: Instant,
        inbound: mpsc::Sender<Inbound>,
    ) -> (Self, mpsc::Receiver<Connection>) {
        let (accepted, receiver) = mpsc::channel(ACCEPTED_MAX);
        let stats = Stats {
            member: None,
            reached: Reachability::Not,
            since: Instant::now(),
            round_trip: None,
            sent: Traffic::default(),
            received: Traffic::default(),
            dropped: Counts::default(),
            dials_failed: 0,
            duplicates: 0,
            last_error: None,
            refusal: None,
            clone_error: None,
        };

        let peer = Self {
            node: config.node,
            queue: Queue::new(limits),
            relay_channel: RelayChannel::new(limits),
            config: Mutex::new(config),
            routes: Mutex::default(),
            direct_path: Mutex::new(Path::new(PathKind::Direct, None, Duration::ZERO)),
            relayed_path: Mutex::new(Path::new(PathKind::Relayed, None, Duration::ZERO)),
            limits: Mutex::default(),
            partly_sent: Arc::default(),
            announced: AnnouncedProcess::default(),
            started_at,
            stats: Mutex::new(stats),
            inbound,
            accepted,
            address_changed: Notify::new(),
            restart_requested: Notify::new(),
            redial_requested: Notify::new(),
        };
        (peer, receiver)
    }

    /// Passes an accepted connection to the peer's link task. Fails if too many connections are
    /// already waiting.
    pub(crate) fn pass_connection(&self, connection: Connection) -> Result<(), ()> {
        self.accepted.try_send(connection).map_err(|_| ())
    }

    /// Returns the peer's configuration: its address, its key, and whether this member dials it.
    pub(crate) fn config(&self) -> Peer {
        lock(&self.config).clone()
    }

    /// Replaces the peer's configuration. A new key restarts the direct link and discards the relay
    /// sessions. A new address is dialled while the connection stays open.
    pub(crate) fn set_config(&self, config: Peer) {
        let previous = std::mem::replace(&mut *lock(&self.config), config.clone());
        if previous.key != config.key {
            self.relay_channel.with_sessions(|sessions| *sessions = PeerSessions::default());
            self.restart_requested.notify_one();
        } else if previous != config {
            self.address_changed.notify_one();
        }
    }

    /// Queues `payload` for the peer, on the direct link if that is up and otherwise on the route
    /// through relays. A failure is counted in the peer's statistics.
    pub(crate) fn send(self: &Arc<Self>, payload: Payload) -> Result<(), DropReason> {
        let is_linked = self.queue.member().is_some();
        let result = if is_linked { self.queue.send(payload) } else { self.send_relayed(payload) };
        result.inspect_err(|reason| self.record_dropped(*reason, 1))
    }

    /// Queues the pong for a ping that arrived through relays. Fails if this member has no route
    /// through relays: a pong on the direct link would be mistaken for a measurement of that link.
    pub(crate) fn send_relayed_pong(self: &Arc<Self>, timestamp: u64) -> Result<(), DropReason> {
        self.send_relayed(Payload::Signal(FrameKind::Pong, timestamp))
    }

    /// Queues `payload` on the link to the next hop of the peer's relay route.
    fn send_relayed(self: &Arc<Self>, payload: Payload) -> Result<(), DropReason> {
        let RelayRoute { process, next_hop, .. } = self.relay_route().ok_or(DropReason::NoLink)?;
        match &payload {
            Payload::Message(message) if message.to != process.member => {
                Err(DropReason::OtherIncarnation)
            }
            _ => next_hop.queue.send_relayed(payload, self),
        }
    }

    /// Returns the route to the peer through relays, if one exists.
    pub(crate) fn relay_route(&self) -> Option<RelayRoute> {
        lock(&self.routes).relay_route.clone()
    }

    /// Sets or clears the route to the peer through relays. A removed peer never gets a route.
    pub(crate) fn set_relay_route(&self, relay_route: Option<RelayRoute>) {
        let mut routes = lock(&self.routes);
        routes.relay_route = relay_route.filter(|_| !routes.is_removed);
    }

    /// Returns whether the peer has a route through relays.
    pub(crate) fn has_relay_route(&self) -> bool {
        lock(&self.routes).relay_route.is_some()
    }

    /// Returns the limits of the route through relays, if one exists.
    pub(crate) fn route_limits(&self) -> Option<SizeLimits> {
        lock(&self.routes).relay_route.as_ref().map(|route| route.limits)
    }

    /// Locks this member's knowledge of the peer's own limits.
    pub(crate) fn limits(&self) -> MutexGuard<'_, PeerLimits> {
        lock(&self.limits)
    }

    /// Locks the measurements of one of the two paths to the peer.
    pub(crate) fn path(&self, kind: PathKind) -> MutexGuard<'_, Path> {
        match kind {
            PathKind::Direct => lock(&self.direct_path),
            PathKind::Relayed => lock(&self.relayed_path),
        }
    }

    /// Discards the measurements of a path, which a new connection or route has replaced.
    /// `round_trip` is the round-trip time of the handshake.
    pub(crate) fn reset_path(&self, kind: PathKind, round_trip: Option<Duration>) {
        *self.path(kind) = Path::new(kind, round_trip, self.started_at.elapsed());
    }

    /// Returns the measurements of the direct link if that is up, and otherwise of the route
    /// through relays. Returns `None` without a path, or before its first round-trip time.
    pub(crate) fn path_estimate(&self) -> Option<PathEstimate> {
        let route = if self.queue.member().is_some() { None } else { Some(self.relay_route()?) };
        let kind = if route.is_some() { PathKind::Relayed } else { PathKind::Direct };
        let bytes_max = match &route {
            Some(route) => route.limits.relay_queue_bytes.min(WINDOW_BYTES_MAX),
            None => WINDOW_BYTES_MAX,
        };

        // Data waits in the queue of the next hop. Each partly sent message holds a clone of
        // `partly_sent`.
        let next_hop = route.as_ref().map_or(self, |route| &*route.next_hop);
        let destination = route.is_some().then_some(self.node);
        let is_queued =
            next_hop.queue.has_data_for(destination) || Arc::strong_count(&self.partly_sent) > 1;
        let is_congested = next_hop.queue.is_congested(destination);

        // A route overestimates its rate while the window of its first link holds the data back.
        let mut bytes_per_second = self.path(kind).window.rate();
        if is_congested && let Some(link_rate) = next_hop.path(PathKind::Direct).window.rate() {
            bytes_per_second = Some(bytes_per_second.map_or(link_rate, |rate| rate.min(link_rate)));
        }

        let path = self.path(kind);
        let now = self.started_at.elapsed();
        Some(PathEstimate {
            round_trip: path.keepalive.round_trip()?,
            bytes_per_second,
            // Twice the send window, so that the send window can grow.
            window_bytes: (2 * path.window.bytes()).max(ESTIMATED_WINDOW_BYTES_MIN).min(bytes_max),
            is_relayed: kind == PathKind::Relayed,
            silence: path.keepalive.silence(now),
            is_sending: is_queued || path.window.is_awaiting_pong(now),
            is_receiving: path.is_receiving,
            is_congested,
        })
    }

    /// Records that a direct link to `process` is up, and opens the send queue. Also discards the
    /// relay sessions from before the peer's latest restart, so that old frames which a relay has
    /// delayed are no longer accepted.
    pub(crate) fn set_link(&self, process: ProcessId, reached: Reachability) {
        self.relay_channel.with_sessions(|sessions| sessions.drop_stale(process));
        self.limits().on_link_up(process);

        let mut routes = lock(&self.routes);
        routes.link = Some((process, reached));
        self.queue.open(process.member);
    }

    /// Records that the direct link is down, and closes the send queue. Returns the queued items,
    /// which are counted as dropped.
    pub(crate) fn clear_link(&self, reason: String) -> Vec<Item> {
        {
            let mut routes = lock(&self.routes);
            routes.link = None;
            routes.link_error = Some(reason);
        }

        let dropped = self.queue.close();
        for item in &dropped {
            // Count the drop against the item's final destination, which is this peer unless the
            // item was to be relayed.
            item.destination.as_deref().unwrap_or(self).record_dropped(DropReason::LinkEnded, 1);
        }
        dropped
    }

    /// Tells the application if the peer has become reachable, has become unreachable or has
    /// restarted: delivers `Down` for the process that was last reported as up, and then `Up` for
    /// the process that is reachable now. Also updates the peer's status. A direct link takes
    /// precedence over a route through relays.
    pub(crate) async fn announce_reachability(&self) {
        let mut announced = self.announced.lock().await;

        let (current, reached, link_error) = {
            let routes = lock(&self.routes);
            if routes.is_removed {
                return;
            }

            let relayed = routes.relay_route.as_ref();
            let relayed =
                relayed.map(|route| (route.process, Reachability::Via(route.next_hop.node)));
            let route = routes.link.or(relayed);
            let reached = route.map_or(Reachability::Not, |(_, reached)| reached);
            (route.map(|(process, _)| process), reached, routes.link_error.clone())
        };

        if *announced != current {
            if let Some(ProcessId { member: peer, .. }) = *announced {
                let reason =
                    link_error.unwrap_or_else(|| "no relay route to the peer remains".into());
                tracing::debug!(%peer, "peer unreachable: {reason}");
                self.set_last_error(reason);
                self.deliver(Inbound::Down { peer }).await;
                // Update the state only after the delivery, because this future may be cancelled
                // while it waits.
                *announced = None;
            }

            if let Some(ProcessId { member: peer, start_id: start }) = current {
                tracing::debug!(%peer, start, ?reached, "reached");
                probe::emit(|| Probe::PeerReached { peer: peer.node, boot: start });
                self.deliver(Inbound::Up { peer }).await;
            }
            *announced = current;
        }

        self.update_reachability(current.map(|process| process.member), reached);
    }

    /// Marks the peer as removed, so that it is never reported as up again, even if its link task
    /// is still running.
    pub(crate) fn mark_removed(&self) {
        let mut routes = lock(&self.routes);
        routes.is_removed = true;
        routes.relay_route = None;
    }

    /// Delivers the `Down` event for a removed peer. Does nothing if the peer has been added again,
    /// because its new handle then reports the change.
    pub(crate) async fn announce_removal(&self, was_added_again: impl FnOnce() -> bool) {
        let mut announced = self.announced.lock().await;
        if !was_added_again()
            && let Some(ProcessId { member: peer, .. }) = *announced
        {
            tracing::debug!(%peer, "peer unreachable: removed from the cluster");
            self.deliver(Inbound::Down { peer }).await;
            *announced = None;
        }
    }

    /// Delivers an `Up` or `Down` event. Unlike messages, these events must not be dropped, so this
    /// waits for capacity in the inbound channel.
    async fn deliver(&self, inbound: Inbound) {
        // An error means that the receiver was dropped, so the transport is about to be dropped
        // too.
        let _ = self.inbound.send(inbound).await;
    }

    /// Delivers a received message to the application, or drops and counts it if the inbound
    /// channel is full.
    pub(crate) fn try_deliver(&self, inbound: Inbound) {
        match self.inbound.try_send(inbound) {
            // A closed channel means that the transport is about to be dropped.
            Ok(()) | Err(TrySendError::Closed(_)) => (),
            Err(TrySendError::Full(_)) => self.record_dropped(DropReason::InboundFull, 1),
        }
    }

    /// Counts dropped frames by reason. Logs the first drop for each reason, and again whenever the
    /// count has doubled.
    pub(crate) fn record_dropped(&self, reason: DropReason, frames: usize) {
        // Tell the simulator which limits a run has reached.
        limit::is_hit(Limit::QueueFrames, reason == DropReason::QueueFull);
        limit::is_hit(Limit::InboundFrames, reason == DropReason::InboundFull);

        let frames = u64::try_from(frames).unwrap_or(u64::MAX);
        if let Some(total) = self.stats().dropped.add(reason, frames) {
            let peer = self.node.0;
            let name = reason.name();
            if reason.is_suspicious() {
                tracing::warn!(peer, reason = name, total, "frames dropped: {reason}");
            } else {
                tracing::debug!(peer, reason = name, total, "frames dropped: {reason}");
            }
        }
    }

    /// Records the peer's current incarnation and reachability in its status. A change resets the
    /// measured round-trip time.
    fn update_reachability(&self, member: Option<MemberId>, reachability: Reachability) {
        let mut stats = self.stats();
        if stats.member == member && stats.reached == reachability {
            return;
        }

        if let Some(peer) = member.filter(|peer| Some(*peer) == stats.member) {
            tracing::debug!(%peer, reached = ?reachability, "route to peer changed");
            probe::emit(|| Probe::RouteChanged);
        }

        stats.since = Instant::now();
        stats.round_trip = None;
        stats.member = member;
        stats.reached = reachability;
    }

    pub(crate) fn record_sent(&self, frames: usize, bytes: usize) {
        self.stats().sent.add(frames, bytes);
    }

    pub(crate) fn record_received(&self, frames: usize, bytes: usize) {
        self.stats().received.add(frames, bytes);
    }

    /// Handles a pong that arrived on the path `kind`, and wakes the writer, because the pong may
    /// have opened the send window.
    pub(crate) fn record_pong(&self, kind: PathKind, timestamp: u64) {
        let round_trip = self.path(kind).on_pong(timestamp, self.started_at.elapsed());
        if round_trip.is_some() {
            self.stats().round_trip = round_trip;
        }

        match kind {
            PathKind::Direct => self.queue.wake(),
            PathKind::Relayed => {
                if let Some(route) = self.relay_route() {
                    route.next_hop.queue.wake();
                }
            }
        }
    }

    pub(crate) fn record_duplicate(&self) {
        self.stats().duplicates += 1;
    }

    pub(crate) fn record_dial_failure(&self, reason: String) {
        let mut stats = self.stats();
        stats.dials_failed += 1;
        stats.last_error = Some(reason);
    }

    pub(crate) fn dials_failed(&self) -> u64 {
        self.stats().dials_failed
    }

    /// Records `message` as the peer's last error in its status.
    pub(crate) fn set_last_error(&self, message: String) {
        self.stats().last_error = Some(message);
    }

    /// Records that two processes run as the peer.
    pub(crate) fn set_clone_error(&self, message: String) {
        self.stats().clone_error = Some((Instant::now(), message.clone()));
        self.set_last_error(message);
    }

    /// Returns the error that says that two processes run as the peer, if they still may.
    pub(crate) fn clone_error(&self) -> Option<String> {
        let (refused_at, message) = self.stats().clone_error.clone()?;
        self.is_recent(refused_at).then_some(message)
    }

    /// Remembers a failed handshake if its cause is a setting, and so needs an operator. The other
    /// end has not proved to be the peer, so the message names the `connection`.
    pub(crate) fn record_failed_handshake(&self, error: &HandshakeError, connection: &str) {
        use RefusalReason::{Cluster, Destination, Epoch, Key, Secret, Security};
        if matches!(error.reason, Cluster | Destination | Epoch | Key | Secret | Security) {
            let detail = format!("{connection} was refused: {error}");
            self.stats().refusal =
                Some((Instant::now(), HandshakeError::new(error.reason, detail)));
        }
    }

    /// Returns the refusal that may explain why the peer is unreachable, if there is one.
    pub(crate) fn recent_refusal(&self) -> Option<(RefusalReason, String)> {
        let stats = self.stats();
        let (refused_at, error) = stats.refusal.as_ref()?;

        // Anyone can claim an id, so a refusal says nothing about a peer that was connected then.
        let was_unreachable = stats.reached == Reachability::Not && stats.since <= *refused_at;
        (was_unreachable && self.is_recent(*refused_at))
            .then(|| (error.reason, error.detail.clone()))
    }

    /// Returns whether a process that was refused at this time may still be pausing. It can have
    /// been refused ever since this member started.
    fn is_recent(&self, refused_at: Instant) -> bool {
        refused_at.elapsed() < Backoff::pause_after(refused_at - self.started_at) + REFUSAL_MARGIN
    }

    /// Returns a snapshot of the peer's connection state and counters.
    pub(crate) fn status(&self) -> PeerStatus {
        let stats = self.stats();
        PeerStatus {
            node: self.node,
            member: stats.member,
            reached: stats.reached,
            // The time since `member` or `reached` last changed.
            held: stats.since.elapsed(),
            round_trip: stats.round_trip,
            sent: stats.sent,
            received: stats.received,
            lost: stats.dropped.by_reason(),
            dials_failed: stats.dials_failed,
            duplicates: stats.duplicates,
            last_error: stats.last_error.clone(),
        }
    }

    fn stats(&self) -> MutexGuard<'_, Stats> {
        lock(&self.stats)
    }
}

/// Locks `mutex`, ignoring poisoning: a panic is reported where it happens, and the protected data
/// stays usable.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Traffic {
    fn add(&mut self, frames: usize, bytes: usize) {
        self.frames += u64::try_from(frames).unwrap_or(u64::MAX);
        self.bytes += u64::try_from(bytes).unwrap_or(u64::MAX);
    }
}
