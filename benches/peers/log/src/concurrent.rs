//! Benchmarks durable appends from many threads. Each log is used through its own concurrent
//! interface, and shares syncs in its own way.

use crate::subjects::{CONCURRENT_SUBJECTS, ConcurrentSubject, Result};
use crate::{Effort, clear};
use holm_benches::records::Records;
use holm_benches::{Summary, csv, percentile, to_f64, writers};
use std::path::Path;

const WRITERS: [usize; 3] = [1, 8, 64];
const SIZES: [usize; 2] = [128, 4 << 10];
const P99_PERMILLE: usize = 990;
const MILLIS_PER_SECOND: f64 = 1e3;

/// The results of one subject in one round.
#[derive(Clone, Copy)]
struct Round {
    records_per_second: f64,
    p99_millis: f64,
}

/// Benchmarks and prints all subjects, for each record size and number of writers.
pub(crate) fn measure(root: &Path, effort: Effort) -> Result<()> {
    for size in SIZES {
        for writers in WRITERS {
            // The first record warms up the log.
            let records = Records::new(0, 1 + writers * effort.syncs, size);
            let rounds = compare(root, effort, writers, &records)?;
            report(&format!("concurrent, {size} B, {writers} writers"), &rounds);
        }
    }
    Ok(())
}

/// Returns the rounds of each subject.
fn compare(
    root: &Path,
    effort: Effort,
    writers: usize,
    records: &Records,
) -> Result<Vec<Vec<Round>>> {
    let mut rounds = vec![Vec::new(); CONCURRENT_SUBJECTS.len()];
    let mut order: Vec<_> = CONCURRENT_SUBJECTS.iter().enumerate().collect();
    for _ in 0..effort.paired_rounds {
        for &(position, subject) in &order {
            let round = run(root, subject, writers, records);
            rounds[position].push(round.map_err(|error| format!("{}: {error}", subject.name))?);
        }

        // A subject may leave work for the disk, so they take turns to go first.
        order.rotate_left(1);
    }
    Ok(rounds)
}

/// Appends `records` to a new log, one per call, and checks that they have reached its files.
fn run(
    root: &Path,
    subject: &ConcurrentSubject,
    writers: usize,
    records: &Records,
) -> Result<Round> {
    clear(root)?;
    std::fs::create_dir_all(root)?;
    let append = (subject.create)(&root.join("log"), writers)?;

    // The first append of some logs creates files.
    append(0, &records[0])?;

    let append_number = |writer, number: usize| append(writer, &records[number]);
    let mut timing = writers::run(writers, 1..records.len(), append_number)?;
    records.check_written(records.len(), root)?;

    timing.latencies.sort_unstable();
    Ok(Round {
        records_per_second: to_f64(timing.latencies.len() as u64) / timing.elapsed.as_secs_f64(),
        p99_millis: percentile(&timing.latencies, P99_PERMILLE).as_secs_f64() * MILLIS_PER_SECOND,
    })
}

/// Prints and records one case. A ratio divides the first subject's rate by another's.
fn report(case: &str, rounds: &[Vec<Round>]) {
    println!("\n{case}: medians and spreads; a ratio above 1 favours the first row");
    for (position, subject) in CONCURRENT_SUBJECTS.iter().enumerate() {
        let own = &rounds[position];
        let ratio =
            |(first, own): (&Round, &Round)| first.records_per_second / own.records_per_second;

        let mut figures: Vec<(&str, Vec<f64>)> = vec![
            ("per second", own.iter().map(|round| round.records_per_second).collect()),
            ("p99, ms", own.iter().map(|round| round.p99_millis).collect()),
        ];
        if position > 0 {
            figures.push(("ratio", rounds[0].iter().zip(own).map(ratio).collect()));
        }

        print!("{:<24}", subject.name);
        for (unit, values) in figures {
            csv::record(case, subject.name, unit, &values);
            let Summary { median, spread } = Summary::of(values).expect("there is a round");
            print!("{median:>10.2}{spread:>4.0}% {unit}");
        }
        println!();
    }
}
