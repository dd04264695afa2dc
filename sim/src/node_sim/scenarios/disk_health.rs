//! Stalls or fills disks under a light load, in a cluster without other faults, and compares
//! the members' [`reports`] with the truth.
//!
//! Invariants:
//! - Each problem is reported while it lasts, and no other problem is.
//! - A membership change that depends on a failed disk is refused.
//! - The voter with the failed disk can be demoted.

mod changes;
mod reports;

use crate::node_sim::context::findings::{
    count_action, count_event, has_violation, report, trace_note,
};
use crate::node_sim::context::{RunState, configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::disk_faults::{Begun, DiskFault};
use crate::node_sim::world::member::{Member, configured};
use holm_runtime::DiskState;
use holm_runtime::handle::NodeInternals;
use madsim::task::spawn_local;
use reports::Disks;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "disk health is reported correctly";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two writes of the load.
const WRITE_PAUSE: Duration = Duration::from_millis(100);
/// The time within which all reports must be correct. Relays may lose an announcement repeatedly.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The faults that the scenario has begun.
#[derive(Default)]
struct Faults(Vec<Begun>);

impl RunState for Faults {}

impl Faults {
    fn begin(fault: DiskFault, member: u64) {
        let begun = fault.begin(member);
        Self::with(|Self(faults)| faults.push(begun));
    }
}

impl Nemesis {
    /// Runs the scenario, and restores the cluster.
    pub(crate) async fn check_disk_health(&self) {
        // Only writes reveal the state of a disk. No earlier fault may have left a report behind.
        let load = spawn_local(self.clone().write_lightly());
        self.wait_for_reports(&Disks::default()).await;

        self.fail_disks_in_turn().await;

        self.wait_for_reports(&Disks::default()).await;
        load.abort();
        self.check_liveness().await;
    }

    /// Checks that members on steadily slow disks or links report their sync times, and no stall.
    /// Runs until the task is aborted.
    pub(crate) async fn monitor_working_disks(self) {
        loop {
            for member in configured(&self.members) {
                if let Err(claim) = reports::check_working_disk(member) {
                    return report!(
                        NAME,
                        "member {} reports {claim}, but nothing has failed",
                        member.node
                    );
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes one entry at a time through the leader, until the task is aborted.
    async fn write_lightly(self) {
        loop {
            if let Some(node) = self.leader().and_then(Member::any_node) {
                // Writes fail once too many disks have failed.
                let _ = with_node!(node, node => node.handle().propose_no_op().await);
            }
            sleep(WRITE_PAUSE).await;
        }
    }

    /// Fails the disks of more and more voters, until the others are no quorum.
    async fn fail_disks_in_turn(&self) {
        let mut disks = Disks::default();
        while !has_violation() {
            let voters = configurations::latest_committed().voters();
            let candidates = self.members.iter().filter(|member| {
                voters.contains(&member.node) && !member.is_in_memory() && disks.works(member.node)
            });
            let Some(member) = self.pick(candidates) else { break };

            disks.failed.insert(member.node, self.fail_disk(member.node));
            self.wait_for_reports(&disks).await;
            if !disks.has_majority_without(&[]) {
                count_event("stalled commits reported");
                break;
            }

            self.check_refused_changes(&disks).await;
            if self.one_in(2) && self.can_spare_voter() {
                return self.demote_and_promote(member.node, &disks).await;
            }
        }
        self.repair_disks();
    }

    /// Stalls or fills a member's disk, and returns its new state.
    fn fail_disk(&self, member: u64) -> DiskState {
        if self.one_in(2) {
            trace_note(|| format!("the disk of member {member} stalls"));
            count_action("stall");
            Faults::begin(DiskFault::Stall, member);
            return DiskState::Stalled;
        }

        trace_note(|| format!("the disk of member {member} is full"));
        count_action("fill-disk");
        Faults::begin(DiskFault::Capacity(0), member);
        Faults::begin(DiskFault::FULL_SYNCS, member);
        DiskState::Full
    }

    fn repair_disks(&self) {
        trace_note(|| "all disks work again".to_owned());
        for fault in Faults::take().0 {
            fault.end();
        }
    }

    /// Waits until the reports of all members agree with `disks`, or reports a violation.
    async fn wait_for_reports(&self, disks: &Disks) {
        let find_error =
            || configured(&self.members).find_map(|member| self.check_report(member, disks).err());
        wait_until(REPORT_TIMEOUT, POLL_INTERVAL, || find_error().is_none()).await;

        if let Some(error) = find_error() {
            report!(NAME, "{error}, after {REPORT_TIMEOUT:?} with {disks}");
        }
    }
}
