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

use crate::extensions::pacing::ASSUMED_BYTES_PER_SECOND;
use crate::mutation::bug;
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::configuration::MemberRole;
use crate::vocabulary::types::{Index, NodeId};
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
    /// At the last tick: the match index if it was exact, and the stored bytes of a snapshot.
    position: (Option<Index>, Option<u64>),
    /// The match index at the last tick, exact or not.
    matched: Index,
    /// The size of the last snapshot that the voter was sent.
    snapshot_bytes: u64,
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
        let mut throttle = core::mem::take(&mut core.throttle);
        if core.configuration().witness.is_none()
            || core.peers.links.is_empty() && throttle.is_new()
        {
            return;
        }
        let (committed, tick_millis) = (core.log.committed(), core.config.tick_millis);
        let from = if throttle.is_new() { committed } else { throttle.committed };
        let bytes = core.weights.growth(from, committed);
        let recent = throttle.commit_rate.saturating_mul(AVERAGE_MILLIS);
        throttle.commit_rate =
            recent.saturating_add(bytes * 1_000) / tick_millis.saturating_add(AVERAGE_MILLIS);
        throttle.committed = committed;
        let rate = match &mut self.role {
            Role::Leader(leader) if leader.has_active_witness() && core.has_committed_in_term() => {
                leader.dirty |= committed < core.log.last().index;
                throttle.measure(core, leader)
            }
            _ => {
                throttle.lagging.clear();
                None
            }
        };
        // Entries are charged when they commit, so the bucket must cover a round trip.
        let burst_millis = tick_millis.saturating_mul(core.timeouts.effective_ticks.into());
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        throttle.credit = rate.map(|rate| {
            let earned = |millis| signed(rate.saturating_mul(millis).div_ceil(1_000));
            let left = throttle.credit.map_or(0, |credit| credit.saturating_sub(signed(bytes)));
            left.saturating_add(earned(tick_millis)).min(earned(burst_millis))
        });
        core.throttle = throttle;
    }
}

impl Core {
    /// Returns the last entry that may commit with the witness now, if commits are paced.
    pub(crate) fn paced_index(&self) -> Option<Index> {
        bug!(WitnessCommitsUnpaced => return None);
        let Throttle { committed, credit, .. } = self.throttle;
        let within = |credit| self.weights.last_index_within(committed, credit).max(committed);
        Some(u64::try_from(credit?).map_or(committed, |credit| within(credit).next()))
    }

    /// Whether a lagging voter that has installed a snapshot still needs the entries up to `index`,
    /// and those that are not in flight yet are smaller than another snapshot. A small snapshot
    /// yields no sample of the voter's rate, so they may be as large as the initial rate permits.
    pub(crate) fn catches_up_from_log(&self, progress: &Progress, index: Index) -> bool {
        let lagging = self.throttle.credit.and(self.throttle.lagging.get(&progress.member.node));
        let snapshot_bytes = lagging.map_or(0, |it| it.snapshot_bytes);
        let bytes_max = snapshot_bytes.max(INITIAL_BYTES_PER_SECOND_MIN * GRACE_MILLIS / 1_000);
        snapshot_bytes > 0
            && (self.log.start().index..index).contains(&progress.matched)
            && self.weights.between(progress.next.prev().min(index), index) < bytes_max
    }
}

impl Throttle {
    fn is_new(&self) -> bool {
        self.committed == Index(0)
    }

    /// Returns the commit rate that the fastest lagging voter allows. One more voter completes
    /// the quorum. A member that replaces a voter counts too.
    fn measure(&mut self, core: &Core, leader: &Leader) -> Option<u64> {
        let (configuration, quorum_index) = (core.configuration(), core.data_quorum_index(leader));
        let is_lagging = |progress: &&Progress| match configuration.role(progress.member) {
            _ if configuration.is_witness(progress.member) => false,
            Some(MemberRole::Joining) => !core.has_caught_up(progress),
            role => role.is_some_and(MemberRole::is_new_voter) && progress.matched <= quorum_index,
        };
        let allowed_rate = self.commit_rate.max(INITIAL_BYTES_PER_SECOND_MIN);
        let mut earlier = core::mem::take(&mut self.lagging);
        let rates = leader.followers.values().filter(is_lagging).filter_map(|progress| {
            let node = progress.member.node;
            let known = earlier.remove(&node);
            let catch_up = known.unwrap_or(CatchUp { allowed_rate, ..CatchUp::default() });
            self.lagging.entry(node).or_insert(catch_up).tick(core, progress)
        });
        rates.max()
    }
}

impl CatchUp {
    /// Returns the commit rate that the voter allows, or `None` if it does not advance.
    fn tick(&mut self, core: &Core, progress: &Progress) -> Option<u64> {
        let node = progress.member.node;
        if let Some(bytes) = self.advance(core, progress) {
            (self.idle_ticks, self.transit_ticks) = (0, 0);
            self.sample_bytes = self.sample_bytes.saturating_add(bytes);
            if self.sample_bytes >= SAMPLE_BYTES_MIN && self.sample_millis >= SAMPLE_MILLIS_MIN {
                self.allowed_rate =
                    self.sample_bytes.saturating_mul(1_000) / self.sample_millis / 2;
                (self.sample_bytes, self.sample_millis) = (0, 0);
            }
        }
        let link = core.peers.links.get(&node);
        let link = link.filter(|it| core.config.ticks(it.silence_millis) < core.timeout_with(node));
        if link.is_some() {
            self.sample_millis = self.sample_millis.saturating_add(core.config.tick_millis);
        }
        // One append may take many seconds, in which only the transport sees progress.
        if let Some(link) = link.filter(|link| link.is_sending)
            && self.transit_ticks < core.transmission_ticks(progress)
        {
            self.transit_ticks += 1;
            let link_rate = link.bytes_per_second.unwrap_or(0).max(ASSUMED_BYTES_PER_SECOND);
            return Some(self.allowed_rate.min(link_rate / 2));
        }
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        if self.idle_ticks > core.config.ticks(GRACE_MILLIS) {
            (self.sample_bytes, self.sample_millis) = (0, 0);
            self.allowed_rate = u64::MAX;
        }
        Some(self.allowed_rate).filter(|rate| *rate < u64::MAX)
    }

    /// Returns the bytes that the voter has stored since the last tick, if it has advanced.
    fn advance(&mut self, core: &Core, progress: &Progress) -> Option<u64> {
        let transfer = progress.snapshot_sender().and_then(|sender| sender.stored_and_length());
        let (stored, length) = transfer.unzip();
        self.snapshot_bytes = length.unwrap_or(self.snapshot_bytes);
        let matched = progress.pipelined_appends().map(|_| progress.matched);
        let has_matched = core::mem::replace(&mut self.matched, progress.matched) < self.matched;
        match (core::mem::replace(&mut self.position, (matched, stored)), self.position) {
            ((Some(from), _), (Some(to), _)) if from < to => Some(core.weights.growth(from, to)),
            ((_, Some(from)), (_, Some(to))) if from < to => Some(to - from),
            // The appends that were in flight before a snapshot delay its first chunk.
            _ => has_matched.then_some(0),
        }
    }
}
