//! A simulated disk for tests. A power cut loses a seeded random subset of the unsynced data, and
//! other faults can be injected.
//!
//! `SimDisk` is the device, and a node gets a handle from `SimDisk::attach`. The handle, its files
//! and its jobs stop working at the next power cut or kill. Leftovers of a killed node, such as a
//! queued job or a flush in a destructor, therefore cannot modify the disk after a restart.

use crate::disk::{
    Disk, File, JobCallback, checked_range, read_beyond_end_error, total_len,
    write_beyond_end_error, write_over_reader_error,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A disk job bundled with its completion callback.
type PendingJob = Box<dyn FnOnce() + Send>;
/// Schedules a disk job. The simulator chooses when the job runs, and may drop the job if the node
/// is killed first.
pub type Runner = Arc<dyn Fn(Box<dyn FnOnce() + Send>) + Send + Sync>;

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

struct Handle {
    disk: SimDisk,
    generation: u64,
}

struct SimFile {
    handle: Handle,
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
        Arc::new(Handle { disk: self.clone(), generation: self.device().generation })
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
        let (device, mut copy) = (self.device(), Device::new(0));
        let durable = |inode: &Inode| Inode { bytes: inode.bytes.clone(), ..Inode::default() };
        copy.inodes = device.inodes.iter().map(|(number, it)| (*number, durable(it))).collect();
        (copy.names, copy.durable_names) = (device.names.clone(), device.names.clone());
        copy.inode_next = device.inode_next;
        Self { device: Arc::new(Mutex::new(copy)), runner: Self::inline_runner() }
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
        jobs.into_iter().flatten().for_each(|job| (self.runner)(job));
    }

    /// Limits the total size of all files, in bytes. Creating a file beyond the limit fails.
    pub fn set_capacity(&self, bytes: u64) {
        self.device().capacity = bytes;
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
        (device.last_changed, device.has_stopped) = Default::default();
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
    /// Locks the device. Fails if a power cut or kill has invalidated this handle.
    fn device(&self) -> io::Result<MutexGuard<'_, Device>> {
        let device = self.disk.device();
        if device.generation != self.generation {
            return Err(io::Error::other("the simulated disk lost power or its node was killed"));
        }
        Ok(device)
    }

    fn file(&self, inode: u64, len: usize) -> Arc<dyn File> {
        let handle = Self { disk: self.disk.clone(), generation: self.generation };
        Arc::new(SimFile { handle, inode, len: len as u64 })
    }
}

impl Disk for Handle {
    /// Creates a file unless the simulated disk is full. If the disk stops at this operation,
    /// leaves an empty or half-length file behind, as a crash would.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        let mut device = self.device()?;
        if device.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let used_bytes: u64 = device.inodes.values().map(|inode| inode.bytes.len() as u64).sum();
        if used_bytes.saturating_add(bytes) > device.capacity {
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
        let inode = device.add_file(name, len);
        Ok(self.file(inode, len))
    }

    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        let file = self.create(name, bytes)?;
        let device = &mut *self.device()?;
        if let Some(mut newest) = device.inodes.last_entry() {
            newest.get_mut().has_volatile_length = device.is_adversarial;
        }
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let device = self.device()?;
        let inode = device.inode_of(name)?;
        Ok(self.file(inode, device.inodes[&inode].bytes.len()))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut device = self.device()?;
        let inode = device.inode_of(from)?;
        device.count_operation()?;
        device.change_names(NameChange::Rename(from.to_owned(), to.to_owned(), inode));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut device = self.device()?;
        device.inode_of(name)?;
        device.count_operation()?;
        device.change_names(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.device()?.names.keys().cloned().collect())
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.device()?.sync_directory()
    }

    /// Passes the job to the simulator's runner, or holds the job back while the disk is stalled.
    fn run(&self, job: crate::disk::Job, done: JobCallback) {
        let handle = Self { disk: self.disk.clone(), generation: self.generation };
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
        let mut device = self.handle.device()?;
        device.count_operation()?;
        let is_buffered = device.is_adversarial;
        let inode = device.inodes.get_mut(&self.inode).ok_or_else(write_beyond_end_error)?;
        let range = checked_range(inode.bytes.len(), offset, total_len(slices))
            .ok_or_else(write_beyond_end_error)?;
        if range.start < inode.borrowed_end {
            return Err(write_over_reader_error());
        }
        if is_buffered {
            inode.buffered.push((range.start, inode.bytes[range.clone()].to_vec()));
        }
        inode.write(range.start, slices);
        Ok(())
    }

    /// Returns a copy, but write-protects the range while the copy is alive, like a mapped file.
    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut device = self.handle.device()?;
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
        let mut device = self.handle.device()?;
        buffer.copy_from_slice(&self.read_copy(&mut device, offset, buffer.len())?);
        Ok(())
    }

    /// Lifts the write protection of the file, unless a reader still holds bytes from it.
    fn reclaim(&self) -> bool {
        let Ok(mut device) = self.handle.device() else { return false };
        let Some(inode) = device.inodes.get_mut(&self.inode) else { return false };
        let is_unreferenced = Arc::strong_count(&inode.reader_token) == 1;
        if is_unreferenced {
            inode.borrowed_end = 0;
        }
        is_unreferenced
    }

    fn will_overwrite(&self) {
        let Ok(mut device) = self.handle.device() else { return };
        if device.is_adversarial
            && let Ok(len @ 1..) = usize::try_from(self.len)
        {
            let (start, end) = (device.random_index(len), device.random_index(len));
            if let Some(inode) = device.inodes.get_mut(&self.inode).filter(|_| start < end) {
                inode.write(start, &[&vec![0; end - start]]);
            }
        }
    }

    fn hand_over(&self) -> io::Result<()> {
        self.handle.device()?.inodes.entry(self.inode).and_modify(|inode| inode.buffered.clear());
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.handle.device()?.sync(self.inode)
    }
}

