//! A member of the simulated cluster. [`Member`] represents its machine, whose disk and clock
//! outlive the successive processes that run on it.

use super::any_node::{AnyNode, with_node};
use super::calls;
use super::database::Files;
use super::disk_faults;
use super::files::is_temporary;
use super::host::{DiskLatency, Host, HostState, ProcessFault, base_config};
use super::network::{Net, proxy};
use super::power_cuts;
use super::process::{Invitation, serve};
use super::register::Register;
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::common::schedule::cluster::SECTOR_BYTES;
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::{confirmations, initial_version};
use crate::node_sim::context::cluster::record_down;
use crate::node_sim::context::conditions::{
    is_witness, store_bytes_max, upgrades_automatically, uses_store,
};
use crate::node_sim::context::findings::count_event;
use crate::node_sim::context::{activity, builds, configurations, limits};
use crate::node_sim::schedule::{Plan, Scenario, Settings, streams};
use holm_runtime::VerifyLog;
use holm_runtime::handle::NodeInternals;
use holm_runtime::members::{NewMember, StorageKind};
use holm_runtime::store::Store;
use holm_runtime::topology::Topology;
use holm_runtime::{
    Config, Environment, KeyPair, KeyRing, Node, NodeBuilder, OpenError, PublicKey, Role, Secret,
    Security, Start, StateMachine, StateProblem, Status,
};
use holm_wal::{Disk, MemoryDisk, SimDisk};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Leaves room for the large commands that end a wide-area run.
const WIDE_AREA_COMMAND_BYTES_MAX: usize = 1 << 16;
const COMMAND_BYTES_MAX: usize = 1 << 9;

/// The simulated machine of a member, as seen by clients and the nemesis.
pub(crate) struct Member {
    pub(crate) node: u64,
    pub(crate) host: Host<AnyNode>,
    state: Arc<MemberState>,
    /// While the database is lost, a member that has a recent one.
    pub(crate) source: Cell<Option<u64>>,
}

/// The immutable state that all members of a run share.
struct Shared {
    plan: Arc<Plan>,
    net: Net,
    topology: Topology,
    /// The topology restricted to the founding members.
    founding_topology: Topology,
    key_pairs: BTreeMap<u64, KeyPair>,
    secret: Secret,
}

/// The state of a machine that persists across its processes.
pub(crate) struct MemberState {
    pub(crate) node: u64,
    shared: Arc<Shared>,
    pub(crate) host: Arc<HostState<AnyNode>>,
    /// Whether the member's log is on disk or in memory.
    pub(crate) storage: StorageKind,
    pub(super) database: Files,
    /// The invitation with which the machine must join before its node starts.
    pub(crate) invitation: Mutex<Option<Invitation>>,
    /// The topology that the machine received when it joined, or that an operator wrote later.
    pub(crate) joined_topology: Mutex<Option<Topology>>,
    /// The key pair that has replaced the one in the original topology, if any.
    new_key_pair: Mutex<Option<KeyPair>>,
    /// The member's latest incarnation; 0 if its disk is empty.
    pub(crate) incarnation: AtomicU64,
    /// Set while the member is being removed, so that its node may stop for that reason.
    pub(crate) is_leaving: AtomicBool,
    /// Whether the member bootstraps the cluster, unless its storage already belongs to one.
    pub(crate) is_founder: AtomicBool,
    /// Set while the member's disk may be corrupt, so that failed starts and stops are expected.
    pub(crate) is_suspect: AtomicBool,
    /// Set while disk errors are being injected, so that a stop is expected.
    pub(crate) has_disk_errors: AtomicBool,
    /// The highest index that a leader knew to be both committed and durable on this member. The
    /// member must never lose it.
    pub(crate) durable_index: AtomicU64,
    /// The number of disk operations after which each process crashes, during a `crash-after`.
    crash_after: Mutex<Option<u64>>,
}

