//! Tests that the OpenAPI document matches the router: every response in any router test is
//! documented ([`assert_documented`]), and every documented response can be produced.

use super::*;
use crate::limits::Limits;
use crate::web::access::{KnownToken, RequiredAccess, Role, Token, Tokens};
use axum::body::{Bytes, HttpBody};
use axum::http::Method;
use axum::http::header::AUTHORIZATION;
use holm_runtime::courier::CHUNK_BYTES_MAX;
use holm_runtime::handle::NodeInternals;
use hyper::body::Frame;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

/// The parsed OpenAPI document.
pub(super) static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(document().text()).expect("JSON"));

/// The documented status codes, by path and method.
type StatusTable = BTreeMap<(String, String), BTreeSet<u16>>;

fn documented() -> StatusTable {
    let mut found = StatusTable::new();
    for (path, operations) in DOCUMENT["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            let Some(responses) = operation.get("responses") else { continue };
            let statuses = responses.as_object().expect("responses").keys();
            // Skip the `default` response, which stands for a bug.
            let statuses = statuses.filter_map(|status| status.parse().ok()).collect();
            found.insert((path.clone(), method.to_uppercase()), statuses);
        }
    }
    found
}

/// Returns the documented route pattern that matches a request path.
pub(super) fn pattern(path: &str) -> Option<String> {
    let matches_path = |pattern: &str| {
        let (pattern, path) = (pattern.split('/'), path.split('/'));
        let same = |(one, other): (&str, &str)| one == other || one.starts_with('{');
        pattern.clone().count() == path.clone().count() && pattern.zip(path).all(same)
    };
    DOCUMENT["paths"].as_object()?.keys().find(|path| matches_path(path)).cloned()
}

/// Panics if the document does not list this status for the operation.
pub(super) fn assert_documented(method: &Method, path: &str, status: StatusCode) {
    let table = documented();
    let Some(pattern) = pattern(path) else { return };
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let status = status.as_u16();
    match table.get(&(pattern, method.to_owned())) {
        // A path with an empty name matches no route.
        _ if status == 404 && path.ends_with('/') => {}
        Some(statuses) => assert!(
            status == 500 || statuses.contains(&status),
            "{method} {path} returned {status}, and the document has {statuses:?}"
        ),
        // Access checks run before the method check.
        None if [401, 403, 429].contains(&status) => {}
        None => assert_eq!(status, 405, "{method} {path} is not in the document"),
    }
}

#[tokio::test(start_paused = true)]
async fn documented_routes_match_router() {
    let table = documented();
    let documented: BTreeSet<_> = table.keys().map(|(path, _)| path.as_str()).collect();
    let routed: BTreeSet<_> = route_table().into_iter().map(|(path, _)| path).collect();
    assert_eq!(documented, routed);
    let router = leader_api().await;
    for path in routed {
        for method in ["GET", "POST", "PUT", "DELETE", "PATCH", "OPTIONS"] {
            let response = send(&router, method, &concrete(path), "").await;
            let is_documented = table.contains_key(&(path.to_owned(), method.to_owned()));
            assert_eq!(response.status != 405, is_documented, "{method} {path}");
        }
    }
}

/// Fills a route pattern with names that do not exist in the store.
fn concrete(pattern: &str) -> String {
    // Some path parameters must be numbers.
    let pattern = pattern.replace("{number}", "1");
    pattern.replace("/v1/session-keys/{key}", "/v1/session-keys/9").replace(['{', '}'], "")
}

/// A body that never yields any data.
struct PendingBody;

impl HttpBody for PendingBody {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
        Poll::Pending
    }
}

/// An idempotency key that a different request has already used.
const REUSED: &str = "reused";

/// The members against which each operation is tested.
struct Nodes {
    /// A leader on which the idempotency key [`REUSED`] is already used.
    leader: Node<Store>,
    waiting: Dispatcher,
    stopped: Dispatcher,
}

