//! The checks of the `Host` and `Origin` headers.
//!
//! The `Host` check is a defence against DNS rebinding. A member on loopback without tokens trusts
//! all local users, but not the websites that they open. If a site's domain resolves to this
//! machine, the browser treats requests to the member as same-origin, and sends reads without an
//! `Origin` header. Those requests still carry the site's domain in `Host`, so [`KnownHosts`]
//! accepts only known host names.

use crate::rendezvous::http::Hosts;
use crate::web::response::Problem;
use axum::extract::Request;
use axum::http::header::HOST;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version};
use std::net::Ipv6Addr;

/// The host names under which clients may reach a member that has no tokens.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct KnownHosts {
    /// The hosts of the member's configured HTTP and peer addresses.
    pub(in crate::server) configured: Vec<String>,
    /// The per-member host names, if `hosts_domain` is set.
    pub(in crate::server) hosts: Option<Hosts>,
}

impl KnownHosts {
    /// Returns whether `host` is safe from DNS rebinding. IP addresses, names without a dot and
    /// names under `localhost` can't be registered by an attacker. Any other name must be a
    /// configured one.
    fn is_allowed(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        let Some((_, top_level)) = host.rsplit_once('.') else { return true };
        // No top-level domain starts with a digit, and browsers parse such a host as an IPv4
        // address.
        let is_address =
            host.starts_with('[') || top_level.starts_with(|first: char| first.is_ascii_digit());
        is_address
            || top_level.eq_ignore_ascii_case("localhost")
            || self.configured.iter().any(|name| name.eq_ignore_ascii_case(host))
            || self.hosts.as_ref().is_some_and(|hosts| hosts.contains(host))
    }

    /// Rejects a request whose URI or `Host` header names an unknown host.
    pub(super) fn check(&self, request: &Request) -> Result<(), Problem> {
        let header_host =
            request.headers().get(HOST).and_then(|host| parse_host_name(host.as_bytes()));
        match request.uri().host().or(header_host) {
            Some(host) if !self.is_allowed(host) => Err(Problem::unknown_host(host)),
            _ => Ok(()),
        }
    }
}

/// Returns whether the `Origin` header names the same host and port as the request's `Host` header.
pub(super) fn is_same_origin(request: &Request, origin: &HeaderValue) -> bool {
    let origin = origin.as_bytes();
    let origin_host = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    let host = request.headers().get(HOST).map(HeaderValue::as_bytes);
    origin_host
        .is_some_and(|origin_host| host.is_some_and(|host| host.eq_ignore_ascii_case(origin_host)))
}

/// Checks that an HTTP/1.1 request has exactly one valid `Host` (RFC 9112, section 3.2).
pub(super) fn check_host_header(version: Version, headers: &HeaderMap) -> Result<(), Problem> {
    let mut hosts = headers.get_all(HOST).iter();
    let detail = match (hosts.next(), hosts.next()) {
        (None, _) if version < Version::HTTP_11 => return Ok(()),
        (None, _) => "the request has no Host",
        (Some(_), Some(_)) => "the request has more than one Host",
        (Some(host), None) if parse_host_name(host.as_bytes()).is_none() => {
            "the request's Host is not valid"
        }
        _ => return Ok(()),
    };
    Err(Problem::bad_request(detail, "send exactly one header of the form `Host: NAME:PORT`"))
}

/// Returns the name from a `NAME:PORT` host header, or `None` if the header is invalid. The port is
/// optional and the name may be empty.
fn parse_host_name(host: &[u8]) -> Option<&str> {
    let host = std::str::from_utf8(host).ok()?;
    // A colon inside the brackets of an IPv6 address does not start the port.
    let colon = host.rfind(':').filter(|position| !host[*position..].contains(']'));
    let (name, port) =
        colon.map_or((host, ""), |position| (&host[..position], &host[position + 1..]));
    let is_valid = match name.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok()),
        None => name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=".contains(&byte)),
    };
    (is_valid && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(name)
}

impl Problem {
    pub(super) fn cross_origin() -> Self {
        let detail = "cross-origin requests from a web page are not allowed, because this member \
                      has no tokens";
        let hint = "use another client, or configure [[tokens]]";
        Self::new(StatusCode::FORBIDDEN, "forbidden", detail, hint)
    }

    /// Builds the 403 response for a request that fails the DNS rebinding check.
    pub(super) fn unknown_host(host: &str) -> Self {
        let detail = format!(
            "this member has no tokens, and `{host}` is not one of its hosts: the request could \
             come from a web page"
        );
        let hint = "use localhost or an IP address; or configure [[tokens]], or set auth = \"off\"";
        Self::new(StatusCode::FORBIDDEN, "forbidden", detail, hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_registrable_names_must_be_known() {
        let hosts = Hosts::new("connect.example").ok();
        let names = KnownHosts { configured: vec!["holm.example".into()], hosts };
        for host in [
            "",
            "a",
            "localhost",
            "LOCALHOST.",
            "holm.localhost",
            "127.0.0.1",
            "127.1",
            "0x7f.1",
            "10.0.0.5",
            "[::1]",
            "[::ffff:127.0.0.1]",
            "Holm.Example",
            "connect.example",
            "app-3.connect.example.",
        ] {
            assert!(names.is_allowed(host), "{host}");
        }
        for host in [
            "evil.example",
            "evil.example.",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "holm.example.evil.com",
            "evilconnect.example",
            "a.holm.example",
        ] {
            assert!(!names.is_allowed(host), "{host}");
        }
        assert!(!KnownHosts::default().is_allowed("holm.example"));
    }

    #[test]
    fn host_parses_with_and_without_port() {
        for (host, name) in [
            ("", Some("")),
            ("a", Some("a")),
            ("a:1", Some("a")),
            ("a:", Some("a")),
            ("my_service:7680", Some("my_service")),
            ("[::1]:7680", Some("[::1]")),
            ("[::1]", Some("[::1]")),
            ("[::1]a", None),
            ("[::g]", None),
            ("::1", None),
            ("a:b", None),
            ("a b", None),
            ("a/b", None),
            ("user@a", None),
            ("a,b", Some("a,b")),
        ] {
            assert_eq!(parse_host_name(host.as_bytes()), name, "{host}");
        }
        assert_eq!(parse_host_name(b"\xff"), None);
    }
}
