//! The lab's networks: [`Network`] has a namespace for each member, one for each island (the local
//! network of a group of members), and one for the backbone that routes between the islands. The
//! namespaces are joined by veth pairs. Each host has its own route, so any IPv4 addresses work.
//!
//! ```text
//! member 1 ─┐
//! member 2 ─┴ island port ─┐
//! member 3 ── island north ┼ backbone: who may dial whom, and what is cut
//! member 5 ── island south ┘
//! ```
//! The backbone refuses the connections that the topology forbids. If `nft` is installed, nftables
//! rules reject new connections between the two islands. Otherwise routing rules match the dialling
//! island's interface and the listener's address and port. Cut links silently drop everything, as
//! if a cable were pulled.

use super::map::{Cut, Map};
use crate::output;
use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

/// The priority of the backbone's routing rules that cut links, ahead of the kernel's main table
/// (32766). Successive sets of rules alternate between this priority and the next, so that the old
/// set can be deleted after the new one is added.
const CUT_RULES: u32 = 100;
const CLOSED_RULES: u32 = 200;
/// The priority of the rules that divert packets to a forwarder, and the number of their table.
const DIVERT_RULES: u32 = 300;
/// The name of the nftables table.
const TABLE: &str = "inet holm_lab";

/// How forbidden dials are blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Firewall {
    Nft,
    Routing,
}

/// The quality of the paths between islands, in each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Quality {
    pub(super) delay_ms: u32,
    pub(super) loss_percent: u8,
}

pub(super) struct Network {
    namespace_prefix: String,
    firewall: Firewall,
    cut_rules: CutRules,
}

/// The current rules for cuts.
#[derive(Clone, Copy)]
struct CutRules {
    preference: u32,
    count: usize,
}

impl Network {
    /// Describes a network whose namespace names start with `namespace_prefix`. Creates no
    /// namespace yet.
    pub(super) fn new(namespace_prefix: &str) -> Self {
        let firewall =
            if output("nft", &["--version"]).is_ok() { Firewall::Nft } else { Firewall::Routing };
        Self {
            namespace_prefix: namespace_prefix.into(),
            firewall,
            cut_rules: CutRules { preference: CUT_RULES, count: 0 },
        }
    }

    pub(super) fn firewall(&self) -> Firewall {
        self.firewall
    }

    /// Creates the backbone's namespace.
    pub(super) fn create_backbone(&self) -> Result<(), String> {
        self.create_namespace(&self.backbone(), BACKBONE)
    }

    /// Makes this process's network namespace the backbone, in which a forwarder can then run.
    pub(super) fn adopt_backbone(&mut self) -> Result<(), String> {
        // The rules for nftables name two islands' interfaces, which no diverted packet has.
        self.firewall = Firewall::Routing;
        call("ip", &format!("netns attach {} {}", self.backbone(), std::process::id()))?;
        configure_router(&self.backbone(), BACKBONE)
    }

    /// Routes all packets between members on different islands through `device` in the backbone.
    pub(super) fn divert(&self, map: &Map, device: &str) -> Result<(), String> {
        let backbone = self.backbone();

        // Packets return from the device with the source address of an island.
        let unfiltered = format!("echo 0 | tee /proc/sys/net/ipv4/conf/{{all,{device}}}/rp_filter");
        output("ip", &["netns", "exec", &backbone, "bash", "-c", &unfiltered])?;

        ip(&backbone, &format!("link set {device} txqueuelen 10000 up"))?;
        ip(&backbone, &format!("route add default dev {device} table {DIVERT_RULES}"))?;

        for from in (0..map.islands.len()).map(island_interface) {
            let rule = format!("pref {DIVERT_RULES} iif {from} table {DIVERT_RULES}");
            ip(&backbone, &format!("rule add {rule}"))?;
        }
        Ok(())
    }

    /// Whether the kernel supports netem.
    pub(super) fn has_netem(&self) -> bool {
        let probe = format!("-n {} qdisc add dev lo root netem delay 1ms", self.backbone());
        let undo = format!("-n {} qdisc delete dev lo root", self.backbone());
        call("tc", &probe).and_then(|()| call("tc", &undo)).is_ok()
    }

