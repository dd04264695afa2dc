//! The key-value store that the `holm` binary replicates: [`Store`], with its [`Command`]s and
//! their [`Reply`]s.

#[doc(hidden)]
pub mod actions;
mod change_ref;
#[doc(hidden)]
pub mod edit;
mod entry;
mod keyspace;
#[doc(hidden)]
pub mod page;
pub mod remote;
mod size;
mod stored;
#[doc(hidden)]
pub mod upgrade;

pub use edit::{Renewal, RenewalReply, Transaction, TransactionReply};
pub use holm_state::usage::{LimitCause, StoreUsage};

use crate::courier_state::Couriers;
use crate::courier_state::error::CourierError;
use bytes::Bytes;
use change_ref::{ChangeRef, PutRef};
use edit::EditKind;
use entry::{Entry, Kind};
use holm_raft_core::{Index, bug};
use holm_state::codec::{decode, encode};
use holm_state::collections::tree::Tree;
use holm_state::extension::Extension;
use holm_state::hash::StateHasher;
use holm_state::machine::{Hooks, Position, StateMachine, StateResult};
use keyspace::Keyspace;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The name of a counter or key. Short names are stored inline, because a lookup spends most of its
/// time fetching names from memory.
#[doc(hidden)]
pub type Key = SmolStr;

/// The built-in state machine: a key-value store with revisions, plus named `i64` counters.
///
/// Every change of a key gets the next revision of the whole store, so a key that is deleted and
/// written again never returns to an earlier revision. This makes revisions safe for
/// compare-and-swap. After a restore or recovery, revisions jump ahead.
///
/// A [`Command`] changes one key or counter. A [`Change`] changes several keys atomically, and can
/// give keys a TTL. A [`Transaction`] can also delete keys by prefix, and a [`Renewal`] restarts a
/// TTL. The store also holds the cluster's couriers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Store {
    counters: Tree<Key, i64>,
    /// The share of `counters` in [`Store::bytes`].
    counter_bytes: u64,
    keys: Keyspace,
    /// The log time of the latest command.
    now: Duration,
    /// Whether a [`Change`] has been applied, which implies that every member supports that
    /// command.
    has_changes: bool,
    /// The extension that an upgrade command or a deletion of counters has enabled.
    upgraded_to: Extension,
    couriers: Couriers<Versioned, remote::Request, remote::RemoteReply>,
    /// The share of `couriers` in [`Store::bytes`].
    courier_bytes: u64,
}

/// A key's value and the revision of the change that wrote it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// The revision of the write. Revisions start at 1 and are shared by all keys of the store.
    pub revision: u64,
}

/// A command for a [`Store`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds to a counter. A new counter starts at 0.
    Add {
        /// The counter's name.
        name: String,
        /// The amount to add, which may be negative or 0.
        by: i64,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: String,
        /// Its new value.
        value: Bytes,
        /// If set, the write succeeds only if the key has this revision. 0 requires that the key
        /// does not exist.
        expect: Option<u64>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: String,
        /// If set, the removal succeeds only if the key has this revision. 0 requires that the key
        /// does not exist, so nothing is removed.
        expect: Option<u64>,
    },
}

/// A [`Command`] that borrows from its encoded bytes.
#[derive(Deserialize)]
enum CommandRef<'a> {
    Add { name: &'a str, by: i64 },
    Put { key: &'a str, value: &'a [u8], expect: Option<u64> },
    Delete { key: &'a str, expect: Option<u64> },
}

/// The reply to a [`Command`]. A rejected command changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The counter was updated.
    Added {
        /// The counter's new value.
        value: i64,
    },
    /// Rejected: the sum would overflow an `i64`.
    Overflow {
        /// The counter's value, which has not changed.
        value: i64,
    },
    /// The key was written.
    Put {
        /// The revision of this change.
        revision: u64,
    },
    /// Rejected: the key does not have the expected revision.
    Conflict {
        /// The key's current revision, or 0 if the key does not exist.
        revision: u64,
    },
    /// The key was removed.
    Deleted {
        /// The revision of this change.
        revision: u64,
    },
    /// The key to remove does not exist.
    Missing,
}

