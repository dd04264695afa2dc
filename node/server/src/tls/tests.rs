//! Tests of handshakes in memory, with chains of chosen dates and under chosen clocks.

use super::*;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConnection, Connection, HandshakeKind, ServerConnection};
use std::ops::Range;
use std::time::Duration;
use tempfile::TempDir;

/// The years in which a certificate is valid.
type Years = Range<i32>;

const CURRENT: Years = 2020..2200;
const EXPIRED: Years = 2019..2021;
const FUTURE: Years = 2150..2200;

/// A clock that shows this year.
#[derive(Debug)]
struct Clock(u64);

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_hours((self.0 - 1970) * 365 * 24)))
    }
}

/// Writes `ca.pem`, `chain.pem` with a leaf and an intermediate certificate, and `key.pem`.
fn issue(leaf: Years, intermediate: Years) -> TempDir {
    let params = |name: &str, years: Years, is_ca| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_before = date_time_ymd(years.start, 1, 1);
        params.not_after = date_time_ymd(years.end, 1, 1);
        params.is_ca = is_ca;
        params
    };
    let ca = |name, years| params(name, years, IsCa::Ca(BasicConstraints::Unconstrained));
    let new_key = || KeyPair::generate().unwrap();

    let root = CertifiedIssuer::self_signed(ca("root", CURRENT), new_key()).unwrap();
    let issuer = CertifiedIssuer::signed_by(ca("issuer", intermediate), new_key(), &root).unwrap();
    let key = new_key();
    let leaf = params("leaf", leaf, IsCa::NoCa).signed_by(&key, &issuer).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let write = |name, text: String| {
        holm_runtime::config::setup::write_private_file(&directory.path().join(name), &text)
    };
    write("ca.pem", root.pem()).unwrap();
    write("chain.pem", leaf.pem() + &issuer.pem()).unwrap();
    write("key.pem", key.serialize_pem()).unwrap();
    directory
}

/// A client and a server that verify each other.
struct Pair {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Pair {
    fn new(client_files: &TempDir, server_files: &TempDir, year: u64) -> Self {
        let paths = |files: &TempDir| {
            ["chain.pem", "key.pem", "ca.pem"].map(|name| files.path().join(name))
        };
        let [client_chain, client_key, client_ca] = paths(client_files);
        let [server_chain, server_key, server_ca] = paths(server_files);

        let identity = Some((&*client_chain, &*client_key));
        let mut client = client_config(&SERVER_SETTINGS, &server_ca, identity).unwrap().config;
        let mut server =
            server_config(&server_chain, &server_key, Some(&client_ca)).unwrap().config;
        client.time_provider = Arc::new(Clock(year));
        server.time_provider = Arc::new(Clock(year));
        Self { client: client.into(), server: server.into() }
    }

