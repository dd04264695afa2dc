//! Randomized tests of the core. `fuzz_events` decodes a schedule from bytes and drives five cores,
//! three of them initial voters, through ticks, lost, duplicated and reordered messages and control
//! messages, interrupted connections, slow writes, crashes, proposals, reads, snapshots, membership
//! changes, leadership transfers and wiped disks. The safety properties of the paper's figure 3 are
//! asserted after each step. The fuzz target, the seeded tests and the corpus tests all call
//! `fuzz_events`.

mod cluster;
mod forge;
mod forged;
mod member;
#[cfg(test)]
mod mutations;
mod network;
mod operator;

use cluster::Cluster;
pub use cluster::Outcome;
pub use forged::{Forged, fuzz_forged};

/// Runs the schedule in `data`. Each step takes two bytes: the action, and the member or message
/// that the action applies to.
///
/// # Panics
/// Panics if a safety property is violated.
pub fn fuzz_events(data: &[u8]) -> Outcome {
    let mut cluster = Cluster::new(5, 3, data.first().copied().map_or(0, u64::from));
    for step in data.chunks_exact(2) {
        cluster.step(step[0], step[1]);
    }
    cluster.outcome()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Input;
    use crate::protocol::random::Rng;
    use crate::testing::node::{FreeSpace, Node};
    use std::vec::Vec;

    impl Cluster {
        /// Heals the partition, and runs the cluster without faults for `ticks` ticks.
        fn settle(&mut self, ticks: u32) {
            self.isolated = None;
            self.restore_connections();
            self.run(ticks);
        }

        /// Replaces every member that lost its disk.
        fn replace_all(&mut self) {
            for step in 0..40 {
                if !self.replace(step) {
                    return;
                }
                self.settle(50);
            }
            panic!("replacing the wiped members does not terminate: {self:?}");
        }

        /// Ticks all members `ticks` times and delivers all messages, except those to and from the
        /// isolated member.
        fn run(&mut self, ticks: u32) {
            for _ in 0..ticks {
                self.now += 10;
                for position in 0..self.nodes.len() {
                    self.handle(position, Input::Tick { now: self.now });
                }
                while self.deliver_next() {}
            }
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
            let last = self.last_committed();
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

    /// Generates a random schedule. About `healthy_share` of every 256 steps are fault-free steps,
    /// which let the cluster make progress.
    pub(super) fn schedule(seed: u64, steps: usize, healthy_share: u8) -> Vec<u8> {
        let mut rng = Rng::new(seed);
        let mut data = Vec::new();
        for _ in 0..steps {
            let [action, target, roll, ..] = rng.next_u64().to_le_bytes();
            data.push(if roll < healthy_share { Cluster::HEALTHY_STEP } else { action });
            data.push(target);
        }
        data
    }

    #[test]
    fn random_schedules_are_safe() {
        let mut total = Outcome::default();
        for seed in 0..400 {
            let healthy_share = [0, 100, 180, 230][usize::try_from(seed % 4).unwrap()];
            total += fuzz_events(&schedule(seed, 1500, healthy_share));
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
        for seed in (0..200).filter(|seed| seed % 4 != 3) {
            let mut cluster = Cluster::new(5, 3, seed);
            cluster.set_free_space(FreeSpace::PeriodicallyFull);
            for step in schedule(seed, 1500, [0, 120, 200][usize::try_from(seed % 3).unwrap()])
                .chunks_exact(2)
            {
                cluster.step(step[0], step[1]);
            }
            let before = cluster.outcome().committed;
            cluster.set_free_space(FreeSpace::Enough);
            cluster.settle(400);
            cluster.replace_all();
            cluster.propose_everywhere();
            cluster.settle(100);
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
        for seed in (0..270).filter(|seed| seed % 4 != 3) {
            let mut cluster = Cluster::new(5, 3, seed);
            for step in schedule(seed, 1200, 120).chunks_exact(2) {
                cluster.step(step[0], step[1]);

                // A random crash rarely hits a snapshot transfer, so interrupt the first one.
                let receiver = cluster.nodes.iter().position(|node| node.durable.partial.is_some());
                if let Some(position) = receiver
                    && cluster.outcome.resumed == 0
                {
                    cluster.crash(position, 0);
                }
            }
            let before = cluster.outcome().committed;
            cluster.settle(400);
            cluster.replace_all();
            cluster.propose_everywhere();
            cluster.settle(100);
            assert!(cluster.outcome().committed > before, "nothing was committed, seed {seed}");
            assert!(cluster.has_converged(), "a member did not catch up, seed {seed}");
            total += cluster.outcome();
        }
        assert!(total.installed > 50 && total.resumed > 0, "{total:?}");
        assert!(total.wiped > 50 && total.returned > 20, "{total:?}");
    }
}
