//! Disaster recovery after the permanent loss of a majority. After `holm recover`, one member
//! continues with all its data, and former members that return are rejected. A recovery that is
//! unnecessary or impossible changes nothing.

use crate::support::{Run, TestCluster, assert_contains, route};
use std::fs;
use std::process::Command;

fn recover(cluster: &TestCluster, flags: &str) -> Command {
    cluster.holm(1, &format!("recover --config node1/holm.toml {flags}"))
}

/// Returns the log of member 1, as `holm inspect wal` prints it.
fn inspect_log(cluster: &TestCluster) -> Vec<String> {
    let text = cluster.holm(1, "inspect wal node1/data").ok();
    // Opening a log replaces its spare file.
    text.lines().filter(|line| !line.starts_with("spare-")).map(String::from).collect()
}

#[test]
fn recovered_member_rejects_old_members() {
    let mut cluster = TestCluster::start(3, "");
    cluster.add(1, 5);
    assert_eq!([1, 2, 3].map(|id| cluster.hits(id)), [5; 3]);

    recover(&cluster, "--members 1 --yes").fails(1, "is in use");
    cluster.kill(1);
    for (members, expected) in [
        // The other members are still running.
        ("1,2,3", "is reachable: 1, "),
        ("1,9", "member 9 does not exist; there are 1, 2, 3"),
        ("2,3", "member 1, whose storage is being recovered, is not among the members"),
    ] {
        recover(&cluster, "--yes --wait 60s --members").arg(members).fails(1, expected);
    }
    cluster.kill_all();
    let before = inspect_log(&cluster);
    let mut recover = recover(&cluster, "--members 1,2 --wait 10ms");
    let plan = recover.fails(1, "nothing was changed; pass --yes to proceed").stdout;
    assert_contains(&plan, "member 1 continues as its only voter");
    assert_contains(&plan, "acknowledged after that entry will be LOST");
    assert_contains(&plan, "To rejoin with empty storage: 2. Removed: 3.");
    assert_eq!(inspect_log(&cluster), before, "nothing was changed");

    recover.arg("--yes").ok();
    let files = cluster.files_of(1).unwrap();
    let (record, _) = files.iter().find(|(name, _)| name.starts_with("recovery-")).unwrap();
    let record = fs::read_to_string(cluster.data_of(1).join(record)).unwrap();
    assert_contains(&record, "member 1 continues as its only voter");
    cluster.restart(1);
    assert_eq!(cluster.add(1, 1), 6);

    // A kept member has the old epoch, and a removed member is a non-member, regardless of their
    // data.
    for (id, reason) in [(2, "epoch"), (3, "stranger")] {
        cluster.restart(id);
        let status = cluster.wait_for_status(1, |status| status.refused.contains_key(reason));
        assert_eq!(route(&status, id), "not connected");
    }
    // With an empty storage, the kept member is accepted and waits to be readmitted.
    cluster.wipe(2);
    cluster.restart(2);
    cluster.wait_for_status(1, |status| route(status, 2) != "not connected");
    assert_eq!(cluster.status(2).role, "waiting");
    assert_eq!(cluster.add(1, 1), 7);
}
