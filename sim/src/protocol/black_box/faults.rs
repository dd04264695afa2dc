//! The actions of a plan that apply to any protocol: their generation and their effects.

use super::{Cluster, Event, RESTART_MICROS};
use crate::common::random::Random;
use crate::common::schedule::{Mode, Site};
use crate::common::violation::Violation;
use crate::protocol::Protocol;
use crate::trace::TraceEvent;
use holm_sim_core::core_sim::faults::{Phase, affected_links, apply_link_fault};
use holm_sim_core::core_sim::network::{Network, index_of_member};
use holm_sim_core::core_sim::schedule::{Action, Class, Plan, Step, Variation};
use holm_sim_core::core_sim::{Overrides, topology};

/// The maximum number of repetitions of one action.
const REPEATS_MAX: u64 = 1_000;
/// The random stream for a topology that replaces a disconnected one.
const TOPOLOGY_STREAM: u64 = 1;

/// Generates the plan of a seed, with a fixed membership and only the actions that apply.
pub(crate) fn generate(seed: u64) -> Plan {
    let mut plan = Plan::generate_with(seed, Mode::Within, &Overrides::NONE);
    let members = plan.settings.members;

    // Every member must commit in the end, so every member needs a path to the others.
    if Network::for_plan(&plan).components(&[]).iter().any(|component| *component != 0) {
        let random = &mut Random::new(seed, TOPOLOGY_STREAM);
        let (islands, links) = topology::one_island(members, random);
        plan.islands = islands.into_iter().map(Site::Data).collect();
        plan.links = links;
    }

    // Half of the runs adapt to their links.
    plan.settings.variation = if seed % 2 == 1 { Variation::Adaptive } else { Variation::None };

    // Every member votes, and none stays down.
    plan.settings.voters = members;
    plan.settings.keep_down = false;

    // A `Protocol` has no way to replace a member, so no fault may wipe, corrupt or revert a disk.
    plan.steps.retain(|(_, step)| match &step.action {
        Action::Put { .. } | Action::AddTo { .. } | Action::Read { .. } => true,
        Action::Stall { .. } | Action::Snapshot { .. } => true,
        Action::Wipe { .. } | Action::SlowStart { .. } => false,
        other => matches!(other.class(), Class::Link | Class::Process),
    });
    plan
}

impl<P: Protocol> Cluster<P> {
    /// Begins an action now, and schedules its end.
    pub(super) fn begin(&mut self, action: Action) -> Result<(), Violation> {
        self.actions += 1;
        let number = self.actions;
        self.trace.begin_step(self.now, number, &Step::from(action.clone()));

        match action {
            Action::IsolateLeader { lasting } => {
                let Some(member) = self.observer.leader() else { return Ok(()) };
                return self.begin(Action::Isolate { member, lasting });
            }
            Action::Flap { a, b, period, lasting } => {
                let period = period.max(RESTART_MICROS);
                // The link is cut for one period, and works for the next.
                let cycle = 2 * period;
                self.repeat(
                    lasting.div_ceil(cycle),
                    cycle,
                    &Action::Partition { a, b, lasting: period },
                );
                return Ok(());
            }
            Action::RestartLoop { member, times, period } => {
                self.repeat(times, period, &Action::Kill { member, lasting: RESTART_MICROS });
                return Ok(());
            }
            _ => self.begin_effect(&action),
        }

        if let Some(duration) = action.duration() {
            self.schedule(self.now.saturating_add(duration), Event::End(number, action));
        }
        Ok(())
    }

    pub(super) fn begin_effect(&mut self, action: &Action) {
        match *action {
            // These power cuts aim at particular writes. Writes are opaque here, so the cuts
            // interrupt the next syncs instead.
            Action::PowerCutInIo { member, cuts, .. }
            | Action::PowerCutAtFileChange { member, cuts, .. }
            | Action::PowerCutAtTerm { member, cuts } => {
                self.machines[index_of_member(member)].planned_cuts = cuts;
            }
            // A kill keeps all pending writes, and a power cut a random prefix of them.
            Action::Kill { member, .. } => self.crash(index_of_member(member), u64::MAX),
            Action::PowerCut { member, .. } => {
                let member = index_of_member(member);
                let process = self.machines[member].process.as_ref();
                let pending = process.map_or(0, |process| process.pending.len());
                let kept = self.streams.stream(member, self.now).between(0, pending as u64);
                self.crash(member, kept);
            }
            Action::Pause { member, .. } => self.machines[index_of_member(member)].paused += 1,
            Action::Stall { member, .. } => self.machines[index_of_member(member)].stalled += 1,
            Action::NoRelay { .. } => self.network.no_relay += 1,
            Action::Redeliver { .. } => self.redeliver(action),
            _ => self.change_links(action, Phase::Begin),
        }
    }

