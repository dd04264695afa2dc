//! Power cuts in the middle of disk operations. A cut comes after a random number of operations, or
//! at the moments when durability matters most: right after the log has changed its files or
//! written a new term.

use super::Member;
use crate::common::random::Random;

/// The `limit` of a power cut whose trigger has not fired yet.
const UNTRIGGERED: u64 = u64::MAX;

/// Whether a member's machine has power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core_sim) enum Power {
    On,
    Off,
}

/// A planned series of power cuts.
pub(super) struct PowerCuts {
    trigger: Trigger,
    /// The number of cuts that remain.
    remaining: u64,
    /// The disk operation count at which the next cut occurs, or [`UNTRIGGERED`].
    limit: u64,
}

/// The trigger of a planned power cut.
enum Trigger {
    /// After at most this many disk operations.
    Within(u64, Random),
    /// `delay_operations` disk operations after the log's segment files differ from `known_files`,
    /// or the log has started a new segment.
    Files { known_files: Vec<String>, delay_operations: u64 },
    /// Right after a batch with both a term and entries. The batch is torn.
    Terms,
}

impl Member {
    /// Plans `cuts` power cuts, each after a random number of disk operations up to `operations`.
    pub(in crate::core_sim) fn cut_power_within(
        &mut self,
        operations: u64,
        cuts: u64,
        random: Random,
    ) {
        let trigger = Trigger::Within(operations, random);
        self.power_cuts = Some(PowerCuts { trigger, remaining: cuts, limit: UNTRIGGERED });
        self.arm_power_cut();
    }

    /// Plans `cuts` power cuts, each `delay_operations` disk operations after the log next creates
    /// or deletes a segment file.
    pub(in crate::core_sim) fn cut_power_at_files(&mut self, delay_operations: u64, cuts: u64) {
        self.cut_power_at(
            Trigger::Files { known_files: self.segment_files(), delay_operations },
            cuts,
        );
    }

    /// Plans `cuts` power cuts, each right after a batch with both a term and entries.
    pub(in crate::core_sim) fn cut_power_at_terms(&mut self, cuts: u64) {
        self.cut_power_at(Trigger::Terms, cuts);
    }

    /// Plans `cuts` power cuts, each of which waits for `trigger`.
    fn cut_power_at(&mut self, trigger: Trigger, cuts: u64) {
        // `wrote_mixed` records a log write with both a term and entries, which triggers a cut.
        // Clear the flag, so that a write from before this call triggers none. Simplified runs
        // (version 2 schedules) keep the flag.
        if let Some(running) = self.running.as_mut().filter(|running| !running.is_simplified()) {
            running.wrote_mixed = false;
        }

        self.power_cuts = Some(PowerCuts { trigger, remaining: cuts, limit: UNTRIGGERED });
    }

    /// Returns the sorted names of the segment files on the disk.
    fn segment_files(&self) -> Vec<String> {
        let mut names = self.disk.attach().list().unwrap_or_default();
        names.retain(|name| name.starts_with("segment-"));
        names.sort_unstable();
        names
    }

    /// Returns whether the log's segment files differ from `known_files`. A new segment counts even
    /// before its file is renamed, because the job that renames the file also syncs it, and a power
    /// cut after that job would be too late. Simplified runs compare only the file names.
    fn have_files_changed(&self, known_files: &[String]) -> bool {
        let files = self.segment_files();
        let running = self.running.as_ref().filter(|running| !running.is_simplified());
        files != known_files
            || running.is_some_and(|running| running.wal.segment_count() > files.len())
    }

    /// Arms the next planned power cut: sets the operation count at which the disk stops (`limit`),
    /// or resets the trigger.
    pub(super) fn arm_power_cut(&mut self) {
        let files = match &self.power_cuts {
            Some(PowerCuts { trigger: Trigger::Files { .. }, .. }) => self.segment_files(),
            _ => Vec::new(),
        };

        let Some(power_cuts) = &mut self.power_cuts else { return };
        match &mut power_cuts.trigger {
            Trigger::Within(operations, random) => {
                power_cuts.limit = self.disk.operations() + random.between(1, *operations);
                self.disk.stop_after(power_cuts.limit);
            }
            // The member restarted for another reason, so this cut is still pending.
            Trigger::Files { known_files, .. } => {
                power_cuts.limit = UNTRIGGERED;
                *known_files = files;
            }
            Trigger::Terms => power_cuts.limit = UNTRIGGERED,
        }
    }

    /// Checks whether the trigger of the planned power cut has fired, and if so sets the operation
    /// count at which the disk stops.
    pub(super) fn check_power_cut_trigger(&mut self) {
        let Some(PowerCuts { trigger, limit: UNTRIGGERED, .. }) = &self.power_cuts else { return };
        let (delay_operations, changed) = match trigger {
            Trigger::Within(..) => return,
            Trigger::Files { known_files, delay_operations } => {
                (*delay_operations, self.have_files_changed(known_files))
            }
            Trigger::Terms => (0, false),
        };

        // A log write with both a term and entries fires either trigger.
        let mixed =
            self.running.as_mut().is_some_and(|running| std::mem::take(&mut running.wrote_mixed));

        if changed || mixed {
            let limit = self.disk.operations() + delay_operations;
            self.disk.stop_after(limit);
            if let Some(power_cuts) = &mut self.power_cuts {
                power_cuts.limit = limit;
            }
        }
    }

    /// Tears the log's last write, if the power was cut because that write contained both a term
    /// and entries.
    pub(super) fn tear_last_batch(&self) {
        if let Some(PowerCuts { trigger: Trigger::Terms, .. }) = &self.power_cuts
            && self.power() == Power::Off
        {
            self.disk.tear_in_order();
        }
    }

    /// Returns `Power::Off` if a planned cut has stopped the disk, in which case the caller must
    /// stop the member.
    pub(in crate::core_sim) fn power(&self) -> Power {
        let is_off = self
            .power_cuts
            .as_ref()
            .is_some_and(|power_cuts| self.disk.operations() >= power_cuts.limit);
        if is_off { Power::Off } else { Power::On }
    }

    /// Counts one planned power cut as done, and discards the plan after the last cut.
    pub(in crate::core_sim) fn count_power_cut(&mut self) {
        let Some(power_cuts) = &mut self.power_cuts else { return };
        power_cuts.remaining -= 1;
        if power_cuts.remaining == 0 {
            self.power_cuts = None;
        }
    }

    /// Cancels the remaining power cuts. Returns the state of the power before the cancellation.
    pub(in crate::core_sim) fn cancel_power_cuts(&mut self) -> Power {
        let power = self.power();
        self.power_cuts = None;
        self.disk.stop_after(u64::MAX);
        power
    }
}
