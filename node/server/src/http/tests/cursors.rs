//! Tests of `since` cursors from another epoch, or from a page that is newer than the member's
//! state.

use super::*;
use crate::http::store::cursor::SinceCursor;
use holm_runtime::handle::read::ReadOptions;

async fn put(router: &Dispatcher, key: &str, bytes: usize) {
    assert_eq!(send(router, "PUT", &format!("/v1/kv/{key}"), vec![7; bytes]).await.status, 200);
}

async fn list(router: &Dispatcher, query: &str) -> TestResponse {
    send(router, "GET", &format!("/v1/kv?{query}"), "").await
}

fn token(response: &TestResponse) -> SinceCursor {
    SinceCursor::parse(response.json()["since"].as_str().expect("a token")).expect("a valid token")
}

async fn assert_reset(router: &Dispatcher, since: &SinceCursor) {
    for read in ["consistency=linearizable", "consistency=local", "at_least=9000000000000000"] {
        let response = list(router, &format!("since={since}&{read}")).await;
        assert_eq!(
            (response.status, &response.json()["reset"]),
            (200, &json!(true)),
            "{since}, {read}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn cursor_from_other_cluster_resets() {
    let (old, new) = (leader_api().await, leader_api().await);
    put(&old, "old", 1).await;
    for key in ["new-1", "new-2"] {
        put(&new, key, 1).await;
    }
    let since = token(&list(&old, "").await);
    assert_reset(&new, &since).await;
    // Epoch 0 is what a cluster formed by an earlier release issues.
    assert_reset(&new, &SinceCursor { epoch: 0, ..since }).await;
    assert_eq!(new.app().node.status_now().epoch.as_deref(), Some("0000000000000000"));
}

#[tokio::test(start_paused = true)]
async fn cursor_from_other_epoch_resets() {
    let old = leader_api().await;
    put(&old, "key", 1).await;
    let backup = old.app().node.backup(ReadOptions::default()).await.unwrap();
    let mut cluster = Cluster::<Store>::new(1);
    cluster.restore(&backup).await.unwrap();
    let new = Dispatcher::new(Arc::default(), cluster.open(1).await);
    let current_cursor = token(&list(&new, "").await);
    assert_reset(&new, &token(&list(&old, "").await)).await;
    for epoch in
        [current_cursor.epoch - 1, current_cursor.epoch + 1, current_cursor.epoch + (1 << 48)]
    {
        assert_reset(&new, &SinceCursor { epoch, ..current_cursor.clone() }).await;
    }
    put(&new, "key", 1).await;
    assert_eq!(list(&new, &format!("since={current_cursor}")).await.json()["reset"], json!(false));
}

#[tokio::test(start_paused = true)]
async fn page_older_than_previous_is_503() {
    let router = leader_api().await;
    for key in ["a", "b", "c"] {
        put(&router, key, 400_000).await;
    }
    let first = token(&list(&router, "").await);
    put(&router, "z", 1).await;
    let second = token(&list(&router, &format!("since={first}")).await);
    assert_eq!((second.position.revision(), second.min_revision), (3, 4));
    for (min_revision, status) in [(4, 200), (5, 503)] {
        let since = SinceCursor { min_revision, ..second.clone() };
        assert_eq!(list(&router, &format!("since={since}&consistency=local")).await.status, status);
    }
}
