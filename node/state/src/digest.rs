//! BLAKE2b hashing of one byte string or of a sequence of parts.

use orion::hazardous::hash::blake2::blake2b::{Blake2b, Hasher};

/// The BLAKE2b-256 hash of `bytes`.
pub fn hash(bytes: &[u8]) -> [u8; 32] {
    let hash = Hasher::Blake2b256.digest(bytes).expect("BLAKE2b accepts any input");
    hash.as_ref().try_into().expect("256 bits")
}

/// The first 16 bytes of the BLAKE2b-256 hash of `bytes`.
pub fn digest(bytes: &[u8]) -> [u8; 16] {
    *hash(bytes).first_chunk().expect("32 bytes")
}

/// The BLAKE2b-256 hash of a sequence of parts. Each part is prefixed by its length, so that
/// different sequences never produce the same hash input.
pub fn hash_parts(parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = Blake2b::new(32).expect("32 is a valid BLAKE2b output length");
    for part in parts {
        let length = u64::try_from(part.len()).expect("a slice length fits in a u64").to_le_bytes();
        hasher.update(&length).expect("the hasher is not finalized");
        hasher.update(part).expect("the hasher is not finalized");
    }

    let hash = hasher.finalize().expect("the hasher is not finalized");
    hash.as_ref().try_into().expect("the hash has 32 bytes")
}
