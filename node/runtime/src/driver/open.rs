//! Node startup. `start` recovers the storage, starts the transport, and spawns the driver's task.
//! The task reports the reason for its stop even if the driver panics or the runtime drops the
//! task.

use super::context::options::DriverOptions;
use super::context::{Context, ContextParts};
use super::lifecycle::initial_version::InitialVersion;
use super::lifecycle::listening::ListeningPeriod;
use super::lifecycle::restoration::Restoration;
use super::log::rollbacks::RollbackDetector;
use super::log::writer::LogWriter;
use super::machine::applier::{ApplierHandle, Hold, StateKind};
use super::machine::identity::{History, IdentityCheck, UnknownDatabase};
use super::machine::snapshots::SnapshotManager;
use super::peers::access::PeerAccess;
use super::peers::link_monitor::LinkMonitor;
use super::peers::negotiation::Negotiation;
use super::report::status::Reporter;
use super::requests::pending::DriverRequest;
use super::{Driver, ExternalChannels, StateMachineParts};
use crate::cluster::member_info::epoch_of;
use crate::cluster::members::IncarnationNumber;
use crate::cluster::report::SharedReport;
use crate::cluster::status::Status;
use crate::cluster::topology::Member;
use crate::config::blocking::run_blocking;
use crate::config::environment::Environment;
use crate::config::metrics::MetricsRecorder;
use crate::config::stop::Stop;
use crate::config::{Config, Start};
use crate::state::applier::AnyReplica;
use crate::state::replica::ReplicaError;
use crate::state::system;
use crate::state::witness::Stateless;
use crate::storage::identity;
use crate::storage::island::publish_island_addresses;
use crate::storage::links::{
    Links, addresses_from_file, configured_peers, peers_from_file, topology_members,
    transport_config,
};
use crate::storage::open::corruption::open_or_repair;
use crate::storage::open::{
    OpenError, OpenedStorage, core_settings, create_raft, durable_state, initial_system_state,
    is_formed, replica_error,
};
use crate::storage::promise::PromiseRecord;
use crate::storage::tracked::TrackedDisk;
use crate::storage::witness::{check_kind, check_marker};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{
    Boot, Configuration, EntryId, Index, Input, MemberId, Metadata, Raft, SnapshotMeta, Stored,
};
use holm_transport::{NonMemberRequest, Transport};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc, watch};

/// The channels and shared state through which a node's handles communicate with the running
/// driver.
pub(crate) struct DriverHandle {
    pub(crate) me: MemberId,
    /// The reason why the driver stopped, or `None` while it is running.
    pub(crate) stopped: watch::Receiver<Option<Stop>>,
    pub(crate) metrics: Arc<MetricsRecorder>,
    pub(crate) requests: mpsc::Sender<DriverRequest>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) report: SharedReport,
    pub(crate) leader_changed: Arc<Notify>,
    pub(crate) system: Arc<system::SharedState>,
    pub(crate) unknown_peers: mpsc::Receiver<NonMemberRequest>,
    /// The time for which a sole founder listens before it forms its cluster.
    pub(crate) founder_delay: Option<std::time::Duration>,
}

/// The condition under which a starting member bootstraps a new cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum BootstrapPolicy {
    /// As specified by [`Config::start`].
    #[default]
    AsConfigured,
    /// Whenever the member's storage does not belong to a cluster yet.
    IfNew,
    /// Like `IfNew`, but a sole founder does not listen for an existing cluster first.
    IfNewAtOnce,
}

/// A factory that combines the application's state machine with the system state into a replica.
pub(crate) type ReplicaFactory =
    Box<dyn FnOnce(Arc<system::SharedState>) -> Box<dyn AnyReplica> + Send>;

/// Opens the storage, starts the transport, and spawns the driver.
pub(crate) async fn start(
    config: Config,
    env: Environment,
    policy: BootstrapPolicy,
    progress: watch::Sender<Status>,
    options: DriverOptions,
    make_replica: ReplicaFactory,
) -> Result<DriverHandle, OpenError> {
    // Count the disk's background jobs, so that a stop or a failed start can wait for them.
    let disk = Arc::new(TrackedDisk::new(env.disk));
    let (stop_sender, stopped) = watch::channel(None);
    let env = Environment { disk: disk.clone(), ..env };

    let listening = ListeningPeriod::open(&*env.disk, config.start, policy)?;
    match open(config, env, policy, progress, options, make_replica, stopped).await {
        Ok((mut driver, handle)) => {
            driver.listening = listening;

            // A member that has lost its disk may have staged the backup again.
            if options.join_if_formed || driver.restoration.is_staged() {
                driver.formation.allow_joining();
            }

            let founder_delay = driver.listening.sole_founder_delay(&driver.cx, &driver.formation);
            spawn(driver, disk, stop_sender);
            Ok(DriverHandle { founder_delay, ..handle })
        }
        Err(error) => {
            disk.wait_until_idle().await;
            Err(error)
        }
    }
}

