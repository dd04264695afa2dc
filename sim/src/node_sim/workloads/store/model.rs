//! [`Model`], a reference implementation of the built-in store that shares no code with it.
//!
//! The model applies each log entry when the first member does, and keeps every version of every
//! key. A reply or a read can therefore be compared with the exact state at its log index.

use super::write::{Response, Write};
use crate::node_sim::context::findings::count_event;
use bytes::Bytes;
use holm_runtime::store::{Command, Put, Renewal, Transaction};
use std::collections::BTreeMap;

/// The fixed share of each counter in the store's size.
const COUNTER_OVERHEAD_BYTES: u64 = 80;
/// The fixed share of each key in the store's size.
const KEY_OVERHEAD_BYTES: usize = 48;

/// The store's whole history.
#[derive(Default)]
pub(super) struct Model {
    /// The entries that have reached the store, by log index.
    pub(super) entries: BTreeMap<u64, Entry>,
    /// The versions of each key, oldest first.
    keys: BTreeMap<String, Vec<Version>>,
    /// The values of each counter with their log indexes, oldest first. `None` is a deletion.
    counters: BTreeMap<String, Vec<(u64, Option<i64>)>>,
    /// The log index and the revision at which a restored cluster began, or 0.
    pub(super) epoch_start: u64,
    revision: u64,
    index: u64,
    now_ms: u64,
}

/// An applied log entry.
pub(super) struct Entry {
    pub(super) time_ms: u64,
    /// The command and its reply, unless the entry only advances the log time.
    pub(super) write: Option<(Write, Response)>,
    /// The store's revision after the entry.
    revision: u64,
}

/// The state of a key after a write, a renewal or a removal.
#[derive(Clone)]
pub(super) struct Version {
    index: u64,
    pub(super) revision: u64,
    /// `None` if the key was removed.
    pub(super) value: Option<Bytes>,
    pub(super) expiry_ms: Option<u64>,
}

/// A point in the store's history.
#[derive(Clone, Copy)]
pub(super) enum Point {
    Index(u64),
    Revision(u64),
}

impl Model {
    /// Returns the index of the latest entry, which is committed.
    pub(super) const fn last_index(&self) -> u64 {
        self.index
    }

    /// Returns the store's revision after the entry `index`. In a restored cluster, both indexes
    /// and revisions begin at `epoch_start`.
    pub(super) fn revision_at(&self, index: u64) -> u64 {
        let entry = self.entries.range(..=index).next_back();
        let initial = if index < self.epoch_start { 0 } else { self.epoch_start };
        entry.map_or(initial, |(_, entry)| entry.revision)
    }

    /// Iterates in key order over the keys at `point`, including those that have been removed.
    pub(super) fn keys_at(&self, point: Point) -> impl Iterator<Item = (&str, &Version)> {
        let is_reached = move |version: &&Version| match point {
            Point::Index(index) => version.index <= index,
            Point::Revision(revision) => version.revision <= revision,
        };
        let keys = self.keys.iter();
        keys.filter_map(move |(key, all)| Some((key.as_str(), all.iter().rfind(is_reached)?)))
    }

    /// Iterates in name order over the counters at a log index.
    pub(super) fn counters_at(&self, index: u64) -> impl Iterator<Item = (&str, i64)> {
        self.counters.iter().filter_map(move |(name, values)| {
            let (_, value) = values.iter().rfind(|(at, _)| *at <= index)?;
            Some((name.as_str(), (*value)?))
        })
    }

    /// Returns the size at a log index, by the formula that `Store::bytes` documents.
    pub(super) fn bytes_at(&self, index: u64) -> u64 {
        let keys = self.keys_at(Point::Index(index));
        let keys = keys.filter_map(|(key, version)| Some(key_bytes(key, version.value.as_ref()?)));
        keys.chain(
            self.counters_at(index).map(|(name, _)| name.len() as u64 + COUNTER_OVERHEAD_BYTES),
        )
        .sum()
    }

    /// Returns the revision of a key, or 0 if the key does not exist.
    pub(super) fn revision_of(&self, key: &str) -> u64 {
        self.live(key).map_or(0, |version| version.revision)
    }

    /// Returns the keys that currently have a TTL, each after its expiry time.
    pub(super) fn expiring_keys(&self) -> impl Iterator<Item = (u64, &String)> {
        self.keys.iter().filter_map(|(key, versions)| Some((versions.last()?.expiry_ms?, key)))
    }

    /// Continues the revisions above `floor`, as a restore from a backup does.
    pub(super) fn start_epoch(&mut self, floor: u64) {
        self.epoch_start = floor;
        self.revision = self.revision.max(floor);
    }

    /// Applies the next entry: removes the expired keys in the order of their expiry, each under
    /// its own revision, and then executes the command.
    pub(super) fn apply(&mut self, index: u64, time_ms: u64, write: Option<Write>) {
        self.index = index;
        self.now_ms = time_ms;

        let expired = self.expiring_keys().filter(|(expiry_ms, _)| *expiry_ms <= time_ms);
        let mut expired: Vec<_> =
            expired.map(|(expiry_ms, key)| (expiry_ms, key.clone())).collect();
        expired.sort();
        for (_, key) in expired {
            count_event("store keys that expired");
            self.set(&key, self.revision + 1, None, None);
        }

        let write = write.map(|write| {
            let response = match &write {
                Write::Command(command) => self.execute(command),
                Write::Transaction(transaction) => self.transact(transaction),
                Write::Renewal(renewal) => self.renew(renewal),
                Write::DeleteCounter(name) => self.delete_counters(|counter| counter == name),
                Write::DeleteCounters(prefix) => {
                    self.delete_counters(|counter| counter.starts_with(prefix))
                }
            };
            (write, response)
        });
        self.entries.insert(index, Entry { time_ms, write, revision: self.revision });
    }

