//! [`Output`]: the work that the core returns to its driver.

#[cfg(doc)]
use crate::Input;
use crate::interface::stored::Metadata;
use crate::vocabulary::{
    ChangeError, Chunk, EntryId, Index, MemberId, Outbound, Persist, ProposalOutcome, RequestNumber,
};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;

/// The work that the driver must do after a batch of inputs.
///
/// The driver may do the work in any order, with two exceptions:
///
/// - Write `persist` to the log before reading the entries of an [`Outbound::Entries`] from the
///   log, and before storing `chunks`.
/// - Send the messages in [`Persist::then`] only after the write is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "the driver must execute every `Output`, or Raft's guarantees do not hold"]
#[non_exhaustive]
pub struct Output {
    /// The next write to the log.
    pub persist: Option<Persist>,
    /// A record to store in place of the previous one, and to return as
    /// [`Stored::metadata`](crate::Stored::metadata) at the next start. A crash must leave either
    /// record whole. Acknowledge it with [`Input::MetadataSaved`]. No other work waits for it.
    pub metadata: Option<Metadata>,
    /// Control messages, each with its recipient, which gets it as [`Input::Control`]. They are
    /// opaque, have at most 50 KiB, and may be lost, repeated and reordered. Sending them ahead of
    /// `send` saves a new leader a round trip.
    pub control: Vec<(MemberId, Bytes)>,
    /// Messages to send immediately. Losing a message costs time but never safety.
    pub send: Vec<Outbound>,
    /// The next entries to apply. The entries are committed and locally durable, and each index is
    /// returned once, in order.
    pub committed: Option<RangeInclusive<Index>>,
    /// Chunks of one snapshot to store, in order and without gaps. A chunk at offset 0 starts a new
    /// snapshot, so any other partial snapshot may be deleted. Acknowledge every chunk with
    /// [`Input::Stored`], including an empty chunk.
    pub chunks: Vec<Chunk>,
    /// Outcomes of proposals.
    pub proposals: Vec<(RequestNumber, ProposalOutcome)>,
    /// Outcomes of configuration changes.
    pub changes: Vec<(RequestNumber, Result<EntryId, ChangeError>)>,
    /// Read indexes. Serve each read once its index is applied. `None` means that the read was
    /// refused.
    pub reads: Vec<(RequestNumber, Option<Index>)>,
}

impl Output {
    /// Whether there is nothing to do.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.persist.is_none()
            && self.metadata.is_none()
            && self.control.is_empty()
            && self.send.is_empty()
            && self.committed.is_none()
            && self.chunks.is_empty()
            && self.proposals.is_empty()
            && self.changes.is_empty()
            && self.reads.is_empty()
    }
}
