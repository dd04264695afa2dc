//! The cost of an append as the log grows, in nanoseconds for each GiB written, as a table and a
//! plot. Each append is flushed to the kernel. Nothing is compacted, so the index and all segments
//! are retained.
#![forbid(unsafe_code)]

use clap::Parser;
use holm_benches::plot::{self, Axis};
use holm_benches::records::Records;
use holm_benches::{Result, csv, data_directory, median, to_f64};
use holm_log_benches::entries_after;
use holm_wal::{Batch, Disk, Identity, Options, RealDisk, Wal};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const MEBIBYTE: u64 = 1 << 20;
const GIBIBYTE: u64 = 1 << 30;
const NANOS_PER_SECOND: f64 = 1e9;
/// The payload size of a record, in bytes.
const DATA_BYTES: usize = 1 << 10;
/// The payload bytes written between two points of the plot.
const STEP_BYTES: u64 = GIBIBYTE;
/// The log is synced after this many appends, outside the measured time. Otherwise the kernel would
/// throttle appends because of too much dirty data.
const SYNC_APPENDS: usize = 4096;

/// Measures the cost of an append while a log grows. `BENCH_DIR` selects the disk.
#[derive(Parser)]
struct Arguments {
    /// The final size of the log, in GiB
    #[arg(long, default_value_t = 5)]
    gib: u32,
    /// Cargo passes this flag
    #[arg(long, hide = true)]
    bench: bool,
}

/// Appends the payload, and prints the cost of an append for each step: the median
/// over groups of [`SYNC_APPENDS`], and the mean. The mean includes waiting for new segments,
/// because this log is written faster than the disk can create them.
fn main() -> Result<()> {
    let bytes = u64::from(Arguments::parse().gib) * GIBIBYTE;
    eprintln!("{}", holm_benches::disk::describe(&data_directory()?));
    csv::create("wal_grow")?;

    let directory = tempfile::tempdir_in(data_directory()?)?;
    let path = directory.path();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path)?);
    let mut wal = Wal::create_small(disk, Options::default(), Identity::default(), u64::MAX)?;

    println!("append by the log's length: records of {DATA_BYTES} bytes, syncs not counted\n");
    println!("{:>10} {:>12} {:>12} {:>12}", "GiB", "ns/append", "mean", "sync, ms");

    let mut points = Vec::new();
    let mut written = 0;
    while written < bytes {
        let step = STEP_BYTES.min(bytes - written);
        let appends = step.div_ceil(DATA_BYTES as u64);
        let records = Records::new(written, SYNC_APPENDS, DATA_BYTES);
        let Timings { mut costs, append_time, sync_time } =
            measure(&mut wal, path, &records, appends)?;
        written += step;

        let cost = median(&mut costs);
        let mean = append_time.as_secs_f64() * NANOS_PER_SECOND / to_f64(appends);
        // `to_f64` accepts only 32 bits, so convert whole MiB.
        let gib = to_f64(written / MEBIBYTE) / to_f64(GIBIBYTE / MEBIBYTE);
        println!("{gib:>10.2} {cost:>12.0} {mean:>12.0} {:>12}", sync_time.as_millis());
        csv::record(&format!("{gib} GiB"), "holm-wal", "ns per append", &costs);
        points.push((gib, cost));
    }

    let axes = [Axis::Linear("GiB"), Axis::Linear("ns per append of 1 KiB")];
    plot::write("wal_grow", axes, &[("holm-wal", points)])
}

#[derive(Default)]
struct Timings {
    /// The nanoseconds per append in each group of [`SYNC_APPENDS`].
    costs: Vec<f64>,
    append_time: Duration,
    sync_time: Duration,
}

/// Times `appends` appends to the log in the directory `path`, with a sync after each group.
fn measure(wal: &mut Wal, path: &Path, records: &Records, appends: u64) -> Result<Timings> {
    let mut timings = Timings::default();
    let mut remaining = usize::try_from(appends)?;

    while remaining > 0 {
        let count = remaining.min(SYNC_APPENDS);
        let entries = entries_after(wal.last().index, &records[..count]);

        let start = Instant::now();
        for entries in entries.chunks(1) {
            wal.append(&Batch { entries, ..Batch::default() })?;
            wal.flush()?;
        }
        timings.append_time += start.elapsed();
        timings.costs.push(start.elapsed().as_secs_f64() * NANOS_PER_SECOND / to_f64(count as u64));

        // The later groups repeat the same records.
        if timings.costs.len() == 1 {
            records.check_written(count, path)?;
        }

        let start = Instant::now();
        wal.sync()?;
        timings.sync_time += start.elapsed();
        remaining -= count;
    }
    Ok(timings)
}
