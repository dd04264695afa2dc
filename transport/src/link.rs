//! Direct links between members. A connection is opened by `dial` or `accept`, authenticated by the
//! `handshake`, and then read and written by `connection`. The `scheduler` takes outgoing frames
//! from the link's `queue`, and `receive` handles incoming ones.
//!
//! The task [`run_link`] manages the link to one peer. It dials the peer, receives the peer's
//! accepted connections, keeps one connection, and reports when the peer goes up or down.
//!
//! If two connections to the same peer exist, both ends apply the same rules:
//!
//! - The connection dialled by the member with the lower id wins. Of two connections dialled by the
//!   same member, the newer one wins.
//! - The losing connection is drained: its last frame marks it as a duplicate, and frames in flight
//!   are still received.
//! - A connection from before the peer's latest restart is dead and is dropped.
//! - If two processes run as the same member, all peers keep the process with the lower start id (a
//!   random number that each process generates at start).

pub(crate) mod accept;
pub(crate) mod connection;
pub(crate) mod dial;
pub(crate) mod handshake;
pub(crate) mod queue;
pub(crate) mod receive;
pub(crate) mod scheduler;

use crate::config::{Dial, Timing};
use crate::link::connection::{CloseReason, Connection, Dialler, Mode, run};
use crate::link::dial::{DialError, Dials, RedialDelay};
use crate::path::PathKind;
use crate::peer::{PeerHandle, ProcessId};
use crate::relay::update_route;
use crate::shared::Shared;
use crate::status::Reachability;
use crate::wake_filter::when_woken;
use holm_raft_core::{NodeId, bug};
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

type Pinned<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Maintains the direct link to `peer` until the task is aborted. `accepted` delivers the
/// connections that the peer has dialled.
pub(crate) async fn run_link(
    shared: Arc<Shared>,
    peer: Arc<PeerHandle>,
    mut accepted: mpsc::Receiver<Connection>,
) {
    // Seed the redial jitter differently for each peer and each run of this process.
    let backoff = RedialDelay::new(shared.start_id ^ peer.node.0.rotate_left(32));
    let mut link = Link {
        dials: Dials::new(Arc::clone(&shared), Arc::clone(&peer)),
        shared,
        peer,
        current: None,
        draining: None,
        redial_at: None,
        is_address_unconfirmed: false,
        replacement_deadline: None,
        peer_process: None,
        start_history: StartHistory::default(),
        backoff,
    };

    link.start_dialling();
    loop {
        let event = link.next_event(&mut accepted).await;
        link.handle(event).await;
    }
}

/// The state of the link task for one peer.
struct Link {
    shared: Arc<Shared>,
    peer: Arc<PeerHandle>,
    /// The connection in use.
    current: Option<ActiveConnection>,
    /// A duplicate connection whose last frames are still being read.
    draining: Option<ActiveConnection>,
    dials: Dials,
    redial_at: Option<Instant>,
    /// Whether no dial has reached the peer since its address changed. Dialling continues even if a
    /// connection is open, because another process may have taken over at the new address.
    is_address_unconfirmed: bool,
    /// Set when the peer has closed the current connection as a duplicate. Until this deadline, the
    /// task waits for the replacement connection and the peer still counts as reachable.
    replacement_deadline: Option<Instant>,
    /// The peer's process, while the link is up.
    peer_process: Option<ProcessId>,
    /// The peer's recent starts, for detecting two processes that run as the same member.
    start_history: StartHistory,
    backoff: RedialDelay,
}

/// A connection in use, with the future that reads and writes it.
struct ActiveConnection {
    origin: ConnectionOrigin,
    future: Pinned<CloseReason>,
    supersede: oneshot::Sender<()>,
}

/// The peer's process at the other end of a connection, and the side that dialled.
#[derive(Clone, Copy)]
struct ConnectionOrigin {
    process: ProcessId,
    dialler: Dialler,
}

impl From<&Connection> for ConnectionOrigin {
    fn from(connection: &Connection) -> Self {
        Self { process: connection.process, dialler: connection.dialler }
    }
}

enum LinkEvent {
    Accepted(Connection),
    Ended(CloseReason),
    Drained,
    Dialled(Result<Connection, DialError>),
    Redial,
    RedialRequested,
    ReplacementTimedOut,
    AddressChanged,
    RestartRequested,
}

