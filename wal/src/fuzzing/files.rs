//! The body of the fuzz target `wal_files`, which changes the files of a valid data directory: log
//! segments, their footers, the commit hint, a snapshot, and a partly received snapshot.

use super::fix_checksums;
use crate::disk::{Disk, SECTOR_BYTES, memory::MemoryDisk};
use crate::log::append::Batch;
use crate::log::commit_hint::CommitHint;
use crate::log::footer::footer_sequence;
use crate::log::format::{CRC_BYTES, HEADER_BYTES, Identity, salt, seeded_crc};
use crate::log::segment::segment_sequence;
use crate::log::{Options, Wal};
use crate::recovery::salvage::Salvage;
use crate::snapshot::{Snapshot, Snapshots};
use bytes::Bytes;
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogStart, LogTime, SnapshotMeta, Term};
use std::sync::{Arc, LazyLock};

/// The names and contents of the files in a directory.
type Files = Vec<(String, Vec<u8>)>;

const OPTIONS: Options = Options { segment_bytes: Options::SEGMENT_BYTES_MIN };
const ENTRY_COUNT: u64 = 12;
const ENTRIES_PER_TERM: u64 = 4;
/// The bit of an edit's first byte that leaves the file's checksums uncorrected.
const KEEP_CHECKSUMS: u8 = 0x80;
/// The offset that makes an edit a rename.
const RENAME_OFFSET: usize = 0xffff;
const RESIZED_BYTES_MAX: usize = 2_048;

static VALID_FILES: LazyLock<Files> = LazyLock::new(valid_files);

/// Applies the edits in `data` to a valid directory, and opens its log and its snapshots. Checks
/// that opening twice has the same result, that the log returns no entry under a wrong index, that
/// the salvage of a corrupt log keeps a prefix, and that a snapshot is saved as the bytes that it
/// was read from. Returns whether the whole log, the commit index and both snapshots were found.
///
/// An edit is a byte that selects a file, an offset (`u16`), a length (`u8`) and that many bytes to
/// write. The length 0 resizes the file to the offset, and the offset `0xffff` renames the file.
/// The checksums of the edited file are then corrected, unless the first byte is 128 or more.
///
/// Each edit also selects accidental corruption for a second copy, which must lose no entry
/// silently.
///
/// # Panics
/// If a check fails.
pub fn fuzz_files(mut data: &[u8]) -> bool {
    let mut files = VALID_FILES.clone();
    let mut corrupt_files = VALID_FILES.clone();
    while let Some((&[selector, low, high, length], rest)) = data.split_first_chunk() {
        let (patch, later_edits) = rest.split_at(rest.len().min(length.into()));
        data = later_edits;

        let position = usize::from(selector & !KEEP_CHECKSUMS) % VALID_FILES.len();
        let offset = usize::from(u16::from_le_bytes([low, high]));
        corrupt_segment(&mut corrupt_files[position], offset, length);

        let (name, bytes) = &mut files[position];
        match offset {
            RENAME_OFFSET => *name = String::from_utf8_lossy(patch).into_owned(),
            offset if length == 0 => bytes.resize(offset % RESIZED_BYTES_MAX + 1, 0),
            offset => {
                let start = offset % bytes.len();
                for (old, new) in bytes[start..].iter_mut().zip(patch) {
                    *old = *new;
                }
            }
        }

        if selector & KEEP_CHECKSUMS == 0 {
            correct_checksums(name, bytes);
        }
    }

    check_no_silent_loss(&create_disk(&corrupt_files));

    let disk = create_disk(&files);
    let is_log_complete = check_log(&disk, &files);
    let are_snapshots_complete = check_snapshots(&disk);
    is_log_complete && are_snapshots_complete
}

/// Corrupts a file at `offset` if it is a segment. `kind` selects a lost tail, a zeroed tail or a
/// flipped bit. The input supplies no bytes, with which a fuzzer would forge valid records.
fn corrupt_segment((name, bytes): &mut (String, Vec<u8>), offset: usize, kind: u8) {
    if segment_sequence(name).is_none() {
        return;
    }

    let offset = offset % bytes.len();
    match kind {
        0 => bytes.truncate(offset + 1),
        1 => bytes[offset..].fill(0),
        _ => bytes[offset] ^= 1 << (kind % 8),
    }
}

