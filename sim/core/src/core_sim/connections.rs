//! Reports each member's connections to its core, as a transport does.
//!
//! A member is connected to each running peer from which a route leads to it. It notices a change
//! at its next tick or message, so the two ends notice at different times. A half-open link and a
//! paused peer go unnoticed.

use super::Simulation;
use super::announcements::Announcements;
use super::network::RouteVersion;
use super::schedule::Interface;
use holm_raft_core::{Input, MemberId};

/// The connections that have been reported to a process.
#[derive(Default)]
pub(super) struct Connections {
    /// The state of the network at the last report.
    version: RouteVersion,
    /// The connection from each member, by index.
    peers: Vec<Option<Connection>>,
}

impl Connections {
    pub(super) fn get(&self, peer_idx: usize) -> Option<&Connection> {
        self.peers.get(peer_idx)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, peer_idx: usize) -> Option<&mut Connection> {
        self.peers.get_mut(peer_idx)?.as_mut()
    }
}

/// The receiving end of a connection.
pub(super) struct Connection {
    peer: Process,
    /// The time at which the connection began, or last delivered a packet.
    pub(super) heard_at: u64,
    pub(super) announcements: Announcements,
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
        connections.peers.resize_with(member_count, || None);

        for peer_idx in (0..member_count).filter(|peer_idx| *peer_idx != member_idx) {
            let peer = &self.members[peer_idx];
            let is_connected =
                peer.running.is_some() && self.network.has_route(peer_idx, member_idx);
            let current = is_connected.then_some(Process { member: peer.me, boot: peer.boots });

            let member = &mut self.members[member_idx];
            let previous = member.connections.get(peer_idx).map(|connection| connection.peer);
            if previous == current {
                continue;
            }
            member.connections.peers[peer_idx] = current.map(|peer| Connection {
                peer,
                heard_at: self.now,
                announcements: Announcements::default(),
            });

            if let Some(previous) = previous {
                member.handle(Input::Disconnected(previous.member));
                member
                    .handle(Input::Announcement { from: previous.member.node, announcement: None });
            }
            if let Some(current) = current {
                member.handle(Input::Connected(current.member));
            }
        }

        self.report_links(member_idx, 1);
    }
}
