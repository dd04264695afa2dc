//! The network of a `Cluster`: messages, control messages and connections.
//!
//! A restart causes dozens of control messages, which would use up a schedule's deliveries. They
//! therefore arrive at once, except those of one member, which share the faults of other messages.

use super::cluster::Cluster;
use crate::testing::node::Control;
use crate::{Body, Input, MemberId, Message};
use std::collections::BTreeMap;
use std::vec::Vec;

/// The maximum number of control messages that one step may cause.
const CONTROL_DELIVERIES_MAX: u32 = 10_000;

/// The number of messages in a row that an election needs: a pre-vote and a vote, with responses.
const ELECTION_HOPS: usize = 4;

const LOSS_ONE_IN: u64 = 3;

/// The faults that last until a step ends them.
#[derive(Default)]
pub(super) struct Faults {
    /// One side of a partition. Messages between the sides are lost.
    pub(super) partitioned: Members,
    /// The members whose incoming messages stay in flight, unless a step selects one.
    pub(super) slow_receivers: Members,
    /// The same for outgoing messages.
    pub(super) slow_senders: Members,
    /// The members that lose every third incoming message.
    pub(super) lossy_receivers: Members,
    /// The members whose writes complete only when a step selects them.
    pub(super) slow_disks: Members,
    /// The number of messages that were sent to lossy receivers.
    lossy_count: u64,
}

/// A set of members, with a bit for each position.
#[derive(Clone, Copy, Default)]
pub(super) struct Members(pub(super) u8);

impl Members {
    pub(super) const fn only(position: usize) -> Self {
        Self(1 << position)
    }

    const fn contains(self, position: usize) -> bool {
        self.0 & (1 << position) != 0
    }
}

/// A message or a control message in flight.
#[derive(Clone)]
pub(super) struct Packet {
    /// The positions of the sender and the receiver.
    from: usize,
    to: usize,
    input: Input,
}

impl Packet {
    fn new(from: MemberId, to: MemberId, input: Input) -> Self {
        let position = |id: MemberId| usize::try_from(id.node.0 - 1).expect("a few members");
        Self { from: position(from), to: position(to), input }
    }

    fn has_body(&self, predicate: fn(&Body) -> bool) -> bool {
        matches!(&self.input, Input::Message(message) if predicate(&message.body))
    }
}

impl From<Message> for Packet {
    fn from(message: Message) -> Self {
        Self::new(message.from, message.to, Input::Message(message))
    }
}

impl From<Control> for Packet {
    fn from(control: Control) -> Self {
        Self::new(control.from, control.to, control.into_input())
    }
}

/// The latest message that has arrived, by receiver, sender and kind of message.
pub(super) type Archive = BTreeMap<(usize, Option<MemberId>, &'static str), Packet>;

impl Cluster {
    /// Delivers the message in flight that `selector` picks, unless a fault loses it.
    pub(super) fn deliver(&mut self, selector: usize) {
        if self.network.is_empty() {
            return;
        }
        let packet = self.network.remove(selector % self.network.len());
        if self.arrives(&packet) {
            self.handle(packet.to, packet.input);
        }
    }

    /// Puts duplicates of a member's archived messages in flight, however old they are, ahead of
    /// all other messages.
    pub(super) fn repeat_messages(&mut self, position: usize) {
        let duplicates = self.archive.values().filter(|packet| packet.to == position);
        self.network.splice(0..0, duplicates.cloned());
    }

    /// Completes the writes and delivers the messages in flight, `hops` times.
    pub(super) fn deliver_hops(&mut self, hops: usize) {
        for _ in 0..hops {
            if self.deliver_hop(|_| true) == 0 {
                break;
            }
        }
    }

    /// Completes the writes and delivers the messages of elections. Other messages stay in flight.
    pub(super) fn deliver_election(&mut self) {
        for _ in 0..ELECTION_HOPS {
            self.deliver_hop(|packet| packet.has_body(Body::is_for_election));
        }
    }

    /// Completes the writes and delivers the selected messages, unless a fault delays them. Returns
    /// the number of messages.
    fn deliver_hop(&mut self, is_selected: fn(&Packet) -> bool) -> usize {
        for position in 0..self.nodes.len() {
            if !self.faults.slow_disks.contains(position) {
                self.acknowledge(position);
            }
        }

        let mut due = self.take_due(is_selected);
        due.sort_by_key(|packet| packet.to);
        let count = due.len();

        // A driver passes several inputs before it polls, which merges their writes. The checks
        // must see the state after each other kind of message.
        let mut due = due.into_iter().peekable();
        while let Some(packet) = due.next() {
            let continues_batch = due.peek().is_some_and(|next| next.to == packet.to);
            if continues_batch && packet.has_body(Body::is_from_leader) {
                self.pass_input(packet.to, packet.input);
            } else {
                self.handle(packet.to, packet.input);
            }
        }
        count
    }

    /// Removes the selected messages that no fault delays, and returns those that arrive.
    fn take_due(&mut self, is_selected: fn(&Packet) -> bool) -> Vec<Packet> {
        let mut due = Vec::new();
        for packet in core::mem::take(&mut self.network) {
            let is_delayed = self.faults.slow_senders.contains(packet.from)
                || self.faults.slow_receivers.contains(packet.to);

            if is_delayed || !is_selected(&packet) {
                self.network.push(packet);
            } else if self.arrives(&packet) {
                due.push(packet);
            }
        }
        due
    }

    /// Decides whether a message survives the faults, and archives it if so.
    fn arrives(&mut self, packet: &Packet) -> bool {
        let Faults { partitioned, lossy_receivers, lossy_count, .. } = &mut self.faults;
        if partitioned.contains(packet.from) != partitioned.contains(packet.to) {
            return false;
        }
        if lossy_receivers.contains(packet.to) {
            *lossy_count += 1;
            if lossy_count.is_multiple_of(LOSS_ONE_IN) {
                return false;
            }
        }

        let key = match &packet.input {
            Input::Message(message) => (packet.to, Some(message.from), message.body.name()),
            _ => (packet.to, None, "control"),
        };
        self.archive.insert(key, packet.clone());
        true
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
                self.pass_input(position, control.into_input());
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
            self.pass_input(position, Input::Connected(peer));
            self.pass_input(other, Input::Connected(me));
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
