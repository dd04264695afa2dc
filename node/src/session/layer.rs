//! Sealed sessions in axum. `SessionLayer` opens the cookie of a request and gives the handler a
//! `Session`. It sends a new cookie if the handler has changed the session, or if the key that
//! sealed the cookie was replaced.

use super::{Opened, Opener, SealError, Sealer, Sessions};
use axum::extract::FromRequestParts;
use axum::http::header::{CACHE_CONTROL, COOKIE, SET_COOKIE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use holm_runtime::StateMachine;
use holm_runtime::session::{Origin, Sealed};
use holm_runtime::state::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;
use zeroize::Zeroizing;

/// The state that a session can hold.
pub trait Kept: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Clone + Send + Sync + 'static> Kept for T {}

/// Gives handlers a [`Session`] with state `T`. Use one layer for each kind of session.
pub struct SessionLayer<S: StateMachine, T> {
    sessions: Sessions<S>,
    kept: PhantomData<fn() -> T>,
}

impl<S: StateMachine, T> SessionLayer<S, T> {
    /// A layer for these sessions.
    #[must_use]
    pub const fn new(sessions: Sessions<S>) -> Self {
        Self { sessions, kept: PhantomData }
    }
}

impl<S: StateMachine, T> Clone for SessionLayer<S, T> {
    fn clone(&self) -> Self {
        Self::new(self.sessions.clone())
    }
}

impl<I, S: StateMachine, T> Layer<I> for SessionLayer<S, T> {
    type Service = SessionService<I, S, T>;

    fn layer(&self, inner: I) -> Self::Service {
        let (sealer, opener) = (self.sessions.sealer(), self.sessions.opener());
        SessionService { inner, sealer, opener, kept: PhantomData }
    }
}

/// The service that a [`SessionLayer`] wraps around another.
pub struct SessionService<I, S: StateMachine, T> {
    inner: I,
    sealer: Sealer,
    opener: Opener<S>,
    kept: PhantomData<fn() -> T>,
}

impl<I: Clone, S: StateMachine, T> Clone for SessionService<I, S, T> {
    fn clone(&self) -> Self {
        let (sealer, opener) = (self.sealer.clone(), self.opener.clone());
        Self { inner: self.inner.clone(), sealer, opener, kept: PhantomData }
    }
}

type ResponseFuture<R, E> = Pin<Box<dyn Future<Output = Result<R, E>> + Send>>;

impl<I, S, T, B, R> Service<Request<B>> for SessionService<I, S, T>
where
    I: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    I::Future: Send,
    S: StateMachine,
    T: Kept,
    B: Send + 'static,
{
    type Response = Response<R>;
    type Error = I::Error;
    type Future = ResponseFuture<Response<R>, I::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), I::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        // Call the service that `poll_ready` was called on, not its clone.
        let waiting = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, waiting);
        let (sealer, opener) = (self.sealer.clone(), self.opener.clone());
        Box::pin(async move {
            let cookie = &sealer.sealing().cookie;
            let cookies = request.headers().get_all(COOKIE).iter();
            let texts = cookies.filter_map(|header| header.to_str().ok());
            let token = texts.filter_map(|text| cookie.find(text)).next().map(str::to_owned);
            let opened = match token {
                Some(token) => opener.open::<T>(&token).await.ok(),
                None => None,
            };
            let session = Session::new(sealer, opened);
            request.extensions_mut().insert(session.clone());
            let mut response = inner.call(request).await?;
            if let Some(header) = session.header() {
                response.headers_mut().append(SET_COOKIE, header);
                keep_private(response.headers_mut());
            }
            Ok(response)
        })
    }
}

/// Keeps shared caches from storing a response that carries a session, even if the handler allows
/// it: `Set-Cookie` alone does not prevent that (RFC 9111 §7.3).
fn keep_private(headers: &mut HeaderMap) {
    let said = headers.get_all(CACHE_CONTROL).iter().filter_map(|value| value.to_str().ok());
    let said = said.flat_map(|value| value.split(',')).map(str::trim);
    let is_other =
        |it: &&str| !["", "public", "private"].iter().any(|no| it.eq_ignore_ascii_case(no));
    let directives: Vec<&str> = ["private"].into_iter().chain(said.filter(is_other)).collect();
    if let Ok(value) = HeaderValue::try_from(directives.join(", ")) {
        headers.insert(CACHE_CONTROL, value);
    }
}

/// The client's session during one request. It is an extractor, for handlers behind a
/// [`SessionLayer`] with the same `T`.
pub struct Session<T> {
    sealer: Sealer,
    inner: Arc<Mutex<SessionState<T>>>,
}