    fn handshake(&self) -> Result<Option<HandshakeKind>, rustls::Error> {
        let client = ClientConnection::new(Arc::clone(&self.client), "leaf".try_into().unwrap());
        let mut sender = Connection::from(client?);
        let mut receiver = Connection::from(ServerConnection::new(Arc::clone(&self.server))?);

        while sender.wants_write() {
            let mut bytes = Vec::new();
            sender.write_tls(&mut bytes).unwrap();
            let mut unread = &bytes[..];
            while !unread.is_empty() {
                receiver.read_tls(&mut unread).unwrap();
                receiver.process_new_packets()?;
            }
            std::mem::swap(&mut sender, &mut receiver);
        }

        assert!(!sender.is_handshaking() && !receiver.is_handshaking());
        Ok(sender.handshake_kind())
    }
}

#[test]
fn chain_under_any_clock_is_refused_only_if_expired() {
    let current = issue(CURRENT, CURRENT);
    for (leaf, intermediate, is_accepted) in [
        (CURRENT, CURRENT, true),
        (FUTURE, CURRENT, true),
        (CURRENT, FUTURE, true),
        (EXPIRED, CURRENT, false),
        (CURRENT, EXPIRED, false),
        (1970..2021, 1970..2200, false),
    ] {
        let files = issue(leaf.clone(), intermediate.clone());
        for year in [1970, 2020, 2100] {
            for pair in [Pair::new(&files, &current, year), Pair::new(&current, &files, year)] {
                let result = pair.handshake();
                assert_eq!(result.is_ok(), is_accepted, "{leaf:?}, {intermediate:?} in {year}");
            }
        }
    }
}

fn section(label: &str, body: &str) -> String {
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}

#[test]
fn invalid_file_is_named_with_its_cause() {
    let valid = issue(CURRENT, CURRENT);
    let read = |name| std::fs::read_to_string(valid.path().join(name)).unwrap();
    let [chain, key, ca] = ["chain.pem", "key.pem", "ca.pem"].map(read);
    let old_encrypted = section("EC PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\nAAAA");

    for (name, text, cause) in [
        ("key.pem", chain.clone(), "no private key, but a section `CERTIFICATE`"),
        ("key.pem", section("ENCRYPTED PRIVATE KEY", "AAAA"), "the key is encrypted"),
        ("key.pem", old_encrypted, "the key is encrypted"),
        ("key.pem", KeyPair::generate().unwrap().serialize_pem(), "does not match the key in"),
        ("key.pem", section("PRIVATE KEY", "AAAA"), "unsupported type or size"),
        ("key.pem", key.replace('\n', " "), "not on a line of its own"),
        ("key.pem", "0A\x02\x01\0".into(), "not PEM, but DER"),
        ("key.pem", key.replace('-', "-\0"), "line 1: the text is neither UTF-8"),
        ("chain.pem", "0A\x02\x01\0".into(), "convert it with `openssl x509 -inform DER"),
        ("chain.pem", key.clone(), "no certificate, but a section `PRIVATE KEY`"),
        ("chain.pem", ca.clone() + &chain, "put the key's certificate first"),
        ("chain.pem", section("CERTIFICATE", "AAAA"), "first certificate is malformed"),
        ("chain.pem", chain[..100].into(), "truncated"),
        ("ca.pem", String::new(), "no line starts with `-----BEGIN`"),
        ("ca.pem", section("CERTIFICATE", "A!"), "not valid Base64"),
        ("ca.pem", ca.clone() + &section("CERTIFICATE", "AAAA"), "certificate 2 is malformed"),
    ] {
        let path = valid.path().join(name);
        let original = read(name);
        std::fs::write(&path, text).unwrap();

        let [chain, key, ca] = ["chain.pem", "key.pem", "ca.pem"].map(|it| valid.path().join(it));
        let server = server_config(&chain, &key, Some(&ca)).err();
        let client = client_config(&SERVER_SETTINGS, &ca, Some((&chain, &key))).err();
        for error in [server, client] {
            let message = error.expect(cause).to_string();
            assert!(message.contains(name) && message.contains(cause), "{message}");
        }

        std::fs::write(&path, original).unwrap();
    }
}

#[test]
fn files_in_utf16_are_accepted() {
    let files = issue(CURRENT, CURRENT);
    for name in ["chain.pem", "key.pem", "ca.pem"] {
        let path = files.path().join(name);
        let text = format!("\u{feff}{}", std::fs::read_to_string(&path).unwrap());
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(path, utf16).unwrap();
    }
    assert_eq!(Pair::new(&files, &files, 2100).handshake(), Ok(Some(HandshakeKind::Full)));
}

#[test]
fn later_clock_decides_the_expiry() {
    let files = issue(CURRENT, CURRENT);
    assert!(Pair::new(&files, &files, 2300).handshake().is_err());
}

#[test]
fn foreign_chain_in_1970_is_refused() {
    let trusted = issue(CURRENT, CURRENT);
    let foreign = issue(FUTURE, FUTURE);
    std::fs::copy(trusted.path().join("ca.pem"), foreign.path().join("ca.pem")).unwrap();
    assert!(Pair::new(&foreign, &trusted, 1970).handshake().is_err());
    assert!(Pair::new(&trusted, &foreign, 1970).handshake().is_err());
}

#[test]
fn client_certificate_is_verified_on_each_connection() {
    let files = issue(CURRENT, CURRENT);
    let pair = Pair::new(&files, &files, 2100);
    for _ in 0..2 {
        assert_eq!(pair.handshake(), Ok(Some(HandshakeKind::Full)));
    }
}
