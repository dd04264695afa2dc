//! [`Config`]: a member's identity, timeouts and limits.

use crate::vocabulary::{Boot, MemberId};
use core::fmt;

pub(crate) const MILLIS_PER_SECOND: u64 = 1_000;
/// The rate of an exact clock, in thousandths.
pub(crate) const PERMILLE: u64 = 1_000;
/// The ticks that may pass in no time, because a late tick and its successor can arrive together.
pub(crate) const TICK_MARGIN: u64 = 2;

/// The identity, timeouts and limits of one Raft member. Start from [`Config::new`] and override
/// individual fields.
///
/// The members of a cluster may use different settings. Lease reads remain safe, because each voter
/// tells the leader [for how long](crate::Raft::promise_millis) it will reject other candidates.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// The id of this member.
    pub me: MemberId,
    /// The boot id, a random number chosen at each start of the process. The id distinguishes this
    /// process's requests from requests made before a restart.
    pub boot: Boot,
    /// The seed for randomized election timeouts, which are the core's only source of randomness.
    pub seed: u64,
    /// The minimum election timeout, in ticks. Each timeout is sampled uniformly from
    /// `election_ticks..2 * election_ticks`. With
    /// [`Input::AdaptToLinks`](crate::Input::AdaptToLinks), the timeout in effect may be longer.
    pub election_ticks: u32,
    /// The heartbeat interval, in ticks. Must be less than `election_ticks`.
    pub heartbeat_ticks: u32,
    /// The maximum number of entries in one [`Outbound::Entries`](crate::Outbound::Entries).
    pub append_entries_max: u64,
    /// The maximum number of appends in flight to one follower.
    pub inflight_appends_max: usize,
    /// The maximum size in bytes of the entries in flight to one follower. A single entry may
    /// exceed the limit.
    pub inflight_bytes_max: u64,
    /// The maximum size in bytes of a leader's uncommitted entries. Further proposals are refused.
    pub uncommitted_bytes_max: u64,
    /// The maximum size in bytes of a snapshot chunk.
    pub snapshot_chunk_bytes: u64,
    /// The maximum number of snapshot bytes in flight to one follower, and also of the bytes that a
    /// follower buffers for its disk. A single chunk may exceed the limit.
    pub snapshot_inflight_bytes_max: u64,
    /// A leader defers log compaction while a follower installs a snapshot, because the follower
    /// will need the entries after that snapshot. Once this many bytes of new entries have been
    /// appended, the leader compacts its log anyway, and the follower needs a newer snapshot.
    pub install_log_bytes_max: u64,
    /// The maximum number of outstanding proposals that a follower has forwarded to the leader. The
    /// same limit applies separately to reads.
    pub forwarded_requests_max: usize,
    /// Enables pre-vote (thesis §9.6), so that a member that rejoins after a partition does not
    /// disrupt the cluster.
    ///
    /// Requires `check_quorum`: otherwise a leader that reaches only a minority could block
    /// elections forever. Without pre-vote, all members need the same election timeout, because a
    /// member with a stale log and a shorter timeout would keep raising the term before any other
    /// member campaigns.
    pub pre_vote: Switch,
    /// Enables check-quorum and leader stickiness (thesis §6.2, §4.2.3). A leader steps down after
    /// an election timeout without responses from a quorum, and a member that is in contact with a
    /// leader votes for no other candidate.
    pub check_quorum: Switch,
    /// A leader yields to a faster quorum once its disk or its next commit has made no progress for
    /// this many ticks. Slow links and disks raise the limit. Must be at least `election_ticks`.
    pub stalled_write_ticks: u32,
    /// A learner counts as caught up when its log lags by at most this many entries.
    pub caught_up_entries: u64,
    /// The duration of a tick in milliseconds. Lease durations are computed from this value.
    pub tick_millis: u64,
    /// The maximum rate error of any member's clock, in thousandths. Leases are shortened to
    /// tolerate this drift. Must be less than 1000.
    pub clock_drift_permille: u64,
}

/// Enables or disables a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Switch {
    /// The feature is enabled.
    On,
    /// The feature is disabled.
    Off,
}

impl Switch {
    pub(crate) const fn is_on(self) -> bool {
        matches!(self, Self::On)
    }
}

impl Config {
    /// Returns the default settings: a tick of 10 ms, an election timeout of 150 to 300 ms (paper
    /// §5.6) and a heartbeat every 30 ms.
    #[must_use]
    pub const fn new(me: MemberId, boot: Boot, seed: u64) -> Self {
        Self {
            me,
            boot,
            seed,
            election_ticks: 15,
            heartbeat_ticks: 3,
            append_entries_max: 1024,
            inflight_appends_max: 64,
            inflight_bytes_max: 8 << 20,
            uncommitted_bytes_max: 64 << 20,
            snapshot_chunk_bytes: 256 << 10,
            snapshot_inflight_bytes_max: 1 << 20,
            install_log_bytes_max: 1 << 30,
            forwarded_requests_max: 65_536,
            pre_vote: Switch::On,
            check_quorum: Switch::On,
            stalled_write_ticks: 100,
            caught_up_entries: 128,
            tick_millis: 10,
            clock_drift_permille: 100,
        }
    }

    /// Converts milliseconds to ticks, rounding up.
    pub(crate) fn ticks(&self, millis: u64) -> u32 {
        u32::try_from(millis.div_ceil(self.tick_millis)).unwrap_or(u32::MAX)
    }

