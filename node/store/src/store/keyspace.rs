//! `Keyspace`: the keys of a store. A keyspace behaves like a `Table`, but packs keys and values
//! into blocks and therefore needs less memory.

mod journal;
mod prefixes;

use super::size::key_bytes;
use super::{Key, Versioned};
use holm_raft_core::bug;
use holm_raft_core::limit::{self, Limit};
use holm_state::collections::packed::{Builder, NEVER, PackedMap, PackedValue, varint};
use holm_state::collections::table;
use holm_state::collections::table::{Listing, TOMBSTONES_MAX, TableView, Tombstones, expiry_ms};
use holm_state::collections::tree::{deserialize_rows, serialize_rows};
use journal::{Journal, Slot};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Bound;
use std::sync::OnceLock;
use std::time::Duration;

/// A store with at most this many keys mostly fits in the CPU cache, so it skips prefetching.
pub(super) const CACHED_KEYS_MAX: usize = 100_000;

/// The store's keys with their values, revisions and expiry times.
///
/// Invariants: every key of `rows` has an entry in `journal`, at the slot that is stored in the
/// row's `Stamp`. No key is in both `rows` and `tombstones`. `unpacked` holds no stale values.
/// `bytes` equals [`count_bytes`](Self::count_bytes).
#[derive(Clone)]
pub(super) struct Keyspace {
    /// The keys and values. Each value is prefixed with its [`Stamp`].
    rows: PackedMap,
    journal: Journal,
    tombstones: Tombstones<Key>,
    /// The number of rows that have a TTL.
    expiring_count: usize,
    /// The rows' share in `Store::bytes`.
    bytes: u64,
    revision: u64,
    unpacked: UnpackedCache,
    /// A reusable buffer for encoding a row. The buffer is empty between writes, so a clone copies
    /// nothing.
    row_buffer: Vec<u8>,
}

