//! [`Table`], a map for a replicated state that can say what has changed since a revision.

mod numbered;
pub(crate) mod removals;
pub(super) mod stored;
#[cfg(test)]
mod tests;
mod view;

use crate::state::tree::Tree;
use holm_raft_core::bug;
use numbered::Numbered;
use removals::Removals;
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::RangeBounds;
use std::time::Duration;
#[doc(hidden)]
pub use view::{Listing, TableView};

/// A map that can say what has changed since a revision. Use it as a field of your state machine:
/// readers that keep a copy of it, on this machine or elsewhere, then need only the changes.
///
/// Each change gets the next revision of the whole table, and each key keeps the revision of its
/// latest change. Older values are not kept. Of removed keys the table remembers the names of the
/// latest 100,000, or 16 MiB of them. A reader that has missed more has to start anew.
///
/// Keys can expire by log time: see [`expire`](Self::expire). If readers outlive a restore or
/// recovery, see [`raise_revision`](Self::raise_revision).
///
/// ```
/// # extern crate holm_runtime as holm;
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
/// Invariants: `changes` holds the latest change of each key in `rows` and `removed`, and no other;
/// no key is in both; each key in `due` is in `rows`; no revision is above `revision`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table<K, V> {
    rows: Tree<K, Row<V>>,
    /// Keys by the revisions of their latest changes. The key is always there; `None` serves to
    /// look for the first key of a revision.
    changes: Tree<(u64, Option<K>), ()>,
    removed: Removals<K>,
    /// When keys expire, in milliseconds of log time.
    due: Numbered<K>,
    /// The revision of the latest change; 0 before the first.
    revision: u64,
}

/// A value, and the revision of the change that wrote it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Row<V> {
    revision: u64,
    value: V,
}

/// The latest change of a key.
#[derive(Debug, PartialEq, Eq)]
pub struct Latest<'a, K, V> {
    /// The key.
    pub key: &'a K,
    /// The revision of the change.
    pub revision: u64,
    /// The key's value; `None` if the key was removed.
    pub value: Option<&'a V>,
}

impl<K: Ord, V> Table<K, V> {
    /// A key's value.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.rows.get(key).map(|row| &row.value)
    }

    /// The revision of the change that wrote this key; 0 if there is no such key.
    pub fn revision_of<Q: Ord + ?Sized>(&self, key: &Q) -> u64
    where
        K: Borrow<Q>,
    {
        self.rows.get(key).map_or(0, |row| row.revision)
    }

    /// The revision of the latest change of any key; 0 before the first.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// All keys, in their order.
    pub fn iter(&self) -> impl Iterator<Item = Latest<'_, K, V>> {
        self.rows.iter().map(latest)
    }

    /// The keys within these bounds, in their order.
    pub fn range<Q: Ord + ?Sized>(
        &self,
        keys: impl RangeBounds<Q>,
    ) -> impl Iterator<Item = Latest<'_, K, V>>
    where
        K: Borrow<Q>,
    {
        let rows = self.rows.range(keys.start_bound()).map(latest);
        rows.take_while(move |row| match keys.end_bound() {
            Included(end) => row.key.borrow() <= end,
            Excluded(end) => row.key.borrow() < end,
            Unbounded => true,
        })
    }

    /// What has changed since this revision: each key once, with its latest change, in the order of
    /// the revisions. `None` if that is not known, because too many keys were removed since, or
    /// because the table has not come that far: then read [`iter`](Self::iter), and go on from
    /// [`revision`](Self::revision).
    pub fn changes(&self, since: u64) -> Option<impl Iterator<Item = Latest<'_, K, V>>> {
        let is_known = (self.removed.forgotten()..=self.revision).contains(&since);
        let changes = is_known.then(|| self.changes.range(Excluded(&(since + 1, None))))?;
        let changes = changes.filter_map(|((revision, key), ())| Some((*revision, key.as_ref()?)));
        Some(changes.map(|(revision, key)| Latest { key, revision, value: self.get(key) }))
    }

    /// When the next key expires.
    pub fn due(&self) -> Option<Duration> {
        self.due.first().map(Duration::from_millis)
    }
}

impl<K: Ord + Clone + Serialize, V: Clone> Table<K, V> {
    /// Writes a key, which then does not expire; returns the revision of this change.
    pub fn insert(&mut self, key: K, value: V) -> u64 {
        self.change([(key, Some(value))])
    }

