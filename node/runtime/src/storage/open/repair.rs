//! Repairs corrupt entries in place before the member starts. The member asks its peers for them.
//! It takes only entries that are proved to be the same as its own were, or that the current leader
//! says are committed. Until then it neither votes nor acknowledges anything.

use super::OpenError;
use super::corruption::is_own;
use crate::cluster::note::{Note, RepairOffer};
use crate::config::Config;
use crate::config::edges::Edges;
use crate::storage::links::{Links, peers_of_file, transport_config};
use holm_raft_core::{Entry, EntryId, Index, MemberId, NodeId};
use holm_transport::{Epoch, Inbound, Transport};
use holm_wal::{Disk, Error, Proof, Repair, Wal};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// The pause before the same member is asked again.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The most bytes of entries that are kept from one member.
const OFFERED_BYTES_MAX: u64 = 256 << 20;

/// Whether the peers have supplied the corrupt entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repaired {
    Yes,
    /// A peer can't supply them, but can replace the whole rest of the log.
    No,
}

/// The links to the peers, once a repair has needed them.
#[derive(Default)]
pub(super) struct PeerRepair {
    links: Option<Links>,
}

impl PeerRepair {
    /// Whether the first corruption is confined to entries, and there are peers to ask.
    pub(super) fn is_possible(config: &Config, edges: &Edges) -> bool {
        let damage = Wal::damage(&*edges.disk).ok().flatten();
        damage.is_some_and(|damage| is_own(config, damage.identity()))
            && !peers_of_file(config).is_empty()
    }

    /// Replaces the first range of corrupt entries. Waits until a peer supplies them, or shows that
    /// its log is as up to date as `last`, the last entry of this log, if that is known.
    pub(super) async fn repair(
        &mut self,
        config: &mut Config,
        edges: &Edges,
        last: Option<EntryId>,
    ) -> Result<Repaired, OpenError> {
        let Some(damage) = Wal::damage(&*edges.disk)? else { return Ok(Repaired::Yes) };
        let (member, missing) = (damage.identity().member, damage.missing());
        drop(damage);
        let peers = peers_of_file(config);
        let nodes: Vec<NodeId> = peers.iter().map(|peer| peer.node).collect();
        let links = match &mut self.links {
            Some(links) => links,
            None => {
                // The epoch can't be read from a corrupt log. Each offer is proved without it.
                let own = (member, Epoch::NONE_YET);
                let transport = transport_config(config, edges, own, peers).await?;
                self.links.insert(Transport::start(transport)?)
            }
        };
        let (node, first, end) = (config.node, missing.start().0, missing.end().0);
        tracing::warn!(node, first, last = end, "asking the other members for corrupt entries");
        fill(node, &nodes, (missing, last), links, &*edges.disk).await
    }

    pub(super) fn into_links(self) -> Option<Links> {
        self.links
    }
}

/// The entries that one member has offered so far.
struct Offered {
    committed: bool,
    before: EntryId,
    entries: Vec<Entry>,
    bytes: u64,
}

/// Asks the other members until one has sent all missing entries and they are accepted, or one
/// that can't has a log that is as up to date as `last`.
async fn fill(
    node: u64,
    nodes: &[NodeId],
    (missing, last): (RangeInclusive<Index>, Option<EntryId>),
    (transport, inbound): &mut Links,
    disk: &dyn Disk,
) -> Result<Repaired, OpenError> {
    let mut ticker = tokio::time::interval(ASK_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut offers: BTreeMap<MemberId, Offered> = BTreeMap::new();
    let mut empty_handed = BTreeSet::new();
    loop {
        let arrived = tokio::select! {
            biased;
            arrived = inbound.recv() => arrived,
            _ = ticker.tick() => {
                for to in nodes {
                    let known = offers.iter().find(|(member, _)| member.node == *to);
                    let next = known.and_then(|(_, offered)| offered.entries.last());
                    let next = next.map_or(*missing.start(), |entry| entry.id.index.next());
                    // If this can't be sent, the next tick tries again.
                    let request = Note::RepairRequest(next..=*missing.end());
                    let _ = transport.tell(*to, request.encode());
                }
                continue;
            }
        };
        let Some(Inbound::Note { from, note }) = arrived else { continue };
        // Other notes are for running members.
        let Ok(Note::RepairOffer(offer)) = Note::decode(note) else { continue };
        if offer.entries.is_empty() && last.is_some_and(|last| offer.before >= last) {
            return Ok(Repaired::No);
        }
        if offer.entries.is_empty() && empty_handed.insert(from) {
            tracing::warn!(
                node,
                %from,
                "that member does not have the damaged entries, or has compacted them away"
            );
        }
        if !gather(&mut offers, from, offer, &missing) {
            continue;
        }
        let offered = offers.remove(&from).expect("just gathered");
        if take(&offered, disk)? {
            let entries = offered.entries.len();
            tracing::info!(node, %from, entries, "took the offered entries");
            return Ok(Repaired::Yes);
        }
        tracing::warn!(node, %from, "the offered entries are not proved to be the missing ones");
        // Only a leader says that entries are committed.
        if offered.committed && last.is_some() {
            return Ok(Repaired::No);
        }
    }
}

/// Adds an offer to the earlier ones of that member. Returns whether all entries are there now.
fn gather(
    offers: &mut BTreeMap<MemberId, Offered>,
    from: MemberId,
    offer: RepairOffer,
    missing: &RangeInclusive<Index>,
) -> bool {
    let Some(first) = offer.entries.first().map(|entry| entry.id.index) else { return false };
    let bytes: u64 = offer.entries.iter().map(Entry::weight).sum();
    if first == *missing.start() {
        let RepairOffer { committed, before, entries } = offer;
        offers.insert(from, Offered { committed, before, entries, bytes });
    } else if let Some(offered) = offers.get_mut(&from) {
        let follows = offered.entries.last().map(|entry| entry.id) == Some(offer.before);
        if !follows || offered.bytes + bytes > OFFERED_BYTES_MAX {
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

/// Puts the offered entries into the log if they are proved. Returns whether they were.
fn take(offered: &Offered, disk: &dyn Disk) -> Result<bool, Error> {
    let mut proofs = vec![Proof::Same];
    if offered.committed {
        proofs.push(Proof::Committed { before: offered.before });
    }
    for proof in proofs {
        let Some(damage): Option<Repair> = Wal::damage(disk)? else { return Ok(true) };
        match damage.fill(&offered.entries, proof) {
            Ok(()) => return Ok(true),
            Err(Error::Unproven { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
