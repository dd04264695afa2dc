//! The state that all tasks of a transport share: this member's identity and credentials, the
//! limits, the peers and the routing table.

use crate::config::{Config, Limits, Security, TIMEOUT_FACTOR_MAX, Timing};
use crate::epoch::{Epoch, EpochMismatch};
use crate::keys::KeyRing;
use crate::link::connection::Connection;
use crate::network::Network;
use crate::non_member::NonMemberRequest;
use crate::path::keepalive::KeepalivePolicy;
use crate::path::{Adaptation, PathKind};
use crate::peer::{AnnouncedProcess, PeerHandle, ProcessId, lock};
use crate::relay::quota::RelayQuotas;
use crate::relay::table::RoutingTable;
use crate::secure::handshake::{Credentials, Established, Introduction};
use crate::secure::primitives::SecureRng;
use crate::status::{Counts, DropReason, HandshakeError, RefusalReason};
use crate::wire::frame::Header;
use crate::wire::hello::Hello;
use holm_raft_core::{MemberId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// The maximum number of nodes whose epoch mismatch waits for the application.
const MISMATCHES_MAX: usize = 64;

/// State shared by all tasks of a transport.
pub(crate) struct Shared {
    pub(crate) cluster: String,
    epoch: AtomicU64,
    pub(crate) me: MemberId,
    /// The start id: a random number that identifies this run of the transport. A peer that sees a
    /// new start id knows that its older connections to this member are dead.
    pub(crate) start_id: u64,
    pub(crate) limits: Limits,
    pub(crate) timing: Timing,
    is_adaptive: AtomicBool,
    /// This member's credentials, or `None` if links are insecure. A handshake in progress keeps
    /// the credentials with which it started.
    credentials: Option<Mutex<Arc<Credentials>>>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) started_at: Instant,
    /// Wakes the task that recomputes routes.
    pub(crate) routes_changed: Notify,
    peers: Mutex<BTreeMap<NodeId, Arc<PeerHandle>>>,
    /// The number of `peers`, which is read without their lock.
    peer_count: AtomicU32,
    routing: Mutex<Routing>,
    random: Mutex<SecureRng>,
    refusal_counts: Mutex<Counts<RefusalReason>>,
    /// The mismatches that the application has not taken yet.
    pub(crate) epoch_mismatches: Mutex<BTreeMap<NodeId, EpochMismatch>>,
    /// Whether the handshake of an accepted connection is in progress.
    pub(crate) has_inbound_handshake: AtomicBool,
    /// The number of connections, per member, on which two processes were detected running as that
    /// member.
    clone_counts: Mutex<Counts<NodeId>>,
    /// For each peer, the process that was last reported to the application as up. An entry is kept
    /// when its peer is removed. If the peer is added again, the old process's `Down` event
    /// therefore still precedes the new `Up` event.
    announced: Mutex<BTreeMap<NodeId, AnnouncedProcess>>,
    /// Removed peers whose `Down` event has not been delivered yet.
    removed: Mutex<Vec<Arc<PeerHandle>>>,
    /// The fallback addresses of peers, which are dialled alternately with their configured
    /// addresses.
    fallback_addresses: Mutex<BTreeMap<NodeId, String>>,
    /// The channel for non-member requests, or `None` while the application does not accept them.
    non_member_requests: Mutex<Option<mpsc::Sender<NonMemberRequest>>>,
}

/// The routing table and the relay quotas, which share one lock.
#[derive(Debug)]
pub(crate) struct Routing {
    pub(crate) table: RoutingTable,
    pub(crate) quotas: RelayQuotas,
}

impl Routing {
    /// Charges a frame to its relay quota. Returns the next hop and the header to forward, or the
    /// reason for dropping the frame.
    pub(crate) fn admit(
        &mut self,
        from: NodeId,
        header: Header,
        bytes: usize,
        now: Duration,
    ) -> Result<(NodeId, Header), DropReason> {
        self.quotas.admit(&mut self.table, from, header, bytes, now)
    }

