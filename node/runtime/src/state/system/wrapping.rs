//! `KeyWrapper` generates, wraps and unwraps session keys. Each session key is encrypted under a
//! key derived from the cluster secret. The transport derives a different key from the same secret,
//! and neither derived key reveals the other.
//!
//! The cluster id is authenticated as associated data. A recovered or restored cluster has a new
//! id, so it cannot unwrap the old keys, and its leader adds a new key. This invalidates all older
//! sessions, which is necessary because the restored state may lack their revocations.

use super::keys::{Command, KeyTable, WrappedKey};
use crate::cluster::id::ClusterId;
use crate::config::environment::Entropy;
use holm_raft_core::LogTime;
use holm_transport::{KEY_BYTES, KeyRing, Secret};
use orion::hazardous::aead::xchacha20poly1305::{Nonce, SecretKey, XChaCha20Poly1305};
use zeroize::Zeroizing;

/// The size of an authentication tag, in bytes.
pub(crate) const TAG_BYTES: usize = 16;
/// The size of a nonce, in bytes.
pub(crate) const NONCE_BYTES: usize = 24;

/// Wraps and unwraps the session keys of a cluster.
pub(crate) struct KeyWrapper<'a> {
    pub(crate) cluster: ClusterId,
    pub(crate) ring: &'a KeyRing,
}

/// Fills `out` with random bytes.
pub(crate) fn fill_random(entropy: &dyn Entropy, out: &mut [u8]) {
    for part in out.chunks_mut(size_of::<u64>()) {
        part.copy_from_slice(&entropy.draw().to_le_bytes()[..part.len()]);
    }
}

impl KeyWrapper<'_> {
    /// Returns the key command that the leader should propose now, if any: add a new session key,
    /// or re-encrypt the session keys that are not wrapped under the first secret of the cluster's
    /// key ring.
    pub(crate) fn next_command(
        &self,
        keys: &KeyTable,
        now: LogTime,
        entropy: &dyn Entropy,
    ) -> Option<Command> {
        // `key` is the number for a new session key, needed if a rotation is due or the active key
        // cannot be decrypted.
        if let Some(key) = keys.key_to_add(now).or_else(|| self.replacement_number(keys)) {
            let mut bytes = Zeroizing::new([0; KEY_BYTES]);
            fill_random(entropy, &mut bytes[..]);
            return Some(Command::Add { key, wrapped: self.wrap(key, &bytes, entropy) });
        }

        let first_secret_id = self.ring.first().id().0;
        // `wrapped.secret` is the id of the secret that encrypts a key. Revoked keys have no
        // `wrapped` form, and keys that this member cannot decrypt are skipped.
        let rewrapped = keys.all().filter_map(|(key, entry)| {
            let wrapped =
                entry.wrapped.as_ref().filter(|wrapped| wrapped.secret != first_secret_id)?;
            Some((key, self.wrap(key, &*self.unwrap(key, wrapped)?, entropy)))
        });
        let keys: Vec<_> = rewrapped.collect();
        (!keys.is_empty()).then_some(Command::Rewrap { keys })
    }

    /// Returns the number for a replacement key if this member cannot unwrap the active key. That
    /// happens after a restore, or after the key's cluster secret was removed.
    fn replacement_number(&self, keys: &KeyTable) -> Option<u32> {
        let (key, entry) = keys.active()?;
        let wrapped = entry.wrapped.as_ref()?;
        if self.unwrap(key, wrapped).is_some() { None } else { keys.next_number() }
    }

    /// Encrypts the session key with number `key` under the first cluster secret, with a random
    /// nonce.
    fn wrap(&self, key: u32, bytes: &[u8; KEY_BYTES], entropy: &dyn Entropy) -> WrappedKey {
        let secret = self.ring.first();
        let mut nonce = [0; NONCE_BYTES];
        fill_random(entropy, &mut nonce);

        let mut ciphertext = vec![0; KEY_BYTES + TAG_BYTES];
        let aead_nonce = Nonce::from(nonce);
        let associated_data = self.associated_data(key);
        XChaCha20Poly1305::seal(
            &wrapping_key(secret),
            &aead_nonce,
            bytes,
            Some(&associated_data),
            &mut ciphertext,
        )
        .expect("the buffer has space for the tag");

        // The field `secret` stores only the id of the cluster secret.
        WrappedKey { secret: secret.id().0, nonce, ciphertext }
    }

    /// Decrypts the session key with number `key`. Returns `None` if this member lacks the cluster
    /// secret that wraps the key, or if authentication fails.
    pub(crate) fn unwrap(
        &self,
        key: u32,
        wrapped: &WrappedKey,
    ) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
        // `wrapped.secret` is only the id of the cluster secret, so look the secret up in the key
        // ring.
        let secret = self.ring.find(holm_transport::SecretId(wrapped.secret))?;
        let ciphertext = &wrapped.ciphertext;
        if ciphertext.len() != KEY_BYTES + TAG_BYTES {
            return None;
        }

        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        let nonce = Nonce::from(wrapped.nonce);
        let associated_data = self.associated_data(key);
        let aead_key = wrapping_key(secret);
        XChaCha20Poly1305::open(
            &aead_key,
            &nonce,
            ciphertext,
            Some(&associated_data),
            &mut bytes[..],
        )
        .ok()?;
        Some(bytes)
    }

    /// Returns the associated data, which binds a wrapped key to its key number and its cluster.
    fn associated_data(&self, key: u32) -> Vec<u8> {
        [&b"holm session key"[..], &key.to_le_bytes(), &self.cluster.0].concat()
    }
}

