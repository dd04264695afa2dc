//! Tests of the client's retries, against scripted servers.

use super::mock::Reaction::{
    Announce, Disconnect, Freeze, Member, Proxy, RetryAfter, SaveFailed, Truncate, Witness,
};
use super::mock::{BODY, MockServer, closed_endpoint};
use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const SHORT: Duration = Duration::from_secs(1);

fn write() -> ClientRequest {
    ClientRequest::add("n", 1, Some("k".into()))
}

async fn send(endpoints: &[&Endpoint], timeout: Duration) -> Result<ClientResponse, ClientError> {
    let endpoints: Vec<_> = endpoints.iter().copied().cloned().collect();
    Client::new().send_with_retries(&endpoints, &write(), timeout).await
}

#[tokio::test]
async fn transient_failure_retries_same_key() {
    let statuses = [408, 429, 502, 503, 504];
    let others = [Proxy(500), Proxy(522), Disconnect, Truncate, RetryAfter("0")];
    for failure in [statuses.map(Member), statuses.map(Proxy), others].concat() {
        let mock = MockServer::start(&[failure, Member(200)]).await;
        let response = send(&[&mock.endpoint], HOUR).await.expect("a response");
        assert_eq!((response.status.as_u16(), &response.body[..]), (200, BODY.as_bytes()));
        assert_eq!(mock.keys(), ["k", "k"], "{failure:?}");
    }
}

#[tokio::test]
async fn rejection_is_not_retried() {
    for rejection in [Member(409), Member(500), Member(507), Proxy(404), Proxy(413)] {
        let mock = MockServer::start(&[rejection, Member(200)]).await;
        assert_ne!(send(&[&mock.endpoint], HOUR).await.expect("a response").status, 200);
        assert_eq!(mock.keys().len(), 1, "{rejection:?}");
    }
}

#[tokio::test]
async fn client_fails_over_to_next_member() {
    let (_socket, closed) = closed_endpoint();
    let without_ca = Endpoint::parse(&format!("https://{closed}")).expect("valid");
    let limited = MockServer::start(&[RetryAfter("600")]).await;
    let healthy = MockServer::start(&[Proxy(502), Member(200)]).await;
    let endpoints = [&closed, &without_ca, &limited.endpoint, &healthy.endpoint];
    assert_eq!(send(&endpoints, HOUR).await.expect("a response").status, 200);
    assert_eq!(limited.keys().len(), 1, "Retry-After was ignored");
    assert_eq!(send(&[&without_ca], HOUR).await.expect_err("no CA").sent, Sent::No);
    let probed = Client::new().probe(&closed, &write(), HOUR).await;
    assert_eq!(probed.expect_err("the port is closed").sent, Sent::No);
}

#[tokio::test]
async fn witness_is_tried_only_once() {
    let witness = MockServer::start(&[Witness, Member(409)]).await;
    let member = MockServer::start(&[Member(503), Member(503), Member(200)]).await;
    let response = send(&[&witness.endpoint, &member.endpoint], HOUR).await;
    assert_eq!(response.expect("a response").status, 200);
    let alone = MockServer::start(&[Witness, Member(200)]).await;
    assert_eq!(send(&[&alone.endpoint], HOUR).await.expect("a response").status, 503);
}

#[tokio::test]
async fn frozen_member_is_hedged() {
    let frozen = MockServer::start(&[Freeze]).await;
    let healthy = MockServer::start(&[Member(200)]).await;
    let balancer = MockServer::start(&[Freeze, Member(200)]).await;
    let (pair, single) = ([&frozen.endpoint, &healthy.endpoint], [&balancer.endpoint]);
    let (one, other) = tokio::join!(send(&pair, SHORT * 3), send(&single, SHORT * 3));
    assert_eq!(one.expect("a response").status, 200);
    assert_eq!(other.expect("a response").status, 200);
}

/// Sends a request on the whole state, and returns the body of the response.
async fn send_whole_state(mocks: &[&MockServer], timeout: Duration, window: Duration) -> String {
    let endpoints: Vec<_> = mocks.iter().map(|mock| mock.endpoint.clone()).collect();
    let client = Client::new();
    let request = ClientRequest { method: Method::POST, ..ClientRequest::get("/v1/verify") };

    let retry = Retry::new(&client, &endpoints, &request, Mode::WholeState, timeout);
    let mut retry = retry.retrying_for(window);
    let response = retry.send().await.expect("a response");
    assert!(!retry.is_outcome_unknown());
    String::from_utf8_lossy(&response.body).into_owned()
}

#[tokio::test]
async fn whole_state_request_moves_on_only_after_probes_fail() {
    // The request gets no response. The successful probes outlast the allowed silence.
    const LIVE_PROBES: usize = 12;
    let script = [&[Freeze][..], &[Member(200); LIVE_PROBES], &[Freeze]].concat();
    let working = MockServer::start(&script).await;
    let spare = MockServer::start(&[Member(200)]).await;

    // Many endpoints shorten the allowed silence, and leave the timeout long.
    let mut mocks = [&spare; 20];
    mocks[0] = &working;
    assert_eq!(send_whole_state(&mocks, SHORT * 30, Duration::ZERO).await, BODY);
    assert_eq!(working.heads().len(), script.len());
    assert_eq!(spare.heads().len(), 1);
}

#[tokio::test]
async fn failed_save_is_not_repeated() {
    let full = MockServer::start(&[SaveFailed]).await;
    let electing = MockServer::start(&[Member(503), Member(503), Member(200)]).await;
    assert_eq!(send_whole_state(&[&full, &electing], HOUR, HOUR).await, BODY);
    assert_eq!(full.heads().len(), 1);
}

