//! The `campaign` subcommand, which divides a given time among all simulators and the search.

use super::CommandResult;
use super::search::SEED_SPACING;
use clap::Args;
use holm_sim::core_sim::search::Search;
use holm_sim::{AnySchedule, Enumeration, Mode, Outcome, Shrunk, Tracing};
use holm_sim_core::cli::provenance;
use holm_sim_core::cli::{parse_jobs, parse_seed, print, save_schedule, silence_panics};
use holm_sim_core::common::schedule::file::ScheduleFile;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::iter::Take;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Random first seeds lie below this, so that they are short and exact in JSON.
const RANDOM_SEEDS_END: u64 = 1_000_000_000_000;

/// About one fault for each kind of call. Another seed then varies more than further faults would.
const FAULTS_PER_SEED: usize = 250;

#[derive(Args)]
pub(super) struct Campaign {
    /// How long each job runs, as in `90s` or `2h`. Shrinking comes on top.
    #[arg(long, value_parser = humantime::parse_duration)]
    time: Duration,
    /// The first seed [default: a random one].
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
    /// Number of runs in parallel.
    #[arg(long, value_parser = parse_jobs, default_value = "1")]
    jobs: usize,
    /// Directory for the failing schedules.
    #[arg(long, default_value = "failures")]
    out: PathBuf,
    /// Maximum number of smaller schedules to try for each failure.
    #[arg(long, default_value_t = 300)]
    tries: u64,
}

/// A simulator, the enumeration or the search, and what the campaign has spent on it.
#[derive(Clone, Copy)]
struct Part {
    name: &'static str,
    percent: u32,
    source: Source,
    runs: u64,
    time: Duration,
}

/// Where the plans of a part come from.
#[derive(Clone, Copy)]
enum Source {
    /// Generates the plan of a seed.
    Seeds(fn(u64) -> AnySchedule),
    Search,
    Enumeration,
}

/// Takes turns among the procedures, each with a sample of one seed's faults at a time.
struct Enumerations {
    /// The next seed of each procedure, and the remaining faults of its previous seed.
    turns: VecDeque<(u64, Option<Take<Enumeration>>)>,
}

/// A failing run.
struct Failure {
    /// The part and the seed, or else the number of the run.
    name: String,
    plan: AnySchedule,
}

