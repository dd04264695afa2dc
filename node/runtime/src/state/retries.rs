//! Exactly-once semantics. `RetryCache` stores the replies to applied commands, so that a retry
//! gets the original reply and is not applied again (Raft paper §8, thesis §6.3). The cache is
//! replicated state: every member fills it from the same log and expires entries by log time, so
//! all members treat a retry identically.
//!
//! A retry is recognized in one of two ways:
//!
//! - By an *idempotency key* that the caller chose. The reply is cached for the key's retention
//!   period.
//! - By its sequence number in a *client session*. A session's id is the index of the entry that
//!   opened it, so ids are unique. Each command acknowledges the replies up to some sequence
//!   number, which are then dropped. A session expires if it is unused for its retention period.

use crate::state::envelope::{Dedup, Fingerprint, IdempotencyKey, SessionPosition};
use crate::state::reply::RequestError;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Index, LogTime, bug};
use holm_state::collections::expiring::{Entry, Expiring};
use holm_state::collections::small_bytes::SmallBytes;
use holm_state::collections::tree::Tree;
use serde::{Deserialize, Serialize};

// All members must enforce the same limits, so these limits are not configurable.

/// `idempotency_keys_max`: the maximum number of cached idempotency keys.
pub const IDEMPOTENCY_KEYS_MAX: usize = 250_000;
/// `idempotency_bytes_max`: the maximum total size of keys and their replies, including
/// [`KEY_OVERHEAD_BYTES`] per key.
const IDEMPOTENCY_BYTES_MAX: u64 = 64 << 20;
/// `sessions_max`: the maximum number of open client sessions.
const SESSIONS_MAX: usize = 100_000;
/// `session_replies_max`: the maximum number of unacknowledged replies in one session.
pub(crate) const SESSION_REPLIES_MAX: usize = 256;
/// `session_bytes_max`: the maximum total size of the replies of all sessions, including
/// [`REPLY_OVERHEAD_BYTES`] per reply.
const SESSION_BYTES_MAX: u64 = 64 << 20;

/// 95% of each limit on idempotency keys, from which the cache counts as nearly full.
const NEARLY_FULL_KEYS: usize = IDEMPOTENCY_KEYS_MAX / 20 * 19;
const NEARLY_FULL_BYTES: u64 = IDEMPOTENCY_BYTES_MAX / 20 * 19;

/// The largest reply that stays in a full cache, in bytes.
const RETAINED_REPLY_BYTES_MAX: usize = 1 << 20;

/// The bytes charged for each idempotency key in addition to the key and its reply.
const KEY_OVERHEAD_BYTES: u64 = 64;
/// The bytes charged for each session reply in addition to the reply itself.
const REPLY_OVERHEAD_BYTES: u64 = 32;

/// The cached replies for idempotency keys and client sessions. Snapshots store the fields in this
/// order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryCache {
    pub(super) keys: Expiring<SmallBytes, KeyedReply>,
    /// Sessions by id, which is the index of the entry that opened the session.
    pub(super) sessions: Expiring<u64, Session>,
}

/// The cached reply from the first execution of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachedReply {
    /// The reply, encoded with postcard.
    pub(crate) reply: SmallBytes,
    /// The log index at which the command was applied.
    pub(crate) index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyedReply {
    /// The digest of the command that used this key.
    fingerprint: Fingerprint,
    cached: CachedReply,
    /// The log time at which the key expires, in milliseconds.
    expires: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    /// The client has acknowledged all replies up to this sequence number.
    acknowledged: u64,
    /// The cached replies by sequence number. All numbers are above `acknowledged`.
    replies: Tree<u64, CachedReply>,
    /// The time for which the session is kept after each command, in milliseconds of log time.
    retention: u64,
    /// The log time at which the session expires, in milliseconds.
    expires: u64,
}

impl CachedReply {
    fn new(reply: Vec<u8>, index: Index) -> Self {
        Self { reply: SmallBytes::new(&reply), index: index.0 }
    }

    fn is_large(&self) -> bool {
        bug!(LargeRepliesKept => return false);
        limit::is_exceeded(Limit::RetainedReplyBytes, self.reply.len(), RETAINED_REPLY_BYTES_MAX)
    }
}

impl Entry<SmallBytes> for KeyedReply {
    fn expires_at(&self) -> u64 {
        self.expires
    }

