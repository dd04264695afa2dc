//! Tests of a cluster in which all disks run out of space.

use crate::health::diagnosis::{ProblemCode, Verdict};
use crate::store::{Command, Store};
use crate::testing::{Cluster, wait_for_status};
use holm_wal::Faults;
use std::time::Duration;
use tokio::time::sleep;

const PERIOD: Duration = Duration::from_secs(20);

async fn start() -> Cluster<Store> {
    Cluster::start_with(3, |config| {
        config.segment_bytes = 64 << 10;
        config.command_bytes_max = 1 << 10;

        // Entries wait in a full cluster, so it can be compared only with one that is never quiet.
        config.idle_heartbeat = Duration::ZERO;
    })
    .await
}

/// Writes until the logs are full.
async fn fill(cluster: &Cluster<Store>) {
    (1..=3).for_each(|id| cluster.disk(id).set_capacity(0));
    let leader = &cluster[cluster.leader().await];
    while leader.propose(Command::Add { name: "sum".into(), by: 1 }).await.is_ok() {}
}

#[tokio::test(start_paused = true)]
async fn low_disk_is_a_problem_before_it_is_full() {
    let cluster = start().await;
    cluster.disk(3).set_capacity(4 << 20);
    sleep(PERIOD).await;

    let diagnosis = cluster[1].diagnose().await;
    let problems: Vec<_> = diagnosis.problems.iter().map(|it| (it.code, it.node)).collect();
    assert_eq!(problems, [(ProblemCode::DiskLow, Some(3))]);
    assert_eq!(diagnosis.verdict, Verdict::Degraded);
}

#[tokio::test(start_paused = true)]
async fn read_behind_full_disk_names_the_disk() {
    let cluster = start().await;
    let [leader, full, _] = cluster.leader_and_followers().await;
    cluster.disk(full).set_capacity(0);
    while cluster[full].status_now().disk.state != crate::DiskState::Full {
        let _ = cluster[leader].propose(Command::Add { name: "sum".into(), by: 1 }).await.unwrap();
    }

    assert_eq!(cluster[full].read(|_| ()).await, Err(crate::Error::DiskFull));
    assert!(cluster[full].read_local(|_| ()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn reads_resume_after_any_restart() {
    let mut cluster = start().await;
    for count in [1, 2, 3, 1, 3] {
        fill(&cluster).await;
        let ids = cluster.leader_and_followers::<3>().await;
        ids[..count].iter().for_each(|id| cluster.kill(*id));
        for id in &ids[..count] {
            cluster.restart(*id).await;
        }

        for node in cluster.nodes() {
            let result = node.with_request_timeout(PERIOD).read(|_| ()).await;
            assert_eq!(result, Ok(()), "{count} have restarted");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn full_members_wake_about_as_rarely_as_others() {
    let cluster = start().await;
    let total = || cluster.nodes().flat_map(|node| node.metrics().turns.counts).sum::<u64>();
    let idle_wake_ups = async || {
        sleep(PERIOD).await;
        let before = total();
        sleep(PERIOD).await;
        total() - before
    };

    let usual = idle_wake_ups().await;
    fill(&cluster).await;
    let full = idle_wake_ups().await;
    assert!(full < usual * 5 / 4, "{full} wake-ups instead of {usual}");
}

#[tokio::test(start_paused = true)]
async fn member_without_leader_notices_space_for_snapshot() {
    let mut cluster = start().await;
    let [leader, full, _] = cluster.leader_and_followers().await;
    cluster.stop([full]).await;
    let _ = cluster[leader].propose(Command::Add { name: "sum".into(), by: 1 }).await.unwrap();
    cluster[leader].snapshot().await.unwrap();

    cluster.disk(full).set_capacity(0);
    let node = cluster.open(full).await;
    wait_for_status(&node, |status| status.disk.state == crate::DiskState::Full).await;
    cluster.isolate(full);
    sleep(PERIOD).await;
    assert_eq!(node.status_now().disk.state, crate::DiskState::Full);

    cluster.disk(full).set_capacity(1 << 30);
    wait_for_status(&node, |status| status.disk.state == crate::DiskState::Ok).await;
}

#[tokio::test(start_paused = true)]
async fn member_whose_syncs_fail_causes_few_elections() {
    let cluster = start().await;
    let [leader, healthy, full] = cluster.leader_and_followers().await;
    cluster.disk(full).set_capacity(0);
    while cluster[full].status_now().disk.state != crate::DiskState::Full {
        let _ = cluster[leader].propose(Command::Add { name: "sum".into(), by: 1 }).await.unwrap();
    }

    cluster.disk(full).set_faults(Faults { full_syncs: 1_000_000, ..Faults::default() });
    let term = cluster[healthy].status_now().term;
    cluster.kill(leader);
    sleep(PERIOD).await;
    let elections = cluster[healthy].status_now().term - term;
    assert!(elections <= 3, "{elections}");
}
