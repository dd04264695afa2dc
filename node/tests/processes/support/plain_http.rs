//! An HTTP client that sends any header, uses no proxy and follows no redirect.

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Request, Response};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

/// Sends `request` on a new connection. Returns `None` if no complete response arrives.
pub(crate) async fn send(request: Request<Body>) -> Option<Response<Bytes>> {
    let client = Client::builder(TokioExecutor::new()).build_http();
    let (head, body) = client.request(request).await.ok()?.into_parts();
    let body = to_bytes(Body::new(body), usize::MAX).await.ok()?;
    Some(Response::from_parts(head, body))
}