    fn weight(&self, key: &SmallBytes) -> u64 {
        (key.len() + self.cached.reply.len()) as u64 + KEY_OVERHEAD_BYTES
    }
}

impl Entry<u64> for Session {
    fn expires_at(&self) -> u64 {
        self.expires
    }

    fn weight(&self, _: &u64) -> u64 {
        self.replies.values().map(reply_weight).sum()
    }
}

fn reply_weight(cached: &CachedReply) -> u64 {
    cached.reply.len() as u64 + REPLY_OVERHEAD_BYTES
}

/// The result of a cache lookup: the cached reply if the command was already applied, `None` if the
/// command is new and must be applied, or the reason for rejecting the command.
type Lookup = Result<Option<CachedReply>, RequestError>;

impl RetryCache {
    /// Looks up a command by its idempotency key, after removing expired keys. Fails if the key
    /// belongs to another command, or if the key is new and the cache is full.
    pub(crate) fn find(&mut self, key: &IdempotencyKey, now: LogTime) -> Lookup {
        limit::is_hit(Limit::IdempotencyRetention, self.keys.expire(now) > 0);
        let found = self.keys.get(&SmallBytes::new(&key.bytes));
        bug!(NewKeyGetsOtherReply => if let Some((_, entry)) = self.keys.first() {
            return Ok(Some(entry.cached.clone()));
        });
        bug!(ReusedKeyAccepted => if let Some(entry) = found {
            return Ok(Some(entry.cached.clone()));
        });

        match found {
            Some(entry) if entry.fingerprint == key.fingerprint => Ok(Some(entry.cached.clone())),
            Some(_) => Err(RequestError::KeyReused),
            None => {
                self.limit_reached().map_or(Ok(None), |limit| Err(RequestError::KeysFull { limit }))
            }
        }
    }

    /// Returns the limit that prevents new keys, if any limit is reached.
    fn limit_reached(&self) -> Option<Limit> {
        if limit::is_reached(Limit::IdempotencyKeys, self.keys.len(), IDEMPOTENCY_KEYS_MAX) {
            Some(Limit::IdempotencyKeys)
        } else if limit::is_reached(
            Limit::IdempotencyBytes,
            self.keys.bytes(),
            IDEMPOTENCY_BYTES_MAX,
        ) {
            Some(Limit::IdempotencyBytes)
        } else {
            None
        }
    }

    /// Caches the reply to a command under its idempotency key.
    pub fn insert(&mut self, key: &IdempotencyKey, now: LogTime, reply: Vec<u8>, index: Index) {
        let expires = now.0.saturating_add(key.retention);
        let cached = CachedReply::new(reply, index);
        let keyed = KeyedReply { fingerprint: key.fingerprint, cached, expires };
        self.keys.insert(SmallBytes::new(&key.bytes), keyed);
    }

    /// Opens a client session whose id is `index`, the index of the opening entry.
    pub(crate) fn open_session(
        &mut self,
        index: Index,
        now: LogTime,
        retention: u64,
    ) -> Result<(), RequestError> {
        self.sessions.expire(now);
        if limit::is_reached(Limit::Sessions, self.sessions.len(), SESSIONS_MAX) {
            return Err(RequestError::SessionsFull { limit: Limit::Sessions });
        }

        let expires = now.0.saturating_add(retention);
        let session = Session { acknowledged: 0, replies: Tree::default(), retention, expires };
        self.sessions.insert(index.0, session);
        Ok(())
    }

    /// Looks up a command by its position in a client session. Also extends the session and drops
    /// the replies that the command acknowledges. Fails if the session has expired or a limit is
    /// reached.
    pub(crate) fn find_in_session(&mut self, position: &SessionPosition, now: LogTime) -> Lookup {
        limit::is_hit(Limit::SessionRetention, self.sessions.expire(now) > 0);

        // `bytes` is the total size of all sessions' replies.
        let lookup = self.sessions.modify(&position.session.0, |session, bytes| {
            session.expires = now.0.saturating_add(session.retention);

            session.acknowledged = session.acknowledged.max(position.acknowledged);
            while session.replies.first().is_some_and(|(number, _)| *number <= session.acknowledged)
            {
                let (_, dropped) =
                    session.replies.pop_first().expect("checked by the loop condition");
                *bytes -= reply_weight(&dropped);
            }

            if position.number <= session.acknowledged {
                // The client has stopped waiting for this command, and its outcome is no longer
                // known.
                return Err(RequestError::Unknown);
            }
            if let Some(cached) = session.replies.get(&position.number) {
                return Ok(Some(cached.clone()));
            }

            // The command is new, so its reply will need space.
            let count = session.replies.len();
            if limit::is_reached(Limit::SessionReplies, count, SESSION_REPLIES_MAX) {
                return Err(RequestError::SessionsFull { limit: Limit::SessionReplies });
            }
            if limit::is_reached(Limit::SessionBytes, *bytes, SESSION_BYTES_MAX) {
                return Err(RequestError::SessionsFull { limit: Limit::SessionBytes });
            }
            Ok(None)
        });
        lookup.unwrap_or(Err(RequestError::SessionExpired))
    }

