//! The phases of a run: the members form a cluster, clients send requests while the planned faults
//! occur, and then the cluster must recover in bounded time with all invariants intact.

mod log_line;
mod observer;

use crate::checkers::{Violation, describe};
use crate::common::excuse::Excuse;
use crate::common::outcome::{Outcome, Tracing, catch_panic};
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::node_sim::checkers::{outcomes, protocol, witness};
use crate::node_sim::context::conditions::{is_witness, uses_store};
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{
    Findings, OperationCounts, count_event, event_count, has_violation, record_check, report,
    report_violation, trace_event,
};
use crate::node_sim::context::{RunState, conditions, configurations, findings, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::scenarios::{
    credentials, divergence, edits, site_failures, slow_disks, steady_state,
};
use crate::node_sim::schedule::{Plan, Scenario, Settings, streams};
use crate::node_sim::workloads::clients::{NodeClient, Observations};
use crate::node_sim::workloads::{claims, watches};
use crate::node_sim::world::health;
use crate::node_sim::world::host::switch_off;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::network::{LinkSecurity, Net, RelayFaults};
use crate::node_sim::world::register::Register;
use crate::node_sim::world::requests::{self, request};
use crate::node_sim::world::{calls, origin};
use crate::node_sim::{context, workloads};
use crate::trace::{Place, TraceEvent, VERSION};
use holm_raft_core::probe;
use holm_runtime::ReadResult;
use log_line::Capture;
use madsim::runtime::Runtime;
use madsim::task::{JoinHandle, spawn_local};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The simulated time that a run may take beyond the times in its plan.
const EXTRA_TIME: Duration = Duration::from_secs(1_200);
/// The most recovery timeouts that a run may take in total.
const RECOVERY_STEPS_MAX: u64 = 20;
/// The timeout for forming the cluster.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(20);
/// The durations of a name lookup in wide-area runs.
const LOOKUP_MILLIS: [u64; 4] = [0, 0, 1_500, 5_000];
/// The number of readers in the watch workload.
const MIRRORS: u64 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A thorough comparison with the truth takes nearly as long as the faults.
const SEEDS_PER_THOROUGH_COMPARISON: u64 = 4;

/// Generates the plan of a seed, and runs it.
#[must_use]
pub fn run(seed: u64, mode: Mode, tracing: Tracing) -> Outcome {
    run_plan(Plan::generate(seed, mode), tracing)
}

/// Runs a plan.
pub(crate) fn run_plan(plan: Plan, tracing: Tracing) -> Outcome {
    replay_wrapped(plan, tracing, |run| run())
}

/// Runs a plan inside `wrapper`, which can enable a mutation on the run's thread, and returns the
/// outcome.
pub(crate) fn replay_wrapped(
    plan: Plan,
    tracing: Tracing,
    wrapper: impl FnOnce(&mut dyn FnMut()) + Send + 'static,
) -> Outcome {
    run_on_new_thread(plan.settings.seed, tracing, wrapper, move || run_on_current_thread(&plan))
}

/// Calls `run` inside `wrapper` on a new thread with fresh findings, and returns them as an
/// outcome. A panic becomes a violation.
pub(crate) fn run_on_new_thread(
    seed: u64,
    tracing: Tracing,
    wrapper: impl FnOnce(&mut dyn FnMut()) + Send + 'static,
    run: impl Fn() + Send + 'static,
) -> Outcome {
    let findings = context::isolate(tracing, move || {
        wrapper(&mut || {
            let result = catch_panic(&run).map_err(classify_panic);
            // The panic may have interrupted a scenario that suspends the checkers.
            Findings::with(|findings| findings.is_suspended = false);
            record_check(result);
        });
    });

    Outcome {
        seed,
        commits: findings.commit - findings.first_index.unwrap_or(0),
        elections: findings.election.terms(),
        installed: findings.coverage.others.get("snapshots installed").copied().unwrap_or(0),
        operations: findings.operations.started,
        answered: findings.operations.completed,
        stale_leases: findings.stale_leases,
        messages: findings.messages,
        events: findings.iterations,
        micros: findings.micros,
        // The digest is the hash of an application's state machine, and these runs have none.
        digest: 0,
        coverage: findings.coverage,
        violation: findings.violation,
        trace: findings.trace,
    }
}

/// Names the checker of a panic: liveness if madsim hit its time limit or a deadlock, and otherwise
/// an assertion in the code under test.
fn classify_panic(Violation { says, .. }: Violation) -> Violation {
    let is_timeout = says.contains("time limit exceeded") || says.contains("block forever");
    Violation { checker: if is_timeout { "liveness" } else { "own invariants" }, says }
}

/// Runs a plan in a new madsim runtime on the current thread, and observes the members.
fn run_on_current_thread(plan: &Plan) {
    protocol::begin(plan.settings.mode);
    probe::OBSERVER.set(Some(observer::observe));

    tracing::subscriber::with_default(Capture, || {
        let settings = &plan.settings;
        let config = madsim::Config::default();
        let mut runtime = Runtime::with_seed_and_config(settings.seed, config);

        // A backstop for runs that hang. `recovery_timeout` applies to each step of the recovery.
        let planned = Duration::from_micros(
            settings.faults_end + RECOVERY_STEPS_MAX * settings.recovery_timeout,
        );
        let durations = plan.steps.iter().filter_map(|(_, step)| step.action.duration());
        let fault_time: Duration = durations.map(Duration::from_micros).sum();
        let lossy_time = steady_state::lossy_period(settings.seed);
        runtime.set_time_limit(planned + 2 * fault_time + lossy_time + EXTRA_TIME);
        runtime.block_on(simulate(plan));
    });
}

/// Creates the simulated cluster, runs the plan until its end or its first violation, and completes
/// the findings.
async fn simulate(plan: &Plan) {
    trace_header(plan);
    conditions::choose(plan);
    if plan.settings.scenario == Scenario::Edits {
        edits::run(&plan.settings).await;
        return Findings::with(|findings| findings.micros = findings::now());
    }

    let shared = Arc::new(plan.clone());
    let net = create_network(plan);
    if plan.settings.exact {
        findings::require_exactness();
    }
    let members = Rc::new(Member::create_all(&shared, &net));
    let observations = Rc::new(Observations::default());
    spawn_local(health::monitor(Arc::clone(&shared), net.clone(), Rc::clone(&members)));

    if plan.is_mixed() {
        findings::until_violation(run_phases(shared, net, &members, &observations)).await;
    } else {
        let nemesis = Nemesis::new(shared, net, Rc::clone(&members), Instant::now());
        findings::until_violation(run_scenario(&nemesis)).await;
    }

    // The scenarios count their own operations.
    if plan.is_mixed() && uses_store() {
        workloads::store::record_counts();
    } else if plan.is_mixed() {
        let (started, completed) = observations.history.borrow().counts();
        Findings::with(|findings| findings.operations = OperationCounts { started, completed });
    }
    check_disks(plan, &members);

    site_failures::excuse_documented_limit(plan, &members);

    Findings::with(|findings| findings.coverage.count_pairs());
    protocol::count_steps();
    requests::count_overlaps();
    context::limits::count_groups(plan);

    switch_off(members.iter().map(|member| &member.host)).await;
    Findings::with(|findings| findings.micros = findings::now());
}

/// If the run has a witness, checks that no command has reached its disk.
fn check_disks(plan: &Plan, members: &[Member]) {
    if plan.witness().is_none() {
        return;
    }

    for member in members {
        witness::check_disk(member.node, &member.disk());
    }
}

/// Runs all phases of a plan: cluster formation, faults with client traffic, recovery, the final
/// checks and the closing scenarios.
async fn run_phases(
    plan: Arc<Plan>,
    net: Net,
    members: &Rc<Vec<Member>>,
    observations: &Rc<Observations>,
) {
    let settings = &plan.settings;
    origin::prepare(&plan, members).await;
    if !settings.faults_during_formation {
        wait_until_formed(&plan, members).await;
    }

    trace_event(|| TraceEvent::Phase { phase: "safety" });
    let started = Instant::now();
    let clients = NodeClient::all(&plan, members, observations, started);
    let spawn = |client: NodeClient| (client.id(), spawn_local(client.run()));
    let clients: Vec<_> = clients.into_iter().map(spawn).collect();

    // Start the readers that mirror a replicated table through watches.
    for reader in 0..MIRRORS {
        let random = Random::new(settings.seed, streams::MIRROR_BASE + reader);
        spawn_local(watches::follow(Rc::clone(members), Rc::clone(observations), random));
    }

    let recovery_timeout = Duration::from_micros(settings.recovery_timeout);
    let nemesis = Nemesis::new(plan, net, Rc::clone(members), started);
    spawn_local(nemesis.clone().readmit_members());
    spawn_local(nemesis.clone().monitor_state_machines());
    spawn_local(nemesis.clone().upgrade_outdated_members());
    requests::vary_during(nemesis.run_with_call_fault()).await;
    nemesis.upgrade_all().await;

    trace_event(|| TraceEvent::Phase { phase: "liveness" });
    nemesis.check_recovery().await;

    // The requests that the faults have held up get a little time.
    let is_done = || clients.iter().all(|(_, task)| task.is_finished());
    wait_until(recovery_timeout / 10, POLL_INTERVAL, is_done).await;
    observations.stop.set(true);
    wait_for_clients(&clients, recovery_timeout).await;

    workloads::check_at_end(&nemesis.plan, &nemesis.net, members).await;
    check_final_state(members, observations).await;
    claims::clear();
    calls::check_fault_occurred();

    let settings = &nemesis.plan.settings;
    if settings.mode != Mode::Within {
        return;
    }
    let is_thorough = !settings.short && nemesis.one_in(SEEDS_PER_THOROUGH_COMPARISON);
    nemesis.compare_with_truth(is_thorough).await;

    // The scenarios inject faults of their own.
    if !settings.exact && !settings.short {
        run_closing_scenarios(&nemesis).await;
    }
}

/// Forms the cluster, and runs the scenario of a plan that is not mixed.
async fn run_scenario(nemesis: &Nemesis) {
    let Nemesis { plan, members, .. } = nemesis;
    if plan.settings.scenario == Scenario::SlowDisks {
        slow_disks::prepare(plan);
    }

    wait_until_formed(plan, members).await;
    trace_event(|| TraceEvent::Phase { phase: "liveness" });
    nemesis.wait_for_members().await;
    nemesis.require_progress("after the formation").await;

    match plan.settings.scenario {
        Scenario::Mixed | Scenario::Edits => unreachable!("these have their own phases"),
        Scenario::SlowDisks => nemesis.check_slow_disks().await,
        Scenario::Throughput => nemesis.check_throughput().await,
    }
}

/// Creates the network of a plan, and counts its kind.
fn create_network(plan: &Plan) -> Net {
    let settings = &plan.settings;
    let is_encrypted = settings.encrypted;
    let links = if is_encrypted { LinkSecurity::Encrypted } else { LinkSecurity::Insecure };
    count_event(if is_encrypted { "links sealed" } else { "links insecure" });
    count_event(settings.shape.event_name());

    let faults = RelayFaults {
        lose: settings.relays_lose,
        repeat: settings.relays_duplicate,
        hold: settings.relays_reorder,
        alter: settings.relays_alter,
    };
    let topology = plan.layout();
    let quality = |from, to| plan.quality(from, to);
    let net = Net::new(&topology, quality, links, faults, settings.seed);
    net.make_adversarial();

    if plan.is_wide_area() {
        count_event("wide-area runs");
        net.set_lookup_time(Duration::from_millis(
            Random::new(settings.seed, streams::LOOKUP_TIME).pick(&LOOKUP_MILLIS),
        ));
    }
    net
}

/// Waits until the tasks of all clients have finished, and reports the others on timeout.
async fn wait_for_clients(clients: &[(u64, JoinHandle<()>)], timeout: Duration) {
    let waiting = || clients.iter().filter(|(_, task)| !task.is_finished());
    if !wait_until(timeout, POLL_INTERVAL, || waiting().next().is_none()).await {
        let names = describe::list(waiting().map(|(id, _)| format!("client {id}")));
        report!("liveness", "{names} got no response within {timeout:?}");
    }
}

/// Runs the scenarios that end a run, which the seed selects.
async fn run_closing_scenarios(nemesis: &Nemesis) {
    let Nemesis { plan, members, .. } = nemesis;
    let is_selected = |period, phase| plan.settings.seed % period == phase;
    check_disks(plan, members);

    // The scenarios' bounds assume ticks of the usual length.
    if plan.has_long_ticks() {
        return;
    }

    if plan.is_wide_area() {
        if plan.witness().is_some() {
            nemesis.stall_thin_link().await;
        }
        if is_selected(2, 1) {
            divergence::check(nemesis).await;
        }
        return;
    }

    // Only the sleeper scenario works without registers.
    if plan.uses_store() {
        return nemesis.run_sleeper_scenario().await;
    }

    // A member rightly warns about a slow disk.
    if is_selected(11, 4) && plan.settings.disk_high <= Settings::default().disk_high {
        steady_state::check(nemesis).await;
    }

    if is_selected(9, 5) {
        credentials::check(nemesis).await;
    }

    let divergence_period = if plan.witness().is_some() { 2 } else { 4 };
    if is_selected(divergence_period, 1) {
        divergence::check(nemesis).await;
    } else {
        nemesis.run_sleeper_scenario().await;
    }
}

/// Writes the header line of the trace: the format version, the simulator, the seed, each member's
/// island, the links, and the end of the fault phase.
fn trace_header(plan: &Plan) {
    trace_event(|| TraceEvent::Holm {
        version: VERSION,
        world: "node",
        seed: plan.settings.seed,
        members: (1..)
            .zip(&plan.places)
            .map(|(node, place)| Place { node, island: place.island.island() })
            .collect(),
        links: plan.linked_pairs(),
        faults_end: plan.settings.faults_end,
    });
}

/// Waits until all founding members have formed the cluster, and reports a liveness violation on
/// timeout.
async fn wait_until_formed(plan: &Plan, members: &[Member]) {
    let members = &members[..usize::try_from(plan.founders()).expect("small value")];
    let timeout = if plan.is_wide_area() || plan.has_long_ticks() {
        3 * FORMATION_TIMEOUT
    } else {
        FORMATION_TIMEOUT
    };

    // A founder whose database is rightly refused starts again, and so does the formation.
    loop {
        let refusals = event_count("databases refused");
        if wait_until(timeout, POLL_INTERVAL, || members.iter().all(Member::is_formed)).await {
            return;
        }

        if event_count("databases refused") == refusals {
            report!("liveness", "no cluster was formed within {timeout:?}");
            return;
        }
    }
}

/// Checks at the end of a run that the client history is linearizable, and that every member
/// applied each command exactly once.
async fn check_final_state(members: &[Member], observations: &Observations) {
    check_responses(observations);

    let configuration = configurations::latest_committed();
    let has_state = |node| configuration.member(node).is_some() && !is_witness(node);
    // The store's workload has compared the members' stores with its model.
    for member in members.iter().filter(|member| has_state(member.node) && !uses_store()) {
        let Some(node) = member.running() else {
            return report!("liveness", "member {} is not running", member.node);
        };
        let caught_up = request!(patient node.read(|_| ())).await.is_ok();
        let state = request!(patient node.read_local(|register| register.clone())).await;
        let Some(ReadResult { value: state, .. }) = state.ok().filter(|_| caught_up) else {
            return report!("liveness", "member {} serves no read", member.node);
        };

        origin::check_import(member.node, &state);
        check_exactly_once(member, &state, observations);
    }
}

/// Checks that the clients got responses, that those were linearizable, and that no member wrongly
/// responded that it had stopped.
fn check_responses(observations: &Observations) {
    record_check(observations.history.borrow().check());

    // The history that includes lease reads is recorded only if clocks exceed the drift bound.
    // Stale reads in that history are counted, and are no violation.
    let lease_check = observations.history_with_leases.borrow().check();
    let already_failed = has_violation();
    if lease_check.is_err() && !already_failed {
        Findings::with(|findings| findings.stale_leases += 1);
        count_event("stale lease reads");
        Excuse::ClockDrift.count();
    }

    let (operations, answered) = observations.history.borrow().counts();
    if operations > 0 && answered == 0 {
        report_violation("progress", "no client ever got a response".to_owned());
    }
    Disturbances::of_run().check_stops();
}

/// Checks that a member's final state includes each acknowledged command exactly once.
fn check_exactly_once(member: &Member, state: &Register, observations: &Observations) {
    // Expect all acknowledged commands, plus any number of the commands whose outcome is
    // unknown.
    let (tracked, uncertain) = outcomes::tracked_counts();
    let count = observations.completed_count() + tracked;
    let applied = state.applied();
    let expected = count..=count + observations.uncertain() + uncertain;
    if !expected.contains(&applied) {
        let node = member.node;
        let low = expected.start();
        let high = expected.end();
        let message = format!("member {node} applied {applied} commands, not {low} to {high}");
        report_violation("exactly once", message);
    }

    for (register, sum) in observations.expected_sums() {
        let actual = state.value(register);
        if actual != sum {
            report!(
                "exactly once",
                "member {} has a sum of {actual} in key {register}, not {sum}",
                member.node
            );
        }
    }
}