    /// Creates a namespace for each island (local network) and each member. Connects the members to
    /// their island, and the islands to the backbone with the delay and loss of `quality`. Then
    /// installs the firewall.
    pub(super) fn build(&self, map: &Map, quality: Quality) -> Result<(), String> {
        let backbone = self.backbone();
        for number in 0..map.islands.len() {
            let island = self.island(number);
            let gateway = gateway(number);
            self.create_namespace(&island, gateway)?;
            join(&island, gateway, &backbone, BACKBONE, &island_interface(number))?;

            for member in map.members_on(number) {
                let namespace = self.member(member.id);
                let address = member.ip_address();
                self.create_namespace(&namespace, address)?;
                join(&namespace, address, &island, gateway, &member_interface(member.id))?;

                let via = format!("via {gateway} dev {}", island_interface(number));
                ip(&backbone, &format!("route add {address} {via}"))?;
            }

            if quality != Quality::default() {
                let Quality { delay_ms, loss_percent } = quality;
                let netem = format!("root netem delay {delay_ms}ms loss {loss_percent}%");
                call("tc", &format!("-n {island} qdisc add dev {UPLINK} {netem}"))?;
            }
        }

        self.install_firewall(map)
    }

    /// Forbids the connections between islands (local networks) that the topology does not allow.
    /// Uses nftables if available, and otherwise one routing rule per listening member. The rules
    /// are installed in the backbone, the namespace that routes between the islands.
    fn install_firewall(&self, map: &Map) -> Result<(), String> {
        let backbone = self.backbone();
        let nft = |arguments: &str| call("ip", &format!("netns exec {backbone} nft {arguments}"));
        if self.firewall == Firewall::Nft {
            nft(&format!("add table {TABLE}"))?;
            let hook = "{ type filter hook forward priority 0 ; }";
            nft(&format!("add chain {TABLE} forward {hook}"))?;
        }

        for (from, to) in map.pairs().filter(|(from, to)| !map.allows_dial(*from, *to)) {
            let dialler = island_interface(from);
            let dialled = island_interface(to);
            if self.firewall == Firewall::Nft {
                let reject_new = "meta l4proto tcp ct state new reject";
                nft(&format!(
                    "add rule {TABLE} forward iifname {dialler} oifname {dialled} {reject_new}"
                ))?;
                continue;
            }

            // A member that only dials does not listen.
            for member in map.members_on(to) {
                let Some(listen_address) = member.listen_address()? else { continue };
                let destination = format!(
                    "to {} ipproto tcp dport {}",
                    listen_address.ip(),
                    listen_address.port()
                );
                let rule = format!("pref {CLOSED_RULES} iif {dialler} {destination} prohibit");
                ip(&backbone, &format!("rule add {rule}"))?;
            }
        }
        Ok(())
    }

    /// Drops all packets between the pairs of islands (local networks) in `cut`, and restores all
    /// other links. The new blackhole rules are added before the old ones are deleted, so a link
    /// that stays cut is never open in between.
    pub(super) fn cut(&mut self, map: &Map, cut: &Cut) -> Result<(), String> {
        // The new rules get another priority, by which the old ones can be told apart.
        let old_rules = self.cut_rules;
        let new_priority =
            if old_rules.preference == CUT_RULES { CUT_RULES + 1 } else { CUT_RULES };

        let mut batch = Vec::new();
        for (from, to) in cut {
            for member in map.members_on(*to) {
                batch.push(format!(
                    "rule add pref {new_priority} iif {} to {} blackhole\n",
                    island_interface(*from),
                    member.ip_address()
                ));
            }
        }
        self.cut_rules = CutRules { preference: new_priority, count: batch.len() };

        for _ in 0..old_rules.count {
            batch.push(format!("rule delete pref {}\n", old_rules.preference));
        }
        self.run_in_backbone(&batch)
    }

