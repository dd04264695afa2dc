//! Fault injection: [`Nemesis`] kills a member or pauses it for a random time, and lets the member
//! recover before the next fault.

use crate::{Random, TIMEOUT};
use holm::server::cluster::{Cluster, ClusterError};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// The time before each fault.
const INTERVAL_MS: Range<u64> = 200..2_200;
const DOWNTIME_MS: Range<u64> = 50..1_550;
/// One fault in this many is a pause. The others are kills.
const PAUSE_ONE_IN: u64 = 4;

/// Injects faults, and counts them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Nemesis {
    kills: u64,
    leader_kills: u64,
    pauses: u64,
}

impl fmt::Display for Nemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kills, leader_kills, pauses } = self;
        write!(f, "{kills} kills ({leader_kills} of leaders), {pauses} pauses")
    }
}

impl Nemesis {
    /// Injects one fault: waits, kills or pauses a member, and restarts or resumes the member after
    /// a delay. Returns when the member responds again.
    pub(crate) async fn inject_fault(
        &mut self,
        cluster: &mut Cluster,
        random: &mut Random,
    ) -> Result<(), ClusterError> {
        wait(draw(random, INTERVAL_MS)).await;

        // Choose the leader half of the time, because its failure is the riskiest.
        let leader = cluster.leader(TIMEOUT).await?;
        let ids: Vec<u64> = cluster.ids().collect();
        let random_member = ids[usize::try_from(random.below(ids.len() as u64)).expect("few")];
        let victim = if random.below(2) == 0 { leader } else { random_member };

        let downtime_ms = draw(random, DOWNTIME_MS);
        if random.below(PAUSE_ONE_IN) == 0 {
            self.pauses += 1;
            cluster.pause(victim)?;
            wait(downtime_ms).await;
            cluster.resume(victim)?;
        } else {
            self.kills += 1;
            self.leader_kills += u64::from(victim == leader);
            cluster.kill(victim)?;
            wait(downtime_ms).await;
            cluster.restart(victim)?;
        }

        cluster.caught_up(victim, 1, TIMEOUT).await?;
        Ok(())
    }
}

fn draw(random: &mut Random, range: Range<u64>) -> u64 {
    range.start + random.below(range.end - range.start)
}

async fn wait(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}
