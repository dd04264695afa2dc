//! The `mutants` subcommand: mutation testing for the simulator's checkers.
//!
//! Each mutation (an injected bug) is enabled in turn, and seeds run until a checker catches it.
//! The table shows the checker and the number of seeds needed. The core simulator covers mutations
//! of the Raft core and the log; the node simulator covers those of the transport and the node.
//! Without a mutation, all seeds must pass. A mutation whose code no seed executes is reported as
//! *unreached* and counts as not caught.

mod known_seeds;

use super::{CommandResult, World};
use holm_sim::checkers::describe::find_debug_output;
use holm_sim::checkers::{SPECIFICATION, SPECIFICATION_ONLY, reached};
use holm_sim::core_sim::search::Search;
use holm_sim::core_sim::{Mode, Tracing};
use holm_sim::{AnySchedule, Outcome, Violation};
use holm_sim_core::cli::silence_panics;
use holm_sim_core::common::schedule::file::ScheduleFile;
use holm_sim_core::mutations::Mutation;
pub(super) use known_seeds::KnownSeeds;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

/// The distance between the first seeds of two searches.
const SEED_SPACING: u64 = 1_000_000;
/// The number of mutations that are tested in parallel.
const THREADS: usize = 2;

/// The combined result of all searches for one mutation.
#[derive(Default)]
struct SearchResult {
    /// The number of seeds that each successful search needed, in ascending order. Searching stops
    /// after the first search that misses the mutation.
    seeds: Vec<u64>,
    /// The number of searches in which each checker caught the mutation.
    checkers: BTreeMap<&'static str, u64>,
    /// The number of times that the mutated code was executed.
    reached: u64,
    /// The number of events in the first failing schedule, before and after shrinking.
    events: Option<(usize, usize)>,
    /// The run that ended each successful search (its seed, unless the search is guided), with the
    /// violation's message.
    messages: Vec<(u64, String)>,
}

/// The effort to spend on each mutation.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    /// The maximum number of runs in one search.
    pub(super) seeds: u64,
    /// The number of searches, each from a different first seed.
    pub(super) starts: u64,
    /// The number of seeds that must pass without a mutation.
    pub(super) control_seeds: u64,
    /// The number of seeds that afterwards run past their violations.
    pub(super) past_violations: u64,
}

impl Budget {
    /// Returns the budget of a mutation, or that of the control case.
    const fn of(self, bug: Mutant) -> Self {
        if bug.is_none() { Self { seeds: self.control_seeds, starts: 1, ..self } } else { self }
    }
}

/// The optional columns of the table.
#[derive(Clone, Copy)]
pub(super) struct Columns {
    /// The number of events in the first failing schedule, before and after shrinking.
    pub(super) shrink: bool,
    /// The first failing seed and its violation.
    pub(super) messages: bool,
}

/// Runs up to `starts` independent searches for a run that fails with the mutation `bug` enabled.
/// Each search tries up to `seeds` runs. Stops at the first search that finds no failure. With
/// `should_shrink`, also measures how far the first failing seed's schedule shrinks. The first
/// search begins with `known_seed`.
fn search_mutation(
    bug: Mutant,
    strategy: Strategy,
    Budget { seeds, starts, .. }: Budget,
    known_seed: Option<u64>,
    should_shrink: bool,
) -> SearchResult {
    let mut result = SearchResult::default();
    for start in 0..starts {
        let first_seed = start * SEED_SPACING;
        let mut search = (strategy == Strategy::Guided).then(|| Search::new(first_seed));
        let known_seed = known_seed.filter(|_| start == 0);
        let order = known_seeds::search_order(first_seed..first_seed + seeds, known_seed);
        let caught = (1..).zip(order).find_map(|(runs, seed)| {
            let (violation, reached) = match &mut search {
                Some(search) => bug.run_next(search),
                None => bug.run(seed),
            };
            result.reached += reached;

            // With `--specification-only`, only trace validation may catch the mutation.
            let counts = |violation: &Violation| {
                SPECIFICATION_ONLY.get().is_none() || violation.checker == SPECIFICATION
            };
            violation.filter(counts).map(|violation| (runs, seed, violation))
        });
        let Some((runs, last_seed, Violation { checker, says })) = caught else { break };

        // A guided search alters its schedules, so they can't be regenerated from a seed.
        if should_shrink && start == 0 && strategy == Strategy::Seeds {
            result.events = bug.shrink(last_seed);
        }
        result.seeds.push(runs);
        result.messages.push((last_seed, says));
        *result.checkers.entry(checker).or_default() += 1;
    }

    result.seeds.sort_unstable();
    result
}

