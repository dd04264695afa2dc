//! A second history, which ends some runs.
//!
//! All disks are copied during the run. Once it has converged, all members but the *survivor* are
//! reverted to their copies, and continue while the survivor is paused. No protocol can prevent
//! that loss, so the checkers are reverted too, and check the second history on its own.
//!
//! When the survivor returns, it must report the divergence, keep its committed entries, and still
//! report it after a restart. Should it win an election first, a member of the second history must
//! report the divergence instead. The members that have committed nothing of the second history
//! then continue the first, and its checkers judge them.

use super::liveness::PROBE_CLIENT;
use super::member::{Image, Member};
use super::network::index_of_member;
use super::schedule::Action;
use super::{SimEvent, Simulation};
use crate::checkers::durable::Crash;
use crate::checkers::protocol::Protocol;
use crate::checkers::{Checkers, Violation};
use crate::common::excuse::Excuse;
use crate::common::units::MILLISECOND;
use holm_raft_core::probe::View;
use holm_raft_core::{Configuration, Index, Term};
use std::collections::BTreeSet;
use std::mem::{swap, take};

const CHECKER: &str = "a divergence is reported";
const CHECK_INTERVAL: u64 = 100 * MILLISECOND;

/// The state of a run with two histories.
pub(super) struct Fork {
    survivor: usize,
    stage: Stage,
    /// The time by which the stage must end.
    deadline: u64,
    images: Vec<Image>,
    /// What the simulator knows of the history that is not running.
    other: History,
    /// Whether a member of the first history has lost or discarded the record of a leadership.
    has_lost_record: bool,
    /// The members that belong to the first history while both histories run.
    first_members: BTreeSet<usize>,
}

#[derive(Clone, Copy)]
enum Stage {
    FirstHistory,
    SecondHistory,
    /// The survivor has returned, with a log that ends in this term.
    Meeting(Term),
    Over,
}

struct History {
    checkers: Checkers,
    protocol: Protocol,
    configuration: Configuration,
    configuration_index: Index,
}

impl Simulation {
    /// Returns whether the other members could continue from their present disks without
    /// `survivor`.
    pub(super) fn can_fork(&self, survivor: usize) -> bool {
        let is_intact = |member: &Member| !member.may_be_corrupt && member.reverted_at.is_none();

        // The clients of an application's state machine can't be reverted.
        self.fork.is_none()
            && self.guests.is_none()
            && self.members.iter().all(is_intact)
            && self.has_quorum_without(&[survivor])
    }

    /// Whether the member waits in the first history while the checkers follow the second. They
    /// could not judge its restart.
    pub(super) fn is_paused_survivor(&self, member_idx: usize) -> bool {
        self.fork.as_ref().is_some_and(|fork| {
            fork.survivor == member_idx && matches!(fork.stage, Stage::SecondHistory)
        })
    }

    /// Copies all disks and the checkers.
    pub(super) fn begin_fork(&mut self, survivor: usize) {
        self.fork = Some(Fork {
            survivor,
            stage: Stage::FirstHistory,
            deadline: 0,
            images: self.members.iter().map(Member::image).collect(),
            other: History {
                checkers: self.checkers.clone(),
                protocol: self.protocol.borrow().clone(),
                configuration: self.configuration.clone(),
                configuration_index: self.configuration_index,
            },
            has_lost_record: false,
            first_members: BTreeSet::from([survivor]),
        });
    }

    /// Runs `work` with the checkers of the history to which the member belongs.
    pub(super) fn in_history_of<T>(
        &mut self,
        member_idx: usize,
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        if !self.continues_first_history(member_idx) {
            return work(self);
        }

        self.swap_checkers();
        let result = work(self);
        self.swap_checkers();
        result
    }

    /// Whether both histories run, and the member belongs to the first. Any member but the
    /// survivor belongs to the history of the last leader that it has followed.
    fn continues_first_history(&mut self, member_idx: usize) -> bool {
        let Some(fork) = &mut self.fork else { return false };
        let Stage::Meeting(_) = fork.stage else { return false };

        if let Some(running) = &self.members[member_idx].running
            && let Some(leader) = running.raft.leader()
            && member_idx != fork.survivor
        {
            let is_first_leader = fork.first_members.contains(&index_of_member(leader.node.0));
            if is_first_leader && !running.raft.has_diverged() {
                fork.first_members.insert(member_idx);
            } else {
                fork.first_members.remove(&member_idx);
            }
        }
        fork.first_members.contains(&member_idx)
    }

    fn swap_checkers(&mut self) {
        if let Some(fork) = &mut self.fork {
            swap(&mut self.checkers, &mut fork.other.checkers);
        }
    }

    /// Begins the second history if one is planned, and otherwise ends the run.
    pub(super) fn end_first_history(&mut self) {
        self.has_converged = self.fork.is_none();
        self.advance_fork();
    }

    /// Enters the next stage if the current one is complete.
    pub(super) fn advance_fork(&mut self) {
        let Some(mut fork) = self.fork.take() else { return };
        fork.stage = match fork.stage {
            Stage::FirstHistory => self.begin_second_history(&mut fork),
            Stage::SecondHistory => self.await_second_history(&mut fork),
            Stage::Meeting(last_term) => self.await_alarm(&mut fork, last_term),
            Stage::Over => Stage::Over,
        };

        self.has_converged = matches!(fork.stage, Stage::Over);
        self.fork = Some(fork);
        self.schedule_after(CHECK_INTERVAL, SimEvent::CheckFork);
    }

