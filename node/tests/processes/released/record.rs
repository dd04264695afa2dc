//! Records the fixtures of a release with its binary. `stored.rs` checks them.

use super::fixture::{ADDRESSES, load_directory, save, shut_down, unpack};
use super::{Release, V0_1_0, V0_1_1, V0_1_2, V0_1_4, couriers, extended, keys, membership, used};
use crate::support::{Run, TestCluster, command, poll, request};
use holm::config::Start;
use std::fs;

/// The name of a fixture, the first release that can write it, and its recorder.
type Fixture = (&'static str, Release, fn(Release));

/// A fixture may build on an earlier one.
const FIXTURES: [Fixture; 5] = [
    ("cluster", V0_1_0, record_cluster),
    ("features", V0_1_0, record_features),
    ("recovered", V0_1_0, record_recovered),
    ("staged", V0_1_4, record_staged),
    ("restored", V0_1_4, record_restored),
];

pub(super) fn missing_fixtures(release: Release) {
    for (name, since, record) in FIXTURES {
        if release >= since && !release.golden(name).exists() {
            record(release);
        }
    }
}

/// Three voters with the data of [`used`] and [`extended`], and their backup.
fn record_cluster(release: Release) {
    let mut cluster = init(release, &format!("--address {}", ADDRESSES.join(" --address ")));
    start(&mut cluster, Start::Bootstrap);
    used::fill(&cluster);
    if release >= V0_1_1 {
        extended::fill(&cluster, release);
    }

    cluster.holm(1, "backup").arg(release.golden("cluster.backup")).ok();
    shut_down(&mut cluster);
    save(&cluster, release, "cluster");
}

/// Three members that use each feature twice: before their snapshots, and in the tail of the log.
/// Member 3 is a witness if the release has them.
fn record_features(release: Release) {
    let [first, second, third] = ADDRESSES;
    let kind = if release >= V0_1_2 { "--witness" } else { "--address" };
    let mut cluster =
        init(release, &format!("--address {first} --address {second} {kind} {third}"));
    start(&mut cluster, Start::Bootstrap);
    use_features(&mut cluster, release, "snapshot");

    // A backup may take a snapshot, so it can't follow the tail.
    if release >= V0_1_4 {
        cluster.holm(1, "backup features.backup").ok();
    }
    let applied = status(&cluster, 1, "applied");
    while cluster.ids().any(|id| status(&cluster, id, "snapshot") < applied) {
        cluster.add(1, 1);
    }

    let applied = status(&cluster, 1, "applied");
    use_features(&mut cluster, release, "tail");
    membership::save_list(&cluster);
    assert!(status(&cluster, 1, "snapshot") <= applied, "a snapshot has replaced the tail");
    shut_down(&mut cluster);
    save(&cluster, release, "features");
}

fn use_features(cluster: &mut TestCluster, release: Release, part: &str) {
    keys::fill(cluster, release, part);
    if release >= V0_1_1 {
        couriers::fill(cluster, release, part);
    }
    membership::fill(cluster, release, part);
}

/// Member 1 of `features`, which has been recovered as the only member, and then written to.
fn record_recovered(release: Release) {
    let files = tempfile::tempdir().unwrap();
    unpack(&release.golden("features/node1"), &files.path().join("node1"));
    let topology = release.golden("features/topology.toml");
    fs::copy(topology, files.path().join("topology.toml")).unwrap();

    let mut cluster = with_binary(load_directory(files.path()), release);
    cluster.holm(1, "recover --config node1/holm.toml --members 1 --wait 10ms --yes").ok();
    start(&mut cluster, Start::Join);
    keys::fill(&cluster, release, "recovered");
    shut_down(&mut cluster);
    save(&cluster, release, "recovered");
}

/// Two members that have staged the backup of `features`, and have never run.
fn record_staged(release: Release) {
    let cluster = init(release, &format!("--address {} --address {}", ADDRESSES[0], ADDRESSES[1]));
    for id in cluster.ids() {
        let mut restore = cluster.holm(id, &format!("restore --stage --config node{id}/holm.toml"));
        restore.arg(release.golden("features/features.backup")).ok();
    }
    save(&cluster, release, "staged");
}

/// The cluster that the members of `staged` have formed, and then written to.
fn record_restored(release: Release) {
    let mut cluster = with_binary(load_directory(&release.golden("staged")), release);
    start(&mut cluster, Start::Bootstrap);
    keys::fill(&cluster, release, "restored");
    shut_down(&mut cluster);

    // Member 2 is still only staged, so it needs the file `origin` of member 1 to catch up.
    fs::remove_dir_all(cluster.data_of(2)).unwrap();
    unpack(&release.golden("staged/node2/data"), &cluster.data_of(2));
    save(&cluster, release, "restored");
}

/// Returns a stopped cluster whose files the release's `holm init` has written with these flags.
pub(super) fn init(release: Release, flags: &str) -> TestCluster {
    let files = tempfile::tempdir().unwrap();
    let binary = release.binary().expect("a variable names the release's binary");
    command(binary, &format!("init --cluster kept {flags} --dir")).arg(files.path()).ok();
    with_binary(load_directory(files.path()), release)
}

fn with_binary(mut cluster: TestCluster, release: Release) -> TestCluster {
    cluster.program = release.binary().expect("a variable names the release's binary");
    cluster
}

/// Starts all members, and waits until they know a leader.
pub(super) fn start(cluster: &mut TestCluster, start: Start) {
    cluster.launch_all(start);
    for id in cluster.ids() {
        poll(|| status(cluster, id, "leader"), |leader| *leader > 0);
    }
}

/// Returns a number from a member's status, or 0. The type `Status` can't read every release's.
fn status(cluster: &TestCluster, id: u64, field: &str) -> u64 {
    cluster.json(id, &request("GET /v1/status"))[field].as_u64().unwrap_or_default()
}
