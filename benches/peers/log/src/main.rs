//! Compares Holm's log with other logs on the same disk: append throughput by record size and sync
//! frequency, durable appends from many threads, and then the time to open, replay and randomly
//! read a large log. The results are medians of interleaved rounds, also shown relative to the
//! faster baseline. The results are also written to `target/bench`, as CSV and as a chart.
//!
//! `cargo xtask log-peers [--quick] [DIRECTORY]` tests the disk that holds the directory, which
//! defaults to the target directory.
#![forbid(unsafe_code)]

mod appending;
mod concurrent;
mod opening;
mod subjects;

use clap::Parser;
use holm_benches::{csv, data_directory};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use subjects::Result;

/// The number of rounds and the amount of data in the benchmarks.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    rounds: usize,
    /// The rounds of the benchmark with concurrent writers.
    paired_rounds: usize,
    /// The maximum number of bytes that one run appends.
    run_bytes: usize,
    run_millis: u64,
    /// The number of durable appends of each writer in a run.
    syncs: usize,
    /// The amount of data in the log for the open and read benchmarks, in bytes.
    log_bytes: u64,
    random_reads: u64,
}

const QUICK: Effort = Effort {
    rounds: 3,
    paired_rounds: 3,
    run_bytes: 8 << 20,
    run_millis: 150,
    syncs: 20,
    log_bytes: 64 << 20,
    random_reads: 20_000,
};

const FULL: Effort = Effort {
    rounds: 7,
    paired_rounds: 15,
    run_bytes: 48 << 20,
    run_millis: 1000,
    syncs: 100,
    log_bytes: 1 << 30,
    random_reads: 200_000,
};

/// The environment variable that sets walrus-rust's data directory, which has no other setting.
const WALRUS: &str = "WALRUS_DATA_DIR";

/// Compares Holm's log with other logs on the same disk.
#[derive(Parser)]
struct Arguments {
    /// A short run of half a minute
    #[arg(long)]
    quick: bool,
    /// The directory whose disk is measured [default: `BENCH_DIR`, or target/bench]
    directory: Option<PathBuf>,
}

fn main() -> Result<()> {
    let Arguments { quick, directory } = Arguments::parse();
    let effort = if quick { QUICK } else { FULL };
    let directory = directory.map_or_else(data_directory, Ok)?;
    let root = std::path::absolute(directory)?.join("log-peers.data");

    // walrus-rust, one of the logs, reads its directory from an environment variable. If that is
    // not set yet, restart this program with it.
    if std::env::var_os(WALRUS).is_none_or(|set| set != root) {
        return run_with_variable(&root);
    }

    fs::create_dir_all(&root)?;
    println!("{}", holm_benches::disk::describe(&root));
    println!("load average {}", load_average());
    println!(
        "medians and interquartile ranges of {} rounds, one thread that waits for each sync",
        effort.rounds
    );

    csv::create("log-peers")?;
    appending::plot(&appending::measure(&root, effort)?)?;
    concurrent::measure(&root, effort)?;
    opening::measure(&root, effort)?;
    clear(&root)?;
    println!("\nload average at the end {}", load_average());
    Ok(())
}

/// Runs this program again with the environment variable that walrus-rust needs. A process cannot
/// change its own environment without `unsafe`.
fn run_with_variable(root: &Path) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).env(WALRUS, root).env("WALRUS_QUIET", "1");
    let status = command.status()?;
    if status.success() { Ok(()) } else { Err(format!("the run failed: {status}").into()) }
}

/// Removes the files of a run.
pub(crate) fn clear(root: &Path) -> Result<()> {
    match fs::remove_dir_all(root) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns the one-minute load average, or `unknown`.
fn load_average() -> String {
    let average = fs::read_to_string("/proc/loadavg").ok();
    let average = average.and_then(|text| text.split(' ').next().map(str::to_owned));
    average.unwrap_or_else(|| "unknown".into())
}
