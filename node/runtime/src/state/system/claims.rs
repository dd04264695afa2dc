//! `ClaimTable` records which member holds which key. A claim is a lease (Gray and Cheriton, 1989):
//! the claim expires by log time unless its holder renews it. Each new claim on a key has a higher
//! fencing token.

use crate::cluster::placement::Placement;
use bytes::Bytes;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Index, LogTime, bug};
use holm_state::collections::expiring::{Entry, Expiring};
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// The maximum number of claims. All members must enforce the same limit, so it is not
/// configurable.
pub(crate) const CLAIMS_MAX: usize = 100_000;
/// The maximum total size of all claimed keys, in bytes.
pub(crate) const CLAIM_KEYS_BYTES_MAX: u64 = 16 << 20;
/// The maximum duration of a claim without renewal: one day, in milliseconds of log time.
pub(crate) const CLAIM_MS_MAX: u64 = 24 * 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimTable {
    claims: Expiring<Vec<u8>, Grant>,
}

/// A claim that was granted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// The id of the member that holds the claim.
    pub(crate) member: u64,
    /// A random number that distinguishes the claims of one member.
    pub(crate) holder: u64,
    /// The fencing token: the index of the entry that granted the claim.
    pub token: u64,
    /// The log time at which the claim expires, in milliseconds.
    pub(crate) expires: u64,
}

/// A claim on which a command depends. A fenced command is applied only while the claim is valid.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fence {
    /// The claimed key.
    pub key: Bytes,
    /// The claim's fencing token, which is the index of the entry that granted the claim. A later
    /// claim on the same key has a higher token.
    pub token: u64,
}

/// A command that changes the claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Claims a key for `duration_ms`.
    Claim { key: Vec<u8>, member: u64, holder: u64, duration_ms: u64 },
    /// Extends the claim with this token until at least `duration_ms` from now.
    Renew { key: Vec<u8>, token: u64, duration_ms: u64 },
    /// Releases the claim with this token.
    Release { key: Vec<u8>, token: u64 },
}

/// The reply to a claim command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The claim is valid and has this fencing token.
    Granted { token: u64 },
    /// Another claim on the key is valid for `remaining_ms`, or longer if it is renewed.
    HeldByOther { member: u64, token: u64, remaining_ms: u64 },
    /// No claim with this token exists any more.
    NotHeld,
    /// There are too many claims.
    Full,
    /// The key length or the duration is out of range. No correct member proposes such a command.
    Malformed,
}

impl Entry<Vec<u8>> for Grant {
    fn expires_at(&self) -> u64 {
        self.expires
    }

    fn weight(&self, key: &Vec<u8>) -> u64 {
        key.len() as u64
    }
}

impl Command {
    /// Returns whether the key length and the duration are within their limits.
    fn is_valid(&self) -> bool {
        let (key, duration_ms) = match self {
            Self::Claim { key, duration_ms, .. } | Self::Renew { key, duration_ms, .. } => {
                (key, *duration_ms)
            }
            // A release has no duration. 1 ms is a placeholder that passes the check.
            Self::Release { key, .. } => (key, 1),
        };
        is_valid_key(key) && (1..=CLAIM_MS_MAX).contains(&duration_ms)
    }
}

/// Returns whether `key` has a valid length for a claim.
pub(crate) fn is_valid_key(key: &[u8]) -> bool {
    (1..=Placement::KEY_BYTES_MAX).contains(&key.len())
}

impl ClaimTable {
    /// Applies a command that acquires, renews or releases a claim (a lease on a key). `index` and
    /// `now` are the index and log time of the command's entry. The index becomes the fencing token
    /// of a new claim.
    pub(crate) fn apply(&mut self, command: Command, index: Index, now: LogTime) -> Reply {
        if !command.is_valid() {
            return Reply::Malformed;
        }

        self.expire(now);
        match command {
            Command::Claim { key, member, holder, duration_ms } => {
                // `expires: 0` is a placeholder; the expiry time is set when the claim is granted.
                let requested = Grant { member, holder, token: index.0, expires: 0 };
                self.claim(key, requested, now, duration_ms)
            }
            Command::Renew { key, mut token, duration_ms } => {
                let Some(grant) = self.claims.get(&key).cloned() else { return Reply::NotHeld };
                bug!(StaleTokenRenews => token = grant.token);
                if grant.token != token {
                    return Reply::NotHeld;
                }
                self.extend(key, grant, now, duration_ms)
            }
            Command::Release { key, token } => {
                bug!(StaleTokenReleases => self.claims.remove(&key););
                if self.claims.get(&key).is_some_and(|grant| grant.token == token) {
                    self.claims.remove(&key);
                }
                // Whether or not this command removed the claim, the caller no longer holds it.
                Reply::NotHeld
            }
        }
    }

