//! The simulated operators. They change the membership and transfer leadership, one action at a
//! time, and readmit members that have lost their disks. They stay within Holm's fault model: a
//! majority of every configuration that may be in force keeps its disks.

use super::{Nemesis, Planned};
use crate::common::excuse::Excuse;
use crate::common::schedule::deviation::CANNOT_CAMPAIGN;
use crate::node_sim::context::cluster::leader;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::configurations;
use crate::node_sim::context::configurations::{Configuration, ConfiguredMember};
use crate::node_sim::context::findings::{count_event, ensure, has_violation, trace_note};
use crate::node_sim::context::timeline;
use crate::node_sim::schedule::Action;
use crate::node_sim::world::any_node::AnyNode;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use holm_raft_core::MemberRole;
use holm_runtime::Error;
use holm_runtime::handle::NodeInternals;
use holm_runtime::members::{Change, MembershipError, Promotion};
use std::time::Duration;
use tokio::time::sleep;

/// The interval at which operators look for members to readmit.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The time after which a membership change with an unknown outcome has either taken effect or
/// failed.
const UNKNOWN_OUTCOME_WAIT: Duration = Duration::from_secs(3);

impl Nemesis {
    /// Executes an operator action, unless another one is in progress.
    pub(super) async fn run_operator_action(&self, planned: &Planned) {
        // A transfer may overlap a membership change.
        let is_change =
            !matches!(planned.step.action, Action::Transfer { .. } | Action::Campaign { .. });
        if Excuse::ChangePending.applies_if(is_change && self.is_operating.replace(true)) {
            return;
        }

        match planned.step.action {
            Action::Transfer { member } => self.transfer(planned, member).await,
            Action::Campaign { .. } => self.campaign(planned).await,
            Action::Add { member } => self.add(planned, member, Promotion::OnceCaughtUp).await,
            Action::AddLearner { member } => {
                self.add(planned, member, Promotion::WhenPromoted).await
            }
            Action::Join { member } => self.join(planned, member).await,
            Action::Promote { member } => {
                self.change_members(planned, Change::Promote { node: member }).await;
            }
            Action::Demote { member } => {
                self.change_members(planned, Change::Demote { node: member }).await;
            }
            Action::Remove { member } => {
                self.change_members(planned, Change::Remove { node: member }).await;
            }
            Action::RemoveLeader {} => {
                if let Some(node) = leader() {
                    self.change_members(planned, Change::Remove { node }).await;
                }
            }
            _ => {}
        }

        if is_change {
            self.is_operating.set(false);
        }
    }

    async fn campaign(&self, planned: &Planned) {
        let member = self.target(planned).filter(|member| member.host.fault().is_none());
        let Some(node) = member.and_then(Member::any_node) else { return };

        planned.record_begin();
        if !with_node!(node, node => node.handle().campaign().await) {
            planned.deviate(CANNOT_CAMPAIGN);
        }
    }

    /// Transfers leadership to `member` through a random node, and checks the reported leader.
    async fn transfer(&self, planned: &Planned, member: u64) {
        let Some(contact) = self.any_node() else { return };

        planned.record_begin();
        let result = contact.transfer(Some(member)).await;
        trace_note(|| format!("transfer to {member}: {}", describe(&result)));
        if let Err(error) = &result {
            planned.deviate(error);
        }

        ensure(
            !result.is_ok_and(|leader| leader != member),
            "a transfer reaches its target",
            || format!("a transfer to member {member} succeeds with another leader"),
        );
    }

    /// Requests a membership change through a random member, unless the change would leave too few
    /// healthy voters.
    pub(super) async fn change_members(&self, planned: &Planned, change: Change) {
        let Some(node) = self.any_node() else { return };
        if Excuse::MajorityLost
            .applies_if(!self.plan.settings.exact && !self.is_safe_change(&change))
        {
            return;
        }

        let leaving = match change {
            // Another member still needs this one's database to replace a lost one.
            Change::Remove { node } if self.is_source(node) => return,
            Change::Remove { node } => self.member(node),
            _ => None,
        };
        // `begin_leaving` marks the member as being removed, and returns false if an earlier
        // request has set the mark. In that case a refusal of this request must not clear the mark.
        let leaving = leaving.filter(|member| member.begin_leaving());

        planned.record_begin();
        let result = self.request_change(&node, change).await;
        if let ChangeResult::Refused(reason) | ChangeResult::Unknown(reason) = &result {
            planned.deviate(reason);
        }
        if matches!(result, ChangeResult::Refused(_))
            && let Some(member) = leaving
        {
            member.cancel_leaving();
        }
    }

    /// Requests a membership change from a node. If the outcome is unknown, waits until the change
    /// can no longer take effect.
    async fn request_change(&self, contact: &AnyNode, change: Change) -> ChangeResult {
        let result = contact.change_members(change.clone(), None).await;
        trace_note(|| format!("{change:?}: {}", describe(&result)));

        match result {
            Ok(_) => {
                count_event("changes of the members");
                ChangeResult::Done
            }
            Err(MembershipError::Failed(Error::Unknown { .. } | Error::Stopped { .. })) => {
                sleep(UNKNOWN_OUTCOME_WAIT).await;
                ChangeResult::Unknown(describe(&result))
            }
            Err(_) => ChangeResult::Refused(describe(&result)),
        }
    }