    fn set_peers(&mut self, peers: &BTreeSet<NodeId>) {
        self.table.set_peers(peers.clone());
        self.quotas.retain_peers(|node| peers.contains(&node));
    }
}

/// Omits the credentials.
impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, me, start_id, .. } = self;
        write!(f, "Shared({cluster:?}, {me}, {start_id}, ..)")
    }
}

/// Breaks the reference cycles between peers, which refer to each other as next hops and from
/// queued items.
impl Drop for Shared {
    fn drop(&mut self) {
        for peer in self.peers().into_iter().chain(std::mem::take(&mut *lock(&self.removed))) {
            peer.set_relay_route(None);
            peer.queue.close();
        }
    }
}

impl Shared {
    /// Creates the shared state from `config`, ignoring its listener, peers and seed.
    pub(crate) fn new(config: Config, start_id: u64, random: SecureRng) -> Self {
        let Config { cluster, epoch, me, relaying, limits, timing, network, .. } = config;
        let credentials = match config.security {
            Security::Insecure => None,
            Security::Sealed { pair, ring } => {
                // `features` is the bit set of optional protocol features, of which none is in use.
                Some(Credentials { cluster: cluster.clone(), features: 0, ring, pair })
            }
        };

        Self {
            cluster,
            epoch: AtomicU64::new(epoch.0),
            me,
            start_id,
            limits,
            timing,
            is_adaptive: AtomicBool::new(true),
            credentials: credentials.map(|credentials| Mutex::new(Arc::new(credentials))),
            network,
            started_at: Instant::now(),
            routes_changed: Notify::new(),
            peers: Mutex::default(),
            peer_count: AtomicU32::new(0),
            routing: Mutex::new(Routing {
                table: RoutingTable::new(me, start_id, relaying),
                quotas: RelayQuotas::new(relaying, limits),
            }),
            random: Mutex::new(random),
            refusal_counts: Mutex::default(),
            epoch_mismatches: Mutex::default(),
            has_inbound_handshake: AtomicBool::new(false),
            clone_counts: Mutex::default(),
            announced: Mutex::default(),
            removed: Mutex::default(),
            fallback_addresses: Mutex::default(),
            non_member_requests: Mutex::default(),
        }
    }

    pub(crate) fn adaptation(&self) -> Adaptation {
        if self.is_adaptive.load(Ordering::Relaxed) { Adaptation::On } else { Adaptation::Off }
    }

    pub(crate) fn set_adaptation(&self, adaptation: Adaptation) {
        self.is_adaptive.store(adaptation == Adaptation::On, Ordering::Relaxed);
    }

    /// Returns the value to which the configured `timeout` may grow on a slow link.
    pub(crate) fn timeout_max(&self, timeout: Duration) -> Duration {
        match self.adaptation() {
            Adaptation::On => timeout.saturating_mul(TIMEOUT_FACTOR_MAX),
            Adaptation::Off => timeout,
        }
    }

    pub(crate) fn keepalive_policy(&self) -> KeepalivePolicy {
        KeepalivePolicy { timing: self.timing, adaptation: self.adaptation() }
    }

    /// Returns the time for which a duplicate connection to `peer` is still read, and its
    /// replacement is awaited.
    pub(crate) fn drain_timeout(&self, peer: &PeerHandle) -> Duration {
        let round_trip = peer.path(PathKind::Direct).keepalive.round_trip();
        self.keepalive_policy().scale(self.timing.hello_timeout, round_trip)
    }

    /// Returns whether links are encrypted.
    pub(crate) const fn is_encrypted(&self) -> bool {
        self.credentials.is_some()
    }

    /// Returns this member's credentials for a new handshake, or `None` if links are insecure.
    pub(crate) fn credentials(&self) -> Option<Arc<Credentials>> {
        self.credentials.as_ref().map(|credentials| Arc::clone(&lock(credentials)))
    }

