//! Histograms, and means with confidence intervals.

use std::collections::BTreeMap;

const SIGNIFICANT_DIGITS: u32 = 4;
const THOUSANDTHS_PER_UNIT: f64 = 1e3;

/// A histogram whose memory does not grow with the number of values. Values are added in
/// thousandths of the unit in which they are returned.
#[derive(Default)]
pub(super) struct Histogram {
    /// The number of occurrences of each value, rounded to four significant digits.
    counts: BTreeMap<u64, u64>,
    sum: u128,
}

impl Histogram {
    /// Counts a value. Rounding it to `SIGNIFICANT_DIGITS` bounds the number of buckets.
    pub(super) fn add(&mut self, value: u64) {
        let digits = value.checked_ilog10().unwrap_or(0) + 1;
        let step = 10_u64.pow(digits.saturating_sub(SIGNIFICANT_DIGITS));
        let rounded = (value + step / 2) / step * step;

        *self.counts.entry(rounded).or_default() += 1;
        self.sum += u128::from(value);
    }

    pub(super) fn count(&self) -> u64 {
        self.counts.values().sum()
    }

    pub(super) fn mean(&self) -> f64 {
        self.sum as f64 / self.count().max(1) as f64 / THOUSANDTHS_PER_UNIT
    }

    /// Returns the lowest value that at least `permille` thousandths of the values do not exceed.
    pub(super) fn quantile(&self, permille: u64) -> f64 {
        let mut missing = (self.count() * permille).div_ceil(1_000);
        for (value, count) in &self.counts {
            missing = missing.saturating_sub(*count);
            if missing == 0 {
                return *value as f64 / THOUSANDTHS_PER_UNIT;
            }
        }
        0.0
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
        (1..=200).for_each(|value| histogram.add(value * 1_000));
        histogram.add(1_234_567);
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
