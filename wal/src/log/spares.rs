//! `Spares`: preallocated files for future segments, and the background job that creates these
//! files and recycles obsolete segments.
//!
//! The first bytes of a spare file are durably zero. The rest may hold records of older segments,
//! whose checksums are invalid in any later segment.

use crate::disk::{Disk, File, Job, JobCallback, SECTOR_BYTES};
use crate::log::footer;
use crate::log::format::{PREAMBLE_BYTES, RECORD_HEADER_BYTES, Trailer};
use crate::log::segment::{is_disk_full, segment_sequence};
use holm_raft_core::bug;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The number of spare files that are created in advance. One file is enough for the next segment
/// rollover. If the disk is then too full for another spare file, part of that segment is reserved
/// for hard states and truncations.
pub(super) const PREALLOCATED_MAX: usize = 1;
/// The number of bytes that are zeroed at the start of a recycled file: the segment header, the
/// state record and the next record header, rounded up to whole sectors.
const ZEROED_PREFIX_BYTES: usize =
    (PREAMBLE_BYTES + RECORD_HEADER_BYTES).next_multiple_of(SECTOR_BYTES);

/// A preallocated file that will become a segment.
pub(crate) struct Spare {
    pub(crate) name: String,
    pub(crate) file: Arc<dyn File>,
    pub(crate) trailer: Trailer,
}

/// The spare files of a log. Dropping this value waits for the current step of a running
/// maintenance job; after that, the job no longer touches the disk.
pub(crate) struct Spares {
    shared: Arc<SparesInner>,
}

struct SparesInner {
    pool: Mutex<Pool>,
    /// Held by the maintenance job during each of its steps.
    step_lock: Mutex<LogState>,
    /// Held while spare files are renamed to segments. This lock is separate from `step_lock`,
    /// because a sync must not wait for a file to be created.
    rename_lock: Mutex<LogState>,
}

/// Whether the log is still open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogState {
    Open,
    Closed,
}

/// Whether a maintenance job has failed. Segments must be removed oldest first, and a failed job
/// may have left an old segment behind, so no later job may remove segments.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum JobHealth {
    #[default]
    Healthy,
    Failed,
}

#[derive(Default)]
struct Pool {
    files: VecDeque<Spare>,
    /// The size of each of `files`, in bytes. It grows until it reaches the full segment size.
    file_bytes: u64,
    /// Files that have become segments but still have their spare names, oldest first, as pairs of
    /// old and new name.
    pending_renames: VecDeque<[String; 2]>,
    /// The number in the name of the most recent spare file.
    last_number: u32,
    jobs_in_flight: usize,
    health: JobHealth,
    error: Option<io::Error>,
}

/// The work of a maintenance job, in addition to creating spare files.
#[derive(Default)]
pub(crate) struct MaintenanceTasks {
    /// Obsolete segments, oldest first, followed by any surplus spare files.
    pub(crate) obsolete_segments: Vec<Spare>,
    /// Obsolete segments are recycled until this many spare files exist; the rest are removed.
    pub(crate) spares_max: usize,
    /// Spare files left over from an earlier run, which are removed.
    pub(crate) leftover_names: Vec<String>,
    /// The footers to write, as pairs of segment number and encoded footer.
    pub(crate) footers: Vec<(u32, Vec<u8>)>,
}

impl Spares {
    /// Creates an empty pool of spare files. `leftover_names` are the spare files of an earlier
    /// run; new files get higher numbers, so that no name is reused.
    pub(crate) fn new(file_bytes: u64, leftover_names: &[String]) -> Self {
        let last_number =
            leftover_names.iter().filter_map(|name| spare_number(name)).max().unwrap_or(0);
        let pool = Mutex::new(Pool { file_bytes, last_number, ..Pool::default() });

        let step_lock = Mutex::new(LogState::Open);
        let rename_lock = Mutex::new(LogState::Open);
        Self { shared: Arc::new(SparesInner { pool, step_lock, rename_lock }) }
    }

    pub(crate) fn count(&self) -> usize {
        self.shared.pool().files.len()
    }