impl Link {
    /// Waits for the next event, and meanwhile drives the current, draining and dialling
    /// connections.
    async fn next_event(&mut self, accepted: &mut mpsc::Receiver<Connection>) -> LinkEvent {
        let accept = async {
            match accepted.recv().await {
                Some(connection) => connection,
                None => pending().await, // Without a listener, no connection is ever accepted.
            }
        };

        let draining = self.draining.as_mut().map(|active| &mut active.future);
        let replacement_deadline = self.replacement_deadline;
        let rare_event = async {
            tokio::select! { biased;
                _ = poll_optional(draining) => LinkEvent::Drained,
                attempt = self.dials.next() => LinkEvent::Dialled(attempt),
                () = sleep_until_optional(self.redial_at) => LinkEvent::Redial,
                () = sleep_until_optional(replacement_deadline) => LinkEvent::ReplacementTimedOut,
                () = self.peer.restart_requested.notified() => LinkEvent::RestartRequested,
                () = self.peer.address_changed.notified() => LinkEvent::AddressChanged,
                () = self.peer.redial_requested.notified() => LinkEvent::RedialRequested,
            }
        };

        // Each frame of the current connection wakes this task, and concerns no other branch.
        let current = self.current.as_mut().map(|active| &mut active.future);
        tokio::select! { biased;
            connection = when_woken(accept) => LinkEvent::Accepted(connection),
            reason = poll_optional(current) => LinkEvent::Ended(reason),
            event = when_woken(rare_event) => event,
        }
    }