    /// Grants `key` to the holder of `requested`, unless another holder has the key or the table is
    /// full. A repeated request from the current holder extends the existing claim.
    fn claim(&mut self, key: Vec<u8>, requested: Grant, now: LogTime, duration_ms: u64) -> Reply {
        match self.claims.get(&key) {
            // This is a retry: the holder did not receive the first reply.
            Some(existing)
                if existing.holder == requested.holder && existing.member == requested.member =>
            {
                let existing = existing.clone();
                self.extend(key, existing, now, duration_ms)
            }
            Some(Grant { member, token, expires, .. }) => {
                Reply::HeldByOther { member: *member, token: *token, remaining_ms: expires - now.0 }
            }
            None if limit::is_reached(Limit::Claims, self.claims.len(), CLAIMS_MAX)
                || self.claims.bytes() + key.len() as u64 > CLAIM_KEYS_BYTES_MAX =>
            {
                Reply::Full
            }
            None => self.extend(key, requested, now, duration_ms),
        }
    }

    /// Stores `grant` for `key`, valid until at least `duration_ms` after `now`.
    fn extend(&mut self, key: Vec<u8>, grant: Grant, now: LogTime, mut duration_ms: u64) -> Reply {
        bug!(ClaimNeverEnds => duration_ms = u64::MAX);
        bug!(ClaimExpiresEarly => duration_ms -= 1);

        let token = grant.token;
        // Never shorten a claim, because its holder relies on the granted duration.
        let expires = now.0.saturating_add(duration_ms).max(grant.expires);
        self.claims.insert(key, Grant { expires, ..grant });
        Reply::Granted { token }
    }

    /// Replaces the fencing token of every claim (lease on a key) with `index`, the first index
    /// after a restore or recovery. The log entries that were lost may have granted any key to
    /// another holder, so no old token may stay valid. Each claim still blocks its key until it
    /// expires, because the holder may rely on that.
    pub(crate) fn replace_tokens(&mut self, index: Index) {
        bug!(RestoreKeepsFencingTokens => return);
        for (key, grant) in self.claims.clone().iter() {
            self.claims.insert(key.clone(), Grant { token: index.0, ..grant.clone() });
        }
    }

    pub(crate) fn expire(&mut self, now: LogTime) {
        self.claims.expire(now);
    }

    pub(crate) fn next_expiry(&self) -> Option<LogTime> {
        self.claims.next_expiry()
    }

    /// Returns whether the claim on `key` has this token and is unexpired at log time `now`.
    pub(crate) fn is_valid(&self, key: &[u8], token: u64, now: LogTime) -> bool {
        bug!(FenceIgnoresExpiry => return self.get(key).is_some_and(|it| it.token == token));
        self.claims.get(key).is_some_and(|grant| grant.token == token && now.0 < grant.expires)
    }

