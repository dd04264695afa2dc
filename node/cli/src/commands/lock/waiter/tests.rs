//! Tests of a waiter whose first member is cut off, and still shows a holder that has finished.

use super::*;
use crate::client::mock::MockServer;
use crate::client::mock::Reaction::{Json, Member};
use crate::commands::{Cli, Command};
use axum::http::Uri;
use clap::Parser;
use serde_json::json;

/// The response of a member with a quorum to any request: no claims, and a grant.
const FREE: &str = r#"{"claims":[],"more":false,"member":2,"token":9,"left_ms":1}"#;
const OLD_TOKEN: u64 = 5;

/// Starts the member that is cut off, and returns its address. It responds to a linearizable read
/// with `read_status`.
async fn start_stale_member(read_status: StatusCode) -> String {
    let respond = move |method: Method, uri: Uri| async move {
        let is_queue = uri.query().is_some_and(|query| query.contains("holm-waiter"));
        let key = if is_queue { "a/.holm-waiter/earlier" } else { "a" };
        let claim = json!({ "key": key, "member": 1, "token": OLD_TOKEN, "left_ms": 1 });
        let body = json!({ "claims": [claim], "more": false, "holder": claim }).to_string();

        let is_bounded = uri.query().is_some_and(|query| query.contains("max_staleness_ms"));
        match (method, uri.path()) {
            (Method::GET, _) if is_bounded => (StatusCode::SERVICE_UNAVAILABLE, String::new()),
            (Method::GET, "/v1/members") => (read_status, String::new()),
            (Method::GET, _) => (StatusCode::OK, body),
            _ => (StatusCode::SERVICE_UNAVAILABLE, String::new()),
        }
    };

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
    address
}

fn parse(flags: &str, endpoints: &str) -> LockArgs {
    let line = format!("holm lock a --ttl 1h {flags} --endpoint {endpoints} -- true");
    let Command::Lock(args) = Cli::parse_from(line.split_whitespace()).command else { panic!() };
    args
}

#[tokio::test]
async fn stale_holder_never_ends_the_wait() {
    let current = MockServer::start(&[Json(FREE)]).await;

    // With 200, the member is cut off right after the read.
    for status in [StatusCode::OK, StatusCode::FORBIDDEN, StatusCode::SERVICE_UNAVAILABLE] {
        for flags in ["--wait 0", "--wait 1ms", ""] {
            let stale = start_stale_member(status).await;
            let args = parse(flags, &format!("{stale},{}", current.endpoint));
            let result = Waiter::new(&args).run().await;
            assert_eq!(result.err().map(|failure| failure.message), None, "{status} {flags}");
        }
    }
}

#[tokio::test]
async fn waiter_with_long_ttl_leaves_stale_member_without_writing() {
    let current = MockServer::start(&[Json(FREE)]).await;
    let stale = start_stale_member(StatusCode::SERVICE_UNAVAILABLE).await;
    let args = parse("--wait 1m", &format!("{stale},{}", current.endpoint));

    // The place dates from before the partition, and needs no renewal for half an hour.
    let before = parse("", &current.endpoint.to_string());
    let mut waiter = Waiter { queue: Queue::new(&before), ..Waiter::new(&args) };
    assert!(waiter.queue.keep_place().await);

    assert!(waiter.wait_for_release(OLD_TOKEN).await);
    assert!(waiter.has_time());
    assert_eq!(current.heads().iter().filter(|head| head.starts_with("PUT")).count(), 1);
}

#[tokio::test]
async fn member_without_long_polls_is_polled_before_it_is_confirmed() {
    let member = MockServer::start(&[Member(400), Json(r#"{"holder":{"token":5}}"#)]).await;
    let args = parse("", &member.endpoint.to_string());

    let mut poll_until = Duration::ZERO;
    let holder = Waiter::new(&args).next_token(OLD_TOKEN, &mut poll_until).await;
    assert_eq!(holder.ok(), Some(Some(OLD_TOKEN)));
    assert!(!member.heads().concat().contains("/v1/members"));
}

#[tokio::test]
async fn waiter_follows_only_the_place_before_its_own() {
    const PLACES: &str = r#"[
        {"key":"first","member":1,"token":5,"left_ms":1},
        {"key":"third","member":1,"token":7,"left_ms":1},
        {"key":"second","member":1,"token":6,"left_ms":1}]"#;
    let member = MockServer::start(&[Json(FREE)]).await;
    let args = parse("", &member.endpoint.to_string());

    let mut waiter = Waiter::new(&args);
    assert!(waiter.queue.keep_place().await);
    waiter.queue.remember(Some(serde_json::from_str(PLACES).unwrap()));
    assert!(matches!(waiter.wait_for_turn().await, Ok(Turn::Own { missed }) if missed.is_empty()));

    let long_polls: Vec<_> =
        member.heads().into_iter().filter(|head| head.contains("while_token")).collect();
    let [long_poll] = &long_polls[..] else { panic!("{long_polls:?}") };
    assert!(long_poll.starts_with("GET /v1/rendezvous/third?while_token=7&"), "{long_poll}");
}

#[tokio::test]
async fn waiter_out_of_time_releases_no_place_of_a_moving_queue() {
    const TWO: &str = r#"{"more":false,"claims":[
        {"key":"first","member":1,"token":5,"left_ms":60000},
        {"key":"second","member":1,"token":6,"left_ms":60000}]}"#;
    const ONE: &str = r#"{"more":false,"claims":[
        {"key":"second","member":1,"token":6,"left_ms":60000}]}"#;
    let member = MockServer::start(&[Json(TWO), Json(ONE)]).await;
    let args = parse("--wait 0", &member.endpoint.to_string());

    let turn = Waiter::new(&args).wait_for_turn().await;
    assert!(matches!(turn, Ok(Turn::Own { missed }) if missed.is_empty()));
}

#[test]
fn only_refusals_lengthen_the_pause() {
    let args = parse("--timeout 10s", "127.0.0.1:1");
    let fortieth_pause = |duration| {
        let mut backoff = Backoff::NEW;
        [(); 40].map(|()| args.client_args.pause_after_failure(duration, &mut backoff))[39]
    };

    assert_eq!(fortieth_pause(Duration::from_millis(5)), Duration::from_mins(1));
    assert_eq!(fortieth_pause(Duration::from_secs(9)), Duration::from_millis(200));
}