    /// The size of each spare file, in bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.shared.pool().file_bytes
    }

    /// Raises the size of future spare files to `bytes`, unless a spare file exists.
    pub(crate) fn grow_if_empty(&self, bytes: u64) {
        let mut pool = self.shared.pool();
        if pool.files.is_empty() {
            pool.file_bytes = pool.file_bytes.max(bytes);
        }
    }

    /// Replaces all spare files with one file of `bytes`, on the caller's thread. On a full disk,
    /// the old files remain.
    pub(crate) fn replace_with_larger(&self, disk: &dyn Disk, bytes: u64) -> io::Result<()> {
        let spare = self.shared.create_file(disk, bytes)?;

        let mut pool = self.shared.pool();
        pool.file_bytes = bytes;
        let smaller = std::mem::replace(&mut pool.files, [spare].into());
        drop(pool);

        // A file that remains is removed when the log is next opened.
        for spare in smaller {
            let _ = disk.remove(&spare.name);
        }
        Ok(())
    }

    pub(crate) fn take(&self) -> Option<Spare> {
        self.shared.pool().files.pop_front()
    }

    /// Takes all spare files beyond the first `count`.
    pub(crate) fn take_beyond(&self, count: usize) -> VecDeque<Spare> {
        let files = &mut self.shared.pool().files;
        files.split_off(count.min(files.len()))
    }

    /// Queues the rename of a spare file that has become a segment. The next sync performs the
    /// rename, so the caller does not block.
    pub(crate) fn queue_rename(&self, spare: String, segment: String) {
        self.shared.pool().pending_renames.push_back([spare, segment]);
    }

    /// Returns a handle through which a sync job performs the queued renames.
    pub(crate) fn pending_renames(&self) -> PendingRenames {
        PendingRenames { spares: Arc::clone(&self.shared) }
    }

    /// Takes the error of a failed maintenance job. After such an error, it is unknown which file
    /// names are durable.
    pub(crate) fn take_error(&self) -> Option<io::Error> {
        self.shared.pool().error.take()
    }

    /// Creates one spare file synchronously, on the caller's thread.
    pub(crate) fn create_spare(&self, disk: &dyn Disk) -> io::Result<()> {
        self.shared.create_spare(disk)
    }

    /// Returns whether a maintenance job is in flight.
    pub(crate) fn is_job_in_flight(&self) -> bool {
        self.shared.pool().jobs_in_flight > 0
    }

    /// Starts a background job that performs `tasks` and replenishes the spare files, unless there
    /// is nothing to do.
    pub(crate) fn start_maintenance(&self, disk: &Arc<dyn Disk>, tasks: MaintenanceTasks) {
        {
            let mut pool = self.shared.pool();
            let has_no_tasks = tasks.obsolete_segments.is_empty()
                && tasks.leftover_names.is_empty()
                && tasks.footers.is_empty();
            if has_no_tasks && (pool.files.len() >= PREALLOCATED_MAX || pool.jobs_in_flight > 0) {
                return;
            }
            pool.jobs_in_flight += 1;
        }

        // The job holds only a weak reference. The disk must be dropped by its owner rather than by
        // one of its own threads, so that the owner knows when the threads have exited and the lock
        // is released.
        let weak_disk = Arc::downgrade(disk);
        let shared = Arc::clone(&self.shared);
        let job: Job = Box::new(move || shared.run_maintenance(&weak_disk, tasks));

        let shared = Arc::clone(&self.shared);
        let done: JobCallback = Box::new(move |result| {
            let mut pool = shared.pool();
            pool.jobs_in_flight -= 1;
            if let Err(error) = result {
                pool.health = JobHealth::Failed;
                pool.error.get_or_insert(error);
            }
        });
        disk.run(job, done);
    }
}

impl Drop for Spares {
    /// Waits for any file operation that a background job is performing, and prevents further
    /// ones, because another log may be opened in the same directory next.
    fn drop(&mut self) {
        *lock(&self.shared.step_lock) = LogState::Closed;
        *lock(&self.shared.rename_lock) = LogState::Closed;
    }
}

/// A handle to the renames that wait for the next sync.
pub(crate) struct PendingRenames {
    spares: Arc<SparesInner>,
}

