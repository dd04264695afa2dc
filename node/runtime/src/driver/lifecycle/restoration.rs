//! Forms a cluster from a staged backup. This is a variant of the bootstrap in `formation`:
//!
//! 1. A member with a backup announces `Staged` instead of `Ready`, which older builds ignore.
//! 2. Once all members are ready and the fingerprints match, the lowest id with a backup chooses
//!    the `Origin`: the configuration, a random epoch, and an index from its wall clock.
//! 3. That founder saves the backup as a snapshot with this metadata. Before that is durable, a
//!    crash has no effect. Afterwards, an ordinary start completes the work.
//! 4. It responds to each further announcement with the origin, and the others do the same.
//!
//! A witness or a member without a disk has no backup, and gets a snapshot from the first leader.

use crate::cluster::control::ControlMessage;
use crate::cluster::identity::MachineName;
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::members::StorageKind;
use crate::cluster::origin::{Fingerprint, Origin};
use crate::config::blocking::run_blocking;
use crate::config::environment::Environment;
use crate::config::stop::Stop;
use crate::config::{Config, Start};
use crate::driver::context::Context;
use crate::driver::context::file_writer::FileWriter;
use crate::driver::machine::snapshots::SnapshotManager;
use crate::storage::index_jump::{clock_warning, may_start_epoch};
use crate::storage::open::{OpenError, OpenedStorage, is_unused};
use crate::storage::restore::first_snapshot_meta;
use crate::storage::staged_files::{self, Progress, StagedBackup};
use holm_raft_core::{Index, MemberId, NodeId, bug, quorum};
use holm_wal::Snapshot;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The number of ticks for which a member keeps announcing itself before it stops for a mismatch,
/// so that its peers notice the mismatch too.
const MISMATCH_TICKS: u64 = 300;

/// The steps from a staged backup to a cluster, in their order.
#[derive(Default)]
enum Phase {
    /// The member has no backup to restore.
    #[default]
    Idle,
    /// The member announces its backup, and waits for the origin.
    Staged(StagedBackup),
    /// The origin is known, and the next tick starts to save it.
    Agreed { staged: StagedBackup, origin: Origin },
    /// A job saves the origin and the first snapshot.
    Saving { fingerprint: Fingerprint, origin: Origin, job: oneshot::Receiver<io::Result<()>> },
    /// The member belongs to the restored cluster, and tells the other founders its origin.
    Restored(Origin),
}

/// A member's part in restoring a cluster.
#[derive(Default)]
pub(crate) struct Restoration {
    phase: Phase,
    /// What each peer has last announced.
    announced: BTreeMap<NodeId, Option<Fingerprint>>,
    /// The tick since which a peer has had a backup that this member lacks.
    mismatch_since: Option<u64>,
    /// A staged backup that is removed once the member durably belongs to a cluster.
    obsolete: Option<Fingerprint>,
    remover: FileWriter,
}

impl Restoration {
    /// Loads what the storage holds of a restore. A staged backup makes the member bootstrap.
    pub(crate) async fn open(
        config: &mut Config,
        env: &Environment,
        storage: &OpenedStorage,
    ) -> Result<Self, OpenError> {
        let me = storage.wal.identity().member;
        let failure =
            |source| holm_wal::Error::Io { doing: "reading", name: "the storage".into(), source };

        let mut restoration = Self::default();
        let progress = staged_files::progress(&*env.disk).map_err(failure)?;
        if progress == Progress::NotStaged {
            return Ok(restoration);
        }

        // An origin without its snapshot was never sent to a peer, so it is not loaded.
        if is_unused(storage)? {
            let disk = Arc::clone(&env.disk);
            let staged = run_blocking(move || staged_files::load(&*disk)).await;
            if let Some(staged) = staged.map_err(OpenError::Storage)? {
                let fingerprint = staged.fingerprint;
                tracing::info!(node = config.node, %fingerprint, "found a staged backup");
                config.start = Start::Bootstrap;
                restoration.phase = Phase::Staged(staged);
            }
            return Ok(restoration);
        }

        if let Some(origin) = staged_files::load_origin(&*env.disk, me).map_err(failure)? {
            restoration.phase = Phase::Restored(origin);
        }
        if let Progress::Staged(fingerprint) = progress {
            restoration.retire(fingerprint);
        }
        Ok(restoration)
    }

    /// Refuses a program that runs another state machine than the staged backup names.
    pub(crate) fn check_machine(&self, own: &MachineName) -> Result<(), OpenError> {
        let Phase::Staged(staged) = &self.phase else { return Ok(()) };
        match staged.backup.header().machine() {
            Some(other) if !other.matches(own) => Err(OpenError::State(format!(
                "the staged data belongs to {other}, but the program runs {own}; start the \
                 cluster's own program, or stage other data"
            ))),
            _ => Ok(()),
        }
    }

    /// Whether this member is forming a cluster from its staged backup. Meanwhile, the Raft core
    /// gets no messages, and so writes nothing.
    pub(crate) const fn is_staged(&self) -> bool {
        self.fingerprint().is_some()
    }

