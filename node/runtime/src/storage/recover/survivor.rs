//! Reads the storage that a recovery continues from, even if its log is corrupt: `Survivor`.

use crate::config::Config;
use crate::config::edges::Edges;
use crate::state::replica::epoch_start::EpochStart;
use crate::storage::open::corruption::{Diagnosis, is_corruption};
use crate::storage::open::{OpenError, OpenedStorage, core, find, is_empty};
use holm_raft_core::{Boot, Configuration, Entry, EntryId, LogStart, MemberId, Term};
use holm_wal::{Disk, Error, Options, Salvage, Snapshot, Snapshots, Wal};
use std::sync::Arc;

/// What the storage of a stopped member holds.
pub(super) struct Survivor {
    pub(super) me: MemberId,
    /// The newest configuration, committed or not.
    pub(super) configuration: Configuration,
    pub(super) term: Term,
    /// The last intact entry, committed or not, and the state after it.
    pub(super) end: LogStart,
    pub(super) state: EpochStart,
    /// The last entry that was durable, if corruption has removed it.
    pub(super) lost: Option<EntryId>,
    pub(super) files: Files,
}

/// The log and the snapshots, unchanged so far.
pub(super) enum Files {
    Open(Box<(Wal, Snapshots)>),
    Corrupt(Box<Salvage>, Options),
}

impl Survivor {
    /// Returns nothing if the storage holds no cluster.
    pub(super) fn read(config: &Config, edges: &Edges) -> Result<Option<Self>, OpenError> {
        config.check().map_err(OpenError::Config)?;
        if is_empty(config, edges)? {
            return Ok(None);
        }
        let survivor = match find(config, edges) {
            Err(OpenError::Log(error)) if is_corruption(&error) => {
                Self::of_corrupt(config, Diagnosis::of(config, edges, error)?)?
            }
            found => Self::of_intact(config, found?)?,
        };
        Ok(Some(survivor).filter(|survivor| !survivor.configuration.is_empty()))
    }

    fn of_intact(config: &Config, found: OpenedStorage) -> Result<Self, OpenError> {
        let (me, lost) = (found.wal.identity().member, found.loss().map(|(_, lost)| lost));
        let configuration = core(config, me, Boot(0), 0, &found)?.configuration().clone();
        let OpenedStorage { wal, snapshots, snapshot, .. } = found;
        let start = snapshot.as_ref().map_or(EntryId::ZERO, |snapshot| snapshot.meta.last);
        let mut entries = Vec::new();
        // After a crash during an installation, the log does not lead to the snapshot.
        if wal.term(start.index) == Some(start.term) {
            entries = wal.entries(start.index.next()..=wal.last().index, u64::MAX)?;
        }
        let ((end, state), term) = (final_state(snapshot, entries), wal.hard_state().term);
        let files = Files::Open(Box::new((wal, snapshots)));
        Ok(Self { me, configuration, term, end, state, lost, files })
    }

    fn of_corrupt(config: &Config, diagnosis: Diagnosis) -> Result<Self, OpenError> {
        let Diagnosis { error, salvage, snapshot, configuration } = diagnosis;
        let salvage = salvage.ok_or(error)?;
        let (end, state) = final_state(snapshot, salvage.entries()?);
        let (me, term, lost) =
            (salvage.identity().member, salvage.hard_state().term, salvage.lost());
        let options = Options { segment_bytes: config.segment_bytes };
        let files = Files::Corrupt(Box::new(salvage), options);
        Ok(Self { me, configuration, term, end, state, lost, files })
    }
}

impl Files {
    /// Opens the files for writing. A corrupt log is salvaged first.
    pub(super) fn open(self, disk: &Arc<dyn Disk>) -> Result<(Wal, Snapshots), Error> {
        match self {
            Self::Open(files) => Ok(*files),
            Self::Corrupt(salvage, options) => {
                salvage.apply()?;
                let (wal, _) = Wal::open(Arc::clone(disk), options)?;
                Ok((wal, Snapshots::open_checked(Arc::clone(disk))?.0))
            }
        }
    }
}

/// The last entry, and the state after it. The entries follow the snapshot.
fn final_state(snapshot: Option<Snapshot>, entries: Vec<Entry>) -> (LogStart, EpochStart) {
    let base = snapshot.as_ref().map(|snapshot| (&snapshot.meta, &snapshot.data));
    let start = base.map_or_else(LogStart::default, |(meta, _)| meta.log_start());
    let end = entries.last().map_or(start, |entry| LogStart { id: entry.id, time: entry.time });
    (end, EpochStart::new(base, entries))
}
