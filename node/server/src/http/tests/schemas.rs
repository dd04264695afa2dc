//! Tests that a client generated from the OpenAPI document can read the responses: every JSON body
//! in any router test matches its schema, and the schemas have a form that generators can use.
//! The schemas of the status must also list every field.

use super::openapi::{DOCUMENT, pattern};
use super::{TestResponse, leader_api, send};
use axum::http::Method;
use holm_runtime::StateProblem;
use holm_runtime::health::report::MemberReport;
use serde_json::{Value, json};

/// Panics if the body of a JSON response contradicts its schema in the document.
pub(super) fn assert_body_documented(method: &Method, path: &str, response: &TestResponse) {
    let Some(pattern) = pattern(path) else { return };
    let Some(content_type) = response.header("content-type") else { return };
    if !content_type.ends_with("json") || response.body.is_empty() {
        return;
    }

    let operation = &DOCUMENT["paths"][pattern][method.as_str().to_lowercase()];
    let documented = resolve(&operation["responses"][response.status.to_string()]);
    let body = response.json();
    if let Err(mismatch) = validate(&documented["content"][content_type]["schema"], &body) {
        panic!("{method} {path}, status {}: {mismatch}, in {body}", response.status);
    }
}

/// Returns the target of a reference, or else the item itself.
fn resolve(item: &Value) -> &Value {
    let Some(reference) = item["$ref"].as_str() else { return item };
    DOCUMENT.pointer(reference.trim_start_matches('#')).expect("the reference resolves")
}

/// Returns the elements of an array. An absent value has none, and any other is its only element.
fn as_list(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(elements) => elements,
        single => std::slice::from_ref(single),
    }
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

/// Checks `value` against the keywords from which generators derive types. An absent schema allows
/// any value.
fn validate(schema: &Value, value: &Value) -> Result<(), String> {
    let schema = resolve(schema);
    let require_any = |keyword: &str, matches: &dyn Fn(&Value) -> bool| {
        let choices = as_list(&schema[keyword]);
        if choices.is_empty() || choices.iter().any(matches) {
            return Ok(());
        }
        Err(format!("{value} does not match {keyword} {}", schema[keyword]))
    };

    require_any("type", &|name| has_type(value, name))?;
    require_any("enum", &|variant| variant == value)?;
    require_any("oneOf", &|choice| validate(choice, value).is_ok())?;
    for part in as_list(&schema["allOf"]) {
        validate(part, value)?;
    }

    for element in value.as_array().into_iter().flatten() {
        validate(&schema["items"], element)?;
    }

    let Some(fields) = value.as_object() else { return Ok(()) };
    for name in as_list(&schema["required"]).iter().filter_map(Value::as_str) {
        if !fields.contains_key(name) {
            return Err(format!("{name} is missing"));
        }
    }
    for (name, field) in fields {
        let property = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
        validate(property, field).map_err(|mismatch| format!("{name}: {mismatch}"))?;
    }
    Ok(())
}

#[test]
fn nested_mismatch_is_found() {
    let schema = &DOCUMENT["components"]["schemas"]["FaultTolerance"];
    assert_eq!(validate(schema, &Value::Null), Ok(()));
    assert_eq!(validate(schema, &json!({ "losses": [{}] })), Err("losses: site is missing".into()));
    assert!(validate(schema, &json!({ "warnings": [null] })).is_err());
}

/// Returns the paths of the fields within `value`, at any depth, that `schema` does not list.
fn undocumented_fields(schema: &Value, value: &Value) -> Vec<String> {
    let schema = resolve(schema);
    let mut paths = Vec::new();

    for element in value.as_array().into_iter().flatten() {
        paths.extend(undocumented_fields(&schema["items"], element));
    }

    for (name, field) in value.as_object().into_iter().flatten() {
        let property = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
        if property.is_null() {
            paths.push(name.clone());
            continue;
        }
        for path in undocumented_fields(property, field) {
            paths.push(format!("{name}.{path}"));
        }
    }
    paths
}

/// Returns the schema of the successful response to `GET path`.
fn response_schema(path: &str) -> &'static Value {
    &DOCUMENT["paths"][path]["get"]["responses"]["200"]["content"]["application/json"]["schema"]
}

/// Returns a report in which each optional field has a value, and each list has an element.
fn full_report() -> MemberReport {
    let fixture = include_str!("full_status.json");
    let mut report: MemberReport = serde_json::from_str(fixture).expect("a status");

    // This field is not deserialized.
    report.state.as_mut().expect("a data member").state_problem = Some(StateProblem::Stalled);
    report
}

#[test]
fn status_schema_lists_every_field() {
    let schema = response_schema("/v1/status");
    let mut status = json!(full_report());
    assert_eq!(validate(schema, &status), Ok(()));
    assert_eq!(undocumented_fields(schema, &status), Vec::<String>::new());

    status["members"][0]["new"] = json!(1);
    assert_eq!(undocumented_fields(schema, &status), ["members.new"]);
}

/// The JSON omits an optional field that is empty, so a new one would escape the test above. The
/// debug output omits nothing.
#[test]
fn full_report_leaves_only_unserialized_fields_empty() {
    let debug = format!("{:#?}", full_report());

    let mut empty_fields = Vec::new();
    for line in debug.lines() {
        let Some((name, value)) = line.trim().split_once(": ") else { continue };
        if ["None,", "[],", "{},"].contains(&value) {
            empty_fields.push(name);
        }
    }

    // The `members` are those of the placement.
    assert_eq!(empty_fields, ["situation", "members", "active_deliveries"]);
}

#[tokio::test(start_paused = true)]
async fn cluster_and_members_schemas_list_every_field() {
    let router = leader_api().await;
    for path in ["/v1/cluster", "/v1/members"] {
        let body = send(&router, "GET", path, "").await.json();

        // The schema of `/v1/cluster` refers its reader to `/v1/status` for each member's status.
        let mut fields = undocumented_fields(response_schema(path), &body);
        fields.retain(|field| !field.starts_with("members.status."));
        assert_eq!(fields, Vec::<String>::new(), "{path}");
    }
}

/// Returns whether an object is defined anywhere below `schema`, instead of being referenced.
fn contains_inline_object(schema: &Value) -> bool {
    let children: Vec<_> = match schema {
        Value::Object(fields) => fields.values().collect(),
        Value::Array(elements) => elements.iter().collect(),
        _ => return false,
    };

    let mut inline = children.into_iter().filter(|child| child.get("$ref").is_none());
    inline.any(|child| {
        as_list(&child["type"]).contains(&json!("object")) || contains_inline_object(child)
    })
}

/// openapi-python-client visits the alternatives of a named union twice. An object that is defined
/// there gets two models of the same name, and the generator omits the whole schema.
#[test]
fn named_unions_contain_no_inline_objects() {
    for (name, schema) in DOCUMENT["components"]["schemas"].as_object().expect("schemas") {
        let is_union = ["type", "oneOf", "anyOf"].iter().any(|keyword| schema[keyword].is_array());
        assert!(
            !(is_union && contains_inline_object(schema)),
            "give each object within {name} a schema of its own, and use $ref"
        );
    }
}
