//! Limits on HTTP connections and requests. [`Limits`] holds the configurable limits, and
//! `RateLimiter` enforces the request rate per client address. Every rejection names the limit that
//! caused it.
//!
//! The module also raises the limit on open files, and reserves file descriptors for the log,
//! snapshots and peer links, so that HTTP connections cannot exhaust them.

mod names;
mod slots;

pub(crate) use names::HttpLimit;
pub(crate) use slots::{LongPollPermit, Slot, Slots};

use holm_runtime::config::{Config, settings};
#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

/// The default of `http_idle_timeout_ms`. It exceeds the usual idle timeout of proxies and
/// connection pools, so that the client closes an idle connection first.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// `http_head_bytes_max`: the maximum combined size of the request line and headers, in bytes.
pub const HEAD_BYTES_MAX: usize = 16 * 1024;
/// `http_bodies_bytes_max`: the memory budget for all requests and responses in flight, in bytes.
/// A member with little memory uses less.
pub const BODIES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum number of headers in a request.
pub const HEADERS_MAX: usize = 100;
/// The default of `http_requests_per_second`. By default, loopback clients are not limited.
pub const REQUESTS_PER_SECOND_FOREIGN: u32 = 10_000;
/// The maximum number of addresses with their own rate limit. Further addresses share one.
const RATE_ADDRESSES_MAX: usize = 16_384;

/// The configurable limits of the HTTP server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of concurrent connections.
    pub connections_max: usize,
    /// The maximum number of concurrent connections from one client address.
    pub connections_per_address_max: usize,
    /// The maximum request rate per client address, which is also the burst size. `None` means
    /// [`REQUESTS_PER_SECOND_FOREIGN`] for remote clients and no limit for loopback clients.
    pub requests_per_second: Option<u32>,
    /// The timeout for the request line and headers, for the TLS handshake, and for the first
    /// request on a new connection.
    pub header_timeout: Duration,
    /// The timeout for receiving a request body, and for the client to read a response.
    pub body_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 1024,
            connections_per_address_max: 768,
            requests_per_second: None,
            header_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(60),
        }
    }
}

impl Limits {
    /// Returns `http_waiting_requests_max`, the maximum number of concurrent long polls.
    pub(crate) fn long_polls_max(&self) -> usize {
        slots::long_poll_share(self.connections_max)
    }

    /// Enlarges the member's queues by one read for each long poll. One change can wake them all,
    /// and neither they nor other requests may then be refused.
    pub(crate) fn allow_for_long_polls(&self, config: &mut Config) {
        let reads = self.long_polls_max().min(*settings::CONNECTIONS.end());
        config.inbox_requests_max += reads;
        config.waiting_requests_max += reads;
    }

    /// Returns the request rate limit for `address`, or `None` if the address is not limited.
    pub(crate) fn rate_of(&self, address: IpAddr) -> Option<u32> {
        match self.requests_per_second {
            None if address.is_loopback() => None,
            None => Some(REQUESTS_PER_SECOND_FOREIGN),
            Some(rate) => Some(rate),
        }
    }
}

/// Returns the address under which a client is counted for limits. IPv6 addresses are reduced to
/// their /64 prefix, because one machine may own the whole prefix.
pub(crate) fn accounting_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) if !v6.is_loopback() => {
            let [a, b, c, d, ..] = v6.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        canonical => canonical,
    }
}

/// A leaky-bucket rate limiter per client address. Each request advances the address's virtual time
/// by 1/rate, and is rejected if that time would be more than one second ahead of the clock.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter(Mutex<BTreeMap<IpAddr, Instant>>);

impl RateLimiter {
    /// Counts a request from `address` and returns true, or returns false if the address has
    /// exceeded its rate limit. Each request advances the address's virtual time by 1/rate seconds,
    /// and is rejected if that time would be more than `BURST` ahead of `now`.
    pub(crate) fn try_acquire(&self, limits: &Limits, address: IpAddr, now: Instant) -> bool {
        const BURST: Duration = Duration::from_secs(1);
        let Some(rate) = limits.rate_of(address) else { return true };

        let mut rates = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut address = accounting_address(address);
        if rates.len() >= RATE_ADDRESSES_MAX && !rates.contains_key(&address) {
            // Forget idle addresses, whose virtual time the clock has overtaken.
            rates.retain(|_, virtual_time| *virtual_time > now);
            if rates.len() >= RATE_ADDRESSES_MAX {
                // The table is still full, so all further addresses share one entry.
                address = Ipv6Addr::UNSPECIFIED.into();
            }
        }

        let virtual_time = rates.entry(address).or_insert(now);
        let next = (*virtual_time).max(now) + BURST / rate;
        let is_allowed = next <= now + BURST;
        if is_allowed {
            *virtual_time = next;
        }
        is_allowed
    }
}

/// The number of descriptors reserved for log segments, snapshots, peer links, unauthenticated
/// peers, and HTTP connections that are being rejected.
#[cfg(unix)]
const RESERVED_DESCRIPTORS: u64 = 256;

