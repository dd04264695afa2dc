//! Executes a plan's actions: the effects of each fault when it begins, repeats and ends, and the
//! dispatch of operator actions and client requests.

use super::network::{LinkDirection, index_of_member};
use super::schedule::Action;
use super::{SimEvent, Simulation};
use crate::checkers::durable::Crash;
use crate::common::corruption::older_files;
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::common::schedule::Site;
use crate::common::schedule::deviation::{
    self, DISK_LATENCY_MAX, FLAP_PERIOD_MIN, POWER_CUTS_MAX, RESTARTS_MAX,
};
use crate::common::units::{MILLISECOND, PERMILLE};
use crate::trace::TraceEvent;
use holm_wal::Faults;

/// The downtime of a member that restarts at once.
pub(super) const RESTART_DELAY: u64 = MILLISECOND;
/// The interval at which a corruption fault checks whether it may end.
const CORRUPTION_POLL_INTERVAL: u64 = 100 * MILLISECOND;
/// The random stream that times a series of power cuts.
const POWER_CUT_STREAM: u64 = 4;
/// The share of the syncs that fail on a full copy-on-write file system.
const FAILING_SYNCS_MILLIONTHS: u32 = 700_000;

impl Simulation {
    /// Begins the plan's action with the index `action_idx`, unless something prevents it.
    pub(super) fn begin_action(&mut self, action_idx: usize) {
        let action = self.plan.action(action_idx).clone();
        if !self.admit(action_idx, &action) {
            return;
        }

        self.coverage.count_action(action.keyword());
        if let Some(client) = action.field("client") {
            return self.enqueue(client, action);
        }

        self.forget_finished_steps();
        self.trace.begin_step(self.now, action_idx as u64 + 1, self.plan.step(action_idx));

        // A corrupted log has no duration, but the fault ends with a restart like any corruption.
        let duration = action.duration().or(action.corrupted_member().map(|_| 0));

        // A persistent fault has no scheduled end: it lasts until the cluster has made progress.
        self.outages.record_disturbance(self.now + duration.unwrap_or(0));
        if self.plan.step(action_idx).is_persistent {
            self.active_faults.insert(action_idx);
        } else if let Some(duration) = duration {
            self.active_faults.insert(action_idx);
            self.schedule_after(duration, SimEvent::EndAction(action_idx));
        }

        self.begin_effect(action_idx, action);
        self.unfinished_steps.insert(action_idx);
    }

    /// Injects a fault, or passes any other action to `begin_operator_action`. Faults may overlap,
    /// so `no_relay`, `paused` and `held_down` (which prevents a start) count the active ones.
    fn begin_effect(&mut self, action_idx: usize, action: Action) {
        match action {
            Action::Cut { .. }
            | Action::Partition { .. }
            | Action::HalfOpen { .. }
            | Action::DropEntries { .. }
            | Action::Flap { .. }
            | Action::Slow { .. }
            | Action::Lossy { .. }
            | Action::Duplicate { .. }
            | Action::Reorder { .. }
            | Action::Throttle { .. }
            | Action::Isolate { .. }
            | Action::IsolateLeader { .. }
            | Action::IsolateIsland { .. } => self.change_links(action_idx, &action, Phase::Begin),
            Action::NoRelay { .. } => self.network.no_relay += 1,
            Action::Kill { member, .. } => {
                self.members[index_of_member(member)].held_down += 1;
                self.crash_member(index_of_member(member), Crash::Kill);
            }
            Action::PowerCut { member, .. } => {
                self.members[index_of_member(member)].held_down += 1;
                self.crash_member(index_of_member(member), Crash::PowerCut);
            }
            // Cuts the power `cuts` times, each time within `operations` disk operations.
            Action::PowerCutInIo { member, operations, cuts } => {
                let member_idx = index_of_member(member);
                let seed = self.streams.stream(member_idx, self.now).next();
                let random = Random::new(seed, POWER_CUT_STREAM);

                let cuts = cuts.clamp(1, POWER_CUTS_MAX);
                self.members[member_idx].cut_power_within(operations, cuts, random);
            }
            Action::PowerCutAtFileChange { member, soon, cuts } => {
                let cuts = cuts.clamp(1, POWER_CUTS_MAX);
                self.members[index_of_member(member)].cut_power_at_files(soon, cuts);
            }
            Action::PowerCutAtTerm { member, cuts } => {
                let cuts = cuts.clamp(1, POWER_CUTS_MAX);
                self.members[index_of_member(member)].cut_power_at_terms(cuts);
            }
            Action::Pause { member, .. } => self.members[index_of_member(member)].paused += 1,
            Action::RestartLoop { times, period, .. } => {
                for nth in 0..times.min(RESTARTS_MAX) {
                    self.schedule_after(nth * period, SimEvent::Restart(action_idx));
                }
            }
            Action::SlowStart { member, .. } => {
                self.restart(index_of_member(member));
                self.stall_disk(index_of_member(member));
            }
            Action::Wipe { member, .. } => {
                self.members[index_of_member(member)].held_down += 1;
                self.record_down(index_of_member(member));
                self.wipe_disk(index_of_member(member));
            }
            Action::RevertDisk { member, .. } => {
                self.copy_disk(action_idx, index_of_member(member))
            }
            Action::RevertOthers { member } => self.begin_fork(index_of_member(member)),
            other if other.is_fault() => self.begin_disk_or_clock_fault(&other),
            other => {
                if let Err(reason) = self.begin_operator_action(other) {
                    self.deviate(action_idx, reason);
                }
            }
        }
    }

