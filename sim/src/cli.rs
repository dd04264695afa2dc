//! The command line of `holm-sim`.

#[cfg(madsim)]
mod couriers;
#[cfg(feature = "mutations")]
mod mutants;
mod one;
mod schedule;
mod search;
mod sweep;
mod view;

use clap::{Args, Parser, Subcommand, ValueEnum};
use holm::topology::Topology;
use holm_sim::Mode;
use holm_sim::core_world::Given;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The result of a command.
type Ended = Result<ExitCode, String>;

/// Deterministic simulation of Holm: one seed, one history.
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
        how: How,
    },
    /// Run a range of seeds; exits with 1 and the failing seeds if any fails.
    Sweep {
        /// The seeds, as FIRST..END (END is not run).
        #[arg(long, value_parser = parse_range)]
        seeds: Range<u64>,
        /// Seeds to run in parallel.
        #[arg(long, value_parser = parse_jobs, default_value = "1")]
        jobs: usize,
        /// Print only a JSON line for each seed.
        #[arg(long)]
        json: bool,
        /// Run only a part of the seeds, as I/N: every N-th seed, from the I-th on (I counts from
        /// 0).
        #[arg(long, value_parser = parse_shard, default_value = "0/1")]
        shard: Shard,
        #[command(flatten)]
        how: How,
    },
    /// Search for a failing schedule, by varying those that led to something new; exits with 1 if
    /// one is found. Only in the core's world.
    Search {
        /// The first seed. Equal seeds and jobs lead to equal searches.
        #[arg(long, value_parser = parse_seed, default_value = "0")]
        seed: u64,
        /// How many schedules to run.
        #[arg(long, default_value_t = 10_000)]
        runs: u64,
        /// Searches to run in parallel, each from another seed.
        #[arg(long, value_parser = parse_jobs, default_value = "1")]
        jobs: usize,
        /// The file for the failing schedule.
        #[arg(long, default_value = "found.schedule")]
        out: PathBuf,
    },
    /// Run two clusters and a courier that loses, repeats, reorders, cuts and alters bundles; exits
    /// with 1 and the story of the first seed that fails.
    #[cfg(madsim)]
    Couriers {
        /// The seeds, as FIRST..END (END is not run). A single seed prints its story.
        #[arg(long, value_parser = parse_range)]
        seeds: Range<u64>,
    },
    /// Merge the JSON lines of several sweeps, and print the totals.
    Merge {
        /// The seeds that must all be there, as FIRST..END.
        #[arg(long, value_parser = parse_range)]
        seeds: Option<Range<u64>>,
        /// Files of JSON lines.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Run a schedule and print its trace; exits with 1 if an invariant is broken.
    Replay {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        how: How,
    },
    /// Print a seed's schedule.
    Schedule {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        how: How,
    },
    /// Print a trace.
    Trace {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        shape: FormatArgs,
        #[command(flatten)]
        how: How,
    },
    /// Write a trace as an HTML file for the browser.
    View {
        #[command(flatten)]
        which: Viewed,
        /// The output file; by default the input's name, or `seed-N`, with `.html`, in this
        /// directory.
        #[arg(long)]
        out: Option<PathBuf>,
        #[command(flatten)]
        how: How,
    },
    /// Reduce a failing schedule to what the failure needs, and print it.
    Shrink {
        #[command(flatten)]
        which: Which,
        /// The most smaller schedules to try.
        #[arg(long, default_value_t = 3_000)]
        tries: u64,
        #[command(flatten)]
        how: How,
    },
    /// Reduce a failing seed's schedule, and save it as a regression test for `cargo test`.
    Regress {
        #[command(flatten)]
        which: Which,
        /// The folder for schedules; those of the node world go to `node` below it.
        #[arg(long, default_value = "sim/regressions")]
        folder: PathBuf,
        /// The most smaller schedules to try.
        #[arg(long, default_value_t = 3_000)]
        tries: u64,
        #[command(flatten)]
        how: How,
    },
    /// Switch on known bugs, one at a time, and print which checker catches each, and after how
    /// many seeds.
    #[cfg(feature = "mutations")]
    Mutants {
        /// A bug that is not found within this many seeds counts as not caught.
        #[arg(long, default_value_t = 2_000)]
        seeds: u64,
        /// How many times to search, each from a different first seed.
        #[arg(long, default_value_t = 10)]
        starts: u64,
        /// Only bugs whose name contains this text.
        #[arg(long, default_value = "")]
        only: String,
        /// The world: `core` for bugs of the core and the log, `node` for those of the transport
        /// and the node.
        #[arg(long, value_enum, default_value_t = World::DEFAULT)]
        world: World,
        /// Search for bugs of the core and the log in the node world, too.
        #[arg(long)]
        everywhere: bool,
        /// Choose the runs by a guided search, and not one seed after the other; only with `core`.
        #[arg(long)]
        guided: bool,
        /// Reduce the first schedule that fails, and print how many events it has before and after;
        /// only with `core`.
        #[arg(long)]
        shrink: bool,
    },
}

#[derive(Args, Clone)]
struct How {
    /// `core` (only core and log, fast) or `node` (the whole node; needs `cargo sim`).
    #[arg(long, value_enum, default_value_t = World::DEFAULT)]
    world: World,
    /// Run each seed twice and compare the traces byte by byte.
    #[arg(long)]
    twice: bool,
    /// Let clocks drift more than leases allow for.
    #[arg(long)]
    beyond_drift: bool,
    /// Let disks fail on a majority of members at once; only with `node`.
    #[arg(long, conflicts_with = "beyond_drift")]
    beyond_disks: bool,
    /// Take the islands, members and links from this topology file; only with `core`.
    #[arg(long, value_name = "FILE", value_parser = read_topology)]
    topology: Option<Given>,
}

