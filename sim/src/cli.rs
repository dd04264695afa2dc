//! The command line of `holm-sim`.

#[cfg(madsim)]
mod couriers;
mod experiment;
#[cfg(feature = "mutations")]
mod mutants;
mod progress;
mod schedule;
mod search;
mod single;
mod sweep;

use clap::{Args, Parser, Subcommand, ValueEnum};
use holm_runtime::topology::Topology;
use holm_sim::Mode;
use holm_sim::core_sim::FixedTopology;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The result of a subcommand: an exit code, or an error message.
type CommandResult = Result<ExitCode, String>;

/// Deterministic simulator for Holm: the same seed always produces the same run.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one seed and print its trace.
    Run {
        /// The seed.
        #[arg(long, value_parser = parse_seed)]
        seed: u64,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Run a range of seeds; if any fail, list them and exit with 1.
    Sweep {
        /// The seeds, as FIRST..END (END is exclusive).
        #[arg(long, value_parser = parse_range)]
        seeds: Range<u64>,
        /// Number of seeds to run in parallel.
        #[arg(long, value_parser = parse_jobs, default_value = "1")]
        jobs: usize,
        /// Print only one JSON line per seed.
        #[arg(long)]
        json: bool,
        /// Run one shard of the seeds, as I/N: every N-th seed, starting at offset I (from 0).
        #[arg(long, value_parser = parse_shard, default_value = "0/1")]
        shard: Shard,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Run a coverage-guided search for a failing schedule (core simulator only); exit with 1 if
    /// one is found.
    Search {
        /// The first seed. The same seed and job count repeat the same search.
        #[arg(long, value_parser = parse_seed, default_value = "0")]
        seed: u64,
        /// Number of schedules to run.
        #[arg(long, default_value_t = 10_000)]
        runs: u64,
        /// Number of parallel searches, each starting from a different seed.
        #[arg(long, value_parser = parse_jobs, default_value = "1")]
        jobs: usize,
        /// Output file for the failing schedule.
        #[arg(long, default_value = "found.schedule")]
        out: PathBuf,
    },
    /// Run two clusters and a courier that drops, duplicates, reorders, truncates and alters
    /// bundles; if a seed fails, print its trace and exit with 1.
    #[cfg(madsim)]
    Couriers {
        /// The seeds, as FIRST..END (END is exclusive). A single seed prints its trace.
        #[arg(long, value_parser = parse_range)]
        seeds: Range<u64>,
    },
    /// Measure Holm's core in the scenarios of a TOML file, and write CSV files and an HTML report.
    Experiment {
        /// The experiment file.
        file: PathBuf,
        /// Output directory [default: the file's name without `.toml`, in the current directory].
        #[arg(long)]
        out: Option<PathBuf>,
        /// Instead of the report, write the trace of this seed, as JSON and for the trace viewer.
        #[arg(long, value_name = "SEED")]
        view: Option<u64>,
        /// The scenario to view, by its name or its number from 1.
        #[arg(long, requires = "view")]
        scenario: Option<String>,
    },
    /// Merge the JSON lines of several sweeps, and print the totals.
    Merge {
        /// Fail unless all of these seeds are present, as FIRST..END.
        #[arg(long, value_parser = parse_range)]
        seeds: Option<Range<u64>>,
        /// Files written by `sweep --json`.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Run a schedule and print its trace; exit with 1 if an invariant is violated.
    Replay {
        #[command(flatten)]
        source: ScheduleSource,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Print a seed's schedule.
    Schedule {
        #[command(flatten)]
        source: ScheduleSource,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Print the trace of a seed or schedule as text, as JSON or for ShiViz.
    Trace {
        #[command(flatten)]
        source: ScheduleSource,
        #[command(flatten)]
        format_args: FormatArgs,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Write a trace as an interactive HTML page.
    View {
        #[command(flatten)]
        source: ViewSource,
        /// Output file [default: the input's name, or `seed-N`, with `.html`, in the current
        /// directory].
        #[arg(long)]
        out: Option<PathBuf>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Shrink a failing schedule to a minimal reproduction, and print it.
    Shrink {
        #[command(flatten)]
        source: ScheduleSource,
        /// Maximum number of smaller schedules to try.
        #[arg(long, default_value_t = 3_000)]
        tries: u64,
        #[command(flatten)]
        options: RunOptions,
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
        options: RunOptions,
    },
    /// Enable each mutation (injected bug) in turn, and print which checker catches it and after
    /// how many seeds.
    #[cfg(feature = "mutations")]
    Mutants {
        /// A mutation that survives this many seeds counts as not caught.
        #[arg(long, default_value_t = 2_000)]
        seeds: u64,
        /// Number of searches per mutation, each from a different first seed.
        #[arg(long, default_value_t = 10)]
        starts: u64,
        /// Only mutations whose name contains this text.
        #[arg(long, default_value = "")]
        only: String,
        /// The simulator: `core` for mutations of the Raft core and the log, `node` for those of
        /// the transport and the node.
        #[arg(long, value_enum, default_value_t = World::DEFAULT)]
        world: World,
        /// With `--world node`, also test the mutations of the Raft core and the log.
        #[arg(long)]
        everywhere: bool,
        /// Use coverage-guided search instead of consecutive seeds (core simulator only).
        #[arg(long)]
        guided: bool,
        /// Shrink the first failing schedule, and print its number of events before and after (core
        /// simulator only).
        #[arg(long)]
        shrink: bool,
        /// Print the first failing seed of each mutation, and its violation.
        #[arg(long)]
        messages: bool,
        /// Switch off all checkers except trace validation, and count what it catches.
        #[arg(long)]
        specification_only: bool,
    },
}

// Options shared by all subcommands that run or generate schedules.
#[derive(Args, Clone)]
struct RunOptions {
    /// The simulator: `core` (Raft core and log, fast), `node` (the whole node) or `couriers` (two
    /// clusters that exchange files). The last two require `cargo sim`.
    #[arg(long, value_enum, default_value_t = World::DEFAULT)]
    world: World,
    /// Run each seed twice and compare the traces byte by byte.
    #[arg(long)]
    twice: bool,
    /// Let clocks drift beyond the bound that leases assume.
    #[arg(long)]
    beyond_drift: bool,
    /// Let the disks of a majority fail at once (node simulator only).
    #[arg(long, conflicts_with = "beyond_drift")]
    beyond_disks: bool,
    /// Give every seed a witness.
    #[arg(long, conflicts_with_all = ["topology", "beyond_drift", "beyond_disks"])]
    witness: bool,
    /// Use the islands, members and links of this topology file (core simulator only).
    #[arg(long, value_name = "FILE", value_parser = read_topology)]
    topology: Option<FixedTopology>,
    /// Enable the mutation (injected bug) with this name.
    #[cfg(feature = "mutations")]
    #[arg(long, value_name = "NAME")]
    mutation: Option<String>,
}

/// A schedule, from a seed or a file.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct ScheduleSource {
    /// A schedule file.
    file: Option<PathBuf>,
    /// The seed that generates the schedule.
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
}

/// The run to view, from a seed, a schedule or a trace.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct ViewSource {
    /// A schedule file or a trace file (JSON lines).
    file: Option<PathBuf>,
    /// The seed that generates the schedule.
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
}

/// The format of a trace; text by default.
#[derive(Args)]
#[group(multiple = false)]
struct FormatArgs {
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
enum World {
    Core,
    Node,
    Couriers,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Text,
    Json,
    Shiviz,
}

/// One shard of a sweep: every `count`-th seed, starting at offset `first`.
#[derive(Clone, Copy)]
struct Shard {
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

impl World {
    const DEFAULT: Self = if cfg!(madsim) { Self::Node } else { Self::Core };
}

impl RunOptions {
    /// Returns the fault mode selected by `--beyond-drift` and `--beyond-disks`.
    const fn mode(&self) -> Mode {
        match (self.beyond_drift, self.beyond_disks) {
            (true, _) => Mode::BeyondDrift,
            (_, true) => Mode::BeyondDisks,
            _ => Mode::Within,
        }
    }

    /// Rejects options that the selected simulator does not support.
    fn validate(&self) -> Result<(), String> {
        let customizes_runs =
            self.mode() != Mode::Within || self.witness || self.topology.is_some();
        if self.world == World::Couriers && customizes_runs {
            return Err(
                "the courier simulation has fixed clusters and faults; omit --beyond-drift, \
                --beyond-disks, --witness and --topology"
                    .to_owned(),
            );
        }

        if self.beyond_disks && self.world == World::Core {
            return Err(
                "--beyond-disks requires the node simulator; run it with `cargo sim`".to_owned()
            );
        }

        if self.topology.is_none() || self.world == World::Core {
            return Ok(());
        }
        Err("the node simulator generates its own topologies; omit --topology, or add --world core"
            .to_owned())
    }
}

impl Cli {
    /// Dispatches the parsed subcommand.
    pub(crate) fn run(self) -> CommandResult {
        match self.command {
            Command::Run { seed, options } => single::run(seed, &options),
            Command::Sweep { seeds, jobs, json, shard, options } => {
                let format = if json { sweep::Format::Json } else { sweep::Format::Table };
                sweep::sweep(seeds, shard, jobs, format, &options)
            }
            Command::Search { seed, runs, jobs, out } => search::search(seed, runs, jobs, &out),
            #[cfg(madsim)]
            Command::Couriers { seeds } => couriers::sweep(seeds),
            Command::Experiment { file, out, view, scenario } => {
                experiment::run(&file, out, view, scenario.as_deref())
            }
            Command::Merge { seeds, files } => sweep::merge(seeds, &files),
            Command::Replay { source, options } => single::replay(&source, &options),
            Command::Schedule { source, options } => single::schedule(&source, &options),
            Command::Trace { source, format_args, options } => {
                single::trace(&source, format_args.form(), &options)
            }
            Command::View { source, out, options } => single::view(&source, out, &options),
            Command::Shrink { source, tries, options } => single::shrink(&source, tries, &options),
            Command::Regress { source, folder, tries, options } => {
                single::regress(&source, &folder, tries, &options)
            }
            #[cfg(feature = "mutations")]
            Command::Mutants {
                seeds,
                starts,
                only,
                world,
                everywhere,
                guided,
                shrink,
                messages,
                specification_only,
            } => {
                if specification_only {
                    _ = holm_sim::checkers::SPECIFICATION_ONLY.set(());
                }

                let scope = if everywhere { mutants::Scope::All } else { mutants::Scope::Own };
                let strategy =
                    if guided { mutants::Strategy::Guided } else { mutants::Strategy::Seeds };
                if guided && world != World::Core {
                    return Err("--guided requires the core simulator; add --world core".to_owned());
                }

                let columns = mutants::Columns { shrink, messages };
                let budget = mutants::Budget { seeds, starts };
                mutants::print_table(world, scope, strategy, budget, &only, columns)
            }
        }
    }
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
fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let parsed = text
        .split_once("..")
        .and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?))
        .filter(|range: &Range<u64>| !range.is_empty());
    parsed
        .ok_or_else(|| format!("`{text}` is not a range of seeds; write FIRST..END, as in 0..100"))
}

fn parse_seed(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("`{text}` is not a seed; write a whole number, as in 7"))
}

fn parse_jobs(text: &str) -> Result<usize, String> {
    let parsed = text.parse().ok().filter(|jobs| *jobs > 0);
    parsed.ok_or_else(|| {
        format!("`{text}` is not a number of jobs; write a whole number of at least 1")
    })
}

/// Reads a topology file and converts it for the core simulator.
fn read_topology(path: &str) -> Result<FixedTopology, String> {
    let path = Path::new(path);
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("reading {} failed: {error}; name a topology", path.display()))?;

    let converted =
        Topology::parse(&text).and_then(|topology| FixedTopology::from_topology(&topology));
    converted.map_err(|error| error.in_file(path).to_string())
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
