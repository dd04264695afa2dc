//! Opens, repairs, recovers and restores a stopped member's storage, and defines the backup format.

pub mod backup;
pub(crate) mod endorsements;
pub mod index_jump;
pub(crate) mod links;
pub mod open;
pub(crate) mod promise;
pub mod recover;
pub mod restore;
pub(crate) mod tracked;

use crate::state::replica::epoch_start::EpochStart;
use holm_raft_core::SnapshotMeta;
use holm_wal::{Batch, Disk, Job, Snapshots, Wal};
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Runs a job on the disk's thread and waits for it.
pub(crate) fn run_job(
    disk: &Arc<dyn Disk>,
    job: Job,
) -> impl Future<Output = io::Result<()>> + use<> {
    let (done, finished) = oneshot::channel();
    let tell = move |result| {
        // The receiver is gone only if the driver is.
        let _ = done.send(result);
    };
    disk.run(job, Box::new(tell));
    async { finished.await.unwrap_or_else(|_| Err(io::Error::other("the disk's thread ended"))) }
}

/// Saves the snapshot that starts a new epoch, and waits until it is durable.
async fn save_epoch_start(
    disk: &Arc<dyn Disk>,
    snapshots: &Snapshots,
    meta: SnapshotMeta,
    start: EpochStart,
) -> Result<(), holm_wal::Error> {
    let make = move || Ok((start.encoded_len(), move |to: &mut dyn io::Write| start.write(to)));
    run_job(disk, snapshots.stream_job(meta, make)).await.map_err(|source| holm_wal::Error::Io {
        doing: "saving the snapshot into",
        name: "the storage".into(),
        source,
    })
}

/// Appends to the log and waits until everything is durable.
async fn append(
    disk: &Arc<dyn Disk>,
    wal: &mut Wal,
    batch: &Batch<'_>,
) -> Result<(), holm_wal::Error> {
    wal.append(batch)?;
    while let Some(job) = wal.begin_sync() {
        let synced = run_job(disk, job.into_job()).await;
        wal.finish_sync(synced)?;
    }
    Ok(())
}
