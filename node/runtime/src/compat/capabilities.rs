//! The capabilities of each release, and the messages from which they are inferred.
//!
//! A maintenance call has the kind byte of a status call, so every release responds to it. The
//! query for capabilities is the maintenance call with which 0.1.2 asks for the state's version.
//!
//! ```text
//! release  protocol  extension  response (postcard)
//! 0.1.0    0         0          status
//! 0.1.1    0         2          status │ extension u8 │ URL of the page
//! 0.1.2    1         3          255 │ version │ upgrades automatically
//! 0.1.3    2         4          the same │ protocol u8 │ extension u8 │ confirmations
//!                               │ optional identity │ ignored
//! ```

use crate::cluster::capabilities::{Capabilities, Capability};
use crate::cluster::identity::Identity;
use crate::cluster::status::{MemberStatus, Status};
use bytes::Bytes;
use holm_state::extension::Extension;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;

/// The maintenance request that asks for the capabilities.
pub(crate) const QUERY: &[u8] = &[2];
/// The first byte of the response to a maintenance call. A status begins with the length of the
/// cluster's name instead.
const RESPONSE_TAG: u8 = u8::MAX;

const RELEASE_0_1_2: Capabilities = Capabilities {
    protocol: 1,
    extension: Extension::Checkpoints as u8,
    version: 0,
    automatic_version: 0,
};
const RELEASE_0_1_3: Capabilities = Capabilities { protocol: 2, ..RELEASE_0_1_2 };

impl Capabilities {
    /// The capabilities of this build, apart from the application's versions.
    pub(crate) const CURRENT: Self = Self { extension: Extension::NEWEST as u8, ..RELEASE_0_1_3 };

    /// Returns the capabilities of every build that has this extension.
    pub(crate) fn from_extension(extension: u8) -> Self {
        let is_recent = extension >= RELEASE_0_1_2.extension;
        let release = if is_recent { RELEASE_0_1_2 } else { Self::default() };
        Self { extension, ..release }
    }
}

impl From<Capability> for Capabilities {
    /// Returns the capabilities of every build that has `capability`.
    fn from(capability: Capability) -> Self {
        match capability {
            Capability::Extension(extension) => Self::from_extension(extension as u8),
            Capability::Version(version) => Self { version, ..Self::default() },
            Capability::AutomaticVersion(version) => {
                Self { version, automatic_version: version, ..Self::default() }
            }
            Capability::Batches
            | Capability::Witness
            | Capability::MessageBatches
            | Capability::MaintenanceCalls
            | Capability::RefusesLearners => RELEASE_0_1_2,
            Capability::EncryptedTickets
            | Capability::ForwardsIntroductions
            | Capability::ReplyEviction
            | Capability::FetchCalls
            | Capability::RefusesVoters => RELEASE_0_1_3,
        }
    }
}

/// A voter's id and incarnation, its capabilities, and their age in milliseconds, if known.
pub(crate) type AgedConfirmation = ((u64, u64), Capabilities, Option<u64>);

/// Encodes the response to [`QUERY`].
pub(crate) fn encode_capabilities(own: Capabilities, voters: &[AgedConfirmation]) -> Bytes {
    let is_automatic = own.automatic_version == own.version;
    encode_response(&(own.version, is_automatic, own.protocol, own.extension, voters))
}

/// Decodes any release's response to [`QUERY`]. A malformed response confirms nothing.
pub(crate) fn decode_capabilities(response: &[u8]) -> (Capabilities, Vec<AgedConfirmation>) {
    // A release without maintenance calls responds with its status.
    let Some((version, is_automatic)) = decode_response(response) else {
        let extension = decode_status(response).map_or(0, |(_, extension, _)| extension);
        return (Capabilities::from_extension(extension), Vec::new());
    };

    // The response of 0.1.2 ends after those two fields.
    let released = ((0_u32, false), RELEASE_0_1_2.protocol, RELEASE_0_1_2.extension, Vec::new());
    let (_, protocol, extension, voters) = decode_response(response).unwrap_or(released);
    let automatic_version = if is_automatic { version } else { 0 };
    (Capabilities { protocol, extension, version, automatic_version }, voters)
}

/// Decodes the identity that follows the capabilities.
pub(crate) fn decode_identity(response: &[u8]) -> Option<Identity> {
    type CapabilityFields = (u32, bool, u8, u8, Vec<AgedConfirmation>);
    let (_, identity) = decode_response::<(CapabilityFields, _)>(response)?;
    identity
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

/// Encodes the response to a status call, from which 0.1.1 and 0.1.2 learn the extension.
pub(crate) fn encode_status(status: &Status, page_url: &str) -> Bytes {
    let bytes = postcard::to_stdvec(&(status, Extension::NEWEST as u8));
    [&bytes.expect("a status is always serializable"), page_url.as_bytes()].concat().into()
}

/// Decodes the response to a status call: the status, the extension, and the URL of the web page.
pub(crate) fn decode_status(response: &[u8]) -> Option<(Status, u8, &str)> {
    let (status, trailer) = postcard::take_from_bytes(response).ok()?;
    let (extension, page_url) = trailer.split_first().unwrap_or((&0, &[]));
    Some((status, *extension, std::str::from_utf8(page_url).unwrap_or_default()))
}

/// The refusal of a member whose binary lacks a capability that the cluster uses. [`MemberStatus`]
/// can't take a new field, so the refusal is encoded as the text of `last_error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outdated<'a> {
    /// The fix, which names the version of the member that refuses.
    pub hint: &'a str,
}

impl<'a> Outdated<'a> {
    /// The description of the problem.
    pub const REASON: &'static str = "its binary is too old for the cluster's state";
    pub(crate) const BY_THIS_BUILD: Self = Self {
        hint: concat!(
            "upgrade it to holm ",
            env!("CARGO_PKG_VERSION"),
            " and restart it with the same data"
        ),
    };

    /// Returns the refusal of `member`, if there is one.
    #[must_use]
    pub fn of(member: &'a MemberStatus) -> Option<Self> {
        let (reason, hint) = member.last_error.as_ref()?.split_once("; ")?;
        (reason == Self::REASON).then_some(Self { hint })
    }
}

impl fmt::Display for Outdated<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", Self::REASON, self.hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_of_each_release_is_decoded() {
        let status = postcard::to_stdvec(&Status::default()).unwrap();
        let automatic = RELEASE_0_1_2.union(Capability::AutomaticVersion(7));
        for (response, expected) in [
            ([&status[..], b"\x02http://a"].concat(), Capabilities::from_extension(2)),
            (status, Capabilities::default()),
            (vec![255], Capabilities::default()),
            (vec![255, 7, 1], automatic),
        ] {
            assert_eq!(decode_capabilities(&response), (expected, Vec::new()));
        }
        let own = RELEASE_0_1_3.union(Capability::Version(7));
        let voters = vec![((4, 5), automatic, Some(9))];
        let golden = [255, 7, 0, 2, 3, 1, 4, 5, 1, 3, 7, 7, 1, 9];
        assert_eq!(encode_capabilities(own, &voters), golden[..]);
        assert_eq!(decode_capabilities(&golden), (own, voters));
    }
}