impl Nodes {
    async fn open() -> Self {
        let leader = session_keys::with_secret().await;
        use_key(&leader, REUSED).await;
        leader
            .handle()
            .put_record_if_absent(&[b"begun", REUSED.as_bytes()], b"another request")
            .await
            .expect("kept");
        Self { leader, waiting: leaderless_api().await, stopped: stopped_api().await }
    }

    fn with_gate(&self, gate: Gate) -> Dispatcher {
        Dispatcher::new(Arc::new(gate), self.leader.clone())
    }
}

/// One variation of a request, designed to provoke a particular status.
struct Case {
    router: Dispatcher,
    query: &'static str,
    body: Body,
    key: Option<&'static str>,
    token: Option<Token>,
    header: Option<(&'static str, &'static str)>,
    caller: Option<ClientInfo>,
}

fn case(router: Dispatcher) -> Case {
    let (key, token, header, caller) = (None, None, None, None);
    Case { router, query: "", body: Body::empty(), key, token, header, caller }
}

/// Returns the request variations that apply to every operation.
fn cases(nodes: &Nodes, needs: RequiredAccess) -> Vec<Case> {
    let alone = nodes.with_gate(Gate::default());
    let mut cases = vec![
        case(alone.clone()),
        case(nodes.stopped.clone()),
        Case { query: "?timeout_ms=1", ..case(nodes.waiting.clone()) },
        Case { query: "?nothing=1", ..case(alone.clone()) },
        Case { query: "?timeout_ms=0", ..case(alone.clone()) },
        Case { query: "?expect=9", ..case(alone.clone()) },
        Case { header: Some(("origin", "http://elsewhere.example")), ..case(alone.clone()) },
        Case { header: Some(("content-encoding", "gzip")), ..case(alone.clone()) },
        Case { body: vec![0; VALUE_BYTES_MAX + 1].into(), ..case(alone.clone()) },
        Case { body: vec![0; CHUNK_BYTES_MAX + 1].into(), ..case(alone.clone()) },
        Case { key: Some(REUSED), ..case(alone) },
    ];
    let token = Token::generate().expect("entropy");
    let with_token = |role| {
        let name = "alice".to_owned();
        let tokens = Tokens::new(vec![KnownToken { name, role, hash: token.hash() }]);
        nodes.with_gate(Gate::new(tokens.expect("sound"), Guarded::No, Limits::default()))
    };
    cases.push(case(with_token(Role::Admin)));
    if needs != RequiredAccess::Public {
        let token = Some(token.clone());
        cases.push(Case { token: token.clone(), ..case(with_token(Role::Admin)) });
        cases.push(Case { token, ..case(with_token(Role::Read)) });
    }
    let short = Limits { body_timeout: Duration::from_millis(1), ..Limits::default() };
    let short = nodes.with_gate(Gate::new(Tokens::default(), Guarded::No, short));
    cases.push(Case { body: Body::new(PendingBody), ..case(short) });
    let full = nodes.with_gate(Gate::default().with_bodies_bytes_max(0));
    cases.push(Case { body: vec![0; 10_000].into(), ..case(full) });
    let slow = Limits { requests_per_second: Some(1), ..Limits::default() };
    let slow = nodes.with_gate(Gate::new(Tokens::default(), Guarded::No, slow));
    let caller = Some(ClientInfo { address: [127, 0, 0, 1].into() });
    cases.push(Case { caller, ..case(slow.clone()) });
    cases.push(Case { caller, ..case(slow) });
    cases
}

