//! [`PageBody`]: the JSON of a page of keys, which is streamed in parts so that it can refer to
//! large values instead of copying them.

use crate::http::budget::{SMALL_BYTES_MAX, SharedValue};
use axum::body::{Bytes, HttpBody};
use base64::prelude::{BASE64_STANDARD, Engine};
use holm_runtime::store::page::{Page, PageEntry};
use hyper::body::{Frame, SizeHint};
use serde::Serialize;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

pub(super) struct PageBody(VecDeque<Bytes>);

impl PageBody {
    /// Encodes a page with its cursor `since`. `shared` has the page's large values in order, or is
    /// `None` to omit all values.
    pub(super) fn new(
        page: &Page,
        since: &str,
        shared: Option<Vec<Arc<SharedValue>>>,
        ttl_ms: impl Fn(&str) -> Option<u64>,
    ) -> Self {
        let mut parts = VecDeque::new();
        let mut json = Vec::new();
        let mut shared = shared.map(Vec::into_iter);

        append(&mut json, r#"{"revision":"#, page.revision);
        append(&mut json, r#","since":"#, since);
        append(&mut json, r#","reset":"#, page.reset);
        append(&mut json, r#","more":"#, page.more);

        json.extend(br#","keys":["#);
        for (position, PageEntry { key, revision, value }) in page.keys.iter().enumerate() {
            if position > 0 {
                json.push(b',');
            }
            append(&mut json, r#"{"key":"#, key);
            append(&mut json, r#","revision":"#, revision);

            match (value, &mut shared) {
                (None, _) => append(&mut json, r#","removed":"#, true),
                (Some(_), None) => {}
                (Some(value), Some(shared)) if value.len() > SMALL_BYTES_MAX => {
                    // The value is a part of its own, and its closing quote starts the next part.
                    json.extend(br#","value":""#);
                    parts.push_back(std::mem::replace(&mut json, vec![b'"']).into());
                    parts.push_back(shared.next().expect("one for each large value").base64());
                }
                (Some(value), _) => append_value(&mut json, value),
            }

            if let Some(ttl_ms) = ttl_ms(key) {
                append(&mut json, r#","ttl_ms":"#, ttl_ms);
            }
            json.push(b'}');
        }

        json.extend(b"]}\n");
        parts.push_back(json.into());
        Self(parts)
    }
}

/// Appends `prefix` verbatim, followed by `value` as JSON.
fn append(json: &mut Vec<u8>, prefix: &str, value: impl Serialize) {
    json.extend(prefix.as_bytes());
    serde_json::to_writer(json, &value).expect("strings and numbers are serializable");
}

/// Appends the field `value`. Base64 needs no escapes, so it is encoded in place.
fn append_value(json: &mut Vec<u8>, value: &[u8]) {
    json.extend(br#","value":""#);

    let start = json.len();
    json.resize(start + base64::encoded_len(value.len(), true).expect("values are limited"), 0);
    BASE64_STANDARD.encode_slice(value, &mut json[start..]).expect("the length is exact");
    json.push(b'"');
}

impl HttpBody for PageBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(|part| Ok(Frame::data(part))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|part| part.len() as u64).sum())
    }
}
