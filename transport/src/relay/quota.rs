//! Rate limiting. [`RelayQuotas`] gives each pair of source and destination its own quota for
//! relayed frames, so that no pair can starve other pairs or the relay's own traffic.
//! [`TokenBucket`] is the underlying rate limiter, which also limits connection attempts.

use crate::config::{Limits, Relaying};
use crate::relay::table::RoutingTable;
use crate::status::DropReason;
use crate::wire::frame::Header;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{NodeId, bug};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// The relay quotas of all pairs of members. With `m` members, it holds at most `m²` quotas.
#[derive(Debug)]
pub(crate) struct RelayQuotas {
    relaying: Relaying,
    limits: Limits,
    pairs: BTreeMap<(NodeId, NodeId), Quota>,
}

/// The relay quota for one source and one destination.
#[derive(Debug)]
struct Quota {
    bucket: TokenBucket,
    /// The number of bytes that are queued and not yet written.
    queued_bytes: usize,
}

impl RelayQuotas {
    pub(crate) fn new(relaying: Relaying, limits: Limits) -> Self {
        Self { relaying, limits, pairs: BTreeMap::new() }
    }

    /// Decides whether to relay a frame of `bytes` bytes that arrived from the neighbour `from`.
    /// Returns the next hop and the header with its hop count decremented, or the reason for
    /// dropping the frame. An admitted frame counts against its quota until `release` is called.
    pub(crate) fn admit(
        &mut self,
        table: &mut RoutingTable,
        from: NodeId,
        header: Header,
        bytes: usize,
        now: Duration,
    ) -> Result<(NodeId, Header), DropReason> {
        let Header { source, destination, hops, .. } = header;
        if self.relaying == Relaying::Off {
            return Err(DropReason::RelayingOff);
        }
        let hops = hops.checked_sub(1).ok_or(DropReason::HopsUsedUp)?;
        if !table.is_peer(source) || !table.is_peer(destination) {
            return Err(DropReason::Misaddressed);
        }
        let next = next_hop(table, from, header).ok_or(DropReason::NoWay)?;

        // Each source and destination have their own quota, so that no pair can starve the others.
        let total = || self.pairs.values().map(|quota| quota.queued_bytes).sum::<usize>();
        limit::record_usage(Limit::RelayQueueBytes, total);

        // The burst is one second's worth of bytes.
        let rate = self.limits.relay_bytes_per_second;
        let quota = self.pairs.entry((source, destination)).or_insert_with(|| Quota {
            bucket: TokenBucket::new(rate, rate.get()),
            queued_bytes: 0,
        });
        if quota.queued_bytes.saturating_add(bytes) > self.limits.relay_queue_bytes_max {
            return Err(DropReason::QueueFull);
        }

        let cost = u64::try_from(bytes).unwrap_or(u64::MAX);
        if !quota.bucket.try_consume(cost, now) {
            return Err(DropReason::OverRate);
        }

        quota.queued_bytes += bytes;
        Ok((next, Header { hops, ..header }))
    }

    /// Returns `bytes` to the quota of `source` and `destination`, after a relayed frame was
    /// written or dropped.
    pub(crate) fn release(&mut self, source: NodeId, destination: NodeId, bytes: usize) {
        if let Some(quota) = self.pairs.get_mut(&(source, destination)) {
            quota.queued_bytes = quota.queued_bytes.saturating_sub(bytes);
        }
    }

    /// Removes the quotas whose source or destination is no longer a peer.
    pub(crate) fn retain_peers(&mut self, is_peer: impl Fn(NodeId) -> bool) {
        self.pairs.retain(|(source, destination), _| is_peer(*source) && is_peer(*destination));
    }
}

/// Returns the next hop for a relayed frame. The next hop is never the frame's source, nor the
/// neighbour `from` that the frame came from, because the frame could then loop.
fn next_hop(table: &mut RoutingTable, from: NodeId, header: Header) -> Option<NodeId> {
    let Header { source, destination, .. } = header;
    bug!(RelaySendsBack => return Some(table.next_hop(destination, None)?.0));
    let (next, _) = table.next_hop(destination, Some(from))?;
    (next != source).then_some(next)
}

/// A token bucket that limits a rate to `bytes_per_second`, and allows a burst of `burst` bytes
/// after a pause.
///
/// An item larger than the burst would never find enough tokens. Such an item is therefore allowed
/// whenever the bucket is full, and leaves the bucket in debt. In any `t` seconds, at most
/// `burst + t · bytes_per_second` bytes pass, plus the last item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TokenBucket {
    bytes_per_second: NonZeroU64,
    /// The time that an empty bucket takes to refill.
    refill_time: Duration,
    /// The time at which the bucket is full again. Storing a time instead of a token count avoids
    /// accumulating rounding errors.
    full_at: Duration,
}

