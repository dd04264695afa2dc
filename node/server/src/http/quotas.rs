//! Per-client quotas for the idempotency key table, which all clients of the cluster share.
//!
//! The last 5% of the table, in keys and in bytes, is reserved for clients that have used little of
//! the table through this member. The table does not record clients, so [`Quotas`] tracks their
//! usage locally. Once a client exceeds its quota for conflict replies, a member therefore assumes
//! the same load on every member. If that load would reach the reserved part, the member rejects
//! the client's new requests that have both `expect` and an `Idempotency-Key`.

use super::idempotency::IdempotencyKey;
use super::{App, ClientInfo};
use crate::http::headers::CommonHeaders;
use crate::limits::accounting_address;
use crate::web::access::TokenHash;
use crate::web::commands::COMMANDS_PATH;
use crate::web::response::{Problem, retry_after_seconds};
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};
use holm_runtime::handle::client_token;
use holm_runtime::store::Changed;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A client with this many keys in the table may not use the reserved part.
const KEYS_PER_CLIENT: u64 = 1_000;
/// A request counts as one additional idempotency key per this many bytes of its path, because the
/// stored reply may repeat the key or counter name from the path.
const PATH_BYTES_PER_KEY: usize = 256;
/// The per-client quota for stored conflict replies, in bytes. A client over the quota may not use
/// the reserved last 5% of the idempotency table. The largest possible reply fits in the quota.
/// Each member tracks the quota separately, and the reserved part is large enough for one client
/// that uses its full quota on each of seven members.
const CONFLICT_BYTES_PER_CLIENT: u64 = 160 << 10;
/// The maximum overhead per key in a conflict reply, for the name's length and the revision.
const CONFLICT_ENTRY_BYTES: u64 = 12;
/// The number of retention periods for which usage counts. A key that is added at the end of one
/// period stays in the table until the end of the next.
const COUNTED_PERIODS: u32 = 2;
/// The maximum number of clients that are tracked separately. Further clients share one quota.
const CLIENTS_MAX: usize = 16_384;
/// The shared identity of clients beyond `CLIENTS_MAX`, and of the clients of forwarded requests.
const OTHER_CLIENTS: ClientId = ClientId::Address(IpAddr::V6(Ipv6Addr::UNSPECIFIED));

/// Each client's usage of the idempotency key table.
#[derive(Default)]
pub(super) struct Quotas {
    keys: Usage,
    /// The bytes of stored `POST /v1/kv` replies that list conflicting keys. All other replies are
    /// small.
    conflict_bytes: Usage,
}

/// A usage counter per client, which decays over the retention period of idempotency keys.
#[derive(Default)]
struct Usage(Mutex<BTreeMap<ClientId, PeriodUsage>>);

/// A client's identity for quotas: the hash of its token, or its address if there are no tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ClientId {
    Token(TokenHash),
    Address(IpAddr),
}

/// One client's usage in the current and the previous retention period.
struct PeriodUsage {
    period_start: Instant,
    current: u64,
    previous: u64,
}

/// The current time, and the time for which the cluster remembers an idempotency key.
#[derive(Clone, Copy)]
struct RetentionWindow {
    now: Instant,
    retention: Duration,
}

impl ClientId {
    /// Identifies a client by the hash of its token, or by its address. If the member requires no
    /// token, the header is ignored, because a client could change the unchecked value at will.
    fn new(app: &App, caller: ClientInfo, token: Option<TokenHash>) -> Self {
        match token.filter(|_| app.gate.requires_token()) {
            Some(token) => Self::Token(token),
            None => Self::Address(accounting_address(caller.address)),
        }
    }
}

impl Usage {
    /// Adds `amount` to a client's usage, starting a new period if the current one has lasted for
    /// `retention`. Returns the identity that was charged, which is `OTHER_CLIENTS` if too many
    /// clients are tracked, and its total over the current and the previous period.
    fn add(
        &self,
        mut client: ClientId,
        amount: u64,
        RetentionWindow { now, retention }: RetentionWindow,
    ) -> (ClientId, u64) {
        let mut clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);

        // If too many clients are tracked, first forget those whose usage has expired.
        if clients.len() >= CLIENTS_MAX && !clients.contains_key(&client) {
            clients.retain(|_, used| {
                now.duration_since(used.period_start) < retention * COUNTED_PERIODS
            });
            if clients.len() >= CLIENTS_MAX {
                client = OTHER_CLIENTS;
            }
        }

        let used = clients.entry(client).or_insert(PeriodUsage {
            period_start: now,
            current: 0,
            previous: 0,
        });

