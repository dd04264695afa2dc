//! Prints the results, and saves them in a new directory as text, CSV and a plot.

use crate::measure::{Case, Measurement, Round};
use holm_benches::plot::{self, Axis};
use holm_benches::{Result, Summary, csv, percentile, to_f64};
use holm_log_benches::subjects::Subject;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

const MEGABYTE: f64 = 1e6;
const MICROS_PER_SECOND: f64 = 1e6;
const PERCENT: f64 = 100.0;
/// The names of the latency columns, with their ranks in permille.
const PERCENTILES: [(&str, usize); 3] = [("p50", 500), ("p99", 990), ("max", 1000)];

const LEGEND: &str = "
All subjects write equal bytes to preallocated files, and sync them. MB/s counts only the payload.
Rates and ratios are medians of interleaved rounds, and the spread is their interquartile range.
A latency lasts from the start of a writer's append to the end of its sync.";
const COLUMNS: &str = concat!(
    "           records/s spread     MB/s  of pwrite spread",
    "  records/sync   p50 us   p99 us   max us",
);

/// The output of one run.
pub(crate) struct Report {
    directory: PathBuf,
    /// A copy of the standard output, which keeps the disk's description with the figures.
    text: File,
    points: Vec<Point>,
}

struct Point {
    case: Case,
    subject: Subject,
    megabytes_per_second: f64,
}

impl Report {
    /// Creates the directory `log-N` in `parent`, with the first free number.
    pub(crate) fn create(parent: &Path) -> Result<Self> {
        fs::create_dir_all(parent)?;
        let mut number = 1;
        let directory = loop {
            let directory = parent.join(format!("log-{number}"));
            match fs::create_dir(&directory) {
                Ok(()) => break directory,
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(error.into()),
            }
        };

        csv::create_at(&directory.join("results.csv"))?;
        let text = File::create_new(directory.join("results.txt"))?;
        Ok(Self { directory, text, points: Vec::new() })
    }

    /// Prints the description of the disk, and explains the tables.
    pub(crate) fn introduce(&mut self, disk: &str) -> Result<()> {
        self.print(disk)?;
        if cfg!(debug_assertions) {
            self.print("warning:     this is a debug build; use `cargo run --release`")?;
        }
        self.print(LEGEND)
    }

    /// Prints and saves the table of one case.
    pub(crate) fn add(&mut self, case: Case, measurements: &[Measurement]) -> Result<()> {
        let pwrite = measurements.iter().find(|measurement| measurement.subject == Subject::Pwrite);
        let baseline = &pwrite.expect("pwrite always runs").rounds;

        self.print(&format!("\n{case}: {} rounds\n{COLUMNS}", baseline.len()))?;
        for measurement in measurements {
            self.add_row(case, measurement, baseline)?;
        }
        Ok(())
    }

    fn add_row(&mut self, case: Case, measurement: &Measurement, baseline: &[Round]) -> Result<()> {
        let subject = measurement.subject;
        let rounds = &measurement.rounds;
        let record = |unit: &str, values: Vec<f64>| {
            csv::record(&case.to_string(), subject.name(), unit, &values);
            Summary::of(values).expect("there is a round")
        };

        let rates = rounds.iter().map(Round::rate);
        let rate = record("records per second", rates.clone().collect());
        let mut row = format!("{:<10}{:>10.0}{:>6.0}%", subject.name(), rate.median, rate.spread);

        let megabytes = rates.clone().map(|rate| rate * to_f64(case.size as u64) / MEGABYTE);
        let megabytes_per_second = record("MB per second", megabytes.collect()).median;
        row += &format!("{megabytes_per_second:>9.2}");
        self.points.push(Point { case, subject, megabytes_per_second });

        // A ratio within one round cancels slow changes in the disk's speed.
        let ratios = rates.zip(baseline).map(|(rate, baseline)| rate / baseline.rate());
        let ratio = record("ratio to pwrite", ratios.collect());
        row += &format!("{:>11.2}{:>6.0}%", ratio.median, ratio.spread);

        let groups = rounds.iter().map(|round| round.records / to_f64(round.sync_count as u64));
        row += &format!("{:>14.1}", record("records per sync", groups.collect()).median);

        // One round has too few syncs for a p99, so the percentiles cover all rounds.
        let mut latencies: Vec<_> = rounds.iter().flat_map(|it| &it.latencies).copied().collect();
        latencies.sort_unstable();
        for (name, permille) in PERCENTILES {
            let micros = percentile(&latencies, permille).as_secs_f64() * MICROS_PER_SECOND;
            record(&format!("{name} us per sync"), vec![micros]);
            row += &format!("{micros:>9.0}");
        }
        self.print(&row)?;

        if subject == Subject::Wal && ratio.median > 1.0 + ratio.spread / PERCENT {
            self.print("warning: the log does more work than pwrite, so this ratio is unreliable")?;
        }
        Ok(())
    }

    /// Plots the throughput by the bytes in a batch, or by the writers if those have more values.
    pub(crate) fn plot(&self) -> Result<()> {
        let cases = self.points.iter().map(|point| point.case);
        let writers: BTreeSet<_> = cases.clone().map(|case| case.writers).collect();
        let batches: BTreeSet<_> = cases.map(|case| case.batch * case.size).collect();
        let is_by_writers = writers.len() > batches.len();

        let mut series = BTreeMap::<String, Vec<(f64, f64)>>::new();
        for Point { case, subject, megabytes_per_second } in &self.points {
            let name = if is_by_writers {
                format!("{}, batch {}, size {} B", subject.name(), case.batch, case.size)
            } else {
                format!("{}, writers {}", subject.name(), case.writers)
            };
            let x = if is_by_writers { case.writers } else { case.batch * case.size };
            series.entry(name).or_default().push((to_f64(x as u64), *megabytes_per_second));
        }

        let mut lines = Vec::new();
        for (name, points) in &mut series {
            points.sort_by(|left, right| left.0.total_cmp(&right.0));
            lines.push((name.as_str(), points.clone()));
        }

        let x_axis = Axis::Logarithmic(if is_by_writers { "writers" } else { "bytes per batch" });
        let y_axis = Axis::Logarithmic("durable appends, MB per second");
        let path = self.directory.join("throughput.svg");
        fs::write(&path, plot::chart(x_axis, y_axis, &lines))?;
        eprintln!("\nwrote the chart {}", path.display());
        Ok(())
    }

    fn print(&mut self, line: &str) -> Result<()> {
        writeln!(self.text, "{line}")?;
        Ok(writeln!(io::stdout(), "{line}")?)
    }
}
