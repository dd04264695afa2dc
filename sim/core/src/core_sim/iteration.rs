//! Drives the members: delivers ticks and messages to each core, runs its iterations, and runs the
//! checkers after each iteration. Also starts and stops the members' processes.

use super::member::{Effects, Power, StopReason};
use super::member_trace::{configuration_event, vote_of};
use super::packet::Packet;
use super::{DiskJob, InTransit, SimEvent, Simulation, network};
use crate::checkers::{Check, Violation, membership};
use crate::common::active_member;
use crate::common::units::MILLISECOND;
use crate::trace::TraceEvent;
use crate::trace::arrivals::Arrival;
use holm_raft_core::{Body, Index, Input, Message};

/// The least and the greatest delay before a crashed process is restarted.
const RESTART_DELAYS: [u64; 2] = [50 * MILLISECOND, 300 * MILLISECOND];
/// The same after a power cut.
const POWER_CUT_RESTART_DELAYS: [u64; 2] = [MILLISECOND, 30 * MILLISECOND];
/// In an adversarial run, one disk job in this many is slow.
const SLOW_JOB_ONE_IN: u64 = 100;
/// The factor by which a slow disk job takes longer.
const SLOW_JOB_FACTOR: u64 = 10;
/// The maximum number of deferred events per paused process. Further messages are dropped.
const BACKLOG_MAX: usize = 10_000;

impl Simulation {
    /// Delivers a timer tick to a member, unless the member is down or paused, or its timer has
    /// been reset since the tick was scheduled.
    pub(super) fn tick(&mut self, member_idx: usize, generation: u64) {
        if self.timer_generations[member_idx] != generation || !self.members[member_idx].is_up() {
            return;
        }

        let _scope = active_member::enter(member_idx);
        let now = self.members[member_idx].clock.millis(self.now);
        self.schedule_tick(member_idx);
        self.update_connections(member_idx, None);
        self.broadcast_match_indexes(member_idx);
        self.measure_links(member_idx);
        self.receive_announcements(member_idx);
        self.members[member_idx].tick(now);
        self.announce(member_idx);
        self.trace_arrivals(member_idx);

        // Most ticks cause no work, so skip the iteration unless one is needed.
        if self.members[member_idx].has_work() {
            self.schedule_iteration(member_idx);
        }
    }

    /// Schedules the member's next tick, measured on the member's own clock.
    fn schedule_tick(&mut self, member_idx: usize) {
        let member = &mut self.members[member_idx];
        let mut tick = self.plan.settings.tick;
        if self.plan.settings.is_adversarial() {
            // Deliver some ticks late. The previous tick's lateness is subtracted, because a late
            // tick does not delay the next, so two ticks may arrive at once.
            let lateness =
                self.streams.stream(member_idx, self.now).pick(&[0, 0, 0, tick / 2, tick - 1]);
            tick = tick + lateness - std::mem::replace(&mut member.tick_lateness, lateness);
        }

        let delay = member.clock.to_simulated(tick);
        self.schedule_after(
            delay.max(1),
            SimEvent::Tick(member_idx, self.timer_generations[member_idx]),
        );
    }

    /// Cancels the member's pending tick and schedules a new one.
    pub(super) fn reset_timer(&mut self, member_idx: usize) {
        self.timer_generations[member_idx] += 1;
        self.members[member_idx].tick_lateness = 0;
        self.schedule_tick(member_idx);
    }

    /// Delivers the message in `slot` to its receiver. The delivery `event` is deferred if the
    /// receiver is paused, and the message is lost if the receiver is down.
    pub(super) fn deliver(&mut self, slot: usize, event: SimEvent) {
        let to = self.in_transit.get(slot).to;
        if self.members[to].paused > 0 && self.backlogs[to].len() < BACKLOG_MAX {
            self.backlogs[to].push(event);
            return;
        }

        if !self.members[to].is_up() {
            return self.lose_in_transit(slot);
        }

        // The packet still counts as in transit, which keeps its connection open.
        let _scope = active_member::enter(to);
        self.update_connections(to, Some(self.in_transit.get(slot).sender));
        self.trace_arrivals(to);

        let in_transit = self.in_transit.remove(slot);
        let arrival = in_transit.arrival();
        if !self.passes_rollbacks(&in_transit) {
            let why = "its connection ended with a reverted disk";
            return self.trace.record(self.now, || arrival.lost(why));
        }

        if let Some(connection) = self.members[to].connections.get_mut(in_transit.from) {
            connection.heard_at = self.now;
        }

        // Only the core knows whether it handles a Raft message.
        if self.trace.is_recording() && matches!(in_transit.packet, Packet::Message(_)) {
            self.members[to].arrivals.borrow_mut().record(arrival);
        } else {
            self.trace.record(self.now, || TraceEvent::Delivered { id: arrival.id });
        }

        match in_transit.packet {
            Packet::Message(message) => self.receive(to, network::off_the_wire(message)),
            Packet::Control { from, data } => {
                self.members[to].handle(Input::Control { from, data })
            }
            Packet::MatchIndexes { term, matched } => self.receive_match_indexes(to, term, matched),
        }
        self.trace_arrivals(to);
        self.schedule_iteration(to);
    }

