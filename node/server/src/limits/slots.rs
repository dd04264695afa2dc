//! Accounting of open connections ([`Slots`]), in total and per client address.
//!
//! A long poll occupies its connection almost permanently. Long polls may therefore use only three
//! quarters of each connection limit, so that writes and health checks can still connect.
//! A connection whose client has closed its side gives way to a new one when a limit is reached.

use super::{Descriptor, Limits};
use crate::limits::HttpLimit;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// The open connections and the long polls of a member.
#[derive(Debug)]
pub(crate) struct Slots {
    connections: Mutex<Counts>,
    long_polls: Mutex<Counts>,
    /// The connections whose clients have probably departed, oldest first.
    half_closed: Mutex<VecDeque<Weak<Slot>>>,
    /// Notified to close all connections that are open at that moment.
    pub(crate) close_all: Notify,
}

#[derive(Debug)]
struct Counts {
    total_max: usize,
    /// The total for which the member currently has memory.
    affordable: usize,
    per_address_max: usize,
    total: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// A permit for one open connection. Dropping the permit releases it.
#[derive(Debug)]
pub(crate) struct Slot {
    slots: Arc<Slots>,
    address: IpAddr,
    descriptor: Descriptor,
    /// Notified when the client has closed its side of the connection.
    input_closed: Notify,
    /// The task that serves the connection.
    pub(crate) task: OnceLock<AbortHandle>,
    is_released: AtomicBool,
}

/// A permit for one long poll on a connection. Dropping the permit releases it.
#[derive(Debug)]
pub(crate) struct LongPollPermit(Arc<Slot>);

/// Returns the part of a connection limit that long polls may use, which is at least 1.
pub(super) fn long_poll_share(limit: usize) -> usize {
    /// A quarter of the connections stays free for writes and health checks.
    const RESERVED_DIVISOR: usize = 4;
    (limit - limit.div_ceil(RESERVED_DIVISOR)).max(1)
}

impl Slots {
    pub(crate) fn new(limits: &Limits) -> Arc<Self> {
        let counts = |total_max, per_address_max| {
            Mutex::new(Counts {
                total_max,
                affordable: usize::MAX,
                per_address_max,
                total: 0,
                by_address: BTreeMap::new(),
            })
        };

        let total = limits.connections_max;
        let per_address = limits.connections_per_address_max;
        Arc::new(Self {
            connections: counts(total, per_address),
            long_polls: counts(limits.long_polls_max(), long_poll_share(per_address)),
            half_closed: Mutex::default(),
            close_all: Notify::new(),
        })
    }

    /// Returns the number of open connections.
    pub(crate) fn connection_count(&self) -> usize {
        lock(&self.connections).total
    }

    /// Sets the number of connections for which the member has memory. Closes no connection.
    /// Returns whether that number, and not the configured limit, now keeps clients out.
    pub(crate) fn set_affordable(&self, connections: usize) -> bool {
        /// A sixteenth of these connections stays free for writes and health checks.
        const RESERVED_DIVISOR: usize = 16;

        let long_polls = connections - connections / RESERVED_DIVISOR;
        lock(&self.connections).affordable = connections;
        lock(&self.long_polls).affordable = long_polls;

        [&self.connections, &self.long_polls].into_iter().any(|counts| lock(counts).lacks_memory())
    }

    /// Acquires a connection permit for `address`, evicting half-closed connections to make room.
    /// Otherwise returns the limit that is reached. `descriptor` tells whether file descriptors
    /// are too scarce for the connection to long-poll.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        address: IpAddr,
        descriptor: Descriptor,
    ) -> Result<Arc<Slot>, HttpLimit> {
        // The closure releases the lock before an eviction, which takes the lock again.
        let acquire = || lock(&self.connections).acquire(address);
        while let Err(limit) = acquire() {
            // At the limit per address, only a connection from the same address makes room.
            let evicted_address =
                if limit == HttpLimit::Connections { None } else { Some(address) };
            if !self.evict(evicted_address) {
                return Err(limit);
            }
        }

        Ok(Arc::new(Slot {
            slots: Arc::clone(self),
            address,
            descriptor,
            input_closed: Notify::new(),
            task: OnceLock::new(),
            is_released: AtomicBool::new(false),
        }))
    }

    /// Closes the oldest half-closed connection, from `address` if that is given. Returns whether
    /// there was one.
    pub(crate) fn evict(&self, address: Option<IpAddr>) -> bool {
        let mut half_closed = lock(&self.half_closed);
        let oldest = half_closed
            .iter()
            .enumerate()
            .filter_map(|(position, slot)| Some((position, slot.upgrade()?)))
            .find(|(_, slot)| address.is_none_or(|address| address == slot.address));
        let Some((position, slot)) = oldest else { return false };
        half_closed.remove(position);

        // An aborted task drops its permit only later, so release the permit now.
        if let Some(task) = slot.task.get() {
            task.abort();
        }
        slot.release();
        true
    }
}

impl Counts {
    const fn lacks_memory(&self) -> bool {
        self.total >= self.affordable && self.total < self.total_max
    }

