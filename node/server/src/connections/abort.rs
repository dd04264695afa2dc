//! Deadlines for requests in flight on a connection that is about to close. A request that misses
//! such a deadline is aborted, and gets an error response instead of a broken connection.

use crate::web::response::Problem;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use std::time::Duration;
use tokio::time::sleep;

/// The time for which a request may continue after the client has closed its side of the
/// connection. Such a client either waits for the response or has departed, and TCP does not reveal
/// which.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why a request was aborted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Abort {
    Shutdown,
    InputClosed,
}

impl Abort {
    /// Completes when a request must be aborted: `drain_timeout` after `stopping`, or a fixed time
    /// after `input_closed`.
    pub(super) async fn wait(
        stopping: impl Future<Output = ()>,
        drain_timeout: Duration,
        input_closed: impl Future<Output = ()>,
    ) -> Self {
        let drain_expired = async {
            stopping.await;
            sleep(drain_timeout).await;
        };
        let half_closed = async {
            input_closed.await;
            sleep(HALF_CLOSED_TIMEOUT).await;
        };

        tokio::select! {
            biased;
            () = drain_expired => Self::Shutdown,
            () = half_closed => Self::InputClosed,
        }
    }

    /// Builds the response to an aborted request: 503 for a read, and 504 for a write.
    pub(super) fn response(self, method: &Method) -> Response {
        let (detail, hint) = match self {
            Self::Shutdown => ("the member is shutting down", "try another member"),
            Self::InputClosed => (
                "the client closed its side of the connection",
                "keep the connection open until the response arrives",
            ),
        };

        // An aborted write may still take effect.
        let problem = if method.is_safe() {
            Problem::unavailable(detail, hint)
        } else {
            let hint = "repeat the request with the same Idempotency-Key; without one, read first";
            Problem::new(StatusCode::GATEWAY_TIMEOUT, "unknown outcome", detail, hint)
        };

        let mut response = problem.into_response();
        mark_last(&mut response);
        response
    }
}

/// Announces that the connection closes after this response.
pub(super) fn mark_last(response: &mut Response) {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
}
