//! Tests of `DELETE /v1/tokens/{name}`: which tokens it revokes, and what they can still do.

use super::*;
use crate::limits::Limits;
use crate::web::access::{KnownToken, Role, Token, Tokens};
use http_body_util::BodyExt;

fn new_tokens<const COUNT: usize>() -> [Token; COUNT] {
    [(); COUNT].map(|()| Token::generate().expect("entropy"))
}

/// Returns the API of `node`, whose file has these admin tokens.
fn api_with(node: &Node<Store>, entries: &[(&str, &Token)]) -> Dispatcher {
    let entry = |(name, token): &(&str, &Token)| KnownToken {
        name: (*name).to_owned(),
        role: Role::Admin,
        hash: token.hash(),
    };
    let tokens = Tokens::new(entries.iter().map(entry).collect()).expect("valid");
    Dispatcher::new(Arc::new(Gate::new(tokens, Guarded::No, Limits::default())), node.clone())
}

/// Builds the request for a `line` such as `GET /v1/status`.
fn request(token: &Token, line: &str) -> Request {
    let (method, uri) = line.split_once(' ').expect("a method and a path");
    let request = Request::builder().method(method).uri(uri);
    let request = request.header("authorization", format!("Bearer {}", token.reveal()));
    request.body(Body::empty()).expect("valid")
}

async fn ask(api: &Dispatcher, token: &Token, line: &str) -> TestResponse {
    send_request(api, request(token, line)).await
}

async fn status(api: &Dispatcher, token: &Token, line: &str) -> u16 {
    ask(api, token, line).await.status
}

/// Returns the statuses of a revocation, of a refused one, and of one that loses its own token.
pub(super) async fn special_statuses(path: &str) -> Vec<u16> {
    if path != "/v1/tokens/{name}" {
        return Vec::new();
    }

    let [a, b] = new_tokens();
    let api = api_with(&open().await, &[("a", &a), ("b", &b)]);
    let own = status(&api, &a, "DELETE /v1/tokens/a").await;
    let (first, second) = tokio::join!(
        status(&api, &a, "DELETE /v1/tokens/b"),
        status(&api, &b, "DELETE /v1/tokens/a"),
    );
    vec![own, first, second]
}

#[tokio::test(start_paused = true)]
async fn name_revokes_its_tokens_in_every_file() {
    let cluster = Cluster::<Store>::start(3).await;
    let [admin, first, second, absent] = new_tokens();
    let one = api_with(&cluster[1], &[("admin", &admin)]);
    let two = api_with(&cluster[2], &[("alice", &first)]);
    let three = api_with(&cluster[3], &[("alice", &second)]);

    let mut hashes = [&first, &second].map(|token| token.hash().to_string());
    hashes.sort();
    for attempt in ["first", "repeated"] {
        let response = ask(&one, &admin, "DELETE /v1/tokens/alice").await;
        assert_eq!(response.json(), json!({ "revoked": hashes, "unchecked": [] }), "{attempt}");
    }
    assert_eq!(status(&two, &first, "GET /v1/kv/a").await, 401);
    assert_eq!(status(&three, &second, "GET /v1/kv/a").await, 401);

    // Only its hash can name a token that no running member lists.
    cluster.stop([3]).await;
    let unknown = ask(&one, &admin, "DELETE /v1/tokens/bob").await;
    let detail = "no member lists a token named `bob`, but member 3 did not report its tokens";
    assert_eq!((unknown.status, &unknown.json()["detail"]), (404, &json!(detail)));
    assert_eq!(status(&one, &admin, &format!("DELETE /v1/tokens/{}", absent.hash())).await, 200);
    assert_eq!(
        status(&api_with(&cluster[1], &[("bob", &absent)]), &absent, "GET /v1/kv").await,
        401
    );
}

#[tokio::test(start_paused = true)]
async fn hash_must_be_listed_or_revoked() {
    let cluster = Cluster::<Store>::start(2).await;
    let [admin, leaked, typo] = new_tokens();
    let one = api_with(&cluster[1], &[("admin", &admin)]);
    let _two = api_with(&cluster[2], &[("alice", &leaked)]);
    let revocation = |token: &Token| format!("DELETE /v1/tokens/{}", token.hash());

    assert_eq!(status(&one, &admin, &revocation(&typo)).await, 404);
    assert_eq!(status(&one, &admin, &revocation(&leaked)).await, 200);

    // A repetition succeeds after the entry has been removed.
    let _two = api_with(&cluster[2], &[("admin", &admin)]);
    assert_eq!(status(&one, &admin, &revocation(&leaked)).await, 200);
}

#[tokio::test(start_paused = true)]
async fn new_token_under_revoked_name_works() {
    let node = open().await;
    let [admin, leaked, new] = new_tokens();
    let api = api_with(&node, &[("admin", &admin), ("alice", &leaked)]);
    assert_eq!(status(&api, &admin, "DELETE /v1/tokens/alice").await, 200);

    let api = api_with(&node, &[("renamed", &leaked), ("alice", &new)]);
    assert_eq!(status(&api, &new, "PUT /v1/kv/a").await, 200);
    let refusal = ask(&api, &leaked, "PUT /v1/kv/a").await;
    assert_eq!(refusal.status, 401);
    assert!(refusal.json()["hint"].to_string().contains("a revocation is permanent"));
}

