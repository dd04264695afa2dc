//! Requests membership changes while the members know of failed disks.

use super::reports::Disks;
use super::{POLL_INTERVAL, REPORT_TIMEOUT};
use crate::node_sim::context::configurations;
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::faults::Nemesis;
use holm_runtime::members::{Change, MembershipError, Refusal};
use tokio::time::{Instant, sleep};

const NAME: &str = "changes count only working disks";

impl Nemesis {
    /// Checks that a voter keeps its vote if the working disks need it for a quorum.
    pub(super) async fn check_refused_changes(&self, disks: &Disks) {
        let voters = configurations::latest_committed().voters();
        let working: Vec<u64> = voters.iter().copied().filter(|id| disks.works(*id)).collect();
        if working.len() - 1 > (voters.len() - 1) / 2 {
            return;
        }

        let Some(node) = self.pick(working.into_iter()) else { return };
        let change = if self.one_in(2) { Change::Remove { node } } else { Change::Demote { node } };
        ensure(self.has_no_effect(change).await, NAME, || {
            format!("member {node} loses its vote, which leaves no quorum with {disks}")
        });
        count_event("changes refused for a failed disk");
    }

    /// Whether no rule about witnesses or memory can prevent the demotion of a voter.
    pub(super) fn can_spare_voter(&self) -> bool {
        self.plan.witness().is_none() && self.members.iter().all(|member| !member.is_in_memory())
    }

    /// Demotes the voter `node`, whose disk has failed. Checks that it gets its vote back only
    /// after the repair of the disks.
    pub(super) async fn demote_and_promote(&self, node: u64, disks: &Disks) {
        if let Err(error) = self.insist_on(Change::Demote { node }).await {
            return report!(NAME, "member {node} can't be demoted with {disks}: {error}");
        }
        ensure(self.has_no_effect(Change::Promote { node }).await, NAME, || {
            format!("member {node} is promoted with {disks}")
        });

        self.repair_disks();
        if let Err(error) = self.insist_on(Change::Promote { node }).await {
            report!(NAME, "member {node} can't be promoted after the repair of its disk: {error}");
        }
        count_event("voters demoted with a failed disk");
    }

    /// Requests a change, and returns whether it has reached no log.
    async fn has_no_effect(&self, change: Change) -> bool {
        let index = configurations::latest_committed().index;
        let node = self.any_node().expect("all members are running");

        node.change_members(change, None).await.is_err()
            && configurations::in_force().iter().all(|configuration| configuration.index == index)
    }

    /// Repeats a change until it has taken effect. Returns the last error on timeout.
    async fn insist_on(&self, change: Change) -> Result<(), MembershipError> {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        loop {
            let node = self.any_node().expect("all members are running");
            match node.change_members(change.clone(), None).await {
                Ok(_) | Err(MembershipError::Refused(Refusal::Nothing { .. })) => return Ok(()),
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}