impl Keyspace {
    /// Returns the revision of the latest change, or 0 before the first change.
    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) const fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Computes [`bytes`](Self::bytes) from all rows.
    pub(super) fn count_bytes(&self) -> u64 {
        self.contents().map(|(key, value, ..)| key_bytes(key.len(), value.len())).sum()
    }

    /// Returns whether no change is later than the store's revision, and no key is both present and
    /// removed. Writes and listings rely on both.
    pub(super) fn is_consistent(&self) -> bool {
        let is_valid_removal = |(key, revision): (&Key, &u64)| {
            *revision <= self.revision && self.rows.get(key.as_bytes()).is_none()
        };
        self.journal.last_revision() <= self.revision
            && self.tombstones.keys().iter().all(is_valid_removal)
    }

    pub(super) fn get(&self, key: &str) -> Option<Versioned> {
        self.rows.get(key.as_bytes()).map(|row| unpack(&row))
    }

    /// Like [`get`](Self::get), but returns a reference to a copy that is cached until the next
    /// change.
    pub(super) fn get_ref(&self, key: &str) -> Option<&Versioned> {
        self.unpacked.get_or_insert(key, || self.get(key))
    }

    /// Returns whether the next change must drop thousands of copies cached by
    /// [`get_ref`](Self::get_ref).
    pub(super) fn has_many_copies(&self) -> bool {
        self.unpacked.is_large()
    }

    /// Returns the revision at which `key` was last written, or 0 if the key does not exist.
    pub(super) fn revision_of(&self, key: &str) -> u64 {
        self.stamp(key).map_or(0, |stamp| stamp.slot.revision)
    }

    /// Returns the log time at which `key` expires, or `None` if the key is permanent or missing.
    pub(super) fn expiry(&self, key: &str) -> Option<Duration> {
        if self.expiring_count == 0 {
            return None;
        }
        self.stamp(key)?.expiry_ms.map(Duration::from_millis)
    }

    /// Returns the metadata stored before a key's value: revision, journal slot and expiry time.
    fn stamp(&self, key: &str) -> Option<Stamp> {
        Some(Stamp::read(self.rows.get(key.as_bytes())?.bytes))
    }

    /// Loads the rows and journal entries of `keys` into the CPU cache, ahead of changing them.
    pub(super) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a str>) {
        if limit::is_exceeded(Limit::CachedKeys, self.rows.len(), CACHED_KEYS_MAX) {
            let rows = self.rows.prefetch(&keys.map(str::as_bytes).collect::<Vec<_>>());
            let slots: Vec<_> = rows.iter().map(|row| Stamp::read(row).slot).collect();
            self.journal.prefetch(&slots);
        }
    }

    /// Returns the log time at which the next key expires.
    pub(super) fn due(&self) -> Option<Duration> {
        self.rows.next_expiry().map(Duration::from_millis)
    }

    /// Writes a key under `revision`, which must be the current or the next revision. The keys of
    /// one revision must be written in key order. The key is appended to the journal, which lists
    /// keys in write order, and the row stores its journal slot in a `Stamp` before the value.
    pub(super) fn put(&mut self, key: &str, value: &[u8], revision: u64, expiry: Option<Duration>) {
        let slot = self.journal.push(revision, key.as_bytes());
        Stamp { slot, expiry_ms: expiry.map(expiry_ms) }.write(value, &mut self.row_buffer);

        match self.rows.replace(key.as_bytes(), &self.row_buffer, Stamp::with_value_len) {
            Some((old_stamp, old_value_len)) => self.unindex(key, old_stamp, old_value_len),
            // The key is new. If it was removed earlier, its tombstone is now obsolete.
            None => {
                self.tombstones.remove(&key.into());
            }
        }
        self.row_buffer.clear();

        self.expiring_count += usize::from(expiry.is_some());
        self.bytes += key_bytes(key.len(), value.len());
        self.set_revision(revision);
    }

    /// Removes a key under `revision`, which must be the current or the next revision. Returns
    /// whether the key existed.
    pub(super) fn remove(&mut self, key: &str, revision: u64) -> bool {
        if !self.remove_row(key) {
            return false;
        }

        // No index refers to tombstones, so an evicted tombstone needs no cleanup.
        self.tombstones.add(key.into(), revision, TOMBSTONES_MAX, |_, _| ());
        self.set_revision(revision);
        true
    }

    /// Removes a key without leaving a tombstone. Returns whether the key existed.
    fn remove_row(&mut self, key: &str) -> bool {
        let Some((stamp, value_len)) = self.rows.remove(key.as_bytes(), Stamp::with_value_len)
        else {
            return false;
        };
        self.unindex(key, stamp, value_len);
        true
    }

    /// Replaces the expiry time of a key that has one. The key keeps its revision and journal slot.
    pub(super) fn replace_expiry(&mut self, key: &str, expiry: Duration) {
        let (stamp, value) = Stamp::split(self.rows.get(key.as_bytes()).expect("a key").bytes);
        bug!(StoreRenewalRewritesKey => {
            let value = value.to_vec();
            return self.put(key, &value, self.revision + 1, Some(expiry));
        });

        Stamp { expiry_ms: Some(expiry_ms(expiry)), ..stamp }.write(value, &mut self.row_buffer);
        self.rows.insert(key.as_bytes(), &self.row_buffer);
        self.row_buffer.clear();
    }

    /// Removes the keys that have expired by `now`, each under its own revision.
    pub(super) fn expire(&mut self, now: Duration) {
        while self.due().is_some_and(|due| due <= now) {
            let key = Key::from(key_str(self.rows.next_expiring_key().expect("a key has expired")));
            self.remove(&key, self.revision + 1);
        }
    }

    /// Returns the keys that [`expire`](Self::expire) would remove.
    pub(super) fn expired_by(&self, now: Duration) -> Vec<String> {
        let mut keys = Vec::new();
        if self.due().is_none_or(|due| due > now) {
            return keys;
        }

        let mut rest = self.clone();
        while rest.due().is_some_and(|due| due <= now) {
            let key = key_str(rest.rows.next_expiring_key().expect("a key has expired")).to_owned();
            rest.remove_row(&key);
            keys.push(key);
        }
        keys
    }

    /// Makes future revisions continue above `floor`. Readers at an earlier revision must start
    /// over.
    pub(super) fn raise_revision(&mut self, floor: u64) {
        self.set_revision(self.revision.max(floor));
        self.tombstones = Tombstones::empty_at(self.revision);
    }

    /// Sets the revision after a change, and drops the values cached by `get_ref`, which may be
    /// stale.
    fn set_revision(&mut self, revision: u64) {
        self.revision = revision;
        self.unpacked = UnpackedCache::default();
    }

    /// Removes the journal entry, the TTL count and the size of an overwritten or deleted value.
    fn unindex(&mut self, key: &str, stamp: Stamp, value_len: usize) {
        self.bytes -= key_bytes(key.len(), value_len);
        self.journal.remove(stamp.slot, key.as_bytes());
        self.expiring_count -= usize::from(stamp.expiry_ms.is_some());
    }

    /// Iterates over the replicated content of each row: key, value, revision and expiry time.
    fn contents(&self) -> impl Iterator<Item = (&str, &[u8], u64, Option<u64>)> {
        self.rows.iter().map(|(key, row)| {
            let (stamp, value) = Stamp::split(row);
            (key_str(key), value, stamp.slot.revision, stamp.expiry_ms)
        })
    }
}

