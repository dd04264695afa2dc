//! [`Points`], a service in front of an axum router that forwards each request to the responsible
//! member.

use super::claims::ClaimCache;
use super::key::BadKey;
use super::wire::{ForwardedRequest, ForwardedResponse, Malformed};
use super::{Options, Prefer, wire};
use crate::web::response::{Problem, retry_after_seconds};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::header::{LOCATION, RETRY_AFTER, UPGRADE};
use axum::http::{HeaderName, HeaderValue, Method, Request, StatusCode, request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holm_runtime::StateMachine;
use holm_runtime::driver::{CallError, Cancellation, IncomingCall};
use holm_runtime::handle::{Node, NodeInternals, RpcError};
use holm_runtime::rendezvous::{Affinity, Claim, ClaimError, Placement};
use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use tokio::sync::Semaphore;
use tower::{Service, ServiceExt};

/// The response header with the id of the member that served the request.
pub const SERVED_BY: HeaderName = HeaderName::from_static("holm-served-by");
/// The request header with the id of the member that forwarded the request. The header is removed
/// from requests that come directly from a client.
pub const FORWARDED_BY: HeaderName = HeaderName::from_static("holm-forwarded-by");

/// The maximum number of forwarded requests that a member serves concurrently.
const FORWARDED_REQUESTS_MAX: usize = 256;
/// The maximum number of members that are tried for one request.
const ATTEMPTS_MAX: usize = 3;
/// The value of `Retry-After` if no better estimate is available, in seconds.
const RETRY_AFTER_S: u64 = 1;

/// The key that a request was routed by, and this member's claim on the key. Handlers receive a
/// `Point` as an axum `Extension`.
pub struct Point<S: StateMachine> {
    /// The routing key.
    pub key: Bytes,
    /// This member's claim on the key, unless [`Options::claim`] is `None`. Store the claim's token
    /// with any in-memory state for the key. If a later request has a different token, that state
    /// is stale, because another member may have held the key in between.
    pub claim: Option<Claim<S>>,
}

impl<S: StateMachine> fmt::Debug for Point<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Point").finish_non_exhaustive()
    }
}

impl<S: StateMachine> Clone for Point<S> {
    fn clone(&self) -> Self {
        Self { key: self.key.clone(), claim: self.claim.clone() }
    }
}

/// A wrapper around an axum router that routes each request to the member responsible for the
/// request's key. Install the same router and options on every member.
///
/// A request with a key goes to the member that holds a claim (an exclusive lease) on the key,
/// according to the local state. If the key is unclaimed, the request goes to the first reachable
/// member in the key's [`order`](holm_runtime::rendezvous::Placement::order). The chosen member
/// claims the key and serves the request, with a [`Point`] in the request's extensions.
///
/// If the chosen member reports that another member holds the key, the request is forwarded to that
/// holder. If the holder cannot serve the request either, the client receives a `503` whose
/// `Retry-After` is the time until the claim may expire. Only the member that received the request
/// from the client forwards it, so there are no loops.
///
/// If the claim ends before the response is ready, the response is replaced by a `504`. A response
/// that the kernel was already sending when the process was suspended cannot be recalled.
///
/// The bodies of forwarded requests and their responses are buffered in memory. Connection
/// upgrades, such as WebSockets, are not forwarded (`501`).
///
/// Dropping a request's future cancels the request, unless it was forwarded and its method is not
/// safe: the other member finishes such a request.
///
/// At any time, a member forwards at most 1,024 requests, serves at most 256 forwarded requests,
/// and holds at most 10,000 keys. The service itself responds with these errors:
///
/// | status | cause |
/// |---|---|
/// | `400` | The key is empty, too long, or occurs twice. |
/// | `404` | The host name belongs to no member. |
/// | `413` | The body to forward exceeds [`Options::body_bytes_max`]. |
/// | `501` | A connection upgrade would have to be forwarded. |
/// | `502` | The response exceeds that limit, or the members' versions are incompatible. |
/// | `503` | No member can serve the request now. See `Retry-After`. |
/// | `504` | [`Options::timeout`] passed, or the claim ended. The request may have taken effect. |
pub struct Points<S: StateMachine>(Arc<PointsInner<S>>);

impl<S: StateMachine> fmt::Debug for Points<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Points").field("node", &self.0.node).finish_non_exhaustive()
    }
}

