//! The reference model of the log: `Model` is one state, and `History` is the sequence of all
//! states, with a marker at the last acknowledged state.

use super::crash::{Choices, Queue, next_job};
use crate::disk::Job;
use crate::error::Error;
use crate::log::Wal;
use crate::log::append::Batch;
use holm_raft_core::{
    Entry, EntryId, EntryKind, HardState, Incarnation, Index, LogStart, LogTime, MemberId, NodeId,
    Term, WriteNumber,
};
use std::collections::VecDeque;
use std::io;

/// The logical contents of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Model {
    pub(super) hard_state: HardState,
    pub(super) start: LogStart,
    pub(super) entries: Vec<Entry>,
}

impl Model {
    pub(super) fn last(&self) -> EntryId {
        self.entries.last().map_or(self.start.id, |entry| entry.id)
    }

    /// Drops the entries up to `start`, or all entries if `start` is not among them.
    fn compact(&mut self, start: LogStart) {
        let contains_start = self.entries.iter().any(|entry| entry.id == start.id);
        self.entries.retain(|entry| contains_start && entry.id.index > start.id.index);
        self.start = start;
    }

    /// Reads the whole contents of `wal`.
    pub(super) fn from_wal(wal: &Wal) -> Result<Self, Error> {
        let start = wal.start();
        let last = wal.last();
        let entries = if last == start.id {
            Vec::new()
        } else {
            // `u64::MAX` means no limit on the bytes read.
            wal.entries(start.id.index.next()..=last.index, u64::MAX)?
        };
        Ok(Self { hard_state: wal.hard_state(), start, entries })
    }
}

/// A sync in flight: the job has not run yet, or its result has not been passed to `finish_sync`
/// yet.
enum PendingSync {
    Started(Job),
    Finished(io::Result<()>),
}

/// A batch that owns its entries.
#[derive(Default)]
struct OwnedBatch {
    hard_state: Option<HardState>,
    compact: Option<LogStart>,
    truncate: Option<Index>,
    entries: Vec<Entry>,
}

/// The states that a log has passed through, one per record. Recovery must find the last
/// acknowledged state or a later state.
pub(super) struct History {
    states: Vec<Model>,
    acknowledged: usize,
    /// The index in `states` for each write number, starting with write number 0.
    state_index_by_write: Vec<usize>,
    sync: Option<PendingSync>,
    /// Entries that a simulated reader holds, each with its expected contents. Held entries must
    /// never change.
    held: VecDeque<(Entry, Entry)>,
}

impl History {
    pub(super) fn new(model: Model) -> Self {
        Self {
            states: vec![model],
            acknowledged: 0,
            state_index_by_write: vec![0],
            sync: None,
            held: VecDeque::new(),
        }
    }

    fn current(&self) -> &Model {
        self.states.last().expect("never empty")
    }

    /// The number of entries in the last acknowledged state.
    pub(super) fn acknowledged_entries(&self) -> u64 {
        self.states[self.acknowledged].entries.len() as u64
    }

    /// Returns whether all writes are acknowledged.
    pub(super) fn is_fully_acknowledged(&self) -> bool {
        self.acknowledged + 1 == self.states.len()
    }

    /// Checks that the recovered state is the last acknowledged state or a later state.
    pub(super) fn check_recovered(&self, recovered: &Model) -> Result<(), String> {
        if self.states[self.acknowledged..].contains(recovered) {
            return Ok(());
        }

        let state_index = self.states.iter().rposition(|state| state == recovered);
        let state_count = self.states.len();
        let acknowledged = self.acknowledged;
        Err(format!(
            "state {state_index:?} of {state_count} was recovered, but {acknowledged} is durable"
        ))
    }

    /// Checks that no entry has changed while a simulated reader holds it.
    pub(super) fn check_held(&self) -> Result<(), String> {
        let changed = self.held.iter().find(|(read, expected)| read != expected);
        changed.map_or(Ok(()), |(_, expected)| {
            Err(format!("{} changed under its reader", expected.id))
        })
    }

