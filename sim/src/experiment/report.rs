//! The results of an experiment: distributions of each metric, as text and as CSV.

use super::clients::Kind;
use super::file::without_controls;
use super::run::{Measurements, WarmUp};
use super::scenario::{Choice, Scenario};
use super::statistics::{Estimate, Histogram, Sample};
use super::styles::Styles;
use super::units::{MICROS_PER_MILLI, MICROS_PER_SECOND};
use super::{Experiment, html, plot};
use crate::trace::provenance::Provenance;
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::iter::once;
use std::path::Path;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SKIPPED: &str = "skipped faults";
/// The number of intervals into which a timeline divides the measured time.
const INTERVALS: usize = 50;
/// The factor from a metric's unit to its stored values.
const THOUSANDTHS_PER_UNIT: u64 = 1_000;
const P50_PERMILLE: u64 = 500;
const P90_PERMILLE: u64 = 900;
const P99_PERMILLE: u64 = 990;
const MAX_PERMILLE: u64 = 1_000;
/// The percentiles of a table or a [`Summary`].
const PERCENTILES: [u64; 5] = [0, P50_PERMILLE, P90_PERMILLE, P99_PERMILLE, MAX_PERMILLE];
/// The first columns of each metric's table. Columns of counts follow.
const FIGURE_COLUMNS: [&str; 7] = ["", "mean", "min", "p50", "p90", "p99", "max"];

/// The columns of the CSV files, after the scenario and the protocol. The commit, the mutation and
/// the varied keys follow.
const SUMMARY_COLUMNS: &str =
    "metric,unit,count,unrecovered,mean,min,p50,p90,p99,max,failed,ci95,version";
const RUN_COLUMNS: &str = "\
    seed,commits,latency_p50_ms,latency_p99_ms,failover_max_ms,unrecovered,leaderless_ms,\
    elections,bytes_sent,offered,failed,commits_per_s,reads,read_p50_ms,read_p99_ms,\
    reads_offered,reads_failed,reads_per_s,version,longest_pause_ms,pause_ended,skipped_faults";
const TIMELINE_COLUMNS: &str = "metric,unit,start_s,mean,ci95,version";

/// The results of [`Experiment::run`]. `Display` shows the percentiles of all metrics.
pub struct Report {
    pub(super) title: String,
    pub(super) description: String,
    pub(super) text: String,
    pub(super) provenance: Provenance,
    /// The paths of the keys in which the scenarios differ.
    varied_keys: Vec<String>,
    pub(super) series: Vec<Series>,
    /// The metrics that any series has values for.
    pub(super) metrics: Vec<Metric>,
    /// What a reader of the figures must know about the runs.
    pub(super) remarks: Vec<String>,
}

/// The distribution of one metric in one scenario with one protocol. Times are in milliseconds,
/// and sizes in kilobytes.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Summary {
    /// The name of the scenario, and that of the protocol if there are several.
    pub series: String,
    /// The number of values. For a latency, the number of offered requests.
    pub count: u64,
    /// The number of requests that timed out. Each has the timeout as its latency.
    pub failed: u64,
    /// The number of outages that outlasted their run. Each has a lower bound as its value.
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
    /// The scenario's choices, and the protocol if there are several.
    pub(super) choices: Vec<Choice>,
    pub(super) seeds: std::ops::RangeInclusive<u64>,
    /// The length of an interval of the timelines, in seconds.
    pub(super) interval: f64,
    /// The first two columns of the CSV files.
    csv_prefix: String,
    /// Their last columns.
    csv_suffix: String,
    distributions: Vec<(Metric, Distribution)>,
    /// The number of runs with each kind of [`WarmUp`].
    warm_ups: [u64; 3],
    /// The rows of `runs.csv`.
    rows: String,
}

/// The values of one metric in one series.
#[derive(Default)]
pub(super) struct Distribution {
    pub(super) values: Histogram,
    /// The mean, p50 and p99 of a run, across the seeds.
    pub(super) per_run: [Estimate; 3],
    /// Whether each of these was a lower bound in any run.
    pub(super) has_lower_bound: [bool; 3],
    /// The mean in each interval, across the seeds. Only the metrics of requests have a timeline.
    pub(super) timeline: Vec<Estimate>,
    /// The intervals in which some value is a lower bound.
    pub(super) bounded_intervals: BTreeSet<usize>,
    /// For a latency, the throughput of the same requests.
    pub(super) throughput: Option<Estimate>,
}

