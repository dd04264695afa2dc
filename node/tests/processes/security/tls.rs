//! TLS: which certificates clients and members trust.

use super::member::Member;
use super::{entry, new_token};
use crate::support::{
    PROGRAM, Run, TestCluster, assert_contains, command, free_address, holm, poll, write_file,
};
use base64ct::{Base64, Encoding};
use holm::config::Start;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

pub(crate) const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/certificates");
/// The flags of clients that trust the member: without a certificate, with one from the member's
/// CA, and with one from another CA.
pub(super) const TRUSTING: &str = "--ca authority.pem";
pub(super) const CLIENT: &str = "--ca authority.pem --cert client.pem --cert-key client.key";
pub(super) const FOREIGN: &str = "--ca authority.pem --cert foreign.pem --cert-key foreign.key";

/// Returns a stopped member with TLS, whose cluster's directory has all test certificates.
pub(crate) fn create(settings: &str) -> TestCluster {
    let settings = format!("tls_cert = '../member.pem'\ntls_key = '../member.key'\n{settings}");
    let cluster = TestCluster::new(1, &settings);
    copy_certificates(&cluster);
    fs::copy(cluster.path("authority.pem"), cluster.path("clients.pem")).unwrap();
    cluster
}

pub(crate) fn copy_certificates(cluster: &TestCluster) {
    for file in fs::read_dir(CERTIFICATES).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        let mode = if name.ends_with(".key") { 0o600 } else { 0o644 };
        write_file(&cluster.path(&name), fs::read(file.path()).unwrap(), mode);
    }
}

pub(crate) fn start(settings: &str) -> Member {
    Member::bootstrap(create(settings))
}

pub(crate) fn url(member: &Member) -> String {
    format!("https://{}", member.address)
}

/// Runs `holm counter add n` with these flags, and returns its output.
pub(super) fn add(member: &Member, flags: &str) -> String {
    let line = format!("counter add n --endpoint {} {flags}", url(member));
    member.holm(1, &line).ok_without_warning()
}

/// Asserts that `holm counter add n` with these flags fails for this reason. The command retries a
/// failed handshake until its timeout, so the timeout starts short and grows on a slow machine.
#[track_caller]
pub(super) fn assert_rejected(member: &Member, flags: &str, reason: &str) {
    let (line, mut timeout_ms) = (format!("counter add n --endpoint {} {flags}", url(member)), 0);
    let attempt = || {
        timeout_ms += 25;
        member.holm(1, &format!("{line} --timeout {timeout_ms}ms")).run()
    };

    // An attempt that times out has an unknown outcome, but none may succeed.
    let outcome = poll(attempt, |outcome| {
        outcome.code == 0 || (outcome.code != 6 && outcome.stderr.contains(reason))
    });
    assert_eq!((outcome.code, outcome.stdout.as_str()), (1, ""), "{outcome:?}");
}

#[test]
fn tls_client_must_trust_certificate() {
    let token = new_token();
    let member = start(&entry("operator", "write", &token));
    member.write_file("token", token.reveal(), 0o600);
    assert_eq!(add(&member, "--ca authority.pem --token-file token"), "1\n");
    assert_rejected(&member, "--ca untrusted.pem --token-file token", "UnknownIssuer; the member");
    assert_rejected(&member, "--token-file token", "--ca");
    assert_rejected(&member, TRUSTING, "unauthorized");
    // A plaintext request is not served.
    let response = member.exchange(b"GET /health/live HTTP/1.1\r\nhost: a\r\n\r\n");
    assert!(!response.contains("HTTP/1.1 200"), "{response}");
}

#[test]
fn ca_selects_tls_without_scheme() {
    let member = start("");
    for command in ["status", "kv list"] {
        member.holm(1, &format!("{command} --endpoint {} {TRUSTING}", member.address)).ok();
    }
}

#[test]
fn client_cert_from_other_ca_is_rejected() {
    let member = start("tls_client_ca = '../clients.pem'");
    assert_eq!(add(&member, CLIENT), "1\n");

    // The hint ends the message, so nothing says that the write may have taken effect.
    for flags in [TRUSTING, FOREIGN] {
        assert_rejected(&member, flags, "alert");
        assert_rejected(&member, flags, "certificates, with --cert and --cert-key\n");
    }
    let for_servers = CLIENT.replace("client", "member");
    assert_rejected(&member, &for_servers, "clientAuth with --cert and --cert-key\n");

    assert_eq!(add(&member, CLIENT), "2\n", "no rejected request was applied");
}

