//! The workload for remote procedure calls between members.
//!
//! Invariants:
//! - A call is delivered at most once, to its recipient, and with the id of its caller.
//! - A refused call is never delivered.
//! - The caller gets the response to its own call.

use super::clients::NodeClient;
use crate::common::excuse::Excuse;
use crate::node_sim::context::RunState;
use crate::node_sim::context::disturbances::{Disturbances, EXPECTED_ERRORS};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::schedule::call::Call;
use crate::node_sim::world::register::Register;
use crate::node_sim::world::requests::{may_time_out, request};
use bytes::Bytes;
use holm_runtime::Node;
use holm_runtime::handle::RpcError;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "a call is delivered at most once";
const TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Calls {
    /// The calls that have been delivered or refused, each with that word.
    settled: BTreeMap<String, &'static str>,
    /// Whether relays duplicate frames on insecure links, which have no protection against replays.
    may_repeat: bool,
}

impl RunState for Calls {}

/// Records that a call was delivered or refused, and checks that neither has happened before.
fn settle(request: &str, outcome: &'static str) {
    let earlier = Calls::with(|calls| calls.settled.insert(request.to_owned(), outcome));
    if let Some(earlier) = earlier
        && !Excuse::InsecureRelay.applies_if(Calls::with(|calls| calls.may_repeat))
    {
        report!(NAME, "{request} was {earlier}, and then {outcome}");
    }
}

fn response(request: &str, from: u64, to: u64) -> String {
    format!("member {to} got {request} from member {from}")
}

impl NodeClient {
    /// Starts a new server on one member, and sends it overlapping calls from another member.
    pub(crate) async fn call_member(&self, number: u64, call: Call) {
        let recipient = self.member_after(call.at, call.offset);
        let Some(node) = self.member(call.at).running() else { return };
        let Some(server) = recipient.running() else { return };

        let operation = self.trace_call(call);
        let settings = &self.plan().settings;
        Calls::with(|calls| {
            calls.may_repeat = !settings.encrypted && settings.relays_duplicate > 0
        });

        // The pause lets the server start before the first call.
        recipient.host.spawn(serve(server));
        sleep(Duration::from_millis(1)).await;

        let spawn_call = |position| {
            let request = format!("call {number}.{position} of client {}", self.id());
            madsim::task::spawn_local(send(node.clone(), recipient.node, request))
        };
        for task in (0..call.count).map(spawn_call).collect::<Vec<_>>() {
            task.await.expect("the task runs outside the members");
        }
        self.trace_response(operation, 0);
    }
}

/// Sends one call, and checks its response.
async fn send(node: Node<Register>, to: u64, request: String) {
    match request!(patient node.call(to, Bytes::from(request.clone()), TIMEOUT)).await {
        Ok(actual) => {
            count_event("calls between members");
            let expected = response(&request, node.id(), to);
            ensure(actual == expected, NAME, || {
                format!("the response is \"{}\" instead of \"{expected}\"", actual.escape_ascii())
            });
        }
        Err(RpcError::Refused(_)) => {
            count_event("calls refused");
            settle(&request, "refused");
        }
        // A caller that stops fails its calls before its process has ended.
        Err(_) if node.status_now().stopped.is_some() => {}
        Err(_) => check_unanswered(node.id(), to, TIMEOUT),
    }
}

/// Checks that a call had a cause to get no response within `timeout`.
pub(super) fn check_unanswered(from: u64, to: u64, timeout: Duration) {
    let disturbances = Disturbances::of_run();
    let has_cause = [from, to].into_iter().any(|end| may_time_out(&disturbances, end, timeout));
    ensure(has_cause, EXPECTED_ERRORS, || {
        format!("member {to} did not respond to a call of member {from}, without a cause")
    });
}

/// Responds to calls until another server replaces this one, or the member stops.
async fn serve(node: Node<Register>) {
    let mut calls = request!(patient node.serve_calls()).await;
    while let Some(call) = calls.recv().await {
        let request = String::from_utf8_lossy(&call.request);
        settle(&request, "delivered");
        let response = response(&request, call.id.caller(), node.id());
        request!(patient node.respond_to_call(call.id, response.into())).await;
    }
}
