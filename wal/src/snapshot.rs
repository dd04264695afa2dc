//! Snapshot storage. `Snapshots` saves a snapshot atomically, receives a snapshot in chunks,
//! retains the last two, and finds the newest intact one. The `file` module defines the format, and
//! `receive` implements resumable transfers. `docs/internals/wal-format.md` has the diagrams and
//! the crash cases.

mod file;
mod receive;

use crate::disk::{Disk, Job};
use crate::error::Error;
use crate::log::segment::is_disk_full;
pub use file::Snapshot;
pub(crate) use file::snapshot_index;
use file::{ReadError, is_snapshot, is_unfinished, snapshot_name};
use holm_raft_core::{Chunk, EntryId, Index, Partial, SnapshotId, SnapshotMeta};
use receive::{Transfer, TransferFiles, is_transfer_file};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The snapshot files on a disk, which may be shared with the log.
///
/// A snapshot is saved atomically, and the last two snapshots are retained. A snapshot from a
/// leader is stored chunk by chunk, and its transfer resumes after a restart. All writes are
/// returned as jobs for [`Disk::run`], so the caller never blocks.
///
/// Two jobs may run concurrently: one save job, and one store or finish job.
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    corrupt_files: Vec<String>,
    shared: Arc<Mutex<Catalog>>,
}

/// The state shared with the jobs. No job holds the lock during disk I/O, because the log's owner
/// needs the lock and must not block on the disk.
struct Catalog {
    /// The last index of the newest snapshot.
    newest: Index,
    /// The last indexes of all snapshots that are not known to be corrupt.
    kept: Vec<Index>,
    /// The file names of corrupt snapshots.
    corrupt_files: Vec<String>,
    transfer: Transfer,
    received: Option<Snapshot>,
    saved: Option<Snapshot>,
    /// Held while a save job removes the files of an outdated incoming transfer. All transfers use
    /// the same name for their progress file, so the next transfer waits for this lock.
    cleanup: Arc<Mutex<()>>,
}

/// Selects the snapshots that are verified on opening.
#[derive(Clone, Copy)]
enum VerifyScope {
    /// Verifies from the newest snapshot back to the first intact one. Opening fails if snapshots
    /// exist but none is intact.
    Newest,
    All,
}

impl Snapshots {
    /// The number of snapshots that are retained: the newest, and its predecessor in case the
    /// newest is corrupt.
    pub const KEPT: usize = 2;

    /// Opens the snapshots on `disk`. Returns the newest intact snapshot, and the stored part of a
    /// newer snapshot whose transfer was interrupted; both are durable. Removes the remains of
    /// interrupted saves.
    ///
    /// Use [`Recovered::check_snapshot`](crate::Recovered::check_snapshot) to check that the log
    /// reaches back to the snapshot.
    ///
    /// # Errors
    /// [`Error::SnapshotDamaged`] if snapshots exist but none is intact, [`Error::Version`] for an
    /// unsupported format version, or any I/O error.
    pub fn open(disk: Arc<dyn Disk>) -> Result<(Self, Option<Snapshot>, Option<Partial>), Error> {
        Self::open_with_scope(disk, VerifyScope::Newest)
    }

    /// Like [`open`](Self::open), but also verifies the older snapshots, and succeeds even if no
    /// snapshot is intact. [`corrupt_files`](Self::corrupt_files) then lists every corrupt
    /// snapshot.
    ///
    /// # Errors
    /// [`Error::Version`] for an unsupported format version, or any I/O error.
    pub fn open_checked(
        disk: Arc<dyn Disk>,
    ) -> Result<(Self, Option<Snapshot>, Option<Partial>), Error> {
        Self::open_with_scope(disk, VerifyScope::All)
    }

