//! [`guarded`], the sequence of checks around every handler: in the router, beside it, in long
//! polls and in forwarded requests.
//!
//! A request may wait for its body, for the cluster and for a slow reader. Its token must stay
//! valid, with the same permissions, through all of these waits.
//!
//! A member that lags may admit a token that the cluster has revoked. A read is therefore checked
//! again once it has its result: a state with later data also has the revocation. A write carries
//! its token to the node, which checks it for each attempt.

use super::budget::SMALL_BYTES_MAX;
use super::gate::Operation;
use super::quotas::check_key_quota;
use super::{App, body, data_routes, route_label};
use crate::http::gate::ClientInfo;
use crate::http::headers::CommonHeaders;
use crate::web::access::{Denied, Grant, PresentedToken, RequiredAccess, TokenHash, Tokens};
use crate::web::response::Problem;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{MatchedPath, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use holm_runtime::handle::with_client;
use hyper::body::{Frame, SizeHint};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::watch;

/// Runs `handler` if the request passes all checks, and for as long as its token is valid.
///
/// `route` is the route pattern. Without one, the client is only authenticated.
pub(super) async fn guarded<'a, F: Future<Output = Result<Response, Problem>>>(
    app: &App,
    request: &'a mut Request,
    route: Option<&str>,
    handler: impl FnOnce(Admitted<'a>) -> F,
) -> Result<Response, Problem> {
    let operation = Operation::new(route, request.method());
    let mut headers = CommonHeaders::from(request.headers());

    // The watch starts first, so that it can't miss a reload during the admission.
    let mut token = TokenWatch::start(app, headers.hash_token(), operation.access);
    let admission = app.gate.admit(request, &mut headers, token.presented, operation);

    // A witness does not know the cluster's tokens. Its 401 would end a client's failover.
    if let Some(route) = route {
        data_routes::check_witness(app, request.method(), route)?;
    }

    // A revoked token gets 401, whatever its role would allow.
    token.check()?;
    let grant = admission?;
    if let Some(route) = route {
        data_routes::check(app, request.method(), request.uri(), route).await?;
    }

    // Reject a write if the cluster's idempotency table has no space for this client's key.
    if let Some(rejection) = check_key_quota(app, request, &headers, token.hash()).await {
        return Ok(rejection);
    }

    // The client decides when its body ends, so it could hold back a write until after a reload.
    let is_read = request.method().is_safe();
    let (body, _memory_permit) =
        if is_read { (Bytes::new(), None) } else { body::receive(&app.gate, request).await? };
    token.check()?;

    let author = if is_read { None } else { name_client(request, &token) };

    // The future is pinned here, because `select!` would otherwise copy it.
    let admitted = Admitted { request, headers, grant, body };
    let handling = pin!(with_client(token.hash(), author, handler(admitted)));
    let outcome = tokio::select! {
        biased;
        result = handling => token.check().map(|()| result),
        refusal = token.revoked() => Err(refusal),
    };

    match outcome {
        Ok(result) => Ok(token.attach(result?)),
        Err(refusal) if is_read => Err(refusal),
        // A refusal would tell the client that its write had no effect.
        Err(_) => Err(unknown_outcome_error()),
    }
}

/// Returns the author of an admitted request's writes: its token's name, or else its address.
fn name_client(request: &Request, token: &TokenWatch) -> Option<Arc<str>> {
    let name = token.hash().and_then(|hash| token.initial.name_of(&hash));
    let address = || Some(request.extensions().get::<ClientInfo>()?.address.to_canonical());
    name.map(Arc::from).or_else(|| Some(address()?.to_string().into()))
}

/// A request that has passed the checks.
pub(super) struct Admitted<'a> {
    pub(super) request: &'a mut Request,
    pub(super) headers: CommonHeaders,
    pub(super) grant: Grant,
    pub(super) body: Bytes,
}

impl Admitted<'_> {
    /// Returns the request with its body, and with the client's permissions as an extension.
    pub(super) fn into_request(self) -> Request {
        let mut request = std::mem::take(self.request);
        request.extensions_mut().insert(self.grant);
        *request.body_mut() = self.body.into();
        request
    }
}

/// Middleware that guards the handlers of the router.
pub(super) async fn guard_middleware(
    State(app): State<App>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let matched = request.extensions().get::<MatchedPath>().cloned();
    let route = matched.as_ref().map(route_label);
    guarded(&app, &mut request, route, |admitted| async move {
        Ok(next.run(admitted.into_request()).await)
    })
    .await
}

fn unknown_outcome_error() -> Problem {
    let detail = "the token was revoked or changed while the request was in flight";
    let hint = "with a valid token, check whether the request has taken effect";
    Problem::new(StatusCode::GATEWAY_TIMEOUT, "unknown outcome", detail, hint)
}

/// Detects that the cluster has revoked the token of one request, or that a reload has removed the
/// token or changed its permissions.
struct TokenWatch {
    app: App,
    /// The accepted tokens when the request arrived.
    initial: Arc<Tokens>,
    current: watch::Receiver<Arc<Tokens>>,
    presented: PresentedToken,
    required: RequiredAccess,
}

impl TokenWatch {
    fn start(app: &App, presented: PresentedToken, required: RequiredAccess) -> Self {
        let current = app.gate.watch_tokens();
        let initial = Arc::clone(&current.borrow());
        Self { app: Arc::clone(app), initial, current, presented, required }
    }

    /// Returns the token's hash, unless the route is public or the request has no token.
    fn hash(&self) -> Option<TokenHash> {
        self.presented.ok().filter(|_| self.required != RequiredAccess::Public)
    }

    /// Fails unless the token has the same permissions as when the request arrived.
    fn check(&self) -> Result<(), Problem> {
        if self.hash().is_some_and(|hash| self.app.node.system().is_token_revoked(&hash)) {
            return Err(Problem::unauthorized(Denied::Revoked));
        }

        let current = self.current.borrow();
        if Arc::ptr_eq(&current, &self.initial) || self.required == RequiredAccess::Public {
            return Ok(());
        }

        let grant = current.grant(self.presented).map_err(Problem::unauthorized)?;
        if self.initial.grant(self.presented) != Ok(grant) {
            return Err(Problem::unavailable("the token's permissions changed", "try again"));
        }
        Ok(())
    }

    /// Waits until [`Self::check`] fails, and returns its error.
    async fn revoked(&mut self) -> Problem {
        let hash = self.hash();
        loop {
            let revocation = async {
                match &hash {
                    Some(hash) => self.app.node.system().wait_until_token_revoked(hash).await,
                    None => std::future::pending().await,
                }
            };

            // The gate outlives this watch, so the channel never closes.
            tokio::select! {
                biased;
                _ = self.current.changed() => {}
                () = revocation => {}
            }

            if let Err(refusal) = self.check() {
                return refusal;
            }
        }
    }

    /// Keeps checking the token while a large response, such as a backup, is being sent.
    fn attach(self, response: Response) -> Response {
        let length = response.body().size_hint().upper();
        if length.is_some_and(|bytes| bytes <= SMALL_BYTES_MAX as u64) {
            return response;
        }
        response.map(|body| Body::new(RevocableBody { body, token: self }))
    }
}

/// A response body that fails once its token is revoked, which closes the connection.
struct RevocableBody {
    body: Body,
    token: TokenWatch,
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.token.check().is_err() {
            return Poll::Ready(Some(Err(axum::Error::new("the token was revoked or changed"))));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
