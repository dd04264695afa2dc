//! `POST /v1/kv`: changes several keys, or none.

use super::couriers::requests;
use super::idempotency::{Key, resolved};
use super::input::{self, BodyInput, Query, TTL_MS_MAX};
use super::keys::changed;
use super::shares::Reservation;
use super::{App, Caller, KEY_BYTES_MAX, conditions};
use crate::web::answer::Problem;
use axum::extract::{Extension, RawQuery, State};
use axum::http::HeaderMap;
use axum::response::Response;
use base64ct::{Base64, Encoding};
use bytes::Bytes;
use holm_runtime::node::ProposeOptions;
use holm_runtime::state::store::remote::Request;
use holm_runtime::state::store::{Change, Changed, Put};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

/// `http_changed_keys_max`: the most keys in one request.
pub(super) const KEYS_MAX: usize = 128;

const FORM: &str = "send {\"expect\":{KEY:REVISION},\"put\":{KEY:{\"text\":TEXT}},\"delete\":[KEY]}; \
                    instead of text, value takes base64; ttl_ms is optional";

/// The body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeJson {
    #[serde(default)]
    expect: Named<u64>,
    #[serde(default)]
    put: Named<Object<Value>>,
    #[serde(default)]
    delete: Vec<String>,
}

/// A value as text or in base64.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Value {
    text: Option<String>,
    value: Option<String>,
    ttl_ms: Option<u64>,
}

/// Fields by name. serde alone would also accept an array of their values.
struct Object<T>(T);

/// An object in which no name appears twice.
struct Named<T>(BTreeMap<String, T>);

pub(super) async fn apply(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    caller: Option<Extension<Caller>>,
    headers: HeaderMap,
    body: BodyInput,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["claim", "token", "of", "timeout_ms"])?;
    let (fence, timeout, key) = (query.fence()?, query.timeout()?, Key::of(&headers)?);
    conditions::refuse(&headers)?;
    let change = read(&input::value(body)?)?;
    if let Some(name) = query.of() {
        return requests::make(&app, name, Request::Change(change), (&query, &headers)).await;
    }
    let client = (caller.map(|Extension(caller)| caller), &headers);
    let reservation = match Reservation::of(&app, client, key.as_ref(), &change.expect).await {
        Ok(reservation) => reservation,
        Err(refusal) => return Ok(*refusal),
    };
    let node = app.waiting(timeout);
    let key = resolved(&node, key.as_ref()).await?;
    let applied = node.change_fenced(fence, &change, ProposeOptions { key, timeout }).await;
    let applied = applied.map_err(|error| Problem::of_write(&error))?;
    reservation.settle(&app, &applied.reply);
    match &applied.reply {
        Changed::Applied { revision } => Ok(changed(*revision, &applied)),
        Changed::Conflict { revisions } => Err(Problem::conflicts(revisions)),
    }
}

fn read(body: &Bytes) -> Result<Change, Problem> {
    let asked = serde_json::from_slice(body);
    let Object(ChangeJson { expect, put, delete }) =
        asked.map_err(|error| Problem::bad_request(format!("the body: {error}"), FORM))?;
    let count = expect.0.len() + put.0.len() + delete.len();
    if count > KEYS_MAX {
        let detail = format!("the body names {count} keys, and http_changed_keys_max = {KEYS_MAX}");
        return Err(
            Problem::too_large(detail, "send several requests").of_limit("http_changed_keys_max")
        );
    }
    for key in expect.0.keys().chain(put.0.keys()).chain(&delete) {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            let detail = format!("a key has {} bytes", key.len());
            return Err(Problem::bad_request(detail, format!("use 1 to {KEY_BYTES_MAX} bytes")));
        }
    }
    let named = delete.len();
    let delete: BTreeSet<_> = delete.into_iter().collect();
    if delete.len() < named || delete.iter().any(|key| put.0.contains_key(key)) {
        let detail = "a key is to be changed twice";
        return Err(Problem::bad_request(detail, "name each key once in put and delete"));
    }
    let put = put.0.into_iter().map(|(key, Object(value))| {
        let value = value.read().map_err(|why| Problem::bad_request(format!("{key}: {why}"), FORM));
        value.map(|value| (key, value))
    });
    Ok(Change { expect: expect.0, put: put.collect::<Result<_, _>>()?, delete })
}

impl Value {
    fn read(self) -> Result<Put, String> {
        let value = match (self.text, self.value) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(value)) => {
                Base64::decode_vec(&value).map_err(|_| "value is not base64, with padding")?
            }
            _ => return Err("it needs text or value, and not both".into()),
        };
        if self.ttl_ms.is_some_and(|ttl| !(1..=TTL_MS_MAX).contains(&ttl)) {
            return Err(format!("ttl_ms must be from 1 to {TTL_MS_MAX}"));
        }
        Ok(Put { value: value.into(), ttl_ms: self.ttl_ms })
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for Fields<T> {
            type Value = Object<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Object<T>, A::Error> {
                T::deserialize(MapAccessDeserializer::new(fields)).map(Object)
            }
        }

        deserializer.deserialize_map(Fields(PhantomData))
    }
}

impl<T> Default for Named<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Named<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Names<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for Names<T> {
            type Value = Named<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Named<T>, A::Error> {
                let mut named = BTreeMap::new();
                while let Some((key, value)) = map.next_entry::<String, T>()? {
                    if named.contains_key(&key) {
                        return Err(A::Error::custom(format!("`{key}` stands twice")));
                    }
                    named.insert(key, value);
                }
                Ok(Named(named))
            }
        }

        deserializer.deserialize_map(Names(PhantomData))
    }
}