    /// Returns the claim on `key`. The claim may have expired, because only a later entry removes
    /// it.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Grant> {
        self.claims.get(key)
    }

    /// Returns the claims in key order, beginning at `start`. Some may have expired.
    pub(crate) fn range(&self, start: Bound<&[u8]>) -> impl Iterator<Item = (&Vec<u8>, &Grant)> {
        self.claims.range(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn claim(key: &str, member: u64, holder: u64, duration_ms: u64) -> Command {
        Command::Claim { key: key.into(), member, holder, duration_ms }
    }

    fn renew(key: &str, token: u64, duration_ms: u64) -> Command {
        Command::Renew { key: key.into(), token, duration_ms }
    }

    fn release(key: &str, token: u64) -> Command {
        Command::Release { key: key.into(), token }
    }

    fn granted(token: u64) -> Reply {
        Reply::Granted { token }
    }

    #[test]
    fn key_is_regranted_only_after_claim_ends() {
        let mut claims = ClaimTable::default();
        let mut apply = |index, now, command| claims.apply(command, Index(index), LogTime(now));
        assert_eq!(apply(5, 100, claim("k", 1, 11, 50)), granted(5));
        let held =
            |duration_ms| Reply::HeldByOther { member: 1, token: 5, remaining_ms: duration_ms };
        assert_eq!(apply(6, 120, claim("k", 2, 22, 50)), held(30));
        assert_eq!(apply(7, 120, claim("other", 2, 22, 50)), granted(7));
        // Two claims by the same member are independent of each other.
        assert_eq!(apply(8, 149, claim("k", 1, 12, 50)), held(1));
        assert_eq!(apply(9, 150, claim("k", 2, 22, 50)), granted(9));
        assert_eq!(apply(10, 151, renew("k", 5, 50)), Reply::NotHeld);
        assert_eq!(apply(11, 199, renew("k", 9, 50)), granted(9));
        assert_eq!(
            apply(12, 248, claim("k", 1, 13, 50)),
            Reply::HeldByOther { member: 2, token: 9, remaining_ms: 1 }
        );
        assert_eq!(apply(13, 248, release("k", 5)), Reply::NotHeld, "the claim has another token");
        assert_eq!(apply(14, 248, renew("k", 9, 50)), granted(9));
        assert_eq!(apply(15, 248, release("k", 9)), Reply::NotHeld);
        assert_eq!(apply(16, 248, claim("k", 1, 13, 50)), granted(16));
    }

    #[test]
    fn retry_gets_same_token() {
        let mut claims = ClaimTable::default();
        for (index, now) in [(5, 100), (6, 130)] {
            let reply = claims.apply(claim("k", 1, 11, 50), Index(index), LogTime(now));
            assert_eq!(reply, granted(5));
        }
        assert!(claims.is_valid(b"k", 5, LogTime(179)), "counted from the retry");
        assert!(!claims.is_valid(b"k", 5, LogTime(180)));
        // Another member with the same random number is a different holder.
        let other = claims.apply(claim("k", 2, 11, 50), Index(7), LogTime(131));
        assert!(matches!(other, Reply::HeldByOther { member: 1, .. }), "{other:?}");
    }

    #[test]
    fn renewal_never_shortens_claim() {
        let mut claims = ClaimTable::default();
        let mut apply = |index, now, command| claims.apply(command, Index(index), LogTime(now));
        assert_eq!(apply(5, 100, claim("k", 1, 11, 50)), granted(5));
        assert_eq!(apply(6, 110, renew("k", 5, 10)), granted(5));
        assert_eq!(apply(7, 111, claim("k", 1, 11, 10)), granted(5));
        let held = Reply::HeldByOther { member: 1, token: 5, remaining_ms: 1 };
        assert_eq!(apply(8, 149, claim("k", 2, 22, 50)), held);
        assert_eq!(apply(9, 149, renew("k", 5, 90)), granted(5));
        let held = Reply::HeldByOther { member: 1, token: 5, remaining_ms: 89 };
        assert_eq!(apply(10, 150, claim("k", 2, 22, 50)), held);
    }

    #[test]
    fn fence_needs_current_unexpired_token() {
        let mut claims = ClaimTable::default();
        claims.apply(claim("k", 1, 11, 50), Index(5), LogTime(100));
        assert!(claims.is_valid(b"k", 5, LogTime(149)));
        assert!(!claims.is_valid(b"k", 5, LogTime(150)), "expired, though still in the table");
        assert!(!claims.is_valid(b"k", 4, LogTime(149)) && !claims.is_valid(b"j", 5, LogTime(149)));
        claims.apply(claim("k", 2, 22, 50), Index(8), LogTime(150));
        assert!(!claims.is_valid(b"k", 5, LogTime(150)) && claims.is_valid(b"k", 8, LogTime(150)));
    }

    #[test]
    fn expired_and_released_claims_are_removed() {
        let mut claims = ClaimTable::default();
        claims.apply(claim("k", 1, 11, 50), Index(5), LogTime(100));
        claims.apply(claim("j", 1, 12, 60), Index(6), LogTime(100));
        assert_eq!((claims.next_expiry(), claims.claims.bytes()), (Some(LogTime(150)), 2));
        claims.expire(LogTime(150));
        assert_eq!((claims.next_expiry(), claims.claims.len()), (Some(LogTime(160)), 1));
        claims.apply(release("j", 6), Index(7), LogTime(151));
        assert_eq!(claims, ClaimTable::default());
    }

    #[test]
    fn full_table_rejects_claims_but_renews() {
        let mut claims = ClaimTable::default();
        let claims_max = u64::try_from(CLAIMS_MAX).unwrap();
        for number in 1..=claims_max {
            let reply =
                claims.apply(claim(&number.to_string(), 1, number, 50), Index(number), LogTime(0));
            assert_eq!(reply, granted(number));
        }
        let full = claims.apply(claim("k", 1, 0, 50), Index(claims_max + 1), LogTime(0));
        assert_eq!(full, Reply::Full);
        assert_eq!(claims.apply(renew("7", 7, 90), Index(claims_max + 2), LogTime(1)), granted(7));
        assert_eq!(
            claims.apply(claim("k", 1, 0, 50), Index(claims_max + 3), LogTime(50)),
            granted(claims_max + 3)
        );
        let mut claims = ClaimTable::default();
        let long = |number: usize| format!("{number:0>256}");
        let fits = usize::try_from(CLAIM_KEYS_BYTES_MAX).unwrap() / 256;
        for number in 0..fits {
            claims.apply(claim(&long(number), 1, 1, 50), Index(1), LogTime(0));
        }
        assert_eq!(claims.claims.len(), fits);
        assert_eq!(claims.apply(claim("k", 1, 1, 50), Index(2), LogTime(0)), Reply::Full);
    }

    #[test]
    fn malformed_command_changes_nothing() {
        let mut claims = ClaimTable::default();
        let long = "k".repeat(Placement::KEY_BYTES_MAX + 1);
        for command in [
            claim("", 1, 1, 50),
            claim(&long, 1, 1, 50),
            claim("k", 1, 1, 0),
            claim("k", 1, 1, CLAIM_MS_MAX + 1),
            renew("k", 1, 0),
            release("", 1),
        ] {
            assert_eq!(claims.apply(command, Index(1), LogTime(0)), Reply::Malformed);
        }
        assert_eq!(claims, ClaimTable::default());
    }

    #[derive(Clone, Debug)]
    enum Step {
        Claim { key: u8, holder: u8, duration_ms: u64 },
        Renew { token: u64, duration_ms: u64 },
        Release { token: u64 },
        Wait { duration_ms: u64 },
        Restore,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0..3_u8, 0..4_u8, 1..40_u64).prop_map(|(key, holder, duration_ms)| Step::Claim {
                key,
                holder,
                duration_ms
            }),
            (0..60_u64, 1..40_u64)
                .prop_map(|(token, duration_ms)| Step::Renew { token, duration_ms }),
            (0..60_u64).prop_map(|token| Step::Release { token }),
            (1..60_u64).prop_map(|duration_ms| Step::Wait { duration_ms }),
            Just(Step::Restore),
        ]
    }

    proptest! {
        /// Compares the table with a model of all grants: a key never has two valid tokens at the
        /// same
        /// log time, and a key's tokens only increase.
        #[test]
        fn claims_are_mutually_exclusive(steps in proptest::collection::vec(step(), 1..60)) {
            let mut claims = ClaimTable::default();
            let mut now = 0;
            // For each token: the key, and the latest expiry time that was granted.
            let mut grants = BTreeMap::<u64, (u8, u64)>::new();
            for (index, step) in (1..).zip(steps) {
                let name = |key: u8| vec![b'a' + key];
                let (command, key, duration_ms) = match step {
                    Step::Wait { duration_ms } => { now += duration_ms; continue }
                    Step::Restore => {
                        let bytes = postcard::to_stdvec(&claims).unwrap();
                        let restored: ClaimTable = postcard::from_bytes(&bytes).unwrap();
                        prop_assert_eq!(&restored, &claims);
                        claims = restored;
                        continue;
                    }
                    Step::Claim { key, holder, duration_ms } => {
                        let (member, holder) = (u64::from(holder % 2), u64::from(holder));
                        let claim = Command::Claim { key: name(key), member, holder, duration_ms };
                        (claim, key, duration_ms)
                    }
                    Step::Renew { token, duration_ms } => {
                        let key = grants.get(&token).map_or(0, |grant| grant.0);
                        (Command::Renew { key: name(key), token, duration_ms }, key, duration_ms)
                    }
                    Step::Release { token } => {
                        let Some((key, _)) = grants.get(&token).copied() else { continue };
                        let release = Command::Release { key: name(key), token };
                        claims.apply(release, Index(index), LogTime(now));
                        grants.get_mut(&token).unwrap().1 = now;
                        continue;
                    }
                };
                let reply = claims.apply(command, Index(index), LogTime(now));
                if let Reply::Granted { token } = reply {
                    let newest = grants.iter().rfind(|(_, grant)| grant.0 == key).map(|(t, _)| *t);
                    prop_assert!(newest.is_none_or(|newest| newest <= token), "tokens grow");
                    let before = grants.get(&token).map_or(0, |grant| grant.1);
                    grants.insert(token, (key, before.max(now + duration_ms)));
                }
                for key in 0..3 {
                    let held = |(token, grant): (&u64, &(u8, u64))| {
                        let is_valid = claims.is_valid(&name(key), *token, LogTime(now));
                        assert_eq!(is_valid, grant.0 == key && now < grant.1, "{token}: {grant:?}");
                        usize::from(is_valid)
                    };
                    prop_assert!(grants.iter().map(held).sum::<usize>() <= 1);
                }
            }
        }
    }
}