    /// Counts one more use by `address`, or returns the limit that is reached.
    fn acquire(&mut self, address: IpAddr) -> Result<(), HttpLimit> {
        if self.total >= self.total_max.min(self.affordable) {
            return Err(HttpLimit::Connections);
        }

        let address_count = self.by_address.entry(address).or_default();
        if *address_count >= self.per_address_max {
            return Err(HttpLimit::ConnectionsPerAddress);
        }

        *address_count += 1;
        self.total += 1;
        Ok(())
    }

    fn release(&mut self, address: IpAddr) {
        self.total -= 1;

        let Some(address_count) = self.by_address.get_mut(&address) else { return };
        *address_count -= 1;
        if *address_count == 0 {
            self.by_address.remove(&address);
        }
    }
}

impl Slot {
    /// Acquires a permit for a long poll, or returns the limit whose share for long polls is used
    /// up.
    pub(crate) fn acquire_long_poll(self: &Arc<Self>) -> Result<LongPollPermit, HttpLimit> {
        if self.descriptor != Descriptor::Plentiful {
            return Err(HttpLimit::OpenFiles);
        }

        lock(&self.slots.long_polls).acquire(self.address)?;
        Ok(LongPollPermit(Arc::clone(self)))
    }

    /// Records that the client has closed its side of the connection, which ends a long poll.
    pub(crate) fn close_input(self: &Arc<Self>) {
        self.input_closed.notify_one();

        // From now on, the connection may be evicted to make room for a new one.
        let mut half_closed = lock(&self.slots.half_closed);
        half_closed.retain(|slot| slot.strong_count() > 0);
        half_closed.push_back(Arc::downgrade(self));
    }

    /// Releases the permit at most once, because an evicted connection is also dropped later.
    fn release(&self) {
        if !self.is_released.swap(true, Relaxed) {
            lock(&self.slots.connections).release(self.address);
        }
    }
}

impl LongPollPermit {
    /// Completes when the client has closed its side of the connection.
    pub(crate) async fn input_closed(&self) {
        self.0.input_closed.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.release();
    }
}

impl Drop for LongPollPermit {
    fn drop(&mut self) {
        lock(&self.0.slots.long_polls).release(self.0.address);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(connections_max: usize, connections_per_address_max: usize) -> Arc<Slots> {
        Slots::new(&Limits { connections_max, connections_per_address_max, ..Limits::default() })
    }

    #[test]
    fn memory_limits_long_polls_before_connections() {
        let slots = slots(100, 100);
        let acquire = || slots.acquire([10, 0, 0, 1].into(), Descriptor::Plentiful).ok();
        assert!(!slots.set_affordable(16));

        let open: Vec<_> = std::iter::from_fn(acquire).collect();
        let polls: Vec<_> = open.iter().filter_map(|slot| slot.acquire_long_poll().ok()).collect();
        assert_eq!([open.len(), polls.len()], [16, 15]);
        assert!(slots.set_affordable(16));

        assert!(!slots.set_affordable(17));
        assert!(acquire().is_some());
    }

    #[test]
    fn slot_over_limit_names_the_limit() {
        let slots = slots(3, 2);
        let [one, other] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        let acquire = |address| slots.acquire(address, Descriptor::Plentiful);
        let first = acquire(one).expect("below the limit");
        let second = acquire(one).expect("below the limit");
        assert_eq!(acquire(one).expect_err("two"), HttpLimit::ConnectionsPerAddress);
        let third = acquire(other).expect("below the limit");
        assert_eq!(acquire(other).expect_err("three"), HttpLimit::Connections);
        drop(first);
        let fourth = acquire(other).expect("a slot was released");
        drop((second, third, fourth));
        assert_eq!(lock(&slots.connections).by_address.len(), 0);
        acquire(one).expect("below the limit");
    }

    #[tokio::test]
    async fn half_closed_connection_gives_way() {
        let slots = slots(3, 1);
        let acquire = |host: u8| slots.acquire([10, 0, 0, host].into(), Descriptor::Plentiful);
        let [first, _second] = [1, 2].map(|host| acquire(host).unwrap());
        let task = tokio::spawn(async {});
        first.task.set(task.abort_handle()).unwrap();
        first.close_input();
        assert_eq!(acquire(2).unwrap_err(), HttpLimit::ConnectionsPerAddress);
        let _others = [3, 4].map(|host| acquire(host).unwrap());
        assert!(task.await.unwrap_err().is_cancelled());
        drop(first);
        assert_eq!(acquire(5).unwrap_err(), HttpLimit::Connections);
    }

    #[test]
    fn long_polls_leave_connections_free() {
        let slots = slots(8, 4);
        let watch = |host: u8, descriptor| {
            let slot = slots.acquire([10, 0, 0, host].into(), descriptor);
            slot.expect("a connection is free").acquire_long_poll()
        };
        assert!(watch(1, Descriptor::Scarce).is_err());
        let watch = |host| watch(host, Descriptor::Plentiful);
        let first = [1; 3].map(|host| watch(host).expect("below the limit"));
        assert_eq!(watch(1).expect_err("three"), HttpLimit::ConnectionsPerAddress);
        let _second = [2; 3].map(|host| watch(host).expect("below the limit"));
        assert_eq!(watch(3).expect_err("six"), HttpLimit::Connections);
        drop(first);
        watch(1).expect("the permits were released");
    }
}
