//! The store commands [`Transaction`] and [`Renewal`], and the deletion of counters. Older builds
//! lack them, so a node proposes one only once all members support its extension (feature level).

use super::{Change, Changed, Store};
use holm_raft_core::bug;
use holm_state::codec::{decode, encode};
use holm_state::extension::Extension;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Bound::Included;
use std::time::Duration;

/// The first byte of an encoded [`Edit`].
pub(super) const TAG: u8 = 6;

/// A [`Change`] that can also delete keys by prefix, and write keys without ending their TTL.
/// Everything is applied atomically under one revision. Propose it with `Node::transact`.
///
/// ```
/// # extern crate holm_store as holm;
/// use holm::store::{Put, Transaction};
///
/// // Replaces all keys under `config/` with a single key.
/// let mut transaction = Transaction::delete_prefix("config/");
/// let dns = Put { value: "10.0.0.2".into(), ttl_ms: None };
/// transaction.change.put.insert("config/dns".into(), dns);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transaction {
    /// The expected revisions, and the keys to write and to delete.
    pub change: Change,
    /// Deletes every key that starts with one of these prefixes, unless `change` writes the key.
    /// The empty prefix matches all keys.
    pub delete_prefixes: BTreeSet<String>,
    /// The keys in `change.put` that keep their current expiry time. Their `ttl_ms` applies only if
    /// they have none.
    pub keep_ttl: BTreeSet<String>,
}

/// The reply to a [`Transaction`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionReply {
    /// Whether the transaction was applied, and under which revision.
    pub changed: Changed,
    /// The number of keys that [`Transaction::delete_prefixes`] deleted.
    pub deleted: u64,
}

/// Restarts the TTL of a key. The key keeps its value and revision, so watchers see no change.
/// Propose it with `Node::renew_key`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Renewal {
    /// The key.
    pub key: String,
    /// The new time to live in milliseconds of log time, which may be shorter than the old one.
    pub ttl_ms: u64,
    /// If set, the renewal succeeds only if the key has this revision.
    pub expect: Option<u64>,
}

/// The reply to a [`Renewal`]. A rejected renewal changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RenewalReply {
    /// The key has the new TTL.
    Renewed {
        /// The key's revision, which has not changed.
        revision: u64,
    },
    /// Rejected: the key does not have the expected revision.
    Conflict {
        /// The key's current revision, or 0 if the key does not exist.
        revision: u64,
    },
    /// Rejected: the key does not exist, possibly because it has expired.
    Missing,
    /// Rejected: the key has no TTL. Couriers export only permanent keys, so giving a key its first
    /// TTL is a change that needs a revision.
    Permanent,
}

/// A command of this module, to be proposed.
pub enum Edit<'a> {
    Transaction(&'a Transaction),
    Renewal(&'a Renewal),
    /// The reply is whether the counter existed.
    DeleteCounter(&'a str),
    /// Deletes the counters with a prefix. The reply is their number, a `u64`.
    DeleteCounters(&'a str),
}

/// The variant of an [`Edit`], which follows [`TAG`] in the log.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum EditKind {
    Transaction,
    Renewal,
    DeleteCounter,
    DeleteCounters,
}

impl Transaction {
    /// Creates a transaction that deletes all keys that start with `prefix`.
    #[must_use]
    pub fn delete_prefix(prefix: impl Into<String>) -> Self {
        Self { delete_prefixes: [prefix.into()].into(), ..Self::default() }
    }
}

impl From<Change> for Transaction {
    fn from(change: Change) -> Self {
        Self { change, ..Self::default() }
    }
}

impl From<Changed> for TransactionReply {
    fn from(changed: Changed) -> Self {
        Self { changed, deleted: 0 }
    }
}

impl Renewal {
    /// Creates an unconditional renewal.
    #[must_use]
    pub fn new(key: impl Into<String>, ttl_ms: u64) -> Self {
        Self { key: key.into(), ttl_ms, expect: None }
    }
}

impl Edit<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let tag = vec![TAG];
        let encoded = match self {
            Self::Transaction(transaction) => encode(&(EditKind::Transaction, transaction), tag),
            Self::Renewal(renewal) => encode(&(EditKind::Renewal, renewal), tag),
            Self::DeleteCounter(name) => encode(&(EditKind::DeleteCounter, name), tag),
            Self::DeleteCounters(prefix) => encode(&(EditKind::DeleteCounters, prefix), tag),
        };
        encoded.expect("strings and integers are serializable")
    }
}

impl Store {
    /// Returns the log time at which a key expires, or `None` if the key is permanent or does not
    /// exist. `Node::time_until` converts the result to the remaining TTL.
    #[must_use]
    pub fn expires_at(&self, key: &str) -> Option<Duration> {
        self.keys.expiry(key)
    }

