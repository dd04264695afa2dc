//! Adds pairs of overlapping faults that independent draws would rarely produce.

use crate::common::random::Random;
use crate::common::units::MILLISECOND;
use crate::node_sim::schedule::{Action, Plan, streams};

const FULL_DISK_ONE_IN: u64 = 3;
const REPLACEMENT_ONE_IN: u64 = 2;
const DOWNTIME: u64 = 10 * MILLISECOND;

impl Plan {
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
