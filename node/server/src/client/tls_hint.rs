//! Explains TLS failures. Their hints are found by their messages, because a `ClientError` keeps
//! only the text.

use rustls::AlertDescription;
use std::error::Error;

/// Parts of the messages of rustls and hyper, each with its hint. The first match applies.
const HINTS: [(&str, &str); 13] = [
    (
        CA_AS_SERVER,
        "create the certificate with `holm init --tls`, or pass `-addext \
         basicConstraints=critical,CA:FALSE` to `openssl req -x509`",
    ),
    (
        "certificate not valid for name",
        "use one of the certificate's names in --endpoint, or issue a certificate with this name \
         as a subjectAltName (`holm cert new --host`)",
    ),
    (
        "certificate expired",
        "check this machine's clock, or renew the member's certificate (`holm cert new`)",
    ),
    ("certificate not valid yet", "check the clocks of this machine and the certificate's issuer"),
    (
        "invalid peer certificate",
        "the member needs an X.509 v3 server certificate from a CA in --ca, followed by any \
         intermediate certificates: check --ca and tls_cert",
    ),
    ("fatal alert: ProtocolVersion", "enable TLS 1.3 on the proxy"),
    (
        "fatal alert: UnsupportedCertificate",
        "the server refused the client certificate: specify one whose extended key usage includes \
         clientAuth with --cert and --cert-key",
    ),
    (
        "fatal alert: CertificateExpired",
        "the client certificate or its chain has expired by the server's clock: check that clock, \
         or specify a renewed certificate with --cert and --cert-key",
    ),
    (
        "fatal alert: CertificateUnknown",
        "the server refused the client certificate: specify an X.509 v3 certificate that is not a \
         CA's own with --cert and --cert-key",
    ),
    (
        "fatal alert",
        "the server refused the handshake: if it has tls_client_ca, specify a client certificate \
         from that CA, followed by any intermediate certificates, with --cert and --cert-key",
    ),
    (
        "InvalidContentType",
        "the server does not use TLS: specify the HTTP port (7680 by default) and not the peer \
         port, or use http://",
    ),
    ("invalid HTTP version", NOT_HTTP_HINT),
    // The peer port speaks first, and its greeting may arrive before the request is sent.
    ("received unexpected message from connection", NOT_HTTP_HINT),
];
const NOT_HTTP_HINT: &str = "specify the HTTP port (7680 by default) and not the peer port, or, if \
    the server uses TLS, use https:// and specify its CA with --ca";
const CA_AS_SERVER: &str = "the server presents a CA certificate as its own";

/// Returns the hint for a problem, if the problem is a TLS failure.
pub fn tls_hint(problem: &str) -> Option<&'static str> {
    HINTS.iter().find(|(message, _)| problem.contains(message)).map(|(_, hint)| *hint)
}

/// Rewords the cryptic messages of rustls, and appends a hint if `problem` is a TLS failure.
pub(super) fn explain(problem: &str) -> String {
    let problem = problem
        .replace("Other(OtherError(CaUsedAsEndEntity))", CA_AS_SERVER)
        .replace("Other(OtherError(UnsupportedCertVersion))", "unsupported X.509 version");
    tls_hint(&problem).map(|hint| format!("{problem}; {hint}")).unwrap_or(problem)
}

/// Returns whether the server has refused the client's certificate, and so has read no request.
///
/// In TLS 1.3, a client sends its request before it learns of that. But the server reads data only
/// after the handshake, and these alerts belong to the handshake (RFC 8446, section 6.2). Any other
/// alert, or a reset in place of one, may follow a request that has taken effect.
pub(super) fn is_certificate_refusal(error: &(dyn Error + 'static)) -> bool {
    // The `source` of an I/O error skips the error that it wraps.
    let cause = match error.downcast_ref::<std::io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &dyn Error),
        None => error.source(),
    };
    let Some(rustls::Error::AlertReceived(alert)) = error.downcast_ref() else {
        return cause.is_some_and(is_certificate_refusal);
    };

    matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRequired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::DecryptError
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;

    #[test]
    fn only_alerts_of_the_handshake_are_refusals() {
        let received = |alert| io::Error::other(rustls::Error::AlertReceived(alert));
        assert!(is_certificate_refusal(&received(AlertDescription::UnknownCA)));

        for error in [
            received(AlertDescription::InternalError),
            received(AlertDescription::BadRecordMac),
            received(AlertDescription::AccessDenied),
            io::Error::other(rustls::Error::DecryptError),
            io::Error::other("received fatal alert: UnknownCA"),
            io::ErrorKind::ConnectionReset.into(),
        ] {
            assert!(!is_certificate_refusal(&error), "{error}");
        }
    }
}