    /// Applies the encoded `fields` of an [`Edit`], and returns the encoded reply.
    pub(super) fn apply_edit(&mut self, kind: EditKind, fields: &[u8]) -> Result<Vec<u8>, String> {
        match kind {
            EditKind::Transaction => encode(&self.transact(decode(fields)?), Vec::new()),
            EditKind::Renewal => encode(&self.renew(&decode(fields)?), Vec::new()),
            EditKind::DeleteCounter => {
                let name: &str = decode(fields)?;
                let deleted = self.delete_counters(name, |other| other == name);
                encode(&(deleted > 0), Vec::new())
            }
            EditKind::DeleteCounters => {
                let prefix: &str = decode(fields)?;
                let deleted = self.delete_counters(prefix, |name| name.starts_with(prefix));
                encode(&deleted, Vec::new())
            }
        }
    }

    /// Deletes counters in name order from `first` on while they match, and returns their number.
    fn delete_counters(&mut self, first: &str, matches: impl Fn(&str) -> bool) -> u64 {
        // This feature level begins with its first use. From now on, every member must support it.
        self.upgraded_to = self.upgraded_to.max(Extension::CounterDeletion);

        let mut deleted = 0;
        loop {
            let next = self.counters.range::<str>(Included(first)).next();
            let Some((name, _)) = next.filter(|(name, _)| matches(name)) else { return deleted };

            self.counter_bytes -= super::size::counter_bytes(name);
            self.counters.remove(&name.clone());
            deleted += 1;
        }
    }

    /// Applies the writes and deletions of a transaction under one revision, or none on a conflict.
    fn transact(&mut self, transaction: Transaction) -> TransactionReply {
        let Transaction { mut change, delete_prefixes, keep_ttl } = transaction;

        // Each write sets its key's TTL, so keeping one means writing its remainder.
        for (key, put) in change.put.iter_mut().filter(|(key, _)| keep_ttl.contains(*key)) {
            put.ttl_ms = self.ttl_to_keep(key).or(put.ttl_ms);
        }

        // Deleting by prefix under the revision of the change spares the keys that it has written.
        let revision = self.next_revision();
        let outcome = self.change(change);
        let mut deleted = 0;
        for prefix in &delete_prefixes {
            if Self::has_no_conflict(&outcome) {
                deleted += self.keys.remove_prefix(prefix, revision);
            }
        }

        if !matches!(outcome, Changed::Applied { .. }) {
            return outcome.into();
        }

        // Read the revision again, because the deletions by prefix may have been the only changes.
        TransactionReply { changed: Changed::Applied { revision: self.revision() }, deleted }
    }

    /// Returns the remaining TTL of `key` in milliseconds, if it has one. Log time has whole
    /// milliseconds, so a write with this TTL keeps exactly the same expiry time.
    fn ttl_to_keep(&self, key: &str) -> Option<u64> {
        bug!(StoreIgnoresKeepTtl => return None);
        Some(holm_state::time::millis(self.keys.expiry(key)?.saturating_sub(self.now)))
    }

    /// Returns whether a transaction whose writes had this result may delete its prefixes.
    fn has_no_conflict(changed: &Changed) -> bool {
        bug!(StoreDeletesDespiteConflict => return true);
        matches!(changed, Changed::Applied { .. })
    }

