//! Snapshot files: `Snapshots` saves a snapshot atomically, receives one in chunks, keeps the last
//! two, and finds the newest intact one. `file` has the format; `receive` and `progress` have the
//! transfer in chunks. `docs/wal-format.md` has the diagrams and the crash cases.

mod file;
mod progress;
mod receive;
mod stream;

use crate::disk::{Disk, Job};
use crate::error::Error;
use crate::segment::is_full;
pub use file::Snapshot;
pub(crate) use file::snapshot_index;
use file::{Unreadable, is_snapshot, is_unfinished, name_of};
use holm_raft_core::{Chunk, EntryId, Index, Partial, SnapshotId, SnapshotMeta};
use receive::{Receiving, Transfer, is_of_a_transfer};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The snapshots on a disk, which may be the log's.
///
/// Two jobs may run at the same time: one that saves, and one that stores or finishes.
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    damaged: Vec<String>,
    shared: Arc<Mutex<Catalog>>,
}

/// What the jobs share. No job holds the lock during a disk operation, because the log's owner
/// needs the lock and must not wait for the disk.
struct Catalog {
    /// The last entry of the newest snapshot.
    newest: Index,
    /// The names of damaged snapshots.
    damaged: Vec<String>,
    transfer: Transfer,
    received: Option<Snapshot>,
    saved: Option<Snapshot>,
    /// Held while a save removes the files of an outdated transfer. The next transfer reuses a file
    /// name, and waits for this lock.
    cleanup: Arc<Mutex<()>>,
}

/// Which snapshots are read at opening.
#[derive(Clone, Copy)]
enum Check {
    /// From the newest to the first intact one, which must exist if there is any snapshot.
    Newest,
    All,
}

impl Snapshots {
    /// How many snapshots are kept: the newest, and the one before it in case the newest is
    /// damaged.
    pub const KEPT: usize = 2;

    /// Finds the newest intact snapshot, and the stored part of a newer one that was arriving. Both
    /// are durable. Removes the remains of interrupted saves. Check with
    /// [`Recovered::check_snapshot`](crate::Recovered::check_snapshot) that the log reaches back to
    /// the snapshot.
    ///
    /// # Errors
    /// [`Error::SnapshotDamaged`] if there are snapshots but none is intact; [`Error::Version`] for
    /// one of another version; whatever the disk reports.
    pub fn open(disk: Arc<dyn Disk>) -> Result<(Self, Option<Snapshot>, Option<Partial>), Error> {
        Self::open_by(disk, Check::Newest)
    }

    /// Like [`open`](Self::open), but checks the older snapshots too, and succeeds even if no
    /// snapshot is intact. [`damaged`](Self::damaged) then names every corrupt one.
    ///
    /// # Errors
    /// [`Error::Version`] for a snapshot of another version; whatever the disk reports.
    pub fn open_checked(
        disk: Arc<dyn Disk>,
    ) -> Result<(Self, Option<Snapshot>, Option<Partial>), Error> {
        Self::open_by(disk, Check::All)
    }