    /// Performs one random step: a write, a phase of a sync, a read, or a deferred disk job.
    pub(super) fn step(
        &mut self,
        wal: &mut Wal,
        choices: &mut Choices<'_>,
        queue: &Queue,
    ) -> Result<(), Error> {
        match choices.below(10) {
            0..=3 => self.write(wal, choices)?,
            // A sync has three phases: begin (4 and 5), run the job (6), and finish (7).
            4 | 5 => {
                if self.sync.is_none() {
                    self.sync = wal.begin_sync().map(|job| PendingSync::Started(job.into_job()));
                }
            }
            6 => self.sync = self.sync.take().map(PendingSync::run),
            7 => {
                if let Some(sync) = self.sync.take()
                    && let PendingSync::Finished(result) = sync.run()
                {
                    match wal.finish_sync(result) {
                        // Nothing is lost, because the next sync writes the data again.
                        Err(Error::Full { .. }) => {}
                        synced => self.acknowledge(synced?),
                    }
                }
            }
            8 => self.read(wal, choices)?,
            _ => {
                if let Some(job) = next_job(queue) {
                    job();
                }
            }
        }

        // Record the writes that the log now reports as durable, which recovery must preserve.
        self.acknowledge(wal.durable());
        Ok(())
    }

    /// Records that the writes up to `number` are durable.
    fn acknowledge(&mut self, number: WriteNumber) {
        let number = usize::try_from(number.0).expect("few");
        self.acknowledged = self.acknowledged.max(self.state_index_by_write[number]);
    }

    /// Reads a random entry, compares it with the model, and keeps holding it. May release the
    /// oldest held entry.
    fn read(&mut self, wal: &Wal, choices: &mut Choices<'_>) -> Result<(), Error> {
        if choices.below(2) == 0 {
            self.held.pop_front();
        }

        let entries = &self.current().entries;
        let choice = usize::from(choices.byte());
        let Some(expected) = entries.get(choice % entries.len().max(1)).cloned() else {
            return Ok(());
        };

        let read = wal.entry(expected.id.index)?;
        assert_eq!(read, expected, "a read returns the written entry");
        self.held.push_back((read, expected));
        Ok(())
    }

