//! Reloading on SIGHUP: tokens and certificates change while connections stay open, and invalid
//! files change nothing.

use super::member::{Member, connect, get};
use super::tls::{self, CLIENT, FOREIGN, TRUSTING, add, assert_rejected};
use super::{entry, new_token};
use crate::support::{RUNTIME, WAIT_TIMEOUT, assert_contains, poll};
use holm::server::access::Token;
use holm::server::client::{Access, Client, ClientRequest, Endpoint};
use holm_server::tls::{FileLabels, client_config};
use std::net::TcpStream;

pub(super) const RELOADED: &str = "tokens and certificates for HTTP were reloaded";
pub(super) const NOT_RELOADED: &str =
    "tokens and certificates for HTTP were not reloaded, the previous ones stay in effect: ";

/// Sends a request with `token` on an open connection, and returns the response's status.
fn status(stream: &TcpStream, token: &Token) -> u16 {
    let header = format!("authorization: Bearer {}\r\n", token.reveal());
    get(stream, "/v1/counters/n", &header)[9..12].parse().expect("a status")
}

#[test]
fn sighup_reloads_tokens_on_open_streams() {
    let [old, new] = [new_token(), new_token()];
    let member = Member::start(&entry("old", "read", &old));
    let stream = connect(&member);
    assert_eq!((status(&stream, &old), status(&stream, &new)), (200, 401));
    let good = member.config(1);

    member.configure(1, &good.replace(&entry("old", "read", &old), &entry("new", "read", &new)));
    member.reload(1, RELOADED);
    assert_eq!((status(&stream, &old), status(&stream, &new)), (401, 200));

    let hash = new.hash().to_string();
    for (bad, expected) in [
        (member.config(1).replace(&hash, "holm-hash-12"), "tokens new: hash"),
        (member.config(1).replace("cluster = ", "clutter = "), "unknown field `clutter`"),
        (good + "tls_cert = \"nowhere.pem\"\n", "tls_cert"),
    ] {
        let valid = member.config(1);
        member.configure(1, &bad);
        member.reload(1, NOT_RELOADED);
        assert_contains(&member.log(1), expected);
        assert_eq!((status(&stream, &old), status(&stream, &new)), (401, 200));
        member.configure(1, &valid);
    }

    // The rejection is a problem until a reload succeeds.
    let problems = || member.send_as(&new, &ClientRequest::get("/v1/cluster")).1;
    assert_contains(&problems(), "reload_rejected");
    member.reload(1, RELOADED);
    poll(problems, |text| !text.contains("reload_rejected"));
}

#[test]
fn sighup_after_removal_grants_nothing() {
    for (role, limit) in [("read", "prefixes = ['a/']\n"), ("courier", "couriers = ['a']\n")] {
        let token = new_token();
        let limited = entry("app", role, &token) + limit;
        let member = Member::start(&limited);
        let stream = connect(&member);
        let original = member.config(1);
        for config in [
            original.replace(&limited, ""),
            format!("auth = 'off'\n{}", original.replace(&limited, "")),
            original.replace(limit, ""),
            original.replace(&limited, &entry("renamed", role, &token)),
        ] {
            member.configure(1, &config);
            member.reload(1, "tokens and certificates for HTTP were");
            assert_eq!(status(&stream, &token), 403, "{config}");
            assert!(!member.log(1).contains(RELOADED), "{config}");
        }
    }
}

#[test]
fn sighup_reloads_certificates_not_mode() {
    let member = tls::start("tls_client_ca = '../clients.pem'");
    let assert_trusts = |trusted, untrusted| {
        add(&member, trusted);
        assert_rejected(&member, untrusted, "alert");
    };
    assert_trusts(CLIENT, FOREIGN);

    member.write_file("clients.pem", &member.read("untrusted.pem"), 0o644);
    member.reload(1, RELOADED);
    assert_trusts(FOREIGN, CLIENT);

    member.write_file("clients.pem", "no certificate", 0o644);
    member.reload(1, NOT_RELOADED);
    assert_trusts(FOREIGN, CLIENT);
    assert_contains(&member.log(1), "clients.pem is invalid");

    member.configure_open(1, &member.config(1).replace("tls_client_ca", "#"));
    member.reload(1, NOT_RELOADED);
    assert_contains(&member.log(1), "requires a restart; restart the member");
    assert_trusts(FOREIGN, CLIENT);
    assert_rejected(&member, TRUSTING, "alert");
}

/// Returns a function that sends a request with the client certificate, on one pooled connection
/// while that stays open, and returns whether it has succeeded.
fn pooled_client(member: &Member) -> impl Fn() -> bool + use<> {
    let labels = FileLabels { cert: "cert", key: "key", ca: "ca" };
    let [ca, cert, key] = ["authority.pem", "client.pem", "client.key"].map(|it| member.path(it));
    let config = client_config(&labels, &ca, Some((cert.as_path(), key.as_path()))).unwrap().config;
    let client = Client::with(Access { token: None, tls: Some(config) });
    let endpoint = Endpoint::parse(&tls::url(member)).unwrap();

    move || {
        let request = ClientRequest::get("/v1/counters/n");
        let response = RUNTIME.block_on(client.send(&endpoint, &request, WAIT_TIMEOUT));
        response.is_ok_and(|response| response.status == 200)
    }
}

#[test]
fn sighup_closes_connections_only_if_a_client_ca_is_removed() {
    let member = tls::start("tls_client_ca = '../clients.pem'");
    let is_served = pooled_client(&member);
    assert!(is_served());

    // The client does not trust the member's new certificate, so it can't reconnect unnoticed.
    let both = member.read("authority.pem") + &member.read("untrusted.pem");
    member.write_file("clients.pem", &both, 0o644);
    member.configure(1, &member.config(1).replace("../member.", "../foreign."));
    member.reload(1, RELOADED);
    assert!(is_served());
    assert!(!pooled_client(&member)());

    member.write_file("clients.pem", &member.read("untrusted.pem"), 0o644);
    member.reload(1, RELOADED);
    assert!(!is_served());
}

/// Such a reload would leave the open connections without a certificate.
#[test]
fn sighup_cannot_start_to_demand_client_certificates() {
    let member = tls::start("");
    let settings = "tls_client_ca = '../clients.pem'\ntls_cert";
    member.configure(1, &member.config(1).replace("tls_cert", settings));
    member.reload(1, NOT_RELOADED);
    assert_contains(&member.log(1), "requires a restart");
}
