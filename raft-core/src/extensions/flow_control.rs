//! Adapts a leader's traffic to each follower's link: the heartbeat interval, the limits on data in
//! flight, retransmissions, and the test whether the follower has caught up. For a follower without
//! measurements, the configured values apply.

use crate::extensions::peers::NEVER;
use crate::extensions::peers::{ASSUMED_BYTES_PER_SECOND, PeerLink};
use crate::mutation::bug;
use crate::protocol::deadline::{NEXT_TICK, NO_DEADLINE};
use crate::protocol::install_snapshot::ChunkLimits;
use crate::protocol::progress::{InflightLimits, Progress};
use crate::protocol::quorum;
use crate::protocol::raft::Core;
use crate::protocol::replication::Leader;
use crate::protocol::weights::GAP_BYTES_MAX;
use crate::vocabulary::{Index, MILLIS_PER_SECOND, NodeId};

/// The configured number of appends in flight applies once for each such part of a round trip.
const APPEND_WINDOW_MILLIS: u64 = 16;
const APPEND_WINDOW_FACTOR_MAX: u64 = 32;
/// A thin link that is congested has this many appends in flight, and one more for each
/// `CONGESTED_APPEND_MILLIS` of its round trip.
const CONGESTED_APPENDS: u64 = 4;
const CONGESTED_APPEND_MILLIS: u64 = 100;
/// The largest window of entries or snapshot chunks that a measurement can cause, in bytes.
const WINDOW_BYTES_MAX: u64 = 64 << 20;
/// The maximum size of the entries in a probe. A probe may be rejected or repeated, so larger
/// entries wait until the logs are known to match, and then cross the link once.
const PROBE_BYTES_MAX: u64 = 1 << 10;
/// While data is in transit, an append counts as lost only after this many heartbeat rounds.
const OVERTAKING_ROUNDS: u64 = 32;
/// Below this rate, 1 Mbit/s, a link is thin: heartbeats and headers take a noticeable share.
const THIN_BYTES_PER_SECOND: u64 = 125_000;
/// The bytes of entries that are retained for a delayed follower, however small a snapshot is.
const RETAINED_BYTES_MIN: u64 = 1 << 20;
/// The heartbeat rounds between two probes of a follower whose disk is full.
const FULL_DISK_ROUNDS: u64 = 32;

/// A leader's timers for one follower. They run only if the leader adapts to its links.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FlowControl {
    /// Ticks since the last heartbeat to the follower, or `None` if the next one is due.
    heartbeat_age_ticks: Option<u32>,
    /// The leader's last index at the start of the current catch-up round (thesis §4.2.1).
    catch_up_target: Index,
    /// Ticks since the start of that round.
    catch_up_ticks: u32,
    /// Whether the follower completes its catch-up rounds within an election timeout.
    keeps_up: bool,
    /// The length of the latest snapshot that was sent to the follower, or 0.
    snapshot_bytes: u64,
}

impl FlowControl {
    pub(crate) const NEW: Self = Self {
        heartbeat_age_ticks: None,
        catch_up_target: Index(0),
        catch_up_ticks: 0,
        keeps_up: false,
        snapshot_bytes: 0,
    };

    pub(crate) const fn keeps_up(&self) -> bool {
        self.keeps_up
    }

    pub(crate) const fn make_heartbeat_due(&mut self) {
        self.heartbeat_age_ticks = None;
    }
}

/// The voters that a heartbeat round still has to include, in order to confirm pending reads.
pub(crate) struct ReadVoters {
    /// The round that a voter must have acknowledged to be selected.
    round_min: u64,
    remaining: usize,
}

impl ReadVoters {
    const NONE: Self = Self { round_min: 0, remaining: 0 };
    const ALL: Self = Self { round_min: 0, remaining: usize::MAX };

    /// Returns whether the round needs this follower, and if so counts it.
    pub(crate) fn select(&mut self, core: &Core, progress: &Progress) -> bool {
        let is_needed = self.remaining > 0
            && progress.round >= self.round_min
            && core.configuration().is_voter(progress.member);
        if is_needed {
            self.remaining -= 1;
        }
        is_needed
    }
}

impl Core {
    /// Advances the timers of all followers by one tick.
    pub(crate) fn tick_followers(&self, leader: &mut Leader) {
        for (node, progress) in &mut leader.followers {
            if self.timeouts.is_adaptive() {
                self.tick_flow_control(progress);
            }
            if self.adaptive_link(*node).is_some_and(|link| link.is_congested) {
                progress.on_congestion();
            } else if progress.flow_control.keeps_up && progress.matched >= self.log.committed() {
                // The larger window may release entries.
                leader.dirty |=
                    progress.is_in_slow_start() && progress.next <= self.log.last().index;
                progress.end_slow_start();
            }

            if let Some(sender) = progress.snapshot_sender_mut() {
                let limits = self.chunk_limits(*node);
                sender.wait_for_transmission(self.chunk_transmission_ticks(*node));
                sender.tick(self.timeout_with(*node), limits);
                leader.dirty |= sender.has_next_chunk(limits);
            }
        }
    }