/// An index into [`Distribution::per_run`].
#[derive(Clone, Copy)]
pub(super) enum Statistic {
    Mean,
    P50,
    P99,
}

/// The outcomes of one run's requests of one kind, in total and for each interval of the timeline.
struct RequestTally {
    /// The latency of each request that was offered in the measured time, in microseconds.
    latencies: Vec<Sample>,
    failed: u64,
    responses: [u64; INTERVALS],
    latencies_ms: [Estimate; INTERVALS],
    failure_percentages: [Estimate; INTERVALS],
}

impl RequestTally {
    /// Sorts the requests of one `kind` into the intervals of the measured time, which follows the
    /// warm-up. A response counts where it arrived, and a latency where its request was issued.
    fn new(scenario: &Scenario, kind: Kind, run: &Measurements) -> Self {
        let timeout = scenario.workload.timeout.0;
        let interval_of = |time: u64| {
            let since_warmup = time.checked_sub(run.start)?;
            let interval = since_warmup * INTERVALS as u64 / scenario.duration.0;
            usize::try_from(interval).ok().filter(|interval| *interval < INTERVALS)
        };

        let mut tally = Self {
            latencies: Vec::new(),
            failed: 0,
            responses: [0; INTERVALS],
            latencies_ms: [Estimate::default(); INTERVALS],
            failure_percentages: [Estimate::default(); INTERVALS],
        };
        for request in run.requests.iter().filter(|request| request.kind == kind) {
            if let Some(interval) = request.completed_at.and_then(interval_of) {
                tally.responses[interval] += 1;
            }

            let Some(interval) = interval_of(request.offered_at) else { continue };
            let latency = request.completed_at.map_or(u64::MAX, |at| at - request.offered_at);
            let has_failed = latency > timeout;
            if has_failed {
                tally.failed += 1;
            }
            tally.failure_percentages[interval].add(if has_failed { 100.0 } else { 0.0 });

            // A failure counts as the timeout, so that it can't improve any figure.
            tally
                .latencies
                .push(Sample { value: latency.min(timeout), is_lower_bound: has_failed });
            tally.latencies_ms[interval].add(to_millis(latency.min(timeout)));
        }
        tally
    }
}

fn to_millis(micros: u64) -> f64 {
    micros as f64 / MICROS_PER_MILLI as f64
}

impl Distribution {
    pub(super) const fn is_latency(&self) -> bool {
        self.throughput.is_some()
    }

    /// Adds the values of one run, and returns their mean, p50 and p99.
    fn add(&mut self, values: impl IntoIterator<Item = Sample>) -> Option<[f64; 3]> {
        let mut run = Histogram::default();
        for value in values {
            run.add(value);
            self.values.add(value);
        }
        if run.count() == 0 {
            return None;
        }

        let figures = [run.mean(), run.quantile(P50_PERMILLE), run.quantile(P99_PERMILLE)];
        for (estimate, figure) in self.per_run.iter_mut().zip(figures) {
            estimate.add(figure);
        }

        self.has_lower_bound[Statistic::Mean as usize] |= run.lower_bound_count() > 0;
        self.has_lower_bound[Statistic::P50 as usize] |= run.is_lower_bound(P50_PERMILLE);
        self.has_lower_bound[Statistic::P99 as usize] |= run.is_lower_bound(P99_PERMILLE);
        Some(figures)
    }

    /// Adds one run's value in each time interval, if it has one, to the means across the seeds.
    fn add_timeline(&mut self, run: [Option<f64>; INTERVALS]) {
        self.timeline.resize(INTERVALS, Estimate::default());
        for (estimate, value) in self.timeline.iter_mut().zip(run) {
            if let Some(value) = value {
                estimate.add(value);
            }
        }
    }

