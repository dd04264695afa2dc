//! Tests of calls between members, and of the threads on which the application's code runs.

use crate::StateMachine;
use crate::driver::CallError;
use crate::handle::RpcError;
use crate::testing::{Cluster, Counter, Medium, TIMEOUT};
use tokio::runtime::Handle;

#[tokio::test(start_paused = true)]
async fn call_reaches_member_that_serves_calls() {
    let cluster = Cluster::<Counter>::start(3).await;
    let mut calls = cluster[2].serve_calls().await;
    let serve = async {
        let call = calls.recv().await.unwrap();
        let response = format!("{:?} from {}", call.request, call.id.caller());
        cluster[2].respond_to_call(call.id, response.into()).await;
    };
    let (response, ()) = tokio::join!(cluster[1].call(2, "ping".into(), TIMEOUT), serve);
    assert_eq!(response.unwrap(), "b\"ping\" from 1");
    let refused = cluster[1].call(3, "ping".into(), TIMEOUT).await;
    assert_eq!(refused, Err(RpcError::Refused(CallError::Unserved)));
}

#[tokio::test(start_paused = true)]
async fn lost_connection_cancels_the_call_at_both_ends() {
    let cluster = Cluster::<Counter>::start(2).await;
    let mut calls = cluster[2].serve_calls().await;
    let serve = async {
        let call = calls.recv().await.unwrap();
        cluster.isolate(2);
        tokio::time::timeout(TIMEOUT, call.cancellation.wait()).await.is_ok()
    };
    let results = tokio::join!(cluster[1].call(2, "ping".into(), 2 * TIMEOUT), serve);
    assert_eq!(results, (Err(RpcError::Unknown), true));
}

/// Calls `block_on`, which panics on a thread that runs async code.
fn block() -> u8 {
    Handle::current().block_on(async { 7 })
}

#[derive(Default)]
struct Blocking(u8);

impl StateMachine for Blocking {
    type Command = ();
    type Reply = ();
    type Snapshot = u8;

    fn apply(&mut self, (): ()) {}

    fn snapshot(&self) -> u8 {
        block()
    }

    fn restore(snapshot: u8) -> Self {
        Self(snapshot + block())
    }
}

#[tokio::test(start_paused = true)]
async fn open_and_reads_may_block() {
    let mut cluster = Cluster::<Blocking>::on(Medium::Files, 1).started().await;
    cluster[1].snapshot().await.unwrap();
    let node = cluster.restart(1).await;
    for _ in 0..20 {
        assert_eq!(node.read(|state| state.0 + block()).await.unwrap(), 21);
    }
    assert_eq!(node.watch(|_| Some(block())).unwrap().next().await, Some(7));
}
