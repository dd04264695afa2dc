//! The plans of runs that consist of a single scenario.
//!
//! Bounds on rates and times hold only without other faults, so these plans have no random faults,
//! no lowered limits and no scheduled requests.

use super::topologies::Shape;
use super::{Directed, Plan, Quality, Settings, Voters, streams};
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::common::schedule::value::words;
use crate::common::units::{MILLISECOND, SECOND};

/// What a run consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// Any faults and requests at their scheduled times, followed by the recovery.
    Mixed,
    /// One disk or all disks are slow, while the cluster forms, serves a light load and fails over.
    SlowDisks,
    /// Clients saturate a cluster whose members have different links and disks.
    Throughput,
    /// Members restart with edited builds, and one may diverge. The seed decides the faults.
    Edits,
}

// A saved schedule may have the last word.
words!(Scenario {
    "mixed" => Scenario::Mixed,
    "slow-disks" => Scenario::SlowDisks,
    "throughput" => Scenario::Throughput,
    "edits" => Scenario::Edits,
    "disk-slows-down" => Scenario::SlowDisks,
});

/// The last of each this many seeds runs a scenario. The number is coprime to the periods of the
/// scenarios that close a mixed run.
const SEED_PERIOD: u64 = 13;
/// The scenarios take turns, so that a short sweep has all of them. Repetitions are weights.
const ROTATION: [Scenario; 5] = {
    use Scenario::{Edits, SlowDisks, Throughput};
    [SlowDisks, Edits, SlowDisks, Throughput, Edits]
};

const MINUTE: u64 = 60 * SECOND;
const SLOW_SYNC_MILLIS: [u64; 5] = [100, 300, 800, 1_000, 1_000];
/// The node's default, which is the only timeout that adapts.
const DEFAULT_REQUEST_TIMEOUT: u64 = 5 * SECOND;

impl Plan {
    /// Returns the plan that a sweep runs for a seed: that of a scenario, or else a mixed one.
    pub(crate) fn for_seed(seed: u64, mode: Mode) -> Self {
        if mode != Mode::Within || seed % SEED_PERIOD != SEED_PERIOD - 1 {
            return Self::generate(seed, mode);
        }

        let turn = seed / SEED_PERIOD % ROTATION.len() as u64;
        let scenario = ROTATION[usize::try_from(turn).expect("small value")];
        let settings = Settings {
            seed,
            scenario,
            request_timeout: DEFAULT_REQUEST_TIMEOUT,
            snapshot_chunk_bytes: 4 << 10,
            ..Settings::default()
        };

        let mut plan = Self { settings, ..Self::default() };
        let random = &mut Random::new(seed, streams::PLAN);
        match scenario {
            Scenario::Mixed => unreachable!("the rotation has no mixed plans"),
            Scenario::SlowDisks => plan.prepare_slow_disks(random),
            Scenario::Throughput => plan.prepare_throughput(random),
            Scenario::Edits => {
                let members = random.pick(&[1, 2, 3, 3, 3, 4, 5]);
                plan.place_members(members, Shape::OneIsland, random);
            }
        }
        plan
    }

    pub(crate) fn is_mixed(&self) -> bool {
        self.settings.scenario == Scenario::Mixed
    }

    pub(super) fn place_members(&mut self, members: usize, shape: Shape, random: &mut Random) {
        self.settings.members = members as u64;
        self.settings.shape = shape;
        (self.places, self.closed) = shape.generate(members, random);
    }

    /// Chooses a cluster that has either a witness, or a spare machine that joins later.
    fn prepare_slow_disks(&mut self, random: &mut Random) {
        // With these sizes, a run has a few snapshots and new segments. With smaller segments, one
        // write could span three, whose syncs together reach the limit of a stall.
        self.settings.slow_sync = random.pick(&SLOW_SYNC_MILLIS) * MILLISECOND;
        self.settings.segment_bytes = 32 << 10;
        self.settings.snapshot_entries = 50;

        let voters = random.pick(&[1, 3, 3, 3, 3, 5]);
        if voters > 1 && random.one_in(3) {
            self.place_members(voters, Shape::OneIsland, random);
            self.add_witness();
        } else {
            self.place_members(voters + 1, Shape::OneIsland, random);
            self.settings.voters = Voters::First(voters as u64);
        }
    }

    /// Connects all members directly. Each has an uplink that determines the quality of its links.
    fn prepare_throughput(&mut self, random: &mut Random) {
        const LATENCY_MILLIS: [u64; 3] = [5, 20, 75];
        const BYTES_PER_SECOND: [u64; 3] = [32_000, 250_000, 12_500_000];
        const SYNC_MILLIS: [u64; 3] = [10, 50, 200];

        self.place_members(random.pick(&[3, 3, 5]), Shape::OneIsland, random);
        self.settings = Settings {
            wide_area: true,
            tick: 40 * MILLISECOND,
            election_ticks: 5,
            heartbeat_ticks: 2,
            slow_sync: random.pick(&SYNC_MILLIS) * MILLISECOND,
            segment_bytes: 256 << 10,
            snapshot_entries: 50_000,
            request_timeout: MINUTE,
            ..self.settings
        };

        let uplink = |_| Quality {
            latency: random.pick(&LATENCY_MILLIS) * MILLISECOND,
            bandwidth: random.pick(&BYTES_PER_SECOND),
            window: 256 << 10,
            ..Quality::PLAIN
        };
        let uplinks: Vec<_> = (0..self.settings.members).map(uplink).collect();

        for (from, near) in (1..).zip(&uplinks) {
            for (to, far) in (1..).zip(&uplinks).filter(|(to, _)| *to != from) {
                let latency = near.latency + far.latency;
                let bandwidth = near.bandwidth.min(far.bandwidth);
                let quality = Quality { latency, bandwidth, ..*near };
                self.qualities.push(Directed { from, to, quality });
            }
        }
    }
}
