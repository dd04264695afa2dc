//! Support for running an application's state machine, the *guest*, in the core simulator.
//!
//! A [`GuestFactory`] creates the guests and their [`GuestClients`]. A `GuestState` combines a
//! member's built-in state machine with its optional guest. Each guest command is appended to one
//! of the simulator's own commands, so that the two are retried, forwarded and deduplicated
//! together.

use crate::checkers::{Check, Violation, ensure};
use crate::common::machine::{Command, Machine};
use bytes::Bytes;
use holm_raft_core::{Entry, EntryKind, Index, LogTime};
use std::any::Any;

/// An application's state machine, with its types erased.
pub trait Guest: Send {
    /// Advances the state machine to the index and the log time of an entry without a command.
    fn advance(&mut self, index: Index, time: LogTime) -> Check;
    /// Applies the encoded command of an entry, and returns the encoded reply.
    fn apply(&mut self, index: Index, time: LogTime, command: &[u8]) -> Result<Bytes, Violation>;
    /// Returns the encoded state.
    fn snapshot(&self) -> Result<Bytes, Violation>;
    /// Returns the guest as `Any`, so that its clients can downcast it.
    fn as_any(&self) -> &dyn Any;
}

/// Creates a run's guests and their clients.
pub trait GuestFactory: Send + Sync {
    /// Restores a replica of the application's state machine from `snapshot`, or creates one with
    /// the initial state if `snapshot` is `None`.
    fn restore(&self, snapshot: Option<&[u8]>) -> Result<Box<dyn Guest>, Violation>;
    /// Creates the clients for one run.
    fn clients(&self) -> Box<dyn GuestClients>;
}

/// The clients of the guest in one run. Each client has one request in flight at a time.
pub trait GuestClients: Send {
    /// Generates the encoded command for the application's state machine. A client appends that
    /// command to `carrier`, a command for the simulator's built-in state machine.
    fn next_command(&mut self, carrier: &Command) -> Result<Bytes, Violation>;
    /// Checks a guest command that a member has applied. Other members may have applied it already.
    fn on_applied(&mut self, applied: &GuestApplied) -> Check;
    /// Checks the reply that `client` receives for its latest command.
    fn on_reply(&mut self, client: u64) -> Check;
    /// Checks the state that a read by `client` observes.
    fn on_read(&mut self, client: u64, guest: &dyn Guest) -> Check;
    /// Describes the latest command of `client` and its reply, for the trace.
    fn describe_latest(&self, client: u64) -> String;
}

/// A command of the application's state machine that a member has applied.
pub struct GuestApplied {
    pub client: u64,
    pub index: Index,
    pub time: LogTime,
    pub command: Bytes,
    pub reply: Bytes,
}

/// A member's applied state: the simulator's built-in state machine and, if the run has one, the
/// guest.
pub(super) struct GuestState {
    pub(super) machine: Machine,
    guest: Option<Box<dyn Guest>>,
}

/// The result of applying a command.
pub(super) struct Applied {
    /// The reply of the built-in state machine.
    pub(super) reply: u64,
    /// The guest's reply and new encoded state, if the command was passed to a guest.
    pub(super) guest: Option<(Bytes, Bytes)>,
}

impl GuestState {
    /// Returns the initial state of the built-in state machine and, if `guests` is given, of the
    /// application's state machine.
    pub(super) fn initial(guests: Option<&dyn GuestFactory>) -> Result<Self, Violation> {
        let guest = guests.map(|guests| guests.restore(None)).transpose()?;
        Ok(Self { machine: Machine::default(), guest })
    }

    /// Applies a log entry to the built-in state machine and to the application's (the guest), if
    /// any. The guest does not see duplicate commands. A no-op entry only advances the guest to the
    /// entry's index and timestamp.
    ///
    /// Returns the command and its result, or `None` if the entry is not a command or is older than
    /// its client's latest command.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<Option<(Command, Applied)>, Violation> {
        if entry.kind == EntryKind::Noop
            && let Some(guest) = &mut self.guest
        {
            guest.advance(entry.id.index, entry.time)?;
        }

