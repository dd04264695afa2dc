//! Couriers between two interfaces: `of=NAME`, answers, and the routes behind `pack` and `take`.

use super::*;
use crate::PublicKey;
use bytes::{Bytes, BytesMut};
use holm_runtime::courier::NewOrigin;
use holm_runtime::store::remote::{Delivery, Piece};

const KEY: PublicKey = PublicKey([7; 32]);
const COURIER: &str = "/v1/couriers/other";

fn terms(gives: &str) -> String {
    json!({ "key": KEY, "gives": [gives], "accepts": ["in"] }).to_string()
}

/// A cluster whose courier `other` gives `out` and accepts `in`.
async fn side() -> Direct {
    let side = alone().await;
    assert_eq!(ask(&side, "PUT", COURIER, terms("out")).await.status, 200);
    side
}

async fn pieces(from: &Direct) -> Vec<Piece> {
    let got = ask(from, "GET", "/v1/couriers/other/bundle", "").await;
    let mut arrived = BytesMut::from(&got.body[..]);
    std::iter::from_fn(|| bundles::unframed(&mut arrived).expect("pieces")).collect()
}

async fn deliver(to: &Direct, number: u64, piece: Piece) -> Got {
    let delivery = Delivery { from: KEY, bundle: 1, number, new_origin: NewOrigin::Reset, piece };
    ask(to, "POST", "/v1/bundles/pieces", postcard::to_stdvec(&delivery).expect("plain")).await
}

async fn carry(from: &Direct, to: &Direct) {
    for (number, piece) in (0..).zip(pieces(from).await) {
        let got = deliver(to, number, piece).await;
        assert_eq!(got.status, 200, "{}", got.json());
    }
}

/// What only a cluster with a courier answers.
pub(super) async fn answers(stopped: &Direct, path: &str, method: &str) -> Vec<u16> {
    if !["/v1/kv", "/v1/couriers/", "/v1/bundles/"].iter().any(|it| path.starts_with(it)) {
        return Vec::new();
    }
    let (here, mut got) = (side().await, Vec::new());
    ask(&here, "PUT", "/v1/kv/in?of=other", "").await;
    let Piece::Begin(manifest) = pieces(&here).await.remove(0) else { panic!("no manifest") };
    let uri = path.replace("{name}", "other").replace("{number}", "1").replace("{key}", "k");
    match (method, path) {
        ("PUT", "/v1/couriers/{name}") => {
            for (side, gives) in [(&here, "out"), (&here, "more"), (stopped, "out")] {
                got.push(ask(side, method, &uri, terms(gives)).await);
            }
        }
        ("DELETE", "/v1/couriers/{name}") => {
            got.push(ask(&here, method, &uri, "").await);
            got.push(ask(&here, method, &format!("{uri}?force=true"), "").await);
        }
        (_, "/v1/couriers/{name}/requests/{number}") => {
            got.push(ask(&here, method, &uri, "").await);
            let there = side().await;
            carry(&here, &there).await;
            ask(&here, "PUT", &format!("{COURIER}?replace=true"), terms("more")).await;
            ask(&here, "PUT", "/v1/kv/in?of=other", "").await;
            carry(&here, &there).await;
            carry(&there, &here).await;
            got.push(ask(&here, method, &uri, "").await);
            got.push(ask(&here, method, &format!("{COURIER}/requests/2"), "").await);
        }
        (_, "/v1/couriers/{name}/bundle") => {
            got.push(ask(&here, method, &uri, "").await);
            let value = vec![0; PIECE_BYTES_MAX].into();
            let put = Command::Put { key: "out".into(), value, expect: None };
            here.app().node.propose(put).await.expect("it leads");
            got.push(ask(&here, method, &uri, "").await);
        }
        (_, "/v1/bundles/packed") => {
            for side in [&here, &alone().await, stopped] {
                let body = postcard::to_stdvec(&manifest).expect("plain");
                got.push(ask(side, method, &uri, body).await);
            }
        }
        (_, "/v1/bundles/pieces") => {
            got.push(deliver(&alone().await, 1, Piece::End).await);
            got.push(deliver(&here, 1, Piece::End).await);
            got.push(deliver(&here, 0, Piece::Begin(manifest)).await);
        }
        _ => {
            for of in ["other", "nobody"] {
                let body = if method == "POST" { "{}" } else { "" };
                got.push(ask(&here, method, &format!("{uri}?of={of}"), body).await);
            }
        }
    }
    got.iter().map(|got| got.status).collect()
}

