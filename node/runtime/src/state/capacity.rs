//! [`Capacity`]: the size of the built-in store on this member, the members' limits on that size,
//! and the growth that this member's writes in flight will add. None of this state is replicated.

use crate::cluster::members::MemberRole;
use holm_raft_core::{bug, quorum};
use holm_state::usage::{LimitCause, StoreUsage};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A size limit in bytes, and its cause.
type Limit = (u64, LimitCause);
/// The limits of each member, by member id.
pub(crate) type Limits = BTreeMap<u64, MemberLimits>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberLimits {
    /// The limit from the member's setting or memory, beyond which it would crash.
    pub(crate) memory: Option<Limit>,
    /// The limit from its disk, beyond which it only stops writing until it has space again.
    pub(crate) disk_bytes: Option<u64>,
}

/// The limits that this member has heard of, and the members among them.
#[derive(Default)]
struct LimitTable {
    /// May include members that the local log does not contain yet, because a limit is announced
    /// only once.
    reported: Limits,
    /// Includes any witness. Empty until the members are known.
    members: BTreeMap<u64, MemberRole>,
    /// On the leader, the members that are offline.
    offline: BTreeSet<u64>,
}

impl LimitTable {
    /// Returns the limits that count for each member.
    ///
    /// An offline voter must be able to return, so its configured limit (`StoreBytesMax`) still
    /// counts. Neither a shortage of memory that it last reported nor an offline learner may
    /// stop the cluster's growth.
    fn of_members(&self) -> impl Iterator<Item = (u64, MemberLimits)> {
        let is_member = |node: &u64| self.members.is_empty() || self.members.contains_key(node);
        self.reported.iter().filter(move |(node, _)| is_member(node)).map(|(node, limits)| {
            let counts = |(_, cause): &Limit| {
                !self.offline.contains(node)
                    || (self.is_voter(*node) && *cause == LimitCause::StoreBytesMax)
            };
            (*node, MemberLimits { memory: limits.memory.filter(counts), ..*limits })
        })
    }

    fn is_voter(&self, node: u64) -> bool {
        self.members.get(&node).is_some_and(|role| *role != MemberRole::Learner)
    }

    /// Returns the size that fits into every memory and on the disks of a quorum, and the id of the
    /// member that sets it.
    fn lowest(&self) -> Option<(Limit, u64)> {
        let of_memory = self.of_members().filter_map(|(node, limits)| Some((limits.memory?, node)));
        of_memory.chain(self.of_quorum_disks()).min_by_key(|((bytes, _), _)| *bytes)
    }

    /// A witness, and a voter whose space is unknown, count as having enough.
    fn of_quorum_disks(&self) -> Option<(Limit, u64)> {
        let voters = self.members.keys().filter(|node| self.is_voter(**node));
        let voter_count = voters.clone().count();
        let dispensable_count = voter_count.checked_sub(quorum::majority(voter_count))?;

        let mut disks: Vec<_> =
            voters.filter_map(|node| Some((self.reported.get(node)?.disk_bytes?, *node))).collect();
        disks.sort_unstable();
        let (bytes, node) = *disks.get(dispensable_count)?;
        Some(((bytes, LimitCause::DiskSpace), node))
    }
}

/// The state of the admission control for writes to the store.
///
/// Invariant: `in_flight` is the sum of `unsettled` and of all live [`Charge`]s.
#[derive(Default)]
pub(crate) struct Capacity {
    keys: AtomicU64,
    bytes: AtomicU64,
    limits: Mutex<LimitTable>,
    /// The one of `limits` that applies, or 0 if this member has no limit.
    limit: AtomicU64,
    member_count: AtomicU64,
    in_flight: AtomicU64,
    /// The charges of writes that failed or were abandoned, and may still have been committed.
    unsettled: AtomicU64,
    /// Whether this member has caught up since it started. Until then, `bytes` may be far too low.
    pub(crate) is_current: AtomicBool,
    /// Whether the log has a warning that the store is nearly full, and no all-clear since.
    pub(crate) has_warned: AtomicBool,
    /// Whether the log has a warning about rejected writes, and no all-clear since.
    pub(crate) has_rejected: AtomicBool,
    /// Held during a trial run of a command, so that trials occupy at most one thread.
    pub(crate) trial_lock: std::sync::Arc<tokio::sync::Mutex<()>>,
}

