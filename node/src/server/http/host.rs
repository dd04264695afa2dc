//! The host that a request names, as a defence against DNS rebinding. A member on loopback without
//! tokens trusts everybody on the machine, but not the web pages that they open. A page whose
//! domain resolves to this machine counts as the same origin, so its reads carry no `Origin`. They
//! still name its domain as their host, and [`KnownHosts`] accepts only known hosts.

use crate::rendezvous::http::Hosts;
use crate::web::answer::Problem;
use axum::extract::Request;
use axum::http::header::HOST;
use axum::http::{HeaderMap, HeaderValue, Version};
use std::net::Ipv6Addr;

/// The names under which clients reach a member that listens on loopback.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct KnownHosts {
    /// The hosts of its HTTP and member addresses, from its configuration.
    pub(in crate::server) own: Vec<String>,
    /// The members' hosts, if they have any.
    pub(in crate::server) hosts: Option<Hosts>,
}

impl KnownHosts {
    /// Whether this host can't be the domain of a stranger's page: nobody can register an address,
    /// a name without a dot, or one below `localhost`. Any other name must be known.
    fn allow(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        let Some((_, top)) = host.rsplit_once('.') else { return true };
        // No top-level domain begins with a digit: browsers read such a host as an IPv4 address.
        let is_address =
            host.starts_with('[') || top.starts_with(|first: char| first.is_ascii_digit());
        is_address
            || top.eq_ignore_ascii_case("localhost")
            || self.own.iter().any(|own| own.eq_ignore_ascii_case(host))
            || self.hosts.as_ref().is_some_and(|hosts| hosts.contain(host))
    }

    /// Refuses a request for an unknown host.
    pub(super) fn check(&self, request: &Request) -> Result<(), Problem> {
        let named = request.headers().get(HOST).and_then(|host| split(host.as_bytes()));
        match request.uri().host().or(named) {
            Some(host) if !self.allow(host) => Err(Problem::of_a_host(host)),
            _ => Ok(()),
        }
    }
}

/// Whether a page of this origin was served under the host that the request names.
pub(super) fn is_same(request: &Request, origin: &HeaderValue) -> bool {
    let origin = origin.as_bytes();
    let page = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    let host = request.headers().get(HOST).map(HeaderValue::as_bytes);
    page.is_some_and(|page| host.is_some_and(|host| host.eq_ignore_ascii_case(page)))
}

/// Checks that an HTTP/1.1 request has exactly one valid `Host` (RFC 9112, section 3.2).
pub(super) fn check(version: Version, headers: &HeaderMap) -> Result<(), Problem> {
    let mut hosts = headers.get_all(HOST).iter();
    let detail = match (hosts.next(), hosts.next()) {
        (None, _) if version < Version::HTTP_11 => return Ok(()),
        (None, _) => "the request has no Host",
        (Some(_), Some(_)) => "the request has more than one Host",
        (Some(host), None) if split(host.as_bytes()).is_none() => "the request's Host is not valid",
        _ => return Ok(()),
    };
    Err(Problem::bad_request(detail, "send one, as `Host: NAME:PORT`"))
}

/// The name in `NAME:PORT`. The port may be missing and the name may be empty.
fn split(host: &[u8]) -> Option<&str> {
    let host = std::str::from_utf8(host).ok()?;
    let colon = host.rfind(':').filter(|at| !host[*at..].contains(']'));
    let (name, port) = colon.map_or((host, ""), |at| (&host[..at], &host[at + 1..]));
    let sound = match name.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok()),
        None => name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=".contains(&byte)),
    };
    (sound && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_a_stranger_could_register_has_to_be_known() {
        let hosts = Hosts::new("connect.example").ok();
        let names = KnownHosts { own: vec!["holm.example".into()], hosts };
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
            assert!(names.allow(host), "{host}");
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
            assert!(!names.allow(host), "{host}");
        }
        assert!(!KnownHosts::default().allow("holm.example"));
    }

    #[test]
    fn a_host_is_read_with_and_without_its_port() {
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
            assert_eq!(split(host.as_bytes()), name, "{host}");
        }
        assert_eq!(split(b"\xff"), None);
    }
}