    /// Returns the ticks until a follower may be sent more data without a response.
    pub(crate) fn followers_deadline(&self, leader: &Leader) -> u32 {
        let deadlines = leader.followers.values().map(|progress| self.follower_deadline(progress));
        deadlines.min().unwrap_or(NO_DEADLINE)
    }

    fn follower_deadline(&self, progress: &Progress) -> u32 {
        let node = progress.member.node;

        // The end of a slow start releases the entries that wait for the window.
        let may_release_entries = progress.is_in_slow_start()
            && progress.matched >= self.log.committed()
            && progress.next <= self.log.last().index
            && (progress.flow_control.keeps_up || self.ends_catch_up_round(progress));
        if may_release_entries {
            return NEXT_TICK;
        }

        match progress.snapshot_sender() {
            Some(sender) if sender.has_next_chunk(self.chunk_limits(node)) => NEXT_TICK,
            Some(sender) => sender.retry_deadline(self.timeout_with(node)),
            None => NO_DEADLINE,
        }
    }

    /// Whether the next tick judges again whether a follower keeps up.
    pub(crate) fn ends_catch_up_round(&self, progress: &Progress) -> bool {
        self.timeouts.is_adaptive() && progress.matched >= progress.flow_control.catch_up_target
    }

    /// Advances a follower's timers, and judges whether it keeps up with the log (thesis §4.2.1).
    fn tick_flow_control(&self, progress: &mut Progress) {
        if let Some(sender) = progress.snapshot_sender()
            && let Some((_, length)) = sender.stored_and_length()
        {
            progress.flow_control.snapshot_bytes = length;
        }

        let ends_round = self.ends_catch_up_round(progress);
        let flow_control = &mut progress.flow_control;
        flow_control.heartbeat_age_ticks =
            flow_control.heartbeat_age_ticks.map(|age| age.saturating_add(1));
        flow_control.catch_up_ticks = flow_control.catch_up_ticks.saturating_add(1);

        // A catch-up round fails as soon as it has taken longer than an election timeout.
        let is_in_time = flow_control.catch_up_ticks <= self.timeout_with(progress.member.node);
        flow_control.keeps_up &= is_in_time;

        // A completed round starts the next one. The first round has no target, and proves nothing.
        if ends_round {
            flow_control.keeps_up = is_in_time && flow_control.catch_up_target > Index(0);
            flow_control.catch_up_target = self.log.last().index;
            flow_control.catch_up_ticks = 0;
        }
    }

    /// Returns the interval between heartbeat rounds in ticks: the shortest that a follower needs.
    pub(crate) fn round_interval(&self, leader: &Leader) -> u32 {
        let own = self.heartbeat_ticks();
        if !self.timeouts.is_adaptive() {
            return own;
        }

        leader.followers.values().map(|progress| self.awake_interval(progress)).fold(own, u32::min)
    }

    /// Returns a follower's heartbeat interval in ticks.
    fn heartbeat_interval(&self, progress: &Progress) -> u32 {
        self.quiet_interval(progress).unwrap_or_else(|| self.awake_interval(progress))
    }

    /// Returns the least number of ticks until any follower's heartbeat is due.
    pub(crate) fn ticks_until_heartbeat(&self, leader: &Leader, round_interval: u32) -> u32 {
        let ticks_until_due = |progress: &Progress| {
            let Some(age) = progress.flow_control.heartbeat_age_ticks else { return 0 };
            self.heartbeat_interval(progress).saturating_sub(age.saturating_add(round_interval))
        };
        leader.followers.values().map(ticks_until_due).min().unwrap_or(NO_DEADLINE)
    }

