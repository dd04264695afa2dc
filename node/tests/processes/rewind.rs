//! `holm inspect log`, `holm backup --at`, and the way from such a backup back into the cluster.

use crate::security::{entry, new_token};
use crate::support::{Clients, Run, TestCluster, assert_contains, poll, write_file};
use serde_json::{Value, json};
use std::fs;

/// Returns the listing of member 1 without its header, dates and authors, once it contains `last`.
fn listing(cluster: &TestCluster, flags: &str, last: &str) -> Vec<(u64, String)> {
    let line = format!("inspect log --config node1/holm.toml {flags}");
    let text = poll(|| cluster.holm(1, &line).run().stdout, |text| text.contains(last));
    assert!(text.starts_with("member 1 retains the states from index 1 to "), "{text}");

    let action_column = text.lines().nth(2).unwrap().find("ACTION").unwrap();
    let parse = |line: &str| {
        let index = line.split_whitespace().next().unwrap().parse().unwrap();
        (index, line[action_column..].to_owned())
    };
    text.lines().skip(3).map(parse).collect()
}

#[test]
fn deleted_prefix_and_overwritten_key_come_back_under_load() {
    let cluster = TestCluster::start(1, "");
    let holm = |line: &str| cluster.holm(1, line).ok();
    let clients = Clients::start(&cluster);
    for line in ["config/dns old", "config/ntp time --ttl 1h", "config/gw gateway", "motd first"] {
        holm(&format!("kv put {line}"));
    }
    holm("counter add visits 5");
    holm("kv put motd mistake");
    holm("kv delete --prefix config/");
    holm("kv put config/dns new");

    let deletion = "delete prefix config/ (3 keys)";
    let lines = listing(&cluster, "--key config/gw", deletion);
    assert_eq!([&lines[0].1, &lines[1].1], ["put config/gw (7 bytes, new key)", deletion]);
    holm(&format!("backup before --at {} --config node1/holm.toml", lines[1].0 - 1));
    fs::write(cluster.path("keys"), holm("kv export config/ --backup before")).unwrap();
    assert_eq!(holm("kv import keys --keep-existing"), "imported 2 keys, and kept 1 that existed");
    assert_eq!([holm("kv get config/dns"), holm("kv get config/gw")], ["new", "gateway"]);
    assert_ne!(holm("kv get config/ntp --ttl"), "none");

    let mistake = listing(&cluster, "--key motd --values", "= mistake")[1].0;
    holm(&format!("backup earlier --at {} --data-dir node1/data", mistake - 1));
    assert_eq!(holm("kv get motd --backup earlier"), "first");
    assert_eq!(holm("counter get visits --backup earlier"), "5");
    assert_eq!(holm("counter list v --backup earlier"), "visits  5");
    clients.stop();

    let future = "backup future --at 99999999 --data-dir node1/data";
    cluster.holm(1, future).fails(1, "not known to be committed; choose an index from 1 to");
    cluster.holm(1, "kv export --backup keys").fails(1, "not a Holm backup");
    assert!(!cluster.path("future").exists());
}

