//! Extracts the routing information from a request: a key ([`KeyFrom`]) or a member's host name
//! ([`Hosts`]).

use axum::http::header::{COOKIE, HOST};
use axum::http::{HeaderMap, HeaderName, Uri};
use bytes::Bytes;
use holm_runtime::rendezvous::Placement;
use percent_encoding::percent_decode;

/// The maximum length of a host name, in bytes.
const HOST_BYTES_MAX: usize = 253;
/// The maximum length of the domain, which leaves room for a member's prefix and id.
const DOMAIN_BYTES_MAX: usize = 200;
/// The limit of DNS on a label, the text between two dots.
const LABEL_BYTES_MAX: usize = 63;
/// The prefix before the member's id in a host name.
const HOST_PREFIX: &str = "app-";

/// The part of an HTTP request that contains the routing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyFrom {
    /// The whole value of this header.
    Header(HeaderName),
    /// The path segment after this prefix, percent-decoded: `/approvals/` for
    /// `/approvals/KEY` and `/approvals/KEY/confirm`.
    Path(String),
    /// The value of this cookie.
    Cookie(String),
}

/// The routing key is empty, too long, or occurs in two headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BadKey {
    pub(super) bytes: usize,
}

impl KeyFrom {
    /// Extracts the key from this part of a request. Returns `None` if the request has no such
    /// part.
    pub(super) fn find(&self, uri: &Uri, headers: &HeaderMap) -> Result<Option<Bytes>, BadKey> {
        let found = match self {
            Self::Header(name) => {
                let mut values = headers.get_all(name).iter();
                let first = values.next();
                if values.next().is_some() {
                    // The header occurs twice, so there is no single key whose length could be
                    // reported.
                    return Err(BadKey { bytes: 0 });
                }
                first.map(|value| Bytes::copy_from_slice(value.as_bytes()))
            }
            Self::Path(prefix) => key_from_path(uri.path(), prefix),
            Self::Cookie(name) => headers
                .get_all(COOKIE)
                .iter()
                .find_map(|value| key_from_cookies(value.as_bytes(), name.as_bytes())),
        };
        found.map(validate_key).transpose()
    }
}

fn validate_key(key: Bytes) -> Result<Bytes, BadKey> {
    let bytes = key.len();
    if (1..=Placement::KEY_BYTES_MAX).contains(&bytes) { Ok(key) } else { Err(BadKey { bytes }) }
}

/// Returns the percent-decoded path segment that follows `prefix`.
fn key_from_path(path: &str, prefix: &str) -> Option<Bytes> {
    let rest = path.strip_prefix(prefix)?;
    let segment = rest.split('/').next().unwrap_or(rest);
    Some(percent_decode(segment.as_bytes()).collect::<Vec<u8>>().into())
}

/// Returns the value of the first cookie called `name` in a `Cookie` header (RFC 6265, section
/// 4.2).
fn key_from_cookies(header: &[u8], name: &[u8]) -> Option<Bytes> {
    header.split(|byte| *byte == b';').find_map(|pair| {
        let offset = pair.iter().position(|byte| *byte == b'=')?;
        let cookie_name = pair[..offset].trim_ascii();
        let value = pair[offset + 1..].trim_ascii();
        let unquoted = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\""));
        (cookie_name == name).then(|| Bytes::copy_from_slice(unquoted.unwrap_or(value)))
    })
}

/// The scheme of per-member host names. A request for `app-3.DOMAIN` is served by member 3,
/// whichever member the name resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hosts {
    domain: String,
}

/// The error of [`Hosts::new`] for an invalid domain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}; {}", self.detail(), self.hint())]
pub struct BadDomain {
    /// The invalid domain.
    pub domain: String,
}

impl BadDomain {
    /// Returns the description of the problem, without the [hint](Self::hint).
    #[must_use]
    pub fn detail(&self) -> String {
        format!("`{}` is not a valid domain for member hosts", self.domain)
    }

    /// Returns the suggested fix. `Display` appends the hint to the detail.
    #[must_use]
    pub const fn hint(&self) -> &'static str {
        "use letters, digits, - and . as in connect.example, at most 200 characters, without a dot \
         at either end"
    }
}

impl Hosts {
    /// Creates the host name scheme for `domain`.
    ///
    /// # Errors
    /// If `domain` is not a valid domain name of at most 200 characters.
    pub fn new(domain: &str) -> Result<Self, BadDomain> {
        let is_valid_label = |label: &str| {
            let is_label_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
            (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_label_byte)
        };
        if domain.len() > DOMAIN_BYTES_MAX || !domain.split('.').all(is_valid_label) {
            return Err(BadDomain { domain: domain.to_owned() });
        }

        Ok(Self { domain: domain.to_ascii_lowercase() })
    }

    /// Returns the host name of a member.
    #[must_use]
    pub fn of(&self, member: u64) -> String {
        format!("{HOST_PREFIX}{member}.{}", self.domain)
    }

    /// Returns the id of the member that `host` names. `host` may include a port. Returns `None`
    /// for any other host.
    #[must_use]
    pub fn member(&self, host: &str) -> Option<u64> {
        let name = host.split(':').next().filter(|name| name.len() <= HOST_BYTES_MAX)?;
        let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        let number =
            name.strip_prefix(HOST_PREFIX)?.strip_suffix(&self.domain)?.strip_suffix('.')?;

        // Accept only the canonical spelling, without a sign or leading zeros.
        let member: u64 = number.parse().ok()?;
        (member.to_string() == number).then_some(member)
    }

