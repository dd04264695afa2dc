//! Communication between members that have no direct link.
//!
//! Each member publishes a link-state `record` of its direct links, and the routing `table`
//! computes the shortest routes from those records. A relay forwards frames within a `quota` for
//! each pair of members. The two endpoints run a `handshake` through the relays, and encrypt their
//! frames end to end in the resulting `session`.
//!
//! The submodules do no I/O. This module connects them to the links: the methods of [`Shared`]
//! exchange records and forward frames, and the task [`maintain_routes`] keeps each peer's route
//! and session up to date.

pub(crate) mod handshake;
pub(crate) mod quota;
pub(crate) mod record;
pub(crate) mod session;
pub(crate) mod table;
#[cfg(test)]
mod tests;

use crate::link::queue::{Lane, Payload, Queue};
use crate::network;
use crate::path::PathKind;
use crate::path::keepalive::KeepalivePolicy;
use crate::path::limits::SizeLimits;
use crate::peer::{PeerHandle, ProcessId, RelayRoute};
use crate::relay::handshake::{LocalSide, Reply};
use crate::relay::table::Update;
use crate::shared::Shared;
use crate::status::{DropReason, Neighbours};
use crate::wire::frame::{Flags, FrameKind, Header};
use bytes::Bytes;
use holm_raft_core::{NodeId, bug};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep_until;

impl Shared {
    /// Records in the routing table that the direct link to `node` is up, and publishes the change.
    pub(crate) fn link_up(&self, node: NodeId) {
        self.routing().table.link_up(node, self.now());
        self.publish_change();
    }

    /// Records that the direct link to `peer` is down, releases the relay quota of the frames that
    /// were queued on it, and publishes the change.
    pub(crate) fn link_down(&self, peer: &PeerHandle, reason: &str) {
        for item in peer.clear_link(reason.to_owned()) {
            if let Payload::Frame(header, body) = item.payload {
                self.release_relay_quota(header, body.len());
            }
        }

        self.routing().table.link_down(peer.node, self.now());
        self.publish_change();
    }

    /// Passes a link-state record from the neighbour `peer` to the routing table, and sends the
    /// records that result.
    pub(crate) fn receive_record(&self, peer: &PeerHandle, body: &[u8]) {
        let update = self.routing().table.receive(peer.node, body, self.now());
        match update {
            Ok(Update::Changed) => self.publish_change(),
            Ok(Update::Unchanged) => self.send_records(),
            Ok(Update::NonMember) => peer.record_dropped(DropReason::Misaddressed, 1),
            Err(error) => {
                tracing::trace!(peer = peer.node.0, "{error}");
                peer.record_dropped(DropReason::Malformed, 1);
            }
        }
    }

    /// Expires and republishes link-state records. Returns the time at which the next refresh is
    /// due.
    pub(crate) fn refresh_routes(&self) -> Duration {
        self.routing().table.tick(self.now());
        self.send_records();
        self.routing().table.deadline()
    }

    /// Sends the pending link-state records, and wakes the task that recomputes routes.
    fn publish_change(&self) {
        self.send_records();
        self.check_doubtful_links();
        self.routes_changed.notify_one();
    }

    /// Pings the neighbours that may have gone together with another link. An idle link would
    /// otherwise hide that for half a minute.
    fn check_doubtful_links(&self) {
        let doubtful = self.routing().table.take_doubtful_links();
        for peer in doubtful.into_iter().filter_map(|node| self.peer(node)) {
            peer.path(PathKind::Direct).keepalive.expect_response(self.now(), &self.timing);
            peer.queue.wake();
        }
    }

    /// Queues the routing table's pending link-state records for their neighbours.
    fn send_records(&self) {
        let records = self.routing().table.drain();
        for record in records {
            let Some(peer) = self.peer(record.to) else { continue };
            let header = Header::new(FrameKind::LinkState, self.me.node, record.to);
            // A dropped record is replaced by the next periodic refresh.
            let _ = peer.queue.send(Payload::Frame(header, record.bytes));
        }
    }

    /// Returns the route to `peer` through relays, or `None` if the peer is a direct neighbour or
    /// unreachable.
    pub(crate) fn relay_route_to(&self, peer: &PeerHandle) -> Option<RelayRoute> {
        // `None` excludes no member from the route. `process` is the peer's current run, if known.
        let (next_hop, process) = self.routing().table.next_hop(peer.node, None)?;

        // A next hop that is the peer itself means a direct link.
        if next_hop == peer.node {
            return None;
        }

        // A relay can't split a frame, and drops what exceeds its queue.
        let relays = self.routing().table.relays_to(peer.node);
        let mut limits = SizeLimits::of(&self.limits);
        for relay in relays.into_iter().filter_map(|node| self.peer(node)) {
            limits = limits.through(&relay.limits());
        }

        Some(RelayRoute { process: process?, next_hop: self.peer(next_hop)?, limits })
    }

