//! A simulated disk for tests. A power cut loses a seeded random subset of the unsynced data, and
//! other faults can be injected.
//!
//! `SimDisk` is the device, and a node gets a handle from `SimDisk::attach`. The handle, its files
//! and its jobs stop working at the next power cut or kill. Leftovers of a killed node, such as a
//! queued job or a flush in a destructor, therefore cannot modify the disk after a restart.

mod device;
mod inode;

use crate::disk::{
    Disk, File, JobCallback, checked_range, read_beyond_end_error, total_len,
    write_beyond_end_error, write_over_reader_error,
};
use bytes::Bytes;
use device::{Device, NameChange, TearPattern};
use holm_raft_core::probe::{self, Probe};
use inode::Inode;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A disk job bundled with its completion callback.
type PendingJob = Box<dyn FnOnce() + Send>;
/// Schedules a disk job. The simulator chooses when the job runs, and may drop the job if the node
/// is killed first.
pub type Runner = Arc<dyn Fn(Box<dyn FnOnce() + Send>) + Send + Sync>;

/// Receives the method and the file name of a call before the call takes effect, and may fail it.
type CallHook = Arc<dyn Fn(&'static str, &str) -> io::Result<()> + Send + Sync>;

/// Selects the syncs of a [`SimDisk`] that report success without making anything durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// All syncs work correctly.
    None,
    /// [`File::sync`] does nothing.
    Files,
    /// [`Disk::sync_directory`] does nothing.
    Directory,
    /// Neither kind of sync does anything.
    All,
}

/// The rates of random faults of a [`SimDisk`], each per million operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// The rate of reads that return an error.
    pub failing_reads: u32,
    /// The rate of file and directory syncs that return an error; see [`SimDisk::fail_syncs`].
    pub failing_syncs: u32,
    /// The rate of file syncs that fail because the disk is full. The data is kept for the next
    /// sync.
    pub full_syncs: u32,
    /// The rate of file syncs that succeed but write one sector to the wrong location; see
    /// [`SimDisk::misdirect`].
    pub misdirected_writes: u32,
}

/// A deterministic simulated disk with fault injection.
///
/// The disk tracks which sectors and file names are durable, so that [`power_cut`](Self::power_cut)
/// can lose any subset of the rest. It can also inject I/O errors, bit rot, misdirected writes,
/// stalls and a full disk. All random choices derive from a seed. Use [`attach`](Self::attach) to
/// get a [`Disk`] for a node. Clones share the same device.
#[derive(Clone)]
pub struct SimDisk {
    device: Arc<Mutex<Device>>,
    runner: Runner,
}

#[derive(Clone)]
struct Handle {
    disk: SimDisk,
    generation: u64,
    hook: Option<CallHook>,
}

struct SimFile {
    handle: Handle,
    /// The name under which the file was opened.
    name: String,
    inode: u64,
    len: u64,
}

/// Bytes returned by a read. Their range of the file must not be overwritten while this value
/// exists.
struct BorrowedBytes {
    bytes: Vec<u8>,
    _reader_token: Arc<()>,
}

impl AsRef<[u8]> for BorrowedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl SimDisk {
    /// Creates an empty device whose jobs are scheduled by `runner`.
    #[must_use]
    pub fn new(seed: u64, runner: Runner) -> Self {
        Self { device: Arc::new(Mutex::new(Device::new(seed))), runner }
    }

    /// Returns a runner that runs each job immediately on the caller's thread.
    #[must_use]
    pub fn inline_runner() -> Runner {
        Arc::new(|job| job())
    }

    /// Returns a handle for a node. The handle works until the next power cut or kill.
    #[must_use]
    pub fn attach(&self) -> Arc<dyn Disk> {
        Arc::new(Handle { disk: self.clone(), generation: self.device().generation, hook: None })
    }