#[tokio::test(start_paused = true)]
async fn refused_revocation_leaves_the_token_valid() {
    let cluster = Cluster::<Store>::start(2).await;
    let [admin] = new_tokens();
    let api = api_with(&cluster[1], &[("admin", &admin)]);
    let open_api = api_with(&cluster[2], &[]);

    let hash = admin.hash().to_string();
    for (name, expected) in [("admin", 409), (hash.as_str(), 409), (admin.reveal(), 400)] {
        let response = ask(&api, &admin, &format!("DELETE /v1/tokens/{name}")).await;
        assert_eq!(response.status, expected, "{name}");
        assert!(!response.json().to_string().contains(admin.reveal()));
    }

    // A member without tokens accepts any header.
    let [unknown] = new_tokens();
    assert_eq!(status(&open_api, &unknown, "DELETE /v1/tokens/admin").await, 409);
    assert_eq!(status(&api, &admin, "PUT /v1/kv/a").await, 200);
}

#[tokio::test(start_paused = true)]
async fn revocation_ends_long_poll_and_download() {
    let [admin, leaked] = new_tokens();
    let node = open().await;
    let api = api_with(&node, &[("admin", &admin), ("alice", &leaked)]);
    let value = vec![0; VALUE_BYTES_MAX].into();
    let _ = node
        .propose(Command::Put { key: "large".into(), value, expect: None })
        .await
        .expect("it leads");

    let download = api.dispatch(request(&leaked, "GET /v1/kv/large")).await;
    let page = ask(&api, &leaked, "GET /v1/kv?prefix=a").await.json();
    let poll = format!("GET /v1/kv?prefix=a&since={}", page["since"].as_str().expect("a cursor"));

    // No key changes, so only the revocation can end the poll before its timeout.
    let started = tokio::time::Instant::now();
    let revocation = status(&api, &admin, "DELETE /v1/tokens/alice");
    assert_eq!(tokio::join!(biased; status(&api, &leaked, &poll), revocation), (401, 200));
    assert!(started.elapsed() < node.handle().request_timeout());
    assert!(download.into_body().collect().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn cut_off_member_serves_revoked_token_only_old_data() {
    let cluster = Cluster::<Store>::start(3).await;
    let [admin, leaked] = new_tokens();
    let [leader, follower, third] = cluster.leader_and_followers().await;
    let entries = [("admin", &admin), ("alice", &leaked)];
    let connected = api_with(&cluster[leader], &entries);
    let cut_off = api_with(&cluster[follower], &entries);
    let _third = api_with(&cluster[third], &entries);
    assert_eq!(status(&cut_off, &leaked, "PUT /v1/kv/old").await, 200);

    cluster.isolate(follower);
    let response = ask(&connected, &admin, "DELETE /v1/tokens/alice").await;
    assert_eq!(response.json()["unchecked"], json!([follower]));
    assert_eq!(status(&connected, &admin, "PUT /v1/kv/new").await, 200);
    for path in ["status", "kv/old?consistency=local", "backup?consistency=local"] {
        assert_eq!(status(&cut_off, &admin, &format!("GET /v1/{path}")).await, 200, "{path}");
    }
    assert_eq!(status(&cut_off, &leaked, "GET /v1/kv/new?consistency=local").await, 404);

    // These requests are admitted before the member learns of the revocation.
    let (read, backup, fast_write, routed_write, ()) = tokio::join!(
        biased;
        status(&cut_off, &leaked, "GET /v1/kv/new?timeout_ms=60000"),
        status(&cut_off, &leaked, "GET /v1/backup?timeout_ms=60000"),
        status(&cut_off, &leaked, "PUT /v1/kv/stolen?timeout_ms=60000"),
        status(&cut_off, &leaked, "DELETE /v1/kv/old?timeout_ms=60000"),
        async { cluster.heal() },
    );
    assert_eq!([read, backup, fast_write, routed_write], [401, 401, 504, 504]);
    assert_eq!(status(&cut_off, &admin, "PUT /v1/kv/last").await, 200);
    assert_eq!(status(&cut_off, &admin, "GET /v1/kv/stolen").await, 404);
    assert_eq!(status(&cut_off, &admin, "GET /v1/kv/old").await, 200);
    assert_eq!(status(&cut_off, &leaked, "GET /v1/status").await, 401);
}

#[tokio::test(start_paused = true)]
async fn request_passes_its_token_to_the_node() {
    let [token] = new_tokens();
    let api = api_with(&open().await, &[("alice", &token)]);
    let handler = |_| async {
        assert_eq!(holm_runtime::handle::client_token(), Some(token.hash()));
        Ok(StatusCode::IM_A_TEAPOT.into_response())
    };

    let mut request = request(&token, "PUT /v1/kv/a");
    let response = guard::guarded(api.app(), &mut request, None, handler).await;
    assert_eq!(response.into_response().status(), StatusCode::IM_A_TEAPOT);
}
