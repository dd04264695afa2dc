//! The phases of a run: the members form a cluster; clients send requests while faults happen as
//! planned; then everything must recover in bounded time, with all invariants intact.

use super::claims;
use super::clients::{NodeClient, Observed};
use super::configurations;
use super::divergence;
use super::findings::{self, any_broken, broken, happened, judge, record, with};
use super::idle_expiry;
use super::member::Member;
use super::mirrors;
use super::nemesis::Nemesis;
use super::network::{Links, Net, RelayFaults};
use super::plan::Plan;
use super::services;
use super::topologies::Shape;
use super::trace;
use crate::checkers::Violation;
use crate::core_world::random::Random;
use crate::outcome::{Outcome, Tracing};
use crate::trace::{Place, VERSION, What};
use holm::Seen;
use madsim::runtime::Runtime;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest duration of a run beyond the times in its plan.
const EXTRA_TIME: Duration = Duration::from_secs(600);
/// How long the formation of the cluster may take.
const FORMED_WITHIN: Duration = Duration::from_secs(20);
/// How many readers mirror a part of the state.
const MIRRORS: u64 = 2;
/// A message that has not arrived after this time is lost, in microseconds.
const LOST_AFTER: u64 = 1_000_000;

/// Runs a plan, optionally inside another function, and returns the outcome.
pub(super) fn replay_by(
    plan: Plan,
    tracing: Tracing,
    around: impl FnOnce(&mut dyn FnMut()) + Send + 'static,
) -> Outcome {
    on_own_thread(plan.settings.seed, tracing, around, move || run_here(&plan))
}

/// The same for any run that records findings.
pub(super) fn on_own_thread(
    seed: u64,
    tracing: Tracing,
    around: impl FnOnce(&mut dyn FnMut()) + Send + 'static,
    run: impl Fn() + Send + 'static,
) -> Outcome {
    // Each run has its own thread, because the standard library's hash keys and the run's findings
    // are thread-local.
    let run = move || {
        findings::begin(tracing);
        let mut go = || {
            let ended = catch_unwind(AssertUnwindSafe(&run));
            if let Err(panic) = ended {
                judge(Err(violation_of(&*panic)));
            }
        };
        around(&mut go);
        outcome(seed)
    };
    let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(run);
    thread.expect("a thread").join().expect("panics are caught")
}

fn outcome(seed: u64) -> Outcome {
    let left = trace::never_arrived();
    let mut found = findings::take();
    found.trace.never_arrived(&left, LOST_AFTER);
    Outcome {
        seed,
        commits: found.commit,
        elections: found.election.terms(),
        installed: found.coverage.others.get("snapshots installed").copied().unwrap_or(0),
        operations: found.operations.0,
        answered: found.operations.1,
        stale_leases: found.stale_leases,
        messages: found.messages,
        events: found.turns,
        micros: found.micros,
        digest: 0,
        coverage: found.coverage,
        violation: found.violation,
        trace: found.trace,
    }
}

/// Converts a panic into a violation: either a failed assertion in the code under test, or a
/// time-out.
fn violation_of(panic: &(dyn Any + Send)) -> Violation {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let says = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("it panicked");
    let late = says.contains("time limit exceeded") || says.contains("block forever");
    let checker = if late { "liveness" } else { "own invariants" };
    Violation { checker, says: says.to_owned() }
}

fn run_here(plan: &Plan) {
    tracing::subscriber::with_default(trace::subscriber(), || {
        let settings = &plan.settings;
        let config = madsim::Config::default();
        let mut runtime = Runtime::with_seed_and_config(settings.seed, config);
        let planned = Duration::from_micros(settings.faults_end + 3 * settings.patience);
        runtime.set_time_limit(planned + EXTRA_TIME);
        runtime.block_on(async {
            let members = scenario(Arc::new(plan.clone())).await;
            with(|found| found.micros = findings::now());
            switch_off(&members).await;
        });
    });
}

/// Ends all members. Otherwise the runtime would keep the tasks that still wait, and with them
/// megabytes for each seed of a sweep.
async fn switch_off(members: &[Member]) {
    members.iter().for_each(Member::switch_off);
    // The tasks are dropped when they are next polled.
    sleep(Duration::from_millis(1)).await;
}

