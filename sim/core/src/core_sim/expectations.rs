//! Checks the expectations of a plan against the members' states, without changing the run.

use super::member_trace::{members_by_role, vote_of};
use super::network::index_of_member;
use super::{SimEvent, Simulation};
use crate::common::schedule::expectation::{Actual, DOWN, Key, MemberStates};
use holm_raft_core::Index;
use holm_raft_core::probe::View;

impl Simulation {
    /// Schedules the plan's steps, and its expectations in their places between them.
    pub(super) fn schedule_plan(&mut self) {
        let mut expectations = (0..self.plan.expectations.len()).peekable();
        for action_idx in 0..=self.plan.steps.len() {
            while let Some(idx) =
                expectations.next_if(|idx| self.plan.expectations[*idx].steps_before <= action_idx)
            {
                self.schedule_at(self.plan.expectations[idx].time, SimEvent::BeginExpectation(idx));
            }
            if let Some(&(time, _)) = self.plan.steps.get(action_idx) {
                self.schedule_at(time, SimEvent::BeginAction(action_idx));
            }
        }
    }

    /// Begins to check the plan's expectation with the index `idx`.
    pub(super) fn begin_expectation(&mut self, idx: usize) {
        let leader = self.roles.leader_at(self.now, self.leader_number());
        let expectation = &mut self.plan.expectations[idx];
        expectation.resolve_roles(leader);

        let within = expectation.within;
        let next_step = self.plan.steps.get(expectation.steps_before);
        let precedes_step = next_step.is_some_and(|(time, _)| *time == self.now);

        // An expectation sees the faults that end at its time as over. Only a step may end them
        // early, so an expectation without one waits for all other events of that time.
        if precedes_step && self.plan.settings.exact {
            self.end_due_faults();
        }
        self.open_expectations.insert(idx);
        if precedes_step && within == 0 {
            self.end_expectation(idx);
        } else {
            self.schedule_after(within, SimEvent::EndExpectation(idx));
        }
    }

    /// Closes each expectation with a deadline that the latest event has met.
    pub(super) fn poll_expectations(&mut self) {
        for idx in self.open_expectations.clone() {
            let expectation = &self.plan.expectations[idx];
            if expectation.within > 0 && expectation.is_met(self) {
                self.end_expectation(idx);
            }
        }
    }

    /// Checks an expectation for the last time, unless it has been met.
    pub(super) fn end_expectation(&mut self, idx: usize) {
        if !self.open_expectations.remove(&idx) || self.violation.is_some() {
            return;
        }

        let expectation = &self.plan.expectations[idx];
        let failure = expectation.find_failure(self);
        self.violation = expectation.conclude(failure, self.now, &mut self.trace).err();
    }
}

impl MemberStates for Simulation {
    fn leader(&self) -> Option<u64> {
        self.leader_number()
    }

    fn get(&self, member: u64, key: Key) -> Option<Actual> {
        let Some(running) = &self.members[index_of_member(member)].running else {
            return (key == Key::Role).then_some(Actual::Role(DOWN));
        };
        let raft = &*running.raft;
        let status = raft.status_summary();

        Some(match key {
            Key::Role => Actual::Role(status.role),
            Key::Term => Actual::Number(status.term.0),
            Key::Leader => Actual::Member(status.leader.map_or(0, |leader| leader.node.0)),
            Key::Vote => Actual::Member(vote_of(raft)),
            Key::Start => Actual::Number(status.start.index.0),
            Key::Last => Actual::Number(status.last.index.0),
            Key::Log => {
                let indexes = (status.start.index.0 + 1..=status.last.index.0).map(Index);
                let entries = indexes.filter_map(|index| View(raft).entry(index));
                Actual::List(entries.map(|entry| entry.term.0).collect())
            }
            Key::Durable => Actual::Number(status.durable.0),
            Key::Commit => Actual::Number(status.committed.0),
            Key::Applied => Actual::Number(running.applied.0),
            Key::Voters | Key::Outgoing | Key::Learners => {
                let [voters, outgoing, learners] = members_by_role(raft.configuration());
                Actual::List(match key {
                    Key::Voters => voters,
                    Key::Outgoing => outgoing,
                    _ => learners,
                })
            }
        })
    }
}
