//! Decides how a member starts on a corrupt storage. The first of these that applies is done:
//!
//! 1. The snapshot covers the corrupt entries: the member drops them.
//! 2. The member is the only one: it refuses to start. Only an operator can accept the loss.
//! 3. Intact entries follow the corrupt ones: the member asks its peers for the corrupt entries
//!    (`repair.rs`), because it may have the only copy of the later ones.
//! 4. The member keeps the entries before the corruption, records the loss, and starts. A leader
//!    replaces the rest (`holm_raft_core::Raft::recall_loss`).

use super::repair::{PeerRepair, Repaired};
use super::{OpenError, OpenedStorage, find};
use crate::cluster::digest::digest;
use crate::cluster::members::IncarnationNumber;
use crate::cluster::status::{Role, Status};
use crate::config::Config;
use crate::config::edges::Edges;
use crate::config::measures::{Corrupt, Measures};
use crate::storage::links::Links;
use holm_raft_core::{Configuration, EntryId};
use holm_wal::{Error, Identity, Options, Salvage, Snapshot, Snapshots, Wal};
use std::sync::Arc;
use tokio::sync::watch;

/// Opens the storage, and repairs it first if it is corrupt. Returns the links to the other members
/// if the repair has opened them. `progress` gets a status only while the member waits for its
/// peers, and if it refuses to start.
pub(crate) async fn find_or_repair(
    config: &mut Config,
    edges: &Edges,
    measures: &Measures,
    progress: &watch::Sender<Status>,
) -> Result<(OpenedStorage, Option<Links>), OpenError> {
    let mut peers = PeerRepair::default();
    let found = loop {
        let error = match find(config, edges) {
            Err(OpenError::Log(error)) if is_corruption(&error) => error,
            found => break found?,
        };
        let diagnosis = Diagnosis::of(config, edges, error)?;
        tracing::error!(node = config.node, "{}", diagnosis.explanation(config));
        if !matches!(diagnosis.error, Error::SnapshotDamaged { .. }) {
            measures.found(Corrupt::Log);
        }
        if diagnosis.drop_segments(config, edges)? {
            continue;
        }
        if diagnosis.is_alone(config) && !diagnosis.is_lossless() {
            let stopped = Some(diagnosis.explanation(config));
            progress.send_replace(Status { stopped, ..diagnosis.status(config, Role::Stopped) });
            return Err(diagnosis.error.into());
        }
        if !diagnosis.is_lossless() && PeerRepair::is_possible(config, edges) {
            progress.send_replace(diagnosis.status(config, Role::Repairing));
            if peers.repair(config, edges, diagnosis.lost()).await? == Repaired::Yes {
                continue;
            }
        }
        let Some(salvage) = diagnosis.salvage else { return Err(diagnosis.error.into()) };
        salvage.apply()?;
        break find(config, edges)?;
    };
    for name in found.snapshots.damaged() {
        tracing::error!(node = config.node, "{name} is corrupt; a new snapshot will replace it");
        measures.found(Corrupt::Snapshot);
    }
    Ok((found, peers.into_links()))
}

/// Whether a storage that can't be opened for this reason may be repaired.
pub(crate) const fn is_corruption(error: &Error) -> bool {
    // A log is absent only if its commit note has outlived every segment.
    matches!(
        error,
        Error::Damaged { .. }
            | Error::Missing { .. }
            | Error::Absent
            | Error::SnapshotDamaged { .. }
    )
}

/// Whether a log belongs to the configured member.
pub(super) fn is_own(config: &Config, identity: Identity) -> bool {
    identity.cluster == digest(config.cluster.as_bytes()) && identity.member.node.0 == config.node
}

/// What is corrupt in a storage, and what can be kept.
pub(crate) struct Diagnosis {
    pub(crate) error: Error,
    /// `None` if the corruption may hide a vote.
    pub(crate) salvage: Option<Salvage>,
    /// The newest intact snapshot.
    pub(crate) snapshot: Option<Snapshot>,
    /// The newest intact configuration; empty if there is none.
    pub(crate) configuration: Configuration,
}