    fn summary(&self, series: &Series) -> Summary {
        let lower_bounds = self.values.lower_bound_count();
        Summary {
            series: series.label.clone(),
            count: self.values.count(),
            failed: if self.is_latency() { lower_bounds } else { 0 },
            unrecovered: if self.is_latency() { 0 } else { lower_bounds },
            mean: self.values.mean(),
            percentiles: PERCENTILES.map(|permille| self.values.quantile(permille)),
        }
    }

    /// Formats the mean and the percentiles of its `summary`, and marks each lower bound with `≥`.
    fn marked_figures(&self, summary: &Summary) -> Vec<String> {
        let is_mean_bound = self.values.lower_bound_count() > 0;
        let are_bounds = PERCENTILES.map(|permille| self.values.is_lower_bound(permille));

        let mut figures = summary.figures();
        for (figure, is_bound) in figures.iter_mut().zip(once(is_mean_bound).chain(are_bounds)) {
            if is_bound {
                figure.insert(0, '≥');
            }
        }
        figures
    }
}

impl Series {
    /// Creates the empty results of the scenario `name` with one `protocol`. `subjects` is the
    /// number of protocols in the experiment; plots treat several of them like variants.
    pub(super) fn new(
        name: &str,
        protocol: &str,
        subjects: usize,
        scenario: &Scenario,
        provenance: &Provenance,
    ) -> Self {
        let label = match name {
            "" => protocol.to_owned(),
            _ if subjects == 1 => name.to_owned(),
            _ => format!("{name}: {protocol}"),
        };
        let subject =
            (subjects > 1).then(|| Choice { key: Choice::VARIANT.into(), value: protocol.into() });

        let build = provenance.keys();
        let values = scenario.choices.iter().map(|choice| choice.value.as_str());
        let suffix: Vec<_> =
            [build.commit, build.mutation].into_iter().chain(values).map(csv_field).collect();

        Self {
            csv_suffix: suffix.join(","),
            label,
            note: scenario.note.clone(),
            csv_prefix: format!("{},{}", csv_field(name), csv_field(protocol)),
            choices: scenario.choices.iter().cloned().chain(subject).collect(),
            seeds: scenario.first_seed..=scenario.first_seed + scenario.seeds - 1,
            interval: scenario.duration.0 as f64 / MICROS_PER_SECOND as f64 / INTERVALS as f64,
            distributions: Vec::new(),
            warm_ups: [0; 3],
            rows: String::new(),
        }
    }

    /// Returns the distribution of the metric `name`, and creates it on first use.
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

    /// Adds the measurements of one run to each metric, and appends the run's row of `runs.csv`.
    /// Metrics take thousandths of their unit: microseconds for `ms`, and bytes for `kB`.
    pub(super) fn add(&mut self, scenario: &Scenario, seed: u64, run: &Measurements) {
        self.warm_ups[run.warm_up as usize] += 1;
        let pause = self.add_longest_pause(run.longest_pause);

        let failover_max = run.failovers.iter().map(|failover| failover.value).max();
        let unrecovered = run.failovers.iter().filter(|failover| failover.is_lower_bound).count();
        if !run.failovers.is_empty() {
            let meaning = "From a fault to the first commit of a command proposed after it.";
            self.distribution("failover", "ms", meaning).add(run.failovers.iter().copied());
        }

        let meaning = "The total time per run in which the newest leader is down or has resigned.";
        self.distribution("time without a leader", "ms", meaning).add([run.leaderless]);

        let commands = self.add_requests(scenario, Kind::Command, run);
        let has_reads = scenario.workload.read_rate > 0;
        let reads = has_reads.then(|| self.add_requests(scenario, Kind::Read, run));

        let meaning = "The number of leaders that were elected per run.";
        self.distribution("elections", "leaders", meaning)
            .add([Sample::exact(run.elections * THOUSANDTHS_PER_UNIT)]);

        if !(scenario.faults.is_empty() && scenario.steps.is_empty()) {
            let meaning = "The faults per run that did not happen as written. The trace says why.";
            self.distribution(SKIPPED, "faults", meaning)
                .add([Sample::exact(run.skipped_faults * THOUSANDTHS_PER_UNIT)]);
        }

        let bytes = self.add_traffic(scenario, &run.bytes_to_sites);

        // The order is that of `RUN_COLUMNS`.
        let millis = |micros: u64| to_millis(micros).to_string();
        let [completed, p50, p99, offered, failed, throughput] = commands;
        let columns = [
            self.csv_prefix.clone(),
            seed.to_string(),
            completed,
            p50,
            p99,
            failover_max.map(millis).unwrap_or_default(),
            unrecovered.to_string(),
            millis(run.leaderless.value),
            run.elections.to_string(),
            bytes.to_string(),
            offered,
            failed,
            throughput,
            reads.unwrap_or_default().join(","),
            VERSION.to_owned(),
            pause,
            run.skipped_faults.to_string(),
            self.csv_suffix.clone(),
        ];
        self.rows += &(columns.join(",") + "\n");
    }

