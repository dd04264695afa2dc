//! [`CatchUp`]: the commit rate at which one lagging voter can catch up.
//!
//! - Commits have no limit until the voter has a [backlog](super::backlog).
//! - They then get half of the voter's rate, until the voter has had time to catch up.
//! - Until that rate is measured, commits keep their earlier rate. Otherwise a stall of seconds
//!   could leave a backlog of hours.
//! - A voter without progress soon counts as lost, and sets no limit.

use super::backlog::Lag;
use crate::extensions::peers::ASSUMED_BYTES_PER_SECOND;
use crate::mutation::bug;
use crate::protocol::progress::Progress;
use crate::protocol::raft::Core;
use crate::vocabulary::{Index, MILLIS_PER_SECOND};

/// The time without progress after which a voter counts as lost.
const GRACE_MILLIS: u64 = 8_000;
/// The lowest limit until a voter's rate is known, for a cluster that was idle: 1 Mbit/s.
const INITIAL_BYTES_PER_SECOND_MIN: u64 = 125_000;
/// The lowest limit, however slow a voter is: 32 kbit/s.
const BYTES_PER_SECOND_MIN: u64 = 4_000;
/// A sample of a voter's rate covers at least this much data and time.
const SAMPLE_BYTES_MIN: u64 = 64 << 10;
const SAMPLE_MILLIS_MIN: u64 = 500;
/// Commits get this fraction of a lagging voter's rate. The rest reduces the lag.
const COMMIT_SHARE_DIVISOR: u64 = 2;
/// After a backlog, the voter gets this multiple of the time that its remaining lag should take.
const CATCH_UP_TIME_FACTOR: u64 = 2;
const UNLIMITED_RATE: u64 = u64::MAX;

/// The progress of one lagging voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CatchUp {
    lag: Lag,
    /// The time for which commits remain paced. Zero while they are not.
    paced_millis: u64,
    /// The commit rate that this voter allows during that time, in bytes per second.
    allowed_rate: u64,
    /// Whether that rate was measured under the latest backlog.
    is_measured: bool,
    /// The sample in progress. It begins and ends when the voter advances.
    sample: Option<Sample>,
    /// The match index at the last tick, if appends were pipelined, so that it was exact.
    exact_matched: Option<Index>,
    /// The stored bytes of the snapshot that the voter was receiving at the last tick.
    snapshot_stored: Option<u64>,
    /// The match index at the last tick, exact or not.
    matched: Index,
    /// The last known size of a snapshot that the voter was sent, or `None` if it was sent none.
    /// The size is 0 while unknown, as it is for a snapshot of one chunk.
    snapshot_bytes: Option<u64>,
    /// The ticks since the last progress, without and with data in transit.
    idle_ticks: u32,
    transit_ticks: u32,
}

/// A commit rate that a voter allows. A faster one compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pace {
    pub(super) bytes_per_second: u64,
    /// Whether no current measurement of the voter or its link supports the rate.
    pub(super) is_assumed: bool,
}

impl Pace {
    const UNLIMITED: Self = Self { bytes_per_second: UNLIMITED_RATE, is_assumed: false };

    pub(super) const fn is_limited(self) -> bool {
        self.bytes_per_second != UNLIMITED_RATE
    }
}

/// A measurement of the rate at which a voter stores data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Sample {
    bytes: u64,
    millis: u64,
    has_backlog: bool,
}

impl CatchUp {
    /// Begins to follow a voter that has kept up with `commit_rate` until now.
    pub(super) fn new(core: &Core, commit_rate: u64) -> Self {
        Self {
            lag: Lag::new(core.log.committed()),
            allowed_rate: commit_rate.max(INITIAL_BYTES_PER_SECOND_MIN),
            ..Self::default()
        }
    }

    pub(super) const fn snapshot_bytes(&self) -> Option<u64> {
        self.snapshot_bytes
    }

    pub(super) fn is_lost(&self, core: &Core) -> bool {
        self.idle_ticks > core.config.ticks(GRACE_MILLIS)
    }

