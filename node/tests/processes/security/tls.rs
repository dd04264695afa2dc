//! TLS: which certificates clients and members trust.

use super::member::{Member, certificate, temp_dir, write_file};
use super::{entry, new_token};
use tempfile::TempDir;

/// Writes the certificate files for a member and its clients. Returns their directory and the
/// member's settings.
pub(crate) fn files() -> (TempDir, String) {
    let dir = temp_dir();
    for name in ["authority", "untrusted", "member", "client", "foreign"] {
        write_file(&dir, &format!("{name}.pem"), &certificate(&format!("{name}.pem")), 0o644);
    }
    for name in ["member", "client", "foreign"] {
        write_file(&dir, &format!("{name}.key"), &certificate(&format!("{name}.key")), 0o600);
    }
    let settings = "tls_cert = \"member.pem\"\ntls_key = \"member.key\"\n".into();
    (dir, settings)
}

/// Runs `holm counter add n` with these flags, whose values are files in the member's directory.
pub(super) fn add(member: &Member, flags: &[(&str, &str)]) -> (i32, String, String) {
    let endpoint = member.endpoint.to_string();
    let mut args: Vec<String> =
        ["counter", "add", "n", "--endpoint", &endpoint, "--timeout", "5s"].map(Into::into).into();
    for (flag, name) in flags {
        args.push((*flag).into());
        args.push(member.file(name));
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    member.holm(&args)
}

#[tokio::test]
async fn tls_client_must_trust_certificate() {
    let token = new_token();
    let (dir, settings) = files();
    write_file(&dir, "token", token.reveal(), 0o600);
    let settings = settings + &entry("operator", "write", &token);
    let member = Member::start_in(dir, "https", &settings).await;
    let (authority, token) = (("--ca", "authority.pem"), ("--token-file", "token"));
    assert_eq!(add(&member, &[authority, token]), (0, "1\n".into(), String::new()));
    let (code, _, error) = add(&member, &[("--ca", "untrusted.pem"), token]);
    assert!(code == 1 && error.contains("UnknownIssuer"), "{error}");
    let (code, _, error) = add(&member, &[token]);
    assert!(code == 1 && error.contains("--ca"), "{error}");
    let (code, _, error) = add(&member, &[authority]);
    assert!(code == 1 && error.contains("unauthorized"), "{error}");
    // A plaintext request is not served.
    let response = member.exchange(b"GET /health/live HTTP/1.1\r\nhost: a\r\n\r\n").await;
    assert!(!response.contains("HTTP/1.1 200"), "{response}");
}

#[tokio::test]
async fn ca_selects_tls_without_scheme() {
    let (dir, settings) = files();
    let member = Member::start_in(dir, "https", &settings).await;
    let flags = ["--endpoint", &member.address, "--ca", &member.file("authority.pem")];
    for command in [&["status"][..], &["kv", "list"]] {
        let (code, _, error) = member.holm(&[command, &flags].concat());
        assert_eq!(code, 0, "{command:?}: {error}");
    }
}

#[tokio::test]
async fn client_cert_from_other_ca_is_rejected() {
    let (dir, settings) = files();
    let settings = settings + "tls_client_ca = \"authority.pem\"\n";
    let member = Member::start_in(dir, "https", &settings).await;
    let authority = ("--ca", "authority.pem");
    let own = [authority, ("--cert", "client.pem"), ("--cert-key", "client.key")];
    assert_eq!(add(&member, &own), (0, "1\n".into(), String::new()));
    for refused in [
        &[authority][..],
        &[authority, ("--cert", "foreign.pem"), ("--cert-key", "foreign.key")],
        // A certificate for servers is not valid for clients.
        &[authority, ("--cert", "member.pem"), ("--cert-key", "member.key")],
    ] {
        let (code, out, error) = add(&member, refused);
        assert_eq!((code, out.as_str()), (1, ""), "{refused:?}: {error}");
    }
    assert_eq!(
        add(&member, &own),
        (0, "2\n".into(), String::new()),
        "no rejected request was applied"
    );
}

#[tokio::test]
async fn invalid_tls_files_are_named() {
    let (dir, _) = files();
    write_file(&dir, "open.key", &certificate("member.key"), 0o644);
    write_file(&dir, "empty.pem", "", 0o644);
    let at = |name: &str| dir.path().join(name).to_str().expect("text").to_owned();
    let config = write_file(
        &dir,
        "holm.toml",
        "cluster = \"a\"\nnode = 1\nstorage = \"memory\"\ninsecure = true\n\
         http = \"127.0.0.1:1\"\nmembers = [{ id = 1, island = \"a\" }]\n\
         islands = [{ name = \"a\" }]\n",
        0o644,
    );
    for (cert, key, expected) in [
        ("member.pem", "open.key", "tls_key: "),
        ("member.pem", "client.key", "tls_cert: "),
        ("member.pem", "member.pem", "tls_key: "),
        ("empty.pem", "member.key", "there is no certificate"),
        ("nowhere.pem", "member.key", "nowhere.pem is invalid"),
    ] {
        let args = ["serve", "--config", &config, "--tls-cert", &at(cert), "--tls-key", &at(key)];
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_holm")).args(args).output();
        let output = output.expect("it ran");
        let error = String::from_utf8(output.stderr).expect("text");
        assert_eq!(output.status.code(), Some(2), "{error}");
        assert!(error.contains(expected) && error.contains("holm.toml: "), "{cert} {key}: {error}");
    }
}
