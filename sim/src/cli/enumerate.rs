//! The `enumerate` subcommand, which repeats a run with a fault at each of its calls in turn.

use super::CommandResult;
use super::simulator::NEEDS_MADSIM;
use clap::Args;
use holm_sim::{AnySchedule, Enumeration, Outcome, Shrunk, Tracing, Violation};
use holm_sim_core::cli::{
    parse_jobs, parse_range, print, provenance, save_schedule, silence_panics,
};
use holm_sim_core::common::schedule::file::ScheduleFile;
use holm_sim_core::trace::provenance::Provenance;
use indicatif::ProgressBar;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;

#[derive(Args)]
pub(super) struct Enumerate {
    /// A schedule of the node simulator, in place of the seeds.
    #[arg(conflicts_with = "seeds")]
    file: Option<PathBuf>,
    /// The seeds, as FIRST..END (END is exclusive). Each has one procedure that writes files
    /// [default: one seed for each procedure].
    #[arg(long, value_parser = parse_range)]
    seeds: Option<Range<u64>>,
    /// Try only this many faults of each run, at calls that differ as much as possible.
    #[arg(long, value_name = "FAULTS")]
    sample: Option<usize>,
    /// Number of runs in parallel.
    #[arg(long, value_parser = parse_jobs, default_value = "1")]
    jobs: usize,
    /// Directory for the failing schedules. Each run saves one for each checker.
    #[arg(long, default_value = "failures")]
    out: PathBuf,
    /// Enable the mutation (injected bug) with this name.
    #[cfg(feature = "mutations")]
    #[arg(long, value_name = "NAME")]
    mutation: Option<String>,
}

/// A repetition that has violated an invariant, and its position in the enumeration.
struct Failure {
    position: usize,
    plan: AnySchedule,
    violation: Violation,
}

impl Enumerate {
    pub(super) fn run(&self) -> CommandResult {
        silence_panics();
        eprintln!("{}", self.provenance());

        let mut failing = 0;
        if let Some(path) = &self.file {
            failing += self.enumerate("the schedule", &read(path)?)?;
        } else {
            for seed in self.seeds.clone().unwrap_or(0..Enumeration::PROCEDURES) {
                let (procedure, plan) = Enumeration::procedure(seed);
                failing += self.enumerate(&format!("seed {seed} ({procedure})"), &plan)?;
            }
        }
        Ok(if failing == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// Enumerates the faults of a plan with numbered calls. Returns the number of failing runs.
    fn enumerate(&self, name: &str, plan: &AnySchedule) -> Result<usize, String> {
        let outcome = self.run_plan(plan, Tracing::Kept)?;
        if let Some(violation) = outcome.violation {
            print(&format!("{name} fails without a fault at a call\n"))?;
            self.save(Failure { position: 0, plan: plan.clone(), violation })?;
            return Ok(1);
        }

        let enumeration = Enumeration::new(plan, &outcome);
        let total = enumeration.len();
        let tried = total.min(self.sample.unwrap_or(total));
        let failures = self.find_failures(enumeration, tried);

        let failing = failures.len();
        print(&format!("{name}: {tried} of {total} faults tried; {failing} failing\n"))?;

        // One bug usually fails at many calls.
        let mut checkers = BTreeSet::new();
        for failure in failures {
            if checkers.insert(failure.violation.checker) {
                self.save(failure)?;
            }
        }
        Ok(failing)
    }

    /// Runs the first `count` plans in parallel, and returns the failing ones in order.
    fn find_failures(&self, enumeration: Enumeration, count: usize) -> Vec<Failure> {
        let bar = ProgressBar::new(count as u64);
        let plans = Mutex::new((1..=count).zip(enumeration));
        let next = || plans.lock().expect("no job panics").next();

        let job = || {
            let mut failures = Vec::new();
            while let Some((position, plan)) = next() {
                let outcome = self.run_plan(&plan, Tracing::Off).expect("the original runs");
                if let Some(violation) = outcome.violation {
                    failures.push(Failure { position, plan, violation });
                }
                bar.inc(1);
            }
            failures
        };

        let mut failures: Vec<_> = std::thread::scope(|scope| {
            let jobs: Vec<_> = (0..self.jobs).map(|_| scope.spawn(job)).collect();
            jobs.into_iter().flat_map(|job| job.join().expect("runs catch their panics")).collect()
        });
        bar.finish_and_clear();

        failures.sort_by_key(|failure| failure.position);
        failures
    }

    fn run_plan(&self, plan: &AnySchedule, tracing: Tracing) -> Result<Outcome, String> {
        #[cfg(feature = "mutations")]
        if let Some(name) = &self.mutation {
            return super::mutants::replay(name, plan, tracing);
        }
        plan.run(tracing).ok_or_else(|| NEEDS_MADSIM.to_owned())
    }

    /// Names the fault of a failing schedule, and writes that schedule as it is.
    fn save(&self, Failure { position, plan, violation }: Failure) -> Result<(), String> {
        let path = self.out.join(format!("enumeration-{}-{position}.schedule", plan.seed()));
        let Violation { checker, says } = violation;

        let outcome = self.run_plan(&plan, Tracing::Kept)?;
        if let Some(fault) = Enumeration::describe_fault(&plan, &outcome) {
            eprintln!("{fault}");
        }
        eprintln!("BROKEN: {checker}: {says}");

        let provenance = self.provenance();
        save_schedule(&Shrunk { plan, checker, says, tried: 0 }, &provenance, &path)?;
        if let Some(name) = provenance.mutation {
            eprintln!("to replay it, pass `--mutation {name}`");
        }
        Ok(())
    }

    fn provenance(&self) -> Provenance {
        Provenance {
            #[cfg(feature = "mutations")]
            mutation: self.mutation.clone(),
            ..provenance()
        }
    }
}

/// Reads a schedule, and numbers its calls.
fn read(path: &Path) -> Result<AnySchedule, String> {
    let name = path.display();
    let text = holm_text::read(path)
        .map_err(|error| format!("reading {name} failed: {error}; name a schedule"))?;
    let schedule = AnySchedule::parse(&text).map_err(|error| format!("{name}, {error}"))?;

    Enumeration::with_numbered_calls(&schedule).ok_or_else(|| {
        format!(
            "{name} has no calls to enumerate; name a `holm-node-schedule` with the default `mode` \
             and `scenario`"
        )
    })
}