/// The sector size in bytes. Sector writes are atomic.
const SECTOR_BYTES: usize = 512;
/// The number of old versions of a sector that are kept between two syncs: the durable version and
/// the latest versions.
const VERSIONS_MAX: usize = 4;
/// The denominator of the fault rates.
const RATE_DENOMINATOR: u64 = 1_000_000;

struct Device {
    rng_state: u64,
    is_adversarial: bool,
    /// Counts power cuts and kills. A handle from an earlier generation is invalid.
    generation: u64,
    inode_next: u64,
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    /// The directory changes since the last directory sync, in order.
    name_changes: Vec<NameChange>,
    lie: Lie,
    faults: Faults,
    failing_syncs: u32,
    failing_reads: u32,
    misdirected: u32,
    /// The jobs that are held back during a stall; `None` if the disk is not stalled.
    stalled: Option<Vec<PendingJob>>,
    capacity: u64,
    operations: u64,
    operations_max: u64,
    /// The numbers of name changes and of further operations after which the disk stops.
    planned_stop: Option<(u64, u64)>,
    stop_pattern: &'static str,
    /// The file that was created, renamed or removed last.
    last_changed: String,
    /// Whether an operation has failed because the disk had stopped.
    has_stopped: bool,
    /// The unsynced sectors that the next power cut may lose.
    tear_pattern: TearPattern,
}

/// The pattern in which the next power cut loses unsynced sectors.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TearPattern {
    /// Any subset of the sectors is lost.
    Anywhere,
    /// A suffix of each file's unsynced sectors is lost.
    Suffix,
}

#[derive(Default)]
struct Inode {
    bytes: Vec<u8>,
    /// The offset and the previous bytes of each write that is still buffered in the process.
    buffered: Vec<(usize, Vec<u8>)>,
    has_volatile_length: bool,
    /// The old versions of each unsynced sector: first the durable version, then the versions that
    /// later writes replaced.
    dirty_sectors: BTreeMap<usize, Vec<Vec<u8>>>,
    /// The durable version of each sector whose sync failed. The page cache marks such sectors as
    /// clean, so later syncs skip them.
    failed_sectors: BTreeMap<usize, Vec<u8>>,
    /// Bytes before this offset must not be written while other clones of `reader_token` exist.
    borrowed_end: usize,
    reader_token: Arc<()>,
}

#[derive(Clone)]
enum NameChange {
    Add(String, u64),
    Rename(String, String, u64),
    Remove(String),
}

impl Device {
    fn new(seed: u64) -> Self {
        Self {
            rng_state: seed,
            is_adversarial: false,
            generation: 0,
            inode_next: 0,
            inodes: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            name_changes: Vec::new(),
            lie: Lie::None,
            faults: Faults::default(),
            failing_syncs: 0,
            failing_reads: 0,
            misdirected: 0,
            stalled: None,
            capacity: u64::MAX,
            operations: 0,
            operations_max: u64::MAX,
            planned_stop: None,
            stop_pattern: "",
            last_changed: String::new(),
            has_stopped: false,
            tear_pattern: TearPattern::Anywhere,
        }
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        holm_raft_core::split_mix(&mut self.rng_state) % bound
    }

