//! Random operation histories with crashes, shared by the fuzz target `wal_operations`, the crash
//! test and the mutation tests.
//!
//! Each recovered log is compared with a model. Acknowledged entries must be present, durably
//! discarded entries must not reappear, and a second recovery must have the same result. The checks
//! are repeated after further writes and crashes.

use super::model::{History, Model};
use super::random_bytes;
use crate::disk::sim::{Faults, Lie, SimDisk};
use crate::error::Error;
use crate::log::format::Identity;
use crate::log::{Options, Wal};
use holm_raft_core::{Entry, EntryKind};
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, PoisonError};

const OPTIONS: Options = Options { segment_bytes: 1024 };
/// The number of crash and recovery rounds in one history.
const CRASH_ROUNDS: u64 = 3;
/// The maximum number of steps between two crashes.
const STEPS_MAX: u32 = 40;
/// After a recovery, the next crash comes within this many disk operations.
const WORKLOAD_CRASH_OPERATIONS: u64 = 40;
/// The first attempt at a recovery is interrupted within this many disk operations.
const RECOVERY_CRASH_OPERATIONS: u64 = 12;
/// One in this many steps makes the next sync fail.
const FAILED_SYNC_ONE_IN: u64 = 64;
/// Each of the two kinds of full disk occurs in one in this many runs between crashes.
const FULL_DISK_ONE_IN: u64 = 8;
/// The rate of syncs that fail for lack of space on a full copy-on-write disk.
const FULL_SYNCS_PER_MILLION: u32 = 300_000;
/// The length to which `fuzz_operations` completes an input.
const HISTORY_BYTES_MIN: usize = 600;
/// The multiplier of the 64-bit FNV hash.
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The source of a history's random choices: the input bytes, followed by zeroes.
pub(super) struct Choices<'a> {
    data: std::slice::Iter<'a, u8>,
}

impl<'a> Choices<'a> {
    fn new(data: &'a [u8]) -> Self {
        Self { data: data.iter() }
    }

    /// Returns a number in `0..bound`. The bound must be at most 256.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        u64::from(self.byte()) % bound
    }

    pub(super) fn byte(&mut self) -> u8 {
        self.data.next().copied().unwrap_or(0)
    }

    fn has_more(&self) -> bool {
        !self.data.as_slice().is_empty()
    }
}

/// The way in which the first run of a crash history ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunEnd {
    /// The disk stopped at the crash point.
    Crashed,
    /// All steps completed before the crash point.
    Completed,
}

/// The result of a crash history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrashOutcome {
    /// Whether the first run reached the crash point.
    pub first_run: RunEnd,
    /// The number of entries acknowledged in all runs.
    pub acknowledged: u64,
    /// The number of successful recoveries.
    pub recovered: u64,
}

/// Runs the operation history that `data` encodes. The disk crashes after `crash_point` operations.
/// The log is then recovered and used until the next crash, three times.
///
/// # Errors
/// A description of the violated invariant.
///
/// # Panics
/// Some invariant violations panic instead of returning an error.
pub fn run_crash_history(data: &[u8], crash_point: u64, lie: Lie) -> Result<CrashOutcome, String> {
    CrashTest::new(data, crash_point, lie).run()
}

/// The body of the fuzz target `wal_operations`. The first two bytes choose the first crash point,
/// and the other bytes choose the operations. Pseudorandom bytes complete a short input, because
/// a fuzzer seldom tries one that is long enough for all rounds. Returns the number of successful
/// recoveries.
///
/// # Panics
/// If an invariant is violated.
pub fn fuzz_operations(data: &[u8]) -> u64 {
    let Some((crash_point, data)) = data.split_first_chunk::<2>() else { return 0 };
    let crash_point = u64::from(u16::from_le_bytes(*crash_point));

    let missing_bytes = HISTORY_BYTES_MIN.saturating_sub(data.len());
    let history = [data, &random_bytes(hash(crash_point, data), missing_bytes)].concat();
    match run_crash_history(&history, crash_point, Lie::None) {
        Ok(outcome) => outcome.recovered,
        Err(error) => panic!("{error}"),
    }
}

