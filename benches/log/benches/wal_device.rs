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
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use holm_wal::{Batch, Disk, Identity, Options, RealDisk, Wal};
use inline_jobs::InlineJobDisk;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// Many short runs, so that one of them is likely to be undisturbed.
const RUNS: usize = 10;
const APPENDS: u64 = 32;
const DATA_BYTES: usize = 128;
/// The number and the size of the records of an append.
const CASES: [(usize, usize); 6] =
    [(1, DATA_BYTES), (1, 1 << 10), (1, 16 << 10), (64, DATA_BYTES), (64, 1 << 10), (64, 16 << 10)];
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

/// The process's write calls, and the device's writes, bytes and flushes.
type Counters = [u64; 4];
const COUNTER_NAMES: [&str; 4] = ["write calls", "device writes", "device bytes", "flushes"];

/// Prepares files in a directory, and returns the function that makes one durable append of this
/// number and size of records. That function returns the number of pages that it has touched.
type Subject = fn(&Path, (usize, usize)) -> Result<Box<dyn FnMut() -> Result<u64>>>;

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
    csv::create("wal_device")?;
    println!("per append at {}, the least of {RUNS} runs", device.display());
    println!("{:<28}{}", "", COUNTER_NAMES.map(|name| format!("{name:>15}")).concat());
    let mut results = Vec::new();
    for case in CASES {
        for (name, subject) in [("holm-wal", wal as Subject), ("pwrite", pwrite)] {
            let (counters, pages) = minimum(&root, &device, subject, case)?;
            let case = format!("{} x {} B", case.0, case.1);
            print!("{case:<16}{name:<12}");
            for (unit, count) in COUNTER_NAMES.into_iter().zip(counters) {
                let per_append = to_f64(count) / to_f64(APPENDS);
                print!("{per_append:>15.2}");
                csv::record(&case, name, unit, &[per_append]);
            }
            println!();
            results.push((counters, pages));
        }
    }
    let ([_, writes, bytes, flushes], pages) = results[0];
    let mut exit_code = ExitCode::SUCCESS;
    for (label, actual, min, max) in [
        // A device without a write cache receives no flushes.
        ("flushes", flushes, flushes_min(&device), APPENDS + EXTRA_REQUESTS_MAX),
        ("writes", writes, APPENDS, 2 * APPENDS + EXTRA_REQUESTS_MAX),
        ("bytes", bytes, APPENDS * DATA_BYTES as u64, BYTES_PER_PAGE_MAX * pages),
    ] {
        if !(min..=max).contains(&actual) {
            eprintln!("wal_device: FAILED: {actual} {label}, expected {min} to {max}");
            exit_code = ExitCode::FAILURE;
        }
    }
    Ok(exit_code)
}

/// Returns the `/sys` directory of the block device that holds `directory`. Fails if the device
/// lacks the required counters.
fn device(directory: &Path) -> Result<PathBuf> {
    let device = rustix::fs::stat(directory)?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let path = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}"));
    let mut path = path.map_err(|e| format!("no block device {major}:{minor} is known: {e}"))?;
    if path.join("partition").exists() {
        // Flushes are counted for the whole disk only.
        path.pop();
    }
    counters(&path)?;
    Ok(path)
}

fn flushes_min(device: &Path) -> u64 {
    let cache = fs::read_to_string(device.join("queue/write_cache")).unwrap_or_default();
    if cache.trim() == "write back" { APPENDS } else { 0 }
}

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
fn minimum(
    root: &Path,
    device: &Path,
    subject: Subject,
    case: (usize, usize),
) -> Result<(Counters, u64)> {
    let (mut minimum, mut pages) = ([u64::MAX; 4], 0);
    for _ in 0..RUNS {
        let directory = tempfile::tempdir_in(root)?;
        let mut append = subject(directory.path(), case)?;
        append()?;
        let before = counters(device)?;
        pages = (0..APPENDS).map(|_| append()).sum::<Result<u64>>()?;
        let after = counters(device)?;
        minimum = std::array::from_fn(|it| minimum[it].min(after[it] - before[it]));
    }
    Ok((minimum, pages))
}

fn wal(path: &Path, (count, size): (usize, usize)) -> Result<Box<dyn FnMut() -> Result<u64>>> {
    let disk: Arc<dyn Disk> = Arc::new(InlineJobDisk(RealDisk::open(path)?));
    // No segment fills up, and the spare file is created before counting starts.
    let mut wal = Wal::create(disk, Options { segment_bytes: FILE_BYTES }, Identity::default())?;
    let data = bytes::Bytes::from(vec![7; size]);
    Ok(Box::new(move || {
        let entry = |index| {
            let id = EntryId::new(Term(1), Index(index));
            Entry { id, time: LogTime(0), kind: EntryKind::Command, data: data.clone() }
        };
        let entries: Vec<_> = (wal.last().index.0 + 1..).take(count).map(entry).collect();
        let start = wal.bytes();
        wal.append(&Batch { entries: &entries, ..Batch::default() })?;
        wal.sync()?;
        // The 16-byte end marker is written together with the records.
        Ok((wal.bytes() + 15) / PAGE_BYTES - start / PAGE_BYTES + 1)
    }))
}

fn pwrite(path: &Path, (count, size): (usize, usize)) -> Result<Box<dyn FnMut() -> Result<u64>>> {
    drop(RealDisk::open(path)?.create("floor", FILE_BYTES)?);
    let file = OpenOptions::new().write(true).open(path.join("floor"))?;
    let (data, mut end) = (vec![7; count * size], 0);
    Ok(Box::new(move || {
        let start = end;
        end += data.len() as u64;
        file.write_all_at(&data, start)?;
        file.sync_data()?;
        Ok(end.div_ceil(PAGE_BYTES) - start / PAGE_BYTES)
    }))
}
