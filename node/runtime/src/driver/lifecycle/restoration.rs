//! The disk's part in forming a cluster from a staged backup.
//!
//! A member saves the backup as a snapshot with the metadata of the cluster's `Origin`. Before that
//! is durable, a crash has no effect. Afterwards, an ordinary start completes the work.
//!
//! The founder draws the origin's epoch and first index, and the snapshot lies at that index. Each
//! member restarts its Raft core on the saved snapshot.

use super::formation::Founders;
use crate::config::blocking::run_blocking;
use crate::config::environment::Environment;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::machine::snapshots::SnapshotManager;
use crate::messages::identity::{MachineName, Mismatch};
use crate::messages::origin::{Fingerprint, Origin};
use crate::storage::index_jump::clock_warning;
use crate::storage::member_files::{MemberFiles, Update};
use crate::storage::open::{OpenError, OpenedStorage, is_unused};
use crate::storage::restore::first_snapshot_meta;
use crate::storage::staged_files::{self, Progress, StagedBackup};
use holm_raft_core::Index;
use holm_wal::Snapshot;
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// A member's staged backup, and the cluster that has begun with it.
#[derive(Default)]
pub(crate) struct Restoration {
    /// The backup, until it is saved as a snapshot or is abandoned.
    staged: Option<StagedBackup>,
    /// The job that saves the origin and the first snapshot.
    job: Option<oneshot::Receiver<io::Result<()>>>,
    origin: Option<Origin>,
    /// The staged file, which is removed once the member durably belongs to a cluster.
    file: Option<Fingerprint>,
}

impl Restoration {
    /// Loads what the storage holds of a restore.
    pub(crate) async fn open(
        env: &Environment,
        storage: &OpenedStorage,
        files: &MemberFiles,
    ) -> Result<Self, OpenError> {
        let file = match files.staging {
            Progress::NotStaged => return Ok(Self::default()),
            Progress::Staged(fingerprint) => Some(fingerprint),
            Progress::Interrupted | Progress::Restored(_) => None,
        };

        // An origin without its snapshot was never sent to a peer, so it does not count.
        let node = storage.wal.identity().member.node.0;
        if !is_unused(storage)? {
            if file.is_some() && files.origin.is_none() {
                warn_of_unused_backup(node);
            }
            return Ok(Self { origin: files.origin.clone(), file, ..Self::default() });
        }

        let disk = Arc::clone(&env.disk);
        let staged = run_blocking(move || staged_files::load(&*disk)).await?;
        if let Some(StagedBackup { fingerprint, .. }) = &staged {
            tracing::info!(node, %fingerprint, "found a staged backup");
        }
        Ok(Self { staged, file, ..Self::default() })
    }

    /// Refuses a program that runs another state machine than the staged backup names.
    pub(crate) fn check_machine(&self, own: &MachineName) -> Result<(), OpenError> {
        let Some(staged) = &self.staged else { return Ok(()) };
        let Some(other) = staged.backup.header().machine() else { return Ok(()) };

        own.check(other).map_err(|mismatch| {
            OpenError::State(match mismatch {
                Mismatch::Name => format!(
                    "the staged data belongs to {other}, but the program runs {own}; start the \
                     cluster's own program, or stage other data"
                ),
                Mismatch::Types(edits) => {
                    format!("this build would misread the staged data: {edits}")
                }
            })
        })
    }

    pub(super) fn backup(&self) -> Option<Fingerprint> {
        self.staged.as_ref().map(|staged| staged.fingerprint)
    }

    pub(super) const fn origin(&self) -> Option<&Origin> {
        self.origin.as_ref()
    }

    /// Chooses the configuration, a random epoch, and a first index from the wall clock.
    pub(super) fn choose_origin(&self, cx: &Context, founders: Founders) -> Result<Origin, Stop> {
        let staged = self.staged.as_ref().expect("only a member with a backup restores");
        if let Some(warning) = clock_warning(staged.backup.index(), cx.env.clock.wall_time()) {
            tracing::warn!(node = cx.config.node, "{warning}");
        }

        let meta = first_snapshot_meta(staged.backup.header().meta(), &cx.env, founders);
        let meta = meta.map_err(|error| Stop::Refused(error.to_string()))?;
        Ok(Origin { fingerprint: staged.fingerprint, meta })
    }

    /// Starts to save the first snapshot.
    pub(super) fn install(&mut self, cx: &Context, snapshots: &SnapshotManager, origin: Origin) {
        let staged = self.staged.take().expect("only a member with a backup restores");
        self.job = Some(save(cx, snapshots, &staged, &origin));
        self.origin = Some(origin);
    }

    /// Returns the first snapshot when it has become durable.
    pub(super) fn poll(
        &mut self,
        snapshots: &mut SnapshotManager,
    ) -> Result<Option<Snapshot>, Stop> {
        let result = match self.job.as_mut().map(oneshot::Receiver::try_recv) {
            None | Some(Err(TryRecvError::Empty)) => return Ok(None),
            Some(Ok(result)) => result,
            Some(Err(TryRecvError::Closed)) => Err(io::Error::other("the disk's thread ended")),
        };
        self.job = None;

        result.map_err(|error| {
            let hint = "check the disk and its free space, then restart";
            Stop::Disk(format!("restoring the staged backup failed: {error}; {hint}"))
        })?;
        Ok(Some(snapshots.adopt_first()))
    }

    /// Ignores any staged backup until the next start, because a cluster exists already.
    pub(super) fn abandon(&mut self, cx: &Context) {
        if self.staged.take().is_some() {
            warn_of_unused_backup(cx.config.node);
        }
    }

    /// Removes any staged file, if the log is durable.
    pub(super) fn remove_file(&mut self, cx: &Context) {
        if let Some(fingerprint) = self.file.take_if(|_| cx.raft.status().durable > Index(0)) {
            cx.files.save(Update::Restored(fingerprint));
        }
    }
}

fn warn_of_unused_backup(node: u64) {
    tracing::warn!(
        node,
        "the staged backup is not used, because the cluster exists; to replace that cluster, \
         stop all members, empty their storage, and stage the backup on each"
    );
}

/// Starts the job that makes this member part of the cluster that begins at `origin`.
fn save(
    cx: &Context,
    snapshots: &SnapshotManager,
    staged: &StagedBackup,
    origin: &Origin,
) -> oneshot::Receiver<io::Result<()>> {
    tracing::info!(node = cx.config.node, "forming the cluster from the staged backup");
    let save_snapshot = snapshots.first_job(origin.meta.clone(), staged.backup.epoch_start());

    // The origin comes first, because a member with the snapshot must be able to tell the others.
    let disk = Arc::clone(&cx.env.disk);
    let me = cx.me;
    let origin = origin.clone();
    let job = move || staged_files::save_origin(&*disk, me, &origin).and_then(|()| save_snapshot());

    cx.run_disk_job(Box::new(job))
}
