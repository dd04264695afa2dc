//! Tests of the basic library API.

use crate::testing::{Cluster, Counter, Medium, wait_for_status};
use crate::{Config, Error, Node, ProposeOptions, Role, Start, Stop};

#[tokio::test(start_paused = true)]
async fn any_member_serves_proposals_and_reads() {
    let cluster = Cluster::<Counter>::start(3).await;
    for (node, expected) in cluster.nodes().zip(1..) {
        assert_eq!(node.propose(1).await.unwrap().reply, expected);
        for other in cluster.nodes() {
            assert_eq!(other.read(|counter| counter.0).await.unwrap(), expected);
        }
    }
    for node in cluster.nodes() {
        assert_eq!(node.shutdown().await, Stop::Shutdown);
    }
}

#[tokio::test(start_paused = true)]
async fn status_reports_progress_of_all_members() {
    let cluster = Cluster::<Counter>::start(3).await;
    let index = cluster[1].propose(1).await.unwrap().index.0;
    let caught_up = |member: &crate::MemberStatus| {
        member.matched.is_some_and(|matched| matched >= index) && member.trails == Some(0)
    };
    for node in cluster.nodes() {
        wait_for_status(node, |status| status.members.iter().all(caught_up)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn keyed_retry_on_any_member_applies_once() {
    let cluster = Cluster::<Counter>::start(3).await;
    let options = || ProposeOptions { key: Some("key-1".into()), timeout: None };
    let first = cluster[1].propose_with(5, options()).await.unwrap();
    for node in cluster.nodes() {
        assert_eq!(node.propose_with(5, options()).await.unwrap(), first);
        assert_eq!(node.propose_with(6, options()).await, Err(Error::KeyReused));
    }
    assert_eq!(cluster[3].read(|counter| counter.0).await.unwrap(), 5);
}

#[tokio::test(start_paused = true)]
async fn leader_shutdown_loses_no_writes() {
    let cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[1].propose(7).await.unwrap();
    let [leader, followers @ ..] = cluster.leader_and_followers::<3>().await;
    let stopped = &cluster[leader];
    stopped.shutdown().await;
    // The stopped leader may have accepted the proposal. The key makes the retry safe.
    for (node, expected) in followers.map(|id| &cluster[id]).into_iter().zip([8, 9]) {
        let key = Some(format!("key {expected}").into());
        let options = ProposeOptions { key, timeout: None };
        assert_eq!(node.propose_with(1, options).await.unwrap().reply, expected);
    }
    let error = stopped.propose(1).await.unwrap_err();
    assert!(matches!(error, Error::Stopped { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_transfers_leadership_and_drains() {
    let cluster = Cluster::<Counter>::start(3).await;
    let leader = &cluster[cluster.leader().await];
    let propose = |_| {
        let leader = leader.clone();
        tokio::task::spawn(async move { leader.propose(1).await })
    };
    let proposals: Vec<_> = (0..50).map(propose).collect();
    tokio::task::yield_now().await;
    assert_eq!(leader.shutdown().await, Stop::Shutdown);
    let last = leader.status_now();
    assert_ne!(last.leader, Some(last.node), "the member stopped without a leadership transfer");
    for proposal in proposals {
        match proposal.await.unwrap() {
            // Accepted before the leader stopped, or refused afterwards.
            Ok(_) | Err(Error::Stopped { .. }) => {}
            Err(other) => panic!("{other}"),
        }
    }
    let other = cluster.nodes().find(|node| node.status().borrow().node != last.node).unwrap();
    assert!(other.propose(0).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn requests_fail_without_quorum() {
    let cluster = Cluster::<Counter>::start(3).await;
    let [leader, followers @ ..] = cluster.leader_and_followers::<3>().await;
    cluster.stop(followers).await;
    let isolated_leader = &cluster[leader];
    let mut status = isolated_leader.status();
    let outcome = isolated_leader.propose(1).await.unwrap_err();
    assert!(matches!(outcome, Error::Unknown { .. } | Error::Unavailable { .. }), "{outcome}");
    status.wait_for(|status| status.leader.is_none()).await.unwrap();
    let outcome = isolated_leader.propose(1).await.unwrap_err();
    assert!(matches!(outcome, Error::Unavailable { .. }), "{outcome}");
    let outcome = isolated_leader.read(|counter| counter.0).await.unwrap_err();
    assert!(matches!(outcome, Error::Unavailable { .. }), "{outcome}");
}

#[tokio::test(start_paused = true)]
async fn empty_member_without_bootstrap_never_votes() {
    let mut cluster = Cluster::<Counter>::new(2);
    cluster.wipe(2);
    let (first, second) = (cluster.open(1).await, cluster.open(2).await);
    // The members connect to each other but do not form a cluster.
    let status = wait_for_status(&first, |status| status.members[1].reached == "direct").await;
    assert_eq!((status.role(), status.formed, status.leader), (Role::Forming, false, None));
    assert_eq!(second.status_now().role(), Role::Waiting);
    assert!(matches!(first.propose(1).await, Err(Error::Unavailable { .. })));
}

#[tokio::test(start_paused = true)]
async fn wiped_member_cannot_bootstrap_again() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[1].propose(7).await.unwrap();
    cluster[3].shutdown().await;

    // The member returns with an empty storage and a new incarnation.
    cluster.wipe(3);
    let config = Config { start: Start::Bootstrap, ..cluster.config(3) };
    let again = Node::open_with(config, cluster.env(3), Counter(0)).await.unwrap();
    let Stop::Refused(why) = again.stopped().await else { panic!("the wiped member was admitted") };
    assert!(why.contains("was formed already"), "{why}");
    // The stopped member may have been the leader. The key makes a retry safe.
    let options = ProposeOptions { key: Some("key 8".into()), timeout: None };
    assert_eq!(cluster[2].propose_with(1, options).await.unwrap().reply, 8);
}

#[tokio::test(start_paused = true)]
async fn member_behind_compaction_gets_snapshot() {
    let mut cluster = Cluster::<Counter>::on(Medium::Files, 3).configure(|it| {
        (it.snapshot_entries, it.segment_bytes, it.command_bytes_max) = (20, 1 << 20, 1 << 10);
    });
    cluster.open_all().await;
    let _ = cluster[1].propose(1).await.unwrap();
    cluster[3].shutdown().await;
    // The stopped member may have been the leader. The keys make retries safe.
    for number in 0..100 {
        let key = Some(format!("key {number}").into());
        let _ = cluster[1].propose_with(1, ProposeOptions { key, timeout: None }).await.unwrap();
    }
    let third = cluster.open(3).await;
    wait_for_status(&third, |status| status.applied >= 101 && status.snapshot > 20).await;
    assert_eq!(third.read(|counter| counter.0).await.unwrap(), 101);
}

#[tokio::test(start_paused = true)]
async fn full_restart_recovers_state() {
    let mut cluster = Cluster::<Counter>::on(Medium::Files, 3).started().await;
    let _ = cluster[2].propose(41).await.unwrap();
    cluster.stop(1..=3).await;

    // An existing cluster cannot be bootstrapped again.
    let config = Config { start: Start::Bootstrap, ..cluster.config(1) };
    let refused = Node::open_with(config, cluster.env(1), Counter(0)).await;
    let message = refused.err().unwrap().to_string();
    assert!(message.contains("open it with `Start::Join`"), "{message}");

    cluster.open_all().await;
    assert_eq!(cluster[3].propose(1).await.unwrap().reply, 42);
}