/// Recovers the storage, restores the Raft core and the state machine, starts the transport, and
/// assembles the driver without running it. `progress` receives the status during a log repair.
/// `stopped` is passed on to the returned handle.
pub(super) async fn open(
    mut config: Config,
    env: Environment,
    policy: BootstrapPolicy,
    progress: watch::Sender<Status>,
    options: DriverOptions,
    make_replica: ReplicaFactory,
    stopped: watch::Receiver<Option<Stop>>,
) -> Result<(Driver, DriverHandle), OpenError> {
    config.check().map_err(OpenError::Config)?;
    let metrics = Arc::<MetricsRecorder>::default();
    let (mut storage, repair_links) =
        open_storage(&mut config, &env, policy, &metrics, &progress).await?;
    let restoration = Restoration::open(&mut config, &env, &storage).await?;

    let me = storage.wal.identity().member;
    let RestoredCore { boot_id, mut raft, promise, rollbacks } =
        restore_core(&config, &env, me, &storage)?;

    let system = initial_system_state(&config, &env, raft.configuration());
    let initial_version =
        InitialVersion::open(&config, &*env.disk, &storage, &system, options.capabilities)?;
    let replica =
        if config.is_witness() { Box::new(Stateless) } else { make_replica(Arc::clone(&system)) };
    let on_unknown = options.unknown_database;
    let state_machine =
        start_applier(replica, on_unknown, &system, &env, &mut storage, &mut raft, &metrics)
            .await?;
    restoration.check_machine(&state_machine.identity.own.machine)?;
    state_machine.identity.claim_storage(&config, &*env.disk, me)?;
    probe::emit(|| Probe::Started { raft: &raft, is_witness: config.is_witness() });

    let ((transport, inbound), mut access) =
        start_transport(&mut config, &env, me, &mut raft, repair_links).await?;

    // The log may already hold this member's removal.
    access.last_membership_index = storage.last_membership_index();

    transport.set_fallback_addresses(addresses_from_file(&config));
    log_start(&config, me, raft.configuration());
    // Requests from nodes that are not accepted as peers, such as requests to join.
    let unknown_peers = transport.accept_non_member_requests();

    let committed = raft.status_summary().committed;
    let log = LogWriter::new(storage.wal, storage.commit_hint, committed, promise);
    let state_kind = state_machine.applier.state_kind();
    let snapshots = SnapshotManager::new(storage.snapshots, storage.snapshot, state_kind);

    let (requests, inbox) = mpsc::channel(config.inbox_requests_max);
    let context = ContextParts { config, env, me, boot_id, raft, transport, system, metrics };
    let channels = ExternalChannels { inbound, requests: inbox };
    let mut driver =
        Driver::new(context, log, snapshots, state_machine, access, Reporter::default(), channels);
    driver.links = LinkMonitor::start(&mut driver.cx, options);
    driver.initial_version = initial_version;
    driver.rollbacks = rollbacks;
    driver.restoration = restoration;
    driver.fetcher.requests = Some(requests.downgrade());
    driver.negotiation = Negotiation::open(&mut driver.cx, options.capabilities)?;

    driver.state_monitor.advance(&mut driver.cx, &driver.applier, None);
    driver.publish_status(None);
    let (status, leader_changed) = driver.status.channels();
    let handle = DriverHandle {
        founder_delay: None,
        me,
        stopped,
        metrics: Arc::clone(&driver.cx.metrics),
        requests,
        status: status.subscribe(),
        report: driver.cx.report.clone(),
        leader_changed,
        system: Arc::clone(&driver.cx.system),
        unknown_peers,
    };
    Ok((driver, handle))
}

