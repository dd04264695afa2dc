//! Fills and saves the table of capabilities, and refuses outdated members.
//!
//! A peer gets no entries, snapshots or proposals until it has confirmed its capabilities on its
//! current connection. It gets no Raft messages at all if its release is too old, or if its build
//! lacks the state's version. A member that was absent when the version was raised may return with
//! such a build. If that entry reaches it before the sender has applied it, the member stops there.

use super::access::PeerAccess;
use crate::cluster::capabilities::{AgedConfirmation, Capability, LEVEL_5, Survey};
use crate::driver::context::Context;
use crate::driver::requests::rpc::CallId;
use crate::health::error_cause::describe_too_old;
use crate::messages::control::{Call, CallNumber, ControlMessage};
use crate::messages::maintenance::{decode_capabilities, decode_identity};
use crate::storage::capabilities;
use crate::storage::member_files::Update;
use holm_raft_core::{Body, MemberRole, Message, NodeId, Outbound, bug};
use std::sync::atomic::Ordering;

/// The bit in a call number that marks a query. The lower bits are the time at which it was sent,
/// so a query needs no timeout, and a response counts however slow the link is.
const QUERY: u64 = 1 << 62;

/// Connects the table of capabilities to the network and the disk.
pub(crate) struct Negotiation {
    saved: Vec<AgedConfirmation>,
}

impl Negotiation {
    /// Begins with the confirmations that are `saved` on disk.
    pub(crate) fn start(cx: &mut Context, saved: Vec<AgedConfirmation>) -> Self {
        // Peers that connected during a repair of the log cause no further connection event.
        for node in cx.connected_nodes() {
            on_connect(cx, node);
        }
        Self { saved }
    }

    /// Repeats the queries for the peers' capabilities, and saves the voters' capabilities if they
    /// have changed.
    pub(crate) fn advance(&mut self, cx: &mut Context) {
        send_queries(cx);
        publish_common_version(cx);

        cx.capabilities.forget_former_members(cx.raft.configuration());
        let voters = if needs_founder_versions(cx) {
            cx.capabilities.of_all()
        } else {
            cx.capabilities.of_voters(cx.raft.configuration(), None)
        };
        if voters != self.saved {
            self.saved.clone_from(&voters);
            cx.files.save(Update::Capabilities(voters));
        }
    }
}

/// Returns whether `outbound` may be sent. The core retransmits what is dropped.
pub(crate) fn allows(cx: &Context, outbound: &Outbound) -> bool {
    let (to, is_data) = match outbound {
        Outbound::Message(Message { to, body, .. }) => (to, matches!(body, Body::Propose { .. })),
        Outbound::Entries { to, .. } | Outbound::Snapshot { to, .. } => (to, true),
    };

    match cx.capabilities.of_peer(to.node) {
        Some(peer) if peer.is_too_old() => false,
        // The witness receives no commands.
        _ if cx.raft.configuration().witness().is_some_and(|it| it.node == to.node) => true,
        // `send_queries` tells a peer that it lacks the version, at which the peer stops. The first
        // condition is the common case, and takes no lock.
        Some(peer) => {
            peer.version >= cx.capabilities.own.version || peer.version >= cx.system.version()
        }
        None => {
            bug!(UnconfirmedPeerGetsData => return true);
            !is_data
        }
    }
}

/// Publishes the newest state version and format of the session tokens that all members can open.
fn publish_common_version(cx: &Context) {
    let configuration = cx.raft.configuration();
    let ids = configuration.members().map(|(member, _)| member.id);
    let peers = ids.filter(|id| *id != cx.me && !configuration.is_witness(*id));

    // A member without a configuration does not know its peers.
    let mut version = if configuration.is_empty() { 0 } else { cx.capabilities.own.version };
    let mut has_older_release = false;
    for id in peers {
        let build = cx.capabilities.last_confirmed(id);
        version = version.min(build.map_or(0, |build| build.version));

        // A restart forgets a learner's build, and an upgrade is a restart. A voter's build is
        // saved, so an unknown voter was never met, and must not keep the tokens unprotected.
        has_older_release |= match build {
            Some(build) => !build.includes(LEVEL_5),
            None => {
                configuration.role(id) == Some(MemberRole::Learner)
                    && !cx.system.in_use().includes(LEVEL_5)
            }
        };
    }

    cx.system.common_version.store(version, Ordering::Relaxed);
    cx.system.has_older_release.store(has_older_release, Ordering::Relaxed);
}

