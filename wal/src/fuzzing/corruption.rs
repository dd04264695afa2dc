//! Checks that corruption of durable data is reported and never truncated away. The exceptions are
//! segments that a snapshot covers, which may be discarded, and corruption after the durable data.
//!
//! Also checks two properties: a log reports every loss of synced records; and
//! [`Salvage`] rebuilds the log without inventing entries or forgetting a vote, even if the power
//! fails during the salvage.

use super::random_bytes;
use crate::disk::{SECTOR_BYTES, sim::SimDisk};
use crate::error::Error;
use crate::log::append::Batch;
use crate::log::commit_hint::CommitHint;
use crate::log::format::{ALIGN, Identity, PREAMBLE_BYTES};
use crate::log::segment::segment_sequence;
use crate::log::{Options, Wal};
use crate::recovery::salvage::Salvage;
use holm_raft_core::{
    Entry, EntryId, EntryKind, HardState, Index, LogStart, LogTime, MemberId, Term, split_mix,
};

const SEGMENT_BYTES: usize = 1024;
const OPTIONS: Options = Options { segment_bytes: SEGMENT_BYTES as u64 };
/// The length of the log in which a bit is flipped.
const BIT_FLIP_ENTRIES: usize = 12;
/// The maximum number of writes to a log that is salvaged.
const WRITES_MAX: usize = 24;
/// The first attempt at a salvage is interrupted within this many disk operations.
const SALVAGE_CRASH_OPERATIONS: usize = 24;
const FLIPPED_BIT: u8 = 1 << 2;

/// Writes a log, syncing each batch, then flips a random bit and reopens the log. If corruption is
/// reported, also tries to discard the corrupt segments with the help of a snapshot.
///
/// # Errors
/// If an entry is silently lost, or an entry that the snapshot does not cover is discarded.
pub(crate) fn check_bit_flip(seed: u64) -> Result<(), String> {
    let disk = SimDisk::new(seed, SimDisk::inline_runner());
    let to_message = |error: Error| error.to_string();
    let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).map_err(to_message)?;

    let lengths = random_bytes(seed, BIT_FLIP_ENTRIES);
    for (index, length) in (1_u64..).zip(&lengths) {
        let id = self::entry_id(index);
        let data = vec![*length; usize::from(*length) * 2].into();
        let entry = Entry { id, time: LogTime(index), kind: EntryKind::Command, data };
        wal.append(&Batch { entries: &[entry], ..Batch::default() }).map_err(to_message)?;
        wal.sync().map_err(to_message)?;
    }
    drop(wal);
    let entry_count = lengths.len() as u64;

    // `rot` flips one random bit in a random file.
    let (name, offset) = disk.rot().ok_or("an empty disk")?;

    let operations_before = disk.operations();
    match Wal::open(disk.attach(), OPTIONS) {
        Ok((wal, _)) => {
            let last = wal.last().index;
            if last < Index(entry_count) {
                return Err(format!(
                    "{name} was corrupted at {offset}, and the log ends at {last}"
                ));
            }
            Ok(())
        }
        Err(Error::Damaged { .. }) if disk.operations() == operations_before => {
            // Choose the last index of a hypothetical snapshot.
            let snapshot = 1 + seed % entry_count;
            check_discard(&disk, snapshot, entry_count).map_err(|error| {
                format!("{name} was corrupted at {offset}, snapshot {snapshot}: {error}")
            })
        }
        Err(Error::Version { .. }) if disk.operations() == operations_before => Ok(()),
        Err(error) => Err(format!("{name} was corrupted at {offset}: {error}")),
    }
}

/// Tries to discard the corrupt segments, given a snapshot up to index `snapshot`. Checks that a
/// refusal writes nothing, and that the entries after the snapshot survive.
fn check_discard(disk: &SimDisk, snapshot: u64, entry_count: u64) -> Result<(), String> {
    let to_message = |error: Error| error.to_string();
    let start = LogStart { id: entry_id(snapshot), time: LogTime(snapshot) };
    let operations_before = disk.operations();
    let attached = disk.attach();

    // `|_| true` accepts the log's identity, whichever member it belongs to.
    if !Wal::discard_corrupt_segments(&attached, OPTIONS, start, |_| true).map_err(to_message)? {
        return if disk.operations() == operations_before {
            Ok(())
        } else {
            Err("a refusal modified the disk".to_owned())
        };
    }

    let (wal, _) = Wal::open(attached, OPTIONS).map_err(to_message)?;
    let remaining =
        (wal.start().id.index.0 + 1..=wal.last().index.0).map(|index| wal.entry(Index(index)));
    let remaining: Vec<EntryId> = remaining
        .map(|entry| entry.map(|entry| entry.id))
        .collect::<Result<_, _>>()
        .map_err(to_message)?;

    let is_preserved =
        (snapshot + 1..=entry_count).all(|index| remaining.contains(&entry_id(index)));
    if is_preserved { Ok(()) } else { Err(format!("the remaining entries are {remaining:?}")) }
}

