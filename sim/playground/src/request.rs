//! The requests of the page, and their execution in the core simulator.

use holm_sim_core::checkers::GUARANTEES_ONLY;
use holm_sim_core::common::schedule::deviation::DEVIATIONS;
use holm_sim_core::common::units::SECOND;
use holm_sim_core::core_sim::run_plan;
use holm_sim_core::core_sim::schedule::Plan;
use holm_sim_core::mutations::Mutation;
use holm_sim_core::trace::blames_schedule;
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
        /// The seed from which a search has shrunk exactly this text.
        shrunk_from: Option<u64>,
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
        /// The seed that a search has reached.
        seed: Option<u64>,
    },
    /// The result of a search, which the page then runs like any other schedule.
    Found {
        seed: u64,
        schedule: String,
    },
    Run {
        schedule: String,
        /// The checker that fails, and its message.
        violation: Option<(&'static str, String)>,
        /// Whether that is a mistake in the schedule.
        blames_schedule: bool,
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
            Self::Search { rules, first_seed } => rules.apply(|| search(first_seed, post)),
            Self::Seed { rules, seed } => {
                rules.apply(|| show(&generate(seed), &rules, Some(format!("seed {seed}"))))
            }
            Self::Schedule { rules, text, shrunk_from } => {
                let plan = Plan::parse(&text).map_err(|error| format!("The schedule, {error}."))?;
                let seconds = plan.settings.faults_end.div_ceil(SECOND);
                let text = format!("Simulating {seconds} s of faults.");
                post(Reply::Progress { text, seed: None });

                let origin = shrunk_from.map(|seed| format!("shrunk from seed {seed}"));
                rules.apply(|| show(&plan, &rules, origin))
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

/// Runs one seed after another, and returns the shrunk schedule of the first that fails.
fn search(first_seed: u64, post: fn(Reply)) -> Result<Reply, String> {
    for seed in first_seed..=u64::MAX {
        let passed = seed - first_seed;
        let text = format!("Running seed {seed}; {passed} have passed.");
        post(Reply::Progress { text, seed: Some(seed) });

        let plan = generate(seed);
        let mut report = |ShrinkProgress { tried, actions, .. }| {
            let text = format!(
                "Seed {seed} fails. Shrinking: {actions} actions are left after {tried} of at most \
                 {SHRINK_TRIES} runs."
            );
            post(Reply::Progress { text, seed: Some(seed) });
        };

        if let Some(shrunk) = shrink_with_progress(&run, &plan, SHRINK_TRIES, &mut report) {
            return Ok(Reply::Found { seed, schedule: shrunk.plan.text() });
        }
    }
    Err("No seed fails.".to_owned())
}

/// Runs a plan, and renders its trace.
fn show(plan: &Plan, rules: &Rules, origin: Option<String>) -> Result<Reply, String> {
    // A first run without a trace shows whether the trace would fit in memory.
    let mut outcome = run(plan.clone());
    let mut viewer = None;
    if outcome.events <= VIEWED_EVENTS_MAX {
        outcome = run_plan(plan.clone(), Tracing::Kept);
        outcome.trace.provenance = Provenance::of_build(holm_version::version!());
        outcome.trace.provenance.mutation.clone_from(&rules.mutation);
        let page = view::page_with_origin(&outcome.trace.json(), origin.as_deref());
        viewer = Some(page.map_err(|error| error.to_string())?);
    }

    Ok(Reply::Run {
        schedule: plan.text(),
        remarks: remarks(plan, &outcome),
        blames_schedule: outcome.violation.as_ref().is_some_and(|it| blames_schedule(it.checker)),
        violation: outcome.violation.map(|violation| (violation.checker, violation.says)),
        viewer,
    })
}

fn remarks(plan: &Plan, outcome: &Outcome) -> Vec<String> {
    let mut remarks = outcome.trace.warnings().to_vec();
    if outcome.elections == 0 && outcome.micros > plan.settings.faults_end {
        let causes = "links must connect a majority, with round trips below the election timeout";
        remarks.push(format!("No leader was elected; {causes}."));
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
