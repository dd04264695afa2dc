//! [`RequestBody`] lets a connection find out whether a handler has read the whole request body. A
//! connection can only be reused after the whole body, so the rest is either discarded, or the
//! response announces that the connection closes.

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::header::EXPECT;
use http_body_util::BodyExt;
use hyper::body::{Frame, Incoming, SizeHint};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// The largest unread body that is discarded to keep the connection open, and the time for which
/// the response waits for that body.
const DISCARD_BYTES_MAX: u64 = 64 * 1024;
const DISCARD_TIMEOUT: Duration = Duration::from_millis(250);

/// A request body that the handler and the connection share.
#[derive(Clone)]
pub(super) struct RequestBody(Arc<Mutex<State>>);

struct State {
    body: Incoming,
    is_complete: bool,
    /// Whether the rest must not be read: the body is broken, or reading would send `100 Continue`.
    is_unreadable: bool,
}

impl RequestBody {
    /// Returns the request for the handler and, if it has a body, the connection's handle to it.
    pub(super) fn share(request: hyper::Request<Incoming>) -> (Request, Option<Self>) {
        if request.body().is_end_stream() {
            return (request.map(Body::new), None);
        }

        let (parts, body) = request.into_parts();

        // With `Expect`, discarding the body would send `100 Continue`, which invites the upload.
        let is_unreadable = parts.headers.contains_key(EXPECT);
        let shared = Self(Arc::new(Mutex::new(State { body, is_complete: false, is_unreadable })));
        (Request::from_parts(parts, Body::new(shared.clone())), Some(shared))
    }

    /// Discards the rest of a short body. Returns whether the body has been read to its end.
    pub(super) async fn finish(mut self) -> bool {
        let is_short = self.size_hint().exact().is_some_and(|rest| rest <= DISCARD_BYTES_MAX);
        if !self.is_end_stream() && is_short && !self.lock().is_unreadable {
            let discard = async { while let Some(Ok(_)) = self.frame().await {} };
            // After a timeout, the body is simply incomplete.
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, discard).await;
        }
        self.is_end_stream()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut state = self.lock();
        let frame = ready!(Pin::new(&mut state.body).poll_frame(cx));
        state.is_complete |= frame.is_none();
        state.is_unreadable |= matches!(frame, Some(Err(_)));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let state = self.lock();
        state.is_complete || state.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.lock().body.size_hint()
    }
}