    /// Replaces the secrets for new handshakes. Returns false if links are insecure.
    pub(crate) fn set_key_ring(&self, ring: KeyRing) -> bool {
        let Some(credentials) = &self.credentials else { return false };
        let mut credentials = lock(credentials);
        *credentials = Arc::new(Credentials { ring, ..Credentials::clone(&credentials) });
        true
    }

    /// Sets the channel to which non-member requests are delivered.
    pub(crate) fn set_non_member_requests(
        &self,
        non_member_requests: mpsc::Sender<NonMemberRequest>,
    ) {
        *lock(&self.non_member_requests) = Some(non_member_requests);
    }

    /// Returns the channel for non-member requests, if the application accepts them.
    pub(crate) fn non_member_requests(&self) -> Option<mpsc::Sender<NonMemberRequest>> {
        lock(&self.non_member_requests).clone()
    }

    /// Returns this member's recovery epoch.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Relaxed))
    }

    /// Sets the epoch for new handshakes.
    pub(crate) fn set_epoch(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Relaxed);
    }

    /// Adds a peer, replacing any peer with the same node id.
    pub(crate) fn add_peer(&self, peer: Arc<PeerHandle>) {
        lock(&self.peers).insert(peer.node, peer);
    }

    /// Removes all peers that are not in `nodes`, and returns the removed peers.
    pub(crate) fn retain_peers(&self, nodes: &BTreeSet<NodeId>) -> Vec<Arc<PeerHandle>> {
        self.routing().set_peers(nodes);
        self.peer_count.store(u32::try_from(nodes.len()).unwrap_or(u32::MAX), Ordering::Relaxed);

        let mut peers = lock(&self.peers);
        let removed = peers.extract_if(.., |node, _| !nodes.contains(node));
        removed.map(|(_, peer)| peer).collect()
    }

    /// Returns the shared record of which process of `node` was last reported as up.
    pub(crate) fn announced(&self, node: NodeId) -> AnnouncedProcess {
        Arc::clone(lock(&self.announced).entry(node).or_default())
    }

    /// Takes the link of a removed peer down. `announce_removed` later delivers the peer's `Down`
    /// event.
    pub(crate) fn remove_peer(&self, peer: Arc<PeerHandle>) {
        peer.mark_removed();
        self.link_down(&peer, "the peer was removed from the cluster");
        lock(&self.removed).push(peer);
    }

    /// Delivers the `Down` events of removed peers, except for peers that have been added again.
    pub(crate) async fn announce_removed(&self) {
        let removed = std::mem::take(&mut *lock(&self.removed));
        for peer in removed {
            peer.announce_removal(|| self.peer(peer.node).is_some()).await;
        }
    }

    /// Replaces the fallback addresses of all peers.
    pub(crate) fn set_fallback_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        *lock(&self.fallback_addresses) = addresses;
    }

    /// Returns the address at which to dial `peer` next. Each failed dial switches between the
    /// peer's configured address and its fallback address, and a successful dial keeps the address.
    pub(crate) fn next_dial_address(&self, peer: &PeerHandle) -> String {
        let configured = peer.config().address;
        let fallback = lock(&self.fallback_addresses).get(&peer.node).cloned();
        let fallback = fallback.filter(|fallback| configured.as_ref() != Some(fallback));

        let address = if peer.dials_failed().is_multiple_of(2) {
            configured.or(fallback)
        } else {
            fallback.or(configured)
        };
        address.unwrap_or_default()
    }

    /// Returns the time since the transport started.
    pub(crate) fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Returns all peers, ordered by node id.
    pub(crate) fn peers(&self) -> Vec<Arc<PeerHandle>> {
        lock(&self.peers).values().cloned().collect()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<PeerHandle>> {
        lock(&self.peers).get(&node).cloned()
    }

    /// Returns the identity that this member presents in a handshake.
    pub(crate) fn introduction(&self) -> Introduction {
        let MemberId { node, incarnation } = self.me;
        Introduction { node, incarnation, start_id: self.start_id, epoch: self.epoch() }
    }

    pub(crate) fn with_random<T>(&self, action: impl FnOnce(&mut SecureRng) -> T) -> T {
        action(&mut lock(&self.random))
    }

    pub(crate) fn routing(&self) -> MutexGuard<'_, Routing> {
        lock(&self.routing)
    }

    /// Returns the hop limit for the frames that this member sends through relays. The default is
    /// the number of peers, which no loop-free route exceeds.
    pub(crate) fn hops_max(&self) -> u8 {
        let peers = || u8::try_from(self.peer_count.load(Ordering::Relaxed)).unwrap_or(u8::MAX);
        self.limits.hops_max.unwrap_or_else(peers)
    }

    /// Passes an accepted connection to the link task of its peer.
    pub(crate) fn pass_connection(&self, connection: Connection) -> Result<(), HandshakeError> {
        let node = connection.process.member.node;
        let peer = self.peer(node).ok_or_else(|| unknown_peer(node))?;
        peer.pass_connection(connection).map_err(|()| {
            let detail = format!(
                "member {node} opens connections faster than its link task can process them"
            );
            HandshakeError::new(RefusalReason::Busy, detail)
        })
    }

    /// Counts a refused connection. `address` is the remote end. Logs the first
    /// refusal for each reason, and again whenever the count has doubled.
    pub(crate) fn record_refusal(&self, address: &str, refusal: RefusalReason, detail: &str) {
        if let Some(total) = lock(&self.refusal_counts).add(refusal, 1) {
            let reason = refusal.name();
            // A peer that stops or resumes during a handshake, and a TCP health check, are normal.
            if refusal == RefusalReason::Silent {
                tracing::debug!(address, reason, total, "connection refused: {detail}");
            } else {
                tracing::warn!(address, reason, total, "connection refused: {detail}");
            }
        }
    }

    /// Records that two processes run as `member`: counts the connection, sets the peer's last
    /// error, and logs the problem with decreasing frequency.
    pub(crate) fn record_clone(&self, peer: &PeerHandle, member: MemberId) {
        let node = member.node;
        let message = format!(
            "member {node} runs twice, on two copies of the same storage, and one process is \
             refused; stop one of them permanently. If you cannot tell which one is valid, \
             stop both, move the storage aside, start one, and replace the member \
             (`Change::Replace`, or `holm members replace {node}`)"
        );

        if let Some(total) = lock(&self.clone_counts).add(node, 1) {
            tracing::error!(total, "{message}");
        }
        peer.set_clone_error(message);
    }

    /// Returns the number of connections, per member, on which two processes were detected running
    /// as that member.
    pub(crate) fn clone_counts(&self) -> BTreeMap<NodeId, u64> {
        lock(&self.clone_counts).by_reason()
    }

    pub(crate) fn refusal_counts(&self) -> BTreeMap<RefusalReason, u64> {
        lock(&self.refusal_counts).by_reason()
    }

    /// Records that `node` has an epoch other than `local_epoch`, which may be unassigned.
    fn record_mismatch(&self, node: NodeId, local_epoch: Epoch, is_peer: bool) {
        let mismatch = match local_epoch {
            Epoch::UNASSIGNED if is_peer => EpochMismatch::FormedPeer,
            Epoch::UNASSIGNED => EpochMismatch::FormedStranger,
            _ => EpochMismatch::OtherCluster,
        };

        let mut mismatches = lock(&self.epoch_mismatches);
        if mismatches.len() < MISMATCHES_MAX {
            mismatches.insert(node, mismatch);
        }
    }

    /// Validates a hello, the message with which a peer identifies itself on an unencrypted link.
    /// The hello must be addressed to this member, and come from a known peer of the same cluster
    /// and of a compatible recovery epoch.
    pub(crate) fn check_hello(&self, hello: &Hello, header: Header) -> Result<(), HandshakeError> {
        self.check_cluster(hello)?;

        if header.destination != self.me.node {
            let detail = format!(
                "member {} dialled member {} but reached member {}; check the addresses",
                header.source, header.destination, self.me.node
            );
            return Err(HandshakeError::new(RefusalReason::Destination, detail));
        }

        // A hello carries only a 16-bit hash of the epoch.
        let local_epoch = self.epoch();
        let is_peer = self.peer(header.source).is_some();
        if hello.epoch != local_epoch.folded() && hello.epoch != Epoch::UNASSIGNED.folded() {
            self.record_mismatch(header.source, local_epoch, is_peer);
        }

        if !local_epoch.is_compatible_with_folded(hello.epoch) {
            return Err(epoch_mismatch(header.source, "another epoch", local_epoch));
        }

        if !is_peer {
            return Err(unknown_peer(header.source));
        }
        Ok(())
    }

    /// Checks that an insecure hello comes from this cluster.
    pub(crate) fn check_cluster(&self, hello: &Hello) -> Result<(), HandshakeError> {
        if hello.cluster != self.cluster {
            let theirs = &hello.cluster;
            let ours = &self.cluster;
            let detail = format!(
                "the peer belongs to cluster {theirs:?}, but this member belongs to {ours:?}; \
                 check the cluster name and the addresses on both sides"
            );
            return Err(HandshakeError::new(RefusalReason::Cluster, detail));
        }
        Ok(())
    }

    /// Verifies that the peer of a completed handshake is member `node`: the peer must hold that
    /// member's key, and its epoch must be compatible with this member's. Returns the peer's member
    /// id and start id.
    pub(crate) fn verify_peer(
        &self,
        node: NodeId,
        established: &Established,
    ) -> Result<ProcessId, HandshakeError> {
        let introduction = &established.introduction;
        let peer = self.peer(node);
        let expected_key = peer.as_ref().and_then(|peer| peer.config().key);
        let is_peer = introduction.node == node && expected_key == Some(established.key);

        // Even an unknown node has proved the secret, so its epoch shows that a cluster exists.
        let local_epoch = self.epoch();
        let peer_epoch = introduction.epoch;
        if peer_epoch != local_epoch && peer_epoch != Epoch::UNASSIGNED {
            self.record_mismatch(introduction.node, local_epoch, is_peer);
        }

        if peer.is_none() {
            return Err(unknown_peer(node));
        }
        if !is_peer {
            let detail = format!(
                "the peer claims to be member {} and has the key {}, which is not the key of \
                 member {node}; check that member's `key` in the topology",
                introduction.node, established.key
            );
            return Err(HandshakeError::new(RefusalReason::Key, detail));
        }

        if !local_epoch.is_compatible_with(peer_epoch) {
            return Err(epoch_mismatch(node, &peer_epoch.to_string(), local_epoch));
        }

        Ok(ProcessId::new(MemberId::new(node, introduction.incarnation), introduction.start_id))
    }
}

/// Returns the error for a peer in another epoch, which means that one of the two members missed a
/// disaster recovery of the cluster. Epochs are random ids, so neither member can tell which one is
/// outdated, and each refuses the other.
fn epoch_mismatch(node: NodeId, peer_epoch: &str, local_epoch: Epoch) -> HandshakeError {
    let detail = format!(
        "member {node} is in {peer_epoch}, but this member is in {local_epoch}: one of them \
         missed a recovery of the cluster; that one can only rejoin with wiped storage"
    );
    HandshakeError::new(RefusalReason::Epoch, detail)
}

fn unknown_peer(node: NodeId) -> HandshakeError {
    HandshakeError::new(
        RefusalReason::Stranger,
        format!(
            "member {node} is not among this member's peers; if it is a current member and the \
             refusals persist, add it to this member's topology file and restart this member"
        ),
    )
}
