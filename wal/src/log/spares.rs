//! `Spares`: preallocated files for future segments, and the background job that creates these
//! files and recycles obsolete segments.
//!
//! The first bytes of a spare file are durably zero. The rest may hold records of older segments,
//! whose checksums are invalid in any later segment.

use crate::disk::{Disk, File, Job, JobCallback, SECTOR_BYTES};
use crate::log::format::{PREAMBLE_BYTES, RECORD_HEADER_BYTES, Trailer};
use crate::log::segment::{is_disk_full, segment_sequence, write_zeroes};
use crate::log::{Options, footer};
use holm_raft_core::bug;
use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, Weak};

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

/// The spare files of a log. Dropping this value waits for the current step of each running job;
/// after that, no job touches the directory.
pub(crate) struct Spares {
    shared: Arc<SparesInner>,
}

#[derive(Default)]
struct SparesInner {
    pool: Mutex<Pool>,
    /// Set when the log is dropped, which also hurries the creation of a file.
    is_closed: AtomicBool,
    /// Shared by all jobs during each of their steps.
    step_lock: RwLock<()>,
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
    /// Jobs only add files, so a file that the log has seen stays until the log takes it.
    files: Vec<Spare>,
    /// Files that have become segments but still have their spare names, oldest first, as pairs of
    /// old and new name.
    pending_renames: VecDeque<[String; 2]>,
    /// The spare files of an earlier run that are still to be removed.
    leftover_names: Vec<String>,
    /// The number in the name of the most recent spare file.
    last_number: u32,
    jobs_in_flight: usize,
    health: JobHealth,
    error: Option<io::Error>,
}

/// The spare files that are worth keeping.
pub(super) struct Quota {
    pub(super) sizes: RangeInclusive<u64>,
    /// Files are kept until they total this many bytes.
    pub(super) total_bytes: u64,
}

/// The work of a maintenance job.
pub(super) struct MaintenanceTasks {
    /// Obsolete segments, oldest first, followed by any surplus spare files. They are recycled
    /// within the quota, and otherwise removed.
    pub(super) obsolete_files: Vec<Spare>,
    pub(super) quota: Quota,
    /// The footers to write, as pairs of segment number and encoded footer.
    pub(super) footers: Vec<(u32, Vec<u8>)>,
    /// The size of a file to create, unless the pool has one of a size that the quota allows.
    pub(super) spare_bytes: Option<u64>,
    /// Whether the log depends on a spare file for votes and compactions on a full disk.
    pub(super) lacks_reserve: bool,
}

impl Pool {
    fn accepts(&self, file: &dyn File, quota: &Quota) -> bool {
        let total_bytes: u64 = self.files.iter().map(|spare| spare.file.len()).sum();
        quota.sizes.contains(&file.len()) && total_bytes < quota.total_bytes
    }

    fn has_suitable_file(&self, quota: &Quota) -> bool {
        self.files.iter().any(|spare| quota.sizes.contains(&spare.file.len()))
    }

    fn has_work_for(&self, tasks: &MaintenanceTasks) -> bool {
        !tasks.obsolete_files.is_empty()
            || !self.leftover_names.is_empty()
            || !tasks.footers.is_empty()
            || (tasks.spare_bytes.is_some() && !self.has_suitable_file(&tasks.quota))
    }
}

impl Spares {
    /// Creates an empty pool of spare files. `leftover_names` are the spare files of an earlier
    /// run; new files get higher numbers, so that no name is reused.
    pub(crate) fn new(leftover_names: &[String]) -> Self {
        let last_number =
            leftover_names.iter().filter_map(|name| spare_number(name)).max().unwrap_or(0);
        let pool = Pool { last_number, leftover_names: leftover_names.to_vec(), ..Pool::default() };

        Self { shared: Arc::new(SparesInner { pool: Mutex::new(pool), ..SparesInner::default() }) }
    }

    /// The size of each spare file, oldest first.
    pub(crate) fn sizes(&self) -> Vec<u64> {
        self.shared.pool().files.iter().map(|spare| spare.file.len()).collect()
    }

    /// Takes the oldest file of exactly this size.
    pub(crate) fn take(&self, bytes: u64) -> Option<Spare> {
        let files = &mut self.shared.pool().files;
        let position = files.iter().position(|spare| spare.file.len() == bytes)?;
        Some(files.remove(position))
    }

    /// Takes the files beyond the quota, but leaves at least `count_min`.
    pub(super) fn take_surplus(&self, quota: &Quota, count_min: usize) -> Vec<Spare> {
        let mut pool = self.shared.pool();
        let mut surplus = Vec::new();

        // If another file displaced the only one of a suitable size, each release would remove that
        // one and create it again.
        pool.files.sort_by_key(|spare| !quota.sizes.contains(&spare.file.len()));
        for spare in std::mem::take(&mut pool.files) {
            if pool.files.len() < count_min || pool.accepts(&*spare.file, quota) {
                pool.files.push(spare);
            } else {
                surplus.push(spare);
            }
        }
        surplus
    }