    /// Runs a batch of `ip` commands, each with its newline, in the backbone's namespace.
    fn run_in_backbone(&self, batch: &[String]) -> Result<(), String> {
        let mut command = Command::new("ip");
        command.args(["-n", &self.backbone(), "-batch", "-"]).stdin(Stdio::piped());
        let mut ip = command.spawn().map_err(|error| format!("ip: {error}"))?;

        let mut input = ip.stdin.take().ok_or("ip has no input")?;
        input.write_all(batch.concat().as_bytes()).map_err(|error| format!("ip: {error}"))?;
        drop(input);

        let status = ip.wait().map_err(|error| format!("ip: {error}"))?;
        if status.success() { Ok(()) } else { Err(format!("{command:?} failed: {status}")) }
    }

    /// A command that cuts the first island off from the second, in one direction, for the user to
    /// try.
    pub(super) fn how_to_cut(&self, map: &Map) -> String {
        let Some((from, to, member)) = map.pairs().find_map(|(from, to)| {
            let member = map.members_on(to).next()?;
            Some((from, to, member))
        }) else {
            return "there is one island only".into();
        };

        let backbone = self.backbone();
        let island_interface = island_interface(from);
        let address = member.ip_address();
        let from = &map.islands[from].name;
        let to = &map.islands[to].name;
        format!(
            "ip -n {backbone} rule add pref {CUT_RULES} iif {island_interface} to {address} blackhole   \
             # nothing from {from} to member {} on {to}",
            member.id
        )
    }

    /// The namespace of a member.
    pub(super) fn member(&self, id: u64) -> String {
        format!("{}m{id}", self.namespace_prefix)
    }

    fn island(&self, number: usize) -> String {
        format!("{}i{number}", self.namespace_prefix)
    }

    fn backbone(&self) -> String {
        format!("{}backbone", self.namespace_prefix)
    }

    /// Creates a namespace with this address that forwards packets.
    fn create_namespace(&self, namespace: &str, address: Ipv4Addr) -> Result<(), String> {
        call("ip", &format!("netns add {namespace}"))?;
        configure_router(namespace, address)
    }
}

/// Gives a namespace its address, and lets it forward packets.
fn configure_router(namespace: &str, address: Ipv4Addr) -> Result<(), String> {
    ip(namespace, "link set lo up")?;
    ip(namespace, &format!("address add {address} dev lo"))?;

    let forward =
        ["netns", "exec", namespace, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"];
    output("ip", &forward).map(|_| ())
}

/// The backbone's address, from the range that RFC 2544 reserves for benchmarks. The islands'
/// gateways have the addresses that follow.
const BACKBONE: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 0);

fn gateway(island: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(BACKBONE.to_bits() + 1 + u32::try_from(island).unwrap_or(0))
}

/// The interface towards the backbone, in islands and members.
const UPLINK: &str = "uplink";

/// The interface of an island in the backbone.
fn island_interface(island: usize) -> String {
    format!("island{island}")
}

/// The interface of a member in its island.
fn member_interface(member: u64) -> String {
    format!("member{member}")
}

/// Connects the network namespace `namespace` to the namespace `parent` with a veth pair, whose end
/// in `parent` is named `interface`. `namespace` gets a default route through `gateway`, the
/// address of `parent`. `parent` gets a route to `address`, the address of `namespace`.
fn join(
    namespace: &str,
    address: Ipv4Addr,
    parent: &str,
    gateway: Ipv4Addr,
    interface: &str,
) -> Result<(), String> {
    ip(namespace, &format!("link add {UPLINK} type veth peer name {interface} netns {parent}"))?;
    ip(namespace, &format!("link set {UPLINK} up"))?;
    ip(parent, &format!("link set {interface} up"))?;

    ip(namespace, &format!("route add {gateway} dev {UPLINK}"))?;
    ip(namespace, &format!("route add default via {gateway} dev {UPLINK}"))?;
    ip(parent, &format!("route add {address} dev {interface}"))
}

fn ip(namespace: &str, arguments: &str) -> Result<(), String> {
    call("ip", &format!("-n {namespace} {arguments}"))
}

fn call(program: &str, arguments: &str) -> Result<(), String> {
    output(program, &arguments.split(' ').collect::<Vec<_>>()).map(|_| ())
}