    /// Returns the current process of member `node`, according to that member's link-state record.
    pub(crate) fn process_of(&self, node: NodeId) -> Result<ProcessId, DropReason> {
        self.routing().table.process_of(node).ok_or(DropReason::NoSession)
    }

    /// Relays a frame that arrived on the link to `from`, or drops and counts it. The frame passes
    /// through the hook `Network::pass_on`, where a simulator can inject faults.
    pub(crate) fn forward(&self, from: &PeerHandle, header: Header, body: Bytes) {
        let from = from.node;
        self.network.pass_on(network::RelayedFrame { from, header, body }, &mut |frame| {
            let Some(from) = self.peer(frame.from) else { return };
            bug!(RelayDuplicates => _ = self.try_forward(&from, frame.header, frame.body.clone()));
            if let Err(reason) = self.try_forward(&from, frame.header, frame.body) {
                from.record_dropped(reason, 1);
            }
        });
    }

    /// Charges a relayed frame to its quota and queues it for its next hop. Releases the quota if
    /// queueing fails.
    fn try_forward(
        &self,
        from: &PeerHandle,
        header: Header,
        body: Bytes,
    ) -> Result<(), DropReason> {
        let bytes = body.len();
        let (next_hop, onward_header) =
            self.routing().admit(from.node, header, bytes, self.now())?;

        let lane =
            if header.flags.contains(Flags::URGENT) { Lane::UrgentRelayed } else { Lane::Relayed };
        let next_hop = self.peer(next_hop).ok_or(DropReason::NoWay);
        let result =
            next_hop.and_then(|next_hop| next_hop.queue.forward(lane, onward_header, body));
        result.inspect_err(|_| self.release_relay_quota(onward_header, bytes))
    }

    /// Subtracts `bytes` from the queued bytes in the relay quota of the frame's source and
    /// destination, after the frame was written or dropped. Frames that this member created have no
    /// quota.
    pub(crate) fn release_relay_quota(&self, header: Header, bytes: usize) {
        if header.source != self.me.node {
            self.routing().quotas.release(header.source, header.destination, bytes);
        }
    }

    /// Processes a message of the end-to-end key exchange with the frame's source, a member that is
    /// reachable only through relays. Sends the reply back through `link`, the neighbour from which
    /// the message arrived.
    pub(crate) fn receive_relay_handshake(&self, link: &PeerHandle, header: Header, body: &[u8]) {
        // Insecure links have no credentials, and no correct peer starts a key exchange on them.
        let Some(credentials) = self.credentials() else {
            return link.record_dropped(DropReason::Misaddressed, 1);
        };
        let Some(peer) = self.peer(header.source) else {
            return link.record_dropped(DropReason::Misaddressed, 1);
        };

        let introduction = self.introduction();
        let reply = peer.relay_channel.with_sessions(|sessions| {
            self.with_random(|random| {
                let local =
                    LocalSide { credentials: &credentials, introduction, random, now: self.now() };
                sessions.receive_handshake(local, body, |established| {
                    self.verify_peer(peer.node, established)
                })
            })
        });

        match reply {
            Ok(Reply::Nothing) => (),
            Ok(Reply::Handshake(body)) => {
                self.send_relay_handshake(&link.queue, peer.node, body);
                // A retransmission may now be due earlier.
                self.routes_changed.notify_one();
            }
            Ok(Reply::Welcome) => {
                // The welcome frame confirms the session; its body, 0, is unused. If the frame is
                // dropped, the peer retransmits its third handshake message, which triggers another
                // welcome.
                let _ = link.queue.send_relayed(Payload::Signal(FrameKind::Welcome, 0), &peer);
                self.routes_changed.notify_one();
            }
            Err(error) => {
                let remote = format!("member {} through member {}", header.source, link.node);
                self.record_refusal(&remote, error.reason, &error.detail);
            }
        }
    }

    /// Queues a relay handshake message for `to` on the link to the next hop. A dropped message is
    /// recovered by the initiator's retries.
    pub(crate) fn send_relay_handshake(&self, link: &Queue, to: NodeId, body: Bytes) {
        let header =
            Header::new(FrameKind::RelayHandshake, self.me.node, to).with_flags(Flags::URGENT);
        let header = Header { hops: self.hops_max(), ..header };
        let _ = link.send(Payload::Frame(header, body));
    }

    /// Returns the direct links of every member, according to the link-state records.
    pub(crate) fn link_matrix(&self) -> Vec<Neighbours> {
        self.routing().table.link_matrix(self.now())
    }
}

