//! The courier simulation: two clusters without a network link exchange bundles (encrypted files of
//! keys, requests and responses). The simulated courier drops, duplicates, reorders, truncates,
//! alters and forges the bundles. Meanwhile machines fail, even during an import, and either
//! cluster may be recovered, restored from a backup, or rolled back to a copy of its disks, or may
//! get a new key. The checkers are named after the rules in the manual's page on couriers.
//!
//! A run executes a plan. A single operator performs one step at a time, and the whole state is
//! checked after each log entry.

mod bundles;
mod edits;
mod messages;
mod operator;
mod rules;
mod side;

use crate::checkers::{Check, Violation};
use crate::common::outcome::{Outcome, Tracing};
use crate::common::schedule::deviation;
use crate::common::schedule::text::step_line;
use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{
    Findings, count_action, has_violation, now, record_check, trace_event, trace_note,
};
use crate::node_sim::context::findings::{deviate, require_exactness};
use crate::node_sim::courier_schedule::Step;
use crate::node_sim::courier_schedule::{Action, Cluster, Plan};
use crate::node_sim::runner::run_on_new_thread;
use crate::node_sim::world::host::{ProcessFault, switch_off};
use crate::node_sim::world::machines::Machines;
use crate::trace::{Place, TraceEvent, VERSION};
use holm_runtime::Node;
use holm_runtime::store::Store;
use madsim::runtime::Runtime;
use operator::Operator;
use side::Side;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::subscriber::NoSubscriber;

/// The coverage events that a sweep must reach in order to pass.
pub const EXPECTED: &[&str] = &[
    "TTLs kept",
    "TTLs renewed",
    "bundles altered",
    "bundles cut",
    "bundles forged",
    "bundles lost",
    "bundles refused as maybe older",
    "bundles refused for a fork",
    "bundles refused for a gap",
    "bundles refused for a replaced key",
    "bundles refused for their origin",
    "bundles taken again",
    "bundles taken out of order",
    "bundles without a part",
    "couriers removed and added",
    "expects that matched",
    "keys replaced",
    "power cuts amid a take",
    "prefixes deleted",
    "recoveries",
    "requests refused one way",
    "requests retried after a restore",
    "requests that took effect",
    "resets",
    "restores",
    "rollbacks",
];

/// The time within which a step must finish, counted from the end of the machines' faults.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Generates the plan of a seed and runs it.
#[must_use]
pub fn run(seed: u64, tracing: Tracing) -> Outcome {
    run_plan(Plan::generate(seed), tracing)
}

/// Runs a plan.
pub(crate) fn run_plan(plan: Plan, tracing: Tracing) -> Outcome {
    replay_wrapped(plan, tracing, |run| run())
}

/// Runs a plan inside `wrapper`, which can enable a mutation on the run's thread.
pub(crate) fn replay_wrapped(
    plan: Plan,
    tracing: Tracing,
    wrapper: impl FnOnce(&mut dyn FnMut()) + Send + 'static,
) -> Outcome {
    let seed = plan.settings.seed;
    run_on_new_thread(seed, tracing, wrapper, move || {
        // The `tracing` crate caches for the whole process whether a log line is enabled. A thread
        // without a subscriber could thus disable lines for the simulations on other threads.
        let _log = tracing::subscriber::set_default(NoSubscriber::new());

        Runtime::with_seed_and_config(seed, madsim::Config::default()).block_on(async {
            trace_header(&plan);
            if plan.settings.exact {
                require_exactness();
            }
            let sides = Side::create_pair(&plan.settings);
            tokio::select! {
                biased;
                _ = sides[0].monitor() => {}
                _ = sides[1].monitor() => {}
                check = run_actions(&plan, &sides) => record_check(check),
            }
            for side in &sides {
                side.machines.net().disturbances().check_stops();
            }

            let commits = sides.iter().map(Side::commit_index).sum();
            Findings::with(|findings| {
                findings.micros = now();
                findings.commit = commits;
            });
            switch_off(sides.iter().flat_map(|side| side.machines.hosts())).await;
        });
    })
}

/// Returns the time at which the plan's last action ends, in microseconds.
fn faults_end(plan: &Plan) -> u64 {
    let ends = plan.actions.iter().map(|(time, step)| time + step.span());
    ends.max().unwrap_or(0)
}

