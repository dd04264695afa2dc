//! Creates a new cluster from a state that no cluster has written, as if it were a backup.

use super::backup::BackupWriter;
use super::open::{initial_system_state, system_environment};
use super::recover::NodeIds;
use super::restore::{RestoreError, Restored, check_storages, restore_members};
use super::stage::{self, Staged};
use crate::StateMachine;
use crate::config::blocking::run_blocking;
use crate::config::environment::Environment;
use crate::config::setup::CONFIG;
use crate::config::{Config, Storage};
use crate::state::replica::Replica;
use crate::state::replica::epoch_start::EpochStart;
use bytes::Bytes;
use holm_raft_core::{
    Configuration, EntryId, Incarnation, Index, MemberId, NodeId, SnapshotMeta, Term,
};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

/// Makes `state` the initial state of the new cluster that [`Config::init`] or `holm init` has
/// created in `directory`. Use it to replicate a database that already has data:
/// `import(Durable::new(existing), 0, "cluster")`. The database is only read, and need not fit into
/// memory. Afterwards open each member with a new database.
///
/// - **On one machine:** if `directory` holds all members, and each has a disk, they become the
///   cluster, as with [`import_into`]. Copy each member's directory to its machine.
/// - **Machine by machine:** otherwise the state is [staged](stage_import) for the members in
///   `directory`, which may be one member's own. Make the same call on each machine.
///
/// `version` is the [version](StateMachine::STATE_VERSION) that the data already has. The cluster
/// calls `on_upgrade` for each later one. If the future is dropped, `save` runs to its end; empty
/// the storage of all members before trying again.
///
/// # Errors
/// See [`RestoreError`]. No member may belong to another cluster.
pub async fn import<S: StateMachine>(
    state: S,
    version: u32,
    directory: impl AsRef<Path>,
) -> Result<Restored, RestoreError> {
    let directory = directory.as_ref();
    let is_one_member = directory.join(CONFIG).exists();
    let members =
        if is_one_member { vec![open_member(directory)?] } else { open_members(directory)? };

    let (first, _) = &members[0];
    let cluster = first.cluster.clone();
    let ids: Vec<u64> = first.topology.members.iter().map(|member| member.id).collect();

    let has_disks = members.iter().all(|(config, _)| config.storage != Storage::Memory);
    if !is_one_member && has_disks && members.len() >= ids.len() {
        return import_into(state, version, &members).await;
    }

    let members: Vec<_> = members.iter().map(|(config, env)| (config, env)).collect();
    let outcomes = stage_state(state, version, &members).await?;
    if outcomes.contains(&Staged::Ready) {
        tracing::info!(
            "the import is staged: the cluster forms once members {} run, and have imported \
             the same data",
            NodeIds(ids.clone())
        );
    }
    Ok(Restored { cluster, members: ids })
}

/// Like [`import`], for members that are given as for [`restore`](crate::restore). Each call
/// creates a distinct cluster, so they must be all members of their topology.
///
/// # Errors
/// See [`RestoreError`].
pub async fn import_into<S: StateMachine>(
    state: S,
    version: u32,
    members: &[(Config, Environment)],
) -> Result<Restored, RestoreError> {
    check_storages(members)?;

    // Not even temporary files may reach the disk of a witness.
    let (config, env) =
        members.iter().find(|(config, _)| !config.is_witness()).expect("checked above");
    let mut replica = new_replica(state, version, config, env).await?;
    let machine = replica.machine_name();
    let meta = imported_meta();
    let parts = encode(replica, env).await?;

    // Each member's snapshot is written from the same parts, of which the first has the header.
    let start = || {
        let rest = parts[1..].to_vec();
        let length = rest.iter().map(|part| part.len() as u64).sum();
        let write = move |to: &mut dyn Write| rest.iter().try_for_each(|part| to.write_all(part));
        let start = EpochStart::new(Some((&meta, &parts[0])), Vec::new());
        Ok(start.with_base_rest(length, Box::new(write)))
    };
    restore_members(&meta, Some(&machine), &start, members).await
}

/// Like [`stage`](crate::stage), but stages `state` as for [`import`]. The members compare their
/// states by `hash_state`, which must add the same values in the same order on each machine.
///
/// # Errors
/// See [`RestoreError`].
pub async fn stage_import<S: StateMachine>(
    state: S,
    version: u32,
    config: &Config,
    env: &Environment,
) -> Result<Staged, RestoreError> {
    let outcomes = stage_state(state, version, &[(config, env)]).await?;
    Ok(outcomes[0])
}

