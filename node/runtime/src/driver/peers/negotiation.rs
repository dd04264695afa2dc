//! Fills and saves the table of capabilities, and refuses outdated members.
//!
//! A member that was absent at the first use of a feature may return with an older build. Once the
//! applied state uses a feature, a peer therefore gets no entries and no snapshot until it has
//! confirmed the feature. An outdated peer gets no Raft messages at all, so it reports that it has
//! no leader. If the feature's first entry reaches such a peer earlier, the peer stops there.

use super::access::PeerAccess;
use crate::cluster::capabilities::{Capabilities, Capability, Survey};
use crate::compat::releases::{AgedConfirmation, decode_capabilities, decode_identity};
use crate::driver::context::Context;
use crate::driver::requests::rpc::CallId;
use crate::health::error_cause::describe_outdated;
use crate::messages::control::{Call, CallNumber, ControlMessage};
use crate::storage::capabilities;
use crate::storage::member_files::Update;
use holm_raft_core::{NodeId, Outbound, bug};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// The bit in a call number that marks a query. The lower bits are the time at which it was sent,
/// so a query needs no timeout, and a response counts however slow the link is.
const QUERY: u64 = 1 << 62;

/// Connects the table of capabilities to the network, the disk and the log output.
#[derive(Default)]
pub(crate) struct Negotiation {
    saved: Vec<AgedConfirmation>,
    /// The members for which the log has a warning, and no all-clear since.
    warned: BTreeSet<NodeId>,
}

impl Negotiation {
    /// Begins with the confirmations that are `saved` on disk.
    pub(crate) fn start(cx: &mut Context, saved: Vec<AgedConfirmation>) -> Self {
        // Peers that connected during a repair of the log cause no further connection event.
        for node in cx.connected_nodes() {
            on_connect(cx, node);
        }
        Self { saved, ..Self::default() }
    }

    /// Repeats the queries for the peers' capabilities, accepts refused peers that were upgraded,
    /// and saves the voters' capabilities if they have changed.
    pub(crate) fn advance(&mut self, cx: &mut Context) {
        send_queries(cx);
        choose_token_format(cx);

        let is_upgraded =
            |id: &NodeId| cx.capabilities.of_peer(*id).is_some_and(|peer| is_sufficient(cx, peer));
        for id in self.warned.extract_if(.., is_upgraded).collect::<Vec<_>>() {
            cx.capabilities.outdated.remove(&id);
            tracing::info!(node = cx.config.node, "member {id} was upgraded, and catches up");
        }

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

    /// Returns whether `outbound` may be sent. A peer whose build lacks a feature that the cluster
    /// uses gets nothing, and is logged once. The core retransmits what is dropped.
    pub(crate) fn allows(&mut self, cx: &mut Context, outbound: &Outbound) -> bool {
        let (to, is_data) = match outbound {
            Outbound::Message(message) => (message.to.node, false),
            Outbound::Entries { to, .. } | Outbound::Snapshot { to, .. } => (to.node, true),
        };

        // The witness receives no commands.
        if cx.raft.configuration().witness().is_some_and(|witness| witness.node == to) {
            return true;
        }

        // Until its capabilities are known, a peer gets only data that every build can apply.
        let Some(peer) = cx.capabilities.of_peer(to) else {
            bug!(UnconfirmedPeerGetsData => return true);
            return !is_data || in_use(cx) == Capabilities::default();
        };
        if is_sufficient(cx, peer) {
            return true;
        }

        // `send_queries` tells a peer that it lacks the state's version. A build that is as new as
        // `MaintenanceCalls` understands that message and stops, so it needs no warning here.
        let stops_itself =
            peer.version < cx.system.version() && peer.includes(Capability::MaintenanceCalls);
        if !stops_itself && cx.capabilities.outdated.insert(to) && self.warned.insert(to) {
            let node = cx.config.node;
            let refusal = describe_outdated();
            tracing::warn!(node, "member {to} is refused: {refusal}");
        }
        false
    }
}

/// Publishes the newest format and state version of session tokens that all members can open.
fn choose_token_format(cx: &Context) {
    if cx.capabilities.own.version == 0 {
        return;
    }

    let configuration = cx.raft.configuration();
    let ids = configuration.members().map(|(member, _)| member.id);
    let peers = ids.filter(|id| *id != cx.me && !configuration.is_witness(*id));
    let builds: Vec<_> = peers.map(|id| cx.capabilities.last_confirmed(id)).collect();
    let is_allowed =
        builds.iter().flatten().all(|build| build.includes(Capability::VersionedTokens));
    cx.system.allows_versioned_tokens.store(is_allowed, Ordering::Relaxed);

    // A member without a configuration does not know its peers.
    let own = if configuration.is_empty() { 0 } else { cx.capabilities.own.version };
    let versions = builds.iter().map(|build| build.map_or(0, |build| build.version));
    cx.system.common_version.store(versions.fold(own, u32::min), Ordering::Relaxed);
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

/// Whether a peer can apply the log. The first condition is the common case, and takes no lock.
fn is_sufficient(cx: &Context, peer: Capabilities) -> bool {
    // The peer only has to support a version, even if it would not upgrade to it automatically.
    let peer = Capabilities { automatic_version: peer.version, ..peer };
    peer.includes(cx.capabilities.own) || peer.includes(in_use(cx))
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
        let is_same_program = cx.capabilities.other_state_machine(node).is_none();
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
    cx.capabilities.confirm(id.member, peer, sent_ms);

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
    let in_use = in_use(cx);
    cx.capabilities.survey(cx.me, cx.raft.configuration(), &links, in_use)
}

/// Returns the capabilities that the applied state and the configuration require.
fn in_use(cx: &Context) -> Capabilities {
    let of_state = cx.system.in_use();
    match cx.raft.configuration().witness() {
        Some(_) => of_state.union(Capability::Witness),
        None => of_state,
    }
}
