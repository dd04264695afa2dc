//! Measures the CPU time, the wake-ups and the system calls of members that have nothing to do.

use crate::cluster::Cluster;
use crate::load::count;
use crate::subject::{Executables, Subject};
use holm_benches::{csv, median};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The time in which new members exchange their settings and routes, and become quiet.
const SETTLE: Duration = Duration::from_secs(80);
const ROUND: Duration = Duration::from_secs(3);
const UNITS: [&str; 2] = ["CPU ms per second", "wake-ups per second"];
const NANOS_PER_MILLI: f64 = 1e6;

/// Runs a cluster of each subject side by side, and reports the mean cost of a member.
pub(crate) fn run(
    subjects: &[Subject],
    executables: &Executables,
    directory: &Path,
    rounds: usize,
) -> Result<(), String> {
    let start = |subject: &Subject| Cluster::start(*subject, executables, directory, false);
    let clusters: Vec<_> = subjects.iter().map(start).collect::<Result<_, _>>()?;
    std::thread::sleep(SETTLE);

    let mut rates = vec![[Vec::new(), Vec::new()]; clusters.len()];
    for _ in 0..rounds {
        let started_at = Instant::now();
        let before: Vec<_> = clusters.iter().map(totals_per_member).collect();
        std::thread::sleep(ROUND);
        let seconds = started_at.elapsed().as_secs_f64();

        for (position, cluster) in clusters.iter().enumerate() {
            for (unit, total) in totals_per_member(cluster).into_iter().enumerate() {
                rates[position][unit].push((total - before[position][unit]) / seconds);
            }
        }
    }

    println!("\nan idle member");
    for (subject, rates) in subjects.iter().zip(rates) {
        for (unit, rates) in UNITS.into_iter().zip(rates) {
            report(*subject, unit, rates);
        }
    }

    // Counting costs CPU time, so it has rounds of its own.
    for (subject, cluster) in subjects.iter().zip(&clusters) {
        match (0..rounds).map(|_| system_call_rate(cluster)).collect() {
            Ok(rates) => report(*subject, "system calls per second", rates),
            Err(error) => println!("system calls NOT COUNTED, which needs perf and root: {error}"),
        }
    }
    Ok(())
}

fn report(subject: Subject, unit: &str, rates: Vec<f64>) {
    csv::record("idle", subject.name(), unit, &rates);
    println!("{:<26} {:>8.2} {unit}", subject.name(), median(rates));
}

/// Returns the members' mean system calls per second. The kernel counts them, because a member
/// adapts its heartbeats to a tracer that slows it down.
fn system_call_rate(cluster: &Cluster) -> holm_benches::Result<f64> {
    let processes = cluster.ids().filter_map(|id| cluster.process(id));
    let ids: Vec<_> = processes.map(|process| process.id().to_string()).collect();

    let mut perf = Command::new("perf");
    perf.args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &ids.join(",")]);
    let output = perf.args(["sleep", &ROUND.as_secs().to_string()]).output()?;

    let text = String::from_utf8_lossy(&output.stderr);
    let calls: f64 = text.split(',').next().and_then(|it| it.parse().ok()).ok_or(&*text)?;
    Ok(calls / ROUND.as_secs_f64() / count(ids.len() as u64))
}

/// Returns the members' mean CPU time in milliseconds, and their mean number of wake-ups, so far.
fn totals_per_member(cluster: &Cluster) -> [f64; 2] {
    let processes: Vec<_> = cluster.ids().filter_map(|id| cluster.process(id)).collect();
    let wake_ups = processes.iter().map(|process| wake_ups(process.id())).sum();

    let members = count(processes.len() as u64);
    [count(cluster.cpu()) / NANOS_PER_MILLI / members, count(wake_ups) / members]
}

/// Returns how often the threads of a process have gone to sleep.
fn wake_ups(process: u32) -> u64 {
    let sleeps = |task: std::fs::DirEntry| {
        let status = std::fs::read_to_string(task.path().join("status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        line.trim().parse::<u64>().ok()
    };

    let tasks = std::fs::read_dir(format!("/proc/{process}/task"));
    tasks.into_iter().flatten().flatten().filter_map(sleeps).sum()
}
