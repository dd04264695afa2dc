//! The keys of a store in a snapshot: a map from names to [`Versioned`], and further on
//! [`Lifetimes`]. The indexes are built anew from these.

use super::journal::{Journal, Slot};
use super::{Key, Keyspace, Removals, Stamp, Versioned};
use crate::state::packed::PackedMap;
use crate::state::table;
use crate::state::tree::{deserialize_rows, serialize_rows};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) type Lifetimes<D = Times> = table::stored::Lifetimes<Key, D>;

/// The map of values as it was read, without the times at which they expire.
#[derive(Default)]
pub(crate) struct Values(PackedMap);

/// The map of those times as it was read.
#[derive(Default)]
pub(crate) struct Times(PackedMap);

/// Serializes like a [`Versioned`].
#[derive(Serialize)]
#[serde(rename = "Versioned")]
struct VersionedRef<'a> {
    #[serde(serialize_with = "as_bytes")]
    value: &'a [u8],
    revision: u64,
}

struct TimesOf<'a>(&'a Keyspace);

impl Keyspace {
    pub(crate) fn lifetimes(&self) -> Lifetimes<impl Serialize> {
        let (forgotten, removed) = (self.removed.forgotten(), self.removed.keys().clone());
        Lifetimes { forgotten, removed, due: TimesOf(self) }
    }

    pub(crate) fn restored(revision: u64, Values(rows): Values, lifetimes: Lifetimes) -> Self {
        let Lifetimes { forgotten, removed, due: Times(times) } = lifetimes;
        let (written, nths) = journal_of(&rows);
        let (mut nths, mut times, mut expiring) = (nths.into_iter(), times.iter().peekable(), 0);
        let rows = rows.rewritten(Stamp::due_of, |(key, row), to| {
            let (mut stamp, value) = Stamp::split(row);
            stamp.slot.nth = nths.next().expect("each row has one");
            while let Some((named, time)) = times.next_if(|(named, _)| *named <= key) {
                if named == key {
                    stamp.due_ms = time.try_into().ok().map(u64::from_le_bytes);
                    expiring += 1;
                    break;
                }
            }
            stamp.write(value, to);
        });
        let removed = Removals::restored(removed, forgotten);
        Self {
            rows,
            written,
            removed,
            expiring,
            revision,
            unpacked: <_>::default(),
            row: Vec::new(),
        }
    }
}

/// The journal of these rows, and the `nth` of each row's slot.
fn journal_of(rows: &PackedMap) -> (Journal, Vec<u64>) {
    let mut order = Vec::with_capacity(rows.len());
    for (at, (key, row)) in rows.iter().enumerate() {
        order.push((Stamp::split(row).0.slot.revision, at, key));
    }
    order.sort_unstable_by_key(|(revision, at, _)| u128::from(*revision) << 64 | *at as u128);
    let (mut journal, mut nths) = (Journal::default(), vec![0; rows.len()]);
    for some in order.chunks(64) {
        // The names are all over the memory: fetch many at once.
        std::hint::black_box(some.iter().filter_map(|(.., key)| key.first().copied()).max());
        for (revision, at, key) in some {
            nths[*at] = journal.push(*revision, key).nth;
        }
    }
    (journal, nths)
}

/// Only the map of values.
impl Serialize for Keyspace {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let rows = self
            .contents()
            .map(|(key, value, revision, _)| (key, VersionedRef { value, revision }));
        serialize_rows(serializer, self.rows.len(), rows)
    }
}

impl Serialize for TimesOf<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let rows = self.0.contents().filter_map(|(key, .., due_ms)| Some((key, due_ms?)));
        serialize_rows(serializer, self.0.expiring, rows)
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
            (key, Stamp { slot: Slot { revision, nth: 0 }, due_ms: None }.join(&value))
        };
        Self(rows.into_iter().map(pack).collect())
    }
}

impl<'de> Deserialize<'de> for Times {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_rows(deserializer)
    }
}

impl FromIterator<(String, u64)> for Times {
    fn from_iter<I: IntoIterator<Item = (String, u64)>>(rows: I) -> Self {
        Self(rows.into_iter().map(|(key, time)| (key, time.to_le_bytes())).collect())
    }
}
