//! Tests any sans-IO consensus core on simulated networks and disks.
//!
//! Implement [`Protocol`] for one member, and call [`check`] or [`sweep`]. They aim faults at the
//! moments when a member campaigns, votes, wins, acknowledges or commits. A failure is a shrunk
//! schedule, which [`run`] repeats with a trace. The checkers treat the members as black boxes:
//!
//! - *agreement*: all members commit the same sequence of commands, also across restarts and power
//!   cuts.
//! - *validity*: each committed command was proposed, byte for byte, and is committed only once.
//! - *election safety*: each term has at most one leader.
//! - *linearizability*: a read observes all that was acknowledged or read before it began.
//! - *snapshots*: a member restores only intact snapshots, and none that is older than its state.
//! - *liveness*: once the faults have ended, an idle cluster keeps its leader and catches up with
//!   it, and all members commit a new command. A majority then goes on without the others.
//! - *own assertions*: no member panics.
//!
//! ```
//! use holm_sim::protocol::{Holm, check};
//!
//! if let Err(failure) = check::<Holm>(0..3) {
//!     panic!("{failure}");
//! }
//! ```
//!
//! [`Holm`] is the adapter for Holm's own core, and serves as an example.

pub(crate) mod black_box;
mod check;
mod holm;
#[cfg(feature = "cli")]
pub(crate) mod program;
mod scope;
mod summary;

pub use self::holm::Holm;
pub use check::{Failure, check, plan, replay, run, shrink, sweep, sweep_with};
#[doc(hidden)]
pub use check::{generate, generate_with, run_plan, shrink_plan};
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use program::{Member as ProgramMember, Program};
pub use scope::Scope;
pub use summary::Summary;

use crate::trace::State;
use holm_raft_core::PeerLink;

/// One member of a replicated log. It does no I/O, and draws random numbers only from
/// [`Setup::seed`]. A message may be lost, delayed, duplicated or reordered.
pub trait Protocol: Sized {
    /// The protocol's name in reports.
    const NAME: &'static str;
    /// Whether the protocol needs links that neither duplicate nor reorder messages, as with TCP.
    /// Generated schedules then do neither, but they still lose and delay messages.
    const NEEDS_ORDERED_LINKS: bool = false;
    /// A message between members.
    type Message: Clone;
    /// One atomic write to the member's disk.
    type Write;

    /// Starts or restarts a member. `disk` holds the durable writes of its earlier processes, in
    /// order. The member then commits its log again, from the first command or after a
    /// [restored](Output::restore) snapshot.
    fn start(setup: &Setup, disk: &[Self::Write], out: &mut Output<Self>) -> Self;

    /// Advances the member's timers by one tick. `now_millis` is the reading of its clock.
    fn tick(&mut self, now_millis: u64, out: &mut Output<Self>);

    /// Handles a message of the member `from`.
    fn receive(&mut self, from: u64, message: Self::Message, out: &mut Output<Self>);

    /// Proposes a command of at least 8 ASCII characters. Called only on a member that claims to
    /// lead, which may drop the command.
    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>);

    /// Starts a linearizable read, which ends with [`Output::finish_read`]. Called only on a member
    /// that claims to lead, which may drop the read. By default, all reads time out.
    fn start_read(&mut self, number: u64, now_millis: u64, out: &mut Output<Self>) {
        let _ = (number, now_millis, out);
    }

    /// Offers a snapshot of the state after all commands that this member has committed. The member
    /// may store it, discard those entries, and send the snapshot to members that lack them.
    /// Returns whether it has taken the snapshot, which by default it does not.
    fn compact(&mut self, snapshot: Vec<u8>, out: &mut Output<Self>) -> bool {
        let _ = (snapshot, out);
        false
    }

    /// Lets the election timer expire for the action `campaign`, and returns whether a campaign has
    /// begun. By default none does, which fails a written schedule or an experiment.
    fn expire_election_timer(&mut self, out: &mut Output<Self>) -> bool {
        let _ = out;
        false
    }

    /// Reports that the oldest outstanding write is durable.
    fn persisted(&mut self, out: &mut Output<Self>) {
        let _ = out;
    }

    /// Reports that the oldest outstanding [`Output::save_metadata`] is durable.
    fn metadata_saved(&mut self, out: &mut Output<Self>) {
        let _ = out;
    }

    /// Handles a message that the member `from` has sent with [`Output::send_control`].
    fn receive_control(&mut self, from: u64, data: Vec<u8>, out: &mut Output<Self>) {
        let _ = (from, data, out);
    }

    /// Reports a new connection to a running member that is reachable in both directions.
    fn connection_opened(&mut self, peer: u64, out: &mut Output<Self>) {
        let _ = (peer, out);
    }

    /// Reports the end of a connection. A peer's restart ends the connection before any message of
    /// the new process arrives. Messages may also arrive without a connection.
    fn connection_closed(&mut self, peer: u64, out: &mut Output<Self>) {
        let _ = (peer, out);
    }

    /// Reports the members that are reachable, each with its round-trip time in milliseconds.
    /// Called before some ticks.
    fn connected(&mut self, peers: &[(u64, u64)]) {
        let _ = peers;
    }

    /// Reports all measurements of the path to each reachable member. By default, passes the
    /// round-trip times to [`connected`](Self::connected).
    fn links_measured(&mut self, links: &[(u64, PeerLink)]) {
        let peers = links.iter().map(|(peer, link)| (*peer, link.round_trip_millis));
        self.connected(&peers.collect::<Vec<_>>());
    }

    /// Returns the term, ballot or view in which this member is the leader, if it is. A later
    /// leader has a higher number.
    fn leadership(&self) -> Option<u64>;

    /// Returns a message's kind, term and content, for traces.
    fn trace_message(message: &Self::Message) -> (&'static str, u64, String) {
        let _ = message;
        ("message", 0, String::new())
    }

    /// Returns the member's state for traces, and each term of its log as the first index and the
    /// term. The simulator sets [`State::node`]. By default, traces show only the leadership.
    fn trace_state(&self) -> (State, Vec<(u64, u64)>) {
        let (role, term) = self.leadership().map_or(("follower", 0), |term| ("leader", term));
        (State { role, term, ..State::default() }, Vec::new())
    }
}