    /// Appends a random batch to the log and to the model.
    fn write(&mut self, wal: &mut Wal, choices: &mut Choices<'_>) -> Result<(), Error> {
        let state_count = self.states.len();
        // Generating the batch also pushes the resulting states onto the model.
        let generated = self.generate_batch(choices);
        let batch = Batch {
            hard_state: generated.hard_state,
            compact: generated.compact,
            truncate: generated.truncate,
            entries: &generated.entries,
        };

        match wal.append(&batch) {
            Ok(number) => {
                assert_eq!(number.0, self.state_index_by_write.len() as u64);
                self.state_index_by_write.push(self.states.len() - 1);
                Ok(())
            }
            Err(Error::Full { .. }) => {
                // Nothing was written, and the log still works.
                self.states.truncate(state_count);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Generates a random batch, and pushes the model state after each of its records.
    fn generate_batch(&mut self, choices: &mut Choices<'_>) -> OwnedBatch {
        const NEW_TERM_ONE_IN: u64 = 3;
        const CANDIDATE_COUNT: u64 = 3;
        const TRUNCATION_ONE_IN: u64 = 4;
        const ENTRIES_MAX: u64 = 3;

        let mut model = self.current().clone();
        let mut batch = OwnedBatch::default();

        if choices.below(NEW_TERM_ONE_IN) == 0 {
            let candidate = MemberId::new(NodeId(choices.below(CANDIDATE_COUNT)), Incarnation(1));
            let has_voted = choices.below(2) == 0;
            let vote = has_voted.then_some(candidate);
            model.hard_state = HardState { term: model.hard_state.term.next(), vote };
            batch.hard_state = Some(model.hard_state);
            self.states.push(model.clone());
        }

        batch.compact = random_compaction(&model, choices);
        if let Some(start) = batch.compact {
            model.compact(start);
            self.states.push(model.clone());
        }

        let length = model.entries.len();
        if length > 0 && choices.below(TRUNCATION_ONE_IN) == 0 {
            let keep = usize::from(choices.byte()) % length;
            batch.truncate = Some(model.entries[keep].id.index);
            model.entries.truncate(keep);
            self.states.push(model.clone());
        }

        for _ in 0..choices.below(ENTRIES_MAX + 1) {
            let entry = random_entry(&model, choices);
            batch.entries.push(entry.clone());
            model.entries.push(entry);
            self.states.push(model.clone());
        }
        batch
    }
}

impl PendingSync {
    /// Runs the sync job, unless the job has already run.
    fn run(self) -> Self {
        match self {
            Self::Started(job) => Self::Finished(job()),
            ran @ Self::Finished(_) => ran,
        }
    }
}

/// Generates an entry that may follow the last entry of `model`.
fn random_entry(model: &Model, choices: &mut Choices<'_>) -> Entry {
    const LENGTH_STEP_BYTES: u64 = 130;
    const LENGTH_COUNT: u64 = 3;
    const CONFIGURATION_ONE_IN: u64 = 5;
    const ENTRY_INTERVAL_MS: u64 = 10;

    // Terms start at 1 and never decrease. Half of the entries move on to the next term.
    let last = model.last();
    let term = last.term.max(model.hard_state.term).max(Term(1));
    let id = EntryId::new(Term(term.0 + choices.below(2)), last.index.next());

    // Use only a few sizes, so that lost entries and their replacements often end at the same
    // offset.
    let length = usize::try_from(choices.below(LENGTH_COUNT) * LENGTH_STEP_BYTES).expect("small");
    let data = vec![choices.byte(); length].into();

    let kind = match choices.below(CONFIGURATION_ONE_IN) {
        1 => EntryKind::Configuration,
        _ => EntryKind::Command,
    };
    Entry { id, time: LogTime(last.index.0 * ENTRY_INTERVAL_MS), kind, data }
}

/// Occasionally returns a random new log start: an entry of the log, or the end of a leader's
/// snapshot.
fn random_compaction(model: &Model, choices: &mut Choices<'_>) -> Option<LogStart> {
    const COMPACTION_ONE_IN: u64 = 6;
    const LEADER_SNAPSHOT_ONE_IN: u64 = 4;
    const ENTRIES_BEYOND_LOG_MAX: usize = 5;

    if choices.below(COMPACTION_ONE_IN) != 1 {
        return None;
    }

    let length = model.entries.len();
    let choice = usize::from(choices.byte());
    let mut start = model.start;
    if choices.below(LEADER_SNAPSHOT_ONE_IN) == 0 {
        // A leader's snapshot, whose last entry need not be in the log.
        let offset = u64::try_from(choice % (length + ENTRIES_BEYOND_LOG_MAX)).expect("small");
        let index = Index(model.start.id.index.0 + 1 + offset);
        start.id = EntryId::new(model.hard_state.term.next(), index);
    } else if length > 0 {
        let entry = &model.entries[choice % length];
        start = LogStart { id: entry.id, time: entry.time };
    }
    (start != model.start).then_some(start)
}

/// Compares the log with the model after every write, in the absence of faults.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, Identity, MemoryDisk, Options};
    use proptest::prelude::*;
    use std::sync::Arc;

    const OPTIONS: Options = Options { segment_bytes: 1024 };

    #[derive(Clone, Debug)]
    enum Step {
        /// Appends entries with these data lengths, after raising the term by the second value.
        Append(Vec<usize>, u64),
        HardState,
        /// Truncates at this percentage of the log's length.
        Truncate(usize),
        /// Compacts up to this percentage of the log's length.
        Compact(usize),
        /// Installs a snapshot that ends this many entries after the end of the log.
        Install(u64),
        Sync,
        Reopen,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (proptest::collection::vec(0_usize..700, 0..6), 0_u64..2)
                .prop_map(|(lengths, term_step)| Step::Append(lengths, term_step)),
            1 => Just(Step::HardState),
            1 => (0_usize..100).prop_map(Step::Truncate),
            1 => (0_usize..100).prop_map(Step::Compact),
            1 => (1_u64..9).prop_map(Step::Install),
            2 => Just(Step::Sync),
            1 => Just(Step::Reopen),
        ]
    }

    fn entry(term: Term, index: u64, length: usize) -> Entry {
        let (id, data) = (EntryId::new(term, Index(index)), vec![7; length].into());
        Entry { id, time: LogTime(index), kind: EntryKind::Command, data }
    }

    /// A log with footers, and its expected contents.
    struct CheckedLog {
        wal: Wal,
        model: Model,
    }

    impl CheckedLog {
        fn new() -> Self {
            let disk = Arc::new(MemoryDisk::new());
            let mut wal = Wal::create(disk, OPTIONS, Identity::default()).expect("created");
            wal.keep_footers();
            Self { wal, model: Model::default() }
        }

        /// Applies the step to both the log and the model, and compares them.
        fn apply(&mut self, step: &Step) {
            let (model, mut batch) = (&self.model, Batch::default());
            let last = model.last();
            let entry_at = |percent| model.entries.get(model.entries.len() * percent / 100);
            let mut entries = Vec::new();
            match step {
                Step::Append(lengths, term_step) => {
                    let term = Term(last.term.0.max(1) + term_step);
                    let numbered = (last.index.0 + 1..).zip(lengths);
                    entries.extend(numbered.map(|(index, length)| entry(term, index, *length)));
                }
                Step::HardState => {
                    let term = model.hard_state.term.next();
                    batch.hard_state = Some(HardState { term, vote: None });
                }
                Step::Truncate(percent) => {
                    batch.truncate = entry_at(*percent).map(|entry| entry.id.index);
                }
                Step::Compact(percent) => {
                    let start = |entry: &Entry| LogStart { id: entry.id, time: entry.time };
                    batch.compact = entry_at(*percent).map(start);
                }
                Step::Install(distance) => {
                    let id = EntryId::new(last.term.next(), Index(last.index.0 + distance));
                    batch.compact = Some(LogStart { id, time: LogTime(3) });
                }
                Step::Sync => self.sync(),
                Step::Reopen => self.reopen(),
            }
            if !matches!(step, Step::Sync | Step::Reopen) {
                self.append(&Batch { entries: &entries, ..batch });
            }
            self.check_entries();
            self.check_weights();
        }

        fn append(&mut self, batch: &Batch<'_>) {
            let previous = self.wal.append(&Batch::default()).expect("written");
            assert_eq!(self.wal.append(batch).expect("written"), WriteNumber(previous.0 + 1));
            let model = &mut self.model;
            model.hard_state = batch.hard_state.unwrap_or(model.hard_state);
            if let Some(start) = batch.compact {
                model.compact(start);
            }
            model.entries.retain(|entry| batch.truncate.is_none_or(|end| entry.id.index < end));
            model.entries.extend_from_slice(batch.entries);
        }

        fn sync(&mut self) {
            let written = self.wal.append(&Batch::default()).expect("written");
            while let Some(job) = self.wal.begin_sync() {
                assert!(self.wal.begin_sync().is_none(), "one sync at a time");
                let durable = self.wal.finish_sync(job.into_job()()).expect("synced");
                assert_eq!((durable, self.wal.durable()), (written, written));
            }
        }

        /// Reopens the log with and without footers, which must recover the same state.
        fn reopen(&mut self) {
            self.sync();
            let (disk, model) = (Arc::clone(&self.wal.disk), &self.model);
            let (_, recovered) = Wal::open(Arc::clone(&disk), OPTIONS).expect("intact");
            assert_eq!((recovered.start, &recovered.torn), (model.start, &None));
            assert_eq!(recovered.hard_state, model.hard_state);
            let (wal, by_footers) = Wal::open_fast(disk, OPTIONS).expect("intact");
            assert_eq!(by_footers, recovered);
            self.wal = wal;
        }

        fn check_entries(&self) {
            let Self { wal, model } = self;
            let (start, last) = (model.start.id, model.last());
            assert_eq!((wal.last(), &Model::from_wal(wal).expect("readable")), (last, model));
            assert_eq!(wal.term(start.index), Some(start.term));
            assert_eq!(wal.term(last.index.next()), None);
            for index in [start.index, last.index.next()] {
                assert!(matches!(wal.entry(index), Err(Error::NotHeld { .. })));
            }
            for entry in &model.entries {
                assert_eq!(wal.term(entry.id.index), Some(entry.id.term));
                assert_eq!(&wal.entry(entry.id.index).expect("held"), entry);
            }
        }

        /// Checks the cumulative weights, and reads that are limited by weight.
        fn check_weights(&self) {
            let Self { wal, model } = self;
            let accumulate = |total: &mut u64, entry: &Entry| {
                *total += entry.weight();
                Some((entry.id.index, *total))
            };
            let totals: Vec<_> = model.entries.iter().scan(0, accumulate).collect();
            assert_eq!(wal.weights(usize::MAX), totals);
            let samples = wal.weights(3);
            assert!(samples.len() <= 3 && samples.last() == totals.last());
            assert!(samples.iter().all(|sample| totals.contains(sample)));
            for bytes_max in [0, 500, 5_000] {
                let range = model.start.id.index.next()..=model.last().index;
                let fitting = totals.partition_point(|(_, total)| *total <= bytes_max);
                let expected = &model.entries[..fitting.max(1).min(totals.len())];
                assert_eq!(wal.entries(range, bytes_max).expect("held"), expected);
            }
        }

        fn segment_files(&self) -> usize {
            let names = self.wal.disk.list().expect("listed");
            names.iter().filter(|name| name.starts_with("segment-")).count()
        }
    }

    proptest! {
        #[test]
        fn log_matches_vec_model(steps in proptest::collection::vec(step(), 0..60)) {
            let mut log = CheckedLog::new();
            steps.iter().for_each(|step| log.apply(step));
        }
    }

    #[test]
    fn durable_compaction_frees_segments() {
        let mut log = CheckedLog::new();
        log.apply(&Step::Append(vec![600; 9], 0));
        log.sync();
        let bytes_before = log.wal.bytes();
        assert_eq!(log.segment_files(), 9);
        log.apply(&Step::Compact(99));
        assert_eq!(log.segment_files(), 9, "the compaction is not durable yet");
        log.sync();
        assert!(log.wal.bytes() < bytes_before / 4);
        assert_eq!(log.segment_files(), 1);
        log.apply(&Step::Reopen);
    }

    #[test]
    fn oversized_entry_is_rejected() {
        let (mut log, limit) = (CheckedLog::new(), OPTIONS.entry_bytes_max());
        let length = usize::try_from(limit).expect("small");
        log.apply(&Step::Append(vec![length, length], 0));
        let entries = [entry(Term(1), 3, length + 1)];
        let result = log.wal.append(&Batch { entries: &entries, ..Batch::default() });
        let Err(Error::TooLarge { bytes, bytes_max }) = result else { panic!("{result:?}") };
        assert_eq!((bytes, bytes_max), (limit + 1, limit));
        log.check_entries();
        log.check_weights();
    }

    #[test]
    fn invalid_segment_size_is_rejected() {
        for segment_bytes in [0, 512, 1025, (1 << 30) + 512] {
            let disk = Arc::new(MemoryDisk::new());
            let result = Wal::create(disk, Options { segment_bytes }, Identity::default());
            assert!(
                matches!(result, Err(Error::SegmentBytes { found, .. }) if found == segment_bytes)
            );
        }
    }

    #[test]
    fn log_and_jobs_are_send() {
        fn assert_send<T: Send>() {}
        assert_send::<(Wal, crate::SyncJob, crate::Snapshots, Arc<dyn Disk>, Arc<dyn crate::File>)>(
        );
    }
}
