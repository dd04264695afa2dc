//! Histograms, and means with confidence intervals.

use std::collections::BTreeMap;

const SIGNIFICANT_DIGITS: u32 = 4;
const THOUSANDTHS_PER_UNIT: f64 = 1e3;

/// One measured value, in thousandths of its unit.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) value: u64,
    /// Whether the measurement ended first, so that the true value is unknown and at least this.
    pub(super) is_lower_bound: bool,
}

impl Sample {
    pub(super) const fn exact(value: u64) -> Self {
        Self { value, is_lower_bound: false }
    }

    pub(super) const fn lower_bound(value: u64) -> Self {
        Self { value, is_lower_bound: true }
    }
}

/// A histogram whose memory does not grow with the number of values. Values are added in
/// thousandths of the unit in which they are returned.
#[derive(Default)]
pub(super) struct Histogram {
    /// The number of occurrences of each value, rounded to four significant digits.
    counts: BTreeMap<u64, u64>,
    /// The part of `counts` that are lower bounds.
    lower_bounds: BTreeMap<u64, u64>,
    sum: u128,
}

impl Histogram {
    /// Counts a value. Rounding it to `SIGNIFICANT_DIGITS` bounds the number of buckets.
    pub(super) fn add(&mut self, sample: Sample) {
        let Sample { value, is_lower_bound } = sample;
        let digits = value.checked_ilog10().unwrap_or(0) + 1;
        let step = 10_u64.pow(digits.saturating_sub(SIGNIFICANT_DIGITS));
        let rounded = (value + step / 2) / step * step;

        *self.counts.entry(rounded).or_default() += 1;
        if is_lower_bound {
            *self.lower_bounds.entry(rounded).or_default() += 1;
        }
        self.sum += u128::from(value);
    }

    pub(super) fn lower_bound_count(&self) -> u64 {
        self.lower_bounds.values().sum()
    }

    pub(super) fn count(&self) -> u64 {
        self.counts.values().sum()
    }

    pub(super) fn mean(&self) -> f64 {
        self.sum as f64 / self.count().max(1) as f64 / THOUSANDTHS_PER_UNIT
    }

    /// Returns the lowest value that at least `permille` thousandths of the values do not exceed.
    pub(super) fn quantile(&self, permille: u64) -> f64 {
        self.value_at(self.rank(permille)) as f64 / THOUSANDTHS_PER_UNIT
    }

    /// Returns whether a quantile would grow if the lower bounds did.
    pub(super) fn is_lower_bound(&self, permille: u64) -> bool {
        let rank = self.rank(permille);
        let quantile = self.value_at(rank);
        let up_to_quantile =
            |counts: &BTreeMap<u64, u64>| counts.range(..=quantile).map(|(_, n)| n).sum::<u64>();

        let exact = up_to_quantile(&self.counts) - up_to_quantile(&self.lower_bounds);
        !self.lower_bounds.is_empty() && exact < rank
    }

    /// Returns the position of a quantile among the sorted values, from 1.
    fn rank(&self, permille: u64) -> u64 {
        (self.count() * permille).div_ceil(1_000).max(1)
    }

    /// Returns the value with this rank, or 0 without values.
    fn value_at(&self, rank: u64) -> u64 {
        let mut missing = rank;
        for (value, count) in &self.counts {
            missing = missing.saturating_sub(*count);
            if missing == 0 {
                return *value;
            }
        }
        0
    }
}

/// The running mean and variance of independent samples, by Welford's algorithm.
#[derive(Clone, Copy, Default)]
pub(super) struct Estimate {
    count: u32,
    mean: f64,
    squared_deviations: f64,
}

impl Estimate {
    /// Updates the mean and the variance with one sample, by Welford's algorithm.
    pub(super) fn add(&mut self, sample: f64) {
        let deviation = sample - self.mean;
        self.count += 1;
        self.mean += deviation / f64::from(self.count);
        self.squared_deviations += deviation * (sample - self.mean);
    }

    pub(super) fn mean(self) -> Option<f64> {
        (self.count > 0).then_some(self.mean)
    }

    /// Returns half the width of the mean's 95% confidence interval, by Student's t-distribution.
    pub(super) fn margin(self) -> Option<f64> {
        // The 97.5% quantiles of the distribution, by its degrees of freedom.
        const T_ONE_DEGREE: f64 = 12.706;
        const T_TWO_DEGREES: f64 = 4.303;
        // The Cornish-Fisher expansion, whose error is below 0.2% from three degrees on.
        // It is a polynomial in `1 / degrees`, listed from the highest power down.
        const COEFFICIENTS: [f64; 5] = [1.59, 2.556, 2.822, 2.372, 1.96];

        let degrees = f64::from(self.count) - 1.0;
        let t = match self.count {
            0 | 1 => return None,
            2 => T_ONE_DEGREE,
            3 => T_TWO_DEGREES,
            _ => COEFFICIENTS.iter().fold(0.0, |sum, coefficient| sum / degrees + coefficient),
        };
        Some(t * (self.squared_deviations / degrees / f64::from(self.count)).sqrt())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_use_nearest_rank() {
        let mut histogram = Histogram::default();
        (1..=200).for_each(|value| histogram.add(Sample::exact(value * 1_000)));
        histogram.add(Sample::exact(1_234_567));
        let quantiles = [0, 500, 990, 1_000].map(|permille| histogram.quantile(permille));
        assert_eq!(quantiles, [1.0, 101.0, 199.0, 1_235.0]);
    }

    #[test]
    fn margins_follow_students_t() {
        // The standard error of the samples 1 to n is the root of (n + 1) / 12.
        for (count, t) in [(2, 12.706), (4, 3.182), (10, 2.262), (100, 1.984)] {
            let mut estimate = Estimate::default();
            (1..=count).for_each(|sample| estimate.add(f64::from(sample)));
            let expected = t * (f64::from(count + 1) / 12.0).sqrt();
            assert!((estimate.margin().unwrap() / expected - 1.0).abs() < 0.002, "{count}");
        }
    }
}