/// Checks that a synced log with corrupt segments is refused or complete. Its corrupt segments may
/// be discarded only for a snapshot that covers every lost entry.
fn check_no_silent_loss(disk: &Arc<dyn Disk>) {
    let open = || Wal::open(Arc::clone(disk), OPTIONS).map(|(wal, _)| wal);
    let assert_complete_after = |wal: Wal, snapshot_index: u64| {
        for index in snapshot_index + 1..=ENTRY_COUNT {
            let id = wal.entry(Index(index)).ok().map(|entry| entry.id);
            assert_eq!(id, Some(entry_id(index)), "a durable entry is never lost silently");
        }
    };

    if let Ok(wal) = open() {
        return assert_complete_after(wal, 0);
    }

    // A refusal changes nothing, so this finds the earliest snapshot that is accepted.
    for index in 1..=ENTRY_COUNT {
        let snapshot = LogStart { id: entry_id(index), time: LogTime(index) };
        if Wal::discard_corrupt_segments(disk, OPTIONS, snapshot, |_| true).unwrap_or(false) {
            return assert_complete_after(open().expect("the corruption is discarded"), index);
        }
    }
}

fn create_disk(files: &Files) -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    for (name, bytes) in files {
        // An edit may have produced an invalid or duplicate name.
        if let Ok(file) = disk.create(name, bytes.len() as u64) {
            file.write(0, &[bytes]).expect("the bytes fit");
        }
    }
    disk
}

/// Opens or salvages the log on `disk`, which was created from `files`, and asserts that the result
/// is consistent. Returns whether all entries and the commit index were found.
fn check_log(disk: &Arc<dyn Disk>, files: &Files) -> bool {
    let Ok((wal, first)) = Wal::open_fast(Arc::clone(disk), OPTIONS) else {
        if let Ok(salvage) = Salvage::plan(disk, OPTIONS, None) {
            let entries = salvage.entries().expect("the entries to keep are readable");
            assert!(entries.iter().map(|entry| entry.id.index.0).eq(1..=salvage.kept().index.0));
        }
        return false;
    };

    // A footer may list wrong locations, which reading must detect.
    let indexes = (first.start.id.index.0..first.last.index.0).map(|index| Index(index + 1));
    let mut count = 0;
    for index in indexes {
        if let Ok(entry) = wal.entry(index) {
            assert_eq!(index, entry.id.index);
            count += 1;
        }
    }

    let hint = CommitHint::open(Arc::clone(disk), first.identity);
    assert!(hint.committed_entries().is_sorted_by(|a, b| a >= b));

    drop(wal);
    let mut second = Wal::open_fast(Arc::clone(disk), OPTIONS).ok().map(|(_, second)| second);
    // Only the first recovery can find a torn tail.
    if let Some(second) = &mut second {
        second.torn.clone_from(&first.torn);
    }
    if second.as_ref() != Some(&first) {
        // A footer that contradicts its segment is trusted until that segment becomes the last one.
        let scanned = Wal::open(create_disk(files), OPTIONS).ok().map(|(_, scanned)| scanned);
        assert_ne!(scanned, Some(first), "recovery is idempotent, but then finds {second:?}");
        return false;
    }

    count == ENTRY_COUNT && !hint.committed_entries().is_empty()
}

/// Opens the snapshots on `disk`, and asserts that the result is consistent. Returns whether both a
/// complete and a partly received snapshot were found.
fn check_snapshots(disk: &Arc<dyn Disk>) -> bool {
    let open = || Snapshots::open_checked(Arc::clone(disk)).map(|(_, new, part)| (new, part)).ok();
    let Some((snapshot, partial)) = open() else { return false };
    assert_eq!(open(), Some((snapshot.clone(), partial.clone())), "opening is idempotent");
    assert!(partial.iter().all(|partial| partial.stored <= partial.length));

    // Saving the snapshot again must reproduce the file that it was read from.
    let Some(snapshot) = snapshot else { return false };
    let copy: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    save(&copy, &snapshot);
    let (_, saved) = read_files(&*copy).remove(0);
    assert!(read_files(&**disk).iter().any(|(_, bytes)| *bytes == saved), "{snapshot:?}");

    partial.is_some()
}