    /// Injects a fault into a member's disk or clock.
    fn begin_disk_or_clock_fault(&mut self, action: &Action) {
        match *action {
            Action::FailSync { member } => self.members[index_of_member(member)].disk.fail_syncs(1),
            Action::FailRead { member } => self.members[index_of_member(member)].disk.fail_reads(1),
            Action::FillDisk { member, .. } => self.fill_disk(index_of_member(member)),
            Action::Stall { member, .. } => self.stall_disk(index_of_member(member)),
            Action::SlowDisk { member, micros } => {
                self.members[index_of_member(member)].disk_latency = micros.min(DISK_LATENCY_MAX);
            }
            Action::CorruptLog { member } => self.corrupt_log(index_of_member(member)),
            Action::StaleHistory { member } => {
                self.members[index_of_member(member)].leave_stale_history();
                self.restart(index_of_member(member));
            }
            Action::FlipBit { member, .. } => self.flip_bit(index_of_member(member)),
            Action::MisdirectWrite { member, .. } => {
                self.members[index_of_member(member)]
                    .mark_possibly_corrupt(SYNCS_AFTER_MISDIRECTED);
                self.members[index_of_member(member)].disk.misdirect(1);
            }
            Action::ClockRate { member, permille, .. } => {
                self.members[index_of_member(member)].clock.set_rate(self.now, permille);
            }
            Action::ClockJump { member, millis } => {
                self.clock_jumps_millis += millis;
                self.members[index_of_member(member)].clock.jump(self.now, millis);
            }
            _ => unreachable!("not a disk or clock fault: {action:?}"),
        }
    }

    /// Carries out an operator's action. The error says why it did not happen as written.
    fn begin_operator_action(&mut self, action: Action) -> Result<(), String> {
        match action {
            Action::Transfer { member } => self.transfer(index_of_member(member)),
            Action::Campaign { member } => self.campaign(index_of_member(member)),
            Action::Snapshot { member } => self.snapshot(index_of_member(member)),
            Action::PauseRetries { lasting } => {
                self.clients.pause_retries(self.now + lasting);
                Ok(())
            }
            change => self.request_change(&change),
        }
    }

