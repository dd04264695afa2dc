//! Accounting of open connections ([`Slots`]), in total and per client address.
//!
//! A long poll occupies its connection almost permanently. Long polls may therefore use only three
//! quarters of each connection limit, so that writes and health checks can still connect.

use super::{Descriptor, Limits};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The open connections and the long polls of a member.
#[derive(Debug)]
pub(crate) struct Slots {
    connections: Mutex<Counts>,
    long_polls: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    total_max: usize,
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
}

/// A permit for one long poll on a connection. Dropping the permit releases it.
#[derive(Debug)]
pub(crate) struct LongPollPermit(Arc<Slot>);

/// Returns the part of a connection limit that long polls may use.
pub(super) fn long_poll_share(limit: usize) -> usize {
    (limit - limit.div_ceil(4)).max(1)
}

impl Slots {
    pub(crate) fn new(limits: &Limits) -> Arc<Self> {
        let counts = |total_max, per_address_max| {
            Mutex::new(Counts { total_max, per_address_max, total: 0, by_address: BTreeMap::new() })
        };
        let (total, per_address) = (limits.connections_max, limits.connections_per_address_max);
        Arc::new(Self {
            connections: counts(total, per_address),
            long_polls: counts(long_poll_share(total), long_poll_share(per_address)),
        })
    }

    /// Acquires a connection permit for `address`, or returns the name of the limit that is
    /// reached.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        address: IpAddr,
        descriptor: Descriptor,
    ) -> Result<Arc<Slot>, &'static str> {
        lock(&self.connections).acquire(address)?;
        let (slots, input_closed) = (Arc::clone(self), Notify::new());
        Ok(Arc::new(Slot { slots, address, descriptor, input_closed }))
    }
}

impl Counts {
    fn acquire(&mut self, address: IpAddr) -> Result<(), &'static str> {
        if self.total >= self.total_max {
            return Err("http_connections_max");
        }
        let address_count = self.by_address.entry(address).or_default();
        if *address_count >= self.per_address_max {
            return Err("http_connections_per_address_max");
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
    /// Acquires a permit for a long poll, or returns the name of the limit whose share for long
    /// polls is used up.
    pub(crate) fn acquire_long_poll(self: &Arc<Self>) -> Result<LongPollPermit, &'static str> {
        if self.descriptor != Descriptor::Plentiful {
            return Err("the limit of open files (ulimit -n)");
        }
        lock(&self.slots.long_polls).acquire(self.address)?;
        Ok(LongPollPermit(Arc::clone(self)))
    }

    /// Ends the connection's long poll, because the client has closed its side of the connection.
    pub(crate) fn close_input(&self) {
        self.input_closed.notify_one();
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
        lock(&self.slots.connections).release(self.address);
    }
}

impl Drop for LongPollPermit {
    fn drop(&mut self) {
        lock(&self.0.slots.long_polls).release(self.0.address);
    }
}

fn lock(counts: &Mutex<Counts>) -> MutexGuard<'_, Counts> {
    counts.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(connections_max: usize, connections_per_address_max: usize) -> Arc<Slots> {
        Slots::new(&Limits { connections_max, connections_per_address_max, ..Limits::default() })
    }

    #[test]
    fn slot_over_limit_names_the_limit() {
        let slots = slots(3, 2);
        let [one, other] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        let acquire = |address| slots.acquire(address, Descriptor::Plentiful);
        let first = acquire(one).expect("below the limit");
        let second = acquire(one).expect("below the limit");
        assert_eq!(acquire(one).expect_err("two"), "http_connections_per_address_max");
        let third = acquire(other).expect("below the limit");
        assert_eq!(acquire(other).expect_err("three"), "http_connections_max");
        drop(first);
        let fourth = acquire(other).expect("a slot was released");
        drop((second, third, fourth));
        assert_eq!(lock(&slots.connections).by_address.len(), 0);
        acquire(one).expect("below the limit");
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
        assert_eq!(watch(1).expect_err("three"), "http_connections_per_address_max");
        let _second = [2; 3].map(|host| watch(host).expect("below the limit"));
        assert_eq!(watch(3).expect_err("six"), "http_connections_max");
        drop(first);
        watch(1).expect("the permits were released");
    }
}
