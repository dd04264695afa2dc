//! A member's storage outside normal operation: opening it, repairing corruption, disaster
//! recovery, and backup and restore.

pub(crate) mod alarm;
pub mod backup;
pub(crate) mod capabilities;
pub mod contents;
pub(crate) mod endorsements;
pub(crate) mod export;
pub(crate) mod identity;
pub mod import;
pub mod index_jump;
pub(crate) mod initial_state;
pub(crate) mod initial_version;
pub(crate) mod island;
pub(crate) mod joined;
pub(crate) mod known_cluster;
pub(crate) mod links;
pub mod mark;
mod marker;
pub(crate) mod member_files;
pub mod open;
#[cfg(madsim)]
pub mod preview;
pub(crate) mod previous_run;
pub(crate) mod promise;
pub(crate) mod record_file;
pub mod recover;
pub mod replay;
pub mod restore;
pub mod stage;
pub(crate) mod staged_files;
pub(crate) mod tracked;
pub(crate) mod witness;

use crate::state::replica::epoch_start::EpochStart;
use holm_raft_core::SnapshotMeta;
use holm_wal::{Batch, Disk, Job, Snapshots, Wal};
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot;

pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Runs a job on the disk's thread, and returns a future for its result.
fn run_job(disk: &Arc<dyn Disk>, job: Job) -> impl Future<Output = io::Result<()>> + use<> {
    let (sender, receiver) = oneshot::channel();
    let on_done = move |result| {
        // The send fails only if the caller has dropped the future.
        let _ = sender.send(result);
    };
    disk.run(job, Box::new(on_done));

    async { receiver.await.unwrap_or_else(|_| Err(io::Error::other("the disk's thread ended"))) }
}

/// Saves the snapshot from which a restored or recovered cluster starts its new epoch, and waits
/// until the snapshot is durable. `start` is the state at the end of the old epoch.
async fn save_epoch_start(
    disk: &Arc<dyn Disk>,
    snapshots: &Snapshots,
    meta: SnapshotMeta,
    start: EpochStart,
) -> Result<(), holm_wal::Error> {
    save_snapshot(disk, epoch_start_job(snapshots, meta, start)).await
}

/// Returns the job of [`save_epoch_start`].
pub(crate) fn epoch_start_job(snapshots: &Snapshots, meta: SnapshotMeta, start: EpochStart) -> Job {
    let start = start.starting_at(&meta);
    let length = start.encoded_len();
    let write = move |writer: &mut dyn io::Write| start.write(writer);
    snapshots.stream_job(meta, move || Ok((length, write)))
}

/// Runs a job that saves a snapshot, and waits until the snapshot is durable.
async fn save_snapshot(disk: &Arc<dyn Disk>, job: Job) -> Result<(), holm_wal::Error> {
    run_job(disk, job).await.map_err(|source| holm_wal::Error::Io {
        doing: "saving the snapshot into",
        name: "the storage".into(),
        source,
    })
}

/// Appends a batch to the log, and waits until the whole log is durable.
async fn append_and_sync(
    disk: &Arc<dyn Disk>,
    wal: &mut Wal,
    batch: &Batch<'_>,
) -> Result<(), holm_wal::Error> {
    wal.append(batch)?;
    while let Some(job) = wal.begin_sync() {
        let result = run_job(disk, job.into_job()).await;
        wal.finish_sync(result)?;
    }
    Ok(())
}
