//! The encryption of frames after a handshake: an [`Encryptor`] on the sending side and a
//! [`Decryptor`] on the receiving side, with one key per direction. The cipher is AES-256-GCM, with
//! the frame's sequence number as the nonce, as in Noise (§5.1, §12.4).

use aes_gcm::aead::{AeadInOut, KeyInit};
use aes_gcm::{Aes256Gcm, Nonce};

/// The size of an authentication tag, in bytes.
pub(crate) const TAG_BYTES: usize = 16;

/// An AES-256 key, used for one direction.
pub(crate) type Key = [u8; 32];

/// Encrypts outgoing frames.
///
/// A sequence number must never be used twice with one key: nonce reuse would reveal both
/// plaintexts and allow forgeries. The caller assigns the numbers, and starts a new handshake when
/// the key reaches [`KeyUsage::RekeyDue`].
pub(crate) struct Encryptor {
    cipher: Cipher,
    bytes: u64,
}

/// The share of a key's usage limit that has been consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyUsage {
    /// The key is well within its limits.
    WithinLimits,
    /// At most an eighth of the limit remains, so a new handshake should start.
    RekeyDue,
    /// The key must no longer be used.
    Exhausted,
}

impl Encryptor {
    /// The maximum number of bytes encrypted with one key: 256 GiB. That is 2^34 blocks, which
    /// keeps an eavesdropper's advantage (blocks² / 2^128) below 2^-60. NIST SP 800-38D also limits
    /// the number of blocks.
    pub(crate) const BYTES_MAX: u64 = 1 << 38;
    /// The maximum number of messages encrypted with one key.
    pub(crate) const MESSAGES_MAX: u64 = 1 << 32;

    pub(crate) fn new(key: &Key) -> Self {
        Self { cipher: Cipher::new(key), bytes: 0 }
    }

    /// Encrypts `text` in place and returns the tag, which also authenticates `number` and
    /// `associated_data`.
    ///
    /// # Panics
    /// If the key is exhausted.
    pub(crate) fn encrypt_in_place(
        &mut self,
        number: u64,
        associated_data: &[u8],
        text: &mut [u8],
    ) -> [u8; TAG_BYTES] {
        assert_ne!(
            self.usage(number),
            KeyUsage::Exhausted,
            "an exhausted key cannot encrypt message {number}"
        );

        let length = text.len().saturating_add(associated_data.len());
        self.bytes = self.bytes.saturating_add(u64::try_from(length).unwrap_or(u64::MAX));
        self.cipher.encrypt(number, associated_data, text)
    }

    /// Sets the count of encrypted bytes. Used by tests.
    #[cfg(test)]
    pub(crate) const fn set_encrypted_bytes(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    /// Returns how far the key is used up, given that `number` is the next sequence number.
    pub(crate) const fn usage(&self, number: u64) -> KeyUsage {
        const fn rekey_threshold(max: u64) -> u64 {
            max - max / 8
        }

        if number >= Self::MESSAGES_MAX || self.bytes >= Self::BYTES_MAX {
            KeyUsage::Exhausted
        } else if number >= rekey_threshold(Self::MESSAGES_MAX)
            || self.bytes >= rekey_threshold(Self::BYTES_MAX)
        {
            KeyUsage::RekeyDue
        } else {
            KeyUsage::WithinLimits
        }
    }
}

/// Decrypts incoming frames.
pub(crate) struct Decryptor {
    cipher: Cipher,
    failures: u64,
}

/// Authentication failed: the ciphertext, the associated data, the sequence number or the key
/// differs from those used for encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an encrypted message was altered in transit")]
pub(crate) struct Tampered;

impl Decryptor {
    /// The number of authentication failures after which the key is disabled. Each failure may be
    /// an attempt to guess a tag, so the attempts must be bounded.
    pub(crate) const FAILURES_MAX: u64 = 1 << 30;

    pub(crate) fn new(key: &Key) -> Self {
        Self { cipher: Cipher::new(key), failures: 0 }
    }

    /// Authenticates and decrypts `text` in place. After an error, the contents of `text` are
    /// unspecified.
    pub(crate) fn decrypt_in_place(
        &mut self,
        number: u64,
        associated_data: &[u8],
        text: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> Result<(), Tampered> {
        // No sender uses such a high sequence number. Too many failures disable the key, which
        // bounds an attacker's attempts to guess a tag.
        if number >= Encryptor::MESSAGES_MAX || self.failures >= Self::FAILURES_MAX {
            return Err(Tampered);
        }

        let result = self.cipher.decrypt(number, associated_data, text, tag);
        if result.is_err() {
            self.failures += 1;
        }
        result
    }
}

/// AES-256-GCM with Noise's nonces, for the handshake and the frames after it.
pub(super) struct Cipher(Box<Aes256Gcm>);

impl Cipher {
    pub(super) fn new(key: &Key) -> Self {
        // Box the cipher, so that moving it leaves no copies of the key in memory.
        Self(Box::new(Aes256Gcm::new(key.into())))
    }

    pub(super) fn encrypt(
        &self,
        number: u64,
        associated_data: &[u8],
        text: &mut [u8],
    ) -> [u8; TAG_BYTES] {
        let result = self.0.encrypt_inout_detached(&nonce(number), associated_data, text.into());
        result.expect("shorter than 64 GiB").into()
    }

    pub(super) fn decrypt(
        &self,
        number: u64,
        associated_data: &[u8],
        text: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> Result<(), Tampered> {
        let result =
            self.0.decrypt_inout_detached(&nonce(number), associated_data, text.into(), tag.into());
        result.map_err(|_| Tampered)
    }
}

/// Returns the AES-GCM nonce for a sequence number: four zero bytes, then the number in big-endian
/// order.
fn nonce(number: u64) -> Nonce<aes_gcm::aead::consts::U12> {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&number.to_be_bytes());
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KEY: Key = [5; 32];