impl PendingRenames {
    /// Performs the queued renames, oldest first. After an error, the next sync performs the
    /// remaining renames.
    pub(crate) fn run(&self, disk: &dyn Disk) -> io::Result<()> {
        let log_state = lock(&self.spares.rename_lock);
        loop {
            let next = self.spares.pool().pending_renames.front().cloned();
            let Some([spare, segment]) = next else { return Ok(()) };
            if *log_state == LogState::Closed {
                // Another log may have been opened in the same directory, and may be using the
                // file.
                return Err(io::Error::other(
                    "the log was closed before its segments were renamed",
                ));
            }

            disk.rename(&spare, &segment)?;
            self.spares.pool().pending_renames.pop_front();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SparesInner {
    fn pool(&self) -> MutexGuard<'_, Pool> {
        lock(&self.pool)
    }

    /// The body of the maintenance job: recycles or removes obsolete segments, removes leftover
    /// spare files, writes footers, and replenishes the spare files.
    fn run_maintenance(&self, disk: &Weak<dyn Disk>, tasks: MaintenanceTasks) -> io::Result<()> {
        for Spare { name, file, .. } in tasks.obsolete_segments {
            self.run_step(disk, |disk| {
                self.recycle_or_remove(disk, &name, file, tasks.spares_max)
            })?;
        }

        for name in tasks.leftover_names {
            self.run_step(disk, |disk| self.remove_leftover(disk, name))?;
        }

        for (sequence, bytes) in tasks.footers {
            self.run_step(disk, |disk| {
                // A missing footer only makes opening the log slower.
                let _ = footer::write(disk, sequence, &bytes);
                Ok(())
            })?;
        }

        while self.pool().files.len() < PREALLOCATED_MAX {
            let mut was_created = false;
            self.run_step(disk, |disk| {
                // If the creation fails, `append` retries when it needs the file, and reports the
                // error.
                was_created = self.create_spare(disk).is_ok();
                Ok(())
            })?;
            if !was_created {
                break;
            }
        }
        Ok(())
    }

    /// Runs one step of a maintenance job, unless the log has been dropped or an earlier job has
    /// failed.
    fn run_step(
        &self,
        disk: &Weak<dyn Disk>,
        work: impl FnOnce(&dyn Disk) -> io::Result<()>,
    ) -> io::Result<()> {
        let log_state = lock(&self.step_lock);
        let Some(disk) = disk.upgrade() else { return Ok(()) };
        if *log_state == LogState::Closed || self.pool().health == JobHealth::Failed {
            return Ok(());
        }

        let result = work(&*disk);

        // Release the disk before the lock, so that this thread never holds the last reference to
        // the disk.
        drop(disk);
        drop(log_state);
        result
    }

    /// Creates a spare file and adds the file to the pool.
    fn create_spare(&self, disk: &dyn Disk) -> io::Result<()> {
        let bytes = self.pool().file_bytes;
        self.add(disk, self.create_file(disk, bytes)?)
    }

    /// Creates a file of `bytes` under an unused name.
    fn create_file(&self, disk: &dyn Disk, bytes: u64) -> io::Result<Spare> {
        loop {
            let name = self.next_name();
            match disk.create(&name, bytes) {
                Ok(file) => return Ok(Spare { name, file, trailer: Trailer::Zeroes }),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Adds a file to the pool, or removes the file if the size of spare files has grown meanwhile.
    fn add(&self, disk: &dyn Disk, spare: Spare) -> io::Result<()> {
        let mut pool = self.pool();
        if spare.file.len() == pool.file_bytes {
            pool.files.push_back(spare);
            return Ok(());
        }

        drop(pool);
        disk.remove(&spare.name)
    }

    fn next_name(&self) -> String {
        let mut pool = self.pool();
        pool.last_number = pool.last_number.wrapping_add(1);
        spare_name(pool.last_number)
    }

    /// Recycles an obsolete segment as a spare file if fewer than `spares_max` exist, the file has
    /// the current segment size, and no reader references its mapped data; otherwise removes the
    /// segment. The directory is synced before the next segment is processed, so that a crash
    /// cannot leave a gap in the segment numbers.
    fn recycle_or_remove(
        &self,
        disk: &dyn Disk,
        name: &str,
        file: Arc<dyn File>,
        spares_max: usize,
    ) -> io::Result<()> {
        if let Some(sequence) = segment_sequence(name) {
            footer::remove(disk, sequence)?;
        }

        let is_needed = {
            let pool = self.pool();
            pool.files.len() < spares_max && file.len() == pool.file_bytes
        };
        if !reclaim(&*file) || !is_needed {
            // Close the file first, so that `remove` can free a large file gradually.
            drop(file);
            disk.remove(name)?;
            return disk.sync_directory();
        }

        let spare_file_name = self.next_name();
        disk.rename(name, &spare_file_name)?;
        disk.sync_directory()?;

        // Only the old segment header is zeroed. The old records remain as stale bytes.
        file.will_overwrite();
        let zero_result = zero_prefix(&*file);
        self.add_recycled(
            disk,
            Spare { name: spare_file_name, file, trailer: Trailer::Stale },
            zero_result,
        )
    }

    /// Removes a spare file of an earlier run instead of reusing it.
    ///
    /// The file may already have been used as a segment, if a crash undid its rename. The next
    /// segment may get the same number, and the old records would then pass its checksums. Zeroing
    /// the file is not enough: after a failed sync, the page cache may already hold zeroes that the
    /// disk does not.
    fn remove_leftover(&self, disk: &dyn Disk, name: String) -> io::Result<()> {
        bug!(LeftoverSpareReused => {
            let file = disk.open(&name)?;
            let result = zero_prefix(&*file);
            return self.add_recycled(disk, Spare { name, file, trailer: Trailer::Zeroes }, result);
        });
        disk.remove(&name)
    }

    /// Adds a recycled file to the pool if zeroing its header succeeded. If zeroing failed for lack
    /// of space, which can happen on a copy-on-write file system, removes the file instead.
    fn add_recycled(
        &self,
        disk: &dyn Disk,
        spare: Spare,
        zero_result: io::Result<()>,
    ) -> io::Result<()> {
        match zero_result {
            Err(error) if is_disk_full(&error) => disk.remove(&spare.name),
            zero_result => {
                zero_result?;
                self.add(disk, spare)
            }
        }
    }
}

/// Durably zeroes the start of a recycled file, so that a crash right after the file becomes a
/// segment cannot expose the old header.
fn zero_prefix(file: &dyn File) -> io::Result<()> {
    bug!(RecycledWithItsHeader => return file.sync());
    let len = usize::try_from(file.len()).unwrap_or(usize::MAX).min(ZEROED_PREFIX_BYTES);
    file.write(0, &[&[0; ZEROED_PREFIX_BYTES][..len]])?;
    file.sync()
}

/// Makes the file writable again. Returns `false` if a reader still holds some of its bytes.
fn reclaim(file: &dyn File) -> bool {
    bug!(RecycledUnderAReader => file.reclaim(); return true);
    file.reclaim()
}

fn spare_name(number: u32) -> String {
    format!("spare-{number:08x}.wal")
}

/// Parses the number from a spare file's name; `None` for other names.
pub(crate) fn spare_number(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("spare-")?.strip_suffix(".wal")?;
    let number = u32::from_str_radix(digits, 16).ok()?;
    (spare_name(number) == name).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn leftover_spare_is_never_reused() {
        let device = SimDisk::new(1, SimDisk::inline_runner());
        let leftover_names = "spare-00000001.wal".to_owned();
        let file = device.attach().create(&leftover_names, 1024).expect("made");
        file.write(0, &[&[7; 1024]]).expect("written");
        file.sync().expect("synced");
        device.attach().sync_directory().expect("synced");
        for failing_syncs in [1, 0] {
            device.fail_syncs(failing_syncs);
            let disk = device.attach();
            let spares = Spares::new(1024, std::slice::from_ref(&leftover_names));
            let exists = disk.open(&leftover_names).is_ok();
            let leftover_names = Vec::from_iter(exists.then(|| leftover_names.clone()));
            spares.start_maintenance(
                &disk,
                MaintenanceTasks { leftover_names, ..MaintenanceTasks::default() },
            );
            device.kill();
        }
        device.attach().sync_directory().expect("synced");
        device.power_cut();
        let disk = device.attach();
        for name in disk.list().expect("listed") {
            let bytes = disk.open(&name).and_then(|file| file.copy(0, 1024)).expect("read");
            assert!(bytes.iter().all(|byte| *byte == 0), "{name}");
        }
    }

    #[test]
    fn failed_rename_is_retried_by_next_sync() {
        let device = SimDisk::new(1, SimDisk::inline_runner());
        let disk = device.attach();
        let spares = Spares::new(1024, &[]);
        for segment in ["segment-00000002.wal", "segment-00000003.wal"] {
            spares.create_spare(&*disk).expect("made");
            let spare = spares.take().expect("just made");
            spares.queue_rename(spare.name, segment.to_owned());
        }
        device.stop_after(device.operations() + 1);
        spares.pending_renames().run(&*disk).expect_err("the second one fails");
        device.stop_after(u64::MAX);
        spares.pending_renames().run(&*disk).expect("only the second one is left");
        let names = disk.list().expect("listed");
        assert_eq!(names, ["segment-00000002.wal", "segment-00000003.wal"]);
    }
}