/// A client that gets a reset while it sends its request does not read the alert.
#[test]
fn refused_handshake_does_not_reset_the_connection() {
    const ALERT_RECORD: u8 = 21;

    let member = start("");
    let mut stream = TcpStream::connect(&member.address).unwrap();
    stream.write_all(b"no handshake").unwrap();

    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    assert_eq!(response[0], ALERT_RECORD);

    // This exceeds the sockets' buffers.
    stream.write_all(&vec![0; 16 << 20]).unwrap();
}

#[test]
fn joined_member_has_the_rules_of_its_cluster() {
    let token = new_token();
    let admin = entry("operator", "admin", &token);
    let limited = entry("billing", "read", &new_token());
    let cluster = create(&format!(
        "tls_client_ca = '../clients.pem'\n{admin}\n{limited}\nprefixes = ['\"']\n"
    ));
    write_file(&cluster.path("token"), token.reveal(), 0o600);
    let serve = |flags: &str| {
        cluster.holm(1, &format!("serve {flags}")).stderr(std::process::Stdio::null()).background()
    };
    let client = |line: &str, endpoint: &str| {
        cluster.holm(1, &format!("{line} --endpoint {endpoint} {CLIENT} --token-file token")).ok()
    };
    let status = |endpoint: &str| {
        let reports = client("status -o json", endpoint);
        serde_json::from_str::<serde_json::Value>(&reports).unwrap()[0]["status"].take()
    };

    let founder_http = free_address();
    let _founder = serve(&format!("--bootstrap --config node1/holm.toml --http {founder_http}"));
    client("members list", &founder_http);
    let invitation = client("members invite --learner", &founder_http);
    let ticket = invitation.split_whitespace().next().unwrap();
    let founder = status(&founder_http);
    let contact = founder["members"][0]["address"].as_str().unwrap();

    fs::create_dir(cluster.path("new")).unwrap();
    fs::copy(cluster.path("member.pem"), cluster.path("new/tls.pem")).unwrap();
    fs::copy(cluster.path("member.key"), cluster.path("new/tls.key")).unwrap();
    let http = free_address();
    let flags = format!("--secret-file node1/secrets --dir new --http {http}");
    cluster.holm(1, &format!("join --ticket {ticket} --member {contact} {flags}")).ok();

    let _joined = serve("--config new/holm.toml");
    let endpoint = format!("https://{http}");
    client("members list", &endpoint);
    assert_eq!(status(&endpoint)["access"], founder["access"]);
    assert_eq!(founder["access"]["client_certificates"], true);
    assert_eq!(founder["access"]["tokens"], 2);
}

#[test]
fn invalid_tls_files_are_named() {
    let cluster = create("");
    write_file(&cluster.path("open.key"), cluster.read("member.key"), 0o644);
    write_file(&cluster.path("empty.pem"), "", 0o644);
    for (cert, key, expected) in [
        ("member.pem", "open.key", "tls_key: "),
        ("member.pem", "client.key", "tls_cert: "),
        ("member.pem", "member.pem", "tls_key: "),
        ("empty.pem", "member.key", "there is no certificate"),
        ("nowhere.pem", "member.key", "nowhere.pem cannot be read"),
    ] {
        let serve = format!("serve --config node1/holm.toml --tls-cert {cert} --tls-key {key}");
        assert_contains(&cluster.holm(1, &serve).fails(2, expected).stderr, "holm.toml: ");
    }
}

