//! The hosts that are dialled without the proxy, in the usual syntax of `NO_PROXY`.

use super::{Host, Target};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The port of an entry that matches every port.
const ANY_PORT: u16 = 0;

/// One entry of the list of exceptions.
#[derive(Clone, Debug)]
pub(super) enum Exception {
    All,
    /// A network address and the length of its prefix, in bits.
    Range(IpAddr, u32),
    /// An IP address, or a domain with its subdomains. The port may be `ANY_PORT`.
    Host(Target),
}

impl Exception {
    /// Parses one `NO_PROXY` entry: `*`, a CIDR range, or an IP address or a domain with an
    /// optional port. Returns `None` if the entry is invalid.
    pub(super) fn parse(entry: &str) -> Option<Self> {
        if entry == "*" {
            return Some(Self::All);
        }

        if let Some((network, prefix)) = entry.split_once('/') {
            let network = network.parse().ok()?;
            let prefix = prefix.parse().ok()?;
            return (prefix <= width_in_bits(network)).then_some(Self::Range(network, prefix));
        }

        // Without a port, an IPv6 address needs no brackets.
        if let Ok(ip) = entry.parse() {
            return Some(Self::Range(ip, width_in_bits(ip)));
        }

        // A domain always includes its subdomains, so a leading `*.` or `.` changes nothing.
        let host = entry.strip_prefix("*.").or_else(|| entry.strip_prefix('.'));
        Target::parse(host.unwrap_or(entry), Some(ANY_PORT)).map(Self::Host)
    }

    /// Returns whether this entry exempts `target` from the proxy. Names are not resolved.
    pub(super) fn matches(&self, target: &Target) -> bool {
        match (self, &target.host) {
            (Self::All, _) => true,
            (Self::Range(network, prefix), Host::Ip(ip)) => {
                let width = width_in_bits(*network);
                let differing_bits = to_bits(*network) ^ to_bits(*ip);
                width == width_in_bits(*ip) && differing_bits.unbounded_shr(width - prefix) == 0
            }
            (Self::Range(..), Host::Name(_)) => false,
            (Self::Host(entry), _) if entry.port != ANY_PORT && entry.port != target.port => false,
            (Self::Host(Target { host: Host::Name(domain), .. }), Host::Name(name)) => {
                // Match whole labels: `example.com` covers `a.example.com`, not `myexample.com`.
                let labels = name.trim_end_matches('.').strip_suffix(domain.trim_end_matches('.'));
                labels.is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
            }
            (Self::Host(entry), host) => entry.host == *host,
        }
    }
}

fn to_bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

fn width_in_bits(ip: IpAddr) -> u32 {
    match ip {
        IpAddr::V4(_) => Ipv4Addr::BITS,
        IpAddr::V6(_) => Ipv6Addr::BITS,
    }
}
