//! Limits on request bodies. Each body must arrive within a timeout, and the bodies of all
//! in-flight requests share a memory budget ([`BodyBudget`]). The exception is a short body that
//! the connection's fast path reads together with the request head: the head's limits apply to that
//! body instead.

use super::VALUE_BYTES_MAX;
use crate::limits::BODIES_BYTES_MAX;
use crate::web::response::Problem;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::header::{CONTENT_ENCODING, TRANSFER_ENCODING};
use axum::http::{HeaderName, StatusCode};
use holm_runtime::courier::CHUNK_BYTES_MAX;
use hyper::body::{Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// Rejects a write whose headers announce a body that is too large or compressed, before the body
/// is read or invited with `100 Continue`.
pub(super) fn check_announced_body(request: &Request) -> Result<(), Problem> {
    if request.method().is_safe() {
        return Ok(());
    }
    let has_coding_other_than = |name: HeaderName, supported: &[u8]| {
        let values = request.headers().get_all(name).into_iter();
        let codings = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        let mut codings = codings.map(<[u8]>::trim_ascii).filter(|coding| !coding.is_empty());
        codings.any(|coding| !coding.eq_ignore_ascii_case(supported))
    };
    let unsupported = |status, detail| {
        let hint = "send the body uncompressed; to store compressed bytes, omit the header";
        Err(Problem::new(status, "unsupported encoding", detail, hint))
    };
    // RFC 9112, section 6.1, and RFC 9110, section 8.4.
    if has_coding_other_than(TRANSFER_ENCODING, b"chunked") {
        return unsupported(StatusCode::NOT_IMPLEMENTED, "Transfer-Encoding is not `chunked`");
    }
    if has_coding_other_than(CONTENT_ENCODING, b"identity") {
        return unsupported(StatusCode::UNSUPPORTED_MEDIA_TYPE, "the body has a Content-Encoding");
    }
    let fits = request.body().size_hint().lower() <= bytes_max(request.uri().path()) as u64;
    fits.then_some(()).ok_or_else(too_large_error)
}

/// Returns the maximum size of a request body for `path`.
pub(super) fn bytes_max(path: &str) -> usize {
    if path == "/v1/bundles/pieces" { CHUNK_BYTES_MAX } else { VALUE_BYTES_MAX }
}

pub(super) fn too_large_error() -> Problem {
    let detail = format!("the body exceeds http_body_bytes_max = {VALUE_BYTES_MAX} bytes");
    Problem::too_large(detail, "send a smaller value, or split it across several keys")
        .with_limit("http_body_bytes_max")
}

/// The memory budget for the bodies of all in-flight requests.
#[derive(Debug)]
pub(super) struct BodyBudget {
    bytes_max: usize,
    bytes_used: AtomicUsize,
}

/// The part of the body memory budget that one request uses. The bytes are released on drop.
#[derive(Debug)]
pub(super) struct BodyReservation {
    budget: Arc<BodyBudget>,
    bytes_used: AtomicUsize,
}

/// The reason why reading a request body was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BodyError {
    /// The body did not arrive within the timeout.
    #[error("the body took longer than http_body_timeout_ms")]
    TimedOut,
    /// The shared memory budget for bodies is exhausted.
    #[error("the bodies of all in-flight requests exceed http_bodies_bytes_max = {0} bytes")]
    BudgetExhausted(usize),
}

impl Default for BodyBudget {
    fn default() -> Self {
        Self::new(BODIES_BYTES_MAX)
    }
}

impl BodyBudget {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes_used: AtomicUsize::new(0) }
    }

    /// Wraps the request's body, if there is one, so that reading it enforces `timeout` and the
    /// memory budget. The caller must keep the returned reservation until the response is ready.
    pub(super) fn limit_body(
        self: &Arc<Self>,
        request: Request,
        timeout: Duration,
    ) -> (Request, Option<Arc<BodyReservation>>) {
        if request.body().is_end_stream() {
            return (request, None);
        }
        let reservation =
            Arc::new(BodyReservation { budget: Arc::clone(self), bytes_used: AtomicUsize::new(0) });
        let handle = Arc::clone(&reservation);
        let deadline = Instant::now() + timeout;
        let wrap = |inner| {
            Body::new(LimitedBody { inner, reservation, deadline, timer: None, was_pending: false })
        };
        (request.map(wrap), Some(handle))
    }
}

