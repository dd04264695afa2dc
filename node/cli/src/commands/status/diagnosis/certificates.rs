//! Finds the certificates that expire soon or are invalid.

use super::{Problem, Severity, Survey};
use holm_server::tls::expiry;
use std::time::SystemTime;

/// Checks the certificates of all members and of this command. Like a TLS client, it uses this
/// machine's clock.
pub(in crate::commands::status) fn find_certificate_problems(survey: &Survey) -> Vec<Problem> {
    let now = SystemTime::now();
    let mut problems = Vec::new();
    for (id, certificates) in &survey.certificates {
        for warning in expiry::warnings(certificates, now) {
            let severity =
                if warning.locks_out_clients { Severity::Persistent } else { Severity::Warning };
            let description = format!("member {id}: {}", warning.description);
            problems.push(severity.problem(description, warning.hint));
        }
    }

    for warning in expiry::warnings(&survey.client_certificates, now) {
        problems.push(Severity::Warning.problem(warning.description, warning.hint));
    }
    problems
}
