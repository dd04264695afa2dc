//! The axum integration of user sessions. [`SessionLayer`] opens the session cookie of a request
//! and passes a [`Session`] to the handler. The layer sends a new cookie if the handler changed the
//! session, or if the cookie's key has been replaced.

use super::{Opened, Opener, SealError, Sealer, Sessions};
use axum::extract::FromRequestParts;
use axum::http::header::{CACHE_CONTROL, COOKIE, SET_COOKIE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use holm_runtime::StateMachine;
use holm_runtime::session::{SubjectStamp, TokenOrigin};
use holm_state::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;
use zeroize::Zeroizing;

/// The bounds on the state of a [`Session`]. Implemented for every type that satisfies them.
pub trait SessionData: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Clone + Send + Sync + 'static> SessionData for T {}

/// A `tower` layer that provides handlers with a [`Session`] whose state has the type `T`. Use one
/// layer for each kind of session.
///
/// The cookie has the form `__Host-NAME=…; Path=/; HttpOnly; Secure; SameSite=Lax; Max-Age=…`. With
/// `SessionOptions::domain`, it is named `__Secure-NAME`.
///
/// A response sets the cookie if the handler has changed the session. It also sets a new cookie if
/// the token's key has been replaced, which does not extend the lifetime. Such a response has
/// `Cache-Control: private`, so that shared caches do not store it.
///
/// If the member is cut off, the handler sees no session for a cookie from before. That cookie
/// opens again after contact, unless the handler has changed the session meanwhile.
pub struct SessionLayer<S: StateMachine, T> {
    sessions: Sessions<S>,
    state_type: PhantomData<fn() -> T>,
}

impl<S: StateMachine, T> fmt::Debug for SessionLayer<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionLayer").finish_non_exhaustive()
    }
}

impl<S: StateMachine, T> SessionLayer<S, T> {
    /// Creates a layer for `sessions`.
    #[must_use]
    pub const fn new(sessions: Sessions<S>) -> Self {
        Self { sessions, state_type: PhantomData }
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
        let sealer = self.sessions.sealer();
        let opener = self.sessions.opener();
        SessionService { inner, sealer, opener, state_type: PhantomData }
    }
}

/// The service that [`SessionLayer`] wraps around the inner service.
pub struct SessionService<I, S: StateMachine, T> {
    inner: I,
    sealer: Sealer,
    opener: Opener<S>,
    state_type: PhantomData<fn() -> T>,
}

impl<I, S: StateMachine, T> fmt::Debug for SessionService<I, S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionService").finish_non_exhaustive()
    }
}

impl<I: Clone, S: StateMachine, T> Clone for SessionService<I, S, T> {
    fn clone(&self) -> Self {
        let sealer = self.sealer.clone();
        let opener = self.opener.clone();
        Self { inner: self.inner.clone(), sealer, opener, state_type: PhantomData }
    }
}

type ResponseFuture<R, E> = Pin<Box<dyn Future<Output = Result<R, E>> + Send>>;

impl<I, S, T, B, R> Service<Request<B>> for SessionService<I, S, T>
where
    I: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    I::Future: Send,
    S: StateMachine,
    T: SessionData,
    B: Send + 'static,
{
    type Response = Response<R>;
    type Error = I::Error;
    type Future = ResponseFuture<Response<R>, I::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), I::Error>> {
        self.inner.poll_ready(context)
    }

    /// Opens the request's session cookie, passes the `Session` to the inner service as a request
    /// extension, and adds a `Set-Cookie` header to the response if the cookie has to change.
    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        // Use the instance that `poll_ready` was called on, and leave its clone behind.
        let inner_clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, inner_clone);
        let sealer = self.sealer.clone();
        let opener = self.opener.clone();

        Box::pin(async move {
            let cookie = &sealer.shared().cookie;
            let mut headers = request.headers().get_all(COOKIE).iter();
            let token =
                headers.find_map(|header| cookie.find(header.as_bytes())).map(str::to_owned);
            let opened = match token {
                Some(token) => opener.open::<T>(&token).await.ok(),
                None => None,
            };

            let session = Session::new(sealer, opened);
            request.extensions_mut().insert(session.clone());
            let mut response = inner.call(request).await?;

            if let Some(header) = session.set_cookie_header() {
                response.headers_mut().append(SET_COOKIE, header);
                forbid_shared_caching(response.headers_mut());
            }
            Ok(response)
        })
    }
}

/// Sets `Cache-Control: private` on a response that carries a session cookie, even if the
/// handler allowed public caching. `Set-Cookie` alone does not prevent shared caches from storing a
/// response (RFC 9111 §7.3).
fn forbid_shared_caching(headers: &mut HeaderMap) {
    let existing = headers.get_all(CACHE_CONTROL).iter().filter_map(|value| value.to_str().ok());
    let existing = existing.flat_map(|value| value.split(',')).map(str::trim);
    let is_retained = |directive: &&str| {
        !["", "public", "private"].iter().any(|removed| directive.eq_ignore_ascii_case(removed))
    };

    let directives: Vec<&str> =
        ["private"].into_iter().chain(existing.filter(is_retained)).collect();
    if let Ok(value) = HeaderValue::try_from(directives.join(", ")) {
        headers.insert(CACHE_CONTROL, value);
    }
}

/// The client's session during one request. Use `Session` as an extractor in handlers behind a
/// [`SessionLayer`] with the same `T`.
pub struct Session<T> {
    sealer: Sealer,
    inner: Arc<Mutex<SessionState<T>>>,
}

