//! The results of an experiment: distributions of each metric, as text and as CSV.

use super::file::without_controls;
use super::run::Measurements;
use super::scenario::Scenario;
use super::{Experiment, html, plot};
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::io;
use std::path::Path;

/// The results of [`Experiment::run`]. `Display` shows the percentiles of all metrics.
pub struct Report {
    pub(super) title: String,
    pub(super) description: String,
    pub(super) text: String,
    pub(super) series: Vec<Series>,
    /// The metrics that any series has values for.
    pub(super) metrics: Vec<Metric>,
}

/// The distribution of one metric in one scenario with one protocol. Times are in milliseconds,
/// and sizes in kilobytes.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Summary {
    /// The name of the scenario, and that of the protocol if there are several.
    pub series: String,
    /// The number of values.
    pub count: u64,
    /// The number of faults after which nothing was committed. They have no value.
    pub unrecovered: u64,
    /// The mean, or 0 without values.
    pub mean: f64,
    /// The minimum, p50, p90, p99 and maximum, to four significant digits.
    pub percentiles: [f64; 5],
}

/// A measured quantity. Its values are stored in thousandths of its unit.
#[derive(Clone, PartialEq)]
pub(super) struct Metric {
    pub(super) name: String,
    pub(super) unit: &'static str,
    pub(super) meaning: &'static str,
}

/// The results of one scenario with one protocol.
pub(super) struct Series {
    pub(super) label: String,
    pub(super) note: String,
    /// The first two columns of the CSV files.
    csv_prefix: String,
    sites: Vec<String>,
    distributions: Vec<(Metric, Distribution)>,
    /// The rows of `runs.csv`.
    rows: String,
}

/// A histogram whose memory does not grow with the number of values.
#[derive(Default)]
pub(super) struct Distribution {
    /// The number of occurrences of each value, rounded to four significant digits.
    counts: BTreeMap<u64, u64>,
    sum: u128,
    unrecovered: u64,
}

impl Distribution {
    fn add(&mut self, value: u64) {
        let step = 10_u64.pow(value.checked_ilog10().unwrap_or(0).saturating_sub(3));
        *self.counts.entry((value + step / 2) / step * step).or_default() += 1;
        self.sum += u128::from(value);
    }

    fn count(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Returns the lowest value that at least `permille` thousandths of the values do not exceed.
    pub(super) fn quantile(&self, permille: u64) -> f64 {
        let mut missing = (self.count() * permille).div_ceil(1_000);
        let is_enough = |(_, count): &(&u64, &u64)| {
            missing = missing.saturating_sub(**count);
            missing == 0
        };
        self.counts.iter().find(is_enough).map_or(0.0, |(value, _)| *value as f64 / 1e3)
    }

    pub(super) fn summary(&self, series: &Series) -> Summary {
        Summary {
            series: series.label.clone(),
            count: self.count(),
            unrecovered: self.unrecovered,
            mean: self.sum as f64 / self.count().max(1) as f64 / 1e3,
            percentiles: [0, 500, 900, 990, 1_000].map(|permille| self.quantile(permille)),
        }
    }
}

impl Series {
    /// Creates an empty series. `subjects` is the number of protocols in the experiment.
    pub(super) fn new(name: &str, protocol: &str, subjects: usize, scenario: &Scenario) -> Self {
        let label = match name {
            "" => protocol.to_owned(),
            _ if subjects == 1 => name.to_owned(),
            _ => format!("{name}: {protocol}"),
        };
        Self {
            label,
            note: scenario.note.clone(),
            csv_prefix: format!("{},{}", csv_field(name), csv_field(protocol)),
            sites: scenario.sites.keys().map(|name| without_controls(name)).collect(),
            distributions: Vec::new(),
            rows: String::new(),
        }
    }

    fn distribution(
        &mut self,
        name: &str,
        unit: &'static str,
        meaning: &'static str,
    ) -> &mut Distribution {
        let position = self.distributions.iter().position(|(metric, _)| metric.name == name);
        let position = position.unwrap_or_else(|| {
            let metric = Metric { name: name.to_owned(), unit, meaning };
            self.distributions.push((metric, Distribution::default()));
            self.distributions.len() - 1
        });
        &mut self.distributions[position].1
    }

    /// Adds the measurements of one run.
    pub(super) fn add(&mut self, seed: u64, run: Measurements) {
        let meaning = "From a fault to the first commit of a command proposed after it.";
        for failover in &run.failovers {
            let distribution = self.distribution("failover", "ms", meaning);
            match failover {
                Some(micros) => distribution.add(*micros),
                None => distribution.unrecovered += 1,
            }
        }
        let meaning = "The total time per run in which the newest leader is down or has resigned.";
        self.distribution("time without a leader", "ms", meaning).add(run.leaderless);
        let (mut own, meaning) =
            (Distribution::default(), "From a proposal at the leader to its commit there.");
        let all = self.distribution("commit latency", "ms", meaning);
        for latency in &run.latencies {
            all.add(*latency);
            own.add(*latency);
        }
        let meaning = "The number of leaders that were elected per run.";
        self.distribution("elections", "leaders", meaning).add(run.elections * 1_000);
        let bytes = run.bytes_to_sites.iter().sum();
        let meaning = "Per run: the commands, and 64 bytes per message. Relaying counts once.";
        self.distribution("bytes sent", "kB", meaning).add(bytes);
        for (site, bytes) in self
            .sites
            .clone()
            .iter()
            .zip(&run.bytes_to_sites)
            .filter(|_| run.bytes_to_sites.len() > 1)
        {
            let meaning = "The part of the bytes that is addressed to the site's members.";
            self.distribution(&format!("bytes sent to {site}"), "kB", meaning).add(*bytes);
        }
        let millis = |micros: u64| (micros as f64 / 1e3).to_string();
        let latency = |permille| {
            if run.latencies.is_empty() {
                String::new()
            } else {
                own.quantile(permille).to_string()
            }
        };
        let columns = [
            self.csv_prefix.clone(),
            seed.to_string(),
            run.latencies.len().to_string(),
            latency(500),
            latency(990),
            run.failovers.iter().flatten().max().copied().map(millis).unwrap_or_default(),
            run.failovers.iter().filter(|failover| failover.is_none()).count().to_string(),
            millis(run.leaderless),
            run.elections.to_string(),
            bytes.to_string(),
        ];
        self.rows += &(columns.join(",") + "\n");
    }
}

impl Report {
    pub(super) fn new(experiment: &Experiment, series: Vec<Series>) -> Self {
        let mut metrics = Vec::new();
        for (metric, _) in series.iter().flat_map(|series| &series.distributions) {
            if !metrics.contains(metric) {
                metrics.push(metric.clone());
            }
        }
        // The first scenario may have no faults.
        metrics.sort_by_key(|metric| metric.name != "failover");
        let Experiment { title, description, text, .. } = experiment;
        Self {
            title: title.clone(),
            description: description.clone(),
            text: text.clone(),
            series,
            metrics,
        }
    }

