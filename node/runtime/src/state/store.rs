//! The state machine of the `holm` binary: [`Store`], with named counters and keys, its
//! [`Command`]s and their [`Reply`]s.

mod change;
mod keyspace;
#[doc(hidden)]
pub mod page;
pub mod remote;
mod stored;
#[cfg(test)]
mod tests;
mod unpacked;
pub(crate) mod upgrade;

use crate::cluster::status::Extension;
use crate::state::codec::{decode, encode};
use crate::state::couriers::Couriers;
use crate::state::couriers::refusal::Refusal;
use crate::state::machine::{Position, StateMachine};
use crate::state::table::TableView;
use crate::state::tree::Tree;
use bytes::Bytes;
pub use change::{Change, Changed, Put};
use holm_raft_core::{Index, bug};
use keyspace::Keyspace;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::time::Duration;

/// The name of a counter or key. A short one takes no memory of its own: a lookup spends most of
/// its time on fetching names from memory.
#[doc(hidden)]
pub type Key = SmolStr;

/// Counters (name → `i64`) and keys (key → value and revision).
///
/// Each change of a key gets the next revision of the whole store, so a key that is deleted and
/// written again never has an earlier revision. After a restore or recovery, revisions jump ahead.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Store {
    counters: Tree<Key, i64>,
    keys: Keyspace,
    /// The log time of the latest command.
    now: Duration,
    /// Whether a [`Change`] was applied: then every member knows them.
    has_changes: bool,
    /// The extension of the latest upgrade command.
    upgraded_to: Extension,
    couriers: Couriers<Versioned, remote::Request, remote::Answer>,
}

/// A key's value and the revision of the change that wrote it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// From 1, and unique in the store.
    pub revision: u64,
}

/// A command for a [`Store`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds to a counter. A new counter starts at 0.
    Add {
        /// The counter's name.
        name: String,
        /// May be negative or 0.
        by: i64,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: String,
        /// Its new value.
        value: Bytes,
        /// Write only if the key has this revision (0: only if there is no such key).
        expect: Option<u64>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: String,
        /// Remove only if the key has this revision (0: only if there is no such key, which removes
        /// nothing).
        expect: Option<u64>,
    },
}

/// A [`Command`] that borrows from its bytes.
#[derive(Deserialize)]
enum CommandRef<'a> {
    Add { name: &'a str, by: i64 },
    Put { key: &'a str, value: &'a [u8], expect: Option<u64> },
    Delete { key: &'a str, expect: Option<u64> },
}

/// The answer of a [`Store`]. A refused command changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The counter was added to.
    Added {
        /// Its new value.
        value: i64,
    },
    /// Refused: the sum does not fit an `i64`.
    Overflow {
        /// The counter's value, which has not changed.
        value: i64,
    },
    /// The key was written.
    Put {
        /// The revision of this change.
        revision: u64,
    },
    /// Refused: the key does not have the expected revision.
    Conflict {
        /// Its revision; 0 if there is no such key.
        revision: u64,
    },
    /// The key was removed.
    Deleted {
        /// The revision of this change.
        revision: u64,
    },
    /// Nothing to remove: there is no such key.
    Missing,
}

impl Store {
    /// A counter's value, or 0 if there is no such counter.
    #[must_use]
    pub fn counter(&self, name: &str) -> i64 {
        self.counters.get(name).copied().unwrap_or(0)
    }