    /// Adds one run's longest pause, and returns its two columns of `runs.csv`.
    fn add_longest_pause(&mut self, pause: Option<Sample>) -> String {
        let Some(pause) = pause else { return ",".to_owned() };

        let meaning = "The longest time per run between two commits of commands.";
        self.distribution("longest pause", "ms", meaning).add([pause]);
        format!("{},{}", to_millis(pause.value), !pause.is_lower_bound)
    }

    /// Describes the runs whose warm-up was not as planned.
    fn warm_up_remarks(&self) -> Vec<String> {
        let runs: u64 = self.warm_ups.iter().sum();
        let mut remarks = Vec::new();
        for (kind, what) in [
            (WarmUp::Extended, "the warm-up was extended, because the first election outlasted it"),
            (WarmUp::Insufficient, "the cluster had not started when the measurements began"),
        ] {
            let count = self.warm_ups[kind as usize];
            if count > 0 {
                remarks.push(format!("{}: in {count} of {runs} runs, {what}", self.label));
            }
        }
        remarks
    }

    /// Adds the bytes that one run has sent, in total and to each site. Returns the total.
    fn add_traffic(&mut self, scenario: &Scenario, bytes_to_sites: &[u64]) -> u64 {
        let total: u64 = bytes_to_sites.iter().sum();
        let meaning = "Per run: the commands, and 64 bytes per message. Relaying counts once.";
        self.distribution("bytes sent", "kB", meaning).add([Sample::exact(total)]);

        if scenario.sites.len() > 1 {
            let sites = scenario.sites.keys().map(|name| without_controls(name));
            for (site, bytes) in sites.zip(bytes_to_sites) {
                let meaning = "The part of the bytes that is addressed to the site's members.";
                self.distribution(&format!("bytes sent to {site}"), "kB", meaning)
                    .add([Sample::exact(*bytes)]);
            }
        }
        total
    }

    /// Adds one run's requests of one kind. Returns their columns of `runs.csv`: completed, p50,
    /// p99, offered, failed and throughput.
    fn add_requests(&mut self, scenario: &Scenario, kind: Kind, run: &Measurements) -> [String; 6] {
        let RequestTally { latencies, failed, responses, latencies_ms, failure_percentages } =
            RequestTally::new(scenario, kind, run);
        let offered = latencies.len() as u64;
        let interval_seconds = self.interval;

        // Distributions store integers, in thousandths of their unit.
        let total_responses: u64 = responses.iter().sum();
        let rate_thousandths =
            total_responses * THOUSANDTHS_PER_UNIT * MICROS_PER_SECOND / scenario.duration.0;
        let rate = rate_thousandths as f64 / THOUSANDTHS_PER_UNIT as f64;

        let [latency_name, throughput_name, failures_name] = match kind {
            Kind::Command => ["commit latency", "throughput", "failed commands"],
            Kind::Read => ["read latency", "read throughput", "failed reads"],
        };

        let meaning = "From the time a request is due to its response, including elections and \
                       retries. A failed request counts as the timeout.";
        let latency = self.distribution(latency_name, "ms", meaning);
        let figures = latency.add(latencies);
        latency.add_timeline(latencies_ms.map(Estimate::mean));
        let has_failures = |interval: &usize| failure_percentages[*interval].mean() > Some(0.0);
        latency.bounded_intervals.extend((0..INTERVALS).filter(has_failures));
        latency.throughput.get_or_insert_default().add(rate);

        let meaning = "The responses per second of the measured time, including late ones and \
                       those to the requests of the warm-up.";
        let throughput = self.distribution(throughput_name, "1/s", meaning);
        throughput.add([Sample::exact(rate_thousandths)]);
        throughput.add_timeline(responses.map(|count| Some(count as f64 / interval_seconds)));

        let meaning = "The share of a run's requests that got no response within the timeout.";
        let failures = self.distribution(failures_name, "%", meaning);
        if offered > 0 {
            // Round the percentage up, so that a single failure never shows as zero.
            failures.add([Sample::exact((failed * 100 * THOUSANDTHS_PER_UNIT).div_ceil(offered))]);
        }
        failures.add_timeline(failure_percentages.map(Estimate::mean));

        let [_, p50, p99] =
            figures.map(|figures| figures.map(|figure| figure.to_string())).unwrap_or_default();
        let completed = (offered - failed).to_string();
        [completed, p50, p99, offered.to_string(), failed.to_string(), rate.to_string()]
    }
}

