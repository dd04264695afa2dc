//! Benchmarks throughput and latency, and reports them as tables, CSV and a chart.

use crate::cluster::{Cluster, Measurement};
use crate::load::{Load, Workload, count};
use crate::subject::Subject;
use holm_benches::plot::{self, Axis};
use holm_benches::{Summary, csv, median};

/// The measurements of all rounds.
struct Results(Vec<(Subject, Load, Measurement)>);

/// Runs each load on all clusters in turn before the next load starts, because the machine's speed
/// varies within seconds.
pub(crate) fn run(
    clusters: &mut [(Subject, Cluster)],
    loads: &[Load],
    rounds: usize,
) -> Result<(), String> {
    let mut results = Results(Vec::new());
    for round in 1..=rounds {
        for load @ Load { work, clients, .. } in loads.iter().copied() {
            eprintln!("round {round} of {rounds}: {work:?} at {clients} clients");
            for (subject, cluster) in clusters.iter_mut().filter(|it| it.0.supports(work)) {
                let measured = cluster.load(load)?;
                eprintln!("    {}: {:.0}/s", subject.name(), rate(load, &measured));
                results.0.push((*subject, load, measured));
            }
        }
    }
    let subjects: Vec<Subject> = clusters.iter().map(|(subject, _)| *subject).collect();
    let groups: Vec<&[Load]> = loads.chunk_by(|one, other| one.work == other.work).collect();
    groups.iter().for_each(|loads| results.print(&subjects, loads));
    results.plot(&subjects, &groups).map_err(|error| error.to_string())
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
    }
}

impl Results {
    /// Returns one figure of each round of a load.
    fn of(&self, subject: Subject, load: Load, figure: impl Fn(&Measurement) -> f64) -> Vec<f64> {
        let rounds = self.0.iter().filter(|round| (round.0, round.1) == (subject, load));
        rounds.map(|(.., measurement)| figure(measurement)).collect()
    }

    /// Prints the table of one workload: a row for each subject and number of clients.
    fn print(&self, subjects: &[Subject], loads: &[Load]) {
        let work = loads[0].work;
        println!("\n{}: clients; per second, and interquartile range; relative to", title(work));
        println!("the baseline; p50, p99, p99.9 of a request in microseconds; server CPU time per");
        println!("operation in microseconds; anonymous memory of a member in MB");
        for subject in subjects.iter().filter(|subject| subject.supports(work)) {
            loads.iter().for_each(|load| self.print_row(*subject, *load));
        }
    }

    fn print_row(&self, subject: Subject, load: Load) {
        let case = format!("{}, {} clients", title(load.work), load.clients);
        let record = |unit: &str, figure: &dyn Fn(&Measurement) -> f64| {
            let rounds = self.of(subject, load, figure);
            csv::record(&case, subject.name(), unit, &rounds);
            rounds
        };
        let Some(summary) = Summary::of(record("per second", &|it| rate(load, it))) else { return };
        // The baseline only replicates and syncs puts. A ratio to other work would mean nothing.
        let baseline = Summary::of(self.of(Subject::Floor, load, |it| rate(load, it)))
            .filter(|_| !matches!(subject, Subject::Redis | Subject::HolmMemory));
        let operations = |it: &Measurement| count(it.result.total.max(1) * load.work.batch_size());
        let failed: f64 = self.of(subject, load, |it| count(it.result.failed)).iter().sum();
        println!(
            "{:<28}{:>4}{summary}{:>6}{:>8.0}{:>8.0}{:>8.0}{:>7.1}{:>7.1}{}",
            subject.name(),
            load.clients,
            baseline.map_or("-".into(), |it| format!("{:.2}", summary.median / it.median)),
            median(record("p50, us", &|it| count(it.result.p50) / 1e3)),
            median(record("p99, us", &|it| count(it.result.p99) / 1e3)),
            median(record("p99.9, us", &|it| count(it.result.p999) / 1e3)),
            median(record("CPU time, us", &|it| count(it.cpu) / operations(it) / 1e3)),
            median(record("memory, MB", &|it| count(it.anonymous_bytes) / 1e6)),
            if failed > 0.0 { format!("  {failed} FAILED") } else { String::new() },
        );
    }

    /// Plots latency against throughput for puts of 128 bytes, with a point for each number of
    /// clients.
    fn plot(&self, subjects: &[Subject], groups: &[&[Load]]) -> holm_benches::Result<()> {
        let mut lines = Vec::new();
        for loads in groups {
            let suffix = match loads[0].work {
                Workload::Put => "",
                Workload::Batch128 => ", batches",
                _ => continue,
            };
            for subject in subjects.iter().filter(|subject| subject.supports(loads[0].work)) {
                let point = |load: &Load| {
                    let p50 = self.of(*subject, *load, |it| count(it.result.p50) / 1e6);
                    (median(self.of(*subject, *load, |it| rate(*load, it))), median(p50))
                };
                // A load whose requests outlast the measurement has no figures.
                let points: Vec<_> =
                    loads.iter().map(point).filter(|point| point.0 > 0.0).collect();
                lines.push((format!("{}{suffix}", subject.name()), points));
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
}
