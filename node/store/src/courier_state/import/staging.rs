//! The keys imported from a remote cluster, and the copy in which a bundle's changes are staged.

use crate::courier_state::Payload;
use crate::courier_state::chunk::{KeyChange, Manifest, Origin};
use crate::courier_state::error::CourierError;
use crate::courier_state::limits::{Limit, MEBIBYTE};
use holm_state::collections::table::{Table, encoded_size};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::ops::Bound::{self, Excluded, Unbounded};

/// The factor by which staged keys may exceed their size limit until the bundle's last key.
const STAGING_SIZE_FACTOR: u64 = 2;

/// The local copy of the keys that a remote cluster exports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Payload")]
pub(in crate::courier_state) struct Imported<V> {
    /// `None` before the first bundle.
    pub(in crate::courier_state) origin: Option<Origin>,
    pub(in crate::courier_state) generation: u64,
    pub(in crate::courier_state) packed_at_ms: u64,
    #[serde(deserialize_with = "Table::deserialize_long_history")]
    pub(in crate::courier_state) keys: Table<SmolStr, V>,
    pub(in crate::courier_state) bytes: u64,
}

/// A copy of the imported keys, with the changes of the current bundle applied so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Payload")]
pub(in crate::courier_state) struct Staged<V> {
    #[serde(rename = "held")]
    pub(in crate::courier_state) imported: Imported<V>,
    /// The last key received from a full bundle.
    last: Option<String>,
    /// The number of keys written or removed.
    pub(super) changed: u64,
}

/// Returns the bytes that a key and its value count towards [`Limit::GivenMebibytes`]. A removed
/// key counts as 0.
pub(in crate::courier_state) fn exported_bytes(key: &str, value: Option<&impl Serialize>) -> u64 {
    value.map_or(0, |value| (key.len() + encoded_size(value)) as u64)
}

impl<V> Imported<V> {
    pub(in crate::courier_state) fn new(generation: u64) -> Self {
        Self {
            origin: None,
            generation,
            packed_at_ms: 0,
            keys: Table::with_long_history(),
            bytes: 0,
        }
    }
}

impl<V: Payload> Staged<V> {
    pub(super) const fn new(imported: Imported<V>) -> Self {
        Self { imported, last: None, changed: 0 }
    }

    /// Applies one key change from the bundle to the staged copy, unless the copy already includes
    /// that revision. A full bundle lists all keys in order, so the keys that it skips are removed.
    /// Rejects a change outside the bundle's revision range, and unsorted keys in a full bundle.
    pub(super) fn add(
        &mut self,
        manifest: &Manifest,
        change: KeyChange<V>,
    ) -> Result<(), CourierError> {
        let KeyChange { key, revision, value } = change;
        if revision <= manifest.since || revision > manifest.revision {
            return Err(CourierError::malformed("a key outside its revisions"));
        }

        if manifest.is_full() {
            if self.last.as_ref().is_some_and(|last| *last >= key) {
                return Err(CourierError::malformed("keys out of order"));
            }
            self.remove_skipped(Excluded(&key), manifest.revision);
            self.last = Some(key.clone());
        }

        if revision > self.imported.keys.revision() {
            self.set(key.into(), revision, value);
        }

        // New keys may precede the removals that free space for them, so only `finish` enforces the
        // exact size limit.
        Limit::GivenMebibytes.check(self.imported.bytes / STAGING_SIZE_FACTOR / MEBIBYTE)
    }

    /// Compares a key from a bundle with the copy that was imported earlier. If the key's revision
    /// is not above the imported revision, the two must be identical unless the sender's history
    /// has forked. Overwrites the copy if they differ, and returns whether they differed.
    pub(super) fn repair(&mut self, change: &KeyChange<V>, is_equal: fn(&V, &V) -> bool) -> bool {
        let keys = &self.imported.keys;
        let key = change.key.as_str();
        let is_identical = keys.revision_of(key) == change.revision
            && keys.get(key).zip(change.value.as_ref()).is_some_and(|(a, b)| is_equal(a, b));
        let differs = change.revision <= keys.revision() && !is_identical;

        if differs {
            self.set(key.into(), change.revision, change.value.clone());
        }
        differs
    }

    /// Completes the staged copy, which then equals the sender's exported keys at the bundle's
    /// revision.
    pub(super) fn finish(&mut self, manifest: &Manifest) -> Result<(), CourierError> {
        if manifest.is_full() {
            // A full bundle lists every key, so remove the keys after the last one received.
            self.remove_skipped(Unbounded, manifest.revision);
        }

        self.imported.keys.set_revision(manifest.revision);
        self.imported.origin = Some(manifest.origin);
        self.imported.packed_at_ms = manifest.packed_at_ms;
        Limit::GivenMebibytes.check(self.imported.bytes / MEBIBYTE)
    }

    /// Removes the keys between the last received key and `end`. A full bundle lists no removals,
    /// so every key that the bundle skips has been removed.
    fn remove_skipped(&mut self, end: Bound<&str>, revision: u64) {
        let start = self.last.as_deref().map_or(Unbounded, Excluded);
        let skipped = self.imported.keys.range::<str>((start, end)).map(|row| row.key.clone());
        for key in skipped.collect::<Vec<_>>() {
            self.set(key, revision, None);
        }
    }

    /// Writes a key of the staged copy, or removes the key if `value` is `None`. Updates the size
    /// and change counters.
    fn set(&mut self, key: SmolStr, revision: u64, value: Option<V>) {
        let Imported { keys, bytes, .. } = &mut self.imported;
        *bytes += exported_bytes(&key, value.as_ref());
        *bytes = bytes.saturating_sub(exported_bytes(&key, keys.get(&key)));

        if keys.apply_change(key, revision, value) {
            self.changed += 1;
        }
    }
}
