//! Two sites that only dial out and a witness, as real processes: setup, status, the witness's API,
//! and refusals. The manual's procedures are in `sites`.

use crate::browser::Browser;
use crate::support::{Run, TestCluster, admit, assert_contains, free_address, holm, poll, request};
use holm::topology::Topology;
use serde_json::{Value, json};

/// Returns the stopped data members 1 and 2, which can't dial each other, and the witness 3.
pub(crate) fn sites() -> TestCluster {
    let sites = Topology::from_sites(&[("north", &[&free_address()]), ("south", &[])]);
    TestCluster::with_topology(sites.with_witness(&free_address()), "")
}

/// Waits until member 1 reports this state. Writes are redundant only on standby.
pub(crate) fn wait_for_witness(cluster: &TestCluster, state: &str) {
    let expected = json!({ "node": 3, "state": state, "redundant": state == "standby" });
    poll(|| cluster.json(1, &request("GET /v1/status")), |status| status["witness"] == expected);
}

#[test]
fn witness_serves_only_monitoring() {
    let cluster = sites().bootstrap();
    wait_for_witness(&cluster, "standby");
    let both = format!("--endpoint={},{}", cluster.endpoint(3), cluster.endpoint(1));
    cluster.holm(3, "kv put key value").arg(both).ok();
    for path in ["kv/key", "kv?consistency=local", "couriers", "backup", "claims/a", "members"] {
        let (status, body) = cluster.send_once(3, &request(&format!("GET /v1/{path}")));
        assert!(status == 503 && body.contains(r#""error":"witness""#), "{path}: {body}");
    }
    for line in ["GET /health/ready", "GET /metrics", "GET /v1/members?consistency=local"] {
        assert_eq!(cluster.send(3, &request(line)).status, 200, "{line}");
    }
    let is_healthy =
        |text: &String| text.contains(" healthy: ") && text.contains("witness, and is on standby");
    for id in [1, 3] {
        poll(|| cluster.holm(id, "status").ok(), is_healthy);
    }
    assert_contains(&cluster.holm(1, "members list").ok(), "voter (witness)");
    assert_contains(&cluster.holm(1, "verify").ok(), "all members have the same state");
    assert_eq!(cluster.holm(1, "compact").ok().lines().count(), 2, "the data members");
    for line in ["transfer --to 3", "members invite --witness", "members replace 2 --witness"] {
        cluster.holm(1, line).fails(1, "witness");
    }
    let views = cluster.json(1, &request("GET /v1/cluster"));
    assert_eq!(views["members"][2]["page"], Value::Null, "no page may link to it");
}

#[test]
fn witness_forwards_joins_and_needs_new_members_after_wipe() {
    let mut cluster = sites().bootstrap();
    let (witness, edge) = (cluster.peer_address(3), cluster.register(4));
    let join = |invite: &str, flags: &str| {
        let ticket = cluster.holm(1, &format!("members invite {invite}")).ok();
        cluster.holm(1, &format!("join --ticket {ticket} --member {witness} {flags}"))
    };
    let flags = format!("--member {} --secret-file node1/secrets --dir w", cluster.peer_address(1));
    join("--witness --id 3", &flags).fails(1, "a join can't change its key");
    join("--learner", &edge).ok();
    cluster.restart(4);
    cluster.put(4, "key", "value");

    (1..=3).for_each(|id| cluster.kill(id));
    cluster.wipe(3);
    cluster.restart(3);
    cluster.wait_for_log(3, "add it to this member's topology file");
    cluster.wait_for_log(4, "member 3 refuses the link: its storage is empty");
}

#[test]
fn joined_witness_listens_on_all_interfaces_in_place_of_its_name() {
    let mut cluster = TestCluster::start(2, "");
    let ticket = cluster.holm(1, "members invite --witness").ok();
    let flags = format!("--member {} {}", cluster.peer_address(1), cluster.register(3));

    // This spelling of a loopback address counts as a name.
    let address = free_address().replace("127.0.0.1", "0x7f.0.0.1");
    cluster.holm(1, &format!("join --ticket {ticket} --address {address} {flags}")).ok();
    assert!(cluster.config(3).contains("listen = \"*:"), "{}", cluster.config(3));
}

#[test]
fn check_refuses_wrong_kind() {
    let mut cluster = sites().bootstrap();
    cluster.kill_all();
    let check = |id| cluster.holm(id, &format!("serve --check --config node{id}/holm.toml"));
    check(3).ok();
    let topology = cluster.read("topology.toml").replace("witness = true", "");
    let swapped = topology.replace("id = 2\n", "id = 2\nwitness = true\n");
    std::fs::write(cluster.path("topology.toml"), swapped).unwrap();
    check(2).fails(2, "is a data member of the cluster");
    check(3).fails(2, "is the cluster's witness");
    std::fs::write(cluster.data_of(1).join("witness"), "").unwrap();
    check(1).fails(1, "belongs to a witness");
}

#[test]
fn witness_demo_finds_no_data() {
    admit();
    assert_contains(&holm("demo --witness").ok(), "contain none of the data");
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_shows_witness_and_warning() {
    let mut cluster = sites().bootstrap();
    let mut browser = Browser::open(&cluster.endpoint(3).to_string());
    browser.wait_for_text("#members tr[data-member='3']", "witness (standby)");
    assert!(!browser.text("#members tr[data-member='3']").contains("Make leader"));
    browser.wait_until("document.getElementById('data').offsetParent === null");
    cluster.kill(2);
    cluster.put(1, "key", "value");
    browser.wait_for_text("#troubles", "one site only");
    browser.wait_for_text("#members tr[data-member='3']", "witness (active)");
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}