        let data = &entry.data;
        if entry.kind != EntryKind::Command {
            return Ok(None);
        }
        let Some(command) = Command::decode(data) else { return Ok(None) };

        // `apply` increments `effects` unless the command is a duplicate.
        let effects = self.machine.effects;
        let Some(reply) = self.machine.apply(&command) else { return Ok(None) };

        let guest = match &mut self.guest {
            Some(guest) if self.machine.effects > effects => {
                let guest_reply =
                    guest.apply(entry.id.index, entry.time, &data[Command::BYTES..])?;
                Some((guest_reply, guest.snapshot()?))
            }
            _ => None,
        };
        Ok(Some((command, Applied { reply, guest })))
    }

    /// Encodes the built-in state machine and the application's (the guest), if any, as one
    /// snapshot. `salt` varies the padding: equal states with equal `salt` have equal bytes.
    pub(super) fn snapshot(&self, salt: u64) -> Result<Bytes, Violation> {
        let builtin = self.machine.snapshot(salt);
        let Some(guest) = self.guest_snapshot()? else { return Ok(builtin) };

        let mut bytes = Vec::with_capacity(size_of::<u64>() + builtin.len() + guest.len());
        bytes.extend((builtin.len() as u64).to_le_bytes());
        bytes.extend_from_slice(&builtin);
        bytes.extend_from_slice(&guest);
        Ok(bytes.into())
    }

    /// Returns the encoded state of the guest, if the run has one.
    pub(super) fn guest_snapshot(&self) -> Result<Option<Bytes>, Violation> {
        self.guest.as_ref().map(|guest| guest.snapshot()).transpose()
    }

    /// Returns the guest, if the run has one.
    pub(super) fn as_guest(&self) -> Option<&dyn Guest> {
        self.guest.as_deref()
    }

    /// Restores the state from the snapshot `bytes`. If the run has a guest, the snapshot holds a
    /// length, the built-in state of that length, and the guest's state. The restored guest must
    /// encode to the same bytes again.
    pub(super) fn restore(
        guests: Option<&dyn GuestFactory>,
        bytes: &[u8],
    ) -> Result<Self, Violation> {
        let malformed =
            || Violation::found("snapshots are readable", "a snapshot is malformed".to_owned());
        let Some(guests) = guests else {
            let machine = Machine::restore(bytes).ok_or_else(malformed)?;
            return Ok(Self { machine, guest: None });
        };

        let (length, rest) = bytes.split_first_chunk().ok_or_else(malformed)?;
        let length = usize::try_from(u64::from_le_bytes(*length)).map_err(|_| malformed())?;
        let (builtin, snapshot) = rest.split_at_checked(length).ok_or_else(malformed)?;

        let guest = guests.restore(Some(snapshot))?;
        check_round_trip(&*guest, snapshot)?;
        let machine = Machine::restore(builtin).ok_or_else(malformed)?;
        Ok(Self { machine, guest: Some(guest) })
    }
}

/// Checks that `guest`, an application's state machine that was just restored from `snapshot`,
/// produces an identical snapshot.
fn check_round_trip(guest: &dyn Guest, snapshot: &[u8]) -> Check {
    let reencoded = guest.snapshot()?;
    ensure((*reencoded == *snapshot).into(), "restored as it was", || {
        format!(
            "a state machine was restored from a snapshot of {} bytes, but its own snapshot differs \
             and has {} bytes; `restore` must restore everything that `snapshot` keeps, and equal \
             states must have equal snapshots (no hash order)",
            snapshot.len(),
            reencoded.len()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_snapshot_is_unreadable() {
        let snapshot = GuestState::initial(None).unwrap().snapshot(0).unwrap();
        assert!(GuestState::restore(None, &snapshot).is_ok());

        let violation = GuestState::restore(None, &snapshot[..1]).err().unwrap();
        assert_eq!(violation.checker, "snapshots are readable");
    }
}