    /// Queues the rename of a spare file that has become a segment. The next sync performs the
    /// rename, so the caller does not block.
    pub(crate) fn queue_rename(&self, spare: String, segment: String) {
        self.shared.pool().pending_renames.push_back([spare, segment]);
    }

    pub(crate) fn sync_access(&self) -> SyncAccess {
        SyncAccess { spares: Arc::clone(&self.shared) }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.shared.pool().health == JobHealth::Failed
    }

    /// Takes the error of a failed maintenance job. After such an error, it is unknown which file
    /// names are durable.
    pub(crate) fn take_error(&self) -> Option<io::Error> {
        self.shared.pool().error.take()
    }

    /// Creates a spare file as fast as possible, on the caller's thread.
    pub(crate) fn create_now(&self, disk: &dyn Disk, sizes: RangeInclusive<u64>) -> io::Result<()> {
        self.shared.create_urgently(disk, sizes)
    }

    /// Returns a job that creates spare files of these sizes as fast as possible.
    pub(crate) fn creation_job(
        &self,
        disk: &Arc<dyn Disk>,
        files: Vec<RangeInclusive<u64>>,
    ) -> Job {
        let weak_disk = Arc::downgrade(disk);
        let shared = Arc::clone(&self.shared);

        Box::new(move || {
            for sizes in files {
                shared.run_step(&weak_disk, |disk| shared.create_urgently(disk, sizes))?;
            }
            Ok(())
        })
    }

    /// Returns whether a maintenance job is in flight.
    pub(crate) fn is_job_in_flight(&self) -> bool {
        self.shared.pool().jobs_in_flight > 0
    }

