//! The OpenAPI document, which is also the source of the role that each operation requires.
//! [`document`] assembles it from the files in `openapi/`, one per group of routes. Tests compare
//! the document with the router, so every new route must be documented.

use crate::web::access::{RequiredAccess, Role};
use axum::http::Method;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The document's skeleton, with the components shared by all operations.
const BASE: &str = include_str!("openapi/base.json");
/// One fragment per group of routes. Each fragment has `paths`, and may have `schemas`.
const PARTS: [&str; 11] = [
    include_str!("openapi/backup.json"),
    include_str!("openapi/commands.json"),
    include_str!("openapi/counters.json"),
    include_str!("openapi/couriers.json"),
    include_str!("openapi/keys.json"),
    include_str!("openapi/members.json"),
    include_str!("openapi/observe.json"),
    include_str!("openapi/rendezvous.json"),
    include_str!("openapi/session_keys.json"),
    include_str!("openapi/status.json"),
    include_str!("openapi/tokens.json"),
];
/// The operations that can grow the store, by method and route pattern.
const GROWING: [(&str, &str); 5] = [
    ("post", "/v1/bundles/pieces"),
    ("post", "/v1/counters/{name}"),
    ("post", "/v1/kv"),
    ("put", "/v1/kv/{key}"),
    // With `of`, a deletion is queued as a request.
    ("delete", "/v1/kv/{key}"),
];
/// The fields of an OpenAPI path item that are operations.
const METHODS: [&str; 7] = ["get", "head", "post", "put", "delete", "patch", "options"];

/// The assembled OpenAPI document, and the role that each operation requires.
pub(super) struct Document {
    text: String,
    /// The routes for an embedder's commands, which `text` omits because they are opt-in.
    pub(super) command_paths: Map<String, Value>,
    /// The required role, by route pattern and then by method.
    required_roles: BTreeMap<String, BTreeMap<String, RequiredAccess>>,
}

/// Returns the OpenAPI document, which is assembled on first use.
pub(super) fn document() -> &'static Document {
    static DOCUMENT: LazyLock<Document> = LazyLock::new(Document::assemble);
    &DOCUMENT
}

impl Document {
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the access role that a request requires. `path` is the pattern of the route that the
    /// router matched, or `None` if no route matched. A matched route that is missing from the
    /// OpenAPI document requires the admin role, as a safe default.
    pub(super) fn required_role(&self, path: Option<&str>, method: &Method) -> RequiredAccess {
        // An unknown route or method requires the read role, so that unauthenticated clients can't
        // probe for routes.
        let unknown_route_role = RequiredAccess::Role(Role::Read);
        let Some(path) = path else { return unknown_route_role };
        let Some(operations) = self.required_roles.get(path) else {
            return RequiredAccess::Role(Role::Admin);
        };

        let method = if method == Method::HEAD { "get" } else { method.as_str() };
        let operation = operations.iter().find(|(name, _)| name.eq_ignore_ascii_case(method));
        operation.map_or(unknown_route_role, |(_, required_role)| *required_role)
    }

    /// Lists the methods of a route for an error message, such as `DELETE, GET or PUT`.
    pub(super) fn methods(&self, path: Option<&str>) -> Option<String> {
        let methods: Vec<_> =
            self.required_roles.get(path?)?.keys().map(|name| name.to_uppercase()).collect();
        let (last, others) = methods.split_last()?;
        Some(if others.is_empty() {
            last.clone()
        } else {
            format!("{} or {last}", others.join(", "))
        })
    }

    /// Merges the route fragments into the base document, and extracts the required roles. Panics
    /// if a path or schema is defined twice.
    fn assemble() -> Self {
        let mut document = parse_fragment(BASE);
        document["info"]["version"] = env!("CARGO_PKG_VERSION").into();

        let mut paths = Map::new();
        for part in PARTS.map(parse_fragment) {
            for (path, mut operations) in clone_object(part.get("paths")) {
                for method in METHODS {
                    if let Some(operation) = operations.get_mut(method) {
                        add_common_responses(method, operation);
                    }
                }
                assert!(paths.insert(path.clone(), operations).is_none(), "{path} appears twice");
            }

            for (name, schema) in clone_object(part.get("schemas")) {
                let previous =
                    std::mem::replace(&mut document["components"]["schemas"][&name], schema);
                assert!(previous.is_null(), "the schema {name} appears twice");
            }
        }

        // An operation that grows the store can fail because the store is full.
        for (method, path) in GROWING {
            paths[path][method]["responses"]["507"] =
                json!({ "$ref": "#/components/responses/507" });
        }

        let required_roles =
            paths.iter().map(|(path, operations)| (path.clone(), roles_by_method(operations)));
        let required_roles = required_roles.collect();

        let is_command = |path: &str| crate::web::commands::PATHS.contains(&path);
        let (command_paths, paths): (Map<_, _>, Map<_, _>) =
            paths.into_iter().partition(|(path, _)| is_command(path));
        document["paths"] = Value::Object(paths);
        Self { text: format!("{document:#}\n"), command_paths, required_roles }
    }
}

/// Adds the common error responses to an operation, unless the operation defines its own.
fn add_common_responses(method: &str, operation: &mut Value) {
    // Only public operations have their own `security` field, which overrides the default.
    let is_public = operation.get("security").is_some();
    let has_body = !["get", "options"].contains(&method);
    let common = [
        ("400", true),
        ("401", !is_public),
        ("403", !is_public),
        ("408", has_body),
        ("413", has_body),
        ("415", has_body),
        // The web page's script modules are exempt from the rate limit.
        ("429", operation["operationId"] != "page_module"),
        ("503", has_body),
        // A token may be revoked during any write.
        ("504", has_body),
    ];

    let responses = &mut operation["responses"];
    for (status, _) in common.into_iter().filter(|(_, applies)| *applies) {
        if responses.get(status).is_none() {
            responses[status] = json!({ "$ref": format!("#/components/responses/{status}") });
        }
    }
    responses["default"] = json!({ "description": "An internal error, which is a bug in Holm." });
}

/// Reads the required role of each operation of a path from its `x-holm-role` field. An operation
/// without the field is public.
fn roles_by_method(operations: &Value) -> BTreeMap<String, RequiredAccess> {
    let operation = |method: &str| {
        let operation = operations.get(method)?;
        let role = operation.get("x-holm-role").and_then(Value::as_str);
        let required_role = match role.map(str::parse) {
            Some(Ok(role)) => RequiredAccess::Role(role),
            Some(Err(problem)) => panic!("x-holm-role: {problem}"),
            None => RequiredAccess::Public,
        };
        Some((method.to_owned(), required_role))
    };
    METHODS.into_iter().filter_map(operation).collect()
}

fn parse_fragment(text: &str) -> Value {
    serde_json::from_str(text).expect("the parts of the document are JSON")
}

fn clone_object(object: Option<&Value>) -> Map<String, Value> {
    object.and_then(Value::as_object).cloned().unwrap_or_default()
}
