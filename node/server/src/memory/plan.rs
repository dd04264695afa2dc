//! [`MemoryPlan`]: how the store and the HTTP connections share a member's memory. Each may grow
//! into the part that the other does not need.
//!
//! Watchers may use 15/16 of a connection limit that the store has lowered. With 256 MiB on two
//! cores, a member accepts about this many watchers:
//!
//! | limit | store | without TLS | with TLS |
//! |---|---:|---:|---:|
//! | physical memory or cgroup | up to 8 MiB | 8,800 | 5,850 |
//! | physical memory or cgroup | 63 MiB | 3,300 | 2,200 |
//! | `ulimit -d`, which also counts untouched buffers | up to 8 MiB | 5,050 | 3,750 |
//! | `ulimit -d` | 41 MiB | 2,250 | 1,650 |

use super::{KIBIBYTE, Kind, MEMORY_DIVISOR_MAX, MemoryBound, cores, memory_bounds};
use holm_runtime::config::Config;

/// The number of connections for which the store's default limit already leaves room.
const RESERVED_CONNECTIONS: usize = 1024;
/// The resident memory of a connection with a long poll.
const CONNECTION_BYTES: u64 = 24 * KIBIBYTE;
/// The additional memory of a TLS session.
const TLS_BYTES: u64 = 12 * KIBIBYTE;
/// The untouched part of a connection's buffers, which only the resource limits count.
const UNTOUCHED_BYTES: u64 = 10 * KIBIBYTE;
/// The memory divided by this number stays free for bodies in flight and their copies.
const HEADROOM_DIVISOR: u64 = 16;

/// One [`Pool`] for each known bound on the memory.
pub(crate) struct MemoryPlan(Vec<Pool>);

/// The shared part of one bound, and the costs as that bound counts them.
struct Pool {
    bytes: u64,
    connection_bytes: u64,
    store_peak_percent: u64,
    /// The size that the store may reach with any number of connections.
    store_bytes_min: u64,
}

impl MemoryPlan {
    pub(crate) const UNLIMITED: Self = Self(Vec::new());

    pub(crate) fn new(config: &Config, has_tls: bool) -> Self {
        let pool = |bound| Pool::new(bound, config, cores(), has_tls);
        Self(memory_bounds().into_iter().map(pool).collect())
    }

    /// Returns the number of connections that fit beside a store of `store_bytes`.
    pub(crate) fn connections_max(&self, store_bytes: u64) -> usize {
        let count = self.0.iter().map(|pool| pool.connections_max(store_bytes)).min();
        let count = count.and_then(|count| usize::try_from(count).ok());
        count.unwrap_or(usize::MAX).max(RESERVED_CONNECTIONS)
    }

    /// Returns the size of the store that fits beside `connections`, if they limit the store.
    pub(crate) fn store_bytes_max(&self, connections: usize) -> Option<u64> {
        if connections <= RESERVED_CONNECTIONS {
            return None;
        }
        self.0.iter().map(|pool| pool.store_bytes_max(connections as u64)).min()
    }
}

impl Pool {
    fn new(bound: MemoryBound, config: &Config, cores: u64, has_tls: bool) -> Self {
        let tls_bytes = if has_tls { TLS_BYTES } else { 0 };
        let untouched_bytes = match bound.kind {
            Kind::Physical | Kind::Cgroup => 0,
            Kind::Data | Kind::AddressSpace => UNTOUCHED_BYTES,
        };

        let reserve_bytes = bound.baseline_bytes(config, cores) + bound.bytes / HEADROOM_DIVISOR;
        Self {
            bytes: bound.bytes.saturating_sub(reserve_bytes),
            connection_bytes: CONNECTION_BYTES + tls_bytes + untouched_bytes,
            store_peak_percent: bound.store_peak_percent(config),
            store_bytes_min: bound.bytes / MEMORY_DIVISOR_MAX,
        }
    }

    fn connections_max(&self, store_bytes: u64) -> u64 {
        let peak_bytes = store_bytes.max(self.store_bytes_min) / 100 * self.store_peak_percent;
        self.bytes.saturating_sub(peak_bytes) / self.connection_bytes
    }

    fn store_bytes_max(&self, connections: u64) -> u64 {
        let free_bytes = self.bytes.saturating_sub(connections * self.connection_bytes);
        (free_bytes / self.store_peak_percent * 100).max(self.store_bytes_min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::config::Storage;
    use holm_runtime::config::security::Security;

    #[test]
    fn store_and_connections_limit_each_other() {
        let config = Config::new("test", 1, <_>::default(), Security::Insecure);
        let config = Config { storage: Storage::Disk("data".into()), ..config };
        let bound = MemoryBound { kind: Kind::Data, bytes: 256 << 20 };
        let plan = |has_tls| MemoryPlan(vec![Pool::new(bound, &config, 2, has_tls)]);

        assert_eq!(plan(false).connections_max(0), 5_421);
        assert_eq!(plan(true).connections_max(0), 4_006);
        assert_eq!(plan(false).connections_max(41 << 20), 2_439);
        assert_eq!(plan(false).connections_max(200 << 20), RESERVED_CONNECTIONS);

        assert_eq!(plan(false).store_bytes_max(RESERVED_CONNECTIONS), None);
        assert_eq!(plan(false).store_bytes_max(5_000).map(|bytes| bytes >> 20), Some(12));
    }
}