    /// A key's value and revision.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Versioned> {
        self.keys.get(key)
    }

    /// The same by reference. Keys are packed, so this makes a copy and keeps it until any key
    /// changes. To read many keys, use [`get`](Self::get).
    #[must_use]
    pub fn key(&self, key: &str) -> Option<&Versioned> {
        self.keys.get_ref(key)
    }

    /// The revision of the latest change of any key; 0 before the first.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.keys.revision()
    }

    /// Its own keys, or those that a courier has brought.
    ///
    /// # Errors
    /// [`Refusal::NoSuchCourier`].
    #[doc(hidden)]
    pub fn keys_of(
        &self,
        courier: Option<&str>,
    ) -> Result<&(dyn TableView<Versioned> + 'static), Refusal> {
        courier.map_or(Ok(&self.keys), |name| Ok(self.couriers.get(name)?.held()))
    }

    /// The newest extension that was applied, which every member must therefore know.
    pub(crate) fn extension(&self) -> Extension {
        self.upgraded_to.max(match (self.couriers.changes(), self.has_changes) {
            (0, false) => Extension::None,
            (0, true) => Extension::Changes,
            _ => Extension::Couriers,
        })
    }

    fn add(&mut self, name: &str, by: i64) -> Reply {
        let value = self.counter(name);
        match value.checked_add(by) {
            Some(sum) => {
                self.counters.insert(name.into(), sum);
                Reply::Added { value: sum }
            }
            None => Reply::Overflow { value },
        }
    }

    fn put(&mut self, key: &str, value: &[u8], expect: Option<u64>) -> Reply {
        // Without an expected revision, one lookup is enough.
        if expect.is_some()
            && let Some(refusal) = self.conflict(key, expect)
        {
            return refusal;
        }
        let revision = self.next_revision();
        self.keys.put(key, value, revision, None);
        Reply::Put { revision }
    }

    fn delete(&mut self, key: &str, expect: Option<u64>) -> Reply {
        if let Some(refusal) = self.conflict(key, expect) {
            return refusal;
        }
        let revision = self.next_revision();
        if self.keys.remove(key, revision) { Reply::Deleted { revision } } else { Reply::Missing }
    }

    fn conflict(&self, key: &str, expect: Option<u64>) -> Option<Reply> {
        let revision = self.keys.revision_of(key);
        let differs = expect.is_some_and(|expect| expect != revision);
        differs.then_some(Reply::Conflict { revision })
    }

    const fn next_revision(&self) -> u64 {
        self.keys.revision() + 1
    }
}

impl StateMachine for Store {
    type Command = Command;
    type Reply = Reply;
    type Snapshot = Self;

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Add { name, by } => self.add(&name, by),
            Command::Put { key, value, expect } => self.put(&key, &value, expect),
            Command::Delete { key, expect } => self.delete(&key, expect),
        }
    }

    fn snapshot(&self) -> Self {
        bug!(CourierNotInSnapshots => return Self { couriers: <_>::default(), ..self.clone() });
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }

    fn advance(&mut self, to: Position) {
        self.now = to.time;
        self.keys.expire(to.time);
    }

    fn due(&self) -> Option<Duration> {
        self.keys.due()
    }

    fn on_new_epoch(&mut self, floor: u64) {
        self.keys.raise_revision(floor);
    }

    fn may_block(&self, to: Position) -> bool {
        self.due().is_some_and(|due| due <= to.time) || self.keys.has_many_copies()
    }

    fn is_always_readable() -> bool {
        true
    }

    /// A test shows that every command can be decoded.
    fn check_encoded(_: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn apply_encoded(&mut self, command: &[u8]) -> postcard::Result<Reply> {
        Ok(match postcard::from_bytes(command)? {
            CommandRef::Add { name, by } => self.add(name, by),
            CommandRef::Put { key, value, expect } => self.put(key, value, expect),
            CommandRef::Delete { key, expect } => self.delete(key, expect),
        })
    }

    fn prefetch_encoded<'a>(&self, commands: impl Iterator<Item = &'a [u8]>) {
        self.keys.prefetch(commands.filter_map(|command| match postcard::from_bytes(command) {
            Ok(CommandRef::Put { key, .. } | CommandRef::Delete { key, .. }) => Some(key),
            Ok(CommandRef::Add { .. }) | Err(_) => None,
        }));
    }

    fn is_extension(command: &[u8]) -> bool {
        command.first().is_some_and(|number| *number >= change::NUMBER)
    }

    fn apply_extension(&mut self, command: &[u8], at: Index) -> Result<Vec<u8>, String> {
        match command {
            [change::NUMBER, rest @ ..] => encode(&self.change(decode(rest)?), Vec::new()),
            [remote::NUMBER, rest @ ..] => encode(&self.courier(decode(rest)?, at), Vec::new()),
            [upgrade::NUMBER, to, rest @ ..] => self.upgrade(*to, rest, at),
            _ => Err("a command of a later version".to_owned()),
        }
    }

    fn required_extension(&self) -> u8 {
        self.extension() as u8
    }
}
