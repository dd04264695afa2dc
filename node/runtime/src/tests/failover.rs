//! Tests of crashes and partitions.

use crate::testing::{Cluster, Counter, is_connected, wait_for_status};
use crate::{Error, Status};
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn isolated_leader_is_replaced_and_rejoins() {
    let cluster = Cluster::<Counter>::start(3).await;
    let old = cluster.leader().await;
    cluster.isolate(old);
    let lost = cluster[old].propose(100).await;
    assert!(matches!(lost, Err(Error::Unknown { .. })), "{lost:?}");
    let new = cluster.leader().await;
    assert_eq!(cluster[new].propose(1).await.unwrap().reply, 1);
    cluster.heal();
    wait_for_status(&cluster[old], |status| status.leader == Some(new)).await;
    assert_eq!(cluster[old].read(|counter| counter.0).await, Ok(1));
}

/// Crashes five leaders in turn, and returns the time and the last status of each.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn crash_leaders() -> Vec<(u128, Status)> {
    let (start, mut history) = (Instant::now(), Vec::new());
    let mut cluster = Cluster::<Counter>::start(3).await;
    for sum in 1..=5 {
        let [leader, follower, _] = cluster.leader_and_followers().await;
        assert_eq!(cluster[leader].propose(1).await.unwrap().reply, sum);
        history.push((start.elapsed().as_millis(), cluster[leader].status_now()));
        cluster.kill(leader);
        cluster.disk(leader).power_cut();
        wait_for_status(&cluster[follower], |status| !is_connected(status, leader)).await;
        assert_eq!(cluster.restart(leader).await.read(|counter| counter.0).await, Ok(sum));
    }
    history
}

#[test]
fn crashes_lose_no_write_and_repeat_exactly() {
    let [first, second] = [(); 2].map(|()| std::thread::spawn(crash_leaders).join().unwrap());
    assert_eq!(first, second);
}
