//! Explains why keys are missing from an export or from the imported keys.

use crate::http::input::{PathInput, Query};
use crate::http::{App, NAME_BYTES_MAX, input};
use crate::web::access::Grant;
use crate::web::response::{Problem, json_response};
use axum::extract::{Extension, RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_runtime::courier::{CourierError, Summary};
use holm_runtime::store::Store;
use serde::{Deserialize, Serialize};
use std::ops::Bound::Included;

/// A courier's status, and the keys that its exports omit.
#[derive(Serialize, Deserialize)]
pub struct CourierDetails {
    /// The courier's settings and status.
    #[serde(flatten)]
    pub summary: Summary,
    /// The number of keys under the exported prefixes that have a TTL.
    pub ttl_keys: u64,
    /// The first of the keys with a TTL, as an example of the keys that are never exported.
    pub first_ttl_key: Option<String>,
    /// The exported prefixes under which this cluster has no keys of its own.
    pub empty_prefixes: Vec<EmptyPrefix>,
}

/// An exported prefix under which this cluster has no keys of its own.
#[derive(Serialize, Deserialize)]
pub struct EmptyPrefix {
    /// The prefix, as in the courier's settings.
    pub prefix: String,
    /// Another courier that has imported keys under the prefix.
    pub imported_from: Option<String>,
}

/// Handles `GET /v1/couriers/{name}`: returns the status of a courier (a file-based link to an
/// air-gapped remote cluster), and the keys that its exports omit.
pub(in crate::http) async fn read(
    State(app): State<App>,
    path: PathInput,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<Response, Problem> {
    let name = input::path_name(path, NAME_BYTES_MAX)?;
    let options = Query::parse(query.as_deref(), &Query::READ_PARAMS)?.read_options()?;

    let store = app.read(options, Store::clone).await?.value;
    let epoch = app.node.system().epoch();

    // Counting the keys with a TTL scans all exported keys.
    let details = tokio::task::spawn_blocking(move || inspect(&store, name, epoch, &grant)).await;
    Ok(json_response(StatusCode::OK, &details.map_err(|error| Problem::unexpected(&error))??))
}

/// Finds out what the exports to the remote cluster `name` omit: keys with a TTL, and exported
/// prefixes under which this cluster has no keys of its own. `epoch` is the id of this cluster's
/// history.
fn inspect(
    store: &Store,
    name: String,
    epoch: u64,
    grant: &Grant,
) -> Result<CourierDetails, CourierError> {
    // The response must not name couriers that the client's token does not allow.
    let mut others = store.couriers().list(epoch);
    others.retain(|courier| grant.allows_courier(&courier.name));
    let position = others.iter().position(|courier| courier.name == name);
    let summary = others.remove(position.ok_or(CourierError::NoSuchCourier { name })?);

    let own_keys = store.keys_of(None)?;
    let mut empty_prefixes = Vec::new();
    let mut ttl_keys = 0;
    let mut first_ttl_key = None;
    for prefix in summary.terms.exported_prefixes() {
        let keys = own_keys.rows(Included(prefix)).map(|(key, ..)| key);
        let mut keys = keys.take_while(|key| key.starts_with(prefix)).peekable();
        if keys.peek().is_none() {
            let source = others.iter().find(|other| has_imported_keys(store, &other.name, prefix));
            let imported_from = source.map(|other| other.name.clone());
            empty_prefixes.push(EmptyPrefix { prefix: prefix.to_owned(), imported_from });
        }

        for key in keys.filter(|key| own_keys.has_expiry(key)) {
            ttl_keys += 1;
            first_ttl_key.get_or_insert_with(|| key.to_owned());
        }
    }
    Ok(CourierDetails { summary, ttl_keys, first_ttl_key, empty_prefixes })
}

/// Returns whether any key imported from the remote cluster `courier` starts with `prefix`.
fn has_imported_keys(store: &Store, courier: &str, prefix: &str) -> bool {
    let Ok(keys) = store.keys_of(Some(courier)) else { return false };
    keys.rows(Included(prefix)).next().is_some_and(|(key, ..)| key.starts_with(prefix))
}

/// Returns the 404 error for a missing `key`. If `courier` names a remote cluster, the error
/// explains why the key is not among those imported from there.
pub(in crate::http) fn missing_key(store: &Store, courier: Option<&str>, key: &str) -> Problem {
    let Some(name) = courier else { return Problem::no_such_key(key) };
    let courier = match store.couriers().get(name) {
        Ok(courier) => courier,
        Err(error) => return error.into(),
    };

    // `remote_gives` returns the prefixes that the remote cluster exports, if they are known.
    let is_exported = |prefixes: &[String]| prefixes.iter().any(|prefix| key.starts_with(prefix));
    let is_covered = courier.has_imported() && courier.remote_gives().is_none_or(is_exported);
    let (detail, hint) = if !courier.has_imported() {
        (
            format!("no bundle from `{name}` has been imported yet"),
            "export a bundle there, and run `holm courier import` here",
        )
    } else if is_covered {
        (
            format!("the keys imported from `{name}` do not include `{key}`"),
            "import a newer bundle; keys with a TTL are never exported",
        )
    } else {
        (
            format!("`{name}` does not export `{key}`"),
            "add the key's prefix to --gives there; --accepts allows writes, but not reads",
        )
    };
    Problem::new(StatusCode::NOT_FOUND, "no such key", detail, hint)
        .with_field("covered", is_covered)
}
