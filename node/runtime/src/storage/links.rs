//! Derives the transport's settings and its list of peers from the topology file and the replicated
//! configuration.

use crate::cluster::member_info::MemberInfo;
use crate::cluster::topology::{Member, Topology};
use crate::config::environment::Environment;
use crate::config::security::{Security, WrongKey};
use crate::config::{Config, Listen, Storage};
use crate::storage::open::OpenError;
use holm_raft_core as raft;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Backoff, Configuration, MemberId, NodeId};
use holm_transport as transport;
use holm_transport::listen;
use holm_transport::{
    Accept, BoxFuture, Dial, Epoch, Inbound, Listener, Network, Peer, Relaying, Stream, Transport,
};
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// The size of the random seed of the transport, or of a single request.
const SEED_BYTES: usize = 32;

/// A running transport, and the receiver of its incoming events.
pub(crate) type Links = (Transport, mpsc::Receiver<Inbound>);

/// Builds the transport's configuration for member `me`, and binds the listener if the member has
/// one.
pub(crate) async fn transport_config(
    config: &mut Config,
    env: &Environment,
    me: MemberId,
    epoch: Epoch,
    peers: Vec<Peer>,
) -> Result<transport::Config, OpenError> {
    let limits = transport::Limits::default();
    let own_entry = config.topology.member(config.node);
    let relaying =
        if own_entry.is_none_or(|entry| entry.relay) { Relaying::On } else { Relaying::Off };

    // The transport needs an unpredictable seed at each start.
    let mut seed = [0; SEED_BYTES];
    for part in seed.chunks_mut(size_of::<u64>()) {
        part.copy_from_slice(&env.entropy.draw().to_le_bytes());
    }

    Ok(transport::Config {
        cluster: config.cluster.clone(),
        epoch,
        me,
        listener: bind_listener(config, env).await?,
        network: Arc::clone(&env.network),
        peers,
        limits: transport::Limits {
            frame_bytes_max: config.frame_bytes_max,
            // The transport calls a control message a note.
            note_bytes_max: config.control_message_bytes_max(),
            relay_bytes_per_second: NonZeroU64::new(config.relay_bytes_per_second)
                .unwrap_or(limits.relay_bytes_per_second),
            relay_queue_bytes_max: config.relay_queue_bytes_max,
            snapshot_bytes_per_second: config.snapshot_bytes_per_second.and_then(NonZeroU64::new),
            queue_frames_max: limit::value(Limit::QueueFrames, limits.queue_frames_max),
            inbound_frames_max: limit::value(Limit::InboundFrames, limits.inbound_frames_max),
            write_batch_bytes: limit::value(Limit::WriteBatchBytes, limits.write_batch_bytes),
            ..limits
        },
        timing: transport_timing(config, env),
        relaying,
        seed,
        security: transport_security(config),
    })
}

/// The number of heartbeat intervals for which a link may stall.
const STALL_HEARTBEATS: u32 = 5;
/// The longest stall that a long heartbeat interval allows.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The interval between pings, and the timeout of a dial, in a test cluster that skips idle ticks.
const TEST_CLUSTER_INTERVAL: Duration = Duration::from_secs(300);

/// Returns the transport's timing.
fn transport_timing(config: &Config, env: &Environment) -> transport::Timing {
    // A long heartbeat interval may be meant for a link that stalls, which must stay connected.
    let mut timing = transport::Timing::default();
    let ticks = config.heartbeat_ticks.saturating_mul(STALL_HEARTBEATS);
    let stall = config.tick.saturating_mul(ticks).min(STALL_MAX);
    timing.keepalive_timeout += stall.saturating_sub(timing.keepalive_interval);

    // Every fault in a test cluster closes its connections, so no timer has to detect one.
    if env.clock.holm_test_activity().is_some() {
        timing.connect_timeout = TEST_CLUSTER_INTERVAL;
        timing.keepalive_interval = TEST_CLUSTER_INTERVAL;
        timing.keepalive_timeout = 2 * TEST_CLUSTER_INTERVAL;
    }
    timing
}