impl Report {
    pub(super) fn new(experiment: &Experiment, series: Vec<Series>) -> Self {
        let mut metrics = Vec::new();
        for (metric, distribution) in series.iter().flat_map(|series| &series.distributions) {
            let is_shown = metric.name != SKIPPED || distribution.values.mean() > 0.0;
            if is_shown && !metrics.contains(metric) {
                metrics.push(metric.clone());
            }
        }
        // List these first, even if the first scenario lacks them.
        metrics.sort_by_key(|metric| (metric.name != "longest pause", metric.name != "failover"));

        let Experiment { title, description, text, provenance, scenarios, .. } = experiment;
        let (_, first) = &scenarios[0];
        Self {
            title: title.clone(),
            description: description.clone(),
            text: text.clone(),
            provenance: provenance.clone(),
            varied_keys: first.choices.iter().map(|choice| choice.key.clone()).collect(),
            remarks: series.iter().flat_map(Series::warm_up_remarks).collect(),
            series,
            metrics,
        }
    }

    /// Returns the series that have the metric with this name.
    pub(super) fn distributions(&self, name: &str) -> Vec<(&Series, &Distribution)> {
        let mut found = Vec::new();
        for series in &self.series {
            for (metric, distribution) in &series.distributions {
                if metric.name == name {
                    found.push((series, distribution));
                }
            }
        }
        found
    }

    /// Returns the distribution of a metric in each series that has it. The metrics are `failover`,
    /// `time without a leader`, `commit latency`, `throughput`, `failed commands`, `read latency`,
    /// `read throughput`, `failed reads`, `elections`, `longest pause`, `skipped faults`,
    /// `bytes sent` and `bytes sent to SITE`.
    pub fn summary(&self, metric: &str) -> impl Iterator<Item = Summary> {
        self.distributions(metric).into_iter().map(|(series, values)| values.summary(series))
    }

    /// Plots the percentiles of a metric as SVG, with one row for each series. Returns `None` if no
    /// series has the metric.
    #[must_use]
    pub fn plot(&self, metric: &str) -> Option<String> {
        let metric = self.metrics.iter().find(|known| known.name == metric)?;
        let all = self.distributions(&metric.name);
        let rows: Vec<_> = all.iter().map(|(series, values)| values.summary(series)).collect();
        let styles = Styles::new(all.iter().map(|(series, _)| series.choices.as_slice()));
        let colors: Vec<_> =
            all.iter().map(|(series, _)| styles.of(&series.choices).color).collect();
        Some(plot::percentiles(metric, &rows, &colors, &self.provenance.to_string()))
    }

    /// Returns the table of a metric, beginning with its header.
    pub(super) fn table(&self, metric: &str) -> Vec<Vec<String>> {
        let counts: &[_] = match metric {
            "commit latency" => &["offered", "committed", "failed", "commits/s"],
            "read latency" => &["offered", "served", "failed", "reads/s"],
            "failover" | "longest pause" | "time without a leader" => &["values", "ongoing"],
            _ => &["runs"],
        };
        let header = [&FIGURE_COLUMNS, counts].concat();

        let rows = self.distributions(metric).into_iter().map(|(series, distribution)| {
            let row = distribution.summary(series);
            let mut cells =
                [vec![series.label.clone()], distribution.marked_figures(&row)].concat();

            cells.push(row.count.to_string());
            if let Some(throughput) = distribution.throughput.and_then(Estimate::mean) {
                cells.extend([row.count - row.failed, row.failed].map(|count| count.to_string()));
                cells.push(plot::figure(throughput));
            }
            if counts.contains(&"ongoing") {
                cells.push(row.unrecovered.to_string());
            }
            cells
        });
        [header.into_iter().map(Into::into).collect()].into_iter().chain(rows).collect()
    }

