//! Another member, from this member's point of view: a [`PeerHandle`] holds the queue of the link
//! to it, the route through relays, the session with it, and its statistics.

use crate::config::{Limits, Peer};
use crate::connection::Connection;
use crate::queue::{Item, Payload, Queue};
use crate::relayed::{PeerSessions, Relayed};
use crate::status::{Counts, Lost, PeerStatus, Reached, Traffic};
use crate::transport::Inbound;
use holm_raft_core::{MemberId, NodeId};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// The most accepted connections from one peer that wait for its link task.
const ACCEPTED_MAX: usize = 4;

/// One run of a member: the member, and the number that its transport drew at start.
pub(crate) type Process = (MemberId, u64);

/// The process that was announced as reached. Locked during an announcement, so that they stay in
/// order.
pub(crate) type Announced = Arc<tokio::sync::Mutex<Option<Process>>>;

/// One other member.
#[derive(Debug)]
pub(crate) struct PeerHandle {
    pub(crate) node: NodeId,
    /// Frames that wait for the link to it.
    pub(crate) queue: Queue,
    /// The encrypted session with it through relays.
    pub(crate) relayed: Relayed,
    config: Mutex<Peer>,
    routes: Mutex<Routes>,
    pub(crate) announced: Announced,
    started: Instant,
    stats: Mutex<Stats>,
    inbound: mpsc::Sender<Inbound>,
    /// Passes accepted connections to its link task.
    accepted: mpsc::Sender<Connection>,
    /// Wakes its link task when its address or key has changed.
    config_changed: Notify,
}

/// How the member can be reached at the moment.
#[derive(Debug, Default)]
struct Routes {
    /// When the next ping through relays is due.
    ping_at: Duration,
    /// When a relayed frame last arrived from it, or the route began.
    heard_at: Duration,
    /// Over a direct link.
    link: Option<(Process, Reached)>,
    /// Through relays, if there is a route.
    relay_route: Option<RelayRoute>,
    /// Why the last link ended.
    link_error: Option<String>,
    /// The member was removed.
    is_removed: bool,
}

/// The route to a member through relays.
#[derive(Clone, Debug)]
pub(crate) struct RelayRoute {
    /// The process at the end of the route.
    pub(crate) process: Process,
    /// The first relay, to which there is a direct link.
    pub(crate) next: Arc<PeerHandle>,
}

#[derive(Debug)]
struct Stats {
    member: Option<MemberId>,
    reached: Reached,
    since: Instant,
    round_trip: Option<Duration>,
    sent: Traffic,
    received: Traffic,
    lost: Counts<Lost>,
    dials_failed: u64,
    duplicates: u64,
    last_error: Option<String>,
}

impl PeerHandle {
    pub(crate) fn new(
        config: Peer,
        limits: Limits,
        started: Instant,
        inbound: mpsc::Sender<Inbound>,
    ) -> (Self, mpsc::Receiver<Connection>) {
        let (accepted, arrived) = mpsc::channel(ACCEPTED_MAX);
        let stats = Stats {
            member: None,
            reached: Reached::Not,
            since: Instant::now(),
            round_trip: None,
            sent: Traffic::default(),
            received: Traffic::default(),
            lost: Counts::default(),
            dials_failed: 0,
            duplicates: 0,
            last_error: None,
        };
        let peer = Self {
            node: config.node,
            queue: Queue::new(limits),
            relayed: Relayed::new(limits),
            config: Mutex::new(config),
            routes: Mutex::default(),
            announced: Announced::default(),
            started,
            stats: Mutex::new(stats),
            inbound,
            accepted,
            config_changed: Notify::new(),
        };
        (peer, arrived)
    }

    /// Passes an accepted connection to its link task, unless too many wait there.
    pub(crate) fn pass_connection(&self, connection: Connection) -> Result<(), ()> {
        self.accepted.try_send(connection).map_err(|_| ())
    }

    /// Waits until its address or key has changed.
    pub(crate) async fn config_changed(&self) {
        self.config_changed.notified().await;
    }

    /// Its configuration: address, key, and who dials.
    pub(crate) fn config(&self) -> Peer {
        lock(&self.config).clone()
    }

    /// Changes its configuration. If something is different, its link is restarted.
    pub(crate) fn set_config(&self, config: Peer) {
        let before = std::mem::replace(&mut *lock(&self.config), config.clone());
        if before.key != config.key {
            self.relayed.sessions(|sessions| *sessions = PeerSessions::default());
        }
        if before != config {
            self.config_changed.notify_one();
        }
    }

