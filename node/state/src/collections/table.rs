//! [`Table`], a map for replicated state that can report the changes since a revision.

use crate::collections::number_index::NumberIndex;
use crate::collections::tree::Tree;
use crate::context::{ApplyContext, Notes, is_comparing};
use holm_raft_core::bug;
use holm_raft_core::limit::{self, Limit};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::{Borrow, Cow};
use std::ops::Bound::{self, Excluded};
use std::ops::RangeBounds;
use std::time::Duration;

/// A sorted map that can report the changes since a revision. Use a table as a field of your state
/// machine: readers that keep a copy, locally or remotely, then need to fetch only the changes.
/// Cloning takes constant time, so snapshots are cheap.
///
/// Each change gets the next revision of the whole table, and each key keeps the revision of its
/// latest change. Revisions jump after a restore or recovery, so none is used twice. The table
/// keeps the names of the latest 1,000 removed keys. A reader that has missed more removals must
/// read the whole table again.
///
/// Keys can expire by log time: see [`expire`](Self::expire). If no reader needs the changes, use
/// the smaller [`Map`](crate::Map).
///
/// ```
/// # extern crate holm_state as holm;
/// use holm::Table;
///
/// let mut routes = Table::default();
/// routes.insert("/", "10.0.0.1");
/// let seen = routes.insert("/old", "10.0.0.1");
/// routes.insert("/", "10.0.0.2");
/// routes.remove("/old");
///
/// let changes = routes.changes(seen).expect("no removal is forgotten");
/// let changes: Vec<_> = changes.map(|change| (*change.key, change.value.copied())).collect();
/// assert_eq!(changes, [("/", Some("10.0.0.2")), ("/old", None)]);
/// ```
///
/// Invariants: `changes` holds exactly the latest change of each key in `rows` and `tombstones`. No
/// key is in both. Each key in `expiry` is in `rows`. No revision is above `revision`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table<K, V> {
    rows: Tree<K, Row<V>>,
    /// The keys, ordered by the revision of their latest change. Stored keys are always `Some`;
    /// `None` is used only to search for the first key of a revision.
    changes: Tree<(u64, Option<K>), ()>,
    tombstones: Tombstones<K>,
    tombstones_max: usize,
    /// The expiry time of each key that has one, in milliseconds of log time.
    expiry: NumberIndex<K>,
    /// The revision of the latest change, or 0 before the first change.
    revision: u64,
}

/// A value, and the revision of the change that wrote it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Row<V> {
    revision: u64,
    value: V,
}

/// A key of a [`Table`] with its latest change.
#[derive(Debug, PartialEq, Eq)]
pub struct TableEntry<'a, K, V> {
    /// The key.
    pub key: &'a K,
    /// The revision of the change.
    pub revision: u64,
    /// The key's value, or `None` if the key was removed.
    pub value: Option<&'a V>,
}

