//! Decides how a member starts on corrupt storage. The first applicable strategy is used:
//!
//! 1. If the snapshot covers the corrupt entries, the member discards them.
//! 2. If the member has no peers, it refuses to start. Only an operator can accept the loss.
//! 3. If intact entries follow the corrupt ones, the member fetches the corrupt entries from its
//!    peers, because it may have the only copy of the later ones.
//! 4. Otherwise the member keeps the entries before the corruption, records the loss, and starts. A
//!    leader then replicates the rest (`holm_raft_core::Stored::lost`).

use super::repair::{PeerRepair, Repaired};
use super::{OpenError, OpenedStorage, open_or_create};
use crate::cluster::members::IncarnationNumber;
use crate::config::Config;
use crate::config::environment::Environment;
use crate::config::metrics::{CorruptFile, MetricsRecorder};
use crate::health::status::{Role, Status};
use crate::storage::links::Links;
use holm_raft_core::{Configuration, EntryId};
use holm_state::digest::digest;
use holm_wal::{Error, Identity, Options, Salvage, Snapshot, Snapshots, Wal};
use std::sync::Arc;
use tokio::sync::watch;

/// Opens the storage, and repairs it first if it is corrupt. The repair tries these steps in order:
/// discard corrupt segments that the snapshot covers, fetch the corrupt entries from peers, and
/// salvage the entries before the corruption. The only member of a cluster fails instead of losing
/// entries.
///
/// Also returns the transport if the repair has started one. `progress` receives a status only
/// while the member waits for its peers, or if it refuses to start.
pub(crate) async fn open_or_repair(
    config: &mut Config,
    env: &Environment,
    metrics: &MetricsRecorder,
    progress: &watch::Sender<Status>,
) -> Result<(OpenedStorage, Option<Links>), OpenError> {
    let mut peer_repair = PeerRepair::default();
    let storage = loop {
        let error = match open_or_create(config, env) {
            Err(OpenError::Log(error)) if is_corruption(&error) => error,
            storage => break storage?,
        };

        let diagnosis = Diagnosis::analyze(config, env, error)?;
        tracing::error!(node = config.node, "{}", diagnosis.explanation(config));
        // A corrupt snapshot is counted after the loop.
        if !matches!(diagnosis.error, Error::SnapshotDamaged { .. }) {
            metrics.record_corruption(CorruptFile::Log);
        }

        if diagnosis.discard_covered_segments(config, env)? {
            continue;
        }

        // Without a peer, only an operator can accept the loss of entries.
        if diagnosis.is_only_member(config) && !diagnosis.is_lossless() {
            let stopped = Some(diagnosis.explanation(config));
            progress.send_replace(Status { stopped, ..diagnosis.status(config, Role::Stopped) });
            return Err(diagnosis.error.into());
        }

        let configuration = &diagnosis.configuration;
        if !diagnosis.is_lossless() && PeerRepair::is_possible(config, env, configuration) {
            progress.send_replace(diagnosis.status(config, Role::Repairing));
            let last = diagnosis.last_lost_entry();
            if peer_repair.repair(config, env, last, configuration).await? == Repaired::Yes {
                continue;
            }
        }

        // A member that may have forgotten a vote could vote twice, so it must not start.
        let Some(salvage) = diagnosis.salvage.filter(|salvage| !salvage.is_irreparable()) else {
            return Err(diagnosis.error.into());
        };
        salvage.apply()?;
        break open_or_create(config, env)?;
    };

    for name in storage.snapshots.corrupt_files() {
        tracing::error!(node = config.node, "{name} is corrupt; a new snapshot will replace it");
        metrics.record_corruption(CorruptFile::Snapshot);
    }
    Ok((storage, peer_repair.into_links()))
}

/// Whether a log error indicates corruption, which a repair may be able to fix.
pub(crate) const fn is_corruption(error: &Error) -> bool {
    // `Absent` occurs if only discarded segments are left, and no sync point.
    matches!(
        error,
        Error::Damaged { .. }
            | Error::Missing { .. }
            | Error::Absent
            | Error::SnapshotDamaged { .. }
    )
}

/// Whether a log with this identity belongs to the configured cluster and member.
pub(super) fn is_own_log(config: &Config, identity: Identity) -> bool {
    identity.cluster == digest(config.cluster.as_bytes()) && identity.member.node.0 == config.node
}

/// An analysis of corrupt storage: the error, and the data that can be salvaged.
pub(crate) struct Diagnosis {
    pub(crate) error: Error,
    /// The plan for rebuilding the log from its intact entries. `None` if no file identifies the
    /// log.
    pub(crate) salvage: Option<Salvage>,
    /// The newest intact snapshot.
    pub(crate) snapshot: Option<Snapshot>,
    /// The newest intact configuration, or an empty one if there is none.
    pub(crate) configuration: Configuration,
}

