//! What a driver sees of the core: it passes in [`Event`]s, does what each [`Ready`] says, and
//! looks at the [`Status`].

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

/// Something that happens to a core.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Time passes. `now` is a clock in milliseconds that counts suspended time and never falls.
    Tick {
        /// The clock.
        now: u64,
    },
    /// The clock of [`Event::Tick`], read again between two ticks. Comes before a proposal, with a
    /// reading made after the proposal arrived. An entry must not be stamped earlier than it was
    /// asked for, even if this member was paused since its last tick: a lease that begins with the
    /// entry would end early.
    Clock {
        /// The clock.
        now: u64,
    },
    /// A message arrived.
    Message(Message),
    /// This write and all before it are durable.
    Persisted(WriteNumber),
    /// The disk has no room for the last write, and nothing of it was written. Comes before any
    /// other event. The write counts as never issued, and its number is used again. The next
    /// [`Ready`] contains what needs little room; after some ticks everything is tried again. Until
    /// it fits, this member accepts no proposals, and hands over if it leads. If the write was to
    /// install a snapshot that is already installed, remove the snapshot from it.
    Full(Persist),
    /// This much of a snapshot is stored and survives a crash. Report on all chunks that were
    /// issued, in order; one report may cover several. Until then no other snapshot begins.
    Stored {
        /// Which snapshot.
        snapshot: SnapshotId,
        /// The number of bytes stored, from the beginning. All of them only if they match the
        /// checksum. `None` if they do not, or could not be kept: then nothing is stored any more,
        /// and chunks that were issued are void.
        stored: Option<u64>,
    },
    /// A caller proposes a command. Answered in [`Ready::proposals`].
    Propose {
        /// The caller's number for it, used once in a boot.
        number: RequestNumber,
        /// The command.
        data: Bytes,
    },
    /// A caller asks for the index of a linearizable read. Answered in [`Ready::reads`].
    Read {
        /// The caller's number for it, used once in a boot.
        number: RequestNumber,
    },
    /// Like [`Event::Read`], but the leader may answer at once if it holds a lease.
    ReadByLease {
        /// The caller's number for it, used once in a boot.
        number: RequestNumber,
        /// The clock, read for this call.
        now: u64,
    },
    /// A caller changes the configuration. Only on the leader; answered in [`Ready::changes`].
    Change {
        /// The caller's number for it, used once in a boot.
        number: RequestNumber,
        /// Refuses the change unless the configuration was set at this index (compare and set).
        expected: Option<Index>,
        /// What to change.
        steps: Vec<Step>,
        /// How a joint configuration ends.
        leave: Leave,
    },
    /// A caller ends a joint configuration. Only on the leader; answered in [`Ready::changes`].
    LeaveJoint {
        /// The caller's number for it, used once in a boot.
        number: RequestNumber,
    },
    /// The leader transfers its leadership to this voter once it holds the whole log (thesis
    /// §3.10). Given up after two election time-outs; ignored on other members.
    Transfer {
        /// The next leader.
        to: NodeId,
    },
    /// A forwarded proposal or read never left this member, so the caller can safely repeat it.
    Unsent {
        /// Its number.
        number: RequestNumber,
    },
    /// The caller of a proposal or read no longer waits.
    Forget {
        /// Its number.
        number: RequestNumber,
    },
    /// Forms a cluster of these members. Only for an empty log without a configuration; every
    /// member must get the same configuration.
    Form(Configuration),
    /// A snapshot of everything up to here is durable, so the log may begin after it: see
    /// [`SnapshotMeta::log_start`]. The core waits while a follower needs the entries. Ignored
    /// beyond what was issued to be applied.
    Compact(LogStart),
}

/// Everything to do after one turn. The order is free, with two exceptions. Write `persist` to the
/// log before reading the bytes of an [`Outbound::Entries`] from it, and before storing `chunks`.
/// Send the messages in [`Persist::then`] only once the write is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "what a core asks for must be done, or its promises are void"]
pub struct Ready {
    /// What to write.
    pub persist: Option<Persist>,
    /// What to send at once. A lost message costs time, never safety.
    pub send: Vec<Outbound>,
    /// The entries to apply next: committed and durable here, in order, each once.
    pub committed: Option<RangeInclusive<Index>>,
    /// Chunks of one snapshot to store, in order and without gaps. A chunk at offset 0 begins a
    /// snapshot, and what is stored of another may be deleted. Acknowledge them with
    /// [`Event::Stored`], an empty chunk as well.
    pub chunks: Vec<Chunk>,
    /// Outcomes of proposals.
    pub proposals: Vec<(RequestNumber, Fate)>,
    /// Outcomes of configuration changes.
    pub changes: Vec<(RequestNumber, Result<EntryId, ChangeError>)>,
    /// Reads to serve once their index is applied. `None`: refused.
    pub reads: Vec<(RequestNumber, Option<Index>)>,
}

