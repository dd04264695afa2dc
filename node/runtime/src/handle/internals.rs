//! The operations of a [`Handle`] that the HTTP server needs, but that applications are not
//! offered.
//!
//! *Records* are write-once values in the system state (Holm's own replicated data), which make
//! multi-step HTTP requests idempotent. A record is retained as long as an idempotency key.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::members::{Attempt, Change, ChangeOptions, MembershipError};
use crate::config::environment::Clock;
use crate::config::metrics::Distribution;
use crate::handle::read::Consistency;
use crate::handle::{Handle, Node, check_size};
use crate::health::disk_space::DiskSpace;
use crate::state::capacity::MemberLimits;
use crate::state::envelope::IdempotencyKey;
use crate::state::replica;
use crate::state::system::records::{PutOutcome, RecordKey};
use crate::state::system::{Command, SharedState};
use bytes::Bytes;
use holm_raft_core::{Index, bug};
use holm_state::digest;
use holm_state::usage::{LimitCause, StoreUsage};
use holm_transport::Secret;
use orion::hazardous::aead::xchacha20poly1305::{Nonce, SecretKey, XChaCha20Poly1305};

const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// Gives Holm's own crates the [`Handle`] of a [`Node`]. The `holm` crate does not export this
/// trait, so the handle is not part of the public API.
#[doc(hidden)]
pub trait NodeInternals<S: StateMachine> {
    /// Returns the operations that don't depend on the state machine's type.
    fn handle(&self) -> &Handle;
}

