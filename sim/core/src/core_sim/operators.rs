//! The simulated operator, which changes the membership, transfers leadership, triggers snapshots,
//! repairs corrupt logs, and replaces members that lost their disks.
//!
//! Unless the plan is exact, the operator follows Holm's rule: in every configuration that may be
//! in force, a quorum must keep its disks and be reachable. Otherwise nothing could be committed.

use super::member::{Compaction, INCARNATIONS_PER_NODE, StopReason};
use super::network::index_of_member;
use super::packet::Packet;
use super::schedule::Action;
use super::{SimEvent, Simulation};
use crate::checkers::replication::is_quorum;
use crate::common::excuse::Excuse;
use crate::common::schedule::deviation::{CANNOT_CAMPAIGN, NO_LEADER, NOT_RUNNING, NOT_TOLERATED};
use crate::common::schedule::value::FieldType;
use crate::trace::TraceEvent;
use holm_raft_core::probe::View;
use holm_raft_core::{
    Body, ChangeError, Configuration, Entry, EntryId, EntryKind, Index, Input, Leave, Member,
    MemberId, MemberRole, Message, NodeId, Step,
};

/// The interval between the operator's periodic checks, in microseconds.
const OPERATOR_INTERVAL_MICROS: u64 = 200_000;

impl Simulation {
    /// Returns the index of the running leader. If several members consider themselves leader,
    /// returns the one with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let leadership = |member_idx: &usize| {
            let summary = self.summaries[*member_idx]?;
            (summary.role == "leader" && self.members[*member_idx].is_up())
                .then_some((summary.term, *member_idx))
        };

        (0..self.members.len())
            .filter_map(|member_idx| leadership(&member_idx))
            .max()
            .map(|(_, member_idx)| member_idx)
    }

    /// Requests a membership change. Here and below, the error says why the action did not happen
    /// as written.
    pub(super) fn request_change(&mut self, change: &Action) -> Result<(), String> {
        let leader = match change.field("at").map(index_of_member) {
            None => self.leader().ok_or(NO_LEADER)?,
            Some(recipient) if self.members[recipient].is_up() => recipient,
            Some(_) => return Err(NOT_RUNNING.to_owned()),
        };
        let is_exact = self.plan.settings.exact;
        let mut result = Ok(());

        let member = |id: u64| self.members[index_of_member(id)].as_raft_member();
        let add = |id: u64| Step::Voter(member(id));
        let remove = |id: u64| Step::Remove(NodeId(id));
        let mut steps = match *change {
            Action::Add { member: id, .. } => vec![add(id)],
            Action::AddLearner { member: id, .. } => vec![Step::Learner(member(id))],
            Action::Join { member: id, .. } => vec![Step::Joining(member(id))],
            Action::Remove { member: id, .. } => vec![remove(id)],
            Action::RemoveLeader {} => vec![remove(leader as u64 + 1)],
            Action::Replace { member: joins, leaves, .. } => joins
                .value()
                .numbers()
                .map(add)
                .chain(leaves.value().numbers().map(remove))
                .collect(),
            _ => unreachable!("not a membership change: {change:?}"),
        };

        if is_exact && let Some(reason) = self.find_idle_replacement(leader, change) {
            return Err(reason);
        }

        // Generated plans name one pair. The next pair joins that change if it has a learner.
        if let (Some(joins), Some(leaves)) = (change.field("member"), change.field("leaves")) {
            let next = |id: u64| id % self.plan.settings.members + 1;
            let may_extend = !is_exact && !self.plan.settings.is_simplified();
            if may_extend && self.is_learner(leader, index_of_member(next(joins))) {
                result = Err("it also replaces a second member".to_owned());
                steps.extend([add(next(joins)), remove(next(leaves))]);
            }
        }

        let random = self.streams.stream(leader, self.now);
        // In a quarter of the changes, a joint configuration stays until the operator asks to leave
        // it.
        let leave = if !is_exact && random.one_in(4) { Leave::Asked } else { Leave::Automatic };
        self.submit_change(leader, steps, leave).and(result)
    }

    /// Returns why `replace` would not change one of its members as written, although the leader
    /// accepts it for the sake of the others.
    fn find_idle_replacement(&self, leader: usize, change: &Action) -> Option<String> {
        let Action::Replace { member: joins, leaves, .. } = change else { return None };
        let configuration = self.members[leader].running.as_ref()?.raft.configuration();
        let is_voter = |id: &u64| configuration.is_voter(self.members[index_of_member(*id)].me);

        let stays = |id: &u64| joins.value().numbers().any(|joining| joining == *id);
        let is_absent = |id: &u64| configuration.member(NodeId(*id)).is_none();
        if let Some(id) = leaves.value().numbers().find(|id| stays(id) || is_absent(id)) {
            return Some(format!("member {id} can't leave, because it joins or is no member"));
        }
        joins.value().numbers().find(is_voter).map(|id| format!("member {id} is a voter already"))
    }

    /// Returns whether the member is a learner in the configuration of `leader`.
    fn is_learner(&self, leader: usize, member_idx: usize) -> bool {
        let running = self.members[leader].running.as_ref();
        let role = running
            .and_then(|running| running.raft.configuration().role(self.members[member_idx].me));
        role == Some(MemberRole::Learner)
    }

    /// Submits a membership change to `leader`, unless the change is invalid. An inexact plan also
    /// keeps a quorum of available members, and goes down to one voter only if it is adversarial.
    fn submit_change(
        &mut self,
        leader: usize,
        steps: Vec<Step>,
        leave: Leave,
    ) -> Result<(), String> {
        let refusal = |error| match error {
            ChangeError::NotLeader => format!("member {} does not lead", leader + 1),
            _ => format!("the leader refuses it: {error}"),
        };
        let running = self.members[leader].running.as_ref().ok_or(NO_LEADER)?;
        let current = running.raft.configuration();

        // A change that would add the plan's witness in any role only adds it as the witness.
        let new_witness = steps.iter().find_map(|step| match step {
            Step::Voter(member) | Step::Learner(member) | Step::Joining(member) => {
                let is_witness = self.plan.witness() == Some(member.id.node.0);
                (is_witness && current.witness().is_none()).then(|| member.clone())
            }
            Step::Remove(_) => None,
        });
        let next = match new_witness.clone() {
            Some(witness) => current.add_witness(witness),
            None => current.change(&steps, leave),
        };
        let next = next.map_err(refusal)?;
        if self.plan.settings.exact && new_witness.is_some() && steps.len() > 1 {
            return Err("a witness replaces no member; write `add`".to_owned());
        }

        let final_configuration = next.after_leaving_joint().unwrap_or_else(|_| next.clone());
        let voters_min = if self.plan.settings.is_adversarial() { 1 } else { 2 };
        let keeps_quorum = |after| has_quorum(after, |id| self.is_available(id));
        if !self.plan.settings.exact
            && (final_configuration.voters().count() < voters_min
                || Excuse::NoMajority
                    .applies_if(!keeps_quorum(&next) || !keeps_quorum(&final_configuration)))
        {
            return Err(NOT_TOLERATED.to_owned());
        }

        let (configuration_index, _) =
            running.raft.configuration_at(running.raft.status_summary().last.index);
        let number = self.members[leader].next_request();
        let expected = Some(configuration_index);
        self.change_error = None;
        match (new_witness, &mut self.members[leader].running) {
            (Some(witness), Some(running)) => {
                self.coverage.count_event("witness added");
                running.raft.step(Input::AddWitness { number, expected, member: witness });
            }
            _ => self.handle(leader, Input::Change { number, expected, steps, leave }),
        }

        // Append the change at once, because the decision whether another disk may be lost depends
        // on the configurations in the logs.
        self.run_iteration(leader);
        self.change_error.take().map(refusal).map_or(Ok(()), Err)
    }

    /// Requests a leadership transfer from the current leader to the member `to`.
    pub(super) fn transfer(&mut self, to: usize) -> Result<(), String> {
        let leader = self.leader().ok_or(NO_LEADER)?;
        self.handle(leader, Input::Transfer { to: self.members[to].me.node });
        Ok(())
    }

    /// Lets the member's election timer expire now.
    pub(super) fn campaign(&mut self, member_idx: usize) -> Result<(), String> {
        let member = &self.members[member_idx];
        let running = member.running.as_ref().filter(|_| member.is_up()).ok_or(NOT_RUNNING)?;
        if !View(&running.raft).may_campaign_early() {
            return Err(CANNOT_CAMPAIGN.to_owned());
        }

        self.handle(member_idx, Input::Campaign);
        Ok(())
    }

    /// Makes the member take a snapshot now, and compact its log up to it.
    pub(super) fn snapshot(&mut self, member_idx: usize) -> Result<(), String> {
        let member = &mut self.members[member_idx];
        let running = member.running.as_mut().filter(|_| member.paused == 0).ok_or(NOT_RUNNING)?;
        let is_possible = running.can_snapshot();

        match running.snapshot_now(Compaction::Full, &mut self.checkers) {
            Ok(()) => self.run_iteration(member_idx),
            Err(stop) => self.stop(member_idx, stop),
        }
        if is_possible {
            Ok(())
        } else {
            Err("the last snapshot is up to date, or unfinished".into())
        }
    }

    /// Returns whether the member `id` can contribute to a quorum: its log is intact, the member is
    /// in the main component (the connected part of the network with the most initial voters), and
    /// the member was not chosen to stay down.
    pub(super) fn is_available(&self, id: MemberId) -> bool {
        let main = self.main_component();
        (0..self.members.len()).any(|member_idx| {
            let member = &self.members[member_idx];
            // An intact log is not empty, and has no entries lost to corruption.
            let is_intact = !member.may_be_corrupt && member.log_model.acked.last != EntryId::ZERO;
            let is_intact = is_intact && member.log_model.lost == EntryId::ZERO;
            member.me == id
                && is_intact
                && member.reverted_at.is_none()
                && self.component[member_idx] == main
                && !self.kept_down.contains(&member_idx)
        })
    }

    /// Returns the id of the main component: the connected part of the network that contains the
    /// most initial voters. The initial voters are the first `voters` members.
    pub(super) fn main_component(&self) -> usize {
        let voters = usize::try_from(self.plan.settings.voters).expect("bounded by the settings");
        let size = |component: usize| {
            self.component
                .iter()
                .take(voters)
                .filter(|member_component| **member_component == component)
                .count()
        };

        let all = self.component.iter().copied();
        // On a tie, the lowest component id wins.
        all.max_by_key(|component| (size(*component), usize::MAX - component)).unwrap_or(0)
    }

    /// Returns whether every configuration that may be in force keeps a quorum if the given members
    /// lose their logs and their votes.
    pub(super) fn has_quorum_without(&self, members: &[usize]) -> bool {
        let is_lost = |id| members.iter().any(|member_idx| self.members[*member_idx].me == id);
        let is_remaining = |id: MemberId| !is_lost(id) && self.is_available(id);

        let keeps_quorum =
            self.configurations_in_force().iter().all(|voters| has_quorum(voters, is_remaining));
        !Excuse::MajorityLost.applies_if(!keeps_quorum)
    }

    /// Returns all configurations that may be in force: the latest applied one, and any newer one
    /// in a member's log, in a write that waits for its disk, or in a message in transit.
    pub(super) fn configurations_in_force(&self) -> Vec<Configuration> {
        let configuration_index = self.configuration_index;
        let logs = self.members.iter().map(|member| &member.log_model);
        let logged = logs.flat_map(|log| log.entries(configuration_index.next(), log.last().index));

        // A core uses a configuration even while a stalled or full disk keeps it out of the log.
        let cores = self.members.iter().flat_map(|member| &member.running);
        let unwritten = cores.flat_map(|running| {
            let newest_first = (1..=running.raft.status_summary().last.index.0).rev();
            newest_first.map_while(|index| running.raft.unwritten(Index(index)))
        });

        // Simplified runs (version 2 schedules) ignore configurations in transit.
        let includes_in_transit = !self.plan.settings.is_simplified();
        let in_flight = self.in_transit.iter().filter(|_| includes_in_transit);
        let sent = in_flight.flat_map(|flight| match &flight.packet {
            Packet::Message(Message { body: Body::Append { entries, .. }, .. }) => &entries[..],
            _ => &[],
        });

        let is_later = |entry: &&Entry| {
            entry.kind == EntryKind::Configuration && entry.id.index > configuration_index
        };
        let later = logged.chain(unwritten).chain(sent).filter(is_later);
        let mut all = vec![self.configuration.clone()];
        all.extend(later.filter_map(|entry| Configuration::decode(entry.data.clone()).ok()));
        all
    }

    /// Does the operator's periodic work, and schedules the next run: leaves a joint configuration,
    /// or takes the next step in replacing a member that lost its disk.
    pub(super) fn run_operator(&mut self) {
        self.schedule_after(OPERATOR_INTERVAL_MICROS, SimEvent::OperatorTick);
        self.replace_reverted_disks();

        let Some(leader) = self.leader() else { return };
        let Some(running) = &self.members[leader].running else { return };
        let configuration = running.raft.configuration();

        if configuration.is_joint() {
            if self.plan.settings.exact {
                return;
            }

            // While faults are injected, leave with a probability of only 1/4, so that faults also
            // hit joint configurations.
            if self.faults_ended || self.streams.stream(leader, self.now).one_in(4) {
                let number = self.members[leader].next_request();
                self.handle(leader, Input::LeaveJoint { number });
                self.run_iteration(leader);
            }
            return;
        }

        if let Some((step, name)) = self.next_replacement_step(configuration) {
            self.coverage.count_event(name);

            // The next check repeats a refused step.
            _ = self.submit_change(leader, vec![step], Leave::Automatic);
        }
    }

    /// Returns the next membership change for replacing a member that lost its disk. Such a member
    /// returns as a new incarnation, which is first added as a learner and then promoted. Also
    /// returns the step's label in the coverage table, where the new incarnation is called a
    /// "stranger".
    fn next_replacement_step(&self, configuration: &Configuration) -> Option<(Step, &'static str)> {
        let configured =
            |member_idx: &usize| configuration.member(self.members[*member_idx].me.node);
        // The configuration still lists an earlier incarnation of this node.
        let has_stale_identity = |member_idx: &usize| {
            configured(member_idx).is_some_and(|member| member.id != self.members[*member_idx].me)
        };
        let is_wiped_learner = |member_idx: &usize| {
            let me = self.members[*member_idx].me;
            was_wiped(me) && configuration.role(me) == Some(MemberRole::Learner)
        };

        let main = self.main_component();
        let is_reachable = |member_idx: &usize| {
            self.members[*member_idx].is_up() && self.component[*member_idx] == main
        };
        let all = || (0..self.members.len()).filter(is_reachable);
        let member = |member_idx: usize| self.members[member_idx].as_raft_member();

        // A voting witness needs two data members that vote or are joining.
        let has_data_voters = |step: &Step| {
            let next = configuration.change(std::slice::from_ref(step), Leave::Automatic);
            next != Err(ChangeError::TooFewDataVoters)
        };

        if let Some(member_idx) = all().find(has_stale_identity) {
            let step = Some(Step::Learner(member(member_idx))).filter(has_data_voters);
            return Some((step.unwrap_or(Step::Joining(member(member_idx))), "stranger let in"));
        }

        let mut promotions = all().filter(is_wiped_learner).map(member).map(Step::Voter);
        Some((promotions.find(has_data_voters)?, "stranger made a voter"))
    }

    /// Returns whether all reachable members that lost their disks have been replaced, and the
    /// configuration is not joint.
    pub(super) fn are_all_replaced(&self, configuration: &Configuration) -> bool {
        !configuration.is_joint() && self.next_replacement_step(configuration).is_none()
    }

    /// Recovers a member's corrupt log with the first of these methods that succeeds:
    ///
    /// - Discard the corrupt part, if the member's snapshot covers that part.
    /// - Salvage the log (rebuild it from its readable parts), if no entry is lost.
    /// - Repair the log with entries from other members.
    /// - Salvage the log with a loss of entries, once repair has failed for good.
    ///
    /// Returns the label under which the coverage table counts the method.
    pub(super) fn repair_log(&mut self, member_idx: usize) -> Result<&'static str, StopReason> {
        let settings = self.plan.settings.clone();
        if self.members[member_idx].discard_corruption(&settings, &self.checkers)? {
            let message = format!(
                "{} discards the corrupt entries, which its snapshot covers",
                member_idx + 1
            );
            self.trace.record(self.now, || TraceEvent::Note { says: message });
            return Ok("damage given up");
        }

        // Plan a salvage without applying it yet. The plan is `None` if no salvage is possible.
        let salvage = match self.members[member_idx].plan_salvage(&settings)? {
            Some(salvage) if salvage.lost().is_none() => salvage,
            salvage => match (self.repair_from_others(member_idx), salvage) {
                // `Lost` means that repair has failed for good, so accept the lossy salvage.
                (Err(StopReason::Lost(_)), Some(salvage)) => salvage,
                // The repair succeeded, may be retried later, or has no salvage to fall back on.
                (repair_result, _) => return repair_result.map(|()| "damage repaired"),
            },
        };

        let kept = salvage.kept();
        let lost = salvage.lost();
        let message = format!("{} rebuilds its log up to {kept}", member_idx + 1);
        self.trace.record(self.now, || TraceEvent::Note { says: message });
        self.members[member_idx].salvage(salvage)?;
        Ok(if lost.is_some() { "log salvaged with a loss" } else { "log salvaged without a loss" })
    }

    /// Repairs the member's corrupt log with entries from the other running members. Each member
    /// with an intact disk offers its log, except the witness, which stores no commands. The leader
    /// also offers its commit index, as proof that the entries are committed.
    fn repair_from_others(&mut self, member_idx: usize) -> Result<(), StopReason> {
        let leader = self.leader();
        let (before, rest) = self.members.split_at_mut(member_idx);
        let Some((corrupt, after)) = rest.split_first_mut() else { return Ok(()) };
        let others = before.iter().chain(after.iter());
        let offers: Vec<_> = others
            .filter(|member| member.is_up() && !member.may_be_corrupt && !member.is_witness)
            .map(|member| {
                let is_leader = leader.is_some_and(|leader| leader as u64 + 1 == member.me.node.0);
                let running = member.running.as_ref().filter(|_| is_leader);
                let committed = running.map(|running| running.raft.status_summary().committed);
                super::member::RepairOffer { log: &member.log_model, committed }
            })
            .collect();

        let repaired = corrupt.repair(&offers);
        let node = member_idx as u64 + 1;
        let result = if repaired.is_ok() { "repairs" } else { "fails to repair" };
        let message = format!("{node} {result} its log");
        self.trace.record(self.now, || TraceEvent::Note { says: message });
        repaired
    }
}

/// Returns whether the member `id` has lost its disk before, and so is not its first incarnation.
pub(super) fn was_wiped(id: MemberId) -> bool {
    id.incarnation.0 != id.node.0 * INCARNATIONS_PER_NODE
}

/// Returns whether the available members form a quorum of `configuration`, both now and while
/// joining members (learners that become voters once they have caught up) are promoted one by one.
/// In the worst case, exactly the unavailable joining members have been promoted.
pub(super) fn has_quorum(
    configuration: &Configuration,
    is_available: impl Fn(MemberId) -> bool,
) -> bool {
    let promoted = configuration.members().map(|(member, role): &(Member, MemberRole)| {
        let joins = *role == MemberRole::Joining && !is_available(member.id);
        (member.clone(), if joins { MemberRole::Voter } else { *role })
    });
    let promoted = Configuration::with_roles(promoted);

    configuration.is_empty()
        || (is_quorum(configuration, &is_available) && is_quorum(&promoted, &is_available))
}