impl Member {
    /// Creates the machines of all members, with a seeded cluster secret and a key pair each.
    /// Starts a node on each founding member.
    pub(crate) fn create_all(plan: &Arc<Plan>, net: &Net) -> Vec<Self> {
        let mut random = Random::new(plan.settings.seed, streams::SECRETS);
        let mut fill = |bytes: &mut [u8]| random.fill_words(bytes);
        let ids = 1..=plan.settings.members;
        let secret = Secret::generate(&mut fill);
        let key_pairs: BTreeMap<u64, KeyPair> =
            ids.clone().map(|id| (id, KeyPair::generate(&mut fill))).collect();

        let is_encrypted = plan.settings.encrypted;
        let topology = plan.topology(|id| is_encrypted.then(|| key_pairs[&id].public()));
        let mut founding_topology = topology.clone();
        founding_topology.members.retain(|member| member.id <= plan.founders());

        let plan = Arc::clone(plan);
        let net = net.clone();
        let shared = Arc::new(Shared { plan, net, topology, founding_topology, key_pairs, secret });
        ids.map(|node| Self::new(node, &shared)).collect()
    }

    /// Creates one machine. A founding member starts its node immediately; the others start when
    /// they are added.
    fn new(node: u64, shared: &Arc<Shared>) -> Self {
        let settings = &shared.plan.settings;
        let latency = DiskLatency { min_micros: settings.disk_low, max_micros: settings.disk_high };
        let place = &shared.plan.places[usize::try_from(node - 1).expect("small value")];

        let state = Arc::new(MemberState {
            node,
            shared: Arc::clone(shared),
            host: HostState::new(settings.seed, node, &shared.net, place, latency),
            storage: if shared.plan.is_in_memory(node) {
                StorageKind::Memory
            } else {
                StorageKind::Disk
            },
            // A crash would cost an in-memory member its log, which only the nemesis may cause.
            database: if shared.plan.is_in_memory(node)
                || (settings.exact && !settings.adversarial_databases)
            {
                Files::default()
            } else {
                Files::with_faults(settings.seed ^ node)
            },
            invitation: Mutex::default(),
            joined_topology: Mutex::default(),
            new_key_pair: Mutex::default(),
            incarnation: AtomicU64::new(0),
            is_leaving: AtomicBool::new(false),
            is_founder: AtomicBool::new(node <= shared.plan.founders()),
            is_suspect: AtomicBool::new(false),
            has_disk_errors: AtomicBool::new(false),
            durable_index: AtomicU64::new(0),
            crash_after: Mutex::default(),
        });

        let effects =
            Random::new(settings.seed, streams::PER_MACHINE * node + streams::DISK_EFFECTS);
        disk_faults::install(node, state.sized_disk(), effects);

        let task_state = Arc::clone(&state);
        let main = move || serve(Arc::clone(&task_state));
        let host = Host::start(format!("member {node}"), Arc::clone(&state.host), main);
        Self { node, host, state, source: Cell::default() }
    }

    /// The running node, unless the member is the witness, which serves no clients.
    pub(crate) fn any_node(&self) -> Option<AnyNode> {
        self.state.host.handle().filter(|_| !is_witness(self.node))
    }

    /// Like [`any_node`](Self::any_node), in a run whose members replicate registers.
    pub(crate) fn running(&self) -> Option<Node<Register>> {
        if let AnyNode::Registers(node) = self.any_node()? { Some(node) } else { None }
    }

    /// Like [`any_node`](Self::any_node), in a run whose members replicate the built-in store.
    pub(crate) fn running_store(&self) -> Option<Node<Store>> {
        if let AnyNode::Store(node) = self.any_node()? { Some(node) } else { None }
    }

    /// Returns whether the member's node is running.
    pub(crate) fn is_up(&self) -> bool {
        self.state.host.handle().is_some()
    }

    /// The status of the running node.
    pub(crate) fn status(&self) -> Option<Status> {
        Some(self.state.host.handle()?.status().borrow().clone())
    }

    /// Returns whether the node is running, and its status passes a test.
    pub(crate) fn has_status(&self, test: impl FnOnce(&Status) -> bool) -> bool {
        self.state.host.handle().is_some_and(|node| test(&node.status().borrow()))
    }

