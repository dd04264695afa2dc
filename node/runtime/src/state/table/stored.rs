//! A table in a snapshot. It holds the keys with their values and revisions, and [`Lifetimes`]. The
//! index by revision is built anew from these.

use super::{Numbered, Removals, Row, Table};
use crate::state::tree::Tree;
use holm_raft_core::bug;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const VERSION: u8 = 1;

/// When keys were removed, and when they expire.
#[derive(Default, Serialize, Deserialize)]
#[serde(bound(deserialize = "K: Ord + Clone + Deserialize<'de>, D: Deserialize<'de>"))]
pub(crate) struct Lifetimes<K, D = Tree<K, u64>> {
    /// The latest removal that is no longer remembered.
    pub(crate) forgotten: u64,
    /// The revisions of the others.
    pub(crate) removed: Tree<K, u64>,
    /// A map from keys to milliseconds of log time.
    pub(crate) due: D,
}

#[derive(Serialize)]
struct StoredTableRef<'a, K, V> {
    version: u8,
    revision: u64,
    rows: &'a Tree<K, Row<V>>,
    rest: Lifetimes<K>,
}

#[derive(Deserialize)]
#[serde(bound = "K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>")]
struct StoredTable<K, V> {
    version: u8,
    revision: u64,
    rows: Tree<K, Row<V>>,
    rest: Lifetimes<K>,
}

impl<K: Ord + Clone, V> Table<K, V> {
    /// What a snapshot needs besides the keys.
    fn rest(&self) -> Lifetimes<K> {
        let (removed, due) = (self.removed.keys().clone(), self.due.numbers().clone());
        Lifetimes { forgotten: self.removed.forgotten(), removed, due }
    }
}

impl<K: Ord + Clone + Serialize, V: Clone> Table<K, V> {
    /// The table with these keys.
    fn restored(revision: u64, rows: Tree<K, Row<V>>, rest: Lifetimes<K>) -> Self {
        let written = rows.iter().map(|(key, row)| (row.revision, Some(key.clone())));
        let removed = rest.removed.iter().map(|(key, revision)| (*revision, Some(key.clone())));
        let mut changes = Tree::of_keys(written.chain(removed));
        bug!(IndexNotRebuilt => changes = Tree::default());
        let removed = Removals::restored(rest.removed, rest.forgotten);
        Self { rows, changes, removed, due: Numbered::from(rest.due), revision }
    }
}

impl<K: Ord + Clone + Serialize, V: Serialize> Serialize for Table<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (revision, rows, rest) = (self.revision, &self.rows, self.rest());
        StoredTableRef { version: VERSION, revision, rows, rest }.serialize(serializer)
    }
}

impl<'de, K, V> Deserialize<'de> for Table<K, V>
where
    K: Ord + Clone + Serialize + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredTable { version, revision, rows, rest } = StoredTable::deserialize(deserializer)?;
        if version != VERSION {
            let wrong = format!("a table of version {version}, and this build reads {VERSION}");
            return Err(D::Error::custom(wrong));
        }
        Ok(Self::restored(revision, rows, rest))
    }
}
