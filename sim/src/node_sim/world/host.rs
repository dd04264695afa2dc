//! A simulated machine, used for the simulator's own members and for the services of `check_node`.
//!
//! A [`Host`] runs one process at a time, which faults can kill, pause and restart. Its
//! [`HostState`] holds the disk, the clock and the entropy source, which outlive each process.

use super::network::{Net, Power};
use crate::common::random::Random;
use crate::node_sim::context::conditions::is_exact;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::now;
use crate::node_sim::schedule::{Place, streams};
use holm_runtime::config::time::PLAUSIBLE_FROM;
use holm_runtime::topology::Topology;
use holm_runtime::{Clock, Config, Entropy, Environment, KeyRing, Listen, Secret, Security, Start};
use holm_wal::{Runner, SimDisk};
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::JoinHandle;
use std::cell::Cell;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;

/// The factor by which a slow disk job takes longer.
const SLOW_JOB_FACTOR: u64 = 20;

/// Controls a simulated machine from the outside. `H` is the handle that its process publishes for
/// clients.
pub(crate) struct Host<H> {
    pub(crate) state: Arc<HostState<H>>,
    machine: NodeHandle,
    /// Whether a fault currently affects the process.
    is_reserved: Cell<bool>,
    /// The fault that has stopped the process, if any.
    fault: Cell<Option<ProcessFault>>,
}

/// The parts of a machine that outlive its processes, and that each process can access.
pub(crate) struct HostState<H> {
    pub(crate) id: u64,
    pub(crate) clock: Arc<SkewedClock>,
    net: Net,
    disk: Mutex<SimDisk>,
    disk_latency: DiskLatency,
    random: Arc<Mutex<Random>>,
    /// The handle that the running process has published, if any.
    handle: Mutex<Option<H>>,
}

/// The range of the usual duration of a disk job.
#[derive(Clone, Copy)]
pub(crate) struct DiskLatency {
    pub(crate) min_micros: u64,
    pub(crate) max_micros: u64,
}

/// A fault of a machine's process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessFault {
    Pause,
    /// Unsynced writes are partly or completely lost, and peers are not notified.
    PowerCut,
    /// Unsynced writes survive, and the machine closes its connections.
    Kill,
}

/// What a machine does after its process has ended by itself.
pub(crate) enum Exit {
    RestartAfter(Duration),
    StayOff,
}

impl<H: Clone> Host<H> {
    /// Creates a machine that runs `process` like a service manager: now, after each
    /// [`restart`](Self::restart), and whenever its [`Exit`] says so.
    pub(crate) fn start<F: Future<Output = Exit> + 'static>(
        name: String,
        state: Arc<HostState<H>>,
        process: impl Fn() -> F + Clone + Send + Sync + 'static,
    ) -> Self {
        let main = move || supervise(process.clone());
        let machine = Handle::current().create_node().name(&name).init(main).build();
        crate::common::active_member::name_machine(machine.id(), name);
        Self { state, machine, is_reserved: Cell::default(), fault: Cell::default() }
    }

    /// Reserves the process for a fault. Returns false if another fault has already reserved it.
    pub(crate) fn try_reserve(&self) -> bool {
        !self.is_reserved.replace(true)
    }

    pub(crate) fn is_reserved(&self) -> bool {
        self.is_reserved.get()
    }

    pub(crate) fn release(&self) {
        self.is_reserved.set(false);
    }

    pub(crate) fn fault(&self) -> Option<ProcessFault> {
        self.fault.get()
    }

    /// Returns whether the process is down or paused, or the disk has a lasting fault.
    pub(crate) fn is_faulty(&self) -> bool {
        self.fault().is_some() || self.state.handle().is_none() || self.state.disk().is_faulty()
    }

    /// Moves the machine's clock ahead, which makes its deadlines expire early.
    pub(crate) fn jump_clock(&self, millis: u64) {
        self.state.net.disturbances().record_fault();
        self.state.clock.jump(millis * 1_000);
    }

    pub(crate) fn inject(&self, fault: ProcessFault) {
        self.state.net.disturbances().record_fault();
        self.fault.set(Some(fault));

        let (power, crash_disk): (_, fn(&SimDisk)) = match fault {
            ProcessFault::Pause => return Handle::current().pause(self.machine.id()),
            ProcessFault::PowerCut => (Power::Off, SimDisk::power_cut),
            ProcessFault::Kill => (Power::On, SimDisk::kill),
        };

        Handle::current().kill(self.machine.id());
        self.state.set_handle(None);
        self.state.net.end_process(self.state.id, power);
        crash_disk(&self.state.disk());
    }

    /// Resumes or restarts the process after a fault.
    pub(crate) fn recover(&self, fault: ProcessFault) {
        self.fault.set(None);
        match fault {
            ProcessFault::Pause => Handle::current().resume(self.machine.id()),
            ProcessFault::PowerCut | ProcessFault::Kill => self.restart(),
        }
    }

    /// Powers the machine on and starts a new process.
    pub(crate) fn restart(&self) {
        self.fault.set(None);
        self.state.net.power_on(self.state.id);
        Handle::current().restart(self.machine.id());
    }

    /// Spawns a task in the current process, so that the task is paused and killed with it.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let machine = Handle::current().get_node(self.machine.id());
        machine.expect("machines are never deleted").spawn(task)
    }
}