/// The strategy for choosing runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Strategy {
    /// Consecutive seeds.
    Seeds,
    /// Coverage-guided search.
    Guided,
}

/// The set of mutations to test in a simulator.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The mutations that the simulator is responsible for.
    Own,
    /// All mutations whose code the simulator runs.
    All,
}

/// Tests all selected mutations and prints a Markdown table with one row each. Fails if a search
/// misses its mutation, if a seed fails without any mutation, or if a violation has `Debug` output.
/// `only` restricts the table to the mutations whose names contain that text.
pub(super) fn print_table(
    world: World,
    selection: Scope,
    strategy: Strategy,
    budget: Budget,
    known_seeds: &KnownSeeds,
    only: &str,
    columns: Columns,
) -> CommandResult {
    let Budget { seeds, starts, .. } = budget;
    silence_panics();

    let all = all(world, selection)?.into_iter();
    let bugs: Vec<Mutant> =
        all.filter(|bug| bug.name().0.to_lowercase().contains(&only.to_lowercase())).collect();
    if bugs.is_empty() {
        return Err(format!(
            "no mutation for this simulator has `{only}` in its name; try `--everywhere`, or \
             another `--world`"
        ));
    }
    print_header(starts, columns);

    let next_index = AtomicUsize::new(0);
    let (sender, results) = mpsc::channel();
    let mut missed = 0;
    let mut problems = Vec::new();
    let mut catches = Vec::new();
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            let sender = sender.clone();
            let next_index = &next_index;
            let bugs = &bugs;
            scope.spawn(move || {
                while let Some(bug) = bugs.get(next_index.fetch_add(1, Ordering::Relaxed)) {
                    let known = known_seeds.get(&bug.name().0);
                    let result =
                        search_mutation(*bug, strategy, budget.of(*bug), known, columns.shrink);
                    if sender.send((*bug, result)).is_err() {
                        return;
                    }
                }
            });
        }

        // The results end only when all senders are gone.
        drop(sender);
        for (bug, result) in results {
            print_row(bug, &result, budget.of(bug), columns);
            catches.extend(result.messages.first().map(|(seed, _)| (bug, *seed)));

            // The control case must never fail, and a mutation must be caught by every search.
            if !bug.is_none() && (result.seeds.len() as u64) < starts {
                missed += 1;
            }
            if bug.is_none() && !result.seeds.is_empty() {
                problems.push("a seed failed without any mutation".to_owned());
            }
            if let Some(problem) = find_unreadable_message(bug, &result) {
                problems.push(problem);
            }
        }
    });

    run_past_violations(&catches, budget.past_violations);

    // Trace validation alone is not expected to catch every mutation, so misses are only counted.
    if SPECIFICATION_ONLY.get().is_some() {
        let total = bugs.iter().filter(|bug| !bug.is_none()).count();
        println!("\ntrace validation alone catches {} of {total} mutations", total - missed);
    } else if missed > 0 {
        problems.push(format!("a mutation was not caught within {seeds} seeds"));
    }
    if problems.is_empty() { Ok(ExitCode::SUCCESS) } else { Err(problems.join("\n")) }
}

/// Runs `seeds` seeds of each mutation, from the one that has caught it, without ending a run at a
/// violation. A check is otherwise never reached if another one always fails first.
fn run_past_violations(catches: &[(Mutant, u64)], seeds: u64) {
    reached::set_continuing(true);

    let next_index = AtomicUsize::new(0);
    let job = || {
        while let Some((bug, first)) = catches.get(next_index.fetch_add(1, Ordering::Relaxed)) {
            for seed in *first..first + seeds {
                bug.run(seed);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(job);
        }
    });
}

/// Prints the table row of one mutation, or of the control case without a mutation.
fn print_row(bug: Mutant, result: &SearchResult, budget: Budget, columns: Columns) {
    let (name, component) = bug.name();
    let cells = if bug.is_none() && result.seeds.is_empty() {
        format!("nothing in {} seeds | - | -", budget.seeds)
    } else {
        format_row(result, budget.starts, budget.seeds)
    };
    println!("| {name} | {component} | {cells} |{}", format_columns(result, columns));
}

/// Describes the first violation whose message contains `Debug` output instead of prose, if any.
fn find_unreadable_message(bug: Mutant, result: &SearchResult) -> Option<String> {
    result.messages.iter().find_map(|(seed, message)| {
        let word = find_debug_output(message)?;
        let (name, _) = bug.name();
        Some(format!("{name}, seed {seed}: `Debug` output at `{word}` in: {message}"))
    })
}

