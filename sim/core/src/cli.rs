//! The subcommands that work with any [`Simulator`]. `holm-sim-core` and `holm-sim` share them.

mod progress;
mod schedule;
mod simulator;
mod single;
mod sweep;

use crate::trace::provenance::Provenance;
use clap::{Args, Subcommand, ValueEnum};
pub use progress::ShrinkDisplay;
pub use schedule::require_shrinkable;
pub use simulator::{RunOptions, Simulator};
pub use single::{cited_text, print, save_page, save_schedule, silence_panics};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::OnceLock;

/// The version of the binary, with its commit. `main` sets it.
pub static BUILD: OnceLock<&str> = OnceLock::new();

/// Returns the provenance of this binary's runs without a mutation.
pub fn provenance() -> Provenance {
    Provenance::of_build(BUILD.get().unwrap_or(&""))
}

/// The result of a subcommand: an exit code, or an error message.
pub type CommandResult = Result<ExitCode, String>;

#[derive(Subcommand)]
pub enum Command<S: Simulator> {
    /// Run one seed and print its trace.
    Run {
        /// The seed.
        #[arg(long, value_parser = parse_seed)]
        seed: u64,
        #[command(flatten)]
        simulator: S,
    },
    /// Run a range of seeds; if any fail, list them and exit with 1.
    Sweep {
        /// A schedule file to run with each seed, instead of the seeds' own schedules.
        file: Option<PathBuf>,
        /// The seeds, as FIRST..END (END is exclusive).
        #[arg(long, value_parser = parse_range)]
        seeds: Range<u64>,
        /// Number of seeds to run in parallel.
        #[arg(long, value_parser = parse_jobs, default_value = "1")]
        jobs: usize,
        /// Print only one JSON line per seed.
        #[arg(long)]
        json: bool,
        /// Also print how often each fault, event and message occurred.
        #[arg(long)]
        counters: bool,
        /// Run one shard of the seeds, as I/N: every N-th seed, starting at offset I (from 0).
        #[arg(long, value_parser = parse_shard, default_value = "0/1")]
        shard: Shard,
        #[command(flatten)]
        simulator: S,
    },
    /// Merge the JSON lines of several sweeps, and print the totals.
    Merge {
        /// Fail unless all of these seeds are present, as FIRST..END.
        #[arg(long, value_parser = parse_range)]
        seeds: Option<Range<u64>>,
        /// Files written by `sweep --json`.
        #[arg(required = true)]
        files: Vec<PathBuf>,
        /// Also print how often each fault, event and message occurred.
        #[arg(long)]
        counters: bool,
    },
    /// Run a schedule and print its trace; exit with 1 if an invariant is violated.
    Replay {
        #[command(flatten)]
        source: ScheduleSource,
        #[command(flatten)]
        simulator: S,
    },
    /// Print a seed's schedule.
    Schedule {
        #[command(flatten)]
        source: ScheduleSource,
        #[command(flatten)]
        simulator: S,
    },
    /// Print the trace of a seed or schedule as text, as JSON or for ShiViz.
    Trace {
        #[command(flatten)]
        source: ScheduleSource,
        #[command(flatten)]
        format_args: FormatArgs,
        #[command(flatten)]
        simulator: S,
    },
    /// Write a seed, a schedule or a trace (JSON lines) as an interactive HTML page.
    View {
        #[command(flatten)]
        source: ScheduleSource,
        /// Output file [default: the input's name, or `seed-N`, with `.html`, in the current
        /// directory].
        #[arg(long)]
        out: Option<PathBuf>,
        #[command(flatten)]
        simulator: S,
    },
    /// Shrink a failing schedule to a minimal reproduction, and print it.
    Shrink {
        #[command(flatten)]
        source: ScheduleSource,
        /// Maximum number of smaller schedules to try.
        #[arg(long, default_value_t = 3_000)]
        tries: u64,
        #[command(flatten)]
        simulator: S,
    },
    /// Shrink a failing schedule, and save it as a regression test for `cargo test`.
    Regress {
        #[command(flatten)]
        source: ScheduleSource,
        /// Directory for regression schedules; those that require `cargo sim` go into its
        /// subdirectory `node`.
        #[arg(long, default_value = "sim/regressions")]
        folder: PathBuf,
        /// Maximum number of smaller schedules to try.
        #[arg(long, default_value_t = 3_000)]
        tries: u64,
        #[command(flatten)]
        simulator: S,
    },
}