impl Store {
    /// Returns a counter's value, or 0 if the counter does not exist.
    #[must_use]
    pub fn counter(&self, name: &str) -> i64 {
        self.counters.get(name).copied().unwrap_or(0)
    }

    /// Returns a key's value and revision.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Versioned> {
        self.keys.get(key)
    }

    /// Like [`get`](Self::get), but returns a reference. Values are stored packed, so this method
    /// makes a copy and caches it until any key changes. Prefer `get` for reading many keys.
    #[must_use]
    pub fn key(&self, key: &str) -> Option<&Versioned> {
        self.keys.get_ref(key)
    }

    /// Returns the revision of the latest change of any key, or 0 before the first change.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.keys.revision()
    }

    /// Returns a view of the store's own keys, or of the keys imported through the named courier.
    ///
    /// # Errors
    /// [`CourierError::NoSuchCourier`].
    #[doc(hidden)]
    pub fn keys_of(
        &self,
        courier: Option<&str>,
    ) -> Result<&(dyn page::KeyView + 'static), CourierError> {
        courier.map_or(Ok(&self.keys), |name| Ok(self.couriers.get(name)?.imported_keys()))
    }

    /// Returns the newest [`Extension`] (feature level) that this store has used. Every member must
    /// support that level.
    #[doc(hidden)]
    pub fn extension(&self) -> Extension {
        // The couriers' change counter is 0 until the first courier is added. `has_changes` is set
        // by the first multi-key `Change`.
        self.upgraded_to.max(match (self.couriers.changes(), self.has_changes) {
            (0, false) => Extension::None,
            (0, true) => Extension::Changes,
            _ => Extension::Couriers,
        })
    }

    /// Adds `by` to a counter, unless the sum would overflow.
    fn add(&mut self, name: &str, by: i64) -> Reply {
        let value = self.counter(name);
        match value.checked_add(by) {
            Some(sum) => {
                if self.counters.insert(name.into(), sum).is_none() {
                    self.counter_bytes += size::counter_bytes(name);
                }
                Reply::Added { value: sum }
            }
            None => Reply::Overflow { value },
        }
    }

    /// Writes a key under the next revision, unless the key's revision differs from `expect`.
    fn put(&mut self, key: &str, value: &[u8], expect: Option<u64>) -> Reply {
        // Skip the revision lookup if there is nothing to compare.
        if expect.is_some()
            && let Some(rejection) = self.conflict(key, expect)
        {
            return rejection;
        }

        let revision = self.next_revision();
        self.keys.put(key, value, revision, None);
        Reply::Put { revision }
    }

    /// Removes a key under the next revision, unless the key's revision differs from `expect`.
    fn delete(&mut self, key: &str, expect: Option<u64>) -> Reply {
        if let Some(rejection) = self.conflict(key, expect) {
            return rejection;
        }

        let revision = self.next_revision();
        if self.keys.remove(key, revision) { Reply::Deleted { revision } } else { Reply::Missing }
    }

    /// Returns a conflict reply if `expect` is set and differs from the key's revision.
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
    const STATE_NAME: &'static str = holm_state::machine::STORE_NAME;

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
        bug!(StoreExpiresLate => {
            return self.keys.expire(to.time.saturating_sub(Duration::from_millis(1)));
        });
        self.keys.expire(to.time);
    }

    fn due(&self) -> Option<Duration> {
        bug!(StoreNeverDue => return None);
        self.keys.due()
    }

    fn on_new_epoch(&mut self, floor: u64) {
        self.keys.raise_revision(floor);
    }

    /// Returns `true` if keys have expired by `to`, or if the next write must free many values that
    /// `Store::key` has cached.
    fn may_block(&self, to: Position) -> bool {
        self.due().is_some_and(|due| due <= to.time) || self.keys.has_many_copies()
    }

    fn is_always_readable() -> bool {
        true
    }

    fn hash_state(snapshot: Self::Snapshot, hasher: &mut StateHasher) -> StateResult<()> {
        hasher.declare_canonical();
        hasher.add(&snapshot)
    }

    const HOLM_HOOKS: Hooks<Self> = Hooks {
        // No check is needed: a test proves that every command can be decoded.
        check_encoded: |_, _| Ok(()),
        apply_encoded: Some(Self::apply_encoded),
        size: |store| (store.keys.len() as u64, store.bytes()),
        growth_max: Self::growth_max,
        growth: |store, commands| store.growth(commands),
        clear: |store| *store = Self::default(),
        prefetch_encoded: |store, commands| store.prefetch_encoded(commands),
        is_slow: Self::is_slow,
        is_extension: entry::is_extension,
        apply_extension: Self::apply_extension,
        required_extension: |store| store.extension() as u8,
        upgrade_command: || upgrade::encode(&[]),
        take_event: |store| store.couriers.take_event(),
    };
}

