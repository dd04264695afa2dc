//! The topology of the lab, and the routes that members are expected to use, with or without cut
//! links. `holm init` has validated the file. The file is parsed here again, because expected
//! results must not be computed by the code under test.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;

/// The default port for links between members.
const MEMBER_PORT: u16 = 7600;

/// Islands, members and links, as in the file.
#[derive(Deserialize)]
pub(super) struct Map {
    pub(super) islands: Vec<Island>,
    pub(super) members: Vec<Member>,
    #[serde(default)]
    links: Vec<Link>,
}

#[derive(Deserialize)]
pub(super) struct Island {
    pub(super) name: String,
}

#[derive(Deserialize)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) island: String,
    address: Option<String>,
    #[serde(default = "relays")]
    relay: bool,
    #[serde(default)]
    pub(super) witness: bool,
}

#[derive(Deserialize)]
struct Link {
    from: String,
    to: String,
    dial: bool,
}

/// Pairs `(from, to)` of indexes of islands (separate networks). All packets from the first island
/// of a pair to the second are dropped.
pub(super) type Cut = BTreeSet<(usize, usize)>;

/// How a member reaches another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// By a direct link.
    Link,
    /// Through one of these members.
    Via(BTreeSet<u64>),
    /// Not at all.
    None,
}

impl Route {
    /// Whether `reached`, from a member's status, describes this route.
    pub(super) fn matches(&self, reached: &str) -> bool {
        match self {
            Self::Link => reached == "direct" || reached == "inbound",
            Self::Via(relays) => reached
                .strip_prefix("via ")
                .and_then(|relay| relay.parse().ok())
                .is_some_and(|relay| relays.contains(&relay)),
            Self::None => reached == "not connected",
        }
    }
}

impl Map {
    /// Reads a topology file.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))?;
        Self::parse(&text).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Parses a topology, and checks that each member has a unique IPv4 address that is not
    /// loopback.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let map: Self = toml::from_str(text).map_err(|error| error.to_string())?;

        let mut addresses = BTreeSet::new();
        for member in &map.members {
            member.listen_address()?;
            let id = member.id;
            let address = member.ip_address();
            if address.is_loopback() || !addresses.insert(address) {
                let need = "an address of its own that is not loopback";
                return Err(format!("members {id}: address: the lab needs {need}, not {address}"));
            }
        }
        Ok(map)
    }

    /// The index of a member's island.
    pub(super) fn island(&self, member: &Member) -> usize {
        let position = self.islands.iter().position(|island| island.name == member.island);
        position.expect("holm init knows each island")
    }

    /// The members of an island.
    pub(super) fn members_on(&self, island: usize) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |member| self.island(member) == island)
    }

    /// Whether members of one island may dial those of another.
    pub(super) fn allows_dial(&self, from: usize, to: usize) -> bool {
        let from = &self.islands[from].name;
        let to = &self.islands[to].name;
        let link = self.links.iter().find(|link| link.from == *from && link.to == *to);
        link.is_none_or(|link| link.dial)
    }

    /// All pairs of two islands, in both directions.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        let count = self.islands.len();
        (0..count)
            .flat_map(move |from| (0..count).map(move |to| (from, to)).filter(|(a, b)| a != b))
    }

    /// How each member reaches each other one.
    pub(super) fn routes(&self, cut: &Cut) -> BTreeMap<(u64, u64), Route> {
        let pairs =
            self.members.iter().flat_map(|from| self.members.iter().map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from.id != to.id);
        pairs.map(|(from, to)| ((from.id, to.id), self.route(from, to, cut))).collect()
    }

    /// The expected route: a direct link, or else the relays that are one hop closer to `to`.
    fn route(&self, from: &Member, to: &Member, cut: &Cut) -> Route {
        if self.linked(from, to, cut) {
            return Route::Link;
        }

        let hops = self.hops(to, cut);
        let Some(own_hops) = hops.get(&from.id) else { return Route::None };
        let relays = self.members.iter().filter(|relay| {
            let is_nearer = hops.get(&relay.id).is_some_and(|hops| hops + 1 == *own_hops);
            relay.relay && is_nearer && self.linked(from, relay, cut)
        });
        Route::Via(relays.map(|relay| relay.id).collect())
    }

    /// Returns the number of links from each member to `to`, by breadth-first search through the
    /// members that relay. Members without a path are left out.
    fn hops(&self, to: &Member, cut: &Cut) -> BTreeMap<u64, u64> {
        let mut distances = BTreeMap::from([(to.id, 0)]);
        let mut frontier = vec![to];

        for hops in 1.. {
            let can_forward = |member: &&&Member| member.id == to.id || member.relay;
            let relays: Vec<&Member> = frontier.iter().filter(can_forward).copied().collect();

            let is_adjacent =
                |member: &&Member| relays.iter().any(|to| self.linked(member, to, cut));
            let unvisited =
                self.members.iter().filter(|member| !distances.contains_key(&member.id));
            frontier = unvisited.filter(is_adjacent).collect();
            if frontier.is_empty() {
                break;
            }
            distances.extend(frontier.iter().map(|member| (member.id, hops)));
        }
        distances
    }

    /// Whether either member can dial the other, and the link between their islands is not cut.
    fn linked(&self, one: &Member, other: &Member, cut: &Cut) -> bool {
        let one_island = self.island(one);
        let other_island = self.island(other);
        let dials = |from: usize, to: usize, target: &Member| {
            target.address.is_some() && (from == to || self.allows_dial(from, to))
        };

        one.id != other.id
            && !cut.contains(&(one_island, other_island))
            && (dials(one_island, other_island, other) || dials(other_island, one_island, one))
    }
}

