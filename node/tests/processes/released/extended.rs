//! The features of 0.1.1 that store data: multi-key changes, keys with a TTL, and couriers.
//! [`fill`] uses them with any build that has them, and [`check`] verifies the data with this
//! build.

use super::{Release, couriers};
use crate::support::{Run, TestCluster, request};
use holm::server::client::{ClientRequest, random_key};
use std::fs;

/// Returns a request that changes two keys, which 0.1.0 does not support.
fn change_of_two_keys() -> ClientRequest {
    let body = r#"{"put":{"one":{"text":"1"},"other":{"text":"2"}}}"#.into();
    ClientRequest { body, key: Some(random_key()), ..request("POST /v1/kv") }
}

/// Runs a command against member `id`, in the directory of the courier's files.
fn run(cluster: &TestCluster, id: u64, line: &str) -> String {
    cluster.holm(id, line).current_dir(cluster.path("courier")).ok()
}

/// Writes keys, and exchanges bundles with a temporary cluster that runs the same program. Leaves
/// the courier's key in `courier`, and a bundle that is not imported yet in `courier/stick`.
pub(super) fn fill(cluster: &TestCluster, release: Release) {
    cluster.json(1, &change_of_two_keys());
    // Log time stops while there is no leader, so the key survives years on a disk.
    let put = request("PUT /v1/kv/expiring?ttl_ms=86400000");
    cluster.json(1, &ClientRequest { body: "for a day".into(), ..put });

    let mut remote = TestCluster::new(1, "");
    remote.program.clone_from(&cluster.program);
    let (remote, stick) = (remote.bootstrap(), cluster.path("courier/stick"));
    fs::create_dir_all(&stick).unwrap();
    std::os::unix::fs::symlink(&stick, remote.path("stick")).unwrap();
    let [export, import] = couriers::export_and_import(release);
    let harbour = |line: &str| run(cluster, 1, line);
    let plant = |line: &str| remote.holm(1, line).ok();
    let (own_key, plant_key) =
        (harbour("keygen --out courier.key"), plant("keygen --out courier.key"));
    harbour(&format!("courier add plant --key {plant_key} --gives key/"));
    plant(&format!("courier add harbour --key {own_key} --gives status/ --accepts orders/"));
    plant("kv put status/tank full");
    harbour("kv put orders/1 pump --of plant");
    harbour(&format!("{export} plant stick"));
    plant(&format!("{import} stick --delete"));
    plant(&format!("{export} harbour stick"));
    harbour(&format!("{import} stick --delete"));
    harbour("kv put orders/2 valve --of plant");
    plant("kv put status/tank empty");
    plant(&format!("{export} harbour stick"));
}

/// Checks that each member has the data that [`fill`] wrote, and imports the remaining bundle.
pub(super) fn check(cluster: &TestCluster) {
    let run = |id, line| run(cluster, id, line);
    for id in cluster.ids() {
        let values = ["one", "other", "expiring"].map(|key| cluster.get(id, key).body);
        assert_eq!(values, ["1", "2", "for a day"]);
        assert_eq!(run(id, "kv get status/tank --of plant"), "full");
        let response = run(id, "courier answer plant 1");
        assert!(response.starts_with("200 "), "{response}");
        let couriers = run(id, "courier list");
        assert!(couriers.contains("1 (number 2)"), "request 2 is open: {couriers}");
    }
    run(1, "courier import stick");
    assert_eq!(run(2, "kv get status/tank --of plant"), "empty");
}
