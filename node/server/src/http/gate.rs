//! Access control and limits for HTTP requests. Before a handler runs, [`Gate`] checks the client's
//! request rate, the `Host` and `Origin` headers, and the token's permissions. The gate also limits
//! the time and memory that request bodies may use.

use super::IDEMPOTENCY_HEADER;
use super::body::check_announced_body;
use super::budget::Budget;
use super::idempotency::IdempotencyKey;
use super::openapi::document;
use super::origin::{KnownHosts, check_host_header};
use super::permissions::authorize;
use super::store::long_polls::may_long_poll;
use crate::http::headers::{CommonHeaders, Header};
use crate::limits::{HttpLimit, IDLE_TIMEOUT, Limits, RateLimiter, Slots};
use crate::web::access::{
    Denied, ForwardedClient, Grant, PresentedToken, RequiredAccess, Role, Tokens,
    private_idempotency_key,
};
use crate::web::response::{NO_TOKEN_DETAIL, Problem};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode};
use holm_runtime::config::access::SharedAccessRules;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The authentication settings and limits shared by all HTTP connections of a member.
#[derive(Debug, Default)]
pub struct Gate {
    /// The accepted tokens, which a reload can replace.
    tokens: watch::Sender<Arc<Tokens>>,
    /// The description of the tokens and the TLS settings for the other members.
    pub(crate) rules: SharedAccessRules,
    limits: Limits,
    slots: OnceLock<Arc<Slots>>,
    guarded: Guarded,
    /// The host names under which a browser may load this member's own web page.
    known_hosts: KnownHosts,
    /// The timeout for idle connections, or `None` for the default.
    idle_timeout: Option<Duration>,
    rate_limiter: RateLimiter,
    /// A separate allowance, so that busy watchers can't use up that of writes and health checks.
    long_poll_rate_limiter: RateLimiter,
    pub(super) budget: Arc<Budget>,
    rejections: Mutex<BTreeMap<HttpLimit, u64>>,
}

/// Whether clients are authenticated by TLS certificates, independently of tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Guarded {
    /// No client certificate is required.
    #[default]
    No,
    /// Clients must present a certificate.
    ByCertificates,
}

/// The client connection on which a request arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientInfo {
    pub(crate) address: IpAddr,
}

/// What a request asks for, and who may do that.
#[derive(Clone, Copy)]
pub(super) struct Operation<'a> {
    /// The pattern of the matched route. Without one, the client is only authenticated.
    route: Option<&'a str>,
    pub(super) access: RequiredAccess,
}

impl<'a> Operation<'a> {
    pub(super) fn new(route: Option<&'a str>, method: &Method) -> Self {
        Self { route, access: document().required_role(route, method) }
    }
}

/// The sender from which a request has reached this member.
#[derive(Clone, Copy)]
enum Source<'a> {
    /// A client, which has named this host in the `Host` header.
    Client { host: Option<&'a str> },
    /// Another member, which has forwarded the request.
    Member,
}

impl Gate {
    /// Creates a gate with the given tokens and limits. If `tokens` is empty, requests need no
    /// token.
    #[must_use]
    pub fn new(tokens: Tokens, guarded: Guarded, limits: Limits) -> Self {
        let gate = Self { limits, guarded, ..Self::default() };
        gate.change_tokens(tokens);
        gate
    }

    /// Sets the host names that requests must use when there are no tokens, against DNS rebinding.
    pub(crate) fn with_known_hosts(self, known_hosts: KnownHosts) -> Self {
        Self { known_hosts, ..self }
    }

    /// Sets the timeout for idle connections.
    pub(crate) fn with_idle_timeout(self, idle_timeout: Duration) -> Self {
        Self { idle_timeout: Some(idle_timeout), ..self }
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        self.idle_timeout.unwrap_or(IDLE_TIMEOUT)
    }

    /// Returns whether clients must present a token.
    pub(crate) fn requires_token(&self) -> bool {
        !self.tokens.borrow().is_empty()
    }

