//! A log with a commit note must report every loss of synced records, and [`Salvage`] must rebuild
//! it without inventing entries or forgetting a vote, even if the power fails meanwhile.

use crate::disk::sim::SimDisk;
use crate::format::{ALIGN, BEGIN_BYTES};
use crate::segment::segment_sequence;
use crate::{Batch, CommitNote, Error, Identity, Options, Salvage, Wal};
use holm_raft_core::{
    Entry, EntryId, EntryKind, HardState, Index, LogStart, LogTime, MemberId, Term, split_mix,
};

const OPTIONS: Options = Options { segment_bytes: 1024 };

/// A log that was written and synced.
struct History {
    disk: SimDisk,
    random: u64,
    /// The entries after each write.
    logs: Vec<Vec<Entry>>,
    hard_state: HardState,
    snapshot: Option<LogStart>,
    /// Whether the corruption is confined to entries that the snapshot covers.
    is_covered: bool,
}

impl History {
    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(split_mix(&mut self.random) % bound as u64).expect("below a usize")
    }

    /// Writes votes, entries and truncations, and takes a snapshot of the committed entries.
    fn written(seed: u64) -> Result<Self, Error> {
        let disk = SimDisk::new(seed, SimDisk::at_once());
        let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default())?;
        let note = CommitNote::of(&wal)?;
        let (logs, hard_state) = (Vec::new(), HardState { term: Term(1), vote: None });
        let mut history =
            Self { disk, random: seed, logs, hard_state, snapshot: None, is_covered: false };
        let (mut log, mut committed) = (Vec::<Entry>::new(), 0);
        for step in 0..=history.below(24) {
            let mut batch = Batch::default();
            if step == 0 || history.below(3) == 0 {
                let vote = (history.below(2) == 0).then(MemberId::default);
                history.hard_state = HardState { term: history.hard_state.term.next(), vote };
                batch.hard_state = Some(history.hard_state);
                let kept = committed + history.below(log.len() - committed + 1);
                batch.truncate = (kept < log.len()).then_some(Index(kept as u64 + 1));
                log.truncate(kept);
            }
            let first = log.len();
            for _ in 0..history.below(3) + usize::from(batch.truncate.is_some()) {
                let id = EntryId::new(history.hard_state.term, Index(log.len() as u64 + 1));
                let data = format!("entry {id};").repeat(1 + history.below(9)).into();
                log.push(Entry { id, time: LogTime(0), kind: EntryKind::Command, data });
            }
            wal.append(&Batch { entries: &log[first..], ..batch })?;
            let synced = note.begin_sync(&mut wal).expect("a write is not durable")();
            wal.finish_sync(synced)?;
            history.logs.push(log.clone());
            committed += history.below(log.len() - committed + 1);
        }
        if let Some(last) = log[..committed].last() {
            note.job(last.id).expect("no job is running")().expect("it always succeeds");
        }
        let covered = history.below(committed.max(1)).checked_sub(1);
        history.snapshot = covered.map(|at| LogStart { id: log[at].id, time: LogTime(0) });
        // As the kernel does after a while.
        let note = history.disk.attach().open("committed").and_then(|file| file.sync());
        note.map_err(Error::io("syncing", "the note"))?;
        Ok(history)
    }

    fn last_log(&self) -> &[Entry] {
        self.logs.last().expect("there is a write")
    }

    /// Flips a bit in a segment, zeroes a part of it, truncates it, or deletes it.
    fn corrupt(&mut self) -> std::io::Result<()> {
        let disk = self.disk.attach();
        let mut names = disk.list()?;
        names.retain(|name| segment_sequence(name).is_some());
        let name = names.swap_remove(self.below(names.len()));
        let mut bytes = disk.open(&name)?.copy(0, 1024)?.to_vec();
        let offset = BEGIN_BYTES + self.below(1024 - BEGIN_BYTES);
        match self.below(6) {
            0 => bytes.truncate(offset - self.below(2) * BEGIN_BYTES),
            1 => bytes.clear(),
            2 => bytes[offset / 512 * 512..][..512].fill(0),
            3 => bytes[offset..].fill(0),
            4 => bytes[offset] ^= 4,
            _ => {
                let count = self.snapshot.map_or(0, |snapshot| snapshot.id.index.0);
                let covered = self.last_log().iter().filter(|entry| entry.id.index.0 <= count);
                let find =
                    |entry: &Entry| bytes.windows(entry.data.len()).position(|it| it == entry.data);
                let offsets: Vec<usize> = covered.filter_map(find).collect();
                self.is_covered = !offsets.is_empty();
                // In the record's head, or in its data.
                let offset = offsets.get(self.below(offsets.len().max(1))).copied();
                bytes[offset.map_or(0, |data| data - self.below(6) * ALIGN)] ^= 4;
            }
        }
        disk.remove(&name)?;
        if !bytes.is_empty() {
            let file = disk.create(&name, bytes.len() as u64)?;
            file.write(0, &[&bytes]).and_then(|()| file.sync())?;
        }
        disk.sync_directory()
    }

    /// Opens the log as a member does.
    fn open(&self) -> Result<Wal, Error> {
        let disk = self.disk.attach();
        if let Err(Error::Damaged { .. } | Error::Missing { .. } | Error::Absent) =
            Wal::open(self.disk.attach(), OPTIONS)
        {
            Salvage::plan(&disk, OPTIONS, self.snapshot)?.apply()?;
        }
        Wal::open(disk, OPTIONS).map(|(wal, _)| wal)
    }

    /// Compares the opened log with what was written.
    fn check(&self, wal: &Wal) -> Result<(), String> {
        let text = |error: Error| error.to_string();
        let first = wal.start().id.index.0 + 1;
        let entries = (first..=wal.last().index.0).map(|index| wal.entry(Index(index)));
        let entries: Vec<Entry> = entries.collect::<Result<_, _>>().map_err(text)?;
        let skipped = usize::try_from(first - 1).expect("a short log");
        let begins =
            |log: &Vec<Entry>| log.get(skipped..).is_some_and(|it| it.starts_with(&entries));
        let written = self.last_log().last().map_or(EntryId::ZERO, |entry| entry.id);
        let (last, lost) = (wal.last(), CommitNote::of(wal).map_err(text)?.lost());
        if wal.hard_state() != self.hard_state {
            Err(format!("{} was written, and {} is found", self.hard_state, wal.hard_state()))
        } else if !self.logs.iter().any(begins) {
            Err(format!("the log never had the entries up to {last}"))
        } else if last != written && (lost != written || self.is_covered) {
            Err(format!(
                "{written} was written, the log ends at {last}, and {lost} is noted as lost"
            ))
        } else {
            Ok(())
        }
    }
}

