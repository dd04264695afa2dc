//! The keys that seal sessions: `KeyTable`. Each is wrapped (encrypted) under the cluster's secret,
//! so no log, snapshot or backup has a plain key; see `wrapping.rs`.
//!
//! The newest key is *active*: it seals. The next key makes it *retiring*: sessions that it sealed
//! still open until its grace ends. A *revoked* key opens nothing. No number is used twice.

use holm_raft_core::{Index, LogTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most keys in the table, revoked ones included. Beyond that no key is added until another
/// one's grace ends. Part of the replicated behaviour: not a setting.
pub(crate) const SESSION_KEYS_MAX: usize = 32;

/// A key, encrypted under the cluster's secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wrapped {
    /// The id of the secret.
    pub(crate) secret: [u8; 8],
    pub(crate) nonce: [u8; 24],
    /// The encrypted key and its tag.
    pub(crate) sealed: Vec<u8>,
}

/// How long keys last, in milliseconds of log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Policy {
    /// How long a key seals.
    pub(crate) rotation: u64,
    /// How long after that the sessions that it sealed still open.
    pub(crate) grace: u64,
}

/// A change of the keys. A retry changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// The leader is to add keys by this policy.
    SetPolicy(Policy),
    /// Replaces this key if it is the active one.
    Rotate { key: u32 },
    /// Adds a key, if this is the next number.
    Add { key: u32, wrapped: Wrapped },
    /// Revokes a key: sessions sealed with it are refused.
    Revoke { key: u32 },
    /// Replaces the wrapped form of keys by one under another secret.
    Rewrap { keys: Vec<(u32, Wrapped)> },
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    /// There is no such key, or no longer.
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyTable {
    policy: Option<Policy>,
    /// The number of the newest key; 0 before the first.
    last: u32,
    /// The newest key is to be replaced.
    rotate: bool,
    /// The longest grace that any policy has had.
    longest_grace: u64,
    keys: BTreeMap<u32, RingKey>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RingKey {
    /// `None` if it is revoked.
    pub(crate) wrapped: Option<Wrapped>,
    /// The index and the log time of the entry that added it.
    pub(crate) index: u64,
    pub(crate) time: u64,
    /// When it is forgotten, in log time; `None` if it seals.
    pub(crate) expires: Option<u64>,
}

impl KeyTable {
    pub(crate) fn apply(&mut self, command: Command, index: Index, now: LogTime) -> Reply {
        self.expire(now);
        match command {
            Command::SetPolicy(policy) => {
                self.policy = Some(policy);
                self.longest_grace = self.longest_grace.max(policy.grace);
            }
            Command::Rotate { key } if key == self.last => self.rotate = true,
            Command::Rotate { .. } => {}
            Command::Add { key, wrapped } => self.add(key, wrapped, index, now),
            Command::Revoke { key } => {
                let expires = now.0.saturating_add(self.sealed_ms_max());
                let Some(known) = self.keys.get_mut(&key) else { return Reply::Unknown };
                known.wrapped = None;
                // It stays in the table until all sessions that it sealed have expired.
                known.expires = Some(known.expires.unwrap_or(expires));
            }
            Command::Rewrap { keys } => {
                for (key, wrapped) in keys {
                    let known = self.keys.get_mut(&key);
                    if let Some(old) = known.and_then(|known| known.wrapped.as_mut()) {
                        *old = wrapped;
                    }
                }
            }
        }
        Reply::Done
    }

    fn add(&mut self, key: u32, wrapped: Wrapped, index: Index, now: LogTime) {
        if key != self.last.saturating_add(1) || self.keys.len() >= SESSION_KEYS_MAX {
            return;
        }
        let expires = now.0.saturating_add(self.policy.map_or(0, |policy| policy.grace));
        if let Some(old) = self.keys.get_mut(&self.last) {
            old.expires = Some(old.expires.unwrap_or(expires));
        }
        (self.last, self.rotate) = (key, false);
        let wrapped = Some(wrapped);
        self.keys.insert(key, RingKey { wrapped, index: index.0, time: now.0, expires: None });
    }

    pub(super) fn expire(&mut self, now: LogTime) {
        self.keys.retain(|_, key| key.expires.is_none_or(|expires| now.0 < expires));
    }

    pub(super) fn due(&self) -> Option<LogTime> {
        self.keys.values().filter_map(|key| key.expires).min().map(LogTime)
    }

    /// The number of the key that the leader should add now, if any.
    pub(crate) fn wanted(&self, now: LogTime) -> Option<u32> {
        let policy = self.policy?;
        let seals = |(_, key): (u32, &RingKey)| {
            !self.rotate && now.0 < key.time.saturating_add(policy.rotation)
        };
        if self.active().is_some_and(seals) { None } else { self.next() }
    }

    /// The number of the next key, if there is room for one.
    pub(crate) fn next(&self) -> Option<u32> {
        (self.keys.len() < SESSION_KEYS_MAX).then(|| self.last.saturating_add(1))
    }

    pub(crate) const fn policy(&self) -> Option<Policy> {
        self.policy
    }

    /// The key that seals, with its number.
    pub(crate) fn active(&self) -> Option<(u32, &RingKey)> {
        self.key(self.last).filter(|key| key.wrapped.is_some()).map(|key| (self.last, key))
    }

    pub(crate) fn key(&self, key: u32) -> Option<&RingKey> {
        self.keys.get(&key)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (u32, &RingKey)> {
        self.keys.iter().map(|(number, key)| (*number, key))
    }

    /// The number of the newest key; 0 before the first.
    pub(crate) const fn last(&self) -> u32 {
        self.last
    }

    /// Whether this is the number of a key that was not added yet, as far as this member knows.
    pub(crate) const fn is_newer(&self, key: u32) -> bool {
        key > self.last
    }

    /// How long a session that was sealed by now can still be valid, in milliseconds.
    pub(crate) const fn sealed_ms_max(&self) -> u64 {
        // The clock of a member that seals may be ahead of log time, by a minute and a half at
        // most.
        self.longest_grace.saturating_add(600_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrapped(secret: u8) -> Wrapped {
        Wrapped { secret: [secret; 8], nonce: [0; 24], sealed: vec![0; 48] }
    }

    fn add(key: u32) -> Command {
        Command::Add { key, wrapped: wrapped(1) }
    }

    fn apply(keys: &mut KeyTable, command: Command, now: u64) -> Reply {
        keys.apply(command, Index(now), LogTime(now))
    }

    fn with_policy() -> KeyTable {
        let mut keys = KeyTable::default();
        assert_eq!(keys.wanted(LogTime(0)), None, "there is no policy");
        apply(&mut keys, Command::SetPolicy(Policy { rotation: 100, grace: 50 }), 0);
        assert_eq!(keys.wanted(LogTime(0)), Some(1));
        keys
    }

    fn active(keys: &KeyTable) -> Option<u32> {
        keys.active().map(|(key, _)| key)
    }

    #[test]
    fn a_key_seals_until_the_next_one_is_added_and_opens_until_its_grace_ends() {
        let mut keys = with_policy();
        apply(&mut keys, add(1), 10);
        assert_eq!((active(&keys), keys.due()), (Some(1), None));
        assert_eq!(keys.wanted(LogTime(109)), None);
        assert_eq!(keys.wanted(LogTime(110)), Some(2), "it has sealed for long enough");
        apply(&mut keys, add(2), 120);
        apply(&mut keys, add(2), 121);
        apply(&mut keys, add(4), 122);
        assert_eq!(active(&keys), Some(2), "numbers follow one another, each is given once");
        assert!(keys.key(1).unwrap().wrapped.is_some(), "it opens");
        assert_eq!(keys.due(), Some(LogTime(170)));
        keys.expire(LogTime(170));
        assert_eq!(keys.key(1), None);
        assert!(!keys.is_newer(1) && keys.is_newer(3));
    }

    #[test]
    fn a_late_duplicate_does_not_rotate_the_next_key() {
        let mut keys = with_policy();
        apply(&mut keys, add(1), 10);
        apply(&mut keys, Command::Rotate { key: 1 }, 11);
        assert_eq!(keys.wanted(LogTime(11)), Some(2));
        apply(&mut keys, add(2), 12);
        apply(&mut keys, Command::Rotate { key: 1 }, 13);
        assert_eq!(keys.wanted(LogTime(13)), None, "key 1 was rotated before");
    }

    #[test]
    fn a_revoked_key_is_gone_at_once_and_never_comes_back() {
        let mut keys = with_policy();
        apply(&mut keys, add(1), 10);
        assert_eq!(apply(&mut keys, Command::Revoke { key: 2 }, 11), Reply::Unknown);
        assert_eq!(apply(&mut keys, Command::Revoke { key: 1 }, 11), Reply::Done);
        assert_eq!((active(&keys), keys.wanted(LogTime(11))), (None, Some(2)));
        assert_eq!(keys.key(1).unwrap().wrapped, None);
        apply(&mut keys, add(1), 12);
        apply(&mut keys, Command::Rewrap { keys: vec![(1, wrapped(2))] }, 13);
        assert_eq!(keys.key(1).unwrap().wrapped, None);
        apply(&mut keys, add(2), 14);
        assert_eq!(active(&keys), Some(2));
    }

    #[test]
    fn keys_are_bounded_and_wanted_again_when_there_is_room() {
        let mut keys = with_policy();
        for key in 1..=40 {
            apply(&mut keys, add(key), 10);
        }
        assert_eq!(keys.keys.len(), SESSION_KEYS_MAX);
        apply(&mut keys, Command::Rotate { key: 32 }, 11);
        assert_eq!(keys.wanted(LogTime(11)), None);
        keys.expire(LogTime(60));
        assert_eq!(keys.wanted(LogTime(60)), Some(33));
    }
}
