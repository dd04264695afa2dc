//! Detects that this member was removed while it was offline.
//!
//! A removed member receives no more entries, and the other members refuse its links. When a member
//! has had no leader for a while, it therefore queries the others as a non-member, and stops if it
//! is no longer in the configuration.
//!
//! The member trusts a response only if the responder is in a configuration that the member knows,
//! has authenticated with its key, and has had the response confirmed by a quorum. The reported
//! configuration must also be newer than the locally committed one, and of the same cluster epoch.
//! The member therefore cannot be stopped by a stale or removed peer, or by a peer that has started
//! a new epoch in a disaster recovery.
//!
//! The witness is not trusted, so it forwards the query to a data member, whose response has a MAC.

use super::access::{PeerAccess, removal_reason};
use super::queries::Queries;
use crate::cluster::member_info::epoch_of;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::messages::endorsement::{Party, shared_secret};
use crate::messages::join_protocol::{
    JoinRequest, Occupant, ResponseKey, consumer_id, decode_occupant, encode, occupant_request,
};
use crate::storage::links::{addresses_from_file, configured_peers};
use holm_raft_core::{Index, MemberId, NodeId};
use holm_transport::{Dial, Epoch, NonMemberResponse, Peer, Reachability, Timing};
use std::collections::BTreeSet;

/// The number of ticks without a leader after which the member starts to query its peers.
const LEADERLESS_TICKS: u64 = 200;
/// The minimum number of ticks between two queries.
const PAUSE_TICKS: u32 = 100;

/// The state of the queries that detect whether this member was removed.
#[derive(Default)]
pub(crate) struct RemovalCheck {
    /// The tick since which no leader is known.
    leaderless_since: Option<u64>,
    /// The tick of the latest query, and the member and address to which it was sent.
    last_query: Option<(u64, (NodeId, String))>,
    /// The number of times that all addresses were queried since a leader was last known.
    rounds: u32,
    /// The encoded request of the latest query.
    request: Vec<u8>,
    queries: Queries,
}

impl RemovalCheck {
    /// While no leader is known, polls the removal query in flight and starts the next one when it
    /// is due. Fails if this member was removed.
    pub(crate) fn advance(&mut self, cx: &Context, access: &PeerAccess) -> Result<(), Stop> {
        // A member without a configuration has not joined yet, and so cannot have been removed.
        let needs_no_check = cx.raft.status_summary().leader.is_some() || !cx.has_cluster();
        if needs_no_check || cx.is_stopping() {
            self.leaderless_since = None;
            self.rounds = 0;
            self.queries = Queries::default();
            return Ok(());
        }

        let leaderless_since = *self.leaderless_since.get_or_insert(cx.ticks());
        for (_, response) in self.queries.collect(cx, cx.config.tick * PAUSE_TICKS) {
            on_removal_response(cx, access, &self.request, response)?;
        }
        if self.queries.is_in_flight() {
            return Ok(());
        }

        let pause_ticks = u64::from(PAUSE_TICKS);
        let pause_end = self.last_query.as_ref().map_or(0, |(sent_at, _)| sent_at + pause_ticks);
        if cx.schedule.has_reached(pause_end.max(leaderless_since + LEADERLESS_TICKS)) {
            self.send_removal_query(cx, access);
        }
        Ok(())
    }

    /// Asks one disconnected member, in a background task, whether this member is still in the
    /// configuration. Successive calls cycle through the addresses of the members that this member
    /// may dial. Connected members are skipped, because they evidently still accept this member.
    fn send_removal_query(&mut self, cx: &Context, access: &PeerAccess) {
        let Ok(configured) = configured_peers(&cx.config, cx.raft.configuration()) else {
            return;
        };

        let targets = disconnected_addresses(cx, &configured);
        let previous = self.last_query.as_ref().map(|(_, target)| target);
        let next = targets.iter().find(|target| Some(*target) > previous).or(targets.first());
        let Some((node, address)) = next.cloned() else { return };

        // Earlier rounds may have failed because a link or the name lookup is slow.
        let timing = Timing::default().after_failures(self.rounds);
        if next == targets.last() {
            self.rounds = self.rounds.saturating_add(1);
        }

        // The request asks which incarnation occupies this member's id in the configuration. A
        // witness is not trusted to answer, so it relays the request to a data member.
        let request = if access.is_witness(cx, node) {
            let responders = data_members(cx, access).map(|party| party.node).collect();
            let nonce = [cx.env.entropy.draw(), cx.env.entropy.draw()];
            encode(&JoinRequest::RelayedOccupant { responders, nonce })
        } else {
            occupant_request()
        };
        self.request.clone_from(&request);
        self.last_query = Some((cx.ticks(), (node, address.clone())));
        self.queries.send(cx, address, request, timing);

        // An address whose pause lasts gets no query, whose end would wake the driver.
        cx.schedule.wake_at(cx.ticks() + u64::from(PAUSE_TICKS));
    }
}

