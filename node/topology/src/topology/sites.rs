//! Constructors for the usual topology with a witness: sites that accept no connections from
//! outside, and reach each other through the witness.

use super::{Island, Link, MEMBER_PORT, Member, Topology, with_port};

impl Topology {
    /// The name of the witness's island, unless another name is specified.
    pub const WITNESS_ISLAND: &'static str = "witness";

    /// Creates a topology of sites that may not dial each other. Add their meeting point with
    /// [`with_witness`](Self::with_witness).
    ///
    /// Each site is an island, given as its name and the addresses at which its members dial each
    /// other. A site without addresses has one member, which only dials. The members get the ids
    /// 1, 2, … in order. The port of an address defaults to [`MEMBER_PORT`].
    #[must_use]
    pub fn from_sites(sites: &[(&str, &[&str])]) -> Self {
        let mut topology = Self::default();
        for (name, addresses) in sites {
            topology.add_island(name, sites.iter().map(|(other, _)| *other));
            if addresses.is_empty() {
                topology.members.push(topology.next_member(name, None));
            }
            for address in *addresses {
                topology.members.push(topology.next_member(name, Some(address)));
            }
        }
        topology
    }

    /// Adds a witness at `address`, with the next id and on the island
    /// [`WITNESS_ISLAND`](Self::WITNESS_ISLAND). All members dial the witness, and the witness
    /// dials no member. The port defaults to [`MEMBER_PORT`].
    #[must_use]
    pub fn with_witness(mut self, address: &str) -> Self {
        let others = self.islands.clone();
        self.add_island(Self::WITNESS_ISLAND, others.iter().map(|island| island.name.as_str()));
        self.members.push(self.next_member(Self::WITNESS_ISLAND, Some(address)).witness());
        self
    }

    /// Adds an island that may not dial the islands in `closed`.
    fn add_island<'a>(&mut self, name: &str, closed: impl Iterator<Item = &'a str>) {
        self.islands.push(Island { name: name.into() });
        let link = |to: &str| Link { from: name.into(), to: to.into(), dial: false };
        self.links.extend(closed.filter(|to| *to != name).map(link));
    }

    /// Returns a member with the next id, without adding it to the topology.
    fn next_member(&self, island: &str, address: Option<&str>) -> Member {
        let highest = self.members.iter().map(|member| member.id).max().unwrap_or(0);
        let normalize = |text: &str| with_port(text, MEMBER_PORT).unwrap_or_else(|_| text.into());
        Member::new(highest.saturating_add(1), island, address.map(normalize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sites_dial_only_inside_and_the_witness() {
        let sites = Topology::from_sites(&[("north", &["a", "b:1"]), ("south", &[])]);
        assert!(sites.check().is_err(), "the sites need a relay");
        let topology = sites.with_witness("cloud");
        assert_eq!(topology.check(), Ok(()));
        let witness = topology.witness().expect("a witness");
        assert_eq!((witness.id, witness.address.as_deref()), (4, Some("cloud:7600")));
        let pairs = (1..=4).flat_map(|from| (1..=4).map(move |to| (from, to)));
        let dialed: Vec<_> = pairs.filter(|(from, to)| topology.may_dial(*from, *to)).collect();
        assert_eq!(dialed, [(1, 2), (1, 4), (2, 1), (2, 4), (3, 4)]);
    }
}