impl TableView<Versioned> for Keyspace {
    fn revision(&self) -> u64 {
        self.revision
    }

    fn evicted_up_to(&self) -> u64 {
        self.tombstones.evicted_up_to()
    }

    fn value(&self, key: &str) -> Option<Cow<'_, Versioned>> {
        self.get(key).map(Cow::Owned)
    }

    fn has_expiry(&self, key: &str) -> bool {
        self.expiry(key).is_some()
    }

    fn rows(&self, from: Bound<&str>) -> Listing<'_, (&str, u64, Cow<'_, Versioned>)> {
        Box::new(self.rows.range(from.map(str::as_bytes)).map(|(key, row)| {
            let value = unpack(&row);
            (key_str(key), value.revision, Cow::Owned(value))
        }))
    }

    /// Merges the journal of writes with the tombstones into one stream, ordered by revision and
    /// then by key, that starts after `(revision, key)`.
    fn changes_after(&self, revision: u64, key: Option<&str>) -> Listing<'_, (u64, &str)> {
        let writes = self.journal.after(revision, key.map(str::as_bytes));
        let mut writes = writes.map(|(key_revision, key)| (key_revision, key_str(key))).peekable();

        let removals = self.tombstones.order();
        let removals = removals
            .skip(|(key_revision, name)| (*key_revision, Some(name.as_str())) <= (revision, key));
        let mut removals =
            removals.map(|((key_revision, name), ())| (*key_revision, name.as_str())).peekable();

        Box::new(std::iter::from_fn(move || {
            let comes_first = |removal: &_| writes.peek().is_none_or(|write| removal < write);
            removals.next_if(comes_first).or_else(|| writes.next())
        }))
    }
}

impl Default for Keyspace {
    fn default() -> Self {
        Self::from_snapshot(0, <_>::default(), <_>::default())
    }
}

impl PartialEq for Keyspace {
    fn eq(&self, other: &Self) -> bool {
        self.revision == other.revision
            && self.bytes == other.bytes
            && self.tombstones == other.tombstones
            && self.contents().eq(other.contents())
    }
}

impl Eq for Keyspace {}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entry(&self.revision)
            .entries(self.contents())
            .entry(&self.tombstones)
            .finish()
    }
}

/// Decodes a stored row into its value and revision.
fn unpack(row: &PackedValue<'_>) -> Versioned {
    let (stamp, value) = Stamp::split(row.bytes);
    Versioned { value: row.share(value), revision: stamp.slot.revision }
}

