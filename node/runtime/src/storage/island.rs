//! Determines the addresses on this member's island, which are dialed without a proxy.

use crate::cluster::topology::Member;
use crate::config::Config;
use crate::config::environment::Environment;
use crate::storage::links::topology_members;
use holm_raft_core::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// Tells the network the addresses of the members on this member's island. `configurations` are in
/// order of precedence, and the topology file ranks last.
pub(crate) fn publish_island_addresses<'a>(
    config: &Config,
    env: &Environment,
    configurations: impl IntoIterator<Item = &'a Configuration>,
) {
    let replicated = configurations.into_iter().flat_map(topology_members).flatten();
    let members: Vec<_> = replicated.chain(config.topology.members.iter().cloned()).collect();
    env.network.set_island_addresses(&island_addresses(config.node, &members));
}

/// Returns all addresses of the members on the island of `node`. If a member has several entries,
/// the first one determines its island.
fn island_addresses(node: u64, members: &[Member]) -> BTreeSet<String> {
    // In a map the last entry wins, hence the reverse order.
    let islands: BTreeMap<_, _> =
        members.iter().rev().map(|member| (member.id, &member.island)).collect();

    let local = members.iter().filter(|member| islands.get(&member.id) == islands.get(&node));
    local.filter_map(|member| member.address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_entry_determines_island() {
        let replicated = [(1, "north", "a"), (2, "north", "b"), (3, "south", "c")];
        let file = [(1, "north", "a"), (2, "south", "old-b"), (3, "north", "old-c")];
        let member = |(id, island, address): (u64, &str, &str)| {
            Member::new(id, island, Some(address.to_owned()))
        };
        let members: Vec<_> = replicated.into_iter().chain(file).map(member).collect();
        assert_eq!(Vec::from_iter(island_addresses(1, &members)), ["a", "b", "old-b"]);
    }
}
