//! The effects that wait for the next poll.

use crate::vocabulary::{
    ChangeError, Chunk, EntryId, Index, Outbound, ProposalOutcome, RequestNumber,
};
#[cfg(doc)]
use crate::{Metadata, Output};
use alloc::vec::Vec;

/// The contents of the next [`Output`], except for the write and the committed entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Outbox {
    pub(crate) send: Vec<Outbound>,
    pub(crate) chunks: Vec<Chunk>,
    pub(crate) proposals: Vec<(RequestNumber, ProposalOutcome)>,
    pub(crate) reads: Vec<(RequestNumber, Option<Index>)>,
    pub(crate) changes: Vec<(RequestNumber, Result<EntryId, ChangeError>)>,
}

impl Outbox {
    pub(crate) const fn is_empty(&self) -> bool {
        let Self { send, chunks, proposals, reads, changes } = self;
        send.is_empty()
            && chunks.is_empty()
            && proposals.is_empty()
            && reads.is_empty()
            && changes.is_empty()
    }
}

/// The values in the latest [`Metadata`] that the driver has, apart from the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct IssuedMetadata {
    pub(crate) promise_millis: u64,
    pub(crate) is_withdrawn: bool,
}
