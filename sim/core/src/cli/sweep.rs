//! The `sweep` subcommand, which runs a range of seeds on several threads, and `merge`, which
//! combines the JSON output of several sweeps.

use super::single::silence_panics;
use super::{CommandResult, Shard, Simulator, compare_traces, schedule};
use crate::common::schedule::file::ScheduleFile;
use crate::trace::provenance::ProvenanceKeys;
use crate::{Coverage, Mode, Outcome, Tracing, World};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

/// The output format of a sweep.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// The failures and a summary, with the tables of coverage counters on request.
    Text {
        counters: bool,
    },
    Json,
}

/// A sweep of at least this many seeds, in either simulator, fails if an expected fault or event
/// never occurred.
const SEEDS_FOR_COVERAGE: u64 = 300;
/// A sweep of at least this many seeds must also reach the rare events, and every expected message
/// and role transition.
const SEEDS_FOR_RARE_COVERAGE: u64 = 2_000;

/// Totals of many runs.
#[derive(Default)]
struct Totals {
    world: Option<World>,
    /// Whether the seeds leave out some dimensions, so that coverage is not required.
    is_restricted: bool,
    sums: BTreeMap<&'static str, u64>,
    coverage: Coverage,
    failing: BTreeMap<u64, String>,
    /// For each checker, the number of seeds that violated it as expected because more disks failed
    /// than Holm tolerates.
    expected_violations: BTreeMap<&'static str, u64>,
}

/// The numeric fields of an outcome's JSON that are summed over a sweep.
const SUMMED_FIELDS: [&str; 8] = [
    "commits",
    "elections",
    "installed",
    "operations",
    "answered",
    "messages",
    "events",
    "stale_leases",
];

/// Runs one shard of a seed range on `jobs` threads, reports the outcomes in seed order, and checks
/// the totals.
pub(super) fn sweep(
    file: Option<&Path>,
    seeds: Range<u64>,
    shard: Shard,
    jobs: usize,
    format: Format,
    simulator: &impl Simulator,
) -> CommandResult {
    simulator.validate()?;
    silence_panics();

    if file.is_some() && (simulator.mode() != Mode::Within || simulator.options().witness) {
        return Err("a schedule has its own `mode` and members; omit the flags for them".into());
    }
    let written = file.map(|path| schedule::read(path, simulator)).transpose()?;
    let plan = |seed| match &written {
        Some(plan) => plan.with_seed(seed),
        None => simulator.generate(seed),
    };

    if format != Format::Json {
        eprintln!("{}", simulator.provenance());
    }

    let count = (seeds.end - seeds.start).saturating_sub(shard.first).div_ceil(shard.count);
    let bar = ProgressBar::new(count);
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {per_sec}, {eta} {msg}");
    bar.set_style(style.map_err(|error| error.to_string())?);

    let is_restricted = simulator.is_restricted() || file.is_some();
    let mut totals = Totals { is_restricted, ..Totals::default() };

    let seed_at = |position: u64| seeds.start + shard.first + position * shard.count;
    run_in_parallel(
        count,
        jobs,
        &|position| run_plan(&plan(seed_at(position)), simulator),
        |position, outcome| {
            totals.record(seed_at(position), outcome, format, simulator.mode(), &bar)
        },
    );
    bar.finish_and_clear();

    if let Format::Text { counters } = format
        && totals.failing.is_empty()
        && file.is_none()
        && let Some(result) = simulator.report_coverage(&totals.coverage, count, counters)
    {
        return result;
    }
    totals.report(count, format, simulator.mode())
}

