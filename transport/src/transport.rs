//! The public handle, [`Transport`], and the [`Inbound`] events that it delivers.

use crate::config::{Config, Error, Peer, Security, validate_peers};
use crate::epoch::{Epoch, EpochMismatch};
use crate::keys::{KeyRing, PublicKey};
use crate::link::accept;
use crate::link::queue::Payload;
use crate::non_member::{NonMemberRequest, PENDING_REQUESTS_MAX};
use crate::path::{Adaptation, PathEstimate};
use crate::peer::{PeerHandle, lock};
use crate::relay::record::long_lived_start_id;
use crate::secure::primitives::SecureRng;
use crate::shared::Shared;
use crate::status::{DropReason, Neighbours, PeerStatus, RefusalReason};
use crate::{link, relay};
use bytes::Bytes;
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{MemberId, Message, NodeId};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// One member's links to its peers.
///
/// [`start`](Self::start) spawns the tasks that dial, accept and route, and returns a channel of
/// [`Inbound`] events. [`send`](Self::send) and [`send_control`](Self::send_control) queue messages
/// without blocking. Delivery is best effort: a message may be dropped, duplicated, delayed or
/// reordered. Broken links are redialled automatically, and a peer without a direct link is reached
/// through relays.
///
/// Dropping the transport aborts all its tasks. [`shutdown`](Self::shutdown) also waits until the
/// sockets are closed.
#[derive(Debug)]
pub struct Transport {
    pub(crate) shared: Arc<Shared>,
    /// This member's public key, or `None` if links are insecure.
    own_key: Option<PublicKey>,
    inbound: mpsc::Sender<Inbound>,
    /// The task of each peer's link.
    links: Mutex<BTreeMap<NodeId, JoinHandle<()>>>,
    tasks: Vec<JoinHandle<()>>,
}

/// An event that a transport delivers to the application.
///
/// Messages of one connection are delivered in the order in which they were received. When a new
/// connection to the same process replaces another connection or a relay route, no `Down` or `Up`
/// event is delivered, and messages from the old and the new path may interleave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inbound {
    /// A Raft message from a peer, addressed to this member's current incarnation.
    Message(Message),
    /// A control message that a peer sent with [`Transport::send_control`].
    Note {
        /// The sender.
        from: MemberId,
        /// The message's bytes; at most `note_bytes_max`.
        note: Bytes,
    },
    /// A peer has become reachable, directly or through relays. Messages to the peer are queued
    /// from now on.
    Up {
        /// The member.
        peer: MemberId,
    },
    /// A peer is no longer reachable. A peer that restarts, or returns in another incarnation, is
    /// reported down before it is reported up again.
    Down {
        /// The member.
        peer: MemberId,
    },
}

impl Transport {
    /// Starts a transport, and returns it with the receiver of its events. Spawns one task per
    /// peer, one task that maintains routes, and one task for the listener, if any.
    ///
    /// At most `inbound_frames_max` events wait in the receiver. Further messages are dropped and
    /// counted as [`DropReason::InboundFull`].
    ///
    /// # Errors
    /// If the configuration is invalid.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn start(config: Config) -> Result<(Self, mpsc::Receiver<Inbound>), Error> {
        config.validate()?;

        let own_key = config.security.own_key();
        if let Security::Insecure = config.security {
            tracing::warn!(
                cluster = config.cluster,
                "links between members are insecure: neither encrypted nor authenticated; use a \
                 secret and keys unless the network is trusted"
            );
        }

        // Peers recognize a restart by a new start id.
        let mut random = SecureRng::new(config.seed.into());
        let mut start_id = [0; size_of::<u64>()];
        random.fill(&mut start_id);
        let start_id = long_lived_start_id(u64::from_le_bytes(start_id));
        probe::emit(|| Probe::TransportStarted { boot: start_id });

        // Move the listener and the peers out of the configuration, because `Shared::new` ignores
        // both.
        let listener = config.listener;
        let peers = config.peers;
        let config = Config { listener: None, peers: Vec::new(), ..config };
        let shared = Arc::new(Shared::new(config, start_id, random));

        let (inbound, receiver) = mpsc::channel(shared.limits.inbound_frames_max);
        let routes = tokio::task::spawn(relay::maintain_routes(Arc::clone(&shared)));
        let mut transport = Self {
            shared: Arc::clone(&shared),
            own_key,
            inbound,
            links: Mutex::default(),
            tasks: vec![routes],
        };

