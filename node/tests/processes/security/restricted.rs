//! Restricted tokens from `holm token new` to their use: prefixes and the role `courier`. Also the
//! setting `http_origins`.

use super::member::Member;
use super::reload::{NOT_RELOADED, RELOADED, reload};

/// Runs `holm` with the words of `line`, in which `DIR/` stands for the member's directory.
fn holm(member: &Member, line: &str) -> (i32, String, String) {
    let line = line.replace("DIR/", &member.file(""));
    member.holm(&line.split(' ').collect::<Vec<_>>())
}

/// Runs a client command with the token `name`.
fn client(member: &Member, name: &str, line: &str) -> (i32, String, String) {
    holm(member, &format!("{line} --endpoint {} --token-file DIR/{name}", member.address))
}

fn stdout((code, output, error): (i32, String, String)) -> String {
    assert_eq!(code, 0, "{error}");
    output
}

/// Starts a member with the tokens `admin` and `limited`. The latter is created with `flags`.
async fn start(flags: &str) -> Member {
    let member = Member::start("").await;
    let entries = [("admin", "--role admin"), ("limited", flags)].map(|(name, flags)| {
        stdout(holm(&member, &format!("token new --name {name} {flags} --out DIR/{name}")))
    });
    member.configure(&(member.config() + &entries.concat()));
    reload(&member, RELOADED).await;
    member
}

#[tokio::test]
async fn prefixes_apply_and_reload() {
    let member = start("--role write --prefix a/ --prefix \"b\\/").await;
    stdout(client(&member, "admin", "kv put other/1 hidden"));
    stdout(client(&member, "limited", "kv put a/1 own"));
    stdout(client(&member, "limited", "kv put \"b\\/1 own"));
    let list = stdout(client(&member, "limited", "kv list"));
    assert!(list.contains("a/1") && !list.contains("other"), "{list}");
    let (code, _, error) = client(&member, "limited", "kv get other/1");
    assert!(code == 1 && error.contains("the token is limited to the prefixes"), "{error}");

    member.configure(&member.config().replace("\"a/\"", "\"other/\""));
    reload(&member, RELOADED).await;
    assert_eq!(stdout(client(&member, "limited", "kv get other/1")).trim(), "hidden");

    member.configure(&member.config().replace("\"write\"", "\"admin\""));
    reload(&member, NOT_RELOADED).await;
    let contradiction = "the role admin can't be limited to prefixes";
    assert!(member.log().contains(&format!("tokens limited: {contradiction}")));
    let (code, output, error) = holm(&member, "token new --name a --role admin --prefix a/");
    assert!(code != 0 && output.is_empty() && error.contains(contradiction), "{error}");
}

#[tokio::test]
async fn courier_token_exchanges_bundles() {
    let flags = "--role courier --courier other";
    let (plant, office) = tokio::join!(start(flags), start(flags));
    for (local, remote) in [(&plant, &office), (&office, &plant)] {
        let key = stdout(holm(remote, "keygen --out DIR/key"));
        let add = format!("courier add other --key {} --gives status/ --one-way", key.trim());
        stdout(client(local, "admin", &add));
        let (code, _, error) = client(local, "limited", &add);
        assert!(code == 1 && error.contains("the token's role is courier"), "{error}");
    }
    stdout(client(&plant, "admin", "kv put status/pump ok"));
    let medium = plant.file("medium");
    std::fs::create_dir(&medium).expect("a directory");
    stdout(client(
        &plant,
        "limited",
        &format!("courier pack other {medium} --whole --key-file DIR/key"),
    ));
    stdout(client(&office, "limited", &format!("courier take {medium} --key-file DIR/key")));
    let get = "kv get status/pump --of other";
    assert_eq!(stdout(client(&office, "admin", get)).trim(), "ok");
    assert_eq!(client(&office, "limited", get).0, 1);
}

#[tokio::test]
async fn configured_origin_may_write() {
    let member = Member::start("http_origins = [\"https://holm.example\"]\n").await;
    for (host, origin, status) in [
        ("holm.example", "https://holm.example", "200"),
        ("127.0.0.1", "https://holm.example", "200"),
        ("127.0.0.1", "https://other.example", "403"),
        ("other.example", "https://holm.example", "403"),
    ] {
        let request = format!(
            "PUT /v1/kv/a HTTP/1.1\r\nhost: {host}\r\norigin: {origin}\r\nconnection: close\r\n\r\n"
        );
        let response = member.exchange(request.as_bytes()).await;
        assert_eq!(&response[9..12], status, "{response}");
        assert_eq!(response.contains("http_origins"), status == "403", "{response}");
    }
}
