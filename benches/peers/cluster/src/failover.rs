//! Benchmarks the time that a cluster is without a leader after its leader is killed.

use crate::cluster::Cluster;
use crate::load::count;
use crate::member::clock;
use crate::subject::{Executables, Subject};
use holm_benches::{csv, median};
use std::path::Path;
use std::time::{Duration, Instant};

/// The shortest time from the leader's last message to a campaign, for every subject. It is Holm's
/// default, like the interval of heartbeats.
pub(crate) const EARLIEST_CAMPAIGN_MS: u64 = 150;
pub(crate) const HEARTBEAT_MS: u64 = 30;
/// The time that a restarted member gets to catch up before the next kill.
const SETTLE: Duration = Duration::from_millis(700);
/// The maximum time to wait for a new leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// For each subject (system under benchmark), kills the leader `kills` times, and prints the median
/// and maximum time without a leader.
pub(crate) fn run(
    subjects: &[Subject],
    executables: &Executables,
    directory: &Path,
    kills: usize,
) -> Result<(), String> {
    println!("\ntime without a leader after SIGKILL, in milliseconds, of {kills} kills");
    let executables = &Executables { has_equal_timeouts: true, ..executables.clone() };
    for subject in subjects {
        let mut times = Vec::new();
        let mut cluster = Cluster::start(*subject, executables, directory, false)?;
        for _ in 0..kills {
            let leader = cluster.leader()?;

            // The kill falls at any time between two heartbeats.
            std::thread::sleep(SETTLE + Duration::from_millis(fastrand::u64(..HEARTBEAT_MS)));
            times.push(kill(&mut cluster, *subject, leader)?);

            if *subject == Subject::Openraft {
                // The openraft subject cannot reopen its log, so start a new cluster.
                cluster = Cluster::start(*subject, executables, directory, false)?;
            } else {
                cluster.restart(leader)?;
            }
        }

        csv::record("earliest campaign", subject.name(), "ms", &[count(EARLIEST_CAMPAIGN_MS)]);
        csv::record("failover", subject.name(), "ms", &times);
        let max = times.iter().copied().fold(0.0, f64::max);
        println!(
            "{:<26} median {:>6.0}  max {max:>6.0}  earliest campaign {EARLIEST_CAMPAIGN_MS}",
            subject.name(),
            median(times)
        );
    }
    Ok(())
}

/// Kills the leader, and returns the milliseconds until a surviving member knows a new leader.
fn kill(cluster: &mut Cluster, subject: Subject, leader: u64) -> Result<f64, String> {
    let killed_at = clock();
    cluster.kill(leader)?;

    let started_at = Instant::now();
    let elected_at = loop {
        // Holm and openraft members print each new leader with a timestamp, whereas etcd must be
        // polled.
        let others = cluster.ids().filter(|id| *id != leader);
        let view: Vec<_> = others.filter_map(|id| Some(cluster.process(id)?.leader())).collect();
        // A report with leader 0 means that the member knows no leader. `since` is the time of the
        // report, in nanoseconds.
        let successors = view.iter().filter(|view| view.leader > 0 && view.leader != leader);
        if let Some(since) = successors.map(|view| view.since).min() {
            break since;
        }
        if subject == Subject::Etcd && cluster.agreed_leader().is_some_and(|new| new != leader) {
            break clock();
        }

        if started_at.elapsed() > LEADERLESS_MAX {
            return Err(format!("{}: no leader after {LEADERLESS_MAX:?}", subject.name()));
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    Ok(count(elected_at.saturating_sub(killed_at)) / 1e6)
}