/// Opens the storage, repairing a corrupt log if necessary. With `BootstrapPolicy::IfNew`, also
/// sets `config.start`, so that the member bootstraps a new cluster only if its storage belongs to
/// none yet. Returns the storage, and the transport (`Links`) if the repair has started one.
async fn open_storage(
    config: &mut Config,
    env: &Environment,
    policy: BootstrapPolicy,
    metrics: &MetricsRecorder,
    progress: &watch::Sender<Status>,
) -> Result<(OpenedStorage, Option<Links>), OpenError> {
    if policy == BootstrapPolicy::AsConfigured {
        return open_or_repair(config, env, metrics, progress).await;
    }

    // Open with `Join`, because `Bootstrap` would refuse storage that already belongs to a cluster.
    config.start = Start::Join;
    let (storage, repair_links) = open_or_repair(config, env, metrics, progress).await?;
    if !is_formed(&storage)? {
        config.start = Start::Bootstrap;
    }
    Ok((storage, repair_links))
}

/// A Raft core that has resumed from storage, and the components that keep its files up to date.
struct RestoredCore {
    boot_id: Boot,
    raft: Raft,
    promise: PromiseRecord,
    rollbacks: RollbackDetector,
}

/// Creates the Raft core, and passes it all that the storage has recorded before the restart.
fn restore_core(
    config: &Config,
    env: &Environment,
    me: MemberId,
    storage: &OpenedStorage,
) -> Result<RestoredCore, OpenError> {
    // Each part of the core's metadata has a file of its own.
    let mut metadata = Metadata::default();
    let mut promise = PromiseRecord::open(&*env.disk, &mut metadata)?;
    let rollbacks = RollbackDetector::open(&*env.disk, me, &mut metadata)?;

    let boot_id = Boot(env.entropy.draw());
    let mut raft = create_raft(config, me, boot_id, env.entropy.draw(), storage, metadata)?;
    promise.save(&*env.disk, &mut raft)?;

    // A witness's log has no commands, so it must never serve as the log of a data member.
    check_kind(config, me, raft.configuration()).map_err(OpenError::Config)?;
    check_marker(config, &*env.disk)?;

    Ok(RestoredCore { boot_id, raft, promise, rollbacks })
}

/// Replaces a Raft core that has never written anything with the one that a restart would create,
/// now that the storage has a `snapshot`. The new core makes the log continue the snapshot.
pub(super) fn restart_core(cx: &mut Context, promise: &PromiseRecord, snapshot: SnapshotMeta) {
    assert_eq!(cx.raft.status_summary().term.0, 0, "the core has no term or vote to lose");

    let mut stored = Stored::default();
    stored.log.snapshot = Some(snapshot);
    stored.metadata.promise_millis = promise.longest_millis();

    let settings = core_settings(&cx.config, cx.me, cx.boot_id, cx.env.entropy.draw());
    let mut raft = Raft::start(settings, stored).expect("the first core had the same settings");
    probe::emit(|| Probe::Started { raft: &raft, is_witness: cx.is_witness });

    // The connections continue, so the peers don't introduce themselves again.
    report_connections(&cx.transport, &mut raft);
    for peer in cx.transport.peers().into_iter().filter_map(|peer| peer.member) {
        let announcement = cx.raft.announcement_of(peer.node);
        raft.step(Input::Announcement { from: peer.node, announcement });
    }
    cx.raft = raft;
}

/// Tells a new Raft core about the connections that predate it.
fn report_connections(transport: &Transport, raft: &mut Raft) {
    for peer in transport.peers().into_iter().filter_map(|peer| peer.member) {
        raft.step(Input::Connected(peer));
    }
}

