//! Decides whether a quorum can rely on a member. Membership changes, the fault tolerance and the
//! redundancy all use [`can_store`], so that they never disagree.

use super::Context;
use holm_raft_core::{MemberId, NodeId, bug};
use holm_transport::{PeerStatus, Reachability};

/// Whether `id` can store entries now: it is [present](is_present), and has announced no problem
/// such as a stalled or full disk. The member may be this one, or the witness.
pub(crate) fn can_store(cx: &Context, peers: &[PeerStatus], id: MemberId) -> bool {
    if !is_present(cx, peers, id) {
        return false;
    }
    bug!(StalledWitnessCounts => if cx.raft.configuration().is_witness(id) { return true });

    // This member judges itself as its peers do, which includes its state machine's problems.
    if id == cx.me { cx.can_follow() } else { cx.raft.can_store(id.node) }
}

/// Whether `id` is this member, or is connected in that incarnation and is not refused.
pub(crate) fn is_present(cx: &Context, peers: &[PeerStatus], id: MemberId) -> bool {
    let is_connected =
        peers.iter().any(|peer| peer.member == Some(id) && peer.reached != Reachability::Not);
    let is_refused =
        cx.raft.rollbacks().any(|(member, _)| member == id) || cx.capabilities.is_refused(id.node);

    id == cx.me || (is_connected && !is_refused)
}

/// Returns the learners that need this member's announcement to judge the fault tolerance.
///
/// A voter without an announcement counts as healthy, so the links to learners stay quiet until its
/// first problem.
pub(crate) fn learners_to_inform(cx: &Context) -> Vec<NodeId> {
    bug!(LearnerMissesFailedDisk => return Vec::new());
    let configuration = cx.raft.configuration();
    if !configuration.is_voter(cx.me) || cx.can_follow() {
        return Vec::new();
    }

    let learners =
        configuration.members().filter(|(_, role)| !role.is_new_voter() && !role.is_old_voter());
    learners.map(|(member, _)| member.id.node).collect()
}