/// A schedule, from a seed or a file.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct Which {
    /// A schedule's file.
    file: Option<PathBuf>,
    /// The seed that draws it.
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
}

/// The run to view, from a seed, a schedule or a trace.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct Viewed {
    /// A schedule or a trace (JSON lines).
    file: Option<PathBuf>,
    /// The seed that generates a schedule.
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
}

/// The format of a trace; text by default.
#[derive(Args)]
#[group(multiple = false)]
struct FormatArgs {
    /// The format.
    #[arg(long, value_enum)]
    form: Option<Form>,
    /// Text in columns.
    #[arg(long)]
    text: bool,
    /// JSON lines.
    #[arg(long)]
    json: bool,
    /// The format of ShiViz.
    #[arg(long)]
    shiviz: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum World {
    Core,
    Node,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Text,
    Json,
    Shiviz,
}

/// Every `count`-th seed, from the `first`-th on.
#[derive(Clone, Copy)]
struct Shard {
    first: u64,
    count: u64,
}

impl FormatArgs {
    fn form(&self) -> Form {
        let flags = [(self.json, Form::Json), (self.shiviz, Form::Shiviz)];
        let flag = flags.into_iter().find(|(given, _)| *given).map(|(_, form)| form);
        self.form.or(flag).unwrap_or(Form::Text)
    }
}

impl World {
    const DEFAULT: Self = if cfg!(madsim) { Self::Node } else { Self::Core };
}

impl How {
    const fn mode(&self) -> Mode {
        match (self.beyond_drift, self.beyond_disks) {
            (true, _) => Mode::BeyondDrift,
            (_, true) => Mode::BeyondDisks,
            _ => Mode::Within,
        }
    }

    /// Checks the combination of options.
    fn check(&self) -> Result<(), String> {
        if self.beyond_disks && self.world == World::Core {
            return Err(
                "--beyond-disks is for the node's world: run it with `cargo sim`".to_owned()
            );
        }
        if self.topology.is_none() || self.world == World::Core {
            return Ok(());
        }
        Err("the node's world draws its topologies; leave --topology out, or add --world core"
            .to_owned())
    }
}

impl Cli {
    pub(crate) fn run(self) -> Ended {
        match self.command {
            Command::Run { seed, how } => one::run(seed, &how),
            Command::Sweep { seeds, jobs, json, shard, how } => {
                let format = if json { sweep::Format::Json } else { sweep::Format::Table };
                sweep::sweep(seeds, shard, jobs, format, &how)
            }
            Command::Search { seed, runs, jobs, out } => search::search(seed, runs, jobs, &out),
            #[cfg(madsim)]
            Command::Couriers { seeds } => couriers::sweep(seeds),
            Command::Merge { seeds, files } => sweep::merge(seeds, &files),
            Command::Replay { which, how } => one::replay(&which, &how),
            Command::Schedule { which, how } => one::schedule(&which, &how),
            Command::Trace { which, shape, how } => one::trace(&which, shape.form(), &how),
            Command::View { which, out, how } => view::view(&which, out, &how),
            Command::Shrink { which, tries, how } => one::shrink(&which, tries, &how),
            Command::Regress { which, folder, tries, how } => {
                one::regress(&which, &folder, tries, &how)
            }
            #[cfg(feature = "mutations")]
            Command::Mutants { seeds, starts, only, world, everywhere, guided, shrink } => {
                let hunt = if everywhere { mutants::Hunt::All } else { mutants::Hunt::Own };
                let way = if guided { mutants::Way::Guided } else { mutants::Way::Seeds };
                if guided && world == World::Node {
                    return Err("--guided is for the core's world; add --world core".to_owned());
                }
                mutants::table((world, hunt), way, (seeds, starts), &only, shrink)
            }
        }
    }
}

/// The first line in which two texts differ, from 1.
fn first_difference(one: &str, other: &str) -> Option<usize> {
    if one == other {
        return None;
    }
    let equal = one.lines().zip(other.lines()).take_while(|(one, other)| one == other);
    Some(equal.count() + 1)
}

/// Returns an error if two traces of a seed differ.
fn compare(seed: u64, one: &str, other: &str) -> Result<(), String> {
    let Some(line) = first_difference(one, other) else { return Ok(()) };
    let nth = |trace: &str| trace.lines().nth(line - 1).unwrap_or("(end)").to_owned();
    Err(format!(
        "seed {seed}: the second run differs from line {line} on:\n  {}\n  {}",
        nth(one),
        nth(other)
    ))
}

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
    parsed
        .ok_or_else(|| format!("`{text}` is not a number of jobs; write a whole number from 1 on"))
}

fn read_topology(path: &str) -> Result<Given, String> {
    let path = Path::new(path);
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("reading {} failed: {error}; name a topology", path.display()))?;
    let given = Topology::parse(&text).and_then(|topology| Given::of(&topology));
    given.map_err(|error| error.in_file(path).to_string())
}

fn parse_shard(text: &str) -> Result<Shard, String> {
    let parsed = text
        .split_once('/')
        .and_then(|(first, count)| Some((first.parse().ok()?, count.parse().ok()?)))
        .filter(|(first, count): &(u64, u64)| first < count);
    let (first, count) =
        parsed.ok_or_else(|| format!("`{text}` is not a shard; write I/N, as in 0/4 to 3/4"))?;
    Ok(Shard { first, count })
}