impl<K: Ord, V> Table<K, V> {
    /// Returns a key's value.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.rows.get(key).map(|row| &row.value)
    }

    /// Returns the revision at which `key` was last written, or 0 if the key does not exist.
    pub fn revision_of<Q: Ord + ?Sized>(&self, key: &Q) -> u64
    where
        K: Borrow<Q>,
    {
        self.rows.get(key).map_or(0, |row| row.revision)
    }

    /// Returns the revision of the latest change of any key, or 0 before the first change.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether the table has no keys.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Iterates over all keys in order.
    pub fn iter(&self) -> impl Iterator<Item = TableEntry<'_, K, V>> {
        self.rows.iter().map(|(key, row)| to_entry(key, row))
    }

    /// Iterates in order over the keys within these bounds.
    pub fn range<Q: Ord + ?Sized>(
        &self,
        keys: impl RangeBounds<Q>,
    ) -> impl Iterator<Item = TableEntry<'_, K, V>>
    where
        K: Borrow<Q>,
    {
        self.rows.within(keys).map(|(key, row)| to_entry(key, row))
    }

    /// Iterates over the keys that changed after the revision `since`, each once with its latest
    /// change, in revision order.
    ///
    /// Returns `None` if the changes are not known, because too many keys were removed since or
    /// because the table has not reached `since`. In that case, read everything with
    /// [`iter`](Self::iter) and continue from [`revision`](Self::revision).
    pub fn changes(&self, since: u64) -> Option<impl Iterator<Item = TableEntry<'_, K, V>>> {
        bug!(TableOffersOnlyLatestChanges =>
            if since.saturating_add(1) < self.revision { return None });
        if !(self.tombstones.evicted_up_to()..=self.revision).contains(&since) {
            return None;
        }

        // Keys in the index are always `Some`. `None` is only a search bound that sorts before
        // them, so the range starts at the first key of revision `since + 1`.
        let next = (since.saturating_add(1), None);
        let changes = self.changes.range(Excluded(&next));
        let changes = changes.filter_map(|((revision, key), ())| Some((*revision, key.as_ref()?)));
        Some(changes.map(|(revision, key)| TableEntry { key, revision, value: self.get(key) }))
    }

    /// Returns the number of tombstones, and the total encoded size of their keys in bytes.
    #[doc(hidden)]
    pub fn tombstone_size(&self) -> (u64, u64) {
        (self.tombstones.keys.len() as u64, self.tombstones.bytes as u64)
    }

    /// Returns the log time at which the next key expires.
    pub fn due(&self) -> Option<Duration> {
        self.expiry.first().map(Duration::from_millis)
    }
}

impl<K: Ord + Clone + Serialize, V: Clone> Table<K, V> {
    /// Writes a key and clears its expiry time. Returns the revision of this change.
    pub fn insert(&mut self, key: K, value: V) -> u64 {
        self.change([(key, Some(value))])
    }

    /// Changes a key's value in place, and returns the result of `update`, or `None` if the key
    /// does not exist. The key gets a new revision even if its value stays the same. Unlike
    /// [`insert`](Self::insert), this method keeps the key's expiry time.
    pub fn update<Q: Ord + ?Sized, R>(
        &mut self,
        key: &Q,
        update: impl FnOnce(&mut V) -> R,
    ) -> Option<R>
    where
        K: Borrow<Q>,
    {
        let owned_key = self.rows.get_key_value(key)?.0.clone();
        self.revision = self.next_revision();
        let row = self.rows.get_mut(key)?;

        // The index lists only a key's latest change.
        self.changes.remove_present(&(row.revision, Some(owned_key.clone())));
        self.changes.insert((self.revision, Some(owned_key)), ());

        row.revision = self.revision;
        Some(update(&mut row.value))
    }

    /// Removes a key. Returns the revision of this change, or `None` if the key does not exist.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<u64>
    where
        K: Borrow<Q>,
    {
        let (key, _) = self.rows.get_key_value(key)?;
        Some(self.change([(key.clone(), None)]))
    }

    /// Writes and removes several keys under one revision, and returns that revision. A value of
    /// `None` removes the key. If nothing is written or removed, the revision is unchanged.
    pub fn change(&mut self, changes: impl IntoIterator<Item = (K, Option<V>)>) -> u64 {
        let revision = self.next_revision();
        for (key, value) in changes {
            if self.apply_change(key, revision, value) {
                self.revision = revision;
            }
        }
        self.revision
    }

    /// Returns the revision for a change, which no lost history has used.
    fn next_revision(&mut self) -> u64 {
        let floor = ApplyContext::current().epoch_floor;
        if self.revision < floor {
            self.raise_revision(floor);
        }
        self.revision.checked_add(1).expect("revisions never run out")
    }

    /// Makes a key expire at this log time. Does nothing if the key does not exist. The next write
    /// of the key clears the expiry time.
    pub fn expire_at(&mut self, key: &K, time: Duration) {
        if self.rows.contains_key(key) {
            bug!(TableExpiryInWrongUnit => return self.expiry.insert(key.clone(), time.as_secs()));
            Notes::add_expiry(Some(time));
            self.expiry.insert(key.clone(), expiry_ms(time));
        }
    }