    /// Removes a key. Returns the revision of this change, or `None` if there is no such key.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<u64>
    where
        K: Borrow<Q>,
    {
        let key = self.rows.get_key_value(key)?.0.clone();
        Some(self.change([(key, None)]))
    }

    /// Writes and removes several keys in one revision, and returns that. If there is nothing to
    /// write or to remove, the revision stays as it is.
    pub fn change(&mut self, changes: impl IntoIterator<Item = (K, Option<V>)>) -> u64 {
        let revision = self.revision.checked_add(1).expect("revisions never run out");
        for (key, value) in changes {
            if self.copy(key, revision, value) {
                self.revision = revision;
            }
        }
        self.revision
    }

    /// Lets a key expire at this log time; nothing happens if there is no such key. The next write
    /// of the key ends that.
    pub fn expire_at(&mut self, key: &K, time: Duration) {
        if self.rows.contains_key(key) {
            self.due.insert(key.clone(), due_ms(time));
        }
    }

    /// Removes the keys that have expired at this log time, each in a revision of its own. Call it
    /// from `StateMachine::advance`, and return [`due`](Self::due) from `StateMachine::due`.
    pub fn expire(&mut self, now: Duration) {
        while self.due().is_some_and(|due| due <= now) {
            let (_, key) = self.due.pop_first().expect("one is due");
            self.change([(key, None)]);
        }
    }

    /// Continues the revisions above `floor`. Call it from `StateMachine::on_new_epoch`, so that no
    /// revision repeats after a restore or recovery. Keys keep their revisions, and
    /// [`changes`](Self::changes) returns `None` for every earlier one.
    pub fn raise_revision(&mut self, floor: u64) {
        self.revision = self.revision.max(floor);
        let removed =
            std::mem::replace(&mut self.removed, Removals::forgotten_up_to(self.revision));
        for (revision, key) in removed.order().keys() {
            self.changes.remove_present(&(*revision, Some(key.clone())));
        }
    }

    /// Writes or removes a key under a given revision, and returns whether that changed anything.
    /// The table's own revision stays until [`copied_up_to`](Self::copied_up_to).
    pub(crate) fn copy(&mut self, key: K, revision: u64, value: Option<V>) -> bool {
        match value {
            Some(value) => self.write(key, Row { revision, value }),
            None => self.take(key, revision),
        }
    }

    /// All changes of another table up to this revision have been copied.
    pub(crate) const fn copied_up_to(&mut self, revision: u64) {
        self.revision = revision;
    }

    fn write(&mut self, key: K, row: Row<V>) -> bool {
        let revision = row.revision;
        self.due.remove(&key);
        let before = match self.rows.insert(key.clone(), row) {
            Some(before) => Some(before.revision),
            None => self.removed.take(&key),
        };
        if let Some(before) = before {
            self.changes.remove_present(&(before, Some(key.clone())));
        }
        self.changes.insert((revision, Some(key)), ()).is_none()
    }

    fn take(&mut self, key: K, revision: u64) -> bool {
        let Some((_, before)) = self.rows.remove(&key) else { return false };
        self.due.remove(&key);
        self.changes.remove_present(&(before.revision, Some(key.clone())));
        bug!(RemovalForgotten => return true);
        self.changes.insert((revision, Some(key.clone())), ());
        self.removed.add(key, revision, |revision, key| {
            self.changes.remove_present(&(revision, Some(key)));
        });
        true
    }
}

fn latest<'a, K, V>((key, row): (&'a K, &'a Row<V>)) -> Latest<'a, K, V> {
    Latest { key, revision: row.revision, value: Some(&row.value) }
}

/// Log time has whole milliseconds, and no key may expire early.
pub(crate) fn due_ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// The length in postcard of a part of the state.
pub(crate) fn size(part: &impl Serialize) -> usize {
    let size = postcard::serialize_with_flavor(part, postcard::ser_flavors::Size::default());
    size.expect("it can be encoded, as snapshots hold it")
}

impl<K, V> Clone for Latest<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Latest<'_, K, V> {}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self {
            rows: Tree::default(),
            changes: Tree::default(),
            removed: Removals::default(),
            due: Numbered::default(),
            revision: 0,
        }
    }
}
