//! What a core starts with: [`Config`] (its identity, time-outs and limits) and [`Restored`] (what
//! its disk holds).

use crate::configuration::{Configuration, ConfigurationError};
use crate::install_snapshot::ChunkLimits;
use crate::interface::LogStart;
use crate::progress::InflightLimits;
use crate::snapshot::{Partial, SnapshotMeta};
use crate::types::{Boot, Entry, EntryId, EntryKind, HardState, Index, LogTime, MemberId};
use alloc::vec::Vec;
use core::fmt;

/// A core's settings. Members may have different ones, but lease reads then need
/// [`Raft::exchange_promises`](crate::Raft::exchange_promises).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// This member.
    pub me: MemberId,
    /// This start of the node. Tells its requests from those of earlier starts.
    pub boot: Boot,
    /// Decides the election time-outs, and nothing else. One seed, one history.
    pub seed: u64,
    /// The shortest election time-out, in ticks; each is drawn from this up to twice this.
    pub election_ticks: u32,
    /// The interval of heartbeats, in ticks. Less than `election_ticks`.
    pub heartbeat_ticks: u32,
    /// The most entries in one [`Outbound::Entries`](crate::Outbound::Entries).
    pub append_entries_max: u64,
    /// The most unanswered appends to one follower.
    pub inflight_appends_max: usize,
    /// The most bytes of entries in unanswered appends to one follower. A single entry may be
    /// larger.
    pub inflight_bytes_max: u64,
    /// The most bytes of uncommitted entries. Further proposals are refused.
    pub uncommitted_bytes_max: u64,
    /// The most bytes of a snapshot's data in one message.
    pub snapshot_chunk_bytes: u64,
    /// The most bytes of a snapshot under way to one follower, and the most that wait for the
    /// follower's disk. A single chunk may be larger.
    pub snapshot_inflight_bytes_max: u64,
    /// The most bytes of new entries that a leader keeps while a follower installs the snapshot
    /// before them. Beyond that it compacts its log, and the follower must start over.
    pub install_log_bytes_max: u64,
    /// The most unanswered proposals, and the most unanswered reads, forwarded to the leader.
    pub forwarded_requests_max: usize,
    /// Whether members ask before they campaign (thesis §9.6), so that a member that was cut off
    /// does not disturb the others when it returns. Needs `check_quorum`: otherwise a leader that
    /// only a minority hears could keep the others from electing a new one forever. Without it
    /// all members need the same election timeout: one with a stale log and a shorter timeout would
    /// keep raising the term before any other campaigns.
    pub pre_vote: Switch,
    /// Whether a leader steps down after an election time-out without a majority, and members that
    /// hear a leader do not vote for another (thesis §6.2, §4.2.3).
    pub check_quorum: Switch,
    /// A leader hands over once a write has taken this many ticks: heartbeats from a member whose
    /// disk hangs must not hold up the cluster. At least `election_ticks`.
    pub stalled_write_ticks: u32,
    /// A learner at most this many entries behind counts as caught up.
    pub caught_up_entries: u64,
    /// The length of a tick in milliseconds. Leases depend on it.
    pub tick_millis: u64,
    /// How much a member's clock may run too fast or too slow, in thousandths. Leases are short
    /// enough to tolerate it. Less than 1000.
    pub clock_drift_permille: u64,
}

/// Whether a feature is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Switch {
    /// It is.
    On,
    /// It is not.
    Off,
}

impl Switch {
    pub(crate) const fn is_on(self) -> bool {
        matches!(self, Self::On)
    }
}

impl Config {
    /// The defaults: with a tick of 10 ms, an election time-out of 150 to 300 ms (paper §5.6) and a
    /// heartbeat every 30 ms.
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

    pub(crate) const fn window(&self) -> InflightLimits {
        InflightLimits {
            appends_max: self.inflight_appends_max,
            entries_max: self.append_entries_max,
            bytes_max: self.inflight_bytes_max,
        }
    }

    pub(crate) const fn chunk_limits(&self) -> ChunkLimits {
        ChunkLimits {
            bytes_max: self.snapshot_chunk_bytes,
            inflight_max: self.snapshot_inflight_bytes_max,
        }
    }

    /// For how many milliseconds of its own clock a voter keeps its leader. That is
    /// `election_ticks`, but two of these ticks may come at once right after the heartbeat: a late
    /// one and the next.
    pub(crate) const fn kept_millis(&self) -> u64 {
        (self.election_ticks as u64).saturating_sub(2).saturating_mul(self.tick_millis)
    }