    /// Replaces the memory budget for requests and responses.
    pub(crate) fn with_bodies_bytes_max(self, bytes_max: usize) -> Self {
        Self { budget: Arc::new(Budget::new(bytes_max)), ..self }
    }

    /// Replaces the accepted tokens. The change also applies to open connections, and to requests
    /// in flight. If `tokens` is empty, requests no longer need a token.
    pub fn change_tokens(&self, tokens: Tokens) {
        self.rules.update(|rules| rules.tokens = tokens.to_file_tokens());
        self.tokens.send_replace(Arc::new(tokens));
    }

    /// Returns a channel that always has the accepted tokens.
    pub(super) fn watch_tokens(&self) -> watch::Receiver<Arc<Tokens>> {
        self.tokens.subscribe()
    }

    /// Adopts the access rules of `new`, unless a removal would widen any client's permissions.
    pub(crate) fn reload_rules(&self, new: &Self) -> Result<(), String> {
        let tokens = Arc::clone(&new.tokens.borrow());
        self.tokens.borrow().check_reload(&tokens)?;

        self.tokens.send_replace(tokens);
        self.rules.update(|rules| *rules = new.rules.get());
        Ok(())
    }

    pub(crate) const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the accounting of the open connections.
    pub(crate) fn slots(&self) -> &Arc<Slots> {
        self.slots.get_or_init(|| Slots::new(&self.limits))
    }

    /// Counts one rejection caused by the named limit.
    pub(crate) fn count_rejection(&self, limit: HttpLimit) {
        let mut rejections = self.rejections.lock().unwrap_or_else(PoisonError::into_inner);
        *rejections.entry(limit).or_default() += 1;
    }

