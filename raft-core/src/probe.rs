//! Typed events with which all of Holm's crates report to the node simulator's checkers. Unlike a
//! log line, an event can't be reworded, and no log filter can reveal its data. Without
//! `--cfg madsim`, [`emit`] compiles to nothing.

use crate::{Configuration, Entry, Index, LogTime, MemberId, Message, NodeId, StatusSummary};

/// Reports an event of the member whose task is running.
#[inline]
pub fn emit<'a>(event: impl FnOnce() -> Probe<'a>) {
    cfg_select! {
        madsim => OBSERVER.get().map_or((), |observer| observer(event())),
        _ => drop(event),
    }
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
    /// A write has become durable, after which the log ended at `last`.
    Synced {
        node: NodeId,
        last: Index,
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