impl Store {
    /// Applies an encoded [`Command`] without copying its key and value.
    fn apply_encoded(&mut self, command: &[u8]) -> postcard::Result<Reply> {
        Ok(match postcard::from_bytes(command)? {
            CommandRef::Add { name, by } => self.add(name, by),
            CommandRef::Put { key, value, expect } => self.put(key, value, expect),
            CommandRef::Delete { key, expect } => self.delete(key, expect),
        })
    }

    /// Loads the keys that these encoded commands will change into the CPU cache. Ignores all other
    /// commands.
    fn prefetch_encoded<'a>(&self, commands: impl Iterator<Item = &'a [u8]>) {
        self.keys.prefetch(commands.filter_map(|command| match postcard::from_bytes(command) {
            Ok(CommandRef::Put { key, .. } | CommandRef::Delete { key, .. }) => Some(key),
            Ok(CommandRef::Add { .. }) | Err(_) => None,
        }));
    }

    /// Returns whether an encoded command may delete any number of keys or counters, and so take
    /// long enough to delay a heartbeat.
    fn is_slow(command: &[u8]) -> bool {
        match Entry::decode(command).kind {
            Kind::Edit(EditKind::Transaction | EditKind::DeleteCounters, _) => true,
            Kind::Edit(EditKind::Renewal | EditKind::DeleteCounter, _)
            | Kind::Plain(_)
            | Kind::Change(_)
            | Kind::Courier(_)
            | Kind::UpgradeOnly
            | Kind::Unknown
            | Kind::UnknownEdit(_) => false,
        }
    }

    /// Applies an extension command, that is, a command outside the `Command` enum. Returns the
    /// encoded reply, or an error if the command cannot be decoded.
    #[doc(hidden)]
    pub fn apply_extension(&mut self, command: &[u8], index: Index) -> Result<Vec<u8>, String> {
        let Entry { upgrades, kind } = Entry::decode(command);

        // From now on, every member must support these extensions.
        for &[_, number] in upgrades {
            self.upgraded_to = self.upgraded_to.max(upgrade::decode_extension(number)?);
        }

        match kind {
            Kind::Change(change) => encode(&self.apply_encoded_change(change)?, Vec::new()),
            Kind::Courier(step) => {
                encode(&self.apply_courier_step(decode(step)?, index), Vec::new())
            }
            Kind::Edit(kind, fields) => self.apply_edit(kind, fields),
            Kind::UpgradeOnly => Ok(Vec::new()),
            Kind::UnknownEdit(error) => Err(error.to_string()),
            Kind::Plain(_) | Kind::Unknown => {
                Err("unknown command from a later version".to_owned())
            }
        }
    }
}

/// The first byte of an encoded [`Change`]. A node proposes a change only once all members support
/// it.
const CHANGE_TAG: u8 = 3;

/// A transaction that writes and removes several keys atomically. If any expected revision does not
/// match, nothing changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The revision that each key must have. 0 requires that the key does not exist.
    pub expect: BTreeMap<String, u64>,
    /// Keys to write.
    pub put: BTreeMap<String, Put>,
    /// Keys to remove if they exist. A key that is also in `put` is written instead.
    pub delete: BTreeSet<String>,
}

