//! The checks of the `Host` and `Origin` headers.
//!
//! The `Host` check is a defence against DNS rebinding. A member with `auth = "off"` trusts all
//! users who reach it, but not the websites that they open. If a site's domain resolves to this
//! machine, the browser treats requests to the member as same-origin, and sends reads without an
//! `Origin` header. Those requests still carry the site's domain in `Host`, so [`KnownHosts`]
//! accepts only known host names.
//!
//! The `Origin` check is a defence against cross-site request forgery. A proxy may replace `Host`,
//! so a comparison of the two headers is only one of three proofs that a request is same-origin.

use crate::http::headers::{CommonHeaders, Header};
use crate::routing::Hosts;
use crate::web::response::Problem;
use axum::http::{Uri, Version};
use std::net::Ipv6Addr;

const HTTP_DEFAULT_PORT: u16 = 80;
const HTTPS_DEFAULT_PORT: u16 = 443;

/// The host names under which clients may reach a member that has no tokens.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownHosts {
    /// The hosts of the member's configured HTTP and peer addresses.
    pub(crate) configured: Vec<String>,
    /// The per-member host names, if `hosts_domain` is set.
    pub(crate) hosts: Option<Hosts>,
    /// The setting `http_origins`: the origins under which a proxy serves the web page.
    pub(crate) origins: Vec<WebOrigin>,
}

/// The origin of a web page (RFC 6454), in lower case and without a default port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WebOrigin {
    scheme: &'static str,
    host: String,
    port: Option<u16>,
}

impl WebOrigin {
    /// Parses `SCHEME://HOST[:PORT]`, optionally followed by a slash.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
        let (scheme, default_port, authority) = match text.split_once("://")? {
            ("http", authority) => ("http", HTTP_DEFAULT_PORT, authority),
            ("https", authority) => ("https", HTTPS_DEFAULT_PORT, authority),
            _ => return None,
        };

        let is_name = |host: &&str| !host.is_empty() && !host.contains(['*', ',']);
        let host = parse_host_name(authority.as_bytes()).filter(is_name)?;

        let port = authority[host.len()..].strip_prefix(':').map(str::parse).transpose().ok()?;
        let port = port.filter(|port| *port != default_port);
        Some(Self { scheme, host: host.to_owned(), port })
    }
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
            || self.origins.iter().any(|origin| origin.host.eq_ignore_ascii_case(host))
            || self.hosts.as_ref().is_some_and(|hosts| hosts.contains(host))
    }

    /// Rejects a request whose URI names an unknown host, or else its `Host` header.
    pub(super) fn check_host(&self, uri: &Uri, header_host: Option<&str>) -> Result<(), Problem> {
        match uri.host().or(header_host) {
            Some(host) if !self.is_allowed(host) => Err(Problem::unknown_host(host)),
            _ => Ok(()),
        }
    }

    /// Rejects a request with an `Origin` header, unless the origin is configured, or the request
    /// is same-origin and the origin's host is safe from DNS rebinding.
    pub(super) fn check_origin(&self, headers: &CommonHeaders) -> Result<(), Problem> {
        let Some(text) = headers.get(Header::Origin) else { return Ok(()) };
        let text = String::from_utf8_lossy(text.as_bytes());
        match WebOrigin::parse(&text) {
            Some(origin) if self.origins.contains(&origin) => Ok(()),
            Some(origin) if is_same_origin(headers, &text) && self.is_allowed(&origin.host) => {
                Ok(())
            }
            _ => Err(Problem::unknown_origin(&text)),
        }
    }
}

/// Returns whether a browser sent the request to the `origin` of the requesting page. Any of three
/// proofs suffices, because each may be missing:
///
/// - `Host` matches the origin. A proxy may replace that header.
/// - `Sec-Fetch-Site` says so. Scripts can't set it, but browsers send it only over HTTPS and to
///   loopback hosts.
/// - `Holm-Page` is present. Another origin would need a CORS preflight, which members refuse.
fn is_same_origin(headers: &CommonHeaders, origin: &str) -> bool {
    let authority = origin.split_once("://").map_or("", |(_, authority)| authority).as_bytes();
    headers.get(Header::Host).is_some_and(|host| host.as_bytes().eq_ignore_ascii_case(authority))
        || headers.get(Header::SecFetchSite).is_some_and(|site| site == "same-origin")
        || headers.contains(Header::HolmPage)
}