    /// Loses the packet in `slot`, whose receiver is not running.
    fn lose_in_transit(&mut self, slot: usize) {
        let in_transit = self.in_transit.remove(slot);
        self.trace.record(self.now, || in_transit.arrival().lost("nobody there"));
    }

    /// Counts a Raft message for the coverage, and passes it to the member `to`.
    fn receive(&mut self, to: usize, message: Message) {
        if let Some(summary) = self.summaries[to] {
            self.coverage.count_message(summary.role, message.body.name());
        }
        self.count_stale_response(to, &message);
        if let Some(situations) = &mut self.situations {
            situations.record_delivery(to, &self.members[to], &message);
        }

        self.members[to].receive(message);
    }

    /// Counts, for the coverage table, a response that the member `to` must ignore: one to a
    /// request from before its restart, or one from a sender outside its configuration.
    fn count_stale_response(&mut self, to: usize, message: &Message) {
        let member = &self.members[to];
        if let Body::Proposed { boot, .. } | Body::ReadAt { boot, .. } = message.body
            && boot.0 != member.boots
        {
            self.coverage.count_event("answer to an earlier start");
        }

        if let Some(running) = member.running.as_ref().filter(|_| message.to == member.me)
            && membership::is_non_member_response(message, running.raft.configuration())
        {
            self.coverage.count_event("stranger answers");
        }
    }

    /// Passes `input` to the member's core, and schedules an iteration.
    pub(super) fn handle(&mut self, member_idx: usize, input: Input) {
        let _scope = active_member::enter(member_idx);
        self.members[member_idx].handle(input);
        self.schedule_iteration(member_idx);
    }

    /// Runs an iteration of the member now or, if the plan batches inputs, schedules one after a
    /// random delay of at most `batch_window` microseconds. `has_input` is set while such an
    /// iteration is already scheduled.
    fn schedule_iteration(&mut self, member_idx: usize) {
        let delay_max = self.plan.settings.batch_window;
        if delay_max == 0 {
            self.run_iteration(member_idx);
        } else if !self.members[member_idx].has_input {
            self.members[member_idx].has_input = true;
            let duration = self.streams.stream(member_idx, self.now).between(0, delay_max);
            self.schedule_after(duration, SimEvent::Iteration(member_idx));
        }
    }

    /// Runs the scheduled iteration for the member's batched inputs, or defers it if the member is
    /// paused.
    pub(super) fn run_batched_iteration(&mut self, member_idx: usize) {
        if self.members[member_idx].paused > 0 {
            self.backlogs[member_idx].push(SimEvent::Iteration(member_idx));
            return;
        }

        self.members[member_idx].has_input = false;
        self.run_iteration(member_idx);
    }

    /// Runs one iteration of the member, checks its new state, and processes the iteration's
    /// messages, disk jobs and responses. Stops the member if the iteration failed.
    pub(super) fn run_iteration(&mut self, member_idx: usize) {
        if self.members[member_idx].running.is_none() {
            return;
        }

        let _scope = active_member::enter(member_idx);
        let mut effects = self.effects.take().unwrap_or_default();
        let result = self.in_history_of(member_idx, |sim| {
            let result = sim.members[member_idx].run_iteration(&mut effects, &mut sim.checkers);
            if let Some(saved) = effects.saved_snapshot.take() {
                sim.trace_snapshot(member_idx, &saved);
            }
            result?;
            Ok(sim.check_member(member_idx)?)
        });
        self.trace_witness_mode(member_idx);

        let from = self.members[member_idx].me;
        for (to, data) in effects.control.drain(..) {
            self.send_packet(
                member_idx,
                network::index_of_member(to.node.0),
                Packet::Control { from, data },
            );
        }
        for message in effects.messages.drain(..) {
            self.send(member_idx, message);
        }
        self.schedule_jobs(member_idx);
        self.process_effects(member_idx, &mut effects);
        self.effects = Some(effects);

        if let Err(stop) = result {
            self.stop(member_idx, stop);
        }
    }

