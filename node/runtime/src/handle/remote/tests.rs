//! Tests of the client's decisions that depend on time. The node simulator covers its retries.

use super::*;
use holm_state::codec;
use std::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(15);
const RETENTION_MS: u64 = 10_000;

/// Three endpoints, of which only the first is slow.
struct SlowEndpoint {
    delay: Duration,
    confirms_until: Instant,
    attempts: Mutex<Vec<(usize, Request)>>,
}

impl SlowEndpoint {
    fn new(delay_s: u32, confirms_s: u32) -> Self {
        let confirms_until = Instant::now() + confirms_s * SECOND;
        Self { delay: delay_s * SECOND, confirms_until, attempts: Mutex::default() }
    }

    fn tried(&self) -> Vec<usize> {
        self.attempts.lock().unwrap().iter().map(|(endpoint, _)| *endpoint).collect()
    }
}

impl Transport for SlowEndpoint {
    fn endpoint_count(&self) -> usize {
        3
    }

    fn send<'a>(&'a self, request: &'a Request, attempt: Attempt) -> Sending<'a> {
        self.attempts.lock().unwrap().push((attempt.endpoint, request.clone()));
        Box::pin(async move {
            let waited = attempt.member_timeout.unwrap();
            if attempt.endpoint == 0 && timeout(waited, sleep(self.delay)).await.is_err() {
                return Err(Error::Unavailable { waited }.into());
            }

            let value = codec::to_bytes(&RETENTION_MS).unwrap();
            Ok(Served { history: HistoryId::new("local", 1), index: Index(1), value })
        })
    }

    fn is_running<'a>(&'a self, _: &'a Request, _: Attempt) -> Probing<'a> {
        Box::pin(std::future::ready(Instant::now() < self.confirms_until))
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_move_preference_once() {
    let transport = SlowEndpoint::new(60, 0);
    let client = RemoteClient::default();
    let call = || timeout(SECOND, client.query(&transport, Bytes::new(), None, TIMEOUT));

    assert!(matches!(tokio::join!(call(), call(), call()), (Err(_), Err(_), Err(_))));
    call().await.unwrap().unwrap();
    call().await.unwrap().unwrap();
    assert_eq!(transport.tried(), [0, 0, 0, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn query_is_hedged_only_without_confirmations() {
    for (delay_s, confirms_s, tried, succeeds) in [
        (9, 9, vec![0], true),
        (9, 0, vec![0, 1], true),
        (9, 4, vec![0, 1], true),
        (60, 60, vec![0], false),
    ] {
        let transport = SlowEndpoint::new(delay_s, confirms_s);
        let result = RemoteClient::default().query(&transport, Bytes::new(), None, TIMEOUT).await;
        assert_eq!((transport.tried(), result.is_ok()), (tried, succeeds), "{confirms_s}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_long_pause_opens_new_session() {
    let transport = SlowEndpoint::new(0, 0);
    let client = RemoteClient::default();
    for pause_s in [0, 4, 4, 6] {
        sleep(pause_s * SECOND).await;
        client.propose(&transport, Bytes::new(), TIMEOUT).await.unwrap();
    }

    let attempts = transport.attempts.into_inner().unwrap();
    let are_commands: Vec<_> = attempts.iter().map(|(_, request)| request.is_write()).collect();
    assert_eq!(are_commands, [false, true, true, true, false, true]);
}