    /// Like [`attach`](Self::attach), but each call of the handle and of its files first goes to
    /// `hook`, with the method and the file name. If the hook fails, so does the call.
    #[doc(hidden)]
    #[must_use]
    pub fn attach_with(
        &self,
        hook: impl Fn(&'static str, &str) -> io::Result<()> + Send + Sync + 'static,
    ) -> Arc<dyn Disk> {
        let generation = self.device().generation;
        Arc::new(Handle { disk: self.clone(), generation, hook: Some(Arc::new(hook)) })
    }

    /// Simulates a power failure. Each unsynced sector is randomly kept or lost, and a sector that
    /// was written several times may revert to any of its versions. All existing handles, files and
    /// jobs stop working. The operation counter and its limit are reset.
    pub fn power_cut(&self) {
        self.device().power_cut();
    }

    /// Simulates a process crash: like a power cut, but all data stays in the page cache, synced or
    /// not.
    pub fn kill(&self) {
        self.device().kill();
    }

    /// Makes the disk use more of the freedom that [`Disk`] and [`File`] leave it:
    ///
    /// - A kill loses writes that were not handed over, and data whose sync has failed.
    /// - A power cut truncates a file from `create_to_fill` that was never synced.
    /// - `will_overwrite` zeroes a part of the file.
    /// - An operation fails at a crash point, but later ones succeed.
    #[doc(hidden)]
    pub fn make_adversarial(&self) {
        self.device().is_adversarial = true;
    }

    /// Returns a device without faults on which the current files are durable.
    #[doc(hidden)]
    #[must_use]
    pub fn duplicate(&self) -> Self {
        let device = self.device();
        let durable = |inode: &Inode| Inode { bytes: inode.bytes.clone(), ..Inode::default() };

        let mut copy = Device::new(0);
        copy.inodes =
            device.inodes.iter().map(|(number, inode)| (*number, durable(inode))).collect();
        copy.names = device.names.clone();
        copy.durable_names = device.names.clone();
        copy.inode_next = device.inode_next;

        Self { device: Arc::new(Mutex::new(copy)), runner: Self::inline_runner() }
    }

    /// Returns what a power cut with this `seed` would leave of the device now.
    #[doc(hidden)]
    #[must_use]
    pub fn after_power_cut(&self, seed: u64) -> Self {
        let mut copy = self.device().copy_data(seed);
        copy.power_cut();
        Self { device: Arc::new(Mutex::new(copy)), runner: Self::inline_runner() }
    }

    /// Derives all further random choices from `seed`.
    #[doc(hidden)]
    pub fn reseed(&self, seed: u64) {
        self.device().rng_state = seed;
    }

    /// Sets which syncs report success without making anything durable.
    pub fn set_lie(&self, lie: Lie) {
        self.device().lie = lie;
    }

    /// Sets the rates of random faults.
    pub fn set_faults(&self, faults: Faults) {
        self.device().faults = faults;
    }

    /// Makes the next `count` syncs fail. The data of a failed sync remains readable, but is lost
    /// in a power cut even if later syncs succeed.
    pub fn fail_syncs(&self, count: u32) {
        self.device().failing_syncs = count;
    }

    /// Makes the next creation or file sync fail if it needs space.
    #[doc(hidden)]
    pub fn lack_space_once(&self) {
        self.device().lacks_space_once = true;
    }

    /// Makes the next `count` reads fail.
    pub fn fail_reads(&self, count: u32) {
        self.device().failing_reads = count;
    }

    /// Makes each of the next `count` syncs misdirect one of its written sectors: the sector is
    /// missing at its correct location, and overwrites a random sector of any file.
    pub fn misdirect(&self, count: u32) {
        self.device().misdirected = count;
    }

    /// Holds back all further jobs until [`resume`](Self::resume).
    pub fn stall(&self) {
        self.device().stalled.get_or_insert_default();
    }

    /// Ends a stall, and runs the held jobs in order.
    pub fn resume(&self) {
        let jobs = self.device().stalled.take();
        for job in jobs.unwrap_or_default() {
            (self.runner)(job);
        }
    }

    /// Limits the total size of all files, in bytes. Creating a file beyond the limit fails.
    pub fn set_capacity(&self, bytes: u64) {
        self.device().capacity = bytes;
    }

    /// Like [`set_capacity`](Self::set_capacity), but for the whole device, which is no fault.
    #[doc(hidden)]
    pub fn set_size(&self, bytes: u64) {
        self.device().size = bytes;
    }

    /// Returns the number of syncs so far, and the bytes that have reached the device.
    #[doc(hidden)]
    #[must_use]
    pub fn wear(&self) -> [u64; 2] {
        let device = self.device();
        [device.syncs, device.written_bytes]
    }

    /// Returns how many requested failures of syncs, failures of reads and misdirected writes have
    /// yet to occur.
    #[doc(hidden)]
    #[must_use]
    pub fn pending_faults(&self) -> [u32; 3] {
        let device = self.device();
        [device.failing_syncs, device.failing_reads, device.misdirected]
    }

    /// Returns whether the disk holds back its jobs.
    #[doc(hidden)]
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.device().stalled.is_some()
    }