    /// Queues a payload for it: on the direct link, or else on the route through relays.
    pub(crate) fn send(self: &Arc<Self>, payload: Payload) -> Result<(), Lost> {
        let is_linked = self.queue.member().is_some();
        let sent = if is_linked { self.queue.send(payload) } else { self.send_relayed(payload) };
        sent.inspect_err(|reason| self.lost(*reason, 1))
    }

    fn send_relayed(self: &Arc<Self>, payload: Payload) -> Result<(), Lost> {
        let RelayRoute { process: (member, _), next } = self.relay_route().ok_or(Lost::NoLink)?;
        match &payload {
            Payload::Message(message) if message.to != member => Err(Lost::OtherIncarnation),
            _ => next.queue.send_relayed(payload, self),
        }
    }

    /// The route to it through relays, if there is one.
    pub(crate) fn relay_route(&self) -> Option<RelayRoute> {
        lock(&self.routes).relay_route.clone()
    }

    /// Changes the route to it through relays.
    pub(crate) fn set_relay_route(&self, relay_route: Option<RelayRoute>) {
        let mut routes = lock(&self.routes);
        if routes.relay_route.is_none() {
            routes.heard_at = self.started.elapsed();
        }
        routes.relay_route = relay_route.filter(|_| !routes.is_removed);
    }

    /// A relayed frame has arrived from it.
    pub(crate) fn heard(&self) {
        lock(&self.routes).heard_at = self.started.elapsed();
    }

    /// Whether it has a route through relays, but no frame has arrived from it for this long.
    pub(crate) fn is_silent(&self, timeout: Duration) -> bool {
        let routes = lock(&self.routes);
        routes.relay_route.is_some() && self.started.elapsed() >= routes.heard_at + timeout
    }

    /// Pings it through relays if that is due; returns when the next ping is.
    pub(crate) fn ping(&self, interval: Duration, ping: impl FnOnce()) -> Duration {
        let now = self.started.elapsed();
        let mut routes = lock(&self.routes);
        if now >= routes.ping_at {
            routes.ping_at = now + interval;
            ping();
        }
        routes.ping_at
    }

    /// A direct link is up: frames are queued for it from now on. Sessions with other starts end,
    /// because a relay may have held back frames of theirs.
    pub(crate) fn set_link(&self, process: Process, reached: Reached) {
        self.relayed.sessions(|sessions| sessions.keep_only(process));
        let mut routes = lock(&self.routes);
        routes.link = Some((process, reached));
        self.queue.open(process.0);
    }

    /// The direct link is down. Returns the frames that are lost with it.
    pub(crate) fn clear_link(&self, why: String) -> Vec<Item> {
        {
            let mut routes = lock(&self.routes);
            (routes.link, routes.link_error) = (None, Some(why));
        }
        let lost = self.queue.close();
        for item in &lost {
            item.receiver.as_deref().unwrap_or(self).lost(Lost::LinkEnded, 1);
        }
        lost
    }

    /// Announces a change in whether the member is reached. A direct link takes precedence over a
    /// route through relays.
    pub(crate) async fn announce(&self) {
        let mut announced = self.announced.lock().await;
        let (now, reached, link_error) = {
            let routes = lock(&self.routes);
            if routes.is_removed {
                return;
            }
            let relayed = routes.relay_route.as_ref();
            let relayed = relayed.map(|route| (route.process, Reached::Via(route.next.node)));
            let now = routes.link.or(relayed);
            let reached = now.map_or(Reached::Not, |(_, reached)| reached);
            (now.map(|(process, _)| process), reached, routes.link_error.clone())
        };
        if *announced != now {
            if let Some((peer, _)) = *announced {
                let why = link_error.unwrap_or_else(|| "no member relays to it any more".into());
                tracing::info!(%peer, "not reached any more: {why}");
                self.fails(why);
                self.deliver(Inbound::Down { peer }).await;
                // Only now: this future may be dropped while it waits.
                *announced = None;
            }
            if let Some((peer, start)) = now {
                tracing::info!(%peer, start, ?reached, "reached");
                self.deliver(Inbound::Up { peer }).await;
            }
            *announced = now;
        }
        self.reached(now.map(|(member, _)| member), reached);
    }