    /// Returns the number of rejections for each limit.
    pub(super) fn rejections(&self) -> BTreeMap<&'static str, u64> {
        let rejections = self.rejections.lock().unwrap_or_else(PoisonError::into_inner);
        let count = |limit| rejections.get(&limit).copied().unwrap_or_default();
        HttpLimit::COUNTED.map(|limit| (limit.name(), count(limit))).into()
    }

    /// Checks a request with [`Self::check`], and returns the client's permissions.
    ///
    /// If the token is limited to key prefixes, also moves the request's idempotency key into the
    /// token's own namespace. Such a token can then neither replay the responses of other tokens,
    /// nor occupy their idempotency keys.
    pub(super) fn admit(
        &self,
        request: &mut Request,
        headers: &mut CommonHeaders,
        token: PresentedToken,
        operation: Operation<'_>,
    ) -> Result<Grant, Problem> {
        let grant = self.check(request, headers, token, operation)?;

        if grant.prefixes().is_some()
            // A forwarding member that knows the token's prefixes has replaced the key already.
            && forwarded_grant(request).is_none_or(|grant| !grant.is_restricted())
            // The handler rejects a malformed key.
            && let Ok(Some(key)) = IdempotencyKey::from_headers(headers)
            && let Some(authorization) = headers.get(Header::Authorization)
        {
            let key = private_idempotency_key(authorization.as_bytes(), &key.into_bare());
            let key: HeaderValue = key.try_into().expect("hexadecimal digits");

            // The router and other members read the request's own headers.
            request.headers_mut().insert(IDEMPOTENCY_HEADER, key.clone());
            headers.replace(Header::IdempotencyKey, key);
        }
        Ok(grant)
    }

    /// Checks a request's rate limit, `Host` header, token and origin, and returns the client's
    /// permissions.
    pub(super) fn check(
        &self,
        request: &Request,
        headers: &CommonHeaders,
        token: PresentedToken,
        operation: Operation<'_>,
    ) -> Result<Grant, Problem> {
        // A browser loads all of the page's public modules at once, and never retries after a 429.
        if operation.route == Some("/modules/{name}") && request.method() == Method::GET {
            return Ok(Role::Read.into());
        }

        // Only a request that comes directly from a client connection has a `ClientInfo`.
        let mut source = Source::Member;
        if let Some(ClientInfo { address }) = request.extensions().get() {
            self.check_rate(request, *address)?;
            source = Source::Client { host: check_host_header(request.version(), headers)? };
        }

        let RequiredAccess::Role(required_role) = operation.access else {
            // The route is public, so no token is needed.
            return Ok(Role::Read.into());
        };

        let grant = self.authenticate(request, headers, token, source)?;
        if let Some(route) = operation.route {
            authorize(&grant, request, route, required_role)?;
        }

        check_announced_body(request, headers)?;
        Ok(grant)
    }

    /// Counts a request against the rate limit of `address`, and fails with 429 if it is exceeded.
    fn check_rate(&self, request: &Request, address: IpAddr) -> Result<(), Problem> {
        if self.limits.rate_of(address).is_none() {
            return Ok(());
        }

        // Long polls are limited separately, so that they can't use up the allowance of writes.
        let limiter =
            if may_long_poll(request) { &self.long_poll_rate_limiter } else { &self.rate_limiter };
        if !limiter.try_acquire(&self.limits, address, Instant::now()) {
            return Err(Problem::rate_limited());
        }
        Ok(())
    }

    /// Returns the permissions of the request's client. Without tokens, rejects cross-origin
    /// browser requests and DNS rebinding, through which any website could control the cluster.
    fn authenticate(
        &self,
        request: &Request,
        headers: &CommonHeaders,
        token: PresentedToken,
        source: Source<'_>,
    ) -> Result<Grant, Problem> {
        let tokens = self.tokens.borrow();
        let forwarded = forwarded_grant(request);
        if let Some(grant) = forwarded.filter(|_| tokens.is_empty()) {
            // The forwarding member has already checked the token and the origin.
            return Ok(grant.clone());
        }

        let grant = tokens.grant(token).map_err(Problem::unauthorized)?;

        // The forwarding member has already acted on the token's limits, for example by replacing
        // the idempotency key, so both members must agree on them.
        if forwarded.is_some_and(|forwarded| forwarded.is_restricted() && *forwarded != grant) {
            let detail = "the token has different limits on the forwarding member and on this one";
            let hint = "give the token the same entry in [[tokens]] on all members, and reload";
            return Err(Problem::unavailable(detail, hint));
        }

        // The member requires neither tokens nor client certificates (`Guarded::No`).
        if tokens.is_empty() && self.guarded == Guarded::No {
            self.known_hosts.check_origin(headers)?;

            if let Source::Client { host } = source {
                self.known_hosts.check_host(request.uri(), host)?;
            }
        }
        Ok(grant)
    }
}

/// Returns the client's permissions on the forwarding member, if the request was forwarded.
fn forwarded_grant(request: &Request) -> Option<&Grant> {
    request.extensions().get::<ForwardedClient>().map(|client| &client.grant)
}

impl Problem {
    /// Builds the 401 response for a missing, unknown or revoked token.
    pub(super) fn unauthorized(denied: Denied) -> Self {
        let send = "send `Authorization: Bearer TOKEN` (on the command line: --token-file); \
                    `holm init` writes a token to admin.token, and `holm token new` generates \
                    another, with its entry for [[tokens]] in the member's configuration";
        let replace = "a revocation is permanent, so ask an administrator for a new token, which \
                       `holm token new` generates";

        // The gate does not tell an unknown client whether this member is the witness.
        let check = format!(
            "if this is the witness, which has its own token, remove it from the client's \
             endpoints; otherwise {send}"
        );

        let (detail, hint) = match denied {
            Denied::Missing => (NO_TOKEN_DETAIL, send),
            Denied::Unknown => ("this member does not know the token", &*check),
            Denied::Revoked => ("the token is revoked", replace),
        };
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", detail, hint)
    }

    fn rate_limited() -> Self {
        let detail = "this address has exceeded http_requests_per_second";
        let hint = "reduce the request rate, or raise http_requests_per_second";
        Self::new(StatusCode::TOO_MANY_REQUESTS, "too often", detail, hint)
            .with_limit(HttpLimit::RequestsPerSecond)
    }
}