    /// Writes `report.html`, `summary.csv`, `runs.csv` and `timeline.csv` into `directory`, which
    /// is created if necessary.
    ///
    /// - `summary.csv` has a row for each scenario and metric, with the counts of a [`Summary`].
    /// - `runs.csv` has a row for each scenario and seed. The longest pause is a lower bound unless
    ///   `pause_ended`, and the longest failover unless `unrecovered` is 0. Only the summary says
    ///   whether a time without a leader is a lower bound.
    /// - `timeline.csv` has the mean latency, throughput and failures in 50 intervals of the
    ///   measured time. A latency belongs to the time when its request was due.
    ///
    /// Each row names Holm's version, commit and mutation, and has a column for each varied
    /// setting. The column `ci95` is half the width of the 95% confidence interval (Student's t)
    /// for the runs' means. A plot against a setting spaces the setting's values equally.
    ///
    /// # Errors
    /// Fails if a file can't be written.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let varied: String =
            self.varied_keys.iter().map(|key| format!(",{}", csv_field(key))).collect();
        let header = |columns| format!("scenario,protocol,{columns},commit,mutation{varied}\n");
        let mut summary = header(SUMMARY_COLUMNS);
        let mut runs = header(RUN_COLUMNS);
        let mut timeline = header(TIMELINE_COLUMNS);

        let figure = |value: Option<f64>| value.map(plot::figure).unwrap_or_default();
        for series in &self.series {
            runs += &series.rows;
            let suffix = format!("{VERSION},{}", series.csv_suffix);
            for (Metric { name, unit, .. }, distribution) in &series.distributions {
                let key = format!("{},{},{unit}", series.csv_prefix, csv_field(name));
                let row @ Summary { count, unrecovered, failed, .. } =
                    &distribution.summary(series);
                let figures = row.figures().join(",");
                let margin = figure(distribution.per_run[Statistic::Mean as usize].margin());
                summary +=
                    &format!("{key},{count},{unrecovered},{figures},{failed},{margin},{suffix}\n");

                for (number, estimate) in (0..).zip(&distribution.timeline) {
                    let start = f64::from(number) * series.interval;
                    let figures = [Some(start), estimate.mean(), estimate.margin()].map(figure);
                    timeline += &format!("{key},{},{suffix}\n", figures.join(","));
                }
            }
        }

        std::fs::create_dir_all(directory)?;
        std::fs::write(directory.join("summary.csv"), summary)?;
        std::fs::write(directory.join("runs.csv"), runs)?;
        std::fs::write(directory.join("timeline.csv"), timeline)?;
        std::fs::write(directory.join("report.html"), html::render(self))
    }
}

impl Summary {
    /// Formats the mean and the percentiles, which are empty without values.
    fn figures(&self) -> Vec<String> {
        let values = [self.mean].into_iter().chain(self.percentiles);
        values
            .map(|value| if self.count == 0 { String::new() } else { plot::figure(value) })
            .collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n{}", self.title, self.provenance)?;

        let width =
            self.series.iter().map(|series| series.label.chars().count()).max().unwrap_or(0);
        for Metric { name, unit, .. } in &self.metrics {
            writeln!(f, "\n{name} ({unit})")?;
            for row in self.table(name) {
                write!(f, "  {:width$}", row[0])?;
                for figure in &row[1..FIGURE_COLUMNS.len()] {
                    write!(f, " {figure:>6}")?;
                }
                for count in &row[FIGURE_COLUMNS.len()..] {
                    write!(f, " {count:>9}")?;
                }
                writeln!(f)?;
            }
        }

        if !self.remarks.is_empty() {
            writeln!(f, "\n{}", self.remarks.join("\n"))?;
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
