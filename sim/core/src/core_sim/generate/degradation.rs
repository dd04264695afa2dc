//! Turns some plans into runs in which a cluster could become slow or stuck: slow disks, a leader
//! that can't commit, or faults of up to hours. Others only end with a benchmark.
//!
//! A leader can't commit in two situations. In a partial partition without relays, it reaches only
//! a quorum with a stalled or full disk. With dropped entries, its links deliver heartbeats, but no
//! entries.

use super::{DEGRADATION_STREAM, long_faults, slow_disks, spread, stuck_leaders};
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::core_sim::schedule::Plan;

// The draws are independent, so a plan may get several degradations.
const SLOW_DISKS_ONE_IN: u64 = 32;
const LONG_FAULTS_ONE_IN: u64 = 64;
const PARTIAL_PARTITION_ONE_IN: u64 = 16;
const PARTIAL_PARTITION_WITH_WITNESS_ONE_IN: u64 = 4;
const DROPPED_ENTRIES_ONE_IN: u64 = 16;
const LOST_ACKNOWLEDGEMENTS_ONE_IN: u64 = 8;
const BENCHMARK_ONE_IN: u64 = 24;

const BENCHMARK_CLIENTS: u64 = 24;
/// With fewer entries between snapshots, a benchmark would measure snapshot transfers.
const BENCHMARK_SNAPSHOT_ENTRIES_MIN: u64 = 2 * BENCHMARK_CLIENTS;

impl Plan {
    /// Adds the degradations that the plan's seed selects.
    pub fn degraded(mut self) -> Self {
        if self.settings.mode != Mode::Within {
            return self;
        }

        spread::apply(&mut self);

        let partial_partition_one_in = match self.witness() {
            Some(_) => PARTIAL_PARTITION_WITH_WITNESS_ONE_IN,
            None => PARTIAL_PARTITION_ONE_IN,
        };

        let random = &mut Random::new(self.settings.seed, DEGRADATION_STREAM);
        if random.one_in(SLOW_DISKS_ONE_IN) {
            self.add_benchmark();
            slow_disks::add(&mut self, random);
        }

        // Slow disks may have left a single member, which can't survive an outage.
        let has_peers = self.settings.members > 1;
        if has_peers && random.one_in(partial_partition_one_in) {
            stuck_leaders::add_partial_partition(&mut self, random);
        }
        if has_peers && random.one_in(DROPPED_ENTRIES_ONE_IN) {
            stuck_leaders::add_dropped_entries(&mut self, random);
        }
        if has_peers && random.one_in(LONG_FAULTS_ONE_IN) {
            self.add_benchmark();
            long_faults::add(&mut self, random);
        }

        if random.one_in(BENCHMARK_ONE_IN) {
            self.add_benchmark();
        }

        if self.witness().is_some() && random.one_in(LOST_ACKNOWLEDGEMENTS_ONE_IN) {
            stuck_leaders::add_lost_acknowledgements(&mut self, random);
        }

        self.steps.sort();
        self
    }

    /// Adds a benchmark after the liveness phase.
    fn add_benchmark(&mut self) {
        let settings = &mut self.settings;
        settings.benchmark_clients = BENCHMARK_CLIENTS;
        settings.snapshot_entries = settings.snapshot_entries.max(BENCHMARK_SNAPSHOT_ENTRIES_MIN);
        settings.adversarial = false;
        settings.pre_vote = true;
    }
}