/// Writes the header of the trace, in which each cluster is an island.
fn trace_header(plan: &Plan) {
    let islands = Cluster::BOTH
        .map(|cluster| (0..plan.settings.members(cluster)).map(move |_| cluster as u64));
    let islands = (1..).zip(islands.into_iter().flatten());
    trace_event(|| TraceEvent::Holm {
        version: VERSION,
        world: "couriers",
        seed: plan.settings.seed,
        members: islands.map(|(node, island)| Place { node, island }).collect(),
        links: Vec::new(),
        faults_end: faults_end(plan),
    });
}

/// Sets up the couriers, performs the plan's actions, and checks that both clusters converge.
async fn run_actions(plan: &Plan, sides: &[Side; 2]) -> Check {
    let mut operator = Operator::new(sides, plan.settings.seed);
    let setup = run_step(operator.set_up(), Instant::now()).await;
    setup.map_err(|violation| violation.with_context("during the setup"))?;

    let started = Instant::now();
    let at = |micros: u64| started + Duration::from_micros(micros);
    let faults_end = at(faults_end(plan));

    // Only the faults of machines have a duration, or move a clock.
    let (faults, steps): (Vec<_>, Vec<_>) =
        (1..).zip(&plan.actions).partition(|(_, (_, Step { action, .. }))| {
            action.duration().is_some() || matches!(action, Action::ClockJump { .. })
        });
    for (number, (time, step)) in faults {
        let side = operator.side_of(&step.action).expect("a fault names its cluster");
        madsim::task::spawn_local(inject(side.machines.clone(), at(*time), number, step.clone()));
    }

    let mut previous_time = 0;
    for (number, (time, step)) in steps {
        // Steps with the same time follow each other.
        if plan.settings.exact && *time > previous_time && Instant::now() > at(*time) {
            deviate(number, step, "the previous step takes longer; write its time, or a later one");
        }
        previous_time = *time;

        sleep_until(at(*time)).await;
        if has_violation() {
            return Ok(());
        }
        let action = &step.action;
        let Some(side) = operator.side_of(action) else {
            deviate(number, step, "the bundle was lost, or never exported");
            continue;
        };

        let line = || format!("`{}`", step_line(*time, &step.text()).trim_end());
        trace_note(|| format!("{} runs {}", side.name, line()));
        Findings::with(|findings| findings.operations.started += 1);
        run_step(operator.perform(action), faults_end).await.map_err(|violation| {
            violation.with_context(format!("during {} on {}", line(), side.describe()))
        })?;
        Findings::with(|findings| findings.operations.completed += 1);

        if let Some(reason) = operator.deviation.take() {
            deviate(number, step, reason);
        }
    }

    // The final exchange may be over before a written fault begins.
    if plan.settings.exact {
        sleep_until(faults_end).await;
    }

    trace_event(|| TraceEvent::Phase { phase: "liveness" });
    run_step(operator.converge(), faults_end).await.map_err(|violation| {
        let [first, second] = sides.each_ref().map(Side::describe);
        violation.with_context(format!("during the final exchange between {first} and {second}"))
    })
}

/// Runs a step of the operator, and reports a violation of liveness if the step does not finish.
async fn run_step(step: impl Future<Output = Check>, faults_end: Instant) -> Check {
    let limit = faults_end.saturating_duration_since(Instant::now()) + STEP_TIMEOUT;
    timeout(limit, step).await.unwrap_or_else(|_| {
        let says = format!("a cluster does not respond for {STEP_TIMEOUT:?} after the faults");
        Err(Violation::found("liveness", says))
    })
}

/// Injects a fault into the machines of one cluster at the time `start`.
async fn inject(machines: Machines<Node<Store>>, start: Instant, number: u64, step: Step) {
    sleep_until(start).await;
    let action = step.action.clone();
    count_action(action.keyword());

    let duration = Duration::from_micros(action.duration().unwrap_or(0));
    let (member, fault) = match action {
        Action::Partition { a, b, .. } => return machines.cut_off(a, &[b], duration).await,
        Action::Isolate { member, .. } => {
            return machines.cut_off(member, &machines.others(member), duration).await;
        }
        Action::ClockJump { member, millis, .. } => return machines.jump_clock(member, millis),
        Action::Pause { member, .. } => (member, ProcessFault::Pause),
        Action::Kill { member, .. } => (member, ProcessFault::Kill),
        Action::PowerCut { member, .. } => (member, ProcessFault::PowerCut),
        _ => return,
    };

    // The operator may have stopped the machine.
    if machines.host(member).try_reserve() {
        machines.disrupt_reserved(member, duration, fault).await;
    } else {
        deviate(number, &step, deviation::NOT_RUNNING);
    }
}
