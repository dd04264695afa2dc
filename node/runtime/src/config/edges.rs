//! A node's access to its machine: `Edges` (disk, clock, entropy, network). The rest of a node is
//! deterministic, so a simulator that passes its own edges can replay a run from one seed.

use holm_transport::{Network, Tcp};
use holm_wal::{Disk, MemoryDisk, RealDisk};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The disk, clock, entropy and network of one node.
#[derive(Clone)]
pub struct Edges {
    /// Holds the log and the snapshots.
    pub disk: Arc<dyn Disk>,
    /// Tells the time.
    pub clock: Arc<dyn Clock>,
    /// Supplies random numbers, which differ at each start.
    pub entropy: Arc<dyn Entropy>,
    /// Opens connections to the others, and listens for theirs.
    pub network: Arc<dyn Network>,
}

/// A monotonic clock with any origin, which also counts the time that a machine is suspended.
pub trait Clock: Send + Sync {
    /// The time in milliseconds.
    fn now(&self) -> u64;

    /// The wall clock, as the time since 1970; by default the system's. Only a restore and a
    /// recovery read it, to continue above the revisions and fencing tokens that were lost.
    fn wall_time(&self) -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
    }
}

/// A source of unpredictable random numbers.
pub trait Entropy: Send + Sync {
    /// The next number.
    fn draw(&self) -> u64;
}

impl Edges {
    /// The machine's own clock, entropy and network, with a log in this directory, made if absent.
    ///
    /// # Errors
    /// When the directory can't be made, or another process uses it.
    pub fn in_directory(path: &Path) -> Result<Self, holm_wal::Error> {
        Ok(Self::of(Arc::new(RealDisk::open(path)?)))
    }

    /// The machine's own clock, entropy and network, with a log in memory, lost with the process.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::of(Arc::new(MemoryDisk::new()))
    }

    fn of(disk: Arc<dyn Disk>) -> Self {
        Self {
            disk,
            clock: Arc::new(MachineClock),
            entropy: Arc::new(MachineEntropy),
            network: Tcp::shared(),
        }
    }
}

struct MachineClock;

#[cfg(unix)]
impl MachineClock {
    /// Unlike `Instant`, it goes on while the machine is suspended.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    const ID: rustix::time::ClockId = rustix::time::ClockId::Boottime;
    /// The same on macOS and OpenBSD. FreeBSD has no clock that does.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const ID: rustix::time::ClockId = rustix::time::ClockId::Monotonic;
}

#[cfg(unix)]
impl Clock for MachineClock {
    fn now(&self) -> u64 {
        let now = rustix::time::clock_gettime(Self::ID);
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        seconds * 1000 + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
    }
}

#[cfg(windows)]
impl Clock for MachineClock {
    fn now(&self) -> u64 {
        use std::sync::LazyLock;
        use std::time::Instant;
        static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
        // On Windows it goes on while the machine is suspended.
        u64::try_from(FIRST.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

struct MachineEntropy;

impl Entropy for MachineEntropy {
    fn draw(&self) -> u64 {
        let mut bytes = [0; 8];
        fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

#[cfg(target_os = "linux")]
fn fill(bytes: &mut [u8; 8]) {
    let drawn = rustix::rand::getrandom(&mut bytes[..], rustix::rand::GetRandomFlags::empty());
    assert_eq!(drawn, Ok(8), "the system's source of randomness answers");
}

#[cfg(not(target_os = "linux"))]
fn fill(bytes: &mut [u8; 8]) {
    getrandom::fill(bytes).expect("the system's source of randomness answers");
}
