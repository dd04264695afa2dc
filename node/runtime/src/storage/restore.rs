//! [`restore`] creates a new cluster from a backup. Each member's storage gets the state of the
//! backup, a new incarnation, and a configuration with only the new members. Members of the old
//! cluster are strangers to it, even if they have the same numbers. The log continues at a far
//! higher index (`index_jump.rs`), so that no revision or fencing token repeats.

use crate::cluster::digest::digest;
use crate::cluster::member_info::{MemberInfo, epoch_of, next_epoch};
use crate::cluster::topology::Member;
use crate::config::Config;
use crate::config::edges::Edges;
use crate::state::replica::epoch_start::EpochStart;
use crate::storage::backup::Backup;
use crate::storage::index_jump::next_index;
use crate::storage::{append, save_epoch_start};
use holm_raft_core::{
    Configuration, EntryId, HardState, Incarnation, MemberId, NodeId, SnapshotMeta,
};
use holm_wal::{Batch, Identity, Options, Snapshots, Wal};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Why a cluster was not restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup is from another cluster than expected. Nothing was changed.
    #[error(
        "the backup is of cluster {found:?}, not of {expected:?}; name another file, or say \
             that {found:?} is meant"
    )]
    Cluster {
        /// The backup's cluster.
        found: String,
        /// The expected cluster.
        expected: String,
    },
    /// The members can't form a cluster. Nothing was changed.
    #[error("{0}")]
    Members(String),
    /// A member's storage is not empty. Nothing was changed.
    #[error("the storage of member {node} is not empty; give each member an empty one")]
    NotEmpty {
        /// The member's number.
        node: u64,
    },
    /// A storage can't be written. Do not start the members that were restored before this one:
    /// empty all storages and try again.
    #[error("restoring member {node} failed ({error}); empty the storages of all, and try again")]
    Storage {
        /// The member's number.
        node: u64,
        /// The disk or log error.
        error: holm_wal::Error,
    },
    /// Revisions and fencing tokens would reach 2⁵³. Nothing was changed.
    #[error("the backup's log index is too close to 2^53; copy its data into a new cluster")]
    IndexesExhausted,
}

/// A restored cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Its name.
    pub cluster: String,
    /// Its members, all of them voters.
    pub members: Vec<u64>,
    /// Members of the topology without a storage here. They can be added once the cluster runs.
    pub left_out: Vec<u64>,
}

/// Creates a new cluster from a backup of the cluster `of`, on the empty storages of `members`.
/// Open the members with [`Start::Join`](crate::Start::Join) afterwards. Their addresses, islands
/// and keys come from the topology in their configurations.
///
/// Log indexes, fencing tokens and the store's revisions continue above all earlier ones, provided
/// that the first member's [wall clock](crate::Clock::wall_time) is about right. See
/// [`StateMachine::on_new_epoch`](crate::StateMachine::on_new_epoch) for your own numbers. Each
/// call creates another cluster: members from different calls refuse each other.
///
/// Everything is checked before anything is written, and everything is durable on return. If the
/// future is dropped, empty the storages before another attempt.
///
/// # Errors
/// See [`RestoreError`].
pub async fn restore(
    backup: &Backup,
    of: &str,
    members: &[(Config, Edges)],
) -> Result<Restored, RestoreError> {
    if backup.cluster() != of {
        let (found, expected) = (backup.cluster().to_owned(), of.to_owned());
        return Err(RestoreError::Cluster { found, expected });
    }
    let first = check(members)?;
    for (config, edges) in members {
        let failed = |error| RestoreError::Storage { node: config.node, error };
        if !is_empty(edges).map_err(failed)? {
            return Err(RestoreError::NotEmpty { node: config.node });
        }
    }
    // One machine decides for all members.
    let (_, Edges { clock, entropy, .. }) = &members[0];
    let epoch = next_epoch(epoch_of(&backup.meta().configuration), entropy.draw());
    let index = next_index(backup.index(), clock.wall_time());
    let last = EntryId::new(backup.meta().last.term, index.ok_or(RestoreError::IndexesExhausted)?);
    let named = |(config, edges): &(Config, Edges)| {
        let id = MemberId::new(NodeId(config.node), Incarnation(edges.entropy.draw()));
        let member = config.topology.member(config.node).expect("checked above");
        let info = MemberInfo { epoch: epoch.0, ..MemberInfo::from(member) };
        holm_raft_core::Member { id, info: info.encode() }
    };
    let configuration = Configuration::new(members.iter().map(named));
    let meta = SnapshotMeta {
        last,
        time: backup.meta().time,
        configuration: configuration.clone(),
        configuration_index: last.index,
    };
    for (config, edges) in members {
        let failed = |error| RestoreError::Storage { node: config.node, error };
        let own = configuration.member(NodeId(config.node)).expect("it was put there").id;
        write(backup, &meta, own, (config, edges)).await.map_err(failed)?;
    }
    let ids: Vec<u64> = members.iter().map(|(config, _)| config.node).collect();
    let others = first.topology.members.iter().map(|member: &Member| member.id);
    let left_out = others.filter(|id| !ids.contains(id)).collect();
    Ok(Restored { cluster: first.cluster.clone(), members: ids, left_out })
}

/// Checks that these members can form a cluster, and returns the first.
fn check(members: &[(Config, Edges)]) -> Result<&Config, RestoreError> {
    let wrong = |what: String| Err(RestoreError::Members(what));
    let Some((first, _)) = members.first() else {
        return wrong("a cluster has at least one member; name the configuration of each".into());
    };
    let mut ids = BTreeSet::new();
    for (config, _) in members {
        config.check().map_err(RestoreError::Members)?;
        let node = config.node;
        if !ids.insert(node) {
            return wrong(format!("member {node} is named twice; name each once"));
        }
        if config.cluster != first.cluster {
            return wrong(format!(
                "member {node} has cluster {:?}, member {} has {:?}; give both the same",
                config.cluster, first.node, first.cluster
            ));
        }
        if config.topology != first.topology {
            return wrong(format!(
                "members {} and {node} have different topologies; give both the same",
                first.node
            ));
        }
    }
    Ok(first)
}

fn is_empty(edges: &Edges) -> Result<bool, holm_wal::Error> {
    let (_, snapshot, receiving) = Snapshots::open(Arc::clone(&edges.disk))?;
    Ok(!Wal::exists(&*edges.disk)? && snapshot.is_none() && receiving.is_none())
}

/// Writes the snapshot first, because the log begins after it and can't be opened without it.
async fn write(
    backup: &Backup,
    meta: &SnapshotMeta,
    member: MemberId,
    (config, edges): (&Config, &Edges),
) -> Result<(), holm_wal::Error> {
    let disk = Arc::clone(&edges.disk);
    let (snapshots, _, _) = Snapshots::open(Arc::clone(&disk))?;
    let start = EpochStart::new(Some((backup.meta(), backup.data())), Vec::new());
    save_epoch_start(&disk, &snapshots, meta.clone(), start).await?;
    let identity = Identity { cluster: digest(config.cluster.as_bytes()), member };
    let options = Options { segment_bytes: config.segment_bytes };
    let mut wal = Wal::create(Arc::clone(&disk), options, identity)?;
    let batch = Batch {
        hard_state: Some(HardState { term: meta.last.term, vote: None }),
        compact: Some(meta.log_start()),
        truncate: None,
        entries: &[],
    };
    append(&disk, &mut wal, &batch).await
}
