//! The keys of a store in a snapshot: a map from names to [`Versioned`], and further on
//! [`Lifetimes`]. The indexes are built anew from these.

use super::{ByNumber, Key, Keyspace, Removals, Stamp, Versioned, name};
use crate::state::packed::PackedMap;
use crate::state::tree::{Tree, deserialize_rows, serialize_rows};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// When keys were removed, and when they expire.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Lifetimes<D = Tree<Key, u64>> {
    /// The latest removal that is no longer remembered.
    pub(crate) forgotten: u64,
    /// The revisions of the others.
    pub(crate) removed: Tree<Key, u64>,
    /// A map from names to milliseconds of log time.
    pub(crate) due: D,
}

/// The map of values as it was read, without the times at which they expire.
pub(crate) struct Values(PackedMap);

/// Serializes like a [`Versioned`].
#[derive(Serialize)]
#[serde(rename = "Versioned")]
struct VersionedRef<'a> {
    #[serde(serialize_with = "as_bytes")]
    value: &'a [u8],
    revision: u64,
}

struct Deadlines<'a>(&'a Keyspace);

impl Keyspace {
    pub(crate) fn lifetimes(&self) -> Lifetimes<impl Serialize> {
        let (forgotten, removed) = (self.removed.forgotten(), self.removed.keys().clone());
        Lifetimes { forgotten, removed, due: Deadlines(self) }
    }

    pub(crate) fn restored(revision: u64, Values(mut rows): Values, lifetimes: Lifetimes) -> Self {
        let Lifetimes { forgotten, removed, due } = lifetimes;
        for (key, due) in due.iter() {
            let Some(row) = rows.get(key.as_bytes()) else { continue };
            let (stamp, value) = Stamp::split(row.bytes);
            rows.insert(key.as_bytes(), &Stamp { due_ms: Some(*due), ..stamp }.join(value));
        }
        let expiring = due.len();
        drop(due);
        let stamps = || rows.iter().map(|(key, row)| (Stamp::split(row).0, key));
        let due = stamps().filter_map(|(stamp, key)| Some((stamp.due_ms?, key)));
        let due = ByNumber::of(due.take(expiring));
        let written = stamps().map(|(stamp, key)| (stamp.revision, key));
        let removals = removed.iter().map(|(key, revision)| (*revision, key.as_bytes()));
        let changes = ByNumber::of(written.chain(removals));
        let removed = Removals::restored(removed, forgotten);
        Self { rows, changes, removed, due, revision, unpacked: <_>::default() }
    }
}

/// Only the map of values.
impl Serialize for Keyspace {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let rows = self.rows.iter().map(|(key, row)| {
            let (Stamp { revision, .. }, value) = Stamp::split(row);
            (name(key), VersionedRef { value, revision })
        });
        serialize_rows(serializer, self.rows.len(), rows)
    }
}

impl Serialize for Deadlines<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Keyspace { rows, due, .. } = self.0;
        let rows =
            rows.iter().filter_map(|(key, row)| Some((name(key), Stamp::split(row).0.due_ms?)));
        serialize_rows(serializer, due.0.len(), rows)
    }
}

fn as_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_rows(deserializer)
    }
}

impl FromIterator<(String, Versioned)> for Values {
    fn from_iter<I: IntoIterator<Item = (String, Versioned)>>(rows: I) -> Self {
        let pack = |(key, Versioned { value, revision })| {
            (key, Stamp { revision, due_ms: None }.join(&value))
        };
        Self(rows.into_iter().map(pack).collect())
    }
}
