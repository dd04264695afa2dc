//! Paces the commits beside an active witness, so that a lagging data voter catches up under load.
//!
//! The witness stores no commands, so it would let clients write faster than the missing voter's
//! link or disk allows, and the lag would grow without end. The leader therefore delays the
//! witness's entries, which is always safe. Each lagging voter's [`CatchUp`] determines a rate, and
//! the token bucket in this file enforces the highest one.

use super::catch_up::{CatchUp, Pace};
use crate::mutation::bug;
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::{Index, MILLIS_PER_SECOND, MemberRole, NodeId};
use alloc::collections::BTreeMap;

/// The time constant of the average commit rate.
const AVERAGE_MILLIS: u64 = 2_000;
/// The longest time for which a large entry delays the next one, while the rate is only assumed.
const ASSUMED_DELAY_MILLIS_MAX: u64 = 1_000;
/// A voter that has installed a snapshot may get this much of the log, however small the snapshot.
const RETAINED_BYTES_MIN: u64 = 1_000_000;

/// A token bucket for committed bytes, and the measurements that determine its rate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct WritePacing {
    /// The commit index at the last tick.
    committed: Index,
    /// The average commit rate in bytes per second. A follower needs it once it is elected.
    commit_rate: u64,
    lagging: BTreeMap<NodeId, CatchUp>,
    /// The bytes after `committed` that may commit, or `None` without a limit. The last entry may
    /// exceed the credit, which then becomes negative.
    credit: Option<i64>,
}

impl Raft {
    /// Counts the commits since the last tick, and grants new credit. Without measurements of the
    /// links, commits are not paced.
    pub(crate) fn tick_write_pacing(&mut self) {
        let core = &mut self.core;
        let is_unmeasured = !core.peers.has_links() && core.write_pacing.is_new();
        if core.configuration().witness.is_none() || is_unmeasured {
            core.write_pacing = WritePacing::default();
            return;
        }

        let mut pacing = core::mem::take(&mut core.write_pacing);
        let committed_bytes = pacing.count_commits(core);

        let pace = match &mut self.role {
            Role::Leader(leader) if leader.has_active_witness() && core.has_committed_in_term() => {
                // New credit may release the entries that are waiting.
                leader.dirty |= core.log.committed() < core.log.last().index;
                core.pause_disconnected_followers(leader);
                pacing.measure(core, leader)
            }
            _ => {
                pacing.lagging.clear();
                None
            }
        };

        pacing.credit = pace.map(|pace| pacing.next_credit(core, pace, committed_bytes));
        core.write_pacing = pacing;
    }
}

impl Core {
    /// Returns the last entry that may commit with the witness now, if commits are paced.
    pub(super) fn paced_index(&self) -> Option<Index> {
        bug!(WitnessCommitsUnpaced => return None);
        let WritePacing { committed, credit, .. } = self.write_pacing;

        // A negative credit must be paid back first.
        let Ok(credit) = u64::try_from(credit?) else { return Some(committed) };

        // One entry may exceed the credit, or a large entry would never commit.
        let last_covered = self.weights.last_index_within(committed, credit).max(committed);
        Some(last_covered.next())
    }

    /// Stops pipelining to data members without a link. At their return, the whole backlog would
    /// otherwise follow the lost appends, be rejected, and cross the link a second time.
    fn pause_disconnected_followers(&self, leader: &mut Leader) {
        for (node, progress) in &mut leader.followers {
            if !self.peers.is_connected(*node) && !self.configuration().is_witness(progress.member)
            {
                progress.abandon_appends();
            }
        }
    }

    /// Whether a lagging voter that has installed a snapshot still needs the entries up to `index`,
    /// and those that are not in flight yet are smaller than another snapshot.
    pub(crate) fn catches_up_from_log(&self, progress: &Progress, index: Index) -> bool {
        let Some(catch_up) = self.write_pacing.lagging.get(&progress.member.node) else {
            return false;
        };
        let Some(snapshot_bytes) = catch_up.snapshot_bytes() else { return false };
        let needs_entries = (self.log.start().index..index).contains(&progress.matched);
        if catch_up.is_lost(self) || !needs_entries {
            return false;
        }

        let unsent_bytes = self.weights.between(progress.next.prev().min(index), index);
        unsent_bytes < snapshot_bytes.max(RETAINED_BYTES_MIN)
    }
}

impl WritePacing {
    /// Whether no commit has been counted yet.
    fn is_new(&self) -> bool {
        self.committed == Index(0)
    }

    /// Returns the bytes that were committed since the last tick, and updates the average rate.
    fn count_commits(&mut self, core: &Core) -> u64 {
        let committed = core.log.committed();
        let bytes = if self.is_new() { 0 } else { core.weights.growth(self.committed, committed) };
        self.committed = committed;

        // A moving average, in which the earlier rate and this tick are weighted by their
        // durations.
        let earlier = self.commit_rate.saturating_mul(AVERAGE_MILLIS);
        let total_millis = core.config.tick_millis.saturating_add(AVERAGE_MILLIS);
        self.commit_rate = earlier.saturating_add(bytes * MILLIS_PER_SECOND) / total_millis;

        bytes
    }

    /// Returns the credit after a tick at this `pace` that has spent `committed_bytes`.
    fn next_credit(&self, core: &Core, pace: Pace, committed_bytes: u64) -> i64 {
        let rate = pace.bytes_per_second;
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let earned_in = |millis| signed(rate.saturating_mul(millis).div_ceil(MILLIS_PER_SECOND));

        // Entries are charged when they commit, so the bucket must cover a round trip.
        let capacity = earned_in(core.config.millis(core.timeouts.effective_ticks()));

        // An assumed rate may be far too low, so it must not make writes time out.
        let mut debt_max =
            if pace.is_assumed { earned_in(ASSUMED_DELAY_MILLIS_MAX) } else { i64::MAX };
        bug!(LargeEntryBlocksPacedWrites => debt_max = i64::MAX);

        let left = self.credit.map_or(0, |credit| credit.saturating_sub(signed(committed_bytes)));
        left.saturating_add(earned_in(core.config.tick_millis)).clamp(-debt_max, capacity)
    }

    /// Returns the limit that the fastest lagging voter sets, if any. One more voter completes
    /// the quorum. A member that replaces a voter counts too.
    fn measure(&mut self, core: &Core, leader: &Leader) -> Option<Pace> {
        let configuration = core.configuration();
        let quorum_index = core.data_quorum_index(leader);
        let is_lagging = |progress: &&Progress| match configuration.role(progress.member) {
            _ if configuration.is_witness(progress.member) => false,
            Some(MemberRole::Joining) => !core.has_caught_up(progress),
            role => role.is_some_and(MemberRole::is_new_voter) && progress.matched <= quorum_index,
        };

        // Rebuild the map, so that it drops the voters that have caught up.
        let mut earlier = core::mem::take(&mut self.lagging);
        let mut fastest = None;
        for progress in leader.followers.values().filter(is_lagging) {
            let node = progress.member.node;
            let known = earlier.remove(&node);
            let mut catch_up = known.unwrap_or_else(|| CatchUp::new(core, self.commit_rate));

            fastest = fastest.max(catch_up.tick(core, progress));
            self.lagging.insert(node, catch_up);
        }
        fastest.filter(|pace| pace.is_limited())
    }
}