        transport.set_peers(peers)?;
        if let Some(listener) = listener {
            transport.tasks.push(tokio::task::spawn(accept::accept_loop(listener, shared)));
        }
        Ok((transport, receiver))
    }

    /// Replaces the set of peers. Links to new peers are started, links to peers with a new key
    /// are restarted, and links to removed peers are closed. A peer's new address is dialled at
    /// once, and an open connection stays in use until the new connection replaces it.
    ///
    /// # Errors
    /// If the peers are invalid: for example, an id or key is listed twice, or a key is missing
    /// although links are encrypted. The transport is then unchanged.
    pub fn set_peers(&self, peers: Vec<Peer>) -> Result<(), Error> {
        validate_peers(self.shared.me.node, self.own_key, &peers)?;

        let mut links = lock(&self.links);
        let nodes = peers.iter().map(|peer| peer.node).collect();
        for removed in self.shared.retain_peers(&nodes) {
            if let Some(link) = links.remove(&removed.node) {
                link.abort();
            }
            self.shared.remove_peer(removed);
        }

        for config in peers {
            if let Some(peer) = self.shared.peer(config.node) {
                peer.set_config(config);
                continue;
            }
            let (peer, link) = self.start_link(config);
            links.insert(peer.node, link);
            self.shared.add_peer(peer);
        }

        self.shared.routes_changed.notify_one();
        Ok(())
    }

    /// Sets a fallback address for each given peer. A peer that cannot be reached at its configured
    /// address is also dialled at its fallback address. This reconnects members that changed their
    /// addresses while they were disconnected from each other.
    pub fn set_fallback_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        self.shared.set_fallback_addresses(addresses);
    }

    /// Starts accepting requests from non-members that know the cluster secret, and returns the
    /// receiver of those requests. Requests are refused before this call, while too many are
    /// waiting, and after the receiver is dropped.
    #[must_use]
    pub fn accept_non_member_requests(&self) -> mpsc::Receiver<NonMemberRequest> {
        let (sender, requests) = mpsc::channel(PENDING_REQUESTS_MAX);
        self.shared.set_non_member_requests(sender);
        requests
    }

    /// Replaces the secrets for new handshakes. This member initiates handshakes with the ring's
    /// first secret and accepts any secret in the ring. Existing links and sessions are not
    /// affected, and peers without a link are dialled at once.
    ///
    /// # Errors
    /// [`Error::Insecure`] if links are not encrypted.
    pub fn set_key_ring(&self, ring: KeyRing) -> Result<(), Error> {
        if !self.shared.set_key_ring(ring) {
            return Err(Error::Insecure);
        }

        for peer in self.shared.peers() {
            peer.redial_requested.notify_one();
        }
        Ok(())
    }

    /// Ends the pause before the next dial of `node`, which now accepts this member.
    pub fn redial(&self, node: NodeId) {
        if let Some(peer) = self.shared.peer(node) {
            peer.redial_requested.notify_one();
        }
    }

    /// Changes the epoch for new handshakes. Existing links and sessions are not affected.
    pub fn change_epoch(&self, epoch: Epoch) {
        self.shared.set_epoch(epoch);
    }

    /// Creates the handle for a new peer, and spawns the peer's link task.
    fn start_link(&self, config: Peer) -> (Arc<PeerHandle>, JoinHandle<()>) {
        let shared = &self.shared;
        let (mut peer, accepted) =
            PeerHandle::new(config, shared.limits, shared.started_at, self.inbound.clone());

        // Share the record of the last `Up` event with any earlier handle of this node, so that the
        // events stay in order if a peer is removed and added again.
        peer.announced = shared.announced(peer.node);

        let peer = Arc::new(peer);
        let link = link::run_link(Arc::clone(shared), Arc::clone(&peer), accepted);
        (peer, tokio::task::spawn(link))
    }

    /// Queues a Raft message for the member that it addresses. Never blocks.
    ///
    /// `Ok` means that the message was queued. It may still be lost before delivery.
    ///
    /// # Errors
    /// If the message cannot be queued. It is then dropped, and counted by reason in the peer's
    /// status.
    pub fn send(&self, message: Message) -> Result<(), DropReason> {
        debug_assert_eq!(message.from, self.shared.me, "the sender must be this member");
        self.peer(message.to.node)?.send(Payload::Message(message))
    }

    /// Queues a control message of at most `note_bytes_max` bytes for any incarnation of `to`. The
    /// message has the same priority as log entries, so it follows the entries that are already
    /// queued. Never blocks.
    ///
    /// # Errors
    /// As for [`Transport::send`].
    pub fn send_control(&self, to: NodeId, message: Bytes) -> Result<(), DropReason> {
        self.peer(to)?.send(Payload::Control(message))
    }

    /// Like [`send_control`](Self::send_control), but the message overtakes queued data, as a
    /// heartbeat does. A message that exceeds 4 KiB or one frame is not treated as urgent.
    ///
    /// # Errors
    /// As for [`Transport::send`].
    pub fn send_urgent_control(&self, to: NodeId, message: Bytes) -> Result<(), DropReason> {
        self.peer(to)?.send(Payload::UrgentControl(message))
    }

    /// Switches the adaptation to the measured links on or off. The default is [`Adaptation::On`].
    /// Round-trip times are measured in either case.
    pub fn set_adaptation(&self, adaptation: Adaptation) {
        self.shared.set_adaptation(adaptation);
    }

    /// Returns the measurements of the current path to `peer`, direct or through relays. Returns
    /// `None` while the peer is unreachable, or before the first measurement.
    #[must_use]
    pub fn path_estimate(&self, peer: NodeId) -> Option<PathEstimate> {
        self.shared.peer(peer)?.path_estimate()
    }

    /// Returns the [`path_estimate`](Self::path_estimate) of each peer that has one, ordered by
    /// node id.
    #[must_use]
    pub fn path_estimates(&self) -> Vec<(NodeId, PathEstimate)> {
        let peers = self.shared.peers();
        peers.iter().filter_map(|peer| Some((peer.node, peer.path_estimate()?))).collect()
    }

    /// Returns a number that rises whenever the links of any member change. Frames may have been
    /// lost at that time, even if no peer became unreachable.
    #[must_use]
    pub fn link_changes(&self) -> u64 {
        self.shared.routing().table.changes()
    }

    /// Returns the [`round_trip`](PathEstimate::round_trip) of the current path to `peer`.
    #[must_use]
    pub fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        Some(self.path_estimate(peer)?.round_trip)
    }

    /// Returns the status of each peer, ordered by node id.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.shared.peers().iter().map(|peer| peer.status()).collect()
    }

    /// Returns the live direct links of each member, as that member reports them, ordered by node
    /// id.
    #[must_use]
    pub fn link_matrix(&self) -> Vec<Neighbours> {
        self.shared.link_matrix()
    }

    /// Returns the number of connections refused during their handshake, by reason.
    #[must_use]
    pub fn refusal_counts(&self) -> BTreeMap<RefusalReason, u64> {
        self.shared.refusal_counts()
    }

    /// Returns the number of connections, per member, on which two processes were detected running
    /// as that member from copies of the same storage.
    #[must_use]
    pub fn clone_counts(&self) -> BTreeMap<NodeId, u64> {
        self.shared.clone_counts()
    }

    /// Returns the error that says that two processes run as the peer `node`, if they still may.
    #[doc(hidden)]
    #[must_use]
    pub fn clone_error(&self, node: NodeId) -> Option<String> {
        self.shared.peer(node)?.clone_error()
    }

    /// Returns the refusal of a handshake that explains why the peer `node` is unreachable.
    #[doc(hidden)]
    #[must_use]
    pub fn recent_refusal(&self, node: NodeId) -> Option<(RefusalReason, String)> {
        self.shared.peer(node)?.recent_refusal()
    }

    /// Returns the nodes whose handshakes have shown another epoch since the previous call.
    #[doc(hidden)]
    #[must_use]
    pub fn take_epoch_mismatches(&self) -> BTreeMap<NodeId, EpochMismatch> {
        std::mem::take(&mut *lock(&self.shared.epoch_mismatches))
    }

    /// Returns whether the handshake of an accepted connection is in progress.
    #[doc(hidden)]
    #[must_use]
    pub fn has_inbound_handshake(&self) -> bool {
        self.shared.has_inbound_handshake.load(Ordering::Acquire)
    }

    /// Stops all tasks, and waits until the connections and the listener are closed. Frames that
    /// have not been written yet are lost. The tasks stop even if this future is dropped.
    pub async fn shutdown(mut self) {
        let links = std::mem::take(&mut *lock(&self.links));
        let tasks: Vec<_> = self.tasks.drain(..).chain(links.into_values()).collect();
        for task in &tasks {
            task.abort();
        }

        for task in tasks {
            // The task was aborted on purpose, and any panic has already been reported by the panic
            // hook.
            let _ = task.await;
        }
    }

    fn peer(&self, node: NodeId) -> Result<Arc<PeerHandle>, DropReason> {
        self.shared.peer(node).ok_or(DropReason::Unknown)
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
        for link in lock(&self.links).values() {
            link.abort();
        }
    }
}
