//! `Inode`: one file of the simulated disk, with the old versions of its unsynced sectors.

use crate::disk::SECTOR_BYTES;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The position of the durable version among the old versions of a sector.
pub(super) const DURABLE_VERSION: usize = 0;
/// The number of old versions of a sector that are kept between two syncs: the durable version and
/// the latest versions.
const VERSIONS_MAX: usize = 4;

/// The contents of a file in the page cache, and the older contents that a crash can restore.
#[derive(Clone, Default)]
pub(super) struct Inode {
    pub(super) bytes: Vec<u8>,
    /// The offset and the previous bytes of each write that is still buffered in the process.
    pub(super) buffered: Vec<(usize, Vec<u8>)>,
    pub(super) has_volatile_length: bool,
    /// The old versions of each unsynced sector: first the durable version, then the versions that
    /// later writes replaced.
    pub(super) dirty_sectors: BTreeMap<usize, Vec<Vec<u8>>>,
    /// The durable version of each sector whose sync failed. The page cache marks such sectors as
    /// clean, so later syncs skip them.
    pub(super) failed_sectors: BTreeMap<usize, Vec<u8>>,
    /// Bytes before this offset must not be written while other clones of `reader_token` exist.
    pub(super) borrowed_end: usize,
    pub(super) reader_token: Arc<()>,
}

impl Inode {
    /// Returns the bytes that a sync writes, on a file system with blocks of 4 KiB.
    pub(super) fn dirty_block_bytes(&self) -> u64 {
        const BLOCK_BYTES: usize = 4 << 10;

        let blocks = self.dirty_sectors.keys().map(|sector| sector * SECTOR_BYTES / BLOCK_BYTES);
        let mut previous = None;
        (blocks.filter(|block| previous.replace(*block) != Some(*block)).count() * BLOCK_BYTES)
            as u64
    }

    pub(super) fn sector_range(&self, sector: usize) -> Range<usize> {
        sector * SECTOR_BYTES..self.bytes.len().min((sector + 1) * SECTOR_BYTES)
    }

    pub(super) fn set_sector(&mut self, sector: usize, version: &[u8]) {
        let range = self.sector_range(sector);
        self.bytes[range].copy_from_slice(version);
    }

    /// Undoes all buffered writes but the first `kept_count`.
    pub(super) fn lose_buffered_writes(&mut self, kept_count: usize) {
        for (start, old) in self.buffered.drain(kept_count..).rev() {
            let end = start + old.len();
            self.bytes[start..end].copy_from_slice(&old);

            // The kernel never had these versions, so a power cut must not bring them back.
            let sectors = start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES);
            for (_, versions) in self.dirty_sectors.range_mut(sectors) {
                versions.truncate(DURABLE_VERSION + 1);
            }
        }
    }

    /// Reverts each sector whose sync failed to its durable version.
    pub(super) fn lose_failed_sectors(&mut self) {
        for (sector, old) in std::mem::take(&mut self.failed_sectors) {
            self.set_sector(sector, &old);
        }
    }

    /// Writes the slices at offset `start`, and saves the old version of each affected sector for a
    /// later power cut.
    pub(super) fn write(&mut self, start: usize, slices: &[&[u8]]) {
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
