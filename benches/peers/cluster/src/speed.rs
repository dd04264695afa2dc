//! Benchmarks throughput and latency, and reports them as tables, CSV and a chart.

use crate::cluster::{Cluster, Measurement};
use crate::load::{Load, Workload, count, nanos};
use crate::subject::Subject;
use holm_benches::plot::{self, Axis};
use holm_benches::{Summary, csv, median};

/// A round is too short for a load if a typical client completes fewer requests in it.
const REQUESTS_PER_ROUND_MIN: u64 = 4;

/// The measurements of one cluster, in the order of the rounds.
struct Series {
    name: String,
    subject: Subject,
    rounds: Vec<(Load, Measurement)>,
}

type Figure = fn(Load, &Measurement) -> f64;

/// Runs each load on all clusters before the next load starts, because the machine's speed varies
/// within seconds. Ratios refer to the first cluster that is not the baseline.
pub(crate) fn run(
    clusters: &mut [(Subject, Cluster)],
    loads: &[Load],
    rounds: usize,
) -> Result<(), String> {
    let mut all: Vec<Series> = Vec::new();
    for &(subject, _) in &*clusters {
        let is_control = all.iter().any(|series| series.subject == subject);
        let name = if is_control { "control: the same again" } else { subject.name() };
        all.push(Series { name: name.into(), subject, rounds: Vec::new() });
    }

    // A cluster's background work slows down the next one, so the order changes each time.
    let mut order: Vec<_> = clusters.iter_mut().zip(&mut all).collect();
    for round in 1..=rounds {
        for load @ Load { work, clients, .. } in loads.iter().copied() {
            eprintln!("round {round} of {rounds}: {work:?} at {clients} clients");
            fastrand::shuffle(&mut order);
            for ((subject, cluster), series) in &mut order {
                if subject.supports(work) {
                    let measured = cluster.load(load)?;
                    eprintln!("    {}: {:.0}/s", series.name, rate(load, &measured));
                    series.rounds.push((load, measured));
                }
            }
        }
    }

    let workloads: Vec<&[Load]> = loads.chunk_by(|one, other| one.work == other.work).collect();
    for loads in &workloads {
        print(&all, loads);
    }
    plot(&all, &workloads).map_err(|error| error.to_string())
}

/// The operations per second. Each put of a batch counts.
fn rate(load: Load, measurement: &Measurement) -> f64 {
    measurement.result.rate() * count(load.work.batch_size())
}

const fn title(work: Workload) -> &'static str {
    match work {
        Workload::Add => "increments of one counter",
        Workload::Put => "puts of 128 bytes",
        Workload::Put16 => "puts of 16 bytes",
        Workload::Batch16 => "puts of 16 bytes in batches of 64",
        Workload::Batch128 => "puts of 128 bytes in batches of 64",
        Workload::Change128 => "puts of 128 bytes in requests of 128 keys",
        Workload::Read => "linearizable reads",
        Workload::Bounded => "bounded reads",
    }
}

/// The CPU time of all members for one operation, in microseconds.
fn cpu_time(load: Load, round: &Measurement) -> f64 {
    count(round.cpu) / count(round.result.total.max(1) * load.work.batch_size()) / 1e3
}

fn p50(_: Load, round: &Measurement) -> f64 {
    count(round.result.p50) / 1e3
}

fn p99(_: Load, round: &Measurement) -> f64 {
    count(round.result.p99) / 1e3
}

/// Prints the table of one workload: a row for each subject and number of clients.
fn print(all: &[Series], loads: &[Load]) {
    let work = loads[0].work;
    let rows = || all.iter().filter(|series| series.subject.supports(work));
    let reference = rows().find(|series| series.subject != Subject::Floor);
    let Some(reference) = reference.or_else(|| rows().next()) else { return };

    println!("\n{}: clients; per second, and interquartile range; p50, p99,", title(work));
    println!("p99.9 of a request and server CPU time per operation in microseconds; anonymous");
    println!("memory of a member in MB; paired ratios of rate, CPU time and p99, which divide");
    println!("`{}` by the row", reference.name);
    for series in rows() {
        for load in loads {
            println!("{:<28}{:>4}{}", series.name, load.clients, series.report(*load, reference));
        }
    }
}

