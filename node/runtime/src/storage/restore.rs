//! Creates a new cluster from a backup, with the storage of all members at hand.
//!
//! Each member's storage receives the state of the backup, a new incarnation, and a configuration
//! that contains only the new members. The new cluster refuses members of the old cluster, even if
//! they have the same ids. The log continues at a much higher index and term, so that no revision
//! or fencing token is ever repeated.

use crate::cluster::member_info::{MemberInfo, epoch_of, mark_witness, next_epoch};
use crate::config::Config;
use crate::config::environment::Environment;
use crate::config::mark::MARK;
use crate::messages::identity::MachineName;
use crate::state::replica::epoch_start::EpochStart;
use crate::state::witness::SNAPSHOT_DATA;
use crate::storage::backup::{Backup, BackupFile, BackupHeader};
use crate::storage::index_jump::first_entry_of_epoch;
use crate::storage::recover::NodeIds;
use crate::storage::{append_and_sync, identity, mark, save_epoch_start, save_snapshot};
use holm_raft_core::{Configuration, HardState, Incarnation, MemberId, NodeId, SnapshotMeta, bug};
use holm_state::digest::digest;
use holm_wal::{Batch, Identity, Options, Snapshot, Snapshots, Wal};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// The error of restoring a cluster from a backup.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup belongs to a different cluster than expected. Nothing was changed.
    #[error(
        "the backup is of cluster {found:?}, not of {expected:?}; choose another file, or \
         confirm that {found:?} is intended{}",
        if found.starts_with('#') { " (a hash; give the real name, as with `--of`)" } else { "" }
    )]
    Cluster {
        /// The name of the backup's cluster.
        found: String,
        /// The name of the expected cluster.
        expected: String,
    },
    /// The given members cannot form a cluster, or some are missing. Nothing was changed.
    #[error("{0}")]
    Members(String),
    /// A member's storage is not empty. Nothing was changed.
    #[error("the storage of member {node} is not empty; give each member an empty one")]
    NotEmpty {
        /// The member's id.
        node: u64,
    },
    /// A member's storage cannot be written. Do not start the members that were already restored:
    /// empty the storage of all members and try again.
    #[error("restoring member {node} failed ({error}); empty the storages of all, and try again")]
    Storage {
        /// The member's id.
        node: u64,
        /// The disk or log error.
        error: holm_wal::Error,
    },
    /// Revisions and fencing tokens would reach 2⁵³, the limit of exact JSON numbers. Nothing was
    /// changed.
    #[error("the backup's log index is too close to 2^53; copy its data into a new cluster")]
    IndexesExhausted,
    /// The state of an [import](crate::import) can't be saved. Nothing was changed.
    #[error("the state can't be imported: {0}")]
    State(String),
    /// A backup can't be [staged](crate::stage). Repeat the call before you start the member.
    #[error("staging the data of member {node} failed ({reason}); fix that, and try again")]
    #[non_exhaustive]
    Staging {
        /// The member's id.
        node: u64,
        /// The disk or log error.
        reason: String,
    },
}

holm_state::debug_with_message!(
    RestoreError: Cluster, Members, NotEmpty, Storage, IndexesExhausted, State, Staging
);

/// A description of a restored cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The cluster's name.
    pub cluster: String,
    /// The ids of the restored members, which are all voters.
    pub members: Vec<u64>,
}

/// Creates a new cluster from a backup, on the empty storage of `members`. The backup must belong
/// to the cluster named `source_cluster`. Afterwards, open the members with
/// [`Start::Join`](crate::Start::Join). Their addresses, islands and keys come from the topology in
/// their configurations.
///
/// Log indexes, terms, fencing tokens and the store's revisions continue above all earlier values,
/// provided that the first member's [wall clock](crate::Clock::wall_time) is roughly correct. Use
/// [`StateMachine::on_new_epoch`](crate::StateMachine::on_new_epoch) to advance your own counters.
///
/// Each call creates a distinct cluster, so `members` must be all members of their topology. To
/// restore one cluster machine by machine, use [`stage`](crate::stage) instead.
///
/// All checks run before anything is written, and all data is durable on return. If the future is
/// dropped, empty the storage of all members before trying again.
///
/// # Errors
/// See [`RestoreError`].
pub async fn restore(
    backup: &Backup,
    source_cluster: &str,
    members: &[(Config, Environment)],
) -> Result<Restored, RestoreError> {
    bug!(RestoreRefusesOwnCluster => _ = check_source(backup.header(), "another")?);
    let meta = check_source(backup.header(), source_cluster)?;
    restore_members(meta, backup.header().machine(), &|| Ok(backup.epoch_start()), members).await
}

