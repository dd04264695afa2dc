//! The simulated machines of `check_node` and of the courier simulation. A service sees one
//! [`Machine`]; clients and the [`FaultInjector`] see all [`Machines`].

use super::host::{DiskLatency, Exit, Host, HostState, ProcessFault, base_config};
use super::network::{LinkSecurity, Net, RelayFaults};
use crate::checkers::describe::list;
use crate::common::random::Random;
use crate::common::schedule::Class;
use crate::node_sim::context::findings::{has_violation, now, report, trace_note};
use crate::node_sim::schedule::{Place, Quality, streams};
use holm_runtime::topology::Topology;
use holm_runtime::{
    Config, Environment, Node, OpenError, Secret, Start, StateMachine, StateProblem, Stop,
};
use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const DIVERGENCE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESTART_DELAY: Duration = Duration::from_millis(100);
const CLOCK_JUMPS_MS: [u64; 3] = [5, 50, 500];

/// The error that a service returns when it cannot start.
pub type ServiceError = Box<dyn std::error::Error + Send + Sync>;

const DISK_LATENCY: DiskLatency = DiskLatency { min_micros: 50, max_micros: 3_000 };

/// The simulated machine on which a service starts.
pub struct Machine {
    /// The machine's number, starting at 1. It is also the node id.
    pub id: u64,
    /// The node's configuration. The service may change anything except the members and their
    /// addresses before it opens the node.
    pub config: Config,
    /// The machine's environment: its simulated disk, clock, entropy and network.
    pub edges: Environment,
    state: Arc<FormationState>,
}

/// Tracks across restarts whether a machine's storage already belongs to the cluster.
#[derive(Default)]
struct FormationState {
    is_formed: AtomicBool,
    /// Set when a bootstrap failed because the storage already belongs to the cluster. The service
    /// is then restarted, and its error is not a violation.
    needs_restart: AtomicBool,
}

impl Machine {
    /// Opens the machine's node with the given initial state. If the node later stops for any
    /// reason other than a shutdown, the seed fails.
    ///
    /// # Errors
    /// Fails like [`Node::open_with`]. Return the error from the service: the simulator restarts
    /// the service if the error is an expected result of a power cut, and fails the seed otherwise.
    pub async fn open<M: StateMachine>(mut self, state: M) -> Result<Node<M>, OpenError> {
        let node = self.open_unwatched(state).await?;
        tokio::spawn(watch(self.id, node.clone()));
        Ok(node)
    }

    /// Like [`open`](Self::open), but the node may stop or diverge.
    pub(crate) async fn open_unwatched<M: StateMachine>(
        &mut self,
        state: M,
    ) -> Result<Node<M>, OpenError> {
        let mut config = self.config.clone();
        if self.state.is_formed.load(Ordering::Relaxed) {
            config.start = Start::Join;
        }

        let result = Node::open_with(config, self.edges.clone(), state).await;
        match &result {
            Ok(_) => self.state.is_formed.store(true, Ordering::Relaxed),
            // An earlier start formed the cluster, but lost power before `open` returned, so this
            // start's bootstrap found the storage in use. Request a restart, which will join
            // instead.
            Err(OpenError::Storage(_)) if !self.state.is_formed.load(Ordering::Relaxed) => {
                self.state.is_formed.store(true, Ordering::Relaxed);
                self.state.needs_restart.store(true, Ordering::Relaxed);
            }
            Err(_) => {}
        }
        result
    }
}

/// Reports a violation if the node of machine `id` diverges, or stops by itself.
async fn watch<M: StateMachine>(id: u64, node: Node<M>) {
    let stop = loop {
        if let Ok(stop) = timeout(DIVERGENCE_POLL_INTERVAL, node.stopped()).await {
            break stop;
        }
        if let Some(problem @ StateProblem::Diverged { .. }) = node.state_problem() {
            report!("state machine safety", "machine {id}: {problem}");
        }
    };

    if !matches!(stop, Stop::Shutdown) {
        report!("no member stops by itself", "machine {id}: {stop}");
    }
}

/// All simulated machines of a run. `H` is the handle that the service returns for clients.
pub struct Machines<H>(Rc<Inner<H>>);

struct Inner<H> {
    hosts: Vec<Host<H>>,
    /// The launcher of each machine, in the order of `hosts`.
    launchers: Vec<Arc<Launcher<H>>>,
    net: Net,
    random: RefCell<Random>,
    /// The end of each machine's name, which identifies the cluster if a run has two.
    name_suffix: String,
}

