//! Stops a member whose build is too old for the cluster's state as soon as it connects.
//!
//! The member would also stop when it applies the entry that raised the version. By then, however,
//! a joining member may already have been promoted to a voter.

use super::applier::ApplierHandle;
use super::context::Context;
use crate::cluster::control::ControlMessage;
use crate::config::stop::Stop;
use crate::state::replica::ReplicaError;
use holm_raft_core::NodeId;

/// Tells the peers the cluster's version. At version 0, nothing is sent.
#[derive(Default)]
pub(super) struct StateVersion {
    announced: u32,
}

impl StateVersion {
    pub(super) fn on_connect(cx: &Context, peer: NodeId) {
        let version = cx.system.version();
        if version > 0 {
            cx.send_control(peer, &ControlMessage::Version(version));
        }
    }

    /// Tells all connected peers the version if it has risen. Called on each tick.
    pub(super) fn announce_upgrade(&mut self, cx: &Context) {
        let version = cx.system.version();
        if std::mem::replace(&mut self.announced, version) < version {
            cx.connected_nodes().into_iter().for_each(|peer| Self::on_connect(cx, peer));
        }
    }

    /// Handles the version that a peer has applied.
    pub(super) fn check(version: u32, applier: &ApplierHandle) -> Result<(), Stop> {
        Ok(ReplicaError::check_version(version, applier.supported_version())?)
    }
}