    /// Reads the intact snapshots, oldest first, and adds the names of the others to
    /// `corrupt_files`. Changes nothing, so another process may be using the disk.
    ///
    /// # Errors
    /// [`Error::Version`] for an unsupported format version, or any I/O error.
    #[doc(hidden)]
    pub fn read_intact(
        disk: &dyn Disk,
        corrupt_files: &mut Vec<String>,
    ) -> Result<Vec<Snapshot>, Error> {
        let names = disk.list().map_err(Error::io("listing", "the snapshots' directory"))?;

        let mut intact = Vec::new();
        for name in names.chunks(1) {
            let Some(snapshot) = read_newest_intact(disk, name, corrupt_files)? else { continue };

            // The file may have been freed between its verification and this copy.
            if crc32fast::hash(&snapshot.data) == snapshot.id().checksum {
                intact.push(snapshot);
            }
        }
        Ok(intact)
    }

    /// Finds the newest intact snapshot and any resumable transfer, and removes unfinished snapshot
    /// files.
    fn open_with_scope(
        disk: Arc<dyn Disk>,
        scope: VerifyScope,
    ) -> Result<(Self, Option<Snapshot>, Option<Partial>), Error> {
        let names = disk.list().map_err(Error::io("listing", "the snapshots' directory"))?;
        let is_snapshot_file =
            |name: &String| is_snapshot(name) || is_unfinished(name) || is_transfer_file(name);
        if names.iter().any(is_snapshot_file) {
            // After a process crash, the file names may not be durable yet. Sync them now, because
            // the log may be compacted, and received chunks removed, on the assumption that these
            // snapshots exist.
            disk.sync_directory().map_err(Error::io("syncing", "the snapshots' directory"))?;
        }

        let mut corrupt_files = Vec::new();
        let snapshot = read_newest_intact(&*disk, &names, &mut corrupt_files)?;
        match (scope, &snapshot, corrupt_files.first()) {
            // `open` fails if all snapshots are corrupt. `open_checked` also verifies the older
            // ones.
            (VerifyScope::Newest, None, Some(name)) => {
                return Err(Error::SnapshotDamaged { name: name.clone() });
            }
            (VerifyScope::All, Some(newest), _) => {
                corrupt_files.extend(corrupt_before(&*disk, &names, newest))
            }
            _ => {}
        }

        for name in names.iter().filter(|name| is_unfinished(name)) {
            disk.remove(name).map_err(Error::io("removing", name))?;
        }

        let newest = snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.last.index);
        let receiving = TransferFiles::find(&*disk, &names, newest)?;
        let partial = receiving.as_ref().map(|receiving| receiving.partial().clone());
        let transfer = receiving.map_or(Transfer::None, Transfer::InProgress);