    /// Returns the heartbeat interval of a follower that is not quiet, in ticks. A follower without
    /// an announcement may run an older version, whose timeout is fixed.
    pub(super) fn awake_interval(&self, progress: &Progress) -> u32 {
        let config = &self.config;
        let node = progress.member.node;
        let Some(announcement) = self.peers.announcement(node) else {
            return config.heartbeat_ticks;
        };

        bug!(HeartbeatOnEveryTick => return 1);
        let requested = u32::try_from(announcement.heartbeat_millis / config.tick_millis);
        let needed = if self.configuration().is_voter(progress.member) {
            // Check-quorum needs the voter's responses.
            self.heartbeat_ticks()
        } else if progress.matched < self.log.last().index {
            // The responses reveal lost appends.
            config.heartbeat_for(self.timeout_with(node))
        } else {
            u32::MAX
        };
        let interval = requested.unwrap_or(u32::MAX).clamp(1, needed);

        // On a thin link, heartbeats take a noticeable share from the data, which itself shows the
        // follower that the leader is alive.
        let is_busy = self.adaptive_link(node).is_some_and(|link| link.is_sending && is_thin(link));
        if !is_busy {
            return interval;
        }

        // Double the interval, as far as two heartbeats still fit into the timeouts of both
        // members.
        let follower_timeout = config.ticks(announcement.effective_timeout_millis);
        let timeout = follower_timeout.min(self.timeouts.effective_ticks());
        interval.saturating_mul(2).min(timeout / 2).max(interval)
    }

    /// Whether a follower can't wait for the heartbeat round after this one.
    pub(crate) fn is_heartbeat_due(&self, progress: &Progress, round_interval: u32) -> bool {
        // Reads start rounds between the periodic ones. A follower that can wait for the next
        // periodic round is spared those if its link is too thin for a heartbeat per tick.
        let mut wait_ticks = round_interval;
        if self.adaptive_link(progress.member.node).is_some_and(is_thin) {
            wait_ticks -= self.elapsed_ticks % round_interval;
        }

        let age = progress.flow_control.heartbeat_age_ticks;
        age.is_none_or(|age| age.saturating_add(wait_ticks) > self.heartbeat_interval(progress))
    }

    /// Selects the voters that confirm the pending reads. On a local network, the quorum that
    /// responded first to the previous round suffices. If one of these fails, the reads wait for
    /// the next heartbeats.
    pub(crate) fn voters_for_reads(&self, leader: &Leader) -> ReadVoters {
        let configuration = self.configuration();
        if !leader.reads.is_confirming() {
            return ReadVoters::NONE;
        }

        let is_local = |link: &PeerLink| link.round_trip_millis < self.config.tick_millis;
        let is_simple = !configuration.is_joint() && configuration.is_voter(self.config.me);
        let round_min = self.confirmed_round(leader);
        if is_simple && self.peers.links().values().all(is_local) {
            // The leader itself is one member of the quorum.
            let remaining = quorum::majority(configuration.voters().count()) - 1;
            return ReadVoters { round_min, remaining };
        }

        // Rounds follow each other at the pace of the fastest quorum. Their heartbeats overtake
        // data, so they could fill the link of a slower voter and starve its entries.
        if self.peers.links().values().any(|link| is_thin(link) || link.is_congested) {
            return ReadVoters { round_min, ..ReadVoters::ALL };
        }
        ReadVoters::ALL
    }

    /// Restarts a follower's heartbeat timer.
    pub(crate) const fn record_heartbeat(&self, progress: &mut Progress) {
        if self.timeouts.is_adaptive() {
            progress.flow_control.heartbeat_age_ticks = Some(0);
        }
    }

    /// Returns the number of heartbeat rounds that may overtake an append to `follower`.
    pub(crate) fn overtaking_rounds(&self, follower: NodeId) -> u64 {
        // A follower with a full disk holds its entries, and acknowledges them once it has space.
        if self.peers.announcement(follower).is_some_and(|peer| peer.sync_millis == Some(NEVER)) {
            return FULL_DISK_ROUNDS;
        }

        let is_sending = self.adaptive_link(follower).is_some_and(|link| link.is_sending);
        if is_sending { OVERTAKING_ROUNDS } else { 0 }
    }

    /// Returns the limits on the appends in flight to `follower`.
    pub(crate) fn inflight_limits(&self, follower: NodeId) -> InflightLimits {
        let limits = self.config.inflight_limits();
        let Some(link) = self.adaptive_link(follower) else { return limits };

        // The log's size estimates are too coarse for a window below `GAP_BYTES_MAX`.
        let bytes_min = limits.bytes_max.min(GAP_BYTES_MAX);
        InflightLimits {
            appends_max: window_appends(link, limits.appends_max),
            bytes_max: window_bytes(link, limits.bytes_max).max(bytes_min),
            probe_bytes_max: Some(PROBE_BYTES_MAX),
            ..limits
        }
    }

    /// Whether a follower that is merely delayed still needs entries up to `index`, and those are
    /// smaller than a snapshot. A snapshot would leave the outcome of its proposals unknown. On a
    /// congested link, it would also fall behind during the transfer, and need the next one.
    pub(crate) fn retains_for_delay(&self, progress: &Progress, index: Index) -> bool {
        let start = self.log.start().index;
        let link = self.adaptive_link(progress.member.node);
        let bytes_max = progress.flow_control.snapshot_bytes.max(RETAINED_BYTES_MIN);

        // A slow start empties the queue, although the link is no faster than before.
        let is_congested = |link: &PeerLink| link.is_congested || progress.is_in_slow_start();

        link.is_some_and(|link| progress.flow_control.keeps_up || is_congested(link))
            && (start..index).contains(&progress.matched)
            && self.weights.between(start, index) < bytes_max.min(self.config.install_log_bytes_max)
    }

