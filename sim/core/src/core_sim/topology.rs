//! The topologies of the core simulator. An island is a group of members on one network. A topology
//! is either sampled (one island, a hub with spokes, a chain, two bridged islands, members that
//! only dial, an unreachable minority, a random graph, or two sites and a witness) or read from a
//! topology file ([`FixedTopology`]).

use super::schedule::{Link, Settings};
use crate::common::random::Random;
use crate::common::schedule::Site;
#[cfg(feature = "topology")]
use holm_topology::topology::{FileError, Topology};
use std::collections::BTreeSet;

/// Returns a full mesh with random latencies, as each member's island number and the links. All
/// members are on island 1.
pub fn one_island(members: u64, random: &mut Random) -> (Vec<u64>, Vec<Link>) {
    let islands = vec![1; usize::try_from(members).expect("a few")];
    let pairs: Vec<(u64, u64)> =
        (1..=members).flat_map(|a| (a + 1..=members).map(move |b| (a, b))).collect();
    let links = sample_latencies(&pairs, &islands, random);
    (islands, links)
}

/// Samples a topology. Returns the links, preceded by each member's island: the number of the
/// network that the member is on.
pub(super) fn sample(members: u64, voters: u64, random: &mut Random) -> (Vec<u64>, Vec<Link>) {
    let mut islands = vec![1; usize::try_from(members).expect("a few")];
    let all = || (1..=members).flat_map(move |a| (a + 1..=members).map(move |b| (a, b)));

    let pairs: Vec<(u64, u64)> = match random.below(8) {
        // One island.
        0..=1 => all().collect(),
        // A hub, and spokes that dial it.
        2 => {
            islands = (1..=members).collect();
            (2..=members).map(|spoke| (spoke, 1)).collect()
        }
        // A chain.
        3 => {
            islands = (1..=members).collect();
            (2..=members).map(|next| (next, next - 1)).collect()
        }
        // Two islands and a bridge.
        4 => {
            split(&mut islands, members / 2);
            let bridge = (members / 2, members / 2 + 1);
            let island = islands.clone();
            let is_same_island =
                |(a, b): &(u64, u64)| island_of(&island, *a) == island_of(&island, *b);
            all().filter(is_same_island).chain([bridge]).collect()
        }
        // A full mesh across islands, in which the member with the lower number always dials.
        5 => {
            islands = (1..=members).collect();
            all().collect()
        }
        // A minority of the voters is on an island that the others cannot reach.
        6 => {
            split(&mut islands, voters / 2 + 1);
            for member in voters + 1..=members {
                islands[usize::try_from(member - 1).expect("a few")] = 1;
            }
            let island = islands.clone();
            all().filter(|(a, b)| island_of(&island, *a) == island_of(&island, *b)).collect()
        }
        // Any connected graph on up to three islands: a spanning tree, and a third of the other
        // links.
        _ => {
            islands = (1..=members).map(|_| random.between(1, 3)).collect();
            let tree =
                (2..=members).map(|b| (random.between(1, b - 1), b)).collect::<BTreeSet<_>>();
            all().filter(|pair| tree.contains(pair) || random.one_in(3)).collect()
        }
    };

    let links = sample_latencies(&pairs, &islands, random);
    (islands, links)
}

/// Returns two sites, on which the data members alternate, and the links. All members dial the
/// member `witness`. In half of the cases, the sites have no direct link.
pub(super) fn two_sites(members: u64, witness: u64, random: &mut Random) -> (Vec<Site>, Vec<Link>) {
    let site = |member: u64| Site::alternating(member, witness);
    let islands: Vec<Site> = (1..=members).map(site).collect();

    let is_mesh = random.one_in(2);
    let all = (1..=members).flat_map(|a| (a + 1..=members).map(move |b| (a, b)));
    let is_linked =
        |(a, b): &(u64, u64)| is_mesh || site(*a) == site(*b) || [*a, *b].contains(&witness);
    let links = sample_latencies(&all.filter(is_linked).collect::<Vec<_>>(), &islands, random);
    (islands, links)
}