/// Checks that an HTTP/1.1 request has exactly one valid `Host` (RFC 9112, section 3.2), and
/// returns its name.
pub(super) fn check_host_header(
    version: Version,
    headers: &CommonHeaders,
) -> Result<Option<&str>, Problem> {
    let mut hosts = headers.get_all(Header::Host);
    let detail = match (hosts.next(), hosts.next()) {
        (None, _) if version < Version::HTTP_11 => return Ok(None),
        (None, _) => "the request has no Host",
        (Some(_), Some(_)) => "the request has more than one Host",
        (Some(host), None) => match parse_host_name(host.as_bytes()) {
            Some(name) => return Ok(Some(name)),
            None => "the request's Host is not valid",
        },
    };
    Err(Problem::bad_request(detail, "send exactly one header of the form `Host: NAME:PORT`"))
}

/// Returns the name from a `NAME:PORT` host header, or `None` if the header is invalid. The port is
/// optional and the name may be empty.
fn parse_host_name(host: &[u8]) -> Option<&str> {
    /// The characters besides letters and digits in a host name (RFC 3986, section 3.2.2).
    const NAME_PUNCTUATION: &[u8] = b"-._~%!$&'()*+,;=";

    let host = std::str::from_utf8(host).ok()?;

    // A colon inside the brackets of an IPv6 address does not start the port.
    let colon = host.bytes().rposition(|byte| matches!(byte, b':' | b']'));
    let colon = colon.filter(|position| host[*position..].starts_with(':'));
    let (name, port) =
        colon.map_or((host, ""), |position| (&host[..position], &host[position + 1..]));

    let is_valid = match name.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok()),
        None => name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || NAME_PUNCTUATION.contains(&byte)),
    };
    (is_valid && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(name)
}

impl Problem {
    /// Builds the 403 response for a request from a web page that is not known to be the member's.
    fn unknown_origin(origin: &str) -> Self {
        let detail = format!(
            "this member has no tokens, and the request comes from a web page at `{origin}`, which \
             is not one of its origins"
        );
        let hint = "if that is your proxy, add its URL to http_origins in the member's \
                    configuration, and let it pass on Host (nginx: proxy_set_header Host \
                    $http_host); or configure [[tokens]]";
        Self::forbidden(detail, hint)
    }

    /// Builds the 403 response for a request that fails the DNS rebinding check.
    fn unknown_host(host: &str) -> Self {
        let detail = format!(
            "this member has no tokens, and `{host}` is not one of its hosts: the request could \
             come from a web page"
        );
        let hint = format!(
            "use localhost or an IP address; or, if that is your proxy, add its URL to the \
             member's configuration, as in http_origins = [\"https://{host}\"]; or configure \
             [[tokens]]"
        );
        Self::forbidden(detail, hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_registrable_names_must_be_known() {
        let hosts = Hosts::new("connect.example").ok();
        let names = KnownHosts { configured: vec!["holm.example".into()], hosts, origins: vec![] };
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
    fn origin_behind_proxy_needs_proof() {
        let origins = vec![WebOrigin::parse("HTTPS://Holm.Example:443/").expect("an origin")];
        let known_hosts = KnownHosts { origins, ..KnownHosts::default() };
        let (page, none) = (("holm-page", "1"), ("accept", "*/*"));
        let site = |value| ("sec-fetch-site", value);
        for (origin, (name, value), is_allowed) in [
            ("http://localhost:8080", site("same-origin"), true),
            ("http://10.0.0.5:8080", page, true),
            ("https://holm.example", none, true),
            ("http://localhost:8080", site("same-site"), false),
            ("http://localhost:8080", none, false),
            ("http://holm.example", none, false),
            ("https://holm.example:8443", site("same-site"), false),
            ("null", page, false),
            // DNS rebinding: the page is same-origin, but under the attacker's domain.
            ("https://evil.example", site("same-origin"), false),
            ("http://evil.example:8080", page, false),
        ] {
            // The values of `Host` from nginx, by default and with `$host`.
            for host in ["127.0.0.1:7680", "localhost"] {
                let headers = [("host", host), ("origin", origin), (name, value)];
                let headers = headers.map(|(k, v)| (k.parse().unwrap(), v.parse().unwrap()));
                let headers = CommonHeaders::from(&axum::http::HeaderMap::from_iter(headers));
                let result = known_hosts.check_origin(&headers);
                assert_eq!(result.is_ok(), is_allowed, "{origin} {name}: {value} to {host}");
            }
        }
        assert!(known_hosts.is_allowed("holm.example"));
        for text in ["holm.example", "https://a/holm", "https://*.a", "ftp://a", "http://a:70000"] {
            assert_eq!(WebOrigin::parse(text), None, "{text}");
        }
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
