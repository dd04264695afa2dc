//! Counts the system calls, and the flushes, writes and bytes on the block device, that a durable
//! append causes, compared with `pwrite` and `fdatasync`. The kernel's counters include other
//! activity, so each result is the minimum of several runs. Fails if an append of 128 bytes costs
//! fewer or more than one flush, more than about two writes, or more than 4.5 KiB per page.
//!
//! `cargo xtask wal-device [DIRECTORY]` tests the device under the directory. If the device has
//! no counters, the exit code is 3.
#![forbid(unsafe_code)]

#[path = "../../../wal/tests/disks/inline_jobs.rs"]
mod inline_jobs;

use clap::Parser;
use holm_benches::{Result, csv, data_directory, to_f64};
use holm_log_benches::{entries_after, prewritten_file};
use holm_wal::{Batch, Identity, Options, RealDisk, Wal};
use inline_jobs::with_inline_jobs;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Many short runs, so that one of them is likely to be undisturbed.
const RUNS: usize = 10;
const APPENDS: u64 = 32;
const DATA_BYTES: usize = 128;
const CASES: [Case; 6] = [
    Case { records: 1, record_bytes: DATA_BYTES },
    Case { records: 1, record_bytes: 1 << 10 },
    Case { records: 1, record_bytes: 16 << 10 },
    Case { records: 64, record_bytes: DATA_BYTES },
    Case { records: 64, record_bytes: 1 << 10 },
    Case { records: 64, record_bytes: 16 << 10 },
];
/// The size of the end marker, which the log writes together with the records.
const END_MARKER_BYTES: u64 = 16;
/// A file of this size holds any run.
const FILE_BYTES: u64 = 40 << 20;
const PAGE_BYTES: u64 = 4096;
/// The maximum number of bytes written to the device for each page that an append touches.
const BYTES_PER_PAGE_MAX: u64 = 4608;
/// The number of extra requests that the kernel may issue during a run, for example to commit its
/// journal.
const EXTRA_REQUESTS_MAX: u64 = APPENDS / 16;
const SECTOR_BYTES: u64 = 512;
/// The exit code if the device has no counters.
const NOT_RUN: u8 = 3;

/// Counts the flushes, writes and bytes that durable appends cause on the block device.
#[derive(Parser)]
struct Arguments {
    /// A directory on the device [default: `BENCH_DIR`, or target/bench]
    directory: Option<PathBuf>,
    /// Cargo passes this flag
    #[arg(long, hide = true)]
    bench: bool,
}

/// The number and the size of the records of an append.
#[derive(Clone, Copy)]
struct Case {
    records: usize,
    record_bytes: usize,
}

/// The process's write calls, and the device's writes, bytes and flushes.
type Counters = [u64; 4];
const COUNTER_NAMES: [&str; 4] = ["write calls", "device writes", "device bytes", "flushes"];

/// Prepares files in a directory, and returns the function that makes one durable append of this
/// number and size of records. That function returns the number of pages that it has touched.
type Subject = fn(&Path, Case) -> Result<Box<dyn FnMut() -> Result<u64>>>;

/// Counts the writes, bytes and flushes that durable appends cause on the block device, and fails
/// if a count is out of bounds. Uses the minimum of each count over all runs.
fn main() -> Result<ExitCode> {
    let root = Arguments::parse().directory.map_or_else(data_directory, Ok)?;
    fs::create_dir_all(&root)?;
    let device = match device(&root) {
        Ok(device) => device,
        Err(reason) => {
            eprintln!("wal_device: NOT RUN: {}: {reason}", root.display());
            return Ok(ExitCode::from(NOT_RUN));
        }
    };

    eprintln!("{}", holm_benches::disk::describe(&root));
    csv::create("wal_device")?;
    println!("per append at {}, the least of {RUNS} runs", device.display());
    println!("{:<28}{}", "", COUNTER_NAMES.map(|name| format!("{name:>15}")).concat());

    let mut results = Vec::new();
    for case in CASES {
        for (name, subject) in [("holm-wal", wal as Subject), ("pwrite", pwrite)] {
            let (counters, pages) = minimum(&root, &device, subject, case)?;
            report(case, name, counters);
            results.push((counters, pages));
        }
    }

    // The bounds apply to the first result: one small record, appended to the log.
    let (counters, pages) = results[0];
    Ok(check_bounds(&device, counters, pages))
}

/// Prints a row with the counts per append, and adds them to the CSV file.
fn report(case: Case, name: &str, counters: Counters) {
    let case = format!("{} x {} B", case.records, case.record_bytes);
    print!("{case:<16}{name:<12}");

    for (unit, count) in COUNTER_NAMES.into_iter().zip(counters) {
        let per_append = to_f64(count) / to_f64(APPENDS);
        print!("{per_append:>15.2}");
        csv::record(&case, name, unit, &[per_append]);
    }
    println!();
}