/// Whether this member may form a cluster whose initial state version depends on its peers.
fn needs_founder_versions(cx: &Context) -> bool {
    let is_versioned = !cx.is_witness && cx.capabilities.own.automatic_version > 0;
    is_versioned && !cx.has_cluster()
}

/// Whether the versions of the other founders have yet to become durable.
pub(crate) fn delays_formation(cx: &Context) -> bool {
    needs_founder_versions(cx) && !cx.files.is_saved(capabilities::FILE)
}

/// Whether this member knows enough about the build of `peer` to form a cluster with it.
pub(crate) fn may_form_with(cx: &Context, peer: NodeId) -> bool {
    let is_witness = cx.config.topology.witness().is_some_and(|witness| witness.id == peer.0);
    !needs_founder_versions(cx) || is_witness || cx.capabilities.of_peer(peer).is_some()
}

/// Queries the capabilities of a peer that has just connected.
pub(crate) fn on_connect(cx: &mut Context, node: NodeId) {
    // A witness proposes nothing, and sends no entries.
    if !cx.is_witness {
        cx.capabilities.on_connect(node, cx.env.clock.now());
        send_queries(cx);
    }
}

/// Sends the queries that are due, and the state's version to each peer that lacks it.
fn send_queries(cx: &mut Context) {
    let version = cx.system.version();
    let now = cx.env.clock.now();
    let timeout_ms = cx.election_timeout_ms();

    for node in cx.capabilities.take_due(version, now, timeout_ms) {
        // The call number carries the time of sending, which the response echoes.
        let number = CallNumber { boot: cx.boot_id, number: QUERY | now };
        let is_same_program = cx.capabilities.mismatch(node).is_none();
        let message = match cx.capabilities.of_peer(node) {
            Some(peer) if peer.version < version && is_same_program => {
                ControlMessage::Version(version)
            }
            _ => ControlMessage::Call(number, Call::Capabilities),
        };
        let _ = cx.transport.send_urgent_control(node, message.encode());
    }

    if let Some(due_ms) = cx.capabilities.next_query_ms(version) {
        cx.schedule.wake_after(due_ms.saturating_sub(now));
    }
}

/// Whether `call` is a capability query of this process: its highest set bit is `QUERY`.
pub(crate) fn is_query(cx: &Context, call: CallNumber) -> bool {
    (QUERY..2 * QUERY).contains(&call.number) && call.boot == cx.boot_id
}

/// Records the capabilities and the state machine that a peer states in its response to a query.
pub(crate) fn on_response(cx: &mut Context, access: &PeerAccess, id: CallId, response: &[u8]) {
    // A relay may lose a response, which the simulator can't arrange on a direct link.
    #[cfg(madsim)]
    if holm_raft_core::limit::value("lose-confirmations", 0_u64) > 0 {
        return;
    }

    let (mut peer, voters) = decode_capabilities(response);
    let node = id.member.node;
    // Below the `QUERY` bit, the call number is the time at which the query was sent.
    let sent_ms = id.number.number - QUERY;

    let is_witness = access.is_witness(cx, node);
    if is_witness {
        // A witness runs no state machine, so it counts as supporting every version. It is not
        // trusted to report the capabilities of other voters.
        peer = peer.union(Capability::AutomaticVersion(u32::MAX));
    } else {
        cx.capabilities.merge(&voters, sent_ms);
    }

    let was_too_old = cx.capabilities.is_too_old(node);
    cx.capabilities.confirm(id.member, peer, sent_ms);
    if !was_too_old && cx.capabilities.is_too_old(node) {
        tracing::warn!(node = cx.config.node, "member {node} {}", describe_too_old());
    }

    if let Some(identity) = decode_identity(response).filter(|_| !is_witness) {
        let is_new = cx.capabilities.identity(node).is_none();
        cx.capabilities.set_identity(node, identity, sent_ms);
        if is_new && let Some(mismatch) = cx.capabilities.describe_mismatch(node) {
            tracing::warn!(node = cx.config.node, "member {node} is refused: {mismatch}");
        }
    }
}

/// Returns the members' capabilities as this member knows them.
pub(crate) fn survey(cx: &mut Context) -> Survey {
    let links = cx.transport.link_matrix();
    cx.capabilities.survey(cx.me, cx.raft.configuration(), &links, cx.system.in_use())
}