    /// The member was removed, whatever its link task still does.
    pub(crate) fn remove(&self) {
        let mut routes = lock(&self.routes);
        (routes.is_removed, routes.relay_route) = (true, None);
    }

    /// Announces that a removed member is down, unless it was added again: then its new entry
    /// announces the change.
    pub(crate) async fn announce_removal(&self, is_known_again: impl FnOnce() -> bool) {
        let mut announced = self.announced.lock().await;
        if !is_known_again()
            && let Some((peer, _)) = *announced
        {
            tracing::info!(%peer, "not reached any more: it was removed");
            self.deliver(Inbound::Down { peer }).await;
            *announced = None;
        }
    }

    /// These events must not be lost, unlike frames, so this waits for room in the channel.
    async fn deliver(&self, inbound: Inbound) {
        // The receiver is gone: the transport is about to be dropped.
        let _ = self.inbound.send(inbound).await;
    }

    /// Delivers a frame, or drops it if too many wait already.
    pub(crate) fn try_deliver(&self, inbound: Inbound) {
        match self.inbound.try_send(inbound) {
            // The receiver is gone: the transport is about to be dropped.
            Ok(()) | Err(TrySendError::Closed(_)) => (),
            Err(TrySendError::Full(_)) => self.lost(Lost::InboundFull, 1),
        }
    }

    /// Counts lost frames, and logs some of them.
    pub(crate) fn lost(&self, reason: Lost, frames: usize) {
        let frames = u64::try_from(frames).unwrap_or(u64::MAX);
        if let Some(total) = self.stats().lost.count(reason, frames) {
            let (peer, name) = (self.node.0, reason.name());
            if reason.is_hostile() {
                tracing::warn!(peer, reason = name, total, "frames lost: {reason}");
            } else {
                tracing::debug!(peer, reason = name, total, "frames lost: {reason}");
            }
        }
    }

    fn reached(&self, member: Option<MemberId>, reached: Reached) {
        let mut stats = self.stats();
        if (stats.member, stats.reached) != (member, reached) {
            if let Some(peer) = member.filter(|peer| Some(*peer) == stats.member) {
                tracing::debug!(%peer, ?reached, "reached another way");
            }
            (stats.since, stats.round_trip) = (Instant::now(), None);
            (stats.member, stats.reached) = (member, reached);
        }
    }

    pub(crate) fn sent(&self, frames: usize, bytes: usize) {
        self.stats().sent.add(frames, bytes);
    }

    pub(crate) fn received(&self, frames: usize, bytes: usize) {
        self.stats().received.add(frames, bytes);
    }

    /// The time stamp in a ping: microseconds since this transport started.
    pub(crate) fn stamp(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// The answer to a ping with this stamp has arrived. A stamp in the future is forged.
    pub(crate) fn pong(&self, stamp: u64) {
        if let Some(time) = self.started.elapsed().checked_sub(Duration::from_micros(stamp)) {
            self.stats().round_trip = Some(time);
        }
    }

    pub(crate) fn duplicate(&self) {
        self.stats().duplicates += 1;
    }

    pub(crate) fn dial_failed(&self, why: String) {
        let mut stats = self.stats();
        stats.dials_failed += 1;
        stats.last_error = Some(why);
    }

    pub(crate) fn dials_failed(&self) -> u64 {
        self.stats().dials_failed
    }

    /// Records an error for the status.
    pub(crate) fn fails(&self, why: String) {
        self.stats().last_error = Some(why);
    }

    pub(crate) fn status(&self) -> PeerStatus {
        let stats = self.stats();
        PeerStatus {
            node: self.node,
            member: stats.member,
            reached: stats.reached,
            held: stats.since.elapsed(),
            round_trip: stats.round_trip,
            sent: stats.sent,
            received: stats.received,
            lost: stats.lost.by_reason(),
            dials_failed: stats.dials_failed,
            duplicates: stats.duplicates,
            last_error: stats.last_error.clone(),
        }
    }

    fn stats(&self) -> MutexGuard<'_, Stats> {
        lock(&self.stats)
    }
}

/// Ignores poisoning: a panic is reported where it happens, and the data stays usable.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Traffic {
    fn add(&mut self, frames: usize, bytes: usize) {
        self.frames += u64::try_from(frames).unwrap_or(u64::MAX);
        self.bytes += u64::try_from(bytes).unwrap_or(u64::MAX);
    }
}