/// Raises the soft limit on open files to the hard limit. The soft limit usually defaults to 1,024,
/// for the sake of programs that use `select`.
#[cfg(unix)]
pub fn raise_open_files_limit() {
    /// The highest soft limit that macOS accepts, even if the hard limit is infinite.
    const OPEN_MAX: u64 = 10_240;

    let limit = getrlimit(Resource::Nofile);
    let or_unlimited = |limit: Option<u64>| limit.unwrap_or(u64::MAX);
    let highest = if cfg!(target_vendor = "apple") {
        Some(or_unlimited(limit.maximum).min(OPEN_MAX))
    } else {
        limit.maximum
    };
    if or_unlimited(limit.current) >= or_unlimited(highest) {
        return;
    }

    let raised = Rlimit { current: highest, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!("can't raise the limit of open files: {error}");
    }
}

/// The position of a connection's file descriptor in the range that the process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(windows, allow(dead_code))]
pub(crate) enum Descriptor {
    /// The connection may be used for any request.
    Plentiful,
    /// The descriptor is in the last quarter of those for HTTP, which long polls must not occupy.
    Scarce,
    /// The descriptor is reserved for the log, snapshots and peer links.
    Reserved,
}

/// Classifies the descriptor of an accepted connection. The kernel always assigns the lowest free
/// descriptor, so closing connections with higher descriptors keeps the upper ranges free,
/// regardless of the number of clients. `lowest` tracks the lowest descriptor of any connection so
/// far: those below it belong to the rest of the process.
#[cfg(unix)]
pub(crate) fn classify_descriptor(connection: &TcpStream, lowest: &mut usize) -> Descriptor {
    use std::os::fd::AsRawFd;

    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);

    // Reserve the highest descriptors, but never more than half of them.
    let reserved_start = limit - RESERVED_DESCRIPTORS.min(limit / 2);
    let reserved_start = usize::try_from(reserved_start).unwrap_or(usize::MAX);

    let descriptor = usize::try_from(connection.as_raw_fd()).unwrap_or(usize::MAX);
    *lowest = descriptor.min(*lowest);

    // Long polls are refused on a `Scarce` descriptor, so that other requests can still connect.
    if descriptor >= reserved_start {
        Descriptor::Reserved
    } else if descriptor - *lowest >= slots::long_poll_share(reserved_start - *lowest) {
        Descriptor::Scarce
    } else {
        Descriptor::Plentiful
    }
}

/// Does nothing: Windows has no limit on open files to raise.
#[cfg(windows)]
pub fn raise_open_files_limit() {}

#[cfg(windows)]
pub(crate) fn classify_descriptor(_: &TcpStream, _: &mut usize) -> Descriptor {
    Descriptor::Plentiful
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(rate: Option<u32>) -> Limits {
        Limits { requests_per_second: rate, ..Limits::default() }
    }

    #[test]
    fn rate_limit_is_per_address() {
        let (rates, limits, start) = (RateLimiter::default(), limits(Some(4)), Instant::now());
        let [one, other] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().expect("an address"));
        for at_ms in [0, 0, 0, 0, 250, 500] {
            assert!(
                rates.try_acquire(&limits, one, start + Duration::from_millis(at_ms)),
                "{at_ms}"
            );
        }
        assert!(!rates.try_acquire(&limits, one, start + Duration::from_millis(500)));
        assert!(!rates.try_acquire(&limits, one, start + Duration::from_millis(749)));
        assert!(rates.try_acquire(&limits, other, start + Duration::from_millis(500)));
        assert!(rates.try_acquire(&limits, one, start + Duration::from_millis(750)));
    }

    #[test]
    fn loopback_is_unlimited_by_default() {
        let now = Instant::now();
        let loopback: IpAddr = "::1".parse().expect("an address");
        let allows_burst = |limits: &Limits, address| {
            let rates = RateLimiter::default();
            (0..=REQUESTS_PER_SECOND_FOREIGN).all(|_| rates.try_acquire(limits, address, now))
        };
        assert!(allows_burst(&limits(None), loopback));
        assert!(!allows_burst(&limits(Some(2)), loopback));
        assert!(!allows_burst(&limits(None), "fd00::1".parse().expect("an address")));
    }

    #[test]
    fn ipv6_prefix_and_overflow_share_a_rate() {
        let (rates, limits, now) = (RateLimiter::default(), limits(Some(1)), Instant::now());
        assert!(rates.try_acquire(&limits, "fd00::1".parse().expect("an address"), now));
        assert!(!rates.try_acquire(&limits, "fd00::2".parse().expect("an address"), now));
        for host in 1..RATE_ADDRESSES_MAX {
            let address = u32::try_from(host).expect("small").to_be_bytes();
            assert!(rates.try_acquire(&limits, address.into(), now), "{host}");
        }
        assert!(rates.try_acquire(&limits, "10.0.0.1".parse().expect("an address"), now));
        assert!(!rates.try_acquire(&limits, "10.0.0.2".parse().expect("an address"), now));
        let later = now + Duration::from_secs(2);
        assert!(rates.try_acquire(&limits, "10.0.0.2".parse().expect("an address"), later));
        assert_eq!(rates.0.lock().expect("whole").len(), 1, "idle addresses are forgotten");
    }
}
