//! Append throughput of the log, compared with two baselines: copying the same bytes into a mapped
//! file, and writing them with `pwrite` into a pre-written file. Every subject passes each batch to
//! the kernel within the measured time, and each round verifies that. One thread appends and waits
//! for each sync.
#![forbid(unsafe_code)]

#[path = "../../../wal/tests/disks/inline_jobs.rs"]
mod inline_jobs;

use holm_benches::harness::Harness;
use holm_benches::records::Records;
use holm_benches::{Result, data_directory, to_f64};
use holm_log_benches::subjects::{self, WriteMode};
use holm_log_benches::{HEADER_BYTES, entries_after, prewritten_file};
use holm_raft_core::{LogStart, LogTime};
use holm_wal::{Batch, Identity, Options, RealDisk, Wal};
use inline_jobs::with_inline_jobs;
use std::cell::{LazyCell, RefCell};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use tempfile::TempDir;

const SIZES: [usize; 3] = [128, 1 << 10, 16 << 10];
/// The maximum amount of data that a round writes, in bytes.
const ROUND_BYTES: usize = 48 << 20;
/// An upper bound for the overhead of a record, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The name of the baseline that writes as many bytes as the log.
const EQUAL_BYTES: &str = "pwrite, with the headers' bytes";
const UNIT: &str = "records per second";
const LEGEND: &str = "\
A case is METHOD/RECORDS_PER_BATCH/BYTES_PER_RECORD. `sync` makes each batch durable, and `buffered`
only passes it to the kernel. `time` is the mean per record, not the latency of a sync.
For latencies and other sizes: cargo run --release -p holm-log-benches -- --help\n";

/// The batch size and durability of a case.
#[derive(Clone, Copy)]
struct Method {
    name: &'static str,
    /// The number of records that are passed to the kernel together.
    batch: usize,
    mode: WriteMode,
    batches_max: usize,
}

const METHODS: [Method; 4] = [
    Method { name: "sync/1", batch: 1, mode: WriteMode::Synced, batches_max: 400 },
    Method { name: "sync/64", batch: 64, mode: WriteMode::Synced, batches_max: 100 },
    Method { name: "buffered/1", batch: 1, mode: WriteMode::Buffered, batches_max: usize::MAX },
    Method { name: "buffered/64", batch: 64, mode: WriteMode::Buffered, batches_max: usize::MAX },
];

type Subject = fn(&Path, &Records, Method) -> Result<f64>;

fn main() -> Result<()> {
    let mut harness = Harness::new("wal_append");
    eprintln!("{}", holm_benches::disk::describe(&data_directory()?));
    eprintln!("{LEGEND}");

    for method in METHODS {
        for size in SIZES {
            let batches = ROUND_BYTES / (size + RECORD_OVERHEAD_BYTES) / method.batch;
            let count = batches.min(method.batches_max) * method.batch;
            let records = &LazyCell::new(|| Records::new(0, count, size));
            let padded = &LazyCell::new(|| Records::new(0, count, size + HEADER_BYTES));

            let run = |subject: Subject, records| {
                subject(tempfile::tempdir_in(data_directory()?)?.path(), records, method)
            };
            harness.compare(
                &format!("{}/{size}", method.name),
                UNIT,
                [
                    ("holm-wal", &|| run(wal, records)),
                    ("mapped", &|| run(mapped, records)),
                    ("pwrite", &|| run(pwrite, records)),
                    (EQUAL_BYTES, &|| run(pwrite, padded)),
                ],
            )?;
        }
    }

    long_run(&mut harness)?;
    harness.finish()
}

/// A file size that fits the round.
fn file_bytes(records: &Records) -> u64 {
    const EXTRA_RECORDS: usize = 64;
    const PAGE_BYTES: usize = 4096;

    let bytes = (records.len() + EXTRA_RECORDS) * (records[0].len() + RECORD_OVERHEAD_BYTES);
    bytes.next_multiple_of(PAGE_BYTES) as u64
}