    /// Returns the node of a random running member that has joined the cluster. An exact plan
    /// prefers the leader.
    pub(crate) fn any_node(&self) -> Option<AnyNode> {
        if let Some(leader) = self.leader().filter(|_| self.plan.settings.exact) {
            return leader.any_node();
        }

        self.pick(
            configured(&self.members)
                .filter(|member| member.is_formed())
                .filter_map(Member::any_node),
        )
    }

    /// Returns whether every configuration that may be in force would still have a healthy majority
    /// after a change.
    fn is_safe_change(&self, change: &Change) -> bool {
        let apply_change = |mut config: Configuration| {
            match change {
                Change::Remove { node } => config.members.retain(|member| member.node != *node),
                Change::Demote { node } => {
                    let matching = config.members.iter_mut().filter(|member| member.node == *node);
                    for member in matching {
                        member.role = MemberRole::Learner;
                    }
                }
                Change::Promote { node } => {
                    let matching = config.members.iter_mut().filter(|member| member.node == *node);
                    for member in matching {
                        member.role = MemberRole::Voter;
                    }
                }
                Change::Add { new, votes: Promotion::OnceCaughtUp } => {
                    config.members.push(ConfiguredMember {
                        node: new.member.id,
                        incarnation: new.incarnation.0,
                        role: MemberRole::Joining,
                    })
                }
                // The other changes leave the voters as they are.
                _ => {}
            }
            config
        };

        let configurations = configurations::in_force();
        configurations
            .into_iter()
            .all(|config| apply_change(config).has_quorum(|member| self.is_healthy(member)))
    }

    /// Returns whether a configured member still has everything that it acknowledged: it is the
    /// same incarnation, and its disk is not suspect.
    fn is_healthy(&self, configured: &ConfiguredMember) -> bool {
        let member = self.member(configured.node);
        member.is_some_and(|member| {
            member.incarnation() == configured.incarnation && !member.is_suspect()
        })
    }

    /// Returns whether a founder of a restored cluster still needs a leader to send it the backup.
    fn awaits_backup(&self, node: u64) -> bool {
        let stages_nothing = self.plan.is_in_memory(node) || is_witness(node);
        stages_nothing && self.plan.has_action("restore") && !configurations::is_in_log(node, node)
    }

    /// Returns whether a fault may destroy this member's log: the member's current incarnation is
    /// in the committed configuration, and the other members keep a healthy majority in every
    /// configuration that may be in force. Always false during an operator action, which might
    /// shrink that majority, and while another member needs this one's database for a repair.
    pub(crate) fn has_quorum_without(&self, member: &Member) -> bool {
        let configurations = configurations::in_force();
        let remains_healthy = |configured: &ConfiguredMember| {
            configured.node != member.node
                && self.is_healthy(configured)
                && !Excuse::AwaitsBackup.applies_if(self.awaits_backup(configured.node))
        };

        // A restored cluster begins with a committed configuration, at first only on its founder.
        let is_known_to_peer = self.members.iter().any(|other| {
            other.node != member.node && configurations::is_in_log(other.node, other.node)
        });

        let is_member = configurations::latest_committed()
            .member(member.node)
            .is_some_and(|configured| configured.incarnation == member.incarnation());
        // An in-memory member may also restart while it is waiting to be readmitted.
        let is_eligible = is_member || member.is_in_memory();

        let keeps_quorum = !self.is_operating.get()
            && is_known_to_peer
            && configurations::latest_committed().index > 0
            && configurations.iter().all(|config| config.has_quorum(remains_healthy));
        is_eligible
            && !self.is_source(member.node)
            && !Excuse::MajorityLost.applies_if(!keeps_quorum)
    }

    /// Readmits members that have lost their disks, until the run ends. In-memory members are
    /// readmitted by the leader instead.
    pub(crate) async fn readmit_members(self) {
        while !has_violation() {
            sleep(POLL_INTERVAL.max(self.plan.sample_interval())).await;
            timeline::wait_while_frozen().await;
            let configuration = configurations::latest_committed();
            for member in self.members.iter() {
                // A member that has lost its disk runs as a new incarnation, while the
                // configuration still lists the old one. It may have entries, if a leader has
                // crashed before its readmission was committed.
                let is_other_incarnation =
                    |configured: &ConfiguredMember| configured.incarnation != member.incarnation();
                if !member.is_up()
                    || member.is_in_memory()
                    || !configuration.member(member.node).is_some_and(is_other_incarnation)
                {
                    continue;
                }

                let Some(node) = self.any_node() else { continue };
                let was_operating = self.is_operating.replace(true);
                if was_operating {
                    continue;
                }

                let readmit = Change::Readmit { node: member.node };
                if self.request_change(&node, readmit).await == ChangeResult::Done {
                    count_event("members let in again");
                }
                self.is_operating.set(false);
            }
        }
    }

    /// Returns whether no membership change is in progress and every member of the committed
    /// configuration is healthy.
    pub(crate) fn is_membership_healthy(&self) -> bool {
        let configuration = configurations::latest_committed();
        let is_formed = configuration.index > 0;
        let is_healthy = |configured| self.is_healthy(configured);
        is_formed && configuration.is_settled() && configuration.members.iter().all(is_healthy)
    }
}

/// The outcome of a requested membership change.
#[derive(PartialEq, Eq)]
enum ChangeResult {
    Done,
    Refused(String),
    /// The change may still take effect.
    Unknown(String),
}

fn describe<T: std::fmt::Debug>(result: &Result<T, MembershipError>) -> String {
    match result {
        Ok(value) => format!("done: {value:?}"),
        Err(error) => error.to_string(),
    }
}