/// Updates the routes to all peers whenever links change or a timer expires, until the task is
/// aborted.
pub(crate) async fn maintain_routes(shared: Arc<Shared>) {
    let mut recheck_at = Duration::ZERO;
    loop {
        let is_notified = tokio::select! { biased;
            () = shared.routes_changed.notified() => true,
            () = sleep_until(shared.started_at + recheck_at) => false,
        };

        let may_have_changed = is_notified || shared.now() >= shared.routing().table.deadline();
        recheck_at = shared.refresh_routes();
        shared.announce_removed().await;

        // Most routes of a large cluster are idle, and need nothing unless a link has changed.
        let policy = shared.keepalive_policy();
        let next_check = shared.now() + policy.timing.keepalive_interval;
        for peer in shared.peers() {
            let is_idle = peer.has_relay_route()
                && peer.path(PathKind::Relayed).keepalive.ping_due_at(&policy) > next_check;
            let due_at = if is_idle && !may_have_changed {
                next_check
            } else {
                update_route(&shared, &peer).await
            };
            recheck_at = recheck_at.min(due_at);
        }
    }
}

/// Recomputes the relay route to `peer`, and reports any change of reachability to the application.
/// Returns the time at which the route must be checked again.
pub(crate) async fn update_route(shared: &Shared, peer: &Arc<PeerHandle>) -> Duration {
    let (route, recheck_at) = poll_relay_route(shared, peer);
    peer.set_relay_route(route);
    peer.announce_reachability().await;
    recheck_at
}

/// Returns the usable relay route to `peer`, if any, and the time at which the route must be
/// checked again (`Duration::MAX` for never). Sends a keepalive ping on the route when one is due.
///
/// With encrypted links, a route is usable only once it has an end-to-end session. If the session
/// is missing, the member with the lower id starts a handshake. Either member starts one if the
/// session's key is nearly exhausted or the peer has gone silent.
fn poll_relay_route(shared: &Shared, peer: &Arc<PeerHandle>) -> (Option<RelayRoute>, Duration) {
    let now = shared.now();
    let Some(route) = shared.relay_route_to(peer) else { return (None, Duration::MAX) };

    let policy = shared.keepalive_policy();
    let is_same_route = peer.relay_route().is_some_and(|current| {
        current.process == route.process && current.next_hop.node == route.next_hop.node
    });
    let keep_alive = |route: RelayRoute| {
        // The measurements of another route do not apply to this one.
        if !is_same_route {
            let round_trip =
                peer.relay_channel.with_sessions(|sessions| sessions.handshakes.round_trip());
            peer.reset_path(PathKind::Relayed, round_trip);
        }
        let ping_at = ping_if_due(peer, &route, &policy, now);
        (Some(route), ping_at)
    };

    // Without credentials, links are unencrypted and need no session.
    let Some(credentials) = shared.credentials() else { return keep_alive(route) };

    // The recorded silence belongs to the previous route, if the route has changed.
    let introduction = shared.introduction();
    let is_silent =
        is_same_route && now >= peer.path(PathKind::Relayed).keepalive.deadline(&policy);

    let (has_session, due_at) = peer.relay_channel.with_sessions(|sessions| {
        // A peer that has restarted has lost the keys of its earlier sessions.
        sessions.drop_stale(route.process);

        let has_session = sessions.is_established_with(route.process);
        let needs_handshake = if has_session {
            sessions.needs_new_key() || is_silent
        } else {
            shared.me.node < peer.node
        };
        if !needs_handshake {
            return (has_session, Duration::MAX);
        }

        let body = shared.with_random(|random| {
            let local = LocalSide { credentials: &credentials, introduction, random, now };
            sessions.handshakes.next_attempt(local, peer.node)
        });
        if let Some(body) = body {
            shared.send_relay_handshake(&route.next_hop.queue, peer.node, body);
        }
        (has_session, sessions.handshakes.due_at())
    });
    if !has_session {
        return (None, due_at);
    }

    let (route, ping_at) = keep_alive(route);
    (route, ping_at.min(due_at))
}

/// Sends a keepalive ping to `peer` through the relays of `route`, if one is due. Returns the
/// time at which to check again.
fn ping_if_due(
    peer: &Arc<PeerHandle>,
    route: &RelayRoute,
    policy: &KeepalivePolicy,
    now: Duration,
) -> Duration {
    let mut path = peer.path(PathKind::Relayed);
    if now >= path.keepalive.ping_due_at(policy) {
        let payload = Payload::Signal(FrameKind::Ping, path.ping(now));
        // A dropped ping is harmless, because another one follows.
        let _ = route.next_hop.queue.send_relayed(payload, peer);
    }

    // An idle route may come into use at any time, which brings its next ping forward.
    path.keepalive.ping_due_at(policy).min(now + policy.timing.keepalive_interval)
}
