//! Reports each member's connections to its core, as a transport does.
//!
//! A member is connected to each running peer from which a route leads to it. It notices a change
//! at its next tick or message, so the two ends notice at different times. A half-open link and a
//! paused peer go unnoticed. As with TCP, a connection closes only after its last packet.

use super::announcements::Announcements;
use super::member::Member;
use super::network::RouteVersion;
use super::{InTransit, Simulation};
use holm_raft_core::{Input, MemberId};

/// The connections that have been reported to a process.
#[derive(Default)]
pub(super) struct Connections {
    /// The state of the network at the last report.
    version: RouteVersion,
    /// Whether a connection stays open only for its packets in transit.
    is_draining: bool,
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

/// One run of a member's program.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Process {
    member: MemberId,
    boot: u64,
}

impl Member {
    /// Returns the current process, or else the last one.
    pub(super) const fn process(&self) -> Process {
        Process { member: self.me, boot: self.boots }
    }
}

impl Simulation {
    /// Reports the connections that have begun or ended to a running member. `arriving` is the
    /// sender of the packet that the member is about to receive.
    pub(super) fn update_connections(&mut self, member_idx: usize, arriving: Option<Process>) {
        let version = self.network.route_version();
        let member_count = self.members.len();
        let connections = &mut self.members[member_idx].connections;
        let has_new_routes = connections.version != version;
        let may_change = has_new_routes || connections.is_draining;
        if !may_change {
            return;
        }
        connections.version = version;
        connections.is_draining = false;
        connections.peers.resize_with(member_count, || None);

        for peer_idx in (0..member_count).filter(|peer_idx| *peer_idx != member_idx) {
            let peer = &self.members[peer_idx];
            let is_connected =
                peer.running.is_some() && self.network.has_route(peer_idx, member_idx);
            let current = is_connected.then(|| peer.process());

            let connection = self.members[member_idx].connections.get(peer_idx);
            let previous = connection.map(|connection| connection.peer);
            if previous == current {
                continue;
            }

            // A packet of the peer's next process can only arrive on a new connection.
            let is_overtaken = current.is_some() && arriving == current;
            let is_pending =
                |packet: &InTransit| packet.to == member_idx && Some(packet.sender) == previous;
            if !is_overtaken && self.in_transit.iter().any(is_pending) {
                self.members[member_idx].connections.is_draining = true;
            } else {
                self.replace_connection(member_idx, peer_idx, current);
            }
        }

        if has_new_routes {
            self.report_links(member_idx, 1);
        }
    }

    /// Closes a member's connection to a peer, if it has one, and opens one to `process`.
    fn replace_connection(&mut self, member_idx: usize, peer_idx: usize, process: Option<Process>) {
        let connection = process.map(|peer| Connection {
            peer,
            heard_at: self.now,
            announcements: Announcements::default(),
        });
        let member = &mut self.members[member_idx];
        let closed = std::mem::replace(&mut member.connections.peers[peer_idx], connection);

        if let Some(Connection { peer, .. }) = closed {
            member.handle(Input::Disconnected(peer.member));
            member.handle(Input::Announcement { from: peer.member.node, announcement: None });
        }
        if let Some(process) = process {
            member.handle(Input::Connected(process.member));
        }
    }
}