    pub(crate) fn state_problem(&self) -> Option<StateProblem> {
        with_node!(self.any_node()?, node => node.state_problem())
    }

    /// Returns whether the member is running, and its state includes a part of the log.
    pub(crate) fn has_state(&self) -> bool {
        !is_witness(self.node)
            && self.has_status(|status| status.applied > 0 && status.stopped.is_none())
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.state.is_leaving.load(Ordering::Relaxed)
    }

    /// Raises `durable_index`, the highest log index that this member must never lose, to the lower
    /// of the leader's commit index and the leader's match index for this member.
    pub(crate) fn record_durable(&self, leader: &Status) {
        let progress = leader.members.iter().find(|member| member.node == self.node);

        // The leader's match index may be that of a previous incarnation.
        let committed = configurations::latest_committed();
        let is_current = committed
            .member(self.node)
            .is_some_and(|listed| listed.incarnation == self.incarnation());

        if let Some(matched) = progress.and_then(|progress| progress.matched)
            && is_current
            && leader.commit >= committed.index
        {
            self.state.durable_index.fetch_max(matched.min(leader.commit), Ordering::Relaxed);
        }
    }

    /// Injects a fault into the process. An in-memory member loses its log when its process ends.
    pub(crate) fn inject(&self, fault: ProcessFault) {
        self.host.inject(fault);
        match fault {
            ProcessFault::Pause => return,
            ProcessFault::PowerCut => {
                self.state.database.power_cut();
                record_down(self.node, "power cut");
            }
            ProcessFault::Kill => record_down(self.node, "process killed"),
        }

        disk_faults::record_crash(self.node);
        if self.is_in_memory() {
            count_event("members in memory that restarted");
            self.reset_identity();
        }
    }

    pub(crate) fn kill(&self) {
        self.inject(ProcessFault::Kill);
    }

    pub(crate) fn power_cut(&self) {
        self.inject(ProcessFault::PowerCut);
    }

    /// Returns whether the member is running and has a configuration.
    pub(crate) fn is_formed(&self) -> bool {
        self.has_status(|status| status.formed)
    }

