//! Encryption of frames after a handshake: `Seal` on the sending side, `Open` on the receiving
//! side, with one key for each direction. The cipher is AES-256-GCM, with the message number as
//! nonce, as in Noise (§5.1, §12.4).

use aes_gcm::aead::{AeadInOut, KeyInit};
use aes_gcm::{Aes256Gcm, Nonce};

/// The bytes of a tag.
pub(crate) const TAG_BYTES: usize = 16;

/// The bytes of one direction's key.
pub(crate) type Key = [u8; 32];

/// Encrypts outgoing frames.
///
/// A number must never be used twice: that would reveal both messages and allow forgeries. The
/// caller counts, and begins a new handshake when the key is [`Wear::Due`].
pub(crate) struct Seal {
    cipher: Cipher,
    bytes: u64,
}

/// How much of a key's lifetime is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wear {
    /// No action needed.
    Good,
    /// An eighth is left: begin a new handshake.
    Due,
    /// The key must no longer be used.
    Spent,
}

impl Seal {
    /// The most bytes under one key, 256 GiB. That is 2^34 blocks, which keeps an eavesdropper's
    /// advantage (blocks² / 2^128) below 2^-60; NIST SP 800-38D limits the number of blocks.
    pub(crate) const BYTES_MAX: u64 = 1 << 38;
    /// The most messages under one key.
    pub(crate) const NUMBERS_MAX: u64 = 1 << 32;

    pub(crate) fn new(key: &Key) -> Self {
        Self { cipher: Cipher::new(key), bytes: 0 }
    }

    /// Encrypts `text` in place and returns the tag, which also authenticates `number` and `clear`.
    ///
    /// # Panics
    /// If the key is used up.
    pub(crate) fn seal_in_place(
        &mut self,
        number: u64,
        clear: &[u8],
        text: &mut [u8],
    ) -> [u8; TAG_BYTES] {
        assert_ne!(self.wear(number), Wear::Spent, "a spent key seals number {number}");
        let counted = text.len().saturating_add(clear.len());
        self.bytes = self.bytes.saturating_add(u64::try_from(counted).unwrap_or(u64::MAX));
        self.cipher.seal(number, clear, text)
    }

    /// For tests: as if it had encrypted this many bytes.
    #[cfg(test)]
    pub(crate) const fn use_up(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    /// The state of the key if `number` is the next one.
    pub(crate) const fn wear(&self, number: u64) -> Wear {
        const fn due(max: u64) -> u64 {
            max - max / 8
        }
        if number >= Self::NUMBERS_MAX || self.bytes >= Self::BYTES_MAX {
            Wear::Spent
        } else if number >= due(Self::NUMBERS_MAX) || self.bytes >= due(Self::BYTES_MAX) {
            Wear::Due
        } else {
            Wear::Good
        }
    }
}

/// Decrypts incoming frames.
pub(crate) struct Open {
    cipher: Cipher,
    tampered: u64,
}

/// The message, its associated data, its number or its key differs from what was sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a sealed message was altered on its way")]
pub(crate) struct Tampered;

impl Open {
    /// The most failures before the key is disabled: each is a guess at a tag, so the number of
    /// guesses must stay small.
    pub(crate) const TAMPERED_MAX: u64 = 1 << 30;

    pub(crate) fn new(key: &Key) -> Self {
        Self { cipher: Cipher::new(key), tampered: 0 }
    }

    /// Decrypts `text` in place. After an error its content is garbage.
    pub(crate) fn open_in_place(
        &mut self,
        number: u64,
        clear: &[u8],
        text: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> Result<(), Tampered> {
        if number >= Seal::NUMBERS_MAX || self.tampered >= Self::TAMPERED_MAX {
            return Err(Tampered);
        }
        let opened = self.cipher.open(number, clear, text, tag);
        self.tampered += u64::from(opened.is_err());
        opened
    }
}

/// AES-256-GCM with Noise's nonces, for the handshake and the frames after it.
pub(super) struct Cipher(Box<Aes256Gcm>);

impl Cipher {
    pub(super) fn new(key: &Key) -> Self {
        // On the heap, so that moving it leaves no copies of the key.
        Self(Box::new(Aes256Gcm::new(key.into())))
    }

    pub(super) fn seal(&self, number: u64, clear: &[u8], text: &mut [u8]) -> [u8; TAG_BYTES] {
        let sealed = self.0.encrypt_inout_detached(&nonce(number), clear, text.into());
        sealed.expect("shorter than 64 GiB").into()
    }

    pub(super) fn open(
        &self,
        number: u64,
        clear: &[u8],
        text: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> Result<(), Tampered> {
        let opened = self.0.decrypt_inout_detached(&nonce(number), clear, text.into(), tag.into());
        opened.map_err(|_| Tampered)
    }
}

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

