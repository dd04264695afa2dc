//! Creates a new cluster from a state that no cluster has written, as if it were a backup.

use super::open::initial_system_state;
use super::restore::{RestoreError, Restored, check_storages, restore_members};
use crate::StateMachine;
use crate::config::blocking::run_blocking;
use crate::config::environment::Environment;
use crate::config::settings::Settings;
use crate::config::setup::CONFIG;
use crate::config::{Config, Storage};
use crate::state::replica::Replica;
use crate::state::replica::epoch_start::EpochStart;
use holm_raft_core::{EntryId, Index, SnapshotMeta, Term};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

/// Makes `state` the initial state of the new cluster that [`Config::init`] or `holm init` has
/// created in `directory`. Use it to replicate a database that already has data:
/// `import(Durable::new(existing), 0, "cluster")`. The database is only read, and need not fit into
/// memory. Afterwards copy each member's directory to its machine, and open the member with a new
/// database.
///
/// `version` is the [version](StateMachine::STATE_VERSION) that the data already has. The cluster
/// calls `on_upgrade` for each later one. If the future is dropped, `save` runs to its end; empty
/// the storage of all members before trying again.
///
/// # Errors
/// See [`RestoreError`]. No member may have been started yet.
pub async fn import<S: StateMachine>(
    state: S,
    version: u32,
    directory: impl AsRef<Path>,
) -> Result<Restored, RestoreError> {
    let members = open_members(directory.as_ref())?;
    import_into(state, version, &members).await
}

/// Like [`import`], for members that are given as for [`restore`](crate::restore).
///
/// # Errors
/// See [`RestoreError`].
pub async fn import_into<S: StateMachine>(
    state: S,
    version: u32,
    members: &[(Config, Environment)],
) -> Result<Restored, RestoreError> {
    if version > S::STATE_VERSION {
        let problem =
            format!("version {version} is above `STATE_VERSION`, which is {}", S::STATE_VERSION);
        return Err(RestoreError::State(problem));
    }
    check_storages(members)?;

    // Treat the state like a backup that was taken at the first entry of a log.
    let meta = SnapshotMeta { last: EntryId::new(Term(1), Index(1)), ..SnapshotMeta::default() };

    // Not even temporary files may reach the disk of a witness.
    let (config, env) =
        members.iter().find(|(config, _)| !config.is_witness()).expect("checked above");
    let replica = Replica::new(state, initial_system_state(config, env, &meta.configuration));
    let disk = Arc::clone(&env.disk);
    let parts = run_blocking(move || replica.into_snapshot(&disk, version)).await;
    let parts = parts.map_err(|error| RestoreError::State(error.to_string()))?;

    // Each member's snapshot is written from the same parts, of which the first has the header.
    let start = || {
        let rest = parts[1..].to_vec();
        let length = rest.iter().map(|part| part.len() as u64).sum();
        let write = move |to: &mut dyn Write| rest.iter().try_for_each(|part| to.write_all(part));
        let start = EpochStart::new(Some((&meta, &parts[0])), Vec::new());
        Ok(start.with_base_rest(length, Box::new(write)))
    };
    restore_members(&meta, &start, members).await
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
            let config = Settings::load(&path, Settings::to_config)
                .map_err(|error| RestoreError::Members(error.to_string()))?;
            // A member without a disk is added once the cluster runs.
            if let Storage::Disk(data) = &config.storage {
                let env = Environment::in_directory(data).map_err(|error| invalid(&error))?;
                members.push((config, env));
            }
        }
    }

    if members.is_empty() {
        return Err(invalid(&"no subdirectory has a member with a disk; run `Config::init` first"));
    }
    members.sort_by_key(|(config, _)| config.node);
    Ok(members)
}
