//! The settings of a run in the core simulator.

use crate::checkers::protocol::Assumptions;
use crate::common::schedule::Mode;
use crate::common::schedule::settings::settings;
use crate::common::schedule::value::words;
use crate::common::units::PERMILLE;
use std::num::NonZeroU32;

/// The highest seed of a run, which is also the mask of its 63 bits.
pub const SEED_MAX: u64 = u64::MAX >> 1;
pub(super) const FAULTS_END_MAX: u64 = 1_000_000_000_000;

settings! {
    /// The seed for random values within the run.
    seed: u64 = 0, Plain in 0..=SEED_MAX;
    /// Whether each step happens as written or fails the run. Otherwise the simulator skips or
    /// alters the steps that the cluster might not survive.
    exact: bool = false;
    /// How closely the simulated driver follows the real one. `simplified` is the driver of version
    /// 2, without commit hints, fast opening or salvage.
    fidelity: Fidelity = Fidelity::Full;
    /// Whether disks, timers and the driver use all the freedom of their contracts, such as late
    /// ticks and split appends.
    adversarial: bool = false;
    /// The number of members.
    members: u64 = 3, Plain in 1..=64;
    /// The number of members that found the cluster as voters; by default all. The others can be
    /// added later.
    voters: u64 = 3, Plain in 1..=64;
    /// Whether members relay messages for each other.
    relaying: bool = true;
    /// The length of a tick, by a member's clock.
    tick: u64 = 10_000, Micros in 1_000..=1_000_000;
    /// The minimum election timeout, in ticks.
    election_ticks: u64 = 15, Plain in 2..=1_000;
    /// The exclusive upper bound of the election timeout in ticks; by default twice the minimum.
    election_ticks_max: Option<u64> = None, Plain in 2..=10_000;
    /// The heartbeat interval, in ticks.
    heartbeat_ticks: u64 = 3, Plain in 1..=100;
    /// Whether a member asks if it could win before it raises its term. In Holm's core, pre-vote
    /// needs `check_quorum`.
    pre_vote: bool = true;
    /// Whether a leader without a quorum steps down, and a member with a leader refuses votes. By
    /// default, it equals `pre_vote`.
    check_quorum: bool = true;
    /// The maximum number of entries in one `Append` message.
    append_entries_max: u64 = 64, Plain in 1..=1_024;
    /// The maximum number of unacknowledged `Append` messages per follower.
    inflight_appends_max: u64 = 16, Plain in 1..=64;
    /// The Raft core's setting `install_log_bytes_max`.
    install_log_bytes_max: u64 = 8_192, Bytes in 1..=1_073_741_824;
    /// The number of applied entries between two snapshots.
    snapshot_entries: u64 = 40, Plain in 1..=1_000_000;
    /// The size of a snapshot chunk.
    snapshot_chunk_bytes: u64 = 100, Bytes in 1..=1_048_576;
    /// The maximum time for which a member batches inputs before processing them in one iteration.
    /// With 0, each input is processed at once.
    batch_window: u64 = 0, Micros in 0..=1_000_000;
    /// The number of most recent entries that are sent from memory. Older entries are read from the
    /// log.
    recent_entries: u64 = 64, Plain in 0..=1_000_000;
    /// The differences between members. Each level includes the previous ones. With
    /// `snapshot-bytes`, equal states have different snapshots. With `settings`, each start draws
    /// its own settings. With `adaptive`, most members have priorities and adapt their timeouts.
    /// With `wide-area`, all members adapt, and clients wait longer.
    variation: Variation = Variation::None;
    /// The size of a log segment.
    segment_bytes: u64 = 16_384, Bytes in 2_048..=1_073_741_824;
    /// The clock drift bound that leases assume.
    drift: u64 = 100, Permille in 0..=900;
    /// Whether the faults stay within what Holm tolerates. `beyond-drift` lets clocks drift further
    /// than leases assume. `beyond-disks` needs the node simulator.
    mode: Mode = Mode::Within;
    /// The exclusive upper bound of a command's padding.
    padding: u64 = 61, Bytes in 1..=65_536;
    /// The number of keys that clients use.
    keys: u64 = 4, Plain in 1..=1_000;
    /// The timeout of a scheduled request's first attempt in the safety phase. With 0, it is that
    /// of any other attempt.
    client_patience: u64 = 0, Micros in 0..=10_000_000;
    /// The distribution of latencies.
    latency: Latency = Latency::Uniform;
    /// The fraction of messages that are lost.
    loss: u64 = 0, Millionths in 0..=1_000_000;
    /// The fraction of messages that arrive twice.
    duplicates: u64 = 0, Millionths in 0..=1_000_000;
    /// The maximum delay of a duplicate message.
    duplicate_delay: u64 = 300_000, Micros in 0..=10_000_000;
    /// The fraction of messages that are reordered.
    reorders: u64 = 0, Millionths in 0..=1_000_000;
    /// The minimum duration of a disk job.
    disk_low: u64 = 50, Micros in 0..=1_000_000;
    /// The maximum duration of a disk job.
    disk_high: u64 = 4_000, Micros in 0..=10_000_000;
    /// The time at which the safety phase and all faults end, including `relaying off` and `loss`.
    /// By default, that is 1 s after the last action or expectation ends.
    faults_end: u64 = 8_000_000, Micros in 0..=FAULTS_END_MAX;
    /// The time without progress after which the liveness phase fails. The default is at least five
    /// of the longest election timeouts.
    recovery_timeout: u64 = 30_000_000, Micros in 0..=1_000_000_000_000;
    /// Whether one member stays down in the liveness phase, provided that the others keep a quorum.
    /// If the cluster has a witness and is redundant, a whole island stays down.
    keep_down: bool = false;
    /// For a black box: the time for which one leader must last after the faults, without any
    /// request. All members must then have committed what it has. The same applies again after the
    /// loss of a `minority`. With 0, there is no such phase.
    idle: u64 = 0, Micros in 0..=1_000_000_000;
    /// For a black box: the largest minority is killed at the end, and the others must go on. It
    /// consists of `followers`, or includes the `leader`.
    minority: Minority = Minority::None;
    /// The number of clients in the benchmark that ends the run, or 0 for no benchmark. An
    /// adversarial run has none.
    benchmark_clients: u64 = 0, Plain in 0..=64;
    /// The latency that the leader's disk gets during the benchmark.
    slow_leader: u64 = 0, Micros in 0..=10_000_000;
}

