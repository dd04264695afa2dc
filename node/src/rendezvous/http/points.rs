//! [`Points`], a service in front of a router: it finds the member that is to serve a request, and
//! forwards the request there.

mod locate;

pub(crate) use locate::Location;

use super::claims::ClaimCache;
use super::key::BadKey;
use super::options::{Options, Prefer};
use super::refusals::{bad_key, not_serving, too_large, unavailable, unknown_outcome, unreadable};
use super::wire::{self, ForwardedRequest, ForwardedResponse, Malformed};
use crate::rendezvous::{Affinity, Claim, ClaimError};
use crate::web::answer::Problem;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::header::{LOCATION, UPGRADE};
use axum::http::{HeaderName, HeaderValue, Request, StatusCode, request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holm_runtime::StateMachine;
use holm_runtime::driver::{CallFailed, Ended, IncomingCall};
use holm_runtime::node::Node;
use holm_runtime::node::rpc::NoAnswer;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use tokio::sync::Semaphore;
use tower::{Service, ServiceExt};

/// The response header that names the member that served the request.
pub const SERVED_BY: HeaderName = HeaderName::from_static("holm-served-by");
/// The request header that names the member that forwarded the request. A header of this name from
/// a client is dropped.
pub const FORWARDED_BY: HeaderName = HeaderName::from_static("holm-forwarded-by");

/// The most forwarded requests that a member serves at a time.
const FORWARDED_REQUESTS_MAX: usize = 256;
/// The most members that are tried for one request.
const ATTEMPTS_MAX: usize = 3;
/// `Retry-After` where no better time is known, in seconds.
const RETRY_AFTER_S: u64 = 1;

/// The key that a request was routed by. Handlers get it as an axum `Extension`.
pub struct Point<S: StateMachine> {
    /// The key.
    pub key: Bytes,
    /// This member's claim on the key, unless [`Options::claim`] is `None`. Store the claim's token
    /// with any state that you keep for the key: under another token that state is stale, since
    /// another member may have held the key in between.
    pub claim: Option<Claim<S>>,
}

impl<S: StateMachine> Clone for Point<S> {
    fn clone(&self) -> Self {
        Self { key: self.key.clone(), claim: self.claim.clone() }
    }
}

/// A router in which each request is served by the member that is responsible for it. Put the same
/// one on every member.
///
/// A request with a key goes to the member that has claimed the key, as far as this member knows;
/// otherwise to the first member in the key's [`order`](crate::rendezvous::Placement::order) that
/// it reaches. That member claims the key and serves the request, with a [`Point`] among its
/// extensions. If it answers that another member holds the key, the request is forwarded to that
/// one. If that fails too, the client gets a `503`, and `Retry-After` says when the claim may end.
/// Only the member that the client asked forwards a request, so there are no loops.
///
/// If the claim ends before the response is ready, the response is replaced by a `504`. A response
/// that the kernel already had when the process was suspended can't be recalled.
///
/// The bodies of forwarded requests and their responses are held in memory. Upgrades, such as web
/// sockets, are not forwarded (`501`).
pub struct Points<S: StateMachine>(Arc<PointsInner<S>>);

struct PointsInner<S: StateMachine> {
    node: Node<S>,
    options: Options,
    claims: Arc<ClaimCache<S>>,
    router: Router,
}

/// Who may serve a request.
enum Target {
    Anybody,
    Member(u64),
    /// The member that holds this key.
    Holder(Bytes),
}

/// Why a member does not serve a request.
enum NotServed {
    /// Another member holds the key, for this long unless it renews its claim.
    Taken {
        member: u64,
        millis: u64,
    },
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
    /// Puts this in front of a router. Make one for each node: forwarded requests go to the one
    /// that was made last, until it is dropped.
    pub async fn new(node: Node<S>, options: Options, router: Router) -> Self {
        let shared = Arc::new(PointsInner { node, options, claims: Arc::default(), router });
        let calls = shared.node.serve_calls().await;
        tokio::task::spawn(serve_forwarded(calls, Arc::downgrade(&shared)));
        Self(shared)
    }

    /// As a router, for `axum::serve`.
    pub fn into_router(self) -> Router {
        Router::new().fallback_service(self)
    }
}

/// Serves the requests that other members forward.
async fn serve_forwarded<S: StateMachine>(
    mut calls: tokio::sync::mpsc::Receiver<IncomingCall>,
    shared: Weak<PointsInner<S>>,
) {
    let slots = Arc::new(Semaphore::new(FORWARDED_REQUESTS_MAX));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let Some(IncomingCall { question, id, ended }) = calls.recv().await else { return };
        let Some(shared) = shared.upgrade() else { return };
        tokio::task::spawn(async move {
            let serving = shared.answer_call(id.member.node.0, &question, ended);
            if let Some(answer) = serving.await {
                shared.node.answer_call(id, wire::encode(&answer)).await;
            }
            drop(slot);
        });
    }
}

