//! Tests of a follower that was down. It catches up from the log if the log reaches back far
//! enough, and otherwise from a streamed snapshot, whose transfer resumes after a link failure.

use crate::DiskState;
use crate::store::{Command, Store};
use crate::testing::{Cluster, Counter, MemoryNetwork, is_connected, wait_for_status, wait_until};
use bytes::Bytes;
use holm_raft_core::split_mix;
use std::time::Duration;
use tokio::time::sleep;

const VALUES: u64 = 16;
const VALUE_BYTES: u64 = 64 << 10;
const STATE_BYTES: u64 = VALUES * VALUE_BYTES;

/// Returns incompressible bytes, so that a snapshot is as large as all values together.
fn value(mut seed: u64) -> Bytes {
    (0..VALUE_BYTES / 8).flat_map(|_| split_mix(&mut seed).to_le_bytes()).collect()
}

/// Returns a cluster whose member 3 has just restarted, after the others compacted their logs.
async fn start_transfer() -> Cluster<Store> {
    // A chunk is sent every 500 ms, which is longer than the election timeout.
    let mut cluster = Cluster::<Store>::start_with(3, |it| {
        (it.snapshot_chunk_bytes, it.snapshot_bytes_per_second) = (32 << 10, Some(64 << 10));

        // A follower that lacks entries can be compared only with one that is never quiet.
        it.idle_heartbeat = Duration::ZERO;
    })
    .await;
    cluster[3].shutdown().await;
    for number in 0..VALUES {
        let put = Command::Put { key: number.to_string(), value: value(number), expect: None };
        let _ = cluster[1].propose(put).await.unwrap();
    }
    for id in [1, 2] {
        cluster[id].snapshot().await.unwrap();
    }
    cluster.open(3).await;
    cluster
}

/// Waits until member 3 has installed the snapshot, and checks its values and its traffic.
async fn check_transfer(cluster: &Cluster<Store>, bytes_max: u64) {
    wait_for_status(&cluster[3], |it| it.snapshot > VALUES && it.applied >= it.snapshot).await;
    let received = cluster.network.received_bytes(3);
    assert!(received < bytes_max, "{received} bytes for a state of {STATE_BYTES}");
    for number in 0..VALUES {
        let read = move |store: &Store| store.get(&number.to_string()).unwrap().value.to_vec();
        assert!(cluster[3].read_local(read).await.unwrap().value == value(number), "key {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn throttled_snapshot_is_sent_once() {
    let cluster = start_transfer().await;
    wait_for_status(&cluster[3], |status| status.snapshot > VALUES).await;
    // Duplicates would still be queued behind the last chunk.
    sleep(Duration::from_secs(6)).await;
    check_transfer(&cluster, STATE_BYTES * 13 / 10).await;
}

#[tokio::test(start_paused = true)]
async fn throttled_snapshot_has_configured_rate() {
    let cluster = start_transfer().await;
    let received = || cluster.network.received_bytes(3);
    wait_until(async || received() >= VALUE_BYTES).await;

    let before = received();
    sleep(Duration::from_secs(8)).await;
    let kib_per_second = (received() - before) / 8 / 1024;
    assert!((56..=72).contains(&kib_per_second), "{kib_per_second} KiB/s instead of 64");
}

#[tokio::test(start_paused = true)]
async fn interrupted_snapshot_transfer_resumes() {
    let cluster = start_transfer().await;
    for (tenths, fail) in [4, 7].into_iter().zip([MemoryNetwork::cut, MemoryNetwork::reset]) {
        wait_until(async || cluster.network.received_bytes(3) >= STATE_BYTES * tenths / 10).await;
        (1..=2).for_each(|peer| fail(&cluster.network, peer, 3));
        wait_for_status(&cluster[3], |it| !is_connected(it, 1) && !is_connected(it, 2)).await;
        let files = cluster.disk(3).attach().list().unwrap();
        assert!(files.iter().any(|name| name.starts_with("receiving-")), "{files:?}");
        cluster.heal();
    }
    // A transfer that restarted after each failure would take 1.7 times the state's size.
    check_transfer(&cluster, STATE_BYTES * 14 / 10).await;
}

#[tokio::test(start_paused = true)]
async fn follower_without_space_is_full_and_only_probed() {
    let cluster = start_transfer().await;
    let used_bytes = cluster.disk(3).attach().used_bytes().unwrap();
    cluster.disk(3).set_capacity(used_bytes + STATE_BYTES / 2);
    wait_for_status(&cluster[3], |status| status.disk.state == DiskState::Full).await;

    // Over the same time, the other follower gets only heartbeats.
    sleep(Duration::from_secs(5)).await;
    let leader = cluster[3].status_now().leader.unwrap();
    let received = || [3, 3 - leader].map(|id| cluster.network.received_bytes(id));
    let before = received();
    sleep(Duration::from_secs(20)).await;
    let [full, idle] = [0, 1].map(|index| received()[index] - before[index]);
    assert!(full < idle * 12 / 10, "{full} bytes, and {idle} for an idle follower");

    // Without that follower, a quorum needs both others.
    let losses = cluster[leader].fault_tolerance().unwrap().losses;
    assert!(losses.iter().all(|it| it.keeps_quorum == (it.members == [3])), "{losses:?}");

    cluster.disk(3).set_capacity(u64::MAX);
    wait_for_status(&cluster[3], |status| status.disk.state == DiskState::Ok).await;
    check_transfer(&cluster, 2 * STATE_BYTES).await;
}

#[tokio::test(start_paused = true)]
async fn slightly_lagging_follower_gets_entries() {
    let mut cluster = Cluster::<Counter>::start_with(3, |it| it.snapshot_entries = 40).await;
    let [leader, laggard, _] = cluster.leader_and_followers().await;
    // After each snapshot, the log is compacted up to the previous one.
    for _ in 0..100 {
        let _ = cluster[laggard].propose(1).await.unwrap();
    }
    let last = cluster[leader].status_now().last;
    cluster.kill(laggard);
    for _ in 0..39 {
        let _ = cluster[leader].propose(1).await.unwrap();
    }
    wait_for_status(&cluster[leader], |status| status.snapshot > last + 10).await;
    assert_eq!(cluster.restart(laggard).await.read(|counter| counter.0).await, Ok(139));
    assert_eq!(cluster[laggard].metrics().snapshots_installed, 0);
}
