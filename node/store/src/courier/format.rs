//! The bundle file format. A bundle is one stream of encrypted chunks, split at arbitrary offsets
//! into parts. Each part is a file that starts with a cleartext header. Integers are little-endian.
//!
//! ```text
//! header │ label 129 │ part u16 │ parts u16 │ body length u64 │ digest of the above 16 │
//! label  │ "HOLMBNDL" │ version u8 │ from 32 │ to 32 │ ephemeral key 32 │
//!        │ export time u64 │ since u64 │ revision u64 │
//! chunk  │ ciphertext length u32 │ plaintext length u32 │ postcard, zstd, then encrypted │
//! ```
//!
//! Chunks are encrypted with HPKE (RFC 9180) in Auth mode, using X25519, HKDF-SHA256 and
//! ChaCha20-Poly1305. Each chunk authenticates the label, its two lengths and its position in the
//! stream, and `Chunk::End` marks the last chunk. The header digest provides no security: the
//! digest only distinguishes a corrupt header from a bundle for another recipient.

use super::BundleErrorKind;
use crate::courier_state::limits::CHUNK_BYTES_MAX;
use bytes::{Buf, BufMut};
use holm_state::compression;
use holm_state::digest::digest;
use holm_transport::{KeyPair, PublicKey};
use orion::hazardous::hpke::{DHKEM_X25519_SHA256_CHACHA20, ModeAuth};
use orion::hazardous::kem::x25519_hkdf_sha256::PrivateKey;

const MAGIC: &[u8] = b"HOLMBNDL";
const VERSION: u8 = 1;
/// The HPKE `info` string, which separates bundle keys from any other use of HPKE.
const HPKE_INFO: &[u8] = b"holm bundle";
const KEY_BYTES: usize = 32;
/// The offset of the first public key in a header, after the magic bytes and the version.
const KEYS_OFFSET: usize = MAGIC.len() + 1;
const SHORT_ID_BITS: u32 = 48;
const TAG_BYTES: usize = 16;
pub(super) const DIGEST_BYTES: usize = 16;
pub(super) const HEADER_BYTES: usize = 157;
/// The size of the two length fields before each chunk.
pub(super) const LENGTHS_BYTES: usize = 8;
/// The smallest allowed size limit for a part, in bytes.
pub const PART_BYTES_MIN: u64 = 256;

/// A bundle's cleartext metadata. Only the recipient can authenticate the label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label {
    /// The sender's public key.
    pub from: PublicKey,
    /// The recipient's public key.
    pub to: PublicKey,
    pub(super) ephemeral: PublicKey,
    /// The export time by the sender's clock, in milliseconds since the Unix epoch.
    pub packed_at_ms: u64,
    /// The bundle contains the keys that changed after this revision. 0 means all exported keys.
    pub since: u64,
    /// The sender's revision at the time of the export.
    pub revision: u64,
}

/// The cleartext header at the start of each part.
pub(super) struct Header {
    pub(super) label: Label,
    /// The number of this part, counted from 1.
    pub(super) part: u16,
    pub(super) parts: u16,
    /// The length of the part after the header.
    pub(super) body_bytes: u64,
}

impl Label {
    /// Returns the bundle's random id: the first 8 bytes of its ephemeral public key.
    pub(super) fn id(&self) -> u64 {
        (&self.ephemeral.0[..]).get_u64_le()
    }

    /// Returns the 48 bits of the id that appear in file names.
    pub(super) fn short_id(&self) -> u64 {
        self.id() >> (u64::BITS - SHORT_ID_BITS)
    }

    /// Encodes the label, preceded by the magic bytes and the format version.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = [MAGIC, &[VERSION], &self.from.0, &self.to.0, &self.ephemeral.0].concat();
        for number in [self.packed_at_ms, self.since, self.revision] {
            bytes.put_u64_le(number);
        }
        bytes
    }
}

impl Header {
    /// Encodes the header of a part, followed by its digest.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.label.encode();
        bytes.put_u16_le(self.part);
        bytes.put_u16_le(self.parts);
        bytes.put_u64_le(self.body_bytes);
        bytes.extend(digest(&bytes));
        bytes
    }

    /// Returns whether a file that starts with `bytes` is a part of a bundle: the file has the
    /// magic bytes, or a header in which nothing else is corrupt.
    pub(super) fn is_recognized(bytes: &[u8]) -> bool {
        let is_repairable = |rest| Self::decode(&[MAGIC, rest].concat()).is_ok();
        bytes.starts_with(MAGIC) || bytes.get(MAGIC.len()..).is_some_and(is_repairable)
    }

    /// Returns whether `bytes` can be the remains of a header: zeros, or a part of the magic bytes.
    pub(super) fn is_blank(bytes: &[u8]) -> bool {
        MAGIC.starts_with(bytes) || bytes.iter().all(|byte| *byte == 0)
    }

    /// Returns the ephemeral key in a header that may be corrupt.
    pub(super) fn ephemeral_key(bytes: &[u8]) -> Option<PublicKey> {
        // The keys of the sender and the recipient come first.
        bytes.get(KEYS_OFFSET + 2 * KEY_BYTES..)?.first_chunk().copied().map(PublicKey)
    }

    /// Decodes and validates the header of a part, one of the files that a bundle is split into.
    /// `bytes` holds the first [`HEADER_BYTES`] of the file, or the whole file if the file is
    /// shorter.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, BundleErrorKind> {
        // A file that ends within the magic bytes counts as truncated (`Cut`) below.
        if !bytes.starts_with(MAGIC) && !MAGIC.starts_with(bytes) {
            return Err(BundleErrorKind::NotABundle);
        }
        if let Some(version) = bytes.get(MAGIC.len()).filter(|version| **version != VERSION) {
            return Err(BundleErrorKind::Version(*version));
        }

        let (header, checksum) = bytes
            .get(..HEADER_BYTES)
            .ok_or(BundleErrorKind::Cut)?
            .split_at(HEADER_BYTES - DIGEST_BYTES);
        let mut rest = &header[KEYS_OFFSET..];
        let label = Label {
            from: read_key(&mut rest),
            to: read_key(&mut rest),
            ephemeral: read_key(&mut rest),
            packed_at_ms: rest.get_u64_le(),
            since: rest.get_u64_le(),
            revision: rest.get_u64_le(),
        };
        let part = rest.get_u16_le();
        let parts = rest.get_u16_le();
        let body_bytes = rest.get_u64_le();

        // Parts are numbered from 1. `Altered` also stands for accidental corruption.
        if digest(header) != checksum || !(1..=parts).contains(&part) {
            return Err(BundleErrorKind::Altered);
        }
        Ok(Self { label, part, parts, body_bytes })
    }
}

