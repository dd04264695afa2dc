//! Compares Holm's Raft core with other consensus crates. It measures the proposals that three
//! members commit and apply per second of CPU time, singly and in batches, and the ticks per second
//! of an idle five-member cluster. The results are medians of interleaved rounds.
//!
//! Run it with `cargo xtask peers`. The arguments `NAME BATCH` or `NAME ticks` run a single
//! measurement once, for profiling.
#![forbid(unsafe_code)]

mod stopwatch;

use clap::Parser;
use holm_benches::{csv, median};
use holm_peers::{Subject, subjects};
use stopwatch::Stopwatch;

const ROUNDS: usize = 5;
const BATCHES: [u32; 2] = [1, 64];
const PROPOSALS: u32 = 128_000;
const PAYLOAD_BYTES: usize = 128;
const TICKS: u32 = 100_000;
const PROPOSAL_MEMBERS: u64 = 3;
const IDLE_MEMBERS: u64 = 5;
const USAGE_EXIT_CODE: i32 = 2;

/// Compares the speed of Holm's Raft core with other consensus crates.
#[derive(Parser)]
struct Arguments {
    /// Run only this crate, once, for profiling
    name: Option<String>,
    /// The batch size, or `ticks`
    case: Option<String>,
}

fn main() -> holm_benches::Result<()> {
    if let Arguments { name: Some(name), case } = Arguments::parse() {
        profile(&name, case.as_deref());
        return Ok(());
    }

    csv::create("peers")?;
    let subjects = subjects();
    println!("one thread, CPU time, in-memory logs; medians of {ROUNDS} interleaved rounds");
    println!("load average at the start: {}\n", load_average());

    print!("{:<34}", "");
    for subject in &subjects {
        print!("{:>16}", subject.name);
    }
    println!();

    for batch in BATCHES {
        let case = format!("proposals/s, 3 members, by {batch}");
        row(&case, &subjects, |subject| proposals(subject, batch));
    }

    // Idle ticks are measured only for the first two crates, Holm's core and `raft`.
    row("cluster ticks/s, 5 members", &subjects[..2], ticks);
    println!("\nload average at the end: {}", load_average());
    Ok(())
}

/// Prints the median rate of each subject. Rounds are interleaved, so that background load affects
/// all subjects equally.
fn row(case: &str, subjects: &[Subject], run: impl Fn(&Subject) -> f64) {
    let mut rates = vec![Vec::new(); subjects.len()];
    for _ in 0..ROUNDS {
        for (subject, rates) in subjects.iter().zip(&mut rates) {
            rates.push(run(subject));
        }
    }

    print!("{case:<34}");
    for (subject, rates) in subjects.iter().zip(rates) {
        csv::record(case, subject.name, "per CPU second", &rates);
        print!("{:>16.0}", median(rates));
    }
    println!();
}

/// Returns the proposals per second that a three-member cluster commits and applies, in batches of
/// `batch`.
fn proposals(subject: &Subject, batch: u32) -> f64 {
    let mut cluster = (subject.start)(PROPOSAL_MEMBERS);

    let stopwatch = Stopwatch::start();
    for _ in 0..PROPOSALS / batch {
        for _ in 0..batch {
            cluster.propose(vec![7; PAYLOAD_BYTES]);
        }
        cluster.settle();
    }
    let rate = stopwatch.rate(PROPOSALS);

    let applied = cluster.applied();
    assert_eq!(applied, u64::from(PROPOSALS), "{}: all apply every command", subject.name);
    rate
}

/// Returns the ticks per second of an idle five-member cluster.
fn ticks(subject: &Subject) -> f64 {
    let mut cluster = (subject.start)(IDLE_MEMBERS);
    let stopwatch = Stopwatch::start();
    for _ in 0..TICKS {
        cluster.tick();
    }
    stopwatch.rate(TICKS)
}

/// Runs one measurement once, for use under a profiler. `name` is a prefix of the name of the
/// consensus crate to measure. `label` is `ticks` for the idle benchmark, or else the batch size of
/// the proposal benchmark (default 1).
fn profile(name: &str, label: Option<&str>) {
    let subjects = subjects();
    let Some(subject) = subjects.iter().find(|subject| subject.name.starts_with(name)) else {
        eprintln!(
            "no subject {name}; there are {}",
            subjects.map(|subject| subject.name).join(", ")
        );
        std::process::exit(USAGE_EXIT_CODE);
    };

    if label == Some("ticks") {
        return println!("{}: {:.0} cluster ticks/s", subject.name, ticks(subject));
    }

    let batch = label.and_then(|batch| batch.parse().ok()).filter(|batch| *batch > 0).unwrap_or(1);
    println!("{}: {:.0} proposals/s by {batch}", subject.name, proposals(subject, batch));
}

/// Returns the one-minute load average, or `unknown`.
fn load_average() -> String {
    let average = std::fs::read_to_string("/proc/loadavg").ok();
    let average = average.and_then(|text| text.split(' ').next().map(str::to_owned));
    average.unwrap_or_else(|| "unknown".into())
}
