//! A real member that untrusted clients can reach. Without a token, clients learn only that the
//! member is alive. Requests over a limit are rejected with the limit's name, memory stays bounded,
//! and TLS and client certificates work.
//!
//! Even at the `trace` level, the log of a member contains no secrets and no user data.

mod defaults;
mod limits;
pub(crate) mod member;
mod reload;
mod restricted;
pub(crate) mod tls;

use crate::support::{RUNTIME, Run, TestCluster, WAIT_TIMEOUT};
use holm::config::Start;
use holm::server::access::Token;
use holm::server::client::{Access, Client, ClientRequest};
use member::Member;
use std::collections::BTreeSet;

/// Returns the configuration entry for a token.
pub(crate) fn entry(name: &str, role: &str, token: &Token) -> String {
    let hash = token.hash();
    format!("\n[[tokens]]\nname = \"{name}\"\nrole = \"{role}\"\nhash = \"{hash}\"\n")
}

pub(crate) fn new_token() -> Token {
    Token::generate().expect("entropy")
}

#[test]
fn token_grants_only_its_role() {
    let tokens = [new_token(), new_token(), new_token()];
    let [reader, writer, unknown] = &tokens;
    let settings = entry("reader", "read", reader) + &entry("writer", "write", writer);
    let member = Member::start(&settings);
    let (read, add) =
        (|| ClientRequest::get("/v1/counters/n"), || ClientRequest::add("n", 1, None));
    assert_eq!(member.send_once(1, &ClientRequest::get("/health/live")).0, 200);
    let mut refusals = Vec::new();
    for path in
        ["/nowhere", "/health/ready", "/metrics", "/openapi.json", "/v1/status", "/v1/counters/n"]
    {
        refusals.push(member.send_once(1, &ClientRequest::get(path)));
        refusals.push(member.send_as(unknown, &ClientRequest::get(path)));
    }
    refusals.push(member.send_once(1, &add()));
    for (status, body) in refusals {
        assert_eq!(status, 401, "{body}");
        assert!(body.contains("\"error\":\"unauthorized\"") && body.contains("holm token new"));
        assert!(!body.contains("leader") && !body.contains("local"), "{body}");
    }
    assert_eq!(member.send_as(writer, &add()).0, 200);
    assert_eq!(member.send_as(reader, &read()), (200, "{\"value\":1}\n".into()));
    let (status, body) = member.send_as(reader, &add());
    assert_eq!(status, 403);
    assert!(body.contains("the token's role is read, but this request requires write"), "{body}");
    assert_eq!(member.send_as(reader, &read()).1, "{\"value\":1}\n", "nothing was changed");
}

#[test]
fn revoked_token_stays_refused_after_restart() {
    const NAME: &str = "../a%2F?#`b";
    let [admin, leaked] = [new_token(), new_token()];
    let settings = entry("admin", "admin", &admin) + &entry(NAME, "write", &leaked);
    let mut cluster = TestCluster::new(1, &settings);
    cluster.launch_all(Start::Bootstrap);
    let run_as = |cluster: &TestCluster, token: &Token, line: &str| {
        let mut command = cluster.holm(1, line);
        command.env("HOLM_TOKEN", token.reveal());
        command
    };

    run_as(&cluster, &admin, "token revoke admin").fails(1, "may be the last admin token");
    run_as(&cluster, &admin, "token revoke bob").fails(1, "no member lists a token named `bob`");
    let output = run_as(&cluster, &admin, &format!("token revoke {NAME}")).ok_without_warning();
    let expected = format!("{} is revoked on all members\nNow remove the token's", leaked.hash());
    assert!(output.starts_with(&expected), "{output}");

    cluster.kill(1);
    cluster.restart(1);
    run_as(&cluster, &leaked, "kv list").fails(1, "the token is revoked");
    run_as(&cluster, &admin, "counter add n").ok();

    // The listing ends at the commit hint, which only a clean stop is sure to have written.
    cluster.stop(1).unwrap();
    assert_eq!(cluster.wait_for_exit(1), Some(0));
    assert!(cluster.holm(1, "inspect log node1/data").ok().contains("revoke tokens"));
}

