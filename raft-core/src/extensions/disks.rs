//! The speed and the health of the voters' disks. Each member measures its own syncs, and learns
//! those of its peers from their announcements.
//!
//! Heartbeats need no disk, so the election timeout does not depend on these times, and a failed
//! leader is noticed equally soon on any disk. Only the steps that wait for syncs allow for them:
//! an election, a leadership transfer, and the [`handover`](super::handover).

use crate::extensions::peers::NEVER;
use crate::mutation::bug;
use crate::protocol::deadline::NO_DEADLINE;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft};
use crate::vocabulary::NodeId;

/// The number of recent syncs whose median is the usual sync time.
const SAMPLES: usize = 5;
/// The time for which a single slow sync counts, unless another sync completes. It bridges the
/// first syncs of a slow period, until the median has risen.
const LATEST_SAMPLE_MILLIS: u64 = 2_000;
/// The time without a write after which the samples expire.
const EXPIRY_MILLIS: u64 = 30_000;
/// The syncs for which a step of the protocol allows. An election takes up to three: the
/// candidate's vote, a voter's sync in progress, and that voter's vote.
const ALLOWED_SYNCS: u64 = 4;
/// The longest time that a step of the protocol allows for syncs.
const ALLOWANCE_MILLIS_MAX: u64 = 10_000;
/// The number of ticks over which their actual length is measured.
const PERIOD_TICKS: u32 = 16;

/// The measurements of this member's disk. Times are in ticks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Disk {
    /// The durations of the recent syncs, newest first.
    samples: [u32; SAMPLES],
    median_ticks: u32,
    /// Whether the samples are too old to count, until the next sync confirms them.
    has_expired: bool,
    ticks_since_sync: u32,
    tick_length: TickLength,
    /// The time since this member entered its term, until the term has a leader.
    election_age_ticks: Option<u32>,
    /// The earlier terms that have had no leader since the last one that had.
    failed_elections: u32,
    /// The first member that has refused a pre-vote in this term. That is how a candidate
    /// announces itself while its vote requests wait for its disk.
    presumed_candidate: Option<NodeId>,
}

/// The actual length of a tick. A process that gets too little CPU time misses ticks, and so counts
/// too few of them for each sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct TickLength {
    /// The average of the last whole period.
    millis: u64,
    period_began_at: Option<u64>,
    period_ticks: u32,
}

impl TickLength {
    fn on_tick(&mut self, now: u64) {
        let began_at = *self.period_began_at.get_or_insert(now);
        self.period_ticks += 1;

        if self.period_ticks == PERIOD_TICKS {
            let millis = (now - began_at) / u64::from(PERIOD_TICKS);
            *self = Self { millis, period_began_at: Some(now), period_ticks: 0 };
        }
    }
}

impl Disk {
    /// Records that a write has become durable, `age_ticks` after it was issued.
    pub(crate) fn on_synced(&mut self, age_ticks: u64) {
        // A driver may report the writes of one sync one by one.
        if self.ticks_since_sync == 0 && age_ticks > 0 {
            return;
        }

        self.samples.copy_within(..SAMPLES - 1, 1);
        self.samples[0] = self.sync_ticks_of(age_ticks);
        self.ticks_since_sync = 0;

        // One fast sync disproves expired samples.
        if core::mem::take(&mut self.has_expired) {
            self.samples = self.samples.map(|ticks| ticks.min(self.samples[0]));
        }

        let mut sorted = self.samples;
        sorted.sort_unstable();
        self.median_ticks = sorted[SAMPLES / 2];
    }

    /// Records that the disk has completed the work for which a write was deferred. It is not
    /// stalled, and the sync of that write begins only now.
    pub(crate) const fn on_prepared(&mut self) {
        self.ticks_since_sync = 0;
    }

    const fn usual_ticks(&self) -> u32 {
        if self.has_expired { 0 } else { self.median_ticks }
    }

    /// Returns a write's age without the time for which it waited behind the previous sync.
    fn sync_ticks_of(&self, age_ticks: u64) -> u32 {
        u32::try_from(age_ticks).unwrap_or(u32::MAX).min(self.ticks_since_sync)
    }

    /// Records that `voter` has refused a pre-vote in the current term.
    pub(crate) fn on_pre_vote_refused(&mut self, voter: NodeId) {
        self.presumed_candidate.get_or_insert(voter);
    }
}

impl Raft {
    /// Returns the median duration of this member's last five syncs in milliseconds, with the
    /// resolution of one tick. It is 0 after 30 s without a write.
    #[must_use]
    pub fn sync_millis(&self) -> u64 {
        self.core.usual_sync_millis()
    }

    /// Whether a sync has been in progress for the *stall limit*:
    /// [`stalled_write_ticks`](crate::Config::stalled_write_ticks), scaled with the effective
    /// election timeout, and at least four usual syncs, up to 10 s.
    #[must_use]
    pub fn is_disk_stalled(&self) -> bool {
        self.core.is_disk_stalled()
    }

