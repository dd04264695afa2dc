//! [`Stored`]: everything that a member keeps across a restart.
//!
//! [`Metadata`] is encoded as follows. Numbers are little-endian u64, and the positions and the
//! history have the encoding of a [`Report`](crate::Report).
//!
//! ```text
//! version = 1 │ promise │ has diverged │ is rolled back │ if so: bound │ position │ history
//! ```

use crate::extensions::report::{get, put};
use crate::extensions::{History, Rollback};
use crate::vocabulary::{EntryId, Restored};
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

const VERSION: u64 = 1;

/// The state that a driver reads from disk, and passes to [`Raft::start`](crate::Raft::start). The
/// default value describes a new member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Stored {
    /// The term, the vote, the log and the snapshot: the result of all
    /// [`Persist`](crate::Persist)s.
    pub log: Restored,
    /// The latest [`Output::metadata`](crate::Output::metadata).
    pub metadata: Metadata,
    /// Entries that were committed and locally durable, like those of
    /// [`Output::committed`](crate::Output::committed). The member then applies its log without
    /// waiting for a leader. Optional; an entry that the log lacks is ignored.
    pub committed: Vec<EntryId>,
    /// The last entry that the log had before it lost entries to corruption, or
    /// [`EntryId::ZERO`]. The term and the vote must be intact.
    ///
    /// Until a leader has replaced the entries, the member does not campaign, and votes only for a
    /// log that is at least as up to date. Set this field at every start until the member has
    /// committed an entry that is not older. After that, it has no effect.
    pub lost: EntryId,
}

impl Stored {
    /// Combines the two parts that every driver stores.
    #[must_use]
    pub const fn new(log: Restored, metadata: Metadata) -> Self {
        Self { log, metadata, committed: Vec::new(), lost: EntryId::ZERO }
    }
}

/// A small record that a member keeps beside its log. It changes about once per election.
///
/// A driver can treat it as opaque, and store the result of [`encode`](Self::encode). The fields
/// serve a driver that has a format of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Metadata {
    /// The longest time for which a leader's lease may rely on this member not voting, in
    /// milliseconds. After a start, the member neither votes nor campaigns for that long.
    pub promise_millis: u64,
    /// The encoded record of past leaderships. Its loss may hide a divergence. It is discarded if
    /// it contradicts the log.
    pub history: Bytes,
    /// Whether this member [has diverged](crate::Raft::has_diverged).
    pub has_diverged: bool,
    /// The evidence that this member's own disk was [reverted](crate::Raft::rollbacks).
    pub rollback: Option<Rollback>,
}

impl Metadata {
    /// Encodes the record, in at most 33 KiB and without a checksum.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        put(&mut buffer, &[VERSION, self.promise_millis]);
        put(&mut buffer, &[self.has_diverged.into(), self.rollback.is_some().into()]);

        if let Some(rollback) = self.rollback {
            rollback.encode(&mut buffer);
        }

        buffer.extend_from_slice(&self.history);
        buffer.freeze()
    }

    /// Decodes a record. Returns `None` if it is malformed or of an unknown version.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        let [VERSION, promise_millis] = get(bytes)? else { return None };
        let [has_diverged @ 0..=1, is_rolled_back @ 0..=1] = get(bytes)? else { return None };

        let rollback = if is_rolled_back == 1 { Some(Rollback::decode(bytes)?) } else { None };

        // A new member has no history.
        if !bytes.is_empty() {
            History::decode(bytes)?;
        }
        let history = Bytes::copy_from_slice(bytes);

        Some(Self { promise_millis, history, has_diverged: has_diverged == 1, rollback })
    }
}