    /// Returns whether the member's log is in memory.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.state.storage == StorageKind::Memory
    }

    /// Forgets the member's incarnation and configuration, after it has lost its log. The member
    /// will join instead of bootstrapping.
    fn reset_identity(&self) {
        self.state.database.wipe();
        self.state.is_founder.store(false, Ordering::Relaxed);
        self.state.is_leaving.store(false, Ordering::Relaxed);
        self.state.incarnation.store(0, Ordering::Relaxed);
        self.state.durable_index.store(0, Ordering::Relaxed);
        configurations::forget(self.node);
        power_cuts::forget(self.node);
        confirmations::record_loss();
    }

    /// Returns whether `node` belongs to the member's current process and has not stopped.
    pub(crate) fn is_running(&self, node: &Node<Register>) -> bool {
        // Two handles belong to the same node if they share its status channel.
        let is_same_node = |running: Node<Register>| {
            running.handle().status().same_channel(&node.handle().status())
        };
        self.running().is_some_and(is_same_node) && node.status().borrow().stopped.is_none()
    }

    /// Returns the timeout of client requests at this member.
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_micros(self.state.shared.plan.settings.request_timeout)
    }

    pub(crate) fn database(&self) -> &Files {
        &self.state.database
    }

    /// Returns the member's simulated disk.
    pub(crate) fn disk(&self) -> SimDisk {
        self.state.host.disk()
    }

    pub(crate) fn file_names(&self) -> Vec<String> {
        self.disk().attach().list().expect("a new handle works")
    }

    /// Like [`file_names`](Self::file_names), without the temporary or outdated files that the disk
    /// keeps refusing to remove.
    pub(crate) fn kept_file_names(&self) -> Vec<String> {
        let mut names = self.file_names();
        let may_remain = |name: &str| is_temporary(name) || name.starts_with("promise-");
        names.retain(|name| !(may_remain(name) && calls::is_unremovable(self.node, name)));
        names
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.disk().attach().used_bytes().expect("a new handle works")
    }

    /// Returns whether the member's clock may be too slow for the documented intervals of its work.
    pub(super) fn has_drifting_clock(&self) -> bool {
        Excuse::ClockDrift.applies_if(self.state.plan().settings.mode == Mode::BeyondDrift)
    }

    /// Returns whether no fault controls when the member's process stops and starts.
    pub(crate) fn is_free(&self) -> bool {
        !self.host.is_reserved() && !disk_faults::has_procedure(self.node)
    }

    /// Cuts the machine's power and replaces its disk by an empty one. Pending jobs of the old disk
    /// still finish.
    pub(crate) fn wipe(&self) {
        self.power_cut();
        self.state.host.replace_disk();
        disk_faults::replace(self.node, self.state.sized_disk());
        *self.state.joined_topology.lock().expect("lock is not poisoned") = None;
        self.reset_identity();
    }

    /// Generates a new key pair for the machine, so that no other member recognizes it.
    pub(crate) fn replace_key(&self) {
        let mut random = self.state.host.random();
        let pair = KeyPair::generate(&mut |bytes| random.fill(bytes));
        *self.state.new_key_pair.lock().expect("lock is not poisoned") = Some(pair);
    }

    /// Returns the member's current public key, or `None` if links are unencrypted.
    pub(crate) fn key(&self) -> Option<PublicKey> {
        // The topology in a join configuration lists only this member.
        self.state.join_config().topology.members[0].key
    }

    /// Replaces the topology file that the machine reads at its next start.
    pub(crate) fn write_topology(&self, topology: Topology) {
        *self.state.joined_topology.lock().expect("lock is not poisoned") = Some(topology);
    }

    /// Sets or clears the invitation with which the machine joins at its next start.
    pub(crate) fn set_invitation(&self, invitation: Option<Invitation>) {
        *self.state.invitation.lock().expect("lock is not poisoned") = invitation;
    }

    /// Returns the addresses of the members that match `filter`, and that this member may dial.
    pub(crate) fn addresses(&self, filter: impl Fn(u64) -> bool) -> Vec<String> {
        let topology = &self.state.shared.topology;
        let peers = topology.members.iter().filter(|member| filter(member.id));
        let peers = peers.filter(|member| topology.may_dial(self.node, member.id));
        peers.filter_map(|member| member.address.clone()).collect()
    }

    /// Returns the configuration and environment of a second machine that claims to be this member,
    /// but has its own storage and key.
    pub(crate) fn impostor(&self) -> (Config, Environment) {
        let mut config = self.state.join_config();
        if let Security::Sealed { pair, .. } = &mut config.security {
            *pair = KeyPair::generate(&mut |bytes| self.state.host.random().fill_words(bytes));
            // The topology in a join configuration lists only this member.
            config.topology.members[0].key = Some(pair.public());
        }

        (config, Environment { disk: Arc::new(MemoryDisk::new()), ..self.state.env() })
    }

    /// Returns the configuration with which a copy of the disk is opened.
    pub(crate) fn joining_config(&self) -> Config {
        self.state.config(Start::Join)
    }

    /// Returns the configuration with which the member founds the cluster.
    pub(crate) fn founding_config(&self) -> Config {
        self.state.config(Start::Bootstrap)
    }

    /// Returns the member's current or latest incarnation; 0 if its disk is empty.
    pub(crate) fn incarnation(&self) -> u64 {
        self.state.incarnation.load(Ordering::Relaxed)
    }

    /// Returns the description needed to add this member, if its node is waiting to be added.
    pub(crate) fn as_new_member(&self) -> Option<NewMember> {
        let incarnation =
            self.status().filter(|status| status.role() == Role::Waiting)?.incarnation;
        let member = self.state.shared.topology.member(self.node)?.clone();
        Some(NewMember { incarnation, member, storage: self.state.storage })
    }

    /// Marks the member as being removed, so that its node may stop for that reason.
    /// Returns `false` if an earlier request may have removed the member already.
    pub(crate) fn begin_leaving(&self) -> bool {
        !self.state.is_leaving.swap(true, Ordering::Relaxed)
    }

    /// Clears the removal mark after the removal was refused.
    pub(crate) fn cancel_leaving(&self) {
        self.state.is_leaving.store(false, Ordering::Relaxed);
    }

    /// Marks the disk as possibly having lost acknowledged writes. Until the mark is cleared, disk
    /// errors are expected and the member does not count towards a quorum.
    pub(crate) fn mark_suspect(&self) {
        self.state.is_suspect.store(true, Ordering::Relaxed);
    }

    pub(crate) fn clear_suspect(&self) {
        self.state.is_suspect.store(false, Ordering::Relaxed);
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.state.is_suspect.load(Ordering::Relaxed)
    }

    /// Makes the disk stop after this many operations of the current process, or of any later one.
    /// `None` cancels that.
    pub(crate) fn crash_after(&self, operations: Option<u64>) {
        const NEVER: u64 = u32::MAX as u64;

        *self.state.crash_after.lock().expect("lock is not poisoned") = operations;
        self.disk().stop_after_name_changes(0, operations.unwrap_or(NEVER).min(NEVER));
    }

    /// Tolerates stops and failed starts, until a call of `end_disk_errors`.
    pub(crate) fn expect_disk_errors(&self) {
        self.state.has_disk_errors.store(true, Ordering::Relaxed);
    }

    pub(crate) fn end_disk_errors(&self) {
        self.state.has_disk_errors.store(false, Ordering::Relaxed);
    }
}

