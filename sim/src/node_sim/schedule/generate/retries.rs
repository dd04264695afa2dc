//! Adds failing calls, scarce space and repeated actions to a plan. Times are in microseconds.

use super::faults::SHORT_FAULT_MICROS;
use crate::common::random::Random;
use crate::common::units::{MILLISECOND, SECOND};
use crate::node_sim::schedule::{Action, Class, Plan, Step};
use std::ops::RangeInclusive;

/// From less than the smallest file to a few segments.
const FREE_BYTES: RangeInclusive<u64> = 16..=32 << 10;
const PERIODS: RangeInclusive<u64> = 10 * MILLISECOND..=SECOND;
const REPETITIONS: RangeInclusive<u64> = 1..=12;

impl Plan {
    /// Adds each of the three to two thirds of the plans. The caller must sort the steps.
    pub(super) fn add_failures_and_retries(&mut self, random: &mut Random) {
        if !random.one_in(3) {
            let (time, member, lasting) = self.random_fault_window(random);
            self.add(time, Action::FailCalls { member, lasting });
        }

        if !random.one_in(3) {
            let (time, member, lasting) = self.random_fault_window(random);
            let bytes = random.logarithmic(FREE_BYTES);
            self.add(time, Action::LimitDisk { member, bytes, lasting });
        }

        if !random.one_in(3) {
            self.settings.retry_period = random.logarithmic(PERIODS);
            self.repeat_step(|class| class != Class::Client, random);
            self.repeat_step(|class| class == Class::Client, random);
        }
    }

    /// Returns the beginning, the member and the duration of a fault.
    fn random_fault_window(&self, random: &mut Random) -> (u64, u64, u64) {
        let longest = random.in_range(SHORT_FAULT_MICROS).min(self.settings.faults_end);
        let lasting = random.between(longest / 4, longest);
        (random.below(self.settings.faults_end), random.between(1, self.founders()), lasting)
    }

    /// Repeats a random step of a matching class with a random period.
    fn repeat_step(&mut self, matches: fn(Class) -> bool, random: &mut Random) {
        // Each keyword has the same chance, however many steps have it.
        let is_eligible = |step: &Step| matches(step.action.class()) && is_repeatable(step);
        let eligible = self.steps.iter().filter(|(_, step)| is_eligible(step));
        let mut eligible: Vec<_> = eligible.collect();
        eligible.sort_by_cached_key(|(_, step)| (step.action.keyword(), random.next()));
        eligible.dedup_by_key(|(_, step)| step.action.keyword());
        if eligible.is_empty() {
            return;
        }

        let (first_time, step) = random.pick(&eligible).clone();
        let period = random.logarithmic(PERIODS);
        let times = (1..=random.logarithmic(REPETITIONS)).map(|count| first_time + count * period);
        for time in times.take_while(|time| *time < self.settings.faults_end) {
            self.steps.push((time, step.clone()));
        }
    }
}

/// A cluster is restored once, a ticket's number is unique, and an outage has no planned end.
fn is_repeatable(step: &Step) -> bool {
    !step.is_persistent
        && !matches!(step.action, Action::Restore { .. } | Action::IssueTicket { .. })
}