impl<H: Clone> HostState<H> {
    /// Creates the state of machine `id` with an empty disk. Each of its random streams derives
    /// from the run's `seed` and from `id`.
    pub(crate) fn new(
        seed: u64,
        id: u64,
        net: &Net,
        place: &Place,
        disk_latency: DiskLatency,
    ) -> Arc<Self> {
        let stream = |stream_id: u64| Random::new(seed, streams::PER_MACHINE * id + stream_id);
        let disk_seed = stream(streams::DISK).next();
        let runner = disk_job_runner(disk_latency, stream(streams::DISK_JOBS), net.disturbances());
        let disk = SimDisk::new(disk_seed, runner);

        Arc::new(Self {
            id,
            clock: Arc::new(SkewedClock::new(place)),
            net: net.clone(),
            disk: Mutex::new(disk),
            disk_latency,
            random: Arc::new(Mutex::new(stream(streams::ENTROPY))),
            handle: Mutex::new(None),
        })
    }

    /// Creates the environment for a new process: the machine's disk, clock, entropy and network.
    pub(crate) fn env(&self) -> Environment {
        self.env_with_disk(self.disk().attach())
    }

    /// Creates an environment with the machine's clock, entropy and network, but another disk.
    pub(crate) fn env_with_disk(&self, disk: Arc<dyn holm_wal::Disk>) -> Environment {
        Environment {
            disk,
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            entropy: Arc::new(SeededEntropy(Arc::clone(&self.random))),
            network: self.net.port(self.id),
        }
    }

    pub(crate) fn disk(&self) -> SimDisk {
        self.disk.lock().expect("lock is not poisoned").clone()
    }

    /// Replaces the disk by an empty one. Pending jobs of the old disk still finish.
    pub(crate) fn replace_disk(&self) {
        let disk_seed = self.random().next();
        let jobs_random = Random::new(self.random().next(), streams::DISK_JOBS);
        let runner = disk_job_runner(self.disk_latency, jobs_random, self.net.disturbances());
        let disk = SimDisk::new(disk_seed, runner);
        *self.disk.lock().expect("lock is not poisoned") = disk;
    }

    /// Locks the random stream that also feeds the entropy source of the machine's processes.
    pub(crate) fn random(&self) -> MutexGuard<'_, Random> {
        self.random.lock().expect("lock is not poisoned")
    }

    /// Returns the handle that the running process has published, if any.
    pub(crate) fn handle(&self) -> Option<H> {
        self.handle.lock().expect("lock is not poisoned").clone()
    }

    /// Offers a handle to clients until `stopped` completes.
    pub(crate) async fn publish<T>(&self, handle: H, stopped: impl Future<Output = T>) -> T {
        self.set_handle(Some(handle));
        let stop = stopped.await;
        self.set_handle(None);
        stop
    }

    fn set_handle(&self, handle: Option<H>) {
        if handle.is_none() {
            self.net.disturbances().record_stop(self.id);
        }
        *self.handle.lock().expect("lock is not poisoned") = handle;
    }
}

async fn supervise<F: Future<Output = Exit>>(process: impl Fn() -> F) {
    while let Exit::RestartAfter(delay) = process().await {
        sleep(delay).await;
    }
}

/// Ends a run's processes. Otherwise the runtime would leak their waiting tasks, which costs
/// megabytes for each seed of a sweep.
pub(crate) async fn switch_off<'a, H: Clone + 'a>(hosts: impl IntoIterator<Item = &'a Host<H>>) {
    for host in hosts {
        host.inject(ProcessFault::Kill);
    }

    // madsim drops the tasks of killed machines only when it next polls them.
    sleep(Duration::from_millis(1)).await;
}

pub(crate) const CLUSTER_NAME: &str = "simulated";

/// Returns the configuration of machine `id` with default settings and insecure links.
pub(super) fn base_config(id: u64, topology: &Topology, secret: &Secret, start: Start) -> Config {
    Config {
        listen: topology.member(id).and_then(|member| member.address.clone()).map(Listen::Address),
        start,
        session_secrets: Some(KeyRing::from_secret(secret.clone())),
        ..Config::new(CLUSTER_NAME, id, topology.clone(), Security::Insecure)
    }
}

