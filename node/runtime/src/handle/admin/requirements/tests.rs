//! The first use of a feature while members are absent or outdated.

use super::*;
use crate::Node;
use crate::cluster::members::{Change, Promotion};
use crate::handle::ProposeOptions;
use crate::handle::join::server::check_build;
use crate::health::diagnosis::Problem;
use crate::health::error_cause::ErrorCause;
use crate::messages::join_protocol::JoinResponse;
use crate::testing::{Cluster, Medium, wait_for_status, wait_until};
use holm_store::store::{Store, Transaction};
use tokio::time::sleep;

/// Restarts a member as a build whose newest extension is `extension`.
async fn downgrade(cluster: &Cluster<Store>, id: u64, extension: Extension) -> Node<Store> {
    cluster.stop([id]).await;
    let mut builder = cluster.builder(id);
    builder.options.driver_options.capabilities = Capability::Extension(extension).into();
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

async fn batch(node: &Node<Store>) -> Result<(), Error> {
    node.propose_batch([]).await.map(drop)
}

/// Waits until `node` reports `cause` for member 3.
async fn wait_for_cause(node: &Node<Store>, cause: Option<ErrorCause>) {
    wait_for_status(node, |_| node.report().cause(3) == cause).await;
}

#[tokio::test(start_paused = true)]
async fn first_use_works_while_leader_is_down() {
    let mut deletion = Transaction::default();
    deletion.delete_prefixes.insert("a".into());
    for case in 0..6 {
        let cluster = Cluster::new(3);
        let cluster = start(if case < 3 { cluster } else { cluster.with_witness(3) }).await;
        let [leader, follower, _] = cluster.leader_and_followers().await;
        let node = &cluster[follower];
        assert_eq!(node.handle.system.in_use(), Capabilities::default());
        cluster.kill(leader);
        match case % 3 {
            0 => change(node).await.unwrap(),
            1 => batch(node).await.unwrap(),
            _ => drop(node.transact(&deletion, None, ProposeOptions::default()).await.unwrap()),
        }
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
    assert_eq!(batch(&cluster[4]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn unstarted_replacement_is_unconfirmed_but_blocks_nothing() {
    let mut cluster = start(Cluster::new(3)).await;
    cluster.stop([3]).await;
    let new = cluster.open_new(3, Medium::Simulated).await;
    cluster.kill(3);
    cluster[1].change_members(Change::Replace { new }, None).await.unwrap();
    assert_eq!(batch(&cluster[1]).await, Ok(()));

    let survey = cluster[1].handle.survey().await.unwrap();
    assert_eq!(survey.members[2].capabilities, <_>::default());
}

#[tokio::test(start_paused = true)]
async fn latest_confirmation_wins() {
    let mut cluster = start(Cluster::new(3)).await;
    // Member 1 misses a downgrade of member 3, and then its upgrade.
    for (extension, expected) in
        [(Extension::Couriers, Err(Error::OldMember { node: 3 })), (Extension::NEWEST, Ok(()))]
    {
        cluster.stop([1]).await;
        let third = downgrade(&cluster, 3, extension).await;
        settle().await;
        third.shutdown().await;
        assert_eq!(batch(&cluster.open(1).await).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn downgraded_member_gets_no_data_until_upgraded() {
    for (is_learner, is_compacted) in [(false, false), (false, true), (true, false)] {
        let mut cluster = start(Cluster::new(3)).await;
        if is_learner {
            cluster[1].change_members(Change::Demote { node: 3 }, None).await.unwrap();
        }
        cluster.stop([3]).await;
        change(&cluster[1]).await.unwrap();
        let leader = cluster[cluster.leader().await].clone();
        if is_compacted {
            leader.snapshot().await.unwrap();
        }
        let old = downgrade(&cluster, 3, Extension::None).await;
        let last = old.status_now().last;
        wait_for_cause(&leader, Some(ErrorCause::Outdated)).await;
        settle().await;
        assert_eq!((old.status_now().last, old.status_now().leader), (last, None));
        old.shutdown().await;
        change(&cluster.open(3).await).await.unwrap();
        wait_for_cause(&leader, None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn automatic_upgrade_waits_for_all_members() {
    let mut cluster = start(Cluster::new(3)).await;
    let old = downgrade(&cluster, 3, Extension::Couriers).await;
    settle().await;
    change(&cluster[1]).await.unwrap();
    cluster.stop([2]).await;
    old.shutdown().await;
    cluster.open(3).await;
    settle().await;
    assert_eq!(cluster[1].handle.system.extension(), Extension::Changes as u8);
    cluster.open(2).await;
    wait_until(async || cluster[1].handle.system.extension() == Extension::AUTOMATIC as u8).await;
}

#[tokio::test(start_paused = true)]
async fn first_use_blocks_old_binaries_from_joining() {
    for is_batch in [false, true] {
        let node = &Cluster::<Store>::start(1).await.take(1);
        let check = |extension: Extension| check_build(&node.handle, extension as u8, None);
        assert_eq!(check(Extension::Couriers).await, Ok(()));
        if is_batch { batch(node).await } else { change(node).await }.unwrap();
        let refusal = check(Extension::Couriers).await;
        assert!(matches!(refusal, Err(JoinResponse::Refused(why)) if why.contains("too old")));
        assert_eq!(check(Extension::Checkpoints).await, Ok(()));
        let snapshot = postcard::to_stdvec(&node.handle.system.freeze()).unwrap();
        assert_eq!(snapshot == [1, 6, 0], is_batch);
        assert_eq!(postcard::from_bytes(&snapshot), Ok(node.handle.system.freeze()));
    }
}

#[tokio::test(start_paused = true)]
async fn staged_restore_names_member_that_is_too_old() {
    let source = Cluster::<Store>::start(1).await;
    let backup = source[1].backup(<_>::default()).await.unwrap();
    let cluster = Cluster::<Store>::new(2);
    crate::stage(&backup, backup.cluster(), &cluster.config(1), &cluster.env(1)).await.unwrap();
    let staged = cluster.builder(1).open(Store::default()).await.unwrap();

    let mut builder = cluster.builder(2).form_if_new(false);
    builder.options.driver_options.capabilities = Capability::RefusesVoters.into();
    let _old = builder.open(Store::default()).await.unwrap();

    let names_version =
        |problem: &Problem| problem.node == Some(2) && problem.hint.contains("0.1.4");
    wait_until(async || staged.diagnose().await.problems.iter().any(names_version)).await;
}
