//! [`Endpoint`]: the URL of a member's HTTP API, or of a reverse proxy in front of the API.

use holm_runtime::cluster::topology::with_port;
use holm_runtime::config::setup::{HTTP_PORT, is_loopback};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::fmt;

const HTTP_SCHEME_PORT: u16 = 80;
const HTTPS_SCHEME_PORT: u16 = 443;

/// The ASCII characters that a URL path can't contain (RFC 3986, section 3.3).
const NOT_IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// The scheme, host, port and optional sub-path of a member's HTTP API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    scheme: Scheme,
    authority: String,
    /// The percent-encoded sub-path with a leading and no trailing slash, or empty.
    path: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    /// Plain HTTP that the user has asked for, or that stays on this machine.
    Http,
    /// Plain HTTP to another machine, only because the user has named no scheme.
    AssumedHttp,
    Https,
}

impl Endpoint {
    /// Parses `[http://|https://]HOST[:PORT][/PATH]`. The default scheme is `http`. The default
    /// port is 7680, or the scheme's port if there is a sub-path, which only a proxy can serve.
    ///
    /// # Errors
    /// Returns a description of the problem if the text is not a valid endpoint.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_with_default(text, Scheme::AssumedHttp)
    }

    /// Like [`parse`](Self::parse), for a client with TLS settings. The default scheme is `https`.
    #[doc(hidden)]
    pub fn parse_for_tls(text: &str) -> Result<Self, String> {
        Self::parse_with_default(text, Scheme::Https)
    }

    fn parse_with_default(text: &str, default_scheme: Scheme) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, rest) = match text.split_once("://") {
            None => (default_scheme, text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (Scheme::Http, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (Scheme::Https, rest),
            Some(_) => return Err("an endpoint's scheme must be http:// or https://".into()),
        };

        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if path.contains(['?', '#']) {
            return Err("an endpoint can't have a query or a fragment; end it before ? or #".into());
        }
        let path = utf8_percent_encode(path.trim_end_matches('/'), NOT_IN_PATH).to_string();

        let default_port = match scheme {
            _ if path.is_empty() => HTTP_PORT,
            Scheme::Http | Scheme::AssumedHttp => HTTP_SCHEME_PORT,
            Scheme::Https => HTTPS_SCHEME_PORT,
        };
        let authority = with_port(authority, default_port)?;

        let scheme = match scheme {
            Scheme::AssumedHttp if is_loopback(&authority) => Scheme::Http,
            scheme => scheme,
        };
        Ok(Self { scheme, authority, path })
    }

    /// Returns a placeholder for an error that concerns no endpoint.
    pub(super) fn none() -> Self {
        Self { scheme: Scheme::AssumedHttp, authority: "none".into(), path: String::new() }
    }

    pub(super) fn host(&self) -> &str {
        self.authority.rsplit_once(':').map_or(&self.authority, |(host, _)| host)
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.scheme == Scheme::Https
    }

    pub(super) fn is_loopback(&self) -> bool {
        is_loopback(&self.authority)
    }

    /// Returns whether a token may be sent here. It leaves this machine in plaintext only if the
    /// user has written `http://`.
    pub(super) fn may_receive_token(&self) -> bool {
        self.scheme != Scheme::AssumedHttp
    }

    /// Returns the endpoint as a URL without a trailing slash.
    pub(super) fn url(&self) -> String {
        let scheme = if self.uses_tls() { "https" } else { "http" };
        format!("{scheme}://{}{}", self.authority, self.path)
    }
}

/// Omits the scheme if the text means the same without it.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scheme {
            Scheme::Https => f.write_str(&self.url()),
            Scheme::Http if !self.is_loopback() => f.write_str(&self.url()),
            Scheme::Http | Scheme::AssumedHttp => write!(f, "{}{}", self.authority, self.path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_parses_url_address_or_host() {
        for (text, url) in [
            ("http://127.0.0.1:7680", "http://127.0.0.1:7680"),
            ("http://north/", "http://north:7680"),
            ("north:80", "http://north:80"),
            ("[::1]", "http://[::1]:7680"),
            ("HTTPS://north/", "https://north:7680"),
            ("https://north/holm/", "https://north:443/holm"),
            ("north/a/b", "http://north:80/a/b"),
            ("[::1]:8080/ä b%2F", "http://[::1]:8080/%C3%A4%20b%2F"),
        ] {
            let endpoint = Endpoint::parse(text).expect(text);
            assert_eq!(endpoint.url(), url);
            assert_eq!(Endpoint::parse(&endpoint.to_string()), Ok(endpoint));
        }
        for text in ["", "/holm", "ftp://north", "north/a?b", "north/#keys", "::1", "north:x"] {
            assert!(Endpoint::parse(text).is_err(), "{text}");
        }
    }
}
