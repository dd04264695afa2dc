//! Tests of `Node::lead`. The node simulator covers pauses and partitions.

use crate::Error;
use crate::testing::{Cluster, Counter};

#[tokio::test(start_paused = true)]
async fn deposed_leader_cannot_propose() {
    let cluster = Cluster::<Counter>::start(3).await;
    let [first, second, _] = cluster.leader_and_followers().await.map(|id| &cluster[id]);
    let old = first.lead().await.unwrap();
    assert_eq!(old.propose(1).await.unwrap().reply, 1);
    let refusal = Err(Error::NotLeader { term: old.term() });

    let (new, (), transfer) =
        tokio::join!(second.lead(), old.ended(), first.transfer(Some(second.id())));
    let new = new.unwrap();
    assert_eq!((transfer, new.term() > old.term()), (Ok(second.id()), true));
    assert_eq!(second.read_local(|counter| counter.0).await.unwrap().value, 1);
    assert_eq!(old.propose(10).await, refusal, "not forwarded");

    second.transfer(Some(first.id())).await.unwrap();
    let again = first.lead().await.unwrap();
    assert_eq!(old.propose(100).await, refusal, "not appended in a later term");
    assert_eq!(again.propose(1).await.unwrap().reply, 2);
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_leadership_and_waits() {
    let node = Cluster::<Counter>::new(1).open(1).await;
    let leadership = node.lead().await.unwrap();
    tokio::join!(leadership.ended(), node.shutdown());

    // One of three members is never elected.
    let node = Cluster::<Counter>::new(3).open(1).await;
    let (result, _) = tokio::join!(node.lead(), node.shutdown());
    assert!(matches!(result, Err(Error::Stopped { .. })), "{result:?}");
}

#[test]
fn dropped_runtime_ends_leadership() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let members_runtime = builder.enable_time().start_paused(true).build().unwrap();
    let leadership = members_runtime
        .block_on(async { Cluster::<Counter>::new(1).open(1).await.lead().await.unwrap() });
    let mut ended = std::pin::pin!(leadership.ended());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(ended.as_mut().poll(&mut context).is_pending());
    drop(members_runtime);
    assert!(ended.poll(&mut context).is_ready());
}