#[tokio::test(start_paused = true)]
async fn every_documented_status_is_produced() {
    let nodes = Nodes::open().await;
    for ((path, method), expected) in documented() {
        let verb = method.parse().expect("a method");
        let needs = document().required_role(Some(&path), &verb);
        let mut statuses = BTreeSet::new();
        for case in cases(&nodes, needs) {
            let uri = format!("{}{}", concrete(&path), case.query);
            let mut request = Request::builder().method(method.as_str()).uri(uri);
            if let Some(token) = &case.token {
                request = request.header(AUTHORIZATION, format!("Bearer {}", token.reveal()));
            }
            if let Some(key) = case.key {
                request = request.header(IDEMPOTENCY_HEADER, key);
            }
            if let Some((name, value)) = case.header {
                request = request.header(name, value);
            }
            let mut request = request.body(case.body).expect("sound");
            if let Some(caller) = case.caller {
                request.extensions_mut().insert(caller);
                request.headers_mut().insert("host", HeaderValue::from_static("localhost"));
            }
            statuses.insert(send_request(&case.router, request).await.status);
        }
        // Add the statuses that depend on existing state and are specific to this operation.
        statuses.extend(stateful_statuses(&nodes, &path, &method).await);
        assert_eq!(statuses, expected, "{method} {path}");
    }
}

/// Returns the statuses of an operation that require specific existing state.
async fn stateful_statuses(nodes: &Nodes, path: &str, method: &str) -> BTreeSet<u16> {
    let router = nodes.with_gate(Gate::default());
    let mut statuses = BTreeSet::new();
    if path == "/v1/members/invite" {
        let of_data_member = "/v1/members/invite?witness=true&node=1";
        statuses.insert(send(&router, method, of_data_member, "").await.status);
    }
    if (method, path) == ("POST", "/v1/counters/{name}") {
        let max_add = format!("/v1/counters/n?add={}", i64::MAX);
        statuses.insert(send(&router, method, &max_add, "").await.status);
        statuses.insert(send(&router, method, "/v1/counters/n", "").await.status);
    }
    if path == "/v1/counters/{name}" && method != "GET" {
        statuses.insert(send(&router, method, "/v1/counters/n?claim=k&token=1", "").await.status);
    }
    if (method, path) == ("POST", "/v1/session-keys") {
        statuses.insert(send(&leader_api().await, method, path, "").await.status);
    }
    statuses.extend(members::special_statuses(&router, path, method, REUSED).await);
    statuses.extend(session_keys::special_statuses(&router, path, method).await);
    statuses.extend(tokens::special_statuses(path).await);
    statuses.extend(storage::special_statuses(path, method).await);
    if ["/v1/snapshot", "/v1/verify"].contains(&path) {
        statuses.insert(permissions::status_of_revoked_request(method, path).await);
    }
    statuses.extend(couriers::special_statuses(&nodes.stopped, path, method).await);
    if let Some(uri) = match (method, path) {
        ("DELETE", "/v1/kv") => Some("/v1/kv?prefix=unused/"),
        ("DELETE", "/v1/counters") => Some("/v1/counters?prefix=unused/"),
        ("PATCH", "/v1/kv/{key}") => Some("/v1/kv/expiring?ttl_ms=60000"),
        _ => None,
    } {
        statuses
            .extend(ttls::special_statuses([&router, &nodes.stopped], method, uri, REUSED).await);
    }
    if path == "/v1/kv" {
        statuses.extend(keys::special_statuses([&router, &nodes.stopped], method, REUSED).await);
    }
    if path == "/v1/kv/{key}" {
        send(&router, "PUT", "/v1/kv/k", "v").await;
        statuses.insert(send(&router, method, "/v1/kv/k", "").await.status);
        statuses.extend(conditions::special_statuses(&router, method).await);
        if method != "GET" {
            let fenced = "/v1/kv/k?claim=k&token=1";
            statuses.insert(send(&router, method, fenced, "").await.status);
        }
    }
    if path == "/modules/{name}" {
        statuses.insert(send(&router, method, "/modules/api.js", "").await.status);
    }
    if (method, path) == ("DELETE", "/v1/claims/{key}") {
        statuses.extend(claims::release_statuses(&router, REUSED).await);
    } else if path == "/v1/claims/{key}" {
        // Another client holds the claim on `taken`.
        let taken = nodes.leader.claim("taken", Duration::from_secs(60)).await;
        send(&router, "PUT", "/v1/claims/k", "").await;
        for key in ["k", "taken", "k?token=9"] {
            let uri = format!("/v1/claims/{key}");
            statuses.insert(send(&router, method, &uri, "").await.status);
        }
        taken.expect("it was free").release().await.expect("it leads");
    }
    statuses
}