impl Campaign {
    pub(super) fn run(&self) -> CommandResult {
        silence_panics();
        let first_seed =
            self.seed.unwrap_or_else(|| RandomState::new().hash_one(0) % RANDOM_SEEDS_END);
        print(&format!("first seed: {first_seed}\n"))?;

        let parts = Mutex::new(parts());
        let failures: Vec<Failure> = std::thread::scope(|scope| {
            let parts = &parts;
            let spawn = |job| scope.spawn(move || self.run_job(job, first_seed, parts));
            let jobs: Vec<_> = (1..=self.jobs as u64).map(spawn).collect();
            jobs.into_iter().flat_map(|job| job.join().expect("runs catch their panics")).collect()
        });

        for Part { name, source, runs, time, .. } in parts.into_inner().expect("no job panics") {
            let end = first_seed.wrapping_add(runs);
            let seeds = match source {
                Source::Seeds(_) => format!(", seeds {first_seed}..{end}"),
                Source::Search | Source::Enumeration => String::new(),
            };
            print(&format!("{name}: {runs} runs in {} s{seeds}\n", time.as_secs()))?;
        }

        print(&format!("{} failing\n", failures.len()))?;
        for failure in &failures {
            self.save(failure)?;
        }
        Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// Until the time is over, runs the part that is furthest below its share.
    fn run_job(&self, job: u64, first_seed: u64, parts: &Mutex<Vec<Part>>) -> Vec<Failure> {
        let lock = || parts.lock().expect("no job panics");
        let own_seed = first_seed % RANDOM_SEEDS_END + job * SEED_SPACING;
        let mut search = Search::new(own_seed);
        let mut enumerations = Enumerations::new(own_seed);
        let mut failures = Vec::new();

        // Each part runs at least once.
        let job_started_at = Instant::now();
        while job_started_at.elapsed() < self.time || lock().iter().any(|part| part.runs == 0) {
            let (position, Part { name, source, runs, .. }) = begin_run(&mut lock());
            let started_at = Instant::now();

            let mut number = runs;
            let (plan, outcome) = match source {
                Source::Seeds(generate) => {
                    number = first_seed.wrapping_add(runs);
                    let plan = generate(number);
                    (plan.clone(), run(plan))
                }
                Source::Search => AnySchedule::search(&mut search),
                Source::Enumeration => enumerations.run_next(),
            };
            lock()[position].time += started_at.elapsed();

            if let Some(violation) = outcome.violation {
                eprintln!("{name} {number}: BROKEN: {violation}");
                failures.push(Failure { name: format!("{name}-{number}"), plan });
            }
        }
        failures
    }

    /// Shrinks a failing schedule, and writes it to the output directory.
    fn save(&self, Failure { name, plan }: &Failure) -> Result<(), String> {
        let shrunk = plan.shrink(&run, self.tries, &mut |_| ());
        let shrunk = shrunk.unwrap_or_else(|| Shrunk {
            plan: plan.clone(),
            checker: "determinism",
            says: "the schedule has failed only once".to_owned(),
            tried: 0,
        });
        save_schedule(&shrunk, &provenance(), &self.out.join(format!("{name}.schedule")))
    }
}

impl Enumerations {
    fn new(first_seed: u64) -> Self {
        let seeds = first_seed..first_seed + Enumeration::PROCEDURES;
        Self { turns: seeds.map(|seed| (seed, None)).collect() }
    }

    /// Runs the next fault of the next procedure, or else the run that numbers a new seed's calls.
    fn run_next(&mut self) -> (AnySchedule, Outcome) {
        self.turns.rotate_left(1);
        let (seed, faults) = &mut self.turns[0];
        if let Some(plan) = faults.as_mut().and_then(Iterator::next) {
            return (plan.clone(), run(plan));
        }

        let (_, plan) = Enumeration::procedure(*seed);
        let outcome = plan.run(Tracing::Kept).expect("only a build with nodes has this part");
        *seed += Enumeration::PROCEDURES;
        *faults = match outcome.violation {
            None => Some(Enumeration::new(&plan, &outcome).take(FAULTS_PER_SEED)),
            Some(_) => None,
        };
        (plan, outcome)
    }
}

/// Lists the parts that this build can run.
fn parts() -> Vec<Part> {
    let part =
        |name, percent, source| Part { name, percent, source, runs: 0, time: Duration::ZERO };
    let core = Source::Seeds(|seed| AnySchedule::core(seed, Mode::Within));

    if !cfg!(madsim) {
        return vec![part("core", 80, core), part("search", 20, Source::Search)];
    }
    vec![
        part("node", 35, Source::Seeds(|seed| AnySchedule::node(seed, Mode::Within))),
        part("short", 20, Source::Seeds(AnySchedule::short)),
        part("enumeration", 20, Source::Enumeration),
        part("core", 12, core),
        part("couriers", 3, Source::Seeds(AnySchedule::couriers)),
        part("search", 10, Source::Search),
    ]
}

/// Counts a run of the part that is furthest below its share. Returns the part's position, and its
/// state before that run.
fn begin_run(parts: &mut [Part]) -> (usize, Part) {
    let neediest =
        parts.iter_mut().enumerate().min_by_key(|(_, part)| (part.time / part.percent, part.runs));
    let (position, part) = neediest.expect("every build has a part");

    let before = *part;
    part.runs += 1;
    (position, before)
}

fn run(plan: AnySchedule) -> Outcome {
    plan.run(Tracing::Off).expect("the campaign has only this build's simulators")
}