    /// Starts a background job that performs `tasks`, unless there is nothing to do.
    pub(super) fn start_maintenance(&self, disk: &Arc<dyn Disk>, tasks: MaintenanceTasks) {
        {
            let mut pool = self.shared.pool();
            if !pool.has_work_for(&tasks) {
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
        self.shared.is_closed.store(true, Ordering::Relaxed);
        drop(self.shared.step_lock.write());
    }
}

/// The handle through which a sync job changes the log's directory.
pub(crate) struct SyncAccess {
    spares: Arc<SparesInner>,
}

impl SyncAccess {
    /// Performs the queued renames, oldest first. After an error, the next sync performs the
    /// remaining renames.
    pub(crate) fn rename_segments(&self, disk: &dyn Disk) -> io::Result<()> {
        loop {
            let next = self.spares.pool().pending_renames.front().cloned();
            let Some([spare, segment]) = next else { return Ok(()) };

            self.while_open(|| disk.rename(&spare, &segment))?;
            self.spares.pool().pending_renames.pop_front();
        }
    }

    /// Runs `work`, or fails if the log is closed. Another log may then be using the files.
    pub(crate) fn while_open(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        match self.spares.begin_step() {
            Some(_step) => work(),
            None => Err(io::Error::other("the log was closed during its sync")),
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SparesInner {
    fn pool(&self) -> MutexGuard<'_, Pool> {
        lock(&self.pool)
    }

    /// Returns a guard that keeps the log from closing, or `None` if it is closed.
    fn begin_step(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let guard = self.step_lock.read().unwrap_or_else(PoisonError::into_inner);
        (!self.is_closed.load(Ordering::Relaxed)).then_some(guard)
    }

    /// The body of the maintenance job: recycles or removes obsolete files, removes leftover spare
    /// files, writes footers, and creates a spare file.
    fn run_maintenance(&self, disk: &Weak<dyn Disk>, tasks: MaintenanceTasks) -> io::Result<()> {
        for Spare { name, file, .. } in tasks.obsolete_files {
            self.run_step(disk, |disk| self.recycle_or_remove(disk, &name, file, &tasks.quota))?;
        }

        let leftover_names = std::mem::take(&mut self.pool().leftover_names);
        for name in leftover_names {
            if tasks.lacks_reserve && self.pool().files.is_empty() {
                self.run_step(disk, |disk| self.keep_leftover(disk, name))?;
            } else {
                self.run_step(disk, |disk| self.remove_leftover(disk, name))?;
            }
        }

        for (sequence, bytes) in tasks.footers {
            // A missing footer only makes opening the log slower.
            let _ = self.run_step(disk, |disk| footer::write(disk, sequence, &bytes));
        }

        let has_file = self.pool().has_suitable_file(&tasks.quota);
        if let Some(bytes) = tasks.spare_bytes.filter(|_| !has_file) {
            // The write that needs the file tries again, and reports the error.
            let _ = self.run_step(disk, |disk| self.create_spare(disk, bytes, &self.is_closed));
        }
        Ok(())
    }

    /// Runs one step of a job, unless the log has been dropped or a maintenance job has failed.
    fn run_step(
        &self,
        disk: &Weak<dyn Disk>,
        work: impl FnOnce(&dyn Disk) -> io::Result<()>,
    ) -> io::Result<()> {
        // The disk is released before the guard, so that this thread never holds its last
        // reference.
        let Some(_step) = self.begin_step() else { return Ok(()) };
        let Some(disk) = disk.upgrade() else { return Ok(()) };
        if self.pool().health == JobHealth::Failed {
            return Ok(());
        }

        work(&*disk)
    }

    /// Creates a file of the largest of `sizes`, or on a nearly full disk of the smallest.
    fn create_urgently(&self, disk: &dyn Disk, sizes: RangeInclusive<u64>) -> io::Result<()> {
        let is_urgent = AtomicBool::new(true);
        match self.create_spare(disk, *sizes.end(), &is_urgent) {
            Err(error) if is_disk_full(&error) && sizes.start() < sizes.end() => {
                self.create_spare(disk, *sizes.start(), &is_urgent)
            }
            result => result,
        }
    }

    /// Creates a file of `bytes` under an unused name, and adds it to the pool.
    fn create_spare(&self, disk: &dyn Disk, bytes: u64, is_urgent: &AtomicBool) -> io::Result<()> {
        loop {
            let name = self.next_name();
            let file = match disk.create_spare(&name, bytes, is_urgent) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                result => result?,
            };

            self.pool().files.push(Spare { name, file, trailer: Trailer::Zeroes });
            return Ok(());
        }
    }

    fn next_name(&self) -> String {
        let mut pool = self.pool();
        pool.last_number = pool.last_number.wrapping_add(1);
        spare_name(pool.last_number)
    }

    /// Recycles an obsolete segment as a spare file if the quota allows it, and no reader
    /// references its mapped data; otherwise removes the segment. The directory is synced before
    /// the next segment is processed, so that a crash cannot leave a gap in the segment numbers.
    fn recycle_or_remove(
        &self,
        disk: &dyn Disk,
        name: &str,
        file: Arc<dyn File>,
        quota: &Quota,
    ) -> io::Result<()> {
        if let Some(sequence) = segment_sequence(name) {
            footer::remove(disk, sequence)?;
        }

        let is_needed = self.pool().accepts(&*file, quota);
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
    /// segment may get the same number, and the old records would then pass its checksums.
    fn remove_leftover(&self, disk: &dyn Disk, name: String) -> io::Result<()> {
        bug!(LeftoverSpareReused => {
            let file = disk.open(&name)?;
            let result = zero_prefix(&*file);
            return self.add_recycled(disk, Spare { name, file, trailer: Trailer::Zeroes }, result);
        });
        disk.remove(&name)
    }

    /// Reuses a spare file of an earlier run, because a full disk may not give its space back.
    fn keep_leftover(&self, disk: &dyn Disk, name: String) -> io::Result<()> {
        // A crash may have interrupted the file's creation.
        let is_complete =
            |file: &Arc<dyn File>| Options { segment_bytes: file.len() }.check().is_ok();
        let Some(file) = disk.open(&name).ok().filter(is_complete) else {
            return disk.remove(&name);
        };

        // Every byte is written: after a failed sync, the page cache may hold zeroes where the disk
        // has old records.
        file.reclaim();
        let result = write_zeroes(&*file, 0).and_then(|()| file.sync());
        self.add_recycled(disk, Spare { name, file, trailer: Trailer::Zeroes }, result)
    }

    /// Adds a recycled file to the pool if zeroing it succeeded. If zeroing failed for lack of
    /// space, which can happen on a copy-on-write file system, removes the file instead.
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
                self.pool().files.push(spare);
                Ok(())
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
            let exists = disk.open(&leftover_names).is_ok();
            let leftover_names = Vec::from_iter(exists.then(|| leftover_names.clone()));
            let tasks = MaintenanceTasks {
                obsolete_files: Vec::new(),
                quota: Quota { sizes: 1024..=1024, total_bytes: 1024 },
                footers: Vec::new(),
                spare_bytes: Some(1024),
                lacks_reserve: false,
            };
            Spares::new(&leftover_names).start_maintenance(&disk, tasks);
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
    fn oversized_spare_does_not_displace_suitable_one() {
        let disk = SimDisk::new(1, SimDisk::inline_runner()).attach();
        let spares = Spares::new(&[]);
        for bytes in [8192, 1024] {
            spares.shared.create_urgently(&*disk, bytes..=bytes).expect("made");
        }

        spares.take_surplus(&Quota { sizes: 512..=2048, total_bytes: 1024 }, 1);
        assert_eq!(spares.sizes(), [1024]);
    }

    #[test]
    fn failed_rename_is_retried_by_next_sync() {
        let device = SimDisk::new(1, SimDisk::inline_runner());
        let disk = device.attach();
        let spares = Spares::new(&[]);
        for segment in ["segment-00000002.wal", "segment-00000003.wal"] {
            spares.create_now(&*disk, 1024..=1024).expect("made");
            let spare = spares.take(1024).expect("just made");
            spares.queue_rename(spare.name, segment.to_owned());
        }
        device.stop_after(device.operations() + 1);
        spares.sync_access().rename_segments(&*disk).expect_err("the second one fails");
        device.stop_after(u64::MAX);
        spares.sync_access().rename_segments(&*disk).expect("only the second one is left");
        let names = disk.list().expect("listed");
        assert_eq!(names, ["segment-00000002.wal", "segment-00000003.wal"]);
    }
}
