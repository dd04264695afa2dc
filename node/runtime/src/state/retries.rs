//! Exactly once: `Retries` keeps the replies to commands, so that a retry is answered and not
//! applied again (paper §8, thesis §6.3). It is part of the replicated state: every member fills it
//! from the same log and forgets by log time, so all treat the same retry alike.
//!
//! A retry is recognised in one of two ways:
//!
//! - by a *key* that its caller chose. The reply is kept for the key's retention.
//! - by its number in a *session*. The entry that opens a session also names it, by its index, so
//!   no two sessions have the same name. Each command says up to which number its client has been
//!   answered: those replies are forgotten. A session that is not used for its retention expires.

use crate::state::answer::Failed;
use crate::state::envelope::{Key, SessionPlace};
use crate::state::expiring::{Entry, Expiring};
use crate::state::tree::Tree;
use bytes::Bytes;
use holm_raft_core::{Index, LogTime};
use serde::{Deserialize, Serialize};

// These limits are part of the replicated behaviour: not settings.

/// `idempotency_keys_max`: the most keys that are remembered at a time.
pub const IDEMPOTENCY_KEYS_MAX: usize = 250_000;
/// `idempotency_bytes_max`: the most bytes that keys and their replies take, with [`KEY_BYTES`]
/// for each.
const IDEMPOTENCY_BYTES_MAX: u64 = 64 << 20;
/// `sessions_max`: the most sessions at a time.
const SESSIONS_MAX: usize = 100_000;
/// `session_replies_max`: the most replies that one session keeps.
pub(crate) const SESSION_REPLIES_MAX: usize = 256;
/// `session_bytes_max`: the most bytes that the replies of all sessions take, with [`REPLY_BYTES`]
/// for each.
const SESSION_BYTES_MAX: u64 = 64 << 20;

/// What a key weighs besides itself and its reply.
const KEY_BYTES: u64 = 64;
/// What a session's reply weighs besides its bytes.
const REPLY_BYTES: u64 = 32;

/// The replies that are kept. Snapshots hold them in this order. Keys and replies are `Bytes`,
/// because serde would encode a `Vec` one byte at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retries {
    pub(super) keys: Expiring<Bytes, Keyed>,
    /// By the index of the entry that opened each.
    pub(super) sessions: Expiring<u64, Session>,
}

/// The reply to a command that was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FirstReply {
    /// Encoded with postcard.
    pub(crate) reply: Bytes,
    /// Where the command was applied.
    pub(crate) index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Keyed {
    /// The command's.
    fingerprint: [u8; 16],
    first: FirstReply,
    /// In log time.
    expires: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    /// The client has been answered up to this number.
    answered: u64,
    /// By their commands' numbers, all above `answered`.
    replies: Tree<u64, FirstReply>,
    /// How long it is kept after a command, in milliseconds of log time.
    retention: u64,
    /// In log time.
    expires: u64,
}

impl FirstReply {
    fn new(reply: Vec<u8>, index: Index) -> Self {
        Self { reply: reply.into_boxed_slice().into(), index: index.0 }
    }
}

impl Entry<Bytes> for Keyed {
    fn forgotten(&self) -> u64 {
        self.expires
    }

    fn weight(&self, key: &Bytes) -> u64 {
        (key.len() + self.first.reply.len()) as u64 + KEY_BYTES
    }
}

impl Entry<u64> for Session {
    fn forgotten(&self) -> u64 {
        self.expires
    }

    fn weight(&self, _: &u64) -> u64 {
        self.replies.values().map(weight).sum()
    }
}

fn weight(first: &FirstReply) -> u64 {
    first.reply.len() as u64 + REPLY_BYTES
}

/// The first reply if the command was applied before, `None` if it is new and to be applied now,
/// or why it is refused.
type Known = Result<Option<FirstReply>, Failed>;

impl Retries {
    /// Looks up a command that has a key.
    pub(crate) fn find(&mut self, key: &Key, now: LogTime) -> Known {
        self.keys.expire(now);
        match self.keys.get(&key.bytes[..]) {
            Some(known) if known.fingerprint == key.fingerprint => Ok(Some(known.first.clone())),
            Some(_) => Err(Failed::KeyReused),
            None => self.limit_reached().map_or(Ok(None), |limit| Err(Failed::KeysFull { limit })),
        }
    }

