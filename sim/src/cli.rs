//! The command line of `holm-sim`.

mod campaign;
mod check;
#[cfg(madsim)]
mod couriers;
mod enumerate;
mod experiment;
#[cfg(feature = "mutations")]
mod mutants;
mod search;
mod simulator;
mod subject;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand, ValueEnum};
use holm_sim::ScheduleHelp;
use holm_sim_core::cli::{self, CommandResult, parse_jobs, parse_seed};
use simulator::AnySimulator;
use std::path::PathBuf;
use std::process::ExitCode;

const BLACK_BOX_COMMANDS: &str = "this subcommand takes neither a program nor --black-box; use \
    check, run, replay, shrink, view, trace or experiment";

/// Deterministic simulator for Holm: the same seed always produces the same run.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Shared(cli::Command<AnySimulator>),
    /// List the settings of a schedule, with their defaults and their values.
    Settings {
        /// The simulator.
        #[arg(long, value_enum, default_value_t = World::DEFAULT)]
        world: World,
    },
    /// List the actions of a schedule, with their keys.
    Actions {
        /// The simulator.
        #[arg(long, value_enum, default_value_t = World::DEFAULT)]
        world: World,
    },
    /// Test a Raft in any language, or else Holm's core, as a black box; if a seed fails, save its
    /// shrunk schedule and its page, and exit with 1.
    Check(check::Check),
    /// Run new seeds of all simulators, and a search, for a given time; save a shrunk schedule for
    /// each failure, and exit with 1 if there is one.
    Campaign(campaign::Campaign),
    /// Repeat a short run of the node simulator with a crash or an error at each call of a disk or
    /// the network; save a schedule for each failure, and exit with 1 if there is one.
    Enumerate(enumerate::Enumerate),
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
        #[arg(long, value_parser = cli::parse_range)]
        seeds: std::ops::Range<u64>,
    },
    /// Measure Holm's core or a program in the scenarios of a TOML file, and write CSV files and an
    /// HTML report.
    Experiment(experiment::Options),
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
        /// The seeds that must pass without a mutation; by default as many as `--seeds`.
        #[arg(long)]
        control_seeds: Option<u64>,
        /// A file with lines `MUTATION SEED`. A search tries its mutation's seed first.
        #[arg(long, value_name = "FILE", conflicts_with = "guided")]
        known_seeds: Option<PathBuf>,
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
        /// Afterwards, let this many seeds of each mutation run past their violations, from the one
        /// that has caught it. For `cargo xtask dead-checks`.
        #[arg(long, value_name = "SEEDS", default_value_t = 0, conflicts_with = "guided")]
        past_violations: u64,
        /// Switch off all checkers except trace validation, and count what it catches.
        #[arg(long)]
        specification_only: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum World {
    Core,
    Node,
    Short,
    Couriers,
}

impl World {
    const DEFAULT: Self = if cfg!(madsim) { Self::Node } else { Self::Core };

    fn help(self) -> ScheduleHelp {
        match self {
            Self::Core => ScheduleHelp::core(),
            Self::Node | Self::Short => ScheduleHelp::node(),
            Self::Couriers => ScheduleHelp::couriers(),
        }
    }
}

fn print_help(text: &str) -> CommandResult {
    cli::print(text)?;
    Ok(ExitCode::SUCCESS)
}

impl Cli {
    /// Parses the arguments of the process, or exits with a usage error.
    pub(crate) fn from_arguments() -> Self {
        // clap ignores such a `--`. A script with an empty variable would test Holm, and pass.
        if std::env::args_os().skip_while(|argument| argument != "--").count() == 1 {
            let message = "no program follows `--`; name one, or omit `--` to run Holm's own code";
            Self::command().error(ErrorKind::MissingRequiredArgument, message).exit();
        }
        Self::parse()
    }

    /// Dispatches the parsed subcommand.
    pub(crate) fn run(self) -> CommandResult {
        // The other commands have the provenance in their results.
        if !matches!(
            self.command,
            Command::Shared(_) | Command::Enumerate(_) | Command::Experiment(_)
        ) {
            eprintln!("{}", cli::provenance());
        }

        match self.command {
            Command::Shared(
                cli::Command::Sweep { simulator, .. }
                | cli::Command::Schedule { simulator, .. }
                | cli::Command::Regress { simulator, .. },
            ) if simulator.is_black_box() => Err(BLACK_BOX_COMMANDS.to_owned()),
            Command::Shared(command) => command.run(),
            Command::Settings { world } => print_help(&world.help().settings),
            Command::Actions { world } => print_help(&world.help().actions),
            Command::Check(check) => check.run(),
            Command::Campaign(campaign) => campaign.run(),
            Command::Enumerate(enumerate) => enumerate.run(),
            Command::Search { seed, runs, jobs, out } => search::search(seed, runs, jobs, &out),
            #[cfg(madsim)]
            Command::Couriers { seeds } => couriers::sweep(seeds),
            Command::Experiment(options) => experiment::run(options),
            #[cfg(feature = "mutations")]
            Command::Mutants {
                seeds,
                starts,
                control_seeds,
                known_seeds,
                only,
                world,
                everywhere,
                guided,
                shrink,
                messages,
                past_violations,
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
                let control_seeds = control_seeds.unwrap_or(seeds);
                let budget = mutants::Budget { seeds, starts, control_seeds, past_violations };
                let known_seeds = match known_seeds {
                    Some(path) => mutants::KnownSeeds::read(&path)?,
                    None => mutants::KnownSeeds::default(),
                };
                mutants::print_table(world, scope, strategy, budget, &known_seeds, &only, columns)
            }
        }
    }
}
