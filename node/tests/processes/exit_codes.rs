//! The exit codes by which a script tells a definite no from a failure and an unknown outcome.

use crate::support::{Run, TestCluster, holm};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs;
use std::io::Read;
use std::net::TcpListener;

const FAILED: i32 = 1;
const USAGE: i32 = 2;
const NO: i32 = 5;
const UNKNOWN: i32 = 6;

#[test]
fn only_missing_key_and_failed_condition_are_no() {
    let cluster = TestCluster::start(1, "");
    cluster.put(1, "k", "v");
    cluster.holm(1, "backup saved").ok();
    fs::write(cluster.path("change"), r#"{"expect":{"k":0},"delete":["k"]}"#).unwrap();

    let key = cluster.holm(1, "keygen --out courier.key").ok();
    let key = key.split_whitespace().find(|word| word.starts_with("holm-public-")).unwrap();
    cluster.holm(1, &format!("courier add plant --key {key}")).ok();
    cluster.holm(1, "kv put k v --of plant").ok();

    let wrong_path = format!("kv get none --endpoint http://{}/wrong", cluster.endpoint(1));
    for (line, code, message) in [
        ("kv get none", NO, "no such key"),
        ("kv get none --ttl", NO, "no such key"),
        ("kv get none --backup saved", NO, "no such key"),
        ("kv renew none --ttl 1s", NO, "no such key"),
        ("kv put k w --expect 0", NO, "conflict"),
        ("kv delete k --expect 999", NO, "conflict"),
        ("kv apply change", NO, "conflict"),
        ("members update 1 --weight 2 --expect 999", NO, "conflict"),
        (&wrong_path, FAILED, "no such route"),
        ("kv get none --backup missing", FAILED, "missing"),
        ("kv get none --of typo", FAILED, "no such courier"),
        ("kv get none --of plant", FAILED, "no bundle"),
        ("kv get none --of plant --ttl", FAILED, "no bundle"),
        ("courier remove plant", FAILED, "conflict"),
        ("courier answer plant 1", UNKNOWN, "waits for a courier"),
    ] {
        cluster.holm(1, line).fails(code, message);
    }
}

#[test]
fn partial_import_is_unknown() {
    let cluster = TestCluster::start(1, "store_bytes_max = 1048576");
    let record = |key| format!("{}\n", json!({ "key": key, "text": "x".repeat(700_000) }));
    fs::write(cluster.path("keys"), record("a") + &record("b")).unwrap();
    cluster.holm(1, "kv import keys").fails(UNKNOWN, "the first 1 of 2 records");

    fs::write(cluster.path("keys"), record("b")).unwrap();
    cluster.holm(1, "kv import keys").fails(FAILED, "the first 0 of 1 records");
}

#[test]
fn partial_compaction_is_unknown() {
    let mut cluster = TestCluster::start(3, "");
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    cluster.kill(follower);

    let message = "1 of 3 members did not compact completely; check `holm status`, and try again";
    let report = cluster.holm(leader, "compact").fails(UNKNOWN, message).stdout;
    assert!(report.contains(&format!("member {follower}: failed: ")), "{report}");
    assert_eq!(report.matches("disk usage went from").count(), 2, "{report}");

    cluster
        .holm(leader, &format!("compact --node {follower}"))
        .fails(FAILED, "no log was compacted");
}

#[test]
#[cfg(target_os = "linux")]
fn lost_output_of_write_is_unknown() {
    let cluster = TestCluster::start(1, "");
    for (line, code) in [("counter add hits", UNKNOWN), ("counter get hits", FAILED)] {
        let full = fs::File::options().write(true).open("/dev/full").unwrap();
        cluster.holm(1, line).stdout(full).fails(code, "can't write to standard output");
    }
    assert_eq!(cluster.hits(1), 1);
}

#[test]
fn interrupted_write_dies_of_signal() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("kv put k v --timeout 1h --endpoint {}", silent.local_addr().unwrap());
    let mut put = holm(&line).background();

    let (mut connection, _) = silent.accept().unwrap();
    connection.read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&put.0), Signal::TERM).unwrap();
    assert_eq!(put.wait_for_signal(), Some(Signal::TERM));
}

#[test]
fn slips_are_usage_errors() {
    let add = format!("courier add plant --key {}", holm_runtime::PublicKey([7; 32]));
    holm(&add).args(["--gives", ""]).fails(USAGE, "add --all");
    holm(&add).args(["--accepts", ""]).fails(USAGE, "add --all");
    holm("kv export").arg("").fails(USAGE, "the prefix is empty");
    holm("snapshot save file").fails(USAGE, "holm backup");
}