#[tokio::test]
async fn a_request_gets_the_answer_that_a_client_of_the_other_side_would_get() {
    let (harbour, plant, direct) = (side().await, side().await, alone().await);
    let writes = [
        ("PUT", "/v1/kv/in?", Bytes::from(vec![7; VALUE_BYTES_MAX])),
        ("PUT", "/v1/kv/in?expect=0", "".into()),
        ("PUT", "/v1/kv/in?expect=1&ttl_ms=600000", "".into()),
        ("PUT", "/v1/kv/in?expect=1&ttl_ms=600000", "".into()),
        ("DELETE", "/v1/kv/in?", "".into()),
        ("DELETE", "/v1/kv/in?", "".into()),
        ("POST", "/v1/kv?", r#"{"put":{"in":{"text":"x"}}}"#.into()),
        ("POST", "/v1/kv?", r#"{"expect":{"in":1}}"#.into()),
    ];
    for (number, (method, uri, body)) in (1..).zip(&writes) {
        for _retry in 0..2 {
            let request = Request::builder().method(*method).uri(format!("{uri}&of=other"));
            let request = request.header(IDEMPOTENCY_HEADER, number).body(body.clone().into());
            let got = ask_with(&plant, request.expect("sound")).await;
            assert_eq!((got.status, got.json()), (202, json!({ "request": number })));
        }
    }
    carry(&plant, &harbour).await;
    carry(&harbour, &plant).await;
    for (number, (method, uri, body)) in (1..).zip(writes) {
        let got = ask(&plant, "GET", &format!("{COURIER}/requests/{number}"), "").await.json();
        let there = ask(&direct, method, uri, body).await;
        let mut body = there.json();
        if let Some(index) = body.get_mut("index") {
            *index = got["body"]["index"].as_u64().expect("an index").into();
        }
        assert_eq!(got, json!({ "request": number, "status": there.status, "body": body }));
    }
    assert_eq!(ask(&plant, "PUT", "/v1/kv/in?of=other&claim=k&token=1", "").await.status, 400);
}

#[tokio::test]
async fn a_watcher_of_held_keys_hears_of_bundles_resets_and_the_removal() {
    let (harbour, plant, new) = (side().await, side().await, side().await);
    // The revisions of the plant's own keys are ahead of the held ones.
    for (side, key) in [(&harbour, "out1"), (&new, "out2"), (&plant, "out"), (&plant, "out")] {
        ask(side, "PUT", &format!("/v1/kv/{key}"), "").await;
    }
    carry(&harbour, &plant).await;
    let next = async |last: &Value, millis: u64| {
        let since = last["since"].as_str().expect("since");
        let uri = format!("/v1/kv?of=other&consistency=local&since={since}&timeout_ms={millis}");
        ask(&plant, "GET", &uri, "").await.json()
    };
    let listed = ask(&plant, "GET", "/v1/kv?of=other", "").await.json();
    assert_eq!(listed["keys"], json!([{ "key": "out1", "revision": 1, "value": "" }]));
    let (quiet, _) = tokio::join!(next(&listed, 2_000), ask(&plant, "PUT", "/v1/kv/own", ""));
    assert_eq!(quiet["since"], listed["since"]);
    ask(&harbour, "DELETE", "/v1/kv/out1", "").await;
    let (changed, ()) = tokio::join!(next(&quiet, 60_000), carry(&harbour, &plant));
    assert_eq!(changed["keys"], json!([{ "key": "out1", "revision": 2, "removed": true }]));
    let (reset, ()) = tokio::join!(next(&changed, 60_000), carry(&new, &plant));
    assert_eq!((&reset["reset"], &reset["keys"][0]["key"]), (&json!(true), &json!("out2")));
    let (gone, _) = tokio::join!(next(&reset, 60_000), ask(&plant, "DELETE", COURIER, ""));
    assert_eq!(gone["error"], "no such courier");
}

#[tokio::test]
async fn a_key_that_no_client_could_have_written_is_not_proposed() {
    let harbour = side().await;
    let put = Command::Put { key: "out".repeat(KEY_BYTES_MAX), value: "".into(), expect: None };
    harbour.app().node.propose(put).await.expect("it leads");
    assert_eq!(deliver(&side().await, 1, pieces(&harbour).await.remove(1)).await.status, 400);
}
