//! The Noise protocol `Noise_XXpsk0_25519_AESGCM_BLAKE2b`. [`Noise`] writes and reads the three
//! handshake messages on either side, and then yields the session keys. Section numbers refer to
//! the Noise specification.
//!
//! ```text
//! → psk, e
//! ← e, ee, s, es
//! → s, se
//! ```
//! `e` is a side's ephemeral key and `s` its static key. A pair of letters is a Diffie-Hellman
//! operation between the initiator's key (first letter) and the responder's key.

use crate::keys::{KEY_BYTES, KeyPair, PublicKey};
use crate::secure::cipher::{Cipher, Key, TAG_BYTES, Tampered};
use crate::secure::primitives::{self, HASH_BYTES, SecureRng};
use zeroize::Zeroizing;

const NAME: &[u8] = b"Noise_XXpsk0_25519_AESGCM_BLAKE2b";

/// The Noise handshake state of one side.
pub(super) struct Noise {
    symmetric: SymmetricState,
    static_keys: KeyPair,
    /// This side's ephemeral private key.
    ephemeral: Zeroizing<Key>,
    /// The peer's public keys, which are zero until a message has carried them. Diffie-Hellman with
    /// a zero key always fails.
    remote_ephemeral: Key,
    remote_static: Key,
}

/// The reason why a Noise message is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoiseError {
    /// A key in the message is a point of low order.
    Key,
    /// The message was altered, or belongs to another handshake.
    Altered,
}

impl From<Tampered> for NoiseError {
    fn from(_: Tampered) -> Self {
        Self::Altered
    }
}

impl Noise {
    /// Starts a handshake with the static key pair `static_keys` and a new ephemeral key. Both
    /// sides must pass the same pre-shared key `psk` and the same `prologue`.
    pub(super) fn new(
        static_keys: &KeyPair,
        psk: &Key,
        prologue: &[u8],
        random: &mut SecureRng,
    ) -> Self {
        let mut ephemeral = Zeroizing::new([0; KEY_BYTES]);
        random.fork().fill(&mut ephemeral[..]);

        Self {
            symmetric: SymmetricState::new(psk, prologue),
            static_keys: static_keys.clone(),
            ephemeral,
            remote_ephemeral: [0; KEY_BYTES],
            remote_static: [0; KEY_BYTES],
        }
    }

    /// Writes the first message (`psk, e`): the ephemeral public key, and the tag of an empty
    /// payload, which proves knowledge of the pre-shared key.
    pub(super) fn write_first(&mut self) -> Vec<u8> {
        let mut message = self.write_ephemeral();
        self.symmetric.encrypt_and_hash(&[], &mut message);
        message
    }

    /// Reads the first message (`psk, e`), which proves knowledge of the pre-shared key. Performs
    /// no Diffie-Hellman operation.
    pub(super) fn read_first(&mut self, message: &[u8]) -> Result<(), NoiseError> {
        let rest = self.read_ephemeral(message)?;
        self.symmetric.decrypt_and_hash(rest)?;
        Ok(())
    }

    /// Writes the second message (`e, ee, s, es`) with the encrypted `payload`.
    pub(super) fn write_second(&mut self, payload: &[u8]) -> Result<Vec<u8>, NoiseError> {
        let mut message = self.write_ephemeral();
        self.symmetric.mix_dh(&self.ephemeral, &self.remote_ephemeral)?;

        self.symmetric.encrypt_and_hash(self.static_keys.public_bytes(), &mut message);
        self.symmetric.mix_dh(self.static_keys.private().bytes(), &self.remote_ephemeral)?;

        self.symmetric.encrypt_and_hash(payload, &mut message);
        Ok(message)
    }

    /// Reads the second message (`e, ee, s, es`), and returns its decrypted payload.
    pub(super) fn read_second(&mut self, message: &[u8]) -> Result<Vec<u8>, NoiseError> {
        let rest = self.read_ephemeral(message)?;
        self.symmetric.mix_dh(&self.ephemeral, &self.remote_ephemeral)?;
        self.read_static(rest)
    }

    /// Writes the third message (`s, se`) with the encrypted `payload`.
    pub(super) fn write_third(&mut self, payload: &[u8]) -> Result<Vec<u8>, NoiseError> {
        let mut message = Vec::new();
        self.symmetric.encrypt_and_hash(self.static_keys.public_bytes(), &mut message);
        self.symmetric.mix_dh(self.static_keys.private().bytes(), &self.remote_ephemeral)?;

        self.symmetric.encrypt_and_hash(payload, &mut message);
        Ok(message)
    }

    /// Reads the third message (`s, se`), and returns its decrypted payload.
    pub(super) fn read_third(&mut self, message: &[u8]) -> Result<Vec<u8>, NoiseError> {
        self.read_static(message)
    }

    /// Ends the handshake. Returns the peer's static key, and the session keys for the initiator's
    /// frames and for the responder's frames.
    pub(super) fn finish(self) -> (PublicKey, [Zeroizing<Key>; 2]) {
        let [initiator_key, responder_key, _] = hkdf(&self.symmetric.chaining_key, &[]);
        (
            PublicKey(self.remote_static),
            [truncate_to_key(&initiator_key), truncate_to_key(&responder_key)],
        )
    }

    fn write_ephemeral(&mut self) -> Vec<u8> {
        let public = primitives::public_key(&self.ephemeral);
        self.symmetric.mix_ephemeral(&public);
        public.to_vec()
    }

