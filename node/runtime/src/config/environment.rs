//! A node's access to its machine: disk, clock, entropy and network. The rest of a node is
//! deterministic, so a simulator that supplies its own `Environment` can replay a run from one
//! seed.

use crate::config::Config;
use crate::config::activity::Activity;
use holm_transport::{Network, Tcp};
use holm_wal::{Disk, MemoryDisk, RealDisk};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The disk, clock, entropy source and network that one node uses.
///
/// A node accesses its machine only through these four traits. Replace them to run a node in a
/// simulator, to inject faults in tests, or to use a custom network.
///
/// A simulated machine needs a `SimDisk` (feature `sim` of `holm-wal`), and the clock and entropy
/// of the simulator's runtime. The repository's `sim/src/node_sim/world/machines.rs` shows how.
#[derive(Clone)]
pub struct Environment {
    /// The storage for the log and the snapshots.
    pub disk: Arc<dyn Disk>,
    /// The source of monotonic and wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// The source of random numbers, which must differ in each process lifetime.
    pub entropy: Arc<dyn Entropy>,
    /// The network on which the node dials its peers and accepts their connections.
    pub network: Arc<dyn Network>,
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment").finish_non_exhaustive()
    }
}

/// A monotonic clock with an arbitrary origin. The clock must keep running while the machine is
/// suspended.
pub trait Clock: Send + Sync {
    /// Returns the monotonic time in milliseconds.
    fn now(&self) -> u64;

    /// Returns the wall-clock time since the Unix epoch, by default from the system clock.
    ///
    /// A member measures with it how long it was switched off, so that sessions and tickets age
    /// meanwhile. A restore and a disaster recovery derive the next log index from it, so that new
    /// revisions and fencing tokens exceed those that were issued in the lost part of the log.
    fn wall_time(&self) -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
    }

    /// Returns the activity of the test cluster that this clock belongs to. Not a public API.
    #[doc(hidden)]
    fn holm_test_activity(&self) -> Option<Activity> {
        None
    }
}

/// A source of unpredictable random numbers.
pub trait Entropy: Send + Sync {
    /// Returns the next random number.
    fn draw(&self) -> u64;
}

impl Environment {
    /// Creates an environment with the system's clock, entropy and network, and with storage in the
    /// directory `path`. Creates the directory if it does not exist.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or if another process is using it.
    pub fn in_directory(path: &Path) -> Result<Self, holm_wal::Error> {
        Ok(Self::with_disk(Arc::new(RealDisk::open(path)?)))
    }

    /// Creates an environment with the system's clock, entropy and network, and with storage in
    /// memory, which is lost when the process exits.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::with_disk(Arc::new(MemoryDisk::new()))
    }

    /// Makes the network dial other islands through the proxy of `config`, if that has one.
    pub(crate) fn with_proxy_of(&self, config: &Config) -> Self {
        let mut env = self.clone();
        if let Some(proxy) = &config.proxy {
            env.network = proxy.clone().wrap(env.network);
        }
        env
    }

    fn with_disk(disk: Arc<dyn Disk>) -> Self {
        Self {
            disk,
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            network: Tcp::shared(),
        }
    }
}

struct SystemClock;

#[cfg(unix)]
impl SystemClock {
    /// Unlike `Instant`, this clock keeps running while the machine is suspended.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    const ID: rustix::time::ClockId = rustix::time::ClockId::Boottime;
    /// On macOS and OpenBSD, the monotonic clock keeps running during suspension. FreeBSD has no
    /// such clock.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const ID: rustix::time::ClockId = rustix::time::ClockId::Monotonic;
}

#[cfg(unix)]
impl Clock for SystemClock {
    fn now(&self) -> u64 {
        const MILLIS_PER_SECOND: u64 = 1_000;
        const NANOS_PER_MILLI: u64 = 1_000_000;

        let now = rustix::time::clock_gettime(Self::ID);
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
        seconds * MILLIS_PER_SECOND + nanos / NANOS_PER_MILLI
    }
}

#[cfg(windows)]
impl Clock for SystemClock {
    fn now(&self) -> u64 {
        use std::sync::LazyLock;
        use std::time::Instant;
        static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
        // On Windows, `Instant` keeps running while the machine is suspended.
        u64::try_from(FIRST.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn draw(&self) -> u64 {
        let mut bytes = [0; 8];
        fill_random(&mut bytes).expect("the system's random number generator failed");
        u64::from_le_bytes(bytes)
    }
}

/// Fills at most 256 bytes, which is what one system call guarantees.
#[cfg(target_os = "linux")]
pub(super) fn fill_random(bytes: &mut [u8]) -> std::io::Result<()> {
    let filled = rustix::rand::getrandom(&mut *bytes, rustix::rand::GetRandomFlags::empty())?;
    assert_eq!(filled, bytes.len(), "the system's random number generator failed");
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub(super) fn fill_random(bytes: &mut [u8]) -> std::io::Result<()> {
    getrandom::fill(bytes).map_err(std::io::Error::other)
}