/// Reads a public key, and advances `bytes` past the key.
fn read_key(bytes: &mut &[u8]) -> PublicKey {
    let mut key = [0; KEY_BYTES];
    bytes.copy_to_slice(&mut key);
    PublicKey(key)
}

/// Encrypts or decrypts the chunks of one bundle. Chunks must be processed in order.
pub(super) struct ChunkCipher {
    context: ModeAuth<DHKEM_X25519_SHA256_CHACHA20>,
    label: Vec<u8>,
}

impl ChunkCipher {
    /// Creates the sender's HPKE context for the recipient named in `label`.
    pub(super) fn for_sender(
        label: &Label,
        key_pair: &KeyPair,
        ephemeral_key: &KeyPair,
    ) -> Result<Self, BundleErrorKind> {
        let to = label.to.0.into();
        let sender = ModeAuth::new_sender_deterministic(
            &to,
            HPKE_INFO,
            &private_key(key_pair),
            private_key(ephemeral_key),
        );
        let (context, _) = sender.map_err(|_| {
            BundleErrorKind::Unpackable(format!(
                "{} is not a usable key; generate another one",
                label.to
            ))
        })?;

        Ok(Self { context, label: label.encode() })
    }

    /// Creates the recipient's HPKE context. Fails if the bundle is addressed to another key.
    pub(super) fn for_recipient(
        label: &Label,
        key_pair: &KeyPair,
    ) -> Result<Self, BundleErrorKind> {
        if label.to != key_pair.public() {
            return Err(BundleErrorKind::ForAnother(label.to));
        }

        let ephemeral = label.ephemeral.0.into();
        let from = label.from.0.into();
        let context = ModeAuth::new_recipient(&ephemeral, &private_key(key_pair), HPKE_INFO, &from);
        Ok(Self { context: context.map_err(|_| BundleErrorKind::Altered)?, label: label.encode() })
    }

    /// Compresses and encrypts the next chunk. Returns the two length fields followed by the
    /// ciphertext.
    pub(super) fn encrypt(&mut self, plaintext: &[u8]) -> Result<Vec<u8>, BundleErrorKind> {
        if plaintext.len() > CHUNK_BYTES_MAX {
            return Err(BundleErrorKind::Unpackable(format!(
                "a chunk exceeds {CHUNK_BYTES_MAX} bytes"
            )));
        }

        let compressed = compression::compress(plaintext)?;
        let length = |bytes: usize| u32::try_from(bytes).expect("checked above").to_le_bytes();
        let mut output = [length(compressed.len() + TAG_BYTES), length(plaintext.len())].concat();

        // The label and the lengths stay in cleartext, but the tag authenticates them.
        let associated_data = [&self.label[..], &output].concat();
        output.resize(LENGTHS_BYTES + compressed.len() + TAG_BYTES, 0);
        let result = self.context.seal(&compressed, &associated_data, &mut output[LENGTHS_BYTES..]);
        result.expect("the buffer has space for the tag");
        Ok(output)
    }

    /// Reads, decrypts and decompresses the next chunk. `read` must return exactly the requested
    /// number of bytes. After a failed read or authentication, the same chunk can be read again
    /// (RFC 9180, section 5.2).
    pub(super) fn decrypt(
        &mut self,
        mut read: impl FnMut(usize) -> Result<Vec<u8>, BundleErrorKind>,
    ) -> Result<Vec<u8>, BundleErrorKind> {
        let lengths = read(LENGTHS_BYTES)?;
        let mut fields = &lengths[..];
        let ciphertext_len = fields.get_u32_le() as usize;
        let plaintext_len = fields.get_u32_le() as usize;

        // The lengths are not authenticated yet, so bound them before allocating. The factor 2
        // leaves space for data that compression enlarges.
        if !(TAG_BYTES..2 * CHUNK_BYTES_MAX).contains(&ciphertext_len)
            || plaintext_len > CHUNK_BYTES_MAX
        {
            return Err(BundleErrorKind::Altered);
        }

        let associated_data = [&self.label[..], &lengths].concat();
        let sealed = read(ciphertext_len)?;
        let mut compressed = vec![0; sealed.len() - TAG_BYTES];
        self.context
            .open(&sealed, &associated_data, &mut compressed)
            .map_err(|_| BundleErrorKind::Altered)?;

        compression::decompress(&compressed, plaintext_len as u64).map_err(BundleErrorKind::Unknown)
    }
}

fn private_key(pair: &KeyPair) -> PrivateKey {
    PrivateKey::try_from(&**pair.private().bytes()).expect("32 bytes")
}