    /// Reads the peer's ephemeral key from the start of `message`, and returns the rest of the
    /// message.
    fn read_ephemeral<'a>(&mut self, message: &'a [u8]) -> Result<&'a [u8], NoiseError> {
        let (key, rest) = message.split_first_chunk().ok_or(NoiseError::Altered)?;
        self.remote_ephemeral = *key;
        self.symmetric.mix_ephemeral(key);
        Ok(rest)
    }

    /// Decrypts the peer's static key, then decrypts and returns the payload, which proves that the
    /// peer holds the matching private key.
    fn read_static(&mut self, message: &[u8]) -> Result<Vec<u8>, NoiseError> {
        let (key, payload) =
            message.split_at_checked(KEY_BYTES + TAG_BYTES).ok_or(NoiseError::Altered)?;
        let key = self.symmetric.decrypt_and_hash(key)?;
        self.remote_static = key.try_into().expect("32 bytes and a tag were decrypted");

        // This operation is `es` on the initiator and `se` on the responder.
        self.symmetric.mix_dh(&self.ephemeral, &self.remote_static)?;
        self.symmetric.decrypt_and_hash(payload)
    }
}

/// Noise's `SymmetricState` (§5.2): the chaining key and the hash of the transcript so far. If the
/// two sides' states differ, neither can decrypt the other's next message.
struct SymmetricState {
    chaining_key: Zeroizing<[u8; HASH_BYTES]>,
    hash: [u8; HASH_BYTES],
    cipher: Cipher,
    /// The nonce: the number of messages processed with the current cipher key.
    nonce: u64,
}

impl SymmetricState {
    /// Noise's `InitializeSymmetric`, followed by `MixHash(prologue)` and `MixKeyAndHash(psk)`.
    fn new(psk: &Key, prologue: &[u8]) -> Self {
        let mut name = [0; HASH_BYTES];
        name[..NAME.len()].copy_from_slice(NAME);

        let [chaining_key, mixed, key] = hkdf(&name, psk);
        let hash =
            primitives::hash_concat(&[&primitives::hash_concat(&[&name, prologue]), &mixed[..]]);
        Self { chaining_key, hash, cipher: Cipher::new(&truncate_to_key(&key)), nonce: 0 }
    }

    fn mix_hash(&mut self, bytes: &[u8]) {
        self.hash = primitives::hash_concat(&[&self.hash, bytes]);
    }

    fn mix_key(&mut self, key: &Key) {
        let [chaining_key, key, _] = hkdf(&self.chaining_key, key);
        self.chaining_key = chaining_key;
        self.cipher = Cipher::new(&truncate_to_key(&key));
        self.nonce = 0;
    }

    /// Mixes an ephemeral public key into the hash and, because the pattern has a psk, also into
    /// the cipher key (§9.2). Otherwise the first messages of two handshakes would use the same key
    /// and nonce.
    fn mix_ephemeral(&mut self, public: &Key) {
        self.mix_hash(public);
        self.mix_key(public);
    }

    fn mix_dh(&mut self, private: &Key, public: &Key) -> Result<(), NoiseError> {
        let key = primitives::diffie_hellman(private, public).ok_or(NoiseError::Key)?;
        self.mix_key(&key);
        Ok(())
    }

    /// Noise's `EncryptAndHash`: appends the encrypted `text` and its tag to `message`, and mixes
    /// both into the hash.
    fn encrypt_and_hash(&mut self, text: &[u8], message: &mut Vec<u8>) {
        let start = message.len();
        message.extend_from_slice(text);
        let tag = self.cipher.encrypt(self.nonce, &self.hash, &mut message[start..]);
        message.extend_from_slice(&tag);

        self.nonce += 1;
        self.mix_hash(&message[start..]);
    }

    /// Noise's `DecryptAndHash`: decrypts `ciphertext`, which ends with its tag, and mixes it into
    /// the hash.
    fn decrypt_and_hash(&mut self, ciphertext: &[u8]) -> Result<Vec<u8>, NoiseError> {
        let (text, tag) = ciphertext.split_last_chunk().ok_or(NoiseError::Altered)?;
        let mut text = text.to_vec();
        self.cipher.decrypt(self.nonce, &self.hash, &mut text, tag)?;

        self.nonce += 1;
        self.mix_hash(ciphertext);
        Ok(text)
    }
}

/// HKDF as in §4.3, always with three outputs.
fn hkdf(chaining_key: &[u8; HASH_BYTES], input: &[u8]) -> [Zeroizing<[u8; HASH_BYTES]>; 3] {
    let key = primitives::hmac(chaining_key, input, &[]);
    let first = primitives::hmac(&key, &[], &[1]);
    let second = primitives::hmac(&key, &first[..], &[2]);
    let third = primitives::hmac(&key, &second[..], &[3]);
    [first, second, third]
}

/// Truncates a 64-byte hash to a 32-byte cipher key.
fn truncate_to_key(hash: &[u8; HASH_BYTES]) -> Zeroizing<Key> {
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    key.copy_from_slice(&hash[..KEY_BYTES]);
    key
}

/// Builds a first message with an arbitrary, possibly invalid, ephemeral key. Used by tests.
#[cfg(test)]
pub(super) fn first_message(ephemeral: &Key, psk: &Key, prologue: &[u8]) -> Vec<u8> {
    let mut symmetric = SymmetricState::new(psk, prologue);
    symmetric.mix_ephemeral(ephemeral);
    let mut message = ephemeral.to_vec();
    symmetric.encrypt_and_hash(&[], &mut message);
    message
}
