//! Benchmarks of Holm: each file in `benches/` is a program that prints a table, run by `cargo
//! bench -p holm-benches --bench NAME`. This library has what several of them use.
#![forbid(unsafe_code)]

pub mod memory;
pub mod plot;
pub mod records;

/// The result of a benchmark.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The median. Sorts the values.
#[must_use]
pub fn median(mut values: impl AsMut<[f64]>) -> f64 {
    let values = values.as_mut();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The results of several rounds of one measurement.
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

/// Prints 16 characters.
impl std::fmt::Display for Summary {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{:>10.0} {:>4.0}%", self.median, self.spread)
    }
}

/// A count, to calculate with; infinite from 2³² on.
#[must_use]
pub fn number(count: u64) -> f64 {
    u32::try_from(count).map_or(f64::INFINITY, f64::from)
}