fn key_str(key: &[u8]) -> &str {
    str::from_utf8(key).expect("keys are valid UTF-8")
}

/// Constants that are added to the numbers in a row's `Stamp` before varint encoding, so that
/// even small numbers take two bytes (`SHORT_BIAS`) or five bytes (`LONG_BIAS`). Otherwise rows
/// would grow as revisions increase, and reallocating all blocks would fragment the heap.
const SHORT_BIAS: u64 = 1 << 7;
const LONG_BIAS: u64 = 1 << 28;

/// The revision, journal slot and expiry time of a value. In a row, the stamp precedes the value:
///
/// ```text
/// │ 2 × nth, plus 1 if the value expires │ revision │ expiry time, if any │ value │
/// ```
#[derive(Clone, Copy, Default)]
struct Stamp {
    slot: Slot,
    expiry_ms: Option<u64>,
}

impl Stamp {
    /// Appends the stamp as varints, followed by `value`, to `buffer`. The lowest bit of the first
    /// number says whether an expiry time is present. The biases keep the encoded length stable as
    /// the numbers grow.
    fn write(self, value: &[u8], buffer: &mut Vec<u8>) {
        let mut write = |number| varint::write(number, |byte| buffer.push(byte));
        write(2 * self.slot.nth + u64::from(self.expiry_ms.is_some()) + SHORT_BIAS);
        write(self.slot.revision.wrapping_add(LONG_BIAS));
        if let Some(expiry) = self.expiry_ms {
            write(expiry.wrapping_add(LONG_BIAS));
        }
        buffer.extend_from_slice(value);
    }

    /// Splits a row into its decoded stamp (journal slot and expiry time) and its value. The first
    /// varint is twice the slot's `nth`, plus 1 if the value expires. `write` has added the biases
    /// to keep the encoded length stable as the numbers grow.
    #[inline]
    fn split(row: &[u8]) -> (Self, &[u8]) {
        let mut offset = 0;
        let tagged_nth = varint::read(row, &mut offset) - SHORT_BIAS;
        let revision = varint::read(row, &mut offset).wrapping_sub(LONG_BIAS);
        let has_expiry = tagged_nth % 2 == 1;
        let expiry_ms = has_expiry.then(|| varint::read(row, &mut offset).wrapping_sub(LONG_BIAS));
        (Self { slot: Slot { revision, nth: tagged_nth / 2 }, expiry_ms }, &row[offset..])
    }

    /// Decodes the stamp at the start of a row.
    #[inline]
    fn read(row: &[u8]) -> Self {
        let (stamp, _value) = Self::split(row);
        stamp
    }

    /// Returns a row's stamp and the length of its value.
    fn with_value_len(row: &[u8]) -> (Self, usize) {
        let (stamp, value) = Self::split(row);
        (stamp, value.len())
    }

    /// Returns a row's expiry time in milliseconds, or `NEVER`.
    fn expiry_of(row: &[u8]) -> u64 {
        // A varint starts with its lowest bits, so the first byte says whether the value expires.
        if row[0].is_multiple_of(2) { NEVER } else { Self::read(row).expiry_ms.unwrap_or(NEVER) }
    }
}

/// A cache of unpacked values, which lets `Store::key` return a reference. The cache is a hash trie
/// that grows through a shared reference and never moves a value. The cache is not part of the
/// replicated state, so a clone is empty.
#[derive(Default)]
pub(super) struct UnpackedCache(OnceLock<Box<TrieNode>>);

/// The number of hash bits that select a child of a trie node.
const TRIE_LEVEL_BITS: u32 = 2;
const TRIE_FANOUT: u64 = 1 << TRIE_LEVEL_BITS;

struct TrieNode {
    key: Key,
    value: Versioned,
    children: [UnpackedCache; 1 << TRIE_LEVEL_BITS],
}