    /// Schedules the completion of the member's new disk jobs, each after a random duration.
    pub(super) fn schedule_jobs(&mut self, member_idx: usize) {
        let mut jobs = std::mem::take(&mut self.new_jobs);
        self.members[member_idx].take_jobs(&mut jobs);
        for job in jobs.drain(..) {
            let settings = &self.plan.settings;
            let random = self.streams.stream(member_idx, self.now);
            let is_slow = settings.is_adversarial() && random.one_in(SLOW_JOB_ONE_IN);
            let factor = if is_slow { SLOW_JOB_FACTOR } else { 1 };
            let duration = factor * random.between(settings.disk_low, settings.disk_high)
                + self.members[member_idx].disk_latency;

            let slot = self.jobs.insert(DiskJob { member_idx, job });
            self.schedule_after(duration, SimEvent::DiskJobDone(slot));
        }
        self.new_jobs = jobs;
    }

    /// Passes the results of a member's iteration to the clients, the coverage table and the trace.
    /// `effects.guests` holds the commands applied to the application's state machine, if the run
    /// tests one.
    fn process_effects(&mut self, member_idx: usize, effects: &mut Effects) {
        for applied in effects.guests.drain(..) {
            self.on_guest_applied(&applied);
        }
        for (command, reply) in effects.applied.drain(..) {
            self.on_command_applied(member_idx, &command, reply);
        }
        for (request, response) in effects.responses.drain(..) {
            self.on_response(member_idx, request, response);
        }

        for name in effects.coverage_events.drain(..) {
            self.coverage.count_event(name);
        }

        for change in effects.changes.drain(..) {
            self.change_error = change.err();
            let name = if change.is_ok() { "change taken" } else { "change refused" };
            self.coverage.count_event(name);
            let node = member_idx as u64 + 1;
            self.trace.record(self.now, || TraceEvent::Note {
                says: match change {
                    Ok(id) => format!("{node} changes the configuration by entry {id}"),
                    Err(error) => format!("{node} refuses a change: {error}"),
                },
            });
        }

        for (index, configuration) in effects.configurations.drain(..) {
            if configuration.is_joint() {
                self.coverage.count_event("joint configuration");
            }
            self.trace.record(self.now, || configuration_event(index, &configuration));
            self.configuration_index = index;
            self.configuration = configuration;
        }
    }

    /// Runs the checkers on the changes in a member's state since its previous iteration.
    fn check_member(&mut self, member_idx: usize) -> Check {
        let member = &self.members[member_idx];
        let Some(running) = &member.running else { return Ok(()) };
        let after = running.raft.status_summary();
        let Some(before) = self.summaries[member_idx].replace(after) else { return Ok(()) };
        if before == after {
            // The summary lacks the vote.
            if self.trace.is_recording() && self.traced_votes[member_idx] != vote_of(&running.raft)
            {
                self.trace_state(member_idx);
            }
            return Ok(());
        }

        // Run the Raft core's own assertions, which panic on a violation.
        running.raft.check();

        let is_elected =
            after.role == "leader" && (before.role, before.term) != (after.role, after.term);
        if is_elected && !running.raft.configuration().is_voter(member.me) {
            self.coverage.count_event("led without a vote");
        }

        // Trace the state before checking it, so that the trace includes a state that violates an
        // invariant.
        self.trace_log_start(member_idx, &before, &after);
        self.trace_state(member_idx);

        let member = &self.members[member_idx];
        // If the disk is full, an installed snapshot may not have replaced the log yet.
        if member.log_model.last().index >= after.start.index {
            let committed = (before.committed.next(), after.committed);
            self.checkers.committed.record_commit(committed, after.term, &member.log_model)?;
        }

        if before.role != after.role {
            self.coverage.count_transition(before.role, after.role);
        }
        if is_elected {
            self.checkers.election.record_leader(after.term, member.me)?;
            self.forget_finished_steps();
        }
        Ok(())
    }

    /// Starts a member's process, unless the process is already running, an active fault holds the
    /// member down (`held_down`), or the member was chosen to stay down after the faults
    /// (`kept_down`).
    pub(super) fn start(&mut self, member_idx: usize) {
        if self.members[member_idx].running.is_some()
            || self.members[member_idx].held_down > 0
            || self.kept_down.contains(&member_idx)
        {
            return;
        }

        let _scope = active_member::enter(member_idx);
        let seed = self.streams.stream(member_idx, self.now).next();
        let settings = self.plan.settings.clone();
        match self.members[member_idx].start(&settings, seed, &self.checkers, &self.protocol) {
            Ok(states) => {
                for state in states {
                    self.coverage.count_event(state);
                }
                self.on_started(member_idx);
            }
            Err(stop) => self.stop(member_idx, stop),
        }
    }