#[tokio::test]
async fn each_endpoint_is_tried_once_after_retry_window() {
    let full = MockServer::start(&[SaveFailed]).await;
    let stalled = MockServer::start(&[Member(503), Member(200)]).await;
    let body = send_whole_state(&[&full, &stalled], HOUR, Duration::ZERO).await;
    assert!(body.contains("save failed"), "{body}");
    assert!(stalled.heads()[0].starts_with("POST /v1/verify HTTP"), "the member's timeout applies");
}

#[tokio::test]
async fn interrupted_response_gets_its_time_again_only_a_few_times() {
    const BYTES: usize = 1 << 20;
    let mock = MockServer::start(&[Announce(BYTES)]).await;
    let (client, endpoints, request) =
        (Client::new(), [mock.endpoint], ClientRequest::get("/v1/kv/a"));
    let mut retry =
        Retry::new(&client, &endpoints, &request, Mode::Request, HOUR).allowing_slow_response();

    for is_extended in [true, true, true, true, false] {
        let deadline = retry.failover.deadline();
        assert!(retry.fetch(|_| Ok(())).await.is_none());
        assert_eq!(retry.failover.deadline() > deadline, is_extended);
    }
}

#[tokio::test]
async fn retry_after_beyond_timeout_fails() {
    for delay in ["7200", "18446744073709551615", "Fri, 31 Dec 9999 23:59:59 GMT"] {
        let mock = MockServer::start(&[RetryAfter(delay), Member(200)]).await;
        assert_eq!(send(&[&mock.endpoint], HOUR).await.expect("a response").status, 429, "{delay}");
    }
}

#[test]
fn retry_after_date_uses_server_clock() {
    let parse = |value| {
        let date = HeaderValue::from_static("Sun, 06 Nov 1994 08:49:37 GMT");
        let headers = [(DATE, date), (RETRY_AFTER, HeaderValue::from_static(value))];
        parse_retry_after(&headers.into_iter().collect()).map(|delay| delay.as_secs())
    };
    assert_eq!(parse("Sun, 06 Nov 1994 08:49:40 GMT"), Some(3));
    assert_eq!(parse("Sun, 06 Nov 1994 08:00:00 GMT"), None);
    assert_eq!([parse("12"), parse("-1"), parse("soon")], [Some(12), None, None]);
}

#[tokio::test]
async fn outcome_stays_unknown_after_later_503() {
    let mock = MockServer::start(&[Member(504), Member(503)]).await;
    match send(&[&mock.endpoint], SHORT).await {
        Ok(response) => assert_eq!(response.status, StatusCode::GATEWAY_TIMEOUT),
        Err(error) => assert_eq!(error.sent, Sent::Perhaps),
    }
}

#[tokio::test]
async fn long_poll_is_short_at_any_timeout() {
    let mock = MockServer::start(&[Member(200)]).await;
    let endpoints = [Endpoint::parse(&format!("{}/holm/", mock.endpoint)).expect("valid")];
    let (client, request) = (Client::new(), ClientRequest::get("/v1/kv"));
    let mut retry = Retry::new(&client, &endpoints, &request, Mode::LongPoll, HOUR);
    assert_eq!(retry.failover.hedge_delay(), Duration::from_secs(10));
    retry.send().await.expect("a response");
    let head = mock.heads().remove(0);
    assert!(head.starts_with("GET /holm/v1/kv?timeout_ms=10000 "), "{head}");
}

#[test]
fn large_request_is_hedged_later() {
    let endpoints = ["a", "b"].map(|host| Endpoint::parse(host).expect("valid"));
    let delay = |bytes| {
        let request = ClientRequest { body: vec![0; bytes].into(), ..ClientRequest::get("/") };
        Retry::new(&Client::new(), &endpoints, &request, Mode::Request, HOUR).failover.hedge_delay()
    };
    assert_eq!([1_000, 320_000].map(|bytes| delay(bytes).as_secs()), [3, 20]);
}

#[test]
fn name_encodes_as_one_path_segment() {
    assert_eq!(percent_encode("a/b c?ж-_.~"), "a%2Fb%20c%3F%D0%B6-_.~");
}

#[test]
fn random_keys_differ_and_are_ascii() {
    let (one, two) = (random_key(), random_key());
    assert_ne!(one, two);
    assert!(one.len() == 2 * KEY_RANDOM_BYTES && one.bytes().all(|byte| byte.is_ascii_graphic()));
}

#[test]
fn token_leaves_the_machine_in_plaintext_only_on_request() {
    let client = Client::with(Access { token: Some(Token::generate().unwrap()), tls: None });
    for (text, is_sent) in [
        ("north", false),
        ("10.0.0.1:7680/holm", false),
        ("[fd00::1]", false),
        ("localhost.example", false),
        ("127.0.0.1.example", false),
        ("http://north", true),
        ("localhost", true),
        ("127.0.0.9:1", true),
        ("[::1]", true),
    ] {
        // A printed endpoint must mean the same as the original.
        let endpoint = Endpoint::parse(&Endpoint::parse(text).unwrap().to_string()).unwrap();
        let request = client.build_request(&endpoint, &write(), None);
        assert_eq!(request.is_ok(), is_sent, "{text}");
        assert!(Client::new().build_request(&endpoint, &write(), None).is_ok(), "{text}");
    }
}