impl Diagnosis {
    /// Analyzes storage that failed to open with `error`, without modifying it.
    pub(crate) fn analyze(
        config: &Config,
        env: &Environment,
        error: Error,
    ) -> Result<Self, OpenError> {
        let (_, snapshot, _) = Snapshots::open_checked(Arc::clone(&env.disk))?;

        let options = Options { segment_bytes: config.segment_bytes };
        let start = snapshot.as_ref().map(|snapshot| snapshot.meta.log_start());
        let salvage = match Salvage::plan_unchecked(&env.disk, options, start) {
            Ok(salvage) if is_own_log(config, salvage.identity()) => Some(salvage),
            Err(Error::Absent) => None,
            // The log belongs to another member or cluster, so report the original error.
            Ok(_) => return Err(error.into()),
            Err(error) => return Err(error.into()),
        };

        // Use the newest configuration in the salvageable entries, or else the snapshot's.
        let configuration = match salvage.as_ref().and_then(Salvage::configuration) {
            Some(entry) => Configuration::decode(entry.data.clone())
                .map_err(|source| Error::Configuration { entry: entry.id, source })?,
            None => snapshot
                .as_ref()
                .map(|intact| intact.meta.configuration.clone())
                .unwrap_or_default(),
        };
        Ok(Self { error, salvage, snapshot, configuration })
    }

    /// Whether this member is known to be the only member of its cluster.
    fn is_only_member(&self, config: &Config) -> bool {
        // A lost membership change may have added other members.
        if self.salvage.as_ref().is_some_and(Salvage::has_lost_membership_change) {
            return false;
        }

        // If no configuration has survived, rely on the topology file.
        if self.configuration.is_empty() {
            return config.topology.members.iter().all(|member| member.id == config.node);
        }
        self.configuration.members().all(|(member, _)| member.id.node.0 == config.node)
    }

    /// The plan for rebuilding the log, if the member may run on the result.
    fn safe_salvage(&self) -> Option<&Salvage> {
        self.salvage.as_ref().filter(|salvage| !salvage.is_irreparable())
    }

    /// The log's last entry before the corruption, if that entry is known and cannot be salvaged.
    fn last_lost_entry(&self) -> Option<EntryId> {
        self.safe_salvage().and_then(Salvage::lost)
    }

    /// Whether the log can be rebuilt without losing an entry.
    fn is_lossless(&self) -> bool {
        self.safe_salvage().is_some() && self.last_lost_entry().is_none()
    }

    /// Deletes the log segments up to and including the last corrupt one, if the newest intact
    /// snapshot covers their entries and the log belongs to this member. Returns whether any
    /// segments were deleted.
    fn discard_covered_segments(&self, config: &Config, env: &Environment) -> Result<bool, Error> {
        let Some(snapshot) = &self.snapshot else { return Ok(false) };
        let options = Options { segment_bytes: config.segment_bytes };
        let is_own_identity = |identity| is_own_log(config, identity);
        let start = snapshot.meta.log_start();

        match Wal::discard_corrupt_segments(&env.disk, options, start, is_own_identity) {
            // Discarding segments cannot fix a log with a missing file.
            Err(Error::Missing { .. }) => Ok(false),
            result => result,
        }
    }

    /// Explains to an operator which file is corrupt, which entries are lost, and how startup
    /// handles the loss.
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

        let Some(salvage) = self.safe_salvage() else {
            if self.is_only_member(config) {
                let remedy = self.remedy_without_peers(config);
                return format!("{cause}. The corruption may hide a vote or entries. {remedy}");
            }
            return format!(
                "{cause}. The corruption may hide a vote. Unless a snapshot or another member has \
                 the corrupt entries, replace this member or restore a backup"
            );
        };
        let Some(lost) = salvage.lost() else {
            return format!("{cause}. No entry is lost, and a start repairs the log");
        };

        let loss = describe_loss(salvage.kept(), lost);
        if !self.is_only_member(config) {
            return format!("{cause}. {loss}; a start fetches them from the other members");
        }

        let remedy = self.remedy_without_peers(config);
        format!("{cause}. {loss}, and no other member has them. {remedy}")
    }

    /// Advises a recovery only if it has what it needs: the log's identity and a configuration.
    fn remedy_without_peers(&self, config: &Config) -> String {
        let acceptance = if self.salvage.is_none() || self.configuration.is_empty() {
            "by moving the data directory aside".to_owned()
        } else {
            format!("with `holm recover --members {}` (`Recovery` in the library)", config.node)
        };
        format!("Restore a backup, or accept the loss {acceptance}")
    }

    /// Builds the status that the member reports while its corrupt storage prevents it from
    /// starting. The values come from `salvage`, the plan for rebuilding the log from its intact
    /// entries, and are 0 if there is no such plan.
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

/// Describes the entries that are missing from a log that now ends at `kept` and once ended at
/// `lost`.
pub(crate) fn describe_loss(kept: EntryId, lost: EntryId) -> String {
    format!("The entries after {} up to {} were durable and are lost", kept.index, lost.index)
}
