//! [`NodeBuilder`], which starts a member.

use crate::StateMachine;
use crate::cluster::capabilities::Capabilities;
use crate::cluster::topology::FileError;
use crate::config::Config;
use crate::config::custom_resources::CustomResources;
use crate::config::environment::Environment;
use crate::driver::open::{DriverHandle, ReplicaFactory, start};
use crate::driver::requests::memory_budget::MemoryBudget;
use crate::driver::{StartMode, StartPolicy, UnknownDatabase};
use crate::handle::admin::maintenance::spawn_maintenance;
use crate::handle::admin::requirements::upgrade_in_background;
use crate::handle::join::server::JoinServer;
use crate::handle::member::BackupState;
use crate::handle::member::Shared;
use crate::handle::member::deadline::Settings;
use crate::handle::member::machine_type::MachineType;
use crate::handle::member::sending::GroupQueues;
use crate::handle::writes::admission::spawn_limit_monitor;
use crate::handle::{Handle, Node, WeakHandle};
use crate::health::status::{Role, Status};
use crate::health::status_receiver::StatusReceiver;
use crate::state::applier::AnyReplica;
use crate::state::replica::Replica;
use crate::storage::open::OpenError;
use holm_raft_core::limit::{self, Limit};
use holm_transport::{Network, Proxy};
use holm_wal::Disk;
use std::fmt;
use std::marker::PhantomData;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// Starts a member. Created by [`Node::builder`], [`from_dir`](Self::from_dir) or
/// [`join`](Self::join).
///
/// The builder has the member's [`Config`], and chooses how the member starts and which disk and
/// network it uses. If several calls set the same field of the `Config`, the last one counts.
///
/// ```
/// # extern crate holm_runtime as holm;
/// use holm::{Config, Node, store::Store};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config::local_cluster(1).await?.remove(0);
/// let node = Node::builder(config).form_if_new(true).open(Store::default()).await?;
/// assert_eq!(node.members().await?.members.len(), 1);
/// # Ok(())
/// # }
/// ```
#[must_use = "the member starts only when `open` is called"]
pub struct NodeBuilder<S: StateMachine> {
    pub(crate) options: StartOptions,
    state_machine: PhantomData<fn() -> S>,
}

/// The part of a [`NodeBuilder`] that does not depend on the state machine's type.
pub(crate) struct StartOptions {
    machine: MachineType,
    pub(super) config: Config,
    policy: StartPolicy,
    pub(super) capabilities: Capabilities,
    upgrades_automatically: bool,
    state_version: u32,
    env: Option<Environment>,
    pub(super) custom: CustomResources,
    build_name: Option<String>,
    startup_status: watch::Sender<Status>,
    pub(crate) store_bytes_max: Option<u64>,
}

impl<S: StateMachine> fmt::Debug for NodeBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeBuilder").field("config", &self.options.config).finish_non_exhaustive()
    }
}

impl<S: StateMachine> NodeBuilder<S> {
    pub(crate) fn new(config: Config) -> Self {
        let options = StartOptions {
            machine: MachineType::of::<S>(),
            config,
            policy: StartPolicy::default(),
            capabilities: Capabilities::CURRENT,
            upgrades_automatically: true,
            state_version: S::STATE_VERSION,
            env: None,
            custom: CustomResources::default(),
            build_name: None,
            startup_status: watch::Sender::default(),
            store_bytes_max: None,
        };
        Self { options, state_machine: PhantomData }
    }

    /// Returns a builder with the configuration that [`Config::from_dir`] reads.
    ///
    /// # Errors
    /// Returns an error that names the first invalid file and the offending key.
    pub fn from_dir(directory: impl AsRef<Path>) -> Result<Self, FileError> {
        Config::from_dir(directory).map(Self::new)
    }

    /// Makes a simulated member declare a lower protocol level.
    #[cfg(any(madsim, test))]
    #[doc(hidden)]
    pub const fn declare_protocol(mut self, protocol: u8) -> Self {
        self.options.capabilities.protocol = protocol;
        self
    }