    /// Updates the link's state for one event, and schedules a redial if the link is down.
    async fn handle(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Accepted(connection) => self.on_connection(connection).await,

            // The peer prefers another connection. Keep the link up until that replacement arrives
            // or the deadline passes.
            LinkEvent::Ended(CloseReason::Duplicate) => {
                self.current = None;
                self.peer.record_duplicate();
                let timeout = self.shared.drain_timeout(&self.peer);
                self.replacement_deadline = Some(Instant::now() + timeout);
            }
            LinkEvent::Ended(reason) => {
                self.current = None;
                self.mark_down(&reason.to_string()).await;
                self.schedule_redial(RedialDelay::next_delay);
            }
            LinkEvent::Drained => self.draining = None,

            LinkEvent::Dialled(Ok(connection)) => {
                self.is_address_unconfirmed = false;
                self.on_connection(connection).await;
            }
            LinkEvent::Dialled(Err(error)) => self.on_dial_failure(&error),
            LinkEvent::Redial => self.start_dialling(),
            LinkEvent::RedialRequested => {
                self.backoff.reset();
                if self.redial_at.is_some() {
                    self.start_dialling();
                }
            }

            LinkEvent::AddressChanged => {
                self.is_address_unconfirmed = true;
                self.restart_dialling();
            }
            LinkEvent::RestartRequested => {
                self.current = None;
                self.draining = None;
                self.replacement_deadline = None;
                self.mark_down("the member's address or key has changed").await;
                self.restart_dialling();
            }

            LinkEvent::ReplacementTimedOut => {
                self.replacement_deadline = None;
                self.mark_down(
                    "the peer closed the connection as a duplicate, but no replacement arrived",
                )
                .await;
                self.schedule_redial(RedialDelay::next_delay);
            }
        }
    }

    /// Dials again if the link is down, or if no dial has reached the peer's new address yet.
    fn on_dial_failure(&mut self, error: &DialError) {
        self.record_dial_failure(error);

        // Once a dial has reached the peer's new address, no further dial is needed to test it.
        // A connection that the peer has closed as a duplicate did reach the peer.
        if matches!(error, DialError::Duplicate) {
            self.is_address_unconfirmed = false;
        }

        if self.current.is_some() && !self.is_address_unconfirmed {
            self.dials.cancel_overdue();
        } else if error.is_refusal() {
            self.schedule_redial(RedialDelay::delay_after_refusal);
        } else {
            self.schedule_redial(RedialDelay::next_delay);
        }
    }

    /// Decides what to do with a connection that has just completed its handshake: use it, refuse
    /// it, or drain it (close it as a duplicate, but still read its frames in flight). If the new
    /// connection replaces a live one, the old connection is drained.
    async fn on_connection(&mut self, new: Connection) {
        if self.should_refuse_clone(&new) {
            return;
        }

        let preferred = preferred_dialler(self.shared.me.node, self.peer.node);
        let current = self.current.as_ref().map(|old| old.origin);
        match decide(current, ConnectionOrigin::from(&new), preferred) {
            Decision::Use => self.install(new).await,
            Decision::Replace => {
                self.drain_current();
                self.install(new).await;
            }
            Decision::ReplaceDead => {
                self.current = None;
                self.install(new).await;
            }
            Decision::Drain => {
                self.peer.record_duplicate();
                // A draining connection is never superseded, so the closure drops the receiver of
                // that signal.
                self.draining = Some(self.activate(new, |_| Mode::Draining));
            }
        }
    }

    /// Closes the current connection as a duplicate, but keeps reading its frames in flight.
    fn drain_current(&mut self) {
        /// The time for the rest of a partly sent message, which is lost after that.
        const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

        let Some(old) = self.current.take() else { return };

        // Sending fails only if the old connection has just ended.
        let _ = old.supersede.send(());

        // Sending has consumed the sender, so a dummy fills its field.
        let (supersede, _) = oneshot::channel();

        // The keepalive now follows the new connection, and would never end a blocked write.
        let limit = WRITE_TIMEOUT + self.shared.drain_timeout(&self.peer);
        let drain = tokio::time::timeout(limit, old.future);
        let timed_out = |_| CloseReason::Failed("a replaced connection did not drain".into());
        let future = Box::pin(async move { drain.await.unwrap_or_else(timed_out) });

        self.draining = Some(ActiveConnection { origin: old.origin, future, supersede });
        self.peer.record_duplicate();
    }

    /// Returns whether `new` must be refused because it comes from a clone: a second process that
    /// runs concurrently as the same member, on a copy of its storage. Both processes could
    /// otherwise vote, so all peers keep the one with the lower start id.
    fn should_refuse_clone(&mut self, new: &Connection) -> bool {
        self.start_history.observe(new.process, new.handshake_started_at);

        let Some(old) = &self.current else { return false };
        let are_clones = self.start_history.are_clones(old.origin.process, new.process);
        if are_clones {
            self.shared.record_clone(&self.peer, new.process.member);
        }

        are_clones && old.origin.process.start_id < new.process.start_id
    }

    /// Makes `new` the current connection. If it belongs to a new process of the peer, reports the
    /// old process as down and the new one as up.
    async fn install(&mut self, new: Connection) {
        let process = new.process;
        let reachability = match new.dialler {
            Dialler::Local => Reachability::Direct,
            Dialler::Peer => Reachability::Inbound,
        };

        if self.peer_process != Some(process) {
            self.mark_down("the peer has restarted").await;
        }

        // The connection makes slow dials unnecessary, and earlier measurements obsolete.
        self.dials.cancel_overdue();
        self.peer.reset_path(PathKind::Direct, new.round_trip);

        self.peer.set_link(process, reachability);
        self.peer.announce_reachability().await;

        self.peer_process = Some(process);
        // `link_up` resends all link-state records. That is needed even if the link was up already,
        // because the replaced connection may have lost some.
        self.shared.link_up(process.member.node);

        self.current = Some(self.activate(new, Mode::Live));
        self.redial_at = None;
        self.is_address_unconfirmed = false;
        self.replacement_deadline = None;
        self.backoff.reset();
    }

    /// Creates the future that reads and writes the connection `new`, and a channel that tells the
    /// future when another connection has replaced `new`. `mode` builds the connection's `Mode`
    /// from the receiver of that channel.
    fn activate(
        &self,
        new: Connection,
        mode: fn(oneshot::Receiver<()>) -> Mode,
    ) -> ActiveConnection {
        let origin = ConnectionOrigin::from(&new);
        let (supersede, superseded) = oneshot::channel();

        let shared = Arc::clone(&self.shared);
        let peer = Arc::clone(&self.peer);
        let future = Box::pin(run(new, shared, peer, mode(superseded)));
        ActiveConnection { origin, future, supersede }
    }

    /// Marks the direct link as down, if it was up, and falls back to a route through relays if one
    /// exists.
    async fn mark_down(&mut self, reason: &str) {
        let Some(ProcessId { member, .. }) = self.peer_process.take() else { return };

        tracing::debug!(peer = %member, "link down: {reason}");
        self.shared.link_down(&self.peer, reason);
        update_route(&self.shared, &self.peer).await;
    }

    /// Records a failed dial in the peer's statistics. Consecutive failures are logged when their
    /// count is a power of two, so that an unreachable peer does not flood the log.
    fn record_dial_failure(&self, error: &DialError) {
        // The peer was reached, and merely prefers another connection.
        if let DialError::Duplicate = error {
            return self.peer.record_duplicate();
        }

        // Get the address first, because recording the failure switches to the peer's other
        // address.
        let address = self.shared.next_dial_address(&self.peer);
        self.peer.record_dial_failure(error.to_string());
        if let DialError::Refused(error) | DialError::NoOpening(error) = &error {
            self.peer.record_failed_handshake(error, &format!("a connection to {address}"));
            self.shared.record_refusal(&address, error.reason, &error.detail);
        }

        let failures = self.backoff.failures() + 1;
        if failures.is_power_of_two() {
            tracing::debug!(peer = self.peer.node.0, failures, "dial failed: {error}");
        }
    }

    /// Schedules the next dial after a `delay`, unless this member does not dial the peer
    /// or a dial is in progress.
    fn schedule_redial(&mut self, delay: fn(&mut RedialDelay, &Timing) -> Duration) {
        if self.peer.config().dial == Dial::Dial && !self.dials.is_dialling() {
            let timing = self.dials.backoff_timing();
            self.redial_at = Some(Instant::now() + delay(&mut self.backoff, &timing));
        }
    }

    /// Abandons the dials in progress, and dials without delay.
    fn restart_dialling(&mut self) {
        self.dials = Dials::new(Arc::clone(&self.shared), Arc::clone(&self.peer));
        self.backoff.reset();
        self.start_dialling();
    }

    /// Dials now, unless this member waits for the peer to dial or a dial is in progress.
    fn start_dialling(&mut self) {
        self.redial_at = None;
        if self.peer.config().dial == Dial::Dial && !self.dials.is_dialling() {
            self.dials.start();
        }
    }
}

