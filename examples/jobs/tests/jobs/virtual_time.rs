//! Runs three members in one process, with simulated disks, a simulated network and a paused clock.

use holm::{Node, testing::Cluster};
use jobs::{ATTEMPTS_MAX, Command, Event, Queue, Reply};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

const MEMBERS: u64 = 3;
const LEASE_MS: u64 = 60 * 60 * 1000;
const LEASE: Duration = Duration::from_millis(LEASE_MS);
/// Covers an election and the delay before a job's next attempt.
const MARGIN: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn lease_survives_failover_and_then_expires() {
    let cluster = Cluster::start(MEMBERS, Queue::default).await;
    let mut events = deliver_to_channel(&cluster);

    let old_leader = cluster.node(cluster.leader().await);
    let id = enqueue(&old_leader).await;
    let first_lease = take(&old_leader).await.expect("the job is ready");

    cluster.kill(old_leader.id());
    let node = cluster.node(cluster.leader().await);

    cluster.advance(LEASE - MARGIN).await;
    assert_eq!(take(&node).await, None, "the first lease is still valid");

    cluster.advance(2 * MARGIN).await;
    let second_lease = take(&node).await.expect("the first lease has expired");
    assert_eq!(finish(&node, first_lease, "late").await, Reply::LeaseLost);
    assert_eq!(finish(&node, second_lease, "on time").await, Reply::Done);

    let event = timeout(MARGIN, events.recv()).await.unwrap();
    assert_eq!(event, Some(Event::Finished { id, result: "on time".into() }));
}

#[tokio::test(start_paused = true)]
async fn job_is_abandoned_after_last_attempt() {
    let cluster = Cluster::start(MEMBERS, Queue::default).await;
    let mut events = deliver_to_channel(&cluster);
    let node = cluster.node(1);

    let id = enqueue(&node).await;
    for _ in 0..ATTEMPTS_MAX {
        take(&node).await.expect("the job is ready");
        cluster.advance(LEASE + MARGIN).await;
    }

    let event = timeout(MARGIN, events.recv()).await.unwrap();
    assert_eq!(event, Some(Event::Abandoned { id }));
    assert_eq!(take(&node).await, None);
}

/// Starts the delivery on every member, as the server does.
fn deliver_to_channel(cluster: &Cluster<Queue>) -> UnboundedReceiver<Event> {
    let (sender, receiver) = unbounded_channel();
    for id in 1..=MEMBERS {
        let sender = sender.clone();
        tokio::spawn(cluster.node(id).deliver(Queue::outbox, Command::Delivered, move |batch| {
            for event in batch.events {
                sender.send(event.value).unwrap();
            }
            async { Ok(()) }
        }));
    }
    receiver
}

async fn enqueue(node: &Node<Queue>) -> u64 {
    match node.propose(Command::Enqueue { payload: "work".into() }).await.unwrap().reply {
        Reply::Enqueued(id) => id,
        other => panic!("unexpected reply: {other:?}"),
    }
}

async fn take(node: &Node<Queue>) -> Option<u64> {
    match node.propose(Command::Take { lease_ms: LEASE_MS }).await.unwrap().reply {
        Reply::Leased { lease, .. } => Some(lease),
        Reply::Empty => None,
        other => panic!("unexpected reply: {other:?}"),
    }
}

async fn finish(node: &Node<Queue>, lease: u64, result: &str) -> Reply {
    node.propose(Command::Finish { lease, result: result.into() }).await.unwrap().reply
}
