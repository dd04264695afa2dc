//! The scenario of edited builds and diverging members. It has machines of its own, because the
//! other checkers assume one build and equal states.
//!
//! Invariants: a harmful edit is refused, and the previous build still starts. Right builds raise
//! no alarm. A member that a majority contradicts soon refuses requests, and no other member does.

mod ledger;

use crate::common::random::Random;
use crate::node_sim::context::findings::{self, Findings, count_event, ensure, now, report};
use crate::node_sim::context::{RunState, wait_until};
use crate::node_sim::schedule::{Settings, address, streams};
use crate::node_sim::world::host::{ProcessFault, switch_off};
use crate::node_sim::world::machines::{FaultInjector, Machine, Machines, ServiceError};
use holm_runtime::topology::Topology;
use holm_runtime::{Error, OpenError, Start, StateProblem, Stop};
use ledger::{AnyLedger, Build, FATAL_AMOUNT, Harmless, HigherFee, Ledger, Original, Swapped};
use madsim::task::spawn_local;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::sleep;

const REFUSED: &str = "a harmful edit is refused";
const NO_ALARM: &str = "a right member raises no alarm";
const REPORTED: &str = "a divergence is reported";

const FAULTS_END_MICROS: u64 = 12_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time within which a member has compared and stored its stamp.
const STAMP_TIME: Duration = Duration::from_secs(2);
/// The time within which members connect, and the requests from before end.
const CONNECTION_TIME: Duration = Duration::from_secs(8);
const RECOVERY_TIME: Duration = Duration::from_secs(30);

type Cluster = Machines<Arc<dyn AnyLedger>>;

struct Run {
    seed: u64,
    /// The member whose `apply` is not deterministic.
    defective: Option<u64>,
    /// Whether each member has durably stamped a deposit.
    is_stamped: AtomicBool,
}

pub(crate) async fn run(settings: &Settings) {
    let Settings { seed, members, .. } = *settings;
    let mut random = Random::new(seed, streams::PLAN);
    let defective = (members >= 3 && random.one_in(2)).then(|| random.between(1, members));
    let run = Arc::new(Run { seed, defective, is_stamped: AtomicBool::new(false) });

    let topology = Topology::from_addresses((1..=members).map(address));
    let shared = Arc::clone(&run);
    let service = move |machine| deploy(Arc::clone(&shared), machine);
    let cluster = Machines::start(seed, &topology, String::new(), service);

    spawn_local(watch_for_alarms(cluster.clone(), defective));
    findings::until_violation(run_phases(&run, &cluster, random)).await;
    switch_off(cluster.hosts()).await;
}

async fn run_phases(run: &Run, cluster: &Cluster, mut random: Random) {
    let faults = FaultInjector::new(cluster, None, FAULTS_END_MICROS);
    let stream = |number| Random::new(run.seed, streams::INJECTOR_BASE + number);
    let injectors = [1, 2].map(|number| spawn_local(faults.clone().run(stream(number))));

    // A failed deposit may or may not take effect, which matters to no invariant.
    let amounts = [5, 7, if random.one_in(2) { FATAL_AMOUNT } else { 9 }];
    while now() < FAULTS_END_MICROS {
        let (account, amount) = (random.pick(&[1, 2, 3, 4, 5]), random.pick(&amounts));
        let member = cluster.any().await;
        spawn_local(deposit(member, account, amount));
        sleep(Duration::from_millis(random.pick(&[1, 10, 30, 100, 400]))).await;
    }
    for injector in injectors {
        _ = injector.await;
    }

    // No entry follows this one, so only the stamp before a pause can cover it.
    wait_for_members(cluster).await;
    while cluster.any().await.deposit(1, FATAL_AMOUNT).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    sleep(STAMP_TIME).await;
    check_divergence(cluster, run.defective).await;

    run.is_stamped.store(true, Relaxed);
    let id = random.between(1, cluster.count() as u64);
    assert!(cluster.host(id).try_reserve(), "the faults have ended");
    let fault = random.pick(&[ProcessFault::Kill, ProcessFault::PowerCut]);
    cluster.disrupt_reserved(id, POLL_INTERVAL, fault).await;

    // The defective member is outvoted again, also without a new command.
    wait_for_members(cluster).await;
    sleep(STAMP_TIME).await;
    check_divergence(cluster, run.defective).await;
}

async fn deposit(member: Arc<dyn AnyLedger>, account: u8, amount: u32) {
    Findings::with(|findings| findings.operations.started += 1);
    if member.deposit(account, amount).await.is_ok() {
        Findings::with(|findings| findings.operations.completed += 1);
    }
}