    /// Makes a simulated member declare a lower [`StateMachine::STATE_VERSION`].
    #[cfg(any(madsim, test))]
    #[doc(hidden)]
    pub const fn declare_state_version(mut self, version: u32) -> Self {
        self.options.state_version = version;
        self
    }

    /// Changes the configuration, for example after [`from_dir`](Self::from_dir) or
    /// [`join`](Self::join).
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.options.config);
        self
    }

    /// If `true`, the member decides from its storage how to start, and ignores [`Config::start`].
    /// A member that belongs to no cluster yet forms one with the other members of the topology. A
    /// member that already belongs to a cluster, or has joined one with a ticket, resumes. A
    /// service can therefore use the same code for every start. Default: `false`.
    ///
    /// A member that is read from a [directory](Config::directory) forms a cluster only once: it
    /// needs the mark that [`Config::init`] or `holm init` has written, and removes it afterwards.
    /// If its disk is lost, it waits until you [readmit it](crate::members::Change::Readmit), even
    /// if all members have lost theirs. The mark moves to the member's storage wherever that is,
    /// unless the directory is read-only; then use `holm mark-new`. A witness and a member in
    /// memory need no mark.
    ///
    /// A `Config` that is built in code has no mark, so its members form a new, empty cluster if
    /// all of them lose their disks. If only some do, those stop with
    /// [`Stop::Refused`](crate::Stop::Refused), or wait with
    /// [`join_if_formed`](Self::join_if_formed).
    ///
    /// The only member of a topology, if it has a disk and an address, listens for 2.5 s before it
    /// forms a cluster, so that it learns of members that were added before it lost its disk. That
    /// time does not count against the timeout of a request.
    pub fn form_if_new(mut self, form_if_new: bool) -> Self {
        self.options.policy.mode = form_if_new.then_some(StartMode::IfNew);
        self
    }

    /// Like `form_if_new(true)`, but needs no mark, and a sole founder does not listen first. For
    /// `--dev` and tests.
    #[doc(hidden)]
    pub fn form_at_once_if_new(mut self) -> Self {
        self.options.policy.mode = Some(StartMode::IfNewAtOnce);
        self
    }

    /// If `true`, a member that tries to form a cluster that exists already does not stop, but
    /// waits to be added or [readmitted](crate::members::Change::Readmit). With
    /// [`form_if_new`](Self::form_if_new), the same code then also starts a member that has lost
    /// its disk. Default: `false`.
    ///
    /// Such a member listens for 2.5 s before it forms a cluster, so that it also learns of one
    /// whose remaining members are missing from its topology.
    pub fn join_if_formed(mut self, join_if_formed: bool) -> Self {
        self.options.policy.join_if_formed = join_if_formed;
        self
    }

    /// If `true`, the cluster's [version](Node::version) rises as soon as all members support a
    /// higher one. Afterwards no member can return to an older build. To keep that option while you
    /// try a new build, pass `false` on any member, and call [`Node::raise_version`] later.
    /// Default: `true`.
    ///
    /// With `false`, a new cluster also serves at version 0 until that call. Give each command that
    /// relies on `on_upgrade` a [`required_version`](StateMachine::required_version).
    pub fn upgrade_automatically(mut self, upgrades_automatically: bool) -> Self {
        self.options.upgrades_automatically = upgrades_automatically;
        self
    }

    /// If `true`, a member of an existing cluster replaces a database that Holm has never written
    /// to, even if it has data that a new database lacks. The member first saves that data to a
    /// file in its storage. Default: `false`, which refuses such a database.
    ///
    /// Holm compares new databases with `hash_state`, and the first leader's counts as the
    /// cluster's. If a later build creates or hashes a new database differently, raise
    /// `STATE_VERSION`, or use `replace_unknown_database(true)`. If a new database differs without
    /// being larger, or can't be compared, Holm logs a warning, saves it in the storage as
    /// `database-found-…`, and loads the cluster's data.
    pub fn replace_unknown_database(mut self, replace: bool) -> Self {
        self.options.policy.unknown_database =
            if replace { UnknownDatabase::Replace } else { UnknownDatabase::Refuse };
        self
    }

    /// Sets [`Config::adaptive_timeouts`].
    pub fn adaptive_timeouts(self, adaptive_timeouts: bool) -> Self {
        self.configure(|config| config.adaptive_timeouts = adaptive_timeouts)
    }

    /// Sets [`Config::priority`], this member's priority as leader, from 0 to 100.
    pub fn priority(self, priority: u8) -> Self {
        self.configure(|config| config.priority = priority)
    }

    /// Sets [`Config::watches_max`].
    pub fn watches_max(self, watches_max: usize) -> Self {
        self.configure(|config| config.watches_max = watches_max)
    }

    /// Sets [`Config::proxy`], through which the members on other islands are dialed.
    pub fn proxy(self, proxy: Proxy) -> Self {
        self.configure(|config| config.proxy = Some(proxy))
    }

    /// Replaces the member's disk, clock, entropy source and network, for example in a simulation.
    /// [`Config::storage`] is then ignored. Default: the machine's own resources.
    pub fn environment(mut self, env: Environment) -> Self {
        self.options.env = Some(env);
        self
    }

    /// Connects to the other members through `network`, such as your own mutual TLS. Default: TCP.
    ///
    /// Holm still encrypts its links inside such a tunnel, because a member that relays messages
    /// would otherwise see the data. The HTTP API and `Remote` don't use `network`.
    pub fn network(mut self, network: Arc<dyn Network>) -> Self {
        self.options.custom.network = Some(network);
        self
    }

    /// Stores the log and the snapshots on `disk`. Default: as in [`Config::storage`].
    ///
    /// The disk's syncs must be durable. The keys and the settings stay in the member's directory.
    /// Commands such as `holm recover` can't read such a disk.
    pub fn disk(mut self, disk: Arc<dyn Disk>) -> Self {
        self.options.custom.disk = Some(disk);
        self
    }

    /// Names your program's build, such as `shop 2.1.0`, for [`Node::versions`], `holm status` and
    /// the web page. The name has no other effect. Default: none.
    pub fn build_name(mut self, name: impl Into<String>) -> Self {
        self.options.build_name = Some(name.into());
        self
    }

    /// Returns a receiver of the member's status during [`open`](Self::open), before a [`Node`]
    /// exists. The status is published while the member waits for peers to repair its corrupt log,
    /// and when the member refuses to start because log entries are lost. Once the member is open,
    /// use [`Node::status`] instead.
    pub fn startup_status(&self) -> StatusReceiver {
        StatusReceiver(self.options.startup_status.subscribe())
    }

    /// Publishes the role `starting`, and returns the member's status until it is open.
    #[doc(hidden)]
    pub fn announce_start(&self) -> StatusReceiver {
        self.options.startup_status.send_replace(Status {
            cluster: self.options.config.cluster.clone(),
            node: self.options.config.node,
            role: Role::Starting.name().into(),
            ..Status::default()
        });
        self.startup_status()
    }

    /// Starts the member. `state` is the initial state of a new cluster, and an existing one keeps
    /// its own. Returns once the storage is recovered and the member is listening. The member may
    /// not have contacted its peers yet.
    ///
    /// For a state in memory, each member stores the state that it first opened with. If a later
    /// build passes another, the member calls `restore` with the stored one. A new member compares
    /// its state with the cluster's initial state by `hash_state`. If they differ, it fetches the
    /// current state from a peer, and reports the problem `Loading` if that takes over 5 s. Until
    /// it has that state, a [`Recovery`](crate::Recovery) from the member is refused, if the member
    /// has stored an initial state of its own.
    ///
    /// A corrupt log is repaired. If only other members have intact copies of the corrupt entries,
    /// this method may wait for one of those members. If the member has no peers to get the entries
    /// from, the method fails. To start such a member without the lost entries, use
    /// [`Recovery`](crate::Recovery).
    ///
    /// If the future is dropped while the state is loaded, the storage stays locked until that
    /// ends.
    ///
    /// # Errors
    /// If the configuration, the storage or the listen address is unusable.
    pub async fn open(self, state: S) -> Result<Node<S>, OpenError> {
        let make_replica =
            move |system| Box::new(Replica::new(state, system)) as Box<dyn AnyReplica>;
        Ok(self.options.open_boxed(Box::new(make_replica)).await?.into_node())
    }
}

