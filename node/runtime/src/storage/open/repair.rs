//! Repairs corrupt log entries in place before the member starts, by fetching them from peers. The
//! member accepts only entries that are proven identical to the lost ones, or that the current
//! leader reports as committed. Until the repair ends, the member neither votes nor acknowledges
//! entries.

use super::OpenError;
use super::corruption::is_own_log;
use crate::config::Config;
use crate::config::environment::Environment;
use crate::messages::control::{ControlMessage, RepairOffer};
use crate::storage::island::publish_island_addresses;
use crate::storage::links::{
    Links, addresses_from_file, configured_peers, peers_from_file, transport_config,
};
use holm_raft_core::{Backoff, Configuration, Entry, EntryId, Index, MemberId, NodeId, bug};
use holm_transport::{Epoch, Inbound, Peer, Transport};
use holm_wal::{Disk, Error, Proof, Repair, Wal};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The shortest interval at which repair requests are repeated.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of entry bytes that are buffered from one peer.
const OFFERED_BYTES_MAX: u64 = 256 << 20;

/// Whether the peers have supplied the corrupt entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repaired {
    Yes,
    /// A peer cannot supply the corrupt entries, but can replace the entire rest of the log.
    No,
}

/// Fetches corrupt entries from peers. The transport is started on first use.
#[derive(Default)]
pub(super) struct PeerRepair {
    links: Option<Links>,
}

impl PeerRepair {
    /// Whether peers could repair the log in place: the first corrupt range of the log contains
    /// only entries, the log belongs to this member, and other members are known. No member offers
    /// entries to a witness.
    pub(super) fn is_possible(
        config: &Config,
        env: &Environment,
        configuration: &Configuration,
    ) -> bool {
        let corruption = Wal::plan_repair(&*env.disk).ok().flatten();
        corruption.is_some_and(|corruption| is_own_log(config, corruption.identity()))
            && !known_peers(config, configuration).is_empty()
            && !config.is_witness()
    }

    /// Replaces the first range of corrupt log entries with copies from a peer, and waits for as
    /// long as that takes. `last` is the log's last entry before the corruption, if known.
    /// `configuration` is the newest intact one.
    ///
    /// Returns `Repaired::No` if a peer cannot supply the range but has a log that is at least as
    /// up to date as `last`. Normal replication can then replace the rest of the log.
    pub(super) async fn repair(
        &mut self,
        config: &mut Config,
        env: &Environment,
        last: Option<EntryId>,
        configuration: &Configuration,
    ) -> Result<Repaired, OpenError> {
        // `plan_repair` finds the first corrupt range, or returns `None` if the log is intact.
        let Some(corruption) = Wal::plan_repair(&*env.disk)? else { return Ok(Repaired::Yes) };
        let member = corruption.identity().member;
        let missing = corruption.missing();
        drop(corruption);

        let peers = known_peers(config, configuration);
        let mut nodes: Vec<NodeId> = peers.iter().map(|peer| peer.node).collect();
        // The witness's entries have the right ids, but no commands.
        let mut witnesses = [
            config.topology.witness().map(|witness| NodeId(witness.id)),
            configuration.witness().map(|witness| witness.node),
        ];
        bug!(WitnessOffersRepairs => witnesses = [None; 2]);
        nodes.retain(|node| !witnesses.contains(&Some(*node)));

        let links = match &mut self.links {
            Some(links) => links,
            None => {
                // The cluster's epoch cannot be read from a corrupt log, so connect without one.
                // This is safe, because offered entries are verified before they are written.
                publish_island_addresses(config, env, [configuration]);
                let settings =
                    transport_config(config, env, member, Epoch::UNASSIGNED, peers).await?;
                let (transport, inbound) = Transport::start(settings)?;
                transport.set_fallback_addresses(addresses_from_file(config));
                self.links.insert((transport, inbound))
            }
        };

        let node = config.node;
        tracing::warn!(
            node,
            first = missing.start().0,
            last = missing.end().0,
            "requesting the corrupt entries from the other members"
        );
        fetch_missing_entries(node, &nodes, missing, last, links, &*env.disk).await
    }

    pub(super) fn into_links(self) -> Option<Links> {
        self.links
    }
}

