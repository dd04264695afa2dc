//! Tests of the metrics that members collect, with real disks and without a quorum.

use crate::testing::{Cluster, Counter, Medium, TIMEOUT};
use crate::{Config, Distribution, Error, ProposeOptions};
use std::time::Duration;

fn count(distribution: &Distribution) -> u64 {
    distribution.counts.iter().sum()
}

#[tokio::test]
async fn metrics_cover_driver_disk_and_links() {
    // This test runs in real time, because it measures the duration of syncs.
    let adjust = |it: &mut Config| (it.snapshot_entries, it.request_timeout) = (5, TIMEOUT);
    let cluster = Cluster::<Counter>::on(Medium::Files, 3).configure(adjust).started().await;
    for _ in 0..20 {
        let _ = cluster[1].propose(1).await.unwrap();
    }
    let mut status = cluster[1].status();
    let pinged = |status: &crate::Status| {
        let others = status.members.iter().filter(|member| member.node != 1);
        status.snapshot > 0 && others.clone().all(|member| member.round_trip_us.is_some())
    };
    status.wait_for(pinged).await.unwrap();
    let metrics = cluster[1].metrics();
    assert!(metrics.leader_changes >= 1);
    assert_eq!((metrics.proposals_pending, metrics.proposals_failed), (0, 0));
    assert!(metrics.turn_inputs.sum >= 20 && count(&metrics.turns) > 0);
    assert_eq!(
        count(&metrics.turn_inputs),
        count(&metrics.turns),
        "one sample of each per iteration"
    );
    assert!(count(&metrics.applies) > 0);
    assert!(count(&metrics.syncs) > 0 && metrics.syncs.sum > 0, "syncs take measurable time");
    assert!(count(&metrics.snapshot_saves) > 0);
    assert_eq!(metrics.round_trips.keys().copied().collect::<Vec<_>>(), [2, 3]);
    assert!(metrics.round_trips.values().all(|trips| count(trips) > 0));
}

#[tokio::test(start_paused = true)]
async fn proposal_without_quorum_counts_as_failed() {
    let cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[1].propose(1).await.unwrap();
    cluster.stop([2, 3]).await;
    let options = ProposeOptions { timeout: Some(Duration::from_millis(300)), key: None };
    let proposing = cluster[1].propose_with(1, options);
    let mut proposing = std::pin::pin!(proposing);
    let first_poll = std::future::poll_fn(|cx| std::task::Poll::Ready(proposing.as_mut().poll(cx)));
    assert!(first_poll.await.is_pending());
    assert_eq!(cluster[1].metrics().proposals_pending, 1);
    let error = proposing.await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. } | Error::Unknown { .. }), "{error}");
    let metrics = cluster[1].metrics();
    assert_eq!((metrics.proposals_pending, metrics.proposals_failed), (0, 1));
}
