//! Marker files that keep the alarm of a rollback or a divergence until an operator has decided
//! which data to keep. The peer that revealed the fault may be gone after a restart.

use super::marker;
use super::record_file::remove_if_present;
use crate::cluster::error::LOST_DATA;
use holm_wal::Disk;
use std::io;

/// A fault of a member's storage that the storage itself does not show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Alarm {
    RolledBack,
    Diverged,
}

impl Alarm {
    const ALL: [Self; 2] = [Self::RolledBack, Self::Diverged];

    pub(crate) const fn file_name(self) -> &'static str {
        match self {
            Self::RolledBack => "rolled-back",
            Self::Diverged => "diverged",
        }
    }

    /// Returns the alarm whose marker file exists, if any.
    pub(crate) fn load(disk: &dyn Disk) -> io::Result<Option<Self>> {
        Ok(Self::find(&disk.list()?))
    }

    pub(super) fn find(names: &[String]) -> Option<Self> {
        holm_raft_core::bug!(AlarmForgottenOnRestart => return None);
        Self::ALL.into_iter().find(|alarm| names.iter().any(|name| name == alarm.file_name()))
    }

    /// Durably creates the marker file.
    pub(crate) fn save(self, disk: &dyn Disk) -> io::Result<()> {
        if Self::load(disk)? != Some(self) {
            marker::create(disk, self.file_name())?;
        }
        disk.sync_directory()
    }

    /// Durably removes the marker files of all alarms.
    pub(crate) fn clear(disk: &dyn Disk) -> io::Result<()> {
        for alarm in Self::ALL {
            remove_if_present(disk, alarm.file_name())?;
        }
        disk.sync_directory()
    }

    /// Describes the alarm of the member `node` and its remedy, for an operator. Without
    /// `evidence`, the description refers to the marker file.
    pub(crate) fn describe(self, node: u64, evidence: Option<String>) -> String {
        let evidence = evidence.unwrap_or_else(|| format!("see the file `{}`", self.file_name()));
        let problem = match self {
            Self::RolledBack => format!(
                "{LOST_DATA}: {evidence}. Its disk holds an older copy, or \
                 lost synced data. Start it on the newest copy of its storage"
            ),
            Self::Diverged => format!(
                "has diverged: {evidence}. It refuses linearizable reads and writes, and may have \
                 the only copy of acknowledged writes. Recover the cluster from this member"
            ),
        };

        format!(
            "member {node} {problem}, or move its data directory aside, start it, and replace the \
             member (`Change::Replace`, or `holm members replace {node}`)"
        )
    }
}