/// How the members of a run differ. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Variation {
    None,
    /// Members encode equal states to different snapshot bytes.
    SnapshotBytes,
    /// Each start of a member samples its own settings.
    Settings,
    /// Most members have priorities and adapt to their links.
    Adaptive,
    /// All members adapt, and clients wait longer.
    WideArea,
}

words!(Variation {
    "none" => Variation::None,
    "snapshot-bytes" => Variation::SnapshotBytes,
    "settings" => Variation::Settings,
    "adaptive" => Variation::Adaptive,
    "wide-area" => Variation::WideArea,
});

/// The members that a black box loses at the end of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Minority {
    None,
    Followers,
    /// The leader, and as many followers as a minority has room for.
    Leader,
}

words!(Minority {
    "none" => Minority::None,
    "followers" => Minority::Followers,
    "leader" => Minority::Leader,
});

/// The distribution of a link's latency between its bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Latency {
    Uniform,
    /// One message in 50 takes ten times as long.
    LongTail,
    MostlyLow,
}

words!(Latency {
    "uniform" => Latency::Uniform,
    "long-tail" => Latency::LongTail,
    "mostly-low" => Latency::MostlyLow,
});

/// How closely the simulated driver follows the real one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fidelity {
    /// All random values come from one stream, request numbers are global, and a full disk stops
    /// the process. There is no commit hint, fast open or salvage. No seed generates such a run.
    Simplified,
    Full,
}

words!(Fidelity {
    "simplified" => Fidelity::Simplified,
    "full" => Fidelity::Full,
});

impl Settings {
    pub const fn variation(&self) -> Variation {
        self.variation
    }

    pub const fn is_adversarial(&self) -> bool {
        self.adversarial
    }

    /// Returns the number of tick counts from which a timeout is drawn, unless it is the usual one.
    pub fn election_spread(&self) -> Option<NonZeroU32> {
        let ticks = self.election_ticks_max?.saturating_sub(self.election_ticks).max(1);
        NonZeroU32::new(u32::try_from(ticks).ok()?).filter(|_| ticks != self.election_ticks)
    }

    pub fn is_wide_area(&self) -> bool {
        self.variation == Variation::WideArea
    }

    /// Returns what trace validation may assume about the run's clocks and leases.
    pub(crate) fn assumptions(&self) -> Assumptions {
        // A member that states no promise still refuses to vote for the plan's election timeout,
        // minus two ticks that may arrive at once.
        let refusal_micros =
            if self.check_quorum { (self.election_ticks - 2) * self.tick } else { 0 };

        Assumptions {
            lacks_pre_vote: !self.pre_vote,
            drift: self.drift,
            exceeds_drift: self.mode == Mode::BeyondDrift,
            implicit_promise: refusal_micros * PERMILLE / (PERMILLE + self.drift),
        }
    }

    /// Returns whether the plan runs with a simpler driver.
    pub(crate) fn is_simplified(&self) -> bool {
        self.fidelity == Fidelity::Simplified
    }
}
