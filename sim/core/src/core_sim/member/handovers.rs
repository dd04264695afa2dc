//! Counts the recent handovers of a process, each of which may double its wait before the next.

use crate::common::units::MILLIS_PER_SECOND;
use holm_raft_core::Raft;
use holm_raft_core::probe::View;

const DOUBLINGS_MAX: u64 = 3;
/// The time after which the wait has halved again.
const HALVING_MILLIS: u64 = 60 * MILLIS_PER_SECOND;

#[derive(Default)]
pub(in crate::core_sim) struct Handovers {
    is_in_progress: bool,
    doublings: u64,
    /// The time since `doublings` has changed, counted in whole ticks.
    unchanged_millis: u64,
}

impl Handovers {
    /// Records the state of the core after a tick.
    pub(super) fn tick(&mut self, raft: &Raft) {
        let was_in_progress = self.is_in_progress;
        self.is_in_progress = View(raft).handover().is_some();
        self.unchanged_millis += View(raft).config().tick_millis;

        if self.is_in_progress && !was_in_progress {
            self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
            self.unchanged_millis = 0;
        } else if self.unchanged_millis > HALVING_MILLIS {
            self.doublings = self.doublings.saturating_sub(1);
            self.unchanged_millis = 0;
        }
    }

    /// Returns the factor by which the next handover may take longer.
    pub(in crate::core_sim) const fn backoff_factor(&self) -> u64 {
        1 << self.doublings
    }
}