        // The keys of the period that has just ended may still be in the table, unlike older ones.
        let elapsed = now.duration_since(used.period_start);
        if elapsed >= retention {
            let previous = if elapsed < retention * COUNTED_PERIODS { used.current } else { 0 };
            *used = PeriodUsage { period_start: now, current: 0, previous };
        }

        used.current += amount;
        (client, used.current + used.previous)
    }

    /// Subtracts a previously added `amount` from a client's usage, from the current period first.
    fn refund(&self, client: ClientId, amount: u64) {
        let mut clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(used) = clients.get_mut(&client) else { return };

        // Whatever the current period can't cover is subtracted from the previous period.
        used.previous = used.previous.saturating_sub(amount.saturating_sub(used.current));
        used.current = used.current.saturating_sub(amount);
    }

    /// Returns the client's usage that may still occupy the idempotency table. Usage is counted in
    /// periods of length `retention`, and expires at the latest one period after its own has ended.
    fn total(&self, client: ClientId, RetentionWindow { now, retention }: RetentionWindow) -> u64 {
        let clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(used) = clients.get(&client) else { return 0 };
        match now.duration_since(used.period_start) {
            elapsed if elapsed < retention => used.current + used.previous,
            elapsed if elapsed < retention * COUNTED_PERIODS => used.current,
            _ => 0,
        }
    }
}

/// Returns the current time and the retention period of idempotency keys.
fn retention_window(app: &App) -> RetentionWindow {
    RetentionWindow {
        now: Instant::now(),
        retention: Duration::from_millis(app.node.retention_ms()),
    }
}

/// Checks that the idempotency table has space for the request's idempotency key, within the
/// client's quota. Resolves to an error response if the request must be rejected, and to `None`
/// otherwise.
pub(super) fn check_key_quota<'a>(
    app: &'a App,
    request: &Request,
    headers: &CommonHeaders,
    token: Option<TokenHash>,
) -> impl Future<Output = Option<Response>> + Send + use<'a> {
    let request = KeyedRequest::from_request(app, request, headers, token);
    async move { Box::pin(request?.check(app)).await }
}

/// A write that carries an idempotency key.
struct KeyedRequest {
    client: ClientId,
    key: IdempotencyKey,
    /// The number of keys that the request counts as.
    weight: u64,
}

impl KeyedRequest {
    /// Returns `None` unless the request is a command or a store write with an idempotency key,
    /// received directly from a client.
    fn from_request(
        app: &App,
        request: &Request,
        headers: &CommonHeaders,
        token: Option<TokenHash>,
    ) -> Option<Self> {
        let path = request.uri().path();
        let is_store = ["/v1/kv/", "/v1/counters/"].iter().any(|prefix| path.starts_with(prefix));
        let has_quota = is_store || ["/v1/kv", COMMANDS_PATH].contains(&path);
        if request.method().is_safe() || !has_quota {
            return None;
        }

        // A malformed key is rejected later, by the handler.
        let key = IdempotencyKey::from_headers(headers).ok()??;
        let client = ClientId::new(app, *request.extensions().get()?, token);

        // A long path counts as several keys, because the stored reply may repeat the name from the
        // path.
        Some(Self { client, key, weight: 1 + (path.len() / PATH_BYTES_PER_KEY) as u64 })
    }

    /// Returns the rejection if the table has no space for the key and the request is not a retry.
    async fn check(self, app: &App) -> Option<Response> {
        let detail = self.try_charge(app)?;
        reject_unless_retry(app, &self.key, detail).await
    }

    /// Charges the request's idempotency key to the client's quota and returns `None`, or returns
    /// the reason why the cluster's table of idempotency keys (`retries`) has no space for the key.
    /// A key that is already in the table is free. Once the table is 95% full, only clients with
    /// fewer than `KEYS_PER_CLIENT` keys may add more.
    fn try_charge(&self, app: &App) -> Option<&'static str> {
        let node = &app.node;
        let retries = node.system().retries();
        if retries.contains_key(self.key.bare()) {
            return None;
        }

        // If the oldest key has already expired, it makes space for the new key.
        let has_no_expired_key = retries.next_expiry_in_ms(node.system().now()) > 0;
        let is_nearly_full = has_no_expired_key && retries.is_nearly_full();
        let is_full = has_no_expired_key && retries.is_full();
        drop(retries);

        let keys = &app.quotas.keys;
        let window = retention_window(app);
        if is_nearly_full && keys.total(self.client, window) >= KEYS_PER_CLIENT {
            return Some(
                "idempotency_keys_max is (nearly) reached, and this client has used many keys",
            );
        }
        if is_full {
            return Some("idempotency_keys_max or idempotency_bytes_max is reached");
        }