    /// Returns whether the disk is stalled, has a limited capacity, or fails operations.
    #[doc(hidden)]
    #[must_use]
    pub fn is_faulty(&self) -> bool {
        let device = self.device();
        device.stalled.is_some()
            || device.capacity < u64::MAX
            || device.faults != Faults::default()
            || device.operations >= device.operations_max
    }

    /// The number of operations since the start or the last power cut or kill. Operations are
    /// creations, writes, renames, removals, and file and directory syncs.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.device().operations
    }

    /// Makes all operations fail once [`operations`](Self::operations) reaches this count.
    pub fn stop_after(&self, operations: u64) {
        self.device().operations_max = operations;
    }

    /// Stops the disk inside an operation with several steps: after `name_changes` creations,
    /// renames or removals of files, `operations` more operations succeed, and all later ones fail.
    /// A kill or a power cut cancels this.
    pub fn stop_after_name_changes(&self, name_changes: u64, operations: u64) {
        self.stop_after_changes_of("", name_changes, operations);
    }

    /// Like [`stop_after_name_changes`](Self::stop_after_name_changes), but counts only the names
    /// that contain `pattern`. The name of a rename is `FROM>TO`.
    #[doc(hidden)]
    pub fn stop_after_changes_of(&self, pattern: &'static str, name_changes: u64, operations: u64) {
        let mut device = self.device();
        device.stop_pattern = pattern;
        device.last_changed = String::new();
        device.has_stopped = false;
        device.plan_stop(name_changes, operations);
    }

    /// If the disk has stopped since [`stop_after_name_changes`](Self::stop_after_name_changes),
    /// returns the file whose name was changed last in between, or an empty string.
    #[must_use]
    pub fn stopped_at(&self) -> Option<String> {
        let device = self.device();
        device.has_stopped.then(|| device.last_changed.clone())
    }

    /// Makes the next power cut keep a prefix of each file's unsynced sectors and lose the rest,
    /// like a disk that writes in order.
    pub fn tear_in_order(&self) {
        self.device().tear_pattern = TearPattern::Suffix;
    }

    /// Corrupts one byte by XOR with `mask`, immediately and durably.
    ///
    /// # Panics
    /// If there is no such file or byte.
    pub fn flip(&self, name: &str, offset: usize, mask: u8) {
        self.device().flip(name, offset, mask);
    }

    /// Deletes a file as another program would, so that [`Disk::check_file`] fails for it.
    pub fn lose(&self, name: &str) {
        let mut device = self.device();
        device.change_names(NameChange::Remove(name.to_owned()));
        device.lost = Some((device.generation, name.to_owned()));
    }

    /// Flips a random bit in a random file, and returns the file name and the byte offset. Returns
    /// `None` if all files are empty.
    pub fn rot(&self) -> Option<(String, usize)> {
        self.device().rot()
    }

    fn device(&self) -> MutexGuard<'_, Device> {
        self.device.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// Begins a call of `method` on the file `name`, and locks the device. Each method of [`Disk`]
    /// and [`File`] begins here, so the hook sees them all.
    fn call(&self, method: &'static str, name: &str) -> io::Result<MutexGuard<'_, Device>> {
        // The hook may use the device, so it runs without the lock.
        if let Some(hook) = &self.hook {
            drop(self.device()?);
            hook(method, name)?;
        }
        self.device()
    }

    /// Locks the device. Fails if a power cut or kill has invalidated this handle.
    fn device(&self) -> io::Result<MutexGuard<'_, Device>> {
        let device = self.disk.device();
        if device.generation != self.generation {
            return Err(io::Error::other("the simulated disk lost power or its node was killed"));
        }
        Ok(device)
    }

    fn file(&self, name: &str, inode: u64, len: usize) -> Arc<dyn File> {
        Arc::new(SimFile { handle: self.clone(), name: name.to_owned(), inode, len: len as u64 })
    }
}