    /// Toggles the link of the plan's `Flap` fault with the index `action_idx`, if that fault is
    /// still active: `Phase::Begin` cuts the link, and `Phase::End` restores it. Schedules the next
    /// toggle after the fault's period, but at least 1 ms.
    pub(super) fn repeat_action(&mut self, action_idx: usize) {
        if self.active_faults.contains(&action_idx)
            && let action @ Action::Flap { period, .. } = self.plan.action(action_idx).clone()
        {
            let phase = if self.links_flapped_down.contains(&action_idx) {
                Phase::End
            } else {
                Phase::Begin
            };
            self.change_links(action_idx, &action, phase);

            // An exact period can coincide with the latency, so that the link loses every
            // retransmission but no heartbeat. Progress assumes that some retransmission arrives.
            let is_persistent = self.plan.step(action_idx).is_persistent;
            let jitter = if is_persistent && !self.plan.settings.exact {
                self.streams.stream(0, self.now).below(period)
            } else {
                0
            };
            let delay = period.max(FLAP_PERIOD_MIN) + jitter;
            self.schedule_after(delay, SimEvent::RepeatAction(action_idx));
        }
    }

    /// Ends the fault with the index `action_idx`, if it is active, and undoes its effect.
    pub(super) fn end_action(&mut self, action_idx: usize) {
        if !self.active_faults.contains(&action_idx) {
            return;
        }

        let action = self.plan.action(action_idx).clone();
        if self.must_wait_for_proof(&action) {
            // Postpone the restart that ends a corruption fault. Until later writes are durable,
            // corruption in the log's last batch is indistinguishable from a torn write, and
            // recovery would silently truncate that batch.
            self.deviate(action_idx, "its restart waits for later writes");
            self.schedule_after(CORRUPTION_POLL_INTERVAL, SimEvent::EndAction(action_idx));
            return;
        }

        self.active_faults.remove(&action_idx);
        self.trace.record(self.now, || TraceEvent::end_of(action_idx as u64 + 1, &action));

        match action {
            Action::NoRelay { .. } => {
                self.network.no_relay = self.network.no_relay.saturating_sub(1);
            }
            Action::Kill { member, .. }
            | Action::PowerCut { member, .. }
            | Action::Wipe { member, .. } => {
                let member = index_of_member(member);
                // `held_down` counts the faults that keep the member down. `start` does nothing
                // until the count is 0.
                self.members[member].held_down = self.members[member].held_down.saturating_sub(1);
                self.start(member);
            }
            Action::RevertDisk { member, .. } => {
                self.revert_disk(action_idx, index_of_member(member))
            }
            Action::Pause { member, .. } => self.resume(index_of_member(member)),
            Action::SlowStart { member, .. } | Action::Stall { member, .. } => {
                self.resume_disk(index_of_member(member));
            }
            Action::FillDisk { member, .. } => {
                self.members[index_of_member(member)].disk.set_capacity(u64::MAX);
                self.members[index_of_member(member)].disk.set_faults(Faults::default());
                self.start(index_of_member(member));
            }
            // The disk corruption faults end with a restart, in which recovery checks the disk.
            Action::CorruptLog { member }
            | Action::FlipBit { member, .. }
            | Action::MisdirectWrite { member, .. } => {
                let member_idx = index_of_member(member);
                self.cancel_misdirected_write(member_idx);
                if self.has_untrusted_disk(member_idx) {
                    self.replace_disk(member_idx);
                }
                self.restart(member_idx);
            }
            Action::ClockRate { member, .. } => {
                self.members[index_of_member(member)].clock.set_rate(self.now, PERMILLE);
            }
            Action::PauseRetries { .. } => {}
            other => self.change_links(action_idx, &other, Phase::End),
        }
    }

    /// Returns whether `action` is a disk corruption fault whose end, a restart of the member, must
    /// be postponed. Recovery would mistake the corruption for a torn write until later writes are
    /// durable and thereby prove that the corrupted write was complete. The restart is not
    /// postponed in the liveness phase or for a member outside the configuration; that member's
    /// disk is replaced instead.
    fn must_wait_for_proof(&self, action: &Action) -> bool {
        let Some(member) = action.corrupted_member() else {
            return false;
        };
        let member = &self.members[index_of_member(member)];
        !self.plan.settings.exact
            && !self.faults_ended
            && self.configuration.contains(member.me)
            && member.is_unproven()
    }