/// Calls `run` for each position in `0..count`, on `jobs` threads. Passes each position and its
/// outcome to `report`, in ascending order.
fn run_in_parallel(
    count: u64,
    jobs: usize,
    run: &(impl Fn(u64) -> Result<Outcome, String> + Sync),
    mut report: impl FnMut(u64, Result<Outcome, String>),
) {
    let next = AtomicU64::new(0);
    let (sender, outcomes) = mpsc::channel::<(u64, Result<Outcome, String>)>();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let sender = sender.clone();
            let next = &next;
            scope.spawn(move || {
                loop {
                    let position = next.fetch_add(1, Ordering::Relaxed);
                    if position >= count {
                        return;
                    }
                    if sender.send((position, run(position))).is_err() {
                        return;
                    }
                }
            });
        }

        // The outcomes end only when all senders are gone.
        drop(sender);

        // Seeds finish out of order, so buffer the outcomes and report them in seed order.
        let mut buffered = BTreeMap::new();
        let mut next_to_report = 0;
        for (position, outcome) in outcomes {
            buffered.insert(position, outcome);
            while let Some(outcome) = buffered.remove(&next_to_report) {
                report(next_to_report, outcome);
                next_to_report += 1;
            }
        }
    });
}

/// Runs one plan. With `--twice`, runs it twice and fails if the traces differ.
fn run_plan<S: Simulator>(schedule: &S::Plan, simulator: &S) -> Result<Outcome, String> {
    if !simulator.options().twice {
        return simulator.run_for_output(schedule, Tracing::Off);
    }

    let first = simulator.run_for_output(schedule, Tracing::Kept)?;
    let second = simulator.run_for_output(schedule, Tracing::Kept)?;
    compare_traces(first.seed, &first.trace.json(), &second.trace.json())?;
    Ok(first)
}

/// Sums the JSON lines of several sweeps and reports them like a single sweep. Fails if a seed
/// appears twice or if one of `seeds` is missing.
pub(super) fn merge(seeds: Option<Range<u64>>, files: &[PathBuf], format: Format) -> CommandResult {
    let mut totals = Totals::default();
    let mut builds = BTreeSet::new();
    let mut seen_seeds = BTreeSet::new();
    for path in files {
        let text = holm_text::read(path)
            .map_err(|error| format!("reading {} failed: {error}", path.display()))?;
        for (line, text) in (1..).zip(text.lines()) {
            let line_error = |problem: &str| {
                format!(
                    "{}, line {line}: {problem}; pass the output of `sweep --json`",
                    path.display()
                )
            };

            let json: Value = serde_json::from_str(text).map_err(|e| line_error(&e.to_string()))?;
            let seed = json["seed"].as_u64().ok_or_else(|| line_error("no `seed`"))?;
            if !seen_seeds.insert(seed) {
                return Err(line_error(&format!("`seed` {seed} appears twice")));
            }

            let [holm, commit, mutation] =
                ["holm", "commit", "mutation"].map(|key| json[key].as_str().unwrap_or("unknown"));
            builds.insert(ProvenanceKeys { holm, commit, mutation }.to_string());

            totals.add(&json).map_err(|problem| line_error(&problem))?;
            if let Some(violation) = json["violation"].as_object() {
                let part = |key: &str| violation[key].as_str().unwrap_or_default().to_owned();
                let message = format!("seed {seed}: {}: {}", part("checker"), part("says"));
                totals.failing.insert(seed, message);
            }
        }
    }

    let mut missing = seeds.into_iter().flatten().filter(|seed| !seen_seeds.contains(seed));
    if let Some(first) = missing.next() {
        let others = missing.count();
        return Err(format!("seed {first} and {others} others are missing; pass all shards"));
    }

    for build in builds {
        eprintln!("{}", build.escape_debug());
    }
    totals.report(seen_seeds.len() as u64, format, Mode::Within)
}

