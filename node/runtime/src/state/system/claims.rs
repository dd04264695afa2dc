//! Which member holds which key: `ClaimTable`. A claim is a lease (Gray and Cheriton, 1989): it
//! expires by log time unless its holder renews it. Each new claim on a key has a higher token.

use crate::cluster::placement::Placement;
use crate::state::expiring::{Entry, Expiring};
use bytes::Bytes;
use holm_raft_core::{Index, LogTime, bug};
use serde::{Deserialize, Serialize};

/// The most claims at a time. Part of the replicated behaviour: not a setting.
pub(crate) const CLAIMS_MAX: usize = 100_000;
/// The most bytes that all claimed keys take.
pub(crate) const CLAIM_KEYS_BYTES_MAX: u64 = 16 << 20;
/// The longest time a claim can last without a renewal, in milliseconds of log time: a day.
pub(crate) const CLAIM_MS_MAX: u64 = 24 * 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimTable {
    claims: Expiring<Vec<u8>, Grant>,
}

/// A claim that was granted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// The member that holds it.
    pub(crate) member: u64,
    /// A random number that tells one member's claims apart.
    holder: u64,
    /// The index of the entry that granted it.
    pub token: u64,
    /// In log time.
    pub(crate) expires: u64,
}

/// A claim that a command depends on: it is applied only while the claim is valid.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fence {
    /// The key.
    pub key: Bytes,
    /// The claim's token, which is the index of the entry that granted it: a later claim on the
    /// same key has a higher one.
    pub token: u64,
}

/// A change of the claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Claims a key for `millis` milliseconds.
    Claim { key: Vec<u8>, member: u64, holder: u64, millis: u64 },
    /// Extends the claim with this token to `millis` milliseconds from now.
    Renew { key: Vec<u8>, token: u64, millis: u64 },
    /// Ends the claim with this token.
    Release { key: Vec<u8>, token: u64 },
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The claim is valid, with this token.
    Granted { token: u64 },
    /// Another claim on the key is valid for `millis` milliseconds, or longer if it is renewed.
    Taken { member: u64, token: u64, millis: u64 },
    /// There is no longer a claim with that token.
    Gone,
    /// There are too many claims.
    Full,
    /// The key or the time is out of bounds, which no build proposes.
    Malformed,
}

impl Entry<Vec<u8>> for Grant {
    fn forgotten(&self) -> u64 {
        self.expires
    }

    fn weight(&self, key: &Vec<u8>) -> u64 {
        key.len() as u64
    }
}

impl Command {
    fn is_valid(&self) -> bool {
        let (key, millis) = match self {
            Self::Claim { key, millis, .. } | Self::Renew { key, millis, .. } => (key, *millis),
            Self::Release { key, .. } => (key, 1),
        };
        is_key(key) && (1..=CLAIM_MS_MAX).contains(&millis)
    }
}

/// Whether a key has a length that can be claimed.
pub(crate) fn is_key(key: &[u8]) -> bool {
    (1..=Placement::KEY_BYTES_MAX).contains(&key.len())
}

impl ClaimTable {
    /// Applies the command of the entry at this index, whose log time is `now`.
    pub(crate) fn apply(&mut self, command: Command, index: Index, now: LogTime) -> Reply {
        if !command.is_valid() {
            return Reply::Malformed;
        }
        self.expire(now);
        match command {
            Command::Claim { key, member, holder, millis } => {
                let new = Grant { member, holder, token: index.0, expires: 0 };
                self.claim(key, new, now, millis)
            }
            Command::Renew { key, token, millis } => match self.claims.get(&key) {
                Some(grant) if grant.token == token => {
                    let grant = grant.clone();
                    self.extend(key, grant, now, millis)
                }
                _ => Reply::Gone,
            },
            Command::Release { key, token } => {
                if self.claims.get(&key).is_some_and(|grant| grant.token == token) {
                    self.claims.remove(&key);
                }
                Reply::Gone
            }
        }
    }

    fn claim(&mut self, key: Vec<u8>, new: Grant, now: LogTime, millis: u64) -> Reply {
        match self.claims.get(&key) {
            // A retry: the holder did not get the answer.
            Some(known) if known.holder == new.holder && known.member == new.member => {
                let known = known.clone();
                self.extend(key, known, now, millis)
            }
            Some(Grant { member, token, expires, .. }) => {
                Reply::Taken { member: *member, token: *token, millis: expires - now.0 }
            }
            None if self.claims.len() >= CLAIMS_MAX
                || self.claims.bytes() + key.len() as u64 > CLAIM_KEYS_BYTES_MAX =>
            {
                Reply::Full
            }
            None => self.extend(key, new, now, millis),
        }
    }

    fn extend(&mut self, key: Vec<u8>, grant: Grant, now: LogTime, mut millis: u64) -> Reply {
        bug!(ClaimNeverEnds => millis = u64::MAX);
        let token = grant.token;
        // Never shorten a claim: its holder relies on the time that it was granted.
        let expires = now.0.saturating_add(millis).max(grant.expires);
        self.claims.insert(key, Grant { expires, ..grant });
        Reply::Granted { token }
    }

    /// A new epoch starts at this index. The lost history may have granted any key again, so no old
    /// token stays valid. Each claim still blocks its key until it expires: its holder may rely on
    /// that.
    pub(crate) fn replace_tokens(&mut self, index: Index) {
        for (key, grant) in self.claims.clone().iter() {
            self.claims.insert(key.clone(), Grant { token: index.0, ..grant.clone() });
        }
    }

    pub(crate) fn expire(&mut self, now: LogTime) {
        self.claims.expire(now);
    }

    pub(crate) fn due(&self) -> Option<LogTime> {
        self.claims.due()
    }

    /// Whether the claim with this token is valid at this log time.
    pub(crate) fn is_valid(&self, key: &[u8], token: u64, now: LogTime) -> bool {
        self.claims.get(key).is_some_and(|grant| grant.token == token && now.0 < grant.expires)
    }

    /// The claim on a key. It may have expired: it is removed only by a later entry.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Grant> {
        self.claims.get(key)
    }
}

#[cfg(test)]
mod tests;