impl Disk for Handle {
    /// Creates a file unless the simulated disk is full. If the disk stops at this operation,
    /// leaves an empty or half-length file behind, as a crash would.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        probe::emit(|| Probe::DiskCall("create"));
        let mut device = self.call("create", name)?;
        let lacks_space = std::mem::take(&mut device.lacks_space_once);
        if device.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }

        if bytes > 0 && (lacks_space || device.free_bytes().is_some_and(|free| bytes > free)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let len = usize::try_from(bytes).map_err(|_| io::ErrorKind::StorageFull)?;

        if device.operations + 1 == device.operations_max {
            // The disk stops during the creation: the file exists, but is too short.
            device.count_operation()?;
            let halves = device.random_below(2);
            let partial_len = usize::try_from(halves).expect("0 or 1") * (len / 2);
            device.add_file(name, partial_len);
            device.has_stopped = true;
            return Err(io::Error::other("the simulated disk has stopped"));
        }

        device.count_operation()?;
        device.syncs += 1;
        device.written_bytes += bytes;
        let inode = device.add_file(name, len);
        Ok(self.file(name, inode, len))
    }

    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        let file = self.create(name, bytes)?;

        // On an adversarial disk, a power cut before the first sync may truncate the new file.
        let device = &mut *self.device()?;
        if let Some(mut newest) = device.inodes.last_entry() {
            newest.get_mut().has_volatile_length = device.is_adversarial;
        }
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let device = self.call("open", name)?;
        let inode = device.inode_of(name)?;
        Ok(self.file(name, inode, device.inodes[&inode].bytes.len()))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        probe::emit(|| Probe::DiskCall("rename"));
        let mut device = self.call("rename", from)?;
        let inode = device.inode_of(from)?;
        device.count_operation()?;
        device.change_names(NameChange::Rename(from.to_owned(), to.to_owned(), inode));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        probe::emit(|| Probe::DiskCall("remove"));
        let mut device = self.call("remove", name)?;
        device.inode_of(name)?;
        device.count_operation()?;
        device.change_names(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.call("list", "")?.names.keys().cloned().collect())
    }

    fn check_file(&self, name: &str) -> io::Result<()> {
        let is_lost = self.device()?.lost == Some((self.generation, name.to_owned()));
        if is_lost { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    }

    fn used_bytes(&self) -> io::Result<u64> {
        let device = self.call("used_bytes", "")?;
        Ok(device.names.values().map(|inode| device.inodes[inode].bytes.len() as u64).sum())
    }

    fn free_bytes(&self) -> Option<u64> {
        self.call("free_bytes", "").ok()?.free_bytes()
    }

    fn sync_directory(&self) -> io::Result<()> {
        probe::emit(|| Probe::DiskCall("sync_directory"));
        let mut device = self.call("sync_directory", "")?;
        device.syncs += 1;
        device.sync_directory()
    }

    /// Passes the job to the simulator's runner, or holds the job back while the disk is stalled.
    fn run(&self, job: crate::disk::Job, done: JobCallback) {
        let handle = self.clone();
        let job = Box::new(move || {
            // The jobs of a killed node never run.
            if handle.device().is_ok() {
                done(job());
            }
        });

        if let Some(stalled) = &mut self.disk.device().stalled {
            stalled.push(job);
            return;
        }
        (self.disk.runner)(job);
    }
}

