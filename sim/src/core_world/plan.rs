//! A run as data: `Plan` has everything that a seed decides, including its `Settings`. Random
//! values within a run, such as latencies, also come from the plan's seed, so equal plans give
//! equal runs. `text` has its text form, and `draw` generates it from a seed.

use super::happening::Happening;
use crate::schedule::shrink::Schedule;
use crate::schedule::{settings, words};

/// The data of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The settings.
    pub settings: Settings,
    /// The island of each member, from 1.
    pub islands: Vec<u64>,
    /// The links between members.
    pub links: Vec<Link>,
    /// The happenings in order, with their times.
    pub happenings: Vec<(u64, Happening)>,
}

/// A link between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The member that dials.
    pub from: u64,
    /// The member that is dialled.
    pub to: u64,
    /// The lowest latency, in microseconds.
    pub low: u64,
    /// The highest latency, unless the distribution has a tail.
    pub high: u64,
}

settings! {
    /// The seed for random values within the run. Its highest bit marks a schedule of version 2.
    seed = 0 in 0..=u64::MAX;
    /// How many members there are.
    members = 3 in 1..=64;
    /// How many of them form the cluster; the others can be added later.
    voters = 3 in 1..=64;
    /// Whether members relay for each other.
    relaying = 1 in 0..=1;
    /// The length of a tick, in microseconds of a member's clock.
    tick = 10_000 in 1_000..=1_000_000;
    /// The core's setting of this name.
    election_ticks = 15 in 2..=1_000;
    /// The core's setting of this name.
    heartbeat_ticks = 3 in 1..=100;
    /// The core's setting of this name.
    pre_vote = 1 in 0..=1;
    /// The core's setting of this name.
    append_entries_max = 64 in 1..=1_024;
    /// The core's setting of this name.
    inflight_appends_max = 16 in 1..=64;
    /// The core's setting of this name.
    install_log_bytes_max = 8_192 in 1..=1_073_741_824;
    /// The number of applied entries between two snapshots.
    snapshot_entries = 40 in 1..=1_000_000;
    /// The core's setting of this name.
    snapshot_chunk_bytes = 100 in 1..=1_048_576;
    /// How long a member collects inputs before it handles them in one turn. 0: each input has its
    /// own turn.
    turn = 0 in 0..=1_000_000;
    /// The number of latest entries that are sent from memory; older ones are read from the log.
    recent_entries = 64 in 0..=1_000_000;
    /// How members differ. 1: they encode equal states to different bytes; 2: each start of a
    /// member also draws its own settings.
    frozen_apart = 0 in 0..=2;
    /// The size of a segment of the log.
    segment_bytes = 16_384 in 2_048..=1_073_741_824;
    /// The core's `clock_drift_permille`, which clocks exceed only if `beyond` is 1.
    drift = 100 in 0..=900;
    /// 0: clock drift stays within what leases allow for; 1: it does not.
    beyond = 0 in 0..=1;
    /// Commands have less than this many bytes of padding.
    padding = 61 in 1..=65_536;
    /// How many keys there are.
    keys = 4 in 1..=1_000;
    /// The distribution of latencies: 0 uniform, 1 with a tail, 2 mostly the minimum.
    latency = 0 in 0..=2;
    /// The fraction of messages that are lost, in millionths.
    loss = 0 in 0..=1_000_000;
    /// The fraction of messages that arrive twice, in millionths.
    repeats = 0 in 0..=1_000_000;
    /// The longest delay of the second copy.
    repeat_late = 300_000 in 0..=10_000_000;
    /// The fraction of messages that are overtaken, in millionths.
    reorders = 0 in 0..=1_000_000;
    /// The shortest duration of a disk job.
    disk_low = 50 in 0..=1_000_000;
    /// The longest duration of a disk job.
    disk_high = 4_000 in 0..=10_000_000;
    /// When the safety phase ends, and all faults with it.
    faults_end = 8_000_000 in 0..=1_000_000_000_000;
    /// How long members may take to recover after that.
    patience = 30_000_000 in 0..=1_000_000_000_000;
    /// 1: one member stays down in the liveness phase, if the others can do without it.
    keep_down = 0 in 0..=1;
}

impl Settings {
    /// Marks the seed of a schedule of version 2. Such schedules run as they did then: all random
    /// values come from one stream, and a full disk ends its member's process.
    pub(super) const AS_VERSION_2: u64 = 1 << 63;

    /// How long a lease may last by the leader's clock, in milliseconds: an election time-out
    /// without its last two ticks, which may come at once, and shorter by twice the drift.
    pub(super) const fn lease_millis(&self) -> u64 {
        let kept = (self.election_ticks - 2) * self.tick / 1_000;
        kept * (1_000 - self.drift) / (1_000 + self.drift)
    }

    /// The seed for random values, without the mark.
    pub(super) const fn plain_seed(&self) -> u64 {
        self.seed & !Self::AS_VERSION_2
    }

    /// Whether it runs as schedules of version 2 did.
    pub(super) const fn is_version_2(&self) -> bool {
        self.seed & Self::AS_VERSION_2 != 0
    }
}

impl Plan {
    /// Summarizes it: the numbers of members, faults, operators' steps and clients' operations.
    #[must_use]
    pub fn words(&self) -> String {
        let class =
            |(_, happening): &(u64, Happening)| (happening.class(), happening.field("client"));
        let what: Vec<_> = self.happenings.iter().map(class).collect();
        words(self.settings.members, &what)
    }

    /// The same without the members above this number.
    #[must_use]
    pub fn with_members(&self, members: u64) -> Self {
        let mut plan = self.clone();
        plan.settings.members = members;
        plan.settings.voters = plan.settings.voters.min(members);
        plan.islands.truncate(usize::try_from(members).unwrap_or(usize::MAX));
        plan.links.retain(|link| link.from <= members && link.to <= members);
        plan.happenings.retain(|(_, happening)| !happening.concerns_above(members));
        plan
    }
}

impl Schedule for Plan {
    type Happening = Happening;
    const CALM: &'static [&'static str] = &["loss", "repeats", "reorders", "latency", "keep_down"];

    fn happenings(&mut self) -> &mut Vec<(u64, Happening)> {
        &mut self.happenings
    }

    fn value(&mut self, key: &str) -> Option<&mut u64> {
        self.settings.value(key)
    }

    fn members(&self) -> u64 {
        self.settings.members
    }

    fn without_members_above(&self, members: u64) -> Option<Self> {
        Some(self.with_members(members))
    }

    fn lasting(happening: &Happening) -> Option<u64> {
        happening.lasting()
    }

    fn shortened(happening: &Happening, lasting: u64) -> Happening {
        happening.with("lasting", lasting)
    }
}
