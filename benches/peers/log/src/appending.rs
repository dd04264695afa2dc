//! Benchmarks append throughput. Every log implementation runs with every record size and sync
//! frequency, in interleaved rounds. Each run verifies that the kernel has received every record.

use crate::subjects::{BASELINES, Durability, Result, SUBJECTS, Subject, Syncs};
use crate::{Effort, clear};
use holm_benches::plot::{self, Axis};
use holm_benches::records::Records;
use holm_benches::{Summary, csv, to_f64};
use std::path::Path;
use std::time::{Duration, Instant};

const SIZES: [usize; 3] = [128, 1 << 10, 16 << 10];
/// An upper bound for the overhead of a record in any of the logs, in bytes.
const OVERHEAD_BYTES: usize = 128;
/// The number of batches between two reads of the clock.
const BATCHES_PER_CLOCK_READ: usize = 64;

/// The batch size and the durability of appends.
#[derive(Clone, Copy)]
pub(crate) struct Method {
    pub(crate) name: &'static str,
    /// The number of records in an append.
    batch: usize,
    durability: Durability,
}

const METHODS: [Method; 3] = [
    Method { name: "no sync", batch: 1, durability: Durability::Buffered },
    Method { name: "sync each", batch: 1, durability: Durability::Durable },
    Method { name: "sync each 64", batch: 64, durability: Durability::Durable },
];

/// The results for one record size and append method.
pub(crate) struct Table {
    pub(crate) method: Method,
    /// The record size, in bytes.
    pub(crate) size: usize,
    /// The records per second of each subject, or `None` if the subject does not support the
    /// method.
    pub(crate) rates: Vec<Option<Summary>>,
}

impl Table {
    /// The median rate of the faster of the two baselines.
    pub(crate) fn baseline_rate(&self) -> f64 {
        self.rates[..BASELINES].iter().flatten().map(|rate| rate.median).fold(0.0, f64::max)
    }
}

/// Benchmarks and prints the append throughput of all subjects (log implementations), for each
/// append method and record size.
pub(crate) fn measure(root: &Path, effort: Effort) -> Result<Vec<Table>> {
    let mut tables = Vec::new();
    for method in METHODS {
        println!("\n{}: records per second, spread, and ratio to the faster baseline", method.name);
        print!("{:<18}", "");
        for size in SIZES {
            print!("{:>8} B{:>12}", size, "");
        }
        println!();

        let first = tables.len();
        for size in SIZES {
            tables.push(table(root, effort, method, size)?);
        }

        print_rows(method, &tables[first..]);
    }
    Ok(tables)
}

/// Prints one row for each subject (log implementation), with one column for each of `tables`.
fn print_rows(method: Method, tables: &[Table]) {
    for (position, subject) in SUBJECTS.iter().enumerate() {
        print!("{:<18}", subject.name);
        for table in tables {
            match table.rates[position] {
                Some(rate) => print!("{rate}{:>6.2}", rate.median / table.baseline_rate()),
                None => print!("{:>10}{:>12}", "-", ""),
            }
        }
        println!("  {}", unsupported(subject, method).unwrap_or_default());
    }
}

/// Returns the reason why the subject cannot append with this method, if any.
fn unsupported(subject: &Subject, method: Method) -> Option<&'static str> {
    match (subject.syncs, method.durability) {
        (Syncs::Never, Durability::Durable) => Some("never syncs"),
        (Syncs::Always, Durability::Buffered) => Some("syncs every write"),
        _ => None,
    }
}

/// Benchmarks the append throughput of all subjects (log implementations) for one append method and
/// a record size of `size` bytes, in interleaved rounds.
fn table(root: &Path, effort: Effort, method: Method, size: usize) -> Result<Table> {
    let batches_max = effort.run_bytes / (size + OVERHEAD_BYTES) / method.batch;
    let batches = match method.durability {
        Durability::Buffered => batches_max,
        Durability::Durable => batches_max.min(effort.syncs),
    };

    // One more batch warms up the log.
    let records = Records::new(0, (batches + 1) * method.batch, size);

    let mut rates = vec![Vec::new(); SUBJECTS.len()];
    for _ in 0..effort.rounds {
        for (subject, rates) in SUBJECTS.iter().zip(&mut rates) {
            if unsupported(subject, method).is_none() {
                let rate = run(root, effort, method, &records, subject);
                rates.push(rate.map_err(|error| format!("{}: {error}", subject.name))?);
            }
        }
    }

    for (subject, rates) in SUBJECTS.iter().zip(&rates) {
        csv::record(
            &format!("{}, {size} B", method.name),
            subject.name,
            "records per second",
            rates,
        );
    }
    Ok(Table { method, size, rates: rates.into_iter().map(Summary::of).collect() })
}

/// Appends records to a new log of `subject` until they run out or the time limit is reached.
/// Returns the records per second.
fn run(
    root: &Path,
    effort: Effort,
    method: Method,
    records: &Records,
    subject: &Subject,
) -> Result<f64> {
    clear(root)?;
    std::fs::create_dir_all(root)?;
    let mut log = (subject.create)(&root.join("log"), method.durability)?;
    let time_limit = Duration::from_millis(effort.run_millis);
    let (warm_up, measured) = records.split_at(method.batch);

    log.prepare(records);

    // The first append of some logs creates files.
    log.append(warm_up, method.durability)?;

    // Wait for the log's background work, so that it does not affect the measurement.
    log.settle()?;

    let start = Instant::now();
    let mut written = 0;
    for (number, batch) in measured.chunks_exact(method.batch).enumerate() {
        log.append(batch, method.durability)?;
        written += method.batch;

        // Read the clock only rarely, to keep its cost out of the measurement.
        if number % BATCHES_PER_CLOCK_READ == 0 && start.elapsed() > time_limit {
            break;
        }
    }
    let seconds = start.elapsed().as_secs_f64();

    // Fail if a record has not reached a file, for example because the log only buffered it.
    records.check_written(warm_up.len() + written, root)?;
    Ok(f64::from(u32::try_from(written)?) / seconds)
}

/// Plots the durable appends of each log relative to the baseline, by the bytes per sync.
pub(crate) fn plot(tables: &[Table]) -> Result<()> {
    let bytes = |table: &Table| (table.size * table.method.batch) as u64;
    let mut durable: Vec<_> =
        tables.iter().filter(|table| table.method.durability == Durability::Durable).collect();
    durable.sort_by_key(|table| bytes(table));

    let line = |position: usize| {
        let point = |table: &&Table| {
            Some((to_f64(bytes(table)), table.rates[position]?.median / table.baseline_rate()))
        };
        let points: Vec<_> = durable.iter().filter_map(point).collect();
        (!points.is_empty()).then_some((SUBJECTS[position].name, points))
    };

    let axes = [
        Axis::Logarithmic("bytes per sync: 1 or 64 records of 128 B, 1 KiB or 16 KiB"),
        Axis::Linear("durable appends per second, relative to plain writes and fdatasync"),
    ];
    plot::write(
        "log-peers",
        axes,
        &(BASELINES..SUBJECTS.len()).filter_map(line).collect::<Vec<_>>(),
    )
}
