//! The scenario `throughput`, which puts a lower bound on the rate of writes.
//!
//! Invariants:
//! - Only the slowest link and disk that the leader's fastest quorum needs limit the throughput.
//! - Every follower keeps up, unless its link can't carry the bytes that the clients write.

use crate::common::excuse::Excuse;
use crate::common::units::SECOND;
use crate::node_sim::context::findings::{count_event, report_violation, trace_note};
use crate::node_sim::context::{cluster, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::load::{Load, Request};
use crate::node_sim::world::disk_faults::{set_sync_time, sync_time};
use crate::node_sim::world::member::configured;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "throughput follows the quorum";

/// The share of the expected throughput that the cluster must reach.
const REQUIRED_PERCENT: u32 = 80;

/// The number of clients that saturate the leader. In one *round*, each completes a write.
const CLIENTS: u32 = 8;
/// The rounds in which the send windows grow, and then again the rounds of a measurement.
const ROUNDS: u32 = 15;
/// The pause of those clients, so that time advances even if all requests fail at once.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const PADDING_BYTES: [usize; 2] = [100, 4_000];
/// The bytes that a write needs on a link besides its padding: the headers of the command, the
/// entry and the frames, and the notice of its commit.
const OVERHEAD_BYTES: u64 = 300;
/// A write waits for the sync in progress, and then for its own.
const SYNCS_PER_WRITE: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Nemesis {
    pub(crate) async fn check_throughput(&self) {
        for member in self.members.iter().filter(|_| self.one_in(2)) {
            set_sync_time(member.node, Duration::from_micros(self.plan.settings.slow_sync));
        }
        let padding_bytes = self.pick(PADDING_BYTES.into_iter()).expect("the list is not empty");

        // The leadership may move to a faster disk, for which another bound holds.
        for retries in (0..self.plan.founders()).rev() {
            let term = cluster::highest_term();
            match self.saturate_leader(padding_bytes).await {
                Ok(()) => return count_event("throughputs within their bound"),
                Err(failure) if retries == 0 || cluster::highest_term() == term => {
                    return report_violation(NAME, failure);
                }
                Err(_) => self.require_progress("after an election under load").await,
            }
        }
    }

    /// Compares the leader's throughput with its bound, and checks that the followers keep up.
    async fn saturate_leader(&self, padding_bytes: usize) -> Result<(), String> {
        let node = self.leading_node()?;
        let leader = node.id();
        let write_bytes = padding_bytes as u64 + OVERHEAD_BYTES;
        let period = self.quorum_round_time(leader, write_bytes) * ROUNDS;

        let mut load = Load::default();
        for _ in 0..CLIENTS {
            load.add_client(node.clone(), Request::Write { padding_bytes }, SHORTEST_PAUSE);
        }
        sleep(period).await;
        let actual = load.measure(period).await;

        let writes_per_second = f64::from(actual) / period.as_secs_f64();
        let followers = self.wait_for_followers(write_bytes, writes_per_second).await;
        load.stop().await?;

        let expected = CLIENTS * ROUNDS;
        let summary = format!(
            "member {leader} commits {actual} writes of {padding_bytes} bytes in {period:?}, and \
             the links and disks of its quorum allow at least {expected}"
        );
        trace_note(|| summary.clone());
        if 100 * actual < REQUIRED_PERCENT * expected { Err(summary) } else { followers }
    }

    /// Waits until each follower whose link can carry the load has applied what is committed now.
    async fn wait_for_followers(
        &self,
        write_bytes: u64,
        writes_per_second: f64,
    ) -> Result<(), String> {
        let node = self.leading_node()?;
        let leader = node.id();
        let commit = node.status_now().commit;

        for follower in configured(&self.members).filter(|member| member.node != leader) {
            let id = follower.node;
            let time_on_link = self.transmission_time(leader, id, write_bytes);
            let utilization = time_on_link.as_secs_f64() * writes_per_second;
            if Excuse::Overload.applies_if(utilization > 1.0) {
                continue;
            }

            let timeout = self.round_time(leader, id, write_bytes) * ROUNDS;
            let has_applied = || follower.status().is_some_and(|status| status.applied >= commit);
            if !wait_until(timeout, POLL_INTERVAL, has_applied).await {
                return Err(format!(
                    "member {id} is over {timeout:?} behind, although the load needs only {:.0} % \
                     of its link",
                    100.0 * utilization
                ));
            }
        }
        Ok(())
    }

    /// Returns the time of a round for the fastest quorum that includes the leader.
    fn quorum_round_time(&self, leader: u64, write_bytes: u64) -> Duration {
        let time_of = |member| self.round_time(leader, member, write_bytes);
        let mut times: Vec<_> = (1..=self.plan.founders()).map(time_of).collect();
        times.sort_unstable();
        times[times.len() / 2].max(time_of(leader))
    }

    /// Returns the time in which `member` receives, stores and acknowledges one write of each
    /// client, if none of those steps overlap.
    fn round_time(&self, leader: u64, member: u64, write_bytes: u64) -> Duration {
        let job_time = sync_time(member) + Duration::from_micros(self.plan.settings.disk_high);
        let local_time = job_time * SYNCS_PER_WRITE + SHORTEST_PAUSE;
        if member == leader {
            return local_time;
        }

        let directions = [self.plan.quality(leader, member), self.plan.quality(member, leader)];
        let round_trip_micros = directions.iter().map(|link| link.latency + link.jitter).sum();
        let transmission_time = self.transmission_time(leader, member, write_bytes) * CLIENTS;
        local_time + Duration::from_micros(round_trip_micros) + transmission_time
    }

    fn transmission_time(&self, from: u64, to: u64, bytes: u64) -> Duration {
        Duration::from_micros(bytes * SECOND / self.plan.quality(from, to).bandwidth)
    }
}
