//! Tests of couriers between two clusters: `of=NAME`, remote responses, and the export and import
//! routes.

use super::*;
use crate::http::store::couriers::bundles;
use bytes::{Bytes, BytesMut};
use holm_runtime::PublicKey;
use holm_runtime::courier::CHUNK_BYTES_MAX;
use holm_runtime::courier::NewOrigin;
use holm_runtime::store::remote::{Chunk, Delivery};

const KEY: PublicKey = PublicKey([7; 32]);
const COURIER: &str = "/v1/couriers/other";

fn terms(gives: &str) -> String {
    json!({ "key": KEY, "gives": [gives], "accepts": ["in"] }).to_string()
}

/// Opens a cluster with a courier `other` that exports the prefix `out` and accepts writes to the
/// prefix `in`.
pub(super) async fn side() -> Dispatcher {
    let side = leader_api().await;
    assert_eq!(send(&side, "PUT", COURIER, terms("out")).await.status, 200);
    side
}

/// Like [`side`], but the member stops during its next write, whose outcome is therefore unknown.
async fn side_with_failing_sync() -> Dispatcher {
    let cluster = Cluster::<Store>::start_with(1, use_small_segments).await;
    let side = Dispatcher::new(Arc::default(), cluster[1].clone());
    assert_eq!(send(&side, "PUT", COURIER, terms("out")).await.status, 200);
    cluster.disk(1).fail_syncs(u32::MAX);
    side
}

pub(super) async fn export_chunks(from: &Dispatcher) -> Vec<Chunk> {
    let response = send(from, "GET", "/v1/couriers/other/bundle", "").await;
    let mut buffer = BytesMut::from(&response.body[..]);
    std::iter::from_fn(|| bundles::decode_frame(&mut buffer).expect("pieces")).collect()
}

pub(super) async fn deliver(to: &Dispatcher, number: u64, chunk: Chunk) -> TestResponse {
    let delivery =
        Delivery { from: KEY, bundle: 1, number, new_origin: NewOrigin::Reset, piece: chunk };
    send(to, "POST", "/v1/bundles/pieces", postcard::to_stdvec(&delivery).expect("plain")).await
}

pub(super) async fn transfer_bundle(from: &Dispatcher, to: &Dispatcher) {
    for (number, chunk) in (0..).zip(export_chunks(from).await) {
        let response = deliver(to, number, chunk).await;
        assert_eq!(response.status, 200, "{}", response.json());
    }
}

/// Returns the statuses that only a cluster with a courier produces for this operation.
pub(super) async fn special_statuses(stopped: &Dispatcher, path: &str, method: &str) -> Vec<u16> {
    if !["/v1/kv", "/v1/couriers/", "/v1/bundles/"].iter().any(|prefix| path.starts_with(prefix)) {
        return Vec::new();
    }
    let (local, mut responses) = (side().await, Vec::new());
    send(&local, "PUT", "/v1/kv/in?of=other", "").await;
    let Chunk::Begin(manifest) = export_chunks(&local).await.remove(0) else {
        panic!("no manifest")
    };
    let uri = path.replace("{name}", "other").replace("{number}", "1").replace("{key}", "k");
    match (method, path) {
        ("PUT", "/v1/couriers/{name}") => {
            for (side, gives) in [(&local, "out"), (&local, "more"), (stopped, "out")] {
                responses.push(send(side, method, &uri, terms(gives)).await);
            }
        }
        ("GET", "/v1/couriers/{name}" | "/v1/couriers/{name}/requests") => {
            responses.push(send(&local, method, &uri, "").await);
        }
        (_, "/v1/couriers/{name}/key") => {
            let body = json!({ "key": PublicKey([8; 32]) }).to_string();
            send(&local, "PUT", "/v1/couriers/third", body.clone()).await;
            for side in [&local, &side().await, &leader_api().await, stopped] {
                responses.push(send(side, method, &uri, body.clone()).await);
            }
        }
        ("DELETE", "/v1/couriers/{name}") => {
            responses.push(send(&local, method, &uri, "").await);
            responses.push(send(&local, method, &format!("{uri}?force=true"), "").await);
        }
        (_, "/v1/couriers/{name}/requests/{number}") => {
            responses.push(send(&local, method, &uri, "").await);
            let remote = side().await;
            transfer_bundle(&local, &remote).await;
            send(&local, "PUT", &format!("{COURIER}?replace=true"), terms("more")).await;
            send(&local, "PUT", "/v1/kv/in?of=other", "").await;
            transfer_bundle(&local, &remote).await;
            transfer_bundle(&remote, &local).await;
            responses.push(send(&local, method, &uri, "").await);
            responses.push(send(&local, method, &format!("{COURIER}/requests/2"), "").await);
        }
        (_, "/v1/couriers/{name}/bundle") => {
            responses.push(send(&local, method, &uri, "").await);
            let value = vec![0; CHUNK_BYTES_MAX].into();
            let put = Command::Put { key: "out".into(), value, expect: None };
            let _ = local.app().store().propose(put).await.expect("it leads");
            responses.push(send(&local, method, &uri, "").await);
        }
        (_, "/v1/bundles/packed") => {
            for side in [&local, &leader_api().await, stopped] {
                let body = postcard::to_stdvec(&manifest).expect("plain");
                responses.push(send(side, method, &uri, body).await);
            }
        }
        (_, "/v1/bundles/pieces") => {
            responses.push(deliver(&leader_api().await, 1, Chunk::End).await);
            responses.push(deliver(&local, 1, Chunk::End).await);
            responses.push(deliver(&local, 0, Chunk::Begin(manifest)).await);
            responses.push(deliver(&side_with_failing_sync().await, 1, Chunk::End).await);
        }
        _ => {
            for of in ["other", "unknown"] {
                let body = if method == "POST" { "{}" } else { "" };
                responses.push(send(&local, method, &format!("{uri}?of={of}"), body).await);
            }
        }
    }
    responses.iter().map(|response| response.status).collect()
}