    /// Converts ticks to milliseconds.
    pub(crate) fn millis(&self, ticks: u32) -> u64 {
        u64::from(ticks).saturating_mul(self.tick_millis)
    }

    /// Returns the rate of the slowest tolerated clock.
    pub(crate) const fn slow_clock_permille(&self) -> u64 {
        PERMILLE - self.clock_drift_permille
    }

    /// Returns the rate of the fastest tolerated clock.
    pub(crate) const fn fast_clock_permille(&self) -> u64 {
        PERMILLE + self.clock_drift_permille
    }

    /// Returns the minimum time, in milliseconds of its own clock, for which a voter rejects other
    /// candidates after a heartbeat. The time is two ticks less than `election_ticks`, because a
    /// late tick and the following tick may both arrive right after the heartbeat.
    pub(crate) const fn stickiness_millis(&self) -> u64 {
        (self.election_ticks as u64).saturating_sub(TICK_MARGIN).saturating_mul(self.tick_millis)
    }

    /// Returns the lease duration in milliseconds, provided that all voters have the same settings
    /// (thesis §6.4.1). Assumes the worst case: a fast clock on the voter and a slow clock on the
    /// leader.
    pub(crate) const fn lease_millis(&self) -> u64 {
        let stickiness_millis = self.stickiness_millis();
        let slow_rate = self.slow_clock_permille();
        let fast_rate = self.fast_clock_permille();

        // `stickiness_millis * slow_rate / fast_rate`, split up to avoid overflow.
        stickiness_millis / fast_rate * slow_rate
            + stickiness_millis % fast_rate * slow_rate / fast_rate
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// Returns the first invalid setting or combination of settings.
    pub const fn check(&self) -> Result<(), ConfigError> {
        if self.me.node.0 == 0 {
            return Err(ConfigError::NodeZero);
        }

        if self.heartbeat_ticks == 0 || self.election_ticks <= self.heartbeat_ticks {
            return Err(ConfigError::HeartbeatTooSlow {
                heartbeat_ticks: self.heartbeat_ticks,
                election_ticks: self.election_ticks,
            });
        }

        // Election timeouts are sampled up to twice `election_ticks`, which must fit into a `u32`.
        if self.election_ticks > u32::MAX / 2 {
            return Err(ConfigError::ElectionTooSlow { election_ticks: self.election_ticks });
        }

        if self.append_entries_max == 0
            || self.inflight_appends_max == 0
            || self.snapshot_chunk_bytes == 0
        {
            return Err(ConfigError::NothingMayBeSent);
        }

        if self.pre_vote.is_on() && !self.check_quorum.is_on() {
            return Err(ConfigError::PreVoteAlone);
        }
        if self.stalled_write_ticks < self.election_ticks {
            return Err(ConfigError::StallTooShort {
                stalled_write_ticks: self.stalled_write_ticks,
            });
        }

        // A leader lease needs a tick duration, and a clock drift below 100%.
        if self.tick_millis == 0 || self.clock_drift_permille >= PERMILLE {
            return Err(ConfigError::NoLease);
        }
        Ok(())
    }
}

/// The reason why a [`Config`] is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigError {
    /// The node id is 0, but node ids start at 1.
    NodeZero,
    /// The heartbeat interval is 0, or not shorter than the election timeout.
    HeartbeatTooSlow {
        /// The configured heartbeat interval.
        heartbeat_ticks: u32,
        /// The configured election timeout.
        election_ticks: u32,
    },
    /// Twice the election timeout does not fit into 32 bits.
    ElectionTooSlow {
        /// The configured election timeout.
        election_ticks: u32,
    },
    /// `append_entries_max`, `inflight_appends_max` or `snapshot_chunk_bytes` is 0.
    NothingMayBeSent,
    /// Pre-vote is enabled without check-quorum, which can leave a partitioned cluster without a
    /// leader.
    PreVoteAlone,
    /// `stalled_write_ticks` is less than the election timeout.
    StallTooShort {
        /// The configured limit.
        stalled_write_ticks: u32,
    },
    /// `tick_millis` is 0, or `clock_drift_permille` is 1000 or more.
    NoLease,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeZero => write!(f, "node id 0 is reserved; choose one from 1"),

            Self::HeartbeatTooSlow { heartbeat_ticks, election_ticks } => write!(
                f,
                "a heartbeat every {heartbeat_ticks} ticks does not fit an election timeout \
                 of {election_ticks}; choose at least 1 tick, and less than the timeout"
            ),
            Self::ElectionTooSlow { election_ticks } => {
                write!(f, "an election timeout of {election_ticks} ticks is too long; halve it")
            }

            Self::NothingMayBeSent => write!(
                f,
                "append_entries_max, inflight_appends_max and snapshot_chunk_bytes must be at least \
                 1, or nothing is sent"
            ),
            Self::PreVoteAlone => write!(
                f,
                "pre_vote without check_quorum leaves a partitioned cluster without a leader; \
                 switch both on or pre_vote off"
            ),

            Self::StallTooShort { stalled_write_ticks } => write!(
                f,
                "stalled_write_ticks of {stalled_write_ticks} is less than an election timeout; \
                 choose at least election_ticks"
            ),
            Self::NoLease => {
                write!(f, "tick_millis must be at least 1 and clock_drift_permille less than 1000")
            }
        }
    }
}

impl core::error::Error for ConfigError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_uncommitted_limit_is_64_mib() {
        assert_eq!(Config::new(MemberId::default(), Boot(1), 1).uncommitted_bytes_max, 64 << 20);
    }
}
