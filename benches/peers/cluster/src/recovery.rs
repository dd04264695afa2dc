//! Measures how long a follower takes to catch up after a crash, and after the loss of its disk.

use crate::cluster::Cluster;
use crate::outside::http_status;
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const REPLACE_TIMEOUT: Duration = Duration::from_secs(120);
const REPLACE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The times of each round.
#[derive(Default)]
pub(crate) struct Recovery {
    pub(crate) restart_seconds: Vec<f64>,
    pub(crate) wipe_seconds: Vec<f64>,
    /// The part of `wipe_seconds` from the readmission until the snapshot has arrived.
    pub(crate) receive_seconds: Vec<f64>,
}

/// Makes every member take a snapshot, and waits for that.
pub(crate) fn take_snapshots(cluster: &Cluster) -> Result<(), String> {
    for id in cluster.ids() {
        let line = format!("compact --timeout 60s --endpoint 127.0.0.1:{}", cluster.port(id));
        let output = cluster.holm(&line).output().map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
    }
    Ok(())
}

/// Kills and wipes a follower of an idle cluster, several times each.
pub(crate) fn measure(cluster: &mut Cluster) -> Result<Recovery, String> {
    let leader = cluster.leader()?;
    let follower = cluster.ids().find(|id| *id != leader).unwrap_or(1);
    let port = cluster.port(follower);

    let commit = http_status(cluster.port(leader), "commit").ok_or("the leader has no status")?;
    let is_behind = || http_status(port, "applied") < Some(commit);
    wait_while(is_behind);

    let mut recovery = Recovery::default();
    for _ in 0..ROUNDS {
        cluster.kill(follower)?;
        cluster.restart(follower)?;
        let started_at = Instant::now();
        wait_while(is_behind);
        recovery.restart_seconds.push(started_at.elapsed().as_secs_f64());
    }

    for _ in 0..ROUNDS {
        cluster.kill(follower)?;
        cluster.wipe(follower)?;
        cluster.restart(follower)?;
        let started_at = Instant::now();
        replace(cluster, follower, cluster.port(leader))?;

        // A leader that still has its whole log sends no snapshot.
        let replaced_at = Instant::now();
        wait_while(|| http_status(port, "snapshot") <= Some(0) && is_behind());
        recovery.receive_seconds.push(replaced_at.elapsed().as_secs_f64());

        wait_while(is_behind);
        recovery.wipe_seconds.push(started_at.elapsed().as_secs_f64());
    }
    Ok(recovery)
}

fn wait_while(condition: impl Fn() -> bool) {
    while condition() {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Readmits a follower whose disk was wiped, by running `holm members replace` until it succeeds.
fn replace(cluster: &Cluster, follower: u64, port: u16) -> Result<(), String> {
    let started_at = Instant::now();
    let line = format!("members replace {follower} --timeout 60s --endpoint 127.0.0.1:{}", port);

    // The command is refused until the wiped follower has connected to the leader.
    while let output = cluster.holm(&line).output().map_err(|error| error.to_string())?
        && !output.status.success()
    {
        if started_at.elapsed() > REPLACE_TIMEOUT {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        std::thread::sleep(REPLACE_RETRY_DELAY);
    }
    Ok(())
}