#[test]
fn references_and_path_parameters_resolve() {
    let spec: Value = serde_json::from_str(document().text()).expect("JSON");
    fn references(value: &Value, found: &mut Vec<String>) {
        match value {
            Value::Object(object) => {
                if let Some(Value::String(reference)) = object.get("$ref") {
                    found.push(reference.clone());
                }
                object.values().for_each(|value| references(value, found));
            }
            Value::Array(values) => values.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }
    let mut found = Vec::new();
    references(&spec, &mut found);
    assert!(found.len() > 30, "{found:?}");
    for reference in found {
        let pointer = reference.strip_prefix('#').expect("within the document");
        assert!(spec.pointer(pointer).is_some(), "{reference} is nowhere");
    }
    let mut operations = BTreeSet::new();
    for (path, item) in spec["paths"].as_object().expect("paths") {
        let named: BTreeSet<_> =
            path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')).collect();
        let parameters = item.get("parameters").and_then(Value::as_array);
        let parameters = parameters.into_iter().flatten();
        let declared = parameters.filter_map(|parameter| parameter["name"].as_str()).collect();
        assert_eq!(named, declared, "{path}");
        for operation in item.as_object().expect("operations").values() {
            if let Some(id) = operation.get("operationId") {
                assert!(operations.insert(id.to_string()), "{id} appears twice");
                assert!(operation["summary"].is_string(), "{id} has no summary");
                let role = operation.get("x-holm-role").is_some();
                assert_ne!(role, operation.get("security").is_some(), "{id}: a role, or none");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn missing_token_returns_uniform_401() {
    let tokens = Tokens::new(vec![KnownToken {
        name: "alice".into(),
        role: Role::Admin,
        hash: Token::generate().expect("entropy").hash(),
    }]);
    let gate = Gate::new(tokens.expect("sound"), Guarded::No, Limits::default());
    let router = Dispatcher::new(Arc::new(gate), open().await);
    let mut bodies = BTreeSet::new();
    for route in route_table().into_iter().map(|(route, _)| route).chain(["/nowhere"]) {
        let path = concrete(route);
        for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS"] {
            let needs = document().required_role(Some(route), &method.parse().expect("a method"));
            if needs == RequiredAccess::Public {
                continue;
            }
            let response = send(&router, method, &path, "").await;
            assert_eq!(response.status, 401, "{method} {path}");
            assert_eq!(
                response.header("www-authenticate"),
                Some("Bearer realm=\"holm\""),
                "{method} {path}"
            );
            bodies.insert(String::from_utf8(response.body).expect("text"));
        }
    }
    bodies.remove("");
    assert_eq!(bodies.len(), 1, "the response must not reveal which routes exist: {bodies:?}");
    assert_eq!(send(&router, "GET", "/health/live", "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn cross_origin_without_auth_is_403() {
    for (guarded, expected) in [(Guarded::No, 403), (Guarded::ByCertificates, 200)] {
        let gate = Gate::new(Tokens::default(), guarded, Limits::default());
        let router = Dispatcher::new(Arc::new(gate), open().await);
        let request = Request::builder().method("POST").uri("/v1/counters/n");
        let request = request.header("origin", "http://elsewhere.example").body(Body::empty());
        let response = send_request(&router, request.expect("sound")).await;
        assert_eq!(response.status, expected, "{guarded:?}");
    }
}
