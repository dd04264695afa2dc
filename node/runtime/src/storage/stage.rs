//! Restores a cluster machine by machine. Staging only copies a backup into one member's storage.
//! The members turn it into a cluster when they meet (`driver/lifecycle/restoration.rs`).

use super::backup::{Backup, BackupFile};
use super::open::{OpenError, is_storage_empty, is_unused, open_or_create};
use super::restore::{RestoreError, check_source};
use super::run_job;
use super::staged_files::{self, Progress};
use crate::config::Config;
use crate::config::environment::Environment;
use crate::messages::origin::Fingerprint;
use holm_wal::Durability;
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;

/// The result of staging a backup for one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Staged {
    /// The member's storage durably holds the backup.
    Ready,
    /// The member had staged this backup, and has since become part of a cluster. Nothing was
    /// changed. To return to the backup's state, first empty the storage of all members.
    AlreadyRestored,
    /// The member is a witness or has no disk, and so needs no backup. Nothing was changed.
    NotNeeded,
}

/// Stages a backup of the cluster named `source_cluster` in the storage of one member. Call it on
/// each machine with the same backup, and then open the members with
/// [`form_if_new`](crate::NodeBuilder::form_if_new). Once all members of the topology run, they
/// form one new cluster, with the guarantees of [`restore`](crate::restore). They stop with
/// [`Stop::Refused`](crate::Stop::Refused) if their backups differ, and so does a member that
/// lacks the backup.
///
/// The call may be repeated before every start. Until the cluster is formed, it replaces another
/// staged backup. If it fails or its future is dropped, repeat it before you open the member.
///
/// # Errors
/// See [`RestoreError`].
pub async fn stage(
    backup: &Backup,
    source_cluster: &str,
    config: &Config,
    env: &Environment,
) -> Result<Staged, RestoreError> {
    check_source(backup.header(), source_cluster)?;
    if let Some(outcome) = prepare(config, env, backup.fingerprint()).await? {
        return Ok(outcome);
    }

    let file = backup.file().clone();
    let write = move |to: &mut dyn Write| to.write_all(&file);
    copy(config, env, backup.fingerprint(), backup.header().bytes(), write).await
}

/// Like [`stage`], but copies the backup from its file, so that it need not fit into memory. If the
/// state is in a [database](crate::DurableStateMachine), open the member with an empty one.
///
/// # Errors
/// See [`RestoreError`].
pub async fn stage_from(
    backup: &BackupFile,
    source_cluster: &str,
    config: &Config,
    env: &Environment,
) -> Result<Staged, RestoreError> {
    check_source(backup.header(), source_cluster)?;
    if let Some(outcome) = prepare(config, env, backup.fingerprint()).await? {
        return Ok(outcome);
    }

    let length = backup.header().bytes();
    copy(config, env, backup.fingerprint(), length, backup.copier(0..length)).await
}

/// Prepares a member's storage for a backup. Returns the outcome if no copy is needed.
pub(super) async fn prepare(
    config: &Config,
    env: &Environment,
    fingerprint: Fingerprint,
) -> Result<Option<Staged>, RestoreError> {
    config.check().map_err(RestoreError::Members)?;
    if config.is_witness() || env.disk.lasts() == Durability::AsLongAsTheProcess {
        return Ok(Some(Staged::NotNeeded));
    }

    // A repetition does not open the log, which may need a repair that only a start can make.
    let progress = staged_files::progress(&*env.disk).map_err(|error| failure(config, &error))?;
    let is_empty = is_storage_empty(config, env).map_err(|error| failure(config, &error))?;
    if progress == Progress::Restored(fingerprint) && !is_empty {
        return Ok(Some(Staged::AlreadyRestored));
    }
    if progress == Progress::Staged(fingerprint) {
        match confirm_copy(env, fingerprint).await {
            Ok(()) => return Ok(Some(Staged::Ready)),
            Err(error) if error.kind() == ErrorKind::InvalidData => {}
            Err(error) => return Err(failure(config, &error)),
        }
    }

    // The member may have been started in vain before, which leaves an empty log.
    match open_or_create(config, env).and_then(|storage| is_unused(&storage)) {
        Ok(true) => Ok(None),
        Ok(false) | Err(OpenError::Storage(_)) => Err(RestoreError::NotEmpty { node: config.node }),
        Err(error) => Err(failure(config, &error)),
    }
}

/// Verifies the copy of an earlier attempt, which may have crashed before its last sync.
async fn confirm_copy(env: &Environment, fingerprint: Fingerprint) -> io::Result<()> {
    let disk = Arc::clone(&env.disk);
    let job = move || staged_files::read(&*disk, fingerprint).and_then(|_| disk.sync_directory());
    run_job(&env.disk, Box::new(job)).await
}

/// Copies a backup, whose `length` bytes `write` produces, into a prepared storage.
pub(super) async fn copy(
    config: &Config,
    env: &Environment,
    fingerprint: Fingerprint,
    length: u64,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> Result<Staged, RestoreError> {
    let disk = Arc::clone(&env.disk);
    let job = move || staged_files::save(&*disk, fingerprint, length, write);
    run_job(&env.disk, Box::new(job)).await.map_err(|error| failure(config, &error))?;
    Ok(Staged::Ready)
}

fn failure(config: &Config, error: &dyn std::error::Error) -> RestoreError {
    RestoreError::Staging { node: config.node, reason: error.to_string() }
}