    /// Removes the keys that have expired by log time `now`, each under its own revision. Call this
    /// method from `StateMachine::advance`, and return [`due`](Self::due) from `StateMachine::due`.
    pub fn expire(&mut self, now: Duration) {
        while self.due().is_some_and(|due| due <= now) {
            let (_, key) = self.expiry.pop_first().expect("a key has expired");
            self.change([(key, None)]);
        }
        Notes::add_expiry(self.due());
    }

    /// Makes future revisions continue above `floor`. After a restore or recovery, the next change
    /// does that by itself, so a call from `StateMachine::on_new_epoch` is optional.
    /// Existing keys keep their revisions. All tombstones are dropped, so
    /// [`changes`](Self::changes) returns `None` for every revision below the table's new revision.
    pub fn raise_revision(&mut self, floor: u64) {
        self.revision = self.revision.max(floor);

        // A reader may have seen changes that the restore has lost, so it must read everything
        // again.
        let removed = std::mem::replace(&mut self.tombstones, Tombstones::empty_at(self.revision));
        for (revision, key) in removed.order().keys() {
            self.changes.remove_present(&(*revision, Some(key.clone())));
        }
    }

    /// Writes or removes a key under an explicit revision, and returns whether anything changed.
    /// The table's own revision is unchanged until [`set_revision`](Self::set_revision) is called.
    #[doc(hidden)]
    pub fn apply_change(&mut self, key: K, revision: u64, value: Option<V>) -> bool {
        match value {
            Some(value) => self.write_row(key, Row { revision, value }),
            None => self.remove_row(key, revision),
        }
    }

    /// Sets the table's revision, after all changes of another table up to that revision have been
    /// copied.
    #[doc(hidden)]
    pub const fn set_revision(&mut self, revision: u64) {
        self.revision = revision;
    }

    /// Stores `row` under `key`, and clears the key's expiry time and tombstone. In `changes`, the
    /// index of keys by revision, moves the key to the row's revision. Returns whether that index
    /// entry is new.
    fn write_row(&mut self, key: K, row: Row<V>) -> bool {
        let revision = row.revision;
        self.expiry.remove(&key);
        let previous = match self.rows.insert(key.clone(), row) {
            Some(previous) => Some(previous.revision),
            None => self.tombstones.remove(&key),
        };

        // The index lists only a key's latest change. It wraps keys in `Some`, so that `None` can
        // serve as a search bound before all keys of a revision.
        if let Some(previous) = previous {
            self.changes.remove_present(&(previous, Some(key.clone())));
        }
        self.changes.insert((revision, Some(key)), ()).is_none()
    }

    /// Removes `key`, and leaves a tombstone at `revision`, from which readers learn of the
    /// removal. Moves the key to that revision in the index `changes`. Returns whether the key
    /// existed.
    fn remove_row(&mut self, key: K, revision: u64) -> bool {
        let Some((_, previous)) = self.rows.remove(&key) else { return false };
        self.expiry.remove(&key);
        self.changes.remove_present(&(previous.revision, Some(key.clone())));

        bug!(RemovalForgotten => return true);
        self.changes.insert((revision, Some(key.clone())), ());

        // Adding a tombstone may evict the oldest ones. The closure removes those from the revision
        // index.
        self.tombstones.add(key, revision, self.tombstones_max, |revision, key| {
            self.changes.remove_present(&(revision, Some(key)));
        });
        true
    }
}

fn to_entry<'a, K, V>(key: &'a K, row: &'a Row<V>) -> TableEntry<'a, K, V> {
    TableEntry { key, revision: row.revision, value: Some(&row.value) }
}

/// Converts an expiry time to whole milliseconds of log time. Rounds up, so that no key expires
/// early.
#[inline]
pub fn expiry_ms(time: Duration) -> u64 {
    const NANOS_PER_MILLI: u128 = 1_000_000;
    u64::try_from(time.as_nanos().div_ceil(NANOS_PER_MILLI)).unwrap_or(u64::MAX)
}

/// Returns the size of `value` when encoded with postcard.
pub fn encoded_size(value: &impl Serialize) -> usize {
    let size = postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default());
    size.expect("replicated state is serializable")
}

