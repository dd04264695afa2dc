//! `KeyTable`: the keys that seal session tokens. Each key is wrapped (encrypted) under the cluster
//! secret, so no log, snapshot or backup contains a plaintext key; see `wrapping.rs`.
//!
//! The newest key is *active* and seals new tokens. When the next key is added, the previous key is
//! *retiring*: its tokens can still be opened until its grace period ends. A *revoked* key opens no
//! tokens. Key numbers are never reused.

use holm_raft_core::{Index, LogTime, bug};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of keys in the table, including revoked keys. At the limit, no key is added
/// until the grace period of another key ends. All members must enforce the same limit, so it is
/// not configurable.
pub(crate) const SESSION_KEYS_MAX: usize = 32;
/// The margin on a token's lifetime: 10 minutes. It covers the clock of a sealing member, which may
/// be up to 90 seconds ahead of log time.
const TOKEN_LIFETIME_MARGIN_MS: u64 = 600_000;

/// A session key, encrypted under the cluster secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WrappedKey {
    /// The id of the cluster secret that wraps the key.
    pub(crate) secret: [u8; 8],
    pub(crate) nonce: [u8; 24],
    /// The encrypted key and its authentication tag.
    pub(crate) ciphertext: Vec<u8>,
}

/// The lifetime of session keys, in milliseconds of log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RotationPolicy {
    /// The time for which a key is active.
    pub(crate) rotation: u64,
    /// The time after a key's retirement during which its tokens can still be opened.
    pub(crate) grace: u64,
}

/// A command that changes the session keys. All commands are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Sets the policy by which the leader rotates keys.
    SetPolicy(RotationPolicy),
    /// Requests a rotation, if `key` is the newest key.
    Rotate { key: u32 },
    /// Adds a key, if `key` is the next number.
    Add { key: u32, wrapped: WrappedKey },
    /// Revokes a key, so that the tokens sealed with it are rejected.
    Revoke { key: u32 },
    /// Replaces the wrapped form of existing keys, after the cluster secret has changed.
    Rewrap { keys: Vec<(u32, WrappedKey)> },
}

