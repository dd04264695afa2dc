//! The settings of a run in the node simulator.

use super::Scenario;
use super::topologies::Shape;
use crate::common::schedule::Mode;
use crate::common::schedule::settings::settings;
use crate::common::schedule::value::{FieldType, Value, words};

pub(super) const FAULTS_END_MAX: u64 = 86_400_000_000;

settings! {
    /// The seed for random values within the run.
    seed: u64 = 0, Plain in 0..=u64::MAX;
    /// Whether each step happens as written or fails the run. Otherwise the simulator skips or
    /// alters the steps that the cluster might not survive, and the seed adds further conditions.
    exact: bool = false;
    /// The number of machines.
    members: u64 = 3, Plain in 1..=64;
    /// The founding members. The other machines can be added later.
    voters: Voters = Voters::All, Plain in 1..=64;
    /// The number of founding members, counted from the last, that keep their logs in memory. Must
    /// be less than half.
    in_memory: u64 = 0, Plain in 0..=64;
    /// Whether links are encrypted.
    encrypted: bool = true;
    /// The kind of topology; only used in the coverage table.
    shape: Shape = Shape::OneIsland;
    /// Whether name lookups may be slow, members may have priorities, and the checkers allow for
    /// long round trips. It needs segments of 128 KiB.
    wide_area: bool = false;
    /// Whether some groups of related limits are lowered together.
    related_limits: bool = false;
    /// Whether databases also tear successful loads, fail in every method, and vary their images.
    adversarial_databases: bool = false;
    /// Whether founders declare older builds, and are upgraded at restarts.
    older_builds: bool = false;
    /// Whether time 0 is the founders' start, instead of the end of the formation.
    faults_during_formation: bool = false;
    /// Whether clients draw a timeout for half of their requests, and cancel or repeat some.
    varied_timeouts: bool = false;
    /// Whether `pipeline` proposes `count` bursts of five commands through a `Batcher`.
    batchers: bool = false;
    /// The number of events that the outbox holds.
    outbox_capacity: u64 = 8, Plain in 1..=100_000;
    /// Whether a full outbox rejects new events.
    outbox_rejects: bool = false;
    /// The fraction of frames that relays lose.
    relays_lose: u64 = 0, Millionths in 0..=1_000_000;
    /// The fraction of frames that relays duplicate.
    relays_duplicate: u64 = 0, Millionths in 0..=1_000_000;
    /// The fraction of frames that relays hold back, so that others overtake them.
    relays_reorder: u64 = 0, Millionths in 0..=1_000_000;
    /// The fraction of frames that relays alter. Applies only to encrypted links, because otherwise
    /// an altered frame cannot be detected.
    relays_alter: u64 = 0, Millionths in 0..=1_000_000;
    /// The node's tick, by a member's clock.
    tick: u64 = 10_000, Micros in 1_000..=1_000_000;
    /// The value of `Config::election_ticks`.
    election_ticks: u64 = 15, Plain in 2..=1_000;
    /// The value of `Config::heartbeat_ticks`.
    heartbeat_ticks: u64 = 3, Plain in 1..=100;
    /// The value of `Config::idle_heartbeat`, by a member's clock.
    idle_heartbeat: u64 = 1_000_000, Micros in 1_000..=300_000_000;
    /// The value of `Config::snapshot_entries`; low, so that logs are compacted often.
    snapshot_entries: u64 = 8, Plain in 1..=1_000_000;
    /// The value of `Config::snapshot_chunk_bytes`.
    snapshot_chunk_bytes: u64 = 100, Bytes in 1..=1_048_576;
    /// The value of `Config::segment_bytes`; low, so that a log needs new files while its disk is
    /// full.
    segment_bytes: u64 = 4_608, Bytes in 4_096..=1_073_741_824;
    /// The timeout of client requests.
    request_timeout: u64 = 2_000_000, Micros in 1_000..=60_000_000;
    /// Whether the faults stay within what Holm tolerates. `beyond-drift` lets clocks drift further
    /// than leases assume, and `beyond-disks` lets the disks of a majority fail at once.
    mode: Mode = Mode::Within;
    /// The number of registers. Clients only add to the first half, and only set the rest.
    keys: u64 = 4, Plain in 1..=1_000;
    /// The maximum padding of a command.
    padding: u64 = 100, Bytes in 0..=400;
    /// The minimum duration of a disk job.
    disk_low: u64 = 50, Micros in 0..=1_000_000;
    /// The maximum duration of a disk job.
    disk_high: u64 = 3_000, Micros in 0..=10_000_000;
    /// What the run consists of. Any value but `mixed` runs a single scenario that measures how the
    /// cluster degrades, and accepts no `at` lines. `disk-slows-down` is read as `slow-disks`.
    scenario: Scenario = Scenario::Mixed;
    /// Whether the run ends after the recovery, and its lowered limits have their smallest values.
    short: bool = false;
    /// The fault at the call with the number `faulty_call`. With any, the trace numbers the calls.
    call_fault: CallFault = CallFault::None;
    /// The number of the call that meets `call_fault`, from 1.
    faulty_call: u64 = 0, Plain in 0..=u64::MAX;
    /// The period at which, during an outage, the simulator repeats an operator's action of the
    /// schedule, a transfer to the faulty member, or that member's restart; 0 for never.
    retry_period: u64 = 0, Micros in 0..=60_000_000;
    /// The duration of each sync on the disks that the scenario slows down.
    slow_sync: u64 = 0, Micros in 0..=10_000_000;
    /// The end of the fault injection phase. By default, that is 1 s after the last action ends.
    /// Faults that are in progress run to their end.
    faults_end: u64 = 10_000_000, Micros in 0..=FAULTS_END_MAX;
    /// The time that members have to recover after the faults.
    recovery_timeout: u64 = 20_000_000, Micros in 0..=3_600_000_000;
}

/// What happens at one call of a member's disk or network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallFault {
    None,
    Kill,
    PowerCut,
    /// The call fails, and later ones succeed.
    Error,
    /// The power fails once the next process may have relied on data that was never synced.
    KillThenPowerCut,
}

words!(CallFault {
    "none" => CallFault::None,
    "kill" => CallFault::Kill,
    "power-cut" => CallFault::PowerCut,
    "error" => CallFault::Error,
    "kill-then-power-cut" => CallFault::KillThenPowerCut,
});

/// The members of the first configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Voters {
    All,
    /// This many members, from member 1 on.
    First(u64),
}

impl FieldType for Voters {
    const WORDS: &[&str] = &["all"];

    fn value(self) -> Value {
        match self {
            Self::All => Value::Word("all"),
            Self::First(count) => Value::Number(count),
        }
    }

    fn from_value(value: Value) -> Self {
        value.number().map_or(Self::All, Self::First)
    }
}
