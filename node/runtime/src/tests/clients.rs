//! Tests that each command of a `Client` takes effect exactly once, despite failures.

use crate::Error;
use crate::testing::{Cluster, Counter};
use std::sync::Arc;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn concurrent_commands_apply_once_across_snapshots() {
    let cluster = Cluster::<Counter>::start_with(3, |config| config.snapshot_entries = 50).await;
    let clients: Vec<_> = cluster.nodes().map(|node| Arc::new(node.client())).collect();
    let propose = |position: usize| {
        let client = Arc::clone(&clients[position % clients.len()]);
        tokio::task::spawn(async move { client.propose(1).await.unwrap() })
    };
    // More concurrent commands than a session stores replies for.
    let proposals: Vec<_> = (0..1_200).map(propose).collect();
    let mut replies = Vec::new();
    for proposal in proposals {
        replies.push(proposal.await.unwrap().reply);
    }
    replies.sort_unstable();
    assert_eq!(replies, (1..=1_200).collect::<Vec<_>>());
    assert_eq!(cluster[2].read(|sum| sum.0).await.unwrap(), 1_200);
}

#[tokio::test(start_paused = true)]
async fn client_survives_leader_shutdown() {
    let cluster = Cluster::<Counter>::start(3).await;
    let [leader, follower, other] = cluster.leader_and_followers().await;
    let client = Arc::new(cluster[follower].client());
    let propose = |_| {
        let client = Arc::clone(&client);
        tokio::task::spawn(async move { client.propose(1).await.unwrap() })
    };
    let proposals: Vec<_> = (0..200).map(propose).collect();
    cluster[leader].shutdown().await;
    for proposal in proposals {
        let _ = proposal.await.unwrap();
    }
    assert_eq!(cluster[other].read(|sum| sum.0).await.unwrap(), 200);
}

#[tokio::test(start_paused = true)]
async fn client_reopens_expired_session() {
    let cluster = Cluster::<Counter>::start_with(3, |config| {
        config.idempotency_retention = Duration::from_millis(50)
    })
    .await;
    let client = cluster[1].client();
    for expected in 1..=3 {
        assert_eq!(client.propose(1).await.unwrap().reply, expected);
        // Log time only advances with new entries.
        let until = tokio::time::Instant::now() + Duration::from_millis(150);
        while tokio::time::Instant::now() < until {
            let _ = cluster[2].propose(0).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_without_quorum_times_out() {
    let cluster = Cluster::<Counter>::start(3).await;
    let client = cluster[1].client();
    let _ = client.propose(1).await.unwrap();
    cluster.stop([2, 3]).await;
    let lost = client.propose_within(Duration::from_millis(200), 1).await.unwrap_err();
    assert!(matches!(lost, Error::Unknown { .. } | Error::Unavailable { .. }), "{lost}");
}
