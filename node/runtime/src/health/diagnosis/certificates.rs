//! Finds the certificates that expire soon or are invalid.

use super::{Problem, ProblemCode, Severity, Survey};
use crate::health::certificate::{CertificateStatus, PLAUSIBLE_FROM};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The longest time before the expiry from which a certificate causes a warning.
const WARNING_PERIOD_MAX: Duration = Duration::from_hours(30 * 24);
/// Automatic CAs issue certificates for days or hours, and their clients usually renew them when a
/// third of the lifetime is left. Only the last quarter therefore needs an operator.
const WARNING_LIFETIME_DIVISOR: u32 = 4;
/// The last second of the year 9999. A later time has no date, and may not fit into `SystemTime`.
const DATE_S_MAX: u64 = 253_402_300_799;

/// The settings that name a member's certificate, and the CAs of its clients.
const CERT_SETTING: &str = "tls_cert";
const CA_SETTING: &str = "tls_client_ca";

/// Checks the certificates of all members and of the client.
pub(super) fn find_problems(survey: &Survey, now: SystemTime) -> Vec<Problem> {
    let check = |certificate| check_certificate(certificate, now);

    let mut problems = Vec::new();
    for (id, report) in survey.newest_reports() {
        for problem in report.certificates.iter().filter_map(check) {
            let description = format!("member {id}: {}", problem.description);
            problems.push(Problem { description, ..problem.at(id) });
        }
    }

    problems.extend(survey.client_certificates.iter().filter_map(check));
    problems
}

/// Describes the members' certificates that expire within 30 days, but are too new to be a problem.
pub fn describe_short_lived(survey: &Survey, now: SystemTime) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, report) in survey.newest_reports() {
        for certificate @ CertificateStatus { setting, not_after_s, .. } in &report.certificates {
            let expires_soon = now + WARNING_PERIOD_MAX > to_time(*not_after_s);
            if expires_soon && check_certificate(certificate, now).is_none() {
                let date = format_date(*not_after_s);
                lines.push(format!("member {id}: a certificate in {setting} expires on {date}"));
            }
        }
    }
    lines
}

/// Reports a certificate that is invalid at `now`, or expires soon: within 30 days, and within a
/// quarter of its lifetime.
pub fn check_certificate(certificate: &CertificateStatus, now: SystemTime) -> Option<Problem> {
    let not_before = to_time(certificate.not_before_s);
    let not_after = to_time(certificate.not_after_s);
    let CertificateStatus { setting, position, subject, .. } = certificate;

    // As in a handshake, a clock that is evidently behind revives no certificate.
    let has_expired = now.max(UNIX_EPOCH + PLAUSIBLE_FROM) > not_after;

    let lifetime = not_after.duration_since(not_before).unwrap_or_default();
    let warning_period = WARNING_PERIOD_MAX.min(lifetime / WARNING_LIFETIME_DIVISOR);

    let mut hint = renewal_hint(setting);
    let state = if has_expired {
        format!("expired on {}", format_date(certificate.not_after_s))
    } else if now < not_before {
        hint = "check the clocks of this machine and the certificate's issuer";
        format!("is not valid before {}", format_date(certificate.not_before_s))
    } else if now + warning_period > not_after {
        format!("expires on {}", format_date(certificate.not_after_s))
    } else {
        return None;
    };

    let name = if subject.is_empty() { String::new() } else { format!(" ({subject})") };
    let description = format!("certificate {position} in {setting}{name} {state}");
    // Holm's own clients ignore the start date.
    let locks_out_clients = has_expired && setting == CERT_SETTING;
    let severity = if locks_out_clients { Severity::Persistent } else { Severity::Warning };
    Some(severity.problem(ProblemCode::Certificate, description, hint))
}

fn to_time(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.min(DATE_S_MAX))
}

fn renewal_hint(setting: &str) -> &'static str {
    if setting == CERT_SETTING {
        "renew it (`holm cert new`, or your own CA), and reload or restart the member"
    } else if setting == CA_SETTING {
        "replace or remove that CA, and reload or restart the member"
    } else {
        "replace it with a renewed certificate"
    }
}

/// Formats the seconds since 1970 as in RFC 3339.
fn format_date(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(to_time(seconds)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_beyond_the_calendar_is_clamped() {
        assert_eq!(format_date(u64::MAX), "9999-12-31T23:59:59Z");
    }
}
