//! The encoding of a [`History`] in a bundle: a version byte followed by postcard, spread over the
//! request numbers of empty replies. Each number has 7 bytes of data and the `MARKER`.
//!
//! The remote cluster may run any release. One that predates histories rejects an unknown type of
//! chunk, but ignores replies to requests that it never made.

use super::History;
use crate::courier_state::limits::CHUNK_BYTES_MAX;

const VERSION: u8 = 1;
/// The most significant byte of a request number that carries history data. No real request has
/// such a number.
const MARKER: u8 = 0x80;
/// The bytes of history data in one request number: all except the marker.
const DATA_BYTES: usize = size_of::<u64>() - 1;

impl History {
    /// Encodes the history in the request numbers of empty replies.
    pub(crate) fn encode<A>(&self) -> Vec<(u64, Option<A>)> {
        let bytes = postcard::to_extend(self, vec![VERSION]).expect("integers are serializable");
        let fake_reply = |chunk: &[u8]| {
            let mut number = [0, 0, 0, 0, 0, 0, 0, MARKER];
            number[..chunk.len()].copy_from_slice(chunk);
            (u64::from_le_bytes(number), None)
        };
        bytes.chunks(DATA_BYTES).map(fake_reply).collect()
    }

    /// Appends to `bytes` the encoded history in a bundle's `replies`. The history travels in the
    /// request numbers whose highest byte is `MARKER`, which no real request has.
    pub(crate) fn collect<A>(replies: &[(u64, Option<A>)], bytes: &mut Vec<u8>) {
        for (number, _) in replies {
            // The size limit bounds the memory that a malformed bundle can take.
            if let [chunk @ .., MARKER] = number.to_le_bytes()
                && bytes.len() < CHUNK_BYTES_MAX
            {
                bytes.extend(chunk);
            }
        }
    }

    /// Decodes the bytes gathered by [`collect`](Self::collect). Returns `None` if there are no
    /// bytes. Trailing bytes are ignored, so that a later version can append fields.
    #[doc(hidden)]
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, String> {
        match bytes.split_first() {
            None => Ok(None),
            Some((&VERSION, rest)) => {
                postcard::from_bytes(rest).map(Some).map_err(|error| format!("history: {error}"))
            }
            Some((version, _)) => Err(format!("a history of version {version}")),
        }
    }
}
