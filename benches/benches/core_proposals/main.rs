//! Throughput of the Raft core alone: proposals that three cores commit and apply per CPU second,
//! singly and in batches, and ticks per CPU second of an idle five-member cluster. Uses one thread,
//! in-memory logs and no encoding.
//!
//! Run with `cargo bench -p holm-benches --bench core_proposals`. `cargo xtask peers` compares the
//! core with other crates in one run.
#![forbid(unsafe_code)]

mod cluster;
mod stopwatch;

use cluster::Cluster;
use holm_benches::Result;
use holm_benches::harness::Harness;
use stopwatch::Stopwatch;

const BATCHES: [u32; 2] = [1, 64];
const PROPOSALS: u32 = 128_000;
const PAYLOAD_BYTES: usize = 128;
const TICKS: u32 = 200_000;
const LOADED_MEMBERS: u64 = 3;
const IDLE_MEMBERS: u64 = 5;

fn main() -> Result<()> {
    let mut harness = Harness::new("core_proposals");
    for batch in BATCHES {
        let run = || Ok(proposals_per_second(batch));
        harness.compare(&format!("batch/{batch}"), "proposals per CPU second", [("holm", &run)])?;
    }

    let run = || Ok(ticks_per_second());
    harness.compare("idle", "cluster ticks per CPU second", [("holm", &run)])?;
    Ok(())
}

/// Returns the proposals per second that three members commit and apply, in batches of `batch`.
fn proposals_per_second(batch: u32) -> f64 {
    let mut cluster = Cluster::new(LOADED_MEMBERS);

    let stopwatch = Stopwatch::start();
    for _ in 0..PROPOSALS / batch {
        for _ in 0..batch {
            cluster.propose(vec![7; PAYLOAD_BYTES]);
        }
        cluster.settle();
    }
    let rate = stopwatch.rate(PROPOSALS);

    assert_eq!(cluster.applied(), u64::from(PROPOSALS), "every member has applied every command");
    rate
}

fn ticks_per_second() -> f64 {
    let mut cluster = Cluster::new(IDLE_MEMBERS);

    let stopwatch = Stopwatch::start();
    for _ in 0..TICKS {
        cluster.tick();
    }
    stopwatch.rate(TICKS)
}