impl Member {
    /// The address on which the member listens, or `None` if the member only dials.
    pub(super) fn listen_address(&self) -> Result<Option<SocketAddrV4>, String> {
        let Some(address) = &self.address else { return Ok(None) };
        let invalid = || {
            let id = self.id;
            format!("members {id}: address: `{address}`: the lab needs an IPv4 address")
        };

        let with_default_port =
            || address.parse().ok().map(|ip| SocketAddrV4::new(ip, MEMBER_PORT));
        address.parse().ok().or_else(with_default_port).map(Some).ok_or_else(invalid)
    }

    /// The member's IP address: from the topology, or derived from its id if the member only dials.
    pub(super) fn ip_address(&self) -> Ipv4Addr {
        match self.listen_address() {
            Ok(Some(address)) => *address.ip(),
            _ => {
                // Add the low 16 bits of the id to `DIALLERS`, the start of a reserved address
                // range.
                let [low, high, ..] = self.id.to_le_bytes();
                Ipv4Addr::from_bits(DIALLERS.to_bits() + u32::from(u16::from_le_bytes([low, high])))
            }
        }
    }
}

/// The first address for members that only dial, from the range that RFC 2544 reserves for
/// benchmarks.
const DIALLERS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);

/// The default of a member's key `relay`.
fn relays() -> bool {
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map() -> Map {
        Map::parse(include_str!("lab.toml")).expect("the lab's own file")
    }

    /// The expected route between two members, in words.
    fn route(map: &Map, cut: &[(usize, usize)], from: u64, to: u64) -> String {
        let cut = cut.iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)]).collect();
        match &map.routes(&cut)[&(from, to)] {
            Route::Link => "link".into(),
            Route::Via(relays) => format!("via {relays:?}"),
            Route::None => "none".into(),
        }
    }

    const PORT: usize = 0;
    const NORTH: usize = 1;
    const SOUTH: usize = 2;

    #[test]
    fn route_is_relayed_if_neither_side_dials() {
        let map = map();
        assert_eq!(route(&map, &[], 1, 3), "link", "3 dials");
        assert_eq!(route(&map, &[], 5, 3), "link");
        assert_eq!(route(&map, &[], 4, 5), "via {1, 2, 3}", "neither can be dialled");
    }

    #[test]
    fn route_avoids_cut_links() {
        let map = map();
        let cut = [(PORT, SOUTH)];
        assert_eq!(route(&map, &cut, 5, 1), "via {3}");
        assert_eq!(route(&map, &cut, 1, 5), "via {3}");
        assert_eq!(route(&map, &cut, 5, 4), "via {3}");
        let off = [(PORT, SOUTH), (NORTH, SOUTH)];
        assert_eq!(route(&map, &off, 5, 1), "none");
        assert_eq!(route(&map, &off, 4, 1), "link");
    }

    #[test]
    fn route_skips_non_relaying_members() {
        let mut map = map();
        map.members[2].relay = false;
        assert_eq!(route(&map, &[], 5, 4), "via {1, 2}");
        assert_eq!(route(&map, &[(PORT, SOUTH)], 5, 4), "none");
    }

    #[test]
    fn route_matches_status_text() {
        let via = Route::Via(BTreeSet::from([2, 3]));
        assert!(
            via.matches("via 3")
                && !via.matches("via 4")
                && !via.matches("direct")
                && !via.matches("via")
        );
        assert!(
            Route::Link.matches("direct")
                && Route::Link.matches("inbound")
                && !Route::Link.matches("via 2")
        );
        assert!(Route::None.matches("not connected") && !Route::None.matches("inbound"));
    }

    #[test]
    fn members_have_unique_addresses() {
        let addresses: Vec<_> =
            map().members.iter().map(|each| each.ip_address().to_string()).collect();
        let expected_addresses =
            ["10.77.1.1", "10.77.1.2", "10.77.2.3", "198.18.0.4", "198.18.0.5"];
        assert_eq!(addresses, expected_addresses);
    }

    #[test]
    fn unusable_addresses_are_rejected() {
        let own = "the lab needs an address of its own that is not loopback";
        for (address, expected) in [
            (
                "one.example:7600",
                "members 1: address: `one.example:7600`: the lab needs an IPv4 address".into(),
            ),
            ("127.0.0.1:7600", format!("members 1: address: {own}, not 127.0.0.1")),
            ("10.77.1.2:7700", format!("members 2: address: {own}, not 10.77.1.2")),
            ("198.18.0.4:7600", format!("members 4: address: {own}, not 198.18.0.4")),
        ] {
            let text = include_str!("lab.toml").replace("10.77.1.1", address);
            assert_eq!(Map::parse(&text).err(), Some(expected));
        }
    }
}
