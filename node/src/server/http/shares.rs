//! Keeps one client from filling the table of idempotency keys, which all clients of the cluster
//! share. The last twentieth of the table, in keys and in bytes, is reserved for clients that have
//! used little of it on this member; [`Shares`] counts that, since the table itself does not know
//! the clients.

use super::idempotency::Key;
use super::{App, Caller};
use crate::server::limits::counted;
use crate::web::answer::Problem;
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, RETRY_AFTER};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Response};
use holm_runtime::cluster::digest::digest;
use holm_runtime::node::reading::Consistency;
use holm_runtime::state::retries::Retries;
use holm_runtime::state::store::Changed;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A client with this many keys in the table may not use the reserved part.
const KEYS_OF_ONE: u64 = 1_000;
/// A request counts as one more key for each such part of its path, which its reply may repeat.
const PATH_BYTES_PER_KEY: usize = 256;
/// A client with more bytes of conflict replies may not use the reserved part. The largest reply
/// fits, and so do the shares of one client on seven members together.
const CONFLICT_BYTES_OF_ONE: u64 = 160 << 10;
/// The most bytes that a key takes in a conflict reply besides its name: length and revision.
const CONFLICT_ENTRY_BYTES: u64 = 12;
/// The most clients that are counted separately. Further ones are counted as one.
const CLIENTS_MAX: usize = 16_384;
/// Stands for those further clients, and for the clients of forwarded requests.
const OTHER_CLIENTS: ClientId = ClientId::Address(IpAddr::V6(Ipv6Addr::UNSPECIFIED));

/// How much of the table each client has used.
#[derive(Default)]
pub(super) struct Shares {
    keys: Usage,
    /// The replies to `POST /v1/kv` that name conflicting keys. No other reply is large.
    conflict_bytes: Usage,
}

/// An amount for each client, which expires with the retention.
#[derive(Default)]
struct Usage(Mutex<BTreeMap<ClientId, Used>>);

/// A client, by its token; by its address where there are no tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ClientId {
    Token([u8; 16]),
    Address(IpAddr),
}

/// The amount used in the current retention period and in the one before.
struct Used {
    since: Instant,
    now: u64,
    before: u64,
}

impl ClientId {
    fn of(app: &App, caller: Caller, headers: &HeaderMap) -> Self {
        match headers.get(AUTHORIZATION).filter(|_| app.gate.asks_for_tokens()) {
            Some(token) => Self::Token(digest(token.as_bytes())),
            None => Self::Address(counted(caller.address)),
        }
    }
}

impl Usage {
    /// Adds to a client's amount. Returns the client under which it is counted, and the new total.
    fn add(
        &self,
        mut client: ClientId,
        amount: u64,
        (now, retention): (Instant, Duration),
    ) -> (ClientId, u64) {
        let mut clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if clients.len() >= CLIENTS_MAX && !clients.contains_key(&client) {
            clients.retain(|_, used| now.duration_since(used.since) < retention * 2);
            if clients.len() >= CLIENTS_MAX {
                client = OTHER_CLIENTS;
            }
        }
        let used = clients.entry(client).or_insert(Used { since: now, now: 0, before: 0 });
        let passed = now.duration_since(used.since);
        if passed >= retention {
            let before = if passed < retention * 2 { used.now } else { 0 };
            *used = Used { since: now, now: 0, before };
        }
        used.now += amount;
        (client, used.now + used.before)
    }

    /// Takes back an amount that was added.
    fn refund(&self, client: ClientId, amount: u64) {
        let mut clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(used) = clients.get_mut(&client) else { return };
        used.before = used.before.saturating_sub(amount.saturating_sub(used.now));
        used.now = used.now.saturating_sub(amount);
    }

    /// How much of a client's amount may still be in the table.
    fn of(&self, client: ClientId, (now, retention): (Instant, Duration)) -> u64 {
        let clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(used) = clients.get(&client) else { return 0 };
        match now.duration_since(used.since) {
            passed if passed < retention => used.now + used.before,
            passed if passed < retention * 2 => used.now,
            _ => 0,
        }
    }
}

/// The current time and the retention.
fn period(app: &App) -> (Instant, Duration) {
    (Instant::now(), Duration::from_millis(app.node.retention()))
}