/// Like [`restore`], but copies the backup from its file, so that it need not fit into memory. If
/// the state is in a [database](crate::DurableStateMachine), open each member with an empty one.
///
/// # Errors
/// See [`RestoreError`].
pub async fn restore_from(
    backup: &BackupFile,
    source_cluster: &str,
    members: &[(Config, Environment)],
) -> Result<Restored, RestoreError> {
    let meta = check_source(backup.header(), source_cluster)?;
    restore_members(meta, backup.header().machine(), &|| backup.epoch_start(), members).await
}

/// Returns the backup's metadata if the backup belongs to the cluster named `source_cluster`.
pub(super) fn check_source<'a>(
    backup: &'a BackupHeader,
    source_cluster: &str,
) -> Result<&'a SnapshotMeta, RestoreError> {
    if !backup.is_of(source_cluster) {
        let found = backup.cluster().to_owned();
        let expected = source_cluster.to_owned();
        return Err(RestoreError::Cluster { found, expected });
    }
    Ok(backup.meta())
}

/// Checks that the members can form a cluster and have empty storage. Returns the first one's
/// configuration.
pub(super) fn check_storages(members: &[(Config, Environment)]) -> Result<&Config, RestoreError> {
    let first = check_members(members)?;
    for (config, env) in members {
        let storage_error = |error| RestoreError::Storage { node: config.node, error };
        if !is_empty(env).map_err(storage_error)? {
            return Err(RestoreError::NotEmpty { node: config.node });
        }
    }
    Ok(first)
}

/// Writes a new cluster to the empty storage of `members`. `backup` describes the state from which
/// the cluster starts, and `state` provides that state once for each member that stores data.
pub(super) async fn restore_members(
    backup: &SnapshotMeta,
    machine: Option<&MachineName>,
    state: &(dyn Fn() -> io::Result<EpochStart> + Sync),
    members: &[(Config, Environment)],
) -> Result<Restored, RestoreError> {
    let first = check_storages(members)?;

    let new_member = |(config, env): &(Config, Environment)| {
        let id = MemberId::new(NodeId(config.node), Incarnation(env.entropy.draw()));
        (id, MemberInfo::from(config.topology.member(config.node).expect("checked above")))
    };
    let (_, first_env) = &members[0];
    let meta = first_snapshot_meta(backup, first_env, members.iter().map(new_member))?;

    for (config, env) in members {
        let storage_error = |error| RestoreError::Storage { node: config.node, error };
        let member_id = meta
            .configuration
            .member(NodeId(config.node))
            .expect("the configuration was built from these members")
            .id;

        // A witness stores no data.
        let state = (!config.is_witness()).then(state).transpose().map_err(|source| {
            storage_error(holm_wal::Error::Io {
                doing: "reading",
                name: "the backup".into(),
                source,
            })
        })?;

        // The restored cluster takes the place of a new one.
        mark::remove(&*env.disk).map_err(|source| {
            storage_error(holm_wal::Error::Io { doing: "removing", name: MARK.into(), source })
        })?;

        // The name comes first, so that no crash leaves the state without it.
        if let Some(machine) = machine.filter(|_| !config.is_witness()) {
            identity::create(&env.disk, member_id, machine.clone()).await.map_err(storage_error)?;
        }
        restore_member(state, &meta, member_id, config, env).await.map_err(storage_error)?;
    }

    let ids = members.iter().map(|(config, _)| config.node).collect();
    Ok(Restored { cluster: first.cluster.clone(), members: ids })
}

