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
            for (subject, cluster) in
                clusters.iter_mut().filter(|(subject, _)| subject.supports(work))
            {
                let measured = cluster.load(load)?;
                eprintln!("    {}: {:.0}/s", subject.name(), rate(load, &measured));
                results.0.push((*subject, load, measured));
            }
        }
    }

    let subjects: Vec<Subject> = clusters.iter().map(|(subject, _)| *subject).collect();
    let groups: Vec<&[Load]> = loads.chunk_by(|one, other| one.work == other.work).collect();
    for loads in &groups {
        results.print(&subjects, loads);
    }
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
    fn per_round(
        &self,
        subject: Subject,
        load: Load,
        figure: impl Fn(&Measurement) -> f64,
    ) -> Vec<f64> {
        let rounds = self.0.iter().filter(|(round_subject, round_load, _)| {
            *round_subject == subject && *round_load == load
        });
        rounds.map(|(.., measurement)| figure(measurement)).collect()
    }

    /// Prints the table of one workload: a row for each subject and number of clients.
    fn print(&self, subjects: &[Subject], loads: &[Load]) {
        let work = loads[0].work;
        println!("\n{}: clients; per second, and interquartile range; relative to", title(work));
        println!("the baseline; p50, p99, p99.9 of a request in microseconds; server CPU time per");
        println!("operation in microseconds; anonymous memory of a member in MB");

        for subject in subjects.iter().filter(|subject| subject.supports(work)) {
            for load in loads {
                self.print_row(*subject, *load);
            }
        }
    }

    /// Prints the medians of one subject under one load, and records each round in the CSV file.
    fn print_row(&self, subject: Subject, load: Load) {
        let case = format!("{}, {} clients", title(load.work), load.clients);
        let record = |unit: &str, figure: &dyn Fn(&Measurement) -> f64| {
            let rounds = self.per_round(subject, load, figure);
            csv::record(&case, subject.name(), unit, &rounds);
            rounds
        };
        let Some(summary) = Summary::of(record("per second", &|round| rate(load, round))) else {
            return;
        };

        // The baseline only replicates and syncs puts. A ratio to other work would mean nothing.
        let baseline = Summary::of(self.per_round(Subject::Floor, load, |round| rate(load, round)))
            .filter(|_| !matches!(subject, Subject::Redis | Subject::HolmMemory));

        let operations =
            |round: &Measurement| count(round.result.total.max(1) * load.work.batch_size());
        let failed: f64 =
            self.per_round(subject, load, |round| count(round.result.failed)).iter().sum();
        println!(
            "{:<28}{:>4}{summary}{:>6}{:>8.0}{:>8.0}{:>8.0}{:>7.1}{:>7.1}{}",
            subject.name(),
            load.clients,
            baseline.map_or("-".into(), |base| format!("{:.2}", summary.median / base.median)),
            median(record("p50, us", &|round| count(round.result.p50) / 1e3)),
            median(record("p99, us", &|round| count(round.result.p99) / 1e3)),
            median(record("p99.9, us", &|round| count(round.result.p999) / 1e3)),
            median(record("CPU time, us", &|round| count(round.cpu) / operations(round) / 1e3)),
            median(record("memory, MB", &|round| count(round.anonymous_bytes) / 1e6)),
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
                    let p50 =
                        self.per_round(*subject, *load, |round| count(round.result.p50) / 1e6);
                    let rates = self.per_round(*subject, *load, |round| rate(*load, round));
                    (median(rates), median(p50))
                };
                // A load whose requests outlast the measurement has no figures.
                let points: Vec<_> =
                    loads.iter().map(point).filter(|(rate, _)| *rate > 0.0).collect();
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
