//! Refuses a learner whose binary is too old for the replicated state.
//!
//! The first use of a store extension does not wait for learners that are offline. Such a learner
//! would stop at the extension's entries when it returns, and version 0.1.0 would even misread a
//! snapshot. The leader therefore sends a learner no entries and no snapshot until the learner has
//! reported its newest extension. A learner that is too old gets no messages at all, so it reports
//! that it has no leader.

use super::context::Context;
use super::rpc::{Rpc, RpcCaller};
use crate::cluster::control::{Call, CallError};
use crate::cluster::status::OUTDATED;
use bytes::Bytes;
use holm_raft_core::{MemberRole, NodeId, Outbound};
use holm_state::extension::Extension;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

/// The timeout of the status request, in milliseconds. A disconnection ends the request earlier.
const RESPONSE_TIMEOUT_MS: u64 = 10_000;

/// What the leader knows about the versions of the connected learners.
#[derive(Default)]
pub(super) struct ExtensionCheck {
    learners: BTreeMap<NodeId, Version>,
    /// The learners for which the log has a warning, and no all-clear since.
    warned: BTreeSet<NodeId>,
}

enum Version {
    Requested(oneshot::Receiver<Result<Bytes, CallError>>),
    Known(Extension),
}

impl ExtensionCheck {
    /// Returns whether `outbound` may be sent. The core retransmits what is dropped.
    pub(super) fn allows(&mut self, cx: &mut Context, rpc: &mut Rpc, outbound: &Outbound) -> bool {
        let (to, is_data) = match outbound {
            Outbound::Message(message) => (message.to, false),
            Outbound::Entries { to, .. } | Outbound::Snapshot { to, .. } => (*to, true),
        };
        let role = cx.raft.configuration().role(to);
        if !matches!(role, Some(MemberRole::Learner | MemberRole::Joining)) {
            return true;
        }
        let mut required = cx.system.extension.load(Ordering::Relaxed);
        // Older versions can't decode a configuration with a witness, or a batch.
        if cx.raft.configuration().witness().is_some() || cx.system.has_batches() {
            required = required.max(Extension::NEWEST as u8);
        }
        if required == 0 {
            return true;
        }
        if let Some(supported) = self.poll(to.node) {
            let is_sufficient = supported as u8 >= required;
            if is_sufficient {
                self.on_accepted(cx, to.node);
            } else {
                self.on_refused(cx, to.node);
            }
            return is_sufficient;
        }
        if is_data && !self.learners.contains_key(&to.node) {
            let (reply, response) = oneshot::channel();
            let deadline = cx.env.clock.now() + RESPONSE_TIMEOUT_MS;
            rpc.call(cx, to.node, Call::Status, deadline, RpcCaller::Member(reply));
            self.learners.insert(to.node, Version::Requested(response));
        }
        !is_data
    }

    /// Returns the newest extension of a learner, if known. Forgets a request that has failed.
    fn poll(&mut self, node: NodeId) -> Option<Extension> {
        let response = match self.learners.get_mut(&node)? {
            Version::Known(supported) => return Some(*supported),
            Version::Requested(response) => response.try_recv(),
        };
        match response {
            Ok(Ok(status)) => {
                let supported = crate::cluster::status::extension_from_status(&status);
                self.learners.insert(node, Version::Known(supported));
                return Some(supported);
            }
            Err(TryRecvError::Empty) => {}
            Ok(Err(_)) | Err(TryRecvError::Closed) => drop(self.learners.remove(&node)),
        }
        None
    }

    /// Forgets the version of a disconnected member, which may restart with another binary.
    pub(super) fn on_disconnect(&mut self, cx: &mut Context, node: NodeId) {
        self.learners.remove(&node);
        cx.outdated_learners.remove(&node);
    }

    fn on_refused(&mut self, cx: &mut Context, learner: NodeId) {
        cx.outdated_learners.insert(learner);
        if self.warned.insert(learner) {
            tracing::warn!(node = cx.config.node, "member {learner} is refused: {OUTDATED}");
        }
    }

    fn on_accepted(&mut self, cx: &mut Context, learner: NodeId) {
        cx.outdated_learners.remove(&learner);
        if self.warned.remove(&learner) {
            tracing::info!(node = cx.config.node, "member {learner} was upgraded, and catches up");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::members::Change;
    use crate::cluster::status::Status;
    use crate::config::Config;
    use crate::handle::Node;
    use holm_store::store::{Command, Store};
    use std::time::Duration;

    #[tokio::test]
    async fn old_learner_gets_no_entries() {
        let (mut nodes, timeout) = (Vec::new(), Duration::from_secs(60));
        for mut config in Config::local_cluster(2).await.unwrap() {
            config.request_timeout = timeout;
            nodes.push(Node::open(config, Store::default()).await.unwrap());
        }
        let (leader, learner) = (&nodes[0], &nodes[1]);
        leader.members().await.unwrap();
        leader.change_members(Change::Demote { node: 2 }, None).await.unwrap();
        let put = |key: &str| Command::Put { key: key.into(), value: "1".into(), expect: None };
        learner.client().propose(put("before")).await.unwrap();
        while leader.members().await.unwrap().members[1].standing != MemberRole::Learner.into() {}

        // The leader now acts like a later version, whose state needs a further extension.
        leader.system.extension.store(Extension::NEWEST as u8 + 1, Ordering::Relaxed);
        let index = leader.propose(put("after")).await.unwrap().index;
        let (mut status, mut own_status) = (leader.status(), learner.status());
        let is_refused = |it: &Status| it.members[1].last_error.as_deref() == Some(OUTDATED);
        tokio::time::timeout(timeout, status.wait_for(is_refused)).await.unwrap().unwrap();
        let leaderless = own_status.wait_for(|status| status.leader.is_none());
        let last = tokio::time::timeout(timeout, leaderless).await.unwrap().unwrap().last;
        assert!(last < index.0, "the learner has received entry {index}");

        leader.system.extension.store(Extension::NEWEST as u8, Ordering::Relaxed);
        assert_eq!(learner.read(|store| store.key("after").is_some()).await, Ok(true));
    }
}