/// Converts the node's security settings into the transport's.
fn transport_security(config: &Config) -> transport::Security {
    match config.security.clone() {
        Security::Insecure => transport::Security::Insecure,
        Security::Sealed { pair, ring } => transport::Security::Sealed { pair, ring },
    }
}

/// Returns the other members and the way to connect to each. The members come from the replicated
/// configuration if it is not empty, and otherwise from the topology file. The dialing rules always
/// come from the file.
pub(crate) fn configured_peers(
    config: &Config,
    configuration: &Configuration,
) -> Result<Vec<Peer>, OpenError> {
    let mut topology = config.topology.clone();
    if !configuration.is_empty() {
        topology.members = topology_members(configuration)?;
        // A member that is being removed keeps dialing until its removal is committed. Otherwise it
        // might never learn of the removal.
        if topology.member(config.node).is_none() {
            topology.members.extend(config.topology.member(config.node).cloned());
        }

        config.security.check(&topology, config.node).map_err(|key| key_conflict(config, key))?;
    }

    Ok(peers_in_topology(config, &topology))
}

/// Describes keys that contradict the stored configuration. Either side may be the wrong one.
fn key_conflict(config: &Config, key: WrongKey) -> OpenError {
    let storage = match &config.storage {
        Storage::Disk(path) => format!("data_dir {}", path.display()),
        Storage::Memory => "the storage".into(),
    };
    OpenError::Config(format!(
        "{storage} does not match this member's keys; if it is left from an earlier cluster, move \
         it aside. Otherwise, according to the replicated configuration, {key}"
    ))
}

/// Returns the other members according to the topology file alone.
pub(crate) fn peers_from_file(config: &Config) -> Vec<Peer> {
    peers_in_topology(config, &config.topology)
}

/// Returns the other members' addresses in the topology file. The transport dials these if the
/// addresses in the replicated configuration fail. Without this fallback, members that all move at
/// once could never form the quorum that is needed to update their addresses.
pub(crate) fn addresses_from_file(config: &Config) -> BTreeMap<NodeId, String> {
    let others = peers_from_file(config).into_iter();
    others.filter_map(|peer| Some((peer.node, peer.address?))).collect()
}

/// Returns the connection settings for a member that is not in any known configuration.
pub(crate) fn peer_for_member(config: &Config, member: Member) -> Peer {
    // Reduce the topology to this member and `member`, so that the dialing rules yield one peer.
    let mut topology = config.topology.clone();
    topology.members.retain(|entry| entry.id == config.node);
    topology.members.push(member);
    peers_in_topology(config, &topology).pop().expect("the member differs from this one")
}

/// Returns the connection settings for all members of `topology` except this one.
fn peers_in_topology(config: &Config, topology: &Topology) -> Vec<Peer> {
    let others = topology.members.iter().filter(|member| member.id != config.node);
    let peer = |member: &Member| Peer {
        node: NodeId(member.id),
        address: member.address.clone(),
        dial: if topology.may_dial(config.node, member.id) { Dial::Dial } else { Dial::Wait },
        key: member.key,
    };
    others.map(peer).collect()
}

/// Converts the members of a replicated configuration into topology entries.
pub(crate) fn topology_members(configuration: &Configuration) -> Result<Vec<Member>, OpenError> {
    let member = |(member, _): &(raft::Member, raft::MemberRole)| {
        let info = MemberInfo::decode(&member.info);
        info.map(|info| info.into_topology_member(member.id.node.0))
    };
    let replicated: Result<Vec<_>, _> = configuration.members().map(member).collect();
    replicated.map_err(|error| OpenError::Storage(error.to_string()))
}

/// The shortest pause between two attempts to bind the listen address.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(500);

