//! Randomized tests of the core. `fuzz_events` decodes a schedule from bytes and drives five cores,
//! three of them initial voters, through ticks, lost, duplicated and reordered messages and control
//! messages, interrupted connections, slow writes, crashes, proposals, reads, snapshots, membership
//! changes, leadership transfers and wiped disks. The safety properties of the paper's figure 3 and
//! the rules that they follow from are asserted after each input. The seeded tests run the same
//! steps and checks as the fuzz target.

mod clients;
mod cluster;
mod forge;
mod forged;
mod member;
#[cfg(test)]
mod mutations;
mod network;
mod operator;
mod rules;
mod schedule;

use cluster::Cluster;
pub use cluster::Outcome;
pub use forged::{Forged, fuzz_forged};

/// Runs the schedule in `data`. The first byte selects the settings. Each step takes two more: the
/// action, and the member or message that the action applies to.
///
/// # Panics
/// Panics if a safety property is violated.
pub fn fuzz_events(data: &[u8]) -> Outcome {
    let (&seed, input) = data.split_first().unwrap_or((&0, &[]));
    run_steps(seed.into(), &schedule::expand(seed, input))
}

fn run_steps(seed: u64, steps: &[[u8; 2]]) -> Outcome {
    let mut cluster = Cluster::new(5, 3, seed);
    for &[action, target] in steps {
        cluster.step(action, target);
    }
    cluster.outcome()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::random::Rng;
    use crate::testing::node::{FreeSpace, Node};
    use std::vec::Vec;

    impl Cluster {
        /// Replaces every member that lost its disk.
        fn replace_all(&mut self) {
            // A learner that adapts to its links has an election timeout of 1,000 ticks.
            for step in 0..300 {
                if !self.replace(step) {
                    return;
                }
                self.settle(20);
            }
            panic!("replacing the wiped members does not terminate: {self:?}");
        }

        /// Proposes once at each member.
        fn propose_everywhere(&mut self) {
            for position in 0..self.nodes.len() {
                self.propose(position);
            }
        }

        /// Whether there is a leader, and all members of its configuration have applied every
        /// committed entry.
        #[must_use]
        fn has_converged(&self) -> bool {
            let last = self.rules.last_committed();
            let Some(leader) = self.leader().map(|position| &self.nodes[position]) else {
                return false;
            };
            let configuration = leader.raft.configuration();
            let member = |node: &&Node| configuration.contains(node.me);
            self.nodes.iter().filter(member).all(|node| node.applied == last)
        }

        fn set_free_space(&mut self, free_space: FreeSpace) {
            self.nodes.iter_mut().for_each(|node| node.free_space = free_space);
        }
    }

    /// Generates a random schedule. Depending on `seed`, up to 100 of every 256 steps are
    /// fault-free steps, which let the cluster make progress.
    pub(super) fn random_steps(seed: u64) -> Vec<[u8; 2]> {
        const STEPS: usize = 300;
        let healthy_share = [0, 0, 0, 50, 100][usize::try_from(seed % 5).unwrap()];

        let mut rng = Rng::new(seed);
        let mut next_step = || {
            let [action, target, roll, ..] = rng.next_u64().to_le_bytes();
            [if roll < healthy_share { Cluster::HEALTHY_STEP } else { action }, target]
        };
        (0..STEPS).map(|_| next_step()).collect()
    }

    #[test]
    fn random_schedules_are_safe() {
        let mut total = Outcome::default();
        for seed in 0..300 {
            total += run_steps(seed, &random_steps(seed));
        }
        // A run without activity would prove nothing.
        assert!(total.committed > 4_000, "{total:?}");
        assert!(total.leaders > 1_000, "{total:?}");
        assert!(total.crashes > 2_000, "{total:?}");
        assert!(total.reads > 500, "{total:?}");
        assert!(total.installed > 50, "{total:?}");
        assert!(total.resumed > 10, "{total:?}");
        assert!(total.truncated > 50, "{total:?}");
        assert!(total.changed > 1_000, "{total:?}");
        assert!(total.leased > 50, "{total:?}");
        assert!(total.wiped > 100, "{total:?}");
        assert!(total.replaced > 50, "{total:?}");
        assert!(total.returned > 20, "{total:?}");
    }

    #[test]
    fn cluster_recovers_from_full_disks() {
        let mut total = Outcome::default();
        let mut refused = 0;
        for seed in (0..130).filter(|seed| seed % 4 != 3) {
            let mut cluster = Cluster::new(5, 3, seed);
            cluster.set_free_space(FreeSpace::PeriodicallyFull);
            for [action, target] in random_steps(seed) {
                cluster.step(action, target);
            }
            let before = cluster.outcome().committed;
            cluster.set_free_space(FreeSpace::Enough);
            cluster.settle(160);
            cluster.replace_all();
            cluster.propose_everywhere();
            cluster.settle(40);
            assert!(cluster.outcome().committed > before, "nothing was committed, seed {seed}");
            assert!(cluster.has_converged(), "a member did not catch up, seed {seed}");
            total += cluster.outcome();
            refused += cluster.refused_writes;
        }
        assert!(refused > 1_000, "{refused} writes were refused");
        assert!(total.committed > 1_000 && total.leaders > 200, "{total:?}");
        assert!(total.crashes > 200 && total.truncated > 10, "{total:?}");
        assert!(total.installed > 20 && total.changed > 100, "{total:?}");
    }

    #[test]
    fn corpus_covers_elections_and_crashes() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/core_events");
        let mut total = Outcome::default();
        let mut schedules = 0;
        for file in std::fs::read_dir(directory).unwrap() {
            total += fuzz_events(&std::fs::read(file.unwrap().path()).unwrap());
            schedules += 1;
        }
        assert!(schedules >= 16, "{schedules} schedules in the corpus");
        assert!(total.wiped > 0 && total.returned > 0 && total.resumed > 0, "{total:?}");
        assert!(total.committed > 100 && total.leaders > 10 && total.crashes > 10, "{total:?}");
    }

    #[test]
    fn cluster_converges_after_faults_stop() {
        let mut total = Outcome::default();
        // Without check-quorum (seeds 3, 7, ...), a member that is unaware of its removal may
        // campaign forever (paper §6), so liveness is not guaranteed.
        for seed in (0..130).filter(|seed| seed % 4 != 3) {
            let mut cluster = Cluster::new(5, 3, seed);
            for [action, target] in random_steps(seed) {
                cluster.step(action, target);

                // A random crash rarely hits a snapshot transfer, so interrupt the first one.
                let receiver = cluster.nodes.iter().position(|node| node.durable.partial.is_some());
                if let Some(position) = receiver
                    && cluster.outcome.resumed == 0
                {
                    cluster.crash(position, 0);
                }
            }
            let before = cluster.outcome().committed;
            cluster.settle(160);
            cluster.replace_all();
            cluster.propose_everywhere();
            cluster.settle(40);
            assert!(cluster.outcome().committed > before, "nothing was committed, seed {seed}");
            assert!(cluster.has_converged(), "a member did not catch up, seed {seed}");
            total += cluster.outcome();
        }
        assert!(total.installed > 50 && total.resumed > 0, "{total:?}");
        assert!(total.wiped > 50 && total.returned > 20, "{total:?}");
    }
}