impl UnpackedCache {
    /// Returns the cached value of `key`. On a miss, calls `unpack` and caches the result, unless
    /// the key does not exist.
    pub(super) fn get_or_insert(
        &self,
        key: &str,
        unpack: impl Fn() -> Option<Versioned>,
    ) -> Option<&Versioned> {
        let mut slot = self;
        let mut hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(key);
        loop {
            let node = if let Some(node) = slot.0.get() {
                node
            } else {
                let node = TrieNode { value: unpack()?, key: key.into(), children: <_>::default() };
                // Another thread may fill this slot first, possibly with a different key.
                slot.0.get_or_init(|| Box::new(node))
            };
            if node.key == key {
                return Some(&node.value);
            }

            slot = &node.children[(hash % TRIE_FANOUT) as usize];
            hash = hash.rotate_right(TRIE_LEVEL_BITS);
        }
    }

    /// Estimates whether the cache holds thousands of values. The cache is a hash trie with four
    /// children per node, so a path of 7 nodes suggests about 4⁶ values.
    pub(super) fn is_large(&self) -> bool {
        const LARGE_DEPTH: usize = 6;

        let mut leftmost_path =
            std::iter::successors(self.0.get(), |node| node.children[0].0.get());
        leftmost_path.nth(LARGE_DEPTH).is_some()
    }
}

impl Clone for UnpackedCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

const NUMBER_BYTES: usize = size_of::<u64>();
/// The number of keys that are prefetched together while the journal is rebuilt.
const PREFETCH_KEYS: usize = 64;

/// The tombstones and expiry times of a keyspace. A snapshot stores the map from keys to
/// [`Versioned`] values first, and this data in a later section. Loading rebuilds the indexes from
/// both.
pub(crate) type Lifetimes<D = ExpiryTimes> = table::Lifetimes<Key, D>;

/// The keys and values as decoded from a snapshot, still without expiry times.
#[derive(Default)]
pub(crate) struct Values(PackedMap);

/// The expiry times by key, as decoded from a snapshot.
#[derive(Default)]
pub(crate) struct ExpiryTimes(PackedMap);

/// Serializes like a [`Versioned`].
#[derive(Serialize)]
#[serde(rename = "Versioned")]
struct VersionedRef<'a> {
    #[serde(serialize_with = "as_bytes")]
    value: &'a [u8],
    revision: u64,
}

struct ExpiryTimesRef<'a>(&'a Keyspace);

impl Keyspace {
    /// Returns the tombstones and expiry times, for a snapshot.
    pub(crate) fn lifetimes(&self) -> Lifetimes<impl Serialize> {
        Lifetimes {
            forgotten: self.tombstones.evicted_up_to(),
            removed: self.tombstones.keys().clone(),
            due: ExpiryTimesRef(self),
        }
    }

    /// Rebuilds a keyspace from the parts of a snapshot. Builds the journal, and writes each key's
    /// journal slot and expiry time into the `Stamp` that prefixes its value.
    pub(crate) fn from_snapshot(revision: u64, Values(rows): Values, lifetimes: Lifetimes) -> Self {
        let Lifetimes { forgotten, removed, due } = lifetimes;

        // Consuming the map of expiry times frees its copy of the keys, before `build_journal`
        // makes two more copies.
        let times = due.into_positions(&rows);
        let (journal, slots_and_keys) = build_journal(&rows);
        let expiring_count = times.len();

        let mut times = times.into_iter().peekable();
        let mut offset = 0;
        let mut position = 0;
        let mut bytes = 0;
        let rows = rows.rewrite_prefixes(Stamp::expiry_of, |(key, row), buffer| {
            let (mut stamp, value) = Stamp::split(row);
            bytes += key_bytes(key.len(), value.len());

            // `slots_and_keys` lists the keys in the same order, each preceded by its journal
            // position as a `u64`.
            stamp.slot.nth = read_u64(&slots_and_keys[offset..]);
            offset += NUMBER_BYTES + key.len();
            stamp.expiry_ms = times.next_if(|(at, _)| *at == position).map(|(_, time)| time);
            position += 1;

            // Emit the new stamp without a value, and return the length of the old stamp that it
            // replaces.
            stamp.write(&[], buffer);
            row.len() - value.len()
        });

        Self {
            rows,
            journal,
            tombstones: Tombstones::from_snapshot(removed, forgotten),
            expiring_count,
            bytes,
            revision,
            unpacked: <_>::default(),
            row_buffer: Vec::new(),
        }
    }
}

