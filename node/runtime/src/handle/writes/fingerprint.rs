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

use crate::cluster::error::Error;
use crate::config::blocking::run_blocking;
use crate::handle::member::deadline::Settings;
use crate::handle::{Deadline, Handle};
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

/// A caller's idempotency key, with the inputs of its fingerprints.
pub(crate) struct CallerKey {
    pub(super) bytes: Bytes,
    /// The encoded commands, without what may differ between attempts.
    encoded: Bytes,
    unordered_digest: Option<u64>,
    /// The first byte of a store command outside `store::Command`, which determines the reply's
    /// type.
    extension_tag: Option<u8>,
}

impl CallerKey {
    /// Creates the key of a command or a batch, whose encoding is `body`.
    pub(crate) fn for_commands(bytes: Bytes, commands: &impl Serialize, body: &Body) -> Self {
        let unordered_digest = digest_if_unordered(commands);
        Self { bytes, encoded: body.bytes().clone(), unordered_digest, extension_tag: None }
    }

    /// Creates the key of an encoded store command outside `store::Command`.
    pub(crate) fn for_extension(bytes: Bytes, encoded: Bytes) -> Self {
        Self { bytes, extension_tag: Some(encoded[0]), encoded, unordered_digest: None }
    }

    /// Returns the fingerprint of `body` for a caller who has supplied `hash`.
    fn supplied(&self, body: &Body, hash: &[u8]) -> Fingerprint {
        match self.extension_tag {
            Some(tag) => digest(&[&b"holm extension "[..], &[tag], hash].concat()),
            None => derive(body, "holm supplied ", hash),
        }
    }
}

impl Handle {
    /// Implements [`Node::with_fingerprint`](crate::Node::with_fingerprint).
    pub(crate) fn with_fingerprint(&self, fingerprint: &[u8]) -> Self {
        let settings = Settings { fingerprint: Some(digest(fingerprint)), ..self.settings };
        Self { settings, ..self.clone() }
    }

    /// Proposes a command with its preferred fingerprint, and again with another one if the first
    /// attempt has used that.
    pub(super) async fn propose_with_key(
        &self,
        body: Body,
        key: &CallerKey,
        deadline: &Deadline,
    ) -> Result<AnyApplied, Error> {
        let retention = self.retention_ms();
        let dedup = |fingerprint| {
            Dedup::Keyed(IdempotencyKey { bytes: key.bytes.clone(), fingerprint, retention })
        };

        // A state without versions saves the lock.
        let version = if self.machine.state_version == 0 { 0 } else { self.system.version() };
        let (encoded, unordered) = self.fingerprints_at(version, &body, key).await;
        let supplied = self.settings.fingerprint.map(|hash| key.supplied(&body, &hash));

        let preferred = supplied.or(unordered).unwrap_or(encoded);
        match self.propose_with_retries(body.clone(), dedup(preferred), deadline).await {
            Err(Error::KeyReused) => {}
            result => return result,
        }

        // This member has applied the rejected entry, so it knows the stored fingerprint.
        bug!(EarlierFingerprintRejected => return Err(Error::KeyReused));
        let stored = self.system.retries().fingerprint_of(&key.bytes);
        let stored = stored.ok_or(Error::KeyReused)?;
        for version in (0..=self.machine.state_version).rev() {
            let (encoded, unordered) = self.fingerprints_at(version, &body, key).await;
            if stored == encoded || Some(stored) == unordered {
                return self.propose_with_retries(body, dedup(stored), deadline).await;
            }
        }
        Err(Error::KeyReused)
    }

    /// Returns the digest of the encoded commands, and any fingerprint that ignores order, as a
    /// build of the state version `version` computes them.
    async fn fingerprints_at(
        &self,
        version: u32,
        body: &Body,
        key: &CallerKey,
    ) -> (Fingerprint, Option<Fingerprint>) {
        let (mut input, unordered_digest) = match self.machine.downgrade(body, version) {
            Downgrade::Encoded(older) => (older.body.bytes().clone(), older.unordered_digest),
            Downgrade::Unchanged | Downgrade::Lossy => (key.encoded.clone(), key.unordered_digest),
        };
        if matches!(body, Body::Batch(_)) {
            input = [BATCH_PREFIX, &input].concat().into();
        }

        // A large input is hashed elsewhere, because this thread may also send the heartbeats.
        let encoded = if input.len() <= INLINE_DIGEST_BYTES_MAX {
            digest(&input)
        } else {
            run_blocking(move || digest(&input)).await
        };

        let unordered =
            unordered_digest.map(|hash| derive(body, "holm unordered ", &hash.to_le_bytes()));
        (encoded, unordered)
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
    use crate::testing::{Cluster, Counter};
    use crate::{Applied, Node, ProposeOptions};
    use std::collections::HashSet;

    /// Proposes `encoding` as if it were one of the encodings of the hash set `0..items`.
    async fn propose_set(
        node: &Node<Counter>,
        items: u8,
        encoding: i64,
    ) -> Result<Applied<i64>, Error> {
        let body = Body::Command(holm_state::codec::to_bytes(&encoding).unwrap());
        let set: HashSet<u8> = (0..items).collect();
        let key = CallerKey::for_commands("key".into(), &set, &body);
        let write = node.handle.new_write(body, 0, Some(key), None)?;
        Ok(node.handle.submit(write).await?.downcast())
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
