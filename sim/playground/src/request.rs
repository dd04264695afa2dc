//! The requests of the page, and their execution in the core simulator.

use holm_sim_core::checkers::GUARANTEES_ONLY;
use holm_sim_core::common::schedule::deviation::DEVIATIONS;
use holm_sim_core::common::units::SECOND;
use holm_sim_core::core_sim::run_plan;
use holm_sim_core::core_sim::schedule::Plan;
use holm_sim_core::mutations::Mutation;
use holm_sim_core::trace::provenance::Provenance;
use holm_sim_core::{Mode, Outcome, ShrinkProgress, Tracing, shrink_with_progress, view};
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;

/// The number of smaller schedules that a search tries.
const SHRINK_TRIES: u64 = 500;
/// The most events of a run whose trace the viewer shows. More could exhaust the memory.
const VIEWED_EVENTS_MAX: u64 = 300_000;

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Request {
    Mutations,
    /// Runs seeds until one fails, and shrinks its schedule.
    Search {
        rules: Rules,
        first_seed: u64,
    },
    Seed {
        rules: Rules,
        seed: u64,
    },
    Schedule {
        rules: Rules,
        text: String,
    },
}

/// The rule that a run lacks, and the checkers that judge it.
#[derive(Deserialize)]
pub(crate) struct Rules {
    mutation: Option<String>,
    guarantees_only: bool,
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(crate) enum Reply {
    /// The name and the description of each mutation.
    Mutations {
        mutations: Vec<(String, &'static str)>,
    },
    /// Another reply follows.
    Progress {
        text: String,
    },
    Run {
        /// How the schedule was found, if the visitor did not write it.
        origin: String,
        schedule: String,
        violation: Option<String>,
        /// What may surprise the author of the schedule.
        remarks: Vec<String>,
        /// The HTML of the viewer, unless the run is too long for it.
        viewer: Option<String>,
    },
    Error {
        text: String,
    },
}

impl Request {
    /// Returns the last reply, and passes the progress until then to `post`.
    pub(crate) fn execute(self, post: fn(Reply)) -> Result<Reply, String> {
        match self {
            Self::Mutations => {
                let mutations = Mutation::all().map(|bug| (bug.name(), bug.description()));
                Ok(Reply::Mutations { mutations: mutations.collect() })
            }
            Self::Search { rules, first_seed } => rules.apply(|| search(first_seed, &rules, post)),
            Self::Seed { rules, seed } => {
                rules.apply(|| show(&generate(seed), &rules, format!("This is seed {seed}.")))
            }
            Self::Schedule { rules, text } => {
                let plan = Plan::parse(&text).map_err(|error| format!("The schedule, {error}."))?;
                let seconds = plan.settings.faults_end.div_ceil(SECOND);
                post(Reply::Progress { text: format!("Simulating {seconds} s of faults.") });
                rules.apply(|| show(&plan, &rules, String::new()))
            }
        }
    }
}

impl Rules {
    fn apply(&self, work: impl FnOnce() -> Result<Reply, String>) -> Result<Reply, String> {
        GUARANTEES_ONLY.store(self.guarantees_only, Ordering::Relaxed);

        let Some(name) = &self.mutation else { return work() };
        let (reply, _) = Mutation::named(name)?.enable(work);
        reply
    }
}

fn generate(seed: u64) -> Plan {
    Plan::generate(seed, Mode::Within).degraded()
}

fn run(plan: Plan) -> Outcome {
    run_plan(plan, Tracing::Off)
}

/// Runs one seed after another, and shows the shrunk run of the first that fails.
fn search(first_seed: u64, rules: &Rules, post: fn(Reply)) -> Result<Reply, String> {
    for seed in first_seed..=u64::MAX {
        let passed = seed - first_seed;
        post(Reply::Progress { text: format!("Running seed {seed}; {passed} have passed.") });

        let plan = generate(seed);
        let mut report = |ShrinkProgress { tried, actions, .. }| {
            let text = format!(
                "Seed {seed} fails. Shrinking: {actions} actions are left after {tried} of at most \
                 {SHRINK_TRIES} runs."
            );
            post(Reply::Progress { text });
        };

        if let Some(shrunk) = shrink_with_progress(&run, &plan, SHRINK_TRIES, &mut report) {
            let before = plan.steps.len();
            let after = shrunk.plan.steps.len();
            let origin = format!("Seed {seed} fails, and shrank from {before} actions to {after}.");
            return show(&shrunk.plan, rules, origin);
        }
    }
    Err("No seed fails.".to_owned())
}

/// Runs a plan, and renders its trace.
fn show(plan: &Plan, rules: &Rules, origin: String) -> Result<Reply, String> {
    // A first run without a trace shows whether the trace would fit in memory.
    let mut outcome = run(plan.clone());
    let mut viewer = None;
    if outcome.events <= VIEWED_EVENTS_MAX {
        outcome = run_plan(plan.clone(), Tracing::Kept);
        outcome.trace.provenance = Provenance::of_build(holm_version::version!());
        outcome.trace.provenance.mutation.clone_from(&rules.mutation);
        viewer = Some(view::page(&outcome.trace.json()).map_err(|error| error.to_string())?);
    }

    Ok(Reply::Run {
        origin,
        schedule: plan.text(),
        remarks: remarks(plan, &outcome),
        violation: outcome.violation.map(|violation| violation.to_string()),
        viewer,
    })
}

fn remarks(plan: &Plan, outcome: &Outcome) -> Vec<String> {
    let mut remarks = outcome.trace.warnings().to_vec();
    if outcome.elections == 0 && outcome.micros > plan.settings.faults_end {
        remarks.push("No leader was elected; check that links connect a majority.".into());
    }
    if outcome.events > VIEWED_EVENTS_MAX {
        remarks.push("It has too many events for the viewer; shorten it.".into());

        // Only a trace names the lines.
        if let Some(count) = outcome.coverage.others.get(DEVIATIONS) {
            remarks.push(format!("{count} of its lines did not run as written."));
        }
    }
    remarks
}