    /// Connects a member that has just started, checks its commit index, and lets it run.
    fn on_started(&mut self, member_idx: usize) {
        self.outages.record_disturbance(self.now);
        self.network.up[member_idx] = true;
        self.network.invalidate_routes();

        let member = &self.members[member_idx];
        let summary = member.running.as_ref().map(|running| running.raft.status_summary());
        self.summaries[member_idx] = summary;

        // Report the recovered commit index to the checker of committed entries.
        let committed = summary.map_or(Index(0), |summary| summary.committed);
        let first = member.log_model.start.index.next();
        let term = summary.map(|summary| summary.term).unwrap_or_default();
        let commits =
            self.checkers.committed.record_commit((first, committed), term, &member.log_model);

        self.trace_state(member_idx);
        match commits {
            Ok(()) => {
                self.reset_timer(member_idx);
                self.run_iteration(member_idx);
            }
            Err(violation) => self.record_violation(violation),
        }
    }

    /// Handles a member that has stopped or failed to start. An invariant violation ends the run.
    /// Otherwise the member's log is repaired or its disk replaced if necessary, and a restart is
    /// scheduled.
    pub(super) fn stop(&mut self, member_idx: usize, stop: StopReason) {
        let _scope = active_member::enter(member_idx);
        let node = member_idx as u64 + 1;
        let reason = match &stop {
            StopReason::Violation(violation) => {
                let running = self.members[member_idx].running.as_ref();
                self.summaries[member_idx] = running.map(|running| running.raft.status_summary());
                self.trace_state(member_idx);
                self.record_violation(violation.clone());
                return;
            }
            StopReason::CorruptAtRead(message) if !self.members[member_idx].may_be_corrupt => {
                let message = format!("member {node} can't read its log: {message}");
                self.record_violation(Violation::found("written entries are readable", message));
                return;
            }
            StopReason::Disk(reason)
            | StopReason::CorruptAtOpen(reason)
            | StopReason::CorruptAtRead(reason)
            | StopReason::Lost(reason) => reason.clone(),
        };

        // If recovery could mistake corruption on the disk for a torn write, treat the disk as
        // lost.
        let mut stop = stop;
        if self.has_untrusted_disk(member_idx) {
            stop = StopReason::Lost(reason.clone());
        }
        self.trace.record(self.now, || TraceEvent::Down { node, why: reason });

        let lost_power = self.members[member_idx].power() == Power::Off;
        self.end_process(member_idx);

        if matches!(stop, StopReason::CorruptAtOpen(_)) {
            self.coverage.count_event("damage found");
            // Keep the log as it was, because it may explain why the witness is ahead.
            self.lost_disks
                .push((self.members[member_idx].me, self.members[member_idx].log_model.clone()));
            match self.repair_log(member_idx) {
                Ok(name) => self.coverage.count_event(name),
                Err(StopReason::Violation(violation)) => return self.record_violation(violation),
                Err(repair_error) => stop = repair_error,
            }
        }

        if matches!(stop, StopReason::Lost(_)) {
            self.coverage.count_event("disk counted as lost");
            self.wipe_disk(member_idx);
        } else {
            self.coverage.count_event("stopped by its disk");
        }

        let [delay_min, delay_max] =
            if lost_power { POWER_CUT_RESTART_DELAYS } else { RESTART_DELAYS };
        let delay = self.streams.stream(member_idx, self.now).between(delay_min, delay_max);
        self.schedule_after(delay, SimEvent::Start(member_idx));
    }

    /// Ends a failed member's process: by a power cut if a planned cut has stopped its disk, and
    /// otherwise by a kill.
    fn end_process(&mut self, member_idx: usize) {
        if self.members[member_idx].power() == Power::Off {
            self.cut_power(member_idx);
            self.members[member_idx].count_power_cut();
            self.coverage.count_event("power cut amid operations");
        } else {
            self.members[member_idx].kill();
        }

        self.cancel_misdirected_write(member_idx);
        self.record_down(member_idx);
    }

    /// Records that a member is no longer running, and drops its deferred events.
    pub(super) fn record_down(&mut self, member_idx: usize) {
        self.network.up[member_idx] = false;
        self.network.invalidate_routes();
        self.summaries[member_idx] = None;
        self.forget_requests(member_idx);
        self.report_ended_stalls(member_idx);

        self.members[member_idx].arrivals.borrow_mut().on_process_ended();
        self.trace_arrivals(member_idx);

        for event in std::mem::take(&mut self.backlogs[member_idx]) {
            match event {
                SimEvent::Deliver(slot) => self.lose_in_transit(slot),
                SimEvent::DiskJobDone(slot) => {
                    self.jobs.remove(slot);
                }
                SimEvent::Iteration(_) => self.members[member_idx].has_input = false,
                _ => {}
            }
        }
    }
}

impl InTransit {
    const fn arrival(&self) -> Arrival {
        let kind = self.packet.name();
        Arrival { id: self.id, kind, from: self.from as u64 + 1, to: self.to as u64 + 1 }
    }
}