fn wrapping_key(secret: &Secret) -> SecretKey {
    SecretKey::try_from(&secret.derive("session keys")[..]).expect("the derived key has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::system::keys::RotationPolicy;
    use holm_raft_core::Index;
    use std::cell::Cell;

    /// An entropy source that returns 1, 2, 3 and so on.
    struct Counting(std::sync::atomic::AtomicU64);

    impl Entropy for Counting {
        fn draw(&self) -> u64 {
            self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
        }
    }

    fn secret(byte: u8) -> Secret {
        Secret::generate(&mut |out| out.fill(byte))
    }

    /// The expected values are
    /// `hashlib.blake2b(b"holm derive " + purpose, key=bytes([0x5a]) * 32, digest_size=32)`. The
    /// transport's key has a different purpose string.
    #[test]
    fn wrapping_key_differs_from_link_key() {
        let hex =
            |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
        let wrapping = wrapping_key(&secret(0x5a));
        assert_eq!(
            hex(wrapping.unprotected_as_ref()),
            "b99b17c2aa1be582b61467e10e22496403c6ff033b029106288e9115a406ad9e"
        );
        let links = secret(0x5a).derive("transport handshake");
        assert_eq!(
            hex(&links[..]),
            "4da324ff8b7b904d652f2dfb8d975a9fdc89a7535e21d816912c80f330b284f1"
        );
    }

    #[test]
    fn unusable_key_is_replaced_immediately() {
        let entropy = Counting(1.into());
        let (first, index) = (KeyRing::from_secret(secret(1)), Cell::new(0_u64));
        let wrapper = KeyWrapper { cluster: ClusterId([1; 16]), ring: &first };
        let mut keys = KeyTable::default();
        let apply = |keys: &mut KeyTable, command| {
            index.set(index.get() + 1);
            keys.apply(command, Index(index.get()), LogTime(10));
        };
        apply(&mut keys, Command::SetPolicy(RotationPolicy { rotation: 1_000, grace: 500 }));
        let add = wrapper.next_command(&keys, LogTime(10), &entropy).expect("the first one");
        apply(&mut keys, add);
        assert_eq!(wrapper.next_command(&keys, LogTime(11), &entropy), None);
        let restored = KeyWrapper { cluster: ClusterId([2; 16]), ring: &first };
        let other_ring = KeyRing::from_secret(secret(2));
        for other_wrapper in
            [restored, KeyWrapper { cluster: ClusterId([1; 16]), ring: &other_ring }]
        {
            let mut keys = keys.clone();
            let replacement_command = other_wrapper.next_command(&keys, LogTime(11), &entropy);
            let Some(Command::Add { key: 2, .. }) = replacement_command else {
                panic!("{replacement_command:?}")
            };
            apply(&mut keys, replacement_command.expect("there is one"));
            assert_eq!(
                other_wrapper.next_command(&keys, LogTime(12), &entropy),
                None,
                "it is usable"
            );
        }
    }
}