    /// Whether this member knows its cluster, and is saving the first snapshot.
    pub(crate) const fn is_installing(&self) -> bool {
        matches!(self.phase, Phase::Agreed { .. } | Phase::Saving { .. })
    }

    /// Whether any member has staged a backup, which rules out forming an empty cluster.
    pub(crate) fn is_requested(&self) -> bool {
        bug!(EmptyFounderIgnoresBackups => return self.is_staged());
        self.is_staged() || self.announced.values().any(Option::is_some)
    }

    /// The message with which this member announces that it is ready to form the cluster.
    pub(crate) fn announcement(&self, cx: &Context) -> ControlMessage {
        match self.fingerprint() {
            Some(fingerprint) => ControlMessage::Staged(fingerprint),
            None => ControlMessage::Ready(cx.storage_kind()),
        }
    }

    /// Records that a peer is ready, but has no backup.
    pub(crate) fn on_ready(&mut self, cx: &Context, from: NodeId, storage: StorageKind) {
        let is_news = self.announced.insert(from, None) != Some(None);
        if is_news && self.is_staged() && needs_backup(cx, from, storage) {
            tracing::warn!(
                node = cx.config.node,
                "member {from} has not staged the backup; stage it there, and restart that member"
            );
        }
    }

    /// Records a peer's backup, or tells the peer about the cluster if that exists.
    pub(crate) fn on_staged(&mut self, cx: &Context, from: MemberId, fingerprint: Fingerprint) {
        let configuration = cx.raft.configuration();
        if configuration.is_empty() {
            self.announced.insert(from.node, Some(fingerprint));
            return;
        }

        // Data members accept neither response from a witness.
        if cx.is_witness {
            return;
        }

        // Only the founders may start from the backup, and only until the next disaster recovery.
        let applies = |origin: &Origin| {
            let founders = &origin.meta.configuration;
            founders.contains(from) && epoch_of(founders) == epoch_of(configuration)
        };
        let response = match &self.phase {
            Phase::Restored(origin) if applies(origin) => {
                ControlMessage::Restored(Box::new(origin.clone()))
            }
            _ => ControlMessage::FormedWithoutYou,
        };
        cx.send_control(from.node, &response);
    }

    /// Chooses the origin if this member is the founder, and all `members` that need the backup
    /// have it.
    pub(crate) fn on_all_ready(
        &mut self,
        cx: &Context,
        members: Vec<(MemberId, MemberInfo)>,
    ) -> Result<(), Stop> {
        let Phase::Staged(staged) = &self.phase else { return Ok(()) };
        let holders = members.iter().filter(|(id, info)| needs_backup(cx, id.node, info.storage));
        let holders: Vec<NodeId> = holders.map(|(id, _)| id.node).collect();

        let has_backup = |node: &NodeId| {
            let announced = self.announced.get(node).copied().flatten();
            *node == cx.me.node || announced.is_some_and(|other| self.matches(other))
        };
        if holders.iter().min() != Some(&cx.me.node) || !holders.iter().all(has_backup) {
            return Ok(());
        }

        // The others can vote only after a leader has sent them its snapshot.
        if holders.len() < quorum::majority(members.len()) {
            return Err(Stop::Refused(
                "a restore needs a majority of members that store the data on disk; leave those \
                 without a disk out of the topology, and add them afterwards"
                    .into(),
            ));
        }

        if let Some(warning) = clock_warning(staged.backup.index(), cx.env.clock.wall_time()) {
            tracing::warn!(node = cx.config.node, "{warning}");
        }
        let meta = first_snapshot_meta(staged.backup.header().meta(), &cx.env, members);
        let meta = meta.map_err(|error| Stop::Refused(error.to_string()))?;
        let origin = Origin { fingerprint: staged.fingerprint, meta };
        self.agree_on(origin);
        Ok(())
    }

    /// Adopts the origin that another member has sent, if this member still waits for one.
    pub(crate) fn on_restored(
        &mut self,
        cx: &Context,
        from: NodeId,
        origin: Origin,
    ) -> Result<(), Stop> {
        let is_valid =
            origin.meta.configuration.is_voter(cx.me) && may_start_epoch(origin.meta.last);
        if !is_valid || !matches!(self.phase, Phase::Staged(_)) {
            return Ok(());
        }

        // This member's backup may have been replaced since the founder compared it.
        if !self.matches(origin.fingerprint) {
            return Err(self.mismatch(from, origin.fingerprint));
        }
        self.agree_on(origin);
        Ok(())
    }

    /// Stops a forming member if a peer has staged a backup that this member lacks.
    pub(crate) fn check_peers(&mut self, cx: &Context) -> Result<(), Stop> {
        if !needs_backup(cx, cx.me.node, cx.storage_kind()) {
            return Ok(());
        }

        let mut backups =
            self.announced.iter().filter_map(|(node, other)| Some((*node, (*other)?)));
        let Some((peer, other)) = backups.find(|(_, other)| !self.matches(*other)) else {
            self.mismatch_since = None;
            return Ok(());
        };

        let since = *self.mismatch_since.get_or_insert(cx.ticks());
        if cx.ticks() < since + MISMATCH_TICKS { Ok(()) } else { Err(self.mismatch(peer, other)) }
    }

