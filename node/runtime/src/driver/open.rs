//! Node startup. `start` recovers the storage, starts the transport, and spawns the driver's task.
//! The task reports the reason for its stop even if the driver panics or the runtime drops the
//! task.

use super::Driver;
use super::context::capability_table::CapabilityTable;
use super::context::start_policy::{StartMode, StartPolicy, UnknownDatabase};
use super::context::{Context, ContextParts};
use super::housekeeping::Housekeeping;
use super::inbox::{ExternalChannels, Inbox};
use super::lifecycle::initial_version::InitialVersion;
use super::lifecycle::restoration::Restoration;
use super::lifecycle::{Startup, StoredProgress};
use super::log::Log;
use super::log::rollbacks::RollbackDetector;
use super::log::writer::LogWriter;
use super::machine::Machine;
use super::machine::applier_handle::{ApplierHandle, Hold, StateKind};
use super::machine::identity::{History, IdentityCheck};
use super::machine::initial_state::StoredCopy;
use super::machine::snapshots::SnapshotManager;
use super::machine::stamps::StampSetup;
use super::peers::Peers;
use super::peers::access::PeerAccess;
use super::peers::fetch::Fetcher;
use super::report::status::Reporter;
use super::requests::Requests;
use super::requests::request::DriverRequest;
use crate::cluster::capabilities::Capabilities;
use crate::cluster::member_info::epoch_of;
use crate::cluster::topology::Member;
use crate::config::Config;
use crate::config::blocking::run_blocking;
use crate::config::environment::Environment;
use crate::config::mark::{MARK, move_from};
use crate::config::metrics::MetricsRecorder;
use crate::config::stop::Stop;
use crate::health::report::SharedReport;
use crate::health::status::Status;
use crate::messages::identity::MachineName;
use crate::state::applier::{AnyReplica, Report};
use crate::state::replica::ReplicaError;
use crate::state::system;
use crate::state::witness::Stateless;
use crate::storage::island::publish_island_addresses;
use crate::storage::links::{
    Links, addresses_from_file, configured_peers, peers_from_file, topology_members,
    transport_config,
};
use crate::storage::member_files::MemberFiles;
use crate::storage::open::corruption::open_or_repair;
use crate::storage::open::{
    OpenError, OpenedStorage, check_unformed, core_settings, create_raft, initial_system_state,
    replica_error,
};
use crate::storage::promise::PromiseRecord;
use crate::storage::tracked::TrackedDisk;
use crate::storage::witness::{check_kind, check_marker};
use crate::storage::{mark, previous_run};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{
    Boot, Configuration, EntryId, Index, Input, MemberId, Output, Raft, SnapshotMeta, Stored,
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
    pub(crate) machine: MachineName,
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

impl DriverHandle {
    fn new(
        driver: &Driver,
        requests: mpsc::Sender<DriverRequest>,
        stopped: watch::Receiver<Option<Stop>>,
    ) -> Self {
        let cx = &driver.cx;
        let (status, leader_changed) = driver.reporter.channels();
        Self {
            me: cx.me,
            machine: cx.capabilities.machine.clone(),
            stopped,
            metrics: Arc::clone(&cx.metrics),
            requests,
            status: status.subscribe(),
            report: cx.report.clone(),
            leader_changed,
            system: Arc::clone(&cx.system),
            unknown_peers: cx.transport.accept_non_member_requests(),
            founder_delay: driver.startup.sole_founder_delay(cx),
        }
    }
}

/// A factory that combines the application's state machine with the system state into a replica.
pub(crate) type ReplicaFactory =
    Box<dyn FnOnce(Arc<system::SharedState>) -> Box<dyn AnyReplica> + Send>;

/// Opens the storage, starts the transport, and spawns the driver. `config` must be valid. `own` is
/// what the member declares to its peers.
pub(crate) async fn start(
    config: Config,
    env: Environment,
    progress: watch::Sender<Status>,
    policy: StartPolicy,
    own: Capabilities,
    make_replica: ReplicaFactory,
) -> Result<DriverHandle, OpenError> {
    // Count the disk's background jobs, so that a stop or a failed start can wait for them.
    let disk = TrackedDisk::new(env.disk);
    let (stop_sender, stopped) = watch::channel(None);
    let env = Environment { disk: Arc::clone(&disk.disk), ..env };

    match open(config, env, progress, policy, own, make_replica, stopped).await {
        Ok((driver, handle)) => {
            spawn(driver, disk, stop_sender);
            Ok(handle)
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
    progress: watch::Sender<Status>,
    policy: StartPolicy,
    own: Capabilities,
    make_replica: ReplicaFactory,
    stopped: watch::Receiver<Option<Stop>>,
) -> Result<(Driver, DriverHandle), OpenError> {
    let metrics = Arc::<MetricsRecorder>::default();
    let (storage, repair_links) = open_or_repair(&mut config, &env, &metrics, &progress).await?;
    if policy.start_mode(config.start) == StartMode::Bootstrap {
        check_unformed(&config, &storage)?;
    }

    let me = storage.wal.identity().member;
    let mut files = load_files(&config, &env, me)?;
    let restoration = Restoration::open(&env, &storage, &files).await?;
    let (boot_id, mut raft) = restore_core(&config, &env, &storage, &mut files)?;

    let system = initial_system_state(&config, &env, raft.configuration());
    let initial_version =
        InitialVersion::open(&config, &*env.disk, &storage, &files, &system, own)?;

    let replica =
        if config.is_witness() { Box::new(Stateless) } else { make_replica(Arc::clone(&system)) };
    let unknown = policy.unknown_database;
    let replica = open_replica(replica, unknown, &system, &env, &storage, &files, &raft).await?;
    let stamps = stamp_setup(replica.executable, &storage, &files);
    let (applier, reports, identity) = start_applier(replica, &env, &storage, &mut raft, &metrics)?;
    restoration.check_machine(&identity.own.machine)?;
    identity.claim_storage(&config, &*env.disk, me)?;
    probe::emit(|| Probe::Started { raft: &raft, is_witness: config.is_witness() });

    let ((transport, inbound), access) =
        start_transport(&mut config, &env, me, &mut raft, repair_links).await?;
    transport.set_fallback_addresses(addresses_from_file(&config));

    let capabilities = CapabilityTable::new(own, identity.own.machine.clone(), &files.capabilities);
    let context =
        ContextParts { capabilities, config, env, me, boot_id, raft, transport, system, metrics };
    let (mut cx, disk_events) = Context::new(context);
    log_outdated_file(&cx);

    let stored = StoredProgress::new(&storage, &files, restoration, initial_version)?;
    let rollbacks = RollbackDetector::new(&files);
    let access = access.with_stored(storage.last_membership_index(), files.endorsements);
    let committed = cx.raft.status_summary().committed;
    let writer = LogWriter::new(storage.wal, storage.commit_hint, committed, files.promise);
    let snapshots = SnapshotManager::new(storage.snapshots, storage.snapshot, applier.state_kind());
    let (sender, requests) = mpsc::channel(cx.config.inbox_requests_max);
    let fetcher = Fetcher::new(sender.downgrade());

    let mut driver = Driver {
        inbox: Inbox::new(disk_events, reports, ExternalChannels { inbound, requests }),
        output: Output::default(),
        housekeeping: Housekeeping::new(&cx),
        log: Log { writer, rollbacks },
        machine: Machine::new(&mut cx, applier, snapshots, identity, stamps),
        requests: Requests::default(),
        peers: Peers::start(&mut cx, access, fetcher, files.capabilities),
        startup: Startup::new(&cx, policy, stored),
        reporter: Reporter::default(),
        cx,
    };

    // The handle subscribes first, so that the first status counts as a change.
    let handle = DriverHandle::new(&driver, sender, stopped);
    driver.publish_status(None);
    Ok((driver, handle))
}

/// Reads the small files of the storage, which first takes over any mark of a new cluster.
fn load_files(config: &Config, env: &Environment, me: MemberId) -> Result<MemberFiles, OpenError> {
    if let Some(directory) = &config.directory {
        move_from(directory, || mark::save(&*env.disk))
            .map_err(|error| OpenError::of_disk("moving", MARK, error))?;
    }
    Ok(MemberFiles::load(&*env.disk, me)?)
}

/// Creates the Raft core, and passes it all that the storage has recorded before the restart.
fn restore_core(
    config: &Config,
    env: &Environment,
    storage: &OpenedStorage,
    files: &mut MemberFiles,
) -> Result<(Boot, Raft), OpenError> {
    let me = storage.wal.identity().member;
    let boot_id = Boot(env.entropy.draw());
    let mut raft = create_raft(config, me, boot_id, env.entropy.draw(), storage, files.metadata())?;
    files.promise.save(&*env.disk, &mut raft)?;

    // A witness's log has no commands, so it must never serve as the log of a data member.
    check_kind(config, me, raft.configuration()).map_err(OpenError::Config)?;
    check_marker(config, &*env.disk, files)?;
    Ok((boot_id, raft))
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

/// Starts the applier, the task that runs the state machine. Its reads never return an older state
/// than before the restart.
fn start_applier(
    replica: OpenedReplica,
    env: &Environment,
    storage: &OpenedStorage,
    raft: &mut Raft,
    metrics: &Arc<MetricsRecorder>,
) -> Result<(ApplierHandle, mpsc::UnboundedReceiver<Report>, IdentityCheck), OpenError> {
    // Entries that were lost to corruption may have been applied before the restart.
    let lost_commit = lost_commit_index(storage, raft);

    // `stored` is the last entry in the application's database, if there is a database. With a
    // `hold`, that database must get no entries yet, and has not loaded the snapshot.
    let OpenedReplica { replica, identity, hold, stored, .. } = replica;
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
    let node = storage.wal.identity().member.node.0;
    let (mut applier, reports) =
        ApplierHandle::start(node, replica, state_kind, applied, read_floor, clock, metrics);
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
    Ok((applier, reports, identity))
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
    /// The id of the executable, if the state machine makes stamps.
    executable: Option<u32>,
}

/// Finds the stamp and the types of the previous run.
fn stamp_setup(
    executable: Option<u32>,
    storage: &OpenedStorage,
    files: &MemberFiles,
) -> StampSetup {
    let in_log = |(entry, _): &(EntryId, _)| storage.wal.term(entry.index) == Some(entry.term);
    let stored = storage.commit_hint.stamp().filter(in_log);
    StampSetup {
        executable,
        stored: stored.and_then(|(_, data)| postcard::from_bytes(&data).ok()),
        recorded_types: files.identity.as_ref().and_then(|it| it.machine.types.clone()),
    }
}

/// Checks that the storage belongs to the replica's state machine, and loads the newest snapshot
/// into the replica. The application's code runs on a blocking thread.
async fn open_replica(
    mut replica: Box<dyn AnyReplica>,
    policy: UnknownDatabase,
    system: &system::SharedState,
    env: &Environment,
    storage: &OpenedStorage,
    files: &MemberFiles,
    raft: &Raft,
) -> Result<OpenedReplica, OpenError> {
    let previous_run = previous_run::read(storage, raft.status_summary().committed);
    let me = storage.wal.identity().member;
    system.resume(me, previous_run, files.isolation.clone());

    let home = storage.home(system.name(), &env.disk);
    let snapshot = storage.snapshot.clone();

    // The storage records which state machine it belongs to. With an empty log, that record counts
    // only if the member has applied entries before.
    let recorded = files.identity.clone();
    let history = History::of(raft);
    let recorded = recorded.filter(|record| record.is_established || history != History::Empty);

    let is_alone = is_only_data_member(me, raft.configuration());

    let state = files.initial_state.clone();
    let open = move || {
        let copy = StoredCopy { disk: &*home.disk, me, state };
        let snapshot = snapshot.as_ref();
        let (identity, hold) = IdentityCheck::open(
            &mut *replica,
            &home.disk,
            recorded,
            history,
            copy,
            snapshot,
            policy,
        )?;
        let is_database = identity.own.machine.is_database;
        if hold == Some(Hold::Lost) && is_alone && !is_database {
            let problem = "the log applies to another initial state than this build's";
            return Err(ReplicaError::Mismatch(format!("{problem}; pass the original one")));
        }

        // A hold is a reason why the database must not get any data yet.
        let mut result = replica.open(home, snapshot.filter(|_| hold.is_none()));
        if result.is_ok() && is_database && hold == Some(Hold::Lost) {
            result =
                Err(ReplicaError::Lost("the database lacks the cluster's initial data".into()));
        }

        let executable = replica.executable();
        match result {
            // Another data member can supply a copy of the database.
            Err(ReplicaError::Lost(reason)) if !is_alone => {
                tracing::warn!(node = me.node.0, "{reason}");
                let hold = Some(Hold::Lost);
                let stored = Some(EntryId::ZERO);
                Ok(OpenedReplica { replica, identity, hold, stored, executable })
            }
            result => {
                result.map(|stored| OpenedReplica { replica, identity, hold, stored, executable })
            }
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

/// Logs if the member list of the topology file is outdated.
fn log_outdated_file(cx: &Context) {
    let config = &cx.config;
    let node = config.node;
    let configuration = cx.raft.configuration();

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
fn spawn(driver: Driver, disk: TrackedDisk, stopped: watch::Sender<Option<Stop>>) {
    // Create the guard outside the task, because the task may be dropped before its first poll.
    let (status, leader_changed) = driver.reporter.channels();
    let guard = StopGuard { status, leader_changed, stopped, stop: None, is_polling: false };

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
            });
            stop
        });

        self.stopped.send_replace(Some(stop));
        self.leader_changed.notify_waiters();
    }
}
