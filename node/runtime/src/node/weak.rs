//! `WeakNode`, a handle for background tasks of a member.

use super::Node;
use crate::StateMachine;
use crate::driver::DriverRequest;
use tokio::sync::mpsc;

/// A handle that does not keep its member running.
pub(crate) struct WeakNode<S: StateMachine> {
    requests: mpsc::WeakSender<DriverRequest>,
    /// The rest of the handle. Its own channel is closed.
    rest: Node<S>,
}

impl<S: StateMachine> WeakNode<S> {
    pub(crate) fn of(node: &Node<S>) -> Self {
        let (nowhere, _) = mpsc::channel(1);
        let rest = Node { requests: nowhere, ..node.clone() };
        Self { requests: node.requests.downgrade(), rest }
    }

    /// A handle, unless the member has stopped or all other handles were dropped.
    pub(crate) fn upgrade(&self) -> Option<Node<S>> {
        Some(Node { requests: self.requests.upgrade()?, ..self.rest.clone() })
    }
}