/// A value to write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The value.
    pub value: Bytes,
    /// The time to live, in milliseconds of log time. The key is then removed, unless it has been
    /// written again.
    pub ttl_ms: Option<u64>,
}

/// The reply to a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changed {
    /// The change was applied.
    Applied {
        /// The revision of the change, or the store's previous revision if there was nothing to
        /// write or remove.
        revision: u64,
    },
    /// An expected revision did not match, so nothing was changed.
    Conflict {
        /// The current revision of each key that did not match. 0 means that the key does not
        /// exist.
        revisions: BTreeMap<String, u64>,
    },
}

impl Change {
    #[doc(hidden)]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![CHANGE_TAG]).expect("strings and integers are serializable")
    }
}

impl Changed {
    /// Converts the result of a change that writes one key into the equivalent reply of a
    /// [`Command::Put`].
    #[doc(hidden)]
    #[must_use]
    pub fn into_put_reply(self) -> Reply {
        match self {
            Self::Applied { revision } => Reply::Put { revision },
            Self::Conflict { revisions } => {
                // The change has only one key, so there is exactly one conflicting revision.
                Reply::Conflict { revision: revisions.into_values().next().unwrap_or_default() }
            }
        }
    }
}

impl Store {
    /// Applies `change` atomically under one new revision. If any expected revision does not match,
    /// changes nothing and returns the actual revisions of the mismatched keys.
    fn change(&mut self, change: Change) -> Changed {
        self.apply_change(&ChangeRef::from(&change))
    }

    /// Applies an encoded [`Change`] without copying its keys and values.
    fn apply_encoded_change(&mut self, encoded: &[u8]) -> Result<Changed, String> {
        let change: ChangeRef<'_> = decode(encoded)?;

        // No encoder writes unsorted or repeated keys, but all versions must treat them alike.
        Ok(if change.is_sorted() {
            self.apply_change(&change)
        } else {
            self.change(decode(encoded)?)
        })
    }

