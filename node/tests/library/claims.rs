//! Claims on three nodes whose clocks the tests set forward: who holds a key, when the claim ends
//! by the holder's clock and by the log, and commands that depend on a claim.

use crate::forward::Forward;
use holm::rendezvous::{Affinity, ClaimError};
use holm::store::{Command, Reply, Store};
use holm::{Node, ProposeOptions};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::time::timeout;

const TIME: Duration = Duration::from_secs(60);
/// How long the holder may rely on a claim for [`TIME`], by its own clock: 9/11 of it, less 2 ms.
const USED_MS: u64 = 49_088;

struct Three {
    nodes: Vec<Node<Store>>,
    clocks: Vec<Arc<Forward>>,
}

impl Three {
    async fn start() -> Self {
        let (nodes, clocks) = crate::forward::open().await;
        Self { nodes, clocks }
    }

    /// All clocks go forward at once.
    fn pass(&self, millis: u64) {
        self.clocks.iter().for_each(|clock| _ = clock.by.fetch_add(millis, Ordering::SeqCst));
    }

    fn node(&self, id: usize) -> &Node<Store> {
        &self.nodes[id - 1]
    }
}

fn put(value: &'static str) -> Command {
    Command::Put { key: "k".into(), value: value.into(), expect: None }
}

#[tokio::test]
async fn a_claim_ends_for_its_holder_before_others_can_take_it() {
    let three = Three::start().await;
    let first = three.node(1).claim("key", TIME).await.unwrap();
    assert!(first.still_mine() && first.left() <= Duration::from_millis(USED_MS));
    let taken = three.node(2).claim("key", TIME).await.unwrap_err();
    let ClaimError::Taken { member: 1, token, left } = taken else { panic!("{taken:?}") };
    assert!(token == first.token() && left <= TIME, "{left:?}");

    three.pass(USED_MS);
    assert!(!first.still_mine(), "by its own clock");
    assert_eq!(first.guard(), Err(ClaimError::Lost));
    let taken = three.node(2).claim("key", TIME).await.unwrap_err();
    assert!(matches!(taken, ClaimError::Taken { member: 1, .. }), "not yet by the log: {taken:?}");

    three.pass(60_000 - USED_MS);
    let second = three.node(2).claim("key", TIME).await.unwrap();
    assert!(second.still_mine() && second.token() > first.token());
    assert_eq!(first.renew().await, Err(ClaimError::Lost));
    assert!(!first.still_mine());
    let holder = three.node(2).holder(b"key").unwrap();
    assert_eq!((holder.member, holder.token), (2, second.token()));
    let refused: Vec<_> = three.nodes.iter().map(|node| node.measures().refused["claim"]).collect();
    assert_eq!(refused, [1, 2, 0], "each counts what it has refused");
}

#[tokio::test]
async fn a_claim_is_renewed_for_another_time_and_never_shortened() {
    let three = Three::start().await;
    let claim = three.node(1).claim("key", TIME).await.unwrap();
    claim.renew_for(TIME * 2).await.unwrap();
    three.pass(60_000);
    assert!(claim.still_mine() && three.node(2).claim("key", TIME).await.is_err());
    claim.renew_for(Duration::from_millis(100)).await.unwrap();
    three.pass(20_000);
    assert!(claim.still_mine(), "what was granted before stays");
    let taken = three.node(2).claim("key", TIME).await.unwrap_err();
    assert!(matches!(taken, ClaimError::Taken { member: 1, .. }), "{taken:?}");
    let time = Duration::from_millis(99);
    assert_eq!(claim.renew_for(time).await, Err(ClaimError::Time { time }));
}

#[tokio::test]
async fn a_renewed_claim_continues_and_a_released_one_is_free() {
    let three = Three::start().await;
    let first = three.node(1).claim("key", TIME).await.unwrap();
    for _ in 0..3 {
        three.pass(40_000);
        first.renew().await.unwrap();
        assert!(first.still_mine());
    }
    assert!(three.node(3).claim("key", TIME).await.is_err());
    let copy = first.clone();
    first.release().await.unwrap();
    assert!(!copy.still_mine(), "clones are the same claim");
    let third = three.node(3).claim("key", TIME).await.unwrap();
    assert!(third.token() > copy.token());
    assert_eq!(copy.renew().await, Err(ClaimError::Lost));
    assert!(third.still_mine());
}

#[tokio::test]
async fn commands_under_an_ended_claim_are_refused_on_every_member() {
    let three = Three::start().await;
    let first = three.node(1).claim("key", TIME).await.unwrap();
    let done = first.propose(put("first")).await.unwrap();
    assert_eq!(done.reply, Reply::Put { revision: 1 });
    // The holder has not noticed: its command is already on the way.
    three.pass(60_000);
    let second = three.node(2).claim("key", TIME).await.unwrap();
    for node in &three.nodes {
        let late =
            node.propose_fenced(first.fence().clone(), put("late"), ProposeOptions::default());
        assert_eq!(late.await, Err(ClaimError::Lost));
    }
    assert_eq!(first.propose(put("late")).await, Err(ClaimError::Lost), "asked of its own clock");
    second.propose(put("second")).await.unwrap();
    // The claim has ended by log time, although nobody else has claimed the key.
    three.pass(60_000);
    let late = second.fence().clone();
    let late = three.node(2).propose_fenced(late, put("late"), ProposeOptions::default()).await;
    assert_eq!(late, Err(ClaimError::Lost));
    let value = three.node(3).read(|store| store.key("k").unwrap().value.clone()).await.unwrap();
    assert_eq!(value, "second");
}

