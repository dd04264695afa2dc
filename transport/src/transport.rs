//! [`Transport`]: starts the tasks, queues outgoing messages, reports the state of each peer, and
//! stops. Incoming messages and events are delivered as [`Inbound`].

use crate::accept;
use crate::config::{Config, Error, Peer, Security, check_peers};
use crate::epoch::Epoch;
use crate::keys::{KeyRing, PublicKey};
use crate::link;
use crate::peer::{PeerHandle, lock};
use crate::queue::Payload;
use crate::routes;
use crate::secure::random::Random;
use crate::shared::Shared;
use crate::status::{Lost, Neighbours, PeerStatus, Refusal};
use crate::stranger::{STRANGERS_MAX, Stranger};
use bytes::Bytes;
use holm_raft_core::{MemberId, Message, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The links of one member to its peers. Dropping it stops all its tasks.
#[derive(Debug)]
pub struct Transport {
    shared: Arc<Shared>,
    /// This member's public key, where links are sealed.
    own_key: Option<PublicKey>,
    inbound: mpsc::Sender<Inbound>,
    /// The task of each peer's link.
    links: Mutex<BTreeMap<NodeId, JoinHandle<()>>>,
    tasks: Vec<JoinHandle<()>>,
}

/// An event from a transport.
///
/// Frames arrive in the order in which a connection carried them. When a connection replaces
/// another one of the same member, or a route through relays, there is neither a `Down` nor an
/// `Up`, and the frames of the two may interleave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inbound {
    /// A message for this member and incarnation, from the member at the other end.
    Message(Message),
    /// A note, from the application of the member at the other end.
    Note {
        /// The sender.
        from: MemberId,
        /// Its bytes; at most `note_bytes_max`.
        note: Bytes,
    },
    /// A member is reached, directly or through relays: messages to it are queued from now on.
    Up {
        /// The member.
        peer: MemberId,
    },
    /// It is no longer reachable. A member that restarts, or comes back in another incarnation,
    /// goes down before it comes up again.
    Down {
        /// The member.
        peer: MemberId,
    },
}