/// Stages `state` in the format of a backup, and returns the outcome for each member.
async fn stage_state<S: StateMachine>(
    state: S,
    version: u32,
    members: &[(&Config, &Environment)],
) -> Result<Vec<Staged>, RestoreError> {
    let (config, env) = members[0];
    let mut replica = new_replica(state, version, config, env).await?;
    let machine = replica.machine_name();
    let meta = imported_meta();
    let (fingerprint, replica) = run_blocking(move || (replica.fingerprint(), replica)).await;
    let fingerprint = fingerprint.map_err(RestoreError::State)?;

    let mut outcomes = Vec::new();
    let mut recipients = Vec::new();
    for &(config, env) in members {
        let outcome = stage::prepare(config, env, fingerprint).await?;
        if outcome.is_none() {
            recipients.push((config, env));
        }
        outcomes.push(outcome.unwrap_or(Staged::Ready));
    }

    let Some(&(_, env)) = recipients.first() else { return Ok(outcomes) };
    let parts = encode(replica, env).await?;
    let data_bytes = parts.iter().map(|part| part.len() as u64).sum();

    for (config, env) in recipients {
        let source = MemberId::new(NodeId(config.node), Incarnation(0));
        let writer = BackupWriter::new(&config.cluster, Some(&machine), source, &meta, data_bytes);
        let length = writer.len();
        let parts = parts.clone();
        let write = move |file: &mut dyn Write| {
            writer.write(file, |to| parts.iter().try_for_each(|part| to.write_all(part)))
        };
        stage::copy(config, env, fingerprint, length, write).await?;
    }
    Ok(outcomes)
}

/// Describes an imported state as a backup that was taken at the first entry of a log.
fn imported_meta() -> SnapshotMeta {
    SnapshotMeta { last: EntryId::new(Term(1), Index(1)), ..SnapshotMeta::default() }
}

/// Combines `state`, which has `version`, with an empty system state.
async fn new_replica<S: StateMachine>(
    state: S,
    version: u32,
    config: &Config,
    env: &Environment,
) -> Result<Replica<S>, RestoreError> {
    if version > S::STATE_VERSION {
        let problem =
            format!("version {version} is above `STATE_VERSION`, which is {}", S::STATE_VERSION);
        return Err(RestoreError::State(problem));
    }

    let system = initial_system_state(config, env, &Configuration::default());
    let mut replica = Replica::new(state, system);
    let prepare = move || {
        replica.assume_version(version);
        replica
    };
    Ok(run_blocking(prepare).await)
}

/// Encodes the state as the parts of a snapshot, with temporary files on the disk of `env`.
async fn encode<S: StateMachine>(
    replica: Replica<S>,
    env: &Environment,
) -> Result<Vec<Bytes>, RestoreError> {
    let disk = Arc::clone(&env.disk);
    let parts = run_blocking(move || replica.into_snapshot(&disk)).await;
    parts.map_err(|error| RestoreError::State(error.to_string()))
}

/// Opens the storage of the member whose configuration file is in `directory`.
fn open_member(directory: &Path) -> Result<(Config, Environment), RestoreError> {
    let config =
        Config::from_dir(directory).map_err(|error| RestoreError::Members(error.to_string()))?;
    let env = system_environment(&config.storage)
        .map_err(|error| RestoreError::Members(format!("{}: {error}", directory.display())))?;
    Ok((config, env))
}

/// Opens the storage of each member whose directory is in `directory`.
fn open_members(directory: &Path) -> Result<Vec<(Config, Environment)>, RestoreError> {
    let invalid = |problem: &dyn std::fmt::Display| {
        RestoreError::Members(format!("{}: {problem}", directory.display()))
    };

    let mut members = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(|error| invalid(&error))? {
        let path = entry.map_err(|error| invalid(&error))?.path();
        if path.join(CONFIG).exists() {
            members.push(open_member(&path)?);
        }
    }

    if members.is_empty() {
        return Err(invalid(&"no subdirectory has a member; run `Config::init` first"));
    }
    members.sort_by_key(|(config, _)| config.node);
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::Topology;
    use crate::storage::staged_files;
    use crate::testing::Counter;
    use std::fs;

    #[tokio::test]
    async fn import_for_some_members_is_staged() {
        let temporary = tempfile::tempdir().unwrap();
        let machine = temporary.path().join("cluster");
        let topology = Topology::from_addresses(["a.test:7600", "b.test:7600", "c.test:7600"]);
        Config::init(&machine, "bank", topology).unwrap();
        fs::remove_dir_all(machine.join("node3")).unwrap();

        let member = machine.join("node2");
        for directory in [&machine, &member] {
            assert_eq!(import(Counter(7), 0, directory).await.unwrap().members, [1, 2, 3]);
            let (_, env) = open_member(&member).unwrap();
            assert!(staged_files::load(&*env.disk).unwrap().is_some());
        }
    }
}
