//! What the operator wants of a member whose storage belongs to no cluster.

use super::formation::Setup;
use crate::cluster::members::StorageKind;
use crate::driver::context::start_policy::StartMode;
use crate::messages::origin::Fingerprint;
use holm_raft_core::NodeId;

/// The options and the files that express the intent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instructions {
    pub(super) mode: StartMode,
    pub(super) join_if_formed: bool,
    pub(super) backup: Option<Fingerprint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Intent {
    /// Wait to be added to an existing cluster.
    Join,
    /// Form a cluster with the other members of the topology.
    Form {
        /// The staged backup, or `None` for an empty cluster.
        backup: Option<Fingerprint>,
        /// Whether the member lacks the mark, without which it must not take part.
        awaits_mark: bool,
        /// Whether the member first listens for an existing cluster.
        listens: bool,
        /// Whether the member waits to be added, instead of stopping, if the cluster exists.
        may_join: bool,
        /// A member that has called from an existing cluster in an earlier run.
        known_cluster: Option<NodeId>,
    },
}

impl Intent {
    pub(super) fn new(
        instructions: Instructions,
        setup: &Setup<'_>,
        known_cluster: Option<NodeId>,
    ) -> Self {
        let Instructions { mode, join_if_formed, backup } = instructions;
        if mode == StartMode::Join && backup.is_none() {
            return Self::Join;
        }

        // A staged backup takes the place of the mark.
        let awaits_mark = mode == StartMode::OnceMarked && backup.is_none();

        // A member that has lost its disk may have staged the backup again.
        let may_join = join_if_formed || awaits_mark || backup.is_some();

        // A sole founder has no peer whose absence would prevent a second cluster.
        let is_sole_founder =
            setup.topology.members.len() == 1 && setup.storage == StorageKind::Disk;
        let may_be_wiped = may_join || (mode == StartMode::IfNew && is_sole_founder);
        let own_entry = setup.topology.member(setup.me.node.0);
        let listens = may_be_wiped && own_entry.is_some_and(|entry| entry.address.is_some());

        // With an explicit bootstrap, the operator states that the earlier cluster is gone.
        let known_cluster = known_cluster.filter(|_| mode != StartMode::Bootstrap);
        Self::Form { backup, awaits_mark, listens, may_join, known_cluster }
    }
}
