//! Snapshots and log compaction (paper §7). The driver takes snapshots and stores their bytes, and
//! the core tracks only their metadata. The log discards the entries that a snapshot covers. Up to
//! a limit, a leader retains the entries that a follower will need after installing an older
//! snapshot.

use crate::interface::output::LogStart;
use crate::mutation::bug;
use crate::protocol::log::{Log, Weights};
use crate::protocol::membership::Membership;
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::vocabulary::configuration::Configuration;
use crate::vocabulary::types::{EntryId, Index, LogTime, MemberId, NodeId};
use alloc::vec::Vec;
use bytes::Bytes;

/// The metadata of a snapshot: the log position and the configuration that the snapshot replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The log time of the last included entry.
    pub time: LogTime,
    /// The configuration in effect at `last`.
    pub configuration: Configuration,
    /// The index of the entry that holds `configuration`.
    pub configuration_index: Index,
}

impl SnapshotMeta {
    /// Returns the log start to pass in [`Input::Compact`](crate::Input::Compact) once this
    /// snapshot is durable.
    #[must_use]
    pub const fn log_start(&self) -> LogStart {
        LogStart { id: self.last, time: self.time }
    }
}

/// Identifies the bytes of a snapshot. Two members may serialize the same state differently, so an
/// interrupted transfer resumes only if all three fields are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The length of the state machine's data in bytes.
    pub length: u64,
    /// The CRC-32 (ISO-HDLC) of the data, or another checksum that all drivers of a cluster agree
    /// on. The core only compares checksums.
    pub checksum: u32,
}

/// A chunk of a snapshot. Each chunk carries the metadata of the whole snapshot, so it can be
/// validated independently.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chunk {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The length of the whole snapshot in bytes.
    pub length: u64,
    /// The checksum of the whole snapshot.
    pub checksum: u32,
    /// The byte offset of `data` within the snapshot.
    pub offset: u64,
    /// Part of the serialized state, which the core never reads.
    pub data: Bytes,
}

impl Chunk {
    /// Returns the id of the snapshot that this chunk belongs to.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { last: self.meta.last, length: self.length, checksum: self.checksum }
    }

    /// Returns the offset just past the chunk's last byte.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.offset.saturating_add(self.data.len() as u64)
    }
}

/// A partially received snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Partial {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The length of the whole snapshot in bytes.
    pub length: u64,
    /// The checksum of the whole snapshot.
    pub checksum: u32,
    /// The number of bytes durably stored from offset 0. If this equals `length`, the bytes match
    /// `checksum`.
    pub stored: u64,
}

impl Partial {
    /// Returns the id of the snapshot.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { last: self.meta.last, length: self.length, checksum: self.checksum }
    }

    /// Whether all bytes of the snapshot are stored.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.stored == self.length
    }
}

impl Raft {
    /// Compacts the log up to `start`, which a durable snapshot covers. Defers the compaction while
    /// a follower still needs the entries.
    pub(crate) fn compact(&mut self, start: LogStart) {
        if self.blocks_compaction(start) {
            let is_later = self
                .core
                .deferred_compaction
                .is_none_or(|deferred| deferred.id.index < start.id.index);
            if is_later {
                self.core.deferred_compaction = Some(start);
            }
        } else {
            self.core.compact(start);
        }
    }

    /// Returns the followers to which this leader is sending a snapshot. The driver must keep each
    /// snapshot that it is sending until the receiver is no longer listed.
    pub fn installing(&self) -> impl Iterator<Item = NodeId> + '_ {
        let followers = match &self.role {
            Role::Leader(leader) => Some(&leader.followers),
            _ => None,
        };
        let receiving_node =
            |(node, progress): (&NodeId, &Progress)| progress.snapshot_sender().map(|_| *node);
        followers.into_iter().flatten().filter_map(receiving_node)
    }

    /// Postpones the retransmission of chunks that have not been sent yet.
    pub(crate) fn on_snapshot_held_back(&mut self, to: NodeId) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.followers.get_mut(&to)
            && let Some(sender) = progress.snapshot_sender_mut()
        {
            sender.on_backpressure();
        }
    }

    /// Runs the deferred compaction, once no follower needs the entries.
    pub(crate) fn compact_deferred(&mut self) {
        if let Some(start) = self.core.deferred_compaction
            && !self.blocks_compaction(start)
        {
            self.core.deferred_compaction = None;
            self.core.compact(start);
        }
    }

    /// Whether compacting up to `start` would discard entries that a follower needs after its
    /// current snapshot transfer. A follower stops blocking compaction once it is silent for too
    /// long, or the log has grown beyond `install_log_bytes_max`. A witness never blocks
    /// compaction, because its snapshots have no data.
    fn blocks_compaction(&self, start: LogStart) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let core = &self.core;
        let (appended_bytes, bytes_max) = (core.weights.total(), core.config.install_log_bytes_max);
        leader.followers.iter().any(|(node, progress)| {
            let needed_after = progress.snapshot_sender().and_then(|sender| {
                sender.needs_log_after(core.timeout_with(*node), appended_bytes, bytes_max)
            });
            needed_after.is_some_and(|index| index < start.id.index)
                && !core.configuration().is_witness(progress.member)
                || core.catches_up_from_log(progress, start.id.index)
        })
    }

    /// Handles a follower's report of how many bytes of a snapshot it has stored.
    pub(crate) fn on_received(&mut self, from: MemberId, snapshot: SnapshotId, stored: u64) {
        let Some(progress) = self.progress_mut(from) else { return };
        progress.active = true;
        if let Some(sender) = progress.snapshot_sender_mut() {
            sender.on_received(snapshot, stored);
        }
    }
}

impl Core {
    /// Compacts the log up to `start`. Ignores a start that is already compacted, not yet applied,
    /// or not an entry of this log.
    fn compact(&mut self, start: LogStart) {
        let (index, log) = (start.id.index, &mut self.log);
        if index > log.start().index && index <= log.applying() && log.contains(start.id) {
            log.compact(start.id);
            self.weights.compact(start.id.index);
            self.membership.compact(index);
            self.writes.compact(start);
        }
    }

    /// Reconciles the log with the restored snapshot at startup. A crash during an installation can
    /// leave a snapshot whose last entry is not in the log. The snapshot then replaces the log.
    pub(crate) fn restore_snapshot(&mut self, snapshot: &SnapshotMeta) {
        if self.log.contains(snapshot.last) || snapshot.last.index <= self.log.start().index {
            return;
        }
        self.log = Log::default();
        let start = self.reset_to(snapshot);
        // `None`: the snapshot is already installed on disk, so only the log's new start is
        // written.
        self.writes.install(start, None);
        self.advance_term(self.term.max(snapshot.last.term));
    }

    /// Replaces the log and everything derived from it with a snapshot. Returns the log's new
    /// start, which the caller must write.
    pub(crate) fn reset_to(&mut self, snapshot: &SnapshotMeta) -> LogStart {
        let start = snapshot.log_start();
        self.log.reset(start.id, start.time);
        self.weights = Weights::default();
        let mut membership = Membership::restore(snapshot, Vec::new());
        bug!(SnapshotLosesConfiguration => membership = self.membership.clone());
        self.membership = membership;
        start
    }
}

#[cfg(test)]
mod tests;