/// Derives a random seed from an input.
fn hash(crash_point: u64, data: &[u8]) -> u64 {
    let mix = |seed: u64, byte: &u8| seed.wrapping_mul(FNV_PRIME).wrapping_add(u64::from(*byte));
    data.iter().fold(crash_point, mix)
}

/// Disk jobs that are deferred until the history chooses to run them.
pub(super) type Queue = Arc<Mutex<VecDeque<Box<dyn FnOnce() + Send>>>>;

pub(super) fn next_job(queue: &Queue) -> Option<Box<dyn FnOnce() + Send>> {
    queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
}

/// The state of one crash history.
struct CrashTest<'a> {
    choices: Choices<'a>,
    disk: SimDisk,
    crash_point: u64,
    queue: Queue,
    was_created: bool,
    /// Whether the log writes footers and is opened with `open_fast`.
    uses_footers: bool,
    outcome: CrashOutcome,
}

impl Drop for CrashTest<'_> {
    fn drop(&mut self) {
        // Break the reference cycle: a job holds its disk, and the disk holds the queue.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

impl<'a> CrashTest<'a> {
    /// Sets up a simulated disk that stops after `crash_point` operations; `lie` selects syncs that
    /// silently do nothing. The first byte of `data` chooses whether disk jobs are deferred, and
    /// whether the log writes footers (index files of full segments).
    fn new(data: &'a [u8], crash_point: u64, lie: Lie) -> Self {
        const DEFER_JOBS_BIT: u8 = 1;
        const FOOTERS_BIT: u8 = 2;

        let mut choices = Choices::new(data);
        let queue = Queue::default();
        let mode = choices.byte();
        let runs_jobs_inline = mode & DEFER_JOBS_BIT == 0;
        let runner: crate::Runner = if runs_jobs_inline {
            SimDisk::inline_runner()
        } else {
            let queue = Arc::clone(&queue);
            Arc::new(move |job| {
                queue.lock().unwrap_or_else(PoisonError::into_inner).push_back(job);
            })
        };

        let disk = SimDisk::new(hash(crash_point, data), runner);
        disk.set_lie(lie);
        disk.stop_after(crash_point);

        let outcome = CrashOutcome { first_run: RunEnd::Completed, acknowledged: 0, recovered: 0 };
        Self {
            choices,
            disk,
            crash_point,
            queue,
            was_created: false,
            uses_footers: mode & FOOTERS_BIT != 0,
            outcome,
        }
    }

    /// Creates a log and writes until the first crash, then alternates between recovery and further
    /// writes.
    fn run(mut self) -> Result<CrashOutcome, String> {
        let created = Wal::create(self.disk.attach(), OPTIONS, Identity::default());
        let mut history = History::new(Model::default());
        self.was_created = created.is_ok();
        if let Ok(mut wal) = created {
            if self.uses_footers {
                wal.keep_footers();
            }
            self.run_workload(&mut history, &mut wal)?;
        }
        if self.disk.operations() >= self.crash_point {
            self.outcome.first_run = RunEnd::Crashed;
        }

        for round in 0..CRASH_ROUNDS {
            let Some(mut wal) =
                self.recover(&history).map_err(|error| format!("round {round}: {error}"))?
            else {
                return Ok(self.outcome);
            };
            let actual = Model::from_wal(&wal).map_err(|error| error.to_string())?;
            history = History::new(actual);

            let operations_left = self.choices.below(WORKLOAD_CRASH_OPERATIONS);
            self.disk.stop_after(self.disk.operations() + operations_left);
            self.run_workload(&mut history, &mut wal)?;
        }
        Ok(self.outcome)
    }

    /// Performs random writes, reads and syncs, with injected disk faults, until the disk stops or
    /// the steps run out.
    fn run_workload(&mut self, history: &mut History, wal: &mut Wal) -> Result<(), String> {
        match self.choices.below(FULL_DISK_ONE_IN) {
            // A disk with space for only 2 to 5 segments.
            0 => self.disk.set_capacity((2 + self.choices.below(4)) * OPTIONS.segment_bytes),
            // A full copy-on-write disk.
            1 => self
                .disk
                .set_faults(Faults { full_syncs: FULL_SYNCS_PER_MILLION, ..Faults::default() }),
            _ => {}
        }

        for _ in 0..STEPS_MAX {
            if !self.choices.has_more() {
                break;
            }
            if self.choices.below(FAILED_SYNC_ONE_IN) == 1 {
                self.disk.fail_syncs(1);
            }

            match history.step(wal, &mut self.choices, &self.queue) {
                Ok(()) => {}
                // The log tried to overwrite bytes that a reader may hold.
                Err(Error::Io { source, .. } | Error::Sync { source })
                    if source.kind() == ErrorKind::InvalidInput =>
                {
                    return Err(format!("overwrite of bytes held by a reader: {source}"));
                }
                // Any other error is an injected fault, which ends this run.
                Err(_) => break,
            }

            // Entries that a simulated reader still holds must not have changed.
            history.check_held()?;
        }

        // Turn all injected faults off for the recovery.
        self.disk.fail_syncs(0);
        self.disk.set_faults(Faults::default());
        self.disk.set_capacity(u64::MAX);
        self.outcome.acknowledged += history.acknowledged_entries();
        Ok(())
    }

    /// Cuts the power in two of three cases, and otherwise kills the process. Queued jobs are lost.
    fn crash(&mut self) {
        if self.choices.below(3) < 2 {
            self.disk.power_cut();
        } else {
            self.disk.kill();
        }
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Crashes the machine or only the process, then recovers the log and checks the result against
    /// `history`. The first recovery attempt is itself interrupted by a power cut. Returns `None`
    /// if the log was never completely created.
    fn recover(&mut self, history: &History) -> Result<Option<Wal>, String> {
        self.crash();
        let to_message = |error: Error| error.to_string();
        if !Wal::exists(&*self.disk.attach()).map_err(to_message)? {
            // The creation of the log was interrupted.
            return if self.was_created { Err("the log is gone".to_owned()) } else { Ok(None) };
        }

        // The crash has reset the operation count.
        self.disk.stop_after(self.choices.below(RECOVERY_CRASH_OPERATIONS));
        let first_recovery = self.open().map(|(wal, _)| Model::from_wal(&wal));
        self.disk.power_cut();

        // `is_clean` means that recovery found no torn tail.
        let (wal, is_clean) = match self.open() {
            // The creation of the log was interrupted.
            Err(Error::Absent) if !self.was_created => return Ok(None),
            result => result.map_err(to_message)?,
        };
        self.was_created = true;

        let actual = Model::from_wal(&wal).map_err(to_message)?;
        history.check_recovered(&actual)?;
        if history.is_fully_acknowledged() && !is_clean {
            return Err("torn tail reported although all writes were durable".to_owned());
        }
        if let Ok(first) = first_recovery
            && first.map_err(to_message)? != actual
        {
            return Err("a recovery was not durable when it returned".to_owned());
        }

        // Recovery must be idempotent, and must have removed any torn tail for good.
        drop(wal);
        self.crash();
        let (wal, is_clean) = self.open().map_err(to_message)?;
        if Model::from_wal(&wal).map_err(to_message)? != actual || !is_clean {
            return Err("a second recovery had a different result".to_owned());
        }

        self.outcome.recovered += 1;
        Ok(Some(wal))
    }

    /// Opens the log, and checks the recovery summary against the log's entries. The flag is `true`
    /// if there was no torn tail.
    fn open(&self) -> Result<(Wal, bool), Error> {
        let (wal, recovered) = if self.uses_footers {
            Wal::open_fast(self.disk.attach(), OPTIONS)?
        } else {
            Wal::open(self.disk.attach(), OPTIONS)?
        };
        let model = Model::from_wal(&wal)?;

        let is_configuration = |entry: &&Entry| entry.kind == EntryKind::Configuration;
        let configurations: Vec<_> = model.entries.iter().filter(is_configuration).collect();
        assert_eq!(recovered.configurations.iter().collect::<Vec<_>>(), configurations);

        let mut term_starts = model.entries.clone();
        term_starts.dedup_by_key(|entry| entry.id.term);
        assert_eq!(recovered.terms, term_starts.iter().map(|entry| entry.id).collect::<Vec<_>>());

        let time = model.entries.last().map_or(model.start.time, |entry| entry.time);
        assert_eq!((recovered.last, recovered.last_time), (model.last(), time));
        Ok((wal, recovered.torn.is_none()))
    }
}