    /// Pauses the survivor, reverts the others, and sends them a write.
    fn begin_second_history(&mut self, fork: &mut Fork) -> Stage {
        // After a restart, the survivor can rely only on what it has stored.
        self.crash_member(fork.survivor, Crash::Kill);
        self.start(fork.survivor);
        if !self.is_reachable(fork.survivor)
            || !self.members[fork.survivor].is_up()
            || self.protocol.borrow().violation.is_some()
        {
            return Stage::Over;
        }
        self.members[fork.survivor].paused += 1;
        fork.has_lost_record = self.members.iter().any(Member::has_lost_history);

        self.swap_histories(&mut fork.other);
        self.kept_down.clear();
        for (member_idx, image) in take(&mut fork.images).into_iter().enumerate() {
            if member_idx != fork.survivor {
                self.members[member_idx].reverted_at = None;
                self.restart_from(member_idx, image);
            }
        }

        self.enqueue(PROBE_CLIENT, Action::AddTo { client: PROBE_CLIENT, key: 0, value: 1, at: 1 });
        fork.deadline = self.now + self.plan.settings.recovery_timeout;
        Stage::SecondHistory
    }

    /// Resumes the survivor once the second history contradicts what it has committed.
    fn await_second_history(&mut self, fork: &mut Fork) -> Stage {
        if !self.clients.are_idle() {
            if self.now < fork.deadline {
                return Stage::SecondHistory;
            }

            // For the second history, the survivor's entries are lost.
            let survivor = &self.members[fork.survivor];
            self.lost_disks.push((survivor.me, survivor.log_model.clone()));
            self.kept_down.push(fork.survivor);
            if !Excuse::OnlyWitnessUpToDate.applies_if(self.is_beyond_witness_limit()) {
                let says = "the reverted members commit nothing".to_owned();
                self.record_violation(Violation::found("liveness", says));
            }
            return self.end_second_history(fork);
        }

        // The survivor may have committed nothing since the copy.
        let committed = self.summaries[fork.survivor].map_or(Index(0), |status| status.committed);
        let index = committed.min(self.checkers.committed.last());
        if self.checkers.committed.chain(index) == fork.other.checkers.committed.chain(index) {
            return self.end_second_history(fork);
        }

        let second_term = Term(self.protocol.borrow().committed_term_at(index));
        let is_record_lost = fork.has_lost_record && self.lacks_record_since(fork, second_term);
        if Excuse::LostLeadershipRecord.applies_if(is_record_lost) {
            return self.end_second_history(fork);
        }

        // The survivor learns of the second history from its leader.
        let has_leader = self.summaries.iter().enumerate().any(|(member_idx, status)| {
            member_idx != fork.survivor && status.is_some_and(|status| status.role == "leader")
        });
        if !has_leader && self.now < fork.deadline {
            return Stage::SecondHistory;
        }

        let last_term = self.summaries[fork.survivor].map_or(Term(0), |status| status.last.term);
        self.protocol.borrow_mut().end_with_second_history();
        self.resume(fork.survivor);
        fork.deadline = self.now + self.plan.settings.recovery_timeout;
        Stage::Meeting(last_term)
    }

    /// Whether the survivor lacks a record that it needs to compare its committed entries with an
    /// entry of `second_term`. It follows the records backwards, so a gap hides all earlier ones.
    fn lacks_record_since(&self, fork: &Fork, second_term: Term) -> bool {
        let Some(running) = &self.members[fork.survivor].running else { return false };
        let status = running.raft.status_summary();

        (1..=status.committed.0).map(Index).any(|index| {
            let term = Term(fork.other.protocol.committed_term_at(index));

            // Two leaderships of one term differ only by their records. For a later term, it is
            // enough that the log still shows where the term begins.
            let is_needed =
                term == second_term || (second_term..=status.start.term).contains(&term);
            is_needed && !View(&running.raft).knows_leadership(term)
        })
    }

    /// Requires the survivor to store its alarm in time, and then restarts it in the first history,
    /// whose checkers compare its entries.
    fn await_alarm(&mut self, fork: &mut Fork, last_term: Term) -> Stage {
        let reports_divergence = |member: &Member| {
            member.running.as_ref().is_some_and(|running| running.raft.has_diverged())
                && member.has_stored_alarm()
        };

        let survivor = &self.members[fork.survivor];
        if !reports_divergence(survivor) {
            // The leader may have stepped down just now. Members can't tell which history came
            // first, so those diverge that contradict the next leader.
            let has_led =
                self.summaries[fork.survivor].is_some_and(|status| status.last.term > last_term);
            if has_led && self.members.iter().any(reports_divergence) {
                return self.end_second_history(fork);
            }
            if self.now < fork.deadline {
                return Stage::Meeting(last_term);
            }

            let says = format!("member {} does not notice the second history", survivor.me.node);
            self.record_violation(Violation::found(CHECKER, says));
            return self.end_second_history(fork);
        }

        self.coverage.count_event("members that diverged");
        self.end_second_history(fork);
        self.protocol.borrow_mut().end_with_second_history();
        self.crash_member(fork.survivor, Crash::Kill);
        self.start(fork.survivor);
        Stage::Over
    }

    /// Returns to the checkers of the first history, which the run's outcome describes.
    fn end_second_history(&mut self, fork: &mut Fork) -> Stage {
        self.swap_histories(&mut fork.other);
        Stage::Over
    }

    fn swap_histories(&mut self, other: &mut History) {
        swap(&mut self.checkers, &mut other.checkers);
        swap(&mut *self.protocol.borrow_mut(), &mut other.protocol);
        swap(&mut self.configuration, &mut other.configuration);
        swap(&mut self.configuration_index, &mut other.configuration_index);
    }
}
