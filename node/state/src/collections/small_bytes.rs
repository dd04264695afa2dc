//! `SmallBytes`, a byte string that needs no allocation while it is short.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

/// The longest string that is stored inline. The text of a UUID fits.
const INLINE_BYTES_MAX: usize = 38;

/// A byte string that is cheap to clone, and is ordered and encoded like [`Bytes`]. As the key of a
/// tree, it saves a cache miss for each comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmallBytes(Storage);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Storage {
    /// The length, and the bytes padded with zeros.
    Inline(u8, [u8; INLINE_BYTES_MAX]),
    Shared(Arc<[u8]>),
}

impl SmallBytes {
    /// Copies `bytes`.
    #[inline]
    pub fn new(bytes: &[u8]) -> Self {
        let mut inline = [0; INLINE_BYTES_MAX];
        match (u8::try_from(bytes.len()), inline.get_mut(..bytes.len())) {
            (Ok(length), Some(start)) => {
                start.copy_from_slice(bytes);
                Self(Storage::Inline(length, inline))
            }
            _ => Self(Storage::Shared(bytes.into())),
        }
    }

    #[inline(never)]
    fn cmp_whole(&self, other: &Self) -> Ordering {
        self[..].cmp(&other[..])
    }

    /// Returns the first 16 bytes, padded with zeros, which decide most comparisons.
    #[inline]
    fn prefix(&self) -> u128 {
        let bytes = match &self.0 {
            Storage::Inline(_, padded) => padded.first_chunk(),
            Storage::Shared(bytes) => bytes.first_chunk(),
        };
        u128::from_be_bytes(*bytes.expect("both forms are longer"))
    }
}

impl Deref for SmallBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Storage::Inline(length, padded) => &padded[..usize::from(*length)],
            Storage::Shared(bytes) => bytes,
        }
    }
}

impl Ord for SmallBytes {
    #[inline(always)]
    fn cmp(&self, other: &Self) -> Ordering {
        self.prefix().cmp(&other.prefix()).then_with(|| self.cmp_whole(other))
    }
}

impl PartialOrd for SmallBytes {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Serialize for SmallBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for SmallBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Bytes::deserialize(deserializer).map(|bytes| Self::new(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_encoding_are_those_of_bytes() {
        let strings = [0, 1, 15, 16, 37, 38, 256].map(|zeros| {
            [&[][..], &[0], &[1], &[255, 0]].map(|end| Bytes::from([&vec![0; zeros], end].concat()))
        });

        for one in strings.as_flattened() {
            let small = SmallBytes::new(one);
            let encoded = postcard::to_stdvec(one).unwrap();
            assert_eq!(postcard::to_stdvec(&small).unwrap(), encoded);
            assert_eq!(postcard::from_bytes::<SmallBytes>(&encoded).unwrap(), small);

            for other in strings.as_flattened() {
                assert_eq!(small.cmp(&SmallBytes::new(other)), one.cmp(other));
            }
        }
    }
}