/// The identity, settings and metadata of a starting member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setup {
    /// The member's id, from 1 to `members`.
    pub id: u64,
    /// The number of members, which all vote.
    pub members: u64,
    /// The member that should vote without receiving commands. A protocol may ignore this field.
    pub witness: Option<u64>,
    /// A random number that differs for each start.
    pub seed: u64,
    /// The length of a tick, in milliseconds.
    pub tick_millis: u64,
    /// The minimum election timeout, in ticks.
    pub election_ticks: u32,
    /// The exclusive upper bound of the election timeout, in ticks. If it equals the minimum, the
    /// timeout is not random.
    pub election_ticks_max: u32,
    /// The heartbeat interval, in ticks.
    pub heartbeat_ticks: u32,
    /// The most entries that one message should carry. A protocol that follows it is tested better,
    /// because some faults need a leader that has replicated only a part of its log.
    pub append_entries_max: u64,
    /// Whether to protect a working leader from elections, by pre-vote in Raft.
    pub pre_vote: bool,
    /// Whether a leader without a quorum steps down, and a member with a leader refuses votes.
    pub check_quorum: bool,
    /// Whether timeouts should follow the [round-trip times](Protocol::connected).
    pub adaptive: bool,
    /// Whether reads may rely on a leader lease.
    pub lease_reads: bool,
    /// The latest durable record from [`Output::save_metadata`], if any.
    pub metadata: Option<Vec<u8>>,
}

/// The effects of one call of a [`Protocol`], in order.
pub struct Output<P: Protocol>(pub(crate) Vec<Effect<P>>);

pub(crate) enum Effect<P: Protocol> {
    Send { to: u64, frame: Frame<P::Message>, payload_bytes: u64, priority: Priority },
    Commit(Vec<u8>),
    Restore(Vec<u8>),
    Log(String),
    FinishRead(u64),
    Persist(P::Write),
    SaveMetadata(Vec<u8>),
    WaitForDisk,
}

/// How the network treats a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// It overtakes the others on a TCP connection.
    Urgent,
    Normal,
    /// Like `Normal`, but the fault `drop-entries` drops it.
    Entries,
}

/// What the network carries from one member to another.
#[derive(Clone)]
pub(crate) enum Frame<M> {
    Message(M),
    Control(Vec<u8>),
}

impl<P: Protocol> Output<P> {
    /// Sends a message. `payload_bytes` is the size of its commands or other bulk data, to which
    /// the network adds a header of 64 bytes. The fault `drop-entries` drops the messages for which
    /// it is not 0.
    pub fn send(&mut self, to: u64, message: P::Message, payload_bytes: usize) {
        let priority = if payload_bytes > 0 { Priority::Entries } else { Priority::Normal };
        self.send_with(priority, to, message, payload_bytes);
    }

    fn send_with(
        &mut self,
        priority: Priority,
        to: u64,
        message: P::Message,
        payload_bytes: usize,
    ) {
        let payload_bytes = payload_bytes as u64;
        self.0.push(Effect::Send { to, frame: Frame::Message(message), payload_bytes, priority });
    }

    /// Sends a message without bulk data. On the TCP connections of an experiment, it overtakes the
    /// queued messages of [`send`](Self::send).
    pub fn send_urgent(&mut self, to: u64, message: P::Message) {
        self.send_with(Priority::Urgent, to, message, 0);
    }

    /// Sends an opaque, urgent message to the [`Protocol::receive_control`] of a member. The
    /// network treats it like any other message.
    pub fn send_control(&mut self, to: u64, data: Vec<u8>) {
        let payload_bytes = data.len() as u64;
        let frame = Frame::Control(data);
        self.0.push(Effect::Send { to, frame, payload_bytes, priority: Priority::Urgent });
    }

    /// Responds to a read with the state after the commands that this member has committed so far.
    pub fn finish_read(&mut self, number: u64) {
        self.0.push(Effect::FinishRead(number));
    }

    /// Reports the next command of the log as committed.
    pub fn commit(&mut self, command: Vec<u8>) {
        self.0.push(Effect::Commit(command));
    }

    /// Replaces the member's state by a snapshot that [`Protocol::compact`] has given to any
    /// member. The next commit is the first command after it.
    pub fn restore(&mut self, snapshot: Vec<u8>) {
        self.0.push(Effect::Restore(snapshot));
    }

    /// Adds a line to the trace.
    pub fn log(&mut self, line: impl Into<String>) {
        self.0.push(Effect::Log(line.into()));
    }

    /// Starts a write. Writes become durable in order, and a power cut loses the newest ones.
    pub fn persist(&mut self, write: P::Write) {
        self.0.push(Effect::Persist(write));
    }

    /// Starts to replace the record that a restart returns in [`Setup::metadata`]. The record has
    /// a file of its own, so neither writes nor [`wait_for_disk`](Self::wait_for_disk) wait for it.
    /// A crash before [`Protocol::metadata_saved`] leaves the previous record.
    pub fn save_metadata(&mut self, record: Vec<u8>) {
        self.0.push(Effect::SaveMetadata(record));
    }

    /// Holds back the remaining messages, commits and restores of this call until all earlier
    /// writes are durable.
    pub fn wait_for_disk(&mut self) {
        self.0.push(Effect::WaitForDisk);
    }
}