impl ExpiryTimes {
    /// Returns the expiry times, each with the position of its key in `rows`. Both maps are in key
    /// order, so one pass finds all keys. A key that is not in `rows` is dropped.
    fn into_positions(self, rows: &PackedMap) -> Vec<(usize, u64)> {
        let mut keys = rows.iter().map(|(key, _)| key).enumerate().peekable();
        let locate = |(key, time): (&[u8], &[u8])| {
            while keys.next_if(|(_, other)| *other < key).is_some() {}
            let (position, _) = keys.next_if(|(_, other)| *other == key)?;
            Some((position, read_u64(time)))
        };
        self.0.iter().filter_map(locate).collect()
    }
}

/// Builds the journal, which lists the keys of `rows` in revision order. Also returns a buffer with
/// all keys in key order, each preceded by a `u64`: the position (`nth`) of its journal slot.
///
/// Visiting the keys in revision order means random memory access. Copying them into one buffer
/// first limits the cost to one cache miss per key.
fn build_journal(rows: &PackedMap) -> (Journal, Vec<u8>) {
    // `order` holds each key's revision and its offset in the buffer `names`.
    let mut order = Vec::with_capacity(rows.len());
    let mut names = Vec::with_capacity(rows.iter().map(|(key, _)| NUMBER_BYTES + key.len()).sum());
    for (key, row) in rows.iter() {
        order.push((Stamp::read(row).slot.revision, names.len()));
        // Store the key's length for now. The loop below replaces the length with the slot's `nth`.
        names.extend_from_slice(&(key.len() as u64).to_le_bytes());
        names.extend_from_slice(key);
    }

    // Sort by revision and then by offset, which is key order. Both are packed into one integer.
    order.sort_unstable_by_key(|(revision, offset)| u128::from(*revision) << 64 | *offset as u128);

    let mut journal = Journal::default();
    for batch in order.chunks(PREFETCH_KEYS) {
        // Prefetch a batch of keys, so that the cache misses overlap.
        std::hint::black_box(batch.iter().map(|(_, offset)| names[*offset]).max());
        for (revision, offset) in batch {
            let (header, rest) = names[*offset..].split_at_mut(NUMBER_BYTES);
            let len = usize::try_from(read_u64(header)).expect("the value was written as a length");
            let slot = journal.push(*revision, &rest[..len]);
            header.copy_from_slice(&slot.nth.to_le_bytes());
        }
    }
    (journal, names)
}

/// Reads the little-endian `u64` at the start of `bytes`.
fn read_u64(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().expect("a number precedes each key"))
}

/// Serializes only the map from keys to values.
impl Serialize for Keyspace {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let rows = self
            .contents()
            .map(|(key, value, revision, _)| (key, VersionedRef { value, revision }));
        serialize_rows(serializer, self.rows.len(), rows)
    }
}

impl Serialize for ExpiryTimesRef<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let rows = self.0.contents().filter_map(|(key, .., due_ms)| Some((key, due_ms?)));
        serialize_rows(serializer, self.0.expiring_count, rows)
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
    /// Packs the decoded keys and values. Journal slots and expiry times are filled in later.
    fn from_iter<I: IntoIterator<Item = (String, Versioned)>>(rows: I) -> Self {
        let mut builder = Builder::default();
        let mut row = Vec::new();
        for (key, Versioned { value, revision }) in rows {
            row.clear();
            // `nth: 0` is a placeholder for the position in the journal, the list of keys in write
            // order.
            Stamp { slot: Slot { revision, nth: 0 }, expiry_ms: None }.write(&value, &mut row);
            builder.push(key.as_bytes(), &row);
        }
        Self(builder.finish())
    }
}