/// Returns the other members of the newest intact configuration and of the topology file. Either
/// may be outdated: the file lacks the members that joined later, and the configuration those that
/// the corrupt entries added.
fn known_peers(config: &Config, configuration: &Configuration) -> Vec<Peer> {
    let mut peers = configured_peers(config, configuration).unwrap_or_default();
    for listed in peers_from_file(config) {
        let is_same = |peer: &Peer| {
            peer.node == listed.node || (peer.key.is_some() && peer.key == listed.key)
        };
        if !peers.iter().any(is_same) {
            peers.push(listed);
        }
    }
    peers
}

/// The consecutive entries that one peer has offered so far.
struct OfferedEntries {
    committed: bool,
    before: EntryId,
    entries: Vec<Entry>,
    bytes: u64,
}

/// Requests the `missing` (corrupt) entries from the peers `nodes` repeatedly, and writes them to
/// the log once one peer's offer is complete and verified. `last` is the local log's last entry
/// before the corruption, if known. Returns `Repaired::No` if the entries cannot be repaired in
/// place but a peer can replace the rest of the log.
async fn fetch_missing_entries(
    node: u64,
    nodes: &[NodeId],
    missing: RangeInclusive<Index>,
    last: Option<EntryId>,
    links: &mut Links,
    disk: &dyn Disk,
) -> Result<Repaired, OpenError> {
    let (transport, inbound) = links;
    let mut backoff = Backoff::NEW;
    let mut request_at = Instant::now();
    let mut offers: BTreeMap<MemberId, OfferedEntries> = BTreeMap::new();
    let mut peers_without_entries = BTreeSet::new();

    loop {
        let event = tokio::select! {
            biased;
            event = inbound.recv() => event,
            () = sleep_until(request_at) => {
                request_entries(transport, nodes, &offers, &missing);
                request_at = Instant::now() + backoff.next_pause(REQUEST_INTERVAL);
                continue;
            }
        };

        // A new peer may have the entries, and one that has offered a part has more.
        if matches!(event, Some(Inbound::Up { .. })) || !offers.is_empty() {
            backoff = Backoff::NEW;
            request_at = request_at.min(Instant::now() + REQUEST_INTERVAL);
        }

        // A note is a control message.
        let Some(Inbound::Note { from, note: message }) = event else { continue };
        if !nodes.contains(&from.node) {
            continue;
        }
        // Other control messages are meant for running members.
        let Ok(ControlMessage::RepairOffer(offer)) = ControlMessage::decode(message) else {
            continue;
        };

        // In an empty offer, `before` is the last entry of the peer's log. A peer whose log is at
        // least as up to date as the local one was can replace the rest by normal replication.
        if offer.entries.is_empty() && last.is_some_and(|last| offer.before >= last) {
            return Ok(Repaired::No);
        }
        if offer.entries.is_empty() && peers_without_entries.insert(from) {
            tracing::warn!(
                node,
                "member {} does not have the corrupt entries, or has compacted them away; start \
                 all members",
                from.node
            );
        }

        if !accumulate_offer(&mut offers, from, offer, &missing) {
            continue;
        }
        let offered = offers.remove(&from).expect("the offer was just stored");
        if try_write_offer(&offered, disk)? {
            let entries = offered.entries.len();
            tracing::info!(
                node,
                from = from.node.0,
                entries,
                "repaired the log with the offered entries"
            );
            return Ok(Repaired::Yes);
        }

        let from = from.node.0;
        tracing::warn!(node, from, "the offered entries could not be verified as the missing ones");
        // The offered entries do not fit the local log. If they are marked as committed, their
        // sender is the leader, so give up the repair: normal replication will replace the rest of
        // the log.
        if offered.committed && last.is_some() {
            return Ok(Repaired::No);
        }
    }
}

/// Asks each of the peers `nodes` for the `missing` entries that it has not offered yet.
fn request_entries(
    transport: &Transport,
    nodes: &[NodeId],
    offers: &BTreeMap<MemberId, OfferedEntries>,
    missing: &RangeInclusive<Index>,
) {
    for &to in nodes {
        // On a slow link, the peer's previous offer may still be arriving.
        if transport.path_estimate(to).is_some_and(|path| path.is_receiving) {
            continue;
        }

        let peer_offer = offers.iter().find(|(member, _)| member.node == to);
        let last_offered = peer_offer.and_then(|(_, offered)| offered.entries.last());
        let next = last_offered.map_or(*missing.start(), |entry| entry.id.index.next());

        // If the send fails, the next call retries it.
        let request = ControlMessage::RepairRequest(next..=*missing.end());
        let _ = transport.send_control(to, request.encode());
    }
}