impl StartOptions {
    /// Keeps the options, for another build of the state machine.
    #[cfg(all(any(test, feature = "testing"), not(madsim)))]
    pub(crate) fn for_build<S: StateMachine>(self) -> Self {
        Self { machine: MachineType::of::<S>(), state_version: S::STATE_VERSION, ..self }
    }

    /// Without the box, each crate that awaits the future would compile it, and its tasks, again.
    pub(crate) fn open_boxed(
        self,
        make_replica: ReplicaFactory,
    ) -> Pin<Box<dyn Future<Output = Result<Handle, OpenError>> + Send>> {
        Box::pin(self.open(make_replica))
    }

    async fn open(self, make_replica: ReplicaFactory) -> Result<Handle, OpenError> {
        let Self { mut config, mut capabilities, env, startup_status, store_bytes_max, .. } = self;

        // Validate first, so that an invalid configuration creates no data directory.
        config.check().map_err(OpenError::Config)?;

        let env = self.custom.complete(env, &config.storage)?.with_proxy_of(&config);
        if let Some(proxy) = &config.proxy {
            tracing::info!(node = config.node, "dialing other islands through the proxy {proxy}");
        }

        // A witness runs no state machine, so no version excludes it.
        capabilities.version = if config.is_witness() { u32::MAX } else { self.state_version };

        // The cluster's version rises by itself only as far as every member's automatic version.
        let automatic_version = if self.upgrades_automatically { capabilities.version } else { 0 };
        capabilities.automatic_version = automatic_version;

        enlarge_inbox_for_watches(&mut config);

        // The driver takes `config` and `env`, so first copy what the handle needs.
        let settings = Settings { automatic_version, ..Settings::from_config(&config) };
        let clock = Arc::clone(&env.clock);
        let entropy = Arc::clone(&env.entropy);
        let command_budget = MemoryBudget::new(Limit::WaitingBytes, config.waiting_bytes_max);
        let groups = GroupQueues::new(config.inbox_requests_max);
        let watches_max = limit::value(Limit::Watches, config.watches_max);
        let cluster = config.cluster.clone();
        let links = config.topology.links.clone();
        let join_server = JoinServer::new(&config);

        let DriverHandle {
            me,
            machine,
            requests,
            status,
            report,
            stopped,
            leader_changed,
            system,
            unknown_peers: non_members,
            founder_delay,
            metrics,
        } = start(config, env, startup_status, self.policy, capabilities, make_replica).await?;

        // A budget of 1 allows one backup at a time.
        let budget = MemoryBudget::new(Limit::Backups, 1);
        let backups = Arc::new(BackupState { cluster, member: me, machine, budget });
        let shared = Shared {
            machine: self.machine,
            runtime: tokio::runtime::Handle::current(),
            links,
            listens_until: founder_delay.map(|delay| Instant::now() + delay),
            status,
            report,
            stopped,
            leader_changed,
            clock,
            entropy,
            system,
            groups,
            command_budget,
            backups,
            watch_budget: MemoryBudget::new(Limit::Watches, watches_max),
            baselines: Arc::default(),
            metrics,
        };
        let node = Handle { requests, settings, author: None, shared: Arc::new(shared) };

        join_server.spawn(&node, non_members).await;
        tokio::task::spawn(upgrade_in_background(WeakHandle::downgrade(&node)));
        if let Some(limit) = store_bytes_max.filter(|_| !node.is_witness()) {
            spawn_limit_monitor(&node, limit);
        }
        node.set_build_name(self.build_name.as_deref());
        spawn_maintenance(&node).await;
        Ok(node)
    }
}

/// Enlarges the inbox for the streams beyond the default. All streams may resume at once, and must
/// not crowd out proposals and reads.
fn enlarge_inbox_for_watches(config: &mut Config) {
    let extra_watches = config.watches_max.saturating_sub(Config::DEFAULT_WATCHES_MAX);
    let requests_max = config.inbox_requests_max.saturating_add(extra_watches);

    // A larger capacity would make tokio's channel panic.
    config.inbox_requests_max = requests_max.min(Semaphore::MAX_PERMITS);
}