    /// Returns whether `host`, which has no port, is the domain or one of its subdomains.
    pub(crate) fn contains(&self, host: &str) -> bool {
        let Some(offset) = host.len().checked_sub(self.domain.len()) else { return false };
        let (subdomain, suffix) = host.as_bytes().split_at(offset);
        suffix.eq_ignore_ascii_case(self.domain.as_bytes())
            && matches!(subdomain.last(), None | Some(b'.'))
    }

    /// Returns the id of the member whose host name the request is addressed to, if any.
    pub(super) fn find(&self, uri: &Uri, headers: &HeaderMap) -> Option<u64> {
        let host_header = headers.get(HOST).and_then(|host| host.to_str().ok());
        self.member(uri.host().or(host_header)?)
    }
}

/// The part of [`fuzz_points`](super::fuzz_points) that parses `data` as a host, a domain, a path
/// and a cookie header. Returns whether `data` was valid as any of these.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn fuzz(data: &[u8]) -> bool {
    let mut is_valid = false;
    let hosts = Hosts { domain: "connect.example".into() };
    let text = String::from_utf8_lossy(data);

    if let Some(member) = hosts.member(&text) {
        // Apart from case, a port and a trailing dot, a member's host name has only one spelling.
        let name = text.split(':').next().unwrap_or_default().to_ascii_lowercase();
        assert_eq!(name.strip_suffix('.').unwrap_or(&name), hosts.of(member));
        is_valid = true;
    }

    if let Ok(hosts) = Hosts::new(&text) {
        // Under any valid domain, the host name of a member (here an arbitrary id) must parse back
        // to its id.
        assert_eq!(hosts.member(&hosts.of(7)), Some(7));
        is_valid = true;
    }

    let mut headers = HeaderMap::new();
    if let Ok(value) = axum::http::HeaderValue::from_bytes(data) {
        headers.insert(COOKIE, value);
    }
    let uri = text.parse().unwrap_or_default();

    // Any routing key found in a cookie, a path or a header must have a valid length.
    for from in [KeyFrom::Cookie("k".into()), KeyFrom::Path("/k/".into()), KeyFrom::Header(COOKIE)]
    {
        if let Ok(Some(key)) = from.find(&uri, &headers) {
            assert!((1..=Placement::KEY_BYTES_MAX).contains(&key.len()));
            // A whole-header key accepts almost any text, so it does not count as valid input.
            is_valid |= from != KeyFrom::Header(COOKIE);
        }
    }
    is_valid
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_maps_to_member_only_if_canonical() {
        let hosts = Hosts::new("Connect.Example").unwrap();
        assert_eq!(hosts.of(3), "app-3.connect.example");
        for (host, member) in [
            ("app-3.connect.example", Some(3)),
            ("APP-3.Connect.example:8443", Some(3)),
            ("app-3.connect.example.", Some(3)),
            ("app-18446744073709551615.connect.example", Some(u64::MAX)),
            ("app-18446744073709551616.connect.example", None),
            ("app-03.connect.example", None),
            ("app-+3.connect.example", None),
            ("app-.connect.example", None),
            ("app-3connect.example", None),
            ("app-3.evil.connect.example", None),
            ("app-3.connect.example.evil", None),
            ("connect.example", None),
            ("", None),
        ] {
            assert_eq!(hosts.member(host), member, "{host}");
        }
    }

    #[test]
    fn invalid_domain_is_rejected() {
        for domain in ["", ".a", "a.", "a..b", "a/b", "a:1", "ä", &"a".repeat(201)] {
            let error = Hosts::new(domain).unwrap_err();
            assert!(
                error.to_string().starts_with(&format!("`{domain}` is not a valid domain")),
                "{error}"
            );
        }
    }

    fn find_key(
        from: &KeyFrom,
        uri: &str,
        headers: &[(&str, &str)],
    ) -> Result<Option<Bytes>, BadKey> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name: HeaderName = name.parse().unwrap();
            map.append(name, value.parse().unwrap());
        }
        from.find(&uri.parse().unwrap(), &map)
    }

    fn key(text: &'static str) -> Result<Option<Bytes>, BadKey> {
        Ok(Some(Bytes::from_static(text.as_bytes())))
    }

    #[test]
    fn key_is_extracted_from_each_source() {
        let path = KeyFrom::Path("/approvals/".into());
        assert_eq!(find_key(&path, "/approvals/7f%2Fa/confirm?x=1", &[]), key("7f/a"));
        assert_eq!(find_key(&path, "/approvals", &[]), Ok(None));
        assert_eq!(find_key(&path, "/approvals/", &[]), Err(BadKey { bytes: 0 }));
        let cookie = KeyFrom::Cookie("k".into());
        assert_eq!(find_key(&cookie, "/", &[("cookie", "kk=1; k=\"a=b\" ; k=2")]), key("a=b"));
        assert_eq!(find_key(&cookie, "/", &[("cookie", "x"), ("cookie", "k=2")]), key("2"));
        assert_eq!(find_key(&cookie, "/", &[("cookie", "K=2")]), Ok(None));
        let header = KeyFrom::Header(HeaderName::from_static("holm-key"));
        assert_eq!(find_key(&header, "/", &[("holm-key", "a b")]), key("a b"));
        let long = "k".repeat(257);
        assert_eq!(find_key(&header, "/", &[("holm-key", &long)]), Err(BadKey { bytes: 257 }));
        let twice = [("holm-key", "a"), ("holm-key", "b")];
        assert_eq!(find_key(&header, "/", &twice), Err(BadKey { bytes: 0 }));
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_client_input_does_not_panic(text in "(app-[0-9]{0,3}|[k/=;\\PC])*(.connect.example)?") {
            fuzz(text.as_bytes());
        }
    }
}
