//! Generates the topologies of the node simulator from islands (groups of members that share
//! dialling rules): a single island, a hub with spokes that only dial, a chain, two islands with a
//! bridge, two islands with one-way dialling, a ring, or a random connected graph.

use super::{Place, Plan};
use crate::common::random::Random;
use crate::common::schedule::Site;
use crate::common::schedule::value::words;
use std::collections::BTreeSet;

/// The number of islands in a random graph, some of which may stay empty.
const RANDOM_ISLANDS: usize = 4;

/// Pairs of islands for which members of the first cannot dial members of the second.
type Closed = Vec<(Site, Site)>;

/// A kind of topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shape {
    OneIsland,
    Hub,
    Chain,
    Bridge,
    OneWay,
    Ring,
    Any,
    /// Two sites and a witness, which replace a generated topology.
    TwoSites,
}

words!(Shape {
    "one-island" => Shape::OneIsland,
    "hub" => Shape::Hub,
    "chain" => Shape::Chain,
    "bridge" => Shape::Bridge,
    "one-way" => Shape::OneWay,
    "ring" => Shape::Ring,
    "any" => Shape::Any,
    "two-sites" => Shape::TwoSites,
});

/// A topology with members and islands numbered from 0: each member's island, the closed island
/// pairs, and the members that only dial or do not relay.
#[derive(Default)]
struct Layout {
    islands: Vec<usize>,
    closed: BTreeSet<(usize, usize)>,
    only_dial: BTreeSet<usize>,
    non_relaying: BTreeSet<usize>,
}

impl Shape {
    pub(crate) const GENERATED: [Self; 7] = [
        Self::OneIsland,
        Self::Hub,
        Self::Chain,
        Self::Bridge,
        Self::OneWay,
        Self::Ring,
        Self::Any,
    ];

    /// Returns the name of this shape's coverage event.
    #[cfg(madsim)]
    pub(crate) const fn event_name(self) -> &'static str {
        match self {
            Self::OneIsland => "topology: one island",
            Self::Hub => "topology: hub and spokes",
            Self::Chain => "topology: chain",
            Self::Bridge => "topology: two islands and a bridge",
            Self::OneWay => "topology: one way",
            Self::Ring => "topology: ring",
            Self::Any => "topology: any",
            Self::TwoSites => "topology: two sites and a witness",
        }
    }

    /// Generates a valid topology of this shape. Returns each member's place, which includes its
    /// island, and the closed pairs of islands.
    pub(crate) fn generate(self, members: usize, random: &mut Random) -> (Vec<Place>, Closed) {
        loop {
            let (places, closed) = self.layout(members, random).places();

            // A temporary plan converts the layout to a topology, without public keys, for
            // validation.
            let plan = Plan { places, closed, ..Plan::default() };
            let validity = plan.layout().check();
            if validity.is_ok() {
                return (plan.places, plan.closed);
            }

            // Only a random graph can be invalid; generate another one.
            assert_eq!(self, Self::Any, "{validity:?}");
        }
    }

    /// Assigns `members` members to islands, and chooses the closed pairs of islands. A random
    /// graph may be disconnected, so the caller must validate the result.
    fn layout(self, members: usize, random: &mut Random) -> Layout {
        let indexes: Vec<usize> = (0..members).collect();
        let pairs =
            || indexes.iter().flat_map(|one| indexes.iter().map(move |other| (*one, *other)));

        // Puts each member on its own island. `closed` selects the pairs that cannot dial.
        let separate_islands = |closed: &dyn Fn(usize, usize) -> bool| {
            let closed = pairs().filter(|(from, to)| from != to && closed(*from, *to));
            Layout { islands: indexes.clone(), closed: closed.collect(), ..Layout::default() }
        };
        let are_ring_neighbours = |from: usize, to: usize| {
            let steps = from.abs_diff(to);
            steps == 1 || steps == members - 1
        };

        match self {
            Self::OneIsland => Layout { islands: vec![0; members], ..Layout::default() },
            Self::Hub => {
                let hub = random_index(members, random);
                let spokes = indexes.iter().copied().filter(|index| *index != hub);
                // No pair is closed, but the spokes do not listen, so they can reach only the hub.
                Layout { only_dial: spokes.collect(), ..separate_islands(&|_, _| false) }
            }
            Self::Chain if random.one_in(2) => separate_islands(&|from, to| from.abs_diff(to) > 1),
            // Each island dials the next one, but not the previous one.
            Self::Chain => separate_islands(&|from, to| to != from + 1),
            Self::Bridge => {
                // Member 0 is the bridge on island 0. The others alternate between islands 1 and 2.
                let side = |index: usize| if index == 0 { 0 } else { 1 + index % 2 };
                let islands = indexes.iter().map(|index| side(*index)).collect();
                Layout { islands, closed: [(1, 2), (2, 1)].into(), ..Layout::default() }
            }
            Self::OneWay | Self::TwoSites => {
                let islands = indexes.iter().map(|index| index % 2).collect();
                Layout { islands, closed: [(1, 0)].into(), ..Layout::default() }
            }
            Self::Ring => separate_islands(&|from, to| !are_ring_neighbours(from, to)),
            Self::Any => {
                let islands =
                    indexes.iter().map(|_| random_index(RANDOM_ISLANDS, random)).collect();
                let all = || {
                    (0..RANDOM_ISLANDS)
                        .flat_map(|from| (0..RANDOM_ISLANDS).map(move |to| (from, to)))
                };
                let closed = all().filter(|(from, to)| from != to && !random.one_in(3)).collect();

                let random_subset = |random: &mut Random| {
                    indexes.iter().copied().filter(|_| random.one_in(5)).collect()
                };
                Layout {
                    islands,
                    closed,
                    only_dial: random_subset(random),
                    non_relaying: random_subset(random),
                }
            }
        }
    }
}

impl Layout {
    /// Renumbers the islands from 1, and omits pairs with an empty island.
    fn places(self) -> (Vec<Place>, Closed) {
        let number = |island: usize| Site::Data(island as u64 + 1);
        let place = |(index, island): (usize, &usize)| Place {
            island: number(*island),
            listens: !self.only_dial.contains(&index),
            relays: !self.non_relaying.contains(&index),
            rate: Place::EXACT_RATE,
            ahead: 0,
        };

        let used: BTreeSet<usize> = self.islands.iter().copied().collect();
        let closed = self.closed.iter().filter(|(a, b)| used.contains(a) && used.contains(b));
        let closed = closed.map(|(from, to)| (number(*from), number(*to))).collect();
        (self.islands.iter().enumerate().map(place).collect(), closed)
    }
}

fn random_index(bound: usize, random: &mut Random) -> usize {
    let bound = u64::try_from(bound).expect("small value");
    usize::try_from(random.below(bound)).expect("below a usize")
}
