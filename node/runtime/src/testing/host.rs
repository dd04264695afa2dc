//! The disk, clock and entropy source of one member of a test cluster, which survive its restarts.

use super::idle_network::IdleNetwork;
use crate::config::activity::Activity;
use crate::config::environment::{Clock, Entropy, Environment};
use crate::config::time::millis;
use holm_raft_core::split_mix;
use holm_transport::Network;
use holm_wal::{Disk, MemoryDisk, RealDisk, SimDisk, intercept_jobs};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The wall-clock time at the start of a test, in 2027.
const WALL_TIME_AT_START: Duration = Duration::from_secs(1_800_000_000);
/// After this time all members panic, so that a test that waits for them fails instead of hanging.
const TEST_DURATION_MAX: Duration = Duration::from_mins(65);
/// The number of random bits in the initial offset of a machine's clock, in milliseconds.
const CLOCK_OFFSET_BITS: u32 = 24;

// Each test has its own thread. Its clusters share the wall clock, and differ in their entropy.
thread_local! {
    static TEST_START: Instant = Instant::now();
    static MACHINE_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// The kind of a machine's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    /// A [`SimDisk`], which can inject faults.
    Simulated,
    /// Real files in a temporary directory.
    Files,
    /// Memory, which is empty at each start.
    Memory,
}

pub(super) struct Host {
    /// A number that is unique within the test.
    pub(super) serial: u64,
    /// Whether the member forms the cluster if its storage is empty.
    pub(super) is_founder: bool,
    pub(super) medium: Medium,
    pub(super) disk: SimDisk,
    pub(super) clock: Arc<VirtualClock>,
    entropy: Arc<SeededEntropy>,
    directory: OnceLock<TempDir>,
}

impl Host {
    pub(super) fn new(medium: Medium) -> Self {
        // Each log on real files holds about 20 descriptors.
        if medium == Medium::Files {
            super::admit_alone();
        }

        let serial = MACHINE_COUNT.get() + 1;
        MACHINE_COUNT.set(serial);

        let clock = VirtualClock {
            start: TEST_START.with(|start| *start),
            offset_ms: AtomicU64::new(0),
            wall_time_at_start: Mutex::new(WALL_TIME_AT_START),
            duration_max: TEST_DURATION_MAX,
            activity: None,
        };
        Self::assemble(medium, serial, default_seed(), clock)
    }

    /// Returns a founder's machine for an application's test, which may last for any time. It does
    /// not depend on earlier clusters, so that a loop over seeds can be replayed from any seed.
    pub(super) fn for_application(id: u64, seed: u64, activity: Option<Activity>) -> Self {
        let clock = VirtualClock {
            start: Instant::now(),
            offset_ms: AtomicU64::new(0),
            wall_time_at_start: Mutex::new(WALL_TIME_AT_START),
            duration_max: Duration::MAX,
            activity,
        };
        Self { is_founder: true, ..Self::assemble(Medium::Simulated, id, seed, clock) }
    }

    fn assemble(medium: Medium, serial: u64, seed: u64, clock: VirtualClock) -> Self {
        let entropy = Arc::new(SeededEntropy(Mutex::new(seed.rotate_left(u32::BITS) ^ serial)));
        let disk = SimDisk::new(entropy.draw(), SimDisk::inline_runner());

        // The monotonic clocks of two machines are unrelated.
        let offset_ms = AtomicU64::new(entropy.draw() >> (u64::BITS - CLOCK_OFFSET_BITS));
        let clock = Arc::new(VirtualClock { offset_ms, ..clock });
        Self { serial, is_founder: false, medium, disk, clock, entropy, directory: OnceLock::new() }
    }

    pub(super) fn env(&self, mut network: Arc<dyn Network>) -> Environment {
        if let Some(activity) = self.clock.activity.clone() {
            network = Arc::new(IdleNetwork { network, activity });
        }

        let disk: Arc<dyn Disk> = match self.medium {
            Medium::Simulated => self.disk.attach(),
            Medium::Memory => Arc::new(MemoryDisk::new()),
            Medium::Files => {
                let disk = RealDisk::open(self.path("log")).expect("the directory is not in use");
                without_latency(disk)
            }
        };
        Environment { disk, clock: self.clock.clone(), entropy: self.entropy.clone(), network }
    }

    pub(super) fn sim_disk(&self) -> &SimDisk {
        assert_eq!(self.medium, Medium::Simulated, "only a simulated disk injects faults");
        &self.disk
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.get_or_init(|| TempDir::new().expect("a temporary directory")).path()
    }

    pub(super) fn wipe(&mut self) {
        self.is_founder = false;
        self.disk = SimDisk::new(self.entropy.draw(), SimDisk::inline_runner());
        if self.medium == Medium::Files {
            std::fs::remove_dir_all(self.path("log")).expect("the member has stored files");
        }
    }
}

/// Replaces the directory `to` with a copy of `from`.
pub fn copy_directory(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

/// Returns the value of the environment variable `TEST_SEED`, or else 0.
pub(super) fn default_seed() -> u64 {
    let Some(text) = std::env::var_os("TEST_SEED") else { return 0 };
    let seed = text.to_string_lossy().trim().parse();
    seed.unwrap_or_else(|_| panic!("TEST_SEED is {text:?}; use an unsigned decimal number"))
}

/// Tokio's clock plus an offset.
pub struct VirtualClock {
    start: Instant,
    offset_ms: AtomicU64,
    wall_time_at_start: Mutex<Duration>,
    duration_max: Duration,
    activity: Option<Activity>,
}

impl VirtualClock {
    /// Advances the monotonic time without firing any timer, as a suspension of the machine does.
    pub fn advance(&self, duration: Duration) {
        self.offset_ms.fetch_add(millis(duration), Ordering::SeqCst);
    }

    /// Sets the wall clock, which then runs on.
    pub fn set_wall_time(&self, time: Duration) {
        let at_start = time.saturating_sub(self.start.elapsed());
        *self.wall_time_at_start.lock().expect("no holder panics") = at_start;
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> u64 {
        let elapsed = self.start.elapsed();
        assert!(elapsed < self.duration_max, "the test has not ended after {elapsed:?}");
        millis(elapsed) + self.offset_ms.load(Ordering::SeqCst)
    }

    fn wall_time(&self) -> Duration {
        *self.wall_time_at_start.lock().expect("no holder panics") + self.start.elapsed()
    }

    fn holm_test_activity(&self) -> Option<Activity> {
        self.activity.clone()
    }
}

struct SeededEntropy(Mutex<u64>);

impl Entropy for SeededEntropy {
    fn draw(&self) -> u64 {
        split_mix(&mut self.0.lock().expect("drawing does not panic"))
    }
}

/// Returns a real disk whose jobs take no virtual time.
fn without_latency(disk: RealDisk) -> Arc<dyn Disk> {
    let runtime = Handle::current();
    intercept_jobs(Arc::new(disk), move |disk, job, done| {
        // Tokio does not know the disk's threads, but its paused clock waits for a blocking task.
        let (running, finished) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || finished.recv());

        let done = move |result| {
            done(result);
            drop(running);
        };
        disk.run(job, Box::new(done));
    })
}
