//! Tests of disaster recovery: restoring a new cluster from a backup, and continuing with one
//! member after the loss of a quorum until wiped members are readmitted.

use crate::members::{Change, MemberRole, MembershipError, Promotion};
use crate::storage::recover::Recovery;
use crate::testing::{Cluster, Counter, Medium, is_connected, wait_for_status, wait_until};
use crate::{Backup, Consistency, Error, ReadOptions, RecoverError, RestoreError, restore};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn restore_from_any_backup_resumes_state() {
    let cluster = Cluster::<Counter>::start_with(3, |config| config.snapshot_entries = 10).await;
    let mut files = Vec::new();
    for number in 1..=30 {
        let _ = cluster[1].propose(1).await.unwrap();
        if number % 10 == 0 {
            let backup = cluster[number / 10].backup(ReadOptions::default()).await.unwrap();
            files.push(backup.file().clone());
        }
    }
    for (file, expected) in files.into_iter().zip([10, 20, 30]) {
        let backup = Backup::read(file).unwrap();
        assert_eq!(backup.header().members().collect::<Vec<_>>(), [1, 2, 3]);
        let new = Cluster::<Counter>::new(3);
        let restored = new.restore(&backup).await.unwrap();
        assert_eq!((&*restored.cluster, restored.members), ("local", vec![1, 2, 3]));
        let second_restore = new.restore(&backup).await.unwrap_err();
        assert!(matches!(second_restore, RestoreError::NotEmpty { node: 1 }), "{second_restore}");
        let new = new.started().await;
        for node in new.nodes() {
            assert_eq!(node.read(|sum| sum.0).await.unwrap(), expected);
        }
        assert_eq!(new[2].client().propose(5).await.unwrap().reply, expected + 5);
    }
    assert_eq!(cluster[3].propose(1).await.unwrap().reply, 31, "the old cluster keeps running");
}

#[tokio::test(start_paused = true)]
async fn local_backup_works_without_quorum() {
    let cluster = Cluster::<Counter>::start(3).await;
    let index = cluster[1].propose(7).await.unwrap().index;
    cluster[3].read_from(index, |_| ()).await.unwrap();
    cluster.stop([1, 2]).await;
    let options = |consistency| ReadOptions { consistency, ..ReadOptions::default() };
    let refused = cluster[3].backup(options(Consistency::Linearizable)).await.unwrap_err();
    assert!(matches!(refused, Error::Unavailable { .. }), "{refused}");
    let backup = cluster[3].backup(options(Consistency::Local)).await.unwrap();
    assert!(backup.index() >= index);
    let new = Cluster::<Counter>::new(1);
    let other = restore(&backup, "lagoon", &[(new.config(1), new.env(1))]).await.unwrap_err();
    assert!(matches!(other, RestoreError::Cluster { .. }), "{other}");
}

