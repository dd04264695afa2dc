//! A memory budget for the commands that wait to be applied. Each command holds a `Reservation`,
//! which returns its bytes to the budget when it is dropped.

use holm_raft_core::limit::{self, Limit};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A budget of bytes that all handles of a node share.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    limit: Limit,
    capacity: usize,
    free: AtomicUsize,
}

/// A share of a `MemoryBudget`. Dropping the reservation returns its bytes to the budget.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl MemoryBudget {
    pub(crate) fn new(limit: Limit, bytes: usize) -> Arc<Self> {
        Arc::new(Self { limit, capacity: bytes, free: AtomicUsize::new(bytes) })
    }

    /// Reserves `bytes` from the budget. Returns `None` if fewer bytes are free.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        limit::record_usage(self.limit, || self.capacity - self.free.load(Ordering::Relaxed));

        let subtract = |free: usize| free.checked_sub(bytes);
        if self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract).is_err() {
            limit::record_hit(self.limit);
            return None;
        }
        Some(Reservation { budget: Arc::clone(self), bytes })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.free.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_reservation_frees_its_bytes() {
        let budget = MemoryBudget::new(Limit::WaitingBytes, 10);
        let first = budget.reserve(6).expect("six bytes are free");
        assert!(budget.reserve(5).is_none(), "only four are free");
        let second = budget.reserve(4).expect("exactly four bytes are free");
        drop(first);
        assert!(budget.reserve(7).is_none());
        drop((budget.reserve(6).expect("free again"), second));
        assert!(budget.reserve(10).is_some());
    }
}