    fn random_index(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound).expect("64 bits or fewer");
        usize::try_from(self.random_below(bound)).expect("below a usize")
    }

    /// Returns `true` with a probability of `rate` per million. A rate of zero consumes no random
    /// number.
    fn occurs(&mut self, rate: u32) -> bool {
        rate > 0 && self.random_below(RATE_DENOMINATOR) < u64::from(rate)
    }

    fn plan_stop(&mut self, name_changes: u64, operations: u64) {
        if name_changes == 0 {
            self.operations_max = self.operations + operations;
        } else {
            self.planned_stop = Some((name_changes, operations));
        }
    }

    /// Simulates a process crash: invalidates all handles and readers, and keeps the page cache.
    fn kill(&mut self) {
        self.generation += 1;
        self.operations = 0;
        (self.operations_max, self.planned_stop) = (u64::MAX, None);
        self.stalled = None;
        let mut inodes = std::mem::take(&mut self.inodes);
        for inode in inodes.values_mut() {
            (inode.borrowed_end, inode.reader_token) = Default::default();
            if self.is_adversarial && self.random_below(2) == 0 {
                inode.lose_buffered_writes(self.random_index(inode.buffered.len() + 1));
                inode.lose_failed_sectors();
            }
            inode.buffered.clear();
        }
        self.inodes = inodes;
    }

    /// Simulates a power failure: loses a random subset of the unsynced directory changes and
    /// sectors, and all sectors whose sync failed.
    fn power_cut(&mut self) {
        self.kill();
        let mut names = std::mem::take(&mut self.durable_names);
        // Mode 0 loses every unsynced change, mode 1 none, and modes 2 and 3 about half.
        let loss_mode = self.random_below(4);
        for change in std::mem::take(&mut self.name_changes) {
            if self.survives(loss_mode) {
                change.apply(&mut names);
            }
        }
        let live: BTreeSet<u64> = names.values().copied().collect();
        let mut inodes = std::mem::take(&mut self.inodes);
        inodes.retain(|inode_number, _| live.contains(inode_number));
        // If requested for this one power cut, lose a suffix of each file's unsynced sectors.
        // `versions[0]` is a sector's durable content.
        if std::mem::replace(&mut self.tear_pattern, TearPattern::Anywhere) == TearPattern::Suffix {
            for inode in inodes.values_mut() {
                let kept_count = self.random_index(inode.dirty_sectors.len() + 1);
                for (sector, versions) in
                    std::mem::take(&mut inode.dirty_sectors).into_iter().skip(kept_count)
                {
                    inode.set_sector(sector, &versions[0]);
                }
            }
        }
        for inode in inodes.values_mut() {
            let loss_mode = self.random_below(4);
            for (sector, versions) in std::mem::take(&mut inode.dirty_sectors) {
                if self.survives(loss_mode) {
                    continue;
                }
                // Mode 3 models a kernel that has written back an intermediate version. In the
                // other modes, a lost sector reverts to its durable version.
                let version = if loss_mode == 3 { self.random_index(versions.len()) } else { 0 };
                inode.set_sector(sector, &versions[version]);
            }
            inode.lose_failed_sectors();
            if std::mem::take(&mut inode.has_volatile_length) && !self.survives(loss_mode) {
                inode.bytes.truncate(self.random_index(inode.bytes.len() + 1));
            }
        }
        self.inodes = inodes;
        self.durable_names = names.clone();
        self.names = names;
    }

    /// Decides whether one unsynced change survives a power cut. With `loss_mode` 0 every change is
    /// lost, with 1 none, and otherwise about half.
    fn survives(&mut self, loss_mode: u64) -> bool {
        match loss_mode {
            0 => false,
            1 => true,
            _ => self.random_below(2) == 0,
        }
    }

    /// Counts an operation, or fails if the operation limit has been reached.
    fn count_operation(&mut self) -> io::Result<()> {
        if self.operations >= self.operations_max {
            self.has_stopped = true;
            if self.is_adversarial && !self.stop_pattern.is_empty() && self.random_below(4) == 0 {
                self.operations_max = u64::MAX;
            }
            return Err(io::Error::other("the simulated disk has stopped"));
        }
        self.operations += 1;
        Ok(())
    }

    fn should_fail_sync(&mut self) -> bool {
        let fails = self.failing_syncs > 0;
        self.failing_syncs = self.failing_syncs.saturating_sub(1);
        fails || self.occurs(self.faults.failing_syncs)
    }

    fn should_fail_read(&mut self) -> bool {
        let fails = self.failing_reads > 0;
        self.failing_reads = self.failing_reads.saturating_sub(1);
        fails || self.occurs(self.faults.failing_reads)
    }

    fn inode_of(&self, name: &str) -> io::Result<u64> {
        let not_found = || io::Error::new(io::ErrorKind::NotFound, format!("no file {name}"));
        self.names.get(name).copied().ok_or_else(not_found)
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        let (NameChange::Add(name, _) | NameChange::Rename(_, name, _) | NameChange::Remove(name)) =
            &change;
        self.last_changed.clone_from(name);
        let is_counted = |_: &mut _| match &change {
            NameChange::Rename(from, to, _) => format!("{from}>{to}").contains(self.stop_pattern),
            _ => name.contains(self.stop_pattern),
        };
        if let Some((name_changes, operations)) = self.planned_stop.take_if(is_counted) {
            self.plan_stop(name_changes - 1, operations);
        }
        self.name_changes.push(change);
    }

    /// Creates a zero-filled file of `len` bytes, and returns its inode number.
    fn add_file(&mut self, name: &str, len: usize) -> u64 {
        let inode_number = self.inode_next;
        self.inode_next += 1;
        self.inodes.insert(inode_number, Inode { bytes: vec![0; len], ..Inode::default() });
        self.change_names(NameChange::Add(name.to_owned(), inode_number));
        inode_number
    }

    /// Makes the directory changes durable and frees unlinked inodes, unless a fault is injected.
    fn sync_directory(&mut self) -> io::Result<()> {
        self.count_operation()?;
        if self.should_fail_sync() {
            return Err(io::Error::other("simulated sync failure"));
        }
        if !matches!(self.lie, Lie::Directory | Lie::All) {
            self.durable_names = self.names.clone();
            self.name_changes.clear();
            let named: BTreeSet<u64> = self.names.values().copied().collect();
            self.inodes.retain(|inode_number, _| named.contains(inode_number));
        }
        Ok(())
    }

    /// Makes a file's unsynced sectors durable, unless a fault is injected: an I/O error, a full
    /// disk, a sync that does nothing, or a misdirected write.
    fn sync(&mut self, inode_number: u64) -> io::Result<()> {
        self.count_operation()?;
        let fails = self.should_fail_sync();
        let is_full = self.occurs(self.faults.full_syncs);
        let Some(inode) = self.inodes.get_mut(&inode_number) else { return Ok(()) };
        if fails {
            inode.buffered.clear();
            // As in Linux, the sectors now count as clean although they were not written. Keep the
            // durable (first) version of each, to which a power cut reverts.
            let dirty_sectors = std::mem::take(&mut inode.dirty_sectors).into_iter();
            let durable_version = |(sector, versions): (usize, Vec<Vec<u8>>)| {
                Some((sector, versions.into_iter().next()?))
            };
            inode.failed_sectors.extend(dirty_sectors.filter_map(durable_version));
            return Err(io::Error::other("simulated sync failure"));
        }
        if is_full && !inode.dirty_sectors.is_empty() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        inode.buffered.clear();
        // `lie` selects the kinds of sync that report success without doing anything.
        if matches!(self.lie, Lie::Files | Lie::All) {
            return Ok(());
        }
        inode.has_volatile_length = false;
        let written = std::mem::take(&mut inode.dirty_sectors);
        let is_misdirected = self.misdirected > 0;
        self.misdirected = self.misdirected.saturating_sub(1);
        if is_misdirected || self.occurs(self.faults.misdirected_writes) {
            self.misdirect(inode_number, &written);
        }
        Ok(())
    }

    /// Simulates a misdirected write: moves one of the `written` sectors of a file to a random
    /// location on the device. `written` maps each sector to its old versions, and the correct
    /// location reverts to the first, durable one.
    fn misdirect(&mut self, inode_number: u64, written: &BTreeMap<usize, Vec<Vec<u8>>>) {
        if written.is_empty() {
            return;
        }
        let index = self.random_index(written.len());
        let Some((sector, versions)) = written.iter().nth(index) else { return };
        let Some(inode) = self.inodes.get_mut(&inode_number) else { return };
        let data = inode.bytes[inode.sector_range(*sector)].to_vec();
        inode.set_sector(*sector, &versions[0]);
        let index = self.random_index(self.inodes.len());
        let Some(victim) = self.inodes.keys().nth(index).copied() else { return };
        let sectors = self.inodes[&victim].bytes.len() / SECTOR_BYTES;
        if sectors > 0 && data.len() == SECTOR_BYTES {
            let target_sector = self.random_index(sectors);
            if let Some(victim) = self.inodes.get_mut(&victim) {
                victim.set_sector(target_sector, &data);
                victim.dirty_sectors.remove(&target_sector);
            }
        }
    }

    /// Flips a random bit in a random file, and returns the file name and the byte offset.
    fn rot(&mut self) -> Option<(String, usize)> {
        let name_and_len = |(name, inode): (&String, &u64)| {
            let len = self.inodes.get(inode)?.bytes.len();
            (len > 0).then(|| (name.clone(), len))
        };
        let files: Vec<_> = self.names.iter().filter_map(name_and_len).collect();
        if files.is_empty() {
            return None;
        }
        let (name, len) = files[self.random_index(files.len())].clone();
        let (offset, bit) = (self.random_index(len), self.random_below(8));
        self.flip(&name, offset, 1 << bit);
        Some((name, offset))
    }

    /// Corrupts one byte of a file by XOR with `mask`, in the current contents and in all old
    /// versions of the sector.
    fn flip(&mut self, name: &str, offset: usize, mask: u8) {
        let inode = self.names.get(name).expect("the file exists");
        let inode = self.inodes.get_mut(inode).expect("a name has an inode");
        inode.bytes[offset] ^= mask;
        let (sector, index) = (offset / SECTOR_BYTES, offset % SECTOR_BYTES);
        for version in inode.dirty_sectors.get_mut(&sector).into_iter().flatten() {
            version[index] ^= mask;
        }
        if let Some(old) = inode.failed_sectors.get_mut(&sector) {
            old[index] ^= mask;
        }
    }
}

