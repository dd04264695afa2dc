//! TLS: which certificates clients and members trust.

use super::member::Member;
use super::{entry, new_token};
use crate::support::{Run, TestCluster, assert_contains, poll, write_file};
use std::fs;

pub(crate) const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/certificates");
/// The flags of clients that trust the member: without a certificate, with one from the member's
/// CA, and with one from another CA.
pub(super) const TRUSTING: &str = "--ca authority.pem";
pub(super) const CLIENT: &str = "--ca authority.pem --cert client.pem --cert-key client.key";
pub(super) const FOREIGN: &str = "--ca authority.pem --cert foreign.pem --cert-key foreign.key";

/// Returns a stopped member with TLS, whose cluster's directory has all test certificates.
fn create(settings: &str) -> TestCluster {
    let settings = format!("tls_cert = '../member.pem'\ntls_key = '../member.key'\n{settings}");
    let cluster = TestCluster::new(1, &settings);
    for file in fs::read_dir(CERTIFICATES).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        let mode = if name.ends_with(".key") { 0o600 } else { 0o644 };
        write_file(&cluster.path(&name), fs::read(file.path()).unwrap(), mode);
    }
    fs::copy(cluster.path("authority.pem"), cluster.path("clients.pem")).unwrap();
    cluster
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
        member.holm(1, &format!("{line} --timeout {timeout_ms}ms")).fails(1, "holm: ")
    };
    assert_eq!(poll(attempt, |outcome| outcome.stderr.contains(reason)).stdout, "");
}

#[test]
fn tls_client_must_trust_certificate() {
    let token = new_token();
    let member = start(&entry("operator", "write", &token));
    member.write_file("token", token.reveal(), 0o600);
    assert_eq!(add(&member, "--ca authority.pem --token-file token"), "1\n");
    assert_rejected(&member, "--ca untrusted.pem --token-file token", "UnknownIssuer");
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
    // A certificate for servers is not valid for clients.
    for flags in [TRUSTING, FOREIGN, &CLIENT.replace("client", "member")] {
        assert_rejected(&member, flags, "alert");
    }
    assert_eq!(add(&member, CLIENT), "2\n", "no rejected request was applied");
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
        ("nowhere.pem", "member.key", "nowhere.pem is invalid"),
    ] {
        let serve = format!("serve --config node1/holm.toml --tls-cert {cert} --tls-key {key}");
        assert_contains(&cluster.holm(1, &serve).fails(2, expected).stderr, "holm.toml: ");
    }
}
