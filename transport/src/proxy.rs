//! Outbound proxies. A [`Proxy`] wraps a [`Network`], whose connections then pass through an HTTP
//! CONNECT or SOCKS5 tunnel.
//!
//! The accepting member sends the first bytes of a handshake, so those bytes may directly follow
//! the proxy's response. Both protocols therefore read without a buffer, and never past the end of
//! the response.

mod exceptions;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;
mod http;
mod socks;
#[cfg(test)]
mod tests;
mod url;

use crate::network::{BoxFuture, Listener, Network, RelayedFrame, Stream};
use exceptions::Exception;
use holm_raft_core::bug;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};
use tokio::time::Instant;
use url::{Host, Target};
use zeroize::Zeroizing;

/// The bounds of the backoff after an authentication failure. Directory services lock an account
/// after repeated failures.
const LOGIN_BACKOFF_MIN: Duration = Duration::from_secs(10);
const LOGIN_BACKOFF_MAX: Duration = Duration::from_mins(15);
/// The time for which a retry excludes other dials. A retry to an unreachable member may hang.
const LOGIN_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// The reply of a SOCKS5 proxy whose rules forbid a connection (RFC 1928, section 6).
const SOCKS_NOT_ALLOWED: u8 = 2;
/// The maximum length of a user name or a password for an HTTP proxy.
const HTTP_LOGIN_BYTES_MAX: usize = 8_192;
/// The same for a SOCKS5 proxy, whose length fields have one byte.
const SOCKS_LOGIN_BYTES_MAX: usize = 255;

/// An HTTP CONNECT or SOCKS5 proxy through which a member dials the members on other islands.
///
/// The proxy resolves host names. Encrypted links stay encrypted end to end, but the proxy's own
/// credentials are sent in plain text. No error or log line contains the credentials.
///
/// After an authentication failure, all dials through the proxy fail at once for 10 s. That backoff
/// doubles with each failed retry, up to 15 minutes.
///
/// ```
/// # use holm_transport::Proxy;
/// let proxy = Proxy::new("http://proxy.example.com:3128")?
///     .credentials("holm", "open sesame")?
///     .no_proxy("10.0.0.0/8, .internal")?;
/// assert!(proxy.applies_to("hub.example.com:443"));
/// assert!(!proxy.applies_to("db.internal:7600"));
/// # Ok::<(), holm_transport::ProxyError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Proxy {
    protocol: Protocol,
    address: Target,
    credentials: Option<Credentials>,
    exceptions: Vec<Exception>,
}