/// Corrects the checksums of a file, whose name determines its format.
fn correct_checksums(name: &str, bytes: &mut [u8]) {
    // Offsets within a file, or within one of its two slots.
    const FOOTER_CRC: usize = 8;
    const CRC_AFTER_VERSION: usize = 12;
    const COMMIT_END: usize = 32;
    const SYNC_POINT_END: usize = 160;
    const PROGRESS_END: usize = 64;

    let length = bytes.len();
    let identity = Identity::default();
    if let Some(sequence) = segment_sequence(name) {
        if let Some((covered, rest)) = bytes.split_at_mut_checked(HEADER_BYTES - CRC_BYTES) {
            for (old, new) in rest.iter_mut().zip(seeded_crc(covered, 0).to_le_bytes()) {
                *old = new;
            }
        }
        fix_checksums(bytes, salt(&identity, sequence));
    } else if let Some(sequence) = footer_sequence(name) {
        correct_crc(bytes, FOOTER_CRC, length, salt(&identity, sequence));
    } else if name.ends_with(".holm") {
        correct_crc(bytes, CRC_AFTER_VERSION, length, 0);
    } else {
        // The commit hint and the progress file of a snapshot transfer have one slot per sector.
        for slot in [0, SECTOR_BYTES] {
            if name == "committed" {
                let commit_end = slot + COMMIT_END;
                correct_crc(bytes, slot + CRC_AFTER_VERSION, commit_end, salt(&identity, 0));
                correct_crc(bytes, commit_end + CRC_AFTER_VERSION, slot + SYNC_POINT_END, 0);
            } else {
                correct_crc(bytes, slot + CRC_AFTER_VERSION, slot + PROGRESS_END, 0);
            }
        }
    }
}

/// Corrects the CRC at `offset`, which covers the bytes after it up to `end`, if those exist.
fn correct_crc(bytes: &mut [u8], offset: usize, end: usize, seed: u32) {
    let start = offset + CRC_BYTES;
    if let Some(covered) = bytes.get(start..end) {
        let crc = seeded_crc(covered, seed);
        bytes[offset..start].copy_from_slice(&crc.to_le_bytes());
    }
}

/// Builds a directory with a log, its footers and commit hint, a snapshot and a partial snapshot.
fn valid_files() -> Files {
    const ENTRY_DATA: &[u8] = &[7; 120];
    const SAVED_SNAPSHOT_INDEX: u64 = 2;
    const PARTIAL_SNAPSHOT_INDEX: u64 = 20;
    const RECEIVED_BYTES: u64 = b"state".len() as u64;

    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());

    let mut wal = Wal::create(Arc::clone(&disk), OPTIONS, Identity::default()).expect("a new log");
    wal.keep_footers();
    for index in 1..=ENTRY_COUNT {
        let time = LogTime(index);
        let data = Bytes::from_static(ENTRY_DATA);
        let entries = &[Entry { id: entry_id(index), time, kind: EntryKind::Command, data }];
        let hard_state = Some(holm_raft_core::HardState { term: entry_id(index).term, vote: None });
        wal.append(&Batch { entries, hard_state, ..Batch::default() }).expect("the entry fits");
        wal.sync().expect("the disk is intact");
    }

    let hint = CommitHint::for_wal(&wal).expect("the disk is intact");
    hint.job(entry_id(ENTRY_COUNT)).expect("no job is running")().expect("the disk is intact");

    // The part that has not arrived is zero, so the incomplete file has the final checksum.
    let snapshot = |index| {
        let meta = SnapshotMeta { last: entry_id(index), ..SnapshotMeta::default() };
        Snapshot::new(meta, Bytes::from_static(b"state\0\0\0"))
    };
    let snapshots = save(&disk, &snapshot(SAVED_SNAPSHOT_INDEX));
    let first_chunk = snapshot(PARTIAL_SNAPSHOT_INDEX).chunk(0, RECEIVED_BYTES);
    snapshots.store_job(vec![first_chunk])().expect("the disk is intact");

    let mut files = read_files(&*disk);
    files.retain(|(name, _)| !name.starts_with("spare-"));
    files
}

const fn entry_id(index: u64) -> EntryId {
    EntryId::new(Term(1 + index / ENTRIES_PER_TERM), Index(index))
}

fn save(disk: &Arc<dyn Disk>, snapshot: &Snapshot) -> Snapshots {
    let (snapshots, ..) = Snapshots::open(Arc::clone(disk)).expect("there is no snapshot yet");
    snapshots.save_job(snapshot)().expect("the disk is intact");
    snapshots
}

fn read_files(disk: &dyn Disk) -> Files {
    let read = |name: String| {
        let file = disk.open(&name).expect("the file is listed");
        let length = usize::try_from(file.len()).expect("the file is small");
        (name, file.copy(0, length).expect("the disk is intact").to_vec())
    };
    disk.list().expect("the disk is intact").into_iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seeds select files by their positions in this list.
    #[test]
    fn valid_files_have_every_format() {
        let kinds = VALID_FILES.iter().map(|(name, _)| name.split('-').next().unwrap());
        let expected = "committed footer footer receiving receiving.progress segment segment \
                        segment snapshot";
        assert_eq!(kinds.collect::<Vec<_>>().join(" "), expected);
    }
}