impl Diagnosis {
    /// Reads a storage that could not be opened because of this error. Changes nothing.
    pub(crate) fn of(config: &Config, edges: &Edges, error: Error) -> Result<Self, OpenError> {
        let (_, snapshot, _) = Snapshots::open_checked(Arc::clone(&edges.disk))?;
        let options = Options { segment_bytes: config.segment_bytes };
        let start = snapshot.as_ref().map(|snapshot| snapshot.meta.log_start());
        let salvage = match Salvage::plan(&edges.disk, options, start) {
            Ok(salvage) if is_own(config, salvage.identity()) => Some(salvage),
            Err(Error::Irreparable { .. } | Error::Absent) => None,
            Ok(_) => return Err(error.into()),
            Err(error) => return Err(error.into()),
        };
        let configuration = match salvage.as_ref().and_then(Salvage::configuration) {
            Some(entry) => Configuration::decode(entry.data.clone())
                .map_err(|source| Error::Configuration { entry: entry.id, source })?,
            None => {
                snapshot.iter().map(|it| it.meta.configuration.clone()).next().unwrap_or_default()
            }
        };
        Ok(Self { error, salvage, snapshot, configuration })
    }

    /// Whether the cluster has no other member.
    fn is_alone(&self, config: &Config) -> bool {
        if self.salvage.as_ref().is_some_and(Salvage::has_lost_membership_change) {
            return false;
        }
        if self.configuration.is_empty() {
            return config.topology.members.iter().all(|member| member.id == config.node);
        }
        self.configuration.members().all(|(member, _)| member.id.node.0 == config.node)
    }

    /// The last entry that the log had, if that is known and the entry can't be kept.
    fn lost(&self) -> Option<EntryId> {
        self.salvage.as_ref().and_then(Salvage::lost)
    }

    fn is_lossless(&self) -> bool {
        self.salvage.is_some() && self.lost().is_none()
    }

    /// Drops the segments up to the corrupt one if the snapshot covers them, which copies nothing.
    /// Returns whether it did.
    fn drop_segments(&self, config: &Config, edges: &Edges) -> Result<bool, Error> {
        let Some(snapshot) = &self.snapshot else { return Ok(false) };
        let options = Options { segment_bytes: config.segment_bytes };
        let is_own = |identity| is_own(config, identity);
        match Wal::give_up_damage(&edges.disk, options, snapshot.meta.log_start(), is_own) {
            Err(Error::Missing { .. }) => Ok(false),
            dropped => dropped,
        }
    }

    /// Says what is corrupt, what is lost, and what a start does about it.
    pub(crate) fn explanation(&self, config: &Config) -> String {
        let cause = match &self.error {
            Error::Damaged { segment, offset, reason, .. } => {
                format!("{segment} is corrupt at byte {offset}: {reason}")
            }
            Error::Missing { name } => format!("the log is corrupt: {name} is missing"),
            Error::Absent => "the log is corrupt: every segment is missing".to_owned(),
            Error::SnapshotDamaged { name } => format!("{name} is corrupt"),
            other => other.to_string(),
        };
        let Some(salvage) = &self.salvage else {
            return format!(
                "{cause}. The corruption may hide a vote. Unless a snapshot or another member has \
                 the corrupt entries, replace this member or restore a backup"
            );
        };
        let Some(lost) = salvage.lost() else {
            return format!("{cause}. No entry is lost, and a start repairs the log");
        };
        let loss = describe_loss(salvage.kept(), lost);
        if !self.is_alone(config) {
            return format!("{cause}. {loss}; a start fetches them from the other members");
        }
        let accept = if self.configuration.is_empty() {
            "by emptying the storage".to_owned()
        } else {
            format!("with `holm recover --members {}` (`Recovery` in the library)", config.node)
        };
        format!(
            "{cause}. {loss}, and no other member has them. Restore a backup, or accept the loss \
             {accept}"
        )
    }

    fn status(&self, config: &Config, role: Role) -> Status {
        let salvage = self.salvage.as_ref();
        let incarnation = salvage.map_or(0, |salvage| salvage.identity().member.incarnation.0);
        Status {
            cluster: config.cluster.clone(),
            node: config.node,
            incarnation: IncarnationNumber(incarnation),
            formed: true,
            role: role.name().into(),
            term: salvage.map_or(0, |salvage| salvage.hard_state().term.0),
            last: salvage.map_or(0, |salvage| salvage.kept().index.0),
            snapshot: self.snapshot.as_ref().map_or(0, |snapshot| snapshot.meta.last.index.0),
            ..Status::default()
        }
    }
}

/// Says which entries a log lacks that ends in `kept` and once ended in `lost`.
pub(crate) fn describe_loss(kept: EntryId, lost: EntryId) -> String {
    format!("The entries after {} up to {} were durable and are lost", kept.index, lost.index)
}
