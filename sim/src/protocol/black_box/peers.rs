//! Tells each member when a connection to a peer, direct or relayed, opens or closes.
//!
//! A member learns of a new connection within a tick, and of a peer's crash or a lost path after
//! about a round trip. A reset after TCP timeouts loses messages, but is not reported to the
//! member.

use super::Cluster;
use crate::common::units::MILLISECOND;
use crate::common::violation::Violation;
use crate::protocol::Protocol;

/// A peer that a member knows as connected.
#[derive(Clone, Copy)]
pub(super) struct Peer {
    /// The number of the peer's process.
    process: u64,
    /// The time in microseconds at which the connection closes, unless the peer is reachable.
    expires_at: u64,
}

impl<P: Protocol> Cluster<P> {
    /// Tells a running member if its connection to `peer` has changed since the last call.
    pub(super) fn report_connection(
        &mut self,
        member: usize,
        peer: usize,
    ) -> Result<(), Violation> {
        let reachable = self.reachable_peer(member, peer);
        let newest_process = self.machines[peer].starts;
        let process = self.machines[member].process.as_mut().expect("the member is running");
        let known = &mut process.peers[peer];

        let closed = known.take_if(|known| {
            let has_restarted = known.process != newest_process;
            let has_expired = reachable.is_none() && self.now >= known.expires_at;
            has_restarted || has_expired
        });
        let has_opened = known.is_none() && reachable.is_some();
        if reachable.is_some() {
            *known = reachable;
        }

        let id = peer as u64 + 1;
        if closed.is_some() {
            self.step(member, |protocol, out| protocol.connection_closed(id, out))?;
        }
        if has_opened {
            self.step(member, |protocol, out| protocol.connection_opened(id, out))?;
        }
        Ok(())
    }

    /// Returns the peer if it is running, and has a path to and from `member`.
    fn reachable_peer(&mut self, member: usize, peer: usize) -> Option<Peer> {
        if peer == member || self.machines[peer].process.is_none() {
            return None;
        }
        let link = self.network.measure(self.now, member, peer)?;

        // The path may fail at any time before the next tick. As with TCP, the messages that are
        // then in flight should arrive before the connection closes.
        let next_tick = self.now + self.plan.settings.tick;
        let expires_at = next_tick + link.round_trip_millis * MILLISECOND;
        Some(Peer { process: self.machines[peer].starts, expires_at })
    }
}