    /// Applies or reverts a network fault on all link directions that it affects.
    fn change_links(&mut self, action_idx: usize, action: &Action, phase: Phase) {
        let is_beginning = phase == Phase::Begin;

        // Remember the isolated leader, because another member may lead when the fault ends.
        let isolation = match *action {
            Action::IsolateLeader { lasting } => {
                let leader =
                    if is_beginning { self.leader() } else { self.isolated.remove(&action_idx) };
                let Some(leader) = leader else { return };
                if is_beginning {
                    self.isolated.insert(action_idx, leader);
                }
                Some(Action::Isolate { member: leader as u64 + 1, lasting })
            }
            _ => None,
        };
        let pairs = affected_links(isolation.as_ref().unwrap_or(action), &self.plan.islands);

        // A flapping link alternates between cut and restored. Do nothing if the link is already in
        // the requested state.
        if let Action::Flap { period, .. } = action {
            let is_down = self.links_flapped_down.contains(&action_idx);
            if is_beginning == is_down {
                return;
            }

            if is_beginning {
                self.links_flapped_down.insert(action_idx);
                // Only the first cut starts the toggling; `repeat_action` schedules the later
                // toggles.
                let (begins_at, _) = self.plan.steps[action_idx];
                if self.now == begins_at {
                    let delay = (*period).max(FLAP_PERIOD_MIN);
                    self.schedule_after(delay, SimEvent::RepeatAction(action_idx));
                }
            } else {
                self.links_flapped_down.remove(&action_idx);
            }
        }

        for (from, to) in pairs {
            apply_link_fault(self.network.direction(from, to), action, phase);
        }
        self.network.invalidate_routes();
    }

    /// Performs one restart of a restart loop.
    pub(super) fn continue_restart_loop(&mut self, action_idx: usize) {
        let member_idx = self.target(action_idx).expect("a restart loop has a member");
        let member = &self.members[member_idx];

        if member.running.is_none() || self.is_paused_survivor(member_idx) {
            self.deviate(action_idx, deviation::NOT_RUNNING);
        } else if !self.plan.settings.exact && Excuse::CorruptTail.applies_if(member.may_be_corrupt)
        {
            self.deviate(action_idx, deviation::NOT_TOLERATED);
        } else {
            self.restart(member_idx);
        }
    }

    /// Restarts a member's process, unless its disk may be corrupt.
    pub(super) fn restart_unless_corrupt(&mut self, member_idx: usize) {
        if !Excuse::CorruptTail.applies_if(self.members[member_idx].may_be_corrupt) {
            self.restart(member_idx);
        }
    }

    /// Kills a member's process and starts the member again after 1 ms. Does nothing if the process
    /// is not running.
    pub(super) fn restart(&mut self, member_idx: usize) {
        if self.members[member_idx].running.is_some() {
            self.crash_member(member_idx, Crash::Kill);
            self.schedule_after(RESTART_DELAY, SimEvent::Start(member_idx));
        }
    }

    /// Returns whether the member's disk may hold corruption that is indistinguishable from a torn
    /// write. Holm's manual instructs operators to replace such a disk.
    pub(super) fn has_untrusted_disk(&self, member_idx: usize) -> bool {
        let member = &self.members[member_idx];
        !self.plan.settings.exact
            && Excuse::CorruptTail.applies_if(member.may_be_corrupt && member.is_unproven())
    }

    /// Replaces the member's disk with an empty one, and restarts the member after 1 ms.
    pub(super) fn replace_disk(&mut self, member_idx: usize) {
        self.record_down(member_idx);
        self.wipe_disk(member_idx);
        self.schedule_after(RESTART_DELAY, SimEvent::Start(member_idx));
    }

    /// Cuts a member's power. Replaces its disk instead if recovery could mistake corruption on
    /// that disk for a torn write.
    pub(super) fn lose_power(&mut self, member_idx: usize) {
        if self.has_untrusted_disk(member_idx) {
            self.replace_disk(member_idx);
        } else {
            self.crash_member(member_idx, Crash::PowerCut);
        }
    }

