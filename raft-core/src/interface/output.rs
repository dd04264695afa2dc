//! The interface between the core and its driver. The driver passes in [`Input`]s, executes each
//! [`Output`], and can inspect the [`Status`].

#[cfg(doc)]
use crate::Input;
use crate::Metadata;
use crate::mutation::bug;
use crate::protocol::membership::ChangeError;
use crate::protocol::raft::{Raft, Role};
use crate::protocol::snapshot::{Chunk, SnapshotId, SnapshotMeta};
use crate::vocabulary::configuration::Configuration;
use crate::vocabulary::message::Message;
use crate::vocabulary::types::{
    Entry, EntryId, HardState, Index, LogTime, MemberId, NodeId, RequestNumber, Term, WriteNumber,
};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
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
    /// record whole. Acknowledge it with [`Input::MetadataSaved`]. No other work has to wait for it.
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
    pub fn is_empty(&self) -> bool {
        let Self { persist, metadata, control, send, committed, chunks, proposals, changes, reads } =
            self;
        persist.is_none()
            && metadata.is_none()
            && control.is_empty()
            && send.is_empty()
            && committed.is_none()
            && chunks.is_empty()
            && proposals.is_empty()
            && changes.is_empty()
            && reads.is_empty()
    }
}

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
    /// messages as the frame size allows. Read the entries before handling further events, which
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

/// The state of a member at one moment, for monitoring and tests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    /// The id of this member.
    pub me: MemberId,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: &'static str,
    /// The current term.
    pub term: Term,
    /// The leader of the current term, if known.
    pub leader: Option<MemberId>,
    /// The last compacted entry. The log starts after this entry.
    pub start: EntryId,
    /// The log's last entry.
    pub last: EntryId,
    /// The highest index that is durable on this member.
    pub durable: Index,
    /// The commit index.
    pub committed: Index,
    /// The highest index returned in [`Output::committed`] for the driver to apply.
    pub handed: Index,
    /// The replication progress of the other members, including learners. Empty unless this member
    /// is the leader.
    pub followers: BTreeMap<NodeId, FollowerStatus>,
    /// The number of elections that this member has started since its boot.
    pub elections: u64,
    /// Dropped messages, by reason.
    pub dropped: Dropped,
}

/// The parts of [`Status`] that are cheap enough to read after every event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StatusSummary {
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: &'static str,
    /// The current term.
    pub term: Term,
    /// The leader of the current term, if known.
    pub leader: Option<MemberId>,
    /// The last compacted entry. The log starts after this entry.
    pub start: EntryId,
    /// The log's last entry.
    pub last: EntryId,
    /// The highest index that is durable on this member.
    pub durable: Index,
    /// The commit index.
    pub committed: Index,
    /// The highest index returned in [`Output::committed`] for the driver to apply.
    pub handed: Index,
}

/// A leader's view of one follower's replication progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FollowerStatus {
    /// The highest index known to be durable on the follower (`matchIndex`).
    pub matched: Index,
    /// `probe`, `replicate` or `snapshot`.
    pub state: &'static str,
}

/// Counters of dropped messages, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Dropped {
    /// Messages addressed to another member, or to another incarnation of this member.
    pub misdirected: u64,
    /// Responses and forwarded requests from a node that is not a current member.
    pub stranger: u64,
    /// Messages that no correct member sends.
    pub impossible: u64,
    /// Responses to requests of an earlier term or role.
    pub outdated: u64,
    /// Appends that arrived while the disk was full and exceeded the in-memory buffer.
    pub full: u64,
}

/// The reason why a message fails validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    Misdirected,
    NonMember,
    Impossible,
}

impl Dropped {
    /// Returns the sum of all counters.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.misdirected + self.stranger + self.impossible + self.outdated + self.full
    }

    pub(crate) const fn count(&mut self, reason: DropReason) {
        match reason {
            DropReason::Misdirected => self.misdirected += 1,
            DropReason::NonMember => self.stranger += 1,
            DropReason::Impossible => self.impossible += 1,
        }
    }
}

impl fmt::Display for StatusSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, term, start, last, durable, committed, handed, .. } = self;
        write!(f, "{role} in term {term}, log ({start}, {last}], durable up to {durable}, ")?;
        write!(f, "committed up to {committed}, issued up to {handed}")
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} term={} leader=", self.me.node, self.role, self.term)?;
        match self.leader {
            Some(leader) => write!(f, "{}", leader.node)?,
            None => write!(f, "-")?,
        }
        write!(f, " log=({}, {}]", self.start, self.last)?;
        write!(f, " durable={} commit={}", self.durable, self.committed)?;
        write!(f, " handed={}", self.handed)?;
        for (node, follower) in &self.followers {
            write!(f, " {node}:{}={}", follower.state, follower.matched)?;
        }
        Ok(())
    }
}

impl Raft {
    /// Returns the current status, including the followers' progress. O(members).
    #[must_use]
    pub fn status(&self) -> Status {
        let followers = match &self.role {
            Role::Leader(leader) => leader
                .followers
                .iter()
                .map(|(node, progress)| {
                    let (matched, state) = (progress.matched, progress.name());
                    (*node, FollowerStatus { matched, state })
                })
                .collect(),
            _ => BTreeMap::new(),
        };
        let StatusSummary { role, term, leader, start, last, durable, committed, handed } =
            self.status_summary();
        Status {
            me: self.core.config.me,
            role,
            term,
            leader,
            start,
            last,
            durable,
            committed,
            handed,
            followers,
            elections: self.core.elections,
            dropped: self.core.dropped,
        }
    }

    /// Messages dropped since this core started, by reason. O(1).
    #[must_use]
    pub const fn dropped(&self) -> Dropped {
        self.core.dropped
    }

    /// Whether the disk was too full for the last write, which is waiting for a retry.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.core.writes.is_full()
    }

    /// Returns the entry at `index` if the entry is only in memory: its write has not been issued
    /// yet, or was refused by a full disk.
    #[must_use]
    pub fn unwritten(&self, index: Index) -> Option<&Entry> {
        self.core.writes.unwritten_entry(index)
    }

    /// Returns the current status without the followers' progress. O(1), and does not allocate.
    #[must_use]
    pub fn status_summary(&self) -> StatusSummary {
        let log = &self.core.log;
        StatusSummary {
            role: self.role.name(),
            term: self.core.term,
            leader: self.leader(),
            start: log.start(),
            last: log.last(),
            durable: log.durable(),
            committed: log.committed(),
            handed: log.applying(),
        }
    }

    /// Returns the effective configuration, which is the latest one in the log, whether committed
    /// or not.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.core.configuration()
    }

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

    /// Returns the index of the latest configuration entry at or before `index`, and that
    /// configuration. A snapshot of the state at `index` must contain both values.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> (Index, &Configuration) {
        let (entry_index, configuration) = self.core.membership.at(index);
        (*entry_index, configuration)
    }
}