struct PointsInner<S: StateMachine> {
    node: Node<S>,
    options: Options,
    claims: Arc<ClaimCache>,
    router: Router,
}

/// The member that has to serve a request.
enum Target {
    /// The request has neither a key nor a member's host, so any member can serve it.
    AnyMember,
    /// The request's host is the host name of the member with this id.
    Member(u64),
    /// The member that holds this key.
    Holder(Bytes),
}

/// The reason why a member did not serve a request.
enum ServeError {
    /// Another member holds the key for another `remaining_ms`, unless that member renews its
    /// claim.
    Taken { member: u64, remaining_ms: u64 },
    /// The request failed, and the client receives this error response.
    Refused(Box<Response>),
}

impl<S: StateMachine> Clone for Points<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: StateMachine> Service<Request<Body>> for Points<S> {
    type Response = Response;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { Ok(shared.route(request).await) })
    }
}

impl<S: StateMachine> Points<S> {
    /// Wraps `router`. Create one `Points` per member: forwarded requests go to the most recently
    /// created one, until that one is dropped.
    pub async fn new(node: Node<S>, options: Options, router: Router) -> Self {
        let shared = Arc::new(PointsInner { node, options, claims: Arc::default(), router });
        let calls = shared.node.serve_calls().await;
        tokio::task::spawn(serve_forwarded(calls, Arc::downgrade(&shared)));
        Self(shared)
    }

    /// Converts the service into a router for `axum::serve`.
    pub fn into_router(self) -> Router {
        Router::new().fallback_service(self)
    }
}

/// Serves the requests that other members forward, each in its own task, with a limit on
/// concurrency.
async fn serve_forwarded<S: StateMachine>(
    mut calls: tokio::sync::mpsc::Receiver<IncomingCall>,
    shared: Weak<PointsInner<S>>,
) {
    let slots = Arc::new(Semaphore::new(FORWARDED_REQUESTS_MAX));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let Some(IncomingCall { request: payload, id, cancellation, .. }) = calls.recv().await
        else {
            return;
        };
        let Some(shared) = shared.upgrade() else { return };

        tokio::task::spawn(async move {
            let forwarder = id.caller();
            let handler = shared.handle_forwarded_call(forwarder, &payload, cancellation);
            if let Some(response) = handler.await {
                shared.node.respond_to_call(id, wire::encode(&response)).await;
            }
            drop(slot);
        });
    }
}

impl<S: StateMachine> PointsInner<S> {
    /// Serves or forwards a request from a client.
    async fn route(self: &Arc<Self>, mut request: Request<Body>) -> Response {
        // Only members may set this header, so drop a client's copy.
        request.headers_mut().remove(FORWARDED_BY);

        match self.target(&request) {
            Ok(Target::AnyMember) => self.serve_locally(request).await,
            Ok(Target::Member(member)) if member == self.node.id() => {
                self.serve_locally(request).await
            }
            Ok(Target::Member(member)) => self.forward_to_member(member, request).await,
            Ok(Target::Holder(key)) => self.forward_to_holder(key, request).await,
            Err(BadKey { bytes }) => bad_key(bytes),
        }
    }

    /// Determines which member has to serve a request. A member's host name takes priority over a
    /// key.
    fn target(&self, request: &Request<Body>) -> Result<Target, BadKey> {
        let uri = request.uri();
        let headers = request.headers();

        let host = self.options.hosts.as_ref().and_then(|hosts| hosts.find(uri, headers));
        if let Some(member) = host {
            return Ok(Target::Member(member));
        }

        for source in &self.options.keys {
            if let Some(key) = source.find(uri, headers)? {
                return Ok(Target::Holder(key));
            }
        }
        Ok(Target::AnyMember)
    }

    /// Passes a request to the application's router, and adds the [`SERVED_BY`] header to the
    /// response.
    async fn serve_locally(&self, request: Request<Body>) -> Response {
        let Ok(mut response) = self.router.clone().oneshot(request).await;
        response.headers_mut().insert(SERVED_BY, HeaderValue::from(self.node.id()));
        response
    }

    /// Acquires the claim (an exclusive lease) on a request's key, and serves the request on this
    /// member.
    async fn serve_key(&self, key: Bytes, request: Request<Body>) -> Result<Response, ServeError> {
        let claim = self.claim(&key).await?;
        self.serve_claimed(key, claim, request).await
    }