    /// Stops a member by a kill or a power cut, and records that it is down.
    pub(super) fn crash_member(&mut self, member_idx: usize, crash: Crash) {
        match crash {
            Crash::Kill => self.members[member_idx].kill(),
            Crash::PowerCut => self.cut_power(member_idx),
        }
        self.record_down(member_idx);

        let node = member_idx as u64 + 1;
        self.trace.record(self.now, || TraceEvent::Down { node, why: "switched off".to_owned() });
    }

    /// Cuts a member's power. Counts a coverage event if the cut interrupts a log write that
    /// contains both a new term and entries.
    pub(super) fn cut_power(&mut self, member_idx: usize) {
        if self.members[member_idx].log_model.has_mixed_write_in_flight() {
            self.coverage.count_event("power cut in a mixed batch");
        }
        self.members[member_idx].power_cut();
    }

    /// Ends one pause of a member. When the last pause ends, replays the member's deferred events
    /// and restarts its timer.
    pub(super) fn resume(&mut self, member_idx: usize) {
        self.members[member_idx].paused = self.members[member_idx].paused.saturating_sub(1);
        if self.members[member_idx].paused > 0 {
            return;
        }

        for event in std::mem::take(&mut self.backlogs[member_idx]) {
            self.schedule_after(0, event);
        }
        if self.members[member_idx].running.is_some() {
            self.reset_timer(member_idx);
        }
    }

    /// Replaces the member's disk with an empty one, so that the member returns as a new
    /// incarnation. Keeps the model of the old log, which may explain why the witness is ahead.
    pub(super) fn wipe_disk(&mut self, member_idx: usize) {
        self.end_rollback(member_idx);
        self.report_ended_disk_faults(member_idx);

        let seed = self.streams.stream(member_idx, self.now).next();
        let settings = self.plan.settings.clone();
        let member = &self.members[member_idx];
        self.lost_disks.push((member.me, member.log_model.clone()));

        self.members[member_idx].wipe(&settings, seed);
        self.members[member_idx].stalls = 0;

        let node = member_idx as u64 + 1;
        self.trace
            .record(self.now, || TraceEvent::Down { node, why: "its disk is lost".to_owned() });
    }

    pub(super) fn stall_disk(&mut self, member_idx: usize) {
        self.members[member_idx].stalls += 1;
        self.members[member_idx].disk.stall();
    }

    /// Ends one stall of the member's disk. When the last stall ends, schedules the disk's pending
    /// jobs.
    pub(super) fn resume_disk(&mut self, member_idx: usize) {
        self.members[member_idx].stalls = self.members[member_idx].stalls.saturating_sub(1);
        if self.members[member_idx].stalls == 0 {
            self.members[member_idx].disk.resume();
            self.schedule_jobs(member_idx);
        }
    }

    /// Makes the member's disk full by limiting its capacity to its current usage. In half of the
    /// cases, syncs fail as well, as on a copy-on-write file system where each write needs new
    /// space. Simplified runs (version 2 schedules) have no failing syncs.
    fn fill_disk(&mut self, member_idx: usize) {
        let is_simplified = self.plan.settings.is_simplified();
        if !is_simplified && self.streams.stream(member_idx, self.now).one_in(2) {
            let faults = Faults { full_syncs: FAILING_SYNCS_MILLIONTHS, ..Faults::default() };
            self.members[member_idx].disk.set_faults(faults);
        }

        let disk = self.members[member_idx].disk.attach();
        let size = |name: &String| disk.open(name).map_or(0, |file| file.len());
        let used: u64 = disk.list().unwrap_or_default().iter().map(size).sum();
        self.members[member_idx].disk.set_capacity(used);
    }

    /// Kills the member's process, corrupts the newest segment of its log, and starts the member
    /// again after 1 ms.
    fn corrupt_log(&mut self, member_idx: usize) {
        self.crash_member(member_idx, Crash::Kill);
        self.members[member_idx].corrupt_log(self.streams.stream(member_idx, self.now));
        self.schedule_after(RESTART_DELAY, SimEvent::Start(member_idx));
    }