        keys.add(self.client, self.weight, window);
        None
    }
}

/// Quota reserved for the largest possible reply to a multi-key change. The reservation stays
/// charged unless [`settle`](Self::settle) is called, because a change that times out may still be
/// applied.
pub(super) struct Reservation {
    client: ClientId,
    bytes: u64,
}

impl Reservation {
    /// Reserves the client's quota for the largest reply that the idempotency table may have to
    /// store for a multi-key change: a conflict on every key of `expect`. Fails with an error
    /// response if the client is over its quota and the table could become nearly full, unless the
    /// request is a retry.
    pub(super) async fn acquire(
        app: &App,
        caller: Option<ClientInfo>,
        key: Option<&IdempotencyKey>,
        expect: &BTreeMap<String, u64>,
    ) -> Result<Self, Box<Response>> {
        let client =
            caller.map_or(OTHER_CLIENTS, |caller| ClientId::new(app, caller, client_token()));
        let system = app.node.system();
        let is_new = |key: &IdempotencyKey| !system.retries().contains_key(key.bare());
        let Some(key) = key.filter(|key| !expect.is_empty() && is_new(key)) else {
            // No conflict is possible, or the reply is not stored again, so nothing is reserved.
            return Ok(Self { client, bytes: 0 });
        };

        let bytes = conflict_bytes(expect);
        let usage = &app.quotas.conflict_bytes;
        let (client, used) = usage.add(client, bytes, retention_window(app));

        // The table's size excludes in-flight requests, and the client may be sending as many
        // through every other member, so multiply its usage by the number of members.
        let members = || app.node.status().borrow().members.len().max(1) as u64;
        if used <= CONFLICT_BYTES_PER_CLIENT
            || used * members() <= system.retries().bytes_until_nearly_full()
        {
            return Ok(Self { client, bytes });
        }

        usage.refund(client, bytes);
        let detail = "this client's conflicts have exhausted its share of idempotency_bytes_max";
        match reject_unless_retry(app, key, detail).await {
            Some(rejection) => Err(Box::new(rejection)),
            // The request is a retry, whose reply is already stored.
            None => Ok(Self { client, bytes: 0 }),
        }
    }

    /// Refunds the part of the reservation that the actual reply does not use.
    pub(super) fn settle(self, app: &App, reply: &Changed) {
        let needed = match reply {
            Changed::Applied { .. } => 0,
            Changed::Conflict { revisions } => conflict_bytes(revisions),
        };
        if self.bytes > needed {
            app.quotas.conflict_bytes.refund(self.client, self.bytes - needed);
        }
    }
}

/// Returns an upper bound on the size of a conflict reply that lists these keys.
fn conflict_bytes(revisions: &BTreeMap<String, u64>) -> u64 {
    revisions.keys().map(|key| key.len() as u64 + CONFLICT_ENTRY_BYTES).sum()
}

/// Returns a 503 response with `Retry-After`, or `None` if `key` is already in the idempotency
/// table, because a retry needs no space. Another member may have served the first attempt, so this
/// member catches up with the leader before the lookup.
async fn reject_unless_retry(app: &App, key: &IdempotencyKey, detail: &str) -> Option<Response> {
    let node = &app.node;
    if let Err(error) = node.catch_up().await {
        return Some(Problem::from_read_error(&error).into_response());
    }

    let retries = node.system().retries();
    if retries.contains_key(key.bare()) {
        return None;
    }

    // The table has space again once its oldest key expires.
    let seconds = retry_after_seconds(retries.next_expiry_in_ms(node.system().now()));
    let hint = "nothing was changed: try again later, or shorten idempotency_retention_s";
    let mut response = Problem::unavailable(detail, hint).into_response();
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_refunded_and_expires() {
        let (usage, prefix, retention) =
            (Usage::default(), Instant::now(), Duration::from_secs(600));
        let after = |periods| RetentionWindow { now: prefix + retention * periods, retention };
        let [one, other] = [1, 2].map(|host| ClientId::Address([10, 0, 0, host].into()));
        assert_eq!(usage.add(one, 1_000, after(0)), (one, 1_000));
        assert_eq!((usage.total(one, after(0)), usage.total(other, after(0))), (1_000, 0));
        assert_eq!(usage.add(one, 5, after(1)), (one, 1_005), "some are still in the table");
        assert_eq!(usage.total(one, after(2)), 5);
        usage.refund(one, 15);
        assert_eq!((usage.total(one, after(1)), usage.total(one, after(2))), (990, 0));
    }
}