    /// Undoes the effect of an action.
    pub(super) fn end(&mut self, action: &Action) -> Result<(), Violation> {
        match *action {
            Action::Kill { member, .. } | Action::PowerCut { member, .. } => {
                // Faults may overlap, and the member restarts only when the last one ends.
                let member = index_of_member(member);
                self.machines[member].held_down -= 1;
                if self.machines[member].held_down == 0 {
                    return self.start(member);
                }
            }
            Action::Pause { member, .. } | Action::Stall { member, .. } => {
                let machine = &mut self.machines[index_of_member(member)];
                if matches!(action, Action::Pause { .. }) {
                    machine.paused -= 1;
                } else {
                    machine.stalled -= 1;
                }

                let deferred = std::mem::take(&mut machine.deferred);
                self.resume(deferred);
            }
            Action::NoRelay { .. } => self.network.no_relay -= 1,
            _ => self.change_links(action, Phase::End),
        }
        Ok(())
    }

    /// Schedules the events that a member has deferred.
    fn resume(&mut self, mut events: Vec<Event<P::Message>>) {
        // A message that arrives at this instant must not overtake them.
        if !events.is_empty() {
            let is_delivery = |_: &_, event: &mut Event<_>| matches!(event, Event::Deliver(_));
            let arriving = self.queue.extract_if(..=(self.now, u64::MAX), is_delivery);
            events.extend(arriving.map(|(_, event)| event));
        }

        // Each deferred event may cause a message to every member.
        self.allow_pending_events(events.len() * self.machines.len());
        for event in events {
            self.schedule(self.now, event);
        }
    }

    /// Raises the limit on pending events by `count`, for events that a fault causes. They are no
    /// sign that messages multiply.
    pub(super) fn allow_pending_events(&mut self, count: usize) {
        if let Some(limit) = &mut self.options.pending_events_max {
            *limit += count;
        }
    }

    /// Ends all active faults, and cancels those that have not begun.
    pub(super) fn end_faults(&mut self) -> Result<(), Violation> {
        self.queue.retain(|_, event| !matches!(event, Event::Begin(_)));
        for machine in &mut self.machines {
            machine.planned_cuts = 0;
        }

        self.end_faults_due_by(u64::MAX)?;
        self.network.heal();
        Ok(())
    }

    /// Ends the faults that last until `time` at most, ahead of all other events.
    pub(super) fn end_faults_due_by(&mut self, time: u64) -> Result<(), Violation> {
        let is_end =
            |_: &_, event: &mut Event<_>| matches!(event, Event::End(..) | Event::EndWritten(_));
        let ends: Vec<_> = self.queue.extract_if(..=(time, u64::MAX), is_end).collect();
        ends.into_iter().try_for_each(|(_, event)| self.dispatch(event))
    }

    /// Brings the end of the faults in effect forward to `time`, and returns their numbers. Each
    /// end keeps its rank among simultaneous events, as if the fault had always been that short.
    pub(super) fn shorten_faults(&mut self, time: u64) -> Vec<u64> {
        let is_end = |_: &_, event: &mut Event<_>| matches!(event, Event::End(..));
        let ends: Vec<_> = self.queue.extract_if((time + 1, 0).., is_end).collect();

        let mut numbers = Vec::new();
        for ((_, rank), event) in ends {
            if let Event::End(number, _) = event {
                numbers.push(number);
            }
            self.queue.insert((time, rank), event);
        }
        numbers
    }

    /// Schedules `action` `times` times, once every `period` microseconds.
    fn repeat(&mut self, times: u64, period: u64, action: &Action) {
        for number in 0..times.min(REPEATS_MAX) {
            let time = self.now + number * period;
            self.allow_pending_events(1);
            self.schedule(time, Event::Begin(action.clone()));
        }
    }

    /// Stops a member's process. The first `kept` of its pending writes become durable.
    pub(super) fn crash(&mut self, member: usize, kept: u64) {
        let machine = &mut self.machines[member];
        machine.held_down += 1;
        let deferred = std::mem::take(&mut machine.deferred);
        let mut why = "crashed".to_owned();
        if let Some(process) = machine.process.take() {
            let kept = usize::try_from(kept).unwrap_or(usize::MAX);
            match process.pending.len().saturating_sub(kept) {
                0 => {}
                1 => why += ", and lost its newest write",
                lost => why += &format!(", and lost its {lost} newest writes"),
            }
            machine.disk.extend(process.pending.into_iter().take(kept));
        }

        self.observer.on_stop(self.now, member);
        self.network.up[member] = false;
        self.network.invalidate_routes();

        let node = member as u64 + 1;
        self.trace.record(self.now, || TraceEvent::Down { node, why });
        for event in deferred {
            if let Event::Deliver(envelope) = event {
                self.trace_loss(&envelope, "the receiver is down");
            }
        }
        self.close_broken_connections();
    }

    /// Begins or ends a network fault on each link that it affects.
    fn change_links(&mut self, action: &Action, phase: Phase) {
        for (from, to) in affected_links(action, &self.plan.islands) {
            apply_link_fault(self.network.direction(from, to), action, phase);
        }
        self.network.invalidate_routes();
        self.close_broken_connections();
    }
}
