//! Decides when the leader sends each member an overview of all members' progress. The overview
//! grows with the cluster, so its rate is limited, and an unchanged overview is sent only on
//! request. Time is counted in *slots*, the shortest interval between two overviews.

use crate::messages::control::Overview;
use holm_raft_core::probe::{self, Periodic, Probe};
use holm_raft_core::{MemberRole, NodeId, bug};
use std::collections::BTreeMap;

/// The number of ticks in a slot.
pub(crate) const SLOT_TICKS: u64 = 10;
/// The average bytes of overviews per slot, for a permanent learner and for any other member.
const LEARNER_BYTES_PER_SLOT: u64 = 25;
const VOTER_BYTES_PER_SLOT: u64 = 200;
/// The size of an overview's header, and of each member's row: two 64-bit numbers.
const ROW_BYTES: u64 = 16;
/// The number of slots in which a member gets every overview after it has connected.
const BURST_SLOTS: u64 = 20;
/// The shortest pause between two overviews on a congested path, in slots.
const CONGESTED_PAUSE_SLOTS: u64 = 10;

/// The latest overview, and what each member was sent.
#[derive(Default)]
pub(crate) struct OverviewSchedule {
    latest: Overview,
    /// The slot in which the overview last changed.
    changed_at: u64,
    recipients: BTreeMap<NodeId, Recipient>,
    /// The earliest slot in which a member is due, as long as the overview stays the same.
    next_due_slot: Option<u64>,
}

#[derive(Default)]
struct Recipient {
    /// The slot of the last overview to this member.
    sent_at: Option<u64>,
    /// The slot until which the member gets every overview.
    burst_until: u64,
    /// The latest slot in which the path to the member was congested.
    congested_at: Option<u64>,
}

impl OverviewSchedule {
    /// Records the overview of this slot, and forgets the members that it no longer lists. Returns
    /// whether the overview has changed.
    pub(crate) fn update(&mut self, overview: &Overview, slot: u64) -> bool {
        self.next_due_slot = None;
        let has_changed = self.latest != *overview;
        if has_changed {
            self.latest = overview.clone();
            self.changed_at = slot;
            self.recipients.retain(|node, _| overview.matched.contains_key(node));
        }
        has_changed
    }

    /// Sends every member the latest overview once more.
    pub(crate) const fn repeat(&mut self, slot: u64) {
        self.changed_at = slot;
    }

    pub(crate) const fn next_due_slot(&self) -> Option<u64> {
        self.next_due_slot
    }

    /// Sends `node` every overview for a while.
    pub(crate) fn start_burst(&mut self, node: NodeId, slot: u64) {
        self.recipients.entry(node).or_default().burst_until = slot + BURST_SLOTS;
    }

    /// Records that the path to `node` is congested in this slot.
    pub(crate) fn record_congestion(&mut self, node: NodeId, slot: u64) {
        self.recipients.entry(node).or_default().congested_at = Some(slot);
    }

    /// Returns whether `node` is due for the leader's list of match indexes (the overview), and if
    /// so records it as sent. `slot` is the current time, in units of `SLOT_TICKS`.
    pub(crate) fn take_turn(&mut self, node: NodeId, role: MemberRole, slot: u64) -> bool {
        let recipient = self.recipients.entry(node).or_default();

        // The shortest pause keeps the average traffic within the recipient's budget.
        let budget =
            if role == MemberRole::Learner { LEARNER_BYTES_PER_SLOT } else { VOTER_BYTES_PER_SLOT };
        let rows_with_header = 1 + self.latest.matched.len() as u64;
        let bytes = ROW_BYTES * rows_with_header;

        let mut pause = bytes.div_ceil(budget);

        // Overviews share a queue with the entries, and under a light load they outweigh them.
        if recipient.congested_at == Some(slot) {
            pause = pause.max(CONGESTED_PAUSE_SLOTS);
        }

        let mut has_changed = recipient.sent_at.is_none_or(|sent_at| sent_at < self.changed_at);
        bug!(ChangedOverviewDelayed => has_changed = recipient.sent_at.is_none());
        let earliest_slot = recipient.sent_at.map_or(slot, |sent_at| sent_at + pause);

        // A member that has just connected gets every overview, until `burst_until`.
        let is_due = slot < recipient.burst_until || (has_changed && slot >= earliest_slot);
        if is_due {
            probe::emit(|| Probe::Periodic(Periodic::Overview(node)));
            recipient.sent_at = Some(slot);
        }

        let if_in_burst = Some(slot + 1).filter(|next| *next < recipient.burst_until);
        let due_slot = if_in_burst.or((has_changed && !is_due).then_some(earliest_slot));
        self.next_due_slot = self.next_due_slot.into_iter().chain(due_slot).min();
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of overviews that a member gets in 1,000 slots, if the cluster has
    /// `members` members and its log grows by `entries_per_slot`.
    fn sent(members: u64, role: MemberRole, entries_per_slot: u64) -> usize {
        let mut schedule = OverviewSchedule::default();
        let is_sent = |slot: &u64| {
            let matched = (1..=members).map(|node| (NodeId(node), 0)).collect();
            let last = slot * entries_per_slot;
            schedule.update(&Overview { term: 1, last, matched, ..Overview::default() }, *slot);
            schedule.take_turn(NodeId(2), role, *slot)
        };
        (0..1_000).filter(is_sent).count()
    }

    #[test]
    fn idle_or_large_cluster_sends_few_overviews() {
        assert_eq!([1, 0].map(|entries| sent(3, MemberRole::Voter, entries)), [1_000, 1]);
        assert_eq!([1, 0].map(|entries| sent(63, MemberRole::Learner, entries)), [25, 1]);
    }

    #[test]
    fn congested_member_gets_few_overviews() {
        let mut schedule = OverviewSchedule::default();
        let is_sent = |slot: &u64| {
            schedule.changed_at = *slot;
            if *slot < 25 {
                schedule.record_congestion(NodeId(2), *slot);
            }
            schedule.take_turn(NodeId(2), MemberRole::Voter, *slot)
        };
        assert_eq!((0..28).filter(is_sent).collect::<Vec<_>>(), [0, 10, 20, 25, 26, 27]);
    }

    #[test]
    fn reconnected_member_gets_every_overview() {
        let mut schedule = OverviewSchedule::default();
        schedule.start_burst(NodeId(2), 0);
        let is_sent = |slot: &u64| schedule.take_turn(NodeId(2), MemberRole::Learner, *slot);
        assert_eq!((0..30).filter(is_sent).count(), 20);
    }
}