impl<S: StateMachine> PointsInner<S> {
    async fn route(self: &Arc<Self>, mut request: Request<Body>) -> Response {
        request.headers_mut().remove(FORWARDED_BY);
        match self.target(&request) {
            Ok(Target::Anybody) => self.serve(request).await,
            Ok(Target::Member(member)) if member == self.node.number() => self.serve(request).await,
            Ok(Target::Member(member)) => self.forward_to_member(member, request).await,
            Ok(Target::Holder(key)) => self.forward_to_holder(key, request).await,
            Err(BadKey { bytes }) => bad_key(bytes),
        }
    }

    fn target(&self, request: &Request<Body>) -> Result<Target, BadKey> {
        let (uri, headers) = (request.uri(), request.headers());
        let host = self.options.hosts.as_ref().and_then(|hosts| hosts.find(uri, headers));
        if let Some(member) = host {
            return Ok(Target::Member(member));
        }
        for from in &self.options.keys {
            if let Some(key) = from.find(uri, headers)? {
                return Ok(Target::Holder(key));
            }
        }
        Ok(Target::Anybody)
    }

    /// Serves a request here.
    async fn serve(&self, request: Request<Body>) -> Response {
        let Ok(mut response) = self.router.clone().oneshot(request).await;
        response.headers_mut().insert(SERVED_BY, HeaderValue::from(self.node.number()));
        response
    }

    /// Claims the key of a request and serves it here.
    async fn serve_key(&self, key: Bytes, request: Request<Body>) -> Result<Response, NotServed> {
        let claim = self.claim(&key).await?;
        self.serve_claimed(key, claim, request).await
    }

    async fn serve_claimed(
        &self,
        key: Bytes,
        claim: Option<Claim<S>>,
        mut request: Request<Body>,
    ) -> Result<Response, NotServed> {
        request.extensions_mut().insert(Point { key, claim: claim.clone() });
        let response = self.serve(request).await;
        match claim {
            Some(claim) if !claim.still_mine() => {
                let detail = "the claim on the key ended while the request was served";
                Err(NotServed::Refused(unknown_outcome(detail).into()))
            }
            _ => Ok(response),
        }
    }

    /// The claim on a key, unless keys are not claimed.
    async fn claim(&self, key: &Bytes) -> Result<Option<Claim<S>>, NotServed> {
        let Some(time) = self.options.claim else { return Ok(None) };
        match self.claims.hold(&self.node, key, (time, self.options.kept)).await {
            Ok(claim) => Ok(Some(claim)),
            Err(ClaimError::Taken { member, left, .. }) => {
                let millis = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
                Err(NotServed::Taken { member, millis })
            }
            Err(ClaimError::Key { bytes }) => Err(NotServed::Refused(bad_key(bytes).into())),
            Err(error) => {
                let mend = "nothing was done: try again";
                Err(NotServed::Refused(unavailable(error.to_string(), mend, RETRY_AFTER_S).into()))
            }
        }
    }

    /// Forwards a request for a member's host to that member.
    async fn forward_to_member(&self, member: u64, request: Request<Body>) -> Response {
        let (formed, known) = {
            let status = self.node.status();
            let status = status.borrow();
            (status.formed, status.members.iter().any(|known| known.node == member))
        };
        if !formed {
            let detail = "this member belongs to no cluster yet";
            return unavailable(detail, "try again, or ask another member", RETRY_AFTER_S);
        }
        if !known {
            let detail = format!("there is no member {member}");
            let mend = "use the host of a member; GET /v1/status names them";
            return Problem::new(StatusCode::NOT_FOUND, "no such member", detail, mend)
                .into_response();
        }
        let (parts, body) = request.into_parts();
        match self.read_body(&parts, body).await {
            Ok(body) => match self.forward(member, None, &parts, body).await {
                Ok(response) => response,
                Err(NotForwarded::NotServed(why)) => refusal(why),
                Err(NotForwarded::Unreached) => not_serving(member, RETRY_AFTER_S),
            },
            Err(refusal) => refusal,
        }
    }

