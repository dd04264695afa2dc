//! Shared helpers for Holm's benchmarks, which `README.md` describes.
#![forbid(unsafe_code)]

pub mod baseline;
pub mod csv;
pub mod disk;
#[cfg(feature = "harness")]
pub mod harness;
pub mod plot;
pub mod records;
pub mod writers;

use std::path::{Path, PathBuf};

/// The result of a benchmark.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Returns the directory for results, `target/bench` in the repository, after creating it.
///
/// # Errors
/// If the directory can't be created.
pub fn output_directory() -> Result<PathBuf> {
    let directory = repository()?.join("target/bench");
    std::fs::create_dir_all(&directory)?;
    Ok(directory)
}

/// Returns the directory whose disk is measured, after creating it: `BENCH_DIR`, or else the
/// directory for results. A relative path starts at the root of the repository, because Cargo runs
/// each benchmark in the directory of its package.
///
/// # Errors
/// If the directory can't be created.
pub fn data_directory() -> Result<PathBuf> {
    let Some(path) = std::env::var_os("BENCH_DIR") else { return output_directory() };

    let directory = repository()?.join(path);
    std::fs::create_dir_all(&directory)
        .map_err(|error| format!("creating BENCH_DIR {}: {error}", directory.display()))?;
    Ok(directory)
}

fn repository() -> Result<&'static Path> {
    Ok(Path::new(env!("CARGO_MANIFEST_DIR")).parent().ok_or("no repository")?)
}

/// Returns the path `target/bench/NAME.EXTENSION` for a new result. An earlier result at that path
/// moves to `NAME.N.EXTENSION`, with the first free number.
fn vacate_result_path(name: &str, extension: &str) -> Result<PathBuf> {
    let path = output_directory()?.join(format!("{name}.{extension}"));
    if path.exists() {
        let mut numbered =
            (1_u64..).map(|number| path.with_extension(format!("{number}.{extension}")));
        let free = numbered.find(|path| !path.exists()).ok_or("no free file name")?;
        std::fs::rename(&path, free)?;
    }
    Ok(path)
}

/// Sorts the values and returns their upper median, or 0 if there are none.
#[must_use]
pub fn median(mut values: impl AsMut<[f64]>) -> f64 {
    let values = values.as_mut();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}

/// Returns a nearest-rank percentile, such as p99 for 990 `permille`, or 0 if there are no values.
#[must_use]
pub fn percentile<T: Copy + Default>(sorted: &[T], permille: usize) -> T {
    let rank = (sorted.len() * permille).div_ceil(1000).max(1);
    sorted.get(rank - 1).copied().unwrap_or_default()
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

        // `median` has sorted the values.
        let quarter = values.len() / 4;
        let range = values[last - quarter] - values[quarter];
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
