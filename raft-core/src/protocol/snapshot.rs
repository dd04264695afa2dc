//! Snapshots and log compaction (paper §7). The driver takes snapshots and stores their bytes, and
//! the core tracks only their metadata. The log discards the entries that a snapshot covers. Up to
//! a limit, a leader retains the entries that a follower will need after installing an older
//! snapshot.

use crate::mutation::bug;
use crate::protocol::idle_time::IdleTime;
use crate::protocol::log::Log;
use crate::protocol::membership::Membership;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::weights::Weights;
use crate::vocabulary::{Entry, LogStart, MemberId, NodeId, SnapshotId, SnapshotMeta};
use alloc::vec::Vec;

impl Raft {
    /// Returns the metadata for a snapshot taken after applying `last`.
    #[must_use]
    pub fn snapshot_meta(&self, last: &Entry) -> SnapshotMeta {
        let mut index = last.id.index;
        bug!(SnapshotOfALaterConfiguration => index = self.core.log.last().index);
        let (configuration_index, configuration) = self.configuration_at(index);
        SnapshotMeta {
            last: last.id,
            time: last.time,
            configuration: configuration.clone(),
            configuration_index,
        }
    }

    /// Compacts the log up to `start`, which a durable snapshot covers. Defers the compaction while
    /// a follower still needs the entries.
    pub(crate) fn compact(&mut self, start: LogStart) {
        if !self.blocks_compaction(start) {
            return self.core.compact(start);
        }

        // The latest compaction covers all earlier ones.
        let deferred = &mut self.core.deferred_compaction;
        if deferred.is_none_or(|deferred| deferred.id.index < start.id.index) {
            *deferred = Some(start);
        }
    }

    /// Returns the followers to which this leader is sending a snapshot. The driver must keep each
    /// snapshot that it is sending until the receiver is no longer listed.
    pub fn installing(&self) -> impl Iterator<Item = NodeId> + '_ {
        let followers = match &self.role {
            Role::Leader(leader) => Some(&leader.followers),
            _ => None,
        };
        followers
            .into_iter()
            .flatten()
            .filter(|(_, progress)| progress.snapshot_sender().is_some())
            .map(|(node, _)| *node)
    }

    /// Postpones the retransmission of chunks that have not been sent yet.
    pub(crate) fn on_snapshot_held_back(&mut self, to: NodeId) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.followers.get_mut(&to)
            && let Some(sender) = progress.snapshot_sender_mut()
        {
            sender.on_backpressure();

            // The rate limit would delay the snapshot of any other leader too.
            if self.core.configuration().is_voter(progress.member) && self.core.can_store(to) {
                leader.watchdog.on_progress();
            }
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
        let appended_bytes = core.weights.total();
        let bytes_max = core.config.install_log_bytes_max;

        leader.followers.iter().any(|(node, progress)| {
            let needed_after = progress.snapshot_sender().and_then(|sender| {
                sender.needs_log_after(core.timeout_with(*node), appended_bytes, bytes_max)
            });
            let needs_entries = needed_after.is_some_and(|index| index < start.id.index)
                || core.retains_for_delay(progress, start.id.index);
            let is_witness = core.configuration().is_witness(progress.member);
            (needs_entries && !is_witness) || core.catches_up_from_log(progress, start.id.index)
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
        let index = start.id.index;
        let log = &mut self.log;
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
        // The snapshot may have been saved before its term was. That holds even if the log starts
        // at the snapshot, because corrupt segments were discarded.
        self.advance_term(self.term.max(snapshot.last.term));

        if self.log.contains(snapshot.last) || snapshot.last.index <= self.log.start().index {
            return;
        }

        self.log = Log::default();
        let start = self.reset_to(snapshot);

        // `None`: the snapshot is already installed on disk, so only the log's new start is
        // written.
        self.writes.install(start, None);
    }

    /// Replaces the log and everything derived from it with a snapshot. Returns the log's new
    /// start, which the caller must write.
    pub(crate) fn reset_to(&mut self, snapshot: &SnapshotMeta) -> LogStart {
        let start = snapshot.log_start();
        self.log.reset(start.id, start.time);
        self.idle_time = IdleTime::default();
        self.weights = Weights::default();

        let mut membership = Membership::restore(snapshot, Vec::new());
        bug!(SnapshotLosesConfiguration => membership = self.membership.clone());
        self.membership = membership;
        start
    }
}

#[cfg(test)]
mod tests;
