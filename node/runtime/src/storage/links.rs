//! The other members and how to reach them, from the topology file and the replicated configuration
//! (`peers`), and the settings of the transport (`transport_config`).

mod listening;

use crate::cluster::member_info::MemberInfo;
use crate::cluster::topology::{Member, Topology};
use crate::config::Config;
use crate::config::edges::Edges;
use crate::config::security::Security;
use crate::storage::open::OpenError;
use holm_raft_core as raft;
use holm_raft_core::{Configuration, MemberId, NodeId};
use holm_transport as transport;
use holm_transport::{Dial, Epoch, Inbound, Peer, Relaying, Transport};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use tokio::sync::mpsc;

/// A running transport, and what arrives on it.
pub(crate) type Links = (Transport, mpsc::Receiver<Inbound>);

pub(crate) async fn transport_config(
    config: &mut Config,
    edges: &Edges,
    (me, epoch): (MemberId, Epoch),
    peers: Vec<Peer>,
) -> Result<transport::Config, OpenError> {
    let limits = transport::Limits::default();
    let own = config.topology.member(config.node);
    let relaying = if own.is_none_or(|own| own.relay) { Relaying::On } else { Relaying::Off };
    let mut seed = [0; 32];
    for part in seed.chunks_mut(size_of::<u64>()) {
        part.copy_from_slice(&edges.entropy.draw().to_le_bytes());
    }
    Ok(transport::Config {
        cluster: config.cluster.clone(),
        epoch,
        me,
        listener: listening::listener(config, edges).await?,
        network: Arc::clone(&edges.network),
        peers,
        limits: transport::Limits {
            frame_bytes_max: config.frame_bytes_max,
            note_bytes_max: config.note_bytes_max(),
            relay_bytes_per_second: NonZeroU64::new(config.relay_bytes_per_second)
                .unwrap_or(limits.relay_bytes_per_second),
            relay_queue_bytes_max: config.relay_queue_bytes_max,
            snapshot_bytes_per_second: config.snapshot_bytes_per_second.and_then(NonZeroU64::new),
            ..limits
        },
        timing: transport::Timing::default(),
        relaying,
        seed,
        security: security(config),
    })
}

/// The transport's form of the security settings.
pub(crate) fn security(config: &Config) -> transport::Security {
    match config.security.clone() {
        Security::Insecure => transport::Security::Insecure,
        Security::Sealed { pair, ring } => transport::Security::Sealed { pair, ring },
    }
}

/// The other members and how to reach them. Once there is a replicated configuration, it says who
/// they are; the topology file still says who may dial whom.
pub(crate) fn peers(
    config: &Config,
    configuration: &Configuration,
) -> Result<Vec<Peer>, OpenError> {
    let mut topology = config.topology.clone();
    if !configuration.is_empty() {
        topology.members = members_of(configuration)?;
        // A member that is being removed keeps dialling until its removal is committed: otherwise
        // it might never learn of that.
        if topology.member(config.node).is_none() {
            topology.members.extend(config.topology.member(config.node).cloned());
        }
        let wrong = |key| OpenError::Config(format!("by the replicated configuration, {key}"));
        config.security.check(&topology, config.node).map_err(wrong)?;
    }
    Ok(peers_of(config, &topology))
}

/// The other members according to the topology file, for when the log can't be read yet.
pub(crate) fn peers_of_file(config: &Config) -> Vec<Peer> {
    peers_of(config, &config.topology)
}

/// The other members' addresses in the topology file. If all members move at once, nobody can
/// change the replicated configuration, and only the file has the new addresses.
pub(crate) fn addresses_of_file(config: &Config) -> BTreeMap<NodeId, String> {
    let others = peers_of_file(config).into_iter();
    others.filter_map(|peer| Some((peer.node, peer.address?))).collect()
}

/// How to reach a member that no known configuration names.
pub(crate) fn peer_of(config: &Config, member: Member) -> Peer {
    let mut topology = config.topology.clone();
    topology.members.retain(|own| own.id == config.node);
    topology.members.push(member);
    peers_of(config, &topology).pop().expect("it is another member")
}

fn peers_of(config: &Config, topology: &Topology) -> Vec<Peer> {
    let others = topology.members.iter().filter(|member| member.id != config.node);
    let peer = |member: &Member| Peer {
        node: NodeId(member.id),
        address: member.address.clone(),
        dial: if topology.may_dial(config.node, member.id) { Dial::Dial } else { Dial::Wait },
        key: member.key,
    };
    others.map(peer).collect()
}

/// The members of the replicated configuration, in the form of the topology.
pub(crate) fn members_of(configuration: &Configuration) -> Result<Vec<Member>, OpenError> {
    let member = |(member, _): &(raft::Member, raft::Standing)| {
        let info = MemberInfo::decode(&member.info);
        info.map(|info| info.placed(member.id.node.0))
    };
    let replicated: Result<Vec<_>, _> = configuration.members().map(member).collect();
    replicated.map_err(|unknown| OpenError::Storage(unknown.to_string()))
}