impl SimFile {
    fn call(&self, method: &'static str) -> io::Result<MutexGuard<'_, Device>> {
        self.handle.call(method, &self.name)
    }

    /// Copies `len` bytes at `offset` out of the file, unless a read failure is injected.
    fn read_copy(&self, device: &mut Device, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        if device.should_fail_read() {
            return Err(io::Error::other("simulated read failure"));
        }

        let inode = device.inodes.get(&self.inode).ok_or_else(read_beyond_end_error)?;
        let range =
            checked_range(inode.bytes.len(), offset, len).ok_or_else(read_beyond_end_error)?;
        Ok(inode.bytes[range].to_vec())
    }
}

impl File for SimFile {
    fn len(&self) -> u64 {
        self.len
    }

    /// Writes to the simulated page cache. Fails if a reader may still hold the bytes.
    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        let mut device = self.call("write")?;
        device.count_operation()?;
        let is_buffered = device.is_adversarial;

        let inode = device.inodes.get_mut(&self.inode).ok_or_else(write_beyond_end_error)?;
        let range = checked_range(inode.bytes.len(), offset, total_len(slices))
            .ok_or_else(write_beyond_end_error)?;
        if range.start < inode.borrowed_end {
            return Err(write_over_reader_error());
        }

        // Save the old bytes, so that a kill can undo the write.
        if is_buffered {
            inode.buffered.push((range.start, inode.bytes[range.clone()].to_vec()));
        }
        inode.write(range.start, slices);
        Ok(())
    }

    /// Returns a copy, but write-protects the range while the copy is alive, like a mapped file.
    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut device = self.call("read")?;
        let bytes = self.read_copy(&mut device, offset, len)?;

        let inode = device.inodes.get_mut(&self.inode).ok_or_else(read_beyond_end_error)?;
        let end = usize::try_from(offset).map_err(|_| read_beyond_end_error())? + len;
        inode.borrowed_end = inode.borrowed_end.max(end);

        Ok(Bytes::from_owner(BorrowedBytes {
            bytes,
            _reader_token: Arc::clone(&inode.reader_token),
        }))
    }

    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut device = self.call("copy_to")?;
        buffer.copy_from_slice(&self.read_copy(&mut device, offset, buffer.len())?);
        Ok(())
    }

    /// Lifts the write protection of the file, unless a reader still holds bytes from it.
    fn reclaim(&self) -> bool {
        let Ok(mut device) = self.call("reclaim") else { return false };
        let Some(inode) = device.inodes.get_mut(&self.inode) else { return false };

        let is_unreferenced = Arc::strong_count(&inode.reader_token) == 1;
        if is_unreferenced {
            inode.borrowed_end = 0;
        }
        is_unreferenced
    }

    /// On an adversarial disk, zeroes a random range of the file, as the trait permits.
    fn will_overwrite(&self) {
        let Ok(mut device) = self.call("will_overwrite") else { return };
        if device.is_adversarial
            && let Ok(len @ 1..) = usize::try_from(self.len)
        {
            let start = device.random_index(len);
            let end = device.random_index(len);
            if start < end
                && let Some(inode) = device.inodes.get_mut(&self.inode)
            {
                inode.write(start, &[&vec![0; end - start]]);
            }
        }
    }

    /// Passes the buffered writes to the simulated kernel, so that a kill no longer loses them.
    fn hand_over(&self) -> io::Result<()> {
        if let Some(inode) = self.call("hand_over")?.inodes.get_mut(&self.inode) {
            inode.buffered.clear();
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        probe::emit(|| Probe::DiskCall("sync"));
        self.call("sync")?.sync(self.inode)
    }

    /// Keeps only the writes that the simulated kernel has accepted, and so has space for.
    fn sync_and_evict(&self) -> io::Result<()> {
        let mut device = self.call("sync_and_evict")?;
        device.count_operation()?;

        if let Some(inode) = device.inodes.get_mut(&self.inode) {
            inode.lose_buffered_writes(0);
            inode.lose_failed_sectors();
            inode.dirty_sectors.clear();
        }
        Ok(())
    }
}
