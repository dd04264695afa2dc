//! The action `freeze`, which holds the faults as they are while the members are compared with the
//! [`Truth`].

use super::{Nemesis, Planned};
use crate::node_sim::context::findings::{count_event, ensure, now, report};
use crate::node_sim::context::{configurations, timeline, wait_until};
use crate::node_sim::schedule::Action;
use crate::node_sim::truth::Truth;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::{self, propose_no_op};
use holm_raft_core::MemberRole;
use holm_runtime::members::{Change, MembershipError, Refusal};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The entries that reveal the state of the disks, and the time for each.
const PROBES: u64 = 6;
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// The recovery timeout divided by each of these is a period for which the members are observed.
const PERIOD_DIVISORS: [u32; 4] = [1, 4, 10, 10];

impl Planned {
    /// Returns whether a fault leaves the cluster in a state that the simulator can predict.
    pub(super) const fn is_steady(&self) -> bool {
        use Action::*;

        matches!(
            self.step.action,
            Cut { .. }
                | Partition { .. }
                | Isolate { .. }
                | IsolateLeader { .. }
                | IsolateIsland { .. }
                | FailReceiver { .. }
                | Kill { .. }
                | PowerCut { .. }
                | Pause { .. }
                | Wipe { .. }
                | Upgrade { .. }
                | Stall { .. }
                | FillDisk { .. }
                | LimitDisk { .. }
                | SlowDisk { .. }
                | ClockRate { .. }
                | Freeze {}
        )
    }
}

impl Nemesis {
    /// Freezes the steady faults, lets the others end, and compares the members with the truth.
    pub(super) async fn freeze(&self, planned: &Planned) {
        let limit = Duration::from_micros(self.plan.settings.recovery_timeout);
        let may_begin = || !self.is_in_outage.get() && !timeline::is_frozen();
        if !wait_until(limit, POLL_INTERVAL, may_begin).await {
            return;
        }

        let remaining = self.scheduled_until.get().saturating_sub(now());
        timeline::freeze_during(async {
            let is_steady = || self.active.borrow().values().all(Planned::is_steady);
            if wait_until(limit, POLL_INTERVAL, is_steady).await {
                planned.record_begin();
                requests::be_patient_during(self.compare_with_truth(true)).await;
                planned.record_end();
            }
        })
        .await;
        self.prolong_faults(remaining);
    }

    /// Compares the members with the truth. If `is_thorough`, first writes to their disks, and
    /// afterwards observes them for a while.
    pub(crate) async fn compare_with_truth(&self, is_thorough: bool) {
        let serving = || self.survey().ok();
        let truth = Truth::new(&self.plan, &self.net, &self.members, &serving);
        if !is_thorough {
            return truth.check(Duration::ZERO).await;
        }

        for _ in 0..PROBES {
            if let Some(node) = self.leader().and_then(Member::any_node) {
                _ = timeout(PROBE_TIMEOUT, async {
                    with_node!(node, node => propose_no_op(node).await)
                })
                .await;
            }
            sleep(POLL_INTERVAL).await;
        }

        let divisor = self.random.borrow_mut().pick(&PERIOD_DIVISORS);
        truth.check(Duration::from_micros(self.plan.settings.recovery_timeout) / divisor).await;

        if timeline::is_frozen() {
            self.check_needed_voter_stays(&truth).await;
        } else {
            truth.check_usage().await;
            self.check_learner_is_promoted().await;
        }
    }

    /// Checks that a learner that has all entries is not refused a vote for being behind.
    async fn check_learner_is_promoted(&self) {
        let members = configurations::latest_committed().members.into_iter();
        let learner = self.pick(members.filter(|member| member.role == MemberRole::Learner));
        let Some((contact, learner)) = self.any_node().zip(learner) else { return };

        // A member may just have restarted, because a simulated database crashes at random.
        for _ in 0..PROBES {
            let result = contact.change_members(Change::Promote { node: learner.node }, None).await;
            if !matches!(result, Err(MembershipError::Refused(Refusal::Behind { .. }))) {
                return self.wait_for_members().await;
            }
            sleep(Duration::from_micros(self.plan.settings.request_timeout)).await;
        }
        report!("liveness", "the idle learner {} is too far behind for a vote", learner.node);
    }

    /// Checks that a voter keeps its vote if the working disks need it for a quorum.
    async fn check_needed_voter_stays(&self, truth: &Truth<'_>) {
        let committed = configurations::latest_committed();
        let voters = committed.voters();
        let working: Vec<_> =
            voters.iter().copied().filter(|id| !truth.has_failed_disk(*id)).collect();
        let is_needed = working.len() < voters.len() && working.len() <= voters.len().div_ceil(2);
        let is_known = !self.net.has_cut() && configured(&self.members).all(Member::is_free);
        if !is_needed || !is_known || !committed.is_settled() || self.is_operating.get() {
            return;
        }

        let Some((contact, id)) = self.any_node().zip(self.pick(working.iter().copied())) else {
            return;
        };

        // Such a change can't commit, so the request also fails if the leader has appended it.
        let was_demoted = has_harmful_demotion(id, &working);
        let result = contact.change_members(Change::Demote { node: id }, None).await;
        let is_refused = result.is_err() && (was_demoted || !has_harmful_demotion(id, &working));
        ensure(is_refused, "changes count only working disks", || {
            format!("member {id} loses its vote, which leaves no quorum with working disks")
        });
        count_event("changes refused for a failed disk");
    }
}

/// Whether any log has taken away the vote of `id`, and left no majority of `working` voters. One
/// remains if `id` has lost its storage, and a failed witness loses its vote too.
fn has_harmful_demotion(id: u64, working: &[u64]) -> bool {
    configurations::in_force().iter().any(|configuration| {
        let voters = configuration.nodes_with_role(&[MemberRole::Voter, MemberRole::Incoming]);
        let working_count = voters.iter().filter(|voter| working.contains(voter)).count();
        !voters.contains(&id) && 2 * working_count <= voters.len()
    })
}