impl Totals {
    /// Adds the outcome of one seed to the totals, and prints it if it failed or if JSON output is
    /// selected.
    fn record(
        &mut self,
        seed: u64,
        outcome: Result<Outcome, String>,
        format: Format,
        mode: Mode,
        bar: &ProgressBar,
    ) {
        bar.inc(1);
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                bar.suspend(|| eprintln!("{error}"));
                self.failing.insert(seed, error);
                return;
            }
        };

        let json = outcome.json();
        if format == Format::Json {
            bar.suspend(|| println!("{json}"));
        }

        // A violation is expected, and no failure, if `mode` lets the disks of a majority fail.
        if let Some(checker) = outcome.expected_violation(mode) {
            *self.expected_violations.entry(checker).or_default() += 1;
        } else if let Some(violation) = &outcome.violation {
            let label = crate::trace::failure_label(violation.checker);
            bar.suspend(|| eprintln!("seed {seed}: {label}: {violation}"));
            self.failing.insert(seed, outcome.to_string());
            bar.set_message(format!("{} failing", self.failing.len()));
        }

        // Going through the JSON makes a sweep count exactly what `merge` counts.
        let parsed = serde_json::from_str(&json).map_err(|error| error.to_string());
        let added = parsed.and_then(|json| self.add(&json));
        debug_assert_eq!(added, Ok(()), "an outcome's JSON is readable");
    }

    /// Adds the counters and the coverage of one outcome, given as JSON, to the totals.
    fn add(&mut self, json: &Value) -> Result<(), String> {
        for key in SUMMED_FIELDS {
            let value = json[key].as_u64().ok_or_else(|| format!("no `{key}`"))?;
            *self.sums.entry(key).or_default() += value;
        }

        let coverage = Coverage::parse(&json["coverage"])?;
        if self.world.is_some_and(|world| world != coverage.world) {
            return Err(
                "`coverage` is from a different simulator than the previous lines".to_owned()
            );
        }

        self.world = Some(coverage.world);
        self.coverage.world = coverage.world;
        self.coverage += &coverage;
        Ok(())
    }

    /// Prints the totals, and fails if a seed failed, if coverage is insufficient, or if a
    /// `--beyond-*` mode caused none of the violations that it should.
    fn report(&self, count: u64, format: Format, mode: Mode) -> CommandResult {
        let sums: Vec<String> =
            self.sums.iter().map(|(key, sum)| format!("{sum} {}", key.replace('_', " "))).collect();
        if let Format::Text { counters } = format {
            if counters {
                println!("{}", self.coverage.table());
            }
            for (checker, seeds) in &self.expected_violations {
                println!("outside the fault model, {checker} was violated in {seeds} seeds");
            }
            println!("{count} seeds: {}; {} failing", sums.join(", "), self.failing.len());
        }

        if !self.failing.is_empty() {
            let seeds: Vec<String> = self.failing.keys().map(ToString::to_string).collect();
            return Err(format!("failing seeds: {}", seeds.join(" ")));
        }

        // Coverage is required only of sweeps long enough to reach it, and rare events only of very
        // long ones. `Mode::Within` means that all faults are within Holm's fault model.
        let mut missing: Vec<String> =
            self.coverage.missing().into_iter().map(str::to_owned).collect();
        missing.extend(self.coverage.missing_rollbacks().into_iter().map(str::to_owned));
        if count >= SEEDS_FOR_RARE_COVERAGE {
            missing.extend(self.coverage.missing_overlaps());
            missing.extend(self.coverage.missing_rare_events().into_iter().map(str::to_owned));
            missing.extend(self.coverage.missing_degradations().into_iter().map(str::to_owned));
            missing.extend(self.coverage.missing_role_coverage());
        }
        let needs_coverage = mode == Mode::Within && !self.is_restricted;
        if needs_coverage && count >= SEEDS_FOR_COVERAGE && !missing.is_empty() {
            return Err(format!("never occurred in {count} seeds: {}", missing.join(", ")));
        }

        // Faults beyond the fault model must do harm, or the checkers would prove nothing.
        let stale = self.sums.get("stale_leases").copied().unwrap_or(0);
        if mode == Mode::BeyondDrift && count >= SEEDS_FOR_COVERAGE && stale == 0 {
            return Err("no lease read was stale, although clocks drifted beyond the bound".into());
        }
        if mode == Mode::BeyondDisks && self.expected_violations.is_empty() {
            return Err("no invariant was violated, although the disks of a majority failed".into());
        }
        Ok(ExitCode::SUCCESS)
    }
}
