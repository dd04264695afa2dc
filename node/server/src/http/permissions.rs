//! Authorization: decides which requests a token's [`Grant`] allows.
//!
//! The OpenAPI document gives the role that each operation requires. A token with prefixes, and a
//! token with the role `courier`, may use only the operations that [`prefix_rule`] and
//! [`courier_rule`] list. A new route is therefore closed to these tokens until it is added here.

use super::input::decode_component;
use crate::web::access::{Grant, Role, TokenRole};
use crate::web::response::Problem;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use holm_runtime::courier::CourierError;
use holm_runtime::handle::Node;
use holm_runtime::store::remote::RemoteReply;
use holm_runtime::store::{Changed, Store, remote};
use holm_transport::PublicKey;
use percent_encoding::percent_decode_str;
use std::borrow::Cow;

/// The maximum number of prefixes that an error message lists.
const LISTED_PREFIXES_MAX: usize = 8;

/// How an operation treats a token with prefixes or with the role `courier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    Denied,
    /// The response names no keys, counters, claims or couriers.
    Allowed,
    /// The name in the path must be within the token's limits.
    NameInPath,
    /// The handler receives the [`Grant`], and checks the request or filters the response.
    Handler,
}

/// Returns the rule for a token with prefixes. The token also needs the operation's role.
fn prefix_rule(method: &str, route: &str) -> Rule {
    match (method, route) {
        ("GET" | "PUT" | "PATCH" | "DELETE", "/v1/kv/{key}")
        | ("GET" | "POST" | "DELETE", "/v1/counters/{name}")
        | ("GET" | "PUT" | "DELETE", "/v1/claims/{key}")
        | ("GET", "/v1/rendezvous/{key}") => Rule::NameInPath,
        ("GET" | "POST" | "DELETE", "/v1/kv")
        | ("GET" | "DELETE", "/v1/counters")
        | ("GET", "/v1/claims")
        | ("GET", "/v1/couriers/{name}/requests/{number}") => Rule::Handler,
        ("GET", "/v1/status" | "/v1/cluster" | "/v1/history" | "/v1/members")
        | ("GET", "/health/ready" | "/openapi.json") => Rule::Allowed,
        _ => Rule::Denied,
    }
}

/// Returns the rule for the role `courier`, which has only the operations that `holm courier
/// export` and `import` use.
fn courier_rule(method: &str, route: &str) -> Rule {
    match (method, route) {
        ("GET", "/v1/couriers/{name}" | "/v1/couriers/{name}/bundle")
        | ("GET", "/v1/couriers/{name}/requests") => Rule::NameInPath,
        ("GET", "/v1/couriers") | ("POST", "/v1/bundles/packed" | "/v1/bundles/pieces") => {
            Rule::Handler
        }
        _ => Rule::Denied,
    }
}

/// Checks that `grant` allows a request to `route`, the pattern of an operation that requires the
/// role `required`.
pub(super) fn authorize(
    grant: &Grant,
    request: &Request,
    route: &str,
    required: Role,
) -> Result<(), Problem> {
    let method = if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
    let role = grant.role();
    let path = request.uri().path();

    // The role `courier` only exports to and imports from remote clusters. It includes no other
    // role, and has its own list of operations.
    if role == TokenRole::Courier {
        return match courier_rule(method, route) {
            Rule::Denied => Err(role_error(role, required, "")),
            Rule::NameInPath => grant.check_courier(&name_in_path(route, path)),
            Rule::Allowed | Rule::Handler => Ok(()),
        };
    }

    if !grant.includes(required) {
        let is_for_couriers = courier_rule(method, route) != Rule::Denied;
        return Err(role_error(role, required, if is_for_couriers { " or courier" } else { "" }));
    }

    // The remaining checks concern only a token that is limited to key prefixes.
    if grant.prefixes().is_none() {
        return Ok(());
    }
    match prefix_rule(method, route) {
        Rule::Denied => return Err(grant.prefix_error(&format!("{method} {route}"))),
        Rule::NameInPath => grant.check_name(&name_in_path(route, path))?,
        Rule::Allowed | Rule::Handler => {}
    }

    check_claim_parameter(grant, request.uri().query().unwrap_or(""))
}

/// Fails with 403 if the `claim` parameter in `query` names a key that `grant` does not allow. The
/// parameter makes a write depend on a lease on that key, which would reveal its fencing token.
fn check_claim_parameter(grant: &Grant, query: &str) -> Result<(), Problem> {
    for param in query.split('&') {
        let (name, value) = param.split_once('=').unwrap_or((param, ""));
        if decode_component(name)? == "claim" {
            grant.check_name(&decode_component(value)?)?;
        }
    }
    Ok(())
}

/// Returns the decoded value of the first parameter of `route` in `path`. A parameter at the end of
/// the route takes the rest of the path, including slashes.
pub(super) fn name_in_path<'a>(route: &str, path: &'a str) -> Cow<'a, str> {
    let (before, parameter) = route.split_once('{').unwrap_or((route, ""));
    let rest = path.strip_prefix(before).unwrap_or("");
    let name = if parameter.contains('/') { rest.split('/').next().unwrap_or("") } else { rest };

    // The handler rejects a name that is not UTF-8.
    percent_decode_str(name).decode_utf8_lossy()
}

