//! Explains TLS failures. They are recognized by their messages, because a `ClientError` keeps only
//! the text.

/// Parts of the messages of rustls and hyper, each with its hint. The first match applies.
const HINTS: [(&str, &str); 10] = [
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
        "fatal alert",
        "the server refused the handshake: if it has tls_client_ca, specify an unexpired client \
         certificate from that CA with --cert and --cert-key",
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