    /// Gives up the staged backup until the next start, because a cluster exists already.
    pub(crate) fn abandon(&mut self, cx: &Context) {
        let Phase::Staged(StagedBackup { fingerprint, .. }) = self.phase else { return };
        tracing::warn!(
            node = cx.config.node,
            "the staged backup is not used, because the cluster exists; to replace that cluster, \
             stop all members, empty their storage, and stage the backup on each"
        );
        self.retire(fingerprint);
        self.phase = Phase::Idle;
    }

    /// Saves the first snapshot once the origin is known. Returns the snapshot when it has become
    /// durable.
    pub(crate) fn advance(
        &mut self,
        cx: &Context,
        snapshots: &mut SnapshotManager,
    ) -> Result<Option<Snapshot>, Stop> {
        self.remove_obsolete(cx)?;

        if let Phase::Agreed { staged, origin } = &self.phase {
            let job = save(cx, snapshots, staged, origin);
            self.phase =
                Phase::Saving { fingerprint: staged.fingerprint, origin: origin.clone(), job };
        }

        let Phase::Saving { fingerprint, origin, job } = &mut self.phase else { return Ok(None) };
        let result = match job.try_recv() {
            Ok(result) => result,
            Err(TryRecvError::Empty) => return Ok(None),
            Err(TryRecvError::Closed) => Err(io::Error::other("the disk's thread ended")),
        };
        result.map_err(|error| {
            let hint = "check the disk and its free space, then restart";
            Stop::Disk(format!("restoring the staged backup failed: {error}; {hint}"))
        })?;

        let fingerprint = *fingerprint;
        self.phase = Phase::Restored(origin.clone());
        self.retire(fingerprint);
        Ok(Some(snapshots.adopt_first()))
    }

    fn agree_on(&mut self, origin: Origin) {
        self.phase = match std::mem::take(&mut self.phase) {
            Phase::Staged(staged) => Phase::Agreed { staged, origin },
            other => other,
        };
    }

    fn retire(&mut self, fingerprint: Fingerprint) {
        self.obsolete = Some(fingerprint);
        self.remover.request();
    }

    fn remove_obsolete(&mut self, cx: &Context) -> Result<(), Stop> {
        let Some(fingerprint) = self.obsolete else { return Ok(()) };
        if self.remover.is_idle() || cx.raft.status().durable == Index(0) {
            return Ok(());
        }

        self.remover.advance(cx, &staged_files::marker_name(fingerprint), || {
            let disk = Arc::clone(&cx.env.disk);
            Box::new(move || staged_files::retire(&*disk, fingerprint))
        })
    }

    const fn fingerprint(&self) -> Option<Fingerprint> {
        match &self.phase {
            Phase::Staged(staged) | Phase::Agreed { staged, .. } => Some(staged.fingerprint),
            Phase::Saving { fingerprint, .. } => Some(*fingerprint),
            Phase::Idle | Phase::Restored(_) => None,
        }
    }

    /// Whether this member has staged the backup with the fingerprint `other`.
    fn matches(&self, other: Fingerprint) -> bool {
        bug!(BackupsNotCompared => return self.is_staged());
        self.fingerprint() == Some(other)
    }

    fn mismatch(&self, peer: NodeId, other: Fingerprint) -> Stop {
        let own = self.fingerprint().map_or_else(|| "none".to_owned(), |own| own.to_string());
        Stop::Refused(format!(
            "the members have staged different data: member {peer} has {other}, and this member \
             has {own}; stage the same file on each (`holm restore --stage`, or the import), and \
             start them again"
        ))
    }
}

/// Whether a member stores the data on a disk, and so must stage the backup.
fn needs_backup(cx: &Context, node: NodeId, storage: StorageKind) -> bool {
    let is_witness = cx.config.topology.witness().is_some_and(|witness| witness.id == node.0);
    storage == StorageKind::Disk && !is_witness
}

/// Starts the job that makes this member part of the cluster that begins at `origin`.
fn save(
    cx: &Context,
    snapshots: &SnapshotManager,
    staged: &StagedBackup,
    origin: &Origin,
) -> oneshot::Receiver<io::Result<()>> {
    tracing::info!(node = cx.config.node, "forming the cluster from the staged backup");
    let save_snapshot = snapshots.first_job(origin.meta.clone(), staged.backup.epoch_start());

    // The origin comes first, because a member with the snapshot must be able to tell the others.
    let disk = Arc::clone(&cx.env.disk);
    let me = cx.me;
    let origin = origin.clone();
    let job = move || staged_files::save_origin(&*disk, me, &origin).and_then(|()| save_snapshot());

    cx.run_disk_job(Box::new(job))
}