impl Shared {
    /// Returns a member's link security: its key pair and the cluster secret, or `Insecure` if the
    /// plan disables encryption.
    fn security(&self, node: u64) -> Security {
        if !self.plan.settings.encrypted {
            return Security::Insecure;
        }

        let ring = KeyRing::from_secret(self.secret.clone());
        Security::Sealed { pair: self.key_pairs[&node].clone(), ring }
    }

    /// Builds a member's node configuration from the plan's settings.
    fn config(&self, node: u64, start: Start) -> Config {
        let settings = &self.plan.settings;
        let place = &self.plan.places[usize::try_from(node - 1).expect("small value")];

        // Founders know only each other. New and returning members know the whole topology.
        let topology = match start {
            Start::Bootstrap => &self.founding_topology,
            Start::Join => &self.topology,
        };

        let ticks = |value: u64| u32::try_from(value).expect("bounded by the settings");
        limits::lower_config(Config {
            // The plan gives the tick on the member's own skewed clock, but timers run in simulated
            // time.
            tick: Duration::from_micros(place.to_simulated_micros(settings.tick)),
            election_ticks: ticks(settings.election_ticks),
            heartbeat_ticks: ticks(settings.heartbeat_ticks),
            idle_heartbeat: Duration::from_micros(
                place.to_simulated_micros(settings.idle_heartbeat),
            ),
            segment_bytes: settings.segment_bytes,
            command_bytes_max: if self.plan.is_wide_area() {
                WIDE_AREA_COMMAND_BYTES_MAX
            } else {
                COMMAND_BYTES_MAX
            },
            snapshot_entries: settings.snapshot_entries,
            snapshot_chunk_bytes: settings.snapshot_chunk_bytes,
            request_timeout: Duration::from_micros(settings.request_timeout),
            security: self.security(node),
            ..base_config(node, topology, &self.secret, start)
        })
    }
}

impl MemberState {
    pub(super) fn plan(&self) -> &Plan {
        &self.shared.plan
    }

    /// Returns the member's configuration according to the plan.
    pub(super) fn config(&self, start: Start) -> Config {
        self.shared.config(self.node, start)
    }

    /// Creates the environment for a new process. An in-memory member gets a fresh, empty disk.
    pub(crate) fn env(&self) -> Environment {
        if Random::new(self.shared.plan.settings.seed, streams::ADVERSARIAL_DISKS).one_in(2) {
            self.host.disk().make_adversarial();
        }

        if let Some(operations) = *self.crash_after.lock().expect("lock is not poisoned") {
            self.host.disk().stop_after_name_changes(0, operations);
        }

        let env = match self.storage {
            StorageKind::Disk => self.host.env_with_disk(self.attach_disk()),
            StorageKind::Memory => self.host.env_with_disk(Arc::new(MemoryDisk::new())),
        };
        proxy::configure(env, self.shared.plan.settings.seed, self.node)
    }