#[test]
fn listing_describes_effects_and_keeps_text_as_text() {
    let cluster = TestCluster::start(1, "");
    let holm = |line: &str| cluster.holm(1, line).run();
    holm("kv put k/a secret --ttl 1ms");
    poll(|| cluster.get(1, "k%2Fa").status, |status| *status == 404);
    holm("kv put k/a other --expect 7");
    holm("kv renew k/a --ttl 90s");
    holm("counter add k/n -5 --key once");
    holm("counter delete --prefix k/");
    holm("kv put k/b kept --keep-ttl");
    fs::write(cluster.path("change"), r#"{"delete_prefixes":["k/b","other/"]}"#).unwrap();
    holm("kv apply change");
    cluster.put(1, "k/\u{1b}[2J\n9  put", "\n");

    let lines = listing(&cluster, "--prefix k/", "[2J");
    let expected = [
        "put k/a (6 bytes, TTL 1ms, new key)",
        "expire k/a",
        "put k/a (5 bytes, no effect: conflict)",
        "renew k/a (TTL 1m 30s, no effect: missing)",
        "add k/n (-5)",
        "delete counter prefix k/ (1 counter)",
        "put k/b (4 bytes, keeps TTL, new key)",
        "delete prefix k/b (1 key in all prefixes)",
        r#"put "k/\u001b[2J\n9  put" (1 byte, new key)"#,
    ];
    assert_eq!(lines.iter().map(|(_, action)| action).collect::<Vec<_>>(), expected);

    let index = lines[0].0;
    let range = format!("inspect log --data-dir node1/data --from {index} --to {index} -o json");
    let json = holm(&format!("{range} --values")).stdout;
    let objects: Vec<Value> =
        json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((objects.len(), &objects[1]["value"]), (2, &Value::from("c2VjcmV0")));
    assert!(!holm(&range).stdout.contains("value"));
    assert_contains(&holm("inspect log node1").stderr, "has no log");
}

#[test]
fn listing_has_one_line_for_each_issue_and_use_of_a_ticket() {
    let cluster = TestCluster::start(1, "");
    let ticket = cluster.holm(1, "members invite").ok();
    let contact = cluster.peer_address(1);

    let join = |directory: &str| {
        let flags = format!("--ticket {ticket} --member {contact} --secret-file node1/secrets");
        cluster.holm(1, &format!("join {flags} --dir {directory}")).run()
    };
    assert_contains(&join("first").stdout, "was admitted");
    assert_contains(&join("second").stderr, "ticket");
    cluster.holm(1, "kv put last value").ok();

    let lines = listing(&cluster, "", "put last").into_iter().map(|(_, action)| action);
    let lines: Vec<_> = lines.filter(|action| action.contains("ticket")).collect();
    let refused = "use ticket (no effect: refused)";
    assert_eq!(lines, ["issue ticket", "use ticket", "close ticket", refused]);
}

#[test]
fn import_that_keeps_keys_uses_last_record_and_deletes_nothing() {
    let cluster = TestCluster::start(1, "");
    cluster.put(1, "existing", "kept");

    // The records of `a` and `b` are in different batches.
    let filler = (0..2_000).map(|number| format!(r#"{{"key":"f{number:04}","text":""}}"#));
    let early = [r#"{"key":"a","text":"old"}"#, r#"{"key":"b","text":"old"}"#].map(String::from);
    let late = [
        r#"{"key":"a","text":"new"}"#,
        r#"{"key":"b","removed":true}"#,
        r#"{"key":"existing","removed":true}"#,
    ];
    let lines: Vec<_> = early.into_iter().chain(filler).chain(late.map(String::from)).collect();
    fs::write(cluster.path("keys"), lines.join("\n")).unwrap();

    let summary = cluster.holm(1, "kv import keys --keep-existing").ok();
    assert_eq!(summary, "imported 2001 keys, and kept 0 that existed");
    assert_eq!([cluster.get(1, "a").body, cluster.get(1, "existing").body], ["new", "kept"]);
    assert_eq!(cluster.get(1, "b").status, 404);
}

/// Returns the JSON lines of member 1's listing without the header, once there are `count` of them.
fn objects(cluster: &TestCluster, flags: &str, count: usize) -> Vec<Value> {
    let line = format!("inspect log node1/data -o json {flags}");
    let text = poll(|| cluster.holm(1, &line).run().stdout, |text| text.lines().count() > count);
    text.lines().skip(1).map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn listing_names_and_selects_authors() {
    let tokens = [("alice", new_token()), ("a\\\"b", new_token())];
    let entries = tokens.each_ref().map(|(name, token)| entry(name, "admin", token));
    let cluster = TestCluster::new(1, &entries.concat());
    for (file, (_, token)) in ["alice", "other"].into_iter().zip(&tokens) {
        write_file(&cluster.path(file), token.reveal().as_bytes(), 0o600);
    }
    let _member = cluster.holm(1, "serve --config node1/holm.toml --bootstrap").background();
    let holm = |line: &str| cluster.holm(1, line).ok();
    holm("kv put k/a 1 --token-file other");
    holm("kv put k/b 1 --token-file alice");
    holm("kv put k/a 2 --token-file alice");

    let by_alice = objects(&cluster, "--author alice", 2);
    let facts = |line: &Value| json!([line["key"], line["via"], line["created"]]);
    let expected = [json!(["k/b", 1, true]), json!(["k/a", 1, null])];
    assert_eq!(by_alice.iter().map(facts).collect::<Vec<_>>(), expected);
    assert_eq!(objects(&cluster, "--author alice --key k/a", 1).len(), 1);

    assert_contains(&holm("inspect log node1/data --key k/a"), r#"  "a\"b" via 1  "#);
    let misspelt = cluster.holm(1, "inspect log node1/data --author Alice").run();
    assert_contains(&misspelt.stderr, r#"the authors include "a\"b", alice"#);
}

#[test]
fn import_that_keeps_keys_logs_only_missing_ones() {
    let cluster = TestCluster::start(1, "");
    let import = |keys: &[String], flags: &str| {
        let lines = keys.iter().map(|key| json!({ "key": key, "text": "" }).to_string() + "\n");
        fs::write(cluster.path("keys"), lines.collect::<String>()).unwrap();
        cluster.holm(1, &format!("kv import keys {flags}")).ok()
    };

    // The keys between those of the file take several pages.
    let keys: Vec<_> = (0..2_500).map(|number| format!("é{number}")).collect();
    import(&keys, "");
    let before = objects(&cluster, "--prefix é", keys.len()).pop().unwrap();
    assert_eq!(before["author"].as_str().map(|author| author.starts_with("127.")), Some(true));

    let file = ["è", "é", "é0", "é2499", "é25", "é2500", "é999", "é9999"].map(String::from);
    assert_eq!(import(&file, "--keep-existing"), "imported 4 keys, and kept 4 that existed");
    let from = before["index"].as_u64().unwrap() + 1;
    let logged = objects(&cluster, &format!("--from {from}"), 4);
    assert_eq!(
        Vec::from_iter(logged.iter().map(|line| &line["key"])),
        ["è", "é", "é2500", "é9999"]
    );
}

#[test]
fn rotated_backup_is_written_only_after_a_change() {
    let cluster = TestCluster::start(1, "");
    let rotate = || cluster.holm(1, "backup daily --rotate --config node1/holm.toml").ok();
    cluster.put(1, "motd", "first");
    objects(&cluster, "--key motd", 1);

    let saved = rotate();
    let path = saved.strip_prefix("saved ").unwrap().strip_suffix("; 1 kept, 0 removed").unwrap();
    assert_eq!(cluster.holm(1, &format!("kv get motd --backup {path}")).ok(), "first");
    assert_eq!(
        rotate(),
        format!("this member's files have no change since {path}; 1 kept, 0 removed")
    );

    cluster.put(1, "motd", "second");
    objects(&cluster, "--key motd", 2);
    assert_contains(&rotate(), "; 2 kept, 0 removed");
    cluster.holm(1, "backup node1/data --rotate --data-dir node1/data").fails(1, "is using");
    assert_contains(&cluster.holm(1, "status").ok(), "to index 1 on member 1");
}
