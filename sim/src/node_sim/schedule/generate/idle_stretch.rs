//! Lets a plan's cluster become quiet before one of its faults. Times are in microseconds.

use crate::common::random::Random;
use crate::common::units::{MILLISECOND, SECOND};
use crate::node_sim::schedule::{Class, Plan};
use std::ops::RangeInclusive;

/// The first value is below any heartbeat interval, so that its members are never quiet.
const IDLE_INTERVALS: [u64; 5] = [MILLISECOND, 400 * MILLISECOND, SECOND, SECOND, 2 * SECOND];
const STRETCHES: RangeInclusive<u64> = 500 * MILLISECOND..=4 * SECOND;

impl Plan {
    /// Draws the idle interval. In half of the plans, postpones a fault and all that follows it.
    pub(super) fn add_idle_stretch(&mut self, random: &mut Random) {
        self.settings.idle_heartbeat = random.pick(&IDLE_INTERVALS);

        let faults = self.steps.iter().filter(|(_, step)| step.action.class() != Class::Client);
        let times: Vec<u64> = faults.map(|(time, _)| *time).collect();
        if times.is_empty() || random.one_in(2) {
            return;
        }

        let start = random.pick(&times);
        let stretch = random.logarithmic(STRETCHES);
        for (time, _) in self.steps.iter_mut().filter(|(time, _)| *time >= start) {
            *time += stretch;
        }
        self.settings.faults_end += stretch;
    }
}