/// Times `write`, which receives the numbers of each batch's records. Then checks that the
/// files in `path` contain all records, and returns the records per second.
fn measure(
    path: &Path,
    records: &Records,
    method: Method,
    mut write: impl FnMut(Range<usize>) -> io::Result<()>,
) -> Result<f64> {
    let start = Instant::now();
    for first in (0..records.len()).step_by(method.batch) {
        write(first..first + method.batch)?;
    }
    let rate = to_f64(records.len() as u64) / start.elapsed().as_secs_f64();

    records.check_written(records.len(), path)?;
    Ok(rate)
}

/// Measures appending `records` to Holm's log, in a single segment.
fn wal(path: &Path, records: &Records, method: Method) -> Result<f64> {
    let disk = with_inline_jobs(RealDisk::open(path)?);
    // The log would create its next segment in a file without a wide margin.
    let write = subjects::wal(disk, 2 * file_bytes(records), records, method.mode)?;
    measure(path, records, method, write)
}

/// Measures the baseline that copies `records` into a memory-mapped file.
fn mapped(path: &Path, records: &Records, method: Method) -> Result<f64> {
    let write = subjects::mmap(path, file_bytes(records), records, method.mode)?;
    measure(path, records, method, write)
}

/// Measures the baseline that writes each batch of `records` with one `pwrite`.
fn pwrite(path: &Path, records: &Records, method: Method) -> Result<f64> {
    let file = prewritten_file(path, file_bytes(records))?;
    measure(path, records, method, subjects::pwrite(file, 0, records, method.mode))
}

/// The log and the baseline's file, which all rounds of [`long_run`] share.
struct LongRunFiles {
    wal: RefCell<Wal>,
    baseline: File,
    log_directory: TempDir,
    baseline_directory: TempDir,
}

impl LongRunFiles {
    fn create(baseline_bytes: u64) -> Result<Self> {
        let log_directory = tempfile::tempdir_in(data_directory()?)?;
        let baseline_directory = tempfile::tempdir_in(data_directory()?)?;

        let disk = Arc::new(RealDisk::open(log_directory.path())?);
        let wal = Wal::create_small(disk, Options::default(), Identity::default(), u64::MAX)?;
        let baseline = prewritten_file(baseline_directory.path(), baseline_bytes)?;
        Ok(Self { wal: RefCell::new(wal), baseline, log_directory, baseline_directory })
    }
}

/// Measures a log with default options as a loaded member uses it: synced batches of 64 records of
/// 1 KiB. Each round fills more than a segment, and then compacts the previous round, as a snapshot
/// does. Background jobs create and recycle the segments. The baseline reuses one file.
fn long_run(harness: &mut Harness) -> Result<()> {
    const RECORDS: usize = 64 << 10;
    const SIZE: usize = 1 << 10;

    let mode = WriteMode::Synced;
    let method = Method { name: "long_run", batch: 64, mode, batches_max: usize::MAX };
    let round_bytes = (RECORDS * (SIZE + HEADER_BYTES)) as u64;
    let files =
        LazyCell::new(|| LongRunFiles::create(2 * round_bytes).expect("the files can be created"));

    // Each round has other records, so that those of an earlier round can't pass its check.
    let round = || files.wal.borrow().last().index.0 / RECORDS as u64;
    let wal = || {
        let records = Records::new(round(), RECORDS, SIZE);
        let mut wal = files.wal.borrow_mut();
        let entries = entries_after(wal.last().index, &records);
        let compact = Some(LogStart { id: wal.last(), time: LogTime(0) });
        measure(files.log_directory.path(), &records, method, |range| {
            if range.end == RECORDS {
                wal.append(&Batch { compact, ..Batch::default() }).map_err(io::Error::other)?;
            }
            subjects::append(&mut wal, &entries[range], mode)
        })
    };

    // The baseline alternates between the two halves of its file.
    let pwrite = || {
        let records = Records::new(round(), RECORDS, SIZE + HEADER_BYTES);
        let start = round() % 2 * round_bytes;
        let write = subjects::pwrite(&files.baseline, start, &records, mode);
        measure(files.baseline_directory.path(), &records, method, write)
    };

    harness.compare(method.name, UNIT, [("holm-wal", &wal), (EQUAL_BYTES, &pwrite)]).map(drop)
}
