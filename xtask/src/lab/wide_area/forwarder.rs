//! A replacement for netem in user space. The [`Forwarder`] reads the IP packets between islands
//! from a TUN device, and writes them back after the link's delay. The members use the kernel's
//! TCP from end to end, so slow start, retransmissions and headers all count.

use crate::lab::map::Map;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tappers::{Interface, Tun};

/// The name of the TUN device.
pub(super) const DEVICE: &str = "forwarder";
/// A link drops the packets that would wait longer than this for their transmission.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(1);
const PACKET_BYTES_MAX: usize = 1_500;

// The fields of an IPv4 header. The version is in the upper half of the first byte.
const IP_VERSION: u8 = 4;
const SOURCE_OFFSET: usize = 12;
const DESTINATION_OFFSET: usize = 16;

/// The properties of the link between any two islands. Rate and loss apply to each direction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) round_trip: Duration,
    pub(super) bytes_per_second: u32,
    pub(super) loss_percent: u64,
}

/// The handle of the forwarding threads, which run until the process ends.
pub(super) struct Forwarder {
    hosts: Arc<BTreeMap<Ipv4Addr, Host>>,
}

struct Host {
    island: usize,
    received_bytes: AtomicU64,
}

/// The transmitter of one direction of a link.
struct Transmitter {
    shape: Shape,
    idle_at: Instant,
}

impl Forwarder {
    /// Creates the TUN device in this process's network namespace, and starts forwarding.
    pub(super) fn start(map: &Map, shape: Shape) -> Result<Self, String> {
        let device = Interface::new(DEVICE).and_then(Tun::new_named);
        let device = Arc::new(device.map_err(|error| format!("a TUN device: {error}"))?);

        let host = |island| Host { island, received_bytes: AtomicU64::new(0) };
        let hosts =
            map.members.iter().map(|member| (member.ip_address(), host(map.island(member))));
        let hosts = Arc::new(hosts.collect());

        let forwarder = Self { hosts: Arc::clone(&hosts) };
        std::thread::spawn(move || forward(&device, &hosts, shape));
        Ok(forwarder)
    }

    /// Returns the bytes of all IP packets from other islands to `address`.
    pub(super) fn received_bytes(&self, address: Ipv4Addr) -> u64 {
        self.hosts[&address].received_bytes.load(Ordering::Relaxed)
    }
}

/// Reads packets from `device`, and queues each on the link between its two islands.
fn forward(device: &Arc<Tun>, hosts: &BTreeMap<Ipv4Addr, Host>, shape: Shape) {
    let mut links = BTreeMap::new();
    let random = RandomState::new();
    let mut buffer = [0; PACKET_BYTES_MAX];

    for number in 0_u64.. {
        let length = device.recv(&mut buffer).expect("the TUN device is readable");
        if buffer[0] >> 4 != IP_VERSION {
            continue;
        }

        let host = |at: usize| {
            let octets: [u8; 4] = buffer[at..at + 4].try_into().expect("four bytes");
            hosts.get(&Ipv4Addr::from(octets))
        };
        let Some(from) = host(SOURCE_OFFSET) else { continue };
        let Some(to) = host(DESTINATION_OFFSET) else { continue };

        let (transmitter, in_flight) = links
            .entry((from.island, to.island))
            .or_insert_with(|| (Transmitter { shape, idle_at: Instant::now() }, deliver(device)));
        if let Some(arrival) = transmitter.send(length, Instant::now())
            && random.hash_one(number) % 100 >= shape.loss_percent
        {
            to.received_bytes.fetch_add(length as u64, Ordering::Relaxed);
            in_flight.send((arrival, buffer[..length].to_vec())).expect("the thread never ends");
        }
    }
}

/// Starts a thread that writes each packet from the returned channel to `device` when it is due.
fn deliver(device: &Arc<Tun>) -> mpsc::Sender<(Instant, Vec<u8>)> {
    let (sender, in_flight) = mpsc::channel::<(Instant, Vec<u8>)>();
    let device = Arc::clone(device);
    std::thread::spawn(move || {
        for (arrival, packet) in in_flight {
            std::thread::sleep(arrival.saturating_duration_since(Instant::now()));
            device.send(&packet).expect("the TUN device is writable");
        }
    });
    sender
}

impl Transmitter {
    /// Queues a packet, and returns the time of its arrival, or `None` if the queue is full.
    fn send(&mut self, bytes: usize, now: Instant) -> Option<Instant> {
        if self.idle_at > now + QUEUE_TIME_MAX {
            return None;
        }

        let transmission = Duration::from_secs(bytes as u64) / self.shape.bytes_per_second;
        self.idle_at = self.idle_at.max(now) + transmission;
        Some(self.idle_at + self.shape.round_trip / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_delays_limits_and_drops() {
        let (start, milli) = (Instant::now(), Duration::from_millis(1));
        let shape = Shape { round_trip: milli * 60, bytes_per_second: 2_500, loss_percent: 0 };
        let mut link = Transmitter { shape, idle_at: start };
        let arrivals = [0, 0, 0, 0, 5_000]
            .map(|at| link.send(1_000, start + milli * at).map(|it| (it - start).as_millis()));
        assert_eq!(arrivals, [Some(430), Some(830), Some(1_230), None, Some(5_430)]);
    }
}
