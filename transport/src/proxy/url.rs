//! Parses the URL of a proxy, and the addresses that are dialled through a proxy.

use super::{Credentials, Protocol};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use zeroize::Zeroizing;

const HTTP_DEFAULT_PORT: u16 = 80;
const SOCKS_DEFAULT_PORT: u16 = 1080;
const NAME_BYTES_MAX: usize = 255;

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) host: Host,
    pub(super) port: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Host {
    Ip(IpAddr),
    /// A name of 1 to 255 lower-case ASCII letters, digits, dots, hyphens and underscores. Such a
    /// name needs no escaping in an HTTP request, and fits a SOCKS5 request.
    Name(String),
}

impl Target {
    /// Parses `host:port`, or a bare host if there is a `default_port`. An IPv6 address needs
    /// brackets.
    pub(super) fn parse(text: &str, default_port: Option<u16>) -> Option<Self> {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !text.ends_with(']') => (host, port.parse().ok()?),
            _ => (text, default_port?),
        };

        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let host = if let Some(bracketed) = host.strip_prefix('[') {
            Host::Ip(IpAddr::V6(bracketed.strip_suffix(']')?.parse().ok()?))
        } else if let Ok(ip) = host.parse() {
            Host::Ip(IpAddr::V4(ip))
        } else if (1..=NAME_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_name) {
            Host::Name(host.to_ascii_lowercase())
        } else {
            return None;
        };

        Some(Self { host, port })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Ip(ip) => SocketAddr::new(*ip, self.port).fmt(f),
            Host::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

/// Parses `[SCHEME://][USER[:PASSWORD]@]HOST[:PORT][/]`. An error never quotes the URL, which may
/// contain a password.
pub(super) fn parse(url: &str) -> Result<(Protocol, Target, Option<Credentials>), &'static str> {
    let url = url.trim();
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let (protocol, default_port) = match scheme.to_ascii_lowercase().as_str() {
        "http" => (Protocol::Http, HTTP_DEFAULT_PORT),
        "socks5" | "socks5h" => (Protocol::Socks5, SOCKS_DEFAULT_PORT),
        "https" => return Err("TLS to the proxy is not supported"),
        _ => return Err("the scheme is not supported"),
    };

    // Splitting at the last `@` accepts a password whose special characters are not encoded.
    let (login, address) = rest.rsplit_once('@').unzip();
    let address = address.unwrap_or(rest).trim_end_matches('/');
    let address = Target::parse(address, Some(default_port)).filter(|address| address.port != 0);

    let credentials = login.map(|login| {
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        Credentials { user: percent_decode(user), password: percent_decode(password) }
    });
    Ok((protocol, address.ok_or("the host or the port is malformed")?, credentials))
}

/// Decodes each `%` that two hexadecimal digits follow, and keeps any other `%`.
fn percent_decode(text: &str) -> Zeroizing<Vec<u8>> {
    // With enough capacity, no reallocation leaves a copy of the password behind.
    let mut decoded = Zeroizing::new(Vec::with_capacity(text.len()));
    decoded.extend(percent_encoding::percent_decode_str(text));
    decoded
}
