//! The in-process cluster of Holm's own tests. Applications use it through [`public`].
//!
//! Use a [`Cluster`] in a test with `#[tokio::test(start_paused = true)]`. Virtual time advances
//! only when all tasks are idle and no blocking task or disk job is running. A busy machine
//! therefore causes no timeout or election, and a long wait takes little real time. It follows
//! that:
//!
//! - A loop around `yield_now` stops the clock. Use [`wait_until`].
//! - A blocked `apply` stops the clock too, whereas the clock does not wait for sockets or other
//!   threads. Such tests omit `start_paused`, and the cluster then runs in real time.
//! - Blocking tasks are real threads, so the order of events within one millisecond can vary.
//!
//! Entropy is seeded. The environment variable `TEST_SEED` selects another seed than 0.
//!
//! All functions panic if they fail.

mod admission;
mod comparison;
mod errors;
mod host;
mod idle_network;
pub mod public;
pub mod survey;

pub use admission::{admit, admit_alone};
pub use errors::{every_error, every_problem_code};
pub use holm_transport::memory_network::{MemoryNetwork, Shape};
pub use host::{Medium, VirtualClock, copy_directory};

use crate::cluster::members::{Change, NewMember, StorageKind};
use crate::cluster::topology::{Island, Member, Topology};
use crate::config::environment::Environment;
use crate::config::security::Security;
use crate::config::{Config, Listen};
use crate::handle::{Node, NodeBuilder};
use crate::health::status::{Role, Status};
use crate::storage::backup::Backup;
use crate::storage::recover::{RecoverError, Recovery};
use crate::storage::restore::{RestoreError, Restored, restore};
use holm_state::{Position, StateMachine};
use holm_transport::{KeyPair, KeyRing, Secret};
use holm_wal::SimDisk;
use host::Host;
use std::collections::BTreeMap;
use std::panic::Location;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for events that must happen.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const SEGMENT_BYTES: u64 = 8 << 20;
/// The timeout for planning a disaster recovery.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(2);

type ConfigHook = Box<dyn Fn(&mut Config) + Send + Sync>;
type BuilderHook<S> = Box<dyn Fn(u64, NodeBuilder<S>) -> NodeBuilder<S> + Send + Sync>;

/// A cluster named `local`, with a machine for each member. `cluster[id]` is the handle from the
/// member's latest start. A member runs for as long as any of its handles exists.
pub struct Cluster<S: StateMachine> {
    /// The topology for all later starts. At first, all members are on the island `local`.
    pub topology: Topology,
    /// The network, whose hosts have the ids of their members.
    pub network: MemoryNetwork,
    nodes: BTreeMap<u64, Node<S>>,
    machines: BTreeMap<u64, Host>,
    config_hooks: Vec<ConfigHook>,
    builder_hook: BuilderHook<S>,
}

impl<S: StateMachine + Default> Cluster<S> {
    /// Starts the members 1 to `members`, and waits until they are [ready](Self::started).
    pub async fn start(members: u64) -> Self {
        Self::new(members).started().await
    }

    /// Like [`start`](Self::start), with an adjusted configuration.
    pub async fn start_with(members: u64, adjust: fn(&mut Config)) -> Self {
        Self::new(members).configure(adjust).started().await
    }

    /// Opens all members, and waits until each is connected to all others, knows a leader, and has
    /// applied its log.
    pub async fn started(mut self) -> Self {
        self.open_all().await;
        self.wait_until_ready().await;
        self
    }

    /// Opens all members of the topology.
    pub async fn open_all(&mut self) {
        for id in self.ids() {
            self.open(id).await;
        }
    }

    /// Starts a member that is not running, without waiting for its peers.
    pub async fn open(&mut self, id: u64) -> Node<S> {
        let opened = (self.builder_hook)(id, self.builder(id)).open(S::default()).await;
        let node = opened.unwrap_or_else(|error| panic!("member {id} failed to start: {error}"));
        self.nodes.insert(id, node);
        self[id].clone()
    }

    /// Shuts a member down unless it has stopped, and opens it again.
    pub async fn restart(&mut self, id: u64) -> Node<S> {
        self[id].shutdown().await;
        self.open(id).await
    }

    /// Opens a member on a [new machine](Self::add_machine), and describes it for [`Change::Add`].
    pub async fn open_new(&mut self, id: u64, medium: Medium) -> NewMember {
        let member = self.add_machine(id, medium).clone();
        let storage =
            if medium == Medium::Memory { StorageKind::Memory } else { StorageKind::Disk };
        NewMember { incarnation: self.open(id).await.status_now().incarnation, member, storage }
    }
}

