//! Full snapshots of a database for followers. A leader's own snapshots are checkpoints without the
//! database, so [`Exporter`] saves the database only when a follower needs it, and keeps the result
//! only until the transfers end.

use super::applier::ApplierHandle;
use super::context::{Context, DiskEvent};
use crate::config::blocking::run_blocking;
use crate::state::applier::StateCopy;
use crate::state::replica::frozen::Encoded;
use crate::state::views::JobControl;
use bytes::Bytes;
use holm_raft_core::{Chunk, Index, NodeId, SnapshotId, SnapshotMeta};
use std::io::{self, ErrorKind};
use std::sync::Arc;

/// The number of ticks before a failed export is tried again.
const RETRY_TICKS: u64 = if cfg!(madsim) { 50 } else { 1_000 };

/// A full snapshot in temporary files.
pub(crate) struct Export {
    meta: SnapshotMeta,
    pub(super) id: SnapshotId,
    parts: Vec<Bytes>,
}

impl Export {
    fn encode(StateCopy { meta, encode }: StateCopy) -> Result<Self, String> {
        let encoded = encode(0, &JobControl::default()).map_err(|error| error.to_string())?;
        let length = encoded.len();
        let Encoded::Spooled(parts) = encoded else { unreachable!("a database is spooled") };
        let id = SnapshotId { last: meta.last, length, checksum: checksum(&parts) };
        Ok(Self { meta, id, parts })
    }

    /// Returns the chunk of at most `bytes_max` bytes at `offset`.
    pub(super) fn chunk(&self, offset: u64, bytes_max: u64) -> Chunk {
        let SnapshotId { length, checksum, .. } = self.id;
        let offset = offset.min(length);
        let [mut skip, mut missing] =
            [offset, bytes_max].map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let mut slices = Vec::new();
        for part in &self.parts {
            let start = skip.min(part.len());
            let count = missing.min(part.len() - start);
            slices.extend((count > 0).then(|| part.slice(start..start + count)));
            (skip, missing) = (skip - start, missing - count);
        }
        let data = match &slices[..] {
            [slice] => slice.clone(),
            slices => slices.concat().into(),
        };
        Chunk { meta: self.meta.clone(), length, checksum, offset, data }
    }

    /// Verifies the checksum again, in case the disk has corrupted a file.
    pub(super) fn verify(&self) -> io::Result<()> {
        if checksum(&self.parts) == self.id.checksum {
            return Ok(());
        }
        Err(io::Error::new(ErrorKind::InvalidData, "the copy of the database is corrupt"))
    }
}

fn checksum(parts: &[Bytes]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

/// Produces one export at a time.
#[derive(Default)]
pub(super) struct Exporter {
    state: ExportState,
    /// The index of the latest export.
    last_index: Index,
    /// The tick until which a requested export waits for a later index. An older follower ignores
    /// a second snapshot with the index of one that it has partly received. The wait is bounded,
    /// because the next commit may depend on the follower.
    same_index_at: u64,
    /// The earliest tick for the next export, or 0 unless the latest export has failed.
    retry_at: u64,
}

#[derive(Default)]
enum ExportState {
    #[default]
    Idle,
    /// A follower waits for an export.
    Requested,
    Running,
    Ready(Arc<Export>),
}

impl Exporter {
    /// Returns the export for the follower `to`, or requests one.
    pub(super) fn get_or_request(&mut self, cx: &Context, to: NodeId) -> Option<Arc<Export>> {
        match &self.state {
            ExportState::Ready(export) => return Some(Arc::clone(export)),
            // The core also offers snapshots to a follower that is down.
            ExportState::Idle if cx.connected_nodes().contains(&to) => {
                self.state = ExportState::Requested;
                self.same_index_at = cx.ticks + 2 * u64::from(cx.raft.effective_election_ticks());
            }
            _ => {}
        }
        None
    }

    /// Whether a requested export waits for a new log entry.
    pub(super) fn needs_entry(&self, applier: &ApplierHandle) -> bool {
        matches!(self.state, ExportState::Requested) && applier.sent() <= self.last_index
    }

    /// Whether a requested export can start. After a restart, Holm's own state must first have
    /// caught up with the database.
    pub(super) fn is_due(&self, cx: &Context, applier: &ApplierHandle) -> bool {
        matches!(self.state, ExportState::Requested)
            && (applier.sent() > self.last_index || cx.ticks >= self.same_index_at)
            && applier.sent() >= applier.read_floor()
            && cx.ticks >= self.retry_at
    }

    /// Asks the applier for a view of the database at the entry that `meta` names.
    pub(super) fn start(&mut self, cx: &Context, applier: &ApplierHandle, meta: SnapshotMeta) {
        (self.state, self.last_index) = (ExportState::Running, meta.last.index);
        if self.retry_at == 0 {
            tracing::info!(node = cx.config.node, "saving the database for a follower");
        }
        applier.export(meta);
    }

    /// Saves the view in the background.
    pub(super) fn save(cx: &Context, copy: StateCopy) {
        let events = cx.disk_events.clone();
        // Sending fails only if the driver has stopped.
        drop(run_blocking(move || drop(events.send(DiskEvent::Exported(Export::encode(copy))))));
    }

    pub(super) fn on_saved(&mut self, cx: &Context, result: Result<Export, String>) {
        self.state = match result {
            Ok(export) => {
                self.retry_at = 0;
                ExportState::Ready(Arc::new(export))
            }
            Err(error) => {
                if self.retry_at == 0 {
                    tracing::error!(node = cx.config.node, "a follower cannot catch up: {error}");
                }
                self.retry_at = cx.ticks + RETRY_TICKS;
                ExportState::Idle
            }
        };
    }

    /// Whether the log must keep the entries up to `index` for a follower that will load an export.
    /// The log, which has `log_bytes`, may grow to the size of the export.
    pub(super) fn needs_entries_through(&self, index: Index, log_bytes: u64) -> bool {
        index > self.last_index
            && match &self.state {
                ExportState::Running => true,
                ExportState::Ready(export) => log_bytes < export.id.length,
                ExportState::Idle | ExportState::Requested => false,
            }
    }

    /// Whether the log, which starts after `log_start`, no longer continues the export.
    pub(super) fn is_outdated(&self, log_start: Index) -> bool {
        matches!(self.state, ExportState::Ready(_)) && self.last_index < log_start
    }

    /// Drops the export or the request for one. A running export continues.
    pub(super) fn discard(&mut self, cx: &Context) {
        match std::mem::take(&mut self.state) {
            ExportState::Running => self.state = ExportState::Running,
            ExportState::Ready(export) => cx.drop_in_background(export),
            ExportState::Idle | ExportState::Requested => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_span_parts() {
        let parts: Vec<Bytes> = ["ab", "c", "defg"].map(Bytes::from).into();
        let meta = SnapshotMeta::default();
        let id = SnapshotId { last: meta.last, length: 7, checksum: crc32fast::hash(b"abcdefg") };
        let mut export = Export { meta, id, parts };
        for (offset, bytes_max, expected) in
            [(0, 2, "ab"), (1, 4, "bcde"), (4, 9, "efg"), (8, 1, "")]
        {
            assert_eq!(export.chunk(offset, bytes_max).data, expected);
        }
        assert!(export.verify().is_ok());
        export.parts[1] = "x".into();
        assert!(export.verify().is_err());
    }
}