/// The growth that one write in flight may cause. A charge that is dropped without
/// [`settle`](Self::settle) still counts, until a read has shown the outcome of the write.
pub(crate) struct Charge<'a> {
    capacity: &'a Capacity,
    bytes: u64,
}

impl Capacity {
    /// Publishes the store's number of keys and size in bytes.
    pub(crate) fn set_size(&self, mut keys: u64, bytes: u64) {
        bug!(StoreUsageKeepsRemovedKeys => keys = keys.max(self.keys.load(Relaxed)));
        self.keys.store(keys, Relaxed);
        self.bytes.store(bytes, Relaxed);
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.limit.load(Relaxed) != 0
    }

    /// Returns the store's size, and the limit that applies, with its member and cause.
    pub(crate) fn usage(&self) -> StoreUsage {
        let (limit, limit_node) = self.limits().lowest().unzip();
        let (limit_bytes, cause) = limit.unzip();

        let mut usage = StoreUsage::default();
        usage.keys = self.keys.load(Relaxed);
        usage.bytes = self.bytes.load(Relaxed);
        usage.limit_bytes = limit_bytes;
        usage.limit_node = limit_node;
        usage.limit_cause = cause.unwrap_or_default();
        usage
    }

    pub(crate) fn known_limits(&self) -> Limits {
        self.limits().of_members().collect()
    }

    /// Replaces the limits in `current`. The limits in `fallback` may be outdated, so they only
    /// supply those that are unknown, such as the limit of a member that is down.
    pub(crate) fn learn_limits(&self, current: Limits, fallback: Limits) {
        let mut limits = self.limits();
        limits.reported.extend(current);
        for (node, limit) in fallback {
            limits.reported.entry(node).or_insert(limit);
        }
        self.publish_limit(&limits);
    }

    /// Ignores the size limits of all nodes other than `members`, which must include this member.
    /// `offline` has the unreachable members, whose limits count only in part.
    pub(crate) fn set_members(&self, members: BTreeMap<u64, MemberRole>, offline: BTreeSet<u64>) {
        let mut limits = self.limits();
        self.member_count.store(members.len() as u64, Relaxed);
        limits.members = members;
        limits.offline = offline;
        self.publish_limit(&limits);
    }

    /// Makes the lowest limit readable without the lock. The value 0 is reserved for "no limit".
    fn publish_limit(&self, limits: &LimitTable) {
        self.limit.store(limits.lowest().map_or(0, |((limit, _), _)| limit.max(1)), Relaxed);
    }

    fn limits(&self) -> MutexGuard<'_, LimitTable> {
        self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the charge of a write that does not grow the store.
    pub(crate) const fn no_charge(&self) -> Charge<'_> {
        Charge { capacity: self, bytes: 0 }
    }

    /// Reserves `bytes` of the store's size limit for a write, or returns `None` if the write does
    /// not fit. The writes in flight count once for each member, because the other members may
    /// have admitted as much.
    pub(crate) fn try_charge(&self, bytes: u64) -> Option<Charge<'_>> {
        let add = |in_flight: u64| {
            let expected = in_flight.saturating_mul(self.member_count.load(Relaxed).max(1));
            let size = self.bytes.load(Relaxed).saturating_add(expected).saturating_add(bytes);
            (size <= self.limit.load(Relaxed)).then(|| in_flight + bytes)
        };

        // `Acquire` makes the size include every write whose charge was settled.
        self.in_flight.fetch_update(AcqRel, Acquire, add).ok()?;
        Some(Charge { capacity: self, bytes })
    }

    pub(crate) fn has_unsettled(&self) -> bool {
        self.unsettled.load(Relaxed) > 0
    }

    /// Takes the bytes that are still reserved for failed writes, which may have been committed.
    /// Release them with `settle` after a linearizable read, when the store's size is up to date.
    pub(crate) fn take_unsettled(&self) -> Charge<'_> {
        Charge { capacity: self, bytes: self.unsettled.swap(0, Relaxed) }
    }
}

