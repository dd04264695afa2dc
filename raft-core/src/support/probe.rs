//! Typed events with which all of Holm's crates report to the node simulator's checkers. Unlike a
//! log line, an event can't be reworded, and no log filter can reveal its data. Without
//! `--cfg madsim`, [`emit`] compiles to nothing.

mod view;

use crate::vocabulary::DropReason;
use crate::{
    Configuration, Entry, Index, Input, LogTime, MemberId, Message, NodeId, Output, Persist, Raft,
    StatusSummary,
};
pub use view::{Bound, Connection, Follower, Variables, View, stated_promise, withdrawal};

/// Reports an event of the member whose task is running.
#[inline]
pub fn emit<'a>(event: impl FnOnce() -> Probe<'a>) {
    cfg_select! {
        // The observer may run a copy of the core, whose events it must not receive.
        madsim => OBSERVER.take().map_or((), |observer| {
            observer(event());
            OBSERVER.set(Some(observer));
        }),
        _ => drop(event),
    }
}

/// Like [`Raft::step`], but passes the core's events to `observe`, in any build.
pub fn step(raft: &mut Raft, input: Input, mut observe: &mut dyn FnMut(Probe<'_>)) {
    raft.step_observed(input, &mut observe);
}

#[cfg(madsim)]
std::thread_local! {
    /// The observer of the run on this thread.
    pub static OBSERVER: core::cell::Cell<Option<fn(Probe<'_>)>> =
        const { core::cell::Cell::new(None) };
}

/// An event. A `boot` identifies one process of a peer.
#[derive(Clone, Copy)]
pub enum Probe<'a> {
    /// The member reports that its application's state has diverged.
    StateDiverged,
    /// The driver has restored a core from its storage.
    Started {
        raft: &'a Raft,
        is_witness: bool,
    },
    /// The core is about to handle an event.
    Handling(&'a Raft, &'a Input),
    /// The core is about to handle an election message that it has held back.
    Releasing(&'a Raft, &'a Message),
    /// The core has passed that event's message to the protocol's rules, or has not.
    Screened(Result<(), Unhandled>),
    /// The core may have taken a step of the protocol.
    Stepped(&'a Raft),
    /// The core's connections, polls or bounds may have changed.
    Exchanging(&'a Raft),
    /// The core has returned its work to the driver.
    Output(&'a Raft, &'a Output),
    /// The log has accepted a write, or has failed with any part of it on disk.
    Written(MemberId, &'a Persist),
    /// A sync of all writes so far has begun.
    SyncStarted(MemberId),
    /// That sync has succeeded.
    Synced(MemberId),
    /// The driver's task begins or ceases to run.
    DriverPolled {
        is_running: bool,
    },
    /// The running task waits for a simulated disk, in the named call.
    DiskCall(&'static str),
    /// The driver has handed a write back to the core until its files exist.
    WriteDeferred,
    /// The driver passes a message to the transport.
    Sent(&'a Message),
    /// The driver passes a message to the core.
    Received(&'a Message),
    /// An iteration of the event loop has ended, with this `newest` configuration in the log.
    Iteration {
        member: MemberId,
        status: &'a StatusSummary,
        applied: Index,
        newest: (Index, &'a Configuration),
    },
    /// The driver passes a committed entry to the applier.
    Committed {
        node: NodeId,
        entry: &'a Entry,
    },
    /// An entry is about to reach the state machine.
    Applying {
        cluster: &'a str,
        index: Index,
        time: LogTime,
        command: &'a [u8],
    },
    /// A restored or recovered cluster continues its revisions above `floor`.
    EpochStarted {
        cluster: &'a str,
        floor: Index,
    },
    SnapshotTaken,
    SnapshotInstalled,
    /// The member offers entries to a peer whose log is corrupt.
    RepairOffered,
    /// The leader readmits a member that restarted without its log.
    Readmitting,
    /// A witness has decrypted a Raft message.
    WitnessMessage(&'a Message),
    /// A witness has decrypted a control message.
    WitnessControl(&'a [u8]),
    TransportStarted {
        boot: u64,
    },
    PeerReached {
        peer: NodeId,
        boot: u64,
    },
    RouteChanged,
    Periodic(Periodic),
    /// The member warns that a peer is unreachable.
    MissingPeerLogged(NodeId),
    /// The member warns that it has no leader.
    MissingLeaderLogged,
    RelaySessionEstablished {
        is_renewal: bool,
    },
    /// The member encrypts a Raft message or a control message for relaying.
    PayloadEncrypted {
        peer: NodeId,
        boot: u64,
    },
    /// The member accepts the relayed frame `number` of the session with this key `exchange`.
    FrameAccepted {
        source: NodeId,
        boot: u64,
        exchange: u64,
        number: u64,
    },
}

/// The reason why a message does not reach the protocol's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unhandled {
    /// It is addressed to another incarnation.
    Misdirected,
    /// It is a response or a forwarded request from outside the configuration.
    NonMember,
    /// No correct member sends it.
    Impossible,
    /// The disk of its sender or its receiver was reverted.
    RolledBack,
    /// The receiver's history contradicts that of a leader.
    Diverged,
    /// It is an election message from a peer without a connection.
    NotConnected,
    /// It is an election message that waits for the check of its sender, and may count later.
    Held,
    /// The receiver has not compared its history with the sender's.
    Unverified,
}

impl From<DropReason> for Unhandled {
    fn from(reason: DropReason) -> Self {
        match reason {
            DropReason::Misdirected => Self::Misdirected,
            DropReason::NonMember => Self::NonMember,
            DropReason::Impossible => Self::Impossible,
        }
    }
}

/// Something that a member sends or attempts at a documented rate, with the peer concerned.
#[derive(Clone, Copy)]
pub enum Periodic {
    Overview(NodeId),
    Announcement(NodeId),
    /// A keepalive ping on a direct link.
    Ping(NodeId),
    Dial(NodeId),
    LinkStateRecord,
}

impl Probe<'_> {
    /// Returns the member that takes the step, if this event is part of the protocol.
    pub const fn member(self) -> Option<MemberId> {
        match self {
            Self::Started { raft, .. }
            | Self::Handling(raft, _)
            | Self::Releasing(raft, _)
            | Self::Stepped(raft)
            | Self::Exchanging(raft)
            | Self::Output(raft, _) => Some(raft.core.config.me),
            Self::Written(member, _) | Self::SyncStarted(member) | Self::Synced(member) => {
                Some(member)
            }
            Self::Sent(message) => Some(message.from),
            _ => None,
        }
    }
}