/// The reply to a key command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    /// The key does not exist, or has expired.
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyTable {
    policy: Option<RotationPolicy>,
    /// The number of the newest key, or 0 before the first key.
    last: u32,
    /// Whether a rotation of the newest key was requested.
    is_rotation_requested: bool,
    /// The longest grace period of any policy so far.
    longest_grace: u64,
    keys: BTreeMap<u32, RingKey>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RingKey {
    /// `None` if the key is revoked.
    pub(crate) wrapped: Option<WrappedKey>,
    /// The index of the entry that added the key. `time` is that entry's log time.
    pub(crate) index: u64,
    pub(crate) time: u64,
    /// The log time at which the key is dropped. `None` while the key is active.
    pub(crate) expires: Option<u64>,
}

impl KeyTable {
    /// Applies a command that changes the keys that seal session tokens. `index` and `now` are the
    /// index and log time of the command's entry. Commands name a key by its number.
    pub(crate) fn apply(&mut self, command: Command, index: Index, now: LogTime) -> Reply {
        self.expire(now);

        match command {
            Command::SetPolicy(policy) => {
                self.policy = Some(policy);
                self.longest_grace = self.longest_grace.max(policy.grace);
            }
            // Only record the request; the leader then proposes `Add`. A request that names an
            // older key is stale.
            Command::Rotate { key } if key == self.last => self.is_rotation_requested = true,
            Command::Rotate { .. } => {}
            Command::Add { key, wrapped } => self.add(key, wrapped, index, now),
            Command::Revoke { mut key } => {
                bug!(KeyRevocationOffByOne => key = self.last.min(key + 1));
                let expires = now.0.saturating_add(self.token_lifetime_ms_max());
                bug!(RetiringKeyNotRevocable => if key != self.last { return Reply::Unknown });
                let Some(entry) = self.keys.get_mut(&key) else { return Reply::Unknown };
                // `wrapped` is the encrypted key material. Erasing it revokes the key.
                entry.wrapped = None;
                // Keep the revoked key in the table until all tokens that it sealed have expired.
                entry.expires = Some(entry.expires.unwrap_or(expires));
            }
            // The cluster secret has changed, so store the re-encrypted keys. Revoked keys stay
            // revoked.
            Command::Rewrap { keys } => {
                for (key, wrapped) in keys {
                    let entry = self.keys.get_mut(&key);
                    if let Some(old) = entry.and_then(|entry| entry.wrapped.as_mut()) {
                        *old = wrapped;
                    }
                }
            }
        }
        Reply::Done
    }

    /// Adds the key with number `key` as the active key, and starts the grace period of the
    /// previous key. Does nothing if `key` is not the next number or the table is full.
    fn add(&mut self, key: u32, wrapped: WrappedKey, index: Index, now: LogTime) {
        if key != self.last.saturating_add(1) || self.keys.len() >= SESSION_KEYS_MAX {
            return;
        }

        // The previous key stays for the grace period, so that its tokens can still be opened. A
        // revoked key keeps the expiry time that it already has.
        let expires = now.0.saturating_add(self.policy.map_or(0, |policy| policy.grace));
        if let Some(old) = self.keys.get_mut(&self.last) {
            old.expires = Some(old.expires.unwrap_or(expires));
        }

        self.last = key;
        self.is_rotation_requested = false;
        let wrapped = Some(wrapped);
        self.keys.insert(key, RingKey { wrapped, index: index.0, time: now.0, expires: None });
    }

    pub(super) fn expire(&mut self, now: LogTime) {
        self.keys.retain(|_, key| key.expires.is_none_or(|expires| now.0 < expires));
    }

    pub(super) fn next_expiry(&self) -> Option<LogTime> {
        self.keys.values().filter_map(|key| key.expires).min().map(LogTime)
    }

    /// Returns the number of the key that the leader should add now. Returns `None` if there is no
    /// policy, the active key needs no rotation yet, or the table is full.
    pub(crate) fn key_to_add(&self, now: LogTime) -> Option<u32> {
        let policy = self.policy?;
        let is_current = |(_, key): (u32, &RingKey)| {
            !self.is_rotation_requested && now.0 < key.time.saturating_add(policy.rotation)
        };
        if self.active().is_some_and(is_current) { None } else { self.next_number() }
    }

    /// Returns the number for the next key, or `None` if the table is full.
    pub(crate) fn next_number(&self) -> Option<u32> {
        (self.keys.len() < SESSION_KEYS_MAX).then(|| self.last.saturating_add(1))
    }

    pub(crate) const fn policy(&self) -> Option<RotationPolicy> {
        self.policy
    }

    /// Returns the active key and its number, unless the newest key is revoked.
    pub(crate) fn active(&self) -> Option<(u32, &RingKey)> {
        self.key(self.last).filter(|key| key.wrapped.is_some()).map(|key| (self.last, key))
    }

    pub(crate) fn key(&self, key: u32) -> Option<&RingKey> {
        self.keys.get(&key)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (u32, &RingKey)> {
        self.keys.iter().map(|(number, key)| (*number, key))
    }

    /// Returns the number of the newest key, or 0 before the first key.
    pub(crate) const fn last(&self) -> u32 {
        self.last
    }

    /// Returns whether `key` is above the newest key number that this member has applied.
    pub(crate) const fn is_newer(&self, key: u32) -> bool {
        key > self.last
    }

    /// Returns the longest lifetime that a token may have, so that no revocation ends before it.
    pub(crate) const fn longest_grace_ms(&self) -> u64 {
        self.longest_grace
    }

    /// Returns an upper bound, in milliseconds, for the remaining validity of any session token
    /// sealed so far: the longest grace period of any rotation policy, plus a margin.
    pub(crate) const fn token_lifetime_ms_max(&self) -> u64 {
        self.longest_grace.saturating_add(TOKEN_LIFETIME_MARGIN_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrapped(secret: u8) -> WrappedKey {
        WrappedKey { secret: [secret; 8], nonce: [0; 24], ciphertext: vec![0; 48] }
    }

    fn add(key: u32) -> Command {
        Command::Add { key, wrapped: wrapped(1) }
    }

    fn apply(keys: &mut KeyTable, command: Command, now: u64) -> Reply {
        keys.apply(command, Index(now), LogTime(now))
    }

    fn with_policy() -> KeyTable {
        let mut keys = KeyTable::default();
        assert_eq!(keys.key_to_add(LogTime(0)), None, "there is no policy");
        apply(&mut keys, Command::SetPolicy(RotationPolicy { rotation: 100, grace: 50 }), 0);
        assert_eq!(keys.key_to_add(LogTime(0)), Some(1));
        keys
    }

    fn active(keys: &KeyTable) -> Option<u32> {
        keys.active().map(|(key, _)| key)
    }

    #[test]
    fn retired_key_opens_until_grace_ends() {
        let mut keys = with_policy();
        apply(&mut keys, add(1), 10);
        assert_eq!((active(&keys), keys.next_expiry()), (Some(1), None));
        assert_eq!(keys.key_to_add(LogTime(109)), None);
        assert_eq!(keys.key_to_add(LogTime(110)), Some(2), "it has sealed for long enough");
        apply(&mut keys, add(2), 120);
        apply(&mut keys, add(2), 121);
        apply(&mut keys, add(4), 122);
        assert_eq!(active(&keys), Some(2), "numbers follow one another, each is given once");
        assert!(keys.key(1).unwrap().wrapped.is_some(), "it opens");
        assert_eq!(keys.next_expiry(), Some(LogTime(170)));
        keys.expire(LogTime(170));
        assert_eq!(keys.key(1), None);
        assert!(!keys.is_newer(1) && keys.is_newer(3));
    }

    #[test]
    fn shorter_grace_period_does_not_shorten_earlier_tokens() {
        let mut keys = with_policy();
        apply(&mut keys, Command::SetPolicy(RotationPolicy { rotation: 100, grace: 10 }), 1);
        assert_eq!(keys.token_lifetime_ms_max(), 50 + TOKEN_LIFETIME_MARGIN_MS);
    }

    #[test]
    fn late_duplicate_does_not_rotate_again() {
        let mut keys = with_policy();
        apply(&mut keys, add(1), 10);
        apply(&mut keys, Command::Rotate { key: 1 }, 11);
        assert_eq!(keys.key_to_add(LogTime(11)), Some(2));
        apply(&mut keys, add(2), 12);
        apply(&mut keys, Command::Rotate { key: 1 }, 13);
        assert_eq!(keys.key_to_add(LogTime(13)), None, "key 1 was rotated before");
    }

    #[test]
    fn revoked_key_never_returns() {
        let mut keys = with_policy();
        apply(&mut keys, add(1), 10);
        assert_eq!(apply(&mut keys, Command::Revoke { key: 2 }, 11), Reply::Unknown);
        assert_eq!(apply(&mut keys, Command::Revoke { key: 1 }, 11), Reply::Done);
        assert_eq!((active(&keys), keys.key_to_add(LogTime(11))), (None, Some(2)));
        assert_eq!(keys.key(1).unwrap().wrapped, None);
        apply(&mut keys, add(1), 12);
        apply(&mut keys, Command::Rewrap { keys: vec![(1, wrapped(2))] }, 13);
        assert_eq!(keys.key(1).unwrap().wrapped, None);
        apply(&mut keys, add(2), 14);
        assert_eq!(active(&keys), Some(2));
    }

    #[test]
    fn full_table_delays_rotation() {
        let mut keys = with_policy();
        for key in 1..=40 {
            apply(&mut keys, add(key), 10);
        }
        assert_eq!(keys.keys.len(), SESSION_KEYS_MAX);
        apply(&mut keys, Command::Rotate { key: 32 }, 11);
        assert_eq!(keys.key_to_add(LogTime(11)), None);
        keys.expire(LogTime(60));
        assert_eq!(keys.key_to_add(LogTime(60)), Some(33));
    }
}