    /// Whether a quorum can rely on `node`, which may be this member or the witness, to store
    /// entries. A peer is judged by its announcement, and passes if it has made none. The result
    /// says nothing about the connection to the peer.
    #[must_use]
    pub fn can_store(&self, node: NodeId) -> bool {
        self.core.can_store(node)
    }

    /// Advances the timers of the measurements. Called on each tick.
    pub(crate) fn tick_disk(&mut self) {
        let has_leader = self.leader().is_some();
        let disk = &mut self.core.disk;
        disk.tick_length.on_tick(self.core.now);
        disk.ticks_since_sync = disk.ticks_since_sync.saturating_add(1);
        disk.election_age_ticks = match disk.election_age_ticks {
            Some(age) if !has_leader => Some(age.saturating_add(1)),
            _ => None,
        };

        // An idle member would never learn that its disk has recovered.
        let is_outdated = self.core.config.millis(disk.ticks_since_sync) >= EXPIRY_MILLIS;
        disk.has_expired |= is_outdated && !self.core.writes.has_issued_write();
    }
}

impl Core {
    /// Starts to measure the election of a new term.
    pub(crate) fn begin_election_timing(&mut self) {
        // Without pre-vote, terms also rise in a minority, where no slow disk is the cause.
        let is_connected =
            |node| u64::from(node == self.config.me.node || self.peers.is_connected(node));
        let could_succeed = self.config.pre_vote.is_on()
            || quorum::majority_value(self.configuration(), is_connected) > 0;

        let disk = &mut self.disk;
        disk.failed_elections = match disk.election_age_ticks {
            Some(_) => disk.failed_elections.saturating_add(u32::from(could_succeed)),
            None => 0,
        };
        disk.election_age_ticks = Some(0);
        disk.presumed_candidate = None;
    }

    pub(crate) fn can_store(&self, node: NodeId) -> bool {
        if node == self.config.me.node {
            return !self.has_disk_failed() && !self.is_repairing() && !self.is_withdrawn();
        }
        let Some(announcement) = self.peers.announcement(node) else { return true };

        // The witness of an older version announces a problem even if it is healthy.
        let is_older_witness =
            announcement.sync_millis.is_none() && self.configuration().witness == Some(node);
        announcement.can_follow || is_older_witness
    }

    /// Whether this member's disk is stalled or full.
    pub(crate) fn has_disk_failed(&self) -> bool {
        self.is_disk_stalled() || self.writes.is_full()
    }

    pub(super) fn is_disk_stalled(&self) -> bool {
        self.pending_sync_ticks() >= self.stall_limit_ticks()
    }

    /// Returns the ticks until the sync in progress counts as stalled.
    pub(super) fn stall_deadline(&self) -> u32 {
        if !self.writes.has_issued_write() || self.is_disk_stalled() {
            return NO_DEADLINE;
        }
        self.stall_limit_ticks() - self.pending_sync_ticks()
    }

    /// Returns the time without progress after which a disk or a commit counts as stalled.
    pub(super) fn stall_limit_ticks(&self) -> u32 {
        let configured = u64::from(self.config.stalled_write_ticks);
        let scaled = configured * u64::from(self.timeouts.effective_ticks())
            / u64::from(self.config.election_ticks);

        // Expired samples count here, or each rare write to a slow disk would be a stall.
        let for_links = u32::try_from(scaled).unwrap_or(u32::MAX);
        for_links.max(self.allowance_ticks(self.config.millis(self.disk.median_ticks)))
    }

    /// Returns the duration of the sync in progress, or 0 if there is none.
    fn pending_sync_ticks(&self) -> u32 {
        self.disk.sync_ticks_of(self.writes.oldest_write_age_ticks())
    }

    pub(super) fn usual_sync_millis(&self) -> u64 {
        self.config.millis(self.disk.usual_ticks())
    }

    /// Returns the time that this member's next sync is expected to take. Unlike the usual time, it
    /// rises during the first slow sync, so that peers see at once when all disks slow down.
    pub(super) fn expected_sync_millis(&self) -> u64 {
        if self.writes.is_full() || self.is_withdrawn() {
            return NEVER;
        }

        let disk = &self.disk;
        let is_recent = self.config.millis(disk.ticks_since_sync) < LATEST_SAMPLE_MILLIS;
        let latest_ticks = if is_recent { disk.samples[0] } else { 0 };
        self.config.millis(disk.usual_ticks().max(latest_ticks).max(self.pending_sync_ticks()))
    }

