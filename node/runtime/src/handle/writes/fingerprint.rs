//! Fingerprints, which tell a retry from another command with the same idempotency key.
//!
//! The cluster stores one fingerprint with each key. A command has up to three, and its first
//! attempt uses the first of these that applies:
//!
//! 1. The fingerprint that the caller has supplied.
//! 2. A digest that ignores order, if the command has a hash map or a hash set.
//! 3. The digest of the encoded command.
//!
//! A retry may match any of the three, in the encoding of any state version, because its first
//! attempt may precede an upgrade.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::config::blocking::run_blocking;
use crate::handle::internals::check_key;
use crate::handle::member::deadline::Settings;
use crate::handle::{Deadline, Handle, Node};
use crate::state::envelope::{Body, Dedup, Fingerprint, IdempotencyKey};
use crate::state::reply::AnyApplied;
use bytes::Bytes;
use holm_raft_core::bug;
use holm_state::codec::Downgrade;
use holm_state::digest::digest;
use holm_state::hash::digest_if_unordered;
use serde::Serialize;

/// Keeps the fingerprints of a batch apart from those of a command, whose reply has another type.
const BATCH_PREFIX: &[u8] = b"holm batch ";
/// The largest input that is hashed on the caller's thread, which takes about 0.1 ms.
const INLINE_DIGEST_BYTES_MAX: usize = 32 << 10;

/// A caller's idempotency key, with the fingerprints that need more than the encoded command.
pub(crate) struct CallerKey {
    supplied: Option<Fingerprint>,
    unordered_digest: Option<u64>,
    bytes: Bytes,
}

impl<S: StateMachine> Node<S> {
    /// Returns a handle to the same member, whose proposals with an
    /// [idempotency key](crate::ProposeOptions::key) are compared by `fingerprint` instead of by
    /// their command. Use it if each attempt builds a slightly different command, for example with
    /// the time or a random id, and pass what stays the same, such as the body of the request.
    ///
    /// A retry with the same key and fingerprint gets the original reply. With another fingerprint,
    /// or through a handle that has none, it fails with [`Error::KeyReused`].
    #[must_use]
    pub fn with_fingerprint(&self, fingerprint: impl AsRef<[u8]>) -> Self {
        let fingerprint = Some(digest(fingerprint.as_ref()));
        let settings = Settings { fingerprint, ..self.handle.settings };
        Handle { settings, ..self.handle.clone() }.into_node()
    }

    /// Like [`with_fingerprint`](Self::with_fingerprint), but the key alone identifies a command.
    /// If a key is reused by mistake, the second command is skipped, and gets the first reply.
    #[must_use]
    pub fn without_fingerprint(&self) -> Self {
        self.with_fingerprint("")
    }
}

impl Handle {
    /// Validates the caller's `key`, if there is one, and computes those fingerprints of `command`
    /// that its encoding, `body`, does not determine.
    pub(crate) fn caller_key(
        &self,
        key: Option<Bytes>,
        command: &impl Serialize,
        body: &Body,
    ) -> Result<Option<CallerKey>, Error> {
        let Some(bytes) = key else { return Ok(None) };
        check_key(&bytes)?;

        let supplied = self.settings.fingerprint.map(|hash| derive(body, "holm supplied ", &hash));
        Ok(Some(CallerKey { supplied, unordered_digest: digest_if_unordered(command), bytes }))
    }

    /// Returns the key with the digest of `body`, and any fingerprint that ignores order, as a
    /// build of the state version `version` computes them.
    async fn fingerprints_at(
        &self,
        version: u32,
        body: &Body,
        key: &CallerKey,
    ) -> Result<(IdempotencyKey, Option<Fingerprint>), Error> {
        let (mut input, unordered_digest) = match self.machine.downgrade(body, version) {
            Downgrade::Encoded(older) => (older.body.bytes().clone(), older.unordered_digest),
            Downgrade::Unchanged | Downgrade::Lossy => (body.bytes().clone(), key.unordered_digest),
        };
        if matches!(body, Body::Batch(_)) {
            input = [BATCH_PREFIX, &input].concat().into();
        }

        let unordered =
            unordered_digest.map(|hash| derive(body, "holm unordered ", &hash.to_le_bytes()));
        Ok((self.hashed_key(key.bytes.clone(), &input).await?, unordered))
    }

    /// Returns an idempotency key whose fingerprint is the digest of `input`. A large input is
    /// hashed on a blocking thread, because the caller's thread may also send the heartbeats.
    pub(crate) async fn hashed_key(
        &self,
        bytes: Bytes,
        input: &[u8],
    ) -> Result<IdempotencyKey, Error> {
        if input.len() <= INLINE_DIGEST_BYTES_MAX {
            return self.idempotency_key(bytes, input);
        }

        let key = self.idempotency_key(bytes, &[])?;
        let input = input.to_vec();
        let fingerprint = run_blocking(move || digest(&input)).await;
        Ok(IdempotencyKey { fingerprint, ..key })
    }