        let intact = names.iter().filter(|name| !corrupt_files.contains(name));
        let catalog = Catalog {
            newest,
            kept: intact.filter_map(|name| snapshot_index(name)).collect(),
            corrupt_files: corrupt_files.clone(),
            transfer,
            received: None,
            saved: None,
            cleanup: Arc::default(),
        };
        let shared = Arc::new(Mutex::new(catalog));
        Ok((Self { disk, corrupt_files, shared }, snapshot, partial))
    }

    /// The file names of the corrupt snapshots that were found on opening, newest first.
    /// [`open`](Self::open) finds only those that are newer than the snapshot it returns.
    #[must_use]
    pub fn corrupt_files(&self) -> &[String] {
        &self.corrupt_files
    }

    /// Whether a snapshot ends at `index`, and is not known to be corrupt.
    #[doc(hidden)]
    #[must_use]
    pub fn contains(&self, index: Index) -> bool {
        lock(&self.shared).kept.contains(&index)
    }

    /// The last index of the newest corrupt snapshot that is still on the disk. Saving a snapshot
    /// at or after that index removes all corrupt snapshots.
    #[must_use]
    pub fn newest_corrupt(&self) -> Option<Index> {
        lock(&self.shared).corrupt_files.iter().filter_map(|name| snapshot_index(name)).max()
    }

    /// Durably removes all snapshots except the newest. Intended for a program that has replaced
    /// its history, and must never fall back to the old history.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn remove_older(&self) -> Result<(), Error> {
        let newest = lock(&self.shared).newest;
        lock(&self.shared).kept.retain(|index| *index == newest);
        let names = self.disk.list().map_err(Error::io("listing", "the snapshots' directory"))?;
        for name in
            names.iter().filter(|name| snapshot_index(name).is_some_and(|index| index < newest))
        {
            self.disk.remove(name).map_err(Error::io("removing", name))?;
        }
        self.disk.sync_directory().map_err(Error::io("syncing", "the snapshots' directory"))
    }

    /// Returns a job for [`Disk::run`] that verifies the checksum of an open snapshot again. The
    /// job fails with `InvalidData` the first time it finds the snapshot corrupt; see
    /// [`newest_corrupt`](Self::newest_corrupt).
    #[must_use = "nothing is checked until the job has run"]
    pub fn verify_job(&self, snapshot: &Snapshot) -> Job {
        let shared = Arc::clone(&self.shared);
        let snapshot = snapshot.clone();

        Box::new(move || {
            let is_intact = crc32fast::hash(&snapshot.data) == snapshot.id().checksum;
            let name = snapshot_name(&snapshot.meta.last);
            let mut catalog = lock(&shared);
            if is_intact || catalog.corrupt_files.contains(&name) {
                return Ok(());
            }

            let error = io::Error::new(io::ErrorKind::InvalidData, format!("{name} is corrupt"));
            catalog.corrupt_files.push(name);
            Err(error)
        })
    }

    /// Returns a job for [`Disk::run`] that saves the snapshot atomically. Run only one save job at
    /// a time.
    ///
    /// On success the snapshot is durable, older snapshots except its predecessor are removed, and
    /// the transfer of any snapshot that is not newer is aborted. If the job fails or is
    /// interrupted, the existing snapshots are unchanged.
    #[must_use = "nothing is saved until the job has run"]
    pub fn save_job(&self, snapshot: &Snapshot) -> Job {
        let disk = Arc::clone(&self.disk);
        let shared = Arc::clone(&self.shared);
        let snapshot = snapshot.clone();
        Box::new(move || save(&*disk, &shared, &snapshot).map(drop))
    }

    /// Like [`save_job`](Self::save_job), but the job first builds the snapshot by calling `build`,
    /// which may be slow. If `build` fails, the job fails. On success,
    /// [`take_saved`](Self::take_saved) returns the snapshot.
    #[must_use = "nothing is saved until the job has run"]
    pub fn save_job_with(
        &self,
        build: impl FnOnce() -> io::Result<Snapshot> + Send + 'static,
    ) -> Job {
        let disk = Arc::clone(&self.disk);
        let shared = Arc::clone(&self.shared);

        Box::new(move || {
            let saved = save(&*disk, &shared, &build()?)?;
            lock(&shared).saved = Some(saved);
            Ok(())
        })
    }

    /// Like [`save_job_with`](Self::save_job_with), but streams the data to the file instead of
    /// holding it in memory. `build` returns the length of the data and a function that writes the
    /// data. If that function writes a different length, the job fails with `InvalidData`.
    #[must_use = "nothing is saved until the job has run"]
    pub fn stream_job<W: FnOnce(&mut dyn io::Write) -> io::Result<()>>(
        &self,
        meta: SnapshotMeta,
        build: impl FnOnce() -> io::Result<(u64, W)> + Send + 'static,
    ) -> Job {
        let disk = Arc::clone(&self.disk);
        let shared = Arc::clone(&self.shared);

        Box::new(move || {
            let (length, write_data) = build()?;
            let last = meta.last;
            let write = |name: &str| file::write_streamed(&*disk, name, meta, length, write_data);
            let saved = save_atomically(&*disk, &shared, &last, write)?;
            lock(&shared).saved = Some(saved);
            Ok(())
        })
    }

    /// Extends a [`stream_job`](Self::stream_job) to read its file back. The job then fails with
    /// `InvalidData` if the disk has corrupted the data.
    #[doc(hidden)]
    #[must_use = "nothing is saved until the job has run"]
    pub fn with_verification(&self, job: Job) -> Job {
        let shared = Arc::clone(&self.shared);
        Box::new(move || {
            job()?;

            let saved = lock(&shared).saved.take();
            let intact = saved.filter(|saved| crc32fast::hash(&saved.data) == saved.id().checksum);
            let error = || io::Error::new(io::ErrorKind::InvalidData, "the new file is corrupt");
            lock(&shared).saved = Some(intact.ok_or_else(error)?);
            Ok(())
        })
    }

    /// Takes the snapshot that the last [`save_job_with`](Self::save_job_with) or
    /// [`stream_job`](Self::stream_job) saved. The snapshot's data is a slice of the mapped file.
    #[must_use]
    pub fn take_saved(&self) -> Option<Snapshot> {
        lock(&self.shared).saved.take()
    }

    /// Returns a job that stores chunks of an incoming snapshot. Each chunk must follow the
    /// previous chunk, except that a chunk at offset 0 replaces the current transfer with a new
    /// one. After the job has succeeded, [`transfer_progress`](Self::transfer_progress) returns the
    /// number of durable bytes.
    ///
    /// The transfer is aborted if the snapshot does not fit on the disk, does not match its
    /// checksum, or is superseded by a snapshot that was saved meanwhile.
    /// [`take_abort_reason`](Self::take_abort_reason) then returns the reason, and further chunks
    /// are ignored until the transfer restarts.
    ///
    /// Any other disk error fails the job, and nothing more can be stored until a restart. Run only
    /// one store job at a time, and not concurrently with a [`finish_job`](Self::finish_job).
    ///
    /// # Panics
    /// The job panics if a chunk neither starts at offset 0 nor follows the stored data.
    #[must_use = "nothing is stored until the job has run"]
    pub fn store_job(&self, chunks: Vec<Chunk>) -> Job {
        let disk = Arc::clone(&self.disk);
        let shared = Arc::clone(&self.shared);

        Box::new(move || {
            let transfer = lock(&shared).check_out_transfer()?;
            let cleanup = Arc::clone(&lock(&shared).cleanup);
            // Wait until any concurrent save has finished removing an outdated transfer's files.
            drop(lock(&cleanup));
            let mut transfer = transfer.store(&*disk, &chunks)?;

            // A newer snapshot may have been saved meanwhile.
            let mut catalog = lock(&shared);
            if let Some(outdated) = transfer.abort_if_outdated(catalog.newest) {
                drop(catalog);
                outdated.remove(&*disk)?;
                catalog = lock(&shared);
            }
            catalog.transfer = transfer;
            Ok(())
        })
    }

    /// Returns the incoming snapshot's ID and the number of stored bytes, to be reported to the
    /// Raft core after a successful store job. The byte count is `None` if the transfer was
    /// aborted. Returns `None` if there is no transfer, or while a job is running.
    #[must_use]
    pub fn transfer_progress(&self) -> Option<(SnapshotId, Option<u64>)> {
        lock(&self.shared).transfer.progress()
    }

    /// Returns whether the last transfer was aborted because its snapshot did not fit.
    #[must_use]
    pub fn transfer_lacks_space(&self) -> bool {
        matches!(lock(&self.shared).transfer, Transfer::Aborted { lacks_space: true, .. })
    }

    /// Takes the reason for which the last transfer was aborted.
    #[must_use]
    pub fn take_abort_reason(&self) -> Option<String> {
        match &mut lock(&self.shared).transfer {
            Transfer::Aborted { reason, .. } => reason.take(),
            Transfer::None | Transfer::InProgress(_) | Transfer::CheckedOut => None,
        }
    }

    /// Returns a job that turns the fully received snapshot ending at `last` into a regular
    /// snapshot file.
    ///
    /// On success the file is durable, older snapshots except its predecessor are removed, and
    /// [`take_received`](Self::take_received) returns the snapshot. If a save has aborted the
    /// transfer meanwhile, the job does nothing, and [`transfer_progress`](Self::transfer_progress)
    /// reports the abort. If the job is interrupted, a restart finds either the snapshot or all its
    /// chunks.
    ///
    /// # Panics
    /// The job panics if the snapshot is not completely stored.
    #[must_use = "nothing is finished until the job has run"]
    pub fn finish_job(&self, last: EntryId) -> Job {
        let disk = Arc::clone(&self.disk);
        let shared = Arc::clone(&self.shared);

        Box::new(move || {
            let transfer = lock(&shared).check_out_transfer()?;
            let receiving = match transfer {
                Transfer::InProgress(receiving) => receiving,
                // A newer snapshot was saved meanwhile.
                Transfer::Aborted { id, .. } if id.last == last => {
                    lock(&shared).transfer = transfer;
                    return Ok(());
                }
                _ => panic!("cannot finish snapshot {last}: no transfer is in progress"),
            };

            let snapshot = receiving.finish(&*disk, &last)?;
            register_snapshot(&*disk, &shared, &last)?;

            let mut catalog = lock(&shared);
            catalog.transfer = Transfer::None;
            catalog.received = Some(snapshot);
            Ok(())
        })
    }

    /// Takes the snapshot that the last finish job produced.
    #[must_use]
    pub fn take_received(&self) -> Option<Snapshot> {
        lock(&self.shared).received.take()
    }
}