    /// Serves a request if this member holds its key or may claim it; otherwise forwards it to the
    /// holder.
    async fn forward_to_holder(&self, key: Bytes, request: Request<Body>) -> Response {
        let me = self.node.number();
        let mut search = Search::default();
        search.next = self.likely_holder(&key, &search.tried);
        if search.next == Some(me) {
            // No other member will need the body, so it need not be buffered.
            search.tried.push(me);
            match self.claim(&key).await {
                Ok(claim) => {
                    let served = self.serve_claimed(key, claim, request).await;
                    return served.unwrap_or_else(refusal);
                }
                Err(NotServed::Refused(response)) => return *response,
                Err(NotServed::Taken { member, millis }) => {
                    self.follow(&mut search, member, millis);
                }
            }
        }
        if let Some(redirect) = search.next.and_then(|to| self.redirect(to, &request)) {
            return redirect;
        }
        let (parts, body) = request.into_parts();
        let body = match self.read_body(&parts, body).await {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        while let Some(member) = search.next.filter(|_| search.tried.len() < ATTEMPTS_MAX) {
            search.tried.push(member);
            let served = if member == me {
                let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
                self.serve_key(key.clone(), request).await.map_err(NotForwarded::NotServed)
            } else {
                self.forward(member, Some(key.clone()), &parts, body.clone()).await
            };
            match served {
                Ok(response) => return response,
                Err(NotForwarded::NotServed(NotServed::Refused(response))) => return *response,
                Err(NotForwarded::NotServed(NotServed::Taken { member, millis })) => {
                    self.follow(&mut search, member, millis);
                }
                Err(NotForwarded::Unreached) => {
                    search.next = self.likely_holder(&key, &search.tried);
                }
            }
        }
        match search.holder {
            Some((member, millis)) => refusal(NotServed::Taken { member, millis }),
            None => {
                let detail = "no member that may hold the key is reached";
                let mend = "try again, or ask another member";
                unavailable(detail, mend, RETRY_AFTER_S)
            }
        }
    }

    /// The member that was tried last says that another one holds the key.
    fn follow(&self, search: &mut Search, holder: u64, millis: u64) {
        search.holder = Some((holder, millis));
        search.next = Some(holder).filter(|to| !search.tried.contains(to) && self.reaches(*to));
    }

    /// The member to try next for a key: its holder, as far as this member knows, or the first one
    /// in the key's order. Skips those that were tried or can't be reached.
    fn likely_holder(&self, key: &Bytes, tried: &[u64]) -> Option<u64> {
        let holder = self.options.claim.and_then(|_| self.node.holder(key));
        let island = self.own_island();
        let affinity = match (self.options.prefer, &island) {
            (Prefer::OwnIsland, Some(island)) => Affinity::Island(island),
            _ => Affinity::None,
        };
        let order = self.node.placement().order(key, affinity).order;
        let mut candidates = holder.map(|holder| holder.member).into_iter().chain(order);
        candidates.find(|member| !tried.contains(member) && self.reaches(*member))
    }

    fn own_island(&self) -> Option<String> {
        let (placement, me) = (self.node.placement(), self.node.number());
        let own = placement.places().iter().find(|place| place.id == me);
        own.map(|place| place.island.clone())
    }

    fn reaches(&self, member: u64) -> bool {
        let status = self.node.status();
        let status = status.borrow();
        let known = status.members.iter().find(|known| known.node == member);
        member == self.node.number() || known.is_some_and(|known| known.reached != "not connected")
    }

    /// Redirects the client to a member's host, if [`Options::redirect`] says so.
    fn redirect(&self, member: u64, request: &Request<Body>) -> Option<Response> {
        let (redirect, hosts) = (self.options.redirect.as_ref()?, self.options.hosts.as_ref()?);
        let port = redirect.port.map_or(String::new(), |port| format!(":{port}"));
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
        let location = format!("{}://{}{port}{target}", redirect.scheme, hosts.of(member));
        let location = HeaderValue::from_str(&location).ok()?;
        Some((StatusCode::TEMPORARY_REDIRECT, [(LOCATION, location)]).into_response())
    }

    async fn read_body(&self, parts: &request::Parts, body: Body) -> Result<Bytes, Response> {
        if parts.headers.contains_key(UPGRADE) {
            let detail = "a request that upgrades its connection is not forwarded";
            let mend = "connect to the host of the member that holds the key";
            let status = StatusCode::NOT_IMPLEMENTED;
            return Err(Problem::new(status, "not implemented", detail, mend).into_response());
        }
        let limit = self.options.body_bytes_max;
        to_bytes(body, limit).await.map_err(|_| too_large(limit))
    }

    async fn forward(
        &self,
        member: u64,
        key: Option<Bytes>,
        parts: &request::Parts,
        body: Bytes,
    ) -> Result<Response, NotForwarded> {
        let request = ForwardedRequest::new(key, (&parts.method, &parts.uri, &parts.headers), body)
            .with_client(parts.extensions.get());
        let answer = self.node.call(member, wire::encode(&request), self.options.timeout).await;
        let refuse =
            |response: Response| Err(NotForwarded::NotServed(NotServed::Refused(response.into())));
        match answer {
            Ok(answer) => match wire::decode(&answer) {
                Ok(ForwardedResponse::Served { status, headers, body }) => {
                    match wire::response(status, headers, body) {
                        Ok(response) => Ok(response),
                        Err(_) => refuse(unreadable(member)),
                    }
                }
                Ok(ForwardedResponse::Taken { member, millis }) => {
                    Err(NotForwarded::NotServed(NotServed::Taken { member, millis }))
                }
                Err(_) => refuse(unreadable(member)),
            },
            Err(NoAnswer::Refused(CallFailed::TooLong)) => {
                refuse(too_large(self.options.body_bytes_max))
            }
            Err(NoAnswer::Refused(_)) => Err(NotForwarded::Unreached),
            Err(NoAnswer::Unknown) => {
                refuse(unknown_outcome(format!("member {member} has not answered in time")))
            }
        }
    }

    /// Serves a forwarded request, and never forwards it again. If the sender stops waiting, a
    /// read-only request is dropped, as it is when a client hangs up here.
    async fn answer_call(
        &self,
        from: u64,
        question: &[u8],
        ended: Ended,
    ) -> Option<ForwardedResponse> {
        let request: Result<ForwardedRequest, _> = wire::decode(question);
        let is_safe = request.as_ref().is_ok_and(ForwardedRequest::is_safe);
        tokio::select! {
            biased;
            response = self.respond(from, request) => Some(response),
            () = ended.wait(), if is_safe => None,
        }
    }

    async fn respond(
        &self,
        from: u64,
        request: Result<ForwardedRequest, Malformed>,
    ) -> ForwardedResponse {
        let request = request.and_then(|request| Ok((request.key.clone(), request.request()?)));
        let response = match request {
            Ok((key, mut request)) => {
                request.headers_mut().insert(FORWARDED_BY, HeaderValue::from(from));
                match key {
                    None => self.serve(request).await,
                    Some(key) => match self.serve_key(key, request).await {
                        Ok(response) => response,
                        Err(NotServed::Refused(response)) => *response,
                        Err(NotServed::Taken { member, millis }) => {
                            return ForwardedResponse::Taken { member, millis };
                        }
                    },
                }
            }
            Err(_) => {
                let detail = format!("this member can't read what member {from} has forwarded");
                let mend = "run the same version of holm on both";
                let status = StatusCode::BAD_GATEWAY;
                Problem::new(status, "not understood", detail, mend).into_response()
            }
        };
        let (parts, body) = response.into_parts();
        match to_bytes(body, self.options.body_bytes_max).await {
            Ok(body) => ForwardedResponse::served(parts.status, &parts.headers, body),
            Err(_) => {
                let limit = self.options.body_bytes_max;
                let detail = format!("the response is over {limit} bytes, or broke off");
                let mend = "ask the member that holds the key itself, or for less";
                let problem = Problem::new(StatusCode::BAD_GATEWAY, "too large", detail, mend);
                let (parts, body) = problem.into_response().into_parts();
                let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
                ForwardedResponse::served(parts.status, &parts.headers, body)
            }
        }
    }
}

/// The search for the member that holds a key.
#[derive(Default)]
struct Search {
    /// The members that were tried, this one included.
    tried: Vec<u64>,
    next: Option<u64>,
    /// The holder that the last of them named, and for how many milliseconds.
    holder: Option<(u64, u64)>,
}

/// Why forwarding a request brought no response.
enum NotForwarded {
    /// The request did not get there.
    Unreached,
    NotServed(NotServed),
}

fn refusal(why: NotServed) -> Response {
    match why {
        NotServed::Refused(response) => *response,
        NotServed::Taken { member, millis } => not_serving(member, millis.div_ceil(1000).max(1)),
    }
}
