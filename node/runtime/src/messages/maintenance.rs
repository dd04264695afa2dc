//! The responses to maintenance calls, which are a tag and postcard data.
//!
//! One such call is the query for a member's capabilities. Its response is:
//!
//! ```text
//! 255 │ version │ upgrades automatically │ protocol u8 │ extension u8 │ confirmations
//!     │ optional identity │ ignored
//! ```

use crate::cluster::capabilities::{AgedConfirmation, Capabilities};
use crate::messages::identity::Identity;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maintenance request that asks for the capabilities.
pub(crate) const QUERY: &[u8] = &[2];
/// The first byte of the response to a maintenance call. A status begins with the length of the
/// cluster's name instead.
const RESPONSE_TAG: u8 = u8::MAX;

/// The fields of the response to [`QUERY`] that precede the identity.
type CapabilityFields = (u32, bool, u8, u8, Vec<AgedConfirmation>);

/// Encodes the response to [`QUERY`]: this member's capabilities, and those that the `voters` last
/// confirmed.
pub(crate) fn encode_capabilities(own: Capabilities, voters: &[AgedConfirmation]) -> Bytes {
    let is_automatic = own.automatic_version == own.version;
    encode_response(&(own.version, is_automatic, own.protocol, own.extension, voters))
}

/// Decodes the response to [`QUERY`]. Any other response confirms no capability, so its sender is
/// refused.
pub(crate) fn decode_capabilities(response: &[u8]) -> (Capabilities, Vec<AgedConfirmation>) {
    let fields: CapabilityFields = decode_response(response).unwrap_or_default();
    let (version, is_automatic, protocol, extension, voters) = fields;
    let automatic_version = if is_automatic { version } else { 0 };
    (Capabilities { protocol, extension, version, automatic_version }, voters)
}

/// Decodes the identity of a member's state machine, which follows the member's capabilities.
pub(crate) fn decode_identity(response: &[u8]) -> Option<Identity> {
    let response = response.strip_prefix(&[RESPONSE_TAG])?;
    let ((_, is_present), rest) =
        postcard::take_from_bytes::<(CapabilityFields, bool)>(response).ok()?;
    is_present.then(|| Identity::decode(rest))?
}

/// Encodes the response to a maintenance call.
pub(crate) fn encode_response(response: &impl Serialize) -> Bytes {
    let encoded = postcard::to_extend(response, vec![RESPONSE_TAG]);
    encoded.expect("a response is always serializable").into()
}

/// Decodes the response to a maintenance call, unless the member does not support the call.
pub(crate) fn decode_response<T: DeserializeOwned>(response: &[u8]) -> Option<T> {
    postcard::from_bytes(response.strip_prefix(&[RESPONSE_TAG])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::status::Status;

    #[test]
    fn capabilities_keep_their_encoding() {
        let voter = Capabilities { protocol: 1, extension: 3, version: 7, automatic_version: 7 };
        let own = Capabilities { version: 7, ..Capabilities::CURRENT };
        let voters = vec![((4, 5), voter, Some(9))];
        let golden = [255, 7, 0, 5, 4, 1, 4, 5, 1, 3, 7, 7, 1, 9];
        assert_eq!(encode_capabilities(own, &voters), golden[..]);
        assert_eq!(decode_capabilities(&golden), (own, voters));
    }

    #[test]
    fn responses_before_0_1_5_are_too_old() {
        let status = postcard::to_stdvec(&Status::default()).unwrap();
        for response in [&status[..], &[255], &[255, 7, 1], &[255, 0, 1, 3, 4, 0]] {
            assert!(decode_capabilities(response).0.is_too_old(), "{response:?}");
        }
        assert!(!decode_capabilities(&[255, 0, 1, 4, 4, 0]).0.is_too_old());
    }
}