#[test]
fn init_tls_serves_and_renews_certificates() {
    let (root, http) = (tempfile::tempdir().unwrap(), free_address());
    let run = |line: &str| holm(line).current_dir(&root).ok();
    run(&format!("init --tls --dir c --address {}", free_address()));
    run("cert new --ca-key c/ca.key --host north --dir new");
    let serve = |flags: &str| {
        let line = format!("serve --config c/node1/holm.toml --http {http} {flags}");
        holm(&line).current_dir(&root).stderr(std::process::Stdio::null()).background()
    };
    let client = |prefix: &str| {
        let line = format!("members list --endpoint {http} --timeout 60s");
        let mut shell = command("sh", "-c");
        shell.arg(format!(". c/client/env.sh; {prefix} \"$0\" {line}")).arg(PROGRAM);
        shell.current_dir(&root);
        shell
    };
    for flags in ["--bootstrap", "--tls-cert new/tls.pem --tls-key new/tls.key"] {
        let _member = serve(flags);
        client("").ok();
        client("unset HOLM_TOKEN_FILE;").fails(1, "unauthorized");
    }
    let _member = serve("--tls-cert c/client/ca.pem --tls-key c/ca.key");
    client("").fails(1, "CA:FALSE");

    run("init --tls --dir w --site a=north --site b=[fd00::2] --witness cloud");
    let read = |name| fs::read_to_string(root.path().join("w").join(name));
    assert_contains(&read("client/env.sh").unwrap(), "'https://north:7680,https://[fd00::2]:7680'");
    assert!(read("node3/tls.key").is_err() && read("node1/admin.token").is_err());
    assert_ne!(read("node3/admin.token").unwrap(), read("client/admin.token").unwrap());
    assert_eq!(read("node3/holm.toml").unwrap().matches("hash =").count(), 1);
}

#[test]
fn init_tls_adds_hosts_to_all_certificates_or_to_one() {
    let root = tempfile::tempdir().unwrap();
    let init = |hosts: &str| {
        let mut init = holm(&format!("init --tls --members 2 --dir c --host {hosts}"));
        init.current_dir(&root);
        init
    };
    init("3=north").fails(2, "there is no data member 3");
    init("north:7680").fails(2, "without a scheme or a port");
    init("*.all.example,2=two.example").ok();

    // A name appears in the DER as plain ASCII.
    let has_name = |id: u64, name: &str| {
        let path = root.path().join(format!("c/node{id}/tls.pem"));
        let pem = fs::read_to_string(path).unwrap();
        let base64: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
        String::from_utf8_lossy(&Base64::decode_vec(&base64).unwrap()).contains(name)
    };
    assert!(has_name(1, "*.all.example") && has_name(2, "*.all.example"));
    assert!(!has_name(1, "two.example") && has_name(2, "two.example"));
}

#[test]
fn expired_certificates_are_reported_until_replaced() {
    let settings = "tls_cert = 'chain.pem'\ntls_key = '../member.key'\ntls_client_ca = 'cas.pem'";
    let mut cluster = TestCluster::new(2, settings);
    copy_certificates(&cluster);
    let install = |cluster: &TestCluster, id: u64, extra: &str| {
        let directory = cluster.path(&format!("node{id}"));
        fs::write(directory.join("chain.pem"), cluster.read("member.pem") + extra).unwrap();
        fs::write(directory.join("cas.pem"), cluster.read("authority.pem") + extra).unwrap();
    };
    install(&cluster, 1, "");
    install(&cluster, 2, &cluster.read("expired.pem"));

    let expired =
        |setting: &str| format!("certificate 2 in {setting} (old) expired on 2021-01-01T00:00:00Z");
    let check = cluster.holm(2, "serve --check --config node2/holm.toml").ok();
    assert_contains(&check, &format!("warning: {}", expired("tls_cert")));

    cluster.launch_all(Start::Bootstrap);
    cluster.wait_for_log(1, "listening for HTTP");
    cluster.wait_for_log(2, &expired("tls_client_ca"));

    // Member 1 reports the certificates of member 2, and the client adds its own.
    let status = || {
        let line = "status --ca node2/cas.pem --cert client.pem --cert-key client.key";
        Vec::from_iter(cluster.holm(1, line).ok().split_whitespace()).join(" ")
    };
    let report = poll(status, |report| report.contains("member 2: certificate"));
    assert_contains(&report, &format!("problem: member 2: {}", expired("tls_cert")));
    assert_contains(&report, &format!("warning: member 2: {}", expired("tls_client_ca")));
    assert_contains(&report, &format!("warning: {}", expired("--ca")));

    install(&cluster, 2, "");
    cluster.reload(2, "all certificates are valid now");
    assert!(!status().contains("certificate"));

    // The remaining certificates expire in 2120, a year that has the longer encoding.
    let json = cluster.holm(1, &format!("status -o json {CLIENT}")).ok();
    assert_contains(&json, "\"not_after_s\": 4733510400");
}