/// Restores the replicated state from the newest snapshot, and starts the applier, the task that
/// runs the state machine. Also determines how far this member may have applied the log before the
/// restart, so that reads never return an older state. `policy` applies to a new database with
/// data that the cluster never had.
async fn start_applier(
    replica: Box<dyn AnyReplica>,
    policy: UnknownDatabase,
    system: &system::SharedState,
    env: &Environment,
    storage: &mut OpenedStorage,
    raft: &mut Raft,
    metrics: &Arc<MetricsRecorder>,
) -> Result<StateMachineParts, OpenError> {
    // Entries that were lost to corruption may have been applied before the restart.
    let lost_commit = lost_commit_index(storage, raft);

    // After a power loss the saved commit index may be too low, so any entry that the log has or
    // has lost may have been applied.
    let lost_last = storage.lost_entries().map_or(Index(0), |(_, lost)| lost.index);
    system.set_last_index_at_start(durable_state(storage)?.last.max(lost_commit).max(lost_last));

    // `stored` is the last entry in the application's database, if there is a database. With a
    // `hold`, that database must get no entries yet, and has not loaded the snapshot.
    let OpenedReplica { replica, identity, hold, stored } =
        open_replica(replica, policy, system, env, storage, raft).await?;
    let snapshot = storage.snapshot.as_ref().filter(|_| hold.is_none());
    let applied = snapshot.map_or(Index(0), |snapshot| snapshot.meta.last.index);

    let mut floor = lost_commit;
    if let Some(stored) = stored {
        storage.check_covers(stored)?;
        // The database has applied the entry, so it is committed even if the hint is older.
        raft.step(Input::Committed(stored));
        floor = floor.max(stored.index);
    }
    // Local reads wait until the applier has reached this index.
    let read_floor = raft.status_summary().committed.max(floor);

    let clock = Arc::clone(&env.clock);
    let metrics = Arc::clone(metrics);
    let state_kind = if stored.is_some() { StateKind::Database } else { StateKind::Memory };
    let (report_sender, reports) = mpsc::unbounded_channel();
    let mut applier = ApplierHandle::start(
        replica,
        state_kind,
        applied,
        read_floor,
        clock,
        metrics,
        report_sender,
    );
    if hold.is_some() {
        applier.set_hold(hold);
    }

    // A database overwrites the receipts that a snapshot covers. If that snapshot is lost, another
    // data member can supply a copy of the database.
    if let Some(stored) = stored
        && storage.may_have_lost_snapshot()
        && !is_only_data_member(storage.wal.identity().member, raft.configuration())
    {
        applier.expect_missing_receipts(stored.index);
    }
    Ok(StateMachineParts { applier, reports, identity })
}

fn is_only_data_member(me: MemberId, configuration: &Configuration) -> bool {
    let ids = configuration.members().map(|(member, _)| member.id);
    ids.filter(|id| !configuration.is_witness(*id)).eq([me])
}

/// Returns the commit index that was saved to disk (the commit hint) if it is beyond the end of the
/// log, which happens after a loss of entries to corruption. Otherwise returns 0.
fn lost_commit_index(storage: &OpenedStorage, raft: &Raft) -> Index {
    storage
        .commit_hint
        .committed_entries()
        .first()
        .filter(|committed| **committed > raft.status_summary().last)
        .map_or(Index(0), |committed| committed.index)
}

/// A replica that is ready for the applier task.
struct OpenedReplica {
    replica: Box<dyn AnyReplica>,
    identity: IdentityCheck,
    /// The reason, if any, why the replica's database must not get entries yet.
    hold: Option<Hold>,
    /// The last entry that the database contains, or `None` if the state is in memory.
    stored: Option<EntryId>,
}

/// Checks that the storage belongs to the replica's state machine, and loads the newest snapshot
/// into the replica. The application's code runs on a blocking thread.
async fn open_replica(
    mut replica: Box<dyn AnyReplica>,
    policy: UnknownDatabase,
    system: &system::SharedState,
    env: &Environment,
    storage: &OpenedStorage,
    raft: &Raft,
) -> Result<OpenedReplica, OpenError> {
    let home = storage.home(system.name(), &env.disk);
    let snapshot = storage.snapshot.clone();
    let me = storage.wal.identity().member;

    // The storage records which state machine it belongs to. With an empty log, that record counts
    // only if the member has applied entries before.
    let recorded = identity::load(&*env.disk, me)?;
    let history = History::of(raft);
    let recorded = recorded.filter(|record| record.is_established || history != History::Empty);

    let is_alone = is_only_data_member(me, raft.configuration());

    let open = move || {
        let snapshot = snapshot.as_ref();
        let (identity, hold) =
            IdentityCheck::open(&mut *replica, &home.disk, recorded, history, snapshot, policy)?;

        // A hold is a reason why the database must not get any data yet.
        let mut result = replica.open(home, snapshot.filter(|_| hold.is_none()));
        if result.is_ok() && hold == Some(Hold::Lost) {
            result =
                Err(ReplicaError::Lost("the database lacks the cluster's initial data".into()));
        }

        match result {
            // Another data member can supply a copy of the database.
            Err(ReplicaError::Lost(reason)) if !is_alone => {
                tracing::warn!(node = me.node.0, "{reason}");
                let hold = Some(Hold::Lost);
                Ok(OpenedReplica { replica, identity, hold, stored: Some(EntryId::ZERO) })
            }
            result => result.map(|stored| OpenedReplica { replica, identity, hold, stored }),
        }
    };
    run_blocking(open).await.map_err(replica_error)
}