/// Appends an offer to the earlier offers of the same peer. Returns whether that peer has now
/// supplied all missing entries.
fn accumulate_offer(
    offers: &mut BTreeMap<MemberId, OfferedEntries>,
    from: MemberId,
    offer: RepairOffer,
    missing: &RangeInclusive<Index>,
) -> bool {
    let Some(first) = offer.entries.first().map(|entry| entry.id.index) else { return false };
    let bytes: u64 = offer.entries.iter().map(Entry::weight).sum();

    // An offer either restarts the range, or must continue the peer's earlier offers. `before`
    // is the entry that precedes the offered ones.
    if first == *missing.start() {
        let RepairOffer { committed, before, entries } = offer;
        offers.insert(from, OfferedEntries { committed, before, entries, bytes });
    } else if let Some(offered) = offers.get_mut(&from) {
        let is_contiguous = offered.entries.last().map(|entry| entry.id) == Some(offer.before);
        if !is_contiguous || offered.bytes + bytes > OFFERED_BYTES_MAX {
            offers.remove(&from);
            return false;
        }
        offered.committed &= offer.committed;
        offered.bytes += bytes;
        offered.entries.extend(offer.entries);
    }

    let last = offers.get(&from).and_then(|offered| offered.entries.last());
    last.is_some_and(|entry| entry.id.index == *missing.end())
}

/// Writes the offered entries to the log if they are proven identical to the lost ones, or are
/// committed. Returns whether the corruption is repaired.
fn try_write_offer(offered: &OfferedEntries, disk: &dyn Disk) -> Result<bool, Error> {
    // `Proof::Same` requires that the entries match what remains of the corrupt records.
    let mut proofs = vec![Proof::Same];
    if offered.committed {
        proofs.push(Proof::Committed { before: offered.before });
    }

    for proof in proofs {
        // `fill` consumes the plan, so each attempt needs a new one. `None` means no corruption.
        let Some(corruption): Option<Repair> = Wal::plan_repair(disk)? else { return Ok(true) };
        match corruption.fill(&offered.entries, proof) {
            Ok(()) => return Ok(true),
            Err(Error::Unproven { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, Counter};
    use crate::tests::backoff::Attempts;
    use holm_raft_core::Incarnation;
    use holm_wal::MemoryDisk;

    async fn start_transport(cluster: &Cluster<Counter>, id: u64) -> Links {
        let mut config = cluster.config(id);
        let env = cluster.env(id);
        let me = MemberId::new(NodeId(id), Incarnation(1));
        let peers = peers_from_file(&config);
        let settings = transport_config(&mut config, &env, me, Epoch::UNASSIGNED, peers).await;
        Transport::start(settings.unwrap()).unwrap()
    }

    /// Starts a peer that offers nothing, and counts the requests that it receives. Returns once
    /// the peer is connected to member 1.
    async fn start_silent_peer(cluster: &Cluster<Counter>, id: u64) -> Attempts {
        let (transport, mut inbound) = start_transport(cluster, id).await;
        let is_link = |event| matches!(event, Inbound::Up { peer } if peer.node == NodeId(1));
        while !is_link(inbound.recv().await.unwrap()) {}

        let attempts = Attempts::default();
        let recorder = attempts.clone();
        tokio::spawn(async move {
            let _transport = transport;
            while let Some(event) = inbound.recv().await {
                if matches!(event, Inbound::Note { .. }) {
                    recorder.record();
                }
            }
        });
        attempts
    }

    #[tokio::test(start_paused = true)]
    async fn requests_back_off_until_another_peer_connects() {
        let cluster = Cluster::<Counter>::new(3);
        let mut links = start_transport(&cluster, 1).await;
        let peers = [NodeId(2), NodeId(3)];
        let disk = MemoryDisk::new();
        let repair = fetch_missing_entries(1, &peers, Index(3)..=Index(9), None, &mut links, &disk);

        let checks = async {
            for NodeId(id) in peers {
                start_silent_peer(&cluster, id).await.assert_backoff(REQUEST_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = checks => {}
            result = repair => panic!("the repair has ended: {result:?}"),
        }
    }
}