    /// Flips a random bit in one of the member's snapshots or log segments, except for the newest
    /// segment, and marks the disk as possibly corrupt. The mark postpones the member's restart
    /// until later writes are durable, because until then recovery could mistake the corruption for
    /// a torn write.
    fn flip_bit(&mut self, member_idx: usize) {
        let disk = self.members[member_idx].disk.attach();
        let names = older_files(&*disk);
        if names.is_empty() {
            return;
        }

        let random = self.streams.stream(member_idx, self.now);
        let name = random.pick(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let len = disk.open(name).map_or(0, |file| file.len());
        let offset = usize::try_from(random.below(len)).expect("a small file");
        let bit = random.below(u8::BITS.into());

        self.members[member_idx].disk.flip(name, offset, 1 << bit);
        self.members[member_idx].mark_possibly_corrupt(SYNCS_AFTER_BIT_FLIP);
    }
}

/// The number of syncs after which a later write proves that a misdirected write was complete. One
/// sync may be in progress, one is misdirected, one may hold earlier writes, and the next one
/// records that those were durable.
const SYNCS_AFTER_MISDIRECTED: u64 = 5;
/// The number of syncs after which a later write proves that data with a flipped bit was complete.
/// The flip takes effect at once, but the last batch may span several segments.
const SYNCS_AFTER_BIT_FLIP: u64 = 3;

/// Whether a fault begins or ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Begin,
    End,
}

/// Returns the link directions that a fault affects. `islands` holds each member's island.
pub fn affected_links(action: &Action, islands: &[Site]) -> Vec<(usize, usize)> {
    let is_affected = |a: u64, b: u64| match *action {
        Action::Cut { from, to, .. }
        | Action::DropEntries { from, to, .. }
        | Action::Slow { from, to, .. }
        | Action::Lossy { from, to, .. }
        | Action::Duplicate { from, to, .. }
        | Action::Reorder { from, to, .. }
        | Action::Throttle { from, to, .. } => (a, b) == (from, to),
        Action::Partition { a: one, b: other, .. }
        | Action::HalfOpen { a: one, b: other, .. }
        | Action::Flap { a: one, b: other, .. } => [(one, other), (other, one)].contains(&(a, b)),
        Action::Isolate { member, .. } => a == member || b == member,
        Action::IsolateIsland { island, .. } => {
            (islands[index_of_member(a)] == island) != (islands[index_of_member(b)] == island)
        }
        _ => false,
    };

    let members = || 1..=islands.len() as u64;
    let pairs = members().flat_map(|a| members().map(move |b| (a, b)));
    let affected = pairs.filter(|&(a, b)| a != b && is_affected(a, b));
    affected.map(|(a, b)| (index_of_member(a), index_of_member(b))).collect()
}

/// Applies or reverts a network fault on one direction of a link.
pub fn apply_link_fault(link: &mut LinkDirection, action: &Action, phase: Phase) {
    let is_beginning = phase == Phase::Begin;
    // Cuts are counted, because faults may overlap. Other faults set a value, and reset it at their
    // end.
    let count = |value: u32| if is_beginning { value + 1 } else { value.saturating_sub(1) };
    let value = |active: u64, inactive: u64| if is_beginning { active } else { inactive };

    match action {
        Action::HalfOpen { .. } => link.half_open = count(link.half_open),
        Action::DropEntries { .. } => link.drops_entries = count(link.drops_entries),
        Action::Slow { factor, .. } => link.latency_factor = value((*factor).max(1), 1),
        Action::Lossy { millionths, .. } => link.loss = value(*millionths, 0),
        Action::Duplicate { millionths, .. } => link.repeats = value(*millionths, 0),
        Action::Reorder { millionths, .. } => link.reorders = value(*millionths, 0),
        Action::Throttle { bytes, .. } => link.bytes_per_milli = value(*bytes, 0),
        _ => link.cuts = count(link.cuts),
    }
}
