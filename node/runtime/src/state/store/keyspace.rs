//! `Keyspace`: the keys of a store. It behaves like a `Table`, but packs names and values, and so
//! needs less memory.

pub(super) mod stored;
#[cfg(test)]
mod tests;

use super::unpacked::Unpacked;
use super::{Key, Versioned};
use crate::state::packed::{PackedMap, PackedValue};
use crate::state::table::removals::Removals;
use crate::state::table::{Listing, TableView, due_ms};
use std::borrow::Cow;
use std::ops::Bound::{self, Excluded, Included};
use std::time::Duration;

/// Invariants: `changes` has the latest change of each key in `rows` and `removed`, and no key is
/// in both; `due` has each key of `rows` that expires; `unpacked` has nothing outdated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Keyspace {
    /// Each value has a [`Stamp`] before it.
    rows: PackedMap,
    changes: ByNumber,
    removed: Removals<Key>,
    due: ByNumber,
    revision: u64,
    unpacked: Unpacked,
}

/// When a value was written, and when it expires.
#[derive(Clone, Copy)]
struct Stamp {
    revision: u64,
    due_ms: Option<u64>,
}

/// Names in the order of a number. Each key is the number, big-endian, and then the name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ByNumber(PackedMap);

impl Keyspace {
    /// The revision of the latest change; 0 before the first.
    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn get(&self, key: &str) -> Option<Versioned> {
        self.rows.get(key.as_bytes()).map(|row| unpack(&row))
    }

    /// The same by reference, to a copy that is kept until the next change.
    pub(super) fn get_ref(&self, key: &str) -> Option<&Versioned> {
        self.unpacked.get_or_insert(key, || self.get(key))
    }

    /// Whether the next change has thousands of such copies to drop.
    pub(super) fn has_many_copies(&self) -> bool {
        self.unpacked.is_large()
    }

    /// The revision of the change that wrote this key; 0 if there is no such key.
    pub(super) fn revision_of(&self, key: &str) -> u64 {
        self.stamp(key).map_or(0, |stamp| stamp.revision)
    }

    fn stamp(&self, key: &str) -> Option<Stamp> {
        Some(Stamp::split(self.rows.get(key.as_bytes())?.bytes).0)
    }

    /// When the next key expires.
    pub(super) fn due(&self) -> Option<Duration> {
        self.due.first().map(|(due, _)| Duration::from_millis(due))
    }

    /// Writes a key in this revision, which is the latest or the next one.
    pub(super) fn put(&mut self, key: &str, value: &[u8], revision: u64, due: Option<Duration>) {
        let stamp = Stamp { revision, due_ms: due.map(due_ms) };
        match self.rows.replace(key.as_bytes(), &stamp.join(value), |row| Stamp::split(row).0) {
            Some(before) => self.unlist(key, before),
            None => {
                if let Some(removal) = self.removed.take(&key.into()) {
                    self.changes.remove(removal, key);
                }
            }
        }
        self.changed(key, revision);
        if let Some(due) = stamp.due_ms {
            self.due.insert(due, key);
        }
    }

    /// Removes a key in such a revision, and returns whether it was there.
    pub(super) fn remove(&mut self, key: &str, revision: u64) -> bool {
        let Some(before) = self.rows.remove(key.as_bytes(), |row| Stamp::split(row).0) else {
            return false;
        };
        self.unlist(key, before);
        self.changed(key, revision);
        self.removed.add(key.into(), revision, |revision, key| self.changes.remove(revision, &key));
        true
    }

    /// Removes the keys that have expired at this log time, each in a revision of its own.
    pub(super) fn expire(&mut self, now: Duration) {
        while let Some((due, key)) = self.due.first()
            && Duration::from_millis(due) <= now
        {
            let was_there = self.remove(&Key::from(key), self.revision + 1);
            assert!(was_there, "only keys that exist are due");
        }
    }