    fn delete_counters(&mut self, matches: impl Fn(&str) -> bool) -> Response {
        let count = self.counters_at(self.index).filter(|(name, _)| matches(name)).count();
        for (_, values) in self.counters.iter_mut().filter(|(name, _)| matches(name)) {
            values.push((self.index, None));
        }
        Response::CountersDeleted(count as u64)
    }

    /// Returns a key's latest version, unless the key does not exist.
    fn live(&self, key: &str) -> Option<&Version> {
        self.keys.get(key)?.last().filter(|version| version.value.is_some())
    }

    fn set(&mut self, key: &str, revision: u64, value: Option<Bytes>, expiry_ms: Option<u64>) {
        let version = Version { index: self.index, revision, value, expiry_ms };
        self.keys.entry(key.to_owned()).or_default().push(version);
        self.revision = self.revision.max(revision);
    }

    /// Returns the key's revision if it is not the expected one.
    fn conflict(&self, key: &str, expect: Option<u64>) -> Option<u64> {
        let revision = self.revision_of(key);
        if expect? == revision {
            return None;
        }

        count_event("store conflicts");
        Some(revision)
    }

    fn execute(&mut self, command: &Command) -> Response {
        let revision = self.revision + 1;

        match command {
            Command::Add { name, by } => {
                let values = self.counters.entry(name.clone()).or_default();
                let value = values.last().and_then(|(_, value)| *value).unwrap_or(0);
                let Some(sum) = value.checked_add(*by) else { return Response::Overflow(value) };
                values.push((self.index, Some(sum)));
                Response::Sum(sum)
            }
            Command::Put { key, expect, .. } | Command::Delete { key, expect }
                if let Some(current) = self.conflict(key, *expect) =>
            {
                Response::Conflict(current)
            }
            Command::Put { key, value, .. } => {
                self.set(key, revision, Some(value.clone()), None);
                Response::Written(revision)
            }
            Command::Delete { key, .. } if self.live(key).is_none() => Response::Missing,
            Command::Delete { key, .. } => {
                self.set(key, revision, None, None);
                Response::Deleted(revision)
            }
        }
    }

    /// Applies all deletions and writes under one revision, or none if a condition fails.
    fn transact(&mut self, transaction: &Transaction) -> Response {
        let Transaction { change, delete_prefixes, keep_ttl, .. } = transaction;
        let conflicts = change.expect.iter().filter_map(|(key, expect)| {
            self.conflict(key, Some(*expect)).map(|revision| (key.clone(), revision))
        });
        let conflicts: Vec<_> = conflicts.collect();
        if !conflicts.is_empty() {
            return Response::Conflicts(conflicts);
        }
        count_event("store transactions");

        // A write overrides a deletion of its key. The reply counts only deletions by prefix.
        let revision = self.revision + 1;
        let mut deleted = 0;
        let has_prefix = |key: &str| delete_prefixes.iter().any(|prefix| key.starts_with(prefix));
        let is_removed = |key: &&String| change.delete.contains(*key) || has_prefix(key);
        let removed: Vec<String> = self.keys.keys().filter(is_removed).cloned().collect();
        for key in removed {
            if self.live(&key).is_some() && !change.put.contains_key(&key) {
                if !change.delete.contains(&key) {
                    deleted += 1;
                }
                self.set(&key, revision, None, None);
            }
        }
        if deleted > 0 {
            count_event("store prefixes deleted");
        }

        for (key, Put { value, ttl_ms }) in &change.put {
            let kept = self
                .live(key)
                .filter(|_| keep_ttl.contains(key))
                .and_then(|version| version.expiry_ms);
            if kept.is_some() {
                count_event("store TTLs kept");
            }
            let expiry_ms = kept.or(ttl_ms.map(|ttl_ms| self.now_ms.saturating_add(ttl_ms)));
            self.set(key, revision, Some(value.clone()), expiry_ms);
        }

        Response::Applied { revision: self.revision, deleted }
    }

    /// Restarts a key's TTL, without a change to its value or its revision.
    fn renew(&mut self, Renewal { key, ttl_ms, expect, .. }: &Renewal) -> Response {
        if let Some(current) = self.conflict(key, *expect) {
            return Response::Conflict(current);
        }

        match self.live(key).cloned() {
            None => Response::Missing,
            Some(Version { expiry_ms: None, .. }) => Response::Permanent,
            Some(Version { revision, value, .. }) => {
                count_event("store TTLs renewed");
                self.set(key, revision, value, Some(self.now_ms.saturating_add(*ttl_ms)));
                Response::Renewed(revision)
            }
        }
    }
}

/// Returns a key's share in the store's size, by the formula that `Store::bytes` documents.
pub(super) fn key_bytes(key: &str, value: &[u8]) -> u64 {
    (value.len() + 2 * key.len() + KEY_OVERHEAD_BYTES) as u64
}
