//! Tests of `Node::lead`. The node simulator covers pauses and partitions.

use crate::support::{Counter, open};
use holm::{Config, Error, Leadership, Node};

/// Waits for the first of three members to lead, and returns its position.
async fn first_to_lead(nodes: &[Node<Counter>]) -> (usize, Leadership<Counter>) {
    tokio::select! {
        leadership = nodes[0].lead() => (0, leadership.unwrap()),
        leadership = nodes[1].lead() => (1, leadership.unwrap()),
        leadership = nodes[2].lead() => (2, leadership.unwrap()),
    }
}

#[tokio::test]
async fn deposed_leader_cannot_propose() {
    // An election timeout of seconds keeps a busy machine from ending a term by itself.
    let nodes = open::<Counter>(|config| config.election_ticks *= 10).await;
    let (first, old) = first_to_lead(&nodes).await;
    assert_eq!(old.propose(1).await.unwrap().reply, 1);
    let (first, second) = (&nodes[first], &nodes[(first + 1) % 3]);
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

#[tokio::test]
async fn shutdown_ends_leadership_and_waits() {
    let config = Config::local_cluster(1).await.unwrap().remove(0);
    let node = Node::open(config, Counter(0)).await.unwrap();
    let leadership = node.lead().await.unwrap();
    tokio::join!(leadership.ended(), node.shutdown());

    // One of three members is never elected.
    let config = Config::local_cluster(3).await.unwrap().remove(0);
    let node = Node::open(config, Counter(0)).await.unwrap();
    let (result, _) = tokio::join!(node.lead(), node.shutdown());
    assert!(matches!(result, Err(Error::Stopped { .. })), "{result:?}");
}

#[test]
fn dropped_runtime_ends_leadership() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let members_runtime = runtime();
    let leadership = members_runtime.block_on(async {
        let config = Config::local_cluster(1).await.unwrap().remove(0);
        Node::open(config, Counter(0)).await.unwrap().lead().await.unwrap()
    });
    let mut ended = std::pin::pin!(leadership.ended());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(ended.as_mut().poll(&mut context).is_pending());
    drop(members_runtime);
    assert!(ended.poll(&mut context).is_ready());
}