    /// Gives the current disk a random size, which suffices for any run, and returns the disk.
    fn sized_disk(&self) -> SimDisk {
        const SEGMENTS: RangeInclusive<u64> = 1 << 15..=1 << 27;

        let settings = &self.plan().settings;
        let stream = streams::PER_MACHINE * self.node + streams::DISK_SIZE;
        let segments = Random::new(settings.seed, stream).logarithmic(SEGMENTS);

        let disk = self.host.disk();
        disk.set_size(segments * settings.segment_bytes);
        disk
    }

    /// Returns a process's handle to the disk, whose calls may fail or be late, and are checked.
    fn attach_disk(&self) -> Arc<dyn Disk> {
        let node = self.node;
        let config = Mutex::new(self.config(Start::Join));
        let database = self.database.clone();
        let disk = self.host.disk();
        disk_faults::with_delays(self.host.disk().attach_with(move |method, file| {
            let mut config = config.lock().expect("lock is not poisoned");
            power_cuts::on_disk_call(&mut config, &disk, &database, method);
            calls::on_disk_call(node, &disk, method, file)
        }))
    }

    /// Returns the configuration with which the machine joins: its topology contains only the
    /// machine itself, with its current key, and its island.
    pub(crate) fn join_config(&self) -> Config {
        let mut config = self.shared.config(self.node, Start::Join);
        config.topology.members.retain(|member| member.id == self.node);
        config.topology.links.clear();
        self.use_new_key(&mut config);

        let own_island = config.topology.members[0].island.clone();
        config.topology.islands.retain(|island| island.name == own_island);
        config
    }

    /// Opens the member's node with the run's state machine.
    pub(crate) async fn open(&self, env: Environment) -> Result<AnyNode, OpenError> {
        if !uses_store() {
            let open = |builder: NodeBuilder<Register>| {
                builder.open(self.database.open().edited(self.node))
            };
            return self.open_with(env, open).await.map(AnyNode::Registers);
        }

        let bytes_max = store_bytes_max(self.shared.plan.settings.seed, self.node);
        let open = |mut builder: NodeBuilder<Store>| {
            if let Some(bytes_max) = bytes_max {
                builder = builder.store_bytes_max(bytes_max);
            }
            builder.open(Store::default())
        };
        self.open_with(env, open).await.map(AnyNode::Store)
    }

    /// Opens the member's node with its current keys and topology, and with settings that
    /// `vary_settings` may randomize. A founder tries to bootstrap first; all other members join.
    /// `finish` opens the prepared builder with a state machine.
    pub(super) async fn open_with<
        S: StateMachine,
        F: Future<Output = Result<Node<S>, OpenError>>,
    >(
        &self,
        env: Environment,
        finish: impl Fn(NodeBuilder<S>) -> F,
    ) -> Result<Node<S>, OpenError> {
        let Self { node, shared, .. } = self;
        let open = |start| {
            let mut config = shared.config(*node, start);
            self.use_new_key(&mut config);
            if let Some(topology) = &*self.joined_topology.lock().expect("lock is not poisoned") {
                config.topology.clone_from(topology);
            }
            vary_settings(&mut config, &shared.plan.settings, || env.entropy.draw());

            // A member that verifies only its log's tail finds older corruption later, and stops.
            let corruptions = ["flip-bit", "corrupt-log", "misdirect-write", "ignore-syncs"];
            let is_disk_sound = !corruptions.iter().any(|keyword| shared.plan.has_action(keyword));
            if is_disk_sound && (shared.plan.settings.seed ^ *node).is_multiple_of(3) {
                config.verify_log = VerifyLog::Tail;
            }

            activity::record_start(&config);
            log_time::record_start(*node, Arc::clone(&env.clock), config.tick);
            // An in-memory member starts with an empty log, so its database must be empty too.
            if self.storage == StorageKind::Memory {
                self.database.wipe();
            }

            initial_version::record_start(*node);
            let builder = Node::builder(config).upgrade_automatically(upgrades_automatically());
            let builder = builder.priority(shared.plan.priority(*node));
            let builder = builds::configure(builder, *node);

            // Like `--bootstrap-if-empty`: a wiped founder must not start a second history.
            let if_empty = *node <= shared.plan.founders()
                && Random::new(shared.plan.settings.seed, streams::BOOTSTRAP_IF_EMPTY).one_in(3);
            let builder = builder.form_if_new(if_empty && start == Start::Join);
            let builder = builder.join_if_formed(if_empty);
            finish(builder.environment(env.clone()))
        };

        if !self.is_founder.load(Ordering::Relaxed) {
            return open(Start::Join).await;
        }
        // Like an operator, bootstrap unless the storage already belongs to a cluster.
        match open(Start::Bootstrap).await {
            Err(OpenError::Storage(_)) => open(Start::Join).await,
            result => result,
        }
    }