impl<K, V> Clone for TableEntry<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for TableEntry<'_, K, V> {}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self {
            rows: Tree::default(),
            changes: Tree::default(),
            tombstones: Tombstones::default(),
            tombstones_max: TABLE_TOMBSTONES_MAX,
            expiry: NumberIndex::default(),
            revision: 0,
        }
    }
}

impl<K, V> Table<K, V> {
    /// Creates a courier's table, which keeps as many tombstones as the store does.
    #[doc(hidden)]
    #[must_use]
    pub fn with_long_history() -> Self {
        Self { tombstones_max: TOMBSTONES_MAX, ..Self::default() }
    }
}

/// A boxed iterator over the items of a [`TableView`], in order.
pub type Listing<'a, T> = Box<dyn Iterator<Item = T> + 'a>;

/// Read access to a table with string keys.
pub trait TableView<V: Clone> {
    /// Returns the revision of the latest change of any key.
    fn revision(&self) -> u64;

    /// Returns the revision of the latest tombstone that was evicted.
    fn evicted_up_to(&self) -> u64;

    /// Returns whether all changes after `revision` are known: the table has reached that revision,
    /// and has evicted no tombstone of a later removal.
    fn knows_changes_after(&self, revision: u64) -> bool {
        (self.evicted_up_to()..=self.revision()).contains(&revision)
    }

    /// Returns a key's value.
    fn value(&self, key: &str) -> Option<Cow<'_, V>>;

    /// Returns whether the key has an expiry time.
    fn has_expiry(&self, key: &str) -> bool;

    /// Iterates in key order from the bound `from`, yielding each key with its revision and value.
    fn rows(&self, from: Bound<&str>) -> Listing<'_, (&str, u64, Cow<'_, V>)>;

    /// Iterates over the latest change of each key, ordered by revision and then by key. Starts
    /// after `(revision, key)`, or at the first key of `revision` if `key` is `None`.
    fn changes_after(&self, revision: u64, key: Option<&str>) -> Listing<'_, (u64, &str)>;
}

impl<K: Ord + Borrow<str>, V: Clone> TableView<V> for Table<K, V> {
    fn revision(&self) -> u64 {
        self.revision
    }

    fn evicted_up_to(&self) -> u64 {
        self.tombstones.evicted_up_to()
    }

    fn value(&self, key: &str) -> Option<Cow<'_, V>> {
        self.get(key).map(Cow::Borrowed)
    }

    fn has_expiry(&self, key: &str) -> bool {
        self.expiry.numbers().contains_key(key)
    }

    fn rows(&self, from: Bound<&str>) -> Listing<'_, (&str, u64, Cow<'_, V>)> {
        let rows = self.rows.range(from);
        Box::new(rows.map(|(key, row)| (key.borrow(), row.revision, Cow::Borrowed(&row.value))))
    }

    /// Iterates over the latest change of each key, ordered by revision and then by key. Starts
    /// after `(revision, key)`, or at the first key of `revision` if `key` is `None`.
    fn changes_after(&self, revision: u64, key: Option<&str>) -> Listing<'_, (u64, &str)> {
        let later_changes = self.changes.skip(|(changed_at, changed_key)| {
            (*changed_at, changed_key.as_ref().map(K::borrow)) <= (revision, key)
        });

        // This filter drops nothing. The index wraps its keys in `Some` only so that a search can
        // use `None`, which sorts first, for the start of a revision.
        Box::new(later_changes.filter_map(|((changed_at, changed_key), ())| {
            Some((*changed_at, changed_key.as_ref()?.borrow()))
        }))
    }
}

/// The maximum number of tombstones that the store and its couriers keep.
pub const TOMBSTONES_MAX: usize = 100_000;
/// The same for a table of an application.
const TABLE_TOMBSTONES_MAX: usize = 1_000;
/// The maximum total size of the tombstones' keys, encoded with postcard.
const TOMBSTONE_BYTES_MAX: usize = 16 << 20;