/// Prints the titles and the alignments of the Markdown table's columns.
fn print_header(starts: u64, columns: Columns) {
    let events = if columns.shrink { " events: shrunk from | to |" } else { "" };
    let message = if columns.messages { " first violation |" } else { "" };
    println!(
        "| bug | of | caught by (of {starts} starts) | seeds: median | most |{events}{message}"
    );

    let events_alignment = if columns.shrink { "---:|---:|" } else { "" };
    let message_alignment = if columns.messages { "---|" } else { "" };
    println!("|---|---|---|---:|---:|{events_alignment}{message_alignment}");
}

/// Formats the optional cells of a table row.
fn format_columns(result: &SearchResult, columns: Columns) -> String {
    let events = match result.events {
        Some((before, after)) => format!(" {before} | {after} |"),
        None if columns.shrink => " - | - |".to_owned(),
        None => String::new(),
    };
    match result.messages.first() {
        _ if !columns.messages => events,
        Some((seed, message)) => format!("{events} seed {seed}: {} |", message.replace('|', "\\|")),
        None => format!("{events} - |"),
    }
}

/// Formats three cells of a table row: the checkers that caught the mutation, and the median and
/// maximum number of seeds needed. The budget was `starts` searches of up to `seeds` runs each.
fn format_row(result: &SearchResult, starts: u64, seeds: u64) -> String {
    let checkers: Vec<String> =
        result.checkers.iter().map(|(name, count)| format!("{name} {count}")).collect();
    let caught = result.seeds.len() as u64;
    let caught_by = if caught == 0 && result.reached == 0 {
        format!("unreached in {seeds} seeds")
    } else if caught == 0 {
        format!("not caught in {seeds} seeds")
    } else if caught < starts {
        // An earlier search may have caught the mutation, but one search missed it.
        format!("{}; not in {seeds} seeds from another start", checkers.join(", "))
    } else {
        checkers.join(", ")
    };

    let median = result.seeds.get(result.seeds.len() / 2).map_or("-".to_owned(), u64::to_string);
    let max = result.seeds.last().map_or("-".to_owned(), u64::to_string);
    format!("{caught_by} | {median} | {max}")
}

/// The maximum number of smaller schedules to try; the default of the `shrink` subcommand.
const TRIES_MAX: u64 = 3_000;

/// A mutation, together with the simulator that tests it.
#[derive(Clone, Copy)]
enum Mutant {
    /// The control case without a mutation: all seeds must pass.
    None(World),
    Core(Mutation),
    #[cfg(madsim)]
    OfNode(holm_sim::node_sim::Bug),
    #[cfg(madsim)]
    InShortRuns(holm_sim::node_sim::Bug),
}

/// Lists the mutations to test in a simulator, preceded by the control case `Mutant::None`.
fn all(world: World, scope: Scope) -> Result<Vec<Mutant>, String> {
    let mut all = vec![Mutant::None(world)];
    match world {
        World::Core => all.extend(Mutation::all().map(Mutant::Core)),
        World::Node | World::Short | World::Couriers => all.extend(node_mutants(world, scope)?),
    }
    Ok(all)
}

/// Lists the mutations of the transport and the node. With `Scope::All`, adds those of the log and
/// the Raft core. `World::Couriers` (two clusters that exchange files) gets only the mutations that
/// need such an exchange.
#[cfg(madsim)]
#[expect(clippy::unnecessary_wraps, reason = "without madsim there are none")]
fn node_mutants(world: World, scope: Scope) -> Result<Vec<Mutant>, String> {
    use holm_sim::node_sim::Bug as OfNode;

    let transport = holm_transport::Mutation::ALL.iter().map(|bug| OfNode::Transport(*bug));
    let node = holm_runtime::Mutation::ALL.iter().map(|bug| OfNode::Node(*bug));
    let mut all: Vec<_> = transport.chain(node).collect();
    if scope == Scope::All {
        all.extend(holm_wal::Mutation::ALL.iter().map(|bug| OfNode::Log(*bug)));
        all.extend(holm_raft_core::Mutation::ALL.iter().map(|bug| OfNode::Core(*bug)));
    } else {
        all.extend(holm_sim_core::mutations::NEED_NODES.map(OfNode::Core));
    }

    all.retain(|bug| match world {
        World::Couriers => bug.needs_couriers(),
        World::Short => !bug.needs_couriers(),
        _ => true,
    });
    let mutant = if world == World::Short { Mutant::InShortRuns } else { Mutant::OfNode };
    Ok(all.into_iter().map(mutant).collect())
}

