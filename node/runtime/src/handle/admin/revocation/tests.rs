//! Requests with a revoked token on a member that has missed the revocation, and the first
//! revocation in a cluster with an older member.

use super::*;
use crate::Node;
use crate::cluster::members::{Change, MembershipError};
use crate::handle::member::client::with_client;
use crate::testing::Cluster;
use holm_store::store::{Command, Store};

const LEAKED: TokenHash = TokenHash([1; 32]);
const OTHER: TokenHash = TokenHash([2; 32]);
/// The protocol level of 0.1.6.
const WITHOUT_REVOCATION: u8 = 4;

async fn revoke(node: &Node<Store>, token: TokenHash) -> Result<(), Error> {
    let reply = node.handle.revoke_tokens([token].into()).await?;
    assert_eq!(reply, revoked_tokens::Reply::Revoked);
    Ok(())
}

async fn add(node: &Node<Store>, token: Option<TokenHash>) -> Result<(), Error> {
    let add = node.propose(Command::Add { name: "n".into(), by: 1 });
    with_client(token, None, add).await.map(drop)
}

async fn sum(node: &Node<Store>) -> i64 {
    node.read(|store| store.counter("n")).await.unwrap()
}

/// Starts three members, and revokes `LEAKED` while member 3 is stopped.
async fn revoked_without_third() -> Cluster<Store> {
    let cluster = Cluster::<Store>::start(3).await;
    add(&cluster[3], Some(LEAKED)).await.unwrap();
    cluster.stop([3]).await;
    revoke(&cluster[1], LEAKED).await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn write_behind_revocation_in_the_log_has_no_effect() {
    let cluster = Cluster::<Store>::start(1).await;
    let node = &cluster[1];
    revoke(node, TokenHash([9; 32])).await.unwrap();

    // All four are proposed before the first is applied.
    let (revoked, leaked, other, own) = tokio::join!(
        biased;
        revoke(node, LEAKED),
        add(node, Some(LEAKED)),
        add(node, Some(OTHER)),
        add(node, None),
    );
    assert_eq!([revoked, leaked, other, own], [Ok(()), Err(revoked_error()), Ok(()), Ok(())]);
    assert_eq!(sum(node).await, 2);
}

#[tokio::test(start_paused = true)]
async fn returning_member_writes_only_for_unrevoked_tokens() {
    for catch_up in ["log", "snapshot"] {
        let mut cluster = revoked_without_third().await;
        if catch_up == "snapshot" {
            cluster[1].snapshot().await.unwrap();
            cluster[2].snapshot().await.unwrap();
        }

        let third = cluster.open(3).await;
        assert!(!third.handle.system.is_token_revoked(&LEAKED), "it has yet to catch up");
        let (leaked, other) = tokio::join!(add(&third, Some(LEAKED)), add(&third, Some(OTHER)));

        assert_eq!([leaked, other], [Err(revoked_error()), Ok(())], "{catch_up}");
        assert_eq!(sum(&third).await, 2, "{catch_up}");
        assert!(third.verify().await.unwrap().all_match(), "{catch_up}");
    }
}

#[tokio::test(start_paused = true)]
async fn returning_member_administers_nothing_for_revoked_token() {
    let mut cluster = revoked_without_third().await;
    let third = cluster.open(3).await;

    let requests = async {
        tokio::join!(
            third.change_members(Change::Demote { node: 2 }, None),
            third.transfer(Some(2)),
            third.snapshot(),
        )
    };
    let (change, transfer, compaction) = with_client(Some(LEAKED), None, requests).await;
    assert_eq!(change, Err(MembershipError::Failed(revoked_error())));
    assert_eq!(transfer, Err(MembershipError::Failed(revoked_error())));
    assert_eq!(compaction, Err(revoked_error()));

    let remote = |token| with_client(Some(token), None, third.handle.snapshot_on(1));
    assert_eq!(remote(LEAKED).await, Err(revoked_error().to_string()));
    assert!(remote(OTHER).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn member_with_full_disk_passes_on_a_membership_change() {
    let cluster = Cluster::<Store>::start(3).await;
    let [leader, full, _] = cluster.leader_and_followers().await;
    cluster.disk(full).set_capacity(1);
    for _ in 0..24 {
        let name = "n".repeat(512 << 10);
        let _ = cluster[leader].propose(Command::Add { name, by: 1 }).await.unwrap();
    }
    assert_eq!(cluster[full].handle.catch_up().await, Err(Error::DiskFull));

    let demotion = cluster[full].change_members(Change::Demote { node: full }, None);
    assert_eq!(with_client(Some(OTHER), None, demotion).await.err(), None);
}

#[tokio::test(start_paused = true)]
async fn two_tokens_cannot_revoke_each_other() {
    let cluster = Cluster::<Store>::start(3).await;
    let (first, second) = tokio::join!(
        with_client(Some(OTHER), None, revoke(&cluster[1], LEAKED)),
        with_client(Some(LEAKED), None, revoke(&cluster[2], OTHER)),
    );

    assert_ne!(first.is_ok(), second.is_ok());
    cluster[3].handle.catch_up().await.unwrap();
    assert_eq!(cluster[3].handle.system.revoked_token_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn revocation_waits_for_upgrade_of_all_members() {
    let mut cluster = Cluster::<Store>::start(3).await;
    cluster.stop([3]).await;
    let mut builder = cluster.builder(3);
    builder.options.capabilities.protocol = WITHOUT_REVOCATION;
    let old = builder.open(Store::default()).await.unwrap();
    add(&old, None).await.unwrap();
    add(&cluster[1], None).await.unwrap();
    assert_eq!(revoke(&cluster[1], LEAKED).await, Err(Error::OldMember { node: 3 }));

    old.shutdown().await;
    assert_eq!(revoke(&cluster[1], LEAKED).await, Err(Error::OldMember { node: 3 }));

    add(&cluster.open(3).await, None).await.unwrap();
    assert_eq!(revoke(&cluster[3], LEAKED).await, Ok(()));
}
