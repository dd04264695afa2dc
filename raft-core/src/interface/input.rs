//! [`Input`]: everything that a driver tells the core.

use crate::extensions::{Announcement, PeerLink};
use crate::vocabulary::{
    Configuration, EntryId, Index, Leave, LogStart, Member, MemberId, Message, NodeId, Persist,
    RequestNumber, SnapshotId, Step, Switch, WriteNumber,
};
#[cfg(doc)]
use crate::{Output, Raft, SnapshotMeta, Stored};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

/// An input to [`Raft::step`]: a timer tick, a message, a storage completion or a caller's
/// request.
///
/// Every driver passes ticks, connections, messages, control messages, and the completion of what
/// it was told to store. The inputs from [`Input::Links`] on are optional.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Input {
    /// Advances the election and heartbeat timers by one tick. Ticks that were missed must be
    /// skipped, because a burst would end this member's part in a leader lease early.
    Tick {
        /// A monotonic clock in milliseconds that keeps running while the machine is suspended.
        now: u64,
    },
    /// Updates the clock of [`Input::Tick`] without advancing the timers.
    ///
    /// The driver sends this input before a proposal, with a clock reading made after the proposal
    /// arrived. The leader derives the entry's timestamp (log time) from this clock. Without the
    /// input, a leader that was paused since its last tick would assign too early a timestamp, and
    /// a lease that starts with the entry would expire early.
    Clock {
        /// The current clock reading in milliseconds.
        now: u64,
    },
    /// A message from another member.
    Message(Message),
    /// A control message from another member's [`Output::control`].
    Control {
        /// The sender.
        from: MemberId,
        /// The opaque content.
        data: Bytes,
    },
    /// A connection to a peer has begun, directly or through relays. A member elects and follows
    /// only connected peers.
    ///
    /// A peer's restart must be reported as a new connection, after the last message from the old
    /// process and before the first from the new one. The core then checks that the peer still has
    /// what it has acknowledged.
    Connected(MemberId),
    /// The connection to a peer has ended.
    Disconnected(MemberId),
    /// An [`Output::metadata`] of this instance is durable. Until the first one is, this member may
    /// grant shorter leader leases, or none.
    MetadataSaved,
    /// The write with this number and all earlier writes are durable.
    Persisted(WriteNumber),
    /// The disk is too full for the most recent write, and no part of the write was stored. The
    /// driver must send this input before any other input.
    ///
    /// The core treats the write as never issued and reuses its number. The next [`Output`] has
    /// only the parts that need little space, and the core retries the whole write after a few
    /// ticks. Until the write succeeds, this member refuses proposals, and a leader transfers its
    /// leadership. If the driver has already installed the write's snapshot, the driver must clear
    /// [`Persist::snapshot`].
    Full(Persist),
    /// The log can't take this write without blocking, for example until it has created a file. The
    /// same rules apply as for [`Full`](Self::Full), but the disk counts only as slow: the core
    /// keeps the write, adds later changes to it, and issues no write until
    /// [`Writable`](Self::Writable), or until it has a snapshot to install.
    Deferred(Persist),
    /// The disk has completed some work, and can take writes. The core issues any
    /// [`Deferred`](Self::Deferred) write again, and times the next sync from now. Also pass this
    /// after a sync without entries, whose duration would otherwise count towards a stall.
    Writable,
    /// Reports how much of a received snapshot is durably stored. The driver must report on all
    /// chunks from [`Output::chunks`], in order; one report may cover several chunks. The core
    /// accepts no other snapshot while a report is outstanding.
    Stored {
        /// The snapshot that the report refers to.
        snapshot: SnapshotId,
        /// The number of bytes stored from offset 0. The full length may be reported only if the
        /// checksum matches. `None` means that the checksum did not match or storing failed: the
        /// driver has discarded the snapshot, including all issued chunks.
        stored: Option<u64>,
    },
    /// Proposes a command. The outcome is reported in [`Output::proposals`].
    Propose {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
        /// The command.
        data: Bytes,
    },
    /// Requests the read index for a linearizable read (ReadIndex, thesis §6.4). The result is
    /// reported in [`Output::reads`].
    Read {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
    },
    /// Like [`Input::Read`], but a leader with a valid lease responds without a heartbeat round.
    ReadByLease {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
        /// A fresh clock reading in milliseconds, made for this request.
        now: u64,
    },
    /// Requests a membership change. Only the leader accepts the request. The result is reported in
    /// [`Output::changes`].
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
    /// Requests the addition of a witness, which becomes a voter once it has caught up. Otherwise
    /// like [`Input::Change`]. [`Configuration::with_witness`] lists the driver's duties.
    AddWitness {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
        /// If set, the index that the current configuration must have.
        expected: Option<Index>,
        /// The witness.
        member: Member,
    },
    /// Requests the end of a joint configuration. Only the leader accepts the request. The result
    /// is reported in [`Output::changes`].
    LeaveJoint {
        /// Identifies the request. Must be unique within a boot.
        number: RequestNumber,
    },
    /// Transfers leadership to a voter once that voter holds the whole log (thesis §3.10). The
    /// transfer is aborted after two election timeouts. Members other than the leader ignore this
    /// input, and the leader ignores a transfer to the witness.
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
    /// entries. The core ignores the input if the new log start has not yet been returned in
    /// [`Output::committed`].
    Compact(LogStart),

    /// Replaces the measurements of all links, before each tick. A peer that is not listed counts
    /// as unreachable. Without measurements, the configured timeouts and limits apply unchanged.
    Links(BTreeMap<NodeId, PeerLink>),
    /// A peer's latest [`Raft::announcement`].
    Announcement {
        /// The peer.
        from: NodeId,
        /// `None` when the peer disconnects, because it may return with other settings.
        announcement: Option<Announcement>,
    },
    /// A member has acknowledged entries to the leader of the current term. A driver that passes
    /// the leader's [match indexes](crate::Status::followers) to the followers lets them detect a
    /// reverted disk after that leader has failed.
    MatchIndex {
        /// The member.
        member: MemberId,
        /// The last acknowledged index.
        matched: Index,
    },
    /// Like [`Stored::committed`], for an entry of which the driver learns after the start, for
    /// example from a database that has applied it.
    Committed(EntryId),
    /// Snapshot chunks for a follower are still queued for the network, for example because of a
    /// rate limit. Without this input before each tick, the core considers the chunks lost after an
    /// election timeout, and retransmits them.
    SnapshotHeldBack {
        /// The follower.
        to: NodeId,
    },
    /// Sets whether a follower forwards proposals to its leader, which is the default. Otherwise it
    /// refuses them, and the caller can contact [`Raft::leader`]. Reads are always forwarded.
    ForwardProposals(Switch),
    /// Sets whether timeouts, heartbeat intervals and in-flight limits follow [`Input::Links`].
    /// Pass this input right after the start. Default: off.
    ///
    /// The effective election timeout is then four times [`Raft::quorum_round_trip_millis`], at
    /// least the configured timeout, and otherwise at most 10 s. It rises immediately and falls
    /// slowly. A learner counts only the round trip to its leader. Leases are not affected.
    AdaptToLinks(Switch),
    /// Sets the interval between the heartbeats of an idle cluster. Pass this input right after the
    /// start. It needs pre-vote, [`Input::AdaptToLinks`] and [`Input::Announcement`].
    ///
    /// A leader without requests sends heartbeats at the shorter of its own and the follower's
    /// interval, and both wait for three intervals before they suspect a failure. Any request
    /// restores the usual timing. A permanent learner always gets this interval.
    SetIdleHeartbeat {
        /// The interval. With 0, which is the default, this member is never quiet.
        ticks: u32,
    },
    /// Sets this member's priority. A leader transfers leadership to the voter that has announced
    /// the highest priority above the leader's own, once that voter has been reachable, caught up
    /// and healthy for at least 10 s. Priorities never affect a vote.
    SetPriority(u8),
    /// An operator has chosen a leader, which then does not transfer leadership by priority for ten
    /// minutes. Pass this input with a manual [`Input::Transfer`].
    SuspendPriorities {
        /// The chosen leader.
        leader: NodeId,
    },
    /// Overrides the election timeout until the core samples the next one. Intended for tests that
    /// need a particular member to campaign.
    SetElectionTimeout {
        /// The timeout, of at least 1 tick.
        ticks: u32,
    },
    /// For the simulators: the number of tick counts from which election timeouts are drawn.
    #[doc(hidden)]
    SetElectionSpread(core::num::NonZeroU32),
    /// For the simulators: lets the election timer expire now.
    #[doc(hidden)]
    Campaign,
    /// Sets the joining members that a leader does not promote yet, although they have caught up.
    #[doc(hidden)]
    PostponePromotions(Vec<NodeId>),
}
