//! The cryptographic primitives: X25519, BLAKE2b hashing with HMAC and key derivation, and a
//! deterministic random number generator.
//!
//! An X25519 operation costs far more than the rest of a handshake, so a peer must prove that it
//! knows the cluster secret before it can trigger one.

use orion::hazardous::ecc::x25519::{PrivateKey, PublicKey, key_agreement};
use orion::hazardous::hash::blake2::blake2b::Blake2b;
use orion::hazardous::mac::blake2b::{Blake2b as Keyed, SecretKey};
use zeroize::Zeroizing;

/// Returns the public key that belongs to `private`.
pub(crate) fn public_key(private: &[u8; 32]) -> [u8; 32] {
    count_operation();
    let private = PrivateKey::try_from(private).expect("32 bytes");
    let public = PublicKey::try_from(&private).expect("every private key has a public key");
    public.as_ref().try_into().expect("32 bytes")
}

/// Computes the X25519 shared secret. Returns `None` if `public` is a point of low order, which
/// would yield the same secret for every private key.
pub(crate) fn diffie_hellman(private: &[u8; 32], public: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
    count_operation();
    let private = PrivateKey::try_from(private).expect("32 bytes");
    let shared = key_agreement(&private, &PublicKey::from(*public)).ok()?;

    let mut secret = Zeroizing::new([0; 32]);
    secret.copy_from_slice(shared.unprotected_as_ref());
    Some(secret)
}

#[cfg(not(test))]
const fn count_operation() {}

#[cfg(test)]
fn count_operation() {
    tests::OPERATIONS.with(|operations| operations.set(operations.get() + 1));
}

/// The size of a BLAKE2b hash, in bytes.
pub(crate) const HASH_BYTES: usize = 64;
/// The block size of BLAKE2b, in bytes.
const BLOCK_BYTES: usize = 128;
/// The bytes `ipad` and `opad` of RFC 2104.
const HMAC_INNER_PAD: u8 = 0x36;
const HMAC_OUTER_PAD: u8 = 0x5c;

/// Hashes `parts`, each prefixed with its length, so that splitting the same bytes differently
/// changes the hash.
pub(crate) fn hash_parts(parts: &[&[u8]]) -> [u8; HASH_BYTES] {
    let mut state = Blake2b::new(HASH_BYTES).expect("a valid BLAKE2b length");
    for part in parts {
        let length = u64::try_from(part.len()).expect("a length fits in u64").to_le_bytes();
        state.update(&length).expect("the hash is not finalized");
        state.update(part).expect("the hash is not finalized");
    }
    finalize(state)
}

/// Hashes the concatenation of `parts`.
pub(super) fn hash_concat(parts: &[&[u8]]) -> [u8; HASH_BYTES] {
    let mut state = Blake2b::new(HASH_BYTES).expect("a valid BLAKE2b length");
    for part in parts {
        state.update(part).expect("the hash is not finalized");
    }
    finalize(state)
}

fn finalize(mut state: Blake2b) -> [u8; HASH_BYTES] {
    let hash = state.finalize().expect("the hash is not finalized");
    hash.as_ref().try_into().expect("the hash has the requested length")
}

/// Computes the HMAC (RFC 2104) of the concatenation of two parts. Noise specifies HMAC although
/// BLAKE2b has a keyed mode.
pub(super) fn hmac(
    key: &[u8; HASH_BYTES],
    first: &[u8],
    second: &[u8],
) -> Zeroizing<[u8; HASH_BYTES]> {
    let padded = |pad: u8| {
        let mut block = Zeroizing::new([pad; BLOCK_BYTES]);
        for (byte, key_byte) in block.iter_mut().zip(key) {
            *byte ^= key_byte;
        }
        block
    };

    let inner = Zeroizing::new(hash_concat(&[&padded(HMAC_INNER_PAD)[..], first, second]));
    Zeroizing::new(hash_concat(&[&padded(HMAC_OUTER_PAD)[..], &inner[..]]))
}

/// Derives an independent key for `purpose` from `key`, with keyed BLAKE2b.
pub(crate) fn derive(key: &[u8; 32], purpose: &str) -> Zeroizing<[u8; 32]> {
    let key = SecretKey::try_from(key).expect("a valid BLAKE2b length");
    let mut state = Keyed::new(&key, 32).expect("a valid BLAKE2b length");
    state.update(b"holm derive ").expect("the hash is not finalized");
    state.update(purpose.as_bytes()).expect("the hash is not finalized");
    let tag = state.finalize().expect("the hash is not finalized");

    let mut derived = Zeroizing::new([0; 32]);
    derived.copy_from_slice(tag.unprotected_as_ref());
    derived
}

/// The size of the seed and of each output block of [`SecureRng`].
const RNG_BLOCK_BYTES: usize = 32;

