//! A `since` token from another history, or from a page that is newer than the member.

use super::*;
use crate::server::http::since::Since;
use holm_runtime::config::edges::Edges;
use holm_runtime::node::reading::ReadOptions;
use holm_runtime::storage::restore::restore;

async fn put(router: &Direct, key: &str, bytes: usize) {
    assert_eq!(ask(router, "PUT", &format!("/v1/kv/{key}"), vec![7; bytes]).await.status, 200);
}

async fn list(router: &Direct, query: &str) -> Got {
    ask(router, "GET", &format!("/v1/kv?{query}"), "").await
}

fn token(got: &Got) -> Since {
    Since::parse(got.json()["since"].as_str().expect("a token")).expect("a valid token")
}

async fn assert_reset(router: &Direct, since: &Since) {
    for read in ["consistency=linearizable", "consistency=local", "at_least=9000000000000000"] {
        let got = list(router, &format!("since={since}&{read}")).await;
        assert_eq!((got.status, &got.json()["reset"]), (200, &json!(true)), "{since}, {read}");
    }
}

#[tokio::test]
async fn since_from_another_formation_gets_reset() {
    let (old, new) = (alone().await, alone().await);
    put(&old, "old", 1).await;
    for key in ["new-1", "new-2"] {
        put(&new, key, 1).await;
    }
    let since = token(&list(&old, "").await);
    assert_reset(&new, &since).await;
    // As from a cluster that an earlier release has formed.
    assert_reset(&new, &Since { epoch: 0, ..since }).await;
    assert_eq!(new.app().node.status_now().epoch.as_deref(), Some("0000000000000000"));
}

#[tokio::test]
async fn since_from_lower_or_higher_epoch_after_restore_gets_reset() {
    let old = alone().await;
    put(&old, "key", 1).await;
    let backup = old.app().node.backup(ReadOptions::default()).await.unwrap();
    let config = Config { start: Start::Join, ..Config::local_cluster(1).await.unwrap().remove(0) };
    let members = [(config, Edges::in_memory())];
    restore(&backup, "local", &members).await.unwrap();
    let [(config, edges)] = members;
    let node = Node::open_with(config, edges, Store::default()).await.unwrap();
    let new = Direct::new(Arc::default(), node);
    let own = token(&list(&new, "").await);
    assert_reset(&new, &token(&list(&old, "").await)).await;
    for epoch in [own.epoch - 1, own.epoch + 1, own.epoch + (1 << 48)] {
        assert_reset(&new, &Since { epoch, ..own.clone() }).await;
    }
    put(&new, "key", 1).await;
    assert_eq!(list(&new, &format!("since={own}")).await.json()["reset"], json!(false));
}

#[tokio::test]
async fn since_at_member_without_cluster_is_unavailable() {
    let since = token(&list(&alone().await, "").await);
    let got = list(&waiting().await, &format!("since={since}&consistency=local")).await;
    assert_eq!(got.status, 503);
}

#[tokio::test]
async fn list_continued_below_previous_page_is_unavailable() {
    let router = alone().await;
    for key in ["a", "b", "c"] {
        put(&router, key, 400_000).await;
    }
    let first = token(&list(&router, "").await);
    put(&router, "z", 1).await;
    let second = token(&list(&router, &format!("since={first}")).await);
    assert_eq!((second.place.revision(), second.floor), (3, 4));
    for (floor, status) in [(4, 200), (5, 503)] {
        let since = Since { floor, ..second.clone() };
        assert_eq!(list(&router, &format!("since={since}&consistency=local")).await.status, status);
    }
}
