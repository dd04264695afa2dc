//! The settings and the environment of a temporary member outside the simulated machines.

use crate::node_sim::context::findings::{now, report};
use holm_runtime::topology::{Island, Member, Topology};
use holm_runtime::{
    Accept, BoxFuture, Clock, Config, Entropy, Environment, KeyRing, Listener, Network, Secret,
    Security, Stream,
};
use holm_wal::MemoryDisk;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The possible wall clock readings at the start of a run, in years since 1970: unset, plausible,
/// and far ahead.
const WALL_YEARS: [u64; 3] = [0, 57, 8_000];

/// The node id of the restored member.
const RESTORED_NODE_ID: u64 = 1_000;

const SECONDS_PER_YEAR: u64 = 365 * 86_400;

/// Reports an error of such a member as a violation of `checker`, because no fault can excuse it.
pub(crate) fn require_success(checker: &'static str, result: Result<(), impl Display>) {
    if let Err(error) = result {
        report!(checker, "a single member without faults has failed: {error}");
    }
}

/// Returns the configuration of the single-member, in-memory cluster that backups are restored
/// into.
pub(crate) fn single_member_config() -> Config {
    let name = "island".to_owned();
    let topology = Topology {
        islands: vec![Island { name: name.clone() }],
        members: vec![Member::new(RESTORED_NODE_ID, name, None)],
        links: Vec::new(),
    };

    let config = Config::new("restored", RESTORED_NODE_ID, topology, Security::Insecure);
    let secret = Secret::generate(&mut |bytes| bytes.fill(1));
    Config {
        allow_memory_majority: true,
        session_secrets: Some(KeyRing::from_secret(secret)),
        segment_bytes: 128 << 10,
        command_bytes_max: 64 << 10,
        ..config
    }
}

/// Creates an environment with an empty in-memory disk, the given wall clock and no network.
pub(crate) fn restore_env(random_value: u64, clock: WallClock) -> Environment {
    Environment {
        disk: Arc::new(MemoryDisk::new()),
        clock: Arc::new(clock),
        entropy: Arc::new(Counter(AtomicU64::new(random_value))),
        network: Arc::new(NoNetwork),
    }
}

/// A wall clock that follows simulated time from the reading in the field. Its monotonic clock
/// stands still, so that nothing expires before it has been compared with the models.
#[derive(Clone, Copy)]
pub(crate) struct WallClock(Duration);

impl WallClock {
    pub(crate) fn from_random(random_value: u64) -> Self {
        let years = WALL_YEARS
            [usize::try_from(random_value % WALL_YEARS.len() as u64).expect("small value")];
        Self(Duration::from_secs(years * SECONDS_PER_YEAR))
    }
}

impl Clock for WallClock {
    fn now(&self) -> u64 {
        1
    }

    fn wall_time(&self) -> Duration {
        self.0 + Duration::from_micros(now())
    }
}

/// An entropy source that yields a sequence without repetitions.
struct Counter(AtomicU64);

impl Entropy for Counter {
    fn draw(&self) -> u64 {
        // An odd increment visits every `u64` before it repeats.
        self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed)
    }
}

/// A network on which every dial fails, and no connection arrives.
#[derive(Debug)]
struct NoNetwork;

impl Network for NoNetwork {
    fn dial(&self, _: &str) -> BoxFuture<'_, Stream> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        Box::pin(async { Ok(Box::new(Self) as Listener) })
    }
}

impl Accept for NoNetwork {
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(std::future::pending())
    }
}
