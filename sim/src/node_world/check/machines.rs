//! The machines of a service: [`Machine`] is the service's view of one, [`Machines`] the view that
//! clients and faults have of all.

use crate::check::Sweep;
use crate::core_world::random::Random;
use crate::node_world::clock::Skewed;
use crate::node_world::findings::broken;
use crate::node_world::member::{Seeded, runner};
use crate::node_world::network::{Links, Net, RelayFaults};
use crate::node_world::plan::{Place, Quality, address};
use holm::topology::Topology;
use holm::{Clock, Config, Edges, KeyRing, Listen, Node, OpenError, Secret, Security, Start};
use holm::{StateMachine, Stop};
use holm_wal::SimDisk;
use madsim::runtime::{Handle, NodeHandle};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

/// Why a service could not start.
pub type ServiceError = Box<dyn std::error::Error + Send + Sync>;

/// How long a disk job takes, in microseconds.
const DISK: (u64, u64) = (50, 3_000);

/// The machine that a service starts on.
pub struct Machine {
    /// Its number, from 1.
    pub id: u64,
    /// Its node's configuration. All but the members and their addresses may be changed before the
    /// node is opened.
    pub config: Config,
    /// Its disk, clock, entropy and network.
    pub edges: Edges,
    state: Arc<Formed>,
}

/// Whether a machine's storage belongs to the cluster.
#[derive(Default)]
struct Formed {
    is_formed: AtomicBool,
    /// This was only just discovered, so the service must restart.
    is_news: AtomicBool,
}

impl Machine {
    /// Opens its node.
    ///
    /// # Errors
    /// As [`Node::open_with`]. Return the error, and the service is started again.
    pub async fn open<M: StateMachine>(self, state: M) -> Result<Node<M>, OpenError> {
        let opened = Node::open_with(self.config, self.edges, state).await;
        match &opened {
            Ok(node) => {
                self.state.is_formed.store(true, Ordering::Relaxed);
                let (id, node) = (self.id, node.clone());
                tokio::spawn(async move {
                    let stop = node.stopped().await;
                    if !matches!(stop, Stop::Shutdown) {
                        broken("no member stops by itself", format!("machine {id}: {stop}"));
                    }
                });
            }
            // A power cut came between forming the cluster and the end of the call.
            Err(OpenError::Storage(_)) if !self.state.is_formed.load(Ordering::Relaxed) => {
                self.state.is_formed.store(true, Ordering::Relaxed);
                self.state.is_news.store(true, Ordering::Relaxed);
            }
            Err(_) => {}
        }
        opened
    }
}

/// All machines, on which a service runs with handles of type `H`.
pub struct Machines<H>(Rc<Inner<H>>);

struct Inner<H> {
    all: Vec<Host<H>>,
    pub(super) net: Net,
    random: RefCell<Random>,
}

struct Host<H> {
    machine: NodeHandle,
    state: Arc<HostState<H>>,
    /// Whether a fault already affects its process.
    is_busy: Cell<bool>,
}

struct HostState<H> {
    id: u64,
    topology: Topology,
    secret: Secret,
    net: Net,
    disk: SimDisk,
    clock: Arc<Skewed>,
    random: Arc<Mutex<Random>>,
    formed: Arc<Formed>,
    handle: Mutex<Option<H>>,
}