    /// Returns the series that have the metric with this name.
    pub(super) fn distributions(&self, name: &str) -> Vec<(&Series, &Distribution)> {
        let all = self
            .series
            .iter()
            .flat_map(|series| series.distributions.iter().map(move |it| (series, it)));
        all.filter(|(_, (metric, _))| metric.name == name)
            .map(|(series, it)| (series, &it.1))
            .collect()
    }

    /// Returns the distribution of a metric in each series that has it. The metrics are `failover`,
    /// `time without a leader`, `commit latency`, `elections`, `bytes sent` and `bytes sent to
    /// SITE`.
    pub fn summary(&self, metric: &str) -> impl Iterator<Item = Summary> {
        self.distributions(metric).into_iter().map(|(series, values)| values.summary(series))
    }

    /// Plots the percentiles of a metric as SVG, with one row for each series. Returns `None` if no
    /// series has the metric.
    #[must_use]
    pub fn plot(&self, metric: &str) -> Option<String> {
        let metric = self.metrics.iter().find(|it| it.name == metric)?;
        Some(plot::percentiles(metric, &self.summary(&metric.name).collect::<Vec<_>>()))
    }

    /// Writes `report.html`, `summary.csv` and `runs.csv` into `directory`, which is created if
    /// necessary.
    ///
    /// # Errors
    /// Fails if a file can't be written.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let mut summary =
            "scenario,protocol,metric,unit,count,unrecovered,mean,min,p50,p90,p99,max\n".to_owned();
        let mut runs = "scenario,protocol,seed,commits,latency_p50_ms,latency_p99_ms,\
                        failover_max_ms,unrecovered,leaderless_ms,elections,bytes_sent\n"
            .to_owned();
        for series in &self.series {
            runs += &series.rows;
            for (Metric { name, unit, .. }, distribution) in &series.distributions {
                let row = distribution.summary(series);
                let (prefix, name, figures) =
                    (&series.csv_prefix, csv_field(name), row.figures().join(","));
                // Writing to a string can't fail.
                let _ = writeln!(
                    summary,
                    "{prefix},{name},{unit},{},{},{figures}",
                    row.count, row.unrecovered
                );
            }
        }
        std::fs::create_dir_all(directory)?;
        std::fs::write(directory.join("summary.csv"), summary)?;
        std::fs::write(directory.join("runs.csv"), runs)?;
        std::fs::write(directory.join("report.html"), html::render(self))
    }
}

impl Summary {
    /// Formats the mean and the percentiles, which are empty without values.
    pub(super) fn figures(&self) -> Vec<String> {
        let values = [self.mean].into_iter().chain(self.percentiles);
        values
            .map(|value| if self.count == 0 { String::new() } else { plot::figure(value) })
            .collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.title)?;
        let width = self.series.iter().map(|it| it.label.chars().count()).max().unwrap_or(0);
        let columns =
            |cells: &[&str]| cells.iter().fold(String::new(), |line, it| format!("{line} {it:>8}"));
        for Metric { name, unit, .. } in &self.metrics {
            let header = columns(&["mean", "min", "p50", "p90", "p99", "max"]);
            writeln!(f, "\n{name} ({unit})\n  {:width$}{header}", "")?;
            for row in self.summary(name) {
                let figures = row.figures();
                let figures: Vec<_> = figures.iter().map(String::as_str).collect();
                write!(f, "  {:width$}{}", row.series, columns(&figures))?;
                match row.unrecovered {
                    0 => writeln!(f)?,
                    count => writeln!(f, "  no recovery in {count} of {}", count + row.count)?,
                }
            }
        }
        Ok(())
    }
}

/// Quotes a field as in RFC 4180, and keeps a spreadsheet from reading it as a formula.
fn csv_field(text: &str) -> String {
    let guard = if text.starts_with(['=', '+', '-', '@']) { "'" } else { "" };
    if text.contains([',', '"']) {
        format!("\"{guard}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{guard}{text}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_use_nearest_rank() {
        let mut distribution = Distribution::default();
        (1..=200).for_each(|value| distribution.add(value * 1_000));
        distribution.add(1_234_567);
        let quantiles = [0, 500, 990, 1_000].map(|permille| distribution.quantile(permille));
        assert_eq!(quantiles, [1.0, 101.0, 199.0, 1_235.0]);
    }
}
