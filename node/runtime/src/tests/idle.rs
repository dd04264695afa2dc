//! Tests of what an idle member leaves out: wake-ups, messages, commit notifications without a
//! caller, and the round trip of a bounded read.

use crate::health::diagnosis::Verdict;
use crate::testing::{Cluster, Counter};
use crate::{Config, Error};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Half of the longest time for which a leader holds back a commit notification.
const HALF_DELAY: Duration = Duration::from_millis(50);
/// Members exchange their settings and routes for a while after their start.
const SETTLING_TIME: Duration = Duration::from_secs(90);

/// Returns a cluster without callers, whose heartbeats are too rare to carry a commit index soon.
async fn quiet_cluster() -> Cluster<Counter> {
    let lengthen = |config: &mut Config| {
        config.heartbeat_ticks = 1_000;
        config.election_ticks = 2_000;
    };
    let cluster = Cluster::<Counter>::new(3).configure(lengthen).started().await;
    sleep(SETTLING_TIME).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn idle_member_wakes_few_times_per_second() {
    const SECONDS: u64 = 100;
    let cluster = quiet_cluster().await;
    let wake_ups = |id| cluster[id].metrics().turns.counts.iter().sum::<u64>();

    let before = [1, 2, 3].map(wake_ups);
    sleep(Duration::from_secs(SECONDS)).await;
    for (id, before) in (1..).zip(before) {
        let total = wake_ups(id) - before;
        assert!(total < 2 * SECONDS, "member {id} woke {total} times");
    }
}

#[tokio::test(start_paused = true)]
async fn follower_without_callers_learns_of_commit_late() {
    let cluster = quiet_cluster().await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    let commit = |id: u64| cluster[id].status().borrow().commit;

    let _ = cluster[leader].propose(1).await.unwrap();
    sleep(HALF_DELAY).await;
    assert_eq!(commit(follower) + 1, commit(leader));

    sleep(2 * HALF_DELAY).await;
    assert_eq!(commit(follower), commit(leader));
}

#[tokio::test(start_paused = true)]
async fn waiting_watch_gets_commit_at_once() {
    let cluster = quiet_cluster().await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    let mut watch = cluster[follower].watch(|sum: &Counter| (sum.0 > 0).then_some(sum.0)).unwrap();
    assert!(timeout(SETTLING_TIME, watch.next()).await.is_err());

    let _ = cluster[leader].propose(1).await.unwrap();
    assert_eq!(timeout(HALF_DELAY, watch.next()).await, Ok(Some(1)));
}

#[tokio::test(start_paused = true)]
async fn first_read_gets_held_commit_at_once() {
    let cluster = quiet_cluster().await;
    let [leader, first, second] = cluster.leader_and_followers().await;
    let applied = cluster[leader].propose_with(1, Default::default()).await.unwrap();

    let read = timeout(HALF_DELAY / 2, cluster[first].read(|sum| sum.0)).await;
    assert_eq!(read, Ok(Ok(1)));

    let read = timeout(HALF_DELAY / 2, cluster[second].read_from(applied.index, |sum| sum.0)).await;
    assert_eq!(read.unwrap().unwrap().value, 1);
}

#[tokio::test(start_paused = true)]
async fn idle_follower_exchanges_a_heartbeat_a_second_and_little_else() {
    const SECONDS: u64 = 1_200;
    /// A heartbeat and its response have 170 bytes.
    const BYTES_PER_SECOND_MAX: u64 = 185;

    let cluster = Cluster::<Counter>::new(3).started().await;
    let [_, follower, _] = cluster.leader_and_followers().await;
    let bytes = || -> u64 {
        let peers = cluster[follower].report().status.members;
        peers.iter().map(|peer| peer.sent_bytes + peer.received_bytes).sum()
    };

    // A connector reads its policy now and then.
    sleep(SETTLING_TIME).await;
    let before = bytes();
    for _ in 0..SECONDS / 20 {
        cluster[follower].read_local(|_| ()).await.unwrap();
        sleep(Duration::from_secs(20)).await;
    }

    let rate = (bytes() - before) / SECONDS;
    assert!(rate <= BYTES_PER_SECOND_MAX, "{rate} bytes a second");
}

#[tokio::test(start_paused = true)]
async fn bounded_read_is_local_until_its_confirmation_is_too_old() {
    const BOUND: Duration = Duration::from_secs(10);

    let cluster = Cluster::<Counter>::new(3).started().await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    let _ = cluster[leader].propose(1).await.unwrap();
    let node = &cluster[follower];
    assert_eq!(node.read_bounded(BOUND, |sum| sum.0).await, Ok(1));

    cluster.isolate(follower);
    sleep(BOUND * 8 / 10).await;
    assert_eq!(node.read_bounded(BOUND, |sum| sum.0).await, Ok(1));

    // The last tenth allows for a slow clock.
    sleep(BOUND / 10).await;
    let result = node.read_bounded(BOUND, |sum| sum.0).await;
    assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn diagnosis_awaits_the_successor_of_a_silent_leader() {
    let rare = |it: &mut Config| it.idle_heartbeat = Duration::from_secs(25);
    let cluster = Cluster::<Counter>::start_with(3, rare).await;
    let [leader, follower, other] = cluster.leader_and_followers().await;
    sleep(SETTLING_TIME).await;

    cluster.network.cut(leader, follower);
    cluster.network.cut(leader, other);
    let report = cluster[follower].cluster_report().await;

    let reports = report.members.iter().filter_map(|member| member.report.as_ref());
    let leaders: Vec<_> = reports.map(|report| report.status.leader).collect();
    assert!([[Some(follower); 2], [Some(other); 2]].iter().any(|it| leaders == it), "{leaders:?}");
    assert_eq!(cluster[follower].handle.diagnose(&report).verdict, Verdict::Degraded);
}
