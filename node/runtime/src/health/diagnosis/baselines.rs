//! The earlier counters with which a member compares each new report of its cluster.

use crate::health::report::Baseline;

/// The ages at which counters serve as a baseline. In less time, no progress can be expected.
const AGES_MS: std::ops::Range<u64> = 2_000..300_000;

/// The counters of two collections, with their times. The newer becomes the baseline once it is old
/// enough, so the result does not depend on how often the reports are collected.
#[derive(Default)]
pub(crate) struct Baselines {
    older: Option<(u64, Baseline)>,
    newer: Option<(u64, Baseline)>,
}

impl Baselines {
    /// Records the `current` counters, and returns their baseline, which may be empty.
    pub(crate) fn record(&mut self, current: Baseline, now_ms: u64) -> Baseline {
        if self.newer.as_ref().is_none_or(|(at_ms, _)| now_ms >= at_ms + AGES_MS.start) {
            self.older = self.newer.replace((now_ms, current));
        }

        match &self.older {
            Some((at_ms, baseline)) if now_ms < at_ms + AGES_MS.end => baseline.clone(),
            _ => Baseline::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::report::Counters;
    use crate::health::status::Status;

    #[test]
    fn baseline_is_neither_too_new_nor_too_old() {
        let mut baselines = Baselines::default();
        let time_of_baseline = |now_ms| {
            let current = [(now_ms, Counters::of(&Status::default()))].into();
            baselines.record(current, now_ms).into_keys().next()
        };

        let found = [0, 1_999, 2_000, 3_000, 4_000, 304_000].map(time_of_baseline);
        assert_eq!(found, [None, None, Some(0), Some(0), Some(2_000), None]);
    }
}
