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
//! 0.1.4    3         4          the same
//! ```
//!
//! Since 0.1.4, the response to a status call may end with a trailer:
//! `255 │ causes of errors │ health of writes │ optional summary of access rules │ certificates │
//! clusters │ ignored`. An older version still decodes such a status, but not its URL.

use crate::cluster::access::AccessSummary;
use crate::cluster::capabilities::{Capabilities, Capability};
use crate::cluster::certificate::CertificateStatus;
use crate::cluster::description::ClusterDescription;
use crate::cluster::error_cause::{MemberCause, StatusWithCauses};
use crate::cluster::identity::Identity;
use crate::cluster::status::Status;
use crate::cluster::write_health::WriteHealth;
use bytes::Bytes;
use holm_state::extension::Extension;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maintenance request that asks for the capabilities.
pub(crate) const QUERY: &[u8] = &[2];
/// The first byte of the response to a maintenance call. A status begins with the length of the
/// cluster's name instead.
const RESPONSE_TAG: u8 = u8::MAX;
/// Ends the URL in the response to a status call. UTF-8 never has this byte.
const URL_END: u8 = u8::MAX;

const RELEASE_0_1_2: Capabilities = Capabilities {
    protocol: 1,
    extension: Extension::Checkpoints as u8,
    version: 0,
    automatic_version: 0,
};
const RELEASE_0_1_3: Capabilities = Capabilities { protocol: 2, ..RELEASE_0_1_2 };
const RELEASE_0_1_4: Capabilities = Capabilities { protocol: 3, ..RELEASE_0_1_3 };

impl Capabilities {
    /// The capabilities of this build, apart from the application's versions.
    pub(crate) const CURRENT: Self = Self { extension: Extension::NEWEST as u8, ..RELEASE_0_1_4 };

    /// Returns the capabilities of every build that has this extension (level of store commands).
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
            Capability::ErrorCauses
            | Capability::InitialVersion
            | Capability::UnorderedFingerprints => RELEASE_0_1_4,
        }
    }
}

/// A voter's id and incarnation, its capabilities, and their age in milliseconds, if known.
pub(crate) type AgedConfirmation = ((u64, u64), Capabilities, Option<u64>);

/// Encodes the response to [`QUERY`]: this member's capabilities, and those that the `voters` last
/// confirmed.
pub(crate) fn encode_capabilities(own: Capabilities, voters: &[AgedConfirmation]) -> Bytes {
    let is_automatic = own.automatic_version == own.version;
    encode_response(&(own.version, is_automatic, own.protocol, own.extension, voters))
}

/// Decodes any release's response to [`QUERY`]. A malformed response confirms nothing.
pub(crate) fn decode_capabilities(response: &[u8]) -> (Capabilities, Vec<AgedConfirmation>) {
    // A release without maintenance calls responds with its status.
    let Some((version, is_automatic)) = decode_response(response) else {
        let extension = decode_status(response).map_or(0, |response| response.extension);
        return (Capabilities::from_extension(extension), Vec::new());
    };

    // The response of 0.1.2 ends after those two fields.
    let fields_of_0_1_2 =
        ((0_u32, false), RELEASE_0_1_2.protocol, RELEASE_0_1_2.extension, Vec::new());
    let (_, protocol, extension, voters) = decode_response(response).unwrap_or(fields_of_0_1_2);
    let automatic_version = if is_automatic { version } else { 0 };
    (Capabilities { protocol, extension, version, automatic_version }, voters)
}

/// Decodes the identity of a member's state machine, which follows the member's capabilities.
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

/// The response to a status call.
pub(crate) struct StatusResponse<'a> {
    pub(crate) status: StatusWithCauses,
    extension: u8,
    /// Empty if the member has no web page.
    pub(crate) page_url: &'a str,
}

/// The fields that follow the URL in the response to a status call.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct StatusTrailer<'a> {
    pub(crate) error_causes: &'a [MemberCause],
    pub(crate) writes: WriteHealth,
    pub(crate) access: Option<&'a AccessSummary>,
    pub(crate) certificates: &'a [CertificateStatus],
    pub(crate) clusters: &'a [ClusterDescription],
}

