//! Checks that no fault makes a member report a separate cluster that never existed.

use crate::node_sim::context::findings::ensure;
use holm_runtime::handle::NodeInternals;
use holm_runtime::{Node, StateMachine};
use std::collections::BTreeSet;

pub(crate) const NAME: &str = "separate clusters are reported";

/// The internal epochs that members have had during the run.
#[derive(Default)]
pub(crate) struct Histories(BTreeSet<u64>);

impl Histories {
    pub(crate) fn record<S: StateMachine>(&mut self, node: &Node<S>) {
        self.0.extend(node.handle().system().history());
    }

    /// Checks a member's report. All running members must have been recorded.
    pub(crate) fn check<S: StateMachine>(&self, node: &Node<S>) {
        let reported = node.handle().cluster_count();
        let existing = self.0.len().max(1);
        ensure(reported <= existing, NAME, || {
            format!("member {} reports {reported} clusters, but there were {existing}", node.id())
        });
    }
}
