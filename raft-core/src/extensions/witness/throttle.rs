//! Paces the commits beside an active witness, so that a lagging data voter catches up under load.
//!
//! The witness stores no commands, so it would let clients write faster than the missing voter's
//! link or disk allows, and the lag would grow without end. The leader therefore delays the
//! witness's entries, which is always safe:
//!
//! - While a lagging voter advances, commits get half of that voter's rate.
//! - For a short time without progress, commits keep their earlier rate. Otherwise a stall of
//!   seconds could leave a backlog of hours.
//! - After that, the voter counts as lost, and commits have no limit.

use crate::extensions::peers::ASSUMED_BYTES_PER_SECOND;
use crate::mutation::bug;
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::{Index, MILLIS_PER_SECOND, MemberRole, NodeId};
use alloc::collections::BTreeMap;

/// The time without progress after which a voter no longer limits the commits.
const GRACE_MILLIS: u64 = 8_000;
/// The lowest limit until a voter's rate is known, for a cluster that was idle: 1 Mbit/s.
const INITIAL_BYTES_PER_SECOND_MIN: u64 = 125_000;
/// The time constant of the average commit rate.
const AVERAGE_MILLIS: u64 = 2_000;
/// A sample of a voter's rate covers at least this much data and time.
const SAMPLE_BYTES_MIN: u64 = 64 << 10;
const SAMPLE_MILLIS_MIN: u64 = 500;
/// Commits get this fraction of a lagging voter's rate. The rest reduces the lag.
const COMMIT_SHARE_DIVISOR: u64 = 2;
/// The rate that a voter allows once it counts as lost.
const UNLIMITED_RATE: u64 = u64::MAX;

/// A token bucket for committed bytes, and the measurements that determine its rate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Throttle {
    /// The commit index at the last tick.
    committed: Index,
    /// The average commit rate in bytes per second. A follower needs it once it is elected.
    commit_rate: u64,
    lagging: BTreeMap<NodeId, CatchUp>,
    /// The bytes after `committed` that may commit, or `None` without a limit. The last entry may
    /// exceed the credit, which then becomes negative.
    credit: Option<i64>,
}

/// The progress of one lagging voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct CatchUp {
    /// The commit rate that this voter allows, in bytes per second.
    allowed_rate: u64,
    /// The match index at the last tick, if appends were pipelined, so that it was exact.
    exact_matched: Option<Index>,
    /// The stored bytes of the snapshot that the voter was receiving at the last tick.
    snapshot_stored: Option<u64>,
    /// The match index at the last tick, exact or not.
    matched: Index,
    /// The size of the last snapshot that the voter was sent.
    snapshot_bytes: u64,
    /// The data and the time in the current sample of the voter's rate.
    sample_bytes: u64,
    sample_millis: u64,
    /// The ticks since the last progress, without and with data in transit.
    idle_ticks: u32,
    transit_ticks: u32,
}

impl Raft {
    /// Counts the commits since the last tick, and grants new credit. Without measurements of the
    /// links, commits are not paced.
    pub(crate) fn tick_throttle(&mut self) {
        let core = &mut self.core;
        let is_unmeasured = !core.peers.has_links() && core.throttle.is_new();
        if core.configuration().witness.is_none() || is_unmeasured {
            core.throttle = Throttle::default();
            return;
        }

        let mut throttle = core::mem::take(&mut core.throttle);
        let committed_bytes = throttle.count_commits(core);

        let rate = match &mut self.role {
            Role::Leader(leader) if leader.has_active_witness() && core.has_committed_in_term() => {
                // New credit may release the entries that are waiting.
                leader.dirty |= core.log.committed() < core.log.last().index;
                throttle.measure(core, leader)
            }
            _ => {
                throttle.lagging.clear();
                None
            }
        };

        throttle.credit = rate.map(|rate| throttle.next_credit(core, rate, committed_bytes));
        core.throttle = throttle;
    }
}

impl Core {
    /// Returns the last entry that may commit with the witness now, if commits are paced.
    pub(super) fn paced_index(&self) -> Option<Index> {
        bug!(WitnessCommitsUnpaced => return None);
        let Throttle { committed, credit, .. } = self.throttle;

        // A negative credit must be paid back first.
        let Ok(credit) = u64::try_from(credit?) else { return Some(committed) };

        // One entry may exceed the credit, or a large entry would never commit.
        let last_covered = self.weights.last_index_within(committed, credit).max(committed);
        Some(last_covered.next())
    }

    /// Whether a lagging voter that has installed a snapshot still needs the entries up to `index`,
    /// and those that are not in flight yet are smaller than another snapshot. A small snapshot
    /// yields no sample of the voter's rate, so they may be as large as the initial rate permits.
    pub(crate) fn catches_up_from_log(&self, progress: &Progress, index: Index) -> bool {
        let Some(catch_up) = self.throttle.lagging.get(&progress.member.node) else { return false };
        let is_paced = self.throttle.credit.is_some();
        let needs_entries = (self.log.start().index..index).contains(&progress.matched);
        if !is_paced || catch_up.snapshot_bytes == 0 || !needs_entries {
            return false;
        }

        let unsent_bytes = self.weights.between(progress.next.prev().min(index), index);
        let initial_bytes = INITIAL_BYTES_PER_SECOND_MIN * GRACE_MILLIS / MILLIS_PER_SECOND;
        unsent_bytes < catch_up.snapshot_bytes.max(initial_bytes)
    }
}