    fn encrypt(number: u64, associated_data: &[u8], text: &[u8]) -> (Vec<u8>, [u8; TAG_BYTES]) {
        let mut bytes = text.to_vec();
        let tag = Encryptor::new(&KEY).encrypt_in_place(number, associated_data, &mut bytes);
        (bytes, tag)
    }

    fn decrypt(
        number: u64,
        associated_data: &[u8],
        bytes: &[u8],
        tag: &[u8; TAG_BYTES],
    ) -> Result<Vec<u8>, Tampered> {
        let mut text = bytes.to_vec();
        Decryptor::new(&KEY)
            .decrypt_in_place(number, associated_data, &mut text, tag)
            .map(|()| text)
    }

    proptest! {
        #[test]
        fn only_unmodified_ciphertext_decrypts(
            number in 0..Encryptor::MESSAGES_MAX,
            aad in proptest::collection::vec(any::<u8>(), 0..40),
            text in proptest::collection::vec(any::<u8>(), 0..300),
            position: prop::sample::Index,
            bit in 0..8_u32,
            other in 0..Encryptor::MESSAGES_MAX,
        ) {
            let (bytes, tag) = encrypt(number, &aad, &text);
            prop_assert_eq!(decrypt(number, &aad, &bytes, &tag), Ok(text.clone()));
            let flipped = |bytes: &[u8]| {
                let mut bytes = bytes.to_vec();
                let position = position.index(bytes.len());
                bytes[position] ^= 1 << bit;
                bytes
            };
            if number != other {
                prop_assert_eq!(decrypt(other, &aad, &bytes, &tag), Err(Tampered));
            }
            if !bytes.is_empty() {
                prop_assert_eq!(decrypt(number, &aad, &flipped(&bytes), &tag), Err(Tampered));
                let truncated = &bytes[..bytes.len() - 1];
                prop_assert_eq!(decrypt(number, &aad, truncated, &tag), Err(Tampered));
            }
            if !aad.is_empty() {
                prop_assert_eq!(decrypt(number, &flipped(&aad), &bytes, &tag), Err(Tampered));
            }
            let wrong: [u8; TAG_BYTES] = flipped(&tag).try_into().unwrap();
            prop_assert_eq!(decrypt(number, &aad, &bytes, &wrong), Err(Tampered));
            let mut text = bytes;
            let other = Decryptor::new(&[6; 32]).decrypt_in_place(number, &aad, &mut text, &tag);
            prop_assert_eq!(other, Err(Tampered), "another key");
        }
    }

    #[test]
    fn cipher_matches_gcm_test_vector() {
        // Test case 14 of the GCM specification: a key, a nonce and a block of zeros.
        let mut text = [0; 16];
        let tag = Cipher::new(&[0; 32]).encrypt(0, &[], &mut text);
        assert_eq!(u128::from_be_bytes(text), 0xcea7_403d_4d60_6b6e_074e_c5d3_baf3_9d18);
        assert_eq!(u128::from_be_bytes(tag), 0xd0d1_c8a7_9999_6bf0_265b_98b5_d48a_b919);
    }

    #[test]
    fn nonce_layout_matches_noise() {
        assert_eq!(nonce(0x0102_0304)[..], [0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4]);
    }

    #[test]
    fn key_usage_counts_messages_and_bytes() {
        let mut encryptor = Encryptor::new(&KEY);
        assert_eq!(encryptor.usage(0), KeyUsage::WithinLimits);
        assert_eq!(encryptor.usage(Encryptor::MESSAGES_MAX / 8 * 7 - 1), KeyUsage::WithinLimits);
        assert_eq!(encryptor.usage(Encryptor::MESSAGES_MAX / 8 * 7), KeyUsage::RekeyDue);
        assert_eq!(encryptor.usage(Encryptor::MESSAGES_MAX), KeyUsage::Exhausted);
        encryptor.bytes = Encryptor::BYTES_MAX / 8 * 7 - 1;
        assert_eq!(encryptor.usage(0), KeyUsage::WithinLimits);
        encryptor.encrypt_in_place(0, &[], &mut [0]);
        assert_eq!(encryptor.usage(0), KeyUsage::RekeyDue, "the byte was counted");
        encryptor.bytes = Encryptor::BYTES_MAX - 1;
        encryptor.encrypt_in_place(1, &[0], &mut []);
        assert_eq!(
            encryptor.usage(0),
            KeyUsage::Exhausted,
            "the byte of associated data was counted"
        );
    }

    #[test]
    #[should_panic(expected = "an exhausted key cannot encrypt message 4294967296")]
    fn exhausted_key_panics_on_encrypt() {
        Encryptor::new(&KEY).encrypt_in_place(Encryptor::MESSAGES_MAX, &[], &mut []);
    }

    #[test]
    fn too_many_failures_disable_key() {
        let (bytes, tag) = encrypt(0, &[], b"text");
        let mut decryptor = Decryptor::new(&KEY);
        decryptor.failures = Decryptor::FAILURES_MAX - 1;
        assert_eq!(decryptor.decrypt_in_place(0, &[], &mut bytes.clone(), &tag), Ok(()));
        assert_eq!(decryptor.decrypt_in_place(1, &[], &mut bytes.clone(), &tag), Err(Tampered));
        assert_eq!(decryptor.decrypt_in_place(0, &[], &mut bytes.clone(), &tag), Err(Tampered));
    }
}
