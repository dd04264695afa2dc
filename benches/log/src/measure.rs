//! Measures one case in short rounds. In each round, all subjects append the same number of records
//! in turn, so that a change in the disk's speed affects them alike.

use crate::appender::Appender;
use holm_benches::records::Records;
use holm_benches::{Result, to_f64, writers};
use holm_log_benches::HEADER_BYTES;
use holm_log_benches::subjects::Subject;
use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Fewer rounds have no meaningful spread.
const ROUNDS_MIN: usize = 5;
/// A round grows until `pwrite` takes this long, or until it would exceed [`ROUND_BYTES_MAX`].
const ROUND_TIME: Duration = Duration::from_millis(25);
const ROUND_BYTES_MAX: usize = 32 << 20;
/// Takes precedence over both limits of a round.
const BATCHES_PER_WRITER_MIN: usize = 4;
/// Files are a multiple of this size, and have at least as much to spare.
const FILE_MARGIN_BYTES: usize = 1 << 20;

/// One combination of the command line's options.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Case {
    pub(crate) writers: usize,
    /// The records in a batch.
    pub(crate) batch: usize,
    /// The payload bytes in a record.
    pub(crate) size: usize,
}

impl Case {
    /// The size of a batch in a file.
    pub(crate) const fn batch_bytes(self) -> usize {
        self.batch.saturating_mul(self.size + HEADER_BYTES)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "writers {}, batch {}, size {} B", self.writers, self.batch, self.size)
    }
}

/// The results of one subject in one case.
pub(crate) struct Measurement {
    pub(crate) subject: Subject,
    pub(crate) rounds: Vec<Round>,
}

/// The results of one subject in one round.
pub(crate) struct Round {
    pub(crate) records: f64,
    elapsed: Duration,
    pub(crate) sync_count: usize,
    /// For each batch, the time from the start of its write to the end of its sync.
    pub(crate) latencies: Vec<Duration>,
}

impl Round {
    /// The records per second.
    pub(crate) fn rate(&self) -> f64 {
        self.records / self.elapsed.as_secs_f64()
    }
}

/// Measures all subjects for about `duration` in total, with their files under `directory`.
pub(crate) fn compare(
    directory: &Path,
    case: Case,
    duration: Duration,
) -> Result<Vec<Measurement>> {
    let start = Instant::now();
    let count = records_per_round(directory, case, ROUND_TIME.min(duration))?;

    // The log works on file systems that can't be mapped, so its benchmark must too.
    let mut subjects = vec![Subject::Wal, Subject::Pwrite];
    let probe = Subject::Mmap.records(2 * case.batch, case.size);
    match run_round(directory, case, Subject::Mmap, &probe) {
        Ok(_) => subjects.push(Subject::Mmap),
        Err(error) => eprintln!("warning: skipping the mmap baseline: {error}"),
    }

    let records: Vec<_> =
        subjects.iter().map(|subject| subject.records(count, case.size)).collect();
    let mut measurements: Vec<_> =
        subjects.iter().map(|&subject| Measurement { subject, rounds: Vec::new() }).collect();

    let mut order: Vec<_> = (0..subjects.len()).collect();
    while measurements[0].rounds.len() < ROUNDS_MIN || start.elapsed() < duration {
        for &position in &order {
            let Measurement { subject, rounds } = &mut measurements[position];
            let round = run_round(directory, case, *subject, &records[position]);
            rounds.push(round.map_err(|error| format!("{}: {error}", subject.name()))?);
        }

        // A subject may leave work for the disk, so the log and `pwrite` take turns to go first.
        order.swap(0, 1);
    }
    Ok(measurements)
}

/// Finds the number of records that `pwrite` appends in `time`, plus a batch to warm up.
fn records_per_round(directory: &Path, case: Case, time: Duration) -> Result<usize> {
    let mut batches = BATCHES_PER_WRITER_MIN * case.writers;
    loop {
        let count = (batches + 1) * case.batch;
        let records = Subject::Pwrite.records(count, case.size);
        let Round { mut latencies, .. } = run_round(directory, case, Subject::Pwrite, &records)?;

        // Extrapolate from the median, so that one slow sync does not shorten all rounds.
        latencies.sort_unstable();
        let typical_time = latencies[latencies.len() / 2] * u32::try_from(batches / case.writers)?;

        batches *= 2;
        if typical_time >= time || batches * case.batch_bytes() > ROUND_BYTES_MAX {
            return Ok(count);
        }
    }
}

/// Appends `records` to a new file, and checks that they have arrived there.
fn run_round(parent: &Path, case: Case, subject: Subject, records: &Records) -> Result<Round> {
    // The log would create its next segment in a file without a wide margin.
    let bytes = records.len() / case.batch * case.batch_bytes();
    let file_bytes = (2 * bytes + FILE_MARGIN_BYTES).next_multiple_of(FILE_MARGIN_BYTES);
    let directory = tempfile::tempdir_in(parent)?;
    let appender = Appender::create(subject, directory.path(), file_bytes as u64, records)?;
    let append = |_, batch: usize| appender.append(batch * case.batch..(batch + 1) * case.batch);

    // The first sync also pays for the metadata of the new files.
    append(0, 0)?;

    let timing = writers::run(case.writers, 1..records.len() / case.batch, append)?;
    records.check_written(records.len(), directory.path())?;

    Ok(Round {
        records: to_f64((records.len() - case.batch) as u64),
        elapsed: timing.elapsed,
        sync_count: appender.sync_count() - 1,
        latencies: timing.latencies,
    })
}
