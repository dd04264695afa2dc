//! Maintains the routes: [`maintain`] is the task that reacts to changed links, finds routes
//! through relays, and keeps sessions with the members that need them.

use crate::frame::FrameKind;
use crate::peer::{PeerHandle, RelayRoute};
use crate::queue::Payload;
use crate::relayed_handshake::LocalSide;
use crate::shared::Shared;
use holm_raft_core::bug;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep_until;

/// Keeps all routes up to date, until the transport stops.
pub(crate) async fn maintain(shared: Arc<Shared>) {
    let mut again_at = Duration::ZERO;
    loop {
        tokio::select! { biased;
            () = shared.changed.notified() => (),
            () = sleep_until(shared.started + again_at) => (),
        }
        again_at = shared.refresh_routes();
        shared.announce_removed().await;
        for peer in shared.peers() {
            again_at = again_at.min(update_route(&shared, &peer).await);
        }
    }
}

/// Updates how a member is reached, and announces a change; returns when to look again.
pub(crate) async fn update_route(shared: &Shared, peer: &Arc<PeerHandle>) -> Duration {
    let (route, again_at) = relay_route(shared, peer);
    peer.set_relay_route(route);
    peer.announce().await;
    again_at
}

/// The route to a member through relays, if there is one, and when to look again. With sealed
/// links, a route needs a session: this starts its handshake, or renews it.
fn relay_route(shared: &Shared, peer: &Arc<PeerHandle>) -> (Option<RelayRoute>, Duration) {
    let now = shared.now();
    let Some(route) = shared.relay_route_to(peer) else { return (None, Duration::MAX) };
    let ping = |route: RelayRoute| {
        let at = peer.ping(shared.timing.keepalive_interval, || {
            let stamp = Payload::Signal(FrameKind::Ping, peer.stamp());
            // A lost ping does no harm: another one follows.
            let _ = route.next.queue.send_relayed(stamp, peer);
        });
        (Some(route), at)
    };
    let Some(credentials) = shared.credentials() else { return ping(route) };
    let own = shared.introduction();
    let silent = peer.is_silent(shared.timing.keepalive_timeout);
    let (has_session, due_at) = peer.relayed.sessions(|sessions| {
        sessions.keep_only(route.process);
        let mut has_session = sessions.process() == Some(route.process);
        bug!(SessionKeptOverARestart => has_session = sessions.process().is_some());
        let needs_handshake = if has_session {
            sessions.needs_new_key() || silent
        } else {
            shared.me.node < peer.node
        };
        if !needs_handshake {
            return (has_session, Duration::MAX);
        }
        let body = shared.with_random(|random| {
            sessions.handshakes.attempt(
                LocalSide { credentials: &credentials, introduction: own, random, now },
                peer.node,
            )
        });
        if let Some(body) = body {
            shared.send_greeting(&route.next.queue, peer.node, body);
        }
        (has_session, sessions.handshakes.due_at())
    });
    if !has_session {
        return (None, due_at);
    }
    let (route, ping_at) = ping(route);
    (route, ping_at.min(due_at))
}
