//! Reloading on SIGHUP: tokens and certificates change while connections stay open, and invalid
//! files change nothing.

use super::member::{Member, WAIT_TIMEOUT, certificate, with_timeout, write_file};
use super::tls::{add, files};
use super::{entry, new_token};
use holm::server::access::Token;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(super) const RELOADED: &str = "tokens and certificates for HTTP were reloaded";
pub(super) const NOT_RELOADED: &str =
    "tokens and certificates for HTTP were not reloaded, the previous ones stay in effect: ";

/// Sends SIGHUP and waits until the member logs `message` once more.
pub(super) async fn reload(member: &Member, message: &str) {
    let count = |log: &str| log.matches(message).count();
    let (start, before) = (Instant::now(), count(&member.log()));
    member.send_sighup();
    while count(&member.log()) == before {
        assert!(start.elapsed() < WAIT_TIMEOUT, "it does not say {message:?}:\n{}", member.log());
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// Sends a request with `token` on an open connection, and returns the response's status.
async fn status(stream: &mut TcpStream, token: &Token) -> u16 {
    let request = format!(
        "GET /v1/counters/n HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {}\r\n\r\n",
        token.reveal()
    );
    with_timeout(stream.write_all(request.as_bytes())).await.expect("it stands");
    let (mut response, mut chunk) = (Vec::new(), [0; 4096]);
    loop {
        let count = with_timeout(stream.read(&mut chunk)).await.expect("it stands");
        assert!(count > 0, "the connection was ended");
        response.extend_from_slice(&chunk[..count]);
        let text = String::from_utf8_lossy(&response).into_owned();
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        if body.len() == length.and_then(|length| length.parse().ok()).unwrap_or(0) {
            return head[9..12].parse().expect("a status");
        }
    }
}

#[tokio::test]
async fn sighup_reloads_tokens_on_open_streams() {
    let [old, new] = [new_token(), new_token()];
    let member = Member::start(&entry("old", "read", &old)).await;
    let mut stream = TcpStream::connect(&member.address).await.expect("connected");
    assert_eq!((status(&mut stream, &old).await, status(&mut stream, &new).await), (200, 401));
    let good = member.config();

    member.configure(&good.replace(&entry("old", "read", &old), &entry("new", "read", &new)));
    reload(&member, RELOADED).await;
    assert_eq!((status(&mut stream, &old).await, status(&mut stream, &new).await), (401, 200));

    let hash = new.hash().to_string();
    for (bad, expected) in [
        (member.config().replace(&hash, "holm-hash-12"), "tokens new: hash"),
        (member.config().replace("cluster = ", "clutter = "), "unknown field `clutter`"),
        (good + "tls_cert = \"nowhere.pem\"\n", "tls_cert"),
    ] {
        let valid = member.config();
        member.configure(&bad);
        reload(&member, NOT_RELOADED).await;
        assert!(member.log().contains(expected), "{expected}:\n{}", member.log());
        assert_eq!((status(&mut stream, &old).await, status(&mut stream, &new).await), (401, 200));
        member.configure(&valid);
    }
}

#[tokio::test]
async fn sighup_after_removal_grants_nothing() {
    for (role, limit) in [("read", "prefixes = ['a/']\n"), ("courier", "couriers = ['a']\n")] {
        let token = new_token();
        let limited = entry("app", role, &token) + limit;
        let member = Member::start(&limited).await;
        let mut stream = TcpStream::connect(&member.address).await.expect("connected");
        let original = member.config();
        for config in [
            original.replace(&limited, ""),
            format!("auth = 'off'\n{}", original.replace(&limited, "")),
            original.replace(limit, ""),
            original.replace(&limited, &entry("renamed", role, &token)),
        ] {
            member.configure(&config);
            reload(&member, "tokens and certificates for HTTP were").await;
            assert_eq!(status(&mut stream, &token).await, 403, "{config}");
            assert!(!member.log().contains(RELOADED), "{config}");
        }
    }
}

#[tokio::test]
async fn sighup_reloads_certificates_not_mode() {
    let (dir, settings) = files();
    write_file(&dir, "trusted.pem", &certificate("authority.pem"), 0o644);
    let settings = settings + "tls_client_ca = \"trusted.pem\"\n";
    let member = Member::start_in(dir, "https", &settings).await;
    let client_flags = |cert: &'static str, key: &'static str| {
        [("--ca", "authority.pem"), ("--cert", cert), ("--cert-key", key)]
    };
    let (own, foreign) =
        (client_flags("client.pem", "client.key"), client_flags("foreign.pem", "foreign.key"));
    assert_eq!((add(&member, &own).0, add(&member, &foreign).0), (0, 1));

    member.write_file("trusted.pem", &certificate("untrusted.pem"), 0o644);
    reload(&member, RELOADED).await;
    assert_eq!((add(&member, &own).0, add(&member, &foreign).0), (1, 0));

    member.write_file("trusted.pem", "no certificate", 0o644);
    reload(&member, NOT_RELOADED).await;
    assert_eq!((add(&member, &own).0, add(&member, &foreign).0), (1, 0));
    assert!(member.log().contains("trusted.pem is invalid"), "{}", member.log());

    let without = member.config().replace("tls_client_ca = \"trusted.pem\"\n", "");
    member.configure(&without);
    reload(&member, NOT_RELOADED).await;
    assert!(member.log().contains("requires a restart; restart the member"));
    assert_eq!((add(&member, &own).0, add(&member, &foreign).0), (1, 0));
    assert_eq!(add(&member, &[("--ca", "authority.pem")]).0, 1, "nothing was opened");
}
