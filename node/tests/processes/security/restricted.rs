//! Restricted tokens from `holm token new` to their use: prefixes and the role `courier`. Also the
//! setting `http_origins`.

use super::member::Member;
use super::reload::{NOT_RELOADED, RELOADED};
use crate::support::Run;
use std::process::Command;

/// Runs a client command with the token `name`.
fn client(member: &Member, name: &str, line: &str) -> Command {
    member.holm(1, &format!("{line} --token-file {name}"))
}

/// Starts a member with the tokens `admin` and `limited`. The latter is created with `flags`.
fn start(flags: &str) -> Member {
    let member = Member::start("");
    let entries = [("admin", "--role admin"), ("limited", flags)].map(|(name, flags)| {
        member.holm(1, &format!("token new --name {name} {flags} --out {name}")).ok() + "\n"
    });
    member.configure(1, &(member.config(1) + &entries.concat()));
    member.reload(1, RELOADED);
    member
}

#[test]
fn token_file_holds_only_token() {
    let member = start("--role read");
    let text = member.read("limited");
    assert!(text.starts_with("holm-") && text.lines().count() == 1, "{text}");
    client(&member, "limited", "kv list").ok();
}

#[test]
fn prefixes_apply_and_reload() {
    let member = start("--role write --prefix a/ --prefix \"b\\/");
    client(&member, "admin", "kv put other/1 hidden").ok();
    client(&member, "limited", "kv put a/1 own").ok();
    client(&member, "limited", "kv put \"b\\/1 own").ok();
    let list = client(&member, "limited", "kv list").ok();
    assert!(list.contains("a/1") && !list.contains("other"), "{list}");
    client(&member, "limited", "kv get other/1").fails(1, "the token is limited to the prefixes");

    member.configure(1, &member.config(1).replace("\"a/\"", "\"other/\""));
    member.reload(1, RELOADED);
    assert_eq!(client(&member, "limited", "kv get other/1").ok(), "hidden");

    member.configure(1, &member.config(1).replace("\"write\"", "\"admin\""));
    member.reload(1, NOT_RELOADED);
    let contradiction = "the role admin can't be limited to prefixes";
    assert!(member.log(1).contains(&format!("tokens limited: {contradiction}")));
    let refused = member.holm(1, "token new --name a --role admin --prefix a/").run();
    assert!(refused.code != 0 && refused.stdout.is_empty(), "{refused:?}");
    assert!(refused.stderr.contains(contradiction), "{refused:?}");
}

#[test]
fn courier_token_exchanges_bundles() {
    let flags = "--role courier --courier other";
    let (plant, office) = (start(flags), start(flags));
    for (local, remote) in [(&plant, &office), (&office, &plant)] {
        let key = remote.holm(1, "keygen --out key").ok();
        let add = format!("courier add other --key {key} --gives status/ --one-way");
        client(local, "admin", &add).ok();
        client(local, "limited", &add).fails(1, "the token's role is courier");
    }
    client(&plant, "admin", "kv put status/pump ok").ok();
    let medium = tempfile::tempdir().unwrap();
    client(&plant, "limited", "courier export other --whole --key-file key")
        .arg(medium.path())
        .ok();
    client(&office, "limited", "courier import --key-file key").arg(medium.path()).ok();
    let get = "kv get status/pump --of other";
    assert_eq!(client(&office, "admin", get).ok(), "ok");
    assert_eq!(client(&office, "limited", get).run().code, 1);
}

#[test]
fn configured_origin_may_write() {
    let member = Member::start("http_origins = [\"https://holm.example\"]\n");
    for (host, origin, status) in [
        ("holm.example", "https://holm.example", "200"),
        ("127.0.0.1", "https://holm.example", "200"),
        ("127.0.0.1", "https://other.example", "403"),
        ("other.example", "https://holm.example", "403"),
    ] {
        let request = format!(
            "PUT /v1/kv/a HTTP/1.1\r\nhost: {host}\r\norigin: {origin}\r\nconnection: close\r\n\r\n"
        );
        let response = member.exchange(request.as_bytes());
        assert_eq!(&response[9..12], status, "{response}");
        assert_eq!(response.contains("http_origins"), status == "403", "{response}");
    }
}
