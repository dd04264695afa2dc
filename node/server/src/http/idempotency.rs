//! Idempotency keys: [`IdempotencyKey`] parses the `Idempotency-Key` header, and
//! [`IdempotentOperation`] deduplicates operations that are not a single command, such as a
//! leadership transfer.
//!
//! For such an operation, the cluster stores a record of the first attempt and of its response, for
//! the retention time of idempotency keys.

use super::IDEMPOTENCY_KEY_BYTES_MAX;
use crate::http::headers::{CommonHeaders, Header};
use crate::web::response::{Problem, json_response};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use holm_runtime::cluster::error::Error;
use holm_runtime::handle::Handle;
use holm_state::digest;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A request's idempotency key. The quoted form of the IETF draft and the unquoted form denote the
/// same key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IdempotencyKey {
    bare: Bytes,
}

impl IdempotencyKey {
    /// Parses the `Idempotency-Key` header, if present. Rejects a repeated header, and a key that
    /// is empty, too long or not visible ASCII.
    pub(super) fn from_headers(headers: &CommonHeaders) -> Result<Option<Self>, Problem> {
        let mut values = headers.get_all(Header::IdempotencyKey);
        let Some(value) = values.next() else { return Ok(None) };

        let raw = value.as_bytes();
        let bare = unquote(raw).map_or_else(|| Bytes::copy_from_slice(raw), Bytes::from);

        let is_valid = (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&bare.len())
            && bare.iter().all(u8::is_ascii_graphic);
        if !is_valid || values.next().is_some() {
            return Err(Problem::bad_request(
                "the Idempotency-Key is malformed",
                format!(
                    "send one key of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"
                ),
            ));
        }
        Ok(Some(Self { bare }))
    }

    /// Returns the key without quotes.
    pub(super) fn into_bare(self) -> Bytes {
        self.bare
    }

    /// Like [`into_bare`](Self::into_bare), without consuming the key.
    pub(super) const fn bare(&self) -> &Bytes {
        &self.bare
    }

    /// Returns a 64-bit hash of the idempotency key. The hash identifies the client that requests a
    /// claim (an exclusive lease), so that its retries are recognized.
    pub(super) fn claimant_id(&self) -> u64 {
        let hash = digest::hash_parts(&[b"holm claimant", &self.bare]);
        u64::from_le_bytes(*hash.first_chunk().expect("a hash is longer"))
    }
}

/// Unquotes a structured-field string (RFC 9651, section 3.3.3). Returns `None` if the input is not
/// a non-empty quoted string.
fn unquote(raw: &[u8]) -> Option<Vec<u8>> {
    let inner = raw.strip_prefix(b"\"")?.strip_suffix(b"\"").filter(|inner| !inner.is_empty())?;

    let mut bare = Vec::with_capacity(inner.len());
    let mut bytes = inner.iter();
    while let Some(byte) = bytes.next() {
        bare.push(match byte {
            b'"' => return None,
            b'\\' => *bytes.next().filter(|escaped| b"\"\\".contains(escaped))?,
            other => *other,
        });
    }
    Some(bare)
}

/// The prefix of the record that stores an operation's first attempt.
const ATTEMPT_PREFIX: &[u8] = b"begun";
/// The prefix of the record that stores a response. The rest of the record's name is the
/// idempotency key.
const RESPONSE_PREFIX: &[u8] = b"answered";

/// A multi-step operation that takes effect at most once per idempotency key.
pub(super) struct IdempotentOperation<'a> {
    node: &'a Handle,
    /// The idempotency key. If `None`, the request is never treated as a retry.
    key: Option<Bytes>,
    pub(super) attempt: Attempt,
}

/// The state of earlier attempts with the same idempotency key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// There was no earlier attempt.
    First,
    /// An earlier attempt may have taken effect. `baseline` is the state that the first attempt
    /// recorded before it started, such as the leader's id.
    Retry { baseline: u64 },
    /// An earlier attempt completed with this response body.
    Completed(Value),
}

/// The record of an attempt, committed before the operation starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct AttemptRecord {
    /// A hash of the request, which detects reuse of the key for a different request.
    request: [u8; 32],
    baseline: u64,
    /// A random number that distinguishes concurrent attempts.
    nonce: u64,
}