async fn scenario(plan: Arc<Plan>) -> Rc<Vec<Member>> {
    record_beginning(&plan);
    let settings = &plan.settings;
    let sealed = settings.sealed == 1;
    let checks_divergence = settings.beyond == 0 && settings.seed % 8 == 1;
    let links = if sealed { Links::Sealed } else { Links::Insecure };
    happened(if sealed { "links sealed" } else { "links insecure" });
    if let Some(shape) = Shape::numbered(settings.shape) {
        happened(shape.word());
    }
    let faults = RelayFaults {
        lose: settings.relays_lose,
        repeat: settings.relays_repeat,
        hold: settings.relays_hold,
        alter: settings.relays_alter,
    };
    let topology = plan.topology(|_| None);
    let quality = |from, to| plan.quality(from, to);
    let net = Net::new(&topology, quality, (links, faults), settings.seed);
    let members = Rc::new(Member::all(&plan, &net));
    formed(&members[..usize::try_from(plan.founders()).expect("a few")]).await;
    record(|| What::Phase { phase: "safety" });
    let observed = Observed::new();
    let started = Instant::now();
    let clients = NodeClient::all(&plan, &members, &observed, started);
    let clients: Vec<_> =
        clients.into_iter().map(|client| madsim::task::spawn_local(client.run())).collect();
    for reader in 0..MIRRORS {
        let random = Random::new(settings.seed, 2_000_000 + reader);
        madsim::task::spawn_local(mirrors::follow(
            Rc::clone(&members),
            Rc::clone(&observed),
            random,
        ));
    }
    let patience = Duration::from_micros(settings.patience);
    let checks_idle_expiry = settings.beyond == 0 && settings.seed.is_multiple_of(4);
    let nemesis = Nemesis::new(plan, net, Rc::clone(&members), started);
    madsim::task::spawn_local(nemesis.clone().operate());
    nemesis.run().await;
    record(|| What::Phase { phase: "liveness" });
    nemesis.settle().await;
    observed.stop.set(true);
    let until = Instant::now() + patience;
    while !any_broken() && clients.iter().any(|client| !client.is_finished()) {
        if Instant::now() > until {
            broken("liveness", format!("a client got no answer within {patience:?}"));
        }
        sleep(Duration::from_millis(50)).await;
    }
    with(|found| found.operations = observed.history.borrow().counts());
    if !any_broken() {
        services::conclude(&members, &observed).await;
        conclude(&members, &observed).await;
    }
    if checks_idle_expiry && !any_broken() {
        idle_expiry::check(&members).await;
    }
    claims::clear();
    if checks_divergence && !any_broken() {
        divergence::check(&members).await;
    } else {
        nemesis.sleep_through_replacements().await;
    }
    members
}

fn record_beginning(plan: &Plan) {
    record(|| What::Holm {
        version: VERSION,
        world: "node",
        seed: plan.settings.seed,
        members: (1..)
            .zip(&plan.places)
            .map(|(node, place)| Place { node, island: place.island })
            .collect(),
        links: plan.joined(),
        faults_end: plan.settings.faults_end,
    });
}

/// Waits until all members are part of the cluster.
async fn formed(members: &[Member]) {
    let until = Instant::now() + FORMED_WITHIN;
    let is_formed = |member: &Member| member.status().is_some_and(|status| status.formed);
    while !any_broken() && !members.iter().all(is_formed) {
        if Instant::now() > until {
            broken("liveness", format!("no cluster was formed within {FORMED_WITHIN:?}"));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Checks what clients saw, and the final state of each member.
async fn conclude(members: &[Member], observed: &Observed) {
    judge(observed.history.borrow().check());
    let (leases, plain) = (observed.with_leases.borrow().check(), any_broken());
    if leases.is_err() && !plain {
        with(|found| found.stale_leases += 1);
        happened("stale lease reads");
    }
    let (operations, answered) = observed.history.borrow().counts();
    if operations > 0 && answered == 0 {
        broken("something happens", "no client was ever answered".to_owned());
    }
    let mut repeated = 0;
    let newest = configurations::newest();
    for member in members.iter().filter(|member| newest.member(member.node).is_some()) {
        let Some(node) = member.running() else {
            return broken("liveness", format!("member {} does not run", member.node));
        };
        let caught_up = node.read(|_| ()).await.is_ok();
        let state = node.read_local(|register| register.clone()).await;
        let (true, Ok(Seen { value: state, .. })) = (caught_up, state) else {
            return broken("liveness", format!("member {} serves no read", member.node));
        };
        let (fenced, uncertain) = claims::fenced_commands();
        let (count, applied) = (observed.commands() + fenced, state.applied());
        let may = count..=count + observed.uncertain() + uncertain;
        if !may.contains(&applied) {
            let says = format!("member {} applied {applied} commands, not {may:?}", member.node);
            broken("exactly once", says);
        }
        for (name, sum) in observed.sums() {
            let held = state.number(name);
            if held != sum {
                let says = format!("member {} has a sum of {held}, not {sum}", member.node);
                broken("exactly once", says);
            }
        }
        let seen = member.status().into_iter().flat_map(|status| status.members);
        repeated += seen.filter_map(|seen| seen.lost.get("repeated").copied()).sum::<u64>();
    }
    // A delayed frame may be too old for the replay window, and then counts as repeated.
    let excused = findings::times("frames that a relay repeated")
        + findings::times("frames that a relay held back");
    if repeated > excused {
        let says = format!("{repeated} frames were repeated, but relays only repeated {excused}");
        broken("frames are passed on once", says);
    }
}
