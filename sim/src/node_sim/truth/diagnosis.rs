//! The rules for the diagnosis: it blames only what is so, and omits no fault.

use super::{Truth, Verdict, is_running, reaches, report_of, require};
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::reachability::Reachability;
use crate::node_sim::context::findings::{count_event, now};
use crate::node_sim::context::{cluster, configurations, limits};
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::disk_faults::{has_fault, was_full};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::request;
use holm_raft_core::limit::Limit;
use holm_runtime::DiskState;
use holm_runtime::health::diagnosis::ProblemCode::{self, *};
use holm_runtime::health::diagnosis::{self, Diagnosis, Problem};

impl Truth<'_> {
    /// Asks one member for its diagnosis. The time selects the member, so that each gets its turn.
    pub(super) async fn compare_diagnosis(&self) -> Verdict {
        let is_able = |member: &&Member| is_running(member) && member.is_formed();
        let nodes: Vec<_> = configured(self.members).filter(is_able).collect();
        let turn =
            usize::try_from(now() / 60_000_000 + self.plan.settings.seed % 64).expect("small");
        let Some(collector) = nodes.get(turn % nodes.len().max(1)) else { return Ok(()) };
        let Some(node) = collector.host.state.handle() else { return Ok(()) };

        let diagnosis = with_node!(node, node => request!(patient node.diagnose()).await);
        let is_busy =
            [Limit::InboxRequests, Limit::OutgoingCalls].into_iter().any(limits::was_reached);
        if Excuse::LimitReached.applies_if(is_busy) {
            return Ok(());
        }
        if !diagnosis.problems.is_empty() {
            count_event("diagnoses with problems");
        }

        let (id, routes) = (collector.node, self.routes());
        let verdict = diagnosis.problems.iter().try_for_each(|problem| {
            require(self.is_justified(problem, id, routes.as_ref()), || {
                format!(
                    "wrongly has `{}`: `{}`",
                    problem.code,
                    problem.description.replace('`', "")
                )
            })
        });
        verdict
            .and_then(|()| self.find_omission(&diagnosis, id, routes.as_ref()))
            .map_err(|difference| format!("the diagnosis of member {id} {difference}"))
    }

    fn is_justified(
        &self,
        problem: &Problem,
        collector: u64,
        routes: Option<&Reachability>,
    ) -> bool {
        let is_linked = |id| routes.is_some_and(|routes| reaches(routes, collector, id));
        let has_quorum = |counts: &dyn Fn(u64) -> bool| {
            let in_force = configurations::in_force();
            !in_force.is_empty() && in_force.iter().all(|it| it.has_quorum_now(counts))
        };
        let has_data = |id| {
            self.is_accepted(self.member(id)) && !configurations::in_log(id).members.is_empty()
        };

        match (problem.code, problem.node.map(|id| self.member(id))) {
            (QuorumLost, _) => !has_quorum(&has_data),
            (NoQuorum, _) => !has_quorum(&is_linked),
            (EmptyStorage | NotMember | Refused, Some(member)) => !self.is_accepted(member),
            (Lagging, Some(member)) => !self.is_lost(member) && !self.is_calm(),
            (Unreachable, Some(member)) => !is_linked(member.node),

            // `compare_report` has the rules for these fields.
            (DiskFull, Some(member)) => member.has_status(|it| it.disk.state == DiskState::Full),
            (DiskStalled, Some(member)) => {
                member.has_status(|it| it.disk.state == DiskState::Stalled)
            }
            (DiskSlow, Some(member)) => {
                report_of(member).and_then(|it| it.writes).is_some_and(|it| it.disk_slow)
            }
            (DiskLow, Some(member)) => has_fault(member.node) && was_full(member.node),

            // These follow from the plan's settings.
            (DeliveryBacklog, Some(member)) => report_of(member).is_some_and(|report| {
                let capacity = self.plan.settings.outbox_capacity;
                report.deliveries.iter().any(|delivery| delivery.pending > capacity)
            }),
            (FaultTolerance | StoreFull | DistantLeader | UpgradeHeldBack | DeliveryStalled, _) => {
                true
            }
            (NotFormed | MembersUnknown | NoLeader | WritesMissing | QuorumFailed, _)
            | (CommitStalled | WitnessActive | ReportMissing | Repairing | Starting | Stopped, _)
            | (NotFollowing | StateMachine | NoRoute | LinkDown, _)
            | (Unreachable | NotMember | Refused, None) => !self.is_calm(),
            _ => false,
        }
    }

    fn find_omission(
        &self,
        diagnosis: &Diagnosis,
        collector: u64,
        routes: Option<&Reachability>,
    ) -> Verdict {
        let graph = self.graph(&[]);
        let expect = |code: ProblemCode, id| {
            let is_named = |problem: &Problem| problem.code == code && problem.node == Some(id);
            require(diagnosis.problems.iter().any(is_named), || {
                format!("lacks `{code}` at member {id}")
            })
        };

        let is_cut_off = routes.is_none()
            || !cluster::leader().is_some_and(|leader| reaches(&graph, collector, leader));

        for member in configured(self.members) {
            let id = member.node;
            let is_linked = routes.is_some() && reaches(&graph, collector, id);
            let is_member = configurations::latest_committed().member(id).is_some();
            match member.status().map(|status| status.disk.state) {
                _ if !is_member => continue,
                // A collector that is cut off may never have heard of a later member.
                _ if is_cut_off && !is_linked && !configurations::is_in_log(collector, id) => {}
                _ if routes.is_some() && !graph.contains(id) => expect(Unreachable, id)?,
                Some(DiskState::Full) if is_linked => expect(DiskFull, id)?,
                Some(DiskState::Stalled) if is_linked => expect(DiskStalled, id)?,
                _ => {}
            }

            let is_absent = !is_running(member) || self.is_lost(member);
            require(!is_absent || diagnosis.verdict != diagnosis::Verdict::Healthy, || {
                format!("is `healthy`, although member {id} is absent")
            })?;
        }

        let is_usable = |id| graph.contains(id) && !self.has_failed_disk(id);
        let has_quorum = configurations::latest_committed().has_quorum_now(is_usable);
        let is_available = diagnosis.verdict != diagnosis::Verdict::Unavailable;
        let is_wrong = if is_available { !has_quorum } else { self.serves(collector) };
        require(routes.is_none() || !is_wrong, || format!("is wrongly `{}`", diagnosis.verdict))
    }
}
