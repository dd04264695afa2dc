//! The interface between the core and its driver. The driver passes in [`Event`]s, executes each
//! [`Ready`], and can inspect the [`Status`].

use crate::configuration::{Configuration, Leave};
use crate::membership::{ChangeError, Step};
use crate::message::Message;
use crate::mutation::bug;
use crate::raft::{Raft, Role};
use crate::snapshot::{Chunk, SnapshotId, SnapshotMeta};
use crate::types::{
    Entry, EntryId, HardState, Index, LogTime, MemberId, NodeId, RequestNumber, Term, WriteNumber,
};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use core::ops::RangeInclusive;

/// An input to [`Raft::handle`]: a timer tick, a message, a storage completion or a caller's
/// request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Advances the election and heartbeat timers by one tick.
    Tick {
        /// A monotonic clock in milliseconds that keeps running while the machine is suspended.
        now: u64,
    },
    /// Updates the clock of [`Event::Tick`] without advancing the timers.
    ///
    /// The driver sends this event before a proposal, with a clock reading made after the proposal
    /// arrived. The leader derives the entry's timestamp (log time) from this clock. Without the
    /// event, a leader that was paused since its last tick would assign too early a timestamp, and
    /// a lease that starts with the entry would expire early.
    Clock {
        /// The current clock reading in milliseconds.
        now: u64,
    },
    /// A message from another member.
    Message(Message),
    /// The write with this number and all earlier writes are durable.
    Persisted(WriteNumber),
    /// The disk is too full for the most recent write, and no part of the write was stored. The
    /// driver must send this event before any other event.
    ///
    /// The core treats the write as never issued and reuses its number. The next [`Ready`] contains
    /// only the parts that need little space, and the core retries the whole write after a few
    /// ticks. Until the write succeeds, this member refuses proposals, and a leader transfers its
    /// leadership. If the driver has already installed the write's snapshot, the driver must clear
    /// [`Persist::snapshot`].
    Full(Persist),
    /// Reports how much of a received snapshot is durably stored. The driver must report on all
    /// chunks from [`Ready::chunks`], in order; one report may cover several chunks. The core
    /// accepts no other snapshot while a report is outstanding.
    Stored {
        /// The snapshot that the report refers to.
        snapshot: SnapshotId,
        /// The number of bytes stored from offset 0. The full length may be reported only if the
        /// checksum matches. `None` means that the checksum did not match or storing failed: the
        /// driver has discarded the snapshot, including all issued chunks.
        stored: Option<u64>,
    },
    /// Proposes a command. The outcome is reported in [`Ready::proposals`].
    Propose {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
        /// The command.
        data: Bytes,
    },
    /// Requests the read index for a linearizable read (ReadIndex, thesis §6.4). The result is
    /// reported in [`Ready::reads`].
    Read {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
    },
    /// Like [`Event::Read`], but a leader with a valid lease responds without a heartbeat round.
    ReadByLease {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
        /// A fresh clock reading in milliseconds, made for this request.
        now: u64,
    },
    /// Requests a membership change. Only the leader accepts the request. The result is reported in
    /// [`Ready::changes`].
    Change {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
        /// If set, the change is refused unless the current configuration is the entry at this
        /// index (compare-and-set).
        expected: Option<Index>,
        /// The steps of the change, which take effect together.
        steps: Vec<Step>,
        /// Determines when the leader leaves the joint configuration, if the change needs one.
        leave: Leave,
    },
    /// Requests the end of a joint configuration. Only the leader accepts the request. The result
    /// is reported in [`Ready::changes`].
    LeaveJoint {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
    },
    /// Transfers leadership to a voter once that voter holds the whole log (thesis §3.10). The
    /// transfer is aborted after two election timeouts. Members other than the leader ignore this
    /// event, and the leader ignores a transfer to the witness.
    Transfer {
        /// The next leader.
        to: NodeId,
    },
    /// Reports that a forwarded proposal or read was never sent. The core refuses the request, so
    /// the caller can safely retry.
    Unsent {
        /// The number of the unsent request.
        number: RequestNumber,
    },
    /// Reports that the caller no longer waits for a forwarded proposal or read. The core reports
    /// no result for the request.
    Forget {
        /// The number of the abandoned request.
        number: RequestNumber,
    },
    /// Bootstraps a cluster with this initial configuration, which must be identical on every
    /// founding member. Ignored unless the log is empty and has no configuration.
    Form(Configuration),
    /// Reports a durable snapshot, so that the log can be compacted up to
    /// [`SnapshotMeta::log_start`]. The core defers the compaction while a follower needs the
    /// entries. The core ignores the event if the new log start has not yet been returned in
    /// [`Ready::committed`].
    Compact(LogStart),
}

/// The work that the driver must do after a batch of events.
///
/// The driver may do the work in any order, with two exceptions:
///
/// - Write `persist` to the log before reading the entries of an [`Outbound::Entries`] from the
///   log, and before storing `chunks`.
/// - Send the messages in [`Persist::then`] only after the write is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "the driver must execute every `Ready`, or Raft's guarantees do not hold"]
pub struct Ready {
    /// The next write to the log.
    pub persist: Option<Persist>,
    /// Messages to send immediately. Losing a message costs time but never safety.
    pub send: Vec<Outbound>,
    /// The next entries to apply. The entries are committed and locally durable, and each index is
    /// returned once, in order.
    pub committed: Option<RangeInclusive<Index>>,
    /// Chunks of one snapshot to store, in order and without gaps. A chunk at offset 0 starts a new
    /// snapshot, so any other partial snapshot may be deleted. Acknowledge every chunk with
    /// [`Event::Stored`], including an empty chunk.
    pub chunks: Vec<Chunk>,
    /// Outcomes of proposals.
    pub proposals: Vec<(RequestNumber, ProposalOutcome)>,
    /// Outcomes of configuration changes.
    pub changes: Vec<(RequestNumber, Result<EntryId, ChangeError>)>,
    /// Read indexes. Serve each read once its index is applied. `None` means that the read was
    /// refused.
    pub reads: Vec<(RequestNumber, Option<Index>)>,
}

impl Ready {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One write to the log. The driver must write the parts in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Persist {
    /// The number to acknowledge with [`Event::Persisted`], which also covers all earlier writes.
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
    /// The highest index returned in [`Ready::committed`] for the driver to apply.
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
    /// The highest index returned in [`Ready::committed`] for the driver to apply.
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