    /// The limit that refuses new keys, if one is reached.
    fn limit_reached(&self) -> Option<&'static str> {
        if self.keys.len() >= IDEMPOTENCY_KEYS_MAX {
            Some("idempotency_keys_max")
        } else if self.keys.bytes() >= IDEMPOTENCY_BYTES_MAX {
            Some("idempotency_bytes_max")
        } else {
            None
        }
    }

    /// Keeps the reply to a command that has a key.
    pub fn remember(&mut self, key: &Key, now: LogTime, reply: Vec<u8>, index: Index) {
        let expires = now.0.saturating_add(key.retention);
        let first = FirstReply::new(reply, index);
        let keyed = Keyed { fingerprint: key.fingerprint, first, expires };
        // A copy, or it would keep the memory of a whole batch of entries.
        self.keys.insert(Bytes::copy_from_slice(&key.bytes), keyed);
    }

    /// Opens the session that the entry at this index asks for.
    pub(crate) fn open_session(
        &mut self,
        index: Index,
        now: LogTime,
        retention: u64,
    ) -> Result<(), Failed> {
        self.sessions.expire(now);
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(Failed::SessionsFull { limit: "sessions_max" });
        }
        let expires = now.0.saturating_add(retention);
        let session = Session { answered: 0, replies: Tree::default(), retention, expires };
        self.sessions.insert(index.0, session);
        Ok(())
    }

    /// Looks up a command of a session, and forgets the replies that its client has had.
    pub(crate) fn find_in_session(&mut self, place: &SessionPlace, now: LogTime) -> Known {
        self.sessions.expire(now);
        let known = self.sessions.change(&place.session.0, |session, bytes| {
            session.expires = now.0.saturating_add(session.retention);
            session.answered = session.answered.max(place.answered);
            while session.replies.first().is_some_and(|(number, _)| *number <= session.answered) {
                let (_, had) = session.replies.pop_first().expect("looked at above");
                *bytes -= weight(&had);
            }
            if place.number <= session.answered {
                // The client has stopped waiting for it, and its outcome is no longer known.
                return Err(Failed::Unknown);
            }
            let limit = match session.replies.get(&place.number) {
                Some(first) => return Ok(Some(first.clone())),
                None if session.replies.len() >= SESSION_REPLIES_MAX => "session_replies_max",
                None if *bytes >= SESSION_BYTES_MAX => "session_bytes_max",
                None => return Ok(None),
            };
            Err(Failed::SessionsFull { limit })
        });
        known.unwrap_or(Err(Failed::SessionExpired))
    }

    /// Keeps the reply to a command of a session.
    pub(crate) fn remember_in_session(
        &mut self,
        place: &SessionPlace,
        reply: Vec<u8>,
        index: Index,
    ) {
        let remembered = self.sessions.change(&place.session.0, |session, bytes| {
            let first = FirstReply::new(reply, index);
            *bytes += weight(&first);
            session.replies.insert(place.number, first);
        });
        remembered.expect("find_in_session found it");
    }

    /// Whether at most a twentieth of the room for keys is left.
    pub fn is_scarce(&self) -> bool {
        self.keys.len() >= IDEMPOTENCY_KEYS_MAX / 20 * 19 || self.bytes_until_scarce() == 0
    }

    /// How many more bytes of keys and replies fit until only a twentieth of the table is left.
    pub fn bytes_until_scarce(&self) -> u64 {
        (IDEMPOTENCY_BYTES_MAX / 20 * 19).saturating_sub(self.keys.bytes())
    }

    /// Whether a new key would be refused.
    pub fn is_full(&self) -> bool {
        self.limit_reached().is_some()
    }

    /// In how many milliseconds the next key is forgotten.
    pub fn frees_in(&self, now: LogTime) -> u64 {
        self.keys.due().map_or(0, |due| due.0.saturating_sub(now.0))
    }

    /// Whether a command with this key was applied, and its reply is kept.
    pub fn knows(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }
}

#[cfg(test)]
mod tests;