impl Catalog {
    /// Takes the incoming snapshot transfer out of the shared state, for exclusive use by a job.
    /// The job puts the transfer back on success. Fails if another job has the transfer, or failed
    /// while holding it.
    fn check_out_transfer(&mut self) -> io::Result<Transfer> {
        match std::mem::replace(&mut self.transfer, Transfer::CheckedOut) {
            Transfer::CheckedOut => {
                let message = "another job is receiving a snapshot, or one has failed; check the \
                            disk, then restart";
                Err(io::Error::other(message))
            }
            transfer => Ok(transfer),
        }
    }
}

/// Registers the newly durable snapshot that ends at `last`. Removes the older snapshots, except an
/// intact one that is the fallback if the newest becomes corrupt.
fn register_snapshot(disk: &dyn Disk, shared: &Mutex<Catalog>, last: &EntryId) -> io::Result<()> {
    // A save and a transfer may end in either order. The later job must count both files.
    let name = snapshot_name(last);
    let (newest, corrupt_names) = {
        let mut catalog = lock(shared);
        catalog.newest = catalog.newest.max(last.index);
        // The new file has replaced any corrupt file of the same name.
        catalog.corrupt_files.retain(|corrupt_name| *corrupt_name != name);
        (catalog.newest, catalog.corrupt_files.clone())
    };

    // Snapshot file names sort by index, so comparing names compares ages.
    let mut names = disk.list()?;
    names.retain(|other| snapshot_index(other).is_some_and(|index| index <= newest));
    let (mut surplus, mut intact): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|other| corrupt_names.contains(other));
    let kept = intact.split_off(intact.len().saturating_sub(Snapshots::KEPT));
    lock(shared).kept = kept.iter().filter_map(|name| snapshot_index(name)).collect();
    surplus.extend(intact);

    // A concurrent job may be removing the same files.
    for obsolete in surplus.iter().filter(|other| **other < name) {
        remove_if_exists(disk, obsolete)?;
    }
    lock(shared).corrupt_files.retain(|other| *other > name);
    Ok(())
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    // If a job panics, the transfer stays `CheckedOut`, and the other state is consistent.
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads the newest intact snapshot among the files `names`. Adds the names of newer, corrupt
/// snapshots to `corrupt_files`.
fn read_newest_intact(
    disk: &dyn Disk,
    names: &[String],
    corrupt_files: &mut Vec<String>,
) -> Result<Option<Snapshot>, Error> {
    for name in names.iter().rev().filter(|name| is_snapshot(name)) {
        let file = disk.open(name).map_err(Error::io("opening", name))?;
        match file::read(&*file) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            Err(ReadError::Io(error)) => return Err(Error::io("reading", name)(error)),
            Err(ReadError::Version(found)) => {
                return Err(Error::Version { name: name.clone(), found });
            }
            Err(ReadError::Corrupt) => corrupt_files.push(name.clone()),
        }
    }
    Ok(None)
}