    /// Serves a request while this member holds `claim`, its exclusive lease on the request's key.
    /// If the lease ended while the handler ran, another member may have taken over the key, so the
    /// response is replaced by an error.
    async fn serve_claimed(
        &self,
        key: Bytes,
        claim: Option<Claim<S>>,
        mut request: Request<Body>,
    ) -> Result<Response, ServeError> {
        request.extensions_mut().insert(Point { key, claim: claim.clone() });
        let response = self.serve_locally(request).await;
        match claim {
            Some(claim) if !claim.is_held() => {
                let detail = "the claim on the key ended while the request was served";
                Err(ServeError::Refused(unknown_outcome(detail).into()))
            }
            _ => Ok(response),
        }
    }

    /// Returns this member's claim (an exclusive lease) on `key`, and acquires the claim if
    /// necessary. Returns `None` if claims are disabled.
    async fn claim(&self, key: &Bytes) -> Result<Option<Claim<S>>, ServeError> {
        let Some(duration) = self.options.claim else { return Ok(None) };

        // `kept` is the idle timeout: how long the claim is renewed after the key's last request.
        match self
            .claims
            .claim_for_routing(self.node.handle(), key, duration, self.options.kept)
            .await
        {
            Ok(claim) => Ok(Some(self.node.handle().adopt_claim(&claim))),
            Err(ClaimError::Taken { member, left: remaining, .. }) => {
                let remaining_ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
                Err(ServeError::Taken { member, remaining_ms })
            }
            Err(ClaimError::Key { bytes }) => Err(ServeError::Refused(bad_key(bytes).into())),
            Err(error) => {
                let hint = "the request was not processed: try again";
                Err(ServeError::Refused(unavailable(error.to_string(), hint, RETRY_AFTER_S).into()))
            }
        }
    }

    /// Forwards a request that is addressed to the host name of `member`.
    async fn forward_to_member(&self, member: u64, request: Request<Body>) -> Response {
        let is_member = {
            let status = self.node.status();
            let status = status.borrow();
            if !status.formed {
                let detail = "this member has not joined a cluster yet";
                return unavailable(detail, "try again, or use another member", RETRY_AFTER_S);
            }
            status.members.iter().any(|peer| peer.node == member)
        };

        if !is_member {
            let detail = format!("member {member} does not exist");
            let hint = "use the host of a member; GET /v1/status lists the members";
            return Problem::new(StatusCode::NOT_FOUND, "no such member", detail, hint)
                .into_response();
        }

        let (parts, body) = request.into_parts();
        let body = match self.read_body(&parts, body).await {
            Ok(body) => body,
            Err(response) => return response,
        };

        // `None`: the request is routed by its host, so it has no routing key.
        match self.forward(member, None, &parts, body).await {
            Ok(response) => response,
            Err(ForwardError::ServeError(error)) => error_response(error),
            Err(ForwardError::Unreachable) => not_serving(member, RETRY_AFTER_S),
        }
    }

    /// Has a request served by the member that holds the claim (an exclusive lease) on `key`. If
    /// this member is the likely holder and gets the claim, serves the request locally. Otherwise
    /// redirects the client if redirects are configured, or else forwards the request, trying at
    /// most [`ATTEMPTS_MAX`] members.
    async fn forward_to_holder(&self, key: Bytes, request: Request<Body>) -> Response {
        let own_id = self.node.id();
        let mut search = HolderSearch::default();
        search.next = self.likely_holder(&key, &search.tried);

        if search.next == Some(own_id) {
            // If this member gets the claim, the body is streamed to the handler without buffering.
            search.tried.push(own_id);
            match self.claim(&key).await {
                Ok(claim) => {
                    let served = self.serve_claimed(key, claim, request).await;
                    return served.unwrap_or_else(error_response);
                }
                Err(ServeError::Refused(response)) => return *response,
                Err(ServeError::Taken { member, remaining_ms }) => {
                    self.record_holder(&mut search, member, remaining_ms);
                }
            }
        }

        if let Some(redirect) = search.next.and_then(|to| self.redirect(to, &request)) {
            return redirect;
        }

        self.try_candidates(key, request, search).await
    }

