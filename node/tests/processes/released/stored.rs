//! This build opens the clusters and backups that the releases' binaries have stored. `record.rs`
//! describes each fixture.

use super::fixture::{load, shut_down};
use super::{Release, V0_1_1, V0_1_4, check_still_supported, releases};
use super::{couriers, extended, keys, membership, used};
use crate::backups::ALL_CONFIGS;
use crate::support::{Run, TestCluster};
use holm::config::Start;
use std::collections::BTreeSet;

/// The uses of each feature in the fixture `features`.
const PARTS: [&str; 2] = ["snapshot", "tail"];
/// The epoch before any restore or recovery.
const FIRST_EPOCH: &str = "0000000000000000";

/// Starts the members, and checks that they have all the data that the release stored.
fn start_and_check(cluster: &mut TestCluster, release: Release) {
    cluster.launch_all(Start::Join);
    used::check(cluster);
    if release >= V0_1_1 {
        extended::check(cluster);
    }
}

#[test]
fn released_cluster_opens_with_all_data() {
    let mut names = BTreeSet::new();
    for release in releases() {
        let mut cluster = load(release, "cluster");
        start_and_check(&mut cluster, release);
        // Some metrics exist only once a feature is used.
        let metrics = cluster.metrics(1);
        let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        names.extend(types.filter_map(|line| line.split(' ').next()).map(String::from));
        shut_down(&mut cluster);
    }
    check_still_supported("metrics.txt", &names);
}

fn rewind_to_end(cluster: &TestCluster) {
    let listing = cluster.holm(1, "inspect log node1/data -o json").ok();
    let header: serde_json::Value = serde_json::from_str(listing.lines().next().unwrap()).unwrap();
    cluster.holm(1, &format!("backup rewound --data-dir node1/data --at {}", header["last"])).ok();
}

#[test]
fn released_directory_rewinds_with_all_data() {
    for release in releases() {
        let mut cluster = load(release, "cluster");
        rewind_to_end(&cluster);

        // 0.1.0 has no commit hint, so only its snapshot is known to be committed.
        if release < V0_1_1 {
            assert_eq!(cluster.holm(1, "kv get key/0 --backup rewound").ok(), "value 75 ü");
            continue;
        }

        (1..=3).for_each(|id| cluster.wipe(id));
        cluster.holm(1, &format!("restore rewound {ALL_CONFIGS}")).ok();
        start_and_check(&mut cluster, release);
        shut_down(&mut cluster);
    }
}

#[test]
fn released_backup_restores_all_data() {
    for release in releases() {
        let mut cluster = load(release, "cluster");
        (1..=3).for_each(|id| cluster.wipe(id));
        let mut restore = cluster.holm(1, &format!("restore {ALL_CONFIGS}"));
        restore.arg(release.golden("cluster.backup")).ok();
        start_and_check(&mut cluster, release);
        shut_down(&mut cluster);
    }
}

#[test]
fn released_features_work_from_snapshot_and_log() {
    for release in releases() {
        let mut cluster = load(release, "features");
        cluster.launch_all(Start::Join);
        for part in PARTS {
            keys::check(&cluster, 1, release, part);
            keys::check(&cluster, 2, release, part);
            keys::check_retries(&cluster, release, part);
            if release >= V0_1_1 {
                couriers::check(&cluster, release, part);
            }
        }
        membership::check(&cluster, release, &PARTS);

        // Member 3, which is the witness from 0.1.2 on, still completes a quorum.
        cluster.transfer_to(1);
        cluster.kill(2);
        cluster.put(1, "without", "member 2");
    }
}

/// Starts a fixture, and checks that only its members are in a new epoch, with these parts.
fn check_new_epoch(release: Release, name: &str, start: Start, parts: &[&str]) {
    let mut cluster = load(release, name);
    cluster.launch_all(start);
    for part in parts {
        cluster.ids().for_each(|id| keys::check(&cluster, id, release, part));
    }

    assert_eq!(cluster.members(1).members.len(), cluster.ids().count());
    assert_ne!(cluster.status(1).epoch.unwrap(), FIRST_EPOCH);
    cluster.put(1, "key", "value");
}

#[test]
fn released_recovery_keeps_all_data() {
    for release in releases() {
        check_new_epoch(release, "recovered", Start::Join, &["snapshot", "tail", "recovered"]);
    }
}

#[test]
fn released_staged_restore_keeps_all_data() {
    for release in releases().filter(|release| *release >= V0_1_4) {
        check_new_epoch(release, "staged", Start::Bootstrap, &["snapshot"]);
        check_new_epoch(release, "restored", Start::Join, &["snapshot", "restored"]);
    }
}
