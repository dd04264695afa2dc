//! Shared helpers for Holm's benchmarks. Each target in `benches/` is a program that prints a
//! table; run one with `cargo bench -p holm-benches --bench NAME`.
#![forbid(unsafe_code)]

pub mod baseline;
pub mod memory;
pub mod plot;
pub mod records;

/// The result of a benchmark.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Sorts the values and returns their median.
#[must_use]
pub fn median(mut values: impl AsMut<[f64]>) -> f64 {
    let values = values.as_mut();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The median and spread of several rounds of one measurement.
#[derive(Clone, Copy)]
pub struct Summary {
    /// The median.
    pub median: f64,
    /// The interquartile range, in percent of the median.
    pub spread: f64,
}

impl Summary {
    /// Summarizes the results; `None` if there are none.
    #[must_use]
    pub fn of(mut values: Vec<f64>) -> Option<Self> {
        let last = values.len().checked_sub(1)?;
        let median = median(&mut values);
        let range = values[last - values.len() / 4] - values[values.len() / 4];
        Some(Self { median, spread: 100.0 * range / median })
    }
}

/// Formats the summary in a width of 16 characters.
impl std::fmt::Display for Summary {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{:>10.0} {:>4.0}%", self.median, self.spread)
    }
}

/// Converts a count to `f64`. Counts of 2³² or more become infinity.
#[must_use]
pub fn to_f64(count: u64) -> f64 {
    u32::try_from(count).map_or(f64::INFINITY, f64::from)
}