    /// Offers a request to one member after another, starting with `search.next`, until the holder
    /// of the lease on `key` serves it. Responds with 503 if no member does.
    async fn try_candidates(
        &self,
        key: Bytes,
        request: Request<Body>,
        mut search: HolderSearch,
    ) -> Response {
        // Each attempt needs the whole body.
        let (parts, body) = request.into_parts();
        let body = match self.read_body(&parts, body).await {
            Ok(body) => body,
            Err(response) => return response,
        };

        while let Some(member) = search.next
            && search.tried.len() < ATTEMPTS_MAX
        {
            search.tried.push(member);
            let served = if member == self.node.id() {
                let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
                self.serve_key(key.clone(), request).await.map_err(ForwardError::ServeError)
            } else {
                self.forward(member, Some(key.clone()), &parts, body.clone()).await
            };

            match served {
                Ok(response) => return response,
                Err(ForwardError::ServeError(ServeError::Refused(response))) => return *response,
                Err(ForwardError::ServeError(ServeError::Taken { member, remaining_ms })) => {
                    self.record_holder(&mut search, member, remaining_ms);
                }
                Err(ForwardError::Unreachable) => {
                    search.next = self.likely_holder(&key, &search.tried);
                }
            }
        }

        match search.holder {
            Some(ReportedHolder { member, remaining_ms }) => {
                error_response(ServeError::Taken { member, remaining_ms })
            }
            None => {
                let detail = "no member that could hold the key is reachable";
                let hint = "try again, or use another member";
                unavailable(detail, hint, RETRY_AFTER_S)
            }
        }
    }

    /// Records that `holder` holds the key, as reported by the member that was tried last. The
    /// holder is tried next, unless it was already tried or is unreachable.
    fn record_holder(&self, search: &mut HolderSearch, holder: u64, remaining_ms: u64) {
        search.holder = Some(ReportedHolder { member: holder, remaining_ms });
        search.next =
            Some(holder).filter(|to| !search.tried.contains(to) && self.is_reachable(*to));
    }

    /// Returns the next member to try for a key: the holder of the key's lease according to the
    /// local state, or else the first member in the key's rendezvous hashing order. Skips members
    /// that were already tried or are unreachable.
    fn likely_holder(&self, key: &Bytes, tried: &[u64]) -> Option<u64> {
        // If claims (leases) are disabled in the options, no member counts as the holder.
        let holder = self.options.claim.and_then(|_| self.node.holder(key));

        // The options may prefer members on this member's island (its network).
        let island = self.own_island();
        let affinity = match (self.options.prefer, &island) {
            (Prefer::OwnIsland, Some(island)) => Affinity::Island(island),
            _ => Affinity::None,
        };

        let order = self.node.placement().order(key, affinity).order;
        let mut candidates = holder.map(|holder| holder.member).into_iter().chain(order);
        candidates.find(|member| !tried.contains(member) && self.is_reachable(*member))
    }

    /// Returns the name of this member's island (network), or `None` if the placement does not
    /// include this member.
    fn own_island(&self) -> Option<String> {
        let placement = self.node.placement();
        let own_id = self.node.id();
        let own_entry = placement.members().iter().find(|member| member.id == own_id);
        own_entry.map(|member| member.island.clone())
    }

    /// Returns whether `member` is this member or is connected to this member.
    fn is_reachable(&self, member: u64) -> bool {
        let status = self.node.status();
        let status = status.borrow();
        let peer = status.members.iter().find(|peer| peer.node == member);
        member == self.node.id() || peer.is_some_and(|peer| peer.route().is_connected())
    }

    /// Returns a redirect to the host of `member`, or `None` if [`Options::redirect`] is not
    /// configured.
    fn redirect(&self, member: u64, request: &Request<Body>) -> Option<Response> {
        let redirect = self.options.redirect.as_ref()?;
        let hosts = self.options.hosts.as_ref()?;

        let port = redirect.port.map_or(String::new(), |port| format!(":{port}"));
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
        let location = format!("{}://{}{port}{target}", redirect.scheme, hosts.of(member));
        let location = HeaderValue::from_str(&location).ok()?;
        Some((StatusCode::TEMPORARY_REDIRECT, [(LOCATION, location)]).into_response())
    }

