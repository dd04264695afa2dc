//! The features of 0.1.1 that store data: changes of several keys, keys that expire, and couriers.
//! [`fill`] uses them with any build that has them, and [`check`] finds the data with this build.

use super::TODAY;
use super::stored::{holm, succeeds};
use crate::looking::STUCK;
use axum::http::{Method, StatusCode};
use holm::server::client::{Ask, Client, Endpoint};
use holm::server::cluster::Cluster;
use std::fs;
use std::path::Path;

/// Runs a command line in the folder `files`, and returns its output.
fn run(program: &Path, files: &Path, endpoint: &Endpoint, line: &str) -> String {
    let mut command = holm(program, &line.split(' ').collect::<Vec<_>>());
    command.current_dir(files).env("HOLM_ENDPOINT", endpoint.to_string());
    succeeds(command)
}

/// A change of two keys, which 0.1.0 does not know.
pub(super) fn change_of_two_keys() -> Ask {
    let body = r#"{"put":{"one":{"text":"1"},"other":{"text":"2"}}}"#.into();
    Ask { method: Method::POST, body, ..Ask::get("/v1/kv") }
}

/// Writes keys, and exchanges bundles with a temporary cluster that runs `program`. Leaves the
/// courier's key in `files`, and a bundle that is not taken yet in `files/stick`.
pub(super) async fn fill(program: &Path, files: &Path, client: &Client, endpoints: &[Endpoint]) {
    // Log time stops while there is no leader, so the key survives years on a disk.
    let path = "/v1/kv/expiring?ttl_ms=86400000".to_owned();
    for write in [change_of_two_keys(), Ask { path, ..Ask::put("expiring", "for a day", None) }] {
        let response = client.ask_until_answered(endpoints, &write, STUCK).await.unwrap();
        assert_eq!(response.status, StatusCode::OK, "{write:?}: {response:?}");
    }

    let remote = Cluster::start(program, 1, "", STUCK).await.unwrap();
    let stick = files.join("stick");
    fs::create_dir_all(&stick).unwrap();
    std::os::unix::fs::symlink(&stick, remote.folder().join("stick")).unwrap();
    let here = |line: &str| run(program, files, &endpoints[0], line);
    let plant = |line: &str| run(program, remote.folder(), remote.endpoint(1), line);
    let (own_key, plant_key) =
        (here("keygen --out courier.key"), plant("keygen --out courier.key"));
    here(&format!("courier add plant --key {plant_key} --gives key/"));
    plant(&format!("courier add harbour --key {own_key} --gives status/ --accepts orders/"));
    plant("kv put status/tank full");
    here("kv put orders/1 pump --of plant");
    here("courier pack plant stick");
    plant("courier take stick --delete");
    plant("courier pack harbour stick");
    here("courier take stick --delete");
    here("kv put orders/2 valve --of plant");
    plant("kv put status/tank empty");
    plant("courier pack harbour stick");
}

/// Checks that each member has what [`fill`] wrote, and takes the bundle that it left.
pub(super) fn check(files: &Path, endpoints: &[Endpoint]) {
    let run = |endpoint, line| run(Path::new(TODAY), files, endpoint, line);
    for endpoint in endpoints {
        assert_eq!(
            (run(endpoint, "kv get one"), run(endpoint, "kv get other")),
            ("1".into(), "2".into())
        );
        assert_eq!(run(endpoint, "kv get expiring"), "for a day");
        assert_eq!(run(endpoint, "kv get status/tank --of plant"), "full");
        let response = run(endpoint, "courier answer plant 1");
        assert!(response.starts_with("200 "), "{response}");
        let couriers = run(endpoint, "courier list");
        assert!(couriers.contains("1 (number 2)"), "request 2 is open: {couriers}");
    }
    run(&endpoints[0], "courier take stick");
    assert_eq!(run(&endpoints[1], "kv get status/tank --of plant"), "empty");
}
