//! The first use of a feature while members are absent, and the refusal of old releases.

use super::*;
use crate::Node;
use crate::cluster::members::{Change, Promotion};
use crate::handle::ProposeOptions;
use crate::health::diagnosis::Problem;
use crate::health::error_cause::ErrorCause;
use crate::testing::{Cluster, Medium, wait_for_status, wait_until};
use holm_store::store::Store;
use tokio::time::sleep;

const CURRENT: u8 = Capabilities::CURRENT.protocol;
/// The protocol level of 0.1.4.
const TOO_OLD: u8 = 3;

/// Restarts a member as a build with this `protocol` level.
async fn restart_as(cluster: &Cluster<Store>, id: u64, protocol: u8) -> Node<Store> {
    cluster.stop([id]).await;
    let mut builder = cluster.builder(id);
    builder.options.capabilities.protocol = protocol;
    builder.open(Store::default()).await.unwrap()
}

/// Lets enough virtual time pass for all queries, saves and automatic upgrades.
async fn settle() {
    sleep(3 * UPGRADE_INTERVAL).await;
}

async fn start(cluster: Cluster<Store>) -> Cluster<Store> {
    let cluster = cluster.started().await;
    settle().await;
    cluster
}

async fn change(node: &Node<Store>) -> Result<(), Error> {
    node.change_keys(&<_>::default(), ProposeOptions::default()).await.map(drop)
}

/// Asks whether the cluster may use a feature that it has not used yet.
async fn first_use(node: &Node<Store>) -> Result<(), Error> {
    let deadline = node.handle.proposal_deadline(None);
    node.handle.require(Capability::Protocol(CURRENT), &deadline).await.map(drop)
}

/// Waits until `node` reports `cause` for member 3.
async fn wait_for_cause(node: &Node<Store>, cause: Option<ErrorCause>) {
    wait_for_status(node, |_| node.report().cause(3) == cause).await;
}

#[tokio::test(start_paused = true)]
async fn first_use_works_while_leader_is_down() {
    for cluster in [Cluster::new(3), Cluster::new(3).with_witness(3)] {
        let cluster = start(cluster).await;
        let [leader, follower, _] = cluster.leader_and_followers().await;
        cluster.kill(leader);
        assert_eq!(first_use(&cluster[follower]).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn confirmation_survives_restarts_and_reaches_new_member() {
    let mut cluster = start(Cluster::new(3)).await;
    cluster.stop([3, 2, 1]).await;
    cluster.open(1).await;
    cluster.open(2).await;
    let (new, votes) = (cluster.open_new(4, Medium::Simulated).await, Promotion::WhenPromoted);
    cluster[1].change_members(Change::Add { new, votes }, None).await.unwrap();
    assert_eq!(first_use(&cluster[4]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn unstarted_replacement_is_unconfirmed_but_blocks_nothing() {
    let mut cluster = start(Cluster::new(3)).await;
    cluster.stop([3]).await;
    let new = cluster.open_new(3, Medium::Simulated).await;
    cluster.kill(3);
    cluster[1].change_members(Change::Replace { new }, None).await.unwrap();
    assert_eq!(first_use(&cluster[1]).await, Ok(()));

    let survey = cluster[1].handle.survey().await.unwrap();
    assert_eq!(survey.members[2].capabilities, <_>::default());
}

#[tokio::test(start_paused = true)]
async fn latest_confirmation_wins() {
    let mut cluster = start(Cluster::new(3)).await;
    // Member 1 misses a downgrade of member 3, and then its upgrade.
    for (protocol, expected) in [(TOO_OLD, Err(Error::OldMember { node: 3 })), (CURRENT, Ok(()))] {
        cluster.stop([1]).await;
        let third = restart_as(&cluster, 3, protocol).await;
        settle().await;
        third.shutdown().await;
        assert_eq!(first_use(&cluster.open(1).await).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn old_release_gets_no_data_until_upgraded() {
    for case in ["voter", "compacted", "learner", "witness"] {
        let cluster = Cluster::new(3);
        let cluster = if case == "witness" { cluster.with_witness(3) } else { cluster };
        let mut cluster = start(cluster).await;
        if case == "learner" {
            cluster[1].change_members(Change::Demote { node: 3 }, None).await.unwrap();
        }
        cluster.stop([3]).await;
        change(&cluster[1]).await.unwrap();
        let leader = cluster[cluster.leader().await].clone();
        if case == "compacted" {
            leader.snapshot().await.unwrap();
        }

        let old = restart_as(&cluster, 3, TOO_OLD).await;
        let mut last = old.status_now().last;
        wait_for_cause(&leader, Some(ErrorCause::Outdated)).await;
        settle().await;
        // A witness gets no commands, so its entries don't wait for a confirmation.
        if case == "witness" {
            last = old.status_now().last;
        }
        change(&leader).await.unwrap();
        settle().await;
        assert_eq!((old.status_now().last, old.status_now().leader), (last, None), "{case}");

        // The saved confirmations still have the old level.
        old.shutdown().await;
        let upgraded = cluster.open(3).await;
        wait_for_status(&upgraded, |status| status.last == leader.status_now().last).await;
        wait_for_cause(&leader, None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leader_of_old_release_is_not_followed() {
    let mut cluster = start(Cluster::new(2)).await;
    cluster[1].change_members(Change::Demote { node: 2 }, None).await.unwrap();
    settle().await;
    cluster.stop([2]).await;
    let old = restart_as(&cluster, 1, TOO_OLD).await;
    change(&old).await.unwrap();
    settle().await;
    let last = old.status_now().last;

    let learner = cluster.open(2).await;
    let error = change(&learner).await.unwrap_err();
    assert_eq!(error.outcome(), crate::cluster::error::Outcome::NoEffect, "{error}");
    assert_eq!((old.status_now().last, learner.status_now().leader), (last, None));
}

#[tokio::test(start_paused = true)]
async fn first_batch_needs_no_confirmation_of_absent_voter() {
    let cluster = Cluster::<Store>::start(3).await;
    let old = restart_as(&cluster, 3, TOO_OLD).await;
    wait_for_cause(&cluster[1], Some(ErrorCause::Outdated)).await;
    old.shutdown().await;
    let node = &cluster[1];
    let _ = node.propose_batch([]).await.unwrap();

    // The flag is a part of each snapshot, and so of the hash that members compare.
    assert_eq!(postcard::to_stdvec(&node.handle.system.freeze()).unwrap(), [1, 6, 0]);
}

#[tokio::test(start_paused = true)]
async fn staged_restore_names_member_that_is_too_old() {
    let source = Cluster::<Store>::start(1).await;
    let backup = source[1].backup(<_>::default()).await.unwrap();
    let cluster = Cluster::<Store>::new(2);
    crate::stage(&backup, backup.cluster(), &cluster.config(1), &cluster.env(1)).await.unwrap();
    let staged = cluster.builder(1).open(Store::default()).await.unwrap();

    let mut builder = cluster.builder(2).form_if_new(false);
    builder.options.capabilities.protocol = TOO_OLD;
    let _old = builder.open(Store::default()).await.unwrap();

    let names_version =
        |problem: &Problem| problem.node == Some(2) && problem.hint.contains("0.1.6 first");
    wait_until(async || staged.diagnose().await.problems.iter().any(names_version)).await;
}