impl<H> Clone for Machines<H> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<H: Clone + Send + 'static> Machines<H> {
    /// How many there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.all.len()
    }

    /// The handle of the service on a machine, from 1, while it runs.
    #[must_use]
    pub fn handle(&self, id: usize) -> Option<H> {
        self.0.all.get(id.checked_sub(1)?)?.state.handle.lock().expect("nobody panicked").clone()
    }

    /// The handle of the service on some machine where it runs. Waits until there is one.
    pub async fn any(&self) -> H {
        loop {
            let count = self.0.all.len() as u64;
            let at = self.0.random.borrow_mut().between(1, count);
            if let Some(handle) = self.handle(usize::try_from(at).expect("a few")) {
                return handle;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    pub(in crate::node_world) fn start<S>(
        seed: u64,
        sweep: &Sweep,
        service: impl Fn(Machine) -> S + Clone + Send + Sync + 'static,
    ) -> Self
    where
        S: Future<Output = Result<H, ServiceError>> + Send + 'static,
    {
        let topology = sweep
            .topology
            .clone()
            .unwrap_or_else(|| Topology::of((1..=sweep.wishes.members.unwrap_or(3)).map(address)));
        let faults = RelayFaults { lose: 0, repeat: 0, hold: 0, alter: 0 };
        let quality = |_, _| Quality::PLAIN;
        let net = Net::new(&topology, quality, (Links::Insecure, faults), seed);
        let mut random = Random::new(seed, 6);
        let secret = Secret::generate(&mut |bytes: &mut [u8]| {
            bytes.fill_with(|| random.next().to_le_bytes()[0]);
        });
        let host = |id: u64| {
            let stream = |purpose: u64| Random::new(seed, 1_000 * id + purpose);
            let place =
                Place { island: 1, listens: 1, relays: 1, rate: 1_000_000, ahead: id * 100 };
            let state = Arc::new(HostState {
                id,
                topology: topology.clone(),
                secret: secret.clone(),
                net: net.clone(),
                disk: SimDisk::new(stream(1).next(), runner(DISK, stream(2))),
                clock: Arc::new(Skewed::new(&place)),
                random: Arc::new(Mutex::new(stream(3))),
                formed: Arc::default(),
                handle: Mutex::new(None),
            });
            let (served, service) = (Arc::clone(&state), service.clone());
            let machine = Handle::current()
                .create_node()
                .name(format!("machine {id}"))
                .init(move || serve(Arc::clone(&served), service.clone()))
                .build();
            Host { machine, state, is_busy: Cell::default() }
        };
        let all = topology.members.iter().map(|member| host(member.id)).collect();
        Self(Rc::new(Inner { all, net, random: RefCell::new(Random::new(seed, 7)) }))
    }

    /// A machine whose process has ended, for work on its storage.
    pub(in crate::node_world) fn stopped(&self, id: u64) -> Machine {
        self.host(id).state.machine()
    }

    pub(super) fn net(&self) -> &Net {
        &self.0.net
    }

    /// Marks a machine as affected by a fault; `false` if one affects it already.
    pub(in crate::node_world) fn occupy(&self, id: u64) -> bool {
        !self.host(id).is_busy.replace(true)
    }

    pub(in crate::node_world) fn release(&self, id: u64) {
        self.host(id).is_busy.set(false);
    }

    fn host(&self, id: u64) -> &Host<H> {
        &self.0.all[usize::try_from(id - 1).expect("a few")]
    }

    pub(super) fn kill(&self, id: u64) {
        self.end(id);
        self.0.net.killed(id);
        self.host(id).state.disk.kill();
    }

    pub(in crate::node_world) fn power_cut(&self, id: u64) {
        self.end(id);
        self.0.net.power_cut(id);
        self.host(id).state.disk.power_cut();
    }

    fn end(&self, id: u64) {
        let host = self.host(id);
        Handle::current().kill(host.machine.id());
        *host.state.handle.lock().expect("nobody panicked") = None;
    }

    pub(in crate::node_world) fn start_again(&self, id: u64) {
        self.0.net.powered(id);
        Handle::current().restart(self.host(id).machine.id());
    }

    pub(super) fn pause(&self, id: u64) {
        Handle::current().pause(self.host(id).machine.id());
    }

    pub(super) fn resume(&self, id: u64) {
        Handle::current().resume(self.host(id).machine.id());
    }

    pub(super) fn clock(&self, id: u64) -> &Skewed {
        &self.host(id).state.clock
    }

    pub(in crate::node_world) fn switch_off(&self) {
        (1..=self.0.all.len() as u64).for_each(|id| self.kill(id));
    }
}

/// Starts the service on a machine that is switched on, again if it has to.
async fn serve<H, S>(state: Arc<HostState<H>>, service: impl Fn(Machine) -> S)
where
    S: Future<Output = Result<H, ServiceError>>,
{
    loop {
        match service(state.machine()).await {
            Ok(handle) => {
                *state.handle.lock().expect("nobody panicked") = Some(handle);
                // Its tasks go on.
                return std::future::pending().await;
            }
            Err(_) if state.formed.is_news.swap(false, Ordering::Relaxed) => {}
            Err(error) => {
                broken("service", format!("it does not start on machine {}: {error}", state.id));
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}

impl<H> HostState<H> {
    fn machine(&self) -> Machine {
        let is_formed = self.formed.is_formed.load(Ordering::Relaxed);
        let member = self.topology.member(self.id).expect("one of the topology");
        let config = Config {
            listen: member.address.clone().map(Listen::Address),
            start: if is_formed { Start::Join } else { Start::Bootstrap },
            session_secrets: Some(KeyRing::of(self.secret.clone())),
            ..Config::new("simulated", self.id, self.topology.clone(), Security::Insecure)
        };
        let edges = Edges {
            disk: self.disk.attach(),
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            entropy: Arc::new(Seeded(Arc::clone(&self.random))),
            network: self.net.port(self.id),
        };
        Machine { id: self.id, config, edges, state: Arc::clone(&self.formed) }
    }
}