    fn changed(&mut self, key: &str, revision: u64) {
        self.changes.insert(revision, key);
        self.revision = revision;
        self.unpacked = Unpacked::default();
    }

    /// Removes a value that is gone from the indexes.
    fn unlist(&mut self, key: &str, stamp: Stamp) {
        self.changes.remove(stamp.revision, key);
        if let Some(due) = stamp.due_ms {
            self.due.remove(due, key);
        }
    }
}

impl TableView<Versioned> for Keyspace {
    fn revision(&self) -> u64 {
        self.revision
    }

    fn forgotten(&self) -> u64 {
        self.removed.forgotten()
    }

    fn value(&self, key: &str) -> Option<Cow<'_, Versioned>> {
        self.get(key).map(Cow::Owned)
    }

    fn expires(&self, key: &str) -> bool {
        self.due.0.len() > 0 && self.stamp(key).is_some_and(|stamp| stamp.due_ms.is_some())
    }

    fn rows(&self, from: Bound<&str>) -> Listing<'_, (&str, u64, Cow<'_, Versioned>)> {
        Box::new(self.rows.range(from.map(str::as_bytes)).map(|(key, row)| {
            let value = unpack(&row);
            (name(key), value.revision, Cow::Owned(value))
        }))
    }

    fn changes_after(&self, revision: u64, key: Option<&str>) -> Listing<'_, (u64, &str)> {
        let place = ByNumber::join(revision, key.unwrap_or_default().as_bytes());
        let from = if key.is_some() { Excluded(&place[..]) } else { Included(&place[..]) };
        Box::new(self.changes.0.range(from).map(|(key, _)| ByNumber::split(key)))
    }
}

fn unpack(row: &PackedValue<'_>) -> Versioned {
    let (stamp, value) = Stamp::split(row.bytes);
    Versioned { value: row.share(value), revision: stamp.revision }
}

fn name(key: &[u8]) -> &str {
    str::from_utf8(key).expect("it was a string")
}

impl Stamp {
    /// Added to both numbers, so that their varints have five bytes from the start. If rows grew
    /// with their revisions, all blocks would move, and leave holes in the heap.
    const BIAS: u64 = 1 << 28;

    fn join(self, value: &[u8]) -> Vec<u8> {
        let mut room = [0; 21];
        let add = |number: u64| number.wrapping_add(Self::BIAS);
        let stamp = postcard::to_slice(&(add(self.revision), self.due_ms.map(add)), &mut room);
        [stamp.expect("two varints and a tag fit"), value].concat()
    }

    fn split(row: &[u8]) -> (Self, &[u8]) {
        let ((revision, due_ms), value) = postcard::take_from_bytes(row).expect("it was joined");
        let plain = |number: u64| number.wrapping_sub(Self::BIAS);
        (Self { revision: plain(revision), due_ms: Option::map(due_ms, plain) }, value)
    }
}

impl ByNumber {
    fn of<'a>(names: impl Iterator<Item = (u64, &'a [u8])>) -> Self {
        let mut names: Vec<_> = names.collect();
        names.sort_unstable();
        Self(names.into_iter().map(|(number, name)| (Self::join(number, name), [])).collect())
    }

    fn first(&self) -> Option<(u64, &str)> {
        self.0.first().map(|(key, _)| Self::split(key))
    }

    fn insert(&mut self, number: u64, name: &str) {
        self.0.insert(&Self::join(number, name.as_bytes()), &[]);
    }

    fn remove(&mut self, number: u64, name: &str) {
        self.0.remove(&Self::join(number, name.as_bytes()), |_| ());
    }

    fn join(number: u64, name: &[u8]) -> Vec<u8> {
        [&number.to_be_bytes(), name].concat()
    }

    fn split(key: &[u8]) -> (u64, &str) {
        let (number, key) = key.split_first_chunk().expect("it was joined");
        (u64::from_be_bytes(*number), name(key))
    }
}