/// Returns the addresses of the `configured` peers that are disconnected and that this member may
/// dial. A peer may have two: one in the replicated configuration, and one in the topology file.
fn disconnected_addresses(cx: &Context, configured: &[Peer]) -> BTreeSet<(NodeId, String)> {
    let statuses = cx.transport.peers();
    let is_connected = |node: NodeId| {
        statuses.iter().any(|peer| peer.node == node && peer.reached != Reachability::Not)
    };
    let is_candidate = |peer: &&Peer| peer.dial == Dial::Dial && !is_connected(peer.node);

    let file_addresses = addresses_from_file(&cx.config);
    let targets = configured.iter().filter(is_candidate).flat_map(|peer| {
        let addresses = peer.address.iter().chain(file_addresses.get(&peer.node));
        addresses.map(|address| (peer.node, address.clone()))
    });
    targets.collect()
}

/// Returns the other data members of the newest configuration.
fn data_members(cx: &Context, access: &PeerAccess) -> impl Iterator<Item = Party> {
    let members = cx.raft.configuration().members().map(|(member, _)| member);
    members
        .filter(|member| member.id != cx.me && !access.is_witness(cx, member.id.node))
        .filter_map(Party::from_member)
}

/// Handles a peer's response to the query whether this member is still in the configuration. Fails
/// if a known peer reports a newer committed configuration, of the same cluster epoch, that lacks
/// this member.
fn on_removal_response(
    cx: &Context,
    access: &PeerAccess,
    request: &[u8],
    response: NonMemberResponse,
) -> Result<(), Stop> {
    let node = cx.config.node;
    let NonMemberResponse { by: responder, key, answer: response } = response;

    // A witness only forwards the response of a data member, whose MAC must then be valid.
    let is_trusted =
        access.is_known_peer(responder.node, key) && !access.is_witness(cx, responder.node);
    let verify = |author: Party| {
        let pair = cx.key_pair()?;
        let secret = shared_secret(pair, author.key)?;
        let me = consumer_id(cx.me, Some(pair.public()));
        decode_occupant(&ResponseKey::new(&secret, me, request).verify(&response)?)
    };

    // The occupant is the incarnation, if any, that holds this member's id in the peer's
    // configuration.
    let occupant = if is_trusted {
        decode_occupant(&response)
    } else {
        data_members(cx, access).find_map(verify)
    };
    let Some(occupant) = occupant else {
        tracing::debug!(node, by = %responder, "the removal query was inconclusive");
        return Ok(());
    };

    let (committed, _) = cx.committed_configuration();
    let epoch = epoch_of(cx.raft.configuration());
    match evaluate_removal(cx.me, epoch, committed, occupant) {
        Some(stop) => Err(stop),
        None => Ok(()),
    }
}

/// Returns the reason to stop if a peer's report shows that `me` was removed or replaced.
/// `committed` is the index of the newest committed configuration in the local log, whose epoch is
/// `epoch`. `occupant` names the incarnation that holds the node id in the peer's configuration.
fn evaluate_removal(
    me: MemberId,
    epoch: Epoch,
    committed: Index,
    occupant: Occupant,
) -> Option<Stop> {
    let holder = occupant.holder(me.node);
    let is_newer = epoch == occupant.epoch() && committed < Index(occupant.index);
    (is_newer && holder != Some(me)).then(|| removal_reason(me, holder, Index(occupant.index)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::Incarnation;

    #[test]
    fn only_newer_same_epoch_config_stops_member() {
        let me = MemberId::new(NodeId(3), Incarnation(7));
        let committed = Index(5);
        let stop_message = |index, epoch, holder| {
            let stop =
                evaluate_removal(me, Epoch::FIRST, committed, Occupant::new(index, epoch, holder));
            stop.map(|stop| stop.to_string())
        };
        for (index, epoch, holder) in [
            (5, Epoch::FIRST, None),
            (4, Epoch::FIRST, Some(8)),
            (9, Epoch::FIRST, Some(7)),
            (9, Epoch(1 << 48), None),
            (9, Epoch::UNASSIGNED, None),
        ] {
            assert_eq!(stop_message(index, epoch, holder), None, "{index} of {epoch}, {holder:?}");
        }
        let removed = stop_message(6, Epoch::FIRST, None).expect("the member must stop");
        assert!(removed.contains("not among the members set at index 6"), "{removed}");
        let replaced = stop_message(6, Epoch::FIRST, Some(8)).expect("the member must stop");
        assert!(replaced.contains("3#8 has replaced it"), "{replaced}");
    }
}
