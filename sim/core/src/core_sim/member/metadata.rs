//! The file in which a member stores the core's [`Metadata`]. A disk job replaces it atomically.

use bytes::Bytes;
use holm_raft_core::Metadata;

#[derive(Clone, Default)]
pub(super) struct MetadataFile {
    durable: Option<Bytes>,
    /// The record that a disk job is writing.
    in_flight: Option<Metadata>,
    /// The record that waits for that job.
    next: Option<Metadata>,
    /// Whether the record of a leadership was ever lost or discarded.
    pub(super) has_lost_history: bool,
    /// Whether the next start finds the history of another log.
    pub(super) has_stale_history: bool,
}

impl MetadataFile {
    pub(super) fn load(&self) -> Metadata {
        let decode = |bytes: &Bytes| Metadata::decode(bytes).expect("the core encoded it");
        self.durable.as_ref().map(decode).unwrap_or_default()
    }

    pub(super) fn queue(&mut self, metadata: Metadata) {
        self.next = Some(metadata);
    }

    /// Returns whether the caller must start a disk job, because a record waits and none is
    /// running.
    pub(super) fn begin_write(&mut self) -> bool {
        if self.in_flight.is_some() {
            return false;
        }

        self.in_flight = self.next.take();
        self.in_flight.is_some()
    }

    pub(super) fn finish_write(&mut self) {
        self.durable = Some(self.in_flight.take().expect("a write was begun").encode());
    }

    /// Loses the records that are not durable yet.
    pub(super) fn crash(&mut self) {
        if let Some(latest) = self.next.take().or(self.in_flight.take()) {
            self.has_lost_history |= latest.history != self.load().history;
        }
    }
}