#[doc(hidden)]
impl<S: StateMachine> NodeInternals<S> for Node<S> {
    fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Handle {
    /// Returns the member's clock.
    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Returns the system state (claims, tickets, session keys) as applied on this member.
    pub fn system(&self) -> &SharedState {
        &self.system
    }

    /// Waits until this member has applied every entry that was committed before the call.
    pub async fn catch_up(&self) -> Result<(), Error> {
        self.read_system(Consistency::Linearizable, |_, _| ()).await.map(|_| ())
    }

    /// Changes the limits of a member that was opened with a limit on the size of the store.
    pub fn set_store_limits(&self, bytes: u64, cause: LimitCause, disk_bytes: Option<u64>) {
        let own = MemberLimits { memory: Some((bytes, cause)), disk_bytes };
        self.system.capacity.learn_limits([(self.id(), own)].into(), [].into());
    }

    /// Returns the `store` of the [report](Self::report), without copying the rest.
    pub fn store_usage(&self) -> StoreUsage {
        self.system.capacity.usage()
    }

    /// Returns the latest measurement of the member's disk.
    pub fn disk_space(&self) -> Option<DiskSpace> {
        self.report.read().disk_space
    }

    /// Returns how long the cluster remembers idempotency keys, in milliseconds of log time.
    pub fn retention_ms(&self) -> u64 {
        self.settings.retention_ms
    }

    /// Validates a caller's idempotency key and binds the key to a fingerprint of the encoded
    /// `command`.
    pub fn idempotency_key(&self, bytes: Bytes, command: &[u8]) -> Result<IdempotencyKey, Error> {
        check_key(&bytes)?;
        Ok(replica::idempotency_key(bytes, command, self.settings.retention_ms))
    }

    /// Lets the election timer expire, and returns whether a campaign has begun.
    #[cfg(madsim)]
    pub async fn campaign(&self) -> bool {
        let (reply, response) = tokio::sync::oneshot::channel();
        let is_sent = self.send_request(crate::driver::DriverRequest::Campaign(reply)).is_ok();
        is_sent && response.await == Ok(true)
    }

    /// Appends an entry that has no effect.
    pub async fn propose_no_op(&self) -> Result<(), Error> {
        self.propose_system(&Command::AdvanceClock).await.map(|_| ())
    }

    /// Returns the latency distribution of the proposals made on this member, in microseconds.
    pub fn proposal_latencies(&self) -> Distribution {
        self.metrics.proposal_latency_histogram()
    }

    /// Retries a membership change whose outcome is unknown. Has no effect if the change was
    /// already made. `original_index` is the log index of the configuration before the first
    /// attempt.
    pub async fn retry_change_members(
        &self,
        change: Change,
        options: ChangeOptions,
        original_index: Index,
    ) -> Result<Index, MembershipError> {
        let expect = options.expect.unwrap_or(original_index);
        self.request_change(change, options, expect, Attempt::Retry).await
    }

    /// Stores `value` as a record (a replicated write-once value) under `name`, unless a record
    /// with that name exists. Returns the value that the record holds afterwards.
    ///
    /// # Errors
    /// As for [`propose`](Node::propose).
    pub async fn put_record_if_absent(
        &self,
        name: &[&[u8]],
        value: &[u8],
    ) -> Result<Vec<u8>, Error> {
        // The command carries a deadline in log time, which this member can only estimate.
        let mut now = self.system.capped_now().0;
        loop {
            let put = RecordKey::new(name).put_if_absent(value, now, self.retention_ms());
            match self.propose_system(&put).await?.reply.into() {
                PutOutcome::Stored => return Ok(value.to_vec()),
                // This member's estimate of the log time was too old.
                PutOutcome::Late(log_time) => now = log_time,
                PutOutcome::Exists => {
                    bug!(ExistingRecordIgnored => return Ok(value.to_vec()));
                    // If the record has expired in the meantime, try again.
                    if let Some(existing) = self.record(name) {
                        return Ok(existing);
                    }
                }
                PutOutcome::Full(limit) => return Err(Error::KeysFull { limit: limit.name() }),
            }
        }
    }

    /// Returns the value of the record `name` in this member's applied state.
    pub fn record(&self, name: &[&[u8]]) -> Option<Vec<u8>> {
        self.system.with_state(|state, _| RecordKey::new(name).get(state))
    }

    /// Encrypts the value of a record, which would otherwise be readable in the log. Decryption
    /// requires `key`, and the cluster's secret if there is one.
    pub fn encrypt_record(&self, key: &[u8], plaintext: &[u8]) -> Vec<u8> {
        // The result is a random nonce, followed by the ciphertext and its authentication tag.
        let nonce =
            [(); NONCE_BYTES / size_of::<u64>()].map(|()| self.entropy.draw().to_le_bytes());
        let nonce: [u8; NONCE_BYTES] =
            nonce.as_flattened().try_into().expect("the nonce has NONCE_BYTES bytes");

        let cipher_key =
            derive_record_key(self.system.secrets().as_ref().map(|ring| ring.first()), key);
        let mut ciphertext = vec![0; plaintext.len() + TAG_BYTES];
        XChaCha20Poly1305::seal(&cipher_key, &Nonce::from(nonce), plaintext, None, &mut ciphertext)
            .expect("the buffer fits the ciphertext");
        [&nonce[..], &ciphertext].concat()
    }

    /// Decrypts the value of a record, trying each of the cluster's secrets. Returns `None` if the
    /// value was encrypted with another key or secret.
    pub fn decrypt_record(&self, key: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = ciphertext.split_first_chunk::<NONCE_BYTES>()?;
        let mut plaintext = vec![0; ciphertext.len().checked_sub(TAG_BYTES)?];

        // Try each cluster secret, because the secrets may have been rotated since the encryption.
        // Finally try without a secret.
        let ring = self.system.secrets();
        let secrets = ring.iter().flat_map(|ring| ring.ids().map(|id| ring.find(id)));
        let nonce = Nonce::from(*nonce);
        for secret in secrets.chain([None]) {
            let cipher_key = derive_record_key(secret, key);
            if XChaCha20Poly1305::open(&cipher_key, &nonce, ciphertext, None, &mut plaintext)
                .is_ok()
            {
                return Some(plaintext);
            }
        }
        None
    }
}

/// Derives the key that encrypts a replicated record, from the cluster's secret, if any, and the
/// caller's `key`.
fn derive_record_key(secret: Option<&Secret>, mut key: &[u8]) -> SecretKey {
    bug!(RecordKeyIgnoresName => key = &[]);
    // The labels call a record a "note". Changing them would make stored records unreadable.
    let secret = secret.map(|secret| secret.derive("notes"));
    let secret = secret.as_ref().map_or(&[][..], |secret| &secret[..]);
    let key = digest::hash_parts(&[b"holm note", secret, key]);
    SecretKey::try_from(&key[..]).expect("a digest is a valid ChaCha20 key")
}

/// Fails if a caller's idempotency key is empty or too long.
pub(super) fn check_key(bytes: &[u8]) -> Result<(), Error> {
    check_size("a key", bytes.len(), IdempotencyKey::BYTES_MAX)?;
    if bytes.is_empty() { Err(Error::KeyEmpty) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::OUTGOING_CALLS_MAX;
    use crate::testing::Cluster;
    use holm_store::store::{Command, Store};
    use std::time::Duration;

    /// A stale last index in the status would look like a reverted disk.
    #[tokio::test(start_paused = true)]
    async fn remote_status_includes_acknowledged_entries() {
        let cluster = Cluster::<Store>::start(2).await;
        for _ in 0..20 {
            let delete = Command::Delete { key: "key".into(), expect: None };
            let index = cluster[1].propose(delete).await.unwrap().index.0;
            let status =
                cluster[1].handle.peer_report(2, Duration::from_secs(60)).await.unwrap().status;
            assert!(status.last >= index, "the log ends at {}, before {index}", status.last);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_calls_free_their_slots() {
        let cluster = Cluster::<Store>::start(2).await;
        let (call, long_timeout) =
            (|timeout| cluster[1].call(2, Bytes::new(), timeout), Duration::from_secs(60));
        let mut incoming = cluster[2].serve_calls().await;
        for _ in 0..OUTGOING_CALLS_MAX {
            assert!(tokio::time::timeout(Duration::ZERO, call(long_timeout)).await.is_err());
            // The call arrives and is never answered.
            incoming.recv().await.unwrap();
        }
        let responder = async {
            let request = incoming.recv().await.unwrap();
            cluster[2].respond_to_call(request.id, Bytes::from_static(b"here")).await;
            std::future::pending().await
        };
        let response = tokio::select! {
            response = call(long_timeout) => response,
            () = responder => unreachable!("it never ends"),
        };
        assert_eq!(response, Ok(Bytes::from_static(b"here")));
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_calls_do_not_starve_maintenance() {
        let cluster = Cluster::<Store>::start(2).await;
        let mut incoming = cluster[2].serve_calls().await;
        let mut callers = tokio::task::JoinSet::new();
        for node in std::iter::repeat_n(cluster[1].clone(), OUTGOING_CALLS_MAX) {
            callers.spawn(async move { node.call(2, Bytes::new(), Duration::from_secs(60)).await });
            incoming.recv().await.unwrap();
        }
        assert_eq!(cluster[1].handle.snapshot_on(2).await.err(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn callee_learns_of_abandoned_call() {
        let cluster = Cluster::<Store>::start(2).await;
        let mut incoming = cluster[2].serve_calls().await;
        let request = tokio::select! {
            _ = cluster[1].call(2, Bytes::new(), Duration::from_secs(60)) => unreachable!("no answer"),
            request = incoming.recv() => request.unwrap(),
        };
        request.cancellation.wait().await;
    }
}
