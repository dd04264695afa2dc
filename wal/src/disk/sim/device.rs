//! `Device`: the state of the simulated disk, and the effects of syncs, crashes and faults on it.

use super::inode::{DURABLE_VERSION, Inode};
use super::{Faults, Lie, PendingJob};
use crate::disk::SECTOR_BYTES;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The denominator of the fault rates.
const RATE_DENOMINATOR: u64 = 1_000_000;
/// On an adversarial disk, one in this many failures at a crash point is transient.
const TRANSIENT_STOP_ONE_IN: u64 = 4;

/// The files of a simulated disk, their durable state, and the faults to inject.
pub(super) struct Device {
    pub(super) rng_state: u64,
    pub(super) is_adversarial: bool,
    /// Counts power cuts and kills. A handle from an earlier generation is invalid.
    pub(super) generation: u64,
    pub(super) inode_next: u64,
    pub(super) inodes: BTreeMap<u64, Inode>,
    pub(super) names: BTreeMap<String, u64>,
    pub(super) durable_names: BTreeMap<String, u64>,
    /// The directory changes since the last directory sync, in order.
    name_changes: Vec<NameChange>,
    /// The file that another program has deleted last, and the generation that had it open.
    pub(super) lost: Option<(u64, String)>,
    pub(super) lie: Lie,
    pub(super) faults: Faults,
    pub(super) failing_syncs: u32,
    pub(super) failing_reads: u32,
    pub(super) misdirected: u32,
    /// The jobs that are held back during a stall; `None` if the disk is not stalled.
    pub(super) stalled: Option<Vec<PendingJob>>,
    pub(super) size: u64,
    pub(super) capacity: u64,
    pub(super) lacks_space_once: bool,
    pub(super) operations: u64,
    /// The number of syncs, and the bytes that they and new files have written.
    pub(super) syncs: u64,
    pub(super) written_bytes: u64,
    pub(super) operations_max: u64,
    /// The numbers of name changes and of further operations after which the disk stops.
    planned_stop: Option<(u64, u64)>,
    pub(super) stop_pattern: &'static str,
    /// The file that was created, renamed or removed last.
    pub(super) last_changed: String,
    /// Whether an operation has failed because the disk had stopped.
    pub(super) has_stopped: bool,
    /// The unsynced sectors that the next power cut may lose.
    pub(super) tear_pattern: TearPattern,
}

/// The pattern in which the next power cut loses unsynced sectors.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TearPattern {
    /// Any subset of the sectors is lost.
    Anywhere,
    /// A suffix of each file's unsynced sectors is lost.
    Suffix,
}

/// Which of the unsynced changes to a file or to the directory a power cut loses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    All,
    Nothing,
    Half,
    /// Like `Half`, but the kernel may have written back an intermediate version of a sector.
    HalfWithWriteback,
}

#[derive(Clone)]
pub(super) enum NameChange {
    Add(String, u64),
    Rename(String, String, u64),
    Remove(String),
}