    /// Caches the reply to a command in its client session, which must exist.
    pub(crate) fn insert_in_session(
        &mut self,
        position: &SessionPosition,
        reply: Vec<u8>,
        index: Index,
    ) {
        let result = self.sessions.modify(&position.session.0, |session, bytes| {
            let cached = CachedReply::new(reply, index);
            *bytes += reply_weight(&cached);
            session.replies.insert(position.number, cached);
        });
        result.expect("the session was looked up before the command was applied");
    }

    /// Empties the large replies, whose retries then fail with `ReplyLost`. Returns their number.
    pub(crate) fn evict_large_replies(&mut self) -> usize {
        let mut count = 0;
        let mut evict = |cached: &mut CachedReply, bytes: &mut u64| {
            *bytes -= cached.reply.len() as u64;
            cached.reply = SmallBytes::new(&[]);
            count += 1;
        };

        // Iterate over a copy, because the loops modify the cache.
        let Self { keys, sessions } = self.clone();
        for (key, _) in keys.iter().filter(|(_, entry)| entry.cached.is_large()) {
            self.keys.modify(key, |entry, bytes| evict(&mut entry.cached, bytes));
        }
        for (id, session) in sessions.iter() {
            for (number, _) in session.replies.iter().filter(|(_, cached)| cached.is_large()) {
                self.sessions.modify(id, |session, bytes| {
                    evict(session.replies.get_mut(number).expect("it is in the copy"), bytes);
                });
            }
        }
        count
    }

    /// Returns whether the keys or the sessions have reached their limit in bytes.
    pub(crate) fn is_out_of_bytes(&self) -> bool {
        self.keys.bytes() >= limit::value(Limit::IdempotencyBytes, IDEMPOTENCY_BYTES_MAX)
            || self.sessions.bytes() >= limit::value(Limit::SessionBytes, SESSION_BYTES_MAX)
    }

    /// Returns whether the idempotency keys have reached 95% of their limit, in count or in bytes.
    pub fn is_nearly_full(&self) -> bool {
        self.keys.len() >= NEARLY_FULL_KEYS || self.bytes_until_nearly_full() == 0
    }

    /// Returns the number of bytes that can be added before the keys reach 95% of their byte limit.
    pub fn bytes_until_nearly_full(&self) -> u64 {
        NEARLY_FULL_BYTES.saturating_sub(self.keys.bytes())
    }

    /// Returns whether a new idempotency key would be rejected.
    pub fn is_full(&self) -> bool {
        self.limit_reached().is_some()
    }

    /// Returns the milliseconds from `now` until the next key expires, or 0 if there are no keys.
    pub fn next_expiry_in_ms(&self, now: LogTime) -> u64 {
        self.keys.next_expiry().map_or(0, |expiry| expiry.0.saturating_sub(now.0))
    }

    /// Returns whether a command with this deduplication mode would find a cached reply.
    pub(crate) fn has_reply(&self, dedup: &Dedup) -> bool {
        match dedup {
            Dedup::Keyed(key) => self.contains_key(&key.bytes),
            Dedup::InSession(position) => (self.sessions.get(&position.session.0))
                .is_some_and(|session| session.replies.contains_key(&position.number)),
            Dedup::None | Dedup::Idempotent | Dedup::OpensSession { .. } => false,
        }
    }

    /// Returns the fingerprint of the command that has used this idempotency key.
    pub(crate) fn fingerprint_of(&self, key: &[u8]) -> Option<Fingerprint> {
        self.keys.get(&SmallBytes::new(key)).map(|entry| entry.fingerprint)
    }

