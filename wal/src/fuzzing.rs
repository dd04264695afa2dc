//! The bodies of the fuzz targets: `wal_recovery` opens arbitrary bytes as a segment,
//! `wal_operations` runs random operation histories with crashes (see `crash`), `wal_files` edits
//! the files of a data directory (see `files`), and `wal_real_files` runs operations on the file
//! system (see `real`).

#[cfg(test)]
mod corruption;
pub(crate) mod crash;
pub(crate) mod files;
mod model;
#[cfg(test)]
mod mutations;
pub(crate) mod real;

use crate::disk::{Disk, memory::MemoryDisk};
use crate::log::append::Batch;
use crate::log::format::{
    ALIGN, CRC_BYTES, HEADER_BYTES, Header, Identity, RECORD_HEADER_BYTES, Trailer, checksum,
    header_checksum, record_field, seed, u32_at,
};
use crate::log::segment::segment_name;
use crate::log::{Options, Wal};
use holm_raft_core::{Entry, EntryId, EntryKind, Term};
use std::sync::Arc;

const SEGMENT_BYTES: usize = 16 << 10;

/// The body of the fuzz target `wal_recovery`: opens a log whose only segment has `data` as its
/// body.
///
/// Checks that the recovered entries are readable, that a second recovery has the same result, and
/// that the log accepts an append. If the first byte is even, the checksums of everything that
/// looks like a record are fixed up first, because random checksums would almost never match.
/// Returns a lower bound on the number of accepted records.
///
/// # Panics
/// If recovery violates an invariant.
pub fn fuzz_recovery(data: &[u8]) -> usize {
    let Some((mode, body)) = data.split_first() else { return 0 };

    let header =
        Header { identity: Identity::default(), sequence: 1, base: 0, trailer: Trailer::Zeroes };
    let mut image = header.encode().to_vec();
    image.extend_from_slice(&body[..body.len().min(SEGMENT_BYTES - HEADER_BYTES)]);
    image.resize(SEGMENT_BYTES, 0);
    let fixed_count = if mode % 2 == 0 { fix_checksums(&mut image, header.salt()) } else { 0 };

    let disk = disk_with(&image);
    let options = Options { segment_bytes: SEGMENT_BYTES as u64 };
    let Ok((mut wal, first)) = Wal::open(disk.clone(), options.clone()) else { return 0 };
    for index in first.start.id.index.0 + 1..=first.last.index.0 {
        let entry = wal.entry(index.into()).expect("recovered entries are readable");
        assert_eq!(Some(entry.id.term), wal.term(entry.id.index));
    }

    drop(wal);
    let (reopened, mut second) =
        Wal::open(disk.clone(), options.clone()).expect("the log is intact");
    // Only the first recovery can find a torn tail, so exclude that field from the comparison.
    second.torn.clone_from(&first.torn);
    assert_eq!(first, second, "recovery is idempotent");
    wal = reopened;

    // Skip the append if the next index would be too close to overflowing.
    if first.last.index.0 >= u64::MAX - 2 {
        return fixed_count;
    }

    // The maximum term is valid after any recovered entry.
    let id = EntryId::new(Term(u64::MAX), first.last.index.next());
    let entry = Entry { id, time: first.last_time, kind: EntryKind::Noop, data: "new".into() };
    wal.append(&Batch { entries: std::slice::from_ref(&entry), ..Batch::default() })
        .expect("the entry fits");
    // An append that starts a new segment survives a restart only after a sync.
    wal.sync().expect("the disk does not fail");

    drop(wal);
    let (wal, third) = Wal::open(disk, options).expect("the log is intact");
    assert_eq!((third.last, third.torn), (id, None));
    assert_eq!(wal.entry(id.index).expect("it was just written"), entry);

    // The log was opened, so it has at least its state record.
    fixed_count.max(1)
}

/// Fixes up the checksums of everything in a segment image that looks like a record. Returns the
/// number of such records.
fn fix_checksums(image: &mut [u8], salt: u32) -> usize {
    let mut offset = HEADER_BYTES;
    let mut count = 0;
    while let Some(header) = image.get(offset..offset + RECORD_HEADER_BYTES) {
        let length = u32_at(header, record_field::LENGTH);
        let Ok(length) = usize::try_from(length) else { return count };
        if length == 0 {
            return count;
        }

        let end = (offset + RECORD_HEADER_BYTES).saturating_add(length);
        let end = end.checked_next_multiple_of(ALIGN).unwrap_or(usize::MAX);
        let Some(record) = image.get_mut(offset..end) else { return count };

        let header = record.first_chunk().expect("a record has a header");
        let check = header_checksum(header, seed(salt, offset));
        record[record_field::HEADER_CHECKSUM].copy_from_slice(&check.to_le_bytes());
        let crc = checksum(record, seed(salt, offset));
        record[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());

        offset = end;
        count += 1;
    }
    count
}

/// Returns a disk whose only file is the first log segment, with the contents `image`.
fn disk_with(image: &[u8]) -> Arc<dyn Disk> {
    let disk = MemoryDisk::new();
    let file = disk.create(&segment_name(1), image.len() as u64).expect("an empty disk");
    file.write(0, &[image]).expect("it fits");
    Arc::new(disk)
}

/// Generates `len` pseudorandom bytes from `seed` with SplitMix64.
#[must_use]
pub fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed;
    let mut next = || holm_raft_core::split_mix(&mut state).to_le_bytes();
    let mut bytes: Vec<u8> = (0..len.div_ceil(size_of::<u64>())).flat_map(|_| next()).collect();
    bytes.truncate(len);
    bytes
}
