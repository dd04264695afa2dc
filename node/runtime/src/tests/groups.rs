//! Callers that share a group keep their own entry, deadline, cancellation and outcome.

use crate::testing::{Cluster, Counter};
use crate::{Error, ProposeOptions};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn each_proposal_has_its_own_index_and_outcome() {
    let cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[1].propose_with(0, ProposeOptions::with_key("used")).await.unwrap();

    for id in 1..=3 {
        let node = &cluster[id];
        let reuse = node.propose_with(9, ProposeOptions::with_key("used"));
        let (first, reused, last) = tokio::join!(node.propose(1), reuse, node.propose(-1));
        assert_eq!(reused, Err(Error::KeyReused));

        let (first, last) = (first.unwrap(), last.unwrap());
        assert_eq!((first.reply, last.reply, last.index.0 - first.index.0), (1, 0, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn group_outlives_the_caller_that_opened_it() {
    let cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[1].propose(7).await.unwrap();

    let has_run = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_run);
    let mut cancelled = Box::pin(cluster[1].read(move |_| flag.store(true, Ordering::Relaxed)));
    assert!(cancelled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(cancelled);

    assert_eq!(cluster[1].read(|counter| counter.0).await, Ok(7));
    assert!(!has_run.load(Ordering::Relaxed));
}

#[tokio::test(start_paused = true)]
async fn each_read_has_its_own_deadline() {
    let cluster = Cluster::<Counter>::start(3).await;
    cluster.stop([2, 3]).await;

    let started_at = Instant::now();
    let wait = async |millis| {
        let node = cluster[1].with_request_timeout(Duration::from_millis(millis));
        node.read(|_| ()).await.unwrap_err();
        started_at.elapsed().as_millis()
    };
    assert_eq!(tokio::join!(wait(70), wait(3), wait(900)), (70, 3, 900));
}

/// A counter whose reads run on a blocking thread, as they do by default.
#[derive(Default)]
struct Blocking(i64);

impl crate::StateMachine for Blocking {
    type Command = i64;
    type Reply = ();
    type Snapshot = i64;

    fn apply(&mut self, amount: i64) {
        self.0 += amount;
    }

    fn snapshot(&self) -> i64 {
        self.0
    }

    fn restore(snapshot: i64) -> Self {
        Self(snapshot)
    }
}

#[tokio::test]
async fn result_does_not_wait_for_the_rest_of_its_group() {
    let cluster = Cluster::<Blocking>::start(1).await;
    let _ = cluster[1].propose(7).await.unwrap();

    // The second closure blocks the applier until the first caller has its result.
    let (sender, receiver) = mpsc::channel();
    let first =
        async { sender.send(cluster[1].read_local(|counter| counter.0).await.unwrap().value) };
    let second = cluster[1].read_local(move |_| receiver.recv_timeout(Duration::from_secs(4)));
    assert_eq!(tokio::join!(first, second).1.unwrap().value, Ok(7));
}

#[tokio::test]
async fn rest_of_a_slow_group_leaves_the_runtime() {
    let cluster = Cluster::<Counter>::start(1).await;
    let _ = cluster[1].propose(7).await.unwrap();

    let slow = cluster[1].read_local(|_| std::thread::sleep(Duration::from_millis(5)));
    let next = cluster[1].read_local(|_| std::thread::current().id());
    assert_ne!(tokio::join!(slow, next).1.unwrap().value, std::thread::current().id());
}
