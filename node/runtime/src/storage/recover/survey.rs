//! Checks before a disaster recovery whether the cluster could still elect a leader, and whether
//! another member has a newer log.

use super::{RecoverError, other_clusters};
use crate::cluster::member_info::epoch_of;
use crate::config::Config;
use crate::config::environment::Environment;
use crate::config::time::deadline_after;
use crate::messages::control::{Call, CallNumber, ControlMessage};
use crate::storage::island::publish_island_addresses;
use crate::storage::links::{addresses_from_file, configured_peers, transport_config};
use crate::storage::open::OpenError;
use bytes::Bytes;
use holm_raft_core::quorum::{Tally, tally};
use holm_raft_core::{Configuration, EntryId, MemberId};
use holm_transport::{Dial, EpochMismatch, Inbound, Peer, Proxy, Transport};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep_until;

/// The reachable members, each with the last entry of its log once that is known.
pub(super) type Reached = BTreeMap<MemberId, Option<EntryId>>;

/// Whether the `available` members form a quorum of the configuration.
pub(super) fn is_quorum(configuration: &Configuration, available: &BTreeSet<MemberId>) -> bool {
    let votes = configuration.voters().map(|voter| (voter.id.node, available.contains(&voter.id)));
    tally(configuration, &votes.collect()) == Tally::Won
}

/// Connects to the other members without sending Raft messages, and returns those that it has
/// reached, even briefly. `own_last` is the last entry of this member, or `None` if this member
/// can't help to elect a leader. Returns as soon as the members form a quorum, or after `timeout`.
/// Fails if a member of another cluster of this name has connected, or if the proxy has failed.
pub(super) async fn reach_members(
    config: &mut Config,
    env: &Environment,
    me: MemberId,
    own_last: Option<EntryId>,
    configuration: &Configuration,
    timeout: Duration,
) -> Result<Reached, RecoverError> {
    // `reached` maps each reachable member to the last entry of its log, once that is known.
    let mut reached = Reached::new();
    if own_last.is_some() {
        reached.insert(me, own_last);
    }
    let has_quorum =
        |reached: &Reached| is_quorum(configuration, &available(configuration, reached));
    if has_quorum(&reached) {
        return Ok(reached);
    }

    let peers = configured_peers(config, configuration)?;
    let mut responders = other_clusters::search(config, env, me, epoch_of(configuration), &peers);
    publish_island_addresses(config, env, [configuration]);
    let transport_settings =
        transport_config(config, env, me, epoch_of(configuration), peers.clone()).await?;
    let (transport, mut inbound) = Transport::start(transport_settings).map_err(OpenError::from)?;
    transport.set_fallback_addresses(addresses_from_file(config));

    let deadline = deadline_after(timeout);
    while !has_quorum(&reached) {
        let event = tokio::select! {
            biased;
            next = inbound.recv() => next,
            () = sleep_until(deadline) => None,
        };
        match event {
            Some(Inbound::Up { peer }) => {
                reached.entry(peer).or_default();

                // The last entries show whether the witness would vote, and whose log is newest.
                // A failed send counts as a missing response.
                let request = ControlMessage::Call(CallNumber::default(), Call::LastEntry);
                let _ = transport.send_control(peer.node, request.encode());
            }
            // A note is a control message.
            Some(Inbound::Note { from, note }) => {
                if let Some(last) = reached.get_mut(&from) {
                    *last = last_entry(note).or(*last);
                }
            }
            // A member whose link has failed may still run, and have the newest log.
            Some(Inbound::Down { .. } | Inbound::Message(_)) => {}
            None => break,
        }
    }

    let mismatches = transport.take_epoch_mismatches();
    transport.shutdown().await;

    // A second recovery would put a second cluster beside the first. A member that can't be dialled
    // shows its cluster when it dials this one.
    let caller = mismatches.into_iter().find(|(_, kind)| *kind == EpochMismatch::OtherCluster);
    let other = responders.try_recv().ok().or(caller.map(|(node, _)| node));
    if let Some(node) = other.filter(|_| !has_quorum(&reached)) {
        return Err(RecoverError::OtherCluster { node: node.0 });
    }

    if !has_quorum(&reached) {
        let missing = configuration.voters().filter(|voter| !reached.contains_key(&voter.id));
        let missing: Vec<_> = missing.map(|voter| voter.id.node).collect();
        let peers = peers.iter().filter(|peer| missing.contains(&peer.node));
        check_proxy(env, peers.collect(), timeout).await?;
    }
    Ok(reached)
}

/// Fails unless the proxy reports that it can't reach `peers`. They would otherwise only seem lost.
async fn check_proxy(
    env: &Environment,
    peers: Vec<&Peer>,
    timeout: Duration,
) -> Result<(), RecoverError> {
    for peer in peers.into_iter().filter(|peer| peer.dial == Dial::Dial) {
        let Some(address) = &peer.address else { continue };
        let Some(proxy) = env.network.proxy_for(address) else { continue };

        let problem = match tokio::time::timeout(timeout, env.network.dial(address)).await {
            Err(_) => format!("the proxy {proxy} has not responded within {timeout:?}"),
            Ok(Err(error)) if Proxy::has_blocked(&error) => error.to_string(),
            Ok(_) => continue,
        };
        return Err(RecoverError::Proxy { node: peer.node.0, problem });
    }
    Ok(())
}

/// Returns the `reached` members, with the witness only if a data voter's log is at least as
/// up to date as the witness's log. Entry ids are ordered by term first, as in an election.
pub(super) fn available(configuration: &Configuration, reached: &Reached) -> BTreeSet<MemberId> {
    let latest = data_voters(configuration, reached).filter_map(|(last, _)| last).max();

    let would_vote = |(id, last): &(&MemberId, &Option<EntryId>)| {
        !configuration.is_witness(**id) || (last.is_some() && **last <= latest)
    };
    reached.iter().filter(would_vote).map(|(id, _)| *id).collect()
}

/// Fails unless all `reached` data voters have reported logs that are no newer than `own_last`. A
/// newer log may hold acknowledged writes, which need not be lost.
pub(super) fn check_no_newer_log(
    configuration: &Configuration,
    reached: &Reached,
    own_last: EntryId,
) -> Result<(), RecoverError> {
    // Until all have responded, the newest log is unknown.
    if let Some((_, node)) = data_voters(configuration, reached).find(|(last, _)| last.is_none()) {
        return Err(RecoverError::NoResponse { node });
    }

    match data_voters(configuration, reached).max() {
        Some((Some(newest), node)) if newest > own_last => Err(RecoverError::NewerLog { node }),
        _ => Ok(()),
    }
}

/// Returns the last entry, if known, and the id of each `reached` data voter.
fn data_voters(
    configuration: &Configuration,
    reached: &Reached,
) -> impl Iterator<Item = (Option<EntryId>, u64)> {
    let is_data_voter = |id: MemberId| configuration.is_voter(id) && !configuration.is_witness(id);
    reached.iter().filter(move |(id, _)| is_data_voter(**id)).map(|(id, last)| (*last, id.node.0))
}

/// Returns the sender's last entry if `message` is a response.
fn last_entry(message: Bytes) -> Option<EntryId> {
    let Ok(ControlMessage::Response(_, response)) = ControlMessage::decode(message) else {
        return None;
    };
    response.into_last_entry()
}
