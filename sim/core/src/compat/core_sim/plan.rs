//! The plan of a run: everything that a seed decides, as data. Random values within the run, such
//! as latencies, derive from the plan's seed, so equal plans give equal runs.

use super::action::Action;
use crate::common::schedule::Mode;
use crate::common::schedule::shrink::Schedule;
use crate::compat::numeric::{plan_methods, schedule_methods, settings};
pub use crate::core_sim::schedule::Link;
use crate::core_sim::schedule::text::FORMAT;
use crate::core_sim::{FixedTopology, schedule};

/// A complete description of one run of the core simulator: its settings, topology and scheduled
/// actions. A plan is [generated](Plan::generate) from a seed or [parsed](Plan::parse) from a
/// schedule file.
///
/// A plan runs with `interface current`, and its text ends with a comment that says so, unless it
/// was read from a file of version 2. It has no reverted disks, so `core_sim::run` and the command
/// line may run a seed differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The settings of the members, the network and the disks.
    pub settings: Settings,
    /// The island (group of members on one network) of each member. Islands are numbered from 1.
    /// The member on island 100 is the witness.
    pub islands: Vec<u64>,
    /// The links between members.
    pub links: Vec<Link>,
    /// The scheduled actions in time order, each with its time in microseconds.
    pub happenings: Vec<(u64, Action)>,
}

settings! {
    /// The seed for random values within the run. Its highest bit is reserved for the file's format
    /// version.
    seed = 0 in 0..=u64::MAX;
    /// The number of members.
    members = 3 in 1..=64;
    /// The number of members that found the cluster as voters. The others can be added later.
    voters = 3 in 1..=64;
    /// 1 if members relay messages for each other.
    relaying = 1 in 0..=1;
    /// The length of a tick, in microseconds of a member's clock.
    tick = 10_000 in 1_000..=1_000_000;
    /// The minimum election timeout, in ticks.
    election_ticks = 15 in 2..=1_000;
    /// The heartbeat interval, in ticks.
    heartbeat_ticks = 3 in 1..=100;
    /// 1 if pre-vote is enabled. In the plan of a `protocol::Failure`, 2 turns off both it and
    /// check-quorum, and a clock jump of `u64::MAX` milliseconds stands for a campaign.
    pre_vote = 1 in 0..=2;
    /// The maximum number of entries in one `Append` message.
    append_entries_max = 64 in 1..=1_024;
    /// The maximum number of unacknowledged `Append` messages per follower.
    inflight_appends_max = 16 in 1..=64;
    /// The Raft core's setting `install_log_bytes_max`.
    install_log_bytes_max = 8_192 in 1..=1_073_741_824;
    /// The number of applied entries between two snapshots.
    snapshot_entries = 40 in 1..=1_000_000;
    /// The size of a snapshot chunk, in bytes.
    snapshot_chunk_bytes = 100 in 1..=1_048_576;
    /// The maximum time for which a member batches inputs before processing them in one iteration,
    /// in microseconds. With 0, each input is processed at once.
    turn = 0 in 0..=1_000_000;
    /// The number of most recent entries that are sent from memory. Older entries are read from the
    /// log.
    recent_entries = 64 in 0..=1_000_000;
    /// The differences between members. 0: none. 1: members encode equal states to different
    /// snapshot bytes. 2: in addition, each start of a member samples its own settings. 3: in
    /// addition, members have priorities and adapt to their links, except for those that exchange
    /// no lease promises. 4: all members adapt, and clients wait longer, as wide-area links
    /// require.
    frozen_apart = 0 in 0..=4;
    /// The size of a log segment, in bytes.
    segment_bytes = 16_384 in 2_048..=1_073_741_824;
    /// The clock drift bound that leases assume, in thousandths. Clocks exceed it only if `beyond`
    /// is 1.
    drift = 100 in 0..=900;
    /// 1 if clocks may drift by more than `drift`, which can make lease reads stale.
    beyond = 0 in 0..=1;
    /// The exclusive upper bound of a command's padding, in bytes.
    padding = 61 in 1..=65_536;
    /// The number of keys that clients use.
    keys = 4 in 1..=1_000;
    /// The latency distribution. 0: uniform. 1: with a long tail. 2: mostly the minimum.
    latency = 0 in 0..=2;
    /// The fraction of messages that are lost, in millionths.
    loss = 0 in 0..=1_000_000;
    /// The fraction of messages that arrive twice, in millionths.
    repeats = 0 in 0..=1_000_000;
    /// The maximum delay of a duplicate message, in microseconds.
    repeat_late = 300_000 in 0..=10_000_000;
    /// The fraction of messages that are reordered, in millionths.
    reorders = 0 in 0..=1_000_000;
    /// The minimum duration of a disk job, in microseconds. With 1, disks, timers and the driver
    /// use all the freedom of their contracts.
    disk_low = 50 in 0..=1_000_000;
    /// The maximum duration of a disk job, in microseconds.
    disk_high = 4_000 in 0..=10_000_000;
    /// The time at which the safety phase and all faults end, in microseconds.
    faults_end = 8_000_000 in 0..=1_000_000_000_000;
    /// The time without progress after which the liveness phase fails, in microseconds.
    patience = 30_000_000 in 0..=1_000_000_000_000;
    /// 1 if one member stays down in the liveness phase, provided that the others keep a quorum. If
    /// the cluster has a witness and is redundant, a whole island stays down.
    keep_down = 0 in 0..=1;
}

impl Plan {
    plan_methods!(crate::compat::schedule::Plan, FORMAT);

    /// Generates the plan for `seed` on a fixed topology.
    #[must_use]
    pub fn generate_on(seed: u64, mode: Mode, fixed: &FixedTopology) -> Self {
        Self::from_current(&schedule::Plan::generate_on(seed, mode, fixed))
    }

    /// Returns a copy of the plan with only the first `members` members. Links and actions that
    /// involve other members are removed.
    #[must_use]
    pub fn with_members(&self, members: u64) -> Self {
        let mut plan = self.clone();
        plan.settings.members = members;
        plan.settings.voters = plan.settings.voters.min(members);
        plan.islands.truncate(usize::try_from(members).unwrap_or(usize::MAX));
        plan.links.retain(|link| link.from <= members && link.to <= members);
        plan.happenings.retain(|(_, action)| !action.involves_member_above(members));
        plan
    }
}

impl Schedule for Plan {
    type Happening = Action;
    const CALM: &'static [&'static str] = &["loss", "repeats", "reorders", "latency", "keep_down"];

    schedule_methods!(happenings);

    fn members(&self) -> u64 {
        self.settings.members
    }

    fn without_members_above(&self, members: u64) -> Option<Self> {
        Some(self.with_members(members))
    }
}