impl Series {
    /// Returns one figure of each round of a load.
    fn per_round(&self, load: Load, figure: Figure) -> Vec<f64> {
        let rounds = self.rounds.iter().filter(|(round_load, _)| *round_load == load);
        rounds.map(|(_, measurement)| figure(load, measurement)).collect()
    }

    /// Whether the rounds were long enough for the requests of `load`.
    fn has_measured(&self, load: Load) -> bool {
        let latency_max = count(nanos(load.measured) / REQUESTS_PER_ROUND_MIN) / 1e3;
        let latency = median(self.per_round(load, p50));
        latency > 0.0 && latency <= latency_max
    }

    /// Records the figures of one load in the CSV file, and returns them as text.
    fn report(&self, load: Load, reference: &Self) -> String {
        let failed: f64 = self.per_round(load, |_, round| count(round.result.failed)).iter().sum();
        let failures = if failed > 0.0 { format!("  {failed} FAILED") } else { String::new() };
        if !self.has_measured(load) {
            return format!("  too slow for a round; raise --millis{failures}");
        }

        let case = format!("{}, {} clients", title(load.work), load.clients);
        let record = |unit: &str, rounds: Vec<f64>| {
            csv::record(&case, &self.name, unit, &rounds);
            Summary::of(rounds).expect("the load was measured")
        };
        let absolute = |unit, figure| record(unit, self.per_round(load, figure));
        let mut text = format!(
            "{}{:>8.0}{:>8.0}{:>8.0}{:>7.1}{:>7.1}",
            absolute("per second", rate),
            absolute("p50, us", p50).median,
            absolute("p99, us", p99).median,
            absolute("p99.9, us", |_, round| count(round.result.p999) / 1e3).median,
            absolute("CPU time, us", cpu_time).median,
            absolute("memory, MB", |_, round| count(round.anonymous_bytes) / 1e6).median,
        );

        // Dividing within each round cancels the changes in the machine's speed.
        let ratios = [("ratio", rate as Figure), ("CPU ratio", cpu_time), ("p99 ratio", p99)];
        if self.name != reference.name && reference.has_measured(load) {
            for (unit, figure) in ratios {
                let pairs =
                    std::iter::zip(reference.per_round(load, figure), self.per_round(load, figure));
                let ratio = record(unit, pairs.map(|(first, own)| first / own).collect());
                text += &format!("{:>7.2} {:>3.0}%", ratio.median, ratio.spread);
            }
        }
        text + &failures
    }
}

/// Plots latency against throughput for puts of 128 bytes, with a point for each number of clients.
fn plot(all: &[Series], workloads: &[&[Load]]) -> holm_benches::Result<()> {
    let mut lines = Vec::new();
    for loads in workloads {
        let suffix = match loads[0].work {
            Workload::Put => "",
            Workload::Batch128 => ", batches",
            _ => continue,
        };

        for series in all.iter().filter(|series| series.subject.supports(loads[0].work)) {
            let point = |load| {
                (median(series.per_round(load, rate)), median(series.per_round(load, p50)) / 1e3)
            };
            let measured = loads.iter().copied().filter(|load| series.has_measured(*load));
            let points: Vec<_> = measured.map(point).collect();
            lines.push((format!("{}{suffix}", series.name), points));
        }
    }
    if lines.is_empty() {
        return Ok(());
    }

    let lines: Vec<_> = lines.iter().map(|(name, points)| (&**name, points.clone())).collect();
    let axes = [
        Axis::Logarithmic("replicated puts of 128 bytes per second"),
        Axis::Logarithmic("p50 latency of a request in ms, for a growing number of clients"),
    ];
    plot::write("cluster", axes, &lines)
}
