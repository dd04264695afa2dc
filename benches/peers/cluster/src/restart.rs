//! Benchmarks the memory of an idle cluster and of a cluster with many entries, and the time from a
//! full restart until a write succeeds.

use crate::cluster::Cluster;
use crate::load::{Load, Workload, count};
use crate::subject::{Executables, Subject};
use holm_benches::csv;
use std::path::Path;
use std::time::{Duration, Instant};

/// The number of clients that write the entries.
const FILL_CLIENTS: usize = 256;
/// The duration of each load that writes the entries.
const FILL_LOAD_MS: u64 = 1_000;
const IDLE: Duration = Duration::from_secs(3);

/// Runs the restart benchmark for each subject, with and without snapshots.
pub(crate) fn run(
    subjects: &[Subject],
    executables: &Executables,
    directory: &Path,
    entries: u64,
) -> Result<(), String> {
    println!(
        "\n{entries} entries: anonymous memory of a member; recovery time after all were killed"
    );
    for subject in subjects {
        for no_snapshots in [false, true] {
            if no_snapshots && *subject == Subject::Etcd {
                continue;
            }
            measure(*subject, executables, directory, entries, no_snapshots)?;
        }
    }
    Ok(())
}

/// Fills a cluster with `entries` entries, kills and restarts all members, and prints the memory
/// use and the times until a leader is elected and a write succeeds.
fn measure(
    subject: Subject,
    executables: &Executables,
    directory: &Path,
    entries: u64,
    no_snapshots: bool,
) -> Result<(), String> {
    let mut cluster = Cluster::start(subject, executables, directory, no_snapshots)?;
    std::thread::sleep(IDLE);
    let idle = cluster.anonymous_bytes();

    let mut written = 0;
    let load = |millis| Load {
        work: Workload::Put,
        clients: FILL_CLIENTS,
        warm_up: Duration::ZERO,
        measured: Duration::from_millis(millis),
    };
    while written < entries {
        written += cluster.load(load(FILL_LOAD_MS))?.result.total;
    }
    let full = cluster.anonymous_bytes();

    for id in cluster.ids() {
        cluster.kill(id)?;
    }
    let started_at = Instant::now();
    for id in cluster.ids() {
        cluster.restart(id)?;
    }
    cluster.leader()?;
    let leader_after = started_at.elapsed();

    // Repeat a 1 ms load with one client until a write succeeds.
    let single = Load { clients: 1, ..load(1) };
    while cluster.load(single)?.result.total == 0 {}
    let write_after = started_at.elapsed();

    let megabytes = |bytes| count(bytes) / 1e6;
    let case = if no_snapshots { "restart without snapshots" } else { "restart" };
    for (unit, value) in [
        ("idle memory, MB", megabytes(idle)),
        ("memory after the writes, MB", megabytes(full)),
        ("seconds to a leader", leader_after.as_secs_f64()),
        ("seconds to a write", write_after.as_secs_f64()),
    ] {
        csv::record(case, subject.name(), unit, &[value]);
    }

    println!(
        "{:<26} {:<22} idle {:>6.1} MB  full {:>6.1} MB  again {:>6.1} MB  leader {:>6.2} s  \
         back {:>6.2} s  ({written} entries)",
        subject.name(),
        if no_snapshots { "the log holds them all" } else { "default settings" },
        megabytes(idle),
        megabytes(full),
        megabytes(cluster.anonymous_bytes()),
        leader_after.as_secs_f64(),
        write_after.as_secs_f64(),
    );
    Ok(())
}