    /// Buffers the body of a request for forwarding. Returns an error response for a connection
    /// upgrade or an oversized body.
    async fn read_body(&self, parts: &request::Parts, body: Body) -> Result<Bytes, Response> {
        if parts.headers.contains_key(UPGRADE) {
            let detail = "connection upgrades cannot be forwarded";
            let hint = "connect to the host of the member that holds the key";
            let status = StatusCode::NOT_IMPLEMENTED;
            return Err(Problem::new(status, "not implemented", detail, hint).into_response());
        }

        let limit = self.options.body_bytes_max;
        to_bytes(body, limit).await.map_err(|_| too_large(limit))
    }

    /// Sends a request to `member` as an RPC, and converts the result to the response for the
    /// client. If the routing key `key` is set, `member` must acquire a claim (an exclusive lease)
    /// on the key before serving the request.
    async fn forward(
        &self,
        member: u64,
        key: Option<Bytes>,
        parts: &request::Parts,
        body: Bytes,
    ) -> Result<Response, ForwardError> {
        let request = ForwardedRequest::new(key, &parts.method, &parts.uri, &parts.headers, body)
            .encode_for(parts.extensions.get());
        let call_result = self.node.call(member, request, self.options.timeout).await;

        let reject = |response: Response| {
            Err(ForwardError::ServeError(ServeError::Refused(response.into())))
        };
        match call_result {
            Ok(payload) => match wire::decode(&payload) {
                Ok(ForwardedResponse::Served { status, headers, body }) => {
                    match wire::build_response(status, headers, body) {
                        Ok(response) => Ok(response),
                        Err(_) => reject(undecodable_response(member)),
                    }
                }
                // A third member holds the key.
                Ok(ForwardedResponse::Taken { member, remaining_ms }) => {
                    Err(ForwardError::ServeError(ServeError::Taken { member, remaining_ms }))
                }
                Err(_) => reject(undecodable_response(member)),
            },
            // The encoded request exceeds the size limit of an RPC.
            Err(RpcError::Refused(CallError::TooLong)) => {
                reject(too_large(self.options.body_bytes_max))
            }
            // The request was not delivered, so the caller may try another member.
            Err(RpcError::Refused(_)) => Err(ForwardError::Unreachable),
            Err(_) => reject(unknown_outcome(format!("member {member} did not respond in time"))),
        }
    }

    /// Serves a request that the member `from` has forwarded. The request is never forwarded again.
    /// If the sender stops waiting, a request with a safe (read-only) method such as GET is
    /// cancelled, as when a direct client disconnects, and the result is `None`.
    async fn handle_forwarded_call(
        &self,
        from: u64,
        payload: &[u8],
        cancellation: Cancellation,
    ) -> Option<ForwardedResponse> {
        let request: Result<ForwardedRequest, _> = wire::decode(payload);
        let is_safe = request.as_ref().is_ok_and(ForwardedRequest::is_safe);
        tokio::select! {
            biased;
            response = self.respond(from, request) => Some(response),
            () = cancellation.wait(), if is_safe => None,
        }
    }

    /// Serves a request that the member `from` has forwarded, and buffers the response for that
    /// member. If a third member holds the lease on the request's key, responds with `Taken`.
    async fn respond(
        &self,
        from: u64,
        request: Result<ForwardedRequest, Malformed>,
    ) -> ForwardedResponse {
        let request =
            request.and_then(|request| Ok((request.key.clone(), request.into_request()?)));
        let is_head = request.as_ref().is_ok_and(|(_, request)| request.method() == Method::HEAD);

        let response = match request {
            Ok((key, mut request)) => {
                request.headers_mut().insert(FORWARDED_BY, HeaderValue::from(from));
                match key {
                    None => self.serve_locally(request).await,
                    Some(key) => match self.serve_key(key, request).await {
                        Ok(response) => response,
                        Err(ServeError::Refused(response)) => *response,
                        Err(ServeError::Taken { member, remaining_ms }) => {
                            return ForwardedResponse::Taken { member, remaining_ms };
                        }
                    },
                }
            }
            Err(_) => undecodable_request(from),
        };

        if is_head {
            return ForwardedResponse::served_head(response.status(), response.headers());
        }
        self.buffer_response(response).await
    }