/// Writes a log, corrupts it, and opens it, with a power cut during the first attempt.
///
/// # Errors
/// If the log lacks anything without a record of the loss, or has entries that it never had.
pub(crate) fn survives(seed: u64) -> Result<(), String> {
    let mut history = History::written(seed).map_err(|error| error.to_string())?;
    history.corrupt().map_err(|error| error.to_string())?;
    let operations = history.below(24) as u64;
    history.disk.stop_after(history.disk.operations() + operations);
    drop(history.open());
    history.disk.power_cut();
    history.check(&history.open().map_err(|error| error.to_string())?)
}

#[test]
fn corrupt_log_after_salvage_keeps_its_vote_and_records_every_loss() {
    for seed in 0..10_000 {
        survives(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
fn salvage_without_the_last_configuration_reports_a_lost_membership_change() {
    for (corrupt_index, is_lost) in [(2, false), (3, true), (4, false)] {
        let disk = SimDisk::new(1, SimDisk::at_once());
        let mut wal = Wal::create(disk.attach(), OPTIONS, Identity::default()).unwrap();
        for index in 1..=4 {
            let kind = if index % 2 == 1 { EntryKind::Configuration } else { EntryKind::Noop };
            let (id, data) = (EntryId::new(Term(0), Index(index)), bytes::Bytes::new());
            let entries = [Entry { id, time: LogTime(0), kind, data }];
            wal.append(&Batch { entries: &entries, ..Batch::default() }).unwrap();
        }
        wal.sync().unwrap();
        CommitNote::of(&wal).unwrap();
        disk.flip(
            "segment-00000001.wal",
            BEGIN_BYTES + (corrupt_index - 1) * crate::format::ENTRY_BYTES,
            1,
        );
        let salvage = Salvage::plan(&disk.attach(), OPTIONS, None).unwrap();
        assert_eq!(salvage.has_lost_membership_change(), is_lost, "entry {corrupt_index}");
    }
}