impl Throttle {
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

    /// Returns the credit after a tick that has earned `rate` bytes per second, and has spent
    /// `committed_bytes`.
    fn next_credit(&self, core: &Core, rate: u64, committed_bytes: u64) -> i64 {
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let earned_in = |millis| signed(rate.saturating_mul(millis).div_ceil(MILLIS_PER_SECOND));

        // Entries are charged when they commit, so the bucket must cover a round trip.
        let capacity = earned_in(core.config.millis(core.timeouts.effective_ticks()));

        let left = self.credit.map_or(0, |credit| credit.saturating_sub(signed(committed_bytes)));
        left.saturating_add(earned_in(core.config.tick_millis)).min(capacity)
    }

    /// Returns the commit rate that the fastest lagging voter allows. One more voter completes
    /// the quorum. A member that replaces a voter counts too.
    fn measure(&mut self, core: &Core, leader: &Leader) -> Option<u64> {
        let configuration = core.configuration();
        let quorum_index = core.data_quorum_index(leader);
        let is_lagging = |progress: &&Progress| match configuration.role(progress.member) {
            _ if configuration.is_witness(progress.member) => false,
            Some(MemberRole::Joining) => !core.has_caught_up(progress),
            role => role.is_some_and(MemberRole::is_new_voter) && progress.matched <= quorum_index,
        };

        // A voter that has just begun to lag allows the recent commit rate.
        let allowed_rate = self.commit_rate.max(INITIAL_BYTES_PER_SECOND_MIN);

        // Rebuild the map, so that it drops the voters that have caught up.
        let mut earlier = core::mem::take(&mut self.lagging);
        let mut fastest = None;
        for progress in leader.followers.values().filter(is_lagging) {
            let node = progress.member.node;
            let known = earlier.remove(&node);
            let mut catch_up = known.unwrap_or(CatchUp { allowed_rate, ..CatchUp::default() });

            fastest = fastest.max(catch_up.tick(core, progress));
            self.lagging.insert(node, catch_up);
        }
        fastest
    }
}

impl CatchUp {
    /// Returns the commit rate that the voter allows, or `None` if it does not advance.
    fn tick(&mut self, core: &Core, progress: &Progress) -> Option<u64> {
        let node = progress.member.node;
        if let Some(bytes) = self.advance(core, progress) {
            self.record_progress(bytes);
        }

        // The time in which the voter is unreachable says nothing about its rate.
        let link = core.responsive_link(node);
        if link.is_some() {
            self.sample_millis = self.sample_millis.saturating_add(core.config.tick_millis);
        }

        // One append may take many seconds, in which only the transport sees progress.
        if let Some(link) = link.filter(|link| link.is_sending)
            && self.transit_ticks < core.transmission_ticks(progress)
        {
            self.transit_ticks += 1;
            let link_rate = link.bytes_per_second.unwrap_or(0).max(ASSUMED_BYTES_PER_SECOND);
            return Some(self.allowed_rate.min(link_rate / COMMIT_SHARE_DIVISOR));
        }

        // A voter that makes no progress must not slow down the cluster for long.
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        if self.idle_ticks > core.config.ticks(GRACE_MILLIS) {
            self.restart_sample();
            self.allowed_rate = UNLIMITED_RATE;
        }
        (self.allowed_rate != UNLIMITED_RATE).then_some(self.allowed_rate)
    }

    /// Adds newly stored bytes to the sample. A complete sample determines the allowed rate.
    fn record_progress(&mut self, bytes: u64) {
        self.idle_ticks = 0;
        self.transit_ticks = 0;
        self.sample_bytes = self.sample_bytes.saturating_add(bytes);

        if self.sample_bytes >= SAMPLE_BYTES_MIN && self.sample_millis >= SAMPLE_MILLIS_MIN {
            let rate = self.sample_bytes.saturating_mul(MILLIS_PER_SECOND) / self.sample_millis;
            self.allowed_rate = rate / COMMIT_SHARE_DIVISOR;
            self.restart_sample();
        }
    }

    const fn restart_sample(&mut self) {
        self.sample_bytes = 0;
        self.sample_millis = 0;
    }

    /// Returns the bytes that the voter has stored since the last tick, if it has advanced.
    fn advance(&mut self, core: &Core, progress: &Progress) -> Option<u64> {
        let before = self.clone();

        let transfer = progress.snapshot_sender().and_then(|sender| sender.stored_and_length());
        let (stored, length) = transfer.unzip();
        self.snapshot_bytes = length.unwrap_or(self.snapshot_bytes);
        self.snapshot_stored = stored;
        self.exact_matched = progress.pipelined_appends().map(|_| progress.matched);
        self.matched = progress.matched;

        // The voter has stored more entries.
        if let Some((from, to)) = before.exact_matched.zip(self.exact_matched)
            && from < to
        {
            return Some(core.weights.growth(from, to));
        }

        // The voter has stored more of a snapshot.
        if let Some((from, to)) = before.snapshot_stored.zip(self.snapshot_stored)
            && from < to
        {
            return Some(to - from);
        }

        // The appends that were in flight before a snapshot delay its first chunk, so they count as
        // progress of an unknown size.
        (before.matched < self.matched).then_some(0)
    }
}
