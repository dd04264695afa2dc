//! `StateMachine`, the trait that an embedding program implements, and `Position`, which tells it
//! how far the log has come.

use crate::state::codec;
use holm_raft_core::{Index, LogTime};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// A deterministic state machine that Holm replicates.
///
/// Every member applies the same commands in the same order, so `apply` may depend only on the
/// state and the command: no clock, no randomness, no environment, no hash order. For state that
/// expires, or depends on the index, there is [`advance`](Self::advance).
pub trait StateMachine: Send + 'static {
    /// What callers propose. It is encoded with postcard in the log.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The answer to a command. If the state machine refuses a command, that is a reply too, not an
    /// error. Replies are kept, encoded with postcard, to answer retries.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// A copy of the state that is cheap to take. It is encoded with postcard.
    type Snapshot: Serialize + DeserializeOwned + Send + 'static;

    /// Applies one committed command.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Copies the current state.
    fn snapshot(&self) -> Self::Snapshot;

    /// Builds the state machine from such a copy.
    fn restore(snapshot: Self::Snapshot) -> Self;

    /// Tells the state machine how far the log has come: before each [`apply`](Self::apply), the
    /// position of its command, and without a command when something is [`due`](Self::due). Every
    /// member gets the same calls in the same order, again after a restart.
    ///
    /// This is the place to forget what has expired, and to keep the log time or the index for
    /// `apply`. By default nothing happens.
    #[allow(unused_variables, reason = "the name is for those who implement it")]
    fn advance(&mut self, to: Position) {}

    /// The log time at which something in the state expires next. If no command arrives by then,
    /// the leader lets [`advance`](Self::advance) be called on all members, which has to remove
    /// what is due; otherwise the leader writes another entry every 20 ticks.
    ///
    /// It is called after each batch of commands, so it should be quick. By default nothing
    /// expires.
    fn due(&self) -> Option<Duration> {
        None
    }

    /// Called between the last command before a restore or recovery and the first one after it, on
    /// every member, and again after a restart. Clients may have seen later states, which are lost.
    ///
    /// If the state machine hands out numbers that must never repeat, such as versions, continue
    /// them above `floor`: for a [`Table`](crate::state::table::Table), call
    /// [`raise_revision`](crate::state::table::Table::raise_revision). `floor` is below 2⁵³, and
    /// above every counter that has grown by less than a million a second. Log indexes continue
    /// above it too, so numbers taken from [`Position::index`] need nothing. By default nothing
    /// happens.
    #[allow(unused_variables, reason = "the name is for those who implement it")]
    fn on_new_epoch(&mut self, floor: u64) {}

    /// Whether applying the log up to this position may take long. If so, that happens on a thread
    /// that may block, which costs two wake-ups. If not, it happens on the async runtime, and moves
    /// to such a thread only after a batch has taken 2 ms.
    ///
    /// By default this is true, so no command can delay a heartbeat. If all commands are quick,
    /// return `true` only when something is [`due`](Self::due), since much may expire at once.
    #[allow(unused_variables, reason = "the name is for those who implement it")]
    fn may_block(&self, to: Position) -> bool {
        true
    }

    /// Whether every snapshot can be decoded again. By default Holm checks that for each one,
    /// which takes as much memory as the state. Return `true` only if a test shows it for all
    /// values that the state can hold: a member can't start from an unreadable snapshot.
    #[must_use]
    fn is_always_readable() -> bool {
        false
    }

    /// Checks that a command can be decoded from the bytes that it was encoded to.
    #[doc(hidden)]
    fn check_encoded(command: &[u8]) -> Result<(), String> {
        codec::check::<Self::Command>(command)
    }

    /// Decodes a command and applies it. Holm's own store does that without copying it.
    #[doc(hidden)]
    fn apply_encoded(&mut self, command: &[u8]) -> postcard::Result<Self::Reply> {
        postcard::from_bytes(command).map(|command| self.apply(command))
    }

    /// A hint that these commands come next. Holm's own store fetches their memory all at once.
    #[doc(hidden)]
    fn prefetch_encoded<'a>(&self, _commands: impl Iterator<Item = &'a [u8]>) {}

    /// Whether these bytes are an extension: a command that is not one of `Command`. Only Holm's
    /// own store has them, because its `Command` is released, and programs match on it.
    #[doc(hidden)]
    #[must_use]
    fn is_extension(_command: &[u8]) -> bool {
        false
    }

    /// Applies an extension, and returns the encoded reply. The error says why it can't be decoded.
    #[doc(hidden)]
    fn apply_extension(&mut self, _command: &[u8], _at: Index) -> Result<Vec<u8>, String> {
        Err("this state machine has no extensions".to_owned())
    }

    /// The number of the newest extension that a binary must support to run this state.
    #[doc(hidden)]
    fn required_extension(&self) -> u8 {
        0
    }
}

/// How far the log has come: an entry's index and log time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The entry's index.
    pub index: Index,
    /// Its log time: for how long the cluster has had a leader, in whole milliseconds. It never
    /// goes back, and stands still while there is no leader.
    pub time: Duration,
}

impl Position {
    /// The position of the entry with this index and log time.
    #[doc(hidden)]
    #[must_use]
    pub const fn of(index: Index, time: LogTime) -> Self {
        Self { index, time: Duration::from_millis(time.0) }
    }
}