/// The most recently removed keys. Invariant: every removal after the revision `evicted_up_to` is
/// in `keys`, unless the key was written again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstones<K> {
    keys: NumberIndex<K>,
    /// The total encoded size of the keys, in bytes.
    bytes: usize,
    evicted_up_to: u64,
}

impl<K: Ord> Tombstones<K> {
    /// Returns the revision of the latest tombstone that was evicted.
    pub const fn evicted_up_to(&self) -> u64 {
        self.evicted_up_to
    }

    /// Returns the removed keys, each with the revision of its removal.
    pub const fn keys(&self) -> &Tree<K, u64> {
        self.keys.numbers()
    }

    /// Returns the removed keys, ordered by revision.
    pub const fn order(&self) -> &Tree<(u64, K), ()> {
        self.keys.order()
    }
}

impl<K: Ord + Clone + Serialize> Tombstones<K> {
    /// Rebuilds the tombstones from their stored parts.
    pub fn from_snapshot(keys: Tree<K, u64>, evicted_up_to: u64) -> Self {
        Self { bytes: keys.keys().map(encoded_size).sum(), keys: keys.into(), evicted_up_to }
    }

    /// Records that `key` was removed at `revision`, and then evicts tombstones.
    pub fn add(&mut self, key: K, revision: u64, count_max: usize, on_evict: impl FnMut(u64, K)) {
        self.bytes += encoded_size(&key);
        self.keys.insert(key, revision);
        self.evict(count_max, on_evict);
    }

    /// Evicts the oldest tombstones beyond `count_max` or the limit in bytes. Calls `on_evict` with
    /// the revision and the key of each.
    fn evict(&mut self, count_max: usize, mut on_evict: impl FnMut(u64, K)) {
        while limit::is_exceeded(Limit::Tombstones, self.keys.len(), count_max)
            || limit::is_exceeded(Limit::TombstoneBytes, self.bytes, TOMBSTONE_BYTES_MAX)
        {
            let (evicted_revision, evicted_key) =
                self.keys.pop_first().expect("a limit is exceeded, so a tombstone exists");
            self.bytes -= encoded_size(&evicted_key);
            self.evicted_up_to = evicted_revision;
            on_evict(evicted_revision, evicted_key);
        }
    }

    /// Removes the tombstone of a key that is written again. Returns the revision of the key's
    /// removal.
    pub fn remove(&mut self, key: &K) -> Option<u64> {
        let revision = self.keys.remove(key)?;
        self.bytes -= encoded_size(key);
        Some(revision)
    }
}

impl<K> Tombstones<K> {
    /// Creates an empty set in which all removals up to `revision` count as evicted.
    pub fn empty_at(revision: u64) -> Self {
        Self { keys: NumberIndex::default(), bytes: 0, evicted_up_to: revision }
    }
}

impl<K> Default for Tombstones<K> {
    fn default() -> Self {
        Self::empty_at(0)
    }
}

/// The version of a table's snapshot format.
const VERSION: u8 = 1;

/// The tombstones and expiry times of a table's keys.
#[derive(Default, Serialize, Deserialize)]
#[serde(bound(deserialize = "K: Ord + Clone + Deserialize<'de>, D: Deserialize<'de>"))]
pub struct Lifetimes<K, D = Tree<K, u64>> {
    /// The revision of the latest tombstone that was evicted.
    pub forgotten: u64,
    /// The remaining tombstones, each with the revision of its removal.
    pub removed: Tree<K, u64>,
    /// A map from keys to expiry times, in milliseconds of log time.
    pub due: D,
}

#[derive(Serialize)]
struct StoredTableRef<'a, K, V> {
    version: u8,
    revision: u64,
    rows: &'a Tree<K, Row<V>>,
    rest: Lifetimes<K>,
}

/// The snapshot format of a table. The revision index is not stored, but rebuilt from these fields.
#[derive(Deserialize)]
#[serde(bound = "K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>")]
struct StoredTable<K, V> {
    version: u8,
    revision: u64,
    rows: Tree<K, Row<V>>,
    rest: Lifetimes<K>,
}

