//! Tests of what each kind of token may do: on every route, in listings and watches, through
//! couriers, and in forwarded requests.

use super::couriers::{export_chunks, side, transfer_bundle};
use super::*;
use crate::http::store::cursor::SinceCursor;
use crate::limits::Limits;
use crate::routing::{Hosts, Options};
use crate::web::access::{Grant, Token, TokenEntry, TokenRole, Tokens};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use holm_runtime::PublicKey;
use holm_runtime::courier::NewOrigin;
use holm_runtime::store::page::{CHANGES_MAX, Cursor, PAGE_KEYS_MAX};
use holm_runtime::store::remote::{Chunk, Delivery};
use holm_runtime::store::{Change, Put};
use http_body_util::BodyExt;
use std::collections::BTreeSet;

fn list(names: &[&str]) -> Option<Vec<String>> {
    (!names.is_empty()).then(|| names.iter().map(|name| (*name).to_owned()).collect())
}

fn grant(role: TokenRole, prefixes: &[&str]) -> Grant {
    Grant::new(role, list(prefixes), None).expect("valid")
}

/// A member's API, as used with one token.
#[derive(Clone)]
struct Client {
    api: Dispatcher,
    token: Token,
    headers: Vec<(&'static str, &'static str)>,
}

impl Client {
    /// Returns a client of `node` whose new token has `grant`.
    fn new(node: &Node<Store>, grant: Grant) -> Self {
        let gate = Gate::new(Tokens::default(), Guarded::No, Limits::default());
        let api = Dispatcher::new(Arc::new(gate), node.clone());
        let client = Self { api, token: Token::generate().expect("entropy"), headers: Vec::new() };
        client.reload(&client.api, grant);
        client
    }

    fn writer(node: &Node<Store>, prefixes: &[&str]) -> Self {
        Self::new(node, grant(TokenRole::Write, prefixes))
    }

    /// Makes this client's token the only one of `api`, with `grant`.
    fn reload(&self, api: &Dispatcher, grant: Grant) {
        let entry = TokenEntry { name: "client".into(), grant, hash: self.token.hash() };
        api.app().gate.change_tokens(Tokens::from_entries(vec![entry]).expect("valid"));
    }

    /// Replaces this client's token on its member by another one.
    fn revoke(&self) {
        let other = Self { token: Token::generate().expect("entropy"), ..self.clone() };
        other.reload(&self.api, grant(TokenRole::Admin, &[]));
    }

    /// Returns the status of a request whose token is revoked as soon as the request waits.
    async fn status_if_revoked(&self, method: &str, uri: &str) -> u16 {
        self.reload(&self.api, grant(TokenRole::Admin, &[]));
        let (status, ()) = tokio::join!(biased; self.status(method, uri), async { self.revoke() });
        status
    }

    fn with_header(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.push((name, value));
        self
    }

    fn request(&self, method: &str, uri: &str, body: impl Into<Body>) -> Request {
        let request = Request::builder().method(method).uri(uri);
        let request = request.header("authorization", format!("Bearer {}", self.token.reveal()));
        let request = self.headers.iter().fold(request, |request, (k, v)| request.header(*k, *v));
        request.body(body.into()).expect("valid")
    }

    async fn send(&self, method: &str, uri: &str, body: impl Into<Body>) -> TestResponse {
        TestResponse::read(self.api.dispatch(self.request(method, uri, body)).await).await
    }

    async fn status(&self, method: &str, uri: &str) -> u16 {
        self.send(method, uri, "").await.status
    }

    /// Requests a page of `/v1/kv?QUERY` after `previous`.
    async fn page(&self, query: &str, previous: &Value) -> Value {
        let since = previous["since"].as_str().map(|since| format!("&since={since}"));
        let uri = format!("/v1/kv?{query}{}", since.unwrap_or_default());
        let response = self.send("GET", &uri, "").await;
        assert_eq!(response.status, 200, "{uri}: {}", response.json());
        response.json()
    }
}

