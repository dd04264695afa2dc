//! Tests of claims on three members with adjustable clocks: mutual exclusion, expiry on the
//! holder's clock and in log time, and fenced commands.

use crate::rendezvous::{Affinity, ClaimError, Fence};
use crate::store::{Command, Renewal, Reply, Store, Transaction};
use crate::testing::Cluster;
use crate::{Error, Node, ProposeOptions};
use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::time::timeout;

const CLAIM_DURATION: Duration = Duration::from_secs(60);
/// How long the holder may rely on a claim for [`CLAIM_DURATION`], on its own clock: 9/11 of the
/// duration, minus 2 ms.
const USABLE: Duration = Duration::from_millis(49_088);

fn put(value: &'static str) -> Command {
    Command::Put { key: "k".into(), value: value.into(), expect: None }
}

#[tokio::test(start_paused = true)]
async fn claim_expires_locally_before_log() {
    let cluster = Cluster::<Store>::start(3).await;
    let first = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    assert!(first.is_held() && first.remaining() <= USABLE);
    let error = cluster[2].claim("key", CLAIM_DURATION).await.unwrap_err();
    let ClaimError::Taken { member: 1, token, left } = error else { panic!("{error:?}") };
    assert!(token == first.token() && left <= CLAIM_DURATION, "{left:?}");

    cluster.advance_clocks(USABLE);
    assert!(!first.is_held(), "by its own clock");
    assert_eq!(first.guard(), Err(ClaimError::Lost));
    let error = cluster[2].claim("key", CLAIM_DURATION).await.unwrap_err();
    assert!(matches!(error, ClaimError::Taken { member: 1, .. }), "not yet by the log: {error:?}");

    cluster.advance_clocks(CLAIM_DURATION - USABLE);
    let second = cluster[2].claim("key", CLAIM_DURATION).await.unwrap();
    assert!(second.is_held() && second.token() > first.token());
    assert_eq!(first.renew().await, Err(ClaimError::Lost));
    assert!(!first.is_held());
    let holder = cluster[2].holder(b"key").unwrap();
    assert_eq!((holder.member, holder.token), (2, second.token()));
    let refused: Vec<_> = cluster.nodes().map(|node| node.metrics().refused["claim"]).collect();
    assert_eq!(refused, [1, 2, 0], "each member counts its own refusals");
}

#[tokio::test(start_paused = true)]
async fn renewal_never_shortens_claim() {
    let cluster = Cluster::<Store>::start(3).await;
    let claim = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    claim.renew_for(CLAIM_DURATION * 2).await.unwrap();
    cluster.advance_clocks(CLAIM_DURATION);
    assert!(claim.is_held() && cluster[2].claim("key", CLAIM_DURATION).await.is_err());
    claim.renew_for(Duration::from_millis(100)).await.unwrap();
    cluster.advance_clocks(CLAIM_DURATION / 3);
    assert!(claim.is_held(), "the earlier grant remains valid");
    let error = cluster[2].claim("key", CLAIM_DURATION).await.unwrap_err();
    assert!(matches!(error, ClaimError::Taken { member: 1, .. }), "{error:?}");
    let time = Duration::from_millis(99);
    assert_eq!(claim.renew_for(time).await, Err(ClaimError::Time { time }));
}

#[tokio::test(start_paused = true)]
async fn renew_extends_and_release_frees_claim() {
    let cluster = Cluster::<Store>::start(3).await;
    let first = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    for _ in 0..3 {
        cluster.advance_clocks(CLAIM_DURATION * 2 / 3);
        first.renew().await.unwrap();
        assert!(first.is_held());
    }
    assert!(cluster[3].claim("key", CLAIM_DURATION).await.is_err());
    let copy = first.clone();
    first.release().await.unwrap();
    assert!(!copy.is_held(), "clones are the same claim");
    let third = cluster[3].claim("key", CLAIM_DURATION).await.unwrap();
    assert!(third.token() > copy.token());
    assert_eq!(copy.renew().await, Err(ClaimError::Lost));
    assert!(third.is_held());
}

#[tokio::test(start_paused = true)]
async fn fenced_command_after_expiry_is_refused() {
    let cluster = Cluster::<Store>::start(3).await;
    let first = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    let applied = first.propose(put("first")).await.unwrap();
    assert_eq!(applied.reply, Reply::Put { revision: 1 });
    // The claim expires while a command of the holder is in flight.
    cluster.advance_clocks(CLAIM_DURATION);
    let second = cluster[2].claim("key", CLAIM_DURATION).await.unwrap();
    for node in cluster.nodes() {
        let late =
            node.propose_fenced(first.fence().clone(), put("late"), ProposeOptions::default());
        assert_eq!(late.await, Err(ClaimError::Lost));
    }
    assert_eq!(
        first.propose(put("late")).await,
        Err(ClaimError::Lost),
        "refused by the local clock"
    );
    let _ = second.propose(put("second")).await.unwrap();
    // The claim has expired in log time, although no other member has claimed the key.
    cluster.advance_clocks(CLAIM_DURATION);
    let late = second.fence().clone();
    let late = cluster[2].propose_fenced(late, put("late"), ProposeOptions::default()).await;
    assert_eq!(late, Err(ClaimError::Lost));
    let value = cluster[3].read(|store| store.key("k").unwrap().value.clone()).await.unwrap();
    assert_eq!(value, "second");
}