    /// Restarts the TTL of a key that has one, unless its revision is not the expected one.
    fn renew(&mut self, Renewal { key, ttl_ms, expect }: &Renewal) -> RenewalReply {
        let revision = self.keys.revision_of(key);
        if expect.is_some_and(|expect| expect != revision) {
            return RenewalReply::Conflict { revision };
        }

        // A key's first TTL ends its export to remote clusters, so it needs a write with a new
        // revision. A revision of 0 means that the key does not exist.
        if self.keys.expiry(key).is_none() {
            return if revision == 0 { RenewalReply::Missing } else { RenewalReply::Permanent };
        }

        self.keys.replace_expiry(key, self.now.saturating_add(Duration::from_millis(*ttl_ms)));
        RenewalReply::Renewed { revision }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Put;
    use crate::store::page::{ChangedKeys, Cursor, KeyFilter};
    use holm_raft_core::{Index, LogTime};
    use holm_state::collections::table::TOMBSTONES_MAX;
    use holm_state::machine::{Position, StateMachine};

    fn writing(keys: &[&str], ttl_ms: Option<u64>) -> Change {
        let put = keys.iter().map(|key| ((*key).to_owned(), Put { value: "v".into(), ttl_ms }));
        Change { put: put.collect(), ..Change::default() }
    }

    fn advance(store: &mut Store, time_ms: u64) {
        store.advance(Position::of(Index(1), LogTime(time_ms)));
    }

    /// Returns whether a watcher at `revision` must restart, and the keys on its next page with
    /// whether each exists.
    fn watch(store: &Store, revision: u64) -> (bool, Vec<(String, bool)>) {
        let cursor = Cursor::Seen { revision, key: None };
        let page = store.page(&KeyFilter::Prefix(String::new()), Some(&cursor)).unwrap();
        (page.reset, page.keys.into_iter().map(|key| (key.key, key.value.is_some())).collect())
    }

    #[test]
    fn prefix_deletion_spares_other_keys() {
        let mut store = Store::default();
        store.change(writing(&["a", "a/", "a/1", "a/2", "a0"], Some(50)));
        let mut transaction = Transaction::delete_prefix("a/");
        transaction.change = writing(&["a/2"], None);
        transaction.change.expect.insert("a/1".into(), 7);
        let before = store.clone();
        assert!(matches!(store.transact(transaction.clone()).changed, Changed::Conflict { .. }));
        assert_eq!(store, before);
        transaction.change.expect.insert("a/1".into(), 1);
        let applied = Changed::Applied { revision: 2 };
        let reply = store.transact(transaction);
        assert_eq!(reply, TransactionReply { changed: applied.clone(), deleted: 2 });
        let changes = [("a/".into(), false), ("a/1".into(), false), ("a/2".into(), true)];
        assert_eq!(watch(&store, 1), (false, changes.into()));
        assert_eq!(store.transact(Transaction::delete_prefix("b")), applied.into());
    }

    #[test]
    fn huge_prefix_deletion_resets_watchers() {
        for (count, resets) in [(TOMBSTONES_MAX, false), (TOMBSTONES_MAX + 1, true)] {
            let mut store = Store::default();
            for number in 0..count {
                store.put(&format!("a/{number}"), b"", None);
            }
            store.put("b", b"", None);
            let before = store.revision();
            assert_eq!(store.transact(Transaction::delete_prefix("a/")).deleted, count as u64);
            let (reset, keys) = watch(&store, before);
            assert_eq!((reset, keys[0].1, store.revision()), (resets, resets, before + 1));
            assert_eq!(watch(&store, before + 1), (false, Vec::new()));
            assert_eq!(decode(&encode(&store, Vec::new()).unwrap()), Ok(store));
        }
    }

    #[test]
    fn renewal_changes_only_expiry_time() {
        let mut store = Store::default();
        store.change(writing(&["lock"], Some(30)));
        store.change(writing(&["permanent"], None));
        advance(&mut store, 20);
        let stale = Renewal { expect: Some(2), ..Renewal::new("lock", 1) };
        for (renewal, reply) in [
            (Renewal::new("lock", 30), RenewalReply::Renewed { revision: 1 }),
            (stale, RenewalReply::Conflict { revision: 1 }),
            (Renewal::new("permanent", 1), RenewalReply::Permanent),
            (Renewal::new("missing", 1), RenewalReply::Missing),
        ] {
            assert_eq!(store.renew(&renewal), reply);
        }
        assert_eq!(store.changed(&mut 2), ChangedKeys::UpTo(2, Vec::new()));
        advance(&mut store, 49);
        assert_eq!(store.get("lock").unwrap().value, "v");
        assert_eq!(decode(&encode(&store, Vec::new()).unwrap()).as_ref(), Ok(&store));
        advance(&mut store, 50);
        assert_eq!((store.get("lock"), store.due()), (None, None));
    }

    #[test]
    fn keep_ttl_preserves_expiry_time() {
        let mut store = Store::default();
        store.change(writing(&["kept", "ended"], Some(30)));
        advance(&mut store, 20);
        let mut transaction = Transaction::from(writing(&["kept", "ended", "new"], None));
        transaction.keep_ttl = ["kept".into(), "new".into()].into();
        store.transact(transaction);
        let expiries = ["kept", "ended", "new"].map(|key| store.expires_at(key));
        assert_eq!(expiries, [Some(Duration::from_millis(30)), None, None]);
    }

    #[test]
    fn edits_match_golden_bytes() {
        let mut transaction = Transaction::delete_prefix("p");
        transaction.keep_ttl.insert("k".into());
        let transaction = Edit::Transaction(&transaction).encode();
        let renewal = Edit::Renewal(&Renewal::new("k", 5)).encode();
        assert_eq!(transaction, b"\x06\x00\x00\x00\x00\x01\x01p\x01\x01k");
        assert_eq!(renewal, b"\x06\x01\x01k\x05\x00");
        assert_eq!(Edit::DeleteCounter("k").encode(), b"\x06\x02\x01k");
        assert_eq!(Edit::DeleteCounters("p").encode(), b"\x06\x03\x01p");
    }
}
