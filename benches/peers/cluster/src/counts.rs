//! Counts instructions and system calls with callgrind. The counts of a request include its share
//! of the timers, so they rise somewhat on a slow machine.

use crate::cluster::Cluster;
use crate::load::{Load, Workload, count};
use crate::subject::{Executables, Subject};
use holm_benches::{Result, csv};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const UNITS: [&str; 2] = ["instructions", "system calls"];
const DURATION: Duration = Duration::from_secs(2);
const WARM_UP: Duration = Duration::from_millis(500);
const APPENDS: u64 = 1_000;
const CASES: [(&str, Workload, usize); 5] = [
    ("put", Workload::Put, 1),
    ("put among 64 clients", Workload::Put, 64),
    ("read", Workload::Read, 1),
    ("read among 64 clients", Workload::Read, 64),
    ("batch of 128 puts", Workload::Change128, 1),
];

/// Wraps `command` in callgrind, which writes its profiles to `directory`.
pub(crate) fn instrument(command: &Command, directory: &Path) -> Command {
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["-q", "--tool=callgrind", "--collect-systime=yes", "--fair-sched=yes"]);
    valgrind.arg("--compress-strings=no");
    valgrind.arg(format!("--callgrind-out-file={}/callgrind", directory.display()));
    valgrind.arg(command.get_program()).args(command.get_args());
    valgrind
}

/// Reports the counts of all members together, for an idle second and for each kind of request.
pub(crate) fn run(subjects: &[Subject], executables: &Executables, directory: &Path) -> Result<()> {
    let executables = Executables { is_instrumented: true, ..executables.clone() };
    for subject in subjects {
        let mut cluster = Cluster::start(*subject, &executables, directory, true)?;
        let mut dumps = 0;
        let mut dump = |cluster: &Cluster, case: &str| {
            dumps += 1;
            dump(cluster, dumps, &format!("{subject:?} {case}"))
        };

        // Members exchange their capabilities and limits first.
        std::thread::sleep(2 * DURATION);
        dump(&cluster, "warm-up")?;

        let started_at = Instant::now();
        std::thread::sleep(DURATION);

        // Callgrind's slowness changes the heartbeats, so `idle` counts the system calls instead.
        let [instructions, _] = dump(&cluster, "idle")?;
        report("idle second", subject.name(), [instructions / started_at.elapsed().as_secs_f64()]);

        for (case, work, clients) in CASES {
            let load = Load { work, clients, warm_up: Duration::ZERO, measured: DURATION };
            cluster.load(Load { measured: WARM_UP, ..load })?;
            dump(&cluster, "warm-up")?;

            let requests = count(cluster.load(load)?.result.total);
            report(case, subject.name(), dump(&cluster, case)?.map(|total| total / requests));
        }
    }

    report_log_append(&executables, directory)
}

/// Reports the counts of one append to the write-ahead log.
fn report_log_append(executables: &Executables, directory: &Path) -> Result<()> {
    let count_appends = |appends: u64| {
        let directory = tempfile::tempdir_in(directory)?;
        let mut own = Command::new(&executables.embedded);
        own.args(["append", &appends.to_string()]).arg(directory.path().join("log"));
        run_to_completion(&mut instrument(&own, directory.path()))?;
        read_totals(&directory.path().join("callgrind"))
    };

    // A run without appends gives the fixed costs.
    let start = count_appends(0)?;
    let totals = count_appends(APPENDS)?;
    let per_append = |unit: usize| (totals[unit] - start[unit]) / count(APPENDS);
    report("log append", Subject::HolmHttp.name(), [0, 1].map(per_append));
    Ok(())
}

/// Returns the members' counts since the previous dump, and keeps their profiles under `name`.
fn dump(cluster: &Cluster, number: u32, name: &str) -> Result<[f64; 2]> {
    let output = holm_benches::output_directory()?;
    let mut sums = [0.0; 2];
    for id in cluster.ids() {
        let process = cluster.process(id).ok_or("a member has stopped")?.id();
        run_to_completion(Command::new("vgdb").args([&format!("--pid={process}"), "dump"]))?;

        let profile = cluster.dir(id).join(format!("callgrind.{number}"));
        for (sum, total) in std::iter::zip(&mut sums, read_totals(&profile)?) {
            *sum += total;
        }
        std::fs::copy(profile, output.join(format!("{name} {id}.callgrind").replace(' ', "-")))?;
    }
    Ok(sums)
}

fn run_to_completion(command: &mut Command) -> Result<()> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(format!("{command:?}: {output:?}").into()) }
}

/// Sums a profile's costs, without the system calls for the clock, which only valgrind causes.
fn read_totals(profile: &Path) -> Result<[f64; 2]> {
    let text = std::fs::read_to_string(profile)?;
    let mut lines = text.lines();
    let mut totals = [0.0; 2];
    // The number of leading `UNITS` that count in the current function.
    let mut units = 0;

    while let Some(line) = lines.next() {
        if line.starts_with("fn=") {
            units = if line.contains("clock_gettime") { 1 } else { 2 };
        } else if line.starts_with("calls=") {
            // The next line repeats the callee's costs.
            lines.next();
        } else if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) {
            for (total, cost) in totals[..units].iter_mut().zip(line.split(' ').skip(1)) {
                *total += cost.parse::<f64>()?;
            }
        }
    }
    Ok(totals)
}

fn report(case: &str, subject: &str, counts: impl IntoIterator<Item = f64>) {
    for (unit, value) in std::iter::zip(UNITS, counts) {
        println!("{subject:<28}{case:<24}{value:>12.1} {unit}");
        csv::record(case, subject, unit, &[value]);
    }
}