/// Encodes the response to a status call, from which 0.1.1 and 0.1.2 also learn the extension (the
/// level of store commands). With a `trailer`, versions before 0.1.4 can't read `page_url`.
pub(crate) fn encode_status(
    status: &Status,
    page_url: &str,
    trailer: Option<StatusTrailer<'_>>,
) -> Bytes {
    let bytes = postcard::to_stdvec(&(status, Extension::NEWEST as u8));
    let mut bytes = bytes.expect("a status is always serializable");
    bytes.extend_from_slice(page_url.as_bytes());

    if let Some(trailer) = trailer {
        bytes.push(URL_END);
        bytes = postcard::to_extend(&trailer, bytes).expect("a trailer is always serializable");
    }
    bytes.into()
}

/// Decodes any release's response to a status call.
pub(crate) fn decode_status(response: &[u8]) -> Option<StatusResponse<'_>> {
    // The response of 0.1.0 ends after the status, and that release has extension 0.
    let (status, trailer) = postcard::take_from_bytes(response).ok()?;
    let (&extension, trailer) = trailer.split_first().unwrap_or((&0, &[]));

    // Releases before 0.1.4 send no causes after the URL, only the texts of the errors.
    let mut parts = trailer.splitn(2, |byte| *byte == URL_END);
    let page_url = std::str::from_utf8(parts.next()?).unwrap_or_default();
    let status = match parts.next() {
        Some(mut trailer) => {
            let error_causes = take_field(&mut trailer)?;
            let writes = take_field(&mut trailer);
            let access = take_field(&mut trailer).flatten();
            let certificates = take_field(&mut trailer).unwrap_or_default();
            let clusters = take_field(&mut trailer).unwrap_or_default();
            StatusWithCauses { status, error_causes, writes, access, certificates, clusters }
        }
        None => {
            let error_causes = MemberCause::infer_all(&status);
            StatusWithCauses {
                status,
                error_causes,
                writes: None,
                access: None,
                certificates: Vec::new(),
                clusters: Vec::new(),
            }
        }
    };

    Some(StatusResponse { status, extension, page_url })
}

/// Decodes the next field of a trailer, and advances past it.
fn take_field<T: DeserializeOwned>(trailer: &mut &[u8]) -> Option<T> {
    let (field, rest) = postcard::take_from_bytes(std::mem::take(trailer)).ok()?;
    *trailer = rest;
    Some(field)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::error_cause::ErrorCause;
    use crate::cluster::status::MemberStatus;

    #[test]
    fn text_of_error_counts_only_without_causes() {
        let last_error = Some("member 7 runs twice".into());
        let members = vec![MemberStatus { node: 7, last_error, ..MemberStatus::default() }];
        let status = Status { members, ..Status::default() };
        let released = encode_status(&status, "http://a", None);

        for (trailer, expected) in [
            (&[][..], Some(ErrorCause::RunsTwice)),
            (&[255, 0], None),
            (&[255, 1, 7, 0], Some(ErrorCause::RolledBack)),
            (&[255, 1, 7, 1], Some(ErrorCause::Outdated)),
            (&[255, 1, 7, 2], Some(ErrorCause::OtherStateMachine)),
            (&[255, 1, 7, 3], Some(ErrorCause::RunsTwice)),
            (&[255, 1, 7, 99, 255], Some(ErrorCause::Unknown)),
        ] {
            let bytes = [&released, trailer].concat();
            let response = decode_status(&bytes).unwrap();
            assert_eq!(response.status.cause(7), expected, "{trailer:?}");
            assert_eq!(response.page_url, "http://a");
        }

        let causes = [MemberCause { node: 7, cause: ErrorCause::Outdated }];
        let writes =
            WriteHealth { sync_ms: 120, disk_slow: true, commit_wait_ms: 9, ..Default::default() };
        let trailer = StatusTrailer {
            error_causes: &causes,
            writes,
            access: None,
            certificates: &[],
            clusters: &[],
        };
        let current = encode_status(&status, "http://a", Some(trailer));
        assert_eq!(current, [&released[..], &[255, 1, 7, 1, 120, 1, 9, 0, 0, 0, 0]].concat());
        assert_eq!(decode_status(&current).unwrap().status.writes, Some(writes));
    }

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