impl<S: StateMachine> Cluster<S> {
    /// Prepares the members 1 to `members`, with simulated disks and insecure links.
    #[must_use]
    pub fn new(members: u64) -> Self {
        Self::on(Medium::Simulated, members)
    }

    /// Like [`new`](Self::new), with all storage on `medium`.
    #[must_use]
    pub fn on(medium: Medium, members: u64) -> Self {
        let islands = vec![Island { name: "local".into() }];
        let mut cluster = Self {
            topology: Topology { islands, ..Topology::default() },
            network: MemoryNetwork::default(),
            nodes: BTreeMap::new(),
            machines: BTreeMap::new(),
            config_hooks: Vec::new(),
            builder_hook: Box::new(|_, builder| builder),
        };

        for id in 1..=members {
            cluster.add_machine(id, medium);
        }
        for machine in cluster.machines.values_mut() {
            machine.is_founder = true;
        }
        cluster
    }

    /// Encrypts the links, with [`key_ring`] and each member's [`key_pair`].
    #[must_use]
    pub fn encrypted(mut self) -> Self {
        for member in &mut self.topology.members {
            member.key = Some(key_pair(member.id).public());
        }
        self
    }

    /// Makes a member the witness, and encrypts the links.
    #[must_use]
    pub fn with_witness(mut self, id: u64) -> Self {
        *self.member(id) = self.member(id).clone().witness();
        self.encrypted()
    }

    /// Moves members to a new island.
    #[must_use]
    pub fn with_island(mut self, name: &str, members: &[u64]) -> Self {
        self.topology.islands.push(Island { name: name.into() });
        for id in members {
            self.member(*id).island = name.into();
        }
        self
    }

    /// Adjusts the configuration of each later start, after all earlier adjustments.
    #[must_use]
    pub fn configure(mut self, adjust: impl Fn(&mut Config) + Send + Sync + 'static) -> Self {
        self.config_hooks.push(Box::new(adjust));
        self
    }

    /// Sets the builder's options for each later [`open`](Self::open), given the member's id.
    #[must_use]
    pub fn with_options(
        self,
        adjust: impl Fn(u64, NodeBuilder<S>) -> NodeBuilder<S> + Send + Sync + 'static,
    ) -> Self {
        Self { builder_hook: Box::new(adjust), ..self }
    }

    /// Gives the id a new machine with a new address and empty storage, on which a member waits to
    /// be added to the cluster. Returns the id's new entry in the topology.
    pub fn add_machine(&mut self, id: u64, medium: Medium) -> &mut Member {
        let machine = Host::new(medium);
        let members = &mut self.topology.members;
        let is_encrypted = members.iter().any(|member| member.key.is_some());
        let key = is_encrypted.then(|| key_pair(id).public());
        let address = format!("machine-{}.test:7600", machine.serial);

        members.retain(|member| member.id != id);
        members.push(Member { key, ..Member::new(id, "local", Some(address)) });
        self.machines.insert(id, machine);
        self.member(id)
    }

    /// Returns a member's entry in the topology.
    pub fn member(&mut self, id: u64) -> &mut Member {
        self.topology.members.iter_mut().find(|member| member.id == id).expect("a listed member")
    }

    /// Returns the address on which a member listens.
    #[must_use]
    pub fn address(&self, id: u64) -> String {
        let address = self.topology.member(id).and_then(|member| member.address.clone());
        address.expect("a member that listens")
    }

    /// Returns a member's configuration, with `Start::Join`. Use it only with [`env`](Self::env).
    #[must_use]
    pub fn config(&self, id: u64) -> Config {
        let member = self.topology.member(id).expect("a listed member");
        let sealed = member.key.map(|_| Security::Sealed { pair: key_pair(id), ring: key_ring() });
        let mut config = Config {
            listen: member.address.clone().map(Listen::Address),
            allow_memory_majority: self.machines[&id].medium == Medium::Memory,
            segment_bytes: SEGMENT_BYTES,
            ..Config::new("local", id, self.topology.clone(), sealed.unwrap_or(Security::Insecure))
        };

        for adjust in &self.config_hooks {
            adjust(&mut config);
        }
        config
    }

    /// Returns the environment for a process on a member's machine.
    #[must_use]
    pub fn env(&self, id: u64) -> Environment {
        self.machines[&id].env(self.network.attach(id))
    }

