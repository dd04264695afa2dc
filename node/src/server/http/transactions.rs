//! The handler of `POST /v1/kv`, which changes several keys atomically.

use super::idempotency::{IdempotencyKey, resolve_key};
use super::input::{self, BodyInput, Query, TTL_MS_MAX};
use super::keys::write_response;
use super::quotas::Reservation;
use super::{App, ClientInfo, KEY_BYTES_MAX, conditions, couriers};
use crate::web::access::Grant;
use crate::web::response::Problem;
use axum::extract::{Extension, RawQuery, State};
use axum::http::HeaderMap;
use axum::response::Response;
use base64ct::{Base64, Encoding};
use bytes::Bytes;
use holm_runtime::handle::ProposeOptions;
use holm_runtime::store::remote::Request;
use holm_runtime::store::{Change, Changed, Put};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

/// `http_changed_keys_max`: the maximum number of keys in one request.
pub(super) const KEYS_MAX: usize = 128;

const BODY_HINT: &str = "send {\"expect\":{KEY:REVISION},\"put\":{KEY:{\"text\":TEXT}},\"delete\":[KEY]}; \
                    use value instead of text for base64; ttl_ms is optional";

/// The JSON request body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeJson {
    #[serde(default)]
    expect: UniqueMap<u64>,
    #[serde(default)]
    put: UniqueMap<StrictObject<PutJson>>,
    #[serde(default)]
    delete: Vec<String>,
}

/// A value to write, given either as `text` or as base64 in `value`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutJson {
    text: Option<String>,
    value: Option<String>,
    ttl_ms: Option<u64>,
}

/// A wrapper that deserializes a struct only from a JSON object. By default, serde also accepts an
/// array of the field values.
struct StrictObject<T>(T);

/// A JSON object deserialized as a map, rejecting duplicate keys.
struct UniqueMap<T>(BTreeMap<String, T>);

/// Handles `POST /v1/kv`: proposes an atomic multi-key change. With `of=NAME`, queues the change
/// for the air-gapped remote cluster `NAME` instead.
pub(super) async fn apply(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
    caller: Option<Extension<ClientInfo>>,
    headers: HeaderMap,
    body: BodyInput,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["claim", "token", "of", "timeout_ms"])?;
    // `fence` makes the change depend on a claim (an exclusive lease) that the client holds.
    let (fence, timeout, key) =
        (query.fence()?, query.timeout()?, IdempotencyKey::from_headers(&headers)?);
    conditions::reject_conditional_headers(&headers)?;
    let change = parse_change(&input::read_body(body)?)?;
    grant.check_names(change.expect.keys().chain(change.put.keys()).chain(&change.delete))?;
    if let Some(name) = query.courier() {
        return couriers::enqueue(&app, name, Request::Change(change), (&query, &headers)).await;
    }
    let client = (caller.map(|Extension(caller)| caller), &headers);
    // The idempotency table stores the reply, which is large if many keys conflict, so reserve the
    // client's quota first.
    let reservation = match Reservation::acquire(&app, client, key.as_ref(), &change.expect).await {
        Ok(reservation) => reservation,
        Err(rejection) => return Ok(*rejection),
    };
    let node = app.node_with_timeout(timeout);
    let key = resolve_key(&node, key.as_ref()).await?;
    let applied = node.change_keys_fenced(fence, &change, ProposeOptions { key, timeout }).await;
    let applied = applied.map_err(|error| Problem::from_write_error(&error))?;
    // Refund the part of the reserved quota that the actual reply does not need.
    reservation.settle(&app, &applied.reply);
    match &applied.reply {
        Changed::Applied { revision } => Ok(write_response(*revision, &applied)),
        Changed::Conflict { revisions } => Err(Problem::conflicts(revisions)),
    }
}

/// Parses the JSON body into a `Change`. Rejects too many keys, keys of invalid length, and keys
/// that are changed twice.
fn parse_change(body: &Bytes) -> Result<Change, Problem> {
    let parsed = serde_json::from_slice(body);
    let StrictObject(ChangeJson { expect, put, delete }) = parsed
        .map_err(|error| Problem::bad_request(format!("invalid body: {error}"), BODY_HINT))?;
    let count = expect.0.len() + put.0.len() + delete.len();
    if count > KEYS_MAX {
        let detail =
            format!("the body has {count} keys, which exceeds http_changed_keys_max = {KEYS_MAX}");
        return Err(
            Problem::too_large(detail, "send several requests").with_limit("http_changed_keys_max")
        );
    }
    for key in expect.0.keys().chain(put.0.keys()).chain(&delete) {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            let detail = format!("a key has {} bytes", key.len());
            return Err(Problem::bad_request(detail, format!("use 1 to {KEY_BYTES_MAX} bytes")));
        }
    }
    let delete_count = delete.len();
    let delete: BTreeSet<_> = delete.into_iter().collect();
    if delete.len() < delete_count || delete.iter().any(|key| put.0.contains_key(key)) {
        let detail = "a key is changed twice";
        return Err(Problem::bad_request(detail, "list each key only once in put and delete"));
    }
    let put = put.0.into_iter().map(|(key, StrictObject(value))| {
        let value = value
            .into_put()
            .map_err(|reason| Problem::bad_request(format!("{key}: {reason}"), BODY_HINT));
        value.map(|value| (key, value))
    });
    Ok(Change { expect: expect.0, put: put.collect::<Result<_, _>>()?, delete })
}

impl PutJson {
    /// Decodes the value and validates its TTL.
    fn into_put(self) -> Result<Put, String> {
        let value = match (self.text, self.value) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(value)) => {
                Base64::decode_vec(&value).map_err(|_| "value is not valid padded base64")?
            }
            _ => return Err("expected exactly one of text and value".into()),
        };
        if self.ttl_ms.is_some_and(|ttl| !(1..=TTL_MS_MAX).contains(&ttl)) {
            return Err(format!("ttl_ms must be from 1 to {TTL_MS_MAX}"));
        }
        Ok(Put { value: value.into(), ttl_ms: self.ttl_ms })
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for StrictObject<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct StrictObjectVisitor<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for StrictObjectVisitor<T> {
            type Value = StrictObject<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<StrictObject<T>, A::Error> {
                T::deserialize(MapAccessDeserializer::new(fields)).map(StrictObject)
            }
        }

        deserializer.deserialize_map(StrictObjectVisitor(PhantomData))
    }
}

impl<T> Default for UniqueMap<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for UniqueMap<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct UniqueMapVisitor<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for UniqueMapVisitor<T> {
            type Value = UniqueMap<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<UniqueMap<T>, A::Error> {
                let mut entries = BTreeMap::new();
                while let Some((key, value)) = map.next_entry::<String, T>()? {
                    if entries.contains_key(&key) {
                        return Err(A::Error::custom(format!("`{key}` appears twice")));
                    }
                    entries.insert(key, value);
                }
                Ok(UniqueMap(entries))
            }
        }

        deserializer.deserialize_map(UniqueMapVisitor(PhantomData))
    }
}
