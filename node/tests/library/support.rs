//! Clusters, a state machine and a clock that the tests in this binary share.

use holm::config::{Listen, Security, Storage};
use holm::env::{Clock, Environment};
use holm::members::Change;
use holm::store::Store;
use holm::topology::Topology;
use holm::{Config, Node, StateMachine, Stop};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Opens a new cluster of three members on loopback, and lets `adjust` change each configuration.
/// Timeouts are long, so that tests pass on a busy machine.
pub(crate) async fn open<S: StateMachine + Default>(adjust: impl Fn(&mut Config)) -> Vec<Node<S>> {
    let mut nodes = Vec::new();
    for mut config in Config::local_cluster(3).await.expect("free ports") {
        config.request_timeout = Duration::from_secs(60);
        adjust(&mut config);
        nodes.push(Node::open(config, S::default()).await.expect("opened"));
    }
    nodes
}

/// A cluster on loopback whose members keep their storage in a temporary directory.
pub(crate) struct Site {
    directory: tempfile::TempDir,
    /// The configurations whose listeners are still bound, by member id.
    unused: Mutex<BTreeMap<u64, Config>>,
    topology: Topology,
}

impl Site {
    pub(crate) async fn new(members: u64) -> Self {
        let configs = Config::local_cluster(members).await.expect("free ports");
        let topology = configs[0].topology.clone();
        let unused = Mutex::new((1..).zip(configs).collect());
        Self { directory: tempfile::tempdir().expect("a directory"), unused, topology }
    }

    /// Returns the path of a member's file or directory.
    pub(crate) fn path(&self, node: u64, name: &str) -> PathBuf {
        self.directory.path().join(format!("{name}-{node}"))
    }

    /// Returns the configuration for a start of the member, whose storage is named `log`.
    pub(crate) fn config(&self, node: u64) -> Config {
        let address = self.topology.member(node).and_then(|member| member.address.clone());
        let bound = self.unused.lock().unwrap().remove(&node).and_then(|config| config.listen);
        Config {
            listen: bound.or(address.map(Listen::Address)),
            storage: Storage::Disk(self.path(node, "log")),
            request_timeout: Duration::from_secs(60),
            segment_bytes: 8 << 20,
            ..Config::new("local", node, self.topology.clone(), Security::Insecure)
        }
    }
}

/// Waits until `node` is connected to the rest of a cluster of `members`.
pub(crate) async fn await_links<S: StateMachine>(node: &Node<S>, members: usize) {
    let is_connected = |status: &holm::status::Status| {
        status.members.iter().filter(|member| member.reached != "not connected").count() == members
    };
    node.status().wait_for(is_connected).await.unwrap();
}

/// Readmits the member `node`, which has started with empty storage, once it is connected.
pub(crate) async fn readmit<S: StateMachine>(through: &Node<S>, node: u64) {
    let readmit = async {
        while through.change_members(Change::Readmit { node }, None).await.is_err() {
            through.status().changed().await.expect("the member is running");
        }
    };
    tokio::time::timeout(Duration::from_secs(60), readmit).await.expect("readmitted");
}

/// Waits until one of three members stops by itself. A poison entry may not stop all members,
/// because the last member may never learn that the entry is committed.
pub(crate) async fn first_to_stop<S: StateMachine>(nodes: &[Node<S>]) -> Stop {
    tokio::select! {
        stop = nodes[0].stopped() => stop,
        stop = nodes[1].stopped() => stop,
        stop = nodes[2].stopped() => stop,
    }
}

/// The smallest useful state machine: a sum.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Counter(pub(crate) i64);

impl StateMachine for Counter {
    type Command = i64;
    type Reply = i64;
    type Snapshot = Self;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 += add;
        self.0
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

/// The real clock plus an offset.
pub(crate) struct OffsetClock {
    clock: Arc<dyn Clock>,
    pub(crate) offset_ms: AtomicU64,
}

impl OffsetClock {
    /// Replaces the clock of `env` with an offset clock, and returns both.
    pub(crate) fn install(env: Environment) -> (Environment, Arc<Self>) {
        let clock = Arc::new(Self { clock: env.clock, offset_ms: AtomicU64::new(0) });
        (Environment { clock: clock.clone(), ..env }, clock)
    }
}

impl Clock for OffsetClock {
    fn now(&self) -> u64 {
        self.clock.now() + self.offset_ms.load(Ordering::SeqCst)
    }
}

/// Opens a new in-memory cluster of three members, each with its own offset clock.
pub(crate) async fn open_with_offset_clocks() -> (Vec<Node<Store>>, Vec<Arc<OffsetClock>>) {
    let (mut nodes, mut clocks) = (Vec::new(), Vec::new());
    for config in Config::local_cluster(3).await.unwrap() {
        let (env, clock) = OffsetClock::install(Environment::in_memory());
        clocks.push(clock);
        nodes.push(Node::open_with(config, env, Store::default()).await.unwrap());
    }
    (nodes, clocks)
}
