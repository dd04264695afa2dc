//! A mixed workload on real processes with random kills (`cargo xtask load`). Clients add, write,
//! delete and read over HTTP at any member, while members are killed or paused. Afterwards each
//! key's history must be linearizable; otherwise the program prints the offending operation and
//! exits with code 1.

mod clients;
mod nemesis;
mod verdict;

use clap::Parser;
use clients::{Clients, Recording};
use holm::server::cluster::Cluster;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// The timeout for anything that must eventually happen. It is long so that a busy machine does not
/// fail the test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);
/// Settings that make compaction and snapshots frequent.
const SETTINGS: &str = "snapshot_entries = 2000\nidempotency_retention_s = 60";
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Mixed load over real processes with random kills, and a linearizability check
#[derive(Parser)]
struct Args {
    /// The duration
    #[arg(long, default_value_t = 10.0, value_parser = minutes)]
    minutes: f64,
    /// The number of clients
    #[arg(long, default_value_t = 24)]
    clients: u64,
    /// The seed for operations and kills; random by default
    #[arg(long)]
    seed: Option<u64>,
    /// The `holm` binary [default: beside this program]
    #[arg(long)]
    program: Option<PathBuf>,
}

fn minutes(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(minutes) if (0.01..=1440.0).contains(&minutes) => Ok(minutes),
        _ => Err("expected minutes from 0.01 to 1440".into()),
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    match run(&args).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("load: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs clients against a cluster while faults are injected, then reports on the recorded
/// operations.
async fn run(args: &Args) -> Result<ExitCode, String> {
    let program = args.program.clone().map_or_else(find_holm_binary, Ok)?;
    let seed = args.seed.unwrap_or_else(random_seed);
    let duration = Duration::from_secs_f64(args.minutes * 60.0);

    let describe = |error: holm::server::cluster::ClusterError| error.to_string();
    let mut cluster =
        Cluster::start(&program, MEMBERS, SETTINGS, TIMEOUT).await.map_err(describe)?;
    println!("{MEMBERS} members, {} clients, {} s, seed {seed}", args.clients, duration.as_secs());

    let start_time = Instant::now();
    let mut random = Random::new(seed);
    let clients = Clients::start(&cluster.endpoints(), args.clients, &mut random);

    let mut nemesis = nemesis::Nemesis::default();
    let mut last_report = Instant::now();
    while start_time.elapsed() < duration {
        nemesis.inject_fault(&mut cluster, &mut random).await.map_err(describe)?;
        clients.check()?;
        if last_report.elapsed() > REPORT_INTERVAL {
            last_report = Instant::now();
            eprintln!("{} s: {nemesis}, {}", start_time.elapsed().as_secs(), clients.counts());
        }
    }

    let recording = clients.stop().await?;
    let leader = cluster.leader(TIMEOUT).await.map_err(describe);
    leader.map_err(|error| format!("no leader after the last kill: {error}"))?;

    println!("{nemesis}, in {} s", start_time.elapsed().as_secs());
    Ok(report(&recording))
}

fn report(recording: &Recording) -> ExitCode {
    let verdict = verdict::check(recording);
    println!("{verdict}");
    if verdict.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Finds the `holm` binary next to this program. Cargo puts examples into a subdirectory of the
/// directory with the binaries.
fn find_holm_binary() -> Result<PathBuf, String> {
    let own_path =
        std::env::current_exe().map_err(|error| format!("cannot locate this program: {error}"))?;
    let directory = own_path.parent().and_then(|directory| directory.parent());
    let program = directory.map(|directory| directory.join("holm"));

    program.filter(|program| program.exists()).ok_or_else(|| {
        "no `holm` binary next to this program; build it (cargo build --release -p holm), or pass \
         --program"
            .into()
    })
}

/// Generates a random seed of 32 bits, which is short enough to type.
fn random_seed() -> u64 {
    RandomState::new().hash_one("seed") >> 32
}

/// Marsaglia's xorshift generator, for operations and faults. The seed determines the numbers, but
/// not the timing of real processes.
#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        // Scramble the seed, because zero is a fixed point and small seeds give similar first
        // outputs.
        let mut random = Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        for _ in 0..8 {
            random.next_u64();
        }
        random
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// Returns a number in `0..end`.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    /// Returns a new generator that is seeded from this one.
    pub(crate) fn fork(&mut self) -> Self {
        Self::new(self.next_u64())
    }
}