    /// Like `propose_with_retries`, under the caller's idempotency key, if there is one.
    pub(crate) async fn propose_under_key(
        &self,
        body: Body,
        key: Option<CallerKey>,
        deadline: &Deadline,
    ) -> Result<AnyApplied, Error> {
        match key {
            None => self.propose_with_retries(body, Dedup::None, deadline).await,
            // Boxing keeps the future of the usual case small.
            Some(key) => Box::pin(self.propose_with_fallback(body, key, deadline)).await,
        }
    }

    /// Proposes a command with its preferred fingerprint, and again with another one if the first
    /// attempt has used that.
    async fn propose_with_fallback(
        &self,
        body: Body,
        key: CallerKey,
        deadline: &Deadline,
    ) -> Result<AnyApplied, Error> {
        // A state without versions saves the lock.
        let version = if self.machine.state_version == 0 { 0 } else { self.system.version() };
        let (encoded, unordered) = self.fingerprints_at(version, &body, &key).await?;
        let dedup = |fingerprint| Dedup::Keyed(IdempotencyKey { fingerprint, ..encoded.clone() });

        let preferred = key.supplied.or(unordered).unwrap_or(encoded.fingerprint);
        match self.propose_with_retries(body.clone(), dedup(preferred), deadline).await {
            Err(Error::KeyReused) => {}
            result => return result,
        }

        // This member has applied the rejected entry, so it knows the stored fingerprint.
        bug!(EarlierFingerprintRejected => return Err(Error::KeyReused));
        let stored = self.system.retries().fingerprint_of(&encoded.bytes);
        let stored = stored.ok_or(Error::KeyReused)?;
        for version in (0..=self.machine.state_version).rev() {
            let (encoded, unordered) = self.fingerprints_at(version, &body, &key).await?;
            if stored == encoded.fingerprint || Some(stored) == unordered {
                return self.propose_with_retries(body, dedup(stored), deadline).await;
            }
        }
        Err(Error::KeyReused)
    }
}

/// Turns the `hash` of a command or a batch into a fingerprint of the kind `label`.
fn derive(body: &Body, label: &str, hash: &[u8]) -> Fingerprint {
    let prefix = if matches!(body, Body::Batch(_)) { BATCH_PREFIX } else { &[] };
    digest(&[prefix, label.as_bytes(), hash].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, Counter, TIMEOUT};
    use crate::{Applied, ProposeOptions};
    use std::collections::HashSet;

    /// Proposes `encoding` as if it were one of the encodings of the hash set `0..items`.
    async fn propose_set(
        node: &Node<Counter>,
        items: u8,
        encoding: i64,
    ) -> Result<Applied<i64>, Error> {
        let body = Body::Command(node.encode(&encoding)?);
        let set: HashSet<u8> = (0..items).collect();
        let key = node.handle.caller_key(Some("key".into()), &set, &body)?;
        Ok(node.handle.propose_under_key(body, key, &Deadline::new(TIMEOUT)).await?.downcast())
    }

    /// Proposes a command with the only fingerprint that earlier releases have.
    async fn propose_as_release(node: &Node<Counter>, encoding: i64) -> Applied<i64> {
        node.propose_with(encoding, ProposeOptions::with_key("key")).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn equal_set_in_another_order_is_a_retry() {
        let cluster = Cluster::<Counter>::start(2).await;
        let first = propose_set(&cluster[1], 50, 1).await.unwrap();
        assert_eq!(propose_set(&cluster[2], 50, 2).await, Ok(first));
        assert_eq!(propose_set(&cluster[2], 51, 3).await, Err(Error::KeyReused));
    }

    #[tokio::test(start_paused = true)]
    async fn retry_matches_first_attempt_of_earlier_release() {
        let cluster = Cluster::<Counter>::start(2).await;
        let first = propose_as_release(&cluster[1], 1).await;
        assert_eq!(propose_set(&cluster[2], 50, 1).await, Ok(first));
    }

    #[tokio::test(start_paused = true)]
    async fn supplied_fingerprint_replaces_the_command() {
        let cluster = Cluster::<Counter>::start(1).await;
        let key = || ProposeOptions::with_key("key");
        let node = cluster[1].with_fingerprint("request");
        let first = node.propose_batch_with([1], key()).await.unwrap();
        assert_eq!(node.propose_batch_with([2], key()).await, Ok(first));
        assert_eq!(node.propose_with(1, key()).await, Err(Error::KeyReused));

        let other = node.with_fingerprint("another request");
        assert_eq!(other.propose_batch_with([1], key()).await, Err(Error::KeyReused));
    }
}