#[tokio::test(start_paused = true)]
async fn recovered_member_readmits_wiped_member() {
    let mut cluster = Cluster::<Counter>::on(Medium::Files, 3).started().await;
    let index = cluster[1].propose(5).await.unwrap().index;
    for node in cluster.nodes() {
        node.read_from(index, |_| ()).await.unwrap();
    }
    cluster[1].shutdown().await;
    let plan = |members| cluster.plan_recovery(1, members);
    // Recovery is refused, because the other two members still form a quorum.
    let refused = plan(&[1, 2]).await.expect_err("the other members have a quorum");
    assert!(matches!(refused, RecoverError::Quorum { .. }), "{refused}");
    cluster.stop(1..=3).await;
    let unknown = plan(&[1, 4]).await.expect_err("there is no such member");
    assert!(matches!(unknown, RecoverError::NoSuchMember { node: 4, .. }), "{unknown}");
    let recovery = plan(&[1, 2]).await.unwrap();
    let prospect = recovery.summary();
    assert_eq!((&prospect.waits_for[..], &prospect.drops[..]), (&[2][..], &[3][..]));
    recovery.execute().await.unwrap();

    let survivor = cluster.open(1).await;
    assert_eq!(survivor.propose(1).await.unwrap().reply, 6);
    cluster.wipe(2);
    let wiped = cluster.open(2).await;
    wait_for_status(&survivor, |status| is_connected(status, 2)).await;
    survivor.change_members(Change::Readmit { node: 2 }, None).await.unwrap();
    wait_for_status(&wiped, |status| status.leader == Some(1)).await;
    wait_until(async || match survivor.change_members(Change::Promote { node: 2 }, None).await {
        Ok(_) => true,
        // The learner has not caught up yet.
        Err(MembershipError::Refused(_)) => false,
        Err(other) => panic!("{other}"),
    })
    .await;
    assert_eq!(wiped.propose(1).await.unwrap().reply, 7);
    // There are two voters now, so the survivor alone cannot commit.
    wiped.shutdown().await;
    assert!(survivor.propose(1).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn recovery_promotes_witness_last_and_accepts_manual_promotions() {
    let mut cluster = Cluster::<Counter>::new(3).with_witness(3).started().await;
    cluster.stop(1..=3).await;
    cluster.plan_recovery(1, &[1, 2, 3]).await.unwrap().execute().await.unwrap();
    cluster.wipe(2);
    cluster.wipe(3);
    cluster.open_all().await;

    // The witness must not become essential to the only data member.
    crate::testing::readmit(&cluster[1], 3).await;
    wait_for_status(&cluster[3], |status| status.formed).await;
    tokio::time::sleep(crate::testing::TIMEOUT).await;
    let witness = cluster[1].members().await.unwrap().members.pop().unwrap();
    assert_eq!(witness.standing, MemberRole::Joining);
    let refusal = cluster[1].change_members(Change::Promote { node: 3 }, None).await.unwrap_err();
    assert!(refusal.to_string().contains("data voters"), "{refusal}");

    crate::testing::readmit(&cluster[1], 2).await;
    let is_voter = |member: &crate::members::Member| member.standing == MemberRole::Voter;
    wait_until(async || cluster[1].members().await.unwrap().members.iter().all(is_voter)).await;

    let index = cluster[1].members().await.unwrap().index;
    for step in [Change::Promote { node: 2 }, Change::Promote { node: 3 }] {
        assert_eq!(cluster[1].change_members(step, None).await, Ok(crate::Index(index)));
    }
}

#[tokio::test(start_paused = true)]
async fn member_in_memory_stays_a_learner_if_the_second_disk_is_removed() {
    let mut cluster = Cluster::<Counter>::start(2).await;
    let new = cluster.open_new(3, Medium::Memory).await;
    let add = Change::Add { new, votes: Promotion::OnceCaughtUp };
    cluster[1].change_members(add, None).await.unwrap();
    cluster[3].read(|_| ()).await.unwrap();

    cluster.stop(1..=3).await;
    cluster.plan_recovery(1, &[1, 2, 3]).await.unwrap().execute().await.unwrap();
    cluster.open(1).await;
    cluster.open(3).await;
    wait_for_status(&cluster[3], |status| status.formed).await;

    cluster[1].change_members(Change::Remove { node: 2 }, None).await.unwrap();
    let members = cluster[1].members().await.unwrap().members;
    let roles: Vec<_> = members.iter().map(|member| member.standing).collect();
    assert_eq!(roles, [MemberRole::Voter, MemberRole::Learner]);
}

#[tokio::test(start_paused = true)]
async fn second_recovery_is_refused_while_first_runs() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    cluster.stop(1..=3).await;
    cluster.plan_recovery(1, &[1, 2]).await.unwrap().execute().await.unwrap();
    cluster.open(1).await;

    // Member 1 has kept member 2, and has dropped member 3.
    for id in [2, 3] {
        let refused = cluster.plan_recovery(id, &[id]).await.unwrap_err();
        assert!(matches!(refused, RecoverError::OtherCluster { node: 1 }), "{refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_is_refused_while_voter_with_newer_log_runs() {
    let mut cluster = Cluster::<Counter>::start(5).await;
    cluster.stop([1]).await;
    wait_until(async || cluster[2].propose(1).await.is_ok()).await;
    cluster.stop(3..=5).await;

    let refused = cluster.plan_recovery(1, &[1, 2]).await.unwrap_err();
    assert!(matches!(refused, RecoverError::NewerLog { node: 2 }), "{refused}");

    // An older log is no obstacle.
    cluster.stop([2]).await;
    cluster.open(1).await;
    let recovery = cluster.plan_recovery(2, &[1, 2]).await.unwrap();
    assert_eq!(recovery.summary().reached, [1]);
}

#[tokio::test(start_paused = true)]
async fn recovery_is_refused_until_silent_voter_is_stopped() {
    let cluster = Cluster::<Counter>::start(5).await;
    cluster.stop(1..=5).await;
    let plan = |id, seconds| {
        Recovery::plan(cluster.config(id), cluster.env(id), &[1, 2], Duration::from_secs(seconds))
    };

    // A member that plans a recovery connects like a voter that hangs, and responds to no call.
    // Member 2 disconnects long before member 1 stops waiting.
    let (first, second) = tokio::join!(plan(1, 10), plan(2, 2));
    assert!(matches!(first, Err(RecoverError::NoResponse { node: 2 })), "{first:?}");
    assert!(matches!(second, Err(RecoverError::NoResponse { node: 1 })), "{second:?}");

    assert!(plan(1, 2).await.unwrap().summary().reached.is_empty());
}