#[cfg(not(madsim))]
fn node_mutants(_: World, _: Scope) -> Result<Vec<Mutant>, String> {
    Err(super::simulator::NEEDS_MADSIM.to_owned())
}

/// Runs a schedule with the named mutation enabled.
pub(super) fn replay(
    name: &str,
    schedule: &AnySchedule,
    tracing: Tracing,
) -> Result<Outcome, String> {
    let world = if schedule.is_core() { World::Core } else { World::Node };
    let mut mutants = all(world, Scope::All)?.into_iter();
    let mutant = mutants.find(|mutant| mutant.name().0.eq_ignore_ascii_case(name));

    let outcome = match mutant {
        Some(Mutant::Core(bug)) => bug.enable(|| schedule.run(tracing)).0,
        #[cfg(madsim)]
        Some(Mutant::OfNode(bug)) => schedule.run_with(bug, tracing),
        _ => None,
    };
    outcome.ok_or_else(|| {
        format!("this simulator has no mutation `{name}`; write a name from the table of `mutants`")
    })
}

impl Mutant {
    const fn is_none(self) -> bool {
        matches!(self, Self::None(_))
    }

    /// Returns the mutation's name and the component that contains it.
    fn name(self) -> (String, &'static str) {
        match self {
            Self::None(_) => ("(none)".to_owned(), ""),
            Self::Core(bug) => (bug.name(), bug.component()),
            #[cfg(madsim)]
            Self::OfNode(bug) | Self::InShortRuns(bug) => node_mutation_name(bug),
        }
    }

    /// Runs the next schedule of a guided search with this mutation enabled (core simulator only).
    /// Returns the violation, if any, and how often the mutated code was executed.
    fn run_next(self, search: &mut Search) -> (Option<Violation>, u64) {
        let mut run = || AnySchedule::search(search).1;
        let (outcome, reached) = match self {
            Self::Core(bug) => bug.enable(run),
            _ => (run(), 0),
        };
        (outcome.violation, reached)
    }

    /// Shrinks the schedule of a seed that fails with this mutation, and returns its number of
    /// events before and after (core simulator only).
    fn shrink(self, seed: u64) -> Option<(usize, usize)> {
        let plan = AnySchedule::core(seed, Mode::Within);
        let run = |plan: AnySchedule| plan.run(Tracing::Off).expect("every build has the core");
        let shrink = || plan.shrink(&run, TRIES_MAX, &mut |_| ());
        let (shrunk, _) = match self {
            Self::Core(bug) => bug.enable(shrink),
            _ => return None,
        };
        Some((plan.step_count(), shrunk?.plan.step_count()))
    }

    /// Runs a seed with this mutation enabled. Returns the violation, if any, and how
    /// often the mutated code was executed.
    fn run(self, seed: u64) -> (Option<Violation>, u64) {
        let run = || {
            AnySchedule::core(seed, Mode::Within)
                .run(Tracing::Off)
                .expect("every build runs the core")
        };

        let (outcome, reached) = match self {
            Self::None(World::Core) => (run(), 0),
            Self::Core(bug) => bug.enable(run),
            #[cfg(madsim)]
            Self::OfNode(bug) => {
                let (report, reached) = bug.run(seed);
                return (report.violation, reached);
            }
            #[cfg(madsim)]
            Self::InShortRuns(bug) => bug.run_short(seed),
            #[cfg(madsim)]
            Self::None(World::Short) => {
                (AnySchedule::short(seed).run(Tracing::Off).expect("this build runs nodes"), 0)
            }
            #[cfg(madsim)]
            Self::None(World::Node) => {
                let plan = AnySchedule::node(seed, Mode::Within);
                (plan.run(Tracing::Off).expect("this build runs nodes"), 0)
            }
            #[cfg(madsim)]
            Self::None(World::Couriers) => {
                (holm_sim::node_sim::couriers::run(seed, Tracing::Off), 0)
            }
            #[cfg(not(madsim))]
            // Never reached: without madsim, listing the node simulator's mutations fails first.
            Self::None(_) => return (None, 0),
        };
        (outcome.violation, reached)
    }
}

/// Returns the name and the component of a mutation that the node simulator tests.
#[cfg(madsim)]
fn node_mutation_name(bug: holm_sim::node_sim::Bug) -> (String, &'static str) {
    use holm_sim::node_sim::Bug as OfNode;
    match bug {
        OfNode::Transport(bug) => (format!("{bug:?}"), "transport"),
        OfNode::Node(bug) => (format!("{bug:?}"), "node"),
        OfNode::Log(bug) => (format!("{bug:?}"), "log"),
        OfNode::Core(bug) => (format!("{bug:?}"), "core"),
    }
}
