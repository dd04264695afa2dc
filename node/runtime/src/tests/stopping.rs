//! Tests of how requests and members end: panics in closures, a dropped runtime, a shutdown during
//! a request, abandoned requests and unlimited timeouts.

use crate::testing::{Cluster, Counter, TIMEOUT};
use crate::tests::expiry::Logins;
use crate::{Consistency, Error, Index, Node, ProposeOptions, ReadOptions, Stop};
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::task::JoinError;

async fn single_member() -> Node<Counter> {
    Cluster::new(1).configure(|config| config.request_timeout = TIMEOUT).open(1).await
}

/// The payload of the closures' panics.
#[derive(Debug, PartialEq)]
struct Payload(i64);

fn payload(error: JoinError) -> Payload {
    *error.into_panic().downcast().expect("the closure's own payload")
}

#[tokio::test(start_paused = true)]
async fn read_panic_reaches_caller_only() {
    let node = single_member().await;
    let from = Consistency::From(Index(1));
    let kinds = [Consistency::Linearizable, Consistency::Lease, Consistency::Local, from];
    for (sum, consistency) in (1..).zip(kinds) {
        assert_eq!(node.propose(1).await.unwrap().reply, sum);
        let (reader, options) = (node.clone(), ReadOptions { consistency, timeout: None });
        let read = |counter: &Counter| -> i64 { std::panic::panic_any(Payload(counter.0)) };
        let caller = tokio::spawn(async move { reader.read_with(options, read).await });
        assert_eq!(payload(caller.await.unwrap_err()), Payload(sum), "{consistency:?}");
    }
    assert_eq!(node.read(|counter| counter.0).await, Ok(4));
}

#[tokio::test(start_paused = true)]
async fn watch_panic_reaches_caller_only() {
    let node = single_member().await;
    let mut healthy = node.watch(|counter| (counter.0 == 2).then_some(counter.0)).unwrap();
    let look = |counter: &Counter| match counter.0 {
        0 => None::<()>,
        sum => std::panic::panic_any(Payload(sum)),
    };
    // The first closure panics after a batch, the second one at its first call.
    for command in [1, 0] {
        let mut watch = node.watch(look).unwrap();
        let caller = tokio::spawn(async move { watch.next().await });
        node.read(|_| ()).await.unwrap();
        let _ = node.propose(command).await.unwrap();
        assert_eq!(payload(caller.await.unwrap_err()), Payload(1));
    }
    let _ = node.propose(1).await.unwrap();
    assert_eq!(healthy.next().await, Some(2));
}

#[test]
fn dropped_runtime_reports_stop() {
    let other = Builder::new_current_thread().enable_all().build().unwrap();
    for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        // Without a command, the driver's task may never have been polled.
        for commands in [0, 1] {
            let runtime = builder.enable_all().build().unwrap();
            let node = runtime.block_on(single_member());
            for _ in 0..commands {
                let _ = runtime.block_on(node.propose(1)).unwrap();
            }
            drop(runtime);
            let status = node.status_now();
            assert_eq!(status.role, "stopped");
            assert!(status.stopped.is_some_and(|why| why.contains("shut down")));
            assert_eq!(other.block_on(node.stopped()), Stop::Shutdown);
            assert!(matches!(other.block_on(node.propose(1)), Err(Error::Stopped { .. })));
        }
    }
}

const UNREACHED_INDEX: Consistency = Consistency::From(Index(1 << 40));

/// Starts a request and abandons it.
async fn abandon(node: &Node<Counter>) {
    let options =
        ReadOptions { consistency: UNREACHED_INDEX, timeout: Some(Duration::from_secs(60)) };
    let read = node.read_with(options, |counter| counter.0);
    let result = tokio::time::timeout(Duration::ZERO, read).await;
    assert!(result.is_err(), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn abandoned_requests_free_their_slots() {
    let cluster = Cluster::<Counter>::start_with(3, |config| config.waiting_requests_max = 5).await;
    let _ = cluster[1].propose(1).await.unwrap();
    for _ in 0..5 {
        abandon(&cluster[1]).await;
    }
    assert_eq!(cluster[1].propose(1).await.unwrap().reply, 2);
}

#[tokio::test(start_paused = true)]
async fn shutdown_fails_waiting_read() {
    let cluster = Cluster::<Counter>::start(3).await;
    let options =
        ReadOptions { consistency: UNREACHED_INDEX, timeout: Some(Duration::from_secs(20)) };
    let stopping = async {
        cluster[1].read_local(|_| ()).await.unwrap();
        cluster[1].shutdown().await
    };
    let (read, _) = tokio::join!(cluster[1].read_with(options, |counter| counter.0), stopping);
    assert!(matches!(read, Err(Error::Stopped { .. })), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn maximum_timeout_does_not_overflow() {
    let cluster =
        Cluster::<Counter>::start_with(3, |config| config.request_timeout = Duration::MAX).await;
    let options = ProposeOptions { key: None, timeout: Some(Duration::MAX) };
    assert_eq!(cluster[1].propose_with(1, options).await.unwrap().reply, 1);
    let patient = cluster[2].with_request_timeout(Duration::MAX);
    assert_eq!(patient.read(|counter| counter.0).await.unwrap(), 1);
    assert_eq!(cluster[3].client().propose(1).await.unwrap().reply, 2);
}

#[tokio::test(start_paused = true)]
async fn kept_status_does_not_block_the_member() {
    let node = single_member().await;
    let mut status = node.status();
    let leading = status.wait_for(|status| status.leader.is_some()).await.unwrap();

    let index = node.propose(1).await.unwrap().index;
    let later = status.wait_for(|status| status.applied >= index.0).await.unwrap();
    assert!(leading.applied < later.applied);
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_although_the_state_machine_is_blocked() {
    let node = Cluster::<Logins>::start(1).await.take(1);
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (enter, entered) = tokio::sync::oneshot::channel();
    let reader = node.clone();
    tokio::spawn(async move { reader.read(move |_| (enter.send(()), released.recv())).await });
    entered.await.unwrap();

    // Virtual time does not pass by itself while a blocking task runs.
    let shutdown = tokio::spawn(async move { node.shutdown().await });
    for _ in 0..1_000 {
        tokio::time::advance(Duration::from_millis(100)).await;
    }
    let has_ended = shutdown.is_finished();
    drop(release);
    assert!(has_ended);
}