#[tokio::test(start_paused = true)]
async fn stale_fence_is_refused_and_counted_by_every_write() {
    let node = Cluster::<Store>::start(1).await.take(1);
    let claim = node.claim("key", CLAIM_DURATION).await.unwrap();
    claim.clone().release().await.unwrap();

    let mut expected = 0;
    let mut assert_counted = || {
        expected += 1;
        assert_eq!(node.metrics().refused["claim"], expected);
    };
    assert_eq!(claim.propose(put("late")).await, Err(ClaimError::Lost));
    assert_counted();

    // No claim can have the last two keys.
    for key in [claim.key().clone(), "".into(), vec![b'k'; 257].into()] {
        let fence = || Fence { key: key.clone(), token: claim.token() };
        for options in [ProposeOptions::default(), ProposeOptions::with_key("once")] {
            let command = node.propose_fenced(fence(), put("late"), options.clone()).await;
            assert_eq!(command, Err(ClaimError::Lost));
            assert_counted();

            for transaction in [Transaction::default(), Transaction::delete_prefix("k")] {
                let result = node.transact(&transaction, Some(fence()), options.clone()).await;
                assert_eq!(result, Err(Error::ClaimOver));
                assert_counted();
            }

            let renewal = node.renew_key(&Renewal::new("k", 5), Some(fence()), options).await;
            assert_eq!(renewal, Err(Error::ClaimOver));
            assert_counted();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fenced_retry_after_expiry_gets_first_reply() {
    let cluster = Cluster::<Store>::start(3).await;
    let claim = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    let propose_fenced = || {
        let options = ProposeOptions { key: Some("once".into()), timeout: None };
        let add = Command::Add { name: "n".into(), by: 1 };
        cluster[2].propose_fenced(claim.fence().clone(), add, options)
    };
    let first = propose_fenced().await.unwrap();
    cluster.advance_clocks(CLAIM_DURATION);
    assert_eq!(propose_fenced().await, Ok(first), "the command was applied before the expiry");
    assert_eq!(cluster[3].read(|store| store.counter("n")).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn suspended_holder_loses_claim_locally() {
    let cluster = Cluster::<Store>::start(3).await;
    let claim = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    // Simulate a suspension of only this member.
    cluster.clock(1).advance(USABLE);
    assert!(!claim.is_held());
    claim.renew().await.expect("the claim is still valid in the log");
    assert!(claim.is_held());
}

#[tokio::test(start_paused = true)]
async fn invalid_key_or_duration_is_rejected() {
    let cluster = Cluster::<Store>::start(3).await;
    let node = &cluster[1];
    for bytes in [0, 257] {
        let error = node.claim(vec![b'k'; bytes], CLAIM_DURATION).await.unwrap_err();
        assert_eq!(error, ClaimError::Key { bytes });
    }
    for time in [Duration::from_millis(99), Duration::from_millis(86_400_001)] {
        let error = node.claim("key", time).await.unwrap_err();
        assert_eq!(error, ClaimError::Time { time });
    }
    assert!(node.claim(vec![b'k'; 256], Duration::from_millis(100)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn placement_is_identical_on_all_members() {
    let cluster = Cluster::<Store>::start(3).await;
    let placements: Vec<_> = cluster.nodes().map(Node::placement).collect();
    assert!(placements.windows(2).all(|pair| pair[0] == pair[1]), "{placements:?}");
    let owners = placements[0].order(b"host-1", Affinity::None);
    assert_eq!((owners.index.0, owners.order), (1, vec![1, 3, 2]));
}

/// Shorter than a third of [`CLAIM_DURATION`], so a `keep_alive` that wakes only for its renewals
/// fails the test.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Polls a future once.
fn is_ready(future: Pin<&mut impl Future>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[tokio::test(start_paused = true)]
async fn keep_with_quorum_renews_the_claim() {
    let cluster = Cluster::<Store>::start(3).await;
    let claim = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    let mut keep = pin!(claim.keep_alive());
    for _ in 0..3 {
        cluster.advance_clocks(CLAIM_DURATION / 2);
        let renewed = async {
            while claim.remaining() < CLAIM_DURATION / 2 {
                cluster[1].read(|_| ()).await.unwrap();
            }
        };
        tokio::select! {
            () = &mut keep => panic!("the claim was lost"),
            renewed = timeout(KEEP_ALIVE_TIMEOUT, renewed) => renewed.expect("a renewal"),
        }
    }
    assert!(matches!(cluster[2].claim("key", CLAIM_DURATION).await, Err(ClaimError::Taken { .. })));
}

#[tokio::test(start_paused = true)]
async fn keep_with_renewal_in_flight_returns_at_expiry() {
    let cluster = Cluster::<Store>::start(3).await;
    let claim = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    cluster.stop([2, 3]).await;
    cluster.advance_clocks(CLAIM_DURATION / 2);
    let mut keep = pin!(claim.keep_alive());
    assert!(!is_ready(keep.as_mut()));
    cluster.advance_clocks(USABLE - CLAIM_DURATION / 2);
    assert!(is_ready(keep), "the first poll after the expiry");
}

#[tokio::test(start_paused = true)]
async fn keep_after_node_stop_returns_and_ends_the_claim() {
    let cluster = Cluster::<Store>::start(3).await;
    let claim = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    let (keep_result, _) =
        tokio::join!(timeout(KEEP_ALIVE_TIMEOUT, claim.keep_alive()), cluster[1].shutdown());
    assert!(keep_result.is_ok() && !claim.is_held());
}

#[tokio::test(start_paused = true)]
async fn keep_after_release_of_a_clone_returns() {
    let cluster = Cluster::<Store>::start(3).await;
    let claim = cluster[1].claim("key", CLAIM_DURATION).await.unwrap();
    let clone = claim.clone();
    let keep = tokio::spawn(async move { clone.keep_alive().await });
    cluster[1].read(|_| ()).await.unwrap();
    claim.release().await.unwrap();
    assert!(keep.is_finished(), "before another member can claim the key");
}
