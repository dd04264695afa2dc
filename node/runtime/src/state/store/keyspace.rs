//! `Keyspace`: the keys of a store. It behaves like a `Table`, but packs names and values, and so
//! needs less memory.

mod journal;
mod stamp;
pub(super) mod stored;
#[cfg(test)]
mod tests;

use super::unpacked::Unpacked;
use super::{Key, Versioned};
use crate::state::packed::{PackedMap, PackedValue};
use crate::state::table::removals::Removals;
use crate::state::table::{Listing, TableView, due_ms};
use journal::Journal;
use stamp::Stamp;
use std::borrow::Cow;
use std::fmt;
use std::ops::Bound;
use std::time::Duration;

/// A store up to this size mostly fits in the processor's cache, so it does not prefetch.
pub(super) const CACHED_KEYS_MAX: usize = 100_000;

/// Invariants: `written` has each key of `rows`, in the slot that its stamp names; no key is in
/// both `rows` and `removed`; `unpacked` has nothing outdated.
#[derive(Clone)]
pub(super) struct Keyspace {
    /// Each value has a [`Stamp`] before it.
    rows: PackedMap,
    written: Journal,
    removed: Removals<Key>,
    /// How many rows expire.
    expiring: usize,
    revision: u64,
    unpacked: Unpacked,
    /// Memory for the next row. It is empty between writes, so that a clone copies nothing.
    row: Vec<u8>,
}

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
        self.stamp(key).map_or(0, |stamp| stamp.slot.revision)
    }

    fn stamp(&self, key: &str) -> Option<Stamp> {
        Some(Stamp::split(self.rows.get(key.as_bytes())?.bytes).0)
    }

    /// Brings what a change of these keys needs into the processor's cache.
    pub(super) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a str>) {
        if self.rows.len() > CACHED_KEYS_MAX {
            let rows = self.rows.prefetch(&keys.map(str::as_bytes).collect::<Vec<_>>());
            let slots: Vec<_> = rows.iter().map(|row| Stamp::split(row).0.slot).collect();
            self.written.prefetch(&slots);
        }
    }

    /// When the next key expires.
    pub(super) fn due(&self) -> Option<Duration> {
        self.rows.due().map(Duration::from_millis)
    }

    /// Writes a key in this revision, which is the latest or the next one. The keys of one revision
    /// must be written in the order of their names.
    pub(super) fn put(&mut self, key: &str, value: &[u8], revision: u64, due: Option<Duration>) {
        let slot = self.written.push(revision, key.as_bytes());
        Stamp { slot, due_ms: due.map(due_ms) }.write(value, &mut self.row);
        match self.rows.replace(key.as_bytes(), &self.row, |row| Stamp::split(row).0) {
            Some(before) => self.unlist(key, before),
            None => drop(self.removed.take(&key.into())),
        }
        self.row.clear();
        self.expiring += usize::from(due.is_some());
        self.changed(revision);
    }

    /// Removes a key in such a revision, and returns whether it was there.
    pub(super) fn remove(&mut self, key: &str, revision: u64) -> bool {
        let Some(before) = self.rows.remove(key.as_bytes(), |row| Stamp::split(row).0) else {
            return false;
        };
        self.unlist(key, before);
        self.removed.add(key.into(), revision, |_, _| ());
        self.changed(revision);
        true
    }

    /// Removes the keys that have expired at this log time, each in a revision of its own.
    pub(super) fn expire(&mut self, now: Duration) {
        while self.due().is_some_and(|due| due <= now) {
            let key = Key::from(name(self.rows.first_due().expect("one is due")));
            self.remove(&key, self.revision + 1);
        }
    }

    /// Continues the revisions above `floor`. Readers at an earlier revision have to start over.
    pub(super) fn raise_revision(&mut self, floor: u64) {
        self.changed(self.revision.max(floor));
        self.removed = Removals::forgotten_up_to(self.revision);
    }

    fn changed(&mut self, revision: u64) {
        self.revision = revision;
        self.unpacked = Unpacked::default();
    }

    /// A value is gone.
    fn unlist(&mut self, key: &str, stamp: Stamp) {
        self.written.remove(stamp.slot, key.as_bytes());
        self.expiring -= usize::from(stamp.due_ms.is_some());
    }

    /// The rows as all members have them: name, value, revision, and when it expires.
    fn contents(&self) -> impl Iterator<Item = (&str, &[u8], u64, Option<u64>)> {
        self.rows.iter().map(|(key, row)| {
            let (stamp, value) = Stamp::split(row);
            (name(key), value, stamp.slot.revision, stamp.due_ms)
        })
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
        self.expiring > 0 && self.stamp(key).is_some_and(|stamp| stamp.due_ms.is_some())
    }

    fn rows(&self, from: Bound<&str>) -> Listing<'_, (&str, u64, Cow<'_, Versioned>)> {
        Box::new(self.rows.range(from.map(str::as_bytes)).map(|(key, row)| {
            let value = unpack(&row);
            (name(key), value.revision, Cow::Owned(value))
        }))
    }

    fn changes_after(&self, revision: u64, key: Option<&str>) -> Listing<'_, (u64, &str)> {
        let written = self.written.after(revision, key.map(str::as_bytes));
        let mut written = written.map(|(at, key)| (at, name(key))).peekable();
        let removed = self.removed.order();
        let removed = removed.skip(|(at, name)| (*at, Some(name.as_str())) <= (revision, key));
        let mut removed = removed.map(|((at, name), ())| (*at, name.as_str())).peekable();
        Box::new(std::iter::from_fn(move || {
            let is_first = |removal: &_| written.peek().is_none_or(|write| removal < write);
            removed.next_if(is_first).or_else(|| written.next())
        }))
    }
}

impl Default for Keyspace {
    fn default() -> Self {
        Self::restored(0, <_>::default(), <_>::default())
    }
}

impl PartialEq for Keyspace {
    fn eq(&self, other: &Self) -> bool {
        (self.revision, &self.removed) == (other.revision, &other.removed)
            && self.contents().eq(other.contents())
    }
}

impl Eq for Keyspace {}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entry(&self.revision).entries(self.contents()).entry(&self.removed).finish()
    }
}

fn unpack(row: &PackedValue<'_>) -> Versioned {
    let (stamp, value) = Stamp::split(row.bytes);
    Versioned { value: row.share(value), revision: stamp.slot.revision }
}

fn name(key: &[u8]) -> &str {
    str::from_utf8(key).expect("it was a string")
}
