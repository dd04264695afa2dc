//! The bytes of a bundle. It is one stream of sealed pieces, cut anywhere into parts. Each part is
//! a file that begins with a head in clear. Numbers are little-endian.
//!
//! ```text
//! head   │ label 129 │ part u16 │ parts u16 │ bytes after the head u64 │ digest of all that 16 │
//! label  │ "HOLMBNDL" │ version u8 │ from 32 │ to 32 │ ephemeral key 32 │
//!        │ packed at u64 │ since u64 │ revision u64 │
//! piece  │ sealed length u32 │ plain length u32 │ postcard, compressed with zstd, sealed │
//! ```
//!
//! The seal is HPKE (RFC 9180) in the mode Auth, with X25519, HKDF-SHA256 and ChaCha20-Poly1305.
//! Each piece authenticates the label, its two lengths and its position, and `Piece::End` marks the
//! last one. The digest proves nothing: it tells a damaged head from one for somebody else.

use super::error::Flaw;
use crate::cluster::digest::digest;
use crate::state::compression;
use crate::state::couriers::limits::PIECE_BYTES_MAX;
use bytes::{Buf, BufMut};
use holm_transport::{KeyPair, PublicKey};
use orion::hazardous::hpke::{DHKEM_X25519_SHA256_CHACHA20, ModeAuth};
use orion::hazardous::kem::x25519_hkdf_sha256::PrivateKey;

const MAGIC: &[u8] = b"HOLMBNDL";
const VERSION: u8 = 1;
/// Keeps the keys of bundles apart from those of any other use of HPKE.
const PURPOSE: &[u8] = b"holm bundle";
const TAG_BYTES: usize = 16;
pub(super) const DIGEST_BYTES: usize = 16;
pub(super) const HEAD_BYTES: usize = 157;
/// The two lengths before a piece.
pub(super) const LENGTHS_BYTES: usize = 8;
/// The names of bundle files end with this.
pub(super) const EXTENSION: &str = ".bundle";
/// The smallest size to which parts can be limited, in bytes.
pub const PART_BYTES_MIN: u64 = 256;

/// A bundle's cleartext metadata. Only the receiver can verify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label {
    /// The sender's key.
    pub from: PublicKey,
    /// The receiver's key.
    pub to: PublicKey,
    pub(super) ephemeral: PublicKey,
    /// Milliseconds since 1970 by the sender's clock.
    pub packed_at_ms: u64,
    /// The bundle has the keys changed after this revision; 0 means all keys.
    pub since: u64,
    /// The sender's revision.
    pub revision: u64,
}

/// The beginning of a part.
pub(super) struct Head {
    pub(super) label: Label,
    /// From 1.
    pub(super) part: u16,
    pub(super) parts: u16,
    /// The bytes after the head.
    pub(super) bytes: u64,
}

impl Label {
    /// A random number that identifies this bundle.
    pub(super) fn id(&self) -> u64 {
        (&self.ephemeral.0[..]).get_u64_le()
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = [MAGIC, &[VERSION], &self.from.0, &self.to.0, &self.ephemeral.0].concat();
        for number in [self.packed_at_ms, self.since, self.revision] {
            bytes.put_u64_le(number);
        }
        bytes
    }
}

impl Head {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.label.encode();
        bytes.put_u16_le(self.part);
        bytes.put_u16_le(self.parts);
        bytes.put_u64_le(self.bytes);
        bytes.extend(digest(&bytes));
        bytes
    }

    /// Decodes the first [`HEAD_BYTES`] of a file, or all of a shorter one.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Flaw> {
        if !bytes.starts_with(MAGIC) && !MAGIC.starts_with(bytes) {
            return Err(Flaw::NotABundle);
        }
        if let Some(version) = bytes.get(MAGIC.len()).filter(|version| **version != VERSION) {
            return Err(Flaw::Version(*version));
        }
        let (head, sum) =
            bytes.get(..HEAD_BYTES).ok_or(Flaw::Cut)?.split_at(HEAD_BYTES - DIGEST_BYTES);
        let mut rest = &head[MAGIC.len() + 1..];
        let [from, to, ephemeral] = [(); 3].map(|()| PublicKey([(); 32].map(|()| rest.get_u8())));
        let [packed_at_ms, since, revision] = [(); 3].map(|()| rest.get_u64_le());
        let (part, parts, bytes) = (rest.get_u16_le(), rest.get_u16_le(), rest.get_u64_le());
        if digest(head) != sum || !(1..=parts).contains(&part) {
            return Err(Flaw::Altered);
        }
        let label = Label { from, to, ephemeral, packed_at_ms, since, revision };
        Ok(Self { label, part, parts, bytes })
    }
}

