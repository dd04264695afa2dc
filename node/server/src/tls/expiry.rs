//! Warns about certificates that expire soon or are invalid. The log, `holm status` and
//! `holm serve --check` share these warnings.

use super::SERVER_SETTINGS;
use crate::terminal::escape;
use holm_runtime::cluster::certificate::CertificateStatus;
use holm_runtime::handle::Handle;
use std::convert::Infallible;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;

/// The time before the expiry from which a certificate causes a warning.
const WARNING_PERIOD: Duration = Duration::from_hours(30 * 24);
/// The dates are polled, because the wall clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The last second of the year 9999. Formatting a later date would panic.
const DATE_S_MAX: u64 = 253_402_300_799;

/// The reason why a certificate needs attention.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Warning {
    /// Names the certificate and the date.
    pub description: String,
    /// What the operator should do.
    pub hint: &'static str,
    /// Whether a member presents the certificate although it is invalid.
    pub locks_out_clients: bool,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.description, self.hint)
    }
}

/// Returns a warning for each certificate that is invalid at `now`, or expires within 30 days.
pub fn warnings(certificates: &[CertificateStatus], now: SystemTime) -> Vec<Warning> {
    certificates.iter().filter_map(|certificate| check(certificate, now)).collect()
}

fn check(certificate: &CertificateStatus, now: SystemTime) -> Option<Warning> {
    let not_before = to_time(certificate.not_before_s);
    let not_after = to_time(certificate.not_after_s);
    let CertificateStatus { setting, position, subject, .. } = certificate;

    let mut hint = renewal_hint(setting);
    let state = if now > not_after {
        format!("expired on {}", httpdate::fmt_http_date(not_after))
    } else if now < not_before {
        hint = "check the clocks of this machine and the certificate's issuer";
        format!("is not valid before {}", httpdate::fmt_http_date(not_before))
    } else if now + WARNING_PERIOD > not_after {
        format!("expires on {}", httpdate::fmt_http_date(not_after))
    } else {
        return None;
    };

    let name = if subject.is_empty() { String::new() } else { format!(" ({subject})") };
    let description = format!("certificate {position} in {setting}{name} {state}");
    let is_valid = (not_before..=not_after).contains(&now);
    Some(Warning {
        description: escape(&description).into_owned(),
        hint,
        locks_out_clients: !is_valid && setting == SERVER_SETTINGS.cert,
    })
}

fn to_time(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.min(DATE_S_MAX))
}

fn renewal_hint(setting: &str) -> &'static str {
    if setting == SERVER_SETTINGS.cert {
        "renew it (`holm cert new`, or your own CA), and reload or restart the member"
    } else if setting == SERVER_SETTINGS.ca {
        "replace or remove that CA, and reload or restart the member"
    } else {
        "replace it with a renewed certificate"
    }
}

/// Keeps the `loaded` certificates in the node's status and metrics, and logs their warnings.
pub(crate) async fn monitor(
    node: &Handle,
    loaded: &watch::Sender<Vec<CertificateStatus>>,
) -> Infallible {
    let mut reloads = loaded.subscribe();
    let mut logged = Vec::new();
    loop {
        let certificates = reloads.borrow_and_update().clone();
        let current = warnings(&certificates, SystemTime::now());
        *node.system().certificates() = certificates;

        for warning in current.iter().filter(|warning| !logged.contains(*warning)) {
            tracing::warn!("{warning}");
        }
        if current.is_empty() && !logged.is_empty() {
            tracing::info!("all certificates are valid now, and none expires soon");
        }
        logged = current;

        let _ = tokio::time::timeout(CHECK_INTERVAL, reloads.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 86_400;

    #[test]
    fn warning_follows_the_validity_period() {
        let mut certificate = CertificateStatus::default();
        certificate.setting = "tls_cert".into();
        certificate.position = 2;
        certificate.subject = "a\nb".into();
        certificate.not_before_s = DAY_S;
        certificate.not_after_s = 40 * DAY_S;

        assert_eq!(check(&certificate, to_time(10 * DAY_S)), None);
        for (now_s, state, locks_out_clients) in [
            (DAY_S - 1, "is not valid before Fri, 02 Jan", true),
            (10 * DAY_S + 1, "expires on Tue, 10 Feb", false),
            (40 * DAY_S + 1, "expired on Tue, 10 Feb", true),
        ] {
            let warning = check(&certificate, to_time(now_s)).unwrap();
            let expected = format!("certificate 2 in tls_cert (a\\nb) {state} 1970 00:00:00 GMT");
            assert_eq!(warning.description, expected);
            assert_eq!(warning.locks_out_clients, locks_out_clients);
        }

        // A peer may report any date.
        certificate.not_before_s = u64::MAX;
        assert!(check(&certificate, UNIX_EPOCH).unwrap().description.contains("Dec 9999"));
    }
}