    /// The length of a lease in milliseconds, if the voters have the same settings (thesis §6.4.1).
    /// Assumes that the voter's clock is fast and the leader's slow.
    pub(crate) const fn lease_millis(&self) -> u64 {
        let kept = self.kept_millis();
        let (slow, fast) = (1000 - self.clock_drift_permille, 1000 + self.clock_drift_permille);
        kept / fast * slow + kept % fast * slow / fast
    }

    /// Whether the settings can work together.
    ///
    /// # Errors
    /// Names the first setting that does not fit.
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
        if self.tick_millis == 0 || self.clock_drift_permille >= 1000 {
            return Err(ConfigError::NoLease);
        }
        Ok(())
    }
}

/// Why a [`Config`] is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigError {
    /// Node ids count from 1.
    NodeZero,
    /// A follower must hear a heartbeat within an election time-out.
    HeartbeatTooSlow {
        /// What was set.
        heartbeat_ticks: u32,
        /// What was set.
        election_ticks: u32,
    },
    /// Twice the time-out must fit 32 bits.
    ElectionTooSlow {
        /// What was set.
        election_ticks: u32,
    },
    /// `append_entries_max`, `inflight_appends_max` or `snapshot_chunk_bytes` is 0.
    NothingMayBeSent,
    /// Pre-votes without check-quorum leave a partitioned cluster without a leader.
    PreVoteAlone,
    /// `stalled_write_ticks` is less than an election time-out.
    StallTooShort {
        /// What was set.
        stalled_write_ticks: u32,
    },
    /// `tick_millis` is 0, or clocks would drift apart faster than time passes.
    NoLease,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeZero => write!(f, "node id 0 is reserved; choose one from 1"),
            Self::HeartbeatTooSlow { heartbeat_ticks, election_ticks } => write!(
                f,
                "a heartbeat every {heartbeat_ticks} ticks does not fit an election time-out of \
                 {election_ticks}; choose at least 1 tick, and less than the time-out"
            ),
            Self::ElectionTooSlow { election_ticks } => {
                write!(f, "an election time-out of {election_ticks} ticks is too long; halve it")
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
                "stalled_write_ticks of {stalled_write_ticks} is less than an election time-out; \
                 choose at least election_ticks"
            ),
            Self::NoLease => {
                write!(f, "tick_millis must be at least 1 and clock_drift_permille less than 1000")
            }
        }
    }
}

impl core::error::Error for ConfigError {}

/// What the disk holds when a node starts. Empty for a new node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Restored {
    /// The latest durable term and vote.
    pub hard_state: HardState,
    /// The log begins after this entry.
    pub start: EntryId,
    /// The first entry of each run of equal terms after `start`, ascending.
    pub terms: Vec<EntryId>,
    /// The last entry; `start` if there is none after it.
    pub last: Index,
    /// The log time of the last entry.
    pub last_time: LogTime,
    /// The configuration entries of the log, ascending.
    pub configurations: Vec<(Index, Configuration)>,
    /// The size of the log: running sums of [`Entry::weight`](crate::Entry::weight) up to these
    /// indexes, both ascending, from any start. Entries left out count as weightless, so limits in
    /// bytes do not hold for them.
    pub weights: Vec<(Index, u64)>,
    /// The snapshot that the state machine was restored from.
    pub snapshot: Option<SnapshotMeta>,
    /// A snapshot that had arrived only in part.
    pub receiving: Option<Partial>,
}

impl Restored {
    /// What a log says that begins after `start` and holds these entries, in order. The driver adds
    /// the rest: `Restored { hard_state, snapshot, ..Restored::from_entries(start, &entries)? }`.
    ///
    /// # Errors
    /// If a configuration in the log can't be decoded.
    pub fn from_entries<'a>(
        start: LogStart,
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<Self, ConfigurationError> {
        let (id, last_time) = (start.id, start.time);
        let mut log = Self { start: id, last: id.index, last_time, ..Self::default() };
        let mut bytes = 0;
        for entry in entries {
            let index = entry.id.index;
            if log.terms.last().is_none_or(|first| first.term < entry.id.term) {
                log.terms.push(entry.id);
            }
            if entry.kind == EntryKind::Configuration {
                log.configurations.push((index, Configuration::decode(entry.data.clone())?));
            }
            bytes += entry.weight();
            log.weights.push((index, bytes));
            (log.last, log.last_time) = (index, entry.time);
        }
        Ok(log)
    }
}
