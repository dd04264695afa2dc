//! The builder's options for timeouts and priority, their announcement to the peers, and calls on
//! a thin link.

use crate::handle::NodeInternals;
use crate::members::MembershipError;
use crate::store::{Command, Put, Store, Transaction};
use crate::testing::{Cluster, Counter, Shape, wait_for_status, wait_until};
use crate::{OpenError, ProposeOptions};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn peers_learn_timeouts_and_priorities() {
    let mut cluster = Cluster::<Counter>::new(3)
        .configure(|config| config.election_ticks = 20 + u32::try_from(config.node).unwrap())
        .with_options(|id, it| {
            it.priority(10 * u8::try_from(id).unwrap()).adaptive_timeouts(id != 3)
        });
    cluster.open_all().await;
    let announced = || {
        let peers = cluster[1].report().timeouts.peers.into_iter();
        peers
            .filter_map(|peer| peer.priority.zip(peer.base_election_timeout_ms))
            .collect::<Vec<_>>()
    };
    wait_until(async || announced().len() == 2).await;
    assert_eq!(announced(), [(20, 220), (30, 230)]);
    let fixed = cluster[3].report().timeouts;
    assert_eq!((fixed.adaptive, fixed.election_timeout_ms, fixed.heartbeat_ms), (false, 230, 30));
    assert!(cluster[1].report().timeouts.adaptive);
}

#[tokio::test(start_paused = true)]
async fn priority_above_100_is_rejected() {
    let result = Cluster::<Counter>::new(1).builder(1).priority(101).open(Counter(0)).await;
    let Err(OpenError::Config(message)) = result else { panic!("the member must not start") };
    assert_eq!(message, "priority is 101; use 0 to 100");
}

/// Starts two members, between which a megabyte takes 30 s.
async fn thin_link_cluster() -> Cluster<Store> {
    let cluster = Cluster::<Store>::new(2).configure(|config| config.election_ticks = 60);
    let thin = Shape { bytes_per_second: 32_000, ..Shape::LAN };
    (1..=2).for_each(|id| cluster.network.set_shape(id, thin));
    cluster.started().await
}

#[tokio::test(start_paused = true)]
async fn large_transaction_on_thin_link_extends_timeout() {
    let cluster = thin_link_cluster().await;
    let leader = &cluster[cluster.leader().await];

    let mut transaction = Transaction::delete_prefix("old/");
    let put = Put { value: vec![7; 1_000_000].into(), ttl_ms: None };
    transaction.change.put.insert("large".into(), put);

    let result = leader.transact(&transaction, None, ProposeOptions::default()).await;
    assert_eq!(result.map(drop), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn calls_overtake_large_value_on_thin_link() {
    let mut cluster = thin_link_cluster().await;
    let [leader, follower] = cluster.leader_and_followers().await.map(|id| cluster.take(id));
    let (last, value) = (leader.status_now().last, vec![7; 1_000_000].into());
    let calls = async {
        wait_for_status(&leader, |status| status.last > last).await;
        let timeout = Duration::from_secs(10);
        leader.handle().peer_report(follower.id(), timeout).await.unwrap();
        follower.handle().peer_report(leader.id(), timeout).await.unwrap();
        let refusal = follower.transfer(Some(9)).await.unwrap_err();
        assert!(matches!(refusal, MembershipError::Refused(_)), "{refusal}");
    };
    let put = Command::Put { key: "large".into(), value, expect: None };
    tokio::select! {
        result = leader.propose(put) => panic!("the value needs 30 s: {:?}", result.map(drop)),
        () = calls => (),
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_leader_respects_priorities() {
    for (preferred, other) in [(2, 3), (3, 2)] {
        let cluster = Cluster::<Counter>::new(3)
            .with_options(move |id, it| it.priority(if id == other { 0 } else { 90 }));
        let cluster = cluster.started().await;
        cluster[1].transfer(Some(1)).await.unwrap();
        let announced =
            || cluster[1].report().timeouts.peers.iter().filter_map(|it| it.priority).count();
        wait_until(async || announced() == 2).await;
        wait_for_status(&cluster[1], |it| it.members.iter().all(|it| it.trails == Some(0))).await;
        cluster[1].shutdown().await;
        wait_for_status(&cluster[other], |it| it.leader.is_some_and(|id| id != 1)).await;
        assert_eq!(cluster[other].status_now().leader, Some(preferred));
    }
}
