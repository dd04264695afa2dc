//! Tests of the routes for an embedder's commands and queries, as a JSON client uses them.

use super::*;
use crate::http::commands::format::Encoding;
use crate::http::commands::{CommandDispatcher, CommandRoutes, with_queries, without_queries};
use crate::web::access::{Grant, Token, TokenEntry, TokenRole, Tokens};
use crate::web::commands::PATHS;
use holm_runtime::testing::Counter;

fn api(node: &Node<Counter>) -> Router {
    CommandRoutes::new(Arc::default(), node.handle(), with_queries(node, None)).router()
}

/// Sends a request, and checks that the OpenAPI document has the response's status.
async fn call(api: &Router, request: Request) -> TestResponse {
    let operation = &document().command_paths[request.uri().path()]["post"];
    let response = TestResponse::read(api.clone().oneshot(request).await.unwrap()).await;
    assert!(operation["responses"][response.status.to_string()].is_object(), "{}", response.status);
    response
}

async fn post(api: &Router, uri: &str, body: impl Into<Body>) -> TestResponse {
    call(api, Request::post(uri).body(body.into()).unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn keyed_retry_applies_once_in_any_spelling() {
    let cluster = Cluster::<Counter>::start(1).await;
    let api = api(&cluster[1]);
    for (body, status) in [("5", 200), ("\u{feff} 5\r\n", 200), ("6", 422)] {
        let request = Request::post("/v1/commands").header(IDEMPOTENCY_HEADER, "k");
        assert_eq!(call(&api, request.body(Body::from(body)).unwrap()).await.status, status);
    }
    assert_eq!(post(&api, "/v1/queries", "null").await.json()["answer"], 5);
}

#[tokio::test(start_paused = true)]
async fn session_spans_members_until_it_expires() {
    let cluster = Cluster::<Counter>::start_with(3, |config| {
        config.idempotency_retention = Duration::from_secs(20);
    })
    .await;
    let first = api(&cluster[1]);
    let opened = post(&first, "/v1/client-sessions", "").await.json();
    let session = opened["session"].as_str().unwrap();

    let uri = format!("/v1/commands?session={session}&sequence=1&acknowledged=0");
    for node in cluster.nodes() {
        assert_eq!(post(&api(node), &uri, "5").await.json()["reply"], 5);
    }

    let foreign = "/v1/commands?session=1-2-3&sequence=1&acknowledged=0";
    assert_eq!(post(&first, foreign, "5").await.json()["error"], "other cluster");

    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(post(&first, &uri, "5").await.json()["error"], "session expired");
}

#[tokio::test(start_paused = true)]
async fn malformed_command_does_not_reach_log() {
    let cluster = Cluster::<Counter>::start(1).await;
    let api = api(&cluster[1]);
    let before = post(&api, "/v1/queries", "null").await.json();

    for (params, body) in [
        ("", ""),
        ("", "1 1"),
        ("", "\"one\""),
        ("encoding=xml", "1"),
        ("encoding=postcard", "\x02\x02"),
        ("sequence=1", "1"),
        ("session=7&sequence=1&acknowledged=0", "1"),
        ("session=1-2-3&sequence=1&acknowledged=1", "1"),
    ] {
        let response = post(&api, &format!("/v1/commands?{params}"), body).await;
        assert_eq!(response.status, 400, "{params} {body}");
    }
    assert_eq!(post(&api, "/v1/commands", vec![b' '; VALUE_BYTES_MAX + 1]).await.status, 413);
    assert_eq!(post(&api, "/v1/queries", "null").await.json(), before, "the index is unchanged");
}

#[tokio::test(start_paused = true)]
async fn input_without_effect_is_refused() {
    let cluster = Cluster::<Counter>::start(1).await;
    let api = api(&cluster[1]);

    let conditional = Request::post("/v1/commands").header("if-match", "\"7\"");
    assert_eq!(call(&api, conditional.body(Body::from("1")).unwrap()).await.status, 400);
    assert_eq!(post(&api, "/v1/client-sessions", r#"{"cluster":"1-2"}"#).await.status, 400);
}

#[test]
fn json_body_with_unknown_field_is_refused() {
    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    struct Set {
        expect: Option<u64>,
    }

    let problem = Encoding::Json.decode::<Set>("command", br#"{"expected":7}"#).unwrap_err();
    assert_eq!(problem.status(), 400);
    assert_eq!(json!(problem)["detail"], "the command is malformed: unknown field `expected`");
}

#[tokio::test(start_paused = true)]
async fn roles_apply_with_and_without_router() {
    let cluster = Cluster::<Counter>::start(1).await;
    let gate = Arc::new(Gate::default());
    let routes =
        CommandRoutes::new(Arc::clone(&gate), cluster[1].handle(), with_queries(&cluster[1], None));
    let router = routes.router();
    let dispatcher = CommandDispatcher::new(routes);
    let token = Token::generate().unwrap();

    for (role, prefixes, statuses) in [
        (TokenRole::Write, None, [200, 200, 200]),
        (TokenRole::Read, None, [403, 403, 200]),
        (TokenRole::Write, Some(vec!["a/".to_owned()]), [403, 403, 403]),
        (TokenRole::Courier, None, [403, 403, 403]),
    ] {
        let grant = Grant::new(role, prefixes, None).expect("valid");
        let entry = TokenEntry { name: "client".into(), grant, hash: token.hash() };
        gate.change_tokens(Tokens::from_entries(vec![entry]).expect("valid"));

        for ((path, body), status) in PATHS.into_iter().zip(["", "1", "null"]).zip(statuses) {
            let bearer = format!("Bearer {}", token.reveal());
            let request = || {
                Request::post(path).header("authorization", &bearer).body(Body::from(body)).unwrap()
            };
            assert_eq!(call(&router, request()).await.status, status, "{role} {path}");

            let direct = dispatcher.dispatch(request()).await;
            assert_eq!(direct.status().as_u16(), status, "{role} {path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn routes_exist_and_are_documented_only_on_request() {
    let node = open().await;
    let commands_only =
        CommandRoutes::new(Arc::default(), node.handle(), without_queries(&node, None)).router();
    for (api, expected) in [
        (router(node.clone()), [false, false, false]),
        (admin_router(Arc::default(), node.handle()), [false, false, false]),
        (commands_only, [true, true, false]),
    ] {
        let request = Request::get("/openapi.json").body(Body::empty()).unwrap();
        let served = TestResponse::read(api.clone().oneshot(request).await.unwrap()).await.json();

        for (path, exists) in PATHS.into_iter().zip(expected) {
            let request = Request::post(path).body(Body::empty()).unwrap();
            let status = api.clone().oneshot(request).await.unwrap().status();
            assert_eq!(status != StatusCode::NOT_FOUND, exists, "{path}");
            assert_eq!(served["paths"][path].is_object(), exists, "{path}");
        }
    }
}