/// Returns the status with which a new member ends a waiting request whose token is revoked.
pub(super) async fn status_of_revoked_request(method: &str, uri: &str) -> u16 {
    Client::writer(&open().await, &[]).status_if_revoked(method, uri).await
}

/// Returns the field `field` of each object in `objects`.
fn names<'a>(objects: &'a Value, field: &str) -> Vec<&'a str> {
    let objects = objects.as_array().expect("an array").iter();
    objects.map(|object| object[field].as_str().expect("a name")).collect()
}

/// Writes `keys` in one revision.
async fn put_all(node: &Node<Store>, keys: impl IntoIterator<Item = impl Into<String>>) {
    let put = keys.into_iter().map(|key| (key.into(), Put { value: "v".into(), ttl_ms: None }));
    let change = Change { put: put.collect(), ..Change::default() };
    let _ = node.change_keys(&change, ProposeOptions::default()).await.expect("it leads");
}

/// The tokens that may use each operation that needs a token: `r`ead, `w`rite, `a`dmin and
/// `c`ourier. `R` and `W` are read and write tokens with a prefix that includes the name in the
/// path, and `F` is a write token with a foreign prefix.
const DECISIONS: &[(&str, &str)] = &[
    ("GET /v1/kv", "rwaRWF"),
    ("POST /v1/kv", "waWF"),
    ("DELETE /v1/kv", "waWF"),
    ("GET /v1/kv/{key}", "rwaRW"),
    ("PUT /v1/kv/{key}", "waW"),
    ("PATCH /v1/kv/{key}", "waW"),
    ("DELETE /v1/kv/{key}", "waW"),
    ("GET /v1/counters", "rwaRWF"),
    ("GET /v1/counters/{name}", "rwaRW"),
    ("POST /v1/counters/{name}", "waW"),
    ("DELETE /v1/counters", "waWF"),
    ("DELETE /v1/counters/{name}", "waW"),
    ("GET /v1/rendezvous/{key}", "rwaRW"),
    ("GET /v1/claims", "rwaRWF"),
    ("GET /v1/claims/{key}", "rwaRW"),
    ("PUT /v1/claims/{key}", "waW"),
    ("DELETE /v1/claims/{key}", "waW"),
    ("GET /v1/couriers", "rwac"),
    ("GET /v1/couriers/{name}", "rwac"),
    ("GET /v1/couriers/{name}/requests", "rwac"),
    ("PUT /v1/couriers/{name}/key", "a"),
    ("PUT /v1/couriers/{name}", "a"),
    ("DELETE /v1/couriers/{name}", "a"),
    ("GET /v1/couriers/{name}/requests/{number}", "rwaRWF"),
    ("GET /v1/couriers/{name}/bundle", "ac"),
    ("POST /v1/bundles/packed", "ac"),
    ("POST /v1/bundles/pieces", "ac"),
    ("GET /v1/backup", "a"),
    ("POST /v1/snapshot", "a"),
    ("POST /v1/verify", "a"),
    ("GET /v1/members", "rwaRWF"),
    ("POST /v1/members", "a"),
    ("POST /v1/members/invite", "a"),
    ("POST /v1/transfer", "a"),
    ("GET /v1/session-keys", "rwa"),
    ("POST /v1/session-keys", "a"),
    ("DELETE /v1/session-keys/{key}", "a"),
    ("DELETE /v1/tokens/{name}", "a"),
    ("GET /v1/status", "rwaRWF"),
    ("GET /v1/cluster", "rwaRWF"),
    ("GET /v1/history", "rwaRWF"),
    ("GET /health/ready", "rwaRWF"),
    ("GET /metrics", "rwa"),
    ("GET /openapi.json", "rwaRWF"),
];

