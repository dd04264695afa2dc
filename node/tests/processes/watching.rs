//! `holm kv list`, `watch` and `apply` with real processes. A watcher fails over to another member
//! when its member is killed, and exits when its output pipe is closed.

use crate::support::{Run, TestCluster, poll};
use serde_json::Value;

#[test]
fn watch_fails_over_and_ends_with_reader() {
    let mut cluster = TestCluster::start(3, "");
    let endpoints = [1, 2, 3].map(|id| format!("--endpoint={}", cluster.endpoint(id)));
    cluster.put(1, "config/dns", "10.0.0.2");
    cluster.put(1, "other", "x");
    let mut watcher = cluster.holm(1, "kv watch config/ -o json").args(&endpoints).background();
    let mut changes = watcher.lines().map(|line| {
        let change: Value = line.parse().expect(&line);
        (change["key"].as_str().unwrap().to_owned(), change["removed"] == true)
    });
    assert_eq!(changes.next(), Some(("config/dns".into(), false)));
    cluster.kill(1);
    cluster.holm(1, "kv put config/ntp 10.0.0.3").args(&endpoints).ok();
    assert_eq!(changes.next(), Some(("config/ntp".into(), false)));
    cluster.holm(1, "kv delete config/dns").args(&endpoints).ok();
    assert_eq!(changes.next(), Some(("config/dns".into(), true)));
    drop(changes);
    assert_eq!(watcher.wait_for_exit(), Some(0));
}

#[test]
fn cli_applies_lists_and_expires_keys() {
    let cluster = TestCluster::start(1, "");
    let run = |line| cluster.holm(1, line).ok_without_warning();
    let text = r#"{"expect":{"a/1":0},"put":{"a/1":{"text":"one"},"a/2":{"value":"AAE="}}}"#;
    std::fs::write(cluster.path("changes.json"), text).unwrap();
    assert_eq!(run("kv apply changes.json"), "1\n");
    assert_eq!(cluster.holm(1, "kv apply changes.json").run().code, 5);
    assert_eq!(run("kv put lock holder --ttl 10ms"), "2\n");
    assert_eq!(run("kv list a/"), "a/1  1  one\na/2  1  (2 bytes)\n");
    assert_eq!(run("kv list a/ --keys-only"), "a/1\na/2\n");
    let listed = run("kv list a/ --keys-only --output json");
    assert!(listed.contains("a/2") && !listed.contains("value"), "{listed}");
    poll(|| run("kv list lock"), String::is_empty);
    run("counter add visits 5");
    assert_eq!(run("counter list"), "visits  5\n");
}
