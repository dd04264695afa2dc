//! `Imported`: the keys that another cluster has given. A bundle's keys go into a `Staged` copy
//! first, which shares all others with it.

use super::Cargo;
use super::limits::Limit;
use super::piece::{Given, Manifest, Origin};
use super::refusal::Refusal;
use crate::state::table::{Table, size};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::ops::Bound::{self, Excluded, Unbounded};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Cargo")]
pub(super) struct Imported<V> {
    /// `None` before the first bundle.
    pub(super) origin: Option<Origin>,
    pub(super) generation: u64,
    pub(super) packed_at_ms: u64,
    pub(super) keys: Table<SmolStr, V>,
    bytes: u64,
}

/// The held keys with the changes of a bundle so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Cargo")]
pub(super) struct Staged<V> {
    pub(super) held: Imported<V>,
    /// The latest key of a whole bundle.
    last: Option<String>,
    /// How many keys were written or removed.
    pub(super) changed: u64,
}

/// What a key counts towards [`Limit::GivenMebibytes`].
pub(super) fn given_bytes(key: &str, value: Option<&impl Serialize>) -> u64 {
    value.map_or(0, |value| (key.len() + size(value)) as u64)
}

impl<V> Imported<V> {
    pub(super) fn new(generation: u64) -> Self {
        Self { origin: None, generation, packed_at_ms: 0, keys: Table::default(), bytes: 0 }
    }
}

impl<V: Cargo> Staged<V> {
    pub(super) const fn new(held: Imported<V>) -> Self {
        Self { held, last: None, changed: 0 }
    }

    pub(super) fn add(&mut self, manifest: &Manifest, given: Given<V>) -> Result<(), Refusal> {
        let Given { key, revision, value } = given;
        if revision <= manifest.since || revision > manifest.revision {
            return Err(Refusal::malformed("a key outside its revisions"));
        }
        if manifest.since == 0 {
            if self.last.as_ref().is_some_and(|last| *last >= key) {
                return Err(Refusal::malformed("keys out of order"));
            }
            self.remove_skipped(Excluded(&key), manifest.revision);
            self.last = Some(key.clone());
        }
        if revision > self.held.keys.revision() {
            self.set(key.into(), revision, value);
        }
        // New keys may come before the removals that make room for them.
        Limit::GivenMebibytes.check((self.held.bytes / 2) >> 20)
    }

    /// Replaces a key of a whole bundle that should be held already, if the held one differs.
    /// Returns whether it did.
    pub(super) fn repair(&mut self, given: &Given<V>, is_equal: fn(&V, &V) -> bool) -> bool {
        let (keys, key) = (&self.held.keys, given.key.as_str());
        let is_held = keys.revision_of(key) == given.revision
            && keys.get(key).zip(given.value.as_ref()).is_some_and(|(a, b)| is_equal(a, b));
        let differs = given.revision <= keys.revision() && !is_held;
        if differs {
            self.set(key.into(), given.revision, given.value.clone());
        }
        differs
    }

    /// Makes this the sender's keys at the bundle's revision.
    pub(super) fn finish(&mut self, manifest: &Manifest) -> Result<(), Refusal> {
        if manifest.since == 0 {
            self.remove_skipped(Unbounded, manifest.revision);
        }
        self.held.keys.copied_up_to(manifest.revision);
        (self.held.origin, self.held.packed_at_ms) = (Some(manifest.origin), manifest.packed_at_ms);
        Limit::GivenMebibytes.check(self.held.bytes >> 20)
    }

    /// A whole bundle names no removed keys: they are those between two of its keys.
    fn remove_skipped(&mut self, end: Bound<&str>, revision: u64) {
        let start = self.last.as_deref().map_or(Unbounded, Excluded);
        let skipped = self.held.keys.range::<str>((start, end)).map(|row| row.key.clone());
        for key in skipped.collect::<Vec<_>>() {
            self.set(key, revision, None);
        }
    }

    fn set(&mut self, key: SmolStr, revision: u64, value: Option<V>) {
        let Imported { keys, bytes, .. } = &mut self.held;
        *bytes += given_bytes(&key, value.as_ref());
        *bytes = bytes.saturating_sub(given_bytes(&key, keys.get(&key)));
        self.changed += u64::from(keys.copy(key, revision, value));
    }
}