impl Charge<'_> {
    const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Releases the charge, because the published size now includes the write.
    pub(crate) fn settle(mut self) {
        if !self.is_empty() {
            self.capacity.in_flight.fetch_sub(std::mem::take(&mut self.bytes), Release);
        }
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        if !self.is_empty() {
            self.capacity.unsettled.fetch_add(self.bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(node: u64, bytes: u64) -> (u64, MemberLimits) {
        (node, MemberLimits { memory: Some((bytes, LimitCause::StoreBytesMax)), disk_bytes: None })
    }

    fn voters(ids: &[u64]) -> BTreeMap<u64, MemberRole> {
        ids.iter().map(|id| (*id, MemberRole::Voter)).collect()
    }

    #[test]
    fn disks_limit_only_as_a_quorum() {
        let limit = |disks: &[u64]| {
            let capacity = capacity(100, &[1, 2, 3]);
            for (node, bytes) in (1..).zip(disks) {
                let limits = MemberLimits { disk_bytes: Some(*bytes), ..of(node, 100 * node).1 };
                capacity.learn_limits([(node, limits)].into(), Limits::new());
            }
            capacity.usage().limit_bytes.unwrap()
        };

        assert_eq!(limit(&[0, 900, 900]), 100, "the memory of member 1 still counts");
        assert_eq!(limit(&[0, 900, 50]), 50);
        assert_eq!(limit(&[0, 900, 0]), 0);
        assert_eq!(limit(&[10, 60]), 60, "member 3 is a witness");
    }

    fn capacity(limit: u64, members: &[u64]) -> Capacity {
        let capacity = Capacity::default();
        capacity.learn_limits([of(1, limit)].into(), Limits::new());
        capacity.set_members(voters(members), [].into());
        capacity
    }

    #[test]
    fn charges_count_once_per_member() {
        let capacity = capacity(100, &[1, 2, 3]);
        capacity.set_size(1, 10);
        let first = capacity.try_charge(20).expect("the write fits");
        assert!(capacity.try_charge(31).is_none());
        capacity.try_charge(30).expect("10 + 3 * 20 + 30 fit").settle();
        first.settle();
        assert!(capacity.try_charge(91).is_none() && capacity.try_charge(90).is_some());
    }

    #[test]
    fn abandoned_charge_counts_until_settled() {
        let capacity = capacity(100, &[1]);
        drop(capacity.try_charge(60));
        drop(capacity.take_unsettled());
        assert!(capacity.try_charge(60).is_none());
        capacity.take_unsettled().settle();
        assert!(capacity.try_charge(100).is_some());
    }

    #[test]
    fn lowest_limit_of_members_applies() {
        let capacity = capacity(100, &[1, 2, 3]);
        let limit = || capacity.usage().limit_node.zip(capacity.usage().limit_bytes);
        capacity.learn_limits([of(2, 90)].into(), [of(1, 1), of(3, 50)].into());
        assert_eq!(limit(), Some((3, 50)), "member 3 is down, and member 2 knows its limit");
        capacity.learn_limits([of(3, 200), of(4, 7)].into(), Limits::new());
        capacity.learn_limits([of(2, 90)].into(), [of(3, 50)].into());
        assert_eq!(limit(), Some((2, 90)), "member 3 has restarted with a higher limit");
        capacity.set_members(voters(&[1, 3]), [].into());
        assert_eq!(limit(), Some((1, 100)), "member 2 was removed");
        capacity.set_members(voters(&[1, 3, 4]), [].into());
        assert_eq!(limit(), Some((4, 7)), "the limit arrived before the membership change");
        capacity.set_members(voters(&[1, 4]), [4].into());
        assert_eq!(limit(), Some((4, 7)), "the setting of an offline voter");
        let short =
            MemberLimits { memory: Some((7, LimitCause::MemoryPressure)), disk_bytes: None };
        capacity.learn_limits([(4, short)].into(), Limits::new());
        assert_eq!(limit(), Some((1, 100)), "the shortage of an offline voter");
    }
}
