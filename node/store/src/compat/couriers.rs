//! Couriers in the formats of Holm 0.1.1, which has no checkpoints, request ids or histories.
//!
//! That release rejects unknown chunk types, but ignores replies to requests that it never made. A
//! [`History`] is therefore encoded as a version byte followed by postcard, and travels in the
//! request numbers of such replies: 7 bytes of data and the `MARKER` in each.

use crate::courier::{CHUNK_BYTES_MAX, History, Step};

const VERSION: u8 = 1;
/// The most significant byte of a request number that carries history data. No real request has
/// such a number.
const MARKER: u8 = 0x80;
/// The bytes of history data in one request number: all except the marker.
const DATA_BYTES: usize = size_of::<u64>() - 1;

/// Whether a member that runs Holm 0.1.1 may be applying the same steps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Such a member may exist, so each step must have the same effect as in that release.
    Released,
    /// A step that the release cannot decode has been committed.
    Extended,
}

impl<V, Q, A> Step<V, Q, A> {
    /// Converts the step to its equivalent in version 0.1.1. Steps without such an equivalent are
    /// returned unchanged.
    #[doc(hidden)]
    pub fn downgraded(self) -> Self {
        match self {
            Self::RequestWithId { name, epoch, request, .. } => {
                Self::Request { name, epoch, request }
            }
            Self::TakeChecked { epoch, delivery, .. } => Self::Take { epoch, delivery },
            other => other,
        }
    }

    /// Returns `Released` if Holm 0.1.1 can decode this command, and `Extended` otherwise.
    pub(crate) const fn format(&self) -> Format {
        match self {
            Self::RequestWithId { .. }
            | Self::Checkpoint { .. }
            | Self::TakeChecked { .. }
            | Self::ReplaceKey { .. } => Format::Extended,
            _ => Format::Released,
        }
    }
}

impl History {
    /// Encodes the history in the request numbers of empty replies. Holm 0.1.1 ignores replies to
    /// requests that it never made, so it can still import the bundle.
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
