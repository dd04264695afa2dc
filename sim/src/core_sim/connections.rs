//! Reports each member's connections to its core, as a transport does.
//!
//! A member is connected to each running peer from which a route leads to it. It notices a change
//! at its next tick or message, so the two ends notice at different times. A half-open link and a
//! paused peer go unnoticed.

use super::Simulation;
use super::network::RouteVersion;
use super::schedule::Interface;
use holm_raft_core::{Input, MemberId};

/// The connections that have been reported to a process.
#[derive(Default)]
pub(super) struct Connections {
    /// The state of the network at the last report.
    version: RouteVersion,
    /// The connected process of each member, by index.
    peers: Vec<Option<Process>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Process {
    member: MemberId,
    boot: u64,
}

impl Simulation {
    /// Reports the connections that have begun or ended to a running member.
    pub(super) fn update_connections(&mut self, member_idx: usize) {
        let version = self.network.route_version();
        let member_count = self.members.len();
        let connections = &mut self.members[member_idx].connections;
        if connections.version == version || self.plan.settings.interface == Interface::Released {
            return;
        }
        connections.version = version;
        connections.peers.resize(member_count, None);

        for peer_idx in (0..member_count).filter(|peer_idx| *peer_idx != member_idx) {
            let peer = &self.members[peer_idx];
            let is_connected =
                peer.running.is_some() && self.network.has_route(peer_idx, member_idx);
            let current = is_connected.then_some(Process { member: peer.me, boot: peer.boots });

            let member = &mut self.members[member_idx];
            let previous = std::mem::replace(&mut member.connections.peers[peer_idx], current);
            if previous == current {
                continue;
            }

            if let Some(previous) = previous {
                member.handle(Input::Disconnected(previous.member));
            }
            if let Some(current) = current {
                member.handle(Input::Connected(current.member));
            }
        }
    }
}