    /// Puts the machine's replacement key pair, if it has one, into a configuration.
    fn use_new_key(&self, config: &mut Config) {
        let new_pair = self.new_key_pair.lock().expect("lock is not poisoned").clone();
        let Some(new_pair) = new_pair else { return };
        let Security::Sealed { pair, .. } = &mut config.security else { return };

        for member in &mut config.topology.members {
            if member.id == self.node {
                member.key = Some(new_pair.public());
            }
        }
        *pair = new_pair;
    }
}

/// In a third of the mixed runs, gives a member its own random timeouts and size limits at each
/// start. Runs whose faults exceed the fault model are exempt.
/// The election timeout only grows, because the plan's value is the shortest that suits the
/// network.
pub(crate) fn vary_settings(config: &mut Config, settings: &Settings, seed: impl FnOnce() -> u64) {
    const FRAME_BYTES: RangeInclusive<u64> = 1 << 10..=64 << 10;
    const SMALL_RELAY_QUEUE_BYTES: usize = 64 << 10;

    if settings.exact
        || settings.mode != Mode::Within
        || settings.scenario != Scenario::Mixed
        || !Random::new(settings.seed, streams::VARIES_SETTINGS).one_in(3)
    {
        return;
    }

    count_event("starts with own settings");
    let mut random = Random::new(seed(), streams::MEMBER_SETTINGS);

    let (tick_factor, election_factor) = random.pick(&[(1, 1), (1, 1), (2, 1), (1, 5)]);
    config.tick *= tick_factor;
    config.election_ticks *= election_factor;
    config.heartbeat_ticks =
        random.pick(&[config.heartbeat_ticks, config.heartbeat_ticks.div_ceil(2)]);

    config.idle_heartbeat *= random.pick(&[1, 2]);

    config.idempotency_retention *= random.pick(&[1, 3]);
    config.command_bytes_max *= random.pick(&[1, 2]);
    // The largest command must still fit among the waiting requests.
    config.waiting_bytes_max = config.waiting_bytes_max.max(config.command_bytes_max);
    config.segment_bytes += SECTOR_BYTES * random.logarithmic(1..=64);
    config.snapshot_entries *= random.logarithmic(1..=15);
    config.snapshot_chunk_bytes = random
        .logarithmic(config.snapshot_chunk_bytes..=16 * config.snapshot_chunk_bytes)
        .min(1 << 20);

    config.frame_bytes_max = usize::try_from(random.logarithmic(FRAME_BYTES)).expect("small value");
    if random.one_in(2) {
        config.relay_queue_bytes_max = config.frame_bytes_max.max(SMALL_RELAY_QUEUE_BYTES);
    }
}

/// Returns those of `members` that are in the latest committed configuration.
pub(crate) fn configured(members: &[Member]) -> impl Iterator<Item = &Member> {
    let configuration = configurations::latest_committed();
    members.iter().filter(move |member| configuration.member(member.node).is_some())
}
