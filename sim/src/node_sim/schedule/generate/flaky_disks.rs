//! Draws the rates at which the disk calls of a run fail, find no space or are late. Times are in
//! microseconds.

use crate::common::random::Random;
use crate::common::units::{MILLISECOND, SECOND};
use crate::node_sim::schedule::{Action, Plan, streams};
use std::ops::RangeInclusive;

const RATES_MILLIONTHS: RangeInclusive<u64> = 10_000..=1_000_000;
const DELAYS: RangeInclusive<u64> = MILLISECOND..=300 * MILLISECOND;
/// A member that keeps failing keeps restarting, which would make a long run costly.
const DURATION_MAX: u64 = 4 * SECOND;

impl Plan {
    /// In a third of the plans, makes some disks flaky for much of the fault phase. The caller must
    /// sort the steps.
    pub(super) fn add_flaky_disks(&mut self) {
        let random = &mut Random::new(self.settings.seed, streams::FLAKY_DISKS);
        if !random.one_in(3) {
            return;
        }

        let mut rate = || if random.one_in(3) { 0 } else { random.logarithmic(RATES_MILLIONTHS) };
        let errors = rate();
        let no_space = rate();
        let delays = rate();
        let micros = random.logarithmic(DELAYS);

        let end = self.settings.faults_end;
        let first = random.between(1, self.founders());
        for member in 1..=self.settings.members {
            if member == first || random.one_in(2) {
                let lasting = random.between(end / 2, end).min(DURATION_MAX);
                let action =
                    Action::FlakyDisk { member, errors, no_space, delays, micros, lasting };
                self.add(random.between(0, end - lasting), action);
            }
        }
    }
}
