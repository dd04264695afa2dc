//! Routes HTTP requests to the member that holds their key.
//!
//! [`Points`] is a `tower` service that an application puts in front of the axum router on each
//! member. The service handles a request locally, forwards the request to the responsible member
//! over the cluster's links, or redirects the client.

use axum::http::HeaderName;
use std::time::Duration;
mod claims;
mod key;
mod points;
mod wire;

pub use key::{BadDomain, Hosts, KeyFrom};
pub(crate) use points::Location;
pub use points::{FORWARDED_BY, Point, Points, SERVED_BY};

/// The fuzz target for request forwarding. Parses `data` as a message from another member, and as
/// the key or host of a client's request. Asserts that messages survive a round trip and that each
/// member's host name has a single spelling. Returns whether `data` was valid as any of these.
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz_points(data: &[u8]) -> bool {
    let is_message = wire::fuzz(data);
    let is_key = key::fuzz(data);
    is_message || is_key
}

/// Options that determine which member serves an HTTP request.
#[derive(Clone, Debug)]
pub struct Options {
    /// The parts of a request that may contain the key, in order of priority. A request without a
    /// key is served by the member that received it. Default: the header `holm-key`.
    pub keys: Vec<KeyFrom>,
    /// The members' host names. A request for a member's host is served by that member, regardless
    /// of its key. Default: none.
    pub hosts: Option<Hosts>,
    /// Redirects clients (`307`) to the host of the key's holder instead of forwarding their
    /// requests. Requires [`hosts`](Self::hosts), and a DNS name for each member that clients can
    /// reach. Default: none.
    pub redirect: Option<Redirect>,
    /// The duration of the claim (an exclusive lease) that a member acquires on a key before it
    /// serves requests for the key, so that no two members serve the key at the same time. At least
    /// [`CLAIM_TIME_MIN`](holm_runtime::rendezvous::CLAIM_TIME_MIN). With `None`, keys are not
    /// claimed, and two members may serve the same key while members fail or return. Default: 10 s.
    pub claim: Option<Duration>,
    /// The idle timeout of a claim: how long the claim is still renewed after the last request for
    /// its key. Default: 5 min.
    pub kept: Duration,
    /// The members that are preferred for an unclaimed key. Default: [`Prefer::Anybody`].
    pub prefer: Prefer,
    /// The maximum body size of a forwarded request and of its response, in bytes. In addition,
    /// headers and body together must not exceed
    /// [`command_bytes_max`](holm_runtime::Config::command_bytes_max). Default: 1 MiB.
    pub body_bytes_max: usize,
    /// The timeout for the response to a forwarded request. Default: 10 s.
    pub timeout: Duration,
}

impl Options {
    /// Sets [`keys`](Self::keys).
    #[must_use]
    pub fn with_keys(self, keys: impl IntoIterator<Item = KeyFrom>) -> Self {
        Self { keys: keys.into_iter().collect(), ..self }
    }

    /// Sets [`hosts`](Self::hosts).
    #[must_use]
    pub fn with_hosts(self, hosts: Hosts) -> Self {
        Self { hosts: Some(hosts), ..self }
    }

    /// Sets [`redirect`](Self::redirect).
    #[must_use]
    pub fn with_redirect(self, redirect: Redirect) -> Self {
        Self { redirect: Some(redirect), ..self }
    }

    /// Sets [`claim`](Self::claim).
    #[must_use]
    pub fn with_claim(self, claim: Option<Duration>) -> Self {
        Self { claim, ..self }
    }

    /// Sets [`kept`](Self::kept).
    #[must_use]
    pub fn with_kept(self, kept: Duration) -> Self {
        Self { kept, ..self }
    }

    /// Sets [`prefer`](Self::prefer).
    #[must_use]
    pub fn with_prefer(self, prefer: Prefer) -> Self {
        Self { prefer, ..self }
    }

    /// Sets [`body_bytes_max`](Self::body_bytes_max).
    #[must_use]
    pub fn with_body_bytes_max(self, body_bytes_max: usize) -> Self {
        Self { body_bytes_max, ..self }
    }

    /// Sets [`timeout`](Self::timeout).
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }
}

/// The scheme and port of the URLs that clients are redirected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// `https` or `http`.
    pub scheme: String,
    /// The port, unless it is the scheme's default.
    pub port: Option<u16>,
}

/// The members that are preferred for an unclaimed key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Prefer {
    /// No preference: the order of members is the same whichever member receives the request.
    #[default]
    Anybody,
    /// Prefers the members on the same island (network) as the member that receives the request.
    OwnIsland,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            keys: vec![KeyFrom::Header(HeaderName::from_static("holm-key"))],
            hosts: None,
            redirect: None,
            claim: Some(Duration::from_secs(10)),
            kept: Duration::from_secs(300),
            prefer: Prefer::Anybody,
            body_bytes_max: 1 << 20,
            timeout: Duration::from_secs(10),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn saved_corpus_does_not_panic() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/node_points");
        let (mut count, mut valid) = (0, 0);
        for file in directory.read_dir().expect("the corpus directory exists") {
            let input = std::fs::read(file.unwrap().path()).unwrap();
            count += 1;
            valid += u32::from(super::fuzz_points(&input));
        }
        assert!(count > 10 && valid >= 7, "{valid} of {count} inputs are valid");
    }
}
