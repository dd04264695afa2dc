//! An embedder's state machine (the *guest*) in the core world: `GuestFactory` creates guests, and
//! `GuestClients` their clients; `GuestState` is a member's own state machine with an optional
//! guest. A guest's command is appended to one of the world's own, so that it is retried, forwarded
//! and deduplicated with it.

use super::machine::{Command, Machine};
use crate::checkers::{Check, Violation, ensure};
use bytes::Bytes;
use holm::Position;
use holm_raft_core::{Entry, EntryKind};
use std::any::Any;

/// An embedder's state machine.
pub(crate) trait Guest: Send {
    /// Tells it how far the log has come.
    fn advance(&mut self, to: Position) -> Check;
    /// Applies a command; returns the encoded reply.
    fn apply(&mut self, command: &[u8]) -> Result<Bytes, Violation>;
    /// The state, encoded.
    fn freeze(&self) -> Result<Bytes, Violation>;
    /// Itself, for its clients.
    fn as_any(&self) -> &dyn Any;
}

/// Creates guests, and the clients of a run.
pub(crate) trait GuestFactory: Send + Sync {
    /// Restores a guest from its encoded state, or creates one with the initial state.
    fn thaw(&self, frozen: Option<&[u8]>) -> Result<Box<dyn Guest>, Violation>;
    /// Creates the clients.
    fn clients(&self) -> Box<dyn GuestClients>;
}

/// A guest's clients in one run. Each has one request at a time.
pub(crate) trait GuestClients: Send {
    /// The encoded command that a client sends with one of the world's own.
    fn asks(&mut self, with: &Command) -> Result<Bytes, Violation>;
    /// A member applied a command, possibly after others did.
    fn applied(&mut self, applied: &GuestApplied) -> Check;
    /// A client gets the reply to its command.
    fn replied(&mut self, client: u64) -> Check;
    /// A client reads a member's state.
    fn sees(&mut self, client: u64, guest: &dyn Guest) -> Check;
    /// A client's latest command and the reply, in words.
    fn latest(&self, client: u64) -> String;
}

/// A guest's command that a member has applied.
pub(crate) struct GuestApplied {
    pub(crate) client: u64,
    pub(crate) at: Position,
    pub(crate) command: Bytes,
    pub(crate) reply: Bytes,
}

/// The state that a member has applied.
pub(super) struct GuestState {
    pub(super) machine: Machine,
    guest: Option<Box<dyn Guest>>,
}

/// The result of a command.
pub(super) struct Applied {
    /// The client's answer.
    pub(super) reply: u64,
    /// The guest's reply and new state, if the command reached a guest.
    pub(super) guest: Option<(Bytes, Bytes)>,
}

impl GuestState {
    /// The initial state.
    pub(super) fn first(guests: Option<&dyn GuestFactory>) -> Result<Self, Violation> {
        let guest = guests.map(|guests| guests.thaw(None)).transpose()?;
        Ok(Self { machine: Machine::default(), guest })
    }

    /// Applies an entry, if it is a command and not older than its client's last one. A leader's
    /// no-op entry acts as a clock mark: it only advances log time.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<Option<(Command, Applied)>, Violation> {
        let to = Position::of(entry.id.index, entry.time);
        if entry.kind == EntryKind::Noop
            && let Some(guest) = &mut self.guest
        {
            guest.advance(to)?;
        }
        let data = &entry.data;
        if entry.kind != EntryKind::Command {
            return Ok(None);
        }
        let Some(command) = Command::decode(data) else { return Ok(None) };
        let effects = self.machine.effects;
        let Some(reply) = self.machine.apply(&command) else { return Ok(None) };
        let guest = match &mut self.guest {
            Some(guest) if self.machine.effects > effects => {
                guest.advance(to)?;
                let answered = guest.apply(&data[Command::BYTES..])?;
                Some((answered, guest.freeze()?))
            }
            _ => None,
        };
        Ok(Some((command, Applied { reply, guest })))
    }

    /// Encodes it; equal states have equal bytes.
    pub(super) fn freeze(&self, salt: u64) -> Result<Bytes, Violation> {
        let own = self.machine.freeze(salt);
        let Some(guest) = self.guest()? else { return Ok(own) };
        let mut bytes = Vec::with_capacity(8 + own.len() + guest.len());
        bytes.extend((own.len() as u64).to_le_bytes());
        bytes.extend_from_slice(&own);
        bytes.extend_from_slice(&guest);
        Ok(bytes.into())
    }

    /// The guest's state, encoded, if there is one.
    pub(super) fn guest(&self) -> Result<Option<Bytes>, Violation> {
        self.guest.as_ref().map(|guest| guest.freeze()).transpose()
    }

    /// The guest, if there is one.
    pub(super) fn seen(&self) -> Option<&dyn Guest> {
        self.guest.as_deref()
    }

    /// Decodes a state. The guest must be the same as before.
    pub(super) fn thaw(guests: Option<&dyn GuestFactory>, bytes: &[u8]) -> Result<Self, Violation> {
        let unreadable = || Violation {
            checker: "a snapshot can be read",
            says: "a member has a malformed snapshot".to_owned(),
        };
        let Some(guests) = guests else {
            let machine = Machine::thaw(bytes).ok_or_else(unreadable)?;
            return Ok(Self { machine, guest: None });
        };
        let (length, rest) = bytes.split_first_chunk().ok_or_else(unreadable)?;
        let length = usize::try_from(u64::from_le_bytes(*length)).map_err(|_| unreadable())?;
        let (own, frozen) = rest.split_at_checked(length).ok_or_else(unreadable)?;
        let guest = guests.thaw(Some(frozen))?;
        as_it_was(&*guest, frozen)?;
        let machine = Machine::thaw(own).ok_or_else(unreadable)?;
        Ok(Self { machine, guest: Some(guest) })
    }
}

fn as_it_was(guest: &dyn Guest, frozen: &[u8]) -> Check {
    let again = guest.freeze()?;
    ensure((*again == *frozen).into(), "restored as it was", || {
        format!(
            "a state machine was restored from a snapshot of {} bytes, but its own snapshot differs \
             and has {} bytes; `restore` must restore everything that `snapshot` keeps, and equal \
             states must have equal snapshots (no hash order)",
            frozen.len(),
            again.len()
        )
    })
}
