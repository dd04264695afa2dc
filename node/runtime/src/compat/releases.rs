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
//! 0.1.5    4         4          the same
//! ```
//!
//! Since 0.1.4, the response to a status call may end with a trailer:
//! `255 │ causes of errors │ health of writes │ optional summary of access rules │ certificates │
//! clusters │ since 0.1.5, optional error of a reload │ optional disk space │ deliveries │
//! since 0.1.6, incarnations │ roles │ data directories │ ignored`. An older version still decodes
//! such a status, but not its URL.

use crate::cluster::capabilities::{Capabilities, Capability};
use crate::health::certificate::REPORTED_CERTIFICATES_MAX;
use crate::health::error_cause::MemberCause;
use crate::health::report::MemberReport;
use crate::messages::identity::Identity;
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
/// The number of deliveries in a trailer.
const REPORTED_DELIVERIES_MAX: usize = 16;

const RELEASE_0_1_2: Capabilities = Capabilities {
    protocol: 1,
    extension: Extension::Checkpoints as u8,
    version: 0,
    automatic_version: 0,
};
const RELEASE_0_1_3: Capabilities = Capabilities { protocol: 2, ..RELEASE_0_1_2 };
const RELEASE_0_1_4: Capabilities = Capabilities { protocol: 3, ..RELEASE_0_1_3 };
const RELEASE_0_1_5: Capabilities = Capabilities { protocol: 4, ..RELEASE_0_1_4 };

impl Capabilities {
    /// The capabilities of this build, apart from the application's versions.
    pub(crate) const CURRENT: Self = Self { extension: Extension::NEWEST as u8, ..RELEASE_0_1_5 };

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
            | Capability::StagedRestores
            | Capability::UnorderedFingerprints => RELEASE_0_1_4,
            Capability::VersionedTokens => RELEASE_0_1_5,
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
        let extension = decode_report(response).map_or(0, |(_, extension)| extension);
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

/// Encodes the response to a status call, from which 0.1.1 and 0.1.2 also learn the extension (the
/// level of store commands).
pub(crate) fn encode_status(report: &MemberReport) -> Vec<u8> {
    let bytes = postcard::to_stdvec(&(&report.status, Extension::NEWEST as u8));
    let mut bytes = bytes.expect("a status is always serializable");
    bytes.extend_from_slice(report.page_url.as_bytes());
    bytes
}

/// Like [`encode_status`], with the trailer. Versions before 0.1.4 then can't read the URL.
pub(crate) fn encode_report(report: &MemberReport) -> Vec<u8> {
    let trailer = (
        URL_END,
        report.error_causes.as_deref().unwrap_or_default(),
        report.writes.unwrap_or_default(),
        &report.access,
        &report.certificates[..report.certificates.len().min(REPORTED_CERTIFICATES_MAX)],
        &report.clusters,
        &report.reload_error,
        report.disk_space,
        &report.deliveries[..report.deliveries.len().min(REPORTED_DELIVERIES_MAX)],
        &report.incarnations,
        &report.roles,
        &report.data_directories,
    );
    postcard::to_extend(&trailer, encode_status(report)).expect("a trailer is always serializable")
}

/// Decodes any release's response to a status call. Returns the report and the extension.
pub(crate) fn decode_report(response: &[u8]) -> Option<(MemberReport, u8)> {
    // The response of 0.1.0 ends after the status, and that release has extension 0.
    let (status, rest) = postcard::take_from_bytes(response).ok()?;
    let (&extension, rest) = rest.split_first().unwrap_or((&0, &[]));

    let mut parts = rest.splitn(2, |byte| *byte == URL_END);
    let page_url = std::str::from_utf8(parts.next()?).unwrap_or_default().to_owned();
    let trailer = &mut parts.next().unwrap_or_default();

    // Releases before 0.1.4 send no causes, only the texts of the errors.
    let report = MemberReport {
        error_causes: take_field(trailer).or_else(|| Some(MemberCause::infer_all(&status))),
        writes: take_field(trailer),
        access: take_field(trailer).flatten(),
        certificates: take_field(trailer).unwrap_or_default(),
        clusters: take_field(trailer).unwrap_or_default(),
        reload_error: take_field(trailer).flatten(),
        disk_space: take_field(trailer).flatten(),
        deliveries: take_field(trailer).unwrap_or_default(),
        incarnations: take_field(trailer).unwrap_or_default(),
        roles: take_field(trailer).unwrap_or_default(),
        data_directories: take_field(trailer).unwrap_or_default(),
        status,
        page_url,
        ..MemberReport::default()
    };
    Some((report, extension))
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
    use crate::cluster::members::MemberRole;
    use crate::health::error_cause::ErrorCause;
    use crate::health::status::{MemberStatus, Status};
    use crate::health::write_health::WriteHealth;

    #[test]
    fn text_of_error_counts_only_without_causes() {
        let last_error = Some("member 7 runs twice".into());
        let members = vec![MemberStatus { node: 7, last_error, ..MemberStatus::default() }];
        let status = Status { members, ..Status::default() };
        let mut report = MemberReport { page_url: "http://a".into(), ..status.into() };
        let released = encode_status(&report);

        for (trailer, expected) in [
            (&[][..], Some(ErrorCause::RunsTwice)),
            (&[255, 0], None),
            (&[255, 1, 7, 0], Some(ErrorCause::RolledBack)),
            (&[255, 1, 7, 1], Some(ErrorCause::Outdated)),
            (&[255, 1, 7, 2], Some(ErrorCause::OtherStateMachine)),
            (&[255, 1, 7, 3], Some(ErrorCause::RunsTwice)),
            (&[255, 1, 7, 4], Some(ErrorCause::OtherSecret)),
            (&[255, 1, 7, 5], Some(ErrorCause::Handshake)),
            (&[255, 1, 7, 99, 255], Some(ErrorCause::Unknown)),
        ] {
            let bytes = [&released, trailer].concat();
            let (response, _) = decode_report(&bytes).unwrap();
            assert_eq!(response.cause(7), expected, "{trailer:?}");
            assert_eq!(response.page_url, "http://a");
        }

        let causes = [MemberCause { node: 7, cause: ErrorCause::Outdated }];
        let writes =
            WriteHealth { sync_ms: 120, disk_slow: true, commit_wait_ms: 9, ..Default::default() };
        report.error_causes = Some(causes.into());
        report.writes = Some(writes);
        report.reload_error = Some("x".into());
        let of_0_1_4 = [&released[..], &[255, 1, 7, 1, 120, 1, 9, 0, 0, 0, 0]].concat();
        assert_eq!(decode_report(&of_0_1_4).unwrap().0.writes, Some(writes));

        let of_0_1_5 = [&of_0_1_4[..], &[1, 1, b'x', 0, 0]].concat();
        assert_eq!(decode_report(&of_0_1_5).unwrap().0.reload_error, report.reload_error);

        report.roles = [(7, MemberRole::Learner)].into();
        report.data_directories = vec!["d".into()];
        let current = encode_report(&report);
        assert_eq!(current, [&of_0_1_5[..], &[0, 1, 7, 4, 1, 1, b'd']].concat());
        assert_eq!(decode_report(&current).unwrap().0.roles, report.roles);
        assert_eq!(decode_report(&current).unwrap().0.data_directories, ["d"]);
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
