//! Simulation testing for a whole application service: [`check_node`].

use crate::check::Sweep;
use crate::checkers::Violation;
use crate::common::outcome::{Tracing, catch_panic};
use crate::common::random::Random;
use crate::node_sim::context;
use crate::node_sim::context::findings::{
    has_violation, now, record_check, report, report_violation,
};
use crate::node_sim::schedule::{address, streams};
use crate::node_sim::world::host::switch_off;
use crate::node_sim::world::machines::{FaultInjector, Machine, Machines, ServiceError};
use holm_runtime::topology::Topology;
use madsim::runtime::Runtime;
use std::fmt;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The default duration of the fault injection phase.
const DEFAULT_FAULT_DURATION: Duration = Duration::from_secs(10);
/// The time that the clients have to finish after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

const DEFAULT_MEMBERS: u64 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Tests a whole service on simulated machines, once for each seed. Processes are killed and
/// paused, machines lose power, links are cut, and clocks jump.
///
/// `service` plays the role of `main`. It runs on each machine at startup and again after each kill
/// or power cut. It opens the node with [`Machine::open`], spawns the service's own tasks, and
/// returns a handle for clients.
///
/// `clients` runs outside the machines, so faults do not affect it. It drives the service through
/// the handles and returns an error if it observes wrong behaviour. It must finish within one
/// simulated minute after the last fault.
///
/// From the [`Sweep`], this function uses the seeds, the number of members (3 by default), the
/// topology, the fault classes and the fault duration (10 s by default). Disks never lose synced
/// data.
///
/// Your program must be built with `--cfg madsim`, and must use `madsim-tokio` under the name
/// `tokio`.
///
/// ```ignore
/// let service = |machine: Machine| async move {
///     let node = machine.open(Auction::default()).await?;
///     tokio::spawn(close_old_auctions(node.clone()));
///     Ok(node)
/// };
/// let clients = |machines: Machines<Node<Auction>>| async move {
///     let mut highest = 0;
///     for amount in 1..100 {
///         let node = machines.any().await;
///         if let Ok(applied) = node.propose(Bid { amount }).await {
///             if applied.reply < highest {
///                 return Err(format!("{} after {highest}", applied.reply));
///             }
///             highest = applied.reply;
///         }
///     }
///     Ok(())
/// };
/// check_node(Sweep::seeds(0..20), service, clients).unwrap();
/// ```
///
/// # Errors
/// Returns the first failing seed. A seed fails if the clients return an error or do not finish, if
/// anything panics, or if a node stops, diverges or cannot be opened.
pub fn check_node<H, S, T>(
    sweep: Sweep,
    service: impl Fn(Machine) -> S + Clone + Send + Sync + 'static,
    clients: impl Fn(Machines<H>) -> T + Clone + Send + 'static,
) -> Result<(), FailedService>
where
    H: Clone + Send + 'static,
    S: Future<Output = Result<H, ServiceError>> + Send + 'static,
    T: Future<Output = Result<(), String>> + 'static,
{
    for seed in sweep.seeds.clone() {
        let sweep = sweep.clone();
        let service = service.clone();
        let clients = clients.clone();
        let findings = context::isolate(Tracing::Kept, move || {
            let result = catch_panic(|| {
                let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
                let duration = sweep
                    .overrides
                    .faults_end
                    .map_or(DEFAULT_FAULT_DURATION, Duration::from_micros);

                // A backstop for runs that hang: madsim panics at this simulated time.
                runtime.set_time_limit(duration + 10 * RECOVERY_TIMEOUT);
                runtime.block_on(run_scenario(seed, duration, sweep, service, clients));
            });
            record_check(result);
        });

        if let Some(violation) = findings.violation {
            return Err(FailedService { seed, violation, faults: findings.trace.text() });
        }
    }
    Ok(())
}

/// Runs one seed of [`check_node`]: starts the machines and clients, injects faults for `duration`,
/// then waits for the clients to finish.
async fn run_scenario<H, S, T>(
    seed: u64,
    duration: Duration,
    sweep: Sweep,
    service: impl Fn(Machine) -> S + Clone + Send + Sync + 'static,
    clients: impl Fn(Machines<H>) -> T,
) where
    H: Clone + Send + 'static,
    S: Future<Output = Result<H, ServiceError>> + Send + 'static,
    T: Future<Output = Result<(), String>> + 'static,
{
    let addresses = (1..=sweep.overrides.members.unwrap_or(DEFAULT_MEMBERS)).map(address);
    let topology = sweep.topology.unwrap_or_else(|| Topology::from_addresses(addresses));
    let machines = Machines::start(seed, &topology, String::new(), service);
    let mut clients = madsim::task::spawn_local(clients(machines.clone()));

    let faults_end = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    let faults = FaultInjector::new(&machines, sweep.overrides.faults.as_deref(), faults_end);
    // Two injectors run concurrently, so that faults can overlap. Each has its own random stream.
    let injectors = [1, 2].map(|stream| {
        madsim::task::spawn_local(
            faults.clone().run(Random::new(seed, streams::INJECTOR_BASE + stream)),
        )
    });

    while now() < faults_end && !has_violation() && !clients.is_finished() {
        sleep(POLL_INTERVAL).await;
    }
    for injector in injectors {
        _ = injector.await;
    }

    if !has_violation() {
        // The nested results are those of the timeout, of joining the task, and of the clients.
        match timeout(RECOVERY_TIMEOUT, &mut clients).await {
            Ok(joined) => {
                let result = joined.expect("a panic ends the run, and nothing cancels the clients");
                if let Err(message) = result {
                    report_violation("client", message);
                }
            }
            Err(_) => {
                report!(
                    "liveness",
                    "the clients have not finished {RECOVERY_TIMEOUT:?} after the last fault"
                );
            }
        }
    }

    clients.abort();
    switch_off(machines.hosts()).await;
}

/// The report of a seed for which [`check_node`] failed.
#[derive(Clone)]
pub struct FailedService {
    /// The failing seed. `Sweep::seeds(SEED..SEED + 1)` runs it again.
    pub seed: u64,
    /// The violated property.
    pub violation: Violation,
    /// The faults injected before the failure, one per line.
    pub faults: String,
}

impl fmt::Display for FailedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, violation, faults } = self;
        let next_seed = seed + 1;
        write!(
            f,
            "seed {seed} fails: {violation}\nTo run it again: \
             `Sweep::seeds({seed}..{next_seed})`. Injected faults:\n{faults}"
        )
    }
}

/// Prints the same report as `Display`, because `unwrap` uses `Debug`.
impl fmt::Debug for FailedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for FailedService {}
