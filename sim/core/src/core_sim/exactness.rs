//! Decides whether a step can begin, and reports each step that does not happen as it is written.

use super::faults::affected_links;
use super::network::index_of_member;
use super::schedule::{Action, Class};
use super::{SimEvent, Simulation};
use crate::common::corruption::older_files;
use crate::common::excuse::Excuse;
use crate::common::schedule::deviation;
use crate::common::schedule::step::Naming;
use std::fmt::Display;

impl Simulation {
    /// Reports that a step does not happen as written, which ends an exact run.
    pub(super) fn deviate(&mut self, action_idx: usize, reason: impl Display) {
        let number = action_idx as u64 + 1;
        let step = self.plan.step(action_idx);
        if let Err(violation) =
            self.deviations.record(number, step, reason, self.now, &mut self.trace)
        {
            self.violation.get_or_insert(violation);
        }
    }

    /// Returns the index of the member that a step affects, if it names exactly one.
    pub(super) fn target(&self, action_idx: usize) -> Option<usize> {
        self.plan.action(action_idx).field("member").map(index_of_member)
    }

    /// Returns whether an action begins now, and reports any deviation.
    pub(super) fn admit(&mut self, action_idx: usize, action: &Action) -> bool {
        let is_exact = self.plan.settings.exact;
        let obstacle = if self.plan.step(action_idx).naming == Naming::ByRole {
            Some(deviation::NO_LEADER)
        } else {
            self.find_obstacle(action)
        };
        if let Some(reason) = obstacle {
            self.deviate(action_idx, reason);
            return false;
        }
        if !is_exact && !self.is_tolerated(action) {
            self.deviate(action_idx, deviation::NOT_TOLERATED);
            return false;
        }

        // Only an inexact plan runs a step with a partial effect.
        let Some(reason) = self.find_alteration(action) else { return true };
        self.deviate(action_idx, reason);
        !is_exact
    }

    /// Returns the reason why an action can't begin at all.
    fn find_obstacle(&self, action: &Action) -> Option<&'static str> {
        let is_exact = self.plan.settings.exact;
        if let Some(client) = action.field("client") {
            return (is_exact && !self.clients.is_idle(client))
                .then_some(deviation::CLIENT_IS_BUSY);
        }
        if self.faults_ended {
            return Some(deviation::AFTER_FAULTS_END);
        }
        if matches!(action, Action::Redeliver { .. }) {
            return Some(deviation::NEEDS_BLACK_BOX);
        }
        if matches!(action, Action::IsolateLeader { .. }) && self.leader().is_none() {
            return Some(deviation::NO_LEADER);
        }