impl Transport {
    /// Starts the tasks of a transport: one for each peer, one for the listener, if there is one,
    /// and one that maintains routes. Everything received is sent to the returned receiver. At most
    /// `inbound_frames_max` items wait there; further ones are dropped and counted as
    /// [`Lost::InboundFull`].
    ///
    /// # Errors
    /// If the configuration is invalid.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start(config: Config) -> Result<(Self, mpsc::Receiver<Inbound>), Error> {
        config.check()?;
        let mut random = Random::new(config.seed.into());
        let own_key = config.security.own_key();
        if let Security::Insecure = config.security {
            tracing::warn!(
                cluster = config.cluster,
                "links between members are insecure: neither encrypted nor authenticated"
            );
        }
        let mut start = [0; 8];
        random.fill(&mut start);
        let (inbound, received) = mpsc::channel(config.limits.inbound_frames_max);
        let (listener, peers) = (config.listener, config.peers);
        let config = Config { listener: None, peers: Vec::new(), ..config };
        let shared = Arc::new(Shared::new(config, u64::from_le_bytes(start), random));
        let routes = tokio::task::spawn(routes::maintain(Arc::clone(&shared)));
        let mut transport = Self {
            shared: Arc::clone(&shared),
            own_key,
            inbound,
            links: Mutex::default(),
            tasks: vec![routes],
        };
        transport.know(peers)?;
        if let Some(listener) = listener {
            transport.tasks.push(tokio::task::spawn(accept::accept(listener, shared)));
        }
        Ok((transport, received))
    }

    /// Replaces the set of peers. The link to a peer with a new address or key is restarted; links
    /// to peers that are no longer in the set end.
    ///
    /// # Errors
    /// If the peers contradict each other, or one has no key while links are sealed. Nothing
    /// changes then.
    pub fn know(&self, peers: Vec<Peer>) -> Result<(), Error> {
        check_peers(self.shared.me.node, self.own_key, &peers)?;
        let mut links = lock(&self.links);
        let known = peers.iter().map(|peer| peer.node).collect();
        for gone in self.shared.keep_only(&known) {
            if let Some(link) = links.remove(&gone.node) {
                link.abort();
            }
            self.shared.remove(gone);
        }
        for config in peers {
            if let Some(peer) = self.shared.peer(config.node) {
                peer.set_config(config);
                continue;
            }
            let (peer, link) = self.start_link(config);
            links.insert(peer.node, link);
            self.shared.add(peer);
        }
        self.shared.changed.notify_one();
        Ok(())
    }

    /// Sets alternative addresses of peers. A peer that does not answer at its own address is
    /// dialled there as well: members may have moved while they could not tell each other.
    pub fn also_at(&self, addresses: BTreeMap<NodeId, String>) {
        self.shared.also_at(addresses);
    }

    /// Accepts questions of strangers, who know the secret but are not members; they are sent to
    /// the returned receiver. Before this call, and when too many wait or the receiver is gone,
    /// strangers are refused.
    #[must_use]
    pub fn hear_strangers(&self) -> mpsc::Receiver<Stranger> {
        let (sender, strangers) = mpsc::channel(STRANGERS_MAX);
        self.shared.set_strangers(sender);
        strangers
    }

    /// Changes the secrets for new handshakes: this member begins with the first, and accepts any.
    /// Existing links and sessions are not affected.
    ///
    /// # Errors
    /// [`Error::Insecure`] if links are not sealed.
    pub fn change_ring(&self, ring: KeyRing) -> Result<(), Error> {
        if self.shared.change_ring(ring) { Ok(()) } else { Err(Error::Insecure) }
    }

    /// Changes the epoch for new handshakes. Existing links and sessions are not affected.
    pub fn change_epoch(&self, epoch: Epoch) {
        self.shared.change_epoch(epoch);
    }

    fn start_link(&self, config: Peer) -> (Arc<PeerHandle>, JoinHandle<()>) {
        let (shared, inbound) = (&self.shared, self.inbound.clone());
        let (mut peer, accepted) = PeerHandle::new(config, shared.limits, shared.started, inbound);
        peer.announced = shared.announced(peer.node);
        let peer = Arc::new(peer);
        let link = link::keep(Arc::clone(shared), Arc::clone(&peer), accepted);
        (peer, tokio::task::spawn(link))
    }

    /// Queues a message for the member it is addressed to. Never waits.
    ///
    /// `Ok` means queued, not delivered: the message may still be lost.
    ///
    /// # Errors
    /// If it can't be queued. It is then lost, and counted by reason in the peer's status.
    pub fn send(&self, message: Message) -> Result<(), Lost> {
        debug_assert_eq!(message.from, self.shared.me, "members speak for themselves");
        self.peer(message.to.node)?.send(Payload::Message(message))
    }

    /// Queues a note of at most `note_bytes_max` bytes for `to`, in any incarnation, behind the
    /// entries that wait for it. Never waits.
    ///
    /// # Errors
    /// As for [`Transport::send`].
    pub fn tell(&self, to: NodeId, note: Bytes) -> Result<(), Lost> {
        self.peer(to)?.send(Payload::Note(note))
    }

    /// The state of each peer, ordered by id.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.shared.peers().iter().map(|peer| peer.status()).collect()
    }

    /// The live links between members, as each member reports them, ordered by id.
    #[must_use]
    pub fn matrix(&self) -> Vec<Neighbours> {
        self.shared.matrix()
    }

    /// Connections refused since start during their handshake, by reason.
    #[must_use]
    pub fn refused(&self) -> BTreeMap<Refusal, u64> {
        self.shared.refused()
    }

    /// Connections refused since start because two processes run as the same member, by member.
    #[must_use]
    pub fn twins(&self) -> BTreeMap<NodeId, u64> {
        self.shared.twins()
    }

    /// Stops all tasks, and waits until connections and the listener are closed. Frames that were
    /// not written yet are lost. The tasks stop even if this future is dropped.
    pub async fn shutdown(mut self) {
        let links = std::mem::take(&mut *lock(&self.links));
        let tasks: Vec<_> = self.tasks.drain(..).chain(links.into_values()).collect();
        tasks.iter().for_each(JoinHandle::abort);
        for task in tasks {
            // It was aborted, as intended; a panic has been reported by the panic hook.
            let _ = task.await;
        }
    }

    fn peer(&self, node: NodeId) -> Result<Arc<PeerHandle>, Lost> {
        self.shared.peer(node).ok_or(Lost::Unknown)
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        lock(&self.links).values().for_each(JoinHandle::abort);
    }
}
