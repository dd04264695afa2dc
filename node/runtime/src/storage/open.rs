//! Opens a member's storage at startup: recovers the existing log and snapshots, or creates a new
//! log.

pub(crate) mod corruption;
mod repair;

use super::is_disk_full;
use super::member_files::MemberFiles;
use crate::StateMachine;
use crate::cluster::member_info::epoch_of;
use crate::cluster::members::StorageKind;
use crate::config::environment::Environment;
use crate::config::{Config, Start, Storage, VerifyLog};
use crate::health::fault_tolerance::Layout;
use crate::state::applier::AnyReplica;
use crate::state::replica::database::Home;
use crate::state::replica::{Replica, ReplicaError};
use crate::state::system;
use crate::storage::links::configured_peers;
use crate::storage::witness::{check_kind, check_marker};
use corruption::{Diagnosis, describe_loss, is_corruption};
use holm_raft_core as raft;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{
    Boot, Configuration, EntryId, Incarnation, Index, MemberId, Metadata, NodeId, Partial, Raft,
    Restored, Stored, bug,
};
use holm_state::digest::digest;
use holm_state::durable::receipts::Owner;
use holm_state::machine::STORE_NAME;
use holm_transport as transport;
use holm_wal::{
    CommitHint, Disk, Durability, Error, Identity, Options, Recovered, Salvage, Snapshot,
    Snapshots, Wal,
};
use std::io::ErrorKind;
use std::sync::Arc;

