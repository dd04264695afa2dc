//! Runs seeds and schedules on a [`Protocol`], and shrinks their failures.

use super::{Protocol, Scope, Summary, black_box};
use crate::common::outcome::{Outcome, Tracing};
use crate::common::schedule::TextError;
use crate::common::schedule::shrink::{ShrinkProgress, Shrunk, shrink_with_progress};
use crate::common::violation::Violation;
use holm_sim_core::core_sim::Plan;
use holm_sim_core::core_sim::schedule::Minority;
use std::fmt;
use std::ops::Range;

/// The number of smaller schedules that [`check`] tries.
const SHRINK_TRIES: u64 = 2_000;
/// The election timeouts by which a smaller schedule may need longer to fail.
const RECOVERY_ELECTIONS: u64 = 5;

/// A seed that has violated an invariant. `Display` shows the violation and the shrunk schedule.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violation in the shrunk schedule.
    pub violation: Violation,
    /// The shrunk schedule, for [`replay`].
    pub plan: Plan,
}

impl Failure {
    /// Returns the shrunk schedule as the text of a file, for [`run`].
    #[must_use]
    pub fn schedule(&self) -> String {
        self.plan.text()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}\n{}", self.seed, self.violation, self.schedule())
    }
}

impl std::error::Error for Failure {}

/// Like [`sweep`], but returns only the total number of committed commands.
///
/// # Errors
/// Returns the first seed that violates an invariant, with its shrunk schedule.
pub fn check<P: Protocol>(seeds: Range<u64>) -> Result<u64, Box<Failure>> {
    sweep::<P>(seeds).map(|summary| summary.commits)
}

/// Runs each seed, with faults that follow what the members do, and returns what was tested.
///
/// # Errors
/// Returns the first seed that violates an invariant, with its shrunk schedule.
pub fn sweep<P: Protocol>(seeds: Range<u64>) -> Result<Summary, Box<Failure>> {
    sweep_with::<P>(seeds, Scope::default())
}

/// Like [`sweep`], with only the clusters and faults of a [`Scope`].
///
/// # Errors
/// Returns the first seed that violates an invariant, with its shrunk schedule.
pub fn sweep_with<P: Protocol>(seeds: Range<u64>, scope: Scope) -> Result<Summary, Box<Failure>> {
    let mut summary = Summary::default();
    for seed in seeds {
        let (outcome, plan) = generate_with::<P>(seed, scope);
        let Some(violation) = outcome.violation.clone() else {
            summary.add(&outcome);
            continue;
        };

        let failure = match shrink_plan::<P>(&plan, scope, SHRINK_TRIES, &mut |_| ()) {
            Some(Shrunk { plan, checker, says, .. }) => {
                Failure { seed, violation: Violation { checker, says }, plan }
            }
            None => {
                let context = "a replay passes, so the protocol is not deterministic";
                Failure { seed, violation: violation.with_context(context), plan }
            }
        };
        return Err(Box::new(failure));
    }
    Ok(summary)
}

/// Runs the text of a schedule, such as [`Failure::schedule`] or one that is written by hand. With
/// [`Tracing::Kept`], the outcome has a trace for the viewer.
///
/// # Errors
/// Fails if the text is invalid. A violation is part of the outcome, and so is a line that can't
/// happen as written.
pub fn run<P: Protocol>(schedule: &str, tracing: Tracing) -> Result<Outcome, TextError> {
    Ok(run_plan::<P>(Plan::parse_for_any_protocol(schedule)?, tracing))
}

/// Generates the core simulator's schedule for a seed, reduced to the actions that apply to any
/// protocol. Unlike those of [`check`], its faults have random times, and its networks have relays.
#[must_use]
pub fn plan(seed: u64) -> Plan {
    black_box::generate(seed)
}

/// Runs a schedule, and returns the number of committed commands. Actions that need Holm's own
/// simulator, such as membership changes, are skipped.
///
/// # Errors
/// Returns the first violated invariant.
pub fn replay<P: Protocol>(plan: &Plan) -> Result<u64, Violation> {
    let outcome = run_plan::<P>(plan.clone(), Tracing::Off);
    outcome.violation.map_or(Ok(outcome.commits), Err)
}

