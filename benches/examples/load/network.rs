//! The [`Network`] between the members, which can be partitioned without root.
//!
//! Each member listens behind a proxy on loopback. A proxy can't tell who dials it, so the topology
//! is a ring: each member may dial only the next one. Among three members that still links every
//! pair, and each proxy carries exactly one link.

use holm::topology::{Island, Link, Member, Topology};
use holm_cli::cluster::{Plan, Proxy, ProxyMode, free_ports};
use std::collections::BTreeMap;
use std::io;

pub(crate) const MEMBERS: u64 = 3;

/// The proxies and the members' real addresses, by member id.
pub(crate) struct Network {
    proxies: BTreeMap<u64, Proxy>,
    listens: BTreeMap<u64, String>,
}

impl Network {
    pub(crate) async fn start() -> io::Result<Self> {
        let ports = free_ports(usize::try_from(MEMBERS).expect("few"))?;

        let mut network = Self { proxies: BTreeMap::new(), listens: BTreeMap::new() };
        for (id, port) in (1..).zip(ports) {
            let listen = format!("127.0.0.1:{port}");
            network.proxies.insert(id, Proxy::start(listen.clone(), ProxyMode::Open).await?);
            network.listens.insert(id, listen);
        }
        Ok(network)
    }

    /// Returns the plan of a cluster whose members reach each other only through this network.
    pub(crate) fn plan(&self, settings: &str) -> Plan {
        let island = |id| format!("island-{id}");

        let mut topology = Topology::default();
        for (&id, proxy) in &self.proxies {
            topology.islands.push(Island { name: island(id) });
            topology.members.push(Member::new(id, island(id), Some(proxy.address().into())));
            topology.links.push(Link { from: island(next(id)), to: island(id), dial: false });
        }
        Plan { topology, listens: self.listens.clone(), settings: settings.into() }
    }

    /// Sets the mode of both links of member `id`. Clients can still reach the member.
    pub(crate) fn set_links(&self, id: u64, mode: ProxyMode) {
        self.proxies[&id].set_mode(mode);
        self.proxies[&next(id)].set_mode(mode);
    }
}

/// Returns the member that member `id` dials.
fn next(id: u64) -> u64 {
    id % MEMBERS + 1
}