#[tokio::test(start_paused = true)]
async fn remote_response_matches_direct_response() {
    let (harbour, plant, direct) = (side().await, side().await, leader_api().await);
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
            let response = send_request(&plant, request.expect("sound")).await;
            assert_eq!((response.status, response.json()), (202, json!({ "request": number })));
        }
    }
    transfer_bundle(&plant, &harbour).await;
    transfer_bundle(&harbour, &plant).await;
    let listed = send(&plant, "GET", &format!("{COURIER}/requests"), "").await.json();
    let (refused, deleted) = (&listed["requests"][1], &listed["requests"][4]);
    assert_eq!((&refused["outcome"], &deleted["outcome"]), (&json!("refused"), &json!("applied")));
    assert_eq!(deleted["keys"], json!({ "put": [], "delete": ["in"] }));
    for (number, (method, uri, body)) in (1..).zip(writes) {
        let response =
            send(&plant, "GET", &format!("{COURIER}/requests/{number}"), "").await.json();
        let remote = send(&direct, method, uri, body).await;
        let mut body = remote.json();
        if let Some(index) = body.get_mut("index") {
            *index = response["body"]["index"].as_u64().expect("an index").into();
        }
        assert_eq!((&response["status"], &response["body"]), (&json!(remote.status), &body));
        assert_eq!(response, listed["requests"][number - 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn watch_sees_imports_resets_and_removal() {
    let (harbour, plant, new) = (side().await, side().await, side().await);
    // Make the revisions of the plant's own keys higher than those of the imported keys.
    for (side, key) in [(&harbour, "out1"), (&new, "out2"), (&plant, "out"), (&plant, "out")] {
        send(side, "PUT", &format!("/v1/kv/{key}"), "").await;
    }
    transfer_bundle(&harbour, &plant).await;
    let next = async |last: &Value, millis: u64| {
        let since = last["since"].as_str().expect("since");
        let uri = format!("/v1/kv?of=other&consistency=local&since={since}&timeout_ms={millis}");
        send(&plant, "GET", &uri, "").await.json()
    };
    let listed = send(&plant, "GET", "/v1/kv?of=other", "").await.json();
    assert_eq!(listed["keys"], json!([{ "key": "out1", "revision": 1, "value": "" }]));
    let (quiet, _) = tokio::join!(next(&listed, 2_000), send(&plant, "PUT", "/v1/kv/own", ""));
    assert_eq!(quiet["since"], listed["since"]);
    send(&harbour, "DELETE", "/v1/kv/out1", "").await;
    let (changed, ()) = tokio::join!(next(&quiet, 60_000), transfer_bundle(&harbour, &plant));
    assert_eq!(changed["keys"], json!([{ "key": "out1", "revision": 2, "removed": true }]));
    let (reset, ()) = tokio::join!(next(&changed, 60_000), transfer_bundle(&new, &plant));
    assert_eq!((&reset["reset"], &reset["keys"][0]["key"]), (&json!(true), &json!("out2")));
    let (gone, _) = tokio::join!(next(&reset, 60_000), send(&plant, "DELETE", COURIER, ""));
    assert_eq!(gone["error"], "no such courier");
}

#[tokio::test(start_paused = true)]
async fn import_rejects_oversized_key() {
    let harbour = side().await;
    let put = Command::Put { key: "out".repeat(KEY_BYTES_MAX), value: "".into(), expect: None };
    let _ = harbour.app().store().propose(put).await.expect("it leads");
    assert_eq!(
        deliver(&side().await, 1, export_chunks(&harbour).await.remove(1)).await.status,
        400
    );
}

#[tokio::test(start_paused = true)]
async fn request_pages_are_bounded_by_keys() {
    let plant = side().await;
    let keys: Vec<_> = (0..125).map(|number| format!("in{number}")).collect();
    for _ in 0..9 {
        send(&plant, "POST", "/v1/kv?of=other", json!({ "delete": keys }).to_string()).await;
    }
    for (after, count, more) in [(0, 8, true), (1, 8, false), (8, 1, false), (u64::MAX, 0, false)] {
        let page =
            send(&plant, "GET", &format!("{COURIER}/requests?after={after}"), "").await.json();
        let requests = page["requests"].as_array().expect("requests");
        assert_eq!((requests.len(), &page["more"]), (count, &json!(more)), "{after}");
        assert!(requests.iter().all(|request| request["outcome"] == "pending"));
    }
}

#[tokio::test(start_paused = true)]
async fn missing_imported_key_names_cause() {
    let (harbour, plant) = (side().await, side().await);
    let detail = async |key: &str| {
        let response = send(&plant, "GET", &format!("/v1/kv/{key}?of=other"), "").await;
        assert_eq!((response.status, &response.json()["error"]), (404, &json!("no such key")));
        response.json()["detail"].to_string()
    };
    assert!(detail("out").await.contains("no bundle from `other` has been imported yet"));
    transfer_bundle(&harbour, &plant).await;
    assert!(detail("out").await.contains("do not include `out`"));
    assert!(detail("in").await.contains("`other` does not export `in`"));
}

#[tokio::test(start_paused = true)]
async fn details_name_the_omitted_keys() {
    let (harbour, plant) = (side().await, side().await);
    send(&harbour, "PUT", "/v1/kv/out1", "").await;
    transfer_bundle(&harbour, &plant).await;
    for uri in ["/v1/kv/own1", "/v1/kv/own2?ttl_ms=600000", "/v1/kv/private?ttl_ms=600000"] {
        send(&plant, "PUT", uri, "").await;
    }
    let policy = json!({ "key": PublicKey([8; 32]), "gives": ["own", "out", "none"] });
    send(&plant, "PUT", "/v1/couriers/third", policy.to_string()).await;
    let details = send(&plant, "GET", "/v1/couriers/third", "").await.json();
    assert_eq!((&details["ttl_keys"], &details["first_ttl_key"]), (&json!(1), &json!("own2")));
    let empty = json!([
        { "prefix": "none", "imported_from": null },
        { "prefix": "out", "imported_from": "other" },
    ]);
    assert_eq!(details["empty_prefixes"], empty);
}

#[tokio::test(start_paused = true)]
async fn age_grows_if_sender_clock_is_ahead() {
    let (harbour, plant) = (side().await, side().await);
    let mut chunks = export_chunks(&harbour).await;
    let Chunk::Begin(manifest) = &mut chunks[0] else { panic!("no manifest") };
    manifest.packed_at_ms *= 2;
    for (number, chunk) in (0..).zip(chunks) {
        deliver(&plant, number, chunk).await;
    }
    let summary = serde_json::from_value(send(&plant, "GET", COURIER, "").await.json());
    let summary: holm_runtime::courier::Summary = summary.expect("a summary");
    let later_ms = summary.imported_at_ms.expect("imported") + 7_000;
    assert_eq!(crate::http::store::couriers::imported_keys_age(&summary, later_ms), Some(7));
}

#[tokio::test(start_paused = true)]
async fn empty_prefix_needs_all() {
    let side = leader_api().await;
    for field in ["gives", "accepts"] {
        let body = json!({ "key": KEY, field: ["a/", ""] }).to_string();
        for (params, status) in [("", 400), ("&all=false", 400), ("&all=true", 200)] {
            let uri = format!("{COURIER}?replace=true{params}");
            assert_eq!(send(&side, "PUT", &uri, body.clone()).await.status, status, "{field}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn early_chunk_waits_for_its_turn() {
    let (from, to) = (side().await, side().await);
    send(&from, "PUT", "/v1/kv/out", "value").await;
    let mut chunks: Vec<_> = (0..).zip(export_chunks(&from).await).collect();
    assert_eq!(deliver(&to, 0, chunks.remove(0).1).await.status, 200);

    let reversed = chunks.into_iter().rev().map(|(number, chunk)| deliver(&to, number, chunk));
    let responses = futures_util::future::join_all(reversed).await;
    assert!(responses.iter().all(|response| response.status == 200));
    assert_eq!(send(&to, "GET", "/v1/kv/out?of=other", "").await.body, b"value");
}
