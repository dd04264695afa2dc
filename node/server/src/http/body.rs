//! Receives request bodies within the limits on their size, time and memory.

use super::budget::SMALL_BYTES_MAX;
use super::{Gate, VALUE_BYTES_MAX};
use crate::http::headers::{CommonHeaders, Header};
use crate::limits::HttpLimit;
use crate::web::response::Problem;
use axum::body::{Bytes, HttpBody};
use axum::extract::Request;
use axum::http::StatusCode;
use holm_runtime::courier::CHUNK_BYTES_MAX;
use http_body_util::BodyExt;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

/// The time by which a body may fall behind the pace that would meet its timeout, while others wait
/// for its memory.
const LAG_MAX: Duration = Duration::from_secs(3);
/// The interval at which a stalled body is checked against its deadlines.
const LAG_CHECK_INTERVAL: Duration = Duration::from_millis(375);

/// Rejects a write whose headers announce a body that is too large or compressed, before the body
/// is read or invited with `100 Continue`.
pub(super) fn check_announced_body(
    request: &Request,
    headers: &CommonHeaders,
) -> Result<(), Problem> {
    if request.method().is_safe() {
        return Ok(());
    }

    let has_coding_other_than = |name: Header, supported: &[u8]| {
        let values = headers.get_all(name);
        let codings = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        let mut codings = codings.map(<[u8]>::trim_ascii).filter(|coding| !coding.is_empty());
        codings.any(|coding| !coding.eq_ignore_ascii_case(supported))
    };
    let unsupported = |status, detail| {
        let hint = "send the body uncompressed; to store compressed bytes, omit the header";
        Err(Problem::new(status, "unsupported encoding", detail, hint))
    };

    // RFC 9112, section 6.1, and RFC 9110, section 8.4.
    if has_coding_other_than(Header::TransferEncoding, b"chunked") {
        return unsupported(StatusCode::NOT_IMPLEMENTED, "Transfer-Encoding is not `chunked`");
    }
    if has_coding_other_than(Header::ContentEncoding, b"identity") {
        return unsupported(StatusCode::UNSUPPORTED_MEDIA_TYPE, "the body has a Content-Encoding");
    }

    if request.body().size_hint().lower() > bytes_max(request.uri().path()) as u64 {
        return Err(too_large_error());
    }
    Ok(())
}

/// Returns the maximum size of a request body for `path`.
fn bytes_max(path: &str) -> usize {
    // This route imports a chunk of a remote cluster's export, which may be larger than a value.
    if path == "/v1/bundles/pieces" { CHUNK_BYTES_MAX } else { VALUE_BYTES_MAX }
}

fn too_large_error() -> Problem {
    let detail = format!("the body exceeds http_body_bytes_max = {VALUE_BYTES_MAX} bytes");
    Problem::too_large(detail, "send less, or split the data across several keys or commands")
        .with_limit(HttpLimit::BodyBytes)
}

fn too_slow_error() -> Problem {
    let detail = "the body arrives too slowly for http_body_timeout_ms";
    let hint = "send the body without delay, or raise http_body_timeout_ms";
    Problem::new(StatusCode::REQUEST_TIMEOUT, "too slow", detail, hint)
        .with_limit(HttpLimit::BodyTimeout)
}

/// Takes the body out of a write `request`, and reads it. The caller must keep the returned
/// part of the memory budget until the response is ready.
pub(super) async fn receive(
    gate: &Gate,
    request: &mut Request,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), Problem> {
    let mut body = std::mem::take(request.body_mut());
    let announced = body.size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
    let length_max = bytes_max(request.uri().path()).min(announced.unwrap_or(usize::MAX));
    let time_limit = gate.limits().body_timeout;

    let mut buffer = Vec::new();
    let mut permit = None;
    let mut started = Instant::now();
    while !body.is_end_stream() {
        // A slow body is rejected before its timeout only if it holds memory while none is free.
        let remaining = time_limit.saturating_sub(started.elapsed());
        let is_lagging = is_behind_pace(buffer.len(), length_max, started.elapsed(), time_limit);
        if remaining.is_zero() || (is_lagging && permit.is_some() && gate.budget.is_exhausted()) {
            return Err(too_slow_error());
        }

        let Ok(frame) = timeout(remaining.min(LAG_CHECK_INTERVAL), body.frame()).await else {
            continue;
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| {
            Problem::bad_request(format!("the body is incomplete: {error}"), "send the whole body")
        })?;
        let data = frame.into_data().unwrap_or_default();
        if buffer.len() + data.len() > length_max {
            return Err(too_large_error());
        }

        // A client that only announces a body reserves nothing. The wait for memory does not count
        // against the client's time.
        if buffer.len() + data.len() > SMALL_BYTES_MAX && permit.is_none() {
            let queued = Instant::now();
            permit = Some(gate.budget.reserve_upload(length_max).await?);
            started += queued.elapsed();
            buffer.reserve_exact(length_max - buffer.len());
        }
        buffer.extend_from_slice(&data);
    }
    Ok((buffer.into(), permit))
}

/// Returns whether a body has used a larger fraction of `time_limit` than it has delivered of
/// `total_bytes`. The first `LAG_MAX` of the `elapsed` time does not count.
fn is_behind_pace(
    received_bytes: usize,
    total_bytes: usize,
    elapsed: Duration,
    time_limit: Duration,
) -> bool {
    // The two fractions are cross-multiplied, which avoids a division.
    let used = elapsed.saturating_sub(LAG_MAX);
    used.as_millis() * total_bytes as u128 > time_limit.as_millis() * received_bytes as u128
}