/// The refusal, if there is no space for the request's idempotency key.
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
    /// As how many keys it counts.
    weight: u64,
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
        let client = ClientId::of(app, *request.extensions().get()?, request.headers());
        Some(Self { client, key, weight: 1 + (path.len() / PATH_BYTES_PER_KEY) as u64 })
    }

    /// The refusal, if there is no space for the key.
    async fn refusal(self, app: &App) -> Option<Response> {
        let detail = self.lacks_space(app)?;
        refuse_unless_retry(app, &self.key, detail).await
    }

    /// Why there is no space for another key of this client. If there is space, the key is counted.
    fn lacks_space(&self, app: &App) -> Option<&'static str> {
        let node = &app.node;
        let retries = node.system.retries();
        if is_known(&self.key, &retries) {
            return None;
        }
        // An expired key frees space for the next one.
        let waits = retries.frees_in(node.system.now()) > 0;
        let (scarce, full) = (waits && retries.is_scarce(), waits && retries.is_full());
        drop(retries);
        let (keys, period) = (&app.shares.keys, period(app));
        if scarce && keys.of(self.client, period) >= KEYS_OF_ONE {
            return Some(
                "idempotency_keys_max is (nearly) reached, and this client has used many keys",
            );
        }
        if full {
            return Some("idempotency_keys_max or idempotency_bytes_max is reached");
        }
        keys.add(self.client, self.weight, period);
        None
    }
}

/// Space in the table for the largest possible reply to a change. It stays charged to the client
/// unless it is settled, because a change that times out may still be applied.
pub(super) struct Reservation {
    client: ClientId,
    bytes: u64,
}

impl Reservation {
    /// Reserves space for a conflict on all of `expect`, or returns the refusal.
    pub(super) async fn of(
        app: &App,
        (caller, headers): (Option<Caller>, &HeaderMap),
        key: Option<&Key>,
        expect: &BTreeMap<String, u64>,
    ) -> Result<Self, Box<Response>> {
        let client = caller.map_or(OTHER_CLIENTS, |caller| ClientId::of(app, caller, headers));
        let (system, usage) = (&app.node.system, &app.shares.conflict_bytes);
        let Some(key) = key.filter(|key| !expect.is_empty() && !is_known(key, &system.retries()))
        else {
            return Ok(Self { client, bytes: 0 });
        };
        let bytes = conflict_bytes(expect);
        let (client, used) = usage.add(client, bytes, period(app));
        // The table does not show requests in flight, and the client may have as many on every
        // other member.
        let members = || app.node.status().borrow().members.len().max(1) as u64;
        if used <= CONFLICT_BYTES_OF_ONE
            || used * members() <= system.retries().bytes_until_scarce()
        {
            return Ok(Self { client, bytes });
        }
        usage.refund(client, bytes);
        let detail = "this client's conflicts have used its share of idempotency_bytes_max";
        match refuse_unless_retry(app, key, detail).await {
            Some(refusal) => Err(Box::new(refusal)),
            None => Ok(Self { client, bytes: 0 }),
        }
    }

    /// Refunds what the actual reply does not need.
    pub(super) fn settle(self, app: &App, reply: &Changed) {
        let needed = match reply {
            Changed::Applied { .. } => 0,
            Changed::Conflict { revisions } => conflict_bytes(revisions),
        };
        if self.bytes > needed {
            app.shares.conflict_bytes.refund(self.client, self.bytes - needed);
        }
    }
}

/// At most how many bytes a reply has that names these keys.
fn conflict_bytes(revisions: &BTreeMap<String, u64>) -> u64 {
    revisions.keys().map(|key| key.len() as u64 + CONFLICT_ENTRY_BYTES).sum()
}

/// A retry is always allowed, and another member may have answered the first attempt. So this looks
/// at the newest table before it refuses.
async fn refuse_unless_retry(app: &App, key: &Key, detail: &str) -> Option<Response> {
    let node = &app.node;
    if let Err(error) = node.read_system(Consistency::Linearizable, |_, _| ()).await {
        return Some(Problem::of_read(&error).into_response());
    }
    let retries = node.system.retries();
    if is_known(key, &retries) {
        return None;
    }
    let seconds = retries.frees_in(node.system.now()).div_ceil(1000).max(1);
    let hint = "nothing was changed: try again later, or shorten idempotency_retention_s";
    let mut response = Problem::unavailable(detail, hint).into_response();
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    Some(response)
}

fn is_known(key: &Key, retries: &Retries) -> bool {
    key.names().any(|name| retries.knows(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_per_client_is_refunded_and_expires_with_retention() {
        let (usage, begin, retention) =
            (Usage::default(), Instant::now(), Duration::from_secs(600));
        let after = |periods| (begin + retention * periods, retention);
        let [one, other] = [1, 2].map(|host| ClientId::Address([10, 0, 0, host].into()));
        assert_eq!(usage.add(one, 1_000, after(0)), (one, 1_000));
        assert_eq!((usage.of(one, after(0)), usage.of(other, after(0))), (1_000, 0));
        assert_eq!(usage.add(one, 5, after(1)), (one, 1_005), "some are still in the table");
        assert_eq!(usage.of(one, after(2)), 5);
        usage.refund(one, 15);
        assert_eq!((usage.of(one, after(1)), usage.of(one, after(2))), (990, 0));
    }
}
