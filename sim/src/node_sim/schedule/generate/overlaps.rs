//! Adds pairs of overlapping faults that independent draws would rarely produce.

use super::faults::SHORT_FAULT_MICROS;
use crate::common::random::Random;
use crate::common::schedule::step::Naming;
use crate::common::units::{MILLISECOND, SECOND};
use crate::node_sim::schedule::{Action, Plan, Step, streams};
use std::ops::RangeInclusive;

const FULL_DISK_ONE_IN: u64 = 3;
const REPLACEMENT_ONE_IN: u64 = 2;
const DOWNTIME: u64 = 10 * MILLISECOND;

impl Plan {
    /// Adds a slow disk to some plans, and a second fault to some steps of any kind: their member
    /// crashes after a few disk operations, or is cut off until after the step.
    pub(super) fn add_overlapping_faults(&mut self, random: &mut Random) {
        const SYNC_MICROS: RangeInclusive<u64> = 10 * MILLISECOND..=SECOND;

        let affected = self.steps.iter().filter_map(|(time, Step { action, naming, .. })| {
            let member = match *action {
                Action::BackUp { at, .. } | Action::ShutDown { at, .. } => at,
                _ => action.field("member").filter(|_| *naming == Naming::ById)?,
            };
            Some((time + action.duration().unwrap_or(0), member))
        });

        let period = random.logarithmic(4..=60);
        for (end, member) in affected.collect::<Vec<_>>() {
            let time = end.saturating_sub(MILLISECOND);
            if random.one_in(period) {
                self.add_crash(time, member, random);
            }
            if random.one_in(2 * period) {
                let lasting = random.logarithmic(SHORT_FAULT_MICROS);
                self.add(time, Action::Isolate { member, lasting });
            }
        }

        // The formation is no step, but has its disk operations too.
        for member in 1..=self.founders() {
            if self.settings.faults_during_formation && random.one_in(2) {
                self.add_crash(0, member, random);
            }
        }

        if random.one_in(6) {
            let member = random.between(1, self.founders());
            let micros = random.logarithmic(SYNC_MICROS);
            let lasting = micros * random.logarithmic(2..=12);
            self.add(
                random.below(self.settings.faults_end),
                Action::SlowDisk { member, micros, lasting },
            );
        }
    }

    fn add_crash(&mut self, time: u64, member: u64, random: &mut Random) {
        const OPERATIONS_MAX: RangeInclusive<u64> = 16..=128;

        let operations_max = random.logarithmic(OPERATIONS_MAX);
        let operations = random.below(operations_max);
        self.add(time, Action::CrashAfter { member, operations, lasting: 3 * SECOND });
    }

    /// Restarts a member twice while its disk is full, because the first start may use up a
    /// reserve.
    pub(super) fn add_start_on_full_disk(&mut self) {
        let random = &mut Random::new(self.settings.seed, streams::FULL_DISK_STARTS);
        if !random.one_in(FULL_DISK_ONE_IN) {
            return;
        }

        let member = random.between(1, self.founders());
        let full_for = self.settings.faults_end / 4;
        let filled_at = random.below(self.settings.faults_end - full_for);
        self.add(filled_at, Action::FillDisk { member, lasting: full_for });

        for delay in [full_for / 2, full_for * 3 / 4] {
            let crash = if random.one_in(2) {
                Action::Kill { member, lasting: DOWNTIME }
            } else {
                Action::PowerCut { member, lasting: DOWNTIME }
            };
            self.add(filled_at + delay, crash);
        }
    }

    /// Wipes a member while another one hears the leader, but lags too far to learn of the
    /// replacement.
    pub(super) fn add_unnoticed_replacement(&mut self) {
        // With three voters, the two faults would leave the leader alone.
        const VOTERS_MIN: u64 = 4;

        let random = &mut Random::new(self.settings.seed, streams::UNNOTICED_REPLACEMENTS);
        if self.founders() < VOTERS_MIN || !random.one_in(REPLACEMENT_ONE_IN) {
            return;
        }

        let lagging = random.between(1, self.founders());
        let stalled_for = self.settings.faults_end / 2;
        let stalled_at = random.below(stalled_for);
        self.add(stalled_at, Action::Stall { member: lagging, lasting: stalled_for });

        let replaced = lagging % self.founders() + 1;
        let wipe = Action::Wipe { member: replaced, lasting: DOWNTIME };
        self.add(stalled_at + stalled_for / 2, wipe);
    }
}