impl TokenBucket {
    /// Returns a full bucket that holds `burst` bytes.
    pub(crate) fn new(bytes_per_second: NonZeroU64, burst: u64) -> Self {
        let refill_time = transfer_time(burst, bytes_per_second);
        Self { bytes_per_second, refill_time, full_at: Duration::ZERO }
    }

    /// Consumes tokens for all `bytes`, or for none. Returns whether the tokens were available.
    #[must_use]
    pub(crate) fn try_consume(&mut self, bytes: u64, now: Duration) -> bool {
        if self.ready_at(bytes, now) > now {
            return false;
        }

        let cost = transfer_time(bytes, self.bytes_per_second);
        self.full_at = self.full_at.max(now).saturating_add(cost);
        true
    }

    /// Returns the earliest time, not before `now`, at which `try_consume(bytes)` succeeds.
    pub(crate) fn ready_at(&self, bytes: u64, now: Duration) -> Duration {
        // An item larger than the burst only needs a full bucket.
        let cost = transfer_time(bytes, self.bytes_per_second).min(self.refill_time);

        // The bucket counts in time: it was empty at `full_at - refill_time`, and holds enough
        // tokens `cost` later.
        self.full_at.saturating_add(cost).saturating_sub(self.refill_time).max(now)
    }
}

/// Returns the time needed to transfer `bytes` at the given rate, rounded up.
fn transfer_time(bytes: u64, bytes_per_second: NonZeroU64) -> Duration {
    let nanos = (u128::from(bytes) * NANOS_PER_SECOND).div_ceil(bytes_per_second.get().into());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const NANO: Duration = Duration::from_nanos(1);

    fn bucket(bytes_per_second: u64, burst: u64) -> TokenBucket {
        TokenBucket::new(NonZeroU64::new(bytes_per_second).expect("above zero"), burst)
    }

    proptest! {
        #[test]
        fn bucket_never_exceeds_burst_plus_rate(
            rate in 1..100_000_u64,
            burst in 1..100_000_u64,
            requests in vec((0..200_000_u64, 0..2_000_000_000_u64), 1..60),
        ) {
            let mut bucket = bucket(rate, burst);
            let (mut now, mut passed, mut last) = (Duration::ZERO, 0_u128, 0);
            for (bytes, pause) in requests {
                now += Duration::from_nanos(pause);
                if bucket.try_consume(bytes, now) {
                    passed += u128::from(bytes);
                    last = bytes;
                    let refilled = now.as_nanos() * u128::from(rate) / 1_000_000_000;
                    let bound = u128::from(burst.max(last)) + refilled + u128::from(last);
                    prop_assert!(passed <= bound);
                    prop_assert!(passed - u128::from(last) <= u128::from(burst) + refilled);
                }
            }
            let _ = last;
        }

        #[test]
        fn ready_at_is_earliest_success(
            rate in 1..1_000_000_u64,
            burst in 0..100_000_u64,
            earlier_requests in vec(0..200_000_u64, 0..5),
            bytes in 0..200_000_u64,
        ) {
            let mut bucket = bucket(rate, burst);
            let now = Duration::from_secs(7);
            for bytes in earlier_requests {
                let _ = bucket.try_consume(bytes, now);
            }
            let ready = bucket.ready_at(bytes, now);
            prop_assert!(bucket.clone().try_consume(bytes, ready));
            if ready > now {
                prop_assert!(!bucket.clone().try_consume(bytes, ready - NANO));
            }
        }
    }

    #[test]
    fn oversized_item_passes_and_incurs_debt() {
        let mut bucket = bucket(1000, 100);
        let second = Duration::from_secs(1);
        assert!(bucket.try_consume(1000, second));
        assert!(!bucket.try_consume(1, second));
        assert_eq!(bucket.ready_at(1000, second), 2 * second);
        assert_eq!(bucket.ready_at(100, second), 2 * second);
        assert_eq!(bucket.ready_at(1, second), 2 * second - Duration::from_millis(99));
    }

    #[test]
    fn extreme_values_do_not_overflow() {
        let mut bucket = bucket(1, u64::MAX);
        assert!(bucket.try_consume(u64::MAX, Duration::MAX));
        let _ = bucket.try_consume(u64::MAX, Duration::ZERO);
    }
}