#[tokio::test(start_paused = true)]
async fn every_route_has_a_decision() {
    let node = open().await;
    let clients = [
        ('r', grant(TokenRole::Read, &[])),
        ('w', grant(TokenRole::Write, &[])),
        ('a', grant(TokenRole::Admin, &[])),
        ('c', grant(TokenRole::Courier, &[])),
        ('R', grant(TokenRole::Read, &["own"])),
        ('W', grant(TokenRole::Write, &["own"])),
        ('F', grant(TokenRole::Write, &["foreign"])),
    ]
    .map(|(letter, grant)| (letter, Client::new(&node, grant)));
    let admin = &clients[2].1;
    let routers = clients.each_ref().map(|(_, client)| build_router(client.api.app().clone()));
    let mut decisions = BTreeSet::new();
    for (route, _) in route_table() {
        let uri = route.replace("{number}", "1").replace("{key}", "own").replace("{name}", "own");
        for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"] {
            let anonymous = Request::builder().method(method).uri(&uri).body(Body::empty());
            let is_public = admin.api.dispatch(anonymous.expect("valid")).await.status() != 401;
            if is_public || admin.status(method, &uri).await == 405 {
                assert!(!is_public || !route.starts_with("/v1/"), "{method} {route} is public");
                continue;
            }
            let mut allowed = String::new();
            for ((letter, client), router) in clients.iter().zip(&routers) {
                let is_denied = client.status(method, &uri).await == 403;
                let Ok(routed) = router.clone().oneshot(client.request(method, &uri, "")).await;
                assert_eq!(routed.status() == 403, is_denied, "{letter}: {method} {route}");
                allowed.extend((!is_denied).then_some(letter));
            }
            decisions.insert((format!("{} {route}", method.replace("HEAD", "GET")), allowed));
        }
    }
    let expected = DECISIONS.iter().map(|(name, tokens)| ((*name).into(), (*tokens).into()));
    let expected: BTreeSet<(String, String)> = expected.collect();
    let differences: Vec<_> = decisions.symmetric_difference(&expected).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}

#[tokio::test(start_paused = true)]
async fn prefix_deletion_stays_within_grant() {
    let client = Client::writer(&open().await, &["a/"]);
    for (prefix, status) in [("a/", 200), ("a/b", 200), ("a", 403), ("b/", 403), ("", 403)] {
        let uri = format!("/v1/kv?prefix={prefix}&all=true");
        assert_eq!(client.status("DELETE", &uri).await, status, "{prefix}");
        let body = json!({ "delete_prefixes": ["a/", prefix] }).to_string();
        assert_eq!(client.send("POST", "/v1/kv?all=true", body).await.status, status, "{prefix}");
    }
}

