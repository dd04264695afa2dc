//! Tests of the requests and error messages that all client commands share.

use super::*;
use crate::client::mock::Reaction::{Disconnect, Member, Proxy, Truncate};
use crate::client::mock::{BODY, MockServer, Reaction};
use crate::commands::exit::{EXIT_FAILED, EXIT_NO, EXIT_UNKNOWN};
use clap::Parser;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    client_args: ClientArgs,
}

fn client_args(mocks: &[&MockServer], flags: &str) -> ClientArgs {
    let endpoints: Vec<_> = mocks.iter().map(|mock| mock.endpoint.to_string()).collect();
    let line = format!("holm --endpoint {} {flags}", endpoints.join(","));
    Flags::parse_from(line.split_whitespace()).client_args
}

fn write() -> ClientRequest {
    ClientRequest::add("n", 1, Some(random_key()))
}

#[tokio::test]
async fn failed_write_says_if_outcome_unknown() {
    // The last reaction of each script ends the retries at once.
    let long_wait = Reaction::RetryAfter("600");
    for (script, is_unknown) in [
        ([Proxy(502), long_wait], true),
        ([Proxy(503), long_wait], true),
        ([Member(504), long_wait], true),
        ([Disconnect, Member(401)], true),
        ([Disconnect, Proxy(404)], true),
        ([Disconnect, Member(409)], true),
        ([Member(500), long_wait], true),
        ([Member(503), long_wait], false),
        ([Proxy(429), long_wait], false),
        ([Proxy(408), Member(401)], false),
    ] {
        let mock = MockServer::start(&script).await;
        let failure = send_request(&client_args(&[&mock], "--timeout 60s"), &write()).await;
        let Failure { code, message } = failure.expect_err("no success");
        assert_eq!(code, if is_unknown { EXIT_UNKNOWN } else { EXIT_FAILED }, "{script:?}");
        assert_eq!(message.contains("may or may not"), is_unknown, "{script:?}: {message}");

        let flag = format!(
            "(by default 10 minutes) of its first run, with --idempotency-key {}",
            mock.keys()[0]
        );
        assert_eq!(message.ends_with(&flag), is_unknown, "{script:?}: {message}");
    }
}

#[tokio::test]
async fn conflict_after_lost_attempt_is_no_while_its_key_is_known() {
    for (flags, code) in [("--timeout 60s", EXIT_NO), ("--timeout 1h", EXIT_UNKNOWN)] {
        let mock = MockServer::start(&[Disconnect, Reaction::Conflict]).await;
        let failure = send_request(&client_args(&[&mock], flags), &write()).await;
        assert_eq!(failure.expect_err("no success").code, code, "{flags}");
    }
}

#[tokio::test]
async fn failed_read_is_neither_no_nor_unknown() {
    for reaction in [Proxy(404), Member(404), Member(500), Reaction::Witness, Disconnect] {
        let mock = MockServer::start(&[reaction, Member(401)]).await;
        let request = ClientRequest::get("/v1/kv/k");
        let failure = send_request(&client_args(&[&mock], "--timeout 60s"), &request).await;
        assert_eq!(failure.expect_err("no success").code, EXIT_FAILED, "{reaction:?}");
    }
}

#[tokio::test]
async fn lock_and_import_continue_from_refused_retry() {
    for path in ["/v1/claims/k", "/v1/kv"] {
        let mock = MockServer::start(&[Disconnect, Member(409)]).await;
        let request = ClientRequest { path: path.into(), ..write() };
        let response = client_args(&[&mock], "--timeout 60s").send_idempotent(request).await;
        assert_eq!(response.ok().map(|it| it.status), Some(StatusCode::CONFLICT), "{path}");
    }
}

#[tokio::test]
async fn default_timeout_grows_with_distance() {
    let far = Reaction::Json(r#"{"timeouts":{"round_trip_ms":2000}}"#);
    let near = Reaction::Json(r#"{"timeouts":{"round_trip_ms":5}}"#);
    for (status, flags, seconds) in
        [(far, "", 42), (far, "--timeout 10s", 10), (near, "", 10), (Member(403), "", 10)]
    {
        let mock = MockServer::start(&[status]).await;
        let client_args = client_args(&[&mock], flags);
        assert!(client_args.extend_timeout_by_round_trips().await.is_ok());
        assert_eq!(client_args.timeout_for(&write()), Duration::from_secs(seconds), "{status:?}");
    }
}

#[tokio::test]
async fn command_keeps_endpoint_and_numbers_keys() {
    let failing = MockServer::start(&[Proxy(502)]).await;
    let healthy = MockServer::start(&[Member(200)]).await;
    let client_args = client_args(&[&failing, &healthy], "--timeout 60s --idempotency-key k");
    for _ in 0..3 {
        assert!(send_request(&client_args, &write()).await.is_ok());
    }
    assert_eq!(failing.keys(), ["k"]);
    assert_eq!(healthy.keys(), ["k", "k-2", "k-3"]);
}

#[tokio::test]
async fn interrupted_download_restarts() {
    let mock = MockServer::start(&[Proxy(503), Truncate, Member(200)]).await;
    let (client_args, request) = (client_args(&[&mock], "--timeout 60s"), ClientRequest::get("/"));
    let download = Download::new(&client_args, &request);
    let mut download = download.map_err(|failure| failure.message).expect("valid flags");
    for is_complete in [false, true] {
        let mut body = Vec::new();
        let attempt = download.attempt(|chunk| {
            body.extend_from_slice(chunk);
            Ok(())
        });
        assert_eq!(attempt.await.ok(), Some(is_complete));
        assert_eq!(body == BODY.as_bytes(), is_complete);
    }
    let failure = download.attempt(|_| Err("disk full".into())).await;
    assert_eq!(failure.expect_err("a local error is final").message, "disk full");
}
