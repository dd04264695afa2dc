//! Compares Holm's log with others on the same disk: records appended per second, by size and
//! frequency of syncs; then opening, replaying and reading a large log. Medians of interleaved
//! rounds, also relative to the faster lower bound. Plots go to the target folder.
//!
//! `cargo xtask log-peers [--quick] [DIRECTORY]` measures the disk of the directory, by default the
//! target folder.
#![forbid(unsafe_code)]

mod appending;
#[path = "../../../benches/wal_open/floor.rs"]
mod floor;
mod opening;
mod plot;
mod subjects;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use subjects::Result;

/// The size of the measurements.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    rounds: usize,
    /// The most data that a run appends, in bytes, and its longest duration, in milliseconds.
    run_bytes: usize,
    run_millis: u64,
    /// The number of syncs in a run.
    syncs: usize,
    /// The size of the log that is opened, in bytes of data.
    log_bytes: u64,
    random_reads: u64,
}

const QUICK: Effort = Effort {
    rounds: 3,
    run_bytes: 8 << 20,
    run_millis: 150,
    syncs: 20,
    log_bytes: 64 << 20,
    random_reads: 20_000,
};

const WHOLE: Effort = Effort {
    rounds: 7,
    run_bytes: 48 << 20,
    run_millis: 1000,
    syncs: 100,
    log_bytes: 1 << 30,
    random_reads: 200_000,
};

/// The variable with walrus-rust's folder; there is no other way to set it.
const WALRUS: &str = "WALRUS_DATA_DIR";

fn main() -> Result<()> {
    let mut effort = WHOLE;
    let target = PathBuf::from(env!("HOLM_TARGET"));
    let mut folder = target.clone();
    for argument in std::env::args().skip(1) {
        match argument.as_str() {
            "--quick" => effort = QUICK,
            option if option.starts_with('-') => {
                return Err(format!("no option {option}; there is --quick").into());
            }
            directory => folder = directory.into(),
        }
    }
    let root = std::path::absolute(folder)?.join("log-peers.data");
    if std::env::var_os(WALRUS).is_none_or(|set| set != root) {
        return run_with_variable(&root);
    }
    println!("logs in {}, load average {}", root.display(), load_average());
    println!(
        "medians and interquartile ranges of {} rounds, one thread that waits for each sync",
        effort.rounds
    );
    let appended = appending::measure(&root, effort)?;
    let plot = target.join("log-peers-append.svg");
    fs::write(&plot, plot::appended(&appended))?;
    opening::measure(&root, effort)?;
    clear(&root)?;
    println!("\nload average at the end {}; plot: {}", load_average(), plot.display());
    Ok(())
}

/// Runs this program again with the variable that walrus-rust needs, since a process can't change
/// its own environment without `unsafe`.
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

/// The load average.
fn load_average() -> String {
    let known = fs::read_to_string("/proc/loadavg").ok();
    let known = known.and_then(|text| text.split(' ').next().map(str::to_owned));
    known.unwrap_or_else(|| "unknown".into())
}