    fn open_by(
        disk: Arc<dyn Disk>,
        check: Check,
    ) -> Result<(Self, Option<Snapshot>, Option<Partial>), Error> {
        let names = disk.list().map_err(Error::io("listing", "the snapshots' directory"))?;
        let ours =
            |name: &String| is_snapshot(name) || is_unfinished(name) || is_of_a_transfer(name);
        if names.iter().any(ours) {
            // After a killed process the names may not be durable yet. They must be before the log
            // is compacted, or chunks are removed, because of these files.
            disk.sync_directory().map_err(Error::io("syncing", "the snapshots' directory"))?;
        }
        let mut damaged = Vec::new();
        let snapshot = newest_whole(&*disk, &names, &mut damaged)?;
        match (check, &snapshot, damaged.first()) {
            (Check::Newest, None, Some(name)) => {
                return Err(Error::SnapshotDamaged { name: name.clone() });
            }
            (Check::All, Some(newest), _) => damaged.extend(corrupt_before(&*disk, &names, newest)),
            _ => {}
        }
        for name in names.iter().filter(|name| is_unfinished(name)) {
            disk.remove(name).map_err(Error::io("removing", name))?;
        }
        let newest = snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.last.index);
        let receiving = Receiving::find(&*disk, &names, newest)?;
        let partial = receiving.as_ref().map(|receiving| receiving.partial().clone());
        let transfer = receiving.map_or(Transfer::None, Transfer::UnderWay);
        let (received, saved, cleanup) = (None, None, Arc::default());
        let shared =
            Catalog { newest, damaged: damaged.clone(), transfer, received, saved, cleanup };
        let shared = Arc::new(Mutex::new(shared));
        Ok((Self { disk, damaged, shared }, snapshot, partial))
    }

    /// The file names of the damaged snapshots that are newer than the one found by
    /// [`open`](Self::open), newest first.
    #[must_use]
    pub fn damaged(&self) -> &[String] {
        &self.damaged
    }

    /// The last index of the newest corrupt snapshot that is still on the disk. Saving a snapshot
    /// up to that index, or a later one, removes all corrupt ones.
    #[must_use]
    pub fn newest_corrupt(&self) -> Option<Index> {
        lock(&self.shared).damaged.iter().filter_map(|name| snapshot_index(name)).max()
    }

    /// Removes all snapshots but the newest, durably. For a program that has replaced the history,
    /// and must never fall back to the earlier one.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn remove_older(&self) -> Result<(), Error> {
        let newest = lock(&self.shared).newest;
        let names = self.disk.list().map_err(Error::io("listing", "the snapshots' directory"))?;
        for name in names.iter().filter(|name| snapshot_index(name).is_some_and(|it| it < newest)) {
            self.disk.remove(name).map_err(Error::io("removing", name))?;
        }
        self.disk.sync_directory().map_err(Error::io("syncing", "the snapshots' directory"))
    }

    /// A job for [`Disk::run`] that checks the data of an open snapshot again. It fails with
    /// `InvalidData` if they are newly found corrupt: see [`newest_corrupt`](Self::newest_corrupt).
    #[must_use = "nothing is checked until the job has run"]
    pub fn verify_job(&self, snapshot: &Snapshot) -> Job {
        let (shared, snapshot) = (Arc::clone(&self.shared), snapshot.clone());
        Box::new(move || {
            let is_intact = crc32fast::hash(&snapshot.data) == snapshot.id().checksum;
            let (name, mut catalog) = (name_of(&snapshot.meta.last), lock(&shared));
            if is_intact || catalog.damaged.contains(&name) {
                return Ok(());
            }
            let error = io::Error::new(io::ErrorKind::InvalidData, format!("{name} is corrupt"));
            catalog.damaged.push(name);
            Err(error)
        })
    }

    /// A job for [`Disk::run`] that saves the snapshot. When it has succeeded, the snapshot is
    /// durable, and all but the one before it are removed. If it fails or is interrupted, the
    /// others stay as they were. Ends the transfer of a snapshot that is not newer. One at a time.
    #[must_use = "nothing is saved until the job has run"]
    pub fn save_job(&self, snapshot: &Snapshot) -> Job {
        let (disk, shared) = (Arc::clone(&self.disk), Arc::clone(&self.shared));
        let snapshot = snapshot.clone();
        Box::new(move || save(&*disk, &shared, &snapshot).map(drop))
    }

    /// The same for a snapshot that the job itself makes, by `make`, which may take long.
    /// Afterwards [`saved`](Self::saved) returns the snapshot. If `make` fails, so does the job.
    #[must_use = "nothing is saved until the job has run"]
    pub fn save_job_of(&self, make: impl FnOnce() -> io::Result<Snapshot> + Send + 'static) -> Job {
        let (disk, shared) = (Arc::clone(&self.disk), Arc::clone(&self.shared));
        Box::new(move || {
            let saved = save(&*disk, &shared, &make()?)?;
            lock(&shared).saved = Some(saved);
            Ok(())
        })
    }

    /// The same without the data in memory. `make` returns their length, and a function that writes
    /// them. If that writes more or less, the job fails with `InvalidData`.
    #[must_use = "nothing is saved until the job has run"]
    pub fn stream_job<W: FnOnce(&mut dyn io::Write) -> io::Result<()>>(
        &self,
        meta: SnapshotMeta,
        make: impl FnOnce() -> io::Result<(u64, W)> + Send + 'static,
    ) -> Job {
        let (disk, shared) = (Arc::clone(&self.disk), Arc::clone(&self.shared));
        Box::new(move || {
            let ((length, data), last) = (make()?, meta.last);
            let write = |name: &str| stream::write(&*disk, name, meta, length, data);
            let saved = save_by(&*disk, &shared, &last, write)?;
            lock(&shared).saved = Some(saved);
            Ok(())
        })
    }

    /// The snapshot saved by the last [`save_job_of`](Self::save_job_of) or
    /// [`stream_job`](Self::stream_job), once. Its data are a part of the mapped file.
    #[must_use]
    pub fn saved(&self) -> Option<Snapshot> {
        lock(&self.shared).saved.take()
    }

    /// A job that stores chunks of a snapshot. Each must follow the one before it; one that begins
    /// at 0 starts a new transfer in place of the old one. When the job has succeeded, as much is
    /// durable as [`stored`](Self::stored) returns.
    ///
    /// That is nothing if the transfer was given up, because the snapshot does not fit on the disk,
    /// does not match its checksum, or is older than one that was saved meanwhile.
    /// [`refused`](Self::refused) has the reason. Later chunks are then ignored until the transfer
    /// starts again.
    ///
    /// After any other disk error the job fails, and nothing can be stored until a restart. One at
    /// a time, and not while a [`finish_job`](Self::finish_job) runs.
    ///
    /// # Panics
    /// The job panics if a chunk neither begins at 0 nor follows what is stored.
    #[must_use = "nothing is stored until the job has run"]
    pub fn store_job(&self, chunks: Vec<Chunk>) -> Job {
        let (disk, shared) = (Arc::clone(&self.disk), Arc::clone(&self.shared));
        Box::new(move || {
            let transfer = lock(&shared).take()?;
            let cleanup = Arc::clone(&lock(&shared).cleanup);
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

    /// How many bytes of which snapshot are stored, for the core after a successful store job. The
    /// inner `None` means that the transfer was given up. The outer one means that there is no
    /// transfer, or that a job is running.
    #[must_use]
    pub fn stored(&self) -> Option<(SnapshotId, Option<u64>)> {
        lock(&self.shared).transfer.stored()
    }

    /// Why the last transfer was given up, once.
    #[must_use]
    pub fn refused(&self) -> Option<String> {
        match &mut lock(&self.shared).transfer {
            Transfer::GivenUp { why, .. } => why.take(),
            Transfer::None | Transfer::UnderWay(_) | Transfer::Away => None,
        }
    }

    /// A job that turns the completely stored snapshot up to `last` into a normal snapshot file.
    /// When it has succeeded, that is durable, all but the snapshot before it are removed, and
    /// [`received`](Self::received) returns it. If a save has ended the transfer meanwhile, the job
    /// does nothing, and [`stored`](Self::stored) says so. If it is interrupted, a restart finds
    /// the snapshot or all its chunks.
    ///
    /// # Panics
    /// The job panics if not all of the snapshot is stored.
    #[must_use = "nothing is finished until the job has run"]
    pub fn finish_job(&self, last: EntryId) -> Job {
        let (disk, shared) = (Arc::clone(&self.disk), Arc::clone(&self.shared));
        Box::new(move || {
            let transfer = lock(&shared).take()?;
            let receiving = match transfer {
                Transfer::UnderWay(receiving) => receiving,
                // A newer snapshot was saved meanwhile.
                Transfer::GivenUp { id, .. } if id.last == last => {
                    lock(&shared).transfer = transfer;
                    return Ok(());
                }
                _ => panic!("snapshot {last} is to be finished, but none is under way"),
            };
            let snapshot = receiving.finish(&*disk, &last)?;
            add(&*disk, &shared, &last)?;
            let mut shared = lock(&shared);
            shared.transfer = Transfer::None;
            shared.received = Some(snapshot);
            Ok(())
        })
    }

    /// The snapshot of the last finish job, once.
    #[must_use]
    pub fn received(&self) -> Option<Snapshot> {
        lock(&self.shared).received.take()
    }
}

impl Catalog {
    /// Takes the transfer for a job, which puts it back if it succeeds.
    fn take(&mut self) -> io::Result<Transfer> {
        match std::mem::replace(&mut self.transfer, Transfer::Away) {
            Transfer::Away => {
                let what = "another job is receiving a snapshot, or one has failed; check the \
                            disk, then restart";
                Err(io::Error::other(what))
            }
            transfer => Ok(transfer),
        }
    }
}

/// Notes a new durable snapshot. Of the older ones, removes all but the newest intact one.
fn add(disk: &dyn Disk, shared: &Mutex<Catalog>, last: &EntryId) -> io::Result<()> {
    let name = name_of(last);
    let mut names = disk.list()?;
    names.retain(|other| is_snapshot(other) && *other <= name);
    let (damaged, whole): (Vec<_>, Vec<_>) = {
        let mut catalog = lock(shared);
        catalog.newest = catalog.newest.max(last.index);
        catalog.damaged.retain(|damaged| *damaged != name);
        names.into_iter().partition(|name| catalog.damaged.contains(name))
    };
    let old = whole.len().saturating_sub(Snapshots::KEPT);
    // The other job may be removing the same files.
    damaged.iter().chain(&whole[..old]).try_for_each(|name| remove_if_there(disk, name))?;
    lock(shared).damaged.retain(|other| *other > name);
    Ok(())
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    // After a panic of a job the transfer is `Away`, and the rest is consistent.
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn newest_whole(
    disk: &dyn Disk,
    names: &[String],
    damaged: &mut Vec<String>,
) -> Result<Option<Snapshot>, Error> {
    for name in names.iter().rev().filter(|name| is_snapshot(name)) {
        let file = disk.open(name).map_err(Error::io("opening", name))?;
        match file::read(&*file) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            Err(Unreadable::Io(error)) => return Err(Error::io("reading", name)(error)),
            Err(Unreadable::Version(found)) => {
                return Err(Error::Version { name: name.clone(), found });
            }
            Err(Unreadable::Damaged) => damaged.push(name.clone()),
        }
    }
    Ok(None)
}

/// The names of the snapshots before this one that are corrupt or unreadable, newest first.
fn corrupt_before(disk: &dyn Disk, names: &[String], newest: &Snapshot) -> Vec<String> {
    let newest = name_of(&newest.meta.last);
    let is_corrupt = |name: &&String| match disk.open(name) {
        Ok(file) => matches!(file::read(&*file), Err(Unreadable::Damaged | Unreadable::Io(_))),
        Err(_) => false,
    };
    let older = names.iter().rev().filter(|name| is_snapshot(name) && **name < newest);
    older.filter(is_corrupt).cloned().collect()
}

/// Returns the snapshot with its data in the mapped file.
fn save(disk: &dyn Disk, shared: &Mutex<Catalog>, snapshot: &Snapshot) -> io::Result<Snapshot> {
    save_by(disk, shared, &snapshot.meta.last, |name| write(disk, name, snapshot))
}

/// `write` creates and syncs the file with the name that it is given.
fn save_by(
    disk: &dyn Disk,
    shared: &Mutex<Catalog>,
    last: &EntryId,
    write: impl FnOnce(&str) -> io::Result<Snapshot>,
) -> io::Result<Snapshot> {
    let name = name_of(last);
    let unfinished = format!("{name}.new");
    remove_if_there(disk, &unfinished)?;
    let written = write(&unfinished);
    if written
        .as_ref()
        .is_err_and(|error| is_full(error) || error.kind() == io::ErrorKind::InvalidData)
    {
        // Frees the space until the next attempt.
        remove_if_there(disk, &unfinished)?;
    }
    let saved = written?;
    disk.rename(&unfinished, &name)?;
    disk.sync_directory()?;
    add(disk, shared, last)?;
    remove_outdated_transfer(disk, shared)?;
    Ok(saved)
}

/// Aborts the transfer, and removes its files, if the newest snapshot covers it.
fn remove_outdated_transfer(disk: &dyn Disk, shared: &Mutex<Catalog>) -> io::Result<()> {
    let cleanup = Arc::clone(&lock(shared).cleanup);
    let _cleanup = lock(&cleanup);
    let mut catalog = lock(shared);
    let newest = catalog.newest;
    let outdated = catalog.transfer.abort_if_outdated(newest);
    drop(catalog);
    outdated.map_or(Ok(()), |outdated| outdated.remove(disk))
}

fn write(disk: &dyn Disk, name: &str, snapshot: &Snapshot) -> io::Result<Snapshot> {
    let (meta, id) = (snapshot.meta.clone(), snapshot.id());
    let header = file::encode_header(&meta, id.length, id.checksum)?;
    let file = disk.create_to_fill(name, header.len() as u64 + id.length)?;
    file.write(0, &[&header, &snapshot.data])?;
    file.sync()?;
    let data = file.read(header.len() as u64, snapshot.data.len())?;
    Ok(Snapshot::checked(meta, data, id.checksum))
}

fn remove_if_there(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