impl Ready {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One write. Its records go out in the order of its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Persist {
    /// Acknowledged by [`Event::Persisted`], which covers all writes before it.
    pub number: WriteNumber,
    /// The new term and vote.
    pub hard_state: Option<HardState>,
    /// A snapshot that is stored whole. It replaces the state before `compact` is written.
    pub snapshot: Option<SnapshotMeta>,
    /// The log begins after this entry from now on. If it does not hold the entry, it is replaced.
    pub compact: Option<LogStart>,
    /// Drop the entries from this index on.
    pub truncate: Option<Index>,
    /// Entries to append.
    pub entries: Vec<Entry>,
    /// Messages that promise something about the disk. Send them once the write is durable, never
    /// before.
    pub then: Vec<Message>,
}

/// Where a log begins: after this entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogStart {
    /// The last entry that is no longer in the log.
    pub id: EntryId,
    /// That entry's log time.
    pub time: LogTime,
}

/// Something to send at once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outbound {
    /// A finished message.
    Message(Message),
    /// `Append` messages to fill from the log, in order, as large as a frame allows. Read the
    /// entries in the same turn: later the log may hold others.
    Entries {
        /// The follower.
        to: MemberId,
        /// The leader's term.
        term: Term,
        /// The entry before the first to send.
        prev: EntryId,
        /// The last entry to send; `prev` to send none.
        last: EntryId,
        /// The leader's commit index.
        commit: Index,
    },
    /// A `Snapshot` message to fill with a chunk of this snapshot. If `snapshot` is `None` or gone,
    /// send the first chunk of the newest one.
    Snapshot {
        /// The follower.
        to: MemberId,
        /// The leader's term.
        term: Term,
        /// Which snapshot, once the follower has accepted one.
        snapshot: Option<SnapshotId>,
        /// Where in its data the chunk begins, in bytes.
        offset: u64,
        /// The most bytes of data.
        bytes_max: u64,
    },
}

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// The leader appended it. It takes effect if this very entry commits.
    Appended(EntryId),
    /// It was not appended, and never will be.
    Refused,
    /// The leader changed before it answered. The proposal may still take effect.
    Unknown,
}

/// A core at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    /// This member.
    pub me: MemberId,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: &'static str,
    /// Its term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<MemberId>,
    /// The log begins after this entry.
    pub start: EntryId,
    /// The log's last entry.
    pub last: EntryId,
    /// How far the log is durable here.
    pub durable: Index,
    /// How far the log is known to be committed.
    pub committed: Index,
    /// The last entry issued to be applied.
    pub handed: Index,
    /// What a leader knows of the other members, learners included. Empty on other members.
    pub followers: BTreeMap<NodeId, FollowerStatus>,
    /// How many elections this core began.
    pub elections: u64,
    /// Dropped messages, by reason.
    pub dropped: Dropped,
}

/// The parts of [`Status`] that are cheap enough to look at after each event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Glance {
    /// As in [`Status`].
    pub role: &'static str,
    /// As in [`Status`].
    pub term: Term,
    /// As in [`Status`].
    pub leader: Option<MemberId>,
    /// As in [`Status`].
    pub start: EntryId,
    /// As in [`Status`].
    pub last: EntryId,
    /// As in [`Status`].
    pub durable: Index,
    /// As in [`Status`].
    pub committed: Index,
    /// As in [`Status`].
    pub handed: Index,
}

/// What a leader knows of a follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FollowerStatus {
    /// The highest index known to be durable there.
    pub matched: Index,
    /// `probe`, `replicate` or `snapshot`.
    pub state: &'static str,
}

/// Numbers of dropped messages, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Dropped {
    /// For another member, or another incarnation of this one.
    pub misdirected: u64,
    /// Answers from a node that is not a member now.
    pub stranger: u64,
    /// Messages that no correct member sends.
    pub impossible: u64,
    /// Answers to questions of an earlier term or role.
    pub outdated: u64,
    /// Entries that came while the disk was full, beyond what is kept in memory.
    pub full: u64,
}

/// Why a message is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Misdirected,
    Stranger,
    Impossible,
}

impl Dropped {
    /// All of them.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.misdirected + self.stranger + self.impossible + self.outdated + self.full
    }

    pub(crate) const fn count(&mut self, reason: Reason) {
        match reason {
            Reason::Misdirected => self.misdirected += 1,
            Reason::Stranger => self.stranger += 1,
            Reason::Impossible => self.impossible += 1,
        }
    }
}

impl fmt::Display for Glance {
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
    /// This core at this moment. O(members).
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
        let Glance { role, term, leader, start, last, durable, committed, handed } = self.glance();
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

    /// Whether the disk had no room for the last write, which waits to be tried again.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.core.writes.is_full()
    }

    /// The entry at this index, if it was not issued to be written yet, or a full disk refused
    /// it.
    #[must_use]
    pub fn unwritten(&self, index: Index) -> Option<&Entry> {
        self.core.writes.waiting(index)
    }

    /// This core at this moment, without its followers. O(1), without an allocation.
    #[must_use]
    pub fn glance(&self) -> Glance {
        let log = &self.core.log;
        Glance {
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

    /// The configuration in force: the latest one in the log, committed or not.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.core.configuration()
    }

    /// The description of a snapshot taken after applying `last`.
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

    /// The configuration in force at `index`, and the index of the entry that set it. A snapshot of
    /// the state at `index` must contain both.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> (Index, &Configuration) {
        let (set_at, configuration) = self.core.membership.at(index);
        (*set_at, configuration)
    }
}
