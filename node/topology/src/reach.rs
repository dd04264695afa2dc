//! Checks that every member can reach every other member, directly or through relays. If two
//! members cannot, the error names them and suggests a fix.

use crate::topology::{FileError, Member, Topology};
use std::collections::{BTreeSet, VecDeque};

/// The graph of the links that a topology allows. Members are identified by their position in the
/// topology's member list.
pub struct LinkGraph<'a> {
    topology: &'a Topology,
    /// The ordered island pairs `(from, to)` for which dialing is forbidden.
    forbidden: BTreeSet<(&'a str, &'a str)>,
    /// For each member, the members that it can dial or be dialed by. One connection carries
    /// traffic in both directions.
    pub neighbors: Vec<Vec<usize>>,
}

/// The members through which a path may lead.
#[derive(Clone, Copy)]
enum Via {
    /// Only members that relay.
    Relays,
    /// All members. This detects whether `relay = false` is the only obstacle.
    AnyMember,
}

impl<'a> LinkGraph<'a> {
    /// Builds the graph of possible links for a topology. Two members are neighbors if either may
    /// dial the other. `topology.links` holds the dialing rules between islands (networks of
    /// members).
    pub fn new(topology: &'a Topology) -> Self {
        let forbidden = topology.links.iter().filter(|link| !link.dial);
        let forbidden = forbidden.map(|link| (link.from.as_str(), link.to.as_str())).collect();
        let mut graph = Self { topology, forbidden, neighbors: Vec::new() };

        let members = &topology.members;
        let neighbors_of = |one: &Member| {
            let is_neighbor = |position: &usize| {
                graph.can_dial(one, &members[*position]) || graph.can_dial(&members[*position], one)
            };
            (0..members.len()).filter(is_neighbor).collect()
        };
        graph.neighbors = members.iter().map(neighbors_of).collect();
        graph
    }

    /// Checks that all members can reach each other. The error names an unreachable island if there
    /// is one, and otherwise two members that cannot reach each other.
    pub fn check(&self) -> Result<(), FileError> {
        let count = self.topology.members.len();
        for from in 0..count {
            let reachable = self.reachable_from(from, Via::Relays);
            if let Some(to) = (0..count).find(|position| !reachable.contains(position)) {
                return Err(self
                    .isolated_island_error()
                    .unwrap_or_else(|| self.no_path_error(from, to)));
            }
        }
        Ok(())
    }

    /// Returns all members that `from` can reach, including itself.
    fn reachable_from(&self, from: usize, via: Via) -> BTreeSet<usize> {
        reachable(&self.neighbors, from, |position| match via {
            Via::Relays => self.topology.members[position].relay,
            Via::AnyMember => true,
        })
    }

    /// Returns an error for the smallest island (a network of members) that has no link to any
    /// other island, if there is one. The error names one member inside and one outside, and
    /// suggests a fix.
    fn isolated_island_error(&self) -> Option<FileError> {
        let members = &self.topology.members;
        let members_on = |name: &str| -> Vec<usize> {
            (0..members.len()).filter(|position| members[*position].island == name).collect()
        };
        let is_isolated = |inside: &Vec<usize>| {
            let has_outside_link =
                |position: &usize| self.neighbors[*position].iter().any(|to| !inside.contains(to));
            !inside.is_empty()
                && inside.len() < members.len()
                && !inside.iter().any(has_outside_link)
        };

        let islands = self.topology.islands.iter();
        let islands = islands.map(|island| (&island.name, members_on(&island.name)));
        let isolated = islands.filter(|(_, inside)| is_isolated(inside));
        let (name, inside) = isolated.min_by_key(|(_, inside)| inside.len())?;

        let outside = (0..members.len()).find(|position| !inside.contains(position))?;
        let first = members[inside[0]].id;
        let second = members[outside].id;
        let problem = format!(
            "this island is unreachable: members {first} and {second} cannot reach each other"
        );

        let other_group: Vec<_> =
            (0..members.len()).filter(|position| !inside.contains(position)).collect();
        let hint = self
            .address_hint(&inside, &other_group)
            .unwrap_or_else(|| format!("set dial = true in a [[links]] entry from or to `{name}`"));
        Some(FileError::new(format!("islands `{name}`"), problem, hint))
    }

    /// Builds the error for two members that cannot reach each other, with a hint that depends on
    /// the obstacle.
    fn no_path_error(&self, from: usize, to: usize) -> FileError {
        let members = &self.topology.members;
        let first = members[from].id;
        let second = members[to].id;
        let key = format!("members {first} and {second}");

        // Repeat the search as if every member relayed, to see whether `relay = false` is the only
        // obstacle.
        let reachable_without_limits = self.reachable_from(from, Via::AnyMember);
        if reachable_without_limits.contains(&to) {
            let blockers = reachable_without_limits
                .iter()
                .filter(|position| **position != from && **position != to);
            let blockers =
                blockers.map(|position| &members[*position]).filter(|member| !member.relay);
            let ids: Vec<_> = blockers.map(|member| member.id.to_string()).collect();
            let problem = format!(
                "cannot reach each other: every path between them leads through a member \
                 with relay = false ({})",
                ids.join(", ")
            );
            let hint = "remove relay = false from one that joins them, or let one dial the other";
            return FileError::new(key, problem, hint);
        }

        let problem = "cannot reach each other: no chain of links joins them";
        let unreachable: Vec<_> = (0..members.len())
            .filter(|position| !reachable_without_limits.contains(position))
            .collect();
        let hint = self
            .address_hint(&Vec::from_iter(reachable_without_limits), &unreachable)
            .unwrap_or_else(|| {
                let one = &members[from].island;
                let other = &members[to].island;
                format!("set dial = true from `{one}` to `{other}` or back, or give them a relay")
            });
        FileError::new(key, problem, hint)
    }

    /// Returns a hint that names a member which lacks only an address to be dialed from the other
    /// group. Returns `None` if the dialing rules forbid all connections between the two groups.
    /// The groups are positions in the topology's member list, and have no link between them.
    fn address_hint(&self, group: &[usize], other_group: &[usize]) -> Option<String> {
        let members = &self.topology.members;
        for one in group.iter().map(|position| &members[*position]) {
            for other in other_group.iter().map(|position| &members[*position]) {
                let hint = match (self.link_allows(one, other), self.link_allows(other, one)) {
                    (true, true) => format!("give member {} or {} an address", one.id, other.id),
                    (true, false) => format!("give member {} an address", other.id),
                    (false, true) => format!("give member {} an address", one.id),
                    (false, false) => continue,
                };
                return Some(hint);
            }
        }
        None
    }

    fn can_dial(&self, from: &Member, to: &Member) -> bool {
        from.id != to.id && to.address.is_some() && self.link_allows(from, to)
    }

    fn link_allows(&self, from: &Member, to: &Member) -> bool {
        !self.forbidden.contains(&(from.island.as_str(), to.island.as_str()))
    }
}

/// Returns the members that `from` can reach, including itself, by breadth-first search.
pub fn reachable(
    neighbors: &[Vec<usize>],
    from: usize,
    can_forward: impl Fn(usize) -> bool,
) -> BTreeSet<usize> {
    let mut reachable = BTreeSet::from([from]);
    let mut queue = VecDeque::from([from]);
    while let Some(position) = queue.pop_front()
        && reachable.len() < neighbors.len()
    {
        // The first member sends its own traffic, so it need not be a relay.
        if position != from && !can_forward(position) {
            continue;
        }

        for to in &neighbors[position] {
            if reachable.insert(*to) {
                queue.push_back(*to);
            }
        }
    }
    reachable
}