/// Creates a link for each of `pairs`, with a random latency range in microseconds. Links between
/// different islands tend to be slower.
fn sample_latencies(
    pairs: &[(u64, u64)],
    islands: &[impl Copy + Eq],
    random: &mut Random,
) -> Vec<Link> {
    const REMOTE_LATENCIES: [u64; 3] = [100, 1_000, 5_000];
    const LOCAL_LATENCY_MIN: u64 = 50;
    const LOCAL_LATENCY_MAX: u64 = 300;

    let links = pairs.iter().map(|&(from, to)| {
        let crosses_islands = island_of(islands, from) != island_of(islands, to);
        let low = if crosses_islands {
            random.pick(&REMOTE_LATENCIES)
        } else {
            random.between(LOCAL_LATENCY_MIN, LOCAL_LATENCY_MAX)
        };
        let jitter = random.pick(&[100, 1_000, 3_000, low]);
        Link { from, to, low, high: low + jitter }
    });
    links.collect()
}

/// A fixed topology for the core simulator, converted from a node's topology file. Only the
/// latencies and the number of initial voters remain random.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FixedTopology {
    islands: Vec<Site>,
    /// The links, each as the dialling and the dialled member.
    pairs: Vec<(u64, u64)>,
    relaying: bool,
}

impl FixedTopology {
    #[doc(hidden)]
    pub const MEMBERS: std::ops::RangeInclusive<usize> = 3..=64;

    /// Converts a validated topology for the core simulator.
    ///
    /// # Errors
    /// If the core simulator does not support the topology. It needs 3 to 64 members that are
    /// numbered from 1, and relaying must be enabled on all members or on none.
    #[cfg(feature = "topology")]
    pub fn from_topology(topology: &Topology) -> Result<Self, FileError> {
        let count = topology.members.len();
        let allowed = Self::MEMBERS;
        if !allowed.contains(&count) {
            let problem = format!("there are {count}");
            let hint = format!("give {} to {}", allowed.start(), allowed.end());
            return Err(FileError::new("members", problem, hint));
        }

        let mut islands = Vec::with_capacity(count);
        for id in 1..=count as u64 {
            let Some(member) = topology.member(id) else {
                let problem = format!("none of the {count} members has the id {id}");
                return Err(FileError::new("id", problem, "number them from 1 on"));
            };

            let island = topology.islands.iter().position(|island| island.name == member.island);
            let island = island.map_or(1, |index| index as u64 + 1);
            let site = if member.is_witness() { Site::Witness } else { Site::Data(island) };
            islands.push(site);
        }

        let relaying = topology.members.iter().filter(|member| member.relay).count();
        if relaying != 0 && relaying != count {
            let problem = format!("{relaying} of {count} members relay");
            let hint = "the core simulator needs relaying on all members or none; set the same `relay` \
             for all";
            return Err(FileError::new("relay", problem, hint));
        }

        let all = (1..=count as u64).flat_map(|a| (a + 1..=count as u64).map(move |b| (a, b)));
        // Two members have a link if either may dial the other. The dialling member comes first.
        let dials = |(a, b): (u64, u64)| match (topology.may_dial(a, b), topology.may_dial(b, a)) {
            (true, _) => Some((a, b)),
            (false, true) => Some((b, a)),
            (false, false) => None,
        };

        Ok(Self { islands, pairs: all.filter_map(dials).collect(), relaying: relaying > 0 })
    }

    /// Sets the member count and the relaying of a run from this topology, and samples the number
    /// of initial voters, from three to all members.
    pub(super) fn apply(&self, settings: &mut Settings, random: &mut Random) {
        let members = self.islands.len() as u64;
        settings.members = members;
        settings.voters = (members - random.below(members - 2)).max(3);
        settings.relaying = self.relaying;
    }

    /// Returns the members' islands, and the links with random latencies.
    pub(super) fn sample_links(&self, random: &mut Random) -> (Vec<Site>, Vec<Link>) {
        (self.islands.clone(), sample_latencies(&self.pairs, &self.islands, random))
    }
}

/// Puts the first `first` members on island 1, and the others on island 2.
fn split(islands: &mut [u64], first: u64) {
    for (index, island) in (0..).zip(islands) {
        *island = if index < first { 1 } else { 2 };
    }
}

fn island_of<I: Copy>(islands: &[I], member: u64) -> I {
    islands[usize::try_from(member - 1).expect("a few")]
}