/// Returns the names of the corrupt or unreadable snapshots that are older than `newest`, newest
/// first.
fn corrupt_before(disk: &dyn Disk, names: &[String], newest: &Snapshot) -> Vec<String> {
    let newest = snapshot_name(&newest.meta.last);
    let is_corrupt = |name: &&String| match disk.open(name) {
        Ok(file) => matches!(file::read(&*file), Err(ReadError::Corrupt | ReadError::Io(_))),
        Err(_) => false,
    };
    let older = names.iter().rev().filter(|name| is_snapshot(name) && **name < newest);
    older.filter(is_corrupt).cloned().collect()
}

/// Saves the snapshot atomically, and returns a copy whose data is a slice of the mapped file.
fn save(disk: &dyn Disk, shared: &Mutex<Catalog>, snapshot: &Snapshot) -> io::Result<Snapshot> {
    save_atomically(disk, shared, &snapshot.meta.last, |name| {
        write_snapshot_file(disk, name, snapshot)
    })
}

/// Saves a snapshot atomically: `write` creates and syncs a temporary file with the given name,
/// which is then renamed. Afterwards removes obsolete snapshots and any outdated transfer.
fn save_atomically(
    disk: &dyn Disk,
    shared: &Mutex<Catalog>,
    last: &EntryId,
    write: impl FnOnce(&str) -> io::Result<Snapshot>,
) -> io::Result<Snapshot> {
    // An earlier save may have been unable to remove its file. Copies must not pile up.
    for name in disk.list()?.iter().filter(|name| is_unfinished(name)) {
        remove_if_exists(disk, name)?;
    }

    // On a full disk, the rename can fail too.
    let name = snapshot_name(last);
    let unfinished = format!("{name}.new");
    let result =
        write(&unfinished).and_then(|saved| disk.rename(&unfinished, &name).map(|()| saved));
    if result
        .as_ref()
        .is_err_and(|error| is_disk_full(error) || error.kind() == io::ErrorKind::InvalidData)
    {
        // Free the space until the next attempt.
        remove_if_exists(disk, &unfinished)?;
    }

    let saved = result?;
    disk.sync_directory()?;

    register_snapshot(disk, shared, last)?;
    remove_outdated_transfer(disk, shared)?;
    Ok(saved)
}

