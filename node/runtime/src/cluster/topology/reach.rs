//! Checks that each member can reach all others, directly or through relays: `Reach` is the graph
//! of possible links. If two members can't, the error names them, and what to change.

use super::{FileError, Member, Topology};
use std::collections::{BTreeSet, VecDeque};

/// Members as numbers from 0, in the topology's order.
pub(super) struct Reach<'a> {
    topology: &'a Topology,
    /// Island pairs (from, to) that may not dial.
    closed: BTreeSet<(&'a str, &'a str)>,
    /// For each member, those that it can dial or that can dial it: one connection serves both
    /// directions.
    linked: Vec<Vec<usize>>,
}

/// Which members a way may lead through.
#[derive(Clone, Copy)]
enum Through {
    /// Those that relay.
    Relays,
    /// All, to check whether `relay = false` is the only obstacle.
    Anybody,
}

impl<'a> Reach<'a> {
    pub(super) fn of(topology: &'a Topology) -> Self {
        let closed = topology.links.iter().filter(|link| !link.dial);
        let closed = closed.map(|link| (link.from.as_str(), link.to.as_str())).collect();
        let mut reach = Self { topology, closed, linked: Vec::new() };
        let members = &topology.members;
        let linked = |one: &Member| {
            let other =
                |at: &usize| reach.dials(one, &members[*at]) || reach.dials(&members[*at], one);
            (0..members.len()).filter(other).collect()
        };
        reach.linked = members.iter().map(linked).collect();
        reach
    }

    /// # Errors
    /// An island that nobody can reach, or else two members that can't reach each other.
    pub(super) fn check(&self) -> Result<(), FileError> {
        let count = self.topology.members.len();
        for from in 0..count {
            let found = self.reachable_from(from, Through::Relays);
            if let Some(to) = (0..count).find(|at| !found.contains(at)) {
                return Err(self.isolated_island().unwrap_or_else(|| self.no_way(from, to)));
            }
        }
        Ok(())
    }

    /// All members that `from` can reach, and itself.
    fn reachable_from(&self, from: usize, through: Through) -> BTreeSet<usize> {
        let mut found = BTreeSet::from([from]);
        let mut next = VecDeque::from([from]);
        while let Some(at) = next.pop_front() {
            let passes = match through {
                Through::Relays => self.topology.members[at].relay,
                Through::Anybody => true,
            };
            if at == from || passes {
                next.extend(self.linked[at].iter().copied().filter(|to| found.insert(*to)));
            }
        }
        found
    }

    /// The smallest island without a link to any other.
    fn isolated_island(&self) -> Option<FileError> {
        let members = &self.topology.members;
        let members_on = |name: &str| -> Vec<usize> {
            (0..members.len()).filter(|at| members[*at].island == name).collect()
        };
        let is_isolated = |inside: &Vec<usize>| {
            let leaves = |at: &usize| self.linked[*at].iter().any(|to| !inside.contains(to));
            !inside.is_empty() && inside.len() < members.len() && !inside.iter().any(leaves)
        };
        let islands = self.topology.islands.iter();
        let islands = islands.map(|island| (&island.name, members_on(&island.name)));
        let isolated = islands.filter(|(_, inside)| is_isolated(inside));
        let (name, inside) = isolated.min_by_key(|(_, inside)| inside.len())?;
        let outside = (0..members.len()).find(|at| !inside.contains(at))?;
        let (first, second) = (members[inside[0]].id, members[outside].id);
        let problem = format!(
            "nobody can reach this island: members {first} and {second} can never find each other"
        );
        let others: Vec<_> = (0..members.len()).filter(|at| !inside.contains(at)).collect();
        let mend = self
            .address_mend(&inside, &others)
            .unwrap_or_else(|| format!("set dial = true in a [[links]] entry from or to `{name}`"));
        Some(FileError::new(format!("islands `{name}`"), problem, mend))
    }

    fn no_way(&self, from: usize, to: usize) -> FileError {
        let members = &self.topology.members;
        let (first, second) = (members[from].id, members[to].id);
        let key = format!("members {first} and {second}");
        let anybody = self.reachable_from(from, Through::Anybody);
        if anybody.contains(&to) {
            let between = anybody.iter().filter(|at| **at != from && **at != to);
            let between = between.map(|at| &members[*at]).filter(|member| !member.relay);
            let ids: Vec<_> = between.map(|member| member.id.to_string()).collect();
            let problem = format!(
                "can never find each other: every way between them leads through a member with \
                 relay = false ({})",
                ids.join(", ")
            );
            let mend = "remove relay = false from one that joins them, or let one dial the other";
            return FileError::new(key, problem, mend);
        }
        let problem = "can never find each other: no chain of links joins them";
        let rest: Vec<_> = (0..members.len()).filter(|at| !anybody.contains(at)).collect();
        let mend = self.address_mend(&Vec::from_iter(anybody), &rest).unwrap_or_else(|| {
            let (one, other) = (&members[from].island, &members[to].island);
            format!("set dial = true from `{one}` to `{other}` or back, or give them a relay")
        });
        FileError::new(key, problem, mend)
    }

    /// Which member needs an address so that the two sets of members can reach each other.
    fn address_mend(&self, some: &[usize], others: &[usize]) -> Option<String> {
        let members = &self.topology.members;
        let pairs = some.iter().flat_map(|one| others.iter().map(|other| (*one, *other)));
        let open = |(one, other)| {
            let (one, other): (&Member, &Member) = (&members[one], &members[other]);
            match (self.link_allows(one, other), self.link_allows(other, one)) {
                (true, true) => Some(format!("give member {} or {} an address", one.id, other.id)),
                (true, false) => Some(format!("give member {} an address", other.id)),
                (false, true) => Some(format!("give member {} an address", one.id)),
                (false, false) => None,
            }
        };
        pairs.filter_map(open).next()
    }

    fn dials(&self, from: &Member, to: &Member) -> bool {
        from.id != to.id && to.address.is_some() && self.link_allows(from, to)
    }

    fn link_allows(&self, from: &Member, to: &Member) -> bool {
        !self.closed.contains(&(from.island.as_str(), to.island.as_str()))
    }
}