impl Device {
    /// Returns `None` if the space is unlimited.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let total = self.size.min(self.capacity);
        let used = self.inodes.values().map(|inode| inode.bytes.len() as u64).sum();
        (total < u64::MAX).then(|| total.saturating_sub(used))
    }

    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng_state: seed,
            is_adversarial: false,
            generation: 0,
            inode_next: 0,
            inodes: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            name_changes: Vec::new(),
            lost: None,
            lie: Lie::None,
            faults: Faults::default(),
            failing_syncs: 0,
            failing_reads: 0,
            misdirected: 0,
            stalled: None,
            size: u64::MAX,
            capacity: u64::MAX,
            lacks_space_once: false,

            operations: 0,
            syncs: 0,
            written_bytes: 0,
            operations_max: u64::MAX,
            planned_stop: None,
            stop_pattern: "",
            last_changed: String::new(),
            has_stopped: false,
            tear_pattern: TearPattern::Anywhere,
        }
    }

    /// Returns a device without faults that has the same durable and unsynced data.
    pub(super) fn copy_data(&self, seed: u64) -> Self {
        Self {
            is_adversarial: self.is_adversarial,
            inode_next: self.inode_next,
            inodes: self.inodes.clone(),
            names: self.names.clone(),
            durable_names: self.durable_names.clone(),
            name_changes: self.name_changes.clone(),
            ..Self::new(seed)
        }
    }

    pub(super) fn random_below(&mut self, bound: u64) -> u64 {
        holm_raft_core::split_mix(&mut self.rng_state) % bound
    }

    pub(super) fn random_index(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound).expect("64 bits or fewer");
        usize::try_from(self.random_below(bound)).expect("below a usize")
    }

    /// Returns `true` with a probability of `rate` per million. A rate of zero consumes no random
    /// number.
    fn occurs(&mut self, rate: u32) -> bool {
        rate > 0 && self.random_below(RATE_DENOMINATOR) < u64::from(rate)
    }

    /// Stops the disk after `name_changes` directory changes and `operations` further operations.
    pub(super) fn plan_stop(&mut self, name_changes: u64, operations: u64) {
        if name_changes == 0 {
            self.operations_max = self.operations + operations;
        } else {
            self.planned_stop = Some((name_changes, operations));
        }
    }

    /// Simulates a process crash: invalidates all handles and readers, and keeps the page cache.
    /// On an adversarial disk, each file has an even chance to lose its latest buffered writes and
    /// the sectors whose sync failed.
    pub(super) fn kill(&mut self) {
        self.generation += 1;
        self.operations = 0;
        self.operations_max = u64::MAX;
        self.planned_stop = None;
        self.stalled = None;

        let mut inodes = std::mem::take(&mut self.inodes);
        for inode in inodes.values_mut() {
            inode.borrowed_end = 0;
            inode.reader_token = Arc::default();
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
    pub(super) fn power_cut(&mut self) {
        self.kill();

        let mut names = std::mem::take(&mut self.durable_names);
        let loss = self.random_loss();
        for change in std::mem::take(&mut self.name_changes) {
            if self.survives(loss) {
                change.apply(&mut names);
            }
        }

        // A file that has lost its name is gone.
        let live: BTreeSet<u64> = names.values().copied().collect();
        let mut inodes = std::mem::take(&mut self.inodes);
        inodes.retain(|inode_number, _| live.contains(inode_number));

        // A requested pattern applies to one power cut only.
        if std::mem::replace(&mut self.tear_pattern, TearPattern::Anywhere) == TearPattern::Suffix {
            for inode in inodes.values_mut() {
                self.lose_unsynced_suffix(inode);
            }
        }
        for inode in inodes.values_mut() {
            self.lose_unsynced_data(inode);
        }

        self.inodes = inodes;
        self.durable_names = names.clone();
        self.names = names;
    }

    /// Makes a random prefix of a file's unsynced sectors durable, and reverts the others.
    fn lose_unsynced_suffix(&mut self, inode: &mut Inode) {
        let kept_count = self.random_index(inode.dirty_sectors.len() + 1);
        let dirty_sectors = std::mem::take(&mut inode.dirty_sectors);
        for (sector, versions) in dirty_sectors.into_iter().skip(kept_count) {
            inode.set_sector(sector, &versions[DURABLE_VERSION]);
        }
    }

    /// Reverts a random subset of a file's unsynced sectors, and all sectors whose sync failed.
    /// May also truncate a file whose length is not durable.
    fn lose_unsynced_data(&mut self, inode: &mut Inode) {
        let loss = self.random_loss();
        for (sector, versions) in std::mem::take(&mut inode.dirty_sectors) {
            if self.survives(loss) {
                continue;
            }
            let version = if loss == Loss::HalfWithWriteback {
                self.random_index(versions.len())
            } else {
                DURABLE_VERSION
            };
            inode.set_sector(sector, &versions[version]);
        }
        inode.lose_failed_sectors();

        if std::mem::take(&mut inode.has_volatile_length) && !self.survives(loss) {
            inode.bytes.truncate(self.random_index(inode.bytes.len() + 1));
        }
    }

    fn random_loss(&mut self) -> Loss {
        let losses = [Loss::All, Loss::Nothing, Loss::Half, Loss::HalfWithWriteback];
        losses[self.random_index(losses.len())]
    }

    /// Decides whether one unsynced change survives a power cut.
    fn survives(&mut self, loss: Loss) -> bool {
        match loss {
            Loss::All => false,
            Loss::Nothing => true,
            Loss::Half | Loss::HalfWithWriteback => self.random_below(2) == 0,
        }
    }

    /// Counts an operation, or fails if the operation limit has been reached.
    pub(super) fn count_operation(&mut self) -> io::Result<()> {
        if self.operations >= self.operations_max {
            self.has_stopped = true;

            // A stop that was aimed at certain file names may be transient: only this
            // operation fails, which tests the caller's error handling rather than its recovery.
            if self.is_adversarial
                && !self.stop_pattern.is_empty()
                && self.random_below(TRANSIENT_STOP_ONE_IN) == 0
            {
                self.operations_max = u64::MAX;
            }
            return Err(io::Error::other("the simulated disk has stopped"));
        }

        self.operations += 1;
        Ok(())
    }

    /// Decides whether this sync fails: as one of the requested failures, or else at random.
    fn should_fail_sync(&mut self) -> bool {
        let fails = self.failing_syncs > 0;
        self.failing_syncs = self.failing_syncs.saturating_sub(1);
        fails || self.occurs(self.faults.failing_syncs)
    }

    /// Decides whether this read fails: as one of the requested failures, or else at random.
    pub(super) fn should_fail_read(&mut self) -> bool {
        let fails = self.failing_reads > 0;
        self.failing_reads = self.failing_reads.saturating_sub(1);
        fails || self.occurs(self.faults.failing_reads)
    }

    pub(super) fn inode_of(&self, name: &str) -> io::Result<u64> {
        let not_found = || io::Error::new(io::ErrorKind::NotFound, format!("no file {name}"));
        self.names.get(name).copied().ok_or_else(not_found)
    }

    /// Applies a directory change, which stays volatile until the next directory sync.
    pub(super) fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        let (NameChange::Add(name, _) | NameChange::Rename(_, name, _) | NameChange::Remove(name)) =
            &change;
        self.last_changed.clone_from(name);

        // Count down to the point at which the disk is to stop working. Only changes of names that
        // contain `stop_pattern` count.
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
    pub(super) fn add_file(&mut self, name: &str, len: usize) -> u64 {
        let inode_number = self.inode_next;
        self.inode_next += 1;
        self.inodes.insert(inode_number, Inode { bytes: vec![0; len], ..Inode::default() });
        self.change_names(NameChange::Add(name.to_owned(), inode_number));
        inode_number
    }

    /// Makes the directory changes durable and frees unlinked inodes, unless a fault is injected.
    pub(super) fn sync_directory(&mut self) -> io::Result<()> {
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
    pub(super) fn sync(&mut self, inode_number: u64) -> io::Result<()> {
        let lacks_space = std::mem::take(&mut self.lacks_space_once);
        self.count_operation()?;
        let fails = self.should_fail_sync();
        let is_full = self.occurs(self.faults.full_syncs) || lacks_space;
        let Some(inode) = self.inodes.get_mut(&inode_number) else { return Ok(()) };

        if fails {
            inode.buffered.clear();
            // As in Linux, the sectors now count as clean although they were not written. Keep the
            // durable (first) version of each, to which a power cut reverts.
            for (sector, versions) in std::mem::take(&mut inode.dirty_sectors) {
                if let Some(durable_version) = versions.into_iter().next() {
                    inode.failed_sectors.insert(sector, durable_version);
                }
            }
            return Err(io::Error::other("simulated sync failure"));
        }
        if is_full && !inode.dirty_sectors.is_empty() {
            return Err(io::ErrorKind::StorageFull.into());
        }

        inode.buffered.clear();
        self.syncs += 1;
        self.written_bytes += inode.dirty_block_bytes();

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
        inode.set_sector(*sector, &versions[DURABLE_VERSION]);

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
    pub(super) fn rot(&mut self) -> Option<(String, usize)> {
        let name_and_len = |(name, inode): (&String, &u64)| {
            let len = self.inodes.get(inode)?.bytes.len();
            (len > 0).then(|| (name.clone(), len))
        };
        let files: Vec<_> = self.names.iter().filter_map(name_and_len).collect();
        if files.is_empty() {
            return None;
        }

        let (name, len) = files[self.random_index(files.len())].clone();
        let offset = self.random_index(len);
        let bit = self.random_below(u8::BITS.into());
        self.flip(&name, offset, 1 << bit);
        Some((name, offset))
    }

    /// Corrupts one byte of a file by XOR with `mask`, in the current contents and in all old
    /// versions of the sector.
    pub(super) fn flip(&mut self, name: &str, offset: usize, mask: u8) {
        let inode = self.names.get(name).expect("the file exists");
        let inode = self.inodes.get_mut(inode).expect("a name has an inode");
        inode.bytes[offset] ^= mask;

        let sector = offset / SECTOR_BYTES;
        let index = offset % SECTOR_BYTES;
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