impl<T> Clone for Session<T> {
    fn clone(&self) -> Self {
        Self { sealer: self.sealer.clone(), inner: Arc::clone(&self.inner) }
    }
}

struct SessionState<T> {
    state: Option<T>,
    subject: Option<Sealed>,
    /// From the client's cookie; none once the client has logged in during this request.
    shown: Option<Origin>,
    change: CookieChange,
}

/// What to do with the client's cookie.
enum CookieChange {
    Nothing,
    /// Seal the same session again.
    Reseal,
    Set(String),
    Clear,
}

impl<T: Kept> Session<T> {
    fn new(sealer: Sealer, opened: Option<Opened<T>>) -> Self {
        let inner = match opened {
            None => SessionState {
                state: None,
                subject: None,
                shown: None,
                change: CookieChange::Nothing,
            },
            Some(opened) => {
                let resealed = opened.is_to_be_resealed();
                let change = if resealed { CookieChange::Reseal } else { CookieChange::Nothing };
                let shown = opened.origin;
                let (state, subject) = (Some(opened.state), shown.inside.subject);
                SessionState { state, subject, shown: Some(shown), change }
            }
        };
        Self { sealer, inner: Arc::new(Mutex::new(inner)) }
    }

    /// The session's state; `None` if the client has no valid session.
    #[must_use]
    pub fn state(&self) -> Option<T> {
        self.lock().state.clone()
    }

    /// Replaces the session's state and starts its lifetime again. The session keeps its subject:
    /// if the subject is logged out everywhere before the response is sent, this has no effect.
    ///
    /// # Errors
    /// Says why the state can't be sealed. The session then stays as it was.
    pub fn set(&self, state: T) -> Result<(), SealError> {
        let (subject, shown) = {
            let inner = self.lock();
            (inner.subject, inner.shown)
        };
        self.set_with(subject, shown, state)
    }

    /// Starts a session for a subject, after a login.
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub fn set_for(&self, subject: &[u8], state: T) -> Result<(), SealError> {
        let sealing = self.sealer.sealing();
        self.set_with(Some(sealing.of(sealing.subject(subject))), None, state)
    }

    fn set_with(
        &self,
        subject: Option<Sealed>,
        shown: Option<Origin>,
        state: T,
    ) -> Result<(), SealError> {
        let plain = Zeroizing::new(codec::encode(&state, Vec::new()).map_err(SealError::Encode)?);
        codec::check::<T>(&plain).map_err(SealError::Encode)?;
        let token = self.sealer.seal_with(self.sealer.sealing().begin(subject), &state)?;
        *self.lock() =
            SessionState { state: Some(state), subject, shown, change: CookieChange::Set(token) };
        Ok(())
    }

    /// Tells the client to delete its cookie. Copies of the cookie stay valid: to revoke them, use
    /// [`Node::revoke_sessions`](crate::Node::revoke_sessions).
    pub fn clear(&self) {
        *self.lock() =
            SessionState { state: None, subject: None, shown: None, change: CookieChange::Clear };
    }

    fn header(&self) -> Option<HeaderValue> {
        let inner = self.lock();
        let sealing = self.sealer.sealing();
        // The client may have a new cookie already, from another login. Leave that alone.
        if inner.shown.is_some_and(|shown| sealing.is_revoked(&shown)) {
            return None;
        }
        let text = match &inner.change {
            CookieChange::Nothing => return None,
            CookieChange::Set(token) => sealing.cookie.set(token, sealing.life_s()),
            CookieChange::Clear => sealing.cookie.clear(),
            // If sealing fails, the client's old cookie is still valid.
            CookieChange::Reseal => {
                let inside = inner.shown?.inside;
                let token = self.sealer.seal_with(inside, inner.state.as_ref()?).ok()?;
                sealing.cookie.set(&token, sealing.left_s(&inside))
            }
        };
        HeaderValue::try_from(text).ok()
    }

    fn lock(&self) -> MutexGuard<'_, SessionState<T>> {
        // Under the lock only the caller's `Clone` can panic.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Kept, A: Sync> FromRequestParts<A> for Session<T> {
    type Rejection = (StatusCode, &'static str);

    async fn from_request_parts(parts: &mut Parts, _: &A) -> Result<Self, Self::Rejection> {
        let missing = "this route has no SessionLayer for this kind of session";
        let session = parts.extensions.get::<Self>().cloned();
        session.ok_or((StatusCode::INTERNAL_SERVER_ERROR, missing))
    }
}