    /// Returns the expected sync time of any member. A peer that announces none is assumed to have
    /// the same kind of disk as this member.
    pub(super) fn sync_millis_of(&self, node: NodeId) -> u64 {
        if node == self.config.me.node {
            return self.expected_sync_millis();
        }
        if self.peers.has_links() && !self.peers.is_connected(node) {
            return NEVER;
        }

        match self.peers.announcement(node).and_then(|announcement| announcement.sync_millis) {
            Some(millis) => millis,
            None if self.can_store(node) => self.usual_sync_millis(),
            None => NEVER,
        }
    }

    /// Returns the sync time of the fastest quorum that this member reaches without `excluded`.
    fn quorum_sync_millis(&self, excluded: Option<NodeId>) -> u64 {
        // `majority_value` finds the highest value of a quorum, so the times are inverted.
        let speed =
            |node| if excluded == Some(node) { 0 } else { NEVER - self.sync_millis_of(node) };
        NEVER - quorum::majority_value(self.configuration(), speed)
    }

    /// Returns the time that a write would spend on disks if this member led without `excluded`. A
    /// leader needs its own disk too, because it applies only durable entries.
    pub(super) fn sync_millis_as_leader(&self, excluded: Option<NodeId>) -> u64 {
        self.quorum_sync_millis(excluded).max(self.expected_sync_millis())
    }

    /// Returns the sync time that this member offers as an alternative to its `leader`. It includes
    /// missed ticks, so that a starved process does not appear to be the faster one.
    pub(super) fn offered_sync_millis(&self, leader: Option<NodeId>) -> u64 {
        let own_ticks = self.expected_sync_millis() / self.config.tick_millis;
        let own_millis = own_ticks.saturating_mul(self.disk.tick_length.millis);
        self.sync_millis_as_leader(leader).max(own_millis)
    }

    /// Whether the votes of this term may still be waiting for disks. Another election would then
    /// abort that one, and take equally long.
    pub(crate) fn awaits_votes_on_disks(&self) -> bool {
        bug!(ElectionIgnoresDisks => return false);
        let Some(age_ticks) = self.disk.election_age_ticks else { return false };
        let quorum_ticks = self.allowance_ticks(self.quorum_sync_millis(None));
        let allowed_ticks = quorum_ticks.max(self.candidate_ticks()).max(self.slow_vote_ticks());
        self.peers.has_links() && age_ticks < allowed_ticks
    }

    /// Whether the election has lasted longer than the disk of `voter` needs for a vote.
    pub(crate) fn is_vote_overdue(&self, voter: NodeId) -> bool {
        let age_millis = self.config.millis(self.disk.election_age_ticks.unwrap_or(0));
        self.sync_millis_of(voter).saturating_mul(ALLOWED_SYNCS) < age_millis
    }

    /// Returns the ticks that an election allows for its candidate, which need not be part of the
    /// fastest quorum. Among several, only the one that has this member's vote counts.
    fn candidate_ticks(&self) -> u32 {
        let candidate = self.vote.map(|vote| vote.node).or(self.disk.presumed_candidate);
        let voter = self.configuration().data_voters().find(|voter| Some(*voter) == candidate);
        voter.map_or(0, |voter| self.disk_allowance_ticks(voter))
    }

    /// Returns the ticks that an election allows for voters outside the fastest quorum, whose
    /// members may refuse or ignore the request. That is rare, so the time begins at one election
    /// timeout, and doubles with each failed election until the slowest disk fits.
    fn slow_vote_ticks(&self) -> u32 {
        bug!(ElectionIgnoresSlowVoters => return 0);
        let voters = self.configuration().voters().map(|voter| voter.id.node);

        // A voter that repairs its log announces a problem, but it votes, and may be needed.
        let allowed_ticks = |voter| match self.disk.failed_elections {
            0 => self.disk_allowance_ticks(voter),
            _ => self.allowance_ticks(self.sync_millis_of(voter)),
        };
        let slowest_ticks = voters.map(allowed_ticks).max().unwrap_or(0);

        let factor = 2_u32.saturating_pow(self.disk.failed_elections);
        slowest_ticks.min(self.timeouts.effective_ticks().saturating_mul(factor))
    }

    /// Returns the ticks that a vote or a leadership transfer allows for the disk of `voter`.
    /// Proposals wait meanwhile, so a failed disk gets no time.
    pub(crate) fn disk_allowance_ticks(&self, voter: NodeId) -> u32 {
        if self.can_store(voter) { self.allowance_ticks(self.sync_millis_of(voter)) } else { 0 }
    }

    /// Returns the ticks that a step of the protocol allows for a disk with this sync time.
    fn allowance_ticks(&self, sync_millis: u64) -> u32 {
        // No wait helps a disk that stores nothing. Even the fastest sync may span one tick.
        if sync_millis == NEVER || sync_millis <= self.config.tick_millis {
            return 0;
        }
        self.config.ticks(sync_millis.saturating_mul(ALLOWED_SYNCS).min(ALLOWANCE_MILLIS_MAX))
    }
}