    /// Returns a builder for a member with any state machine. The caller keeps the handle.
    pub fn builder<T: StateMachine>(&self, id: u64) -> NodeBuilder<T> {
        let builder = Node::builder(self.config(id)).environment(self.env(id));
        if self.machines[&id].is_founder { builder.form_at_once_if_new() } else { builder }
    }

    /// Returns the handles of all opened members, including stopped ones, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node<S>> + Clone {
        self.nodes.values()
    }

    /// Removes a member's handle from the cluster.
    pub fn take(&mut self, id: u64) -> Node<S> {
        self.nodes.remove(&id).expect("an opened member")
    }

    /// Waits for a leader that a quorum confirms, and returns its id.
    pub async fn leader(&self) -> u64 {
        self.find_leader(TIMEOUT).await.expect("a leader is elected")
    }

    /// Waits up to [`TIMEOUT`] for a leader that a quorum confirms within `confirmation_timeout`.
    async fn find_leader(&self, confirmation_timeout: Duration) -> Option<u64> {
        let is_leader = |node: &Node<S>| node.status().borrow().role() == Role::Leader;
        let find = async {
            loop {
                for node in self.nodes() {
                    if !is_leader(node) {
                        continue;
                    }

                    let read = node.handle.read_barrier(crate::ReadOptions::default());
                    let read = timeout(confirmation_timeout, read).await;
                    if matches!(read, Ok(Ok(()))) && is_leader(node) {
                        return node.id();
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(TIMEOUT, find).await.ok()
    }

    /// Returns the ids of the [leader](Self::leader) and then of all other opened members.
    pub async fn leader_and_followers<const MEMBERS: usize>(&self) -> [u64; MEMBERS] {
        let leader = self.leader().await;
        let mut ids = Vec::from_iter(self.nodes.keys().copied());
        ids.sort_by_key(|id| *id != leader);
        ids.try_into().expect("one element for each member")
    }

    /// Shuts the members down gracefully, one after another.
    pub async fn stop(&self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            self[id].shutdown().await;
        }
    }

    /// Crashes a member with a simulated disk: its connections close, and it writes nothing more.
    /// To lose its unsynced data too, then call [`SimDisk::power_cut`].
    pub fn kill(&self, id: u64) {
        self.disk(id).kill();
        self.network.kill(id);
        let node = self[id].clone();
        tokio::spawn(async move { node.shutdown().await });
    }

    /// Cuts all links of a member. [`MemoryNetwork::cut`] cuts a single link.
    pub fn isolate(&self, id: u64) {
        for other in self.machines.keys() {
            self.network.cut(id, *other);
        }
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.network.heal();
    }

    /// Erases the storage of a stopped member, which then waits to be [readmitted](readmit).
    pub fn wipe(&mut self, id: u64) {
        self.machines.get_mut(&id).expect("a machine").wipe();
    }

    /// Returns a member's simulated disk.
    #[must_use]
    pub fn disk(&self, id: u64) -> &SimDisk {
        self.machines[&id].sim_disk()
    }

    /// Replaces the simulated disk of a stopped member.
    pub fn set_disk(&mut self, id: u64, disk: SimDisk) {
        self.machines.get_mut(&id).expect("a machine").disk = disk;
    }

    /// Returns a path in a machine's temporary directory. [`Medium::Files`] uses the name `log`.
    #[must_use]
    pub fn path(&self, id: u64, name: &str) -> PathBuf {
        self.machines[&id].path(name)
    }

    /// Returns a machine's clock.
    #[must_use]
    pub fn clock(&self, id: u64) -> &Arc<VirtualClock> {
        &self.machines[&id].clock
    }

    /// [Advances](VirtualClock::advance) the clocks of all machines.
    pub fn advance_clocks(&self, duration: Duration) {
        for machine in self.machines.values() {
            machine.clock.advance(duration);
        }
    }

    /// Restores a backup of a cluster named `local` into the storage of all members.
    pub async fn restore(&self, backup: &Backup) -> Result<Restored, RestoreError> {
        let members = self.ids().into_iter().map(|id| (self.config(id), self.env(id)));
        restore(backup, "local", &members.collect::<Vec<_>>()).await
    }

    /// Plans a disaster recovery from the stopped member `id`, which keeps `members`.
    pub async fn plan_recovery(&self, id: u64, members: &[u64]) -> Result<Recovery, RecoverError> {
        Recovery::plan(self.config(id), self.env(id), members, RECOVERY_TIMEOUT).await
    }

    /// Waits until each member is connected to all others, knows a leader, and has applied its log.
    async fn wait_until_ready(&self) {
        for node in self.nodes() {
            wait_for_links(node).await;
            wait_for_status(node, |status| {
                status.leader.is_some() && status.applied == status.last
            })
            .await;
            wait_for(|| async { node.is_witness() || node.placement().index().0 > 0 }).await;
        }
    }

    fn ids(&self) -> Vec<u64> {
        self.topology.members.iter().map(|member| member.id).collect()
    }
}

impl<S: StateMachine> std::ops::Index<u64> for Cluster<S> {
    type Output = Node<S>;

    fn index(&self, id: u64) -> &Node<S> {
        &self.nodes[&id]
    }
}

/// Polls `condition` until it holds, for at most [`TIMEOUT`].
#[track_caller]
pub fn wait_until(mut condition: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
    let caller = Location::caller();
    let poll = async move {
        while !condition().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    async move { assert!(timeout(TIMEOUT, poll).await.is_ok(), "the wait at {caller} timed out") }
}

/// Like [`wait_until`], for the futures that applications may spawn. The compiler can't prove that
/// the future of an async closure is `Send`.
#[track_caller]
fn wait_for<F: Future<Output = bool> + Send>(
    mut condition: impl FnMut() -> F + Send,
) -> impl Future<Output = ()> + Send {
    let caller = Location::caller();
    let poll = async move {
        while !condition().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    async move { assert!(timeout(TIMEOUT, poll).await.is_ok(), "the wait at {caller} timed out") }
}

/// Returns the first status of `node` that satisfies `condition`, within [`TIMEOUT`].
#[track_caller]
pub fn wait_for_status<S: StateMachine>(
    node: &Node<S>,
    mut condition: impl FnMut(&Status) -> bool + Send,
) -> impl Future<Output = Status> {
    let caller = Location::caller();
    let mut status = node.status();
    async move {
        // Erasing the closure's type compiles the wait only once.
        let condition: &mut (dyn FnMut(&Status) -> bool + Send) = &mut condition;
        match timeout(TIMEOUT, status.wait_for(condition)).await {
            Ok(Ok(status)) => status.clone(),
            _ => panic!("the wait at {caller} failed: {:#?}", node.status_now()),
        }
    }
}

/// Waits until `node` is connected to all other members.
pub async fn wait_for_links<S: StateMachine>(node: &Node<S>) {
    let has_links =
        |status: &Status| status.members.iter().all(|member| is_connected(status, member.node));
    wait_for_status(node, |status| status.formed && has_links(status)).await;
}

/// Whether `status` shows a direct or relayed connection to the member `id`.
#[must_use]
pub fn is_connected(status: &Status, id: u64) -> bool {
    status.members.iter().any(|member| member.node == id && member.reached != "not connected")
}

/// Readmits the member `node`, which has started with empty storage, once it is connected.
pub async fn readmit<S: StateMachine>(through: &Node<S>, node: u64) {
    wait_until(async || through.change_members(Change::Readmit { node }, None).await.is_ok()).await;
}

/// Returns the key pair of the member `id` of an encrypted cluster.
#[must_use]
pub fn key_pair(id: u64) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill(id.try_into().expect("an id below 256")))
}

/// Returns the cluster secret of an encrypted cluster.
#[must_use]
pub fn key_ring() -> KeyRing {
    KeyRing::from_secret(Secret::generate(&mut |bytes| bytes.fill(7)))
}

/// A sum. Prefer it or the store to a new state machine, for which `Node` is compiled again.
#[derive(Debug, Default)]
pub struct Counter(pub i64);

impl Counter {
    /// A command that requires a state version that no member supports.
    pub const UNSUPPORTED_COMMAND: i64 = -7_000_000_001;
    /// The sum at which a query panics.
    pub const UNREADABLE_SUM: i64 = -7_000_000_002;
}

impl holm_state::Queryable for Counter {
    type Query = ();
    type Answer = i64;

    fn query(&self, (): ()) -> i64 {
        assert_ne!(self.0, Self::UNREADABLE_SUM, "the test wants this query to panic");
        self.0
    }
}

impl StateMachine for Counter {
    type Command = i64;
    type Reply = i64;
    type Snapshot = i64;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 += add;
        self.0
    }

    fn required_version(command: &i64) -> u32 {
        u32::from(*command == Self::UNSUPPORTED_COMMAND)
    }

    fn may_block(&self, _: Position) -> bool {
        false
    }

    fn snapshot(&self) -> i64 {
        self.0
    }

    fn restore(sum: i64) -> Self {
        Self(sum)
    }
}
