//! Runs the lines of an experiment or a written schedule, each exactly as written or not at all.

use super::{Cluster, Event};
use crate::Violation;
use crate::common::schedule::deviation;
use crate::common::units::{MILLISECOND, PERMILLE};
use crate::protocol::Protocol;
use crate::trace::TraceEvent;
use holm_sim_core::core_sim::faults::affected_links;
use holm_sim_core::core_sim::network::index_of_member;
use holm_sim_core::core_sim::schedule::{Action, Class, Step};

impl<P: Protocol> Cluster<P> {
    /// Begins a step without roles or repetitions. Returns the reason if it can't happen.
    pub(crate) fn begin_written(&mut self, step: &Step) -> Result<Option<&'static str>, Violation> {
        match self.find_obstacle(&step.action) {
            Some(reason) => Ok(Some(reason)),
            None => self.begin_regardless(step),
        }
    }

    /// Like [`begin_written`](Self::begin_written), for a fault that may overlap another one.
    pub(crate) fn begin_regardless(
        &mut self,
        step: &Step,
    ) -> Result<Option<&'static str>, Violation> {
        self.actions += 1;
        self.trace.begin_step(self.now, self.actions, step);
        if let Some(duration) = step.action.duration() {
            self.written_faults.insert(self.actions, step.action.clone());
            self.schedule(self.now.saturating_add(duration), Event::EndWritten(self.actions));
        }

        let mut has_begun = true;
        match step.action {
            Action::Campaign { member } => {
                self.step(index_of_member(member), |protocol, out| {
                    has_begun = protocol.expire_election_timer(out);
                })?
            }
            Action::ClockRate { member, permille, .. } => {
                self.machines[index_of_member(member)].clock.set_rate(self.now, permille)
            }
            Action::ClockJump { member, millis } => {
                self.machines[index_of_member(member)].clock.jump(self.now, millis)
            }
            Action::SlowDisk { member, micros } => {
                self.machines[index_of_member(member)].disk_latency = micros
            }
            _ => self.begin_effect(&step.action),
        }
        Ok((!has_begun).then_some(deviation::CANNOT_CAMPAIGN))
    }

    fn find_obstacle(&self, action: &Action) -> Option<&'static str> {
        if self.written_faults.values().any(|other| deviation::overrides(action, other)) {
            return Some(deviation::OVERLAPS);
        }

        match action.class() {
            _ if matches!(action, Action::Redeliver { .. }) => {
                self.find_late_messages(action).err()
            }
            Class::Link if !matches!(action, Action::NoRelay { .. }) => {
                let mut links = affected_links(action, &self.plan.islands).into_iter();
                (!links.any(|(from, to)| self.network.has_link(from, to)))
                    .then_some(deviation::NO_LINK)
            }
            Class::Process | Class::Operator => {
                let machine = &self.machines[index_of_member(action.field("member")?)];
                (machine.process.is_none() || machine.paused > 0).then_some(deviation::NOT_RUNNING)
            }
            _ => None,
        }
    }

    pub(super) fn end_written(&mut self, number: u64) -> Result<(), Violation> {
        let action = self.written_faults.remove(&number).expect("a fault ends once");
        self.trace.record(self.now, || TraceEvent::end_of(number, &action));
        if let Action::ClockRate { member, .. } = action {
            self.machines[index_of_member(member)].clock.set_rate(self.now, PERMILLE);
        }
        self.end(&action)?;

        // The plan's own steps are the usual loss and bandwidth of the links.
        let usual =
            self.plan.steps.iter().find(|(_, step)| deviation::overrides(&action, &step.action));
        if let Some((_, step)) = usual.cloned() {
            self.begin_effect(&step.action);
        }
        Ok(())
    }
}

/// Reduces a step that repeats to its first round. Returns the delay and the step of the others.
pub(crate) fn split_off_repetitions(step: &mut Step) -> Option<(u64, Step)> {
    let (delay, action) = match step.action {
        Action::Flap { a, b, period, lasting } => {
            step.action = Action::Partition { a, b, lasting: period.min(lasting) };
            let cycle = period.saturating_mul(2);
            let lasting = lasting.checked_sub(cycle).filter(|rest| *rest > 0)?;
            (cycle, Action::Flap { a, b, period, lasting })
        }
        Action::RestartLoop { member, times, period } => {
            step.action = Action::Kill { member, lasting: MILLISECOND };
            let times = Some(times - 1).filter(|rest| *rest > 0)?;
            (period, Action::RestartLoop { member, times, period })
        }
        _ => return None,
    };
    Some((delay, Step { action, ..*step }))
}