#[test]
fn cli_reads_token_from_private_file() {
    let token = new_token();
    let member = Member::start(&entry("operator", "write", &token));
    member.holm(1, "counter add n").fails(1, "the request has no token; source the client/env.sh");
    let report = member.holm(1, "status").fails(1, "access was refused").stdout;
    assert!(report.contains("refused the request") && report.contains("hint: source"), "{report}");
    member.write_file("token", &format!("# a comment\n{}\n", token.reveal()), 0o600);
    assert_eq!(member.holm(1, "counter add n --token-file token").ok_without_warning(), "1\n");
    member.write_file("open", token.reveal(), 0o644);
    member.holm(1, "status --token-file open").fails(1, "is accessible to other users");
    member.write_file("wrong", &token.reveal()[..30], 0o600);
    let error = member.holm(1, "status --token-file wrong").fails(1, "not a valid token").stderr;
    assert!(!error.contains(&token.reveal()[11..30]), "{error}");
}

#[test]
fn cli_reads_token_from_variable_or_mounted_secret() {
    let token = new_token();
    let member = Member::start(&entry("operator", "write", &token));
    let text = format!("{}\n", token.reveal());
    member.holm(1, "kv list").env("HOLM_TOKEN", &text).ok();
    member.holm(1, "kv list").env("HOLM_TOKEN", "").fails(1, "the request has no token");
    member.holm(1, "kv list").env("HOLM_TOKEN", "x").fails(1, "HOLM_TOKEN: not a valid token");

    // The link marks a Kubernetes volume. A file takes precedence over the variable.
    member.write_file("token", &text, 0o644);
    std::os::unix::fs::symlink(".", member.path("..data")).unwrap();
    member.holm(1, "kv list --token-file token").env("HOLM_TOKEN", "x").ok();
}

#[test]
fn trace_log_contains_no_secrets() {
    let (token, unknown) = (new_token(), new_token());
    let mut cluster = TestCluster::new(3, "");
    cluster.prelude = "export HOLM_LOG=trace".into();
    let mut cluster = cluster.bootstrap();
    let data = ["a-confidential-key-name", "a-confidential-payload", "an-idempotency-key"];
    let put = ClientRequest::put(data[0], data[1], Some(data[2].into()));
    // This cluster requires no token, and must not log one either.
    let client = Client::with(Access { token: Some(token.clone()), tls: None });
    for endpoint in cluster.endpoints() {
        let response = RUNTIME.block_on(client.send_with_retries(&[endpoint], &put, WAIT_TIMEOUT));
        assert_eq!(response.unwrap().status, 200);
    }
    let leader = cluster.leader();
    cluster.wait_for_log(leader, " leader term=");
    cluster.kill(leader);
    cluster.hits(leader % 3 + 1);
    let guarded = Member::start(&entry("operator", "write", &token));
    assert_eq!([&token, &unknown].map(|token| guarded.send_as(token, &put).0), [200, 401]);
    // The log is written asynchronously, so wait for a later line.
    guarded.reload(1, reload::RELOADED);
    let logs: Vec<_> = cluster.ids().map(|id| cluster.log(id)).chain([guarded.log(1)]).collect();
    let mut secrets = [&data[..], &[token.reveal(), unknown.reveal()]].concat();
    let files: Vec<String> = cluster
        .ids()
        .flat_map(|id| ["secrets", "member.key"].map(|name| format!("node{id}/{name}")))
        .map(|name| cluster.read(&name))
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
    let log = cluster.log(leader);
    let terms = || log.split(" leader term=").skip(1).map(|rest| rest.split_whitespace().next());
    assert_eq!(
        terms().count(),
        terms().collect::<BTreeSet<_>>().len(),
        "one line per term:\n{log}"
    );
}