impl<K: Ord + Clone, V> Table<K, V> {
    /// Returns the tombstones and expiry times for a snapshot.
    fn lifetimes(&self) -> Lifetimes<K> {
        let due = self.expiry.numbers().clone();

        // Releases keep different numbers of tombstones, so those of an application's table depend
        // on the snapshot from which a member has upgraded.
        if is_comparing() && self.tombstones_max == TABLE_TOMBSTONES_MAX {
            return Lifetimes { forgotten: 0, removed: Tree::default(), due };
        }

        let removed = self.tombstones.keys().clone();
        Lifetimes { forgotten: self.tombstones.evicted_up_to(), removed, due }
    }
}

impl<K: Ord + Clone + Serialize, V: Clone> Table<K, V> {
    /// Decodes a table that was created [`with_long_history`](Self::with_long_history).
    #[doc(hidden)]
    pub fn deserialize_long_history<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>
    where
        K: Deserialize<'de>,
        V: Deserialize<'de>,
    {
        Self::from_snapshot(StoredTable::deserialize(from)?, TOMBSTONES_MAX)
    }

    /// Rebuilds a table, including its revision index, from a snapshot.
    fn from_snapshot<E: Error>(
        stored: StoredTable<K, V>,
        tombstones_max: usize,
    ) -> Result<Self, E> {
        let StoredTable { version, revision, rows, rest: lifetimes } = stored;
        if version != VERSION {
            let message = format!("a table of version {version}, and this build reads {VERSION}");
            return Err(E::custom(message));
        }
        if lifetimes.removed.keys().any(|key| rows.contains_key(key)) {
            return Err(E::custom("a key of a table is both present and removed"));
        }

        // Releases up to 0.1.6 have kept more tombstones.
        let mut tombstones = Tombstones::from_snapshot(lifetimes.removed, lifetimes.forgotten);
        if tombstones.keys.len() > tombstones_max {
            tombstones.evict(tombstones_max, |_, _| {});
        }

        let changes = Self::index_changes(&rows, tombstones.keys());
        let expiry = NumberIndex::from(lifetimes.due);
        let table = Self { rows, changes, tombstones, tombstones_max, expiry, revision };
        Notes::add_expiry(table.due());
        Ok(table)
    }

    /// Builds the index of all written and removed keys by the revision of their latest change.
    /// Keys are wrapped in `Some`, because searches use `None` for the start of a revision.
    fn index_changes(rows: &Tree<K, Row<V>>, removed: &Tree<K, u64>) -> Tree<(u64, Option<K>), ()> {
        bug!(IndexNotRebuilt => return Tree::default());
        let written = rows.iter().map(|(key, row)| (row.revision, Some(key.clone())));
        let removed = removed.iter().map(|(key, revision)| (*revision, Some(key.clone())));
        Tree::from_keys(written.chain(removed))
    }
}

impl<K: Ord + Clone + Serialize, V: Serialize> Serialize for Table<K, V> {
    /// Writes the rows, tombstones and expiry times. The indexes are rebuilt on loading.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = StoredTableRef {
            version: VERSION,
            revision: self.revision,
            rows: &self.rows,
            rest: self.lifetimes(),
        };
        stored.serialize(serializer)
    }
}