impl NameChange {
    /// Applies this creation, rename or removal to a directory, given as a map from file name to
    /// inode number.
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Add(name, inode) => {
                names.insert(name.clone(), *inode);
            }
            Self::Rename(from, to, inode) => {
                names.remove(from);
                names.insert(to.clone(), *inode);
            }
            Self::Remove(name) => {
                names.remove(name);
            }
        }
    }
}

impl Inode {
    fn sector_range(&self, sector: usize) -> Range<usize> {
        sector * SECTOR_BYTES..self.bytes.len().min((sector + 1) * SECTOR_BYTES)
    }

    fn set_sector(&mut self, sector: usize, version: &[u8]) {
        let range = self.sector_range(sector);
        self.bytes[range].copy_from_slice(version);
    }

    /// Undoes all buffered writes but the first `kept_count`.
    fn lose_buffered_writes(&mut self, kept_count: usize) {
        for (start, old) in self.buffered.drain(kept_count..).rev() {
            let end = start + old.len();
            self.bytes[start..end].copy_from_slice(&old);
            // The kernel never had these versions, so a power cut must not bring them back.
            let sectors = start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES);
            self.dirty_sectors.range_mut(sectors).for_each(|(_, versions)| versions.truncate(1));
        }
    }

    fn lose_failed_sectors(&mut self) {
        for (sector, old) in std::mem::take(&mut self.failed_sectors) {
            self.set_sector(sector, &old);
        }
    }

    /// Writes the slices at offset `start`, and saves the old version of each affected sector for a
    /// later power cut.
    fn write(&mut self, start: usize, slices: &[&[u8]]) {
        let data = slices.concat();
        let end = start + data.len();
        for sector in start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let old_version = self.bytes[self.sector_range(sector)].to_vec();
            // Overwriting a sector whose sync failed marks the sector as dirty again.
            let old_version = self.failed_sectors.remove(&sector).unwrap_or(old_version);
            let versions = self.dirty_sectors.entry(sector).or_default();
            if versions.len() < VERSIONS_MAX {
                versions.push(old_version);
            } else if let Some(latest) = versions.last_mut() {
                *latest = old_version;
            }
        }
        self.bytes[start..end].copy_from_slice(&data);
    }
}
