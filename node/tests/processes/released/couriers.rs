//! A courier whose key was replaced, and whose checkpoints reveal a rollback of the remote cluster.
//! [`fill`] uses a release's binary, and [`check`] this build. The courier is named `part`, and so
//! is the directory with this cluster's key and the bundles that are left to import.

use super::record::{init, start};
use super::{Release, V0_1_2, fixture};
use crate::support::{Run, TestCluster, assert_contains};
use holm::config::Start;
use std::fs;
use std::process::Command;

/// The address of the remote cluster, which runs only during a recording.
const REMOTE_ADDRESS: &str = "127.83.17.9:17601";

/// Returns the release's names of the commands that export and import a bundle.
pub(super) fn export_and_import(release: Release) -> [&'static str; 2] {
    if release >= V0_1_2 {
        ["courier export", "courier import"]
    } else {
        ["courier pack", "courier take"]
    }
}

fn holm(cluster: &TestCluster, part: &str, line: &str) -> Command {
    let mut holm = cluster.holm(1, line);
    holm.current_dir(cluster.path(part));
    holm
}

pub(super) fn fill(cluster: &TestCluster, release: Release, part: &str) {
    let [export, import] = export_and_import(release);
    let [stick, next, forked] = ["stick", "next", "forked"].map(|it| cluster.path(part).join(it));
    for directory in [&stick, &next] {
        fs::create_dir_all(directory).unwrap();
    }

    let mut plant = init(release, &format!("--address {REMOTE_ADDRESS}"));
    start(&mut plant, Start::Bootstrap);
    let harbour = |line: &str| holm(cluster, part, line).ok();
    let own_key = harbour("keygen --out courier.key");
    let lost_key = plant.holm(1, "keygen --out lost.key").ok();
    let plant_key = plant.holm(1, "keygen --out courier.key").ok();
    let add = format!("courier add harbour --key {own_key} --gives status/ --accepts orders/");
    plant.holm(1, &add).ok();

    // In 0.1.1, even a redundant prefix starts a new history of the exported keys.
    let add = format!("courier add {part} --gives config/");
    harbour(&format!("{add} --key {lost_key}"));
    if release >= V0_1_2 {
        harbour(&format!("courier rekey {part} --key {plant_key}"));
    } else {
        harbour(&format!("{add} --gives config/redundant/ --key {plant_key} --replace"));
    }

    harbour(&format!("kv put config/{part} on"));
    harbour(&format!("kv put orders/1 pump --of {part}"));
    harbour(&format!("{export} {part} stick"));
    plant.holm(1, &format!("{import} --delete")).arg(&stick).ok();

    // The plant is rolled back to this copy below.
    plant.kill(1);
    fixture::unpack(&plant.data_of(1), &plant.path("copy"));
    plant.restart(1);

    send_status(&plant, export, "full").arg(&stick).ok();
    harbour(&format!("{import} stick --delete"));
    send_status(&plant, export, "empty").arg(&next).ok();

    // Two writes reach the revision of the lost history, so only a checkpoint reveals the fork.
    if release >= V0_1_2 {
        plant.wipe(1);
        fs::rename(plant.path("copy"), plant.data_of(1)).unwrap();
        plant.restart(1);
        plant.holm(1, "kv put status/tank leaking").ok();
        fs::create_dir(&forked).unwrap();
        send_status(&plant, export, "forked").arg(&forked).ok();
    }
}

/// Sets the plant's status. Returns the command that exports it, which lacks the directory.
fn send_status(plant: &TestCluster, export: &str, status: &str) -> Command {
    plant.holm(1, &format!("kv put status/tank {status}")).ok();
    plant.holm(1, &format!("{export} harbour"))
}

pub(super) fn check(cluster: &TestCluster, release: Release, part: &str) {
    let holm = |line: &str| holm(cluster, part, line);
    let status = || holm(&format!("kv get status/tank --of {part}")).ok();
    assert_eq!(status(), "full");
    assert_contains(&holm(&format!("courier answer {part} 1")).ok(), "200 ");

    if release >= V0_1_2 {
        holm("courier import forked").fails(1, "has forked");
    }

    // Only the replaced key opens this bundle.
    holm("courier import next").ok();
    assert_eq!(status(), "empty");

    // The remote cluster has confirmed this cluster's history, so it needs only the changes.
    let exported = holm(&format!("courier export {part} next")).ok();
    assert!(!exported.contains("(full"), "{exported}");
}
