//! A rolling upgrade under load. The members are upgraded one by one, and are downgraded to the
//! release once while another member still runs it.

use super::{PREVIOUS, extended, keys, used};
use crate::support::{Clients, PROGRAM, Run, TestCluster, poll};
use std::path::Path;

/// The step after which member 1 stays upgraded, while the others still run the release.
const MIXED_STEP: usize = 2;

#[test]
#[ignore = "needs the released binary; run `cargo xtask compat --upgrade`"]
fn rolling_upgrade_loses_nothing() {
    let binary = PREVIOUS.binary();
    upgrade(&binary.expect("NOT RUN: `cargo xtask compat --upgrade` builds the release"));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn rolling_restart_loses_nothing() {
    upgrade(Path::new(PROGRAM));
}

/// Upgrades a cluster from the binary `old` to this build.
fn upgrade(old: &Path) {
    let new = Path::new(PROGRAM);
    let mut cluster = TestCluster::new(3, "snapshot_entries = 100");
    cluster.program = old.into();
    let mut cluster = cluster.bootstrap();
    let clients = Clients::start(&cluster);
    let steps = [(1, new), (1, old), (1, new), (2, new), (2, old), (2, new), (3, new)];
    for (step, (id, build)) in steps.into_iter().enumerate() {
        cluster.kill(id);
        cluster.program = build.into();
        cluster.restart(id);
        cluster.hits(id);
        clients.wait_for_progress();
        if step == MIXED_STEP {
            use_features(&mut cluster, old);
        }
    }

    assert_eq!(clients.stop(), cluster.hits(1));
    used::check(&cluster);
    extended::check(&cluster);
    for id in cluster.ids() {
        keys::check(&cluster, id, PREVIOUS, "mixed");
    }
}

/// Writes to a cluster whose member 1 alone is upgraded. All members must apply the commands alike.
fn use_features(cluster: &mut TestCluster, old: &Path) {
    used::fill(cluster);
    keys::fill(cluster, PREVIOUS, "mixed");

    // The status lists the builds although an old member leads.
    cluster.transfer_to(2);
    let status = format!("status -v --endpoint {},{}", cluster.endpoint(1), cluster.endpoint(2));
    poll(|| cluster.holm(1, &status).ok(), |text| text.contains("the state has version"));

    // The release's command, and a remote cluster of the release, talk to the upgraded member.
    cluster.program = old.into();
    extended::fill(cluster, PREVIOUS);
}