impl<'a> IdempotentOperation<'a> {
    /// Starts an attempt at the operation that `request` describes, and determines whether the
    /// attempt is a retry. Without an idempotency key, every attempt counts as the first.
    ///
    /// `baseline` reads the state that the operation will change, such as the leader's id. The
    /// first attempt commits a record with that value. A retry gets the recorded value, which the
    /// caller compares with the current state to find out whether the operation has taken effect.
    /// Fails with 422 if the key was used for a different `request`.
    pub(super) async fn begin(
        node: &'a Handle,
        key: Option<IdempotencyKey>,
        request: &[&[u8]],
        baseline: impl Future<Output = Result<u64, Error>>,
    ) -> Result<Self, Problem> {
        let Some(key) = key.map(IdempotencyKey::into_bare) else {
            return Ok(Self { node, key: None, attempt: Attempt::First });
        };

        // The operation has not started until the record is committed, so an error here is safe to
        // retry.
        let retryable = |error: Error| Problem::from_read_error(&error);
        let baseline = baseline.await.map_err(retryable)?;
        let own_record =
            AttemptRecord { request: digest::hash_parts(request), baseline, nonce: node.random() };
        let record_bytes = postcard::to_stdvec(&own_record).expect("numbers are always encodable");

        // `stored` is the first record committed under this key. The random nonce makes `stored`
        // equal to `own_record` only if this attempt was the first.
        let stored = match node.put_record_if_absent(&[ATTEMPT_PREFIX, &key], &record_bytes).await {
            // There is no disk space for the record. Continue without idempotency, so that
            // operations that need no local space, such as a transfer, still work.
            Err(Error::DiskFull) => return Ok(Self { node, key: None, attempt: Attempt::First }),
            stored => stored.map_err(retryable)?,
        };

        let attempt = match postcard::from_bytes(&stored) {
            Ok(stored) if own_record == stored => Attempt::First,
            Ok(AttemptRecord { request, baseline, .. }) if request == own_record.request => {
                // This is a retry. Only an attempt that completed has stored a response.
                Self::stored_response(node, &key)
                    .map_or(Attempt::Retry { baseline }, Attempt::Completed)
            }
            // The first record belongs to a different request.
            _ => return Err(Problem::from_write_error(&Error::KeyReused)),
        };
        Ok(Self { node, key: Some(key), attempt })
    }

    /// Returns the response body that an earlier attempt stored under the idempotency `key`, or
    /// `None` if there is none that this member can decrypt.
    fn stored_response(node: &Handle, key: &Bytes) -> Option<Value> {
        let encrypted = node.record(&[RESPONSE_PREFIX, key])?;
        let json = node.decrypt_record(key, &encrypted)?;
        serde_json::from_slice(&json).ok()
    }

    /// Stores `body`, encrypted, for later retries, and returns it as a 200 response.
    pub(super) async fn complete(self, body: &Value) -> Response {
        if let Some(key) = &self.key
            && !matches!(self.attempt, Attempt::Completed(_))
        {
            // If storing the response fails, a retry instead compares the current state with the
            // state that the first attempt recorded.
            let encrypted = self.node.encrypt_record(key, body.to_string().as_bytes());
            let _ = self.node.put_record_if_absent(&[RESPONSE_PREFIX, key], &encrypted).await;
        }
        json_response(StatusCode::OK, body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_and_bare_keys_are_equal() {
        for (raw, bare) in [
            ("a", Some("a")),
            ("\"a\"", Some("a")),
            ("\"a\\\"b\\\\\"", Some("a\"b\\")),
            // These are not quoted strings, but they are valid keys.
            ("\"", Some("\"")),
            ("\"\"", Some("\"\"")),
            ("\"a\"b\"", Some("\"a\"b\"")),
            ("\"a\\\"", Some("\"a\\\"")),
            ("a\"", Some("a\"")),
            ("\"a b\"", None),
            ("", None),
        ] {
            let mut headers = CommonHeaders::default();
            headers.append(Header::IdempotencyKey, raw.parse().unwrap());
            let key = IdempotencyKey::from_headers(&headers).ok().flatten();
            assert_eq!(key.map(|key| key.bare), bare.map(Bytes::from), "{raw}");
        }
    }
}
