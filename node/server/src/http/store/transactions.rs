//! The handlers that change several keys atomically: `POST /v1/kv`, and `DELETE /v1/kv`, which
//! deletes keys by prefix.

use super::couriers;
use super::keys::WriteResponse;
use crate::http::headers::CommonHeaders;
use crate::http::idempotency::IdempotencyKey;
use crate::http::input::{BodyInput, Query, TTL_MS_MAX};
use crate::http::quotas::Reservation;
use crate::http::{App, ClientInfo, KEY_BYTES_MAX, conditions, input};
use crate::json::from_json;
use crate::limits::HttpLimit;
use crate::web::access::Grant;
use crate::web::response::Problem;
use axum::extract::{Extension, RawQuery, State};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use holm_runtime::handle::ProposeOptions;
use holm_runtime::store::remote::Request;
use holm_runtime::store::{Change, Changed, Put, Store, Transaction};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::ops::Bound::Included;

/// `http_changed_keys_max`: the maximum number of keys in one request.
pub const KEYS_MAX: usize = 128;

const BODY_HINT: &str = "send {\"expect\":{KEY:REVISION},\"put\":{KEY:{\"text\":TEXT}},\"delete\":[KEY]}; \
                    use value instead of text for base64; ttl_ms is optional; \
                    \"delete_prefixes\":[PREFIX] deletes keys by prefix";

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
    #[serde(default)]
    delete_prefixes: BTreeSet<String>,
}

/// A value to write, given either as `text` or as base64 in `value`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutJson {
    text: Option<String>,
    value: Option<String>,
    ttl_ms: Option<u64>,
    #[serde(default)]
    keep_ttl: bool,
}

/// A wrapper that deserializes a struct only from a JSON object. By default, serde also accepts an
/// array of the field values.
struct StrictObject<T>(T);

/// A JSON object deserialized as a map, rejecting duplicate keys.
struct UniqueMap<T>(BTreeMap<String, T>);

/// Handles `POST /v1/kv`: proposes an atomic multi-key change. With `of=NAME`, queues the change
/// for the air-gapped remote cluster `NAME` instead.
pub(crate) async fn apply(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
    caller: Option<Extension<ClientInfo>>,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["all", "claim", "token", "of", "timeout_ms"])?;
    let transaction = parse_transaction(&input::read_body(body)?)?;
    submit(&app, transaction, caller, &grant, &query, &headers).await
}

/// Handles `DELETE /v1/kv`: atomically deletes all keys that start with `prefix`.
pub(crate) async fn delete(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
    caller: Option<Extension<ClientInfo>>,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let allowed_params = ["prefix", "all", "claim", "token", "of", "timeout_ms"];
    let query = Query::parse(query.as_deref(), &allowed_params)?;
    input::require_empty_body(body)?;

    let transaction = Transaction::delete_prefix(query.prefix()?);
    submit(&app, transaction, caller, &grant, &query, &headers).await
}

/// Checks a transaction against the client's permissions, proposes it, and builds the response.
/// With `of=NAME`, queues the transaction for the remote cluster `NAME` instead.
async fn submit(
    app: &App,
    transaction: Transaction,
    caller: Option<Extension<ClientInfo>>,
    grant: &Grant,
    query: &Query,
    headers: &CommonHeaders,
) -> Result<Response, Problem> {
    // `fence` makes the change depend on a claim (an exclusive lease) that the client holds.
    let fence = query.fence()?;
    let timeout = query.timeout()?;
    let key = IdempotencyKey::from_headers(headers)?;
    conditions::reject_conditional_headers(headers)?;

    // An unset shell variable yields an empty prefix, so deleting all keys needs a confirmation.
    if transaction.delete_prefixes.contains("") && !query.flag("all")? {
        let hint = "specify a prefix, or add all=true to delete all keys";
        return Err(Problem::bad_request("the prefix to delete is empty", hint));
    }

    let Change { expect, put, delete } = &transaction.change;
    grant.check_names(expect.keys().chain(put.keys()).chain(delete))?;
    grant.check_names(&transaction.delete_prefixes)?;

    // A courier (a file-based link to a remote cluster) carries only plain writes and deletions.
    let deletes_prefixes = !transaction.delete_prefixes.is_empty();
    if deletes_prefixes {
        query.reject_courier("a prefix deletion")?;
    } else if !transaction.keep_ttl.is_empty() {
        query.reject_courier("keep_ttl")?;
    }
    if let Some(name) = query.courier() {
        let request = Request::Change(transaction.change);
        return couriers::enqueue(app, name, request, query, headers).await;
    }

    // The idempotency table stores the reply, which is large if many keys conflict, so reserve the
    // client's quota first.
    let caller = caller.map(|Extension(caller)| caller);
    let reservation = match Reservation::acquire(app, caller, key.as_ref(), expect).await {
        Ok(reservation) => reservation,
        Err(rejection) => return Ok(*rejection),
    };

    let node = app.store_with_timeout(timeout);
    let key = key.map(IdempotencyKey::into_bare);
    let applied = node.transact(&transaction, fence, ProposeOptions { key, timeout }).await;
    let applied = applied.map_err(|error| Problem::from_write_error(&error))?;

    // Refund the part of the reserved quota that the actual reply does not need.
    reservation.settle(app, &applied.reply.changed);

    let mut response = match &applied.reply.changed {
        Changed::Applied { revision } => WriteResponse::new(*revision, &applied),
        Changed::Conflict { revisions } => return Err(Problem::conflicts(revisions)),
    };
    response.deleted = deletes_prefixes.then_some(applied.reply.deleted);
    response.warning = mistaken_prefix_warning(app, grant, &transaction.change).await;
    Ok(response.into_response())
}

