//! Tests of calls between members, and of the threads on which the application's code runs.

use crate::support::{Counter, Site, await_links, open};
use holm::rpc::{CallError, RpcError};
use holm::{Node, StateMachine};
use std::time::Duration;
use tokio::runtime::Handle;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn call_reaches_member_that_serves_calls() {
    let nodes = open::<Counter>(|_| ()).await;
    await_links(&nodes[0], 3).await;
    let mut calls = nodes[1].serve_calls().await;
    let serve = async {
        let call = calls.recv().await.unwrap();
        let response = format!("{:?} from {}", call.request, call.id.caller());
        nodes[1].respond_to_call(call.id, response.into()).await;
    };
    let (response, ()) = tokio::join!(nodes[0].call(2, "ping".into(), TIMEOUT), serve);
    assert_eq!(response.unwrap(), "b\"ping\" from 1");
    let refused = nodes[0].call(3, "ping".into(), TIMEOUT).await;
    assert_eq!(refused, Err(RpcError::Refused(CallError::Unserved)));
}

/// Calls `block_on`, which panics on a thread that runs async code.
fn block() -> u8 {
    Handle::current().block_on(async { 7 })
}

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

#[tokio::test]
async fn open_and_reads_may_block() {
    let site = Site::new(1).await;
    let node = Node::open_or_form(site.config(1), Blocking(0)).await.unwrap();
    node.snapshot().await.unwrap();
    node.shutdown().await;
    let node = Node::open(site.config(1), Blocking(0)).await.unwrap();
    for _ in 0..20 {
        assert_eq!(node.read(|state| state.0 + block()).await.unwrap(), 21);
    }
    assert_eq!(node.watch(|_| Some(block())).unwrap().next().await, Some(7));
}