/// Checks the counts of a run that has touched `pages` pages, and prints those out of bounds.
fn check_bounds(device: &Path, counters: Counters, pages: u64) -> ExitCode {
    let [_, writes, bytes, flushes] = counters;
    let mut exit_code = ExitCode::SUCCESS;
    for (label, actual, min, max) in [
        // A device without a write cache receives no flushes.
        ("flushes", flushes, flushes_min(device), APPENDS + EXTRA_REQUESTS_MAX),
        ("writes", writes, APPENDS, 2 * APPENDS + EXTRA_REQUESTS_MAX),
        ("bytes", bytes, APPENDS * DATA_BYTES as u64, BYTES_PER_PAGE_MAX * pages),
    ] {
        if !(min..=max).contains(&actual) {
            eprintln!("wal_device: FAILED: {actual} {label}, expected {min} to {max}");
            exit_code = ExitCode::FAILURE;
        }
    }
    exit_code
}

/// Returns the `/sys` directory of the block device that holds `directory`. Fails if the device
/// lacks the required counters.
fn device(directory: &Path) -> Result<PathBuf> {
    let device = rustix::fs::stat(directory)?.st_dev;
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);

    let path = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}"));
    let mut path = path.map_err(|e| format!("no block device {major}:{minor} is known: {e}"))?;
    if path.join("partition").exists() {
        // Flushes are counted for the whole disk only.
        path.pop();
    }

    counters(&path)?;
    Ok(path)
}

/// The fewest flushes that a run must cause: one per append if the device has a write cache.
fn flushes_min(device: &Path) -> u64 {
    let cache = fs::read_to_string(device.join("queue/write_cache")).unwrap_or_default();
    if cache.trim() == "write back" { APPENDS } else { 0 }
}

/// Reads the kernel's I/O counters for this process and for the block device.
fn counters(device: &Path) -> Result<Counters> {
    let process = fs::read_to_string("/proc/self/io")?;
    let calls = process.lines().find_map(|line| line.strip_prefix("syscw: "));
    let calls = calls.ok_or("/proc/self/io does not report syscw")?.parse()?;

    let text = fs::read_to_string(device.join("stat"))?;
    let fields: Vec<u64> =
        text.split_whitespace().map(str::parse).collect::<std::result::Result<_, _>>()?;
    match fields[..] {
        [_, _, _, _, writes, _, sectors, _, _, _, _, _, _, _, _, flushes, ..] => {
            Ok([calls, writes, sectors * SECTOR_BYTES, flushes])
        }
        _ => Err("this kernel does not count flushes (it needs 5.5 or later)".into()),
    }
}

/// Returns the least increase of each counter over all runs, and the pages that a run touches.
fn minimum(root: &Path, device: &Path, subject: Subject, case: Case) -> Result<(Counters, u64)> {
    let mut minimum = [u64::MAX; 4];
    let mut pages = 0;
    for _ in 0..RUNS {
        let directory = tempfile::tempdir_in(root)?;
        let mut append = subject(directory.path(), case)?;
        append()?;

        let before = counters(device)?;
        pages = (0..APPENDS).map(|_| append()).sum::<Result<u64>>()?;
        let after = counters(device)?;
        minimum = std::array::from_fn(|index| minimum[index].min(after[index] - before[index]));
    }
    Ok((minimum, pages))
}

/// Returns a function that makes one durable append to a new log, and counts the pages touched.
fn wal(path: &Path, case: Case) -> Result<Box<dyn FnMut() -> Result<u64>>> {
    let disk = with_inline_jobs(RealDisk::open(path)?);
    // The log would create its next segment in a file without a wide margin.
    let options = Options { segment_bytes: 2 * FILE_BYTES };
    let mut wal = Wal::create_small(disk, options, Identity::default(), u64::MAX)?;
    let records = vec![bytes::Bytes::from(vec![7; case.record_bytes]); case.records];

    Ok(Box::new(move || {
        let entries = entries_after(wal.last().index, &records);

        let start = wal.bytes();
        wal.append(&Batch { entries: &entries, ..Batch::default() })?;
        wal.sync()?;

        let end = wal.bytes() + END_MARKER_BYTES;
        Ok(end.div_ceil(PAGE_BYTES) - start / PAGE_BYTES)
    }))
}

/// Returns a function that appends with `pwrite` and `fdatasync`, and counts the pages touched.
fn pwrite(path: &Path, case: Case) -> Result<Box<dyn FnMut() -> Result<u64>>> {
    let file = prewritten_file(path, FILE_BYTES)?;
    let data = vec![7; case.records * case.record_bytes];

    let mut end = 0;
    Ok(Box::new(move || {
        let start = end;
        end += data.len() as u64;
        file.write_all_at(&data, start)?;
        file.sync_data()?;
        Ok(end.div_ceil(PAGE_BYTES) - start / PAGE_BYTES)
    }))
}