/// Starts a member with a right build. Often an operator has first tried the harmful ones.
async fn deploy(run: Arc<Run>, mut machine: Machine) -> Result<Arc<dyn AnyLedger>, ServiceError> {
    let is_defective = run.defective == Some(machine.id);
    let mut random = Random::new(run.seed ^ machine.edges.entropy.draw(), streams::PLAN);

    // A graceful shutdown stamps all that the member has applied.
    let has_settled = run.is_stamped.load(Relaxed);
    let mut is_stamped = has_settled;
    if !is_stamped && machine.config.start == Start::Join && random.one_in(2) {
        let node = machine.open_unwatched(Ledger::<Original>::new(is_defective)).await?;
        is_stamped = node.total().await.is_ok_and(|total| total > 0);
        node.shutdown().await;
    }
    if is_stamped {
        check_swap_is_refused(&mut machine).await;
    }

    // The stamp of a member that may have reported a divergence refuses no build.
    if is_stamped && (run.defective.is_none() || (has_settled && !is_defective)) {
        check_fee_is_refused(&mut machine).await;
    }

    if random.one_in(2) {
        start::<Original>(machine, is_defective).await
    } else {
        start::<Harmless>(machine, is_defective).await
    }
}

async fn start<B: Build>(
    mut machine: Machine,
    is_defective: bool,
) -> Result<Arc<dyn AnyLedger>, ServiceError> {
    let node = machine.open_unwatched(Ledger::<B>::new(is_defective)).await?;
    let watched = node.clone();
    tokio::spawn(async move {
        let stop = watched.stopped().await;
        report!(NO_ALARM, "machine {} stops: {stop}", machine.id);
    });
    Ok(Arc::new(node))
}

async fn check_swap_is_refused(machine: &mut Machine) {
    let opened = machine.open_unwatched(Ledger::<Swapped>::new(false)).await;
    let is_refused = matches!(opened, Err(OpenError::State(_)));
    ensure(is_refused, REFUSED, || format!("machine {} opens with swapped variants", machine.id));
}

/// Starts a build with another fee on a storage whose stamp covers a deposit.
async fn check_fee_is_refused(machine: &mut Machine) {
    count_event("harmful builds tried");
    let id = machine.id;

    let opened = machine.open_unwatched(Ledger::<HigherFee>::new(false)).await;
    let Ok(node) = opened else { return report!(REFUSED, "machine {id} fails before its replay") };
    match node.total().await {
        Ok(total) => report!(REFUSED, "machine {id} serves the total {total} with another fee"),
        Err(_) => {
            let stop = node.stopped().await;
            ensure(matches!(stop, Stop::Refused(_)), REFUSED, || format!("machine {id}: {stop}"));
        }
    }
}

/// Returns the running members with their ids.
fn running(cluster: &Cluster) -> impl Iterator<Item = (u64, Arc<dyn AnyLedger>)> {
    (1..=cluster.count()).filter_map(|id| Some((id as u64, cluster.handle(id)?)))
}

/// A right member may report a defective peer while they have no majority, but never refuses.
async fn watch_for_alarms(cluster: Cluster, defective: Option<u64>) {
    loop {
        for (id, member) in running(&cluster).filter(|(id, _)| defective != Some(*id)) {
            if let Some(problem @ StateProblem::Diverged { is_outvoted, .. }) = member.problem() {
                let has_cause = defective.is_some() && !is_outvoted;
                ensure(has_cause, NO_ALARM, || format!("machine {id}: {problem}"));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until all members run, and have had time to connect.
async fn wait_for_members(cluster: &Cluster) {
    let are_up = || running(cluster).count() == cluster.count();
    let is_up = wait_until(RECOVERY_TIME, POLL_INTERVAL, are_up).await;
    ensure(is_up, "liveness", || "a member has not started".to_owned());
    sleep(CONNECTION_TIME).await;
}

/// Checks an idle cluster in which the defective member, if any, has diverged.
async fn check_divergence(cluster: &Cluster, defective: Option<u64>) {
    let mut first_total = None;
    for (id, member) in running(cluster).collect::<Vec<_>>() {
        if defective != Some(id) {
            let (problem, total) = (member.problem(), member.total().await);
            ensure(problem.is_none(), NO_ALARM, || format!("machine {id}: {problem:?}"));

            let is_same = *first_total.get_or_insert(total.clone()) == total;
            ensure(is_same, "state machine safety", || format!("machine {id} has another total"));
            continue;
        }

        count_event("diverged members checked");
        for result in [member.total().await.map(drop), member.deposit(1, 1).await] {
            let is_refused = matches!(result, Err(Error::StateUnavailable { .. }));
            ensure(is_refused, REPORTED, || format!("machine {id} has diverged, but serves"));
        }
    }
}