    /// Returns whether a reply is cached under this idempotency key.
    pub fn contains_key(&self, key: &[u8]) -> bool {
        self.keys.contains_key(&SmallBytes::new(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn restored(cache: &RetryCache) -> RetryCache {
        let bytes = postcard::to_stdvec(cache).unwrap();
        let restored: RetryCache = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(&restored, cache);
        restored
    }

    fn cached(reply: u8, index: u64) -> Lookup {
        Ok(Some(CachedReply { reply: SmallBytes::new(&[reply]), index }))
    }

    fn key(name: impl Into<Bytes>, fingerprint: u8) -> IdempotencyKey {
        IdempotencyKey { bytes: name.into(), fingerprint: [fingerprint; 16], retention: 100 }
    }

    fn numbered(number: usize) -> IdempotencyKey {
        key(format!("{number:08}"), 1)
    }

    #[test]
    fn retry_gets_cached_reply() {
        let mut cache = RetryCache::default();
        assert_eq!(cache.find(&key("a", 1), LogTime(5)), Ok(None));
        cache.insert(&key("a", 1), LogTime(5), vec![42], Index(7));
        assert_eq!(cache.find(&key("a", 1), LogTime(104)), cached(42, 7));
        assert_eq!(cache.find(&key("a", 2), LogTime(104)), Err(RequestError::KeyReused));
        assert_eq!(cache.find(&key("b", 1), LogTime(104)), Ok(None));
    }

    #[test]
    fn key_expires_after_retention() {
        let mut cache = RetryCache::default();
        cache.insert(&key("a", 1), LogTime(5), vec![1], Index(1));
        for mut cache in [restored(&cache), cache] {
            assert_eq!(cache.find(&key("a", 1), LogTime(104)), cached(1, 1));
            assert_eq!(cache.find(&key("a", 1), LogTime(105)), Ok(None));
            assert_eq!(cache, RetryCache::default(), "nothing is left of it");
        }
    }

    #[test]
    fn full_cache_still_serves_known_keys() {
        let mut cache = RetryCache::default();
        for number in 0..IDEMPOTENCY_KEYS_MAX {
            cache.insert(&numbered(number), LogTime(1), vec![1], Index(1));
        }
        let full = Err(RequestError::KeysFull { limit: Limit::IdempotencyKeys });
        assert_eq!(cache.find(&numbered(IDEMPOTENCY_KEYS_MAX), LogTime(1)), full);
        assert_eq!(cache.find(&numbered(0), LogTime(1)), cached(1, 1));
        assert_eq!(cache.find(&numbered(0), LogTime(101)), Ok(None), "all expired");
        assert_eq!(cache, RetryCache::default());
    }

    #[test]
    fn byte_limit_frees_up_on_expiry() {
        let mut cache = RetryCache::default();
        let reply = vec![0; 1 << 20];
        for (number, now) in (0..64).zip(1..) {
            assert_eq!(cache.find(&numbered(number), LogTime(now)), Ok(None));
            cache.insert(&numbered(number), LogTime(now), reply.clone(), Index(1));
        }
        let full = Err(RequestError::KeysFull { limit: Limit::IdempotencyBytes });
        assert_eq!(cache.find(&numbered(64), LogTime(64)), full);
        let mut restored = restored(&cache);
        assert_eq!(restored.find(&numbered(64), LogTime(64)), full);
        assert_eq!(restored.find(&numbered(64), LogTime(101)), Ok(None));
    }

    fn position(number: u64, acknowledged: u64) -> SessionPosition {
        SessionPosition { session: Index(7), number, acknowledged }
    }

    fn cache_with_session() -> RetryCache {
        let mut cache = RetryCache::default();
        assert_eq!(cache.open_session(Index(7), LogTime(0), 100), Ok(()));
        cache
    }

    fn session_full(limit: Limit) -> Lookup {
        Err(RequestError::SessionsFull { limit })
    }

    #[test]
    fn session_caches_reply_until_acknowledged() {
        let mut cache = cache_with_session();
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(1)), Ok(None));
        cache.insert_in_session(&position(1, 0), vec![42], Index(9));
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(2)), cached(42, 9));
        assert_eq!(cache.find_in_session(&position(3, 1), LogTime(3)), Ok(None));
        let late = cache.find_in_session(&position(1, 0), LogTime(4));
        assert_eq!(late, Err(RequestError::Unknown), "it was acknowledged");
        assert_eq!(
            cache.find_in_session(&position(2, 1), LogTime(5)),
            Ok(None),
            "commands overtake"
        );
        assert_eq!(cache.sessions.bytes(), 0);
    }

    #[test]
    fn command_with_evicted_reply_still_counts_as_applied() {
        let mut cache = cache_with_session();
        let large = vec![0; RETAINED_REPLY_BYTES_MAX + 1];
        cache.insert(&key("a", 1), LogTime(0), large.clone(), Index(8));
        cache.insert_in_session(&position(1, 0), large, Index(9));
        assert_eq!(cache.evict_large_replies(), 2);

        let evicted = |index| Ok(Some(CachedReply { reply: SmallBytes::new(&[]), index }));
        assert_eq!(cache.find(&key("a", 1), LogTime(1)), evicted(8));
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(1)), evicted(9));
    }

    #[test]
    fn idle_session_expires_permanently() {
        let mut cache = cache_with_session();
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(99)), Ok(None));
        cache.insert_in_session(&position(1, 0), vec![1], Index(9));
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(198)), cached(1, 9));
        let expired = Err(RequestError::SessionExpired);
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(298)), expired);
        let another = cache.open_session(Index(8), LogTime(298), 100);
        assert_eq!(another, Ok(()), "another entry opens another one");
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(299)), expired);
        assert_eq!(cache.sessions.bytes(), 0);
    }

    #[test]
    fn unacknowledged_replies_are_bounded() {
        let mut cache = cache_with_session();
        for number in 1..=SESSION_REPLIES_MAX as u64 {
            assert_eq!(cache.find_in_session(&position(number, 0), LogTime(1)), Ok(None));
            cache.insert_in_session(&position(number, 0), vec![0], Index(number));
        }
        let full = session_full(Limit::SessionReplies);
        assert_eq!(cache.find_in_session(&position(1_000, 0), LogTime(1)), full);
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(1)), cached(0, 1));
        let after_ack = cache.find_in_session(&position(1_000, 1), LogTime(1));
        assert_eq!(after_ack, Ok(None), "one less is kept");
    }

    #[test]
    fn sessions_are_bounded() {
        let mut cache = RetryCache::default();
        for index in 0..SESSIONS_MAX as u64 {
            assert_eq!(cache.open_session(Index(index), LogTime(index), u64::MAX), Ok(()));
        }
        let full = Err(RequestError::SessionsFull { limit: Limit::Sessions });
        assert_eq!(cache.open_session(Index(1 << 40), LogTime(1 << 20), 1), full);
    }

    #[test]
    fn session_reply_bytes_are_bounded() {
        let mut cache = cache_with_session();
        assert_eq!(cache.open_session(Index(8), LogTime(0), 100), Ok(()));
        let large = usize::try_from(SESSION_BYTES_MAX).unwrap();
        assert_eq!(cache.find_in_session(&position(1, 0), LogTime(1)), Ok(None));
        cache.insert_in_session(&position(1, 0), vec![0; large], Index(9));
        let other = SessionPosition { session: Index(8), number: 1, acknowledged: 0 };
        let full = session_full(Limit::SessionBytes);
        assert_eq!(cache.find_in_session(&other, LogTime(1)), full);
        let next = cache.find_in_session(&position(2, 1), LogTime(1));
        assert_eq!(next, Ok(None), "the first was acknowledged");
        assert_eq!(cache.find_in_session(&other, LogTime(1)), Ok(None));
    }

    proptest! {
        /// For any order of commands, each sequence number is treated as new at most once, also
        /// across
        /// snapshot round trips.
        #[test]
        fn sequence_number_applies_at_most_once(
            steps in proptest::collection::vec(
                (1u64..20, 0u64..20, 0u64..40, any::<bool>()),
                1..200,
            )
        ) {
            let (mut cache, mut now, mut applied) = (cache_with_session(), 0, BTreeSet::new());
            for (number, acknowledged, elapsed_ms, is_restored) in steps {
                now += elapsed_ms;
                if is_restored {
                    cache = restored(&cache);
                }
                let position = position(number, acknowledged.min(number - 1));
                if cache.find_in_session(&position, LogTime(now)) == Ok(None) {
                    prop_assert!(applied.insert(number), "{} is new again", number);
                    cache.insert_in_session(&position, vec![1; 3], Index(now));
                }
            }
        }
    }
}