/// Seals or opens the pieces of one bundle, in their order.
pub(super) struct Seal {
    context: ModeAuth<DHKEM_X25519_SHA256_CHACHA20>,
    label: Vec<u8>,
}

impl Seal {
    pub(super) fn of_sender(label: &Label, own: &KeyPair, once: &KeyPair) -> Result<Self, Flaw> {
        let to = label.to.0.into();
        let sender = ModeAuth::new_sender_deterministic(&to, PURPOSE, &private(own), private(once));
        let (context, _) = sender.map_err(|_| {
            Flaw::Unpackable(format!("{} is not a usable key; generate another one", label.to))
        })?;
        Ok(Self { context, label: label.encode() })
    }

    pub(super) fn of_receiver(label: &Label, own: &KeyPair) -> Result<Self, Flaw> {
        if label.to != own.public() {
            return Err(Flaw::ForAnother(label.to));
        }
        let (ephemeral, from) = (label.ephemeral.0.into(), label.from.0.into());
        let context = ModeAuth::new_recipient(&ephemeral, &private(own), PURPOSE, &from);
        Ok(Self { context: context.map_err(|_| Flaw::Altered)?, label: label.encode() })
    }

    /// The next piece, with its lengths.
    pub(super) fn seal(&mut self, plain: &[u8]) -> Result<Vec<u8>, Flaw> {
        if plain.len() > PIECE_BYTES_MAX {
            return Err(Flaw::Unpackable(format!("a piece is over {PIECE_BYTES_MAX} bytes")));
        }
        let packed = compression::compress(plain)?;
        let length = |bytes: usize| u32::try_from(bytes).expect("checked above").to_le_bytes();
        let mut sealed = [length(packed.len() + TAG_BYTES), length(plain.len())].concat();
        let clear = [&self.label[..], &sealed].concat();
        sealed.resize(LENGTHS_BYTES + packed.len() + TAG_BYTES, 0);
        let done = self.context.seal(&packed, &clear, &mut sealed[LENGTHS_BYTES..]);
        done.expect("there is room for the tag");
        Ok(sealed)
    }

    /// Opens the next piece. `read` returns exactly as many bytes as it is asked for.
    pub(super) fn open(
        &mut self,
        mut read: impl FnMut(usize) -> Result<Vec<u8>, Flaw>,
    ) -> Result<Vec<u8>, Flaw> {
        let lengths = read(LENGTHS_BYTES)?;
        let [sealed, plain] = [0, 4].map(|at| (&lengths[at..]).get_u32_le() as usize);
        if !(TAG_BYTES..2 * PIECE_BYTES_MAX).contains(&sealed) || plain > PIECE_BYTES_MAX {
            return Err(Flaw::Altered);
        }
        let (clear, sealed) = ([&self.label[..], &lengths].concat(), read(sealed)?);
        let mut packed = vec![0; sealed.len() - TAG_BYTES];
        self.context.open(&sealed, &clear, &mut packed).map_err(|_| Flaw::Altered)?;
        compression::decompress(&packed, plain as u64).map_err(Flaw::Unknown)
    }
}

fn private(pair: &KeyPair) -> PrivateKey {
    PrivateKey::try_from(&**pair.private().bytes()).expect("32 bytes")
}