#[tokio::test(start_paused = true)]
async fn encoded_names_are_checked_decoded() {
    let client = Client::writer(&open().await, &["a/", "ä+"]);
    for (name, is_allowed) in [
        ("a%2Fb", true),
        ("%61%2f", true),
        ("a/../b//c/", true),
        ("b/../a/b", false),
        ("/a/b", false),
        ("%C3%A4+", true),
        ("a%252Fb", false),
        ("a", false),
        ("A%2Fb", false),
        ("%2Fa%2Fb", false),
        ("b%2F..%2Fa%2Fb", false),
        ("%C3%A4%20", false),
        ("%FF", false),
    ] {
        for (method, route) in [("PUT", "kv"), ("POST", "counters"), ("PUT", "claims")] {
            let status = client.status(method, &format!("/v1/{route}/{name}")).await;
            assert_eq!(status, if is_allowed { 200 } else { 403 }, "{route} {name}");
        }
    }
    for (query, status) in [("claim=a%2Fc", 412), ("claim=b", 403), ("%63laim=b", 403)] {
        assert_eq!(client.status("PUT", &format!("/v1/kv/a%2F?{query}&token=1")).await, status);
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_with_foreign_key_is_403() {
    let node = open().await;
    put_all(&node, ["b"]).await;
    let client = Client::writer(&node, &["a/"]);
    for (body, status) in [
        (json!({ "put": { "a/1": { "text": "" }, "b": { "text": "" } } }), 403),
        (json!({ "put": { "a/1": { "text": "" } }, "delete": ["b"] }), 403),
        (json!({ "put": { "a/1": { "text": "" } }, "expect": { "b": 1 } }), 403),
        (json!({ "expect": { "b": 7 } }), 403),
        (json!({ "put": { "a/1": { "text": "" } }, "expect": { "a/1": 0 } }), 200),
    ] {
        assert_eq!(client.send("POST", "/v1/kv", body.to_string()).await.status, status, "{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn listing_pages_through_own_prefixes() {
    let node = open().await;
    let numbered = |prefix| (0..PAGE_KEYS_MAX * 3 / 4).map(move |n| format!("{prefix}{n:04}"));
    put_all(&node, ["a/", "b/", "c/", "d/", "e/"].into_iter().flat_map(numbered)).await;
    let client = Client::writer(&node, &["d/", "b/"]);
    let first = client.page("", &Value::Null).await;
    let second = client.page("", &first).await;
    assert_eq!((&first["more"], &second["more"]), (&json!(true), &json!(false)));
    let expected: Vec<_> = ["b/", "d/"].into_iter().flat_map(numbered).collect();
    assert_eq!([names(&first["keys"], "key"), names(&second["keys"], "key")].concat(), expected);
    assert_eq!(names(&client.page("prefix=d", &Value::Null).await["keys"], "key")[0], "d/0000");
    for query in ["prefix=c", "prefix=b0", "key=c/0001", "key=b"] {
        assert_eq!(client.status("GET", &format!("/v1/kv?{query}")).await, 403, "{query}");
    }
    for name in ["a", "b/1", "c", "d/1", "d/2", "e"] {
        let _ = node.propose(Command::Add { name: name.into(), by: 1 }).await.expect("it leads");
    }
    for (query, expected) in [("", &["b/1", "d/1", "d/2"][..]), ("after=b/1", &["d/1", "d/2"])] {
        let page = client.send("GET", &format!("/v1/counters?{query}"), "").await.json();
        assert_eq!(names(&page["counters"], "name"), expected);
    }
    assert_eq!(client.status("GET", "/v1/counters?prefix=c").await, 403);
    assert_eq!(client.status("DELETE", "/v1/counters?all=true").await, 403);
}

#[tokio::test(start_paused = true)]
async fn watch_sees_only_own_changes() {
    let node = open().await;
    put_all(&node, ["a/1", "b/1", "c/1"]).await;
    let (client, admin) = (Client::writer(&node, &["a/", "c/"]), Client::writer(&node, &[]));
    let listed = client.page("", &Value::Null).await;
    let (changed, ()) = tokio::join!(client.page("timeout_ms=60000", &listed), async {
        for key in ["b%2F1", "c%2F1"] {
            assert_eq!(admin.status("DELETE", &format!("/v1/kv/{key}")).await, 200);
        }
    });
    assert_eq!(changed["keys"], json!([{ "key": "c/1", "revision": 3, "removed": true }]));
    assert_eq!(changed["reset"], false);
    // A change of the prefixes resets the watchers whose selection it changes.
    let narrow = client.page("prefix=a/", &Value::Null).await;
    put_all(&node, ["a/2", "b/2"]).await;
    client.reload(&client.api, grant(TokenRole::Write, &["a/", "b/"]));
    let page = client.page("", &changed).await;
    assert_eq!(page["reset"], true);
    assert_eq!(names(&page["keys"], "key"), ["a/1", "a/2", "b/2"]);
    assert_eq!(client.page("prefix=a/", &narrow).await["reset"], false);
}

#[tokio::test(start_paused = true)]
async fn cursor_never_names_foreign_key() {
    let node = open().await;
    let client = Client::writer(&node, &["a/", "z/"]);
    let empty = client.page("", &Value::Null).await;
    // The scan for the first page stops among the foreign keys.
    let foreign = (0..CHANGES_MAX).map(|n| format!("secret/{n}"));
    put_all(&node, foreign.chain(["a/1".into(), "z/1".into()])).await;
    let first = client.page("", &empty).await;
    let since = SinceCursor::parse(first["since"].as_str().expect("text")).expect("a cursor");
    assert_eq!(since.position, Cursor::Seen { revision: 1, key: Some("a/1".into()) });
    let second = client.page("", &first).await;
    assert_eq!([names(&first["keys"], "key"), names(&second["keys"], "key")], [["a/1"], ["z/1"]]);
    assert_eq!((&second["reset"], &second["more"]), (&json!(false), &json!(false)));
    // A forged position must not reveal where foreign keys sort.
    let guess = BASE64_URL_SAFE_NO_PAD.encode(b"secret/5");
    for kind in ['.', '~'] {
        let since = format!("{}{kind}{guess}", second["since"].as_str().expect("text"));
        assert_eq!(client.page("", &json!({ "since": since })).await["reset"], true, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn idempotency_keys_are_per_token() {
    let node = open().await;
    let [one, other, unlimited] = [&["n"][..], &["n"], &[]]
        .map(|prefixes| Client::writer(&node, prefixes).with_header(IDEMPOTENCY_HEADER, "key"));
    for (client, value) in [(&unlimited, 1), (&one, 2), (&other, 3), (&one, 2), (&unlimited, 1)] {
        assert_eq!(client.send("POST", "/v1/counters/n", "").await.json()["value"], value);
    }
    let routed = build_router(one.api.app().clone());
    let Ok(retry) = routed.oneshot(one.request("POST", "/v1/counters/n", "")).await;
    assert_eq!(TestResponse::read(retry).await.json()["value"], 2);
}

#[tokio::test(start_paused = true)]
async fn prefixes_apply_to_remote_keys() {
    let (local, remote) = (side().await, side().await);
    put_all(remote.app().store(), ["out/a", "out/b"]).await;
    let client = Client::writer(local.app().store(), &["out/a", "in/a"]);
    assert_eq!(client.status("PUT", "/v1/kv/in%2Fa?of=other").await, 202);
    assert_eq!(client.status("PUT", "/v1/kv/in%2Fb?of=other").await, 403);
    assert_eq!(client.send("POST", "/v1/kv?of=other", r#"{"delete":["in/b"]}"#).await.status, 403);
    send(&local, "DELETE", "/v1/kv/in%2Fsecret?of=other", "").await;
    send(&local, "POST", "/v1/kv?of=other", r#"{"expect":{"in/secret":7}}"#).await;
    send(&local, "PUT", "/v1/kv/secret?of=other", "").await;
    assert_eq!(client.status("GET", "/v1/couriers/other/requests/2").await, 403, "while pending");
    transfer_bundle(&local, &remote).await;
    transfer_bundle(&remote, &local).await;
    assert_eq!(names(&client.page("of=other", &Value::Null).await["keys"], "key"), ["out/a"]);
    assert_eq!(client.status("GET", "/v1/kv/out%2Fb?of=other").await, 403);
    for (number, status) in [(1, 200), (2, 403), (3, 403), (4, 403)] {
        let response =
            client.send("GET", &format!("/v1/couriers/other/requests/{number}"), "").await;
        assert_eq!(response.status, status, "{number}");
        assert!(!response.json().to_string().contains("secret"), "{number}");
    }
}

#[tokio::test(start_paused = true)]
async fn courier_token_keeps_to_its_couriers() {
    let admin = side().await;
    let policy = json!({ "key": PublicKey([8; 32]) }).to_string();
    assert_eq!(send(&admin, "PUT", "/v1/couriers/second", policy).await.status, 200);
    let Chunk::Begin(manifest) = export_chunks(&admin).await.remove(0) else {
        panic!("no manifest")
    };
    let packed = postcard::to_stdvec(&manifest).expect("encodable");
    let (from, piece) = (manifest.to, Chunk::Begin(manifest));
    let delivery = Delivery { from, bundle: 1, number: 0, new_origin: NewOrigin::Refuse, piece };
    let delivery = postcard::to_stdvec(&delivery).expect("encodable");
    for (courier, status) in [("second", 403), ("other", 200)] {
        let grant = Grant::new(TokenRole::Courier, None, list(&[courier])).expect("valid");
        let client = Client::new(admin.app().store(), grant);
        let couriers = client.send("GET", "/v1/couriers", "").await.json();
        assert_eq!(names(&couriers["couriers"], "name"), [courier]);
        assert_eq!(client.status("GET", "/v1/couriers/%6Fther/bundle").await, status);
        assert_eq!(client.send("POST", "/v1/bundles/packed", packed.clone()).await.status, status);
        assert_eq!(
            client.send("POST", "/v1/bundles/pieces", delivery.clone()).await.status,
            status
        );
    }
    let new_key = json!({ "key": PublicKey([9; 32]) }).to_string();
    assert_eq!(send(&admin, "PUT", "/v1/couriers/other/key", new_key).await.status, 200);
    for (courier, error) in [("second", "forbidden"), ("other", "replaced key")] {
        let grant = Grant::new(TokenRole::Courier, None, list(&[courier])).expect("valid");
        let client = Client::new(admin.app().store(), grant);
        let response = client.send("POST", "/v1/bundles/pieces", delivery.clone()).await;
        assert_eq!(response.json()["error"], error);
    }
}

#[tokio::test(start_paused = true)]
async fn courier_details_hide_other_couriers() {
    let (local, remote) = (side().await, side().await);
    put_all(remote.app().store(), ["out/a"]).await;
    transfer_bundle(&remote, &local).await;
    let policy = json!({ "key": PublicKey([8; 32]), "gives": ["out/"] }).to_string();
    assert_eq!(send(&local, "PUT", "/v1/couriers/second", policy).await.status, 200);
    for (couriers, expected) in [(&[][..], json!("other")), (&["second"], Value::Null)] {
        let grant = Grant::new(TokenRole::Courier, None, list(couriers)).expect("valid");
        let client = Client::new(local.app().store(), grant);
        let details = client.send("GET", "/v1/couriers/second", "").await.json();
        assert_eq!(
            details["empty_prefixes"],
            json!([{ "prefix": "out/", "imported_from": expected }])
        );
    }
}

/// Returns a client of member 1 whose requests are forwarded to member 2, and the API of member 2,
/// which has no tokens.
async fn forwarded_client(grant: Grant) -> (Client, Dispatcher) {
    let cluster = Cluster::<Store>::start(2).await;
    let hosts = Hosts::new("holm.example").ok();
    let options = Options { hosts, claim: None, ..Options::default() };
    let mut client = Client::new(&cluster[1], grant).with_header("host", "app-2.holm.example");
    client.api = client.api.with_forwarding(cluster[1].clone(), options.clone()).await;
    let target = Dispatcher::new(Arc::default(), cluster[2].clone());
    (client, target.with_forwarding(cluster[2].clone(), options).await)
}

#[tokio::test(start_paused = true)]
async fn forwarding_keeps_the_limits() {
    let limited = grant(TokenRole::Write, &["a"]);
    let (client, target) = forwarded_client(limited.clone()).await;
    put_all(target.app().store(), ["a", "b"]).await;
    let response = client.send("GET", "/v1/kv/b", "").await;
    assert_eq!((response.status, response.header("holm-served-by")), (403, Some("2")));
    assert_eq!(names(&client.page("", &Value::Null).await["keys"], "key"), ["a"]);
    assert_eq!(client.send("GET", "/v1/cluster", "").await.json()["prefixes"], json!(["a"]));
    // A retry is recognized whether or not it is forwarded.
    client.reload(&target, limited);
    let forwarded = client.clone().with_header(IDEMPOTENCY_HEADER, "key");
    let direct = Client { headers: vec![(IDEMPOTENCY_HEADER, "key")], ..client.clone() };
    for client in [forwarded, direct] {
        assert_eq!(client.send("POST", "/v1/counters/a", "").await.json()["value"], 1);
    }
    client.reload(&target, grant(TokenRole::Write, &[]));
    assert_eq!(client.status("GET", "/v1/kv/b").await, 503, "the members disagree");
    target.app().gate.change_tokens(Tokens::default());
    client.reload(&client.api, grant(TokenRole::Courier, &[]));
    assert_eq!(client.status("GET", "/v1/couriers").await, 200);
    assert_eq!(client.status("GET", "/v1/kv/a").await, 403);
}

#[tokio::test(start_paused = true)]
async fn forwarded_response_matches_direct() {
    let (client, target) = forwarded_client(grant(TokenRole::Write, &[])).await;
    assert_eq!(client.send("PUT", "/v1/kv/a", "value").await.status, 200);
    assert_eq!(client.send("HEAD", "/v1/kv/a", "").await.header("content-length"), Some("5"));
    let large = vec![0; VALUE_BYTES_MAX + 1];
    let direct = send(&target, "PUT", "/v1/kv/a", large.clone()).await;
    let forwarded = client.send("PUT", "/v1/kv/a", large).await;
    assert_eq!((forwarded.status, forwarded.json()), (413, direct.json()));
}

#[tokio::test(start_paused = true)]
async fn long_poll_reveals_nothing_after_its_token_changes() {
    let node = open().await;
    let writer = Client::writer(&node, &[]);
    for status in [401, 503] {
        let watcher = Client::writer(&node, &[]);
        let since = watcher.page("prefix=a", &Value::Null).await["since"].clone();
        let uri = format!("/v1/kv?prefix=a&since={}", since.as_str().unwrap());
        let rotate = async {
            let remaining = if status == 401 { &writer } else { &watcher };
            remaining.reload(&watcher.api, grant(TokenRole::Read, &["b"]));
            writer.status("PUT", "/v1/kv/a").await
        };
        assert_eq!(tokio::join!(biased; watcher.status("GET", &uri), rotate), (status, 200));
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_status_has_each_members_current_rules() {
    let admin = grant(TokenRole::Admin, &[]);
    let (client, target) = forwarded_client(admin.clone()).await;
    let client = Client { headers: Vec::new(), ..client };
    let access = async |position: usize| {
        let cluster = client.send("GET", "/v1/cluster", "").await.json();
        cluster["members"][position]["status"]["access"].clone()
    };

    assert_eq!(access(0).await["tokens"], 1);
    assert_eq!(access(1).await["tokens"], 0);
    client.reload(&target, admin);
    assert_eq!(access(0).await, access(1).await);
}

#[tokio::test(start_paused = true)]
async fn revocation_ends_waiting_requests_on_every_path() {
    let (forwarded, _target) = forwarded_client(grant(TokenRole::Admin, &[])).await;
    let direct = Client { headers: Vec::new(), ..forwarded.clone() };
    assert_eq!(direct.status_if_revoked("GET", "/health/probe").await, 200, "it needs no token");

    for client in [direct, forwarded] {
        for path in ["/v1/kv/a", "/v1/counters/a", "/v1/kv", "/v1/backup"] {
            let uri = format!("{path}?at_least=1000");
            assert_eq!(client.status_if_revoked("GET", &uri).await, 401, "{uri}");
        }
        for method in ["PUT", "DELETE"] {
            assert_eq!(client.status_if_revoked(method, "/v1/kv/a").await, 504, "{method}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn write_revoked_during_its_upload_has_no_effect() {
    let node = open().await;
    let client = Client::writer(&node, &[]);
    let operator = client.clone();
    let body = Body::from("value").map_frame(move |frame| {
        operator.revoke();
        frame
    });

    assert_eq!(client.send("PUT", "/v1/kv/a", Body::new(body)).await.status, 401);
    assert_eq!(Client::writer(&node, &[]).status("GET", "/v1/kv/a").await, 404);
}

#[tokio::test(start_paused = true)]
async fn download_survives_a_reload_but_not_a_revocation() {
    let client = Client::writer(&open().await, &[]);
    client.send("PUT", "/v1/kv/a", vec![0; VALUE_BYTES_MAX]).await;
    let first = client.api.dispatch(client.request("GET", "/v1/kv/a", "")).await;
    let second = client.api.dispatch(client.request("GET", "/v1/kv/a", "")).await;

    client.reload(&client.api, grant(TokenRole::Write, &[]));
    assert!(first.into_body().collect().await.is_ok());
    client.revoke();
    assert!(second.into_body().collect().await.is_err());
}