/// Builds the [`Machine`] that the service receives at each start.
struct Launcher<H> {
    host: Arc<HostState<H>>,
    topology: Topology,
    secret: Secret,
    formed: Arc<FormationState>,
}

impl<H> Clone for Machines<H> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<H: Clone + Send + 'static> Machines<H> {
    /// Returns the number of machines.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.hosts.len()
    }

    /// Returns the service's handle on machine `id` (starting at 1), or `None` if the service is
    /// not running there.
    #[must_use]
    pub fn handle(&self, id: usize) -> Option<H> {
        self.0.hosts.get(id.checked_sub(1)?)?.state.handle()
    }

    /// Returns the service's handle on a random machine, waiting until the service runs on one.
    pub async fn any(&self) -> H {
        loop {
            let count = self.0.hosts.len() as u64;
            let id = self.0.random.borrow_mut().between(1, count);
            if let Some(handle) = self.handle(usize::try_from(id).expect("small value")) {
                return handle;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates the simulated network and one machine for each member of the topology, and
    /// starts the service on each machine.
    pub(crate) fn start<S>(
        seed: u64,
        topology: &Topology,
        name_suffix: String,
        service: impl Fn(Machine) -> S + Clone + Send + Sync + 'static,
    ) -> Self
    where
        S: Future<Output = Result<H, ServiceError>> + Send + 'static,
    {
        const CLOCK_OFFSET_STEP_MS: u64 = 100;

        let faults = RelayFaults::default();
        let quality = |_, _| Quality::PLAIN;
        let net = Net::new(topology, quality, LinkSecurity::Insecure, faults, seed);

        let mut random = Random::new(seed, streams::SECRETS);
        let secret = Secret::generate(&mut |bytes| random.fill(bytes));
        let launcher = |id: u64| {
            let place = Place { ahead: id * CLOCK_OFFSET_STEP_MS, ..Place::PLAIN };
            Arc::new(Launcher {
                host: HostState::new(seed, id, &net, &place, DISK_LATENCY),
                topology: topology.clone(),
                secret: secret.clone(),
                formed: Arc::default(),
            })
        };
        let launchers: Vec<_> = topology.members.iter().map(|member| launcher(member.id)).collect();

        let start_host = |launcher: &Arc<Launcher<H>>| {
            let name = format!("machine {}{name_suffix}", launcher.host.id);
            let state = launcher.host.clone();
            let launcher = Arc::clone(launcher);
            let service = service.clone();
            Host::start(name, state, move || serve(Arc::clone(&launcher), service.clone()))
        };
        let hosts = launchers.iter().map(start_host).collect();

        let random = RefCell::new(Random::new(seed, streams::MACHINE_CHOICE));
        Self(Rc::new(Inner { hosts, launchers, net, random, name_suffix }))
    }

    /// Returns the configuration and environment of a stopped machine, for offline work on its
    /// storage.
    pub(crate) fn stopped(&self, id: u64) -> Machine {
        self.0.launchers[usize::try_from(id - 1).expect("small value")].machine()
    }

    pub(crate) fn host(&self, id: u64) -> &Host<H> {
        &self.0.hosts[usize::try_from(id - 1).expect("small value")]
    }

    pub(crate) fn net(&self) -> &Net {
        &self.0.net
    }

    pub(crate) fn hosts(&self) -> &[Host<H>] {
        &self.0.hosts
    }
}

/// Starts the service once, and publishes its handle.
async fn serve<H: Clone, S>(launcher: Arc<Launcher<H>>, service: impl Fn(Machine) -> S) -> Exit
where
    S: Future<Output = Result<H, ServiceError>>,
{
    let id = launcher.host.id;
    match service(launcher.machine()).await {
        Ok(handle) => launcher.host.publish(handle, std::future::pending::<()>()).await,
        // `Machine::open` has marked this failure as an expected result of a power cut.
        Err(_) if launcher.formed.needs_restart.swap(false, Ordering::Relaxed) => {}
        Err(error) => report!("service", "the service failed to start on machine {id}: {error}"),
    }
    Exit::RestartAfter(RESTART_DELAY)
}

impl<H: Clone> Launcher<H> {
    /// Builds the configuration and environment for the next start of the service. The node
    /// bootstraps the cluster, unless its storage already belongs to the cluster.
    fn machine(&self) -> Machine {
        let is_formed = self.formed.is_formed.load(Ordering::Relaxed);
        let id = self.host.id;
        let start = if is_formed { Start::Join } else { Start::Bootstrap };
        let config = base_config(id, &self.topology, &self.secret, start);
        Machine { id, config, edges: self.host.env(), state: Arc::clone(&self.formed) }
    }
}

/// The fault classes that this injector supports.
const CLASSES: [Class; 3] = [Class::Link, Class::Process, Class::Clock];

/// Injects random link, process and clock faults into a set of machines, one fault at a time.
#[derive(Clone)]
pub(crate) struct FaultInjector<H> {
    machines: Machines<H>,
    classes: Vec<Class>,
    /// The time at which fault injection ends, in simulated microseconds.
    end_micros: u64,
}

impl<H: Clone + Send + 'static> FaultInjector<H> {
    /// Creates an injector for all supported fault classes, or only for those in `only`.
    pub(crate) fn new(machines: &Machines<H>, only: Option<&[Class]>, end_micros: u64) -> Self {
        let is_enabled = |class: &Class| only.is_none_or(|only| only.contains(class));
        let classes = CLASSES.into_iter().filter(is_enabled).collect();
        Self { machines: machines.clone(), classes, end_micros }
    }

    /// Injects one random fault after another, at random intervals, until the fault phase ends or
    /// an invariant is violated.
    pub(crate) async fn run(self, mut random: Random) {
        const GAP_MS: RangeInclusive<u64> = 100..=1_500;
        const FAULT_MS: RangeInclusive<u64> = 20..=2_500;

        while !self.classes.is_empty() {
            sleep(Duration::from_millis(random.in_range(GAP_MS))).await;
            if now() >= self.end_micros || has_violation() {
                return;
            }

            let machine = random.between(1, self.machines.count() as u64);
            let duration = Duration::from_millis(random.in_range(FAULT_MS));
            match random.pick(&self.classes) {
                Class::Link => {
                    let mut others = self.machines.others(machine);
                    if random.one_in(2) && !others.is_empty() {
                        others = vec![random.pick(&others)];
                    }
                    self.machines.cut_off(machine, &others, duration).await;
                }
                Class::Clock => self.machines.jump_clock(machine, random.pick(&CLOCK_JUMPS_MS)),
                // A process fault needs a machine that no other injector is disrupting.
                _ if self.machines.host(machine).try_reserve() => {
                    let faults = [ProcessFault::Pause, ProcessFault::PowerCut, ProcessFault::Kill];
                    self.machines.disrupt_reserved(machine, duration, random.pick(&faults)).await;
                }
                _ => {}
            }
        }
    }
}

impl<H: Clone + Send + 'static> Machines<H> {
    fn name(&self, machine: u64) -> String {
        format!("machine {machine}{}", self.0.name_suffix)
    }

    /// Returns the numbers of all machines except `machine`.
    pub(crate) fn others(&self, machine: u64) -> Vec<u64> {
        (1..=self.count() as u64).filter(|other| *other != machine).collect()
    }

    pub(crate) fn jump_clock(&self, machine: u64, millis: u64) {
        trace_note(|| format!("the clock of {} jumps by {millis} ms", self.name(machine)));
        self.host(machine).jump_clock(millis);
    }

    /// Cuts the links between a machine and `others`, and heals them after `duration`.
    pub(crate) async fn cut_off(&self, machine: u64, others: &[u64], duration: Duration) {
        trace_note(|| {
            format!("{} is cut off from {} for {duration:?}", self.name(machine), list(others))
        });
        for other in others {
            self.0.net.cut_link(machine, *other);
        }

        sleep(duration).await;
        for other in others {
            self.0.net.heal_link(machine, *other);
        }
    }

    /// Disrupts the process of a machine that the caller has reserved. After `duration`, brings the
    /// process back and releases the machine.
    pub(crate) async fn disrupt_reserved(
        &self,
        machine: u64,
        duration: Duration,
        fault: ProcessFault,
    ) {
        let description = match fault {
            ProcessFault::Pause => "is paused",
            ProcessFault::PowerCut => "loses power",
            ProcessFault::Kill => "has its process killed",
        };
        trace_note(|| format!("{} {description} for {duration:?}", self.name(machine)));

        self.host(machine).inject(fault);
        sleep(duration).await;

        self.host(machine).recover(fault);
        self.host(machine).release();
    }
}