impl<'de> Deserialize<'de> for ExpiryTimes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_rows(deserializer)
    }
}

impl FromIterator<(String, u64)> for ExpiryTimes {
    fn from_iter<I: IntoIterator<Item = (String, u64)>>(rows: I) -> Self {
        Self(rows.into_iter().map(|(key, time)| (key, time.to_le_bytes())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::split_mix;
    use holm_state::codec::{decode, encode};
    use holm_state::collections::table::Table;
    use std::ops::Bound::Unbounded;

    #[test]
    fn keyspace_matches_table_model() {
        let mut seed = 21;
        let mut below = |end: u64| split_mix(&mut seed) % end;
        let (mut keys, mut table) = (Keyspace::default(), Table::<Key, Versioned>::default());
        for step in 0..20_000 {
            let key =
                Key::from(below(400).to_string().repeat(usize::try_from(below(3) * 6).unwrap()));
            let (now, revision) = (Duration::from_millis(step), table.revision() + 1);
            assert_eq!(keys.get_ref(&key), table.get(&key));
            if below(4) == 0 {
                assert_eq!(keys.remove(&key, revision), table.remove(&key).is_some());
            } else {
                let value = step.to_string().repeat(usize::try_from(below(50)).unwrap());
                let due = (below(2) == 0).then(|| now + Duration::from_micros(below(900_000)));
                keys.put(&key, value.as_bytes(), revision, due);
                table.insert(key.clone(), Versioned { value: value.into(), revision });
                due.inspect(|due| table.expire_at(&key, *due));
            }
            keys.expire(now);
            table.expire(now);
            assert_eq!((keys.revision(), keys.due()), (table.revision(), table.due()));
            assert_eq!(
                (keys.get_ref(&key), keys.has_expiry(&key)),
                (table.get(&key), table.has_expiry(&key))
            );
            for after in [None, Some(key.as_str())] {
                assert!(
                    keys.changes_after(revision, after).eq(table.changes_after(revision, after))
                );
            }
            if step % 500 == 0 {
                assert!(keys.rows(Unbounded).eq(table.rows(Unbounded)));
                assert!(keys.changes_after(0, None).eq(table.changes_after(0, None)));
                let bytes = encode(&(&keys, keys.lifetimes()), Vec::new()).unwrap();
                let (values, lifetimes) = decode(&bytes).unwrap();
                let restored = Keyspace::from_snapshot(keys.revision(), values, lifetimes);
                assert_eq!(restored, keys);
                keys = restored;
            }
        }
    }

    #[test]
    fn evicted_tombstone_leaves_change_list() {
        let mut keys = Keyspace::default();
        for key in (0..=TOMBSTONES_MAX).map(|key| key.to_string()) {
            keys.put(&key, b"", keys.revision() + 1, None);
            keys.remove(&key, keys.revision() + 1);
        }
        assert_eq!((keys.evicted_up_to(), keys.changes_after(0, None).next()), (2, Some((4, "1"))));
    }

    #[test]
    fn write_drops_cached_copies() {
        let mut keys = Keyspace::default();
        (1..50_000).for_each(|revision| keys.put(&revision.to_string(), b"", revision, None));
        let all: Vec<_> = (1..50_000).map(|key| keys.get_ref(&key.to_string()).unwrap()).collect();
        assert!(all.iter().map(|value| value.revision).eq(1..50_000));
        assert!(std::ptr::eq(all[6], keys.get_ref("7").unwrap()) && keys.has_many_copies());
        keys.put("new", b"", 50_000, None);
        assert!(!keys.has_many_copies());
    }
}
