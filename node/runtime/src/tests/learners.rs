//! Members that join as learners: quorums, the first use of a feature, store limits, and idling.

use crate::handle::NodeInternals;
use crate::join::{TicketKind, join};
use crate::members::{Change, MemberRole};
use crate::store::{self, Store};
use crate::testing::{Cluster, Medium, TIMEOUT, wait_for_status, wait_until};
use crate::topology::Member;
use crate::{Error, Node, ProposeOptions, Role};
use std::time::Duration;
use tokio::time::timeout;

/// Starts the only voter, member 1. Member 2 will have the lowest store limit.
async fn start_hub() -> Cluster<Store> {
    let limit = |id| if id == 2 { 2_000 } else { 1 << 30 };
    let cluster = Cluster::new(1).with_island("edge", &[]);
    cluster.with_options(move |id, builder| builder.store_bytes_max(limit(id))).started().await
}

/// Admits a learner that only dials, without starting it, and returns its id.
async fn admit_learner(cluster: &mut Cluster<Store>, id: Option<u64>) -> u64 {
    let ticket = cluster[1].invite_as(TicketKind::Learner, id, TIMEOUT).await.unwrap();
    let id = ticket.node;
    *cluster.add_machine(id, Medium::Simulated) = Member::new(id, "edge", None);
    let mut config = cluster.config(id);
    config.topology.members.retain(|member| member.id == id);
    config.topology.islands.retain(|island| island.name == "edge");
    join(&mut config, &cluster.env(id), &ticket, &[cluster.address(1)], TIMEOUT).await.unwrap();
    cluster.topology = config.topology;
    id
}

async fn roles(cluster: &Cluster<Store>) -> Vec<MemberRole> {
    cluster[1].members().await.unwrap().members.iter().map(|member| member.standing).collect()
}

async fn change_keys(node: &Node<Store>) -> Result<(), Error> {
    let put = [("a".into(), store::Put { value: "1".into(), ttl_ms: None })].into();
    let change = store::Change { put, ..store::Change::default() };
    node.change_keys(&change, ProposeOptions::default()).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn offline_learners_block_nothing() {
    let mut cluster = start_hub().await;
    let (online, offline) =
        (admit_learner(&mut cluster, None).await, admit_learner(&mut cluster, None).await);
    assert_eq!(
        roles(&cluster).await,
        [MemberRole::Voter, MemberRole::Learner, MemberRole::Learner]
    );
    let online = cluster.open(online).await;
    online.read(|_| ()).await.unwrap();
    assert_eq!(change_keys(&online).await, Ok(()));
    let returned = cluster.open(offline).await;
    assert_eq!(returned.read(|store| store.key("a").is_some()).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn learner_ticket_demotes_replaced_member() {
    let mut cluster = start_hub().await;
    let voter = admit_learner(&mut cluster, Some(2)).await;
    let voter = cluster.open(voter).await;
    voter.read(|_| ()).await.unwrap();
    cluster[1].change_members(Change::Promote { node: 2 }, None).await.unwrap();
    admit_learner(&mut cluster, Some(2)).await;
    assert_eq!(roles(&cluster).await, [MemberRole::Voter, MemberRole::Learner]);
    // An open invitation keeps its id from being assigned again.
    cluster[1].invite_as(TicketKind::Learner, Some(3), TIMEOUT).await.unwrap();
    assert_eq!(cluster[1].invite(None, TIMEOUT).await.unwrap().node, 4);
}

#[tokio::test(start_paused = true)]
async fn changed_limit_reaches_other_learner() {
    let mut cluster = start_hub().await;
    let (first, second) =
        (admit_learner(&mut cluster, None).await, admit_learner(&mut cluster, None).await);
    let (first, second) = (cluster.open(first).await, cluster.open(second).await);
    for limit in [2_000, 3_000] {
        first.handle().set_store_limits(limit, crate::store::LimitCause::MemoryPressure, None);
        wait_until(async || second.handle.store_usage().limit_bytes == Some(limit)).await;
    }
    assert_eq!(second.handle.store_usage().limit_cause, crate::store::LimitCause::MemoryPressure);
    first.shutdown().await;
    let first = cluster.open(first.id()).await;
    wait_until(async || second.handle.store_usage().limit_bytes == Some(2_000)).await;
    // An offline learner limits nobody.
    first.shutdown().await;
    wait_until(async || second.handle.store_usage().limit_bytes == Some(1 << 30)).await;
}

#[tokio::test(start_paused = true)]
async fn idle_learner_of_large_cluster_refreshes_status_on_request() {
    const LEARNERS: usize = 23;
    /// Shorter than a learner's pause between two refreshes, and longer than a voter's.
    const PAUSE: Duration = Duration::from_secs(4);

    let mut cluster = start_hub().await;
    for _ in 0..LEARNERS {
        admit_learner(&mut cluster, None).await;
    }
    let learner = cluster.open(3).await;
    let mut status = learner.status();

    // Heartbeats change the traffic counts, so each refresh changes the status.
    let pause = async { while timeout(PAUSE, status.changed()).await.is_ok() {} };
    timeout(100 * PAUSE, pause).await.expect("the refreshes pause");

    let received_bytes = || learner.status_now().members[0].received_bytes;
    let before = received_bytes();
    learner.handle().refresh_status().await;
    assert!(received_bytes() > before);
}

#[tokio::test(start_paused = true)]
async fn admitted_member_with_form_if_new_waits_for_its_entries() {
    let mut cluster = Cluster::<Store>::new(3).with_island("edge", &[]).started().await;
    let [leader, ..] = cluster.leader_and_followers::<3>().await;
    let id = admit_learner(&mut cluster, None).await;

    // Without a leader, only the refusals of the other founders arrive.
    let followers: Vec<_> = (1..=3).filter(|id| *id != leader).collect();
    cluster.kill(leader);
    cluster.kill(followers[0]);
    let builder = cluster.builder(id).form_if_new(true);
    let node = builder.open(Store::default()).await.unwrap();
    wait_for_status(&node, |status| !matches!(status.role(), Role::Forming)).await;
    assert_eq!(node.status_now().role(), Role::Waiting);

    cluster.restart(leader).await;
    assert_eq!(node.read(|_| ()).await, Ok(()));
}
