//! The hosts that are dialled without the proxy, in the usual syntax of `NO_PROXY`.

use super::{Host, Target};
use std::net::IpAddr;

/// One entry of the list of exceptions.
#[derive(Clone, Debug)]
pub(super) enum Exception {
    All,
    /// A network address and the length of its prefix, in bits.
    Range(IpAddr, u32),
    /// An IP address, or a domain with its subdomains. Port 0 matches every port.
    Host(Target),
}

impl Exception {
    pub(super) fn parse(entry: &str) -> Option<Self> {
        if entry == "*" {
            return Some(Self::All);
        }
        if let Some((network, prefix)) = entry.split_once('/') {
            let (network, prefix) = (network.parse().ok()?, prefix.parse().ok()?);
            return (prefix <= bits(network).1).then_some(Self::Range(network, prefix));
        }
        // Without a port, an IPv6 address needs no brackets.
        if let Ok(ip) = entry.parse() {
            return Some(Self::Range(ip, bits(ip).1));
        }
        let host = entry.strip_prefix("*.").or_else(|| entry.strip_prefix('.'));
        Target::parse(host.unwrap_or(entry), Some(0)).map(Self::Host)
    }

    pub(super) fn matches(&self, target: &Target) -> bool {
        match (self, &target.host) {
            (Self::All, _) => true,
            (Self::Range(network, prefix), Host::Ip(ip)) => {
                let ((network, width), (ip, ip_width)) = (bits(*network), bits(*ip));
                width == ip_width && (network ^ ip).unbounded_shr(width - prefix) == 0
            }
            (Self::Range(..), Host::Name(_)) => false,
            (Self::Host(entry), _) if entry.port != 0 && entry.port != target.port => false,
            (Self::Host(Target { host: Host::Name(domain), .. }), Host::Name(name)) => {
                let labels = name.trim_end_matches('.').strip_suffix(domain.trim_end_matches('.'));
                labels.is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
            }
            (Self::Host(entry), host) => entry.host == *host,
        }
    }
}

/// Returns an IP address as an integer, and its width in bits.
fn bits(ip: IpAddr) -> (u128, u32) {
    match ip {
        IpAddr::V4(ip) => (ip.to_bits().into(), 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    }
}