/// Returns a runner that executes each disk job after a random delay in microseconds. Jobs run on
/// the machine that submitted them, so a machine that is switched off completes none.
fn disk_job_runner(latency: DiskLatency, random: Random, disturbances: Disturbances) -> Runner {
    let random = Mutex::new(random);
    Arc::new(move |job| {
        let mut random = random.lock().expect("lock is not poisoned");

        // A rare slow job lets many later ones overtake it.
        let mut micros = random.between(latency.min_micros, latency.max_micros);
        if random.one_in(100) && !is_exact() {
            micros *= SLOW_JOB_FACTOR;
        }
        disturbances.record_delay(Duration::from_micros(micros));

        tokio::task::spawn(async move {
            sleep(Duration::from_micros(micros)).await;
            job();
        });
    })
}

/// An entropy source backed by a seeded random generator.
struct SeededEntropy(Arc<Mutex<Random>>);

impl Entropy for SeededEntropy {
    fn draw(&self) -> u64 {
        self.0.lock().expect("lock is not poisoned").next()
    }
}

/// How a machine's wall clock is set wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WallClockError {
    None,
    /// The clock has started in 1970.
    Unset,
    DayBehind,
    YearsAhead,
}

/// A monotonic clock with its own rate and offset relative to simulated time, and a wall clock that
/// follows it.
pub(crate) struct SkewedClock(Mutex<ClockState>);

#[derive(Clone, Copy)]
struct ClockState {
    /// The clock's reading at the simulated time `base_time`. Both are in microseconds.
    base_reading: u64,
    base_time: u64,
    /// The current rate, in clock microseconds per simulated second.
    rate: u64,
    /// The rate in the absence of faults.
    normal_rate: u64,
    /// The reading at the start of the run.
    first_reading: u64,
    wall_error: WallClockError,
}

impl SkewedClock {
    /// Creates a member's clock from its plan entry, in which `ahead` is the initial reading in
    /// milliseconds and `rate` is in clock microseconds per simulated second.
    pub(crate) fn new(place: &Place) -> Self {
        let base_reading = place.ahead * 1_000;
        let rate = place.rate;
        Self(Mutex::new(ClockState {
            base_reading,
            base_time: 0,
            rate,
            normal_rate: rate,
            first_reading: base_reading,
            wall_error: WallClockError::None,
        }))
    }

    pub(crate) fn set_wall_error(&self, error: WallClockError) {
        self.change(|state| state.wall_error = error);
    }

    /// Sets the rate to `permille` thousandths of the clock's normal rate.
    pub(crate) fn set_rate(&self, permille: u64) {
        self.change(|state| state.rate = state.normal_rate * permille / 1_000);
    }

    /// Moves the clock ahead, like the clock of a machine that resumes from suspension.
    pub(crate) fn jump(&self, micros: u64) {
        self.change(|state| state.base_reading += micros);
    }

    /// Advances the stored reading to the current simulated time, then applies `change`, so that a
    /// new rate affects only the future.
    fn change(&self, change: impl FnOnce(&mut ClockState)) {
        let now = now();
        let mut state = self.0.lock().expect("lock is not poisoned");
        *state = ClockState { base_reading: state.reading_at(now), base_time: now, ..*state };
        change(&mut state);
    }
}

impl ClockState {
    /// Returns the clock's reading at the simulated time `now`. Both are in microseconds.
    fn reading_at(&self, now: u64) -> u64 {
        let elapsed = u128::from(now - self.base_time) * u128::from(self.rate) / 1_000_000;
        self.base_reading + u64::try_from(elapsed).unwrap_or(u64::MAX)
    }
}

impl Clock for SkewedClock {
    /// Returns the clock's reading in milliseconds.
    fn now(&self) -> u64 {
        self.0.lock().expect("lock is not poisoned").reading_at(now()) / 1_000
    }

    fn wall_time(&self) -> Duration {
        const DAY: Duration = Duration::from_hours(24);

        let state = *self.0.lock().expect("lock is not poisoned");
        let start = match state.wall_error {
            WallClockError::None => PLAUSIBLE_FROM + 2 * DAY,
            WallClockError::Unset => Duration::ZERO,
            WallClockError::DayBehind => PLAUSIBLE_FROM + DAY,
            WallClockError::YearsAhead => PLAUSIBLE_FROM + 2_000 * DAY,
        };
        start + Duration::from_micros(state.reading_at(now()) - state.first_reading)
    }
}
