//! The HTTP cookie that carries a session token: formatting `Set-Cookie` and parsing `Cookie`
//! headers.

use super::options::SessionOptions;

/// The name and attributes of a session cookie.
#[derive(Clone, Debug)]
pub struct Cookie {
    /// The cookie's name, including the `__Host-` or `__Secure-` prefix that makes browsers enforce
    /// the attributes.
    pub(crate) name: String,
    attributes: String,
    lifetime_s: u64,
}

impl Cookie {
    /// Derives the cookie's name and attributes from `options`. Browsers forbid a `Domain`
    /// attribute on a `__Host-` cookie, so a cookie with a domain gets the prefix `__Secure-`.
    pub(crate) fn new(options: &SessionOptions) -> Self {
        let (prefix, domain) = match &options.domain {
            None => ("__Host-", String::new()),
            Some(domain) => ("__Secure-", format!("; Domain={domain}")),
        };
        let attributes = format!("; Path=/{domain}; HttpOnly; Secure; SameSite=Lax");
        let name = format!("{prefix}{}", options.name);
        Self { name, attributes, lifetime_s: options.life.as_secs() }
    }

    /// Returns the `Set-Cookie` header value for a token that is valid for `lifetime_s` seconds.
    pub fn set(&self, token: &str, lifetime_s: u64) -> String {
        format!("{}={token}{}; Max-Age={lifetime_s}", self.name, self.attributes)
    }

    /// Returns the `Set-Cookie` header value that deletes the cookie.
    pub fn clear(&self) -> String {
        format!("{}={}; Max-Age=0", self.name, self.attributes)
    }

    /// Returns the length of the `Set-Cookie` header value without the token.
    pub(crate) fn overhead(&self) -> usize {
        self.set("", self.lifetime_s).len()
    }

    /// Extracts the token from a request's `Cookie` header. If the cookie occurs twice, the first
    /// occurrence is used. Other applications' cookies may have any bytes (RFC 6265, section 5.4).
    pub fn find<'a>(&self, header: &'a [u8]) -> Option<&'a str> {
        header.split(|byte| *byte == b';').find_map(|pair| {
            let (name, value) = str::from_utf8(pair).ok()?.split_once('=')?;
            (name.trim_ascii() == self.name).then(|| value.trim_ascii())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_is_bound_to_host_or_domain() {
        let mut options = SessionOptions::new("app");
        assert_eq!(
            Cookie::new(&options).set("TOKEN", 43_200),
            "__Host-app=TOKEN; Path=/; HttpOnly; Secure; SameSite=Lax; Max-Age=43200"
        );
        options.domain = Some("example.org".into());
        let cookie = Cookie::new(&options);
        let expected = "__Secure-app=TOKEN; Path=/; Domain=example.org; HttpOnly; Secure; \
                    SameSite=Lax; Max-Age=43200";
        assert_eq!(cookie.set("TOKEN", 43_200), expected);
        assert_eq!(cookie.overhead(), expected.len() - "TOKEN".len());
    }

    #[test]
    fn cookie_lookup_matches_exact_name() {
        let cookie = Cookie::new(&SessionOptions::new("app"));
        assert_eq!(cookie.find(b"a=1; __Host-app=x=y;__Host-app=z"), Some("x=y"));
        assert_eq!(cookie.find(b"a=caf\xe9; __Host-app=x; b=caf\xc3\xa9"), Some("x"));
        for other in ["", "app=1", "__Host-app", "x__Host-app=1", "__host-app=1"] {
            assert_eq!(cookie.find(other.as_bytes()), None, "{other}");
        }
    }
}
