//! The OpenAPI document, which also says which role each operation needs. [`document`] assembles it
//! from the files in `openapi/`, one for each group of routes. Tests compare it with the router, so
//! a new route needs its documentation in the same commit.

use crate::web::access::{Needs, Role};
use axum::http::Method;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The parts that all operations share.
const BASE: &str = include_str!("openapi/base.json");
/// The groups of routes. Each has `paths`, and may have `schemas`.
const PARTS: [&str; 8] = [
    include_str!("openapi/backup.json"),
    include_str!("openapi/counters.json"),
    include_str!("openapi/couriers.json"),
    include_str!("openapi/keys.json"),
    include_str!("openapi/members.json"),
    include_str!("openapi/observe.json"),
    include_str!("openapi/rendezvous.json"),
    include_str!("openapi/session_keys.json"),
];
/// The fields of a path that are operations.
const METHODS: [&str; 7] = ["get", "head", "post", "put", "delete", "patch", "options"];

/// The document's text, and the access that each operation needs.
pub(super) struct Document {
    text: String,
    /// By path, then by method.
    needs: BTreeMap<String, BTreeMap<String, Needs>>,
}

/// The document, assembled at the first use.
pub(super) fn document() -> &'static Document {
    static DOCUMENT: LazyLock<Document> = LazyLock::new(Document::of_parts);
    &DOCUMENT
}

impl Document {
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// The access that a request needs. `path` is the pattern of its route, if there is one.
    /// Undocumented routes need an admin.
    pub(super) fn needs(&self, path: Option<&str>, method: &Method) -> Needs {
        // Only clients with some access learn that a route doesn't exist.
        let missing = Needs::Role(Role::Read);
        let Some(path) = path else { return missing };
        let Some(operations) = self.needs.get(path) else { return Needs::Role(Role::Admin) };
        let method = if method == Method::HEAD { "get" } else { method.as_str() };
        let found = operations.iter().find(|(name, _)| name.eq_ignore_ascii_case(method));
        found.map_or(missing, |(_, needs)| *needs)
    }

    /// The methods of a route, as in `GET, PUT or DELETE`.
    pub(super) fn methods(&self, path: Option<&str>) -> Option<String> {
        let methods: Vec<_> =
            self.needs.get(path?)?.keys().map(|name| name.to_uppercase()).collect();
        let (last, others) = methods.split_last()?;
        Some(if others.is_empty() {
            last.clone()
        } else {
            format!("{} or {last}", others.join(", "))
        })
    }

    fn of_parts() -> Self {
        let mut whole = parsed(BASE);
        whole["info"]["version"] = env!("CARGO_PKG_VERSION").into();
        let mut paths = Map::new();
        for part in PARTS.map(parsed) {
            for (path, mut operations) in taken(part.get("paths")) {
                for method in METHODS {
                    if let Some(operation) = operations.get_mut(method) {
                        complete(method, operation);
                    }
                }
                assert!(paths.insert(path.clone(), operations).is_none(), "{path} appears twice");
            }
            for (name, schema) in taken(part.get("schemas")) {
                let before = std::mem::replace(&mut whole["components"]["schemas"][&name], schema);
                assert!(before.is_null(), "the schema {name} appears twice");
            }
        }
        let needs = paths.iter().map(|(path, operations)| (path.clone(), needs(operations)));
        let needs = needs.collect();
        whole["paths"] = Value::Object(paths);
        Self { text: format!("{whole:#}\n"), needs }
    }
}

/// Adds the responses that all operations with this method have.
fn complete(method: &str, operation: &mut Value) {
    let open = operation.get("security").is_some();
    let body = method != "get";
    let common = [
        ("400", true),
        ("401", !open),
        ("403", !open),
        ("408", body),
        ("413", body),
        ("429", true),
        ("503", body),
    ];
    let responses = &mut operation["responses"];
    for (status, _) in common.into_iter().filter(|(_, applies)| *applies) {
        if responses.get(status).is_none() {
            responses[status] = json!({ "$ref": format!("#/components/responses/{status}") });
        }
    }
    responses["default"] = json!({ "description": "A defect of holm." });
}

fn needs(operations: &Value) -> BTreeMap<String, Needs> {
    let operation = |method: &str| {
        let operation = operations.get(method)?;
        let role = operation.get("x-holm-role").and_then(Value::as_str);
        let needs = match role.map(str::parse) {
            Some(Ok(role)) => Needs::Role(role),
            Some(Err(problem)) => panic!("x-holm-role: {problem}"),
            None => Needs::Nothing,
        };
        Some((method.to_owned(), needs))
    };
    METHODS.into_iter().filter_map(operation).collect()
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).expect("the parts of the document are JSON")
}

fn taken(object: Option<&Value>) -> Map<String, Value> {
    object.and_then(Value::as_object).cloned().unwrap_or_default()
}