/// Starts the transport. The peers come from the log's configuration if that includes this member.
/// Otherwise the log predates this member's joining, and the peers come from the topology file.
async fn start_transport(
    config: &mut Config,
    env: &Environment,
    me: MemberId,
    raft: &mut Raft,
    repair_links: Option<Links>,
) -> Result<(Links, PeerAccess), OpenError> {
    // Reuse the transport of a log repair, which has consumed the events of its connections.
    if let Some((transport, inbound)) = repair_links {
        report_connections(&transport, raft);
        return Ok(((transport, inbound), PeerAccess::default()));
    }

    let configuration = raft.configuration();
    let (peers, access) = if configuration.contains(me) {
        (configured_peers(config, configuration)?, PeerAccess::new(configuration.clone()))
    } else {
        (peers_from_file(config), PeerAccess::default())
    };

    publish_island_addresses(config, env, [configuration]);
    // Handshakes compare the epoch, a number that identifies the cluster's history.
    let epoch = epoch_of(configuration);
    let links = Transport::start(transport_config(config, env, me, epoch, peers).await?)?;
    Ok((links, access))
}

/// Logs startup facts that the configuration file does not reveal: that the member waits for a
/// cluster, or that the file's member list is outdated.
fn log_start(config: &Config, me: MemberId, configuration: &Configuration) {
    let node = config.node;
    if configuration.is_empty() && config.start == Start::Join {
        let incarnation = IncarnationNumber(me.incarnation.0);
        tracing::info!(node, %incarnation, "waiting to be added to the cluster");
    }
    if configuration.is_empty() && config.start == Start::Bootstrap {
        tracing::info!(node, "waiting for all members to start, to form the cluster");
    }

    let differs_from_file = |members: Vec<Member>| members != config.topology.members;
    if !configuration.is_empty() && topology_members(configuration).is_ok_and(differs_from_file) {
        tracing::info!(
            node,
            "the members in the file differ from the replicated configuration, which takes \
             precedence; the file's addresses are used as a fallback"
        );
    }
}

/// Runs the driver on a new task. `stopped` receives the stop reason once the disk is closed.
fn spawn(driver: Driver, disk: Arc<TrackedDisk>, stopped: watch::Sender<Option<Stop>>) {
    // Create the guard outside the task, because the task may be dropped before its first poll.
    let (status, leader_changed) = driver.status.channels();
    let report = driver.cx.report.clone();
    let guard =
        StopGuard { status, report, leader_changed, stopped, stop: None, is_polling: false };

    tokio::task::spawn(async move {
        // The guard is declared first, so it is dropped after the driver.
        let mut guard = guard;
        let mut run = pin!(driver.run());
        // Only a panic in `poll` leaves `is_polling` set, which tells the guard why the task ended.
        let run = poll_fn(|cx| {
            guard.is_polling = true;
            probe::emit(|| Probe::DriverPolled { is_running: true });
            let poll = run.as_mut().poll(cx);
            probe::emit(|| Probe::DriverPolled { is_running: false });
            guard.is_polling = false;
            poll
        });
        guard.stop = Some(run.await);

        disk.wait_until_idle().await;
        // This is the last reference, so the disk is closed here.
        drop(disk);
    });
}

/// A guard that reports the stop reason to the node's handles when it is dropped.
struct StopGuard {
    report: SharedReport,
    status: watch::Sender<Status>,
    leader_changed: Arc<Notify>,
    stopped: watch::Sender<Option<Stop>>,
    /// The driver's result, once the driver has returned.
    stop: Option<Stop>,
    /// Whether the driver is being polled. Only a panic leaves this flag set.
    is_polling: bool,
}

impl Drop for StopGuard {
    /// Publishes the driver's stop reason. If the driver never returned one, it either panicked or
    /// was dropped with its runtime, so this method also marks the status as stopped.
    fn drop(&mut self) {
        let stop = self.stop.take().unwrap_or_else(|| {
            let (stop, reason) = if self.is_polling {
                let reason = "the driver panicked; see its message";
                (Stop::Fault(reason.into()), reason)
            } else {
                (Stop::Shutdown, "its tokio runtime was shut down")
            };
            self.status.send_modify(|status| {
                status.role = "stopped".into();
                status.leader = None;
                status.stopped.get_or_insert_with(|| reason.into());
                self.report.write().status.clone_from(status);
            });
            stop
        });

        self.stopped.send_replace(Some(stop));
        self.leader_changed.notify_waiters();
    }
}