/// A schedule, from a seed or a file.
#[derive(Args)]
#[group(required = true, multiple = true)]
pub struct ScheduleSource {
    /// A schedule file.
    file: Option<PathBuf>,
    /// The seed that generates the schedule, or that replaces the file's seed.
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
}

/// The format of a trace; text by default.
#[derive(Args)]
#[group(multiple = false)]
pub struct FormatArgs {
    /// The output format.
    #[arg(long, value_enum)]
    form: Option<Form>,
    /// Text in columns.
    #[arg(long)]
    text: bool,
    /// JSON lines.
    #[arg(long)]
    json: bool,
    /// The log format of ShiViz.
    #[arg(long)]
    shiviz: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Text,
    Json,
    Shiviz,
}

/// One shard of a sweep: every `count`-th seed, starting at offset `first`.
#[derive(Clone, Copy)]
pub struct Shard {
    first: u64,
    count: u64,
}

impl FormatArgs {
    /// Returns the trace format selected by `--form` or by one of its shorthand flags.
    fn form(&self) -> Form {
        match self.form {
            Some(form) => form,
            None if self.json => Form::Json,
            None if self.shiviz => Form::Shiviz,
            None => Form::Text,
        }
    }
}

impl<S: Simulator> Command<S> {
    pub fn run(self) -> CommandResult {
        match self {
            Self::Run { seed, simulator } => single::run(seed, &simulator),
            Self::Sweep { file, seeds, jobs, json, counters, shard, simulator } => {
                let format =
                    if json { sweep::Format::Json } else { sweep::Format::Text { counters } };
                sweep::sweep(file.as_deref(), seeds, shard, jobs, format, &simulator)
            }
            Self::Merge { seeds, files, counters } => {
                sweep::merge(seeds, &files, sweep::Format::Text { counters })
            }
            Self::Replay { source, simulator } => single::replay(&source, &simulator),
            Self::Schedule { source, simulator } => single::schedule(&source, &simulator),
            Self::Trace { source, format_args, simulator } => {
                single::trace(&source, format_args.form(), &simulator)
            }
            Self::View { source, out, simulator } => single::view(&source, out, &simulator),
            Self::Shrink { source, tries, simulator } => single::shrink(&source, tries, &simulator),
            Self::Regress { source, folder, tries, simulator } => {
                single::regress(&source, &folder, tries, &simulator)
            }
        }
    }
}

/// Prints the error of a subcommand, if any, and returns the exit code of the process.
pub fn finish(result: CommandResult) -> ExitCode {
    result.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::FAILURE
    })
}

/// Returns the number (from 1) of the first line in which two texts differ, or `None` if they are
/// equal.
fn first_difference(first: &str, second: &str) -> Option<usize> {
    if first == second {
        return None;
    }
    let equal = first.lines().zip(second.lines()).take_while(|(first, second)| first == second);
    Some(equal.count() + 1)
}

/// Returns an error that shows the first differing line if two traces of the same seed differ.
fn compare_traces(seed: u64, first: &str, second: &str) -> Result<(), String> {
    let Some(line) = first_difference(first, second) else { return Ok(()) };
    let differing_line = |trace: &str| trace.lines().nth(line - 1).unwrap_or("(end)").to_owned();
    Err(format!(
        "seed {seed}: the second run first differs at line {line}:\n  {}\n  {}",
        differing_line(first),
        differing_line(second)
    ))
}

/// Parses a non-empty seed range of the form `FIRST..END`.
pub fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let parsed = text
        .split_once("..")
        .and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?))
        .filter(|range: &Range<u64>| !range.is_empty());
    parsed
        .ok_or_else(|| format!("`{text}` is not a range of seeds; write FIRST..END, as in 0..100"))
}

pub fn parse_seed(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("`{text}` is not a seed; write a whole number, as in 7"))
}

pub fn parse_jobs(text: &str) -> Result<usize, String> {
    let parsed = text.parse().ok().filter(|jobs| *jobs > 0);
    parsed.ok_or_else(|| {
        format!("`{text}` is not a number of jobs; write a whole number of at least 1")
    })
}

/// Parses a shard of the form `I/N`, where `I` is less than `N`.
fn parse_shard(text: &str) -> Result<Shard, String> {
    let parsed = text
        .split_once('/')
        .and_then(|(first, count)| {
            Some(Shard { first: first.parse().ok()?, count: count.parse().ok()? })
        })
        .filter(|shard| shard.first < shard.count);
    parsed.ok_or_else(|| format!("`{text}` is not a shard; write I/N, as in 0/4 to 3/4"))
}
