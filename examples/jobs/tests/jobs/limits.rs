//! Calls the state machine directly, without a cluster.

use holm::StateMachine;
use jobs::{Command, Queue, Reply, TEXT_BYTES_MAX};

fn enqueue(queue: &mut Queue, bytes: usize) -> Reply {
    queue.apply(Command::Enqueue { payload: "x".repeat(bytes) })
}

fn take_and_finish(queue: &mut Queue, bytes: usize) -> Reply {
    let reply = queue.apply(Command::Take { lease_ms: 1 });
    let Reply::Leased { lease, .. } = reply else { panic!("no lease: {reply:?}") };
    queue.apply(Command::Finish { lease, result: "x".repeat(bytes) })
}

#[test]
fn text_above_limit_is_rejected() {
    let mut queue = Queue::default();
    assert_eq!(enqueue(&mut queue, TEXT_BYTES_MAX + 1), Reply::TooLarge);
    assert_eq!(enqueue(&mut queue, TEXT_BYTES_MAX), Reply::Enqueued(1));
    assert_eq!(take_and_finish(&mut queue, TEXT_BYTES_MAX + 1), Reply::TooLarge);
}

#[test]
fn full_queue_rejects_jobs_until_an_event_is_delivered() {
    let mut queue = Queue::default();
    for _ in 0..queue.outbox().capacity() {
        assert!(matches!(enqueue(&mut queue, 1), Reply::Enqueued(_)));
    }

    assert_eq!(take_and_finish(&mut queue, 1), Reply::Done);
    assert_eq!(enqueue(&mut queue, 1), Reply::Full);

    queue.apply(Command::Delivered(queue.outbox().last_position()));
    assert!(matches!(enqueue(&mut queue, 1), Reply::Enqueued(_)));
}