impl BodyReservation {
    /// Charges `bytes` to the shared budget, and fails if the budget is then exceeded.
    fn charge(&self, bytes: usize) -> Result<(), BodyError> {
        let total = self.budget.bytes_used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.bytes_used.fetch_add(bytes, Ordering::Relaxed);
        let bytes_max = self.budget.bytes_max;
        if total > bytes_max { Err(BodyError::BudgetExhausted(bytes_max)) } else { Ok(()) }
    }
}

impl Drop for BodyReservation {
    fn drop(&mut self) {
        self.budget
            .bytes_used
            .fetch_sub(self.bytes_used.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

struct LimitedBody {
    inner: Body,
    reservation: Arc<BodyReservation>,
    deadline: Instant,
    /// Whether the body has returned `Pending` before. hyper returns `Pending` once even for a body
    /// that arrived with the request head.
    was_pending: bool,
    /// The timeout timer. It is created on the second `Pending`, because most bodies never need
    /// one.
    timer: Option<Pin<Box<Sleep>>>,
}

impl HttpBody for LimitedBody {
    type Data = Bytes;
    type Error = axum::BoxError;

    /// Returns the next frame of the request body, and charges its size to the memory budget that
    /// all request bodies share. Fails if the deadline has passed or the budget is exceeded.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::BoxError>>> {
        let timed_out = || Poll::Ready(Some(Err(BodyError::TimedOut.into())));
        // Check the deadline first, because a body that trickles in may always have another chunk
        // ready.
        if Instant::now() >= self.deadline {
            return timed_out();
        }
        if let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(cx) {
            return Poll::Ready(frame.map(|frame| {
                let frame = frame?;
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                self.reservation.charge(bytes)?;
                Ok(frame)
            }));
        }
        // Most bodies are ready at the second poll, so poll again before creating a timer.
        if !std::mem::replace(&mut self.was_pending, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let deadline = self.deadline;
        let sleep = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if sleep.as_mut().poll(cx).is_ready() { timed_out() } else { Poll::Pending }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

impl BodyError {
    /// Searches `error` and its chain of sources for a `BodyError`.
    pub(super) fn find_in(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        let mut cause = Some(error);
        while let Some(error) = cause {
            if let Some(body_error) = error.downcast_ref() {
                return Some(*body_error);
            }
            cause = error.source();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    const CHUNK_BYTES: usize = 1 << 20;

    /// A body that yields one chunk and then stays pending forever.
    struct StalledBody(Option<Bytes>);

    impl HttpBody for StalledBody {
        type Data = Bytes;
        type Error = std::io::Error;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
            self.0.take().map_or(Poll::Pending, |chunk| Poll::Ready(Some(Ok(Frame::data(chunk)))))
        }
    }

    /// Starts a request and reads the first chunk of its body. Fails if the memory budget is
    /// exhausted.
    async fn start_request(
        budget: &Arc<BodyBudget>,
    ) -> Result<(Request, Option<Arc<BodyReservation>>), BodyError> {
        let stalled = StalledBody(Some(Bytes::from_static(&[0; CHUNK_BYTES])));
        let request = Request::new(Body::new(stalled));
        let (mut request, reservation) = budget.limit_body(request, Duration::from_secs(3600));
        let frame = request.body_mut().frame().await.expect("a piece");
        match frame {
            Ok(_) => Ok((request, reservation)),
            Err(error) => Err(BodyError::find_in(&error).expect("a bound")),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_share_budget_until_released() {
        let budget = Arc::new(BodyBudget::default());
        let mut in_flight = Vec::new();
        for _ in 0..BODIES_BYTES_MAX / CHUNK_BYTES {
            in_flight.push(start_request(&budget).await.expect("there is space"));
        }
        assert_eq!(
            start_request(&budget).await.unwrap_err(),
            BodyError::BudgetExhausted(BODIES_BYTES_MAX)
        );
        let (request, reservation) = in_flight.pop().expect("many");
        drop(request);
        assert_eq!(
            start_request(&budget).await.unwrap_err(),
            BodyError::BudgetExhausted(BODIES_BYTES_MAX),
            "the reservation is still held"
        );
        drop(reservation);
        in_flight.push(start_request(&budget).await.expect("one reservation was released"));
        assert_eq!(
            start_request(&budget).await.unwrap_err(),
            BodyError::BudgetExhausted(BODIES_BYTES_MAX)
        );
        in_flight.clear();
        assert_eq!(budget.bytes_used.load(Ordering::Relaxed), 0, "all bytes are released");
    }
}