/// The action to take on a new connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// Use the new connection, because no other exists.
    Use,
    /// Use the new connection, and drain the old one.
    Replace,
    /// Use the new connection, and drop the old one, which dates from before the peer's restart.
    ReplaceDead,
    /// Drain the new connection, and keep the old one.
    Drain,
}

/// Returns the side whose connection wins if both sides have dialled: the member with the lower id.
fn preferred_dialler(me: NodeId, peer: NodeId) -> Dialler {
    if me < peer { Dialler::Local } else { Dialler::Peer }
}

/// Chooses between the `current` connection to a peer, if any, and a new one. The new connection
/// wins if the peer has restarted, if the same side dialled both connections, or if the `preferred`
/// side dialled the new one. Both ends apply these rules, and so keep the same connection.
fn decide(
    current: Option<ConnectionOrigin>,
    new: ConnectionOrigin,
    preferred: Dialler,
) -> Decision {
    match current {
        None => Decision::Use,
        Some(old) if old.process != new.process => Decision::ReplaceDead,
        Some(old) if old.dialler == new.dialler || new.dialler == preferred => Decision::Replace,
        Some(_) => Decision::Drain,
    }
}

/// Awaits the future in `slot`, or never completes if `slot` is `None`.
async fn poll_optional<F: Future + Unpin>(slot: Option<&mut F>) -> F::Output {
    match slot {
        Some(future) => future.await,
        None => pending().await,
    }
}

