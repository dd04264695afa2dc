//! [`AnyNode`], the handle to a member's node in code that works with both state machines.

use super::register::Register;
use super::requests::request;
use crate::node_sim::checkers::system_model::check_change;
use holm_runtime::handle::NodeInternals;
use holm_runtime::members::{Change, MembershipError};
use holm_runtime::store::Store;
use holm_runtime::{Index, Node, Status};
use tokio::sync::watch;

/// A node that replicates either registers or the built-in store. All members of a run have the
/// same variant.
#[derive(Clone)]
pub(crate) enum AnyNode {
    Registers(Node<Register>),
    Store(Node<Store>),
}

/// Evaluates an expression with the `Node` inside an [`AnyNode`]: `with_node!(any, node => …)`.
macro_rules! with_node {
    ($any:expr, $node:ident => $body:expr) => {
        match &$any {
            $crate::node_sim::world::any_node::AnyNode::Registers($node) => $body,
            $crate::node_sim::world::any_node::AnyNode::Store($node) => $body,
        }
    };
}
pub(crate) use with_node;

impl AnyNode {
    pub(crate) fn status(&self) -> watch::Receiver<Status> {
        with_node!(self, node => node.handle().status())
    }

    pub(crate) async fn transfer(&self, to: Option<u64>) -> Result<u64, MembershipError> {
        with_node!(self, node => request!(once node.transfer(to)).await)
    }

    pub(crate) async fn change_members(
        &self,
        change: Change,
        expect: Option<Index>,
    ) -> Result<Index, MembershipError> {
        let result = with_node!(self, node => {
            request!(once node.change_members(change.clone(), expect)).await
        });
        result.inspect(|index| check_change(&change, *index))
    }
}
