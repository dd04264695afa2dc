//! Relaying: [`Shared::pass_on`] forwards frames between other members, and the records that say
//! who has links to whom are received, sent and forwarded.

use crate::frame::{Flags, FrameKind, Head};
use crate::network;
use crate::peer::{PeerHandle, Process, RelayRoute};
use crate::queue::{Lane, Payload, Queue};
use crate::relayed_handshake::{LocalSide, Reply};
use crate::routing::Update;
use crate::shared::Shared;
use crate::status::{Lost, Neighbours};
use bytes::Bytes;
use holm_raft_core::{NodeId, bug};
use std::time::Duration;

impl Shared {
    /// A direct link to this member is up.
    pub(crate) fn link_up(&self, (member, _): Process) {
        self.routing().table.link_up(member.node, self.now());
        self.flood();
    }

    /// The direct link is down.
    pub(crate) fn link_down(&self, peer: &PeerHandle, why: &str) {
        for item in peer.clear_link(why.to_owned()) {
            if let Payload::Frame(head, body) = item.payload {
                self.release(head, body.len());
            }
        }
        self.routing().table.link_down(peer.node, self.now());
        self.flood();
    }

    /// A link record has arrived from `peer`.
    pub(crate) fn receive_record(&self, peer: &PeerHandle, body: &[u8]) {
        let update = self.routing().table.receive(peer.node, body, self.now());
        match update {
            Ok(Update::Changed) => self.flood(),
            Ok(Update::Same) => self.send_records(),
            Ok(Update::Stranger) => peer.lost(Lost::Misaddressed, 1),
            Err(error) => {
                tracing::trace!(peer = peer.node.0, "{error}");
                peer.lost(Lost::Malformed, 1);
            }
        }
    }

    /// Does the periodic work; returns when it is due again.
    pub(crate) fn refresh_routes(&self) -> Duration {
        self.routing().table.tick(self.now());
        self.send_records();
        self.routing().table.deadline()
    }

    /// Sends pending records, and wakes the task that computes routes.
    fn flood(&self) {
        self.send_records();
        self.changed.notify_one();
    }

    fn send_records(&self) {
        let floods = self.routing().table.drain();
        for flood in floods {
            let Some(peer) = self.peer(flood.to) else { continue };
            let head = Head::new(FrameKind::Route, self.me.node, flood.to);
            // A lost record is sent again later.
            let _ = peer.queue.send(Payload::Frame(head, flood.bytes));
        }
    }

    /// The route to a member through relays, if there is one and no direct link.
    pub(crate) fn relay_route_to(&self, peer: &PeerHandle) -> Option<RelayRoute> {
        let (next, process) = self.routing().table.next_hop(peer.node, None)?;
        (next != peer.node).then_some(())?;
        Some(RelayRoute { process: process?, next: self.peer(next)? })
    }

    /// The current process of a member, according to its own record.
    pub(crate) fn process(&self, node: NodeId) -> Result<Process, Lost> {
        self.routing().table.process(node).ok_or(Lost::NoSession)
    }

    /// Relays a frame that arrived on the link of `from`, or drops it.
    pub(crate) fn pass_on(&self, from: &PeerHandle, head: Head, body: Bytes) {
        let from = from.node;
        self.network.pass_on(network::Transit { from, head, body }, &mut |frame| {
            let Some(from) = self.peer(frame.from) else { return };
            bug!(RelayDuplicates => _ = self.try_pass_on(&from, frame.head, frame.body.clone()));
            if let Err(reason) = self.try_pass_on(&from, frame.head, frame.body) {
                from.lost(reason, 1);
            }
        });
    }

    fn try_pass_on(&self, from: &PeerHandle, head: Head, body: Bytes) -> Result<(), Lost> {
        let bytes = body.len();
        let (next, onward) = self.routing().carry(from.node, head, bytes, self.now())?;
        let lane = if head.flags.has(Flags::URGENT) { Lane::UrgentTransit } else { Lane::Transit };
        let next = self.peer(next).ok_or(Lost::NoWay);
        let queued = next.and_then(|next| next.queue.pass_on(lane, onward, body));
        queued.inspect_err(|_| self.release(onward, bytes))
    }

    /// A relayed frame has been written, or lost.
    pub(crate) fn release(&self, head: Head, bytes: usize) {
        if head.source != self.me.node {
            self.routing().relay.release(head.source, head.destination, bytes);
        }
    }

    /// A message of the relayed handshake with its source has arrived.
    pub(crate) fn receive_greeting(&self, link: &PeerHandle, head: Head, body: &[u8]) {
        let (Some(credentials), Some(peer)) = (self.credentials(), self.peer(head.source)) else {
            return link.lost(Lost::Misaddressed, 1);
        };
        let own = self.introduction();
        let reply = peer.relayed.sessions(|sessions| {
            self.with_random(|random| {
                let own = LocalSide {
                    credentials: &credentials,
                    introduction: own,
                    random,
                    now: self.now(),
                };
                sessions.receive(own, body, |found| self.verify(peer.node, found))
            })
        });
        match reply {
            Ok(Reply::Nothing) => (),
            Ok(Reply::Greeting(body)) => self.send_greeting(&link.queue, peer.node, body),
            Ok(Reply::Welcome) => {
                // If it is lost, the third message is repeated.
                let _ = link.queue.send_relayed(Payload::Signal(FrameKind::Welcome, 0), &peer);
                self.changed.notify_one();
            }
            Err(refused) => {
                let whom = format!("member {} through member {}", head.source, link.node);
                self.refuse(&whom, refused.why, &refused.detail);
            }
        }
    }

    /// Sends a message of the relayed handshake with `to`. If it is lost, it is sent again.
    pub(crate) fn send_greeting(&self, link: &Queue, to: NodeId, body: Bytes) {
        let head = Head::new(FrameKind::Greeting, self.me.node, to).with(Flags::URGENT);
        let head = Head { hops: self.hops_max(), ..head };
        let _ = link.send(Payload::Frame(head, body));
    }

    /// Who has links to whom.
    pub(crate) fn matrix(&self) -> Vec<Neighbours> {
        self.routing().table.matrix(self.now())
    }
}
