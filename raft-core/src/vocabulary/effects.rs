//! The effects of the protocol: writes, messages to send, and the outcomes of proposals.

#[cfg(doc)]
use crate::Input;
use crate::vocabulary::{
    Entry, EntryId, HardState, Index, LogTime, MemberId, Message, SnapshotId, SnapshotMeta, Term,
    WriteNumber,
};
use alloc::vec::Vec;

/// One write to the log. The driver must write the parts in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Persist {
    /// The number to acknowledge with [`Input::Persisted`], which also covers all earlier writes.
    pub number: WriteNumber,
    /// The new term and vote.
    pub hard_state: Option<HardState>,
    /// A completely received snapshot. The snapshot must replace the state machine's state before
    /// `compact` is written.
    pub snapshot: Option<SnapshotMeta>,
    /// The new start of the log. If the log does not hold this entry, all entries are discarded.
    pub compact: Option<LogStart>,
    /// The first index of a suffix of the log to discard.
    pub truncate: Option<Index>,
    /// Entries to append.
    pub entries: Vec<Entry>,
    /// Messages that depend on the write, such as votes and acknowledgements. Send these messages
    /// only after the write is durable.
    pub then: Vec<Message>,
}

/// The start of a log, identified by the last compacted entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogStart {
    /// The last entry that is no longer in the log.
    pub id: EntryId,
    /// The log time of the last compacted entry.
    pub time: LogTime,
}

/// A message to send immediately, or an instruction to build one from stored data.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outbound {
    /// A complete message.
    Message(Message),
    /// An instruction to read entries from the log and send them in order, in one or more `Append`
    /// messages as the frame size allows. Read the entries before handling further inputs, which
    /// may overwrite them.
    Entries {
        /// The follower.
        to: MemberId,
        /// The leader's term.
        term: Term,
        /// The entry before the first to send.
        prev: EntryId,
        /// The last entry to send. Equal to `prev` for an empty append.
        last: EntryId,
        /// The leader's commit index.
        commit: Index,
    },
    /// An instruction to read a snapshot chunk and send it in a `Snapshot` message. If `snapshot`
    /// is `None` or has been deleted, send the first chunk of the newest snapshot.
    Snapshot {
        /// The follower.
        to: MemberId,
        /// The leader's term.
        term: Term,
        /// The snapshot that the follower is storing, once known.
        snapshot: Option<SnapshotId>,
        /// The byte offset of the chunk in the snapshot's data.
        offset: u64,
        /// The maximum size of the chunk in bytes.
        bytes_max: u64,
    },
}

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProposalOutcome {
    /// The leader appended the proposal. The proposal takes effect if the entry with exactly this
    /// id is committed.
    Appended(EntryId),
    /// The proposal was not appended and never will be, so a retry is safe.
    Refused,
    /// The leader changed before its response arrived. The proposal may still take effect.
    Unknown,
}
