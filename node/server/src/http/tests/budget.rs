//! The memory budget of requests and responses.

use super::*;
use axum::body::{Bytes, HttpBody};
use hyper::body::Frame;
use std::pin::Pin;
use std::task::{self, Poll};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Returns a member with a budget of four values of the maximum size.
async fn small_api() -> Dispatcher {
    Dispatcher::new(Gate::default().with_bodies_bytes_max(4 << 20).into(), open().await)
}

async fn put(api: &Dispatcher, key: &str, bytes: usize) -> u16 {
    send(api, "PUT", &format!("/v1/kv/{key}"), vec![0; bytes]).await.status
}

/// Returns a response whose body is unread.
fn get(api: &Dispatcher, uri: &str) -> JoinHandle<Response> {
    tokio::spawn(api.dispatch(Request::get(uri).body(Body::empty()).unwrap()))
}

#[tokio::test(start_paused = true)]
async fn watchers_of_one_change_share_its_bytes() {
    let api = small_api().await;
    let since = send(&api, "GET", "/v1/kv", "").await.json()["since"].clone();
    let uri = format!("/v1/kv?since={}", since.as_str().unwrap());
    let (watchers, mut unread) = ([(); 50].map(|()| get(&api, &uri)), Vec::new());
    put(&api, "a", 999_999).await;
    for watcher in watchers {
        unread.push(watcher.await.unwrap());
    }
    assert!(unread.iter().all(|it| it.status() == 200));
    let page = TestResponse::read(unread.pop().unwrap()).await.json();
    assert!(page["keys"][0]["value"] == "A".repeat(1_333_332));
    let names = send(&api, "GET", "/v1/kv?values=false", "").await.json();
    assert_eq!(names["keys"], json!([{ "key": "a", "revision": 1 }]));
}

#[tokio::test(start_paused = true)]
async fn unread_responses_with_shared_value_are_limited() {
    // Responses may use 150,000 bytes: the value, and 32 KiB for each of three further readers.
    const FITTING: usize = 4;
    let api = Dispatcher::new(Gate::default().with_bodies_bytes_max(200_000).into(), open().await);
    assert_eq!(put(&api, "a", 45_000).await, 200);

    for uri in ["/v1/kv", "/v1/kv/a"] {
        let mut unread = Vec::new();
        for _ in 0..FITTING {
            unread.push(get(&api, uri).await.unwrap());
        }
        assert!(unread.iter().all(|response| response.status() == 200), "{uri}");
        assert_eq!(get(&api, uri).await.unwrap().status(), 503, "{uri}");

        unread.pop();
        assert_eq!(get(&api, uri).await.unwrap().status(), 200, "{uri}");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_responses_delay_only_large_reads() {
    for (uri, keys, bytes, fitting) in [("/v1/kv/0", 1, 900_000, 3), ("/v1/kv", 60, 8_000, 6)] {
        let (api, mut unread) = (small_api().await, Vec::new());
        for key in 0..keys {
            put(&api, &key.to_string(), bytes).await;
        }
        for _ in 0..fitting {
            unread.push(get(&api, uri).await.unwrap());
            assert_eq!(put(&api, "0", bytes).await, 200);
        }
        assert!(unread.iter().all(|it| it.status() == 200));
        assert_eq!(send(&api, "GET", uri, "").await.json()["limit"], "http_bodies_bytes_max");
        let waiting = get(&api, uri);
        assert_eq!(put(&api, "large", VALUE_BYTES_MAX).await, 200);
        assert_eq!(send(&api, "GET", "/v1/kv?values=false", "").await.status, 200);
        unread.pop();
        assert_eq!(waiting.await.unwrap().status(), 200);
    }
}

/// A body of unknown length, which ends when its sender is dropped.
struct Upload(mpsc::UnboundedReceiver<Bytes>);

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.0.poll_recv(cx).map(|chunk| chunk.map(|it| Ok(Frame::data(it))))
    }
}

#[tokio::test(start_paused = true)]
async fn admitted_uploads_finish_unless_they_stall() {
    let api = small_api().await;
    let uploads = [500_000, 500_000, 500_000, 10_000].map(|bytes| {
        let (sender, chunks) = mpsc::unbounded_channel();
        sender.send(vec![0; bytes].into()).unwrap();
        let request = Request::put("/v1/kv/a").body(Body::new(Upload(chunks))).unwrap();
        (sender, tokio::spawn(api.dispatch(request)))
    });
    assert_eq!([put(&api, "b", 8_000).await, put(&api, "b", 9_000).await], [200, 503]);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(put(&api, "b", 9_000).await, 200);
    for ((sender, response), status) in uploads.into_iter().zip([200, 200, 200, 408]) {
        drop(sender);
        assert_eq!(response.await.unwrap().status(), status);
    }
}
