//! A rolling upgrade under load. The members are upgraded one by one, and are downgraded to the
//! release once while another member still runs it.

use super::{Release, extended, used};
use crate::support::{Clients, PROGRAM, Run, TestCluster, poll};
use std::path::Path;

#[test]
#[ignore = "needs the released binary; run `cargo xtask compat --upgrade`"]
fn rolling_upgrade_loses_nothing() {
    let binary = Release("0.1.6").binary();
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
        if step == 2 {
            // With one new and two old members, all must apply commands in the same way.
            used::fill(&cluster);
            // The status lists the builds although an old member leads.
            cluster.transfer_to(2);
            let status =
                format!("status -v --endpoint {},{}", cluster.endpoint(1), cluster.endpoint(2));
            poll(|| cluster.holm(1, &status).ok(), |text| text.contains("the state has version"));
        } else if step == 3 {
            // Member 3 still runs the release, and member 2 is downgraded next.
            cluster.program = old.into();
            extended::fill(&cluster);
        }
    }
    assert_eq!(clients.stop(), cluster.hits(1));
    used::check(&cluster);
    extended::check(&cluster);
}