/// Shrinks a failing schedule, using at most `tries_max` runs. Returns `None` if it does not fail.
#[must_use]
pub fn shrink<P: Protocol>(plan: &Plan, tries_max: u64) -> Option<Shrunk<Plan>> {
    shrink_plan::<P>(plan, Scope::default(), tries_max, &mut |_| ())
}

/// Runs a seed, and also returns the schedule that repeats the run.
pub fn generate<P: Protocol>(seed: u64) -> (Outcome, Plan) {
    generate_with::<P>(seed, Scope::default())
}

/// Like [`generate`], within a scope.
pub fn generate_with<P: Protocol>(seed: u64, scope: Scope) -> (Outcome, Plan) {
    // A protocol may refuse to start alone. That is no failure, unless the caller asks for it.
    let (outcome, plan) = black_box::explore::<P>(seed, scope);
    let has_panicked = outcome.violation.as_ref().is_some_and(|it| it.checker == "own assertions");
    if has_panicked && outcome.micros == 0 && plan.settings.members == 1 && scope.members.is_none()
    {
        return black_box::explore::<P>(seed, scope.with_members(Scope::USUAL_MEMBERS));
    }
    (outcome, plan)
}

/// Runs a parsed schedule.
pub fn run_plan<P: Protocol>(plan: Plan, tracing: Tracing) -> Outcome {
    black_box::run::<P>(plan, tracing)
}

/// Like [`shrink`], but stays within `scope`, and calls `report` before each run.
pub fn shrink_plan<P: Protocol>(
    plan: &Plan,
    scope: Scope,
    tries_max: u64,
    report: &mut dyn FnMut(ShrinkProgress),
) -> Option<Shrunk<Plan>> {
    let run = |candidate| run_plan::<P>(candidate, Tracing::Off);
    shrink_under(&run, plan.clone(), scope, tries_max, report)
}

/// Shrinks a schedule that fails under `run`.
fn shrink_under(
    run: &dyn Fn(Plan) -> Outcome,
    mut plan: Plan,
    scope: Scope,
    tries_max: u64,
    report: &mut dyn FnMut(ShrinkProgress),
) -> Option<Shrunk<Plan>> {
    let mut passed = run(plan.clone());
    let checker = passed.violation.take()?.checker;

    // The phases that the run has not reached would only slow down the candidates that pass.
    if passed.micros < plan.settings.faults_end {
        plan.settings.idle = 0;
        plan.settings.minority = Minority::None;
    }

    // Many candidates never recover. Waiting for them would take most of the time, and only
    // liveness needs it.
    let settings = &plan.settings;
    let mut timeout = settings.recovery_timeout;
    if checker != "liveness" {
        let needed = passed.micros.saturating_sub(settings.faults_end);
        timeout =
            timeout.min(needed + RECOVERY_ELECTIONS * settings.election_ticks * settings.tick);
    }

    let run_candidate = |mut candidate: Plan| {
        // A protocol may fail in other clusters for another reason, which would hide the first.
        let is_resized = scope.members.is_some_and(|members| members != candidate.settings.members);
        if is_resized || (is_usual_cluster(&plan) && !is_usual_cluster(&candidate)) {
            return passed.clone();
        }

        // Relays are Holm's default, but a reader expects a cut link to separate its two ends.
        if candidate.settings.relaying && !settings.relaying {
            return passed.clone();
        }

        candidate.settings.recovery_timeout = timeout;
        run(candidate)
    };
    shrink_with_progress(&run_candidate, &plan, tries_max, report)
}

/// Returns whether a plan has several members and a link between any two, as most seeds have.
fn is_usual_cluster(plan: &Plan) -> bool {
    let members = plan.settings.members;
    members > 1 && plan.links.len() as u64 >= members * (members - 1) / 2
}
