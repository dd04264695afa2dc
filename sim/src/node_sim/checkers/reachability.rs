//! [`Reachability`] is an oracle that is independent of the routing code under test. From the open
//! links, it computes the route that each member should use to each other member, and which members
//! form a connected quorum.

use holm_runtime::topology::Topology;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The graph of open links between members, and the set of members that relay.
pub(crate) struct Reachability {
    links: BTreeMap<u64, BTreeSet<u64>>,
    relays: BTreeSet<u64>,
}

/// The route by which a member should reach another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    /// Through any of these neighbours, each of which starts a shortest path.
    Via(BTreeSet<u64>),
    None,
}

impl Reachability {
    /// Builds the graph from the open `links`, keeping only the members for which `is_member` is
    /// true.
    pub(crate) fn new(
        topology: &Topology,
        links: impl Iterator<Item = (u64, u64)>,
        is_member: impl Fn(u64) -> bool,
    ) -> Self {
        let members = || topology.members.iter().filter(|member| is_member(member.id));
        let links = links.filter(|(one, other)| is_member(*one) && is_member(*other));

        let empty = members().map(|member| (member.id, BTreeSet::new()));
        let mut adjacency: BTreeMap<u64, BTreeSet<u64>> = empty.collect();
        for (one, other) in links {
            adjacency.entry(one).or_default().insert(other);
            adjacency.entry(other).or_default().insert(one);
        }

        let relays = members().filter(|member| member.relay).map(|member| member.id);
        Self { links: adjacency, relays: relays.collect() }
    }

    /// Returns whether a member is part of the graph.
    pub(crate) fn contains(&self, node: u64) -> bool {
        self.links.contains_key(&node)
    }

    /// Returns the route that `from` should use to reach `to`: a direct link, the first hops of all
    /// shortest relay paths, or none.
    pub(crate) fn route(&self, from: u64, to: u64) -> Route {
        if self.links[&from].contains(&to) {
            return Route::Direct;
        }

        let neighbours = self.links[&from].iter().copied();
        let distances = neighbours.filter_map(|next| Some((self.distance(next, to, from)?, next)));
        let distances: Vec<(usize, u64)> = distances.collect();

        let Some((min_hops, _)) = distances.iter().min() else { return Route::None };
        Route::Via(
            distances.iter().filter(|(hops, _)| hops == min_hops).map(|(_, next)| *next).collect(),
        )
    }

    /// Returns the number of hops from `from` to `to` on the shortest path that passes only through
    /// relays and avoids `excluded`.
    fn distance(&self, from: u64, to: u64, excluded: u64) -> Option<usize> {
        let mut seen = BTreeSet::from([from, excluded]);
        let mut queue = VecDeque::from([(from, 0)]);
        while let Some((node, hops)) = queue.pop_front() {
            if node == to {
                return Some(hops);
            }
            if self.relays.contains(&node) {
                let next = self.links[&node].iter().copied().filter(|next| seen.insert(*next));
                queue.extend(next.map(|next| (next, hops + 1)));
            }
        }
        None
    }

    /// Returns the largest set of mutually reachable members, if the set contains a majority of
    /// `voters` and no member outside the set can reach a member inside it. The second condition is
    /// needed because such an outsider could become the leader of the members that it reaches,
    /// leaving the others without a leader.
    pub(crate) fn quorum(&self, voters: &[u64]) -> Option<BTreeSet<u64>> {
        let members: Vec<u64> = self.links.keys().copied().collect();
        let reaches = |one: u64, other: u64| one == other || self.route(one, other) != Route::None;

        // Grow a set greedily from each member.
        let sets = members.iter().map(|start| {
            let mut set: BTreeSet<u64> = BTreeSet::from([*start]);
            for next in &members {
                if set.iter().all(|other| reaches(*next, *other)) {
                    set.insert(*next);
                }
            }
            set
        });
        let largest = sets.max_by_key(BTreeSet::len)?;

        let is_disconnected = |one: &u64| largest.iter().all(|other| !reaches(*one, *other));
        let are_outsiders_disconnected =
            members.iter().filter(|node| !largest.contains(node)).all(is_disconnected);
        let voter_count = largest.iter().filter(|node| voters.contains(node)).count();
        (are_outsiders_disconnected && voter_count > voters.len() / 2).then_some(largest)
    }
}