/// Returns a warning if `change` deleted a key that looks like a prefix, such as `config/` or
/// `config/*`, and keys with that prefix remain. Such a name is a valid key, so the change is not
/// rejected.
async fn mistaken_prefix_warning(app: &App, grant: &Grant, change: &Change) -> Option<String> {
    // The warning reveals that keys exist, so it is limited to the prefixes that the token allows.
    let names = change.delete.iter().filter(|name| name.ends_with(['/', '*']));
    let names = names.filter(|name| grant.allows_name(name.trim_end_matches('*')));
    let names: Vec<_> = names.cloned().collect();
    if names.is_empty() {
        return None;
    }

    let find_name = move |store: &Store| {
        let keys = store.keys_of(None).ok()?;
        names.into_iter().find(|name| {
            let prefix = name.trim_end_matches('*');
            keys.rows(Included(prefix)).next().is_some_and(|(key, ..)| key.starts_with(prefix))
        })
    };
    let name = app.store().read_local(find_name).await.ok()?.value?;

    let prefix = name.trim_end_matches('*');
    Some(format!(
        "delete matches only the exact key `{name}`, so the keys that start with `{prefix}` were \
         not deleted; use delete_prefixes to delete them"
    ))
}

/// Parses the JSON body. Rejects too many keys, keys of invalid length, and keys that are changed
/// twice.
pub(crate) fn parse_transaction(body: &Bytes) -> Result<Transaction, Problem> {
    let StrictObject(json) = from_json(body)
        .map_err(|error| Problem::bad_request(format!("invalid body: {error}"), BODY_HINT))?;
    let ChangeJson { expect: UniqueMap(expect), put: UniqueMap(put), delete, delete_prefixes } =
        json;

    let count = expect.len() + put.len() + delete.len() + delete_prefixes.len();
    if count > KEYS_MAX {
        let detail =
            format!("the body has {count} keys, which exceeds http_changed_keys_max = {KEYS_MAX}");
        return Err(
            Problem::too_large(detail, "send several requests").with_limit(HttpLimit::ChangedKeys)
        );
    }

    // Unlike a key, a prefix may be empty.
    let prefixes = delete_prefixes.iter().filter(|prefix| !prefix.is_empty());
    for key in expect.keys().chain(put.keys()).chain(&delete).chain(prefixes) {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            let detail = format!("a key has {} bytes", key.len());
            return Err(Problem::bad_request(detail, format!("use 1 to {KEY_BYTES_MAX} bytes")));
        }
    }

    let delete_count = delete.len();
    let delete: BTreeSet<_> = delete.into_iter().collect();
    if delete.len() < delete_count || delete.iter().any(|key| put.contains_key(key)) {
        let detail = "a key is changed twice";
        return Err(Problem::bad_request(detail, "list each key only once in put and delete"));
    }

    let mut transaction = Transaction::from(Change { expect, put: [].into(), delete });
    transaction.delete_prefixes = delete_prefixes;
    for (key, StrictObject(json)) in put {
        if json.keep_ttl {
            transaction.keep_ttl.insert(key.clone());
        }
        let invalid = |reason| Problem::bad_request(format!("{key}: {reason}"), BODY_HINT);
        let put = json.into_put().map_err(invalid)?;
        transaction.change.put.insert(key, put);
    }
    Ok(transaction)
}

impl PutJson {
    /// Decodes the value and validates its TTL.
    fn into_put(self) -> Result<Put, String> {
        let value = match (self.text, self.value) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(value)) => {
                BASE64_STANDARD.decode(&value).map_err(|_| "value is not valid padded base64")?
            }
            _ => return Err("expected exactly one of text and value".into()),
        };

        if self.ttl_ms.is_some_and(|ttl| !(1..=TTL_MS_MAX).contains(&ttl)) {
            return Err(format!("ttl_ms must be from 1 to {TTL_MS_MAX}"));
        }
        if self.keep_ttl && self.ttl_ms.is_some() {
            return Err("expected at most one of ttl_ms and keep_ttl".into());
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