impl<T> fmt::Debug for Session<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl<T> Clone for Session<T> {
    fn clone(&self) -> Self {
        Self { sealer: self.sealer.clone(), inner: Arc::clone(&self.inner) }
    }
}

struct SessionState<T> {
    state: Option<T>,
    subject: Option<SubjectStamp>,
    /// The origin of the token in the client's cookie. `None` if there was no valid cookie, or
    /// after a login during this request.
    origin: Option<TokenOrigin>,
    change: CookieChange,
}

/// The change to the client's cookie that the response has to make.
enum CookieChange {
    Unchanged,
    /// Seal the unchanged session with the active key.
    Reseal,
    Set(String),
    Clear,
}

impl<T: SessionData> Session<T> {
    /// Creates the session of a request from the client's decrypted token, if any. If the token's
    /// key has been replaced, schedules a reseal: the response will carry the same session,
    /// encrypted with the active key.
    fn new(sealer: Sealer, opened: Option<Opened<T>>) -> Self {
        let inner = match opened {
            None => SessionState {
                state: None,
                subject: None,
                origin: None,
                change: CookieChange::Unchanged,
            },
            Some(opened) => {
                let needs_reseal = opened.needs_reseal();
                let change =
                    if needs_reseal { CookieChange::Reseal } else { CookieChange::Unchanged };
                let origin = opened.origin;
                let subject = origin.metadata.subject;
                SessionState { state: Some(opened.state), subject, origin: Some(origin), change }
            }
        };
        Self { sealer, inner: Arc::new(Mutex::new(inner)) }
    }

    /// Returns the session's state, or `None` if the client has no valid session.
    #[must_use]
    pub fn state(&self) -> Option<T> {
        self.lock().state.clone()
    }

    /// Replaces the session's state and restarts its lifetime. The session keeps its subject (its
    /// user). If that subject's sessions are revoked before the response is sent, this call has no
    /// effect.
    ///
    /// # Errors
    /// If the state cannot be sealed. The session is then unchanged.
    pub fn set(&self, state: T) -> Result<(), SealError> {
        let (subject, origin) = {
            let inner = self.lock();
            (inner.subject, inner.origin)
        };
        self.set_with(subject, origin, state)
    }

    /// Starts a new session for `subject`, such as a user id. Call this method after a login.
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub fn set_for(&self, subject: &[u8], state: T) -> Result<(), SealError> {
        let shared = self.sealer.shared();
        // The stamp lets a later revocation of the subject's sessions cover this session. `None`:
        // the new session does not continue the client's current token.
        self.set_with(Some(shared.stamp_subject(shared.subject(subject))), None, state)
    }

    /// Seals (encrypts) `state` into a new token for the response, after checking that the state
    /// survives its encoding. `subject` identifies the session's user. `origin` describes the
    /// client's current token, and is kept to detect a revocation before the response is sent.
    fn set_with(
        &self,
        subject: Option<SubjectStamp>,
        origin: Option<TokenOrigin>,
        state: T,
    ) -> Result<(), SealError> {
        let encoded = Zeroizing::new(codec::encode(&state, Vec::new()).map_err(SealError::Encode)?);
        codec::check(&state, &encoded).map_err(SealError::Encode)?;

        let token = self.sealer.seal_with(self.sealer.shared().new_metadata(subject), &state)?;
        *self.lock() =
            SessionState { state: Some(state), subject, origin, change: CookieChange::Set(token) };
        Ok(())
    }

    /// Makes the client delete its cookie. Copies of the cookie remain valid. To revoke all copies,
    /// use [`Node::revoke_sessions`](crate::Node::revoke_sessions).
    pub fn clear(&self) {
        *self.lock() =
            SessionState { state: None, subject: None, origin: None, change: CookieChange::Clear };
    }

    /// Returns the `Set-Cookie` header for the response, or `None` if the client's cookie should
    /// stay unchanged.
    fn set_cookie_header(&self) -> Option<HeaderValue> {
        let inner = self.lock();
        let shared = self.sealer.shared();

        // The session was revoked during the request. The client may already have a new cookie from
        // another login, which must not be overwritten.
        if inner.origin.is_some_and(|origin| shared.is_revoked(&origin)) {
            return None;
        }

        let text = match &inner.change {
            CookieChange::Unchanged => return None,
            CookieChange::Set(token) => shared.cookie.set(token, shared.lifetime_s()),
            CookieChange::Clear => shared.cookie.clear(),
            // Encrypt the unchanged session with the active key. Reusing the token's metadata keeps
            // its original expiry. If this fails, the client's old cookie is still valid.
            CookieChange::Reseal => {
                let metadata = inner.origin?.metadata;
                let token = self.sealer.seal_with(metadata, inner.state.as_ref()?).ok()?;
                shared.cookie.set(&token, shared.remaining_s(&metadata))
            }
        };
        HeaderValue::try_from(text).ok()
    }

    fn lock(&self) -> MutexGuard<'_, SessionState<T>> {
        // Only the application's `Clone` implementation can panic while the lock is held.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: SessionData, A: Sync> FromRequestParts<A> for Session<T> {
    type Rejection = (StatusCode, &'static str);

    async fn from_request_parts(parts: &mut Parts, _: &A) -> Result<Self, Self::Rejection> {
        let message = "this route has no SessionLayer for this kind of session";
        let session = parts.extensions.get::<Self>().cloned();
        session.ok_or((StatusCode::INTERNAL_SERVER_ERROR, message))
    }
}