#[tokio::test]
async fn a_retried_fenced_command_is_applied_once_even_after_its_claim() {
    let three = Three::start().await;
    let claim = three.node(1).claim("key", TIME).await.unwrap();
    let again = || {
        let options = ProposeOptions { key: Some("once".into()), timeout: None };
        let add = Command::Add { name: "n".into(), by: 1 };
        three.node(2).propose_fenced(claim.fence().clone(), add, options)
    };
    let first = again().await.unwrap();
    three.pass(60_000);
    assert_eq!(again().await, Ok(first), "it was done while the claim lasted");
    assert_eq!(three.node(3).read(|store| store.counter("n")).await, Ok(1));
}

#[tokio::test]
async fn a_claim_ends_by_the_holders_clock_alone() {
    let three = Three::start().await;
    let claim = three.node(1).claim("key", TIME).await.unwrap();
    // As if only this member had been suspended.
    three.clocks[0].by.fetch_add(USED_MS, Ordering::SeqCst);
    assert!(!claim.still_mine());
    claim.renew().await.expect("the log still grants it to nobody else");
    assert!(claim.still_mine());
}

#[tokio::test]
async fn bad_keys_and_times_are_refused_by_name() {
    let three = Three::start().await;
    let node = three.node(1);
    for bytes in [0, 257] {
        let error = node.claim(vec![b'k'; bytes], TIME).await.unwrap_err();
        assert_eq!(error, ClaimError::Key { bytes });
    }
    for time in [Duration::from_millis(99), Duration::from_millis(86_400_001)] {
        let error = node.claim("key", time).await.unwrap_err();
        assert_eq!(error, ClaimError::Time { time });
    }
    assert!(node.claim(vec![b'k'; 256], Duration::from_millis(100)).await.is_ok());
}

#[tokio::test]
async fn all_members_place_a_key_alike_by_the_committed_configuration() {
    let three = Three::start().await;
    let mut placements = Vec::new();
    for node in &three.nodes {
        // It is known here one tick later.
        node.read(|_| ()).await.unwrap();
        let mut status = node.status();
        while node.placement().places().is_empty() {
            status.changed().await.unwrap();
        }
        placements.push(node.placement());
    }
    assert!(placements.windows(2).all(|pair| pair[0] == pair[1]), "{placements:?}");
    let owners = placements[0].order(b"host-1", Affinity::None);
    assert_eq!((owners.index.0, owners.order), (1, vec![1, 3, 2]));
}

/// Shorter than a third of [`TIME`], so a `keep` that only wakes for its renewal fails the test.
const PATIENCE: Duration = Duration::from_secs(15);

/// Polls a future once.
fn is_ready(future: Pin<&mut impl Future>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[tokio::test]
async fn keep_with_quorum_renews_the_claim() {
    let three = Three::start().await;
    let claim = three.node(1).claim("key", TIME).await.unwrap();
    let mut keep = pin!(claim.keep());
    for _ in 0..3 {
        three.pass(30_000);
        let renewed = async {
            while claim.left() < TIME / 2 {
                three.node(1).read(|_| ()).await.unwrap();
            }
        };
        tokio::select! {
            () = &mut keep => panic!("the claim was lost"),
            renewed = timeout(PATIENCE, renewed) => renewed.expect("a renewal"),
        }
    }
    assert!(matches!(three.node(2).claim("key", TIME).await, Err(ClaimError::Taken { .. })));
}

#[tokio::test]
async fn keep_with_renewal_in_flight_returns_at_expiry() {
    let three = Three::start().await;
    let claim = three.node(1).claim("key", TIME).await.unwrap();
    three.node(2).shutdown().await;
    three.node(3).shutdown().await;
    three.pass(30_000);
    let mut keep = pin!(claim.keep());
    assert!(!is_ready(keep.as_mut()));
    three.pass(USED_MS - 30_000);
    assert!(is_ready(keep), "the first poll after the expiry");
}

#[tokio::test]
async fn keep_after_node_stop_returns_and_ends_the_claim() {
    let three = Three::start().await;
    let claim = three.node(1).claim("key", TIME).await.unwrap();
    let (kept, _) = tokio::join!(timeout(PATIENCE, claim.keep()), three.node(1).shutdown());
    assert!(kept.is_ok() && !claim.still_mine());
}

#[tokio::test]
async fn keep_after_release_of_a_clone_returns() {
    let three = Three::start().await;
    let claim = three.node(1).claim("key", TIME).await.unwrap();
    let clone = claim.clone();
    let keep = tokio::spawn(async move { clone.keep().await });
    three.node(1).read(|_| ()).await.unwrap();
    claim.release().await.unwrap();
    assert!(keep.is_finished(), "before another member can claim the key");
}