    /// Buffers a response for the forwarding member, or replaces it by a 502 if it is too large.
    async fn buffer_response(&self, response: Response) -> ForwardedResponse {
        let (parts, body) = response.into_parts();
        match to_bytes(body, self.options.body_bytes_max).await {
            Ok(body) => ForwardedResponse::served(parts.status, &parts.headers, body),
            Err(_) => {
                let limit = self.options.body_bytes_max;
                let detail = format!("the response exceeds {limit} bytes or was truncated");
                let hint = "contact the key's holder directly, or request less data";
                let problem = Problem::new(StatusCode::BAD_GATEWAY, "too large", detail, hint);

                let (parts, body) = problem.into_response().into_parts();
                let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
                ForwardedResponse::served(parts.status, &parts.headers, body)
            }
        }
    }
}

/// The progress of the search for the member that holds a key.
#[derive(Default)]
struct HolderSearch {
    /// The members that were tried, which may include this member.
    tried: Vec<u64>,
    next: Option<u64>,
    /// The most recently reported holder.
    holder: Option<ReportedHolder>,
}

/// A member that is reported to hold a key, and the remaining duration of its claim.
struct ReportedHolder {
    member: u64,
    remaining_ms: u64,
}

/// The reason why a forwarded request produced no response from the application.
enum ForwardError {
    /// The request did not reach the other member.
    Unreachable,
    ServeError(ServeError),
}

/// Converts the reason why a request was not served into the client's response. If another member
/// holds the key, `Retry-After` is the remaining time of its claim (lease), rounded up to seconds.
fn error_response(error: ServeError) -> Response {
    match error {
        ServeError::Refused(response) => *response,
        ServeError::Taken { member, remaining_ms } => {
            not_serving(member, retry_after_seconds(remaining_ms))
        }
    }
}

/// The member that has to serve a request, according to this member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// Any member can serve the request.
    Anywhere,
    /// This member, with the given id, has to serve the request.
    Here(u64),
    /// Another member has to serve the request, or the request is invalid.
    Elsewhere,
}

impl<S: StateMachine> Points<S> {
    /// Determines whether this member has to serve `request`, without claiming or forwarding
    /// anything.
    pub(crate) fn locate(&self, request: &Request<Body>) -> Location {
        let shared = &*self.0;
        let own_id = shared.node.id();
        let member = match shared.target(request) {
            Ok(Target::AnyMember) => return Location::Anywhere,
            Ok(Target::Member(member)) => Some(member),
            // The empty list means that no member has been tried yet.
            Ok(Target::Holder(key)) => shared.likely_holder(&key, &[]),
            Err(_) => None,
        };
        if member == Some(own_id) { Location::Here(own_id) } else { Location::Elsewhere }
    }
}

/// Returns the `503` for a request whose responsible `member` is currently not serving.
fn not_serving(member: u64, retry_after_s: u64) -> Response {
    let detail =
        format!("member {member} is responsible for this request but is currently unavailable");
    unavailable(
        detail,
        "try again after Retry-After: another member may have taken over by then",
        retry_after_s,
    )
}

fn unavailable(detail: impl Into<String>, hint: &str, retry_after_s: u64) -> Response {
    let mut response = Problem::unavailable(detail, hint).into_response();
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(retry_after_s));
    response
}

/// Returns the `504` for a request that may or may not have been served, so the client must not
/// blindly retry.
fn unknown_outcome(detail: impl Into<String>) -> Response {
    let hint = "the request may have taken effect: check before you retry";
    let status = StatusCode::GATEWAY_TIMEOUT;
    Problem::new(status, "unknown outcome", detail, hint).into_response()
}

fn bad_key(bytes: usize) -> Response {
    let detail = format!("the key has {bytes} bytes, or occurs twice");
    let hint = format!("send one key of 1 to {} bytes", Placement::KEY_BYTES_MAX);
    Problem::bad_request(detail, hint).into_response()
}

fn too_large(limit: usize) -> Response {
    let detail = format!("the body exceeds {limit} bytes or was truncated");
    let hint = "send less, or contact the key's holder directly";
    Problem::too_large(detail, hint).into_response()
}

fn undecodable_request(from: u64) -> Response {
    let detail = format!("this member cannot decode the request that member {from} forwarded");
    let hint = "run the same version of holm on both members";
    Problem::new(StatusCode::BAD_GATEWAY, "not understood", detail, hint).into_response()
}

fn undecodable_response(member: u64) -> Response {
    let detail = format!("this member cannot decode the response of member {member}");
    let hint = "run the same version of holm on both members";
    Problem::new(StatusCode::BAD_GATEWAY, "not understood", detail, hint).into_response()
}
