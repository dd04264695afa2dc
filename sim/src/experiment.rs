//! Experiments: measurements of consensus cores in the scenarios that a TOML file describes.
//!
//! The file has sites and their links, a workload, faults, settings to vary and a number of seeds.
//! `sim/experiments/reference.toml` in Holm's repository explains every key. The same file always
//! gives the same report.
//!
//! ```
//! use holm_sim::experiment::{Experiment, Subject};
//! use holm_sim::protocol::Holm;
//!
//! let experiment = Experiment::parse(
//!     r#"
//!     seeds = 3
//!     duration = "2s"
//!     sites.here = { members = 3, delay = "1ms" }
//!     faults = [{ kind = "crash", target = "leader", at = "0.5s" }]
//!     vary.settings.election_timeout = ["100ms", "200ms"]
//!     "#,
//! )?;
//! let report = experiment.run(&[Subject::of::<Holm>()])?;
//! assert_eq!(report.summary("failover").map(|row| row.count).collect::<Vec<_>>(), [3, 3]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod clients;
mod faults;
mod file;
mod html;
mod lines;
mod plot;
mod report;
mod run;
mod scenario;
mod statistics;
mod styles;
mod units;

pub use report::{Report, Summary};

use crate::common::violation::Violation;
use crate::protocol::Protocol;
use crate::trace::Trace;
use crate::trace::provenance::Provenance;
use holm_runtime::topology::FileError;
use indicatif::{ProgressBar, ProgressStyle};
use report::Series;
use run::Measurements;
use scenario::Scenario;
use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of seeds whose raw measurements are in memory at a time.
const BATCH_SEEDS: u16 = 64;

/// A parsed and validated experiment file.
pub struct Experiment {
    title: String,
    description: String,
    /// The file's text, which the report includes.
    text: String,
    /// One scenario for each combination of the varied settings, with its name.
    scenarios: Vec<(String, Scenario)>,
    provenance: Provenance,
    #[cfg(feature = "mutations")]
    mutation: Option<holm_raft_core::Mutation>,
}

/// A protocol to measure.
#[derive(Clone, Copy)]
pub struct Subject {
    name: &'static str,
    measure: fn(&Scenario, u64, &mut Trace) -> Result<Measurements, Violation>,
}

impl Subject {
    /// Returns the subject that runs `P`.
    #[must_use]
    pub fn of<P: Protocol>() -> Self {
        Self { name: P::NAME, measure: run::measure::<P> }
    }
}

/// A run of an experiment that has violated an invariant.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FailedRun {
    /// The name of the scenario and the protocol.
    pub series: String,
    /// The seed.
    pub seed: u64,
    /// The violated invariant.
    pub violation: Violation,
}

impl fmt::Display for FailedRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, seed {}: {}", self.series, self.seed, self.violation)
    }
}

impl std::error::Error for FailedRun {}

impl Experiment {
    /// Reads an experiment file.
    ///
    /// # Errors
    /// Fails if the file is unreadable, not in UTF-8, or [invalid](Self::parse).
    pub fn read(path: &Path) -> Result<Self, FileError> {
        Self::parse(&holm_runtime::config::text::read(path)?).map_err(|error| error.in_file(path))
    }

    /// Parses the text of an experiment file.
    ///
    /// # Errors
    /// Returns the first unknown key, invalid value or exceeded limit of any scenario.
    pub fn parse(text: &str) -> Result<Self, FileError> {
        file::parse(text)
    }

    /// Limits the number of seeds of each scenario, for a quick run.
    #[must_use]
    pub fn with_seeds_max(mut self, seeds: u64) -> Self {
        for (_, scenario) in &mut self.scenarios {
            scenario.seeds = scenario.seeds.min(seeds.max(1));
        }
        self
    }

    /// Names the commit of Holm in all results, which otherwise say `unknown`.
    #[must_use]
    pub fn with_commit(mut self, commit: &str) -> Self {
        self.provenance.commit = Some(file::without_controls(commit));
        self
    }

    /// Switches on a mutation of Holm's Raft core in all runs, by its name in any case.
    ///
    /// # Errors
    /// Fails if the core has no such mutation.
    #[cfg(feature = "mutations")]
    #[doc(hidden)]
    pub fn with_mutation(mut self, name: &str) -> Result<Self, String> {
        let all = holm_raft_core::Mutation::ALL;
        let names: Vec<_> = all.iter().map(|mutation| format!("{mutation:?}")).collect();
        let Some(index) = names.iter().position(|known| known.eq_ignore_ascii_case(name)) else {
            return Err(format!(
                "an experiment runs only the Raft core, which has no mutation `{name}`; write one \
                 of {}",
                names.join(", ")
            ));
        };

        self.mutation = Some(all[index]);
        self.provenance.mutation = Some(names[index].clone());
        Ok(self)
    }

