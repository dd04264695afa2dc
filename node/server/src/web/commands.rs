//! The paths, error codes and binary responses of the command routes, for both ends.
//!
//! A successful response to `encoding=postcard` has this body:
//!
//! ```text
//! | "holm" | version: u8 = 1 | history: 2 varints | index: varint | reply or answer: postcard |
//! ```

use bytes::Bytes;
use holm_raft_core::Index;
use holm_runtime::handle::remote::{HistoryId, Served};
use holm_state::codec;
use holm_state::types::Types;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) const SESSIONS_PATH: &str = "/v1/client-sessions";
pub(crate) const COMMANDS_PATH: &str = "/v1/commands";
pub(crate) const QUERIES_PATH: &str = "/v1/queries";
pub(crate) const PATHS: [&str; 3] = [SESSIONS_PATH, COMMANDS_PATH, QUERIES_PATH];

/// The state version for which a body in postcard and its response are encoded.
pub(crate) const STATE_VERSION_HEADER: &str = "holm-state-version";

/// The digests of the types that a client has found compatible with its own, separated by commas.
/// A member with other types refuses the request, and sends its types in the field `types`.
pub(crate) const TYPES_HEADER: &str = "holm-types";

pub(crate) const SESSION_EXPIRED: &str = "session expired";
pub(crate) const NOT_UPGRADED: &str = "not upgraded";
pub(crate) const REPLY_LOST: &str = "reply lost";
pub(crate) const QUERY_FAILED: &str = "query failed";

/// The maximum size of a response body, in bytes.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Distinguishes a member's response from the page of a server that answers 200 to any path.
const MAGIC_AND_VERSION: &[u8] = b"holm\x01";
/// Enough for a response with a short reply, in bytes.
const INITIAL_CAPACITY: usize = 64;

/// Identifies a query's body in a probe. A collision only delays the client's failover.
pub(crate) fn query_checksum(body: &[u8]) -> u64 {
    crc32fast::hash(body).into()
}

/// Returns the entry for `types` in the [`TYPES_HEADER`].
pub(crate) fn types_digest(types: &Types) -> String {
    format!("{:016x}", types.digest())
}

pub(crate) fn encode_response(
    served: &Served<impl Serialize + DeserializeOwned>,
) -> Result<Vec<u8>, String> {
    let mut body = Vec::with_capacity(INITIAL_CAPACITY);
    body.extend_from_slice(MAGIC_AND_VERSION);
    let body = codec::encode(&(served.history, served.index.0), body)?;

    let value_start = body.len();
    let body = codec::encode(&served.value, body)?;
    codec::check(&served.value, &body[value_start..])?;
    Ok(body)
}

/// Decodes all but the value. Returns `None` unless the body is a member's.
pub(crate) fn decode_response(body: &Bytes) -> Option<Served> {
    let rest = body.strip_prefix(MAGIC_AND_VERSION)?;
    let (history, rest) = postcard::take_from_bytes::<HistoryId>(rest).ok()?;
    let (index, rest) = postcard::take_from_bytes::<u64>(rest).ok()?;
    Some(Served { history, index: Index(index), value: body.slice_ref(rest) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_matches_golden_bytes() {
        let golden = Bytes::from_static(b"holm\x01\x02\x03\x04\x05");
        let history = HistoryId::parse("2-3").unwrap();
        let index = Index(4);

        assert_eq!(golden, encode_response(&Served { history, index, value: 5_u8 }).unwrap());
        let value = Bytes::from_static(&[5]);
        assert_eq!(decode_response(&golden), Some(Served { history, index, value }));
    }
}