    fn apply_change(&mut self, change: &ChangeRef<'_>) -> Changed {
        // Record that the store now depends on this command type.
        self.has_changes = true;

        let mut revisions = BTreeMap::new();
        for &(key, expected) in &change.expect {
            let revision = self.keys.revision_of(key);
            if revision != expected {
                revisions.insert(key.to_owned(), revision);
            }
        }
        if !revisions.is_empty() {
            return Changed::Conflict { revisions };
        }

        let revision = self.next_revision();
        for (key, PutRef { value, ttl_ms }) in &change.put {
            let expiry =
                ttl_ms.map(|ttl_ms| self.now.saturating_add(Duration::from_millis(ttl_ms)));
            self.keys.put(key, value, revision, expiry);
        }
        for key in change.delete.iter().filter(|key| !change.writes(key)) {
            self.keys.remove(key, revision);
        }

        // `put` and `remove` have advanced the store's revision, unless nothing changed.
        Changed::Applied { revision: self.revision() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Index, LogTime};
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn add(store: &mut Store, name: &str, by: i64) -> Reply {
        store.apply(Command::Add { name: name.into(), by })
    }

    fn put(store: &mut Store, key: &str, value: &'static str, expect: Option<u64>) -> Reply {
        store.apply(Command::Put {
            key: key.into(),
            value: Bytes::from_static(value.as_bytes()),
            expect,
        })
    }

    fn delete(store: &mut Store, key: &str, expect: Option<u64>) -> Reply {
        store.apply(Command::Delete { key: key.into(), expect })
    }

    #[test]
    fn apply_encoded_matches_apply() {
        let (mut by_value, mut by_bytes) = (Store::default(), Store::default());
        // The lengths straddle the size up to which commands are encoded on the stack.
        for (len, expect) in (500..520).zip([None, Some(0), Some(7)].into_iter().cycle()) {
            let (key, value) = (format!("ä{}", len % 2), Bytes::from(vec![0xff; len]));
            for command in [
                Command::Add { name: key.clone(), by: -3 },
                Command::Put { key: key.clone(), value, expect },
                Command::Delete { key, expect: expect.or(Some(1)) },
            ] {
                let bytes = holm_state::codec::to_bytes(&command).unwrap();
                assert_eq!(decode(&bytes), Ok(command.clone()));
                assert!(by_bytes.apply_encoded(&bytes[..bytes.len() - 1]).is_err());
                assert_eq!(by_bytes.apply_encoded(&bytes), Ok(by_value.apply(command)));
                assert_eq!(by_bytes, by_value);
            }
        }
    }

    #[test]
    fn prefetch_accepts_arbitrary_bytes() {
        let mut store = Store::default();
        for key in 0..=keyspace::CACHED_KEYS_MAX {
            put(&mut store, &key.to_string(), "", None);
        }
        let keys = ["0", "77777", &keyspace::CACHED_KEYS_MAX.to_string(), "", "missing"];
        let commands = keys.map(|key| Command::Delete { key: key.into(), expect: None });
        let commands = commands.map(|command| encode(&command, Vec::new()).unwrap());
        let others: [&[u8]; 3] = [&[], &commands[1][..3], &[CHANGE_TAG, 0]];
        store.prefetch_encoded(commands.iter().map(Vec::as_slice).chain(others));
        store.prefetch_encoded(others.into_iter());
    }

    #[test]
    fn counter_starts_at_zero_and_adds() {
        let mut store = Store::default();
        assert_eq!(store.counter("a"), 0);
        assert_eq!(add(&mut store, "a", 5), Reply::Added { value: 5 });
        assert_eq!(add(&mut store, "a", -7), Reply::Added { value: -2 });
        assert_eq!(store.counter("a"), -2);
        assert_eq!(store.counter("b"), 0);
    }

    #[test]
    fn counter_overflow_is_rejected() {
        for (limit, step) in [(i64::MAX, 1), (i64::MIN, -1)] {
            let mut store = Store::default();
            assert_eq!(add(&mut store, "a", limit), Reply::Added { value: limit });
            let before = store.clone();
            assert_eq!(add(&mut store, "a", step), Reply::Overflow { value: limit });
            assert_eq!(store, before);
        }
    }

    #[test]
    fn put_expecting_zero_needs_absent_key() {
        let mut store = Store::default();
        assert_eq!(put(&mut store, "k", "one", Some(0)), Reply::Put { revision: 1 });
        assert_eq!(put(&mut store, "k", "two", Some(0)), Reply::Conflict { revision: 1 });
        assert_eq!(store.key("k").map(|found| found.value.as_ref()), Some(b"one".as_ref()));
        assert_eq!(put(&mut store, "k", "two", Some(1)), Reply::Put { revision: 2 });
        assert_eq!(put(&mut store, "k", "three", Some(1)), Reply::Conflict { revision: 2 });
        assert_eq!(put(&mut store, "none", "x", Some(2)), Reply::Conflict { revision: 0 });
        assert_eq!(store.key("none"), None);
    }

    #[test]
    fn delete_checks_presence_and_revision() {
        let mut store = Store::default();
        assert_eq!(delete(&mut store, "k", None), Reply::Missing);
        assert_eq!(delete(&mut store, "k", Some(0)), Reply::Missing);
        assert_eq!(delete(&mut store, "k", Some(4)), Reply::Conflict { revision: 0 });
        assert_eq!(put(&mut store, "k", "one", None), Reply::Put { revision: 1 });
        assert_eq!(delete(&mut store, "k", Some(0)), Reply::Conflict { revision: 1 });
        assert_eq!(delete(&mut store, "k", Some(1)), Reply::Deleted { revision: 2 });
        assert_eq!(store.key("k"), None);
    }

    #[test]
    fn recreated_key_gets_new_revision() {
        let mut store = Store::default();
        assert_eq!(put(&mut store, "k", "one", None), Reply::Put { revision: 1 });
        assert_eq!(delete(&mut store, "k", None), Reply::Deleted { revision: 2 });
        assert_eq!(put(&mut store, "k", "one", None), Reply::Put { revision: 3 });
        assert_eq!(put(&mut store, "k", "late", Some(1)), Reply::Conflict { revision: 3 });
    }

    #[test]
    fn put_has_small_log_overhead() {
        let value = Bytes::from(vec![0xff; 1000]);
        let command = Command::Put { key: "k".into(), value, expect: None };
        let bytes = postcard::to_allocvec(&command).expect("encodes");
        assert!(bytes.len() < 1000 + 16, "{} bytes for a value of 1000", bytes.len());
    }

    fn position(index: u64, time_ms: u64) -> Position {
        Position::of(Index(index), LogTime(time_ms))
    }

    fn put_with_ttl(value: &'static str, ttl_ms: u64) -> Put {
        Put { value: value.into(), ttl_ms: Some(ttl_ms) }
    }

    #[test]
    fn change_of_several_keys_is_atomic() {
        let mut store = Store::default();
        put(&mut store, "a", "one", None);
        put(&mut store, "b", "two", None);
        let mut change = Change {
            expect: [("a".into(), 1), ("b".into(), 7), ("c".into(), 0), ("d".into(), 4)].into(),
            put: [("c".into(), Put { value: "three".into(), ttl_ms: None })].into(),
            delete: ["a".into(), "none".into()].into(),
        };
        let before = store.clone();
        let revisions = [("b".into(), 2), ("d".into(), 0)].into();
        assert_eq!(store.change(change.clone()), Changed::Conflict { revisions });
        assert_eq!((store.revision(), store.key("a")), (2, before.key("a")));
        change.expect = [("a".into(), 1), ("c".into(), 0)].into();
        assert_eq!(store.change(change), Changed::Applied { revision: 3 });
        assert_eq!((store.key("a"), store.key("c").map(|found| found.revision)), (None, Some(3)));
        assert_eq!(
            store.change(Change::default()),
            Changed::Applied { revision: 3 },
            "nothing to do"
        );
    }

    #[test]
    fn key_expires_unless_rewritten() {
        let mut store = Store::default();
        store.advance(position(1, 1_000));
        let keys = ["lock", "kept", "renewed"].map(|key| (key.to_owned(), put_with_ttl("x", 30)));
        store.change(Change { put: keys.into(), ..Change::default() });
        store.advance(position(2, 1_010));
        put(&mut store, "kept", "permanent", None);
        let renewed = [("renewed".to_owned(), put_with_ttl("y", 30))].into();
        store.change(Change { put: renewed, ..Change::default() });
        store.advance(position(3, 1_029));
        assert!(store.key("lock").is_some(), "one millisecond is left");
        assert_eq!(store.due(), Some(Duration::from_millis(1_030)));
        store.advance(position(4, 1_030));
        assert_eq!((store.key("lock"), store.due()), (None, Some(Duration::from_millis(1_040))));
        store.advance(position(5, 9_000));
        assert_eq!((store.key("renewed"), store.due()), (None, None));
        assert!(store.key("kept").is_some());
    }

    /// The snapshot format of the store in version 0.1.0.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Released {
        counters: BTreeMap<String, i64>,
        keys: BTreeMap<String, Versioned>,
        revision: u64,
    }