    /// Returns the names of the scenarios, in the order of the report.
    pub fn scenarios(&self) -> impl Iterator<Item = &str> {
        self.scenarios.iter().map(|(name, _)| name.as_str())
    }

    /// Checks that Holm's core has the settings of every scenario.
    ///
    /// # Errors
    /// Names a setting that only other protocols have.
    #[doc(hidden)]
    pub fn check_for_holm(&self) -> Result<(), &'static str> {
        if self.scenarios.iter().any(|(_, scenario)| scenario.has_pre_vote_without_check_quorum()) {
            return Err("settings.check_quorum: pre-vote needs it; turn off both");
        }
        Ok(())
    }

    /// Repeats one run, and returns its trace for the [viewer](crate::view). `scenario` is an index
    /// into [`scenarios`](Self::scenarios); the result is `None` if it is out of range.
    #[must_use]
    pub fn trace(&self, subject: Subject, scenario: usize, seed: u64) -> Option<Trace> {
        let (_, scenario) = self.scenarios.get(scenario)?;
        let mut trace = Trace::recording();
        trace.provenance = self.provenance.clone();

        // A violation becomes the last line of the trace.
        let _ = self.measure(&subject, scenario, seed, &mut trace);
        Some(trace)
    }

    /// Runs each scenario with each subject and seed, on all processor cores. Shows the progress if
    /// the standard error is a terminal.
    ///
    /// # Errors
    /// Returns the first run that violates a safety invariant, panics, or can't run a schedule
    /// line as written.
    pub fn run(&self, subjects: &[Subject]) -> Result<Report, FailedRun> {
        let seeds: u64 = self.scenarios.iter().map(|(_, scenario)| scenario.seeds).sum();
        let style = ProgressStyle::with_template("{bar:40} {pos}/{len} runs, {eta} {wide_msg}");
        let bar = ProgressBar::new(seeds * subjects.len() as u64)
            .with_style(style.expect("the template is valid"))
            .with_finish(indicatif::ProgressFinish::AndClear);

        let mut all = Vec::new();
        let mut was_mutated = false;
        for (name, scenario) in &self.scenarios {
            for subject in subjects {
                let mut series =
                    Series::new(name, subject.name, subjects.len(), scenario, &self.provenance);
                bar.set_message(series.label.clone());

                // Batches bound the memory that raw measurements occupy.
                let end = scenario.first_seed + scenario.seeds;
                for first in (scenario.first_seed..end).step_by(BATCH_SEEDS.into()) {
                    let seeds = first..end.min(first + u64::from(BATCH_SEEDS));
                    for (seed, result) in self.measure_in_parallel(subject, scenario, seeds, &bar) {
                        let failed =
                            |violation| FailedRun { series: series.label.clone(), seed, violation };
                        let measurements = result.map_err(failed)?;
                        series.add(scenario, seed, &measurements);
                        was_mutated |= measurements.was_mutated;
                    }
                }
                all.push(series);
            }
        }

        let mut report = Report::new(self, all);
        if let Some(name) = &self.provenance.mutation
            && !was_mutated
        {
            report.remarks.push(format!("{name} had no effect, because no run reached its code"));
        }
        Ok(report)
    }

    /// Runs one seed. A mutation applies only to the thread that enables it, so each run does that.
    fn measure(
        &self,
        subject: &Subject,
        scenario: &Scenario,
        seed: u64,
        trace: &mut Trace,
    ) -> Result<Measurements, Violation> {
        #[cfg(feature = "mutations")]
        if self.mutation.is_some() {
            let run = || (subject.measure)(scenario, seed, trace);
            let (result, times_reached) = holm_raft_core::with_mutation(self.mutation, run);
            return Ok(Measurements { was_mutated: times_reached > 0, ..result? });
        }
        (subject.measure)(scenario, seed, trace)
    }

    /// Runs `scenario` with the protocol `subject` for each seed, on all processor cores. Returns
    /// the results in seed order, so that the report does not depend on the threads' timing.
    fn measure_in_parallel(
        &self,
        subject: &Subject,
        scenario: &Scenario,
        seeds: std::ops::Range<u64>,
        bar: &ProgressBar,
    ) -> Vec<(u64, Result<Measurements, Violation>)> {
        let next = AtomicU64::new(seeds.start);
        let work = || {
            let claimed = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            let results = claimed.take_while(|seed| seeds.contains(seed)).map(|seed| {
                let result = self.measure(subject, scenario, seed, &mut Trace::default());
                bar.inc(1);
                (seed, result)
            });
            results.collect::<Vec<_>>()
        };

        let mut results: Vec<_> = std::thread::scope(|scope| {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
            threads
                .into_iter()
                .flat_map(|thread| thread.join().expect("runs catch panics"))
                .collect()
        });
        results.sort_by_key(|(seed, _)| *seed);
        results
    }
}
