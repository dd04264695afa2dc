//! The process of a machine that runs apart from the cluster, during a `split`. Its log is no part
//! of the cluster's history, so the checkers of that history don't see it.

use super::any_node::{AnyNode, with_node};
use super::database::CRASH;
use super::host::Exit;
use super::member::MemberState;
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::uses_store;
use crate::node_sim::context::findings::report;
use crate::node_sim::schedule::SplitCause;
use holm_runtime::store::Store;
use holm_runtime::{Node, OpenError, Start, StateMachine};
use std::collections::BTreeMap;

#[derive(Default)]
struct Machines(BTreeMap<u64, Machine>);

impl RunState for Machines {}

struct Machine {
    cause: SplitCause,
    node: Option<AnyNode>,
}

/// Makes the next processes of a stopped machine run apart from the cluster.
pub(crate) fn begin(member: u64, cause: SplitCause) {
    Machines::with(|Machines(machines)| machines.insert(member, Machine { cause, node: None }));
}

pub(crate) fn end(member: u64) {
    Machines::with(|Machines(machines)| machines.remove(&member));
}

pub(crate) fn is_separate(member: u64) -> bool {
    Machines::with(|Machines(machines)| machines.contains_key(&member))
}

/// Returns the node that runs apart from the cluster on a machine, if any.
pub(crate) fn node(member: u64) -> Option<AnyNode> {
    Machines::with(|Machines(machines)| machines.get(&member)?.node.clone())
}

/// Runs the node until the machine is stopped.
pub(super) async fn serve(state: &MemberState) -> Exit {
    let id = state.node;
    let cause = Machines::with(|Machines(machines)| machines[&id].cause);
    let opened = if uses_store() {
        open(state, cause, Store::default()).await.map(AnyNode::Store)
    } else {
        open(state, cause, state.database.open()).await.map(AnyNode::Registers)
    };

    let reason = match opened {
        Ok(node) => {
            Machines::with(|Machines(machines)| {
                machines.insert(id, Machine { cause, node: Some(node.clone()) })
            });
            with_node!(node, node => node.stopped().await).to_string()
        }
        Err(error) => error.to_string(),
    };

    if !reason.contains(CRASH) {
        report!("no member stops by itself", "the separate member {id} stopped: {reason}");
    }
    state.host.disk().kill();
    state.restart_later()
}

/// Opens a node like `holm serve --bootstrap-if-empty`.
async fn open<S: StateMachine>(
    state: &MemberState,
    cause: SplitCause,
    initial: S,
) -> Result<Node<S>, OpenError> {
    let config = match cause {
        SplitCause::StaleTopology => state.join_config(),
        SplitCause::Restore => state.config(Start::Join),
    };
    let builder = Node::builder(config).environment(state.env()).upgrade_automatically(false);
    builder.form_if_new(true).join_if_formed(true).open(initial).await
}