impl Grant {
    /// Fails with 403 unless the key, counter or claim `name`, and so every name that starts with
    /// `name`, is within the token's prefixes.
    pub(super) fn check_name(&self, name: &str) -> Result<(), Problem> {
        match name {
            _ if self.allows_name(name) => Ok(()),
            "" => Err(self.prefix_error("all keys")),
            _ => Err(self.prefix_error(&format!("`{name}`"))),
        }
    }

    /// Like [`Self::check_name`], for each of `names`.
    pub(super) fn check_names<'a>(
        &self,
        names: impl IntoIterator<Item = &'a String>,
    ) -> Result<(), Problem> {
        for name in names {
            self.check_name(name)?;
        }
        Ok(())
    }

    /// Fails with 403 if a remote cluster's reply names a key outside the token's prefixes. The
    /// error does not name that key.
    pub(super) fn check_remote_reply(&self, reply: &RemoteReply) -> Result<(), Problem> {
        let is_allowed = match reply {
            RemoteReply::Written { key, .. } | RemoteReply::Forbidden { key } => {
                self.allows_name(key)
            }
            RemoteReply::Changed { changed: Changed::Conflict { revisions }, .. } => {
                revisions.keys().all(|key| self.allows_name(key))
            }
            RemoteReply::Changed { changed: Changed::Applied { .. }, .. } => true,
        };
        if is_allowed { Ok(()) } else { Err(self.prefix_error("the keys of this request")) }
    }

    /// Like [`Self::check_remote_reply`], for the keys that a queued request changes.
    pub(super) fn check_remote_request(&self, request: &remote::Request) -> Result<(), Problem> {
        let (put, delete) = request.keys();
        let is_allowed = put.iter().chain(&delete).all(|key| self.allows_name(key));
        if is_allowed { Ok(()) } else { Err(self.prefix_error("the keys of this request")) }
    }

    /// Returns the allowed parts of a listing of `prefix`, as sorted and disjoint prefixes. Fails
    /// with 403 if no part is allowed.
    pub(super) fn narrow(&self, prefix: &str) -> Result<Vec<String>, Problem> {
        let prefixes = self.prefixes_within(prefix);
        if prefixes.is_empty() {
            return Err(self.prefix_error(&format!("the prefix `{prefix}`")));
        }
        Ok(prefixes)
    }

    /// Fails with 403 if the token is limited to couriers other than `name`.
    fn check_courier(&self, name: &str) -> Result<(), Problem> {
        if self.allows_courier(name) { Ok(()) } else { Err(self.courier_error()) }
    }

    /// Fails with 403 if the token is limited to certain couriers (links to remote clusters), and
    /// none of them leads to the cluster with the public `key`.
    pub(super) async fn check_remote_cluster(
        &self,
        node: &Node<Store>,
        key: PublicKey,
    ) -> Result<(), Problem> {
        if self.couriers().is_none() {
            return Ok(());
        }

        let name = node.read(move |store| store.couriers().name_for_sender(key)).await;
        match name.map_err(|error| Problem::from_read_error(&error))? {
            Ok(name) => self.check_courier(&name),
            // `key` is a former key of a remote cluster. That error names the courier, so only a
            // client that may use the courier receives it.
            Err(CourierError::ReplacedKey { name }) if self.allows_courier(&name) => {
                Err(CourierError::ReplacedKey { name }.into())
            }
            Err(_) => Err(self.courier_error()),
        }
    }

    /// Builds the 403 response for a courier that is not among the token's couriers.
    fn courier_error(&self) -> Problem {
        let couriers = self.couriers().unwrap_or_default().join(", ");
        let detail = format!("the token is limited to the couriers {couriers}");
        Problem::forbidden(detail, "use another token, or add the courier to the token's couriers")
    }

    /// Builds the 403 response for a `subject` that the token's prefixes do not allow.
    fn prefix_error(&self, subject: &str) -> Problem {
        let prefixes = self.prefixes().unwrap_or_default();
        let listed = prefixes.iter().take(LISTED_PREFIXES_MAX).map(|prefix| format!("`{prefix}`"));
        let listed = listed.collect::<Vec<_>>().join(", ");
        let more = if prefixes.len() > LISTED_PREFIXES_MAX { ", …" } else { "" };

        let detail = format!(
            "the token is limited to the prefixes {listed}{more}, and does not allow {subject}"
        );
        Problem::forbidden(detail, "use another token, or change the token's prefixes")
    }
}

/// Builds the 403 response for an insufficient role. `alternative` follows the required role.
fn role_error(role: TokenRole, required: Role, alternative: &str) -> Problem {
    Problem::forbidden(
        format!("the token's role is {role}, but this request requires {required}{alternative}"),
        format!("use a token with the role {required}{alternative}"),
    )
}

impl Problem {
    pub(super) fn forbidden(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", detail, hint)
    }
}
