//! The response to a status call, in postcard:
//!
//! ```text
//! status │ extension u8 │ URL of the page │ 255 │ trailer
//! ```
//!
//! The trailer is `causes of errors │ health of writes │ optional summary of access rules │
//! certificates │ clusters │ optional error of a reload │ optional disk space │ deliveries │
//! incarnations │ roles │ data directories │ capacities and faults of the deliveries │ optional
//! undo history │ ignored`. A new field goes at its end, and is missing in the response of an older
//! build.

use crate::health::certificate::REPORTED_CERTIFICATES_MAX;
use crate::health::delivery::{DeliveryReport, REPORTED_DELIVERIES_MAX};
use crate::health::report::MemberReport;
use holm_state::extension::Extension;
use serde::de::DeserializeOwned;

/// Ends the URL in the response to a status call. UTF-8 never has this byte.
const URL_END: u8 = u8::MAX;

/// Encodes the response to a status call.
pub(crate) fn encode_report(report: &MemberReport) -> Vec<u8> {
    let bytes = postcard::to_stdvec(&(&report.status, Extension::NEWEST as u8));
    let mut bytes = bytes.expect("a status is always serializable");
    bytes.extend_from_slice(report.page_url.as_bytes());

    let deliveries = report.deliveries.iter().take(REPORTED_DELIVERIES_MAX);
    let details: Vec<_> = deliveries.clone().map(|it| (it.capacity, &it.fault)).collect();
    let deliveries: Vec<_> =
        deliveries.map(|it| (&it.event_type, it.pending, it.waiting_ms, &it.last_error)).collect();

    let trailer = (
        URL_END,
        report.error_causes.as_deref().unwrap_or_default(),
        report.writes.unwrap_or_default(),
        &report.access,
        &report.certificates[..report.certificates.len().min(REPORTED_CERTIFICATES_MAX)],
        &report.clusters,
        &report.reload_error,
        report.disk_space,
        deliveries,
        &report.incarnations,
        &report.roles,
        &report.data_directories,
        details,
        report.history,
    );
    postcard::to_extend(&trailer, bytes).expect("a trailer is always serializable")
}

/// Decodes the response to a status call.
pub(crate) fn decode_report(response: &[u8]) -> Option<MemberReport> {
    let (status, rest) = postcard::take_from_bytes(response).ok()?;
    let after_extension = rest.get(1..).unwrap_or_default();

    let mut parts = after_extension.splitn(2, |byte| *byte == URL_END);
    let page_url = std::str::from_utf8(parts.next()?).unwrap_or_default().to_owned();
    let trailer = &mut parts.next().unwrap_or_default();

    let mut report = MemberReport {
        error_causes: take_field(trailer),
        writes: take_field(trailer),
        access: take_field(trailer).flatten(),
        certificates: take_field(trailer).unwrap_or_default(),
        clusters: take_field(trailer).unwrap_or_default(),
        reload_error: take_field(trailer).flatten(),
        disk_space: take_field(trailer).flatten(),
        deliveries: take_deliveries(trailer),
        incarnations: take_field(trailer).unwrap_or_default(),
        roles: take_field(trailer).unwrap_or_default(),
        data_directories: take_field(trailer).unwrap_or_default(),
        status,
        page_url,
        ..MemberReport::default()
    };

    let details: Vec<_> = take_field(trailer).unwrap_or_default();
    for (delivery, (capacity, fault)) in report.deliveries.iter_mut().zip(details) {
        delivery.capacity = capacity;
        delivery.fault = fault;
    }

    report.history = take_field(trailer).flatten();
    Some(report)
}

/// Decodes the deliveries of a trailer, whose capacities and faults come later.
fn take_deliveries(trailer: &mut &[u8]) -> Vec<DeliveryReport> {
    let deliveries: Vec<_> = take_field(trailer).unwrap_or_default();
    let to_report = |(event_type, pending, waiting_ms, last_error)| DeliveryReport {
        event_type,
        pending,
        waiting_ms,
        last_error,
        ..DeliveryReport::default()
    };
    deliveries.into_iter().map(to_report).collect()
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
    use crate::health::error_cause::{ErrorCause, MemberCause};
    use crate::health::history::UndoHistory;
    use crate::health::status::{MemberStatus, Status};
    use crate::health::write_health::WriteHealth;

    #[test]
    fn report_keeps_its_encoding() {
        let members = vec![MemberStatus { node: 7, ..MemberStatus::default() }];
        let status = Status { members, ..Status::default() };
        let head = [&postcard::to_stdvec(&status).unwrap()[..], b"\x04http://a"].concat();
        let mut report = MemberReport { page_url: "http://a".into(), ..status.into() };

        for (trailer, expected) in [
            (&[255, 0][..], None),
            (&[255, 1, 7, 0], Some(ErrorCause::RolledBack)),
            (&[255, 1, 7, 1], Some(ErrorCause::Outdated)),
            (&[255, 1, 7, 2], Some(ErrorCause::OtherStateMachine)),
            (&[255, 1, 7, 3], Some(ErrorCause::RunsTwice)),
            (&[255, 1, 7, 4], Some(ErrorCause::OtherSecret)),
            (&[255, 1, 7, 5], Some(ErrorCause::Handshake)),
            (&[255, 1, 7, 99, 255], Some(ErrorCause::Unknown)),
        ] {
            let bytes = [&head, trailer].concat();
            let response = decode_report(&bytes).unwrap();
            assert_eq!(response.cause(7), expected, "{trailer:?}");
            assert_eq!(response.page_url, "http://a");
        }

        let causes = [MemberCause { node: 7, cause: ErrorCause::Outdated }];
        let writes =
            WriteHealth { sync_ms: 120, disk_slow: true, commit_wait_ms: 9, ..Default::default() };
        report.error_causes = Some(causes.into());
        report.writes = Some(writes);
        report.reload_error = Some("x".into());
        let trailer = [255, 1, 7, 1, 120, 1, 9, 0, 0, 0, 0, 1, 1, b'x', 0, 0];
        let of_0_1_5 = [&head[..], &trailer].concat();
        assert_eq!(decode_report(&of_0_1_5).unwrap().writes, Some(writes));
        assert_eq!(decode_report(&of_0_1_5).unwrap().reload_error, report.reload_error);

        report.roles = [(7, MemberRole::Learner)].into();
        report.data_directories = vec!["d".into()];
        report.history = Some(UndoHistory { first_index: 5, age_ms: 6 });
        let current = encode_report(&report);
        assert_eq!(current, [&of_0_1_5[..], &[0, 1, 7, 4, 1, 1, b'd', 0, 1, 5, 6]].concat());
        assert_eq!(decode_report(&current).unwrap().history, report.history);
        assert_eq!(decode_report(&current).unwrap().roles, report.roles);
        assert_eq!(decode_report(&current).unwrap().data_directories, ["d"]);
    }
}