impl<'de, K, V> Deserialize<'de> for Table<K, V>
where
    K: Ord + Clone + Serialize + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_snapshot(StoredTable::deserialize(deserializer)?, TABLE_TOMBSTONES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    type Numbers = Table<u8, u32>;

    /// A reader's copy of a table.
    #[derive(Clone, Default)]
    struct Mirror {
        seen: u64,
        keys: BTreeMap<u8, (u64, u32)>,
    }

    impl Mirror {
        /// Applies the table's changes, or copies the whole table if the changes are not known.
        fn follow(&mut self, table: &Numbers) {
            let changes: Vec<_> = match table.changes(self.seen) {
                Some(changes) => changes.collect(),
                None => {
                    self.keys.clear();
                    table.iter().collect()
                }
            };
            for TableEntry { key, revision, value } in changes {
                match value {
                    Some(value) => drop(self.keys.insert(*key, (revision, *value))),
                    None => drop(self.keys.remove(key)),
                }
            }
            self.seen = table.revision();
        }
    }

    fn content(table: &Numbers) -> BTreeMap<u8, (u64, u32)> {
        let content =
            |row: TableEntry<'_, u8, u32>| (*row.key, (row.revision, *row.value.expect("there")));
        table.iter().map(content).collect()
    }

    /// Asserts the table's invariants.
    fn check<K: Ord + Clone + Serialize + std::fmt::Debug, V>(table: &Table<K, V>) {
        let rows = table.rows.iter().map(|(key, row)| (row.revision, Some(key.clone())));
        let removed = table.tombstones.keys().iter().map(|(key, at)| (*at, Some(key.clone())));
        let changes: BTreeSet<_> = rows.chain(removed).collect();
        assert!(changes.iter().eq(table.changes.keys()));
        assert_eq!(
            changes.len(),
            table.rows.len() + table.tombstones.keys().len(),
            "a key is in both"
        );
        assert!(table.expiry.numbers().keys().all(|key| table.rows.contains_key(key)));
        assert!(changes.last().is_none_or(|(revision, _)| *revision <= table.revision));
        assert_eq!(
            table.tombstones,
            Tombstones::from_snapshot(
                table.tombstones.keys().clone(),
                table.tombstones.evicted_up_to()
            )
        );
    }

    #[test]
    fn update_is_an_insert_that_keeps_the_expiry() {
        let expiry = Duration::from_secs(1);
        let mut table = Numbers::default();
        table.insert(1, 10);
        table.expire_at(&1, expiry);

        let mut expected = table.clone();
        expected.insert(1, 11);
        expected.expire_at(&1, expiry);

        assert_eq!(table.update(&1, |value| std::mem::replace(value, 11)), Some(10));
        assert_eq!(table.update(&2, |_| ()), None);
        assert_eq!(table, expected);
    }

    #[test]
    fn changes_unknown_after_tombstone_limit() {
        let mut table = Table::default();
        let count = TABLE_TOMBSTONES_MAX as u64 + 2;
        table.change((0..count).map(|key| (key, Some(()))));
        for key in 0..count {
            table.remove(&key);
        }
        // The first two tombstones, of revisions 2 and 3, are evicted.
        assert!(table.changes(2).is_none());
        assert_eq!(table.changes(3).map(Iterator::count), Some(TABLE_TOMBSTONES_MAX));
        assert!(table.changes(count + 2).is_none(), "the table has not come that far");
        check(&table);
    }

    #[test]
    fn tables_upgraded_from_different_snapshots_are_small_and_hash_alike() {
        let decode = |table: &Table<u32, ()>| -> Table<u32, ()> {
            postcard::from_bytes(&postcard::to_stdvec(table).unwrap()).unwrap()
        };
        let mut old_release = Table::with_long_history();
        for key in 0..3_000 {
            old_release.insert(key, ());
            old_release.remove(&key);
        }

        // The key's return frees the place of a tombstone, which only the old release can fill.
        let mut early = decode(&old_release);
        early.insert(2_999, ());
        old_release.insert(2_999, ());
        let late = decode(&old_release);
        assert_eq!([&early, &late].map(|table| table.tombstone_size().0), [999, 1_000]);

        let [early, late] = [early, late].map(|table| {
            let mut hasher = crate::StateHasher::new(Default::default());
            hasher.add(&table).unwrap();
            hasher.stamp(0)
        });
        assert_eq!(early, late);
    }

    #[test]
    fn change_in_new_epoch_repeats_no_revision() {
        let mut table = Table::default();
        table.insert("a", 1);

        let in_epoch = |epoch_floor| ApplyContext { epoch_floor, keeps_pending_events: true };
        assert_eq!(in_epoch(100).run(|| table.insert("b", 2)), 101);
        in_epoch(200).run(|| table.update("a", |value| *value += 1));
        assert_eq!(table.revision_of("a"), 201);
        assert!(table.changes(102).is_none(), "the lost history may have had that revision");
    }

    #[test]
    fn large_tombstones_are_evicted_sooner() {
        let mut table = Table::default();
        for letter in 'a'..='q' {
            let key = letter.to_string().repeat(1 << 20);
            table.insert(key.clone(), ());
            table.remove(&key);
        }
        assert_eq!(table.changes(table.tombstones.evicted_up_to()).map(Iterator::count), Some(15));
        check(&table);
    }

    #[test]
    fn key_expires_on_time_unless_rewritten() {
        let mut table = Table::default();
        let at = Duration::from_millis;
        for key in ["a", "b", "c"] {
            table.insert(key, ());
        }
        table.expire_at(&"a", at(20));
        table.expire_at(&"b", at(10) + Duration::from_nanos(1));
        table.expire_at(&"c", at(10));
        table.expire_at(&"none", at(1));
        table.insert("c", ());
        assert_eq!(table.due(), Some(at(11)), "whole milliseconds, and not too early");
        table.expire(at(10));
        assert_eq!((table.len(), table.revision()), (3, 4));
        table.expire(at(500));
        let expired: Vec<_> =
            table.changes(4).expect("known").map(|entry| (*entry.key, entry.revision)).collect();
        assert_eq!(expired, [("b", 5), ("a", 6)], "in the order of their times, each by itself");
        assert_eq!((table.get("c"), table.due()), (Some(&()), None));
        check(&table);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Change(Vec<(u8, Option<u32>)>),
        ExpireAt(u8, u64),
        Expire(u64),
        /// A reader fetches the changes.
        Follow(usize),
        /// The table goes through a snapshot round trip.
        Store,
    }

    fn step() -> impl Strategy<Value = Step> {
        let change = prop::collection::vec((0..12_u8, prop::option::of(any::<u32>())), 0..4);
        prop_oneof![
            6 => change.prop_map(Step::Change),
            2 => (0..12_u8, 0..50_u64).prop_map(|(key, at)| Step::ExpireAt(key, at)),
            1 => (0..50_u64).prop_map(Step::Expire),
            3 => (0..3_usize).prop_map(Step::Follow),
            1 => Just(Step::Store),
        ]
    }

    proptest! {
        #[test]
        fn readers_converge_by_applying_changes(
            steps in prop::collection::vec(step(), 0..80),
        ) {
            let mut table = Numbers::default();
            let mut readers = vec![Mirror::default(); 3];
            for step in steps {
                let before = table.revision();
                match step {
                    Step::Change(changes) => drop(table.change(changes)),
                    Step::ExpireAt(key, at) => table.expire_at(&key, Duration::from_millis(at)),
                    Step::Expire(now) => table.expire(Duration::from_millis(now)),
                    Step::Follow(reader) => {
                        readers[reader].follow(&table);
                        prop_assert_eq!(&readers[reader].keys, &content(&table));
                    }
                    Step::Store => {
                        let bytes = postcard::to_allocvec(&table).expect("encodes");
                        let read: Numbers = postcard::from_bytes(&bytes).expect("decodes");
                        prop_assert_eq!(&read, &table);
                        table = read;
                    }
                }
                prop_assert!(table.revision() >= before);
                check(&table);
            }
            for mut reader in readers {
                reader.follow(&table);
                prop_assert_eq!(reader.keys, content(&table));
            }
        }
    }

    #[test]
    fn raise_revision_discards_earlier_changes() {
        let mut table = Numbers::default();
        table.change([(1, Some(1)), (2, Some(2))]);
        table.remove(&2);
        table.raise_revision(100);
        assert!((0..100).all(|since| table.changes(since).is_none()));
        assert_eq!((table.revision_of(&1), table.insert(2, 3)), (1, 101));
        assert_eq!(table.changes(100).unwrap().map(|entry| *entry.key).collect::<Vec<_>>(), [2]);
        let decoded: Numbers = postcard::from_bytes(&postcard::to_stdvec(&table).unwrap()).unwrap();
        assert_eq!(decoded, table);
    }
}