        let member_idx = index_of_member(action.field("member")?);
        let member = &self.members[member_idx];
        let is_possible = match action {
            Action::RevertDisk { .. } => {
                let reason = "it needs a running member with an intact log";
                return (!self.can_copy_disk(member_idx)).then_some(reason);
            }
            Action::RevertOthers { .. } => {
                let reason = "it occurs once, and needs an intact quorum";
                return (!self.can_fork(member_idx)).then_some(reason);
            }
            Action::SlowDisk { .. } => true,
            Action::Wipe { .. } if is_exact => member.paused == 0,
            _ => member.is_up() || !matches!(action.class(), Class::Process | Class::Disk),
        };
        (!is_possible).then_some(deviation::NOT_RUNNING)
    }

    /// Returns whether the guarantees cover a fault now. One that destroys data needs a quorum
    /// without the affected member.
    fn is_tolerated(&self, action: &Action) -> bool {
        let Some(member_idx) = action.field("member").map(index_of_member) else { return true };
        let member = &self.members[member_idx];

        match action {
            Action::Wipe { .. } => self.has_quorum_without(&[member_idx]),
            // Recovery may miss this corruption after a power cut.
            Action::CorruptLog { .. }
                if Excuse::CorruptTail.applies_if(!member.has_no_planned_power_cut()) =>
            {
                false
            }
            // Only later syncs distinguish the corruption from a torn write.
            Action::CorruptLog { .. } | Action::FlipBit { .. } | Action::MisdirectWrite { .. } => {
                let will_sync = self.configuration.contains(member.me)
                    && !member.may_be_corrupt
                    && member.stalls == 0;
                !Excuse::CorruptTail.applies_if(!will_sync)
                    && self.has_quorum_without(&[member_idx])
            }
            // These faults can restart the member, which could mistake earlier corruption for a
            // torn write.
            Action::Kill { .. }
            | Action::PowerCut { .. }
            | Action::PowerCutInIo { .. }
            | Action::PowerCutAtFileChange { .. }
            | Action::PowerCutAtTerm { .. }
            | Action::RestartLoop { .. }
            | Action::SlowStart { .. }
            | Action::FailSync { .. }
            | Action::FailRead { .. }
            | Action::StaleHistory { .. }
            | Action::FillDisk { .. } => !Excuse::CorruptTail.applies_if(member.may_be_corrupt),
            _ => true,
        }
    }

    /// Returns the reason why an action would have another effect than its line says.
    fn find_alteration(&self, action: &Action) -> Option<String> {
        let mut active = self.active_faults.iter().map(|idx| self.plan.action(*idx));
        let reason = match *action {
            _ if action.class() == Class::Client => return None,
            _ if self.awaits_disk(action)
                || active.any(|other| deviation::overrides(action, other)) =>
            {
                deviation::OVERLAPS
            }
            Action::NoRelay { .. } | Action::IsolateLeader { .. } => return None,
            _ if action.class() == Class::Link && !self.has_link_for(action) => deviation::NO_LINK,
            Action::FlipBit { member, .. } if self.lacks_older_files(member) => {
                deviation::NO_OLDER_FILE
            }
            Action::StaleHistory { .. } if self.checkers.election.terms() == 0 => {
                deviation::NO_LEADER
            }
            _ => return deviation::find_unsupported_value(action),
        };
        Some(reason.to_owned())
    }

    fn has_link_for(&self, action: &Action) -> bool {
        let mut links = affected_links(action, &self.plan.islands).into_iter();
        links.any(|(from, to)| self.network.has_link(from, to))
    }

    fn lacks_older_files(&self, member: u64) -> bool {
        older_files(&*self.members[index_of_member(member)].disk.attach()).is_empty()
    }

    /// Whether a fault like `action` still waits for an operation of the member's disk.
    fn awaits_disk(&self, action: &Action) -> bool {
        let Some(member) = action.field("member") else { return false };
        let member = &self.members[index_of_member(member)];
        let [syncs, reads, writes] = member.disk.pending_faults();

        match action {
            Action::FailSync { .. } => syncs > 0,
            Action::FailRead { .. } => reads > 0,
            Action::MisdirectWrite { .. } => writes > 0,
            _ => action.field("cuts").is_some() && !member.has_no_planned_power_cut(),
        }
    }

    /// Reports each step that has begun, and for which `find_reason` returns a reason.
    fn deviate_where(&mut self, find_reason: impl Fn(&Self, usize) -> Option<&'static str>) {
        for action_idx in self.unfinished_steps.clone() {
            if let Some(reason) = find_reason(self, action_idx) {
                self.deviate(action_idx, reason);
            }
        }
    }

    /// Ends the faults whose time is over, which must precede the steps that begin at that time.
    pub(super) fn end_due_faults(&mut self) {
        for action_idx in self.active_faults.clone() {
            let (time, step) = &self.plan.steps[action_idx];
            if !step.is_persistent && time + step.span() <= self.now {
                self.end_action(action_idx);
            }
        }
    }

    /// Forgets the steps that have had their whole effect.
    pub(super) fn forget_finished_steps(&mut self) {
        let mut steps = std::mem::take(&mut self.unfinished_steps);
        steps.retain(|&action_idx| match self.plan.action(action_idx) {
            Action::Transfer { .. } => self.leader() != self.target(action_idx),
            &Action::Join { member, .. } => {
                !self.configuration.is_voter(self.members[index_of_member(member)].me)
            }
            action => self.active_faults.contains(&action_idx) || self.awaits_disk(action),
        });
        self.unfinished_steps = steps;
    }

    /// Reports the steps whose effect is incomplete when the faults end.
    pub(super) fn report_unfinished_steps(&mut self) {
        self.forget_finished_steps();
        self.deviate_where(|sim, action_idx| {
            Some(match sim.plan.action(action_idx) {
                Action::Transfer { .. } => "the member did not become the leader",
                Action::Join { .. } => "the member did not become a voter before `faults_end`",
                _ if sim.active_faults.contains(&action_idx) => deviation::AFTER_FAULTS_END,
                _ => deviation::NOT_TRIGGERED,
            })
        });
    }

    /// Reports the stalls that end because the member's process does.
    pub(super) fn report_ended_stalls(&mut self, member_idx: usize) {
        self.deviate_where(|sim, action_idx| {
            let is_stall = matches!(
                sim.plan.action(action_idx),
                Action::Stall { .. } | Action::SlowStart { .. }
            );
            let is_affected = sim.target(action_idx) == Some(member_idx)
                && sim.active_faults.contains(&action_idx);
            (is_stall && is_affected).then_some(deviation::ENDED_BY_CRASH)
        });
    }

    /// Reports the faults that end because the member gets another disk.
    pub(super) fn report_ended_disk_faults(&mut self, member_idx: usize) {
        self.forget_finished_steps();
        self.deviate_where(|sim, action_idx| {
            let is_on_disk = matches!(
                sim.plan.action(action_idx),
                Action::FillDisk { .. } | Action::FailSync { .. } | Action::FailRead { .. }
            );
            (is_on_disk && sim.target(action_idx) == Some(member_idx))
                .then_some("the disk is replaced")
        });
    }

    /// Cancels and reports a misdirected write that has not happened yet.
    pub(super) fn cancel_misdirected_write(&mut self, member_idx: usize) {
        self.deviate_where(|sim, action_idx| {
            let action = sim.plan.action(action_idx);
            let is_pending =
                matches!(action, Action::MisdirectWrite { .. }) && sim.awaits_disk(action);
            (is_pending && sim.target(action_idx) == Some(member_idx))
                .then_some(deviation::NOT_TRIGGERED)
        });
        self.members[member_idx].disk.misdirect(0);
    }

    /// Reports the steps that a run has not reached, although it has passed.
    pub(super) fn report_remaining_steps(&mut self) {
        for (_, event) in std::mem::take(&mut self.event_queue) {
            if let SimEvent::BeginAction(action_idx) | SimEvent::Restart(action_idx) = event {
                self.deviate(action_idx, deviation::AFTER_FAULTS_END);
            }
        }
    }
}