const fn entry_id(index: u64) -> EntryId {
    EntryId::new(Term(1), Index(index))
}

#[test]
fn bit_flip_in_durable_data_is_reported() {
    for seed in 0..3_000 {
        check_bit_flip(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

/// A synced log on a simulated disk, with a record of what was written.
struct History {
    disk: SimDisk,
    rng_state: u64,
    /// The entries after each write.
    logs: Vec<Vec<Entry>>,
    hard_state: HardState,
    snapshot: Option<LogStart>,
    /// Whether the corruption is confined to entries that the snapshot covers.
    is_covered: bool,
}

impl History {
    fn random_below(&mut self, bound: usize) -> usize {
        usize::try_from(split_mix(&mut self.rng_state) % bound as u64).expect("below a usize")
    }

    /// Writes and syncs random votes, entries and truncations, and chooses a snapshot among the
    /// committed entries.
    fn generate(seed: u64) -> Result<Self, Error> {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default())?;
        let hint = CommitHint::for_wal(&wal)?;
        let hard_state = HardState { term: Term(1), vote: None };
        let mut history = Self {
            disk,
            rng_state: seed,
            logs: Vec::new(),
            hard_state,
            snapshot: None,
            is_covered: false,
        };

        let mut log = Vec::<Entry>::new();
        let mut committed = 0;
        for step in 0..=history.random_below(WRITES_MAX) {
            // A new term may truncate uncommitted entries.
            let mut batch = Batch::default();
            if step == 0 || history.random_below(3) == 0 {
                let vote = (history.random_below(2) == 0).then(MemberId::default);
                history.hard_state = HardState { term: history.hard_state.term.next(), vote };
                batch.hard_state = Some(history.hard_state);
                let kept = committed + history.random_below(log.len() - committed + 1);
                batch.truncate = (kept < log.len()).then_some(Index(kept as u64 + 1));
                log.truncate(kept);
            }

            let first = log.len();
            for _ in 0..history.random_below(3) + usize::from(batch.truncate.is_some()) {
                let id = EntryId::new(history.hard_state.term, Index(log.len() as u64 + 1));
                let data = format!("entry {id};").repeat(1 + history.random_below(9)).into();
                log.push(Entry { id, time: LogTime(0), kind: EntryKind::Command, data });
            }

            wal.append(&Batch { entries: &log[first..], ..batch })?;
            let sync_job = wal.begin_sync().expect("a write is not durable").into_job();
            wal.finish_sync(sync_job())?;

            history.logs.push(log.clone());
            committed += history.random_below(log.len() - committed + 1);
        }

        if let Some(last) = log[..committed].last() {
            // Record the last committed entry in the commit hint file, running the job at once.
            hint.job(last.id).expect("no job is running")().expect("it always succeeds");
        }

        // The position in `log` of the snapshot's last entry, or `None` for no snapshot.
        let covered = history.random_below(committed.max(1)).checked_sub(1);
        history.snapshot = covered.map(|index| LogStart { id: log[index].id, time: LogTime(0) });

        // Simulate the kernel's periodic writeback of the commit hint file.
        let hint = history.disk.attach().open("committed").and_then(|file| file.sync());
        hint.map_err(Error::io("syncing", "the commit hint"))?;
        Ok(history)
    }

    fn last_log(&self) -> &[Entry] {
        self.logs.last().expect("there is a write")
    }

    /// Corrupts a random 1,024-byte segment file. The six cases truncate the file, delete it, zero
    /// one 512-byte sector, zero its tail, flip a bit, or flip a bit in an entry that the snapshot
    /// covers. The last case sets `is_covered`, and flips a bit in byte 0 instead if the segment
    /// has no such entry.
    fn corrupt(&mut self) -> std::io::Result<()> {
        let disk = self.disk.attach();
        let mut names = disk.list()?;
        names.retain(|name| segment_sequence(name).is_some());
        let name = names.swap_remove(self.random_below(names.len()));
        let mut bytes = disk.open(&name)?.copy(0, SEGMENT_BYTES)?.to_vec();

        let offset = PREAMBLE_BYTES + self.random_below(SEGMENT_BYTES - PREAMBLE_BYTES);
        match self.random_below(6) {
            0 => bytes.truncate(offset - self.random_below(2) * PREAMBLE_BYTES),
            1 => bytes.clear(),
            2 => bytes[offset / SECTOR_BYTES * SECTOR_BYTES..][..SECTOR_BYTES].fill(0),
            3 => bytes[offset..].fill(0),
            4 => bytes[offset] ^= FLIPPED_BIT,
            _ => {
                let snapshot_index = self.snapshot.map_or(0, |snapshot| snapshot.id.index.0);
                let covered_entries =
                    self.last_log().iter().filter(|entry| entry.id.index.0 <= snapshot_index);
                let find = |entry: &Entry| {
                    bytes.windows(entry.data.len()).position(|slice| slice == entry.data)
                };
                let offsets: Vec<usize> = covered_entries.filter_map(find).collect();
                self.is_covered = !offsets.is_empty();

                // Corrupt either the record's header or its data.
                let offset = offsets.get(self.random_below(offsets.len().max(1))).copied();
                bytes[offset.map_or(0, |data| data - self.random_below(6) * ALIGN)] ^= FLIPPED_BIT;
            }
        }

        disk.remove(&name)?;
        if !bytes.is_empty() {
            let file = disk.create(&name, bytes.len() as u64)?;
            file.write(0, &[&bytes]).and_then(|()| file.sync())?;
        }
        disk.sync_directory()
    }

    /// Opens the log as a member does, salvaging the log if it is corrupt.
    fn open(&self) -> Result<Wal, Error> {
        let disk = self.disk.attach();
        if let Err(Error::Damaged { .. } | Error::Missing { .. } | Error::Absent) =
            Wal::open(self.disk.attach(), OPTIONS)
        {
            Salvage::plan(&disk, OPTIONS, self.snapshot)?.apply()?;
        }
        Wal::open(disk, OPTIONS).map(|(wal, _)| wal)
    }

    /// Checks a log after its salvage. The log must have the written hard state, and a prefix of
    /// the entries that it held after some write. If it ends early, the commit hint file must
    /// record the last written entry as lost. Corruption only in entries that the snapshot covers
    /// (`is_covered`) must lose nothing.
    fn check(&self, wal: &Wal) -> Result<(), String> {
        let to_message = |error: Error| error.to_string();
        let first = wal.start().id.index.0 + 1;
        let entries = (first..=wal.last().index.0).map(|index| wal.entry(Index(index)));
        let entries: Vec<Entry> = entries.collect::<Result<_, _>>().map_err(to_message)?;

        let skipped = usize::try_from(first - 1).expect("a short log");
        let has_prefix =
            |log: &Vec<Entry>| log.get(skipped..).is_some_and(|slice| slice.starts_with(&entries));
        let last_written = self.last_log().last().map_or(EntryId::ZERO, |entry| entry.id);
        let last = wal.last();
        let lost = CommitHint::for_wal(wal).map_err(to_message)?.lost();

        if wal.hard_state() != self.hard_state {
            Err(format!("{} was written, and {} is found", self.hard_state, wal.hard_state()))
        } else if !self.logs.iter().any(has_prefix) {
            Err(format!("the log never had the entries up to {last}"))
        } else if last != last_written && (lost != last_written || self.is_covered) {
            Err(format!(
                "{last_written} was written, the log ends at {last}, and {lost} is recorded as lost"
            ))
        } else {
            Ok(())
        }
    }
}

/// Writes a log, corrupts it, and salvages it, with a power cut during the first attempt.
///
/// # Errors
/// If the log has lost data without recording the loss, or contains entries that were never
/// written.
pub(crate) fn check_salvage(seed: u64) -> Result<(), String> {
    let mut history = History::generate(seed).map_err(|error| error.to_string())?;
    history.corrupt().map_err(|error| error.to_string())?;

    let operations = history.random_below(SALVAGE_CRASH_OPERATIONS) as u64;
    history.disk.stop_after(history.disk.operations() + operations);
    let _ = history.open();
    history.disk.power_cut();

    history.check(&history.open().map_err(|error| error.to_string())?)
}

#[test]
fn salvage_keeps_vote_and_records_loss() {
    for seed in 0..10_000 {
        check_salvage(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
fn salvage_reports_lost_membership_change() {
    for (corrupt_index, is_lost) in [(2, false), (3, true), (4, false)] {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).unwrap();
        for index in 1..=4 {
            let kind = if index % 2 == 1 { EntryKind::Configuration } else { EntryKind::Noop };
            let id = EntryId::new(Term(0), Index(index));
            let entries = [Entry { id, time: LogTime(0), kind, data: bytes::Bytes::new() }];
            wal.append(&Batch { entries: &entries, ..Batch::default() }).unwrap();
        }
        wal.sync().unwrap();
        disk.flip(
            "segment-00000001.wal",
            PREAMBLE_BYTES + (corrupt_index - 1) * crate::log::format::ENTRY_HEADER_BYTES,
            1,
        );
        let salvage = Salvage::plan(&disk.attach(), OPTIONS, None).unwrap();
        assert_eq!(salvage.has_lost_membership_change(), is_lost, "entry {corrupt_index}");
    }
}