    /// Returns the limits on the snapshot chunks in flight to `follower`.
    pub(crate) fn chunk_limits(&self, follower: NodeId) -> ChunkLimits {
        let limits = self.config.chunk_limits();
        let Some(link) = self.adaptive_link(follower) else { return limits };
        let mut inflight_max = window_bytes(link, limits.inflight_max);

        // An older version, which announces nothing, buffers only the configured window.
        if self.peers.announcement(follower).is_none() {
            inflight_max = inflight_max.min(limits.inflight_max);
        }
        ChunkLimits { inflight_max, ..limits }
    }

    /// Returns the number of snapshot bytes from `leader` that this follower buffers for its disk,
    /// at least `configured`. A leader that adapts to its links may have a larger window.
    pub(crate) fn snapshot_buffer_bytes(&self, leader: NodeId, configured: u64) -> u64 {
        let is_measured = self.peers.is_connected(leader);
        if is_measured { configured.max(WINDOW_BYTES_MAX) } else { configured }
    }

    /// Returns for how many ticks unacknowledged data may be in transit to a follower. That data
    /// may get only half of the link's rate.
    pub(crate) fn transmission_ticks(&self, progress: &Progress) -> u32 {
        let entry_bytes = self.weights.between(progress.matched, progress.next.prev());
        let bytes = match progress.snapshot_sender() {
            // The first chunk may wait behind a window of entries that were compacted since.
            Some(_) => entry_bytes
                .min(self.inflight_limits(progress.member.node).bytes_max)
                .saturating_add(self.config.snapshot_chunk_bytes),
            None if progress.pipelined_appends().is_none() => 0,
            None => entry_bytes,
        };

        let rate = self.peers.link(progress.member.node).and_then(|link| link.bytes_per_second);
        self.ticks_at_half_rate(bytes, rate.unwrap_or(0).max(ASSUMED_BYTES_PER_SECOND / 2))
    }

    /// Returns for how many ticks a snapshot chunk may be in transit to `follower`, or 0 if nothing
    /// is in transit. The chunk may get only half of the link's rate.
    fn chunk_transmission_ticks(&self, follower: NodeId) -> u32 {
        let Some(link) = self.adaptive_link(follower).filter(|link| link.is_sending) else {
            return 0;
        };

        let rate = link.bytes_per_second.unwrap_or(ASSUMED_BYTES_PER_SECOND).max(1);
        self.ticks_at_half_rate(self.config.snapshot_chunk_bytes, rate)
    }

    /// Returns the ticks that `bytes` take on a link that they share equally with other traffic.
    fn ticks_at_half_rate(&self, bytes: u64, bytes_per_second: u64) -> u32 {
        self.config.ticks(bytes.saturating_mul(2 * MILLIS_PER_SECOND) / bytes_per_second)
    }
}

fn is_thin(link: &PeerLink) -> bool {
    link.bytes_per_second.is_some_and(|rate| rate < THIN_BYTES_PER_SECOND)
}

/// Returns the number of appends to keep in flight on `link`.
fn window_appends(link: &PeerLink, configured: usize) -> usize {
    // A longer round trip needs more appends in flight for the same throughput.
    let factor = link.round_trip_millis.div_ceil(APPEND_WINDOW_MILLIS);
    let factor = usize::try_from(factor.clamp(1, APPEND_WINDOW_FACTOR_MAX)).unwrap_or(1);
    let appends = configured.saturating_mul(factor);

    bug!(CongestionIgnored => return appends);
    if !link.is_congested || !is_thin(link) {
        return appends;
    }

    // Further appends would only wait in a queue, and one loss would make all of them useless.
    // Entries that wait in the log instead share the headers of one append.
    let congested = CONGESTED_APPENDS + link.round_trip_millis / CONGESTED_APPEND_MILLIS;
    appends.min(usize::try_from(congested).unwrap_or(usize::MAX))
}

/// Returns the number of bytes to keep in flight on `link`. The window of a direct link is at least
/// the `configured` one, because acknowledgements also wait for the follower's disk.
fn window_bytes(link: &PeerLink, configured: u64) -> u64 {
    let measured = link.window_bytes.min(WINDOW_BYTES_MAX);
    if link.is_relayed { measured } else { measured.max(configured) }
}