/// Sleeps until `time`, or never completes if `time` is `None`.
pub(crate) async fn sleep_until_optional(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

/// The maximum number of processes that are remembered per member.
const STARTS_MAX: usize = 16;

/// The observed running times of one member's recent processes. They reveal *clones*: two processes
/// that run as the same member, from copies of the same storage.
///
/// The processes before and after a normal restart never overlap, because one storage cannot be
/// opened twice. Each completed handshake gives two bounds: the peer's process had started by the
/// end of the handshake, and was still running after its beginning. If these bounds show that each
/// of two processes was running after the other had started, the two are clones.
#[derive(Debug, Default)]
pub(crate) struct StartHistory(Vec<Start>);

#[derive(Debug)]
struct Start {
    process: ProcessId,
    /// The process had started by this time.
    started_by: Instant,
    /// The process was still running after this time.
    alive_after: Instant,
}

impl StartHistory {
    /// Records that `process` has just completed a handshake that began at `handshake_started_at`.
    pub(crate) fn observe(&mut self, process: ProcessId, handshake_started_at: Instant) {
        if let Some(existing) = self.0.iter_mut().find(|start| start.process == process) {
            existing.alive_after = existing.alive_after.max(handshake_started_at);
            return;
        }

        if self.0.len() >= STARTS_MAX {
            self.0.remove(0);
        }
        self.0.push(Start {
            process,
            started_by: Instant::now(),
            alive_after: handshake_started_at,
        });
    }

    /// Returns whether `one` and `other` are different processes of the same member incarnation
    /// whose running times overlap.
    pub(crate) fn are_clones(&self, one: ProcessId, other: ProcessId) -> bool {
        bug!(RestartTakenForClone => return one != other);
        let find = |process| self.0.iter().find(|start| start.process == process);
        let Some(first) = find(one) else { return false };
        let Some(second) = find(other) else { return false };

        one.member == other.member
            && one.start_id != other.start_id
            && first.alive_after > second.started_by
            && second.alive_after > first.started_by
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Incarnation, MemberId, NodeId};
    use std::time::Duration;
    use tokio::time::advance;

    fn origin(member: MemberId, start_id: u64, dialler: Dialler) -> ConnectionOrigin {
        ConnectionOrigin { process: ProcessId::new(member, start_id), dialler }
    }

    #[test]
    fn lower_id_dial_or_newer_connection_wins() {
        let (low, high) = (NodeId(1), NodeId(2));
        let choose = |me, peer, old, new| {
            let member = MemberId::new(peer, Incarnation(1));
            decide(
                Some(origin(member, 7, old)),
                origin(member, 7, new),
                preferred_dialler(me, peer),
            )
        };
        // Both members have dialled. Check both orders of arrival at both ends.
        assert_eq!(choose(low, high, Dialler::Peer, Dialler::Local), Decision::Replace);
        assert_eq!(choose(high, low, Dialler::Local, Dialler::Peer), Decision::Replace);
        assert_eq!(choose(low, high, Dialler::Local, Dialler::Peer), Decision::Drain);
        assert_eq!(choose(high, low, Dialler::Peer, Dialler::Local), Decision::Drain);
        for dialler in [Dialler::Local, Dialler::Peer] {
            assert_eq!(choose(low, high, dialler, dialler), Decision::Replace);
            assert_eq!(choose(high, low, dialler, dialler), Decision::Replace);
        }
    }

    #[test]
    fn restarted_peer_replaces_old_connection() {
        let old = MemberId::new(NodeId(2), Incarnation(1));
        let new = MemberId::new(NodeId(2), Incarnation(2));
        for dialler in [Dialler::Local, Dialler::Peer] {
            let current = Some(origin(old, 7, Dialler::Local));
            assert_eq!(decide(None, origin(old, 7, dialler), Dialler::Local), Decision::Use);
            assert_eq!(
                decide(current, origin(old, 8, dialler), Dialler::Local),
                Decision::ReplaceDead
            );
            assert_eq!(
                decide(current, origin(new, 7, dialler), Dialler::Local),
                Decision::ReplaceDead
            );
        }
    }

    const OLD: ProcessId =
        ProcessId::new(MemberId { node: NodeId(3), incarnation: Incarnation(1) }, 7);
    const NEW: ProcessId = ProcessId::new(OLD.member, 8);

    #[tokio::test(start_paused = true)]
    async fn overlapping_processes_are_clones() {
        let mut starts = StartHistory::default();
        starts.observe(OLD, Instant::now());
        advance(Duration::from_secs(1)).await;
        // The old process connected and exited before the new process started.
        let before = Instant::now();
        advance(Duration::from_secs(1)).await;
        starts.observe(NEW, Instant::now());
        advance(Duration::from_secs(1)).await;
        starts.observe(OLD, before);
        assert!(!starts.are_clones(OLD, NEW), "the old handshake only finished late");
        starts.observe(OLD, Instant::now());
        assert!(starts.are_clones(OLD, NEW) && starts.are_clones(NEW, OLD));
        assert!(!starts.are_clones(OLD, OLD));
    }

    #[tokio::test(start_paused = true)]
    async fn new_incarnation_or_restart_is_no_clone() {
        let mut starts = StartHistory::default();
        let wiped = ProcessId::new(MemberId { incarnation: Incarnation(2), ..OLD.member }, 9);
        for process in [OLD, wiped, OLD] {
            starts.observe(process, Instant::now());
        }
        assert!(!starts.are_clones(OLD, wiped));
        for start in 100..200 {
            advance(Duration::from_secs(1)).await;
            starts.observe(ProcessId::new(OLD.member, start), Instant::now());
            assert!(!starts.are_clones(
                ProcessId::new(OLD.member, start),
                ProcessId::new(OLD.member, start - 1)
            ));
        }
        assert_eq!(starts.0.len(), STARTS_MAX);
    }
}
