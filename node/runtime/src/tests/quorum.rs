//! Tests of what a quorum decides, and of what members still serve without one.

use crate::testing::{Cluster, Counter, wait_for_status};
use crate::{Error, Node};
use std::time::Duration;

async fn read_local(node: &Node<Counter>) -> i64 {
    node.read_local(|counter| counter.0).await.unwrap().value
}

#[tokio::test(start_paused = true)]
async fn lost_quorum_is_reported_and_recovers() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let [leader, first, second] = cluster.leader_and_followers().await;
    let _ = cluster[leader].propose(1).await.unwrap();
    cluster.kill(first);
    cluster.kill(second);
    let write = cluster[leader].propose(10).await;
    assert!(matches!(write, Err(Error::Unknown { .. })), "{write:?}");
    let read = cluster[leader].read(|counter| counter.0).await;
    assert!(matches!(read, Err(Error::Unavailable { .. })), "{read:?}");
    assert_eq!(read_local(&cluster[leader]).await, 1);

    // The former leader has the longer log, so its write commits after all.
    cluster.restart(first).await;
    let _ = cluster[leader].propose(100).await.unwrap();
    assert_eq!(cluster[first].read(|counter| counter.0).await, Ok(111));
}

#[tokio::test(start_paused = true)]
async fn last_member_keeps_applied_state() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    for _ in 0..20 {
        let _ = cluster[3].propose(1).await.unwrap();
    }
    // The commit index is saved within a tick.
    tokio::time::sleep(cluster.config(3).tick + Duration::from_millis(1)).await;
    let applied = cluster[3].status_now().applied;
    (1..=3).for_each(|id| cluster.kill(id));
    let last = cluster.restart(3).await;
    assert_eq!(read_local(&last).await, 20);
    assert_eq!(wait_for_status(&last, |status| status.applied == applied).await.leader, None);
}