/// Aborts the incoming transfer and removes its files, if the newest snapshot supersedes the
/// transfer.
fn remove_outdated_transfer(disk: &dyn Disk, shared: &Mutex<Catalog>) -> io::Result<()> {
    // All transfers use the same progress file name, so the next one must wait for the removal.
    let cleanup = Arc::clone(&lock(shared).cleanup);
    let _cleanup = lock(&cleanup);

    let mut catalog = lock(shared);
    let newest = catalog.newest;
    let outdated = catalog.transfer.abort_if_outdated(newest);
    drop(catalog);

    outdated.map_or(Ok(()), |outdated| outdated.remove(disk))
}

/// Writes and syncs a snapshot file. Returns a copy of the snapshot whose data is a slice of that
/// file.
fn write_snapshot_file(disk: &dyn Disk, name: &str, snapshot: &Snapshot) -> io::Result<Snapshot> {
    let meta = snapshot.meta.clone();
    let id = snapshot.id();
    let header = file::encode_header(&meta, id.length, id.checksum)?;

    let file = disk.create_to_fill(name, header.len() as u64 + id.length)?;
    file.write(0, &[&header, &snapshot.data])?;
    file.sync()?;

    let data = file.read(header.len() as u64, snapshot.data.len())?;
    Ok(Snapshot::with_checksum(meta, data, id.checksum))
}

fn remove_if_exists(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
