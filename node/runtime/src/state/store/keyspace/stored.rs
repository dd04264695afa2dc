//! The keys of a store in a snapshot: a map from names to [`Versioned`], and further on
//! [`Lifetimes`]. The indexes are built anew from these.

use super::journal::{Journal, Slot};
use super::{Key, Keyspace, Removals, Stamp, Versioned};
use crate::state::packed::{Builder, PackedMap};
use crate::state::table;
use crate::state::tree::{deserialize_rows, serialize_rows};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const NUMBER_BYTES: usize = size_of::<u64>();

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
        let (written, names) = journal_of(&rows);
        let (mut at, mut times, mut expiring) = (0, times.iter().peekable(), 0);
        let rows = rows.rewritten(Stamp::due_of, |(key, row), to| {
            let (mut stamp, value) = Stamp::split(row);
            stamp.slot.nth = number(&names[at..]);
            at += NUMBER_BYTES + key.len();
            while let Some((named, time)) = times.next_if(|(named, _)| *named <= key) {
                if named == key {
                    stamp.due_ms = time.try_into().ok().map(u64::from_le_bytes);
                    expiring += 1;
                    break;
                }
            }
            stamp.write(&[], to);
            row.len() - value.len()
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

/// The journal of these rows. Also returns their names in one buffer, each after the `nth` of its
/// slot.
///
/// The journal needs the names by revision, and so jumps around in memory. With this buffer that is
/// one jump for each name.
fn journal_of(rows: &PackedMap) -> (Journal, Vec<u8>) {
    let (mut order, mut names) = (Vec::with_capacity(rows.len()), Vec::new());
    for (key, row) in rows.iter() {
        order.push((Stamp::split(row).0.slot.revision, names.len()));
        // Its length stands in for the `nth`, until that is known.
        names.extend_from_slice(&(key.len() as u64).to_le_bytes());
        names.extend_from_slice(key);
    }
    order.sort_unstable_by_key(|(revision, at)| u128::from(*revision) << 64 | *at as u128);
    let mut journal = Journal::default();
    for some in order.chunks(64) {
        // Fetches many names at once.
        std::hint::black_box(some.iter().map(|(_, at)| names[*at]).max());
        for (revision, at) in some {
            let (head, rest) = names[*at..].split_at_mut(NUMBER_BYTES);
            let len = usize::try_from(number(head)).expect("it was a length");
            head.copy_from_slice(&journal.push(*revision, &rest[..len]).nth.to_le_bytes());
        }
    }
    (journal, names)
}

/// The number before a name in that buffer.
fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().expect("each name has one"))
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
        let (mut builder, mut row) = (Builder::default(), Vec::new());
        rows.into_iter().for_each(|(key, Versioned { value, revision })| {
            row.clear();
            Stamp { slot: Slot { revision, nth: 0 }, due_ms: None }.write(&value, &mut row);
            builder.push(key.as_bytes(), &row);
        });
        Self(builder.finish())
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