/// A generator that expands a 32-byte seed into a stream of random bytes. The key is replaced after
/// each block, so the current state does not reveal earlier output.
pub(crate) struct SecureRng {
    key: Zeroizing<[u8; RNG_BLOCK_BYTES]>,
}

impl SecureRng {
    pub(crate) const fn new(seed: Zeroizing<[u8; RNG_BLOCK_BYTES]>) -> Self {
        Self { key: seed }
    }

    /// Returns an independent generator that is seeded from this one.
    pub(super) fn fork(&mut self) -> Self {
        let mut seed = Zeroizing::new([0; RNG_BLOCK_BYTES]);
        self.fill(&mut seed[..]);
        Self::new(seed)
    }

    /// Fills `out` with random bytes. The key is replaced after each block, so that the state does
    /// not reveal earlier output.
    pub(crate) fn fill(&mut self, out: &mut [u8]) {
        for chunk in out.chunks_mut(RNG_BLOCK_BYTES) {
            let block = derive(&self.key, "random block");
            self.key = derive(&self.key, "random key");
            chunk.copy_from_slice(&block[..chunk.len()]);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::cell::Cell;

    thread_local! {
        pub(super) static OPERATIONS: Cell<u64> = const { Cell::new(0) };
    }

    /// Runs `action`, and returns its result with the number of curve operations that it performed.
    pub(crate) fn count_operations<T>(action: impl FnOnce() -> T) -> (T, u64) {
        let before = OPERATIONS.get();
        let result = action();
        (result, OPERATIONS.get() - before)
    }

    #[test]
    fn both_sides_derive_same_secret() {
        let ((), operations) = count_operations(|| {
            let (a, b) = ([1; 32], [2; 32]);
            assert_eq!(diffie_hellman(&a, &public_key(&b)), diffie_hellman(&b, &public_key(&a)));
        });
        assert_eq!(operations, 4);
    }

    #[test]
    fn low_order_points_are_rejected() {
        // X25519 public keys of low order must yield no shared secret. RFC 7748 has no list of
        // them. With p = 2^255 - 19, `high` holds p - 1, p and p + 1 in little-endian order, and
        // `eight` holds the two points of order eight. The remaining points are 1 and 0.
        let mut high = [[0xff; 32]; 3];
        for (key, low_byte) in high.iter_mut().zip([0xec, 0xed, 0xee]) {
            key[0] = low_byte;
            key[31] = 0x7f;
        }
        let mut one = [0; 32];
        one[0] = 1;
        let eight = [
            [
                0xe0, 0xeb, 0x7a, 0x7c, 0x3b, 0x41, 0xb8, 0xae, 0x16, 0x56, 0xe3, 0xfa, 0xf1, 0x9f,
                0xc4, 0x6a, 0xda, 0x09, 0x8d, 0xeb, 0x9c, 0x32, 0xb1, 0xfd, 0x86, 0x62, 0x05, 0x16,
                0x5f, 0x49, 0xb8, 0x00,
            ],
            [
                0x5f, 0x9c, 0x95, 0xbc, 0xa3, 0x50, 0x8c, 0x24, 0xb1, 0xd0, 0xb1, 0x55, 0x9c, 0x83,
                0xef, 0x5b, 0x04, 0x44, 0x5c, 0xc4, 0x58, 0x1c, 0x8e, 0x86, 0xd8, 0x22, 0x4e, 0xdd,
                0xd0, 0x9f, 0x11, 0x57,
            ],
        ];
        for low in high.into_iter().chain(eight).chain([one, [0; 32]]) {
            assert_eq!(diffie_hellman(&[7; 32], &low), None, "{low:02x?}");
            // X25519 ignores the top bit, so setting that bit must not evade the check.
            let mut unmasked = low;
            unmasked[31] |= 0x80;
            assert_eq!(diffie_hellman(&[7; 32], &unmasked), None, "{unmasked:02x?}");
        }
    }

    #[test]
    fn part_boundaries_change_hash() {
        assert_ne!(hash_parts(&[b"ab", b"c"]), hash_parts(&[b"a", b"bc"]));
        assert_ne!(hash_parts(&[b""]), hash_parts(&[]));
    }

    fn generate(seed: u8, length: usize) -> Vec<u8> {
        let mut out = vec![0; length];
        SecureRng::new(Zeroizing::new([seed; RNG_BLOCK_BYTES])).fill(&mut out);
        out
    }

    #[test]
    fn output_is_deterministic_per_seed() {
        assert_eq!(generate(1, 100), generate(1, 100));
        assert_ne!(generate(1, 100), generate(2, 100));
    }

    #[test]
    fn blocks_never_repeat() {
        let mut random = SecureRng::new(Zeroizing::new([1; RNG_BLOCK_BYTES]));
        let mut blocks = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let mut block = [0; RNG_BLOCK_BYTES];
            random.fill(&mut block);
            assert!(blocks.insert(block));
        }
    }
}