    /// Returns the commit rate that the voter allows, or `None` if it is lost.
    pub(super) fn tick(&mut self, core: &Core, progress: &Progress) -> Option<Pace> {
        self.lag.tick(core, progress);
        if let Some(bytes) = self.advance(core, progress) {
            self.record_progress(bytes);
        }

        // Before a backlog, samples measure the clients instead of the voter.
        let has_backlog = self.lag.is_backlog(core, progress);
        if has_backlog && self.paced_millis == 0 {
            self.restart_measurement();
        }

        // The time in which the voter is unreachable or lacks nothing says nothing about its rate.
        if let Some(sample) = &mut self.sample
            && core.responsive_link(progress).is_some()
            && self.lag.bytes() > 0
        {
            sample.millis = sample.millis.saturating_add(core.config.tick_millis);
            sample.has_backlog |= has_backlog;
        }

        // Pacing outlasts the backlog, or a full load would hold the lag at the threshold. It must
        // end by itself, because a slow disk keeps the witness active at any rate.
        let pace = self.tick_pace(core, progress)?;
        let needed_millis = self.catch_up_millis(pace);
        self.paced_millis = if has_backlog {
            needed_millis
        } else {
            self.paced_millis.saturating_sub(core.config.tick_millis).min(needed_millis)
        };

        Some(if self.paced_millis > 0 { pace } else { Pace::UNLIMITED })
    }

    /// Counts a tick since the last progress. Returns the pace that would let the voter catch up,
    /// unless it is lost.
    fn tick_pace(&mut self, core: &Core, progress: &Progress) -> Option<Pace> {
        let link = core.responsive_link(progress);
        let mut bytes_per_second = self.allowed_rate;

        // One append may take many seconds, in which only the transport sees progress.
        if let Some(link) = link.filter(|link| link.is_sending)
            && self.transit_ticks < core.transmission_ticks(progress)
        {
            self.transit_ticks += 1;
            if !self.is_measured {
                let link_rate = link.bytes_per_second.unwrap_or(0).max(ASSUMED_BYTES_PER_SECOND);
                bytes_per_second = bytes_per_second.min(link_rate / COMMIT_SHARE_DIVISOR);
            }
            return Some(Pace { bytes_per_second, is_assumed: false });
        }

        // A voter that makes no progress must not slow down the cluster for long.
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        if self.is_lost(core) {
            self.restart_measurement();
            self.allowed_rate = UNLIMITED_RATE;
            return None;
        }
        Some(Pace { bytes_per_second, is_assumed: link.is_none() || !self.is_measured })
    }

    /// Returns the time that the voter gets for its present lag, which shrinks at the commit rate.
    const fn catch_up_millis(&self, pace: Pace) -> u64 {
        let millis = self.lag.bytes().saturating_mul(MILLIS_PER_SECOND) / pace.bytes_per_second;
        millis.saturating_mul(CATCH_UP_TIME_FACTOR).saturating_add(GRACE_MILLIS)
    }

    /// Adds newly stored bytes to the sample, and evaluates it once it is complete.
    fn record_progress(&mut self, bytes: u64) {
        self.idle_ticks = 0;
        self.transit_ticks = 0;

        // The first sample of a backlog counts, even if this progress has taken the lag just below
        // the threshold.
        let Some(sample) = &mut self.sample else {
            self.sample = Some(Sample { has_backlog: self.paced_millis > 0, ..Sample::default() });
            return;
        };

        sample.bytes = sample.bytes.saturating_add(bytes);
        if sample.bytes >= SAMPLE_BYTES_MIN && sample.millis >= SAMPLE_MILLIS_MIN {
            let complete = core::mem::take(sample);
            self.adjust_rate(complete);
        }
    }

    fn adjust_rate(&mut self, mut sample: Sample) {
        bug!(PacingMeasuresItself => sample.has_backlog = true);
        let voter_rate = sample.bytes.saturating_mul(MILLIS_PER_SECOND) / sample.millis;
        let share = (voter_rate / COMMIT_SHARE_DIVISOR).max(BYTES_PER_SECOND_MIN);

        // Without a backlog, the voter stores only what the pacing lets through. If such samples
        // could lower the rate, each would halve it.
        if sample.has_backlog {
            self.allowed_rate = share;
            self.is_measured = true;
        } else {
            self.allowed_rate = self.allowed_rate.max(share);
        }
    }

    const fn restart_measurement(&mut self) {
        self.sample = None;
        self.is_measured = false;
    }

    /// Returns the bytes that the voter has stored since the last tick, if it has advanced.
    fn advance(&mut self, core: &Core, progress: &Progress) -> Option<u64> {
        let before = self.clone();

        let sender = progress.snapshot_sender();
        let (stored, length) = sender.and_then(|sender| sender.stored_and_length()).unzip();
        self.snapshot_bytes = length.or(self.snapshot_bytes).or(sender.map(|_| 0));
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
