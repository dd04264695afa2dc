//! Warns in the log and in `holm serve --check` about certificates that expire soon or are invalid.

use crate::terminal::escape;
use holm_runtime::handle::Handle;
use holm_runtime::health::certificate::CertificateStatus;
use holm_runtime::health::diagnosis::check_certificate;
use std::convert::Infallible;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// The dates are polled, because the wall clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Returns a warning for each certificate that is invalid at `now`, or expires soon.
pub fn warnings(certificates: &[CertificateStatus], now: SystemTime) -> Vec<String> {
    let problems =
        certificates.iter().filter_map(|certificate| check_certificate(certificate, now));
    problems.map(|problem| format!("{}; {}", escape(&problem.description), problem.hint)).collect()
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
        node.update_report(|report| report.certificates = certificates);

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
    use holm_runtime::config::time::PLAUSIBLE_FROM;
    use holm_runtime::health::diagnosis::Severity;
    use std::time::UNIX_EPOCH;

    const DAY_S: u64 = 86_400;
    /// The start of the year 2100.
    const START_S: u64 = 4_102_444_800;

    #[test]
    fn warning_follows_the_validity_period() {
        let to_time = |seconds| UNIX_EPOCH + Duration::from_secs(START_S + seconds);
        let mut certificate = CertificateStatus::default();
        certificate.setting = "tls_cert".into();
        certificate.position = 2;
        certificate.subject = "a\nb".into();
        certificate.not_before_s = START_S + DAY_S;
        certificate.not_after_s = START_S + 40 * DAY_S;

        for (now_s, state, locks_out_clients) in [
            (DAY_S - 1, "is not valid before 2100-01-02", false),
            (39 * DAY_S, "expires on 2100-02-10", false),
            (40 * DAY_S + 1, "expired on 2100-02-10", true),
        ] {
            let warning = check_certificate(&certificate, to_time(now_s)).unwrap();
            let expected = format!("certificate 2 in tls_cert (a\\nb) {state}T00:00:00Z");
            assert!(
                warnings(std::slice::from_ref(&certificate), to_time(now_s))[0]
                    .starts_with(&expected)
            );
            assert_eq!(warning.severity == Severity::Persistent, locks_out_clients);
        }

        // A peer may report any date.
        certificate.not_before_s = u64::MAX;
        assert!(
            check_certificate(&certificate, UNIX_EPOCH).unwrap().description.contains("9999-12-31")
        );
    }

    #[test]
    fn warning_begins_with_the_last_quarter_or_the_last_30_days() {
        for (lifetime_s, period_s) in
            [(DAY_S, DAY_S / 4), (88 * DAY_S, 22 * DAY_S), (730 * DAY_S, 30 * DAY_S)]
        {
            let mut certificate = CertificateStatus::default();
            certificate.not_before_s = START_S;
            certificate.not_after_s = START_S + lifetime_s;

            let last_quiet = UNIX_EPOCH + Duration::from_secs(certificate.not_after_s - period_s);
            assert_eq!(check_certificate(&certificate, last_quiet), None);
            assert!(check_certificate(&certificate, last_quiet + Duration::from_secs(1)).is_some());
        }
    }

    #[test]
    fn old_expiry_is_reported_in_1970() {
        let mut certificate = CertificateStatus::default();
        certificate.not_after_s = PLAUSIBLE_FROM.as_secs() - 1;
        assert!(warnings(&[certificate], UNIX_EPOCH)[0].contains("expired on"));
    }
}