/// The error of opening a node. Unless the message states otherwise, the storage is unchanged.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// The log or the snapshots cannot be read or created.
    #[error(transparent)]
    Log(#[from] holm_wal::Error),
    /// The storage belongs to another member or cluster, or cannot be used in its current state.
    #[error("{0}")]
    Storage(String),
    /// The state machine is unusable: its snapshots cannot be decoded again, its build is too old
    /// for the stored state, or its database has failed or does not belong to the storage. The
    /// message names the fix.
    #[error("{0}")]
    State(String),
    /// The address for connections from peers cannot be bound.
    #[error("listening on {address} failed ({source}); use a free port of this machine")]
    Listen {
        /// The listen address.
        address: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The transport rejected its configuration.
    #[error(transparent)]
    Transport(#[from] transport::Error),
    /// A storage check has found corruption. The message describes how starting the member would
    /// handle it.
    #[error("{0}")]
    Corrupt(String),
}

impl OpenError {
    /// Returns the error of a failed disk. Callers take `Storage` for the wrong storage, or for one
    /// that already has a cluster, and so would not simply try again.
    pub(crate) fn of_disk(doing: &'static str, name: &str, source: std::io::Error) -> Self {
        Self::Log(holm_wal::Error::Io { doing, name: name.into(), source })
    }
}

holm_state::debug_with_message!(
    OpenError: Config, Log, Storage, State, Listen, Transport, Corrupt
);

/// The hint for a member that cannot bootstrap because its cluster exists. The `holm` binary
/// replaces this text in error messages with advice for its command line.
pub const JOIN_HINT: &str = "open it with `Start::Join`";
/// The same for a member whose storage is empty.
pub const WAIT_HINT: &str = "open it with `Start::Join` or `join_if_formed(true)`";

/// A leader transfers its leadership once a write has stalled for this many election timeouts.
const STALLED_WRITE_TIMEOUTS: u32 = 4;
/// The maximum number of snapshot chunks in flight to one follower.
const INFLIGHT_CHUNKS_MAX: u64 = 4;

/// The opened log, commit hint and snapshots of a member.
pub(crate) struct OpenedStorage {
    pub(crate) wal: Wal,
    pub(crate) commit_hint: CommitHint,
    pub(crate) snapshots: Snapshots,
    pub(super) recovered: Option<Recovered>,
    pub(crate) snapshot: Option<Snapshot>,
    /// A partially received snapshot from a leader.
    receiving: Option<Partial>,
}

impl OpenedStorage {
    /// The index of the newest stored configuration that includes this member, if any.
    pub(crate) fn last_membership_index(&self) -> Option<Index> {
        let me = self.wal.identity().member;
        let meta = self.snapshot.as_ref().map(|snapshot| &snapshot.meta);
        let mut last = meta
            .filter(|meta| meta.configuration.contains(me))
            .map(|meta| meta.configuration_index);

        for entry in &self.recovered.as_ref()?.configurations {
            if Configuration::decode(entry.data.clone()).is_ok_and(|decoded| decoded.contains(me)) {
                last = last.max(Some(entry.id.index));
            }
        }
        last
    }

    /// Returns what the state machine's database needs to know about this storage: the cluster and
    /// member that own it, and the `disk` for temporary files.
    pub(crate) fn home(&self, cluster: &str, disk: &Arc<dyn Disk>) -> Home {
        Home { owner: Owner::new(cluster, self.wal.identity().member), disk: Arc::clone(disk) }
    }

    /// Checks that the log contains `stored`, the last entry that the database contains. Otherwise
    /// new commands would get indexes that the database treats as applied. Entries that were lost
    /// to corruption are exempt, because a leader replicates the same entries again.
    pub(crate) fn check_covers(&self, stored: EntryId) -> Result<(), OpenError> {
        let snapshot = self.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.last.index);
        if stored.index <= snapshot.max(self.commit_hint.lost().index)
            || self.wal.term(stored.index) == Some(stored.term)
        {
            return Ok(());
        }

        let problem = format!(
            "the database contains entry {}, which the log lacks: the storage was reverted or has \
             lost durable writes",
            stored.index
        );
        Err(OpenError::State(ReplicaError::unusable_database(&problem).to_string()))
    }

    /// Whether corruption may have destroyed a snapshot that was newer than the opened one.
    pub(crate) fn may_have_lost_snapshot(&self) -> bool {
        !self.snapshots.corrupt_files().is_empty() || self.commit_hint.lost() != EntryId::ZERO
    }

    /// If the log still lacks entries that were lost to corruption, returns its current last entry
    /// and its last entry before the corruption.
    pub(crate) fn lost_entries(&self) -> Option<(EntryId, EntryId)> {
        let snapshot = self.snapshot.as_ref().map_or(EntryId::ZERO, |snapshot| snapshot.meta.last);

        let kept = self.wal.last().max(snapshot);
        let lost = self.commit_hint.lost();

        // Entry ids compare by term and then by index. Nothing is lacking once the log or the
        // snapshot has reached the recorded end of the lost entries.
        (kept < lost).then_some((kept, lost))
    }
}

/// Creates the system environment for a node with the given storage.
///
/// # Errors
/// Fails if the storage directory cannot be opened.
pub fn system_environment(storage: &Storage) -> Result<Environment, OpenError> {
    match storage {
        Storage::Disk(path) => Ok(Environment::in_directory(path)?),
        Storage::Memory => Ok(Environment::in_memory()),
    }
}

/// Creates the initial system state, before any entry is applied.
pub(crate) fn initial_system_state(
    config: &Config,
    env: &Environment,
    configuration: &Configuration,
) -> Arc<system::SharedState> {
    let epoch = epoch_of(configuration);
    let system = system::SharedState::new(Arc::clone(&env.clock), &config.cluster, epoch);
    if let Some(ring) = config.session_secrets() {
        system.set_secrets(ring.clone());
    }
    Arc::new(system)
}

/// Converts a failure to load the state. An undecodable command or snapshot counts as a problem of
/// the storage, and any other failure as a problem of the state machine.
pub(crate) fn replica_error(error: ReplicaError) -> OpenError {
    match error {
        ReplicaError::Command { .. } | ReplicaError::Snapshot { .. } => {
            OpenError::Storage(error.to_string())
        }
        _ => OpenError::State(error.to_string()),
    }
}

/// Whether the storage is empty, so that a new log may be created in it.
///
/// Storage without log segments may still have a commit hint, a separate file that records how far
/// the log once reached. If that file shows that this member had entries, the storage is corrupt
/// rather than empty.
pub(crate) fn is_storage_empty(config: &Config, env: &Environment) -> Result<bool, Error> {
    if Wal::has_segments(&*env.disk)? {
        return Ok(false);
    }

    // `Salvage::plan` changes nothing. It reads the remaining files, and reports whose log they
    // belonged to (`identity`) and the last entry that is now missing (`lost`).
    match Salvage::plan(&env.disk, Options { segment_bytes: config.segment_bytes }, None) {
        Ok(salvage) => {
            // The storage is empty if no entry is missing. It also counts as empty if the leftover
            // files are from another member or cluster, because this member has then lost nothing.
            Ok(salvage.lost().is_none() || !corruption::is_own_log(config, salvage.identity()))
        }
        // No file of a log remains.
        Err(Error::Absent) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Creates a log with a new incarnation in empty storage.
fn create_storage(
    config: &Config,
    env: &Environment,
    options: Options,
) -> Result<OpenedStorage, OpenError> {
    let mut incarnation = Incarnation(env.entropy.draw());
    bug!(MemoryComesBackAsBefore =>
        if env.disk.lasts() == Durability::AsLongAsTheProcess { incarnation.0 = config.node });
    let member = MemberId::new(NodeId(config.node), incarnation);
    let identity = Identity { cluster: digest(config.cluster.as_bytes()), member };

    let mut wal = Wal::create(Arc::clone(&env.disk), options, identity)?;
    if config.verify_log == VerifyLog::Tail {
        // Write an index for each full segment, so that a later start need not read the segment.
        wal.keep_footers();
    }

    let (snapshots, snapshot, receiving) = Snapshots::open(Arc::clone(&env.disk))?;
    if snapshot.is_some() {
        let message =
            "this storage holds a snapshot but no log; restore the log, or move it all aside";
        return Err(OpenError::Storage(message.into()));
    }

    let commit_hint = CommitHint::for_wal(&wal)?;
    Ok(OpenedStorage { wal, commit_hint, snapshots, recovered: None, snapshot, receiving })
}

/// Opens the log and the snapshots, and checks that they belong to the configured cluster and
/// member. If the storage is empty, creates a log with a new incarnation.
pub(crate) fn open_or_create(
    config: &Config,
    env: &Environment,
) -> Result<OpenedStorage, OpenError> {
    let options = Options { segment_bytes: config.segment_bytes };
    if is_storage_empty(config, env)? {
        return create_storage(config, env, options);
    }

    let (wal, recovered) = open_log(config, &env.disk, options)?;
    let (mut snapshots, mut snapshot, mut receiving) =
        Snapshots::open_checked(Arc::clone(&env.disk))?;

    // Fail if entries are missing between the snapshot and the log. If a snapshot is corrupt,
    // report that as the cause.
    let corrupt =
        snapshots.corrupt_files().first().map(|name| Error::SnapshotDamaged { name: name.clone() });
    let coverage = recovered.check_snapshot(snapshot.as_ref().map(|snapshot| &snapshot.meta));
    coverage.map_err(|missing| corrupt.unwrap_or(missing))?;

    check_owner(config, recovered.identity)?;

    // A transfer that lacks only its rename is finished here, so that the driver need not wait.
    if let Some(complete) = receiving.take_if(|partial| partial.stored == partial.length) {
        let name = "the leader's snapshot".to_owned();
        let finish = snapshots.finish_job(complete.meta.last);
        finish().map_err(|source| Error::Io { doing: "renaming", name, source })?;
        (snapshots, snapshot, receiving) = Snapshots::open_checked(Arc::clone(&env.disk))?;
    }

    let node = config.node;
    if let Some(torn) = &recovered.torn {
        tracing::warn!(
            node,
            segment = torn.segment,
            offset = torn.offset,
            "truncated a torn tail: a crash interrupted a write that is not known to be durable; \
             no action is needed"
        );
    }

    let commit_hint = CommitHint::for_wal(&wal)?;
    let recovered = Some(recovered);
    Ok(OpenedStorage { wal, commit_hint, snapshots, recovered, snapshot, receiving })
}

/// Refuses an explicit bootstrap on storage that belongs to a cluster.
pub(crate) fn check_unformed(config: &Config, storage: &OpenedStorage) -> Result<(), OpenError> {
    if !is_formed(storage)? {
        return Ok(());
    }

    let Config { node, cluster, .. } = config;
    Err(OpenError::Storage(format!(
        "this storage holds member {node} of cluster {cluster} already; {JOIN_HINT}"
    )))
}

/// Opens an existing log, even if the disk has no space to rewrite its end.
fn open_log(
    config: &Config,
    disk: &Arc<dyn Disk>,
    options: Options,
) -> Result<(Wal, Recovered), Error> {
    let first_attempt = match config.verify_log {
        VerifyLog::All => Wal::open(Arc::clone(disk), options.clone()),
        VerifyLog::Tail => Wal::open_fast(Arc::clone(disk), options.clone()),
    };
    if !matches!(&first_attempt, Err(Error::Io { source, .. }) if is_disk_full(source)) {
        return first_attempt;
    }

    bug!(FullDiskPreventsStart => return first_attempt);
    let (mut wal, recovered) = match Wal::open_without_space(Arc::clone(disk), options) {
        Err(Error::Io { source, .. }) if source.kind() == ErrorKind::Unsupported => {
            return first_attempt;
        }
        result => result?,
    };
    if config.verify_log == VerifyLog::Tail {
        wal.keep_footers();
    }
    Ok((wal, recovered))
}

/// Fails unless a log with this identity belongs to the configured cluster and member.
fn check_owner(config: &Config, identity: Identity) -> Result<(), OpenError> {
    // The log files store a hash of the cluster name.
    if identity.cluster != digest(config.cluster.as_bytes()) {
        let message = format!(
            "this storage belongs to a cluster other than {}; correct cluster, or choose another \
             storage",
            config.cluster
        );
        return Err(OpenError::Storage(message));
    }

    let node = identity.member.node.0;
    if node != config.node {
        let message = format!(
            "this storage belongs to member {node}, not to member {}; correct node, or choose \
             another storage",
            config.node
        );
        return Err(OpenError::Storage(message));
    }
    Ok(())
}

/// Whether the storage belongs to a formed cluster: it has a snapshot or a configuration entry, or
/// it records that entries were lost to corruption.
pub(crate) fn is_formed(storage: &OpenedStorage) -> Result<bool, OpenError> {
    // `lost()` is the last entry that was lost to corruption, or `EntryId::ZERO` if none was.
    let had_entries = storage.snapshot.is_some() || storage.commit_hint.lost() != EntryId::ZERO;
    Ok(had_entries || !durable_state(storage)?.configurations.is_empty())
}

/// Whether the storage has recorded nothing of any cluster, not even a term.
pub(crate) fn is_unused(storage: &OpenedStorage) -> Result<bool, OpenError> {
    let state = durable_state(storage)?;
    Ok(!is_formed(storage)? && state.hard_state.term.0 == 0 && state.receiving.is_none())
}

/// Creates the Raft core from the configuration and the recovered storage.
pub(crate) fn create_raft(
    config: &Config,
    member: MemberId,
    boot_id: Boot,
    seed: u64,
    storage: &OpenedStorage,
    metadata: Metadata,
) -> Result<Raft, OpenError> {
    let mut stored = Stored::new(durable_state(storage)?, metadata);
    storage.commit_hint.restore(&mut stored);

    let settings = core_settings(config, member, boot_id, seed);
    Raft::start(settings, stored).map_err(|error| OpenError::Config(error.to_string()))
}

/// Derives the settings of the Raft core from the member's configuration.
pub(crate) fn core_settings(
    config: &Config,
    member: MemberId,
    boot_id: Boot,
    seed: u64,
) -> raft::Config {
    // `limit::value` returns the default, unless the simulator has lowered that limit.
    let defaults = raft::Config::new(member, boot_id, seed);
    raft::Config {
        election_ticks: config.election_ticks,
        heartbeat_ticks: config.heartbeat_ticks,
        stalled_write_ticks: config.election_ticks.saturating_mul(STALLED_WRITE_TIMEOUTS),
        snapshot_chunk_bytes: config.snapshot_chunk_bytes,
        snapshot_inflight_bytes_max: config
            .snapshot_chunk_bytes
            .saturating_mul(INFLIGHT_CHUNKS_MAX),
        tick_millis: u64::try_from(config.tick.as_millis()).unwrap_or(u64::MAX),
        append_entries_max: limit::value(Limit::AppendEntries, defaults.append_entries_max),
        inflight_appends_max: limit::value(Limit::InflightAppends, defaults.inflight_appends_max),
        inflight_bytes_max: limit::value(Limit::InflightBytes, defaults.inflight_bytes_max),
        uncommitted_bytes_max: limit::value(
            Limit::UncommittedBytes,
            defaults.uncommitted_bytes_max,
        ),
        forwarded_requests_max: limit::value(
            Limit::ForwardedRequests,
            defaults.forwarded_requests_max,
        ),
        ..defaults
    }
}

/// Collects the durable state from which the Raft core resumes: the recovered log, the newest
/// snapshot, and any partially received snapshot.
pub(crate) fn durable_state(storage: &OpenedStorage) -> Result<Restored, OpenError> {
    // A newly created log has no recovered state.
    let Some(recovered) = &storage.recovered else { return Ok(Restored::default()) };
    Ok(Restored {
        snapshot: storage.snapshot.as_ref().map(|snapshot| snapshot.meta.clone()),
        receiving: storage.receiving.clone(),
        ..recovered.restored(&storage.wal)?
    })
}

/// The result of a successful storage check: the member can start on this storage.
#[derive(Debug)]
#[non_exhaustive]
pub struct StorageReport {
    /// The index of the last entry, if there is one.
    pub last: Option<Index>,
    /// The file names of corrupt snapshots that are not needed, because the log or another snapshot
    /// covers them.
    pub corrupt_snapshots: Vec<String>,
    /// Describes the storage's state machine if that is another program's, and was not checked.
    pub other_program: Option<String>,
    /// The losses that the cluster would not survive even with all members up, and corrupt files
    /// without which the member can start.
    pub warnings: Vec<String>,
}

/// Reads and verifies the log and the snapshots in the same way as startup does, and restores
/// `state` from them.
///
/// # Errors
/// Returns [`OpenError::Corrupt`] if the log needs a repair, even if startup would repair it
/// automatically.
pub fn check_storage<S: StateMachine>(
    config: &Config,
    env: &Environment,
    state: S,
) -> Result<StorageReport, OpenError> {
    config.check().map_err(OpenError::Config)?;
    let storage = match open_or_create(config, env) {
        Err(OpenError::Log(error)) if is_corruption(&error) => {
            return Err(OpenError::Corrupt(
                Diagnosis::analyze(config, env, error)?.explanation(config),
            ));
        }
        storage => storage?,
    };

    if config.start == Start::Bootstrap {
        check_unformed(config, &storage)?;
    }

    let me = storage.wal.identity().member;
    let files = MemberFiles::load(&*env.disk, me)?;

    // An alarm is a file that marks the storage as rolled back or diverged.
    if let Some(alarm) = files.alarm {
        return Err(OpenError::Corrupt(alarm.describe(config.node, None)));
    }

    if is_unused(&storage)? {
        super::staged_files::load(&*env.disk)?;
    }

    // This Raft core never runs, so its boot id and seed are arbitrary.
    let raft = create_raft(config, me, Boot(1), 1, &storage, files.metadata())?;
    let configuration = raft.configuration();

    // A witness's log has no commands, so a data member must not use it. For a witness,
    // `check_marker` would only create the file that marks its storage.
    check_kind(config, me, configuration).map_err(OpenError::Config)?;
    if !config.is_witness() {
        check_marker(config, &*env.disk, &files)?;
    }

    let other_program = check_state(config, env, &storage, &files, configuration, state)?;

    if configuration.contains(me) {
        // Only validate the members and their keys.
        configured_peers(config, configuration)?;
    }

    if let Some((kept, lost)) = storage.lost_entries() {
        let loss = describe_loss(kept, lost);
        return Err(OpenError::Corrupt(format!(
            "the log was corrupt. {loss}; a leader replaces them"
        )));
    }

    let last = Some(durable_state(&storage)?.last).filter(|last| last.0 > 0);
    let corrupt_snapshots = storage.snapshots.corrupt_files().to_vec();
    let mut warnings = fault_tolerance_warnings(config, configuration);
    for name in files.corrupt {
        warnings.push(format!("the file `{name}` is corrupt, and is ignored; check the disk"));
    }
    Ok(StorageReport { last, corrupt_snapshots, other_program, warnings })
}

/// Checks that `state` can be restored from the newest snapshot. Only a snapshot that may belong to
/// the built-in key-value store is decoded. Returns a description of any other state machine.
fn check_state<S: StateMachine>(
    config: &Config,
    env: &Environment,
    storage: &OpenedStorage,
    files: &MemberFiles,
    configuration: &Configuration,
    state: S,
) -> Result<Option<String>, OpenError> {
    let system = initial_system_state(config, env, configuration);
    let home = storage.home(&config.cluster, &env.disk);

    // A file in the storage may record the name of its state machine.
    if let Some(identity) = &files.identity
        && (identity.machine.is_database || identity.machine.name != STORE_NAME)
    {
        return Ok(Some(identity.machine.to_string()));
    }

    // A witness has no state.
    if config.is_witness() {
        return Ok(None);
    }

    let mut replica = Replica::new(state, system);
    let Err(error) = AnyReplica::open(&mut replica, home, storage.snapshot.as_ref()) else {
        return Ok(None);
    };
    if files.identity.is_some() {
        return Err(replica_error(error));
    }

    // The checksums match, and this build reads the store of every release that recorded no name.
    Ok(Some("another state machine than this build's key-value store".into()))
}

/// Describes the losses that the cluster would not survive even with all members up. Until there is
/// a replicated configuration, the members are those of the topology file.
fn fault_tolerance_warnings(config: &Config, configuration: &Configuration) -> Vec<String> {
    let layout = if configuration.is_empty() {
        let is_in_memory = |id| id == config.node && config.storage == Storage::Memory;
        let storage = |id| if is_in_memory(id) { StorageKind::Memory } else { StorageKind::Disk };
        Layout::of_topology(&config.topology, storage)
    } else {
        // Judge the members by the roles that they will have once any change is complete.
        Layout::new(&config.topology, configuration).settled()
    };
    layout.planned().warnings()
}