/// Binds the listener for connections from peers. Returns `None` if this member only dials.
///
/// A host name may not resolve yet, for example in a container whose network starts late. In that
/// case the returned listener binds later, and the member can dial in the meantime.
async fn bind_listener(
    config: &mut Config,
    env: &Environment,
) -> Result<Option<Listener>, OpenError> {
    let address = match config.listen.take() {
        None => return Ok(None),
        Some(Listen::Bound(listener)) => {
            let Some(reason) = listener.clone_failure() else { return Ok(Some(listener)) };
            return Err(OpenError::Config(format!(
                "`listen` could not be cloned ({reason}); give this configuration its own listener"
            )));
        }
        Some(Listen::Address(address)) => address,
    };

    // A file may have `*` in place of the host name, which a custom network can't bind.
    let has_wildcard = env.network.accepts_wildcard_host();
    let advertised =
        config.topology.member(config.node).and_then(|member| member.address.as_deref());
    let needs_name =
        |advertised: &&str| !has_wildcard && listen::address_for(advertised) == address;
    let address = advertised.filter(needs_name).map_or(address, str::to_owned);

    let is_authenticated = matches!(config.security, Security::Sealed { .. });
    let listener = DeferredListener {
        node: config.node,
        may_widen: has_wildcard && is_authenticated && listen::is_own_name(&address, advertised),
        address: address.clone(),
        network: Arc::clone(&env.network),
        bound: None,
        backoff: Backoff::NEW,
        failure: ErrorKind::NotFound,
    };

    match listener.bind().await {
        Ok(bound) => Ok(Some(bound)),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let node = config.node;
            tracing::warn!(node, "{address} does not resolve ({error}); retrying, check `listen`");
            Ok(Some(Box::new(listener)))
        }
        Err(source) => Err(OpenError::Listen { address, source }),
    }
}

/// A listener that binds its address once the host name resolves.
#[derive(Debug)]
struct DeferredListener {
    node: u64,
    address: String,
    /// Whether 127.0.1.1 stands for all interfaces.
    may_widen: bool,
    network: Arc<dyn Network>,
    bound: Option<Listener>,
    backoff: Backoff,
    /// The kind of the last error that was logged.
    failure: ErrorKind,
}

impl DeferredListener {
    /// Makes one attempt to bind. The future borrows nothing, because a listener is not `Sync`.
    fn bind(&self) -> BoxFuture<'static, Listener> {
        let network = Arc::clone(&self.network);
        let mut address = self.address.clone();
        let Self { node, may_widen, .. } = *self;
        Box::pin(async move {
            if may_widen {
                address = listen::widen_debian_name(&address).await?;
            }

            let listener = network.listen(&address).await?;
            tracing::info!("member {node} is listening for members on {address}");
            Ok(listener)
        })
    }

    /// Returns the bound listener, retrying the bind until it succeeds.
    async fn wait_until_bound(&mut self) -> &mut Listener {
        while self.bound.is_none() {
            match self.bind().await {
                Ok(listener) => self.bound = Some(listener),
                Err(error) => {
                    self.log_failure(&error);
                    sleep(self.backoff.next_pause(RESOLVE_INTERVAL)).await;
                }
            }
        }
        self.bound.as_mut().expect("just bound")
    }

    fn log_failure(&mut self, error: &Error) {
        if std::mem::replace(&mut self.failure, error.kind()) != error.kind() {
            tracing::warn!(
                node = self.node,
                "can't listen on {}: {error}; retrying, check `listen`, whose host may be `*`",
                self.address
            );
        }
    }
}

impl Accept for DeferredListener {
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(async { self.wait_until_bound().await.accept().await })
    }
}

/// Builds the identity with which a node connects to members that do not know it as a member.
pub(crate) fn non_member_identity(
    config: &Config,
    env: &Environment,
    me: MemberId,
) -> transport::Caller {
    // The handshake needs an unpredictable seed for each request.
    let mut seed = [0; SEED_BYTES];
    for part in seed.chunks_mut(size_of::<u64>()) {
        part.copy_from_slice(&env.entropy.draw().to_le_bytes());
    }
    transport::Caller {
        cluster: config.cluster.clone(),
        me,
        security: transport_security(config),
        seed,
    }
}
