//! Fault injection: [`Nemesis`] kills, freezes and partitions one member at a time, and lets the
//! member recover before the next fault.
//!
//! A round has one fault of each kind. In every other round, the faults hit the leader and last
//! until it is replaced. Such a failover proves that the fault has had an effect. The remaining
//! rounds hit random members for random times, which may be too short for an election.

use crate::history::History;
use crate::network::{MEMBERS, Network};
use crate::{Random, TIMEOUT};
use holm_cli::cluster::{Cluster, ClusterError, ProxyMode};
use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The time before each fault.
const INTERVAL_MS: Range<u64> = 200..2_200;
/// The duration of a fault, or its remainder after a failover.
const DOWNTIME_MS: Range<u64> = 50..1_550;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const ROUND: [Fault; 3] = [Fault::Kill, Fault::Freeze, Fault::Partition];

/// Injects faults, and counts them.
#[derive(Debug, Default)]
pub(crate) struct Nemesis {
    /// The counts of each fault in [`ROUND`].
    counts: [Count; ROUND.len()],
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    faults: usize,
    failovers: usize,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// SIGKILL, and a restart.
    Kill,
    /// SIGSTOP, and SIGCONT.
    Freeze,
    /// The member loses its links to both other members.
    Partition,
}

/// What the nemesis acts on.
pub(crate) struct Target<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) network: &'a Network,
    pub(crate) history: &'a History,
}

impl Nemesis {
    /// Waits, injects the next fault, and ends it. Returns when the victim responds again.
    pub(crate) async fn inject_fault(
        &mut self,
        target: &mut Target<'_>,
        random: &mut Random,
    ) -> Result<(), String> {
        let position = self.faults() % ROUND.len();
        let fault = ROUND[position];
        let count = &mut self.counts[position];
        let forces_failover = count.faults.is_multiple_of(2);

        wait(random, INTERVAL_MS).await;
        let leader = target.cluster.leader(TIMEOUT).await.map_err(|error| error.to_string())?;
        let victim = if forces_failover { leader } else { 1 + random.below(MEMBERS) };

        target.history.fault(&format!("{fault} of member {victim} begins"))?;
        target.begin(fault, victim, random).map_err(|error| error.to_string())?;
        count.faults += 1;

        if forces_failover {
            let successor = target.successor_of(victim).await;
            let successor = successor.ok_or(format!("no failover in a {fault} of the leader"))?;
            wait(random, DOWNTIME_MS).await;

            // A victim that knows its successor was not cut off, so the election proves nothing.
            if target.leader_known_to(victim).await != Some(successor) {
                count.failovers += 1;
            }
        } else {
            wait(random, DOWNTIME_MS).await;
        }

        target.history.fault(&format!("{fault} of member {victim} ends"))?;
        target.end(fault, victim).await.map_err(|error| error.to_string())
    }

    pub(crate) fn has_finished_a_round(&self) -> bool {
        self.faults() >= ROUND.len()
    }

    /// Fails unless each kind of fault has caused a failover.
    pub(crate) fn check_coverage(&self) -> Result<(), String> {
        match ROUND.iter().zip(self.counts).find(|(_, count)| count.failovers == 0) {
            Some((fault, _)) => Err(format!("no {fault} has caused a failover")),
            None => Ok(()),
        }
    }

    fn faults(&self) -> usize {
        self.counts.iter().map(|count| count.faults).sum()
    }
}

impl Target<'_> {
    fn begin(&mut self, fault: Fault, id: u64, random: &mut Random) -> Result<(), ClusterError> {
        match fault {
            Fault::Kill => self.cluster.kill(id)?,
            Fault::Freeze => self.cluster.pause(id)?,
            Fault::Partition => {
                // The members notice closed connections at once, and silence only by a timeout.
                let mode = if random.below(2) == 0 { ProxyMode::Shut } else { ProxyMode::Silent };
                self.network.set_links(id, mode);
            }
        }
        Ok(())
    }

    async fn end(&mut self, fault: Fault, id: u64) -> Result<(), ClusterError> {
        match fault {
            Fault::Kill => self.cluster.restart(id)?,
            Fault::Freeze => self.cluster.resume(id)?,
            Fault::Partition => self.network.set_links(id, ProxyMode::Open),
        }

        self.cluster.caught_up(id, 1, TIMEOUT).await?;
        Ok(())
    }

    /// Waits until a member other than `victim` leads, and returns its id.
    async fn successor_of(&self, victim: u64) -> Option<u64> {
        let start_time = Instant::now();
        while start_time.elapsed() < TIMEOUT {
            for id in self.cluster.ids().filter(|id| *id != victim) {
                if self.leader_known_to(id).await == Some(id) {
                    return Some(id);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    async fn leader_known_to(&self, id: u64) -> Option<u64> {
        self.cluster.status(id).await?.leader
    }
}

impl fmt::Display for Nemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (fault, Count { faults, failovers }) in ROUND.iter().zip(self.counts) {
            parts.push(format!("{fault}s: {faults} ({failovers} with a forced failover)"));
        }
        f.write_str(&parts.join(", "))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::Partition => "partition",
        })
    }
}

async fn wait(random: &mut Random, range_ms: Range<u64>) {
    let millis = range_ms.start + random.below(range_ms.end - range_ms.start);
    tokio::time::sleep(Duration::from_millis(millis)).await;
}