    #[test]
    fn snapshot_interoperates_with_0_1_0() {
        let keys = [("a".to_owned(), Versioned { value: "one".into(), revision: 4 })].into();
        let counters = [("n".to_owned(), -3)].into();
        let released = Released { counters, keys, revision: 5 };
        let bytes = postcard::to_allocvec(&released).expect("encodes");
        let mut store: Store = postcard::from_bytes(&bytes).expect("decodes");
        assert_eq!((store.counter("n"), store.revision()), (-3, 5));
        assert_eq!(store.key("a"), released.keys.get("a"));
        let bytes = postcard::to_allocvec(&store).expect("encodes");
        assert_eq!(postcard::from_bytes::<Released>(&bytes), Ok(released));
        // An unknown later version is rejected, not ignored.
        put(&mut store, "b", "two", None);
        let mut bytes = postcard::to_allocvec(&store).expect("encodes");
        let released = postcard::take_from_bytes::<Released>(&bytes).expect("decodes");
        let version = bytes.len() - released.1.len();
        assert_eq!(bytes[version], 1);
        bytes[version] = 2;
        assert!(postcard::from_bytes::<Store>(&bytes).is_err());
    }

    #[test]
    fn change_matches_golden_bytes() {
        let expect = [("k".to_owned(), 300)].into();
        let put = [("k".to_owned(), put_with_ttl("v", 5))].into();
        let change = Change { expect, put, delete: ["d".to_owned()].into() };
        let golden = b"\x03\x01\x01k\xac\x02\x01\x01k\x01v\x01\x05\x01\x01d";
        assert_eq!(change.encode(), golden);
        assert_eq!(decode(&golden[1..]), Ok(change));
        for invalid in
            [&golden[..golden.len() - 1], &[&golden[..], b"0"].concat(), b"\x04", b"\x05"]
        {
            assert!(Store::default().apply_extension(invalid, Index(1)).is_err(), "{invalid:?}");
        }
        let last = Command::Delete { key: "k".into(), expect: None };
        let last = postcard::to_allocvec(&last).expect("encodes");
        assert!(
            !entry::is_extension(&last) && entry::is_extension(golden) && last[0] + 1 == golden[0]
        );
    }