/// An invalid setting of a [`Proxy`]. The message never contains credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProxyError {
    /// The URL is invalid.
    #[error("invalid proxy URL: {0}; write http://HOST:PORT or socks5://HOST:PORT")]
    Url(&'static str),
    /// The proxy's protocol cannot carry the user name or the password.
    #[error("invalid proxy credentials: {0}")]
    Credentials(&'static str),
    /// An entry of the list of exceptions is invalid.
    #[error("invalid exception {0:?}; write a domain, an IP address, a CIDR range or *")]
    Exception(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http,
    Socks5,
}

/// A user name and a password, each of a length that the proxy's protocol can carry.
#[derive(Clone)]
struct Credentials {
    user: Zeroizing<Vec<u8>>,
    password: Zeroizing<Vec<u8>>,
}

/// The reason why a proxy opened no tunnel. The message contains no text from the proxy, which
/// could repeat the credentials.
#[derive(Debug, thiserror::Error)]
enum TunnelError {
    #[error("is unreachable: {0}")]
    Connect(io::Error),
    #[error("closed the connection ({0}); check its scheme, its port and its log")]
    Closed(#[from] io::Error),
    #[error("sent an invalid response; check its scheme and its port")]
    Malformed,
    #[error("responded with status {0}{hint}", hint = http::explain(*.0))]
    HttpStatus(u16),
    #[error("responded with SOCKS error {0}{hint}", hint = socks::explain(*.0))]
    SocksReply(u8),
    #[error("accepts no offered authentication method (SOCKS method 255); check the credentials")]
    SocksMethod,
    #[error("rejected the user name or the password (SOCKS status {0}); check the credentials")]
    SocksLogin(u8),
}

/// The error of a dial that has not got past the proxy, and so says nothing about its target.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Blocked {
    text: String,
    /// Whether the proxy's rules forbid the dial.
    is_refusal: bool,
}

fn as_blocked(error: &io::Error) -> Option<&Blocked> {
    error.get_ref()?.downcast_ref()
}

/// Returns whether a dial has failed because a proxy's rules forbid it.
pub(crate) fn is_refusal(error: &io::Error) -> bool {
    as_blocked(error).is_some_and(|blocked| blocked.is_refusal)
}

impl Proxy {
    /// Parses a URL of the form `http://HOST:PORT` or `socks5://HOST:PORT`. The scheme defaults to
    /// `http`, and `socks5h` equals `socks5`. The port defaults to 80 for HTTP and to 1080 for
    /// SOCKS5. A percent-encoded `USER:PASSWORD@` may precede the host.
    ///
    /// # Errors
    /// If the URL or its credentials are invalid.
    pub fn new(url: &str) -> Result<Self, ProxyError> {
        let (protocol, address, credentials) = url::parse(url).map_err(ProxyError::Url)?;
        Self { protocol, address, credentials: None, exceptions: Vec::new() }
            .with_credentials(credentials)
    }

    /// Sets the credentials for HTTP Basic or SOCKS5 password authentication, and replaces those of
    /// the URL.
    ///
    /// # Errors
    /// If the user name is empty or, for HTTP, contains a colon. If either part exceeds 255 bytes
    /// for SOCKS5, or 8,192 bytes for HTTP.
    pub fn credentials(self, user: &str, password: &str) -> Result<Self, ProxyError> {
        let user = Zeroizing::new(user.into());
        let password = Zeroizing::new(password.into());
        self.with_credentials(Some(Credentials { user, password }))
    }

    /// Sets the credentials, if any are given. Fails if the proxy's protocol cannot carry them.
    fn with_credentials(self, credentials: Option<Credentials>) -> Result<Self, ProxyError> {
        let Some(Credentials { user, password }) = &credentials else { return Ok(self) };

        if password.is_empty() && matches!(self.protocol, Protocol::Socks5) {
            // Some proxies accept it, so it is no error.
            tracing::warn!("the SOCKS5 password is empty, which RFC 1929 forbids; set a password");
        }

        let longest = user.len().max(password.len());
        let problem = match self.protocol {
            _ if user.is_empty() => "the user name is empty",
            Protocol::Http if user.contains(&b':') => "HTTP allows no colon in a user name",
            Protocol::Http if longest > HTTP_LOGIN_BYTES_MAX => {
                "the user name or password exceeds 8,192 bytes"
            }
            Protocol::Socks5 if longest > SOCKS_LOGIN_BYTES_MAX => {
                "the user name or password exceeds 255 bytes"
            }
            _ => return Ok(Self { credentials, ..self }),
        };
        Err(ProxyError::Credentials(problem))
    }

    /// Adds hosts that are dialled directly. The entries of `list` are separated by commas or
    /// spaces. An entry is a domain (which includes its subdomains) or an IP address, each with an
    /// optional port, a CIDR range, or `*` for all hosts. Names are not resolved for the
    /// comparison.
    ///
    /// # Errors
    /// If an entry is invalid.
    pub fn no_proxy(mut self, list: &str) -> Result<Self, ProxyError> {
        let entries = list.split(|c: char| c == ',' || c.is_whitespace());
        for entry in entries.filter(|entry| !entry.is_empty()) {
            // A misplaced URL may contain a password before the `@`.
            let shown = || entry.rsplit('@').next().unwrap_or_default().to_owned();
            let exception = Exception::parse(entry).ok_or_else(|| ProxyError::Exception(shown()));
            self.exceptions.push(exception?);
        }
        Ok(self)
    }

    /// Returns whether `address` (`host:port`) matches none of the [exceptions](Self::no_proxy).
    #[must_use]
    pub fn applies_to(&self, address: &str) -> bool {
        let is_exception = |target| self.exceptions.iter().any(|entry| entry.matches(&target));
        !Target::parse(address, None).is_some_and(is_exception)
    }

    /// Returns a network that dials through this proxy. The network uses `inner` to reach the
    /// proxy, the exceptions and the [member's own island](Network::set_island_addresses), and to
    /// listen.
    #[must_use]
    pub fn wrap(self, inner: Arc<dyn Network>) -> Arc<dyn Network> {
        Arc::new(ProxiedNetwork {
            proxy: self,
            inner,
            island: Mutex::default(),
            backoff: Mutex::default(),
        })
    }

    /// Returns whether a dial has failed before any proxy tried to reach its target.
    #[must_use]
    pub fn has_blocked(error: &io::Error) -> bool {
        as_blocked(error).is_some()
    }

    /// Asks the proxy at the other end of `stream` for a tunnel to `target`.
    async fn open_tunnel(&self, stream: &mut Stream, target: &Target) -> Result<(), TunnelError> {
        let Stream { reader, writer, .. } = stream;
        let mut credentials = self.credentials.as_ref();
        bug!(ProxyLoginOmitted => credentials = None);
        match self.protocol {
            Protocol::Http => http::connect(reader, writer, target, credentials).await,
            Protocol::Socks5 => socks::connect(reader, writer, target, credentials).await,
        }
    }
}

/// Shows the URL without the credentials.
impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.protocol == Protocol::Http { "http" } else { "socks5" };
        bug!(ProxyErrorShowsPassword => if let Some(login) = &self.credentials {
            return write!(f, "{scheme}://:{}@{}", login.password.escape_ascii(), self.address);
        });
        write!(f, "{scheme}://{}", self.address)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// A network that dials through a proxy.
#[derive(Debug)]
struct ProxiedNetwork {
    proxy: Proxy,
    inner: Arc<dyn Network>,
    /// The addresses of the members on this member's island.
    island: Mutex<BTreeSet<String>>,
    /// Shared by all dials, because all use the same account.
    backoff: Mutex<Option<LoginBackoff>>,
}

/// The state after an authentication failure, until the proxy accepts the credentials.
#[derive(Debug)]
struct LoginBackoff {
    error: String,
    delay: Duration,
    retry_at: Instant,
}

impl ProxiedNetwork {
    /// Opens a tunnel to `target`. Starts a backoff if the proxy rejects the credentials, and ends
    /// the backoff if the proxy accepts them: repeated failures could lock the account. `failures`
    /// counts the earlier dials, and selects which of the proxy's addresses is tried first.
    async fn dial_through_proxy(&self, target: &Target, failures: u64) -> io::Result<Stream> {
        let delay = self.begin_login()?;

        let tunnel = async {
            let connection = self.inner.dial_again(&self.proxy.address.to_string(), failures);
            let mut stream = connection.await.map_err(TunnelError::Connect)?;
            self.proxy.open_tunnel(&mut stream, target).await.map(|()| stream)
        };
        let result = tunnel.await;

        let describe = |error: &TunnelError| format!("the proxy {} {error}", self.proxy);
        let mut backoff = self.backoff.lock().unwrap_or_else(PoisonError::into_inner);
        match &result {
            Err(
                error @ (TunnelError::HttpStatus(401 | 407)
                | TunnelError::SocksMethod
                | TunnelError::SocksLogin(_)),
            ) => {
                let error = describe(error);
                let retry_at = Instant::now() + delay;
                *backoff = Some(LoginBackoff { error, delay, retry_at });
            }
            // A proxy tries to reach the target only after the authentication.
            Ok(_) | Err(TunnelError::HttpStatus(500..=599) | TunnelError::SocksReply(_)) => {
                *backoff = None;
            }
            // Other errors say nothing about the credentials.
            Err(_) => {}
        }

        result.map_err(|error| {
            let text = describe(&error);
            match error {
                TunnelError::HttpStatus(403 | 405) | TunnelError::SocksReply(SOCKS_NOT_ALLOWED) => {
                    io::Error::other(Blocked { text, is_refusal: true })
                }
                // The gateway errors of RFC 9110, and the unreachable targets of RFC 1928.
                // Tinyproxy answers 500 for a target that it can't reach.
                TunnelError::HttpStatus(500 | 502..=504) | TunnelError::SocksReply(1 | 3..=6) => {
                    io::Error::other(text)
                }
                _ => io::Error::other(Blocked { text, is_refusal: false }),
            }
        })
    }

    /// Fails with the last authentication error, without dialling, until its backoff has passed.
    /// Otherwise returns the backoff that applies if this attempt is rejected.
    fn begin_login(&self) -> io::Result<Duration> {
        let mut backoff = self.backoff.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(backoff) = backoff.as_mut() else { return Ok(LOGIN_BACKOFF_MIN) };
        if Instant::now() < backoff.retry_at {
            return Err(io::Error::other(Blocked {
                text: backoff.error.clone(),
                is_refusal: false,
            }));
        }

        // This attempt is the retry, so keep other dials from repeating a wrong password meanwhile.
        backoff.retry_at = Instant::now() + LOGIN_RETRY_TIMEOUT;
        Ok((backoff.delay * 2).min(LOGIN_BACKOFF_MAX))
    }
}

impl Network for ProxiedNetwork {
    fn accepts_wildcard_host(&self) -> bool {
        self.inner.accepts_wildcard_host()
    }

    fn proxy_for(&self, address: &str) -> Option<String> {
        let mut is_local =
            self.island.lock().unwrap_or_else(PoisonError::into_inner).contains(address);
        bug!(IslandUsesProxy => is_local = false);
        (!is_local && self.proxy.applies_to(address)).then(|| self.proxy.to_string())
    }

    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        self.dial_again(address, 0)
    }

    fn dial_again(&self, address: &str, failures: u64) -> BoxFuture<'_, Stream> {
        if self.proxy_for(address).is_none() {
            return self.inner.dial_again(address, failures);
        }

        let target = Target::parse(address, None).ok_or_else(|| {
            let problem = "a proxy needs an IP address or an ASCII host name, and a port";
            io::Error::new(io::ErrorKind::InvalidInput, problem)
        });
        Box::pin(async move { self.dial_through_proxy(&target?, failures).await })
    }

    fn listen(&self, address: &str) -> BoxFuture<'_, Listener> {
        self.inner.listen(address)
    }

    fn set_island_addresses(&self, addresses: &BTreeSet<String>) {
        self.island.lock().unwrap_or_else(PoisonError::into_inner).clone_from(addresses);
        self.inner.set_island_addresses(addresses);
    }

    fn pass_on(&self, frame: RelayedFrame, forward: &mut dyn FnMut(RelayedFrame)) {
        self.inner.pass_on(frame, forward);
    }
}
