//! Keeps one client from filling the table of idempotency keys, which all clients of the cluster
//! share. The last twentieth of the table is reserved for clients that have used few keys on this
//! member; [`Shares`] counts them, since the table itself does not know the clients.

use super::idempotency::Key;
use super::{App, Caller};
use crate::server::limits::counted;
use crate::web::answer::Problem;
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::{AUTHORIZATION, RETRY_AFTER};
use axum::response::{IntoResponse, Response};
use holm_runtime::cluster::digest::digest;
use holm_runtime::node::reading::Consistency;
use holm_runtime::state::retries::Retries;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A client with this many keys in the table may not use the reserved part.
const KEYS_OF_ONE: u64 = 1_000;
/// The most clients that are counted separately. Further ones are counted as one.
const CLIENTS_MAX: usize = 16_384;

/// How many keys each client has used.
#[derive(Default)]
pub(super) struct Shares(Mutex<BTreeMap<ClientId, Used>>);

/// A client, by its token; by its address where there are no tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ClientId {
    Token([u8; 16]),
    Address(IpAddr),
}

/// The keys used in the current retention period and in the one before.
struct Used {
    since: Instant,
    now: u64,
    before: u64,
}

impl Shares {
    /// Counts a key that a client has used.
    fn count(&self, mut client: ClientId, now: Instant, retention: Duration) {
        let mut clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if clients.len() >= CLIENTS_MAX && !clients.contains_key(&client) {
            clients.retain(|_, used| now.duration_since(used.since) < retention * 2);
            if clients.len() >= CLIENTS_MAX {
                client = ClientId::Address(Ipv6Addr::UNSPECIFIED.into());
            }
        }
        let used = clients.entry(client).or_insert(Used { since: now, now: 0, before: 0 });
        let passed = now.duration_since(used.since);
        if passed >= retention {
            let before = if passed < retention * 2 { used.now } else { 0 };
            *used = Used { since: now, now: 0, before };
        }
        used.now += 1;
    }

    /// Whether a client has few keys in the table.
    fn has_few(&self, client: ClientId, now: Instant, retention: Duration) -> bool {
        let clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(used) = clients.get(&client) else { return true };
        let passed = now.duration_since(used.since);
        let counted = match passed {
            _ if passed < retention => used.now + used.before,
            _ if passed < retention * 2 => used.now,
            _ => 0,
        };
        counted < KEYS_OF_ONE
    }
}

/// The refusal, if there is no room for the request's idempotency key.
pub(super) fn refused_key<'a>(
    app: &'a App,
    request: &Request,
) -> impl Future<Output = Option<Response>> + Send + use<'a> {
    let request = KeyedRequest::of(app, request);
    async move { Box::pin(request?.refusal(app)).await }
}

/// A request with an idempotency key.
struct KeyedRequest {
    client: ClientId,
    key: Key,
}

impl KeyedRequest {
    /// Only for changes of the store that come directly from a client.
    fn of(app: &App, request: &Request) -> Option<Self> {
        let path = request.uri().path();
        let is_store = ["/v1/kv/", "/v1/counters/"].iter().any(|begin| path.starts_with(begin));
        let is_store = is_store || path == "/v1/kv";
        if request.method().is_safe() || !is_store {
            return None;
        }
        // The handler refuses a malformed key.
        let key = Key::of(request.headers()).ok()??;
        let Caller { address, .. } = request.extensions().get()?;
        let token = request.headers().get(AUTHORIZATION).filter(|_| app.gate.asks_for_tokens());
        let client = match token {
            Some(token) => ClientId::Token(digest(token.as_bytes())),
            None => ClientId::Address(counted(*address)),
        };
        Some(Self { client, key })
    }

    /// The refusal, if there is no room for the key.
    async fn refusal(self, app: &App) -> Option<Response> {
        let node = &app.node;
        let wait = self.refused_for(app)?;
        // A retry is always allowed, and another member may have answered the first attempt. So
        // look again with the newest table.
        let caught_up = node.read_system(Consistency::Linearizable, |_, _| ()).await;
        if caught_up.is_err() || self.is_in(&node.system.retries()) {
            return None;
        }
        let detail = "idempotency_keys_max is (nearly) reached, and this client has used many keys";
        let mend = "nothing was changed: try again later, or shorten idempotency_retention_s";
        let mut response = Problem::unavailable(detail, mend).into_response();
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(wait.div_ceil(1000)));
        Some(response)
    }

    /// For how many milliseconds there is no room for another key of this client; `None` if there
    /// is room.
    fn refused_for(&self, app: &App) -> Option<u64> {
        let node = &app.node;
        let retries = node.system.retries();
        if self.is_in(&retries) {
            return None;
        }
        let (scarce, full) = (retries.is_scarce(), retries.is_full());
        // If this is 0, an expired key makes room for the next one.
        let wait = Some(retries.frees_in(node.system.now())).filter(|wait| *wait > 0);
        drop(retries);
        let (now, retention) = (Instant::now(), Duration::from_millis(node.retention()));
        if wait.is_some() && (full || scarce && !app.shares.has_few(self.client, now, retention)) {
            return wait;
        }
        app.shares.count(self.client, now, retention);
        None
    }

    fn is_in(&self, retries: &Retries) -> bool {
        self.key.names().any(|name| retries.knows(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_few_keys_until_it_has_used_many_and_again_when_they_are_forgotten() {
        let (shares, begin, retention) =
            (Shares::default(), Instant::now(), Duration::from_secs(600));
        let [one, other] = [1, 2].map(|host| ClientId::Address([10, 0, 0, host].into()));
        for _ in 0..KEYS_OF_ONE {
            assert!(shares.has_few(one, begin, retention));
            shares.count(one, begin, retention);
        }
        assert!(!shares.has_few(one, begin, retention));
        assert!(shares.has_few(other, begin, retention));
        shares.count(one, begin + retention, retention);
        assert!(!shares.has_few(one, begin + retention, retention), "some are remembered still");
        assert!(shares.has_few(one, begin + retention * 2, retention));
    }
}
