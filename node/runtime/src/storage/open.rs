//! Opening a storage: a start recovers what it holds, or creates a new log.

mod check;
pub(crate) mod corruption;
mod repair;

pub use check::{Checked, check};

use crate::cluster::digest::digest;
use crate::cluster::member_info::epoch_of;
use crate::config::edges::Edges;
use crate::config::{Config, Start, Storage, VerifyLog};
use crate::state::applier::AnyReplica;
use crate::state::system;
use holm_raft_core as raft;
use holm_raft_core::{
    Boot, Configuration, EntryId, Incarnation, Index, MemberId, NodeId, Partial, Raft, Restored,
    bug,
};
use holm_transport as transport;
use holm_wal::{
    CommitNote, Error, Identity, Lasts, Options, Recovered, Salvage, Snapshot, Snapshots, Wal,
};
use std::sync::Arc;

/// Why a node could not be opened. Unless the message says otherwise, nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The settings contradict each other.
    #[error("{0}")]
    Config(String),
    /// The log or the snapshots can't be read or created.
    #[error(transparent)]
    Log(#[from] holm_wal::Error),
    /// The storage belongs to another member or cluster, or can't be used as it is.
    #[error("{0}")]
    Storage(String),
    /// A snapshot of the given state can't be read back. The message names the type and what to
    /// change.
    #[error("{0}")]
    State(String),
    /// The address for the other members can't be bound.
    #[error("listening on {address} failed ({source}); is another node running there?")]
    Listen {
        /// The address.
        address: String,
        /// The system's error.
        source: std::io::Error,
    },
    /// The transport refused its settings.
    #[error(transparent)]
    Transport(#[from] transport::Error),
    /// A check of the storage has found corruption. The message says what a start does about it.
    #[error("{0}")]
    Corrupt(String),
}

/// Advice for when a cluster can't be formed. The binary substitutes its own flag.
pub const JOIN_INSTEAD: &str = "open it with `Start::Join`";

/// An opened storage.
pub(crate) struct OpenedStorage {
    pub(crate) wal: Wal,
    pub(crate) note: CommitNote,
    pub(crate) snapshots: Snapshots,
    pub(super) recovered: Option<Recovered>,
    pub(crate) snapshot: Option<Snapshot>,
    /// A partly received snapshot from a leader.
    receiving: Option<Partial>,
}

impl OpenedStorage {
    /// The last entry of the log, and of the log before it was salvaged, if it still lacks entries.
    pub(crate) fn loss(&self) -> Option<(EntryId, EntryId)> {
        let snapshot = self.snapshot.as_ref().map_or(EntryId::ZERO, |snapshot| snapshot.meta.last);
        Some((self.wal.last().max(snapshot), self.note.lost())).filter(|(kept, lost)| kept < lost)
    }
}

/// The edges of a node with this storage.
///
/// # Errors
/// If the storage can't be opened.
pub fn edges(storage: &Storage) -> Result<Edges, OpenError> {
    match storage {
        Storage::Disk(path) => Ok(Edges::in_directory(path)?),
        Storage::Memory => Ok(Edges::in_memory()),
    }
}

/// The system state at the start, before any entry is applied.
pub(crate) fn system_state(
    config: &Config,
    edges: &Edges,
    configuration: &Configuration,
) -> Arc<system::Shared> {
    let epoch = epoch_of(configuration);
    let system = system::Shared::new(Arc::clone(&edges.clock), &config.cluster, epoch);
    if let Some(ring) = config.session_secrets() {
        system.use_secrets(ring.clone());
    }
    Arc::new(system)
}

/// Restores the state from the snapshot, if there is one. Returns the index of its last entry.
pub(crate) fn restore(
    replica: &mut dyn AnyReplica,
    snapshot: Option<&Snapshot>,
) -> Result<Index, OpenError> {
    let Some(Snapshot { meta, data, .. }) = snapshot else {
        // If its first snapshot could not be read, the log would be compacted and the state lost.
        replica.check().map_err(|error| OpenError::State(error.to_string()))?;
        return Ok(Index(0));
    };
    let restored = replica.restore(data, meta.last.index, meta.time);
    restored.map_err(|error| OpenError::Storage(error.to_string()))?;
    Ok(meta.last.index)
}

/// Whether the storage has no log, and the commit note does not show that it had entries.
pub(crate) fn is_empty(config: &Config, edges: &Edges) -> Result<bool, Error> {
    if Wal::exists(&*edges.disk)? {
        return Ok(false);
    }
    match Salvage::plan(&edges.disk, Options { segment_bytes: config.segment_bytes }, None) {
        Ok(old) => Ok(old.lost().is_none() || !corruption::is_own(config, old.identity())),
        Err(Error::Absent) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Creates a log with a new incarnation in an empty storage.
fn create(config: &Config, edges: &Edges, options: Options) -> Result<OpenedStorage, OpenError> {
    let mut incarnation = Incarnation(edges.entropy.draw());
    bug!(MemoryComesBackAsBefore =>
        if edges.disk.lasts() == Lasts::AsLongAsTheProcess { incarnation.0 = config.node });
    let member = MemberId::new(NodeId(config.node), incarnation);
    let identity = Identity { cluster: digest(config.cluster.as_bytes()), member };
    let mut wal = Wal::create(Arc::clone(&edges.disk), options, identity)?;
    if config.verify_log == VerifyLog::Tail {
        wal.keep_footers();
    }
    let (snapshots, snapshot, receiving) = Snapshots::open(Arc::clone(&edges.disk))?;
    if snapshot.is_some() {
        let what = "this storage holds a snapshot but no log; restore the log, or empty it";
        return Err(OpenError::Storage(what.into()));
    }
    let note = CommitNote::of(&wal)?;
    Ok(OpenedStorage { wal, note, snapshots, recovered: None, snapshot, receiving })
}

/// Opens the storage. If it is empty, creates a log with a new incarnation.
pub(crate) fn find(config: &Config, edges: &Edges) -> Result<OpenedStorage, OpenError> {
    let options = Options { segment_bytes: config.segment_bytes };
    // The log files hold the hash of the name.
    let cluster = digest(config.cluster.as_bytes());
    if is_empty(config, edges)? {
        return create(config, edges, options);
    }
    let disk = Arc::clone(&edges.disk);
    let (wal, recovered) = match config.verify_log {
        VerifyLog::All => Wal::open(disk, options)?,
        VerifyLog::Tail => Wal::open_fast(disk, options)?,
    };
    let (snapshots, snapshot, receiving) = Snapshots::open_checked(Arc::clone(&edges.disk))?;
    let corrupt =
        snapshots.damaged().first().map(|name| Error::SnapshotDamaged { name: name.clone() });
    let reaches_back = recovered.check_snapshot(snapshot.as_ref().map(|snapshot| &snapshot.meta));
    reaches_back.map_err(|missing| corrupt.unwrap_or(missing))?;
    if recovered.identity.cluster != cluster {
        let what = format!(
            "this storage belongs to another cluster than {}; correct cluster, or choose another \
             storage",
            config.cluster
        );
        return Err(OpenError::Storage(what));
    }
    let node = recovered.identity.member.node.0;
    if node != config.node {
        let what = format!(
            "this storage belongs to member {node}, not to member {}; correct node, or choose \
             another storage",
            config.node
        );
        return Err(OpenError::Storage(what));
    }
    if let Some(torn) = &recovered.torn {
        tracing::warn!(
            node,
            segment = torn.segment,
            offset = torn.offset,
            "cut off a torn tail: a crash interrupted a write that is not known to be durable"
        );
    }
    let (note, recovered) = (CommitNote::of(&wal)?, Some(recovered));
    let found = OpenedStorage { wal, note, snapshots, recovered, snapshot, receiving };
    if config.start == Start::Bootstrap && is_formed(&found)? {
        let what = format!(
            "this storage holds member {node} of cluster {} already; {JOIN_INSTEAD}",
            config.cluster
        );
        return Err(OpenError::Storage(what));
    }
    Ok(found)
}

/// Whether the storage belongs to a cluster.
pub(crate) fn is_formed(found: &OpenedStorage) -> Result<bool, OpenError> {
    let had_entries = found.snapshot.is_some() || found.note.lost() != EntryId::ZERO;
    Ok(had_entries || !restored(found)?.configurations.is_empty())
}

/// The core, as it continues from this storage.
pub(crate) fn core(
    config: &Config,
    member: MemberId,
    boot: Boot,
    seed: u64,
    found: &OpenedStorage,
) -> Result<Raft, OpenError> {
    let settings = raft::Config {
        election_ticks: config.election_ticks,
        heartbeat_ticks: config.heartbeat_ticks,
        stalled_write_ticks: config.election_ticks.saturating_mul(4),
        snapshot_chunk_bytes: config.snapshot_chunk_bytes,
        // Four chunks.
        snapshot_inflight_bytes_max: config.snapshot_chunk_bytes.saturating_mul(4),
        tick_millis: u64::try_from(config.tick.as_millis()).unwrap_or(u64::MAX),
        ..raft::Config::new(member, boot, seed)
    };
    Raft::new(settings, restored(found)?).map_err(|error| OpenError::Config(error.to_string()))
}

pub(crate) fn restored(found: &OpenedStorage) -> Result<Restored, OpenError> {
    let Some(recovered) = &found.recovered else { return Ok(Restored::default()) };
    Ok(Restored {
        snapshot: found.snapshot.as_ref().map(|snapshot| snapshot.meta.clone()),
        receiving: found.receiving.clone(),
        ..recovered.restored(&found.wal)?
    })
}
