//! A real member that untrusted clients can reach. Without a token, clients learn only that the
//! member is alive. Requests over a limit are rejected with the limit's name, memory stays bounded,
//! and TLS and client certificates work.
//!
//! Even at the `trace` level, the log of a member contains no secrets and no user data.

mod limits;
pub(crate) mod member;
mod reload;
mod restricted;
pub(crate) mod tls;

use axum::http::{Method, StatusCode};
use holm::server::access::Token;
use holm::server::client::{Access, Client, ClientRequest, Endpoint};
use holm::server::cluster::Cluster;
use member::{Member, WAIT_TIMEOUT, temp_dir, write_file};
use std::fs;
use std::path::Path;

/// Returns the configuration entry for a token.
pub(crate) fn entry(name: &str, role: &str, token: &Token) -> String {
    let hash = token.hash();
    format!("\n[[tokens]]\nname = \"{name}\"\nrole = \"{role}\"\nhash = \"{hash}\"\n")
}

pub(crate) fn new_token() -> Token {
    Token::generate().expect("entropy")
}

fn client_with(token: &Token) -> Client {
    Client::with(Access { token: Some(token.clone()), tls: None })
}

#[tokio::test]
async fn token_grants_only_its_role() {
    let tokens = [new_token(), new_token(), new_token()];
    let [reader, writer, unknown] = &tokens;
    let settings = entry("reader", "read", reader) + &entry("writer", "write", writer);
    let member = Member::start(&settings).await;
    let ask = async |client: Client, ask: ClientRequest| {
        let response = client.send(&member.endpoint, &ask, WAIT_TIMEOUT).await.expect("an answer");
        (response.status, String::from_utf8(response.body.to_vec()).expect("text"))
    };
    let (read, add) =
        (|| ClientRequest::get("/v1/counters/n"), || ClientRequest::add("n", 1, None));
    assert_eq!(ask(Client::new(), ClientRequest::get("/health/live")).await.0, StatusCode::OK);
    let mut refusals = Vec::new();
    for path in
        ["/nowhere", "/health/ready", "/metrics", "/openapi.json", "/v1/status", "/v1/counters/n"]
    {
        refusals.push(ask(Client::new(), ClientRequest::get(path)).await);
        refusals.push(ask(client_with(unknown), ClientRequest::get(path)).await);
    }
    refusals.push(ask(Client::new(), add()).await);
    for (status, body) in refusals {
        assert_eq!(status, StatusCode::UNAUTHORIZED, "{body}");
        assert!(body.contains("\"error\":\"unauthorized\"") && body.contains("holm token new"));
        assert!(!body.contains("leader") && !body.contains("local"), "{body}");
    }
    assert_eq!(ask(client_with(writer), add()).await.0, StatusCode::OK);
    assert_eq!(ask(client_with(reader), read()).await, (StatusCode::OK, "{\"value\":1}\n".into()));
    let (status, body) = ask(client_with(reader), add()).await;
    assert_eq!(status, StatusCode::FORBIDDEN);
    assert!(body.contains("the token's role is read, but this request requires write"), "{body}");
    assert_eq!(ask(client_with(reader), read()).await.1, "{\"value\":1}\n", "nothing was changed");
}

#[tokio::test]
async fn cli_reads_token_from_private_file() {
    let token = new_token();
    let member = Member::start(&entry("operator", "write", &token)).await;
    let address = member.endpoint.to_string();
    let (code, _, error) = member.holm(&["counter", "add", "n", "--endpoint", &address]);
    assert!(code == 1 && error.contains("unauthorized: the request has no token"), "{error}");
    let file = member.write_file("token", &format!("# a comment\n{}\n", token.reveal()), 0o600);
    let args = ["counter", "add", "n", "--endpoint", &address, "--token-file", &file];
    assert_eq!(member.holm(&args), (0, "1\n".into(), String::new()));
    let open = member.write_file("open", token.reveal(), 0o644);
    let (code, _, error) = member.holm(&["status", "--endpoint", &address, "--token-file", &open]);
    assert!(code == 1 && error.contains("is accessible to other users"), "{error}");
    let wrong = member.write_file("wrong", &token.reveal()[..30], 0o600);
    let (code, _, error) = member.holm(&["status", "--endpoint", &address, "--token-file", &wrong]);
    assert!(code == 1 && error.contains("not a valid token"), "{error}");
    assert!(!error.contains(&token.reveal()[11..30]), "{error}");
}

#[tokio::test]
async fn trace_log_contains_no_secrets() {
    let (token, unknown) = (new_token(), new_token());
    // Members inherit the log level of this process, so start them through a wrapper script.
    let dir = temp_dir();
    let program = env!("CARGO_BIN_EXE_holm");
    let script = format!("#!/bin/sh\nHOLM_LOG=trace exec {program} \"$@\"\n");
    let program = write_file(&dir, "holm", &script, 0o700);
    // `Cluster` has no token, so this cluster runs without authentication.
    let mut cluster =
        Cluster::start(Path::new(&program), 3, "", WAIT_TIMEOUT).await.expect("a cluster");
    let payload = "a-confidential-payload";
    let put = |client: Client, endpoint: Endpoint| async move {
        let put = ClientRequest {
            method: Method::PUT,
            path: "/v1/kv/a-confidential-key-name".into(),
            key: Some("an-idempotency-key".into()),
            body: payload.into(),
        };
        client.send(&endpoint, &put, WAIT_TIMEOUT).await.expect("an answer").status
    };
    let leader = cluster.leader(WAIT_TIMEOUT).await.expect("a leader");
    for id in cluster.ids().collect::<Vec<_>>() {
        assert_eq!(put(client_with(&token), cluster.endpoint(id).clone()).await, 200);
    }
    cluster.kill(leader).expect("killed");
    cluster.leader(WAIT_TIMEOUT).await.expect("another leader");
    let guarded = Member::start(&entry("operator", "write", &token)).await;
    assert_eq!(put(client_with(&token), guarded.endpoint.clone()).await, 200);
    assert_eq!(put(client_with(&unknown), guarded.endpoint.clone()).await, 401);
    let logs: Vec<String> = cluster
        .ids()
        .map(|id| cluster.directory().join(format!("node{id}.log")))
        .map(|path| fs::read_to_string(path).expect("a log"))
        .chain([guarded.log()])
        .collect();
    let mut secrets = vec![token.reveal(), unknown.reveal(), payload];
    secrets.extend(["a-confidential-key-name", "an-idempotency-key"]);
    let files: Vec<String> = cluster
        .ids()
        .flat_map(|id| ["secrets", "member.key"].map(|name| format!("node{id}/{name}")))
        .map(|name| fs::read_to_string(cluster.directory().join(name)).expect("written"))
        .collect();
    let lines = files.iter().flat_map(|file| file.lines());
    secrets.extend(lines.filter(|line| !line.starts_with('#') && !line.is_empty()));
    assert_eq!(secrets.len(), 5 + 6, "a secret and a key for each member");
    for log in &logs {
        for secret in &secrets {
            assert!(!log.contains(secret), "{secret} is in the log");
        }
    }
    assert!(logs[0].contains("DEBUG"), "it says more than usual:\n{}", logs[0]);
    let leader_log = &logs[usize::try_from(leader).expect("small") - 1];
    let roles = leader_log.lines().filter(|line| line.contains(" leader term=")).count();
    assert_eq!(roles, 1, "one line for one change of role:\n{leader_log}");
}