    fn command() -> impl Strategy<Value = Command> {
        let name = prop::sample::select(vec!["a", "b", "ключ"]).prop_map(String::from);
        let by = prop_oneof![Just(i64::MAX), Just(i64::MIN), Just(0), any::<i64>(), -3..3_i64];
        let expect = || prop::option::of(0..12_u64);
        let value = prop::collection::vec(any::<u8>(), 0..9).prop_map(Bytes::from);
        prop_oneof![
            (name.clone(), by).prop_map(|(name, by)| Command::Add { name, by }),
            (name.clone(), value, expect()).prop_map(|(key, value, expect)| Command::Put {
                key,
                value,
                expect
            }),
            (name, expect()).prop_map(|(key, expect)| Command::Delete { key, expect }),
        ]
    }

    proptest! {
        #[test]
        fn rejection_changes_nothing(
            commands in prop::collection::vec(command(), 0..40),
        ) {
            let mut store = Store::default();
            let mut revisions = BTreeSet::from([0]);
            for command in commands {
                let before = store.clone();
                match store.apply(command) {
                    Reply::Overflow { .. } | Reply::Conflict { .. } | Reply::Missing => {
                        prop_assert_eq!(&store, &before);
                    }
                    Reply::Put { revision } | Reply::Deleted { revision } => {
                        let highest = revisions.last().copied();
                        prop_assert!(highest < Some(revision));
                        revisions.insert(revision);
                    }
                    Reply::Added { .. } => prop_assert_eq!(store.revision(), before.revision()),
                }
            }
        }

        #[test]
        fn restored_store_behaves_identically(
            before in prop::collection::vec(command(), 0..20),
            after in prop::collection::vec(command(), 0..20),
        ) {
            let mut store = Store::default();
            for command in before {
                store.apply(command);
            }
            let bytes = postcard::to_allocvec(&store.snapshot()).expect("encodes");
            let mut restored = Store::restore(postcard::from_bytes(&bytes).expect("decodes"));
            prop_assert_eq!(&restored, &store);
            for command in after {
                prop_assert_eq!(restored.apply(command.clone()), store.apply(command));
            }
        }

        #[test]
        fn counter_equals_sum_of_additions(
            steps in prop::collection::vec(-1000..1000_i64, 0..40),
        ) {
            let mut store = Store::default();
            for by in &steps {
                add(&mut store, "n", *by);
            }
            prop_assert_eq!(store.counter("n"), steps.iter().sum::<i64>());
        }
    }

    #[test]
    fn may_block_when_key_is_due() {
        let mut store = Store::default();
        let put = [("a".to_owned(), Put { value: Bytes::new(), ttl_ms: Some(10) })].into();
        store.change(Change { put, ..Change::default() });
        let at = |ms| Position { index: Index(2), time: Duration::from_millis(ms) };
        assert_eq!([9, 10].map(|ms| store.may_block(at(ms))), [false, true]);
    }
}