    fn sealed(number: u64, clear: &[u8], text: &[u8]) -> (Vec<u8>, [u8; TAG_BYTES]) {
        let mut bytes = text.to_vec();
        let tag = Seal::new(&KEY).seal_in_place(number, clear, &mut bytes);
        (bytes, tag)
    }

    fn opened(
        number: u64,
        clear: &[u8],
        bytes: &[u8],
        tag: &[u8; TAG_BYTES],
    ) -> Result<Vec<u8>, Tampered> {
        let mut text = bytes.to_vec();
        Open::new(&KEY).open_in_place(number, clear, &mut text, tag).map(|()| text)
    }

    proptest! {
        #[test]
        fn what_was_sealed_opens_and_nothing_else_does(
            number in 0..Seal::NUMBERS_MAX,
            clear in proptest::collection::vec(any::<u8>(), 0..40),
            text in proptest::collection::vec(any::<u8>(), 0..300),
            at: prop::sample::Index,
            bit in 0..8_u32,
            other in 0..Seal::NUMBERS_MAX,
        ) {
            let (bytes, tag) = sealed(number, &clear, &text);
            prop_assert_eq!(opened(number, &clear, &bytes, &tag), Ok(text.clone()));
            let flipped = |bytes: &[u8]| {
                let mut bytes = bytes.to_vec();
                let at = at.index(bytes.len());
                bytes[at] ^= 1 << bit;
                bytes
            };
            if number != other {
                prop_assert_eq!(opened(other, &clear, &bytes, &tag), Err(Tampered));
            }
            if !bytes.is_empty() {
                prop_assert_eq!(opened(number, &clear, &flipped(&bytes), &tag), Err(Tampered));
                let cut = &bytes[..bytes.len() - 1];
                prop_assert_eq!(opened(number, &clear, cut, &tag), Err(Tampered));
            }
            if !clear.is_empty() {
                prop_assert_eq!(opened(number, &flipped(&clear), &bytes, &tag), Err(Tampered));
            }
            let wrong: [u8; TAG_BYTES] = flipped(&tag).try_into().unwrap();
            prop_assert_eq!(opened(number, &clear, &bytes, &wrong), Err(Tampered));
            let mut text = bytes;
            let other = Open::new(&[6; 32]).open_in_place(number, &clear, &mut text, &tag);
            prop_assert_eq!(other, Err(Tampered), "another key");
        }
    }

    #[test]
    fn the_cipher_is_that_of_the_standard() {
        // Test case 14 of the GCM specification: a key, a nonce and a block of zeros.
        let mut text = [0; 16];
        let tag = Cipher::new(&[0; 32]).seal(0, &[], &mut text);
        assert_eq!(u128::from_be_bytes(text), 0xcea7_403d_4d60_6b6e_074e_c5d3_baf3_9d18);
        assert_eq!(u128::from_be_bytes(tag), 0xd0d1_c8a7_9999_6bf0_265b_98b5_d48a_b919);
    }

    #[test]
    fn a_number_is_a_nonce_as_noise_has_it() {
        assert_eq!(nonce(0x0102_0304)[..], [0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_key_wears_out_by_numbers_and_by_bytes() {
        let mut seal = Seal::new(&KEY);
        assert_eq!(seal.wear(0), Wear::Good);
        assert_eq!(seal.wear(Seal::NUMBERS_MAX / 8 * 7 - 1), Wear::Good);
        assert_eq!(seal.wear(Seal::NUMBERS_MAX / 8 * 7), Wear::Due);
        assert_eq!(seal.wear(Seal::NUMBERS_MAX), Wear::Spent);
        seal.bytes = Seal::BYTES_MAX / 8 * 7 - 1;
        assert_eq!(seal.wear(0), Wear::Good);
        seal.seal_in_place(0, &[], &mut [0]);
        assert_eq!(seal.wear(0), Wear::Due, "the byte was counted");
        seal.bytes = Seal::BYTES_MAX - 1;
        seal.seal_in_place(1, &[0], &mut []);
        assert_eq!(seal.wear(0), Wear::Spent, "the clear byte was counted");
    }

    #[test]
    #[should_panic(expected = "a spent key seals number 4294967296")]
    fn a_spent_key_seals_nothing() {
        Seal::new(&KEY).seal_in_place(Seal::NUMBERS_MAX, &[], &mut []);
    }

    #[test]
    fn whoever_guesses_too_often_gets_no_further_guess() {
        let (bytes, tag) = sealed(0, &[], b"text");
        let mut open = Open::new(&KEY);
        open.tampered = Open::TAMPERED_MAX - 1;
        assert_eq!(open.open_in_place(0, &[], &mut bytes.clone(), &tag), Ok(()));
        assert_eq!(open.open_in_place(1, &[], &mut bytes.clone(), &tag), Err(Tampered));
        assert_eq!(open.open_in_place(0, &[], &mut bytes.clone(), &tag), Err(Tampered));
    }
}
