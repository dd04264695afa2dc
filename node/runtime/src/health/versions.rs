//! The members' builds, and the versions of the state that they support.

use crate::cluster::capabilities::{Capabilities, MemberSupport, Presence};
use serde::{Deserialize, Serialize};

/// The result of [`Node::versions`](crate::Node::versions).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Versions {
    /// The cluster's [version](crate::Node::version) of the state, as this member has applied it.
    pub state_version: u32,
    /// The members, in the order of their ids.
    pub members: Vec<MemberVersion>,
}

/// The build of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberVersion {
    /// The member's id.
    pub node: u64,
    /// The [name of the build](crate::NodeBuilder::build_name) and the version of Holm. `None` if
    /// the member did not respond.
    pub build: Option<String>,
    /// The [`STATE_VERSION`](crate::StateMachine::STATE_VERSION) that the member last confirmed.
    /// `None` if that is unknown, and for a witness.
    pub supported_state_version: Option<u32>,
    /// The reason why this member holds back a version that some member supports, as
    /// `problem; hint`.
    pub holds_back: Option<String>,
}

impl MemberVersion {
    /// Describes a member of a cluster whose state could rise to the version `upgrade`.
    pub(crate) fn new(member: &MemberSupport, upgrade: Option<u32>) -> Self {
        let MemberSupport { node, presence, capabilities, .. } = *member;

        // Capabilities remain from an earlier connection, and are empty if there was none.
        let is_known = presence == Presence::Confirmed || capabilities != Capabilities::default();

        let holds_back = upgrade.and_then(|version| {
            let reason = match presence {
                Presence::Offline => "it is not connected; start it with the new build",
                Presence::Pending => return None,
                _ if capabilities.version < version => "its build is too old; upgrade it",
                _ if capabilities.automatic_version >= version => return None,
                _ => "it does not upgrade automatically; call `Node::raise_version`",
            };
            Some(format!("member {node} holds back state version {version}: {reason}"))
        });

        let supported_state_version = is_known.then_some(capabilities.version);
        Self { node, build: None, supported_state_version, holds_back }
    }
}
