//! The network of a `Cluster`: messages, control messages and connections.
//!
//! A restart causes dozens of control messages, which would use up a schedule's deliveries. They
//! therefore arrive at once, except those of one member, which share the faults of other messages.

use super::cluster::Cluster;
use crate::testing::node::Control;
use crate::{Input, MemberId, Message};

/// The maximum number of control messages that one step may cause.
const CONTROL_DELIVERIES_MAX: u32 = 10_000;

/// A message or a control message in flight.
#[derive(Clone)]
pub(super) struct Packet {
    from: MemberId,
    to: MemberId,
    input: Input,
}

impl From<Message> for Packet {
    fn from(message: Message) -> Self {
        Self { from: message.from, to: message.to, input: Input::Message(message) }
    }
}

impl From<Control> for Packet {
    fn from(control: Control) -> Self {
        Self { from: control.from, to: control.to, input: control.into_input() }
    }
}

/// Whether a delivered message also stays in the network, to be delivered again.
pub(super) enum Duplicate {
    Yes,
    No,
}

impl Cluster {
    /// Delivers the message in flight that `selector` picks, unless its sender or receiver is
    /// isolated.
    pub(super) fn deliver(&mut self, selector: usize, duplicate: Duplicate) {
        if self.network.is_empty() {
            return;
        }
        let selector = selector % self.network.len();
        let message = match duplicate {
            Duplicate::Yes => self.network[selector].clone(),
            Duplicate::No => self.network.remove(selector),
        };
        if self.isolated.is_some_and(|isolated| message.from == isolated || message.to == isolated)
        {
            return;
        }
        if let Some(position) = self.nodes.iter().position(|node| node.me.node == message.to.node) {
            self.handle(position, message.input);
        }
    }

    /// Drops the message in flight that `selector` picks.
    pub(super) fn lose(&mut self, selector: usize) {
        if !self.network.is_empty() {
            let selector = selector % self.network.len();
            self.network.remove(selector);
        }
    }

    /// Delivers the new control messages and their responses, or puts them in flight.
    pub(super) fn route_control(&mut self) {
        for _ in 0..CONTROL_DELIVERIES_MAX {
            let Some(control) = self.control.pop_front() else { return };
            let ends = [control.from, control.to];
            if self.unreliable.is_some_and(|member| ends.contains(&member)) {
                self.network.push(control.into());
            } else if let Some(position) = self.nodes.iter().position(|node| node.me == control.to)
            {
                self.nodes[position].raft.step(control.into_input());
                self.process_output(position);
            }
        }
        panic!("the exchange of control messages does not end");
    }

    /// Reports the new connections of a member that has restarted, at both ends.
    pub(super) fn connect(&mut self, position: usize) {
        let me = self.nodes[position].me;
        for other in (0..self.nodes.len()).filter(|other| *other != position) {
            let peer = self.nodes[other].me;
            self.nodes[position].raft.step(Input::Connected(peer));
            self.nodes[other].raft.step(Input::Connected(me));
            self.process_output(other);
        }

        self.process_output(position);
        self.route_control();
    }

    /// Injects a fault into a member's connection, which the peer does not notice. `selector` picks
    /// the peer and the fault.
    pub(super) fn disturb_connection(&mut self, position: usize, selector: usize) {
        let peers = self.nodes.len() - 1;
        let other = (position + 1 + selector % peers) % self.nodes.len();
        let peer = self.nodes[other].me;

        match selector / peers % 4 {
            0 => {
                self.disconnected.push((position, other));
                self.handle(position, Input::Disconnected(peer));
            }
            // Raft is not safe against well-formed forgeries, which `fuzz_forged` covers.
            1 => self.handle(position, Input::Control { from: peer, data: "forged".into() }),
            _ => {
                self.unreliable = Some(self.nodes[position].me);
                self.handle(position, Input::Connected(peer));
            }
        }
    }

    /// Ends the faults of connections and control messages.
    pub(super) fn restore_connections(&mut self) {
        self.unreliable = None;
        for (position, other) in core::mem::take(&mut self.disconnected) {
            self.handle(position, Input::Connected(self.nodes[other].me));
        }
    }
}
