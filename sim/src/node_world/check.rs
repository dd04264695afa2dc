//! Tests an embedder's whole service on simulated machines: [`check_node`].

mod faults;
mod machines;
#[cfg(test)]
mod tests;

use super::findings::{self, any_broken, broken, judge, now};
use crate::check::Sweep;
use crate::checkers::Violation;
use crate::core_world::random::Random;
use crate::outcome::Tracing;
use crate::panics::caught;
pub(super) use faults::Faults;
pub use machines::{Machine, Machines, ServiceError};
use madsim::runtime::Runtime;
use std::fmt;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long faults last by default.
const LASTING: Duration = Duration::from_secs(10);
/// How long the clients may take to finish when the faults are over.
const RECOVERY: Duration = Duration::from_secs(60);

/// Runs a whole service on simulated machines, once for each seed, while its processes are killed
/// and paused, machines lose their power, links are cut, and clocks jump.
///
/// `service` is what its `main` does on each machine, and again after each kill or power cut: it
/// opens the node with [`Machine::open`], spawns the service's own tasks, and returns a handle for
/// clients. `clients` runs beside the machines. It uses the handles, and says what is wrong. It
/// must end within a minute of simulated time after the last fault.
///
/// Of the [`Sweep`] it uses the seeds, members (3 by default), topology, classes of faults, and how
/// long they last (10 s). Disks keep what was synced.
///
/// It needs `--cfg madsim`, and `madsim-tokio` under the name `tokio` in your program.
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
/// If a seed fails: because the clients say so or don't end, because something panics, or because a
/// node stops or can't be opened.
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
        let (sweep, service, clients) = (sweep.clone(), service.clone(), clients.clone());
        // One thread per run: hash keys and findings are thread-local.
        let run = move || {
            findings::begin(Tracing::Kept);
            let ended = caught(|| {
                let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
                let lasting = sweep.wishes.faults_end.map_or(LASTING, Duration::from_micros);
                runtime.set_time_limit(lasting + 10 * RECOVERY);
                runtime.block_on(scenario(seed, lasting, sweep, service, clients));
            });
            judge(ended);
            let found = findings::take();
            let violation = found.violation?;
            Some(FailedService { seed, violation, faults: found.trace.text() })
        };
        let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(run);
        if let Some(failed) = thread.expect("a thread").join().expect("panics are caught") {
            return Err(failed);
        }
    }
    Ok(())
}

async fn scenario<H, S, T>(
    seed: u64,
    lasting: Duration,
    sweep: Sweep,
    service: impl Fn(Machine) -> S + Clone + Send + Sync + 'static,
    clients: impl Fn(Machines<H>) -> T,
) where
    H: Clone + Send + 'static,
    S: Future<Output = Result<H, ServiceError>> + Send + 'static,
    T: Future<Output = Result<(), String>> + 'static,
{
    let machines = Machines::start(seed, &sweep, service);
    let mut clients = madsim::task::spawn_local(clients(machines.clone()));
    let until = u64::try_from(lasting.as_micros()).unwrap_or(u64::MAX);
    let faults = Faults::new(&machines, sweep.wishes.faults.as_deref(), until);
    // Two at a time.
    let running = [1, 2].map(|purpose| {
        madsim::task::spawn_local(faults.clone().run(Random::new(seed, 100 + purpose)))
    });
    while now() < until && !any_broken() && !clients.is_finished() {
        sleep(Duration::from_millis(10)).await;
    }
    for faults in running {
        _ = faults.await;
    }
    if !any_broken() {
        match timeout(RECOVERY, &mut clients).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(says))) => broken("client", says),
            Ok(Err(error)) => broken("client", format!("they did not end: {error}")),
            Err(_) => {
                let says = format!("the clients have not ended {RECOVERY:?} after the last fault");
                broken("liveness", says);
            }
        }
    }
    clients.abort();
    machines.switch_off();
    // The tasks are dropped when they are next polled.
    sleep(Duration::from_millis(1)).await;
}

/// A seed with which a service failed.
#[derive(Clone)]
pub struct FailedService {
    /// The seed; `Sweep::seeds(SEED..SEED + 1)` runs it again.
    pub seed: u64,
    /// What went wrong.
    pub violation: Violation,
    /// The faults up to then, a line for each.
    pub faults: String,
}

impl fmt::Display for FailedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, violation, faults } = self;
        let after = seed + 1;
        write!(
            f,
            "seed {seed} fails: {violation}\nTo run it again: `Sweep::seeds({seed}..{after})`. What \
             happened:\n{faults}"
        )
    }
}

/// The same as `Display`, because `unwrap` prints this.
impl fmt::Debug for FailedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for FailedService {}
