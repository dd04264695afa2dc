//! Picks free loopback ports for the members of local clusters.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::{Mutex, PoisonError};

/// The first ephemeral port in the default configuration of Linux.
const DEFAULT_EPHEMERAL_START: u16 = 32_768;
/// The lowest port that `free_ports` picks. Its range extends to the start of the ephemeral ports,
/// and covers at least `SPAN_MIN` ports.
const FIRST_PORT: u16 = 10_000;
const SPAN_MIN: u16 = 1_000;
/// The maximum number of random ports to try.
const TRIES_MAX: usize = 10_000;
/// The ports that `free_ports` has returned most recently. Such a port is free while its member is
/// not running, and must not be given to another cluster of this process.
static RECENT_PORTS: Mutex<VecDeque<u16>> = Mutex::new(VecDeque::new());
const RECENT_PORTS_MAX: usize = SPAN_MIN as usize / 2;

/// Returns `count` distinct loopback ports that are currently free.
///
/// The ports are below the ephemeral range. While a member is down, any outgoing connection could
/// take an ephemeral port, and a client that keeps dialling that port could even connect to itself.
///
/// # Errors
/// If too few ports are free, or the system has no entropy.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let end = ephemeral_start().max(FIRST_PORT + SPAN_MIN);
    let mut ports = BTreeSet::new();
    let mut recent = RECENT_PORTS.lock().unwrap_or_else(PoisonError::into_inner);

    for _ in 0..TRIES_MAX {
        if ports.len() == count {
            break;
        }
        let port = FIRST_PORT + random()? % (end - FIRST_PORT);
        if !recent.contains(&port) && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            ports.insert(port);
            recent.push_front(port);
            recent.truncate(RECENT_PORTS_MAX);
        }
    }

    if ports.len() < count {
        let message = format!("{count} free ports were not found from {FIRST_PORT} to {end}");
        return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, message));
    }
    Ok(ports.into_iter().collect())
}

fn random() -> io::Result<u16> {
    let mut bytes = [0; 2];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(u16::from_le_bytes(bytes))
}

/// Returns the first ephemeral port as configured on Linux, or 32,768 if that is unknown.
fn ephemeral_start() -> u16 {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range");
    let start = range.ok().and_then(|text| text.split_whitespace().next()?.parse().ok());
    start.unwrap_or(DEFAULT_EPHEMERAL_START)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_distinct_and_in_range() {
        let ports: Vec<_> = (0..100).flat_map(|_| free_ports(5).expect("free ports")).collect();
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), 500);
        assert!(ports.iter().all(|port| *port >= FIRST_PORT));
    }
}