/// Describes the first snapshot of a cluster of `members` that is restored from `backup`.
///
/// The entropy and the clock of `env` determine two values for all members: the new epoch, a number
/// that distinguishes this cluster from any other, and the entry at which the log continues.
pub(crate) fn first_snapshot_meta(
    backup: &SnapshotMeta,
    env: &Environment,
    members: impl IntoIterator<Item = (MemberId, MemberInfo)>,
) -> Result<SnapshotMeta, RestoreError> {
    let mut random = env.entropy.draw();
    bug!(EpochDerivedFromBackup => random = backup.last.index.0);
    let epoch = next_epoch(epoch_of(&backup.configuration), random).0;

    let last = first_entry_of_epoch(backup.last.term, backup.last.index, env.clock.wall_time());
    let last = last.ok_or(RestoreError::IndexesExhausted)?;

    let members = members.into_iter().map(|(id, info)| holm_raft_core::Member {
        id,
        info: MemberInfo { epoch, ..info }.encode(),
    });
    let configuration = mark_witness(Configuration::new(members));

    let mut time = backup.time;
    bug!(RestoreResetsLogTime => time.0 = 0);
    Ok(SnapshotMeta { last, time, configuration, configuration_index: last.index })
}

/// Checks that the members have valid configurations, distinct ids, and the same cluster name and
/// topology, and that none is missing. Returns the first member's configuration.
fn check_members(members: &[(Config, Environment)]) -> Result<&Config, RestoreError> {
    let invalid = |message: String| Err(RestoreError::Members(message));
    let Some((first, _)) = members.first() else {
        return invalid("a cluster has at least one member; name the configuration of each".into());
    };

    let mut ids = BTreeSet::new();
    for (config, _) in members {
        config.check().map_err(RestoreError::Members)?;
        let node = config.node;
        if !ids.insert(node) {
            return invalid(format!("member {node} is named twice; name each once"));
        }
        if config.cluster != first.cluster {
            return invalid(format!(
                "member {node} has cluster {:?}, member {} has {:?}; give both the same",
                config.cluster, first.node, first.cluster
            ));
        }
        if config.topology != first.topology {
            return invalid(format!(
                "members {} and {node} have different topologies; give both the same",
                first.node
            ));
        }
    }

    // The same call for the missing members would create a second cluster.
    let listed = first.topology.members.iter().map(|member| member.id);
    let missing: Vec<u64> = listed.filter(|id| !ids.contains(id)).collect();
    if !missing.is_empty() {
        return invalid(format!(
            "the topology also has members {}, which would form a separate cluster; name all \
             members at once, or stage the data on each machine (`holm restore --stage`, or \
             `stage` in a program)",
            NodeIds(missing)
        ));
    }

    if members.iter().all(|(config, _)| config.is_witness()) {
        return invalid("a witness stores no data; list all members in the topology".into());
    }
    Ok(first)
}

/// Whether the storage has no log, no snapshot and no partially received snapshot.
fn is_empty(env: &Environment) -> Result<bool, holm_wal::Error> {
    let (_, snapshot, receiving) = Snapshots::open(Arc::clone(&env.disk))?;
    Ok(!Wal::has_segments(&*env.disk)? && snapshot.is_none() && receiving.is_none())
}

/// Writes the backup's state and an empty log to one member's storage. The snapshot is written
/// first, because the log begins after it and cannot be opened without it. A witness has no state.
async fn restore_member(
    start: Option<EpochStart>,
    meta: &SnapshotMeta,
    member: MemberId,
    config: &Config,
    env: &Environment,
) -> Result<(), holm_wal::Error> {
    let disk = Arc::clone(&env.disk);
    let (snapshots, _, _) = Snapshots::open(Arc::clone(&disk))?;
    match start {
        Some(start) => save_epoch_start(&disk, &snapshots, meta.clone(), start).await?,
        None => {
            let snapshot = Snapshot::new(meta.clone(), SNAPSHOT_DATA.into());
            save_snapshot(&disk, snapshots.save_job(&snapshot)).await?;
        }
    }

    let identity = Identity { cluster: digest(config.cluster.as_bytes()), member };
    let options = Options { segment_bytes: config.segment_bytes };
    let mut wal = Wal::create(Arc::clone(&disk), options, identity)?;
    let batch = Batch {
        hard_state: Some(HardState { term: meta.last.term, vote: None }),
        compact: Some(meta.log_start()),
        truncate: None,
        entries: &[],
    };
    append_and_sync(&disk, &mut wal, &batch).await
}
