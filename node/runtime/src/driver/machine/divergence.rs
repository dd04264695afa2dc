//! Compares this member's stamps with those of its peers, without I/O.
//!
//! A member is *outvoted* if a majority of the voters has one state that differs from its own. Only
//! then does it refuse requests, so a majority always serves. Any other difference is only
//! reported. Nothing is repaired, because the outvoted member may hold the acknowledged state.

#[cfg(test)]
mod tests;

use crate::cluster::problem::StateProblem;
use crate::messages::stamp::Stamp;
use holm_raft_core::{NodeId, bug, quorum};
use holm_state::stamp::{Agreement, StateDigest};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of stamps to keep of each member. A slower member's stamps arrive later.
const STAMPS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Divergence {
    own: Stamps,
    peers: BTreeMap<NodeId, Peer>,
    /// The entry at which this member was outvoted, and the voters that have done so.
    outvoted: Option<(u64, BTreeSet<NodeId>)>,
    /// The entry at which this member's replay has contradicted its own stamp.
    contradicted_at: Option<u64>,
}

/// A member's newest stamps, in the order of their entries.
#[derive(Default)]
struct Stamps(VecDeque<Stamp>);

#[derive(Default)]
struct Peer {
    stamps: Stamps,
    /// Whether either build accepts that the other computes another state.
    is_excused: bool,
    /// Whether the digests differ at the newest entry that both members have stamped.
    needs_test: bool,
    /// The latest conclusion, and the first entry at which it was drawn.
    verdict: Option<(Agreement, u64)>,
}

impl Stamps {
    fn add(&mut self, stamp: Stamp) {
        // A tested stamp replaces the first one of its entry.
        self.0.retain(|other| other.index < stamp.index);
        if self.0.len() == STAMPS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(stamp);
    }

    fn at(&self, index: u64) -> Option<&Stamp> {
        self.0.iter().rfind(|stamp| stamp.index == index)
    }
}

impl Peer {
    /// Compares `own` with the peer's stamp of the same entry, if there is one.
    fn compare(&mut self, own: &Stamp) {
        let Some(stamp) = self.stamps.at(own.index) else { return };
        let agreement_with =
            |own| if self.is_excused { Agreement::Unknown } else { stamp.digest.compare(own) };

        let untested = StateDigest { reliability: None, ..own.digest };
        self.needs_test = agreement_with(&untested) == Agreement::Untested;

        let agreement = agreement_with(&own.digest);
        if agreement != Agreement::Untested && !self.has_verdict(agreement) {
            self.verdict = Some((agreement, own.index));
        }
    }

    fn has_verdict(&self, agreement: Agreement) -> bool {
        self.verdict.is_some_and(|(verdict, _)| verdict == agreement)
    }

    /// Whether the peer's stamps count towards a majority.
    fn is_trusted(&self) -> bool {
        self.stamps.0.back().is_some_and(|stamp| !stamp.is_contradicted)
    }
}

impl Divergence {
    pub(super) fn newest(&self) -> Option<Stamp> {
        self.own.0.back().copied()
    }

    pub(super) fn needs_test(&self) -> bool {
        self.peers.values().any(|peer| peer.needs_test)
    }

    /// Adds a stamp of this member, whose `is_contradicted` concerns only that entry.
    pub(super) fn add_own(&mut self, mut stamp: Stamp, voters: &BTreeSet<NodeId>) {
        if stamp.is_contradicted {
            self.contradicted_at = Some(stamp.index);
        }
        stamp.is_contradicted = self.contradicted_at.is_some();

        self.own.add(stamp);
        self.peers.values_mut().for_each(|peer| peer.compare(&stamp));
        self.count_votes(&stamp, voters);
    }

    pub(super) fn add_of_peer(
        &mut self,
        node: NodeId,
        stamp: Stamp,
        is_excused: bool,
        voters: &BTreeSet<NodeId>,
    ) {
        let peer = self.peers.entry(node).or_default();
        peer.stamps.add(stamp);
        peer.is_excused = is_excused;

        if let Some(own) = self.own.at(stamp.index).copied() {
            peer.compare(&own);
            self.count_votes(&own, voters);
        }
    }

    /// Forgets a peer, which may return with another state. An outvoted member stays so.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// Decides whether the `voters` outvote this member at the entry of `own`, or confirm it.
    fn count_votes(&mut self, own: &Stamp, voters: &BTreeSet<NodeId>) {
        #[allow(unused_mut, reason = "an injected bug modifies it")]
        let mut majority = quorum::majority(voters.len());
        bug!(OneVoterOutvotes => majority = 1);
        let trusted =
            || self.peers.iter().filter(|(node, peer)| voters.contains(node) && peer.is_trusted());

        let agreeing = trusted().filter(|(_, peer)| peer.has_verdict(Agreement::Same));
        if agreeing.count() >= majority {
            self.contradicted_at = None;
        }

        // Without one of its voters, the majority no longer exists.
        let has_withdrawn = |node: &NodeId| {
            let verdict = self.peers.get(node).and_then(|peer| peer.verdict);
            verdict.is_some_and(|(agreement, _)| agreement != Agreement::Different)
        };
        self.outvoted.take_if(|(_, by)| by.iter().any(has_withdrawn));

        let mut by_state = BTreeMap::<u64, BTreeSet<NodeId>>::new();
        for (node, peer) in trusted().filter(|(_, peer)| peer.has_verdict(Agreement::Different)) {
            if let Some(stamp) = peer.stamps.at(own.index)
                && stamp.digest.compare(&own.digest) == Agreement::Different
            {
                by_state.entry(stamp.digest.unordered).or_default().insert(*node);
            }
        }
        if let Some(by) = by_state.into_values().find(|nodes| nodes.len() >= majority) {
            self.outvoted.get_or_insert((own.index, by));
        }
    }

    /// Whether a majority of the voters has the state of the member `me`, which may be among them.
    pub(super) fn is_confirmed(&self, me: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let agrees = |node: &&NodeId| {
            **node == me || self.peers.get(node).is_some_and(|it| it.has_verdict(Agreement::Same))
        };
        voters.iter().filter(agrees).count() >= quorum::majority(voters.len())
    }

    /// Returns the problem of the member `me`. One that a majority agrees with has none.
    pub(super) fn problem(&self, me: NodeId, voters: &BTreeSet<NodeId>) -> Option<StateProblem> {
        let diverged = |detail, is_outvoted| Some(StateProblem::Diverged { detail, is_outvoted });
        if let Some((index, by)) = &self.outvoted {
            let members = list(by.iter());
            return diverged(
                format!("at entry {index}, its state differs from that of {members}"),
                true,
            );
        }
        if let Some(index) = self.contradicted_at {
            let detail =
                format!("at entry {index}, this member had another state before its restart");
            return diverged(detail, false);
        }

        if self.is_confirmed(me, voters) {
            return None;
        }

        self.peers.iter().find_map(|(node, peer)| {
            let (what, index) = match peer.verdict? {
                (Agreement::Different, index) => ("state", index),
                (Agreement::OtherOrder, index) => ("order or encoding", index),
                _ => return None,
            };
            diverged(format!("at entry {index}, member {node} has another {what}"), false)
        })
    }
}

/// Returns a text such as "members 1 and 2".
fn list<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    let mut ids: Vec<String> = nodes.map(ToString::to_string).collect();
    let last = ids.pop().unwrap_or_default();
    if ids.is_empty() {
        format!("member {last}")
    } else {
        format!("members {} and {last}", ids.join(", "))
    }
}
