//! A mixed workload on real processes with faults (`cargo xtask load`). Clients add, write, delete
//! and read over HTTP at any member, while members are killed, frozen or partitioned. Afterwards
//! Holm's checker and porcupine-rs must both find each key's history linearizable. Otherwise the
//! program keeps the history and the members' logs in `failures`, and exits with code 1.
//!
//! A run also fails if a checker leaves a key undecided, if fewer than 500 reads or 500 writes are
//! answered, or if some kind of fault has never forced a failover. The directory of a failed run
//! has these files:
//!
//! - `history.jsonl` has each request, response and fault, in order. The program prints a command
//!   that selects one key.
//! - `porcupine.txt` has the verdict of porcupine-rs on each key.
//! - `load-N.html` is a timeline for each of the first three keys that porcupine-rs rejects.
//! - `member-N.log` is a member's log.

mod checkers;
mod clients;
mod history;
mod nemesis;
mod network;
mod verdict;
mod workload;

use clap::Parser;
use clients::Clients;
use history::History;
use holm_cli::cluster::Cluster;
use nemesis::{Nemesis, Target};
use network::{MEMBERS, Network};
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use verdict::Verdict;

/// The timeout for anything that must eventually happen. It is long so that a busy machine does not
/// fail the test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);
/// Settings that make compaction and snapshots frequent.
const SETTINGS: &str = "snapshot_entries = 2000\nidempotency_retention_s = 60";
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The directory that gets a subdirectory for each run. Only those of failed runs are kept.
const FAILURES: &str = "failures";
const HISTORY_FILE: &str = "history.jsonl";

/// Mixed load over real processes with faults, and two linearizability checkers
#[derive(Parser)]
struct Args {
    /// The duration
    #[arg(long, default_value_t = 10.0, value_parser = minutes)]
    minutes: f64,
    /// The number of clients
    #[arg(long, default_value_t = 24)]
    clients: u64,
    /// The seed for operations and faults; random by default
    #[arg(long)]
    seed: Option<u64>,
    /// The `holm` binary [default: beside this program]
    #[arg(long)]
    program: Option<PathBuf>,
    /// The `holm-porcupine` binary [default: beside this program]
    #[arg(long)]
    porcupine: Option<PathBuf>,
}

fn minutes(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(minutes) if (0.01..=1440.0).contains(&minutes) => Ok(minutes),
        _ => Err("expected minutes from 0.01 to 1440".into()),
    }
}

/// One run of the test.
struct Test {
    holm: PathBuf,
    porcupine: PathBuf,
    clients: u64,
    duration: Duration,
    seed: u64,
    directory: TempDir,
}

fn main() -> ExitCode {
    let test = match Test::new(Args::parse()) {
        Ok(test) => test,
        Err(error) => {
            eprintln!("load: {error}");
            return ExitCode::FAILURE;
        }
    };

    // After a signal, Holm's checker may still be searching, and is not worth waiting for.
    let runtime = Runtime::new().expect("the system has threads");
    let result = runtime.block_on(test.run_until_signal());
    runtime.shutdown_background();

    if let Err(error) = result {
        println!("FAILED: {error}");
        explain_files(&test.directory.keep());
        return ExitCode::FAILURE;
    }
    println!("both checkers find every history linearizable");
    ExitCode::SUCCESS
}

impl Test {
    fn new(args: Args) -> Result<Self, String> {
        let holm = find_program(args.program, "holm")?;
        let porcupine = find_program(args.porcupine, "holm-porcupine")?;
        let seed = args.seed.unwrap_or_else(random_seed);
        let duration = Duration::from_secs_f64(args.minutes * 60.0);

        let describe = |error| format!("cannot create a directory in {FAILURES}: {error}");
        std::fs::create_dir_all(FAILURES).map_err(describe)?;
        let directory = TempDir::with_prefix_in(format!("load-{seed}-"), FAILURES);
        let directory = directory.map_err(describe)?;

        Ok(Self { holm, porcupine, clients: args.clients, duration, seed, directory })
    }

    /// A frozen member would not notice that this process has ended. A signal therefore cancels the
    /// run, which drops the cluster and so kills the members.
    async fn run_until_signal(&self) -> Result<(), String> {
        let listen = |kind| signal(kind).map_err(|error| format!("cannot handle signals: {error}"));
        let mut interrupt = listen(SignalKind::interrupt())?;
        let mut terminate = listen(SignalKind::terminate())?;
        let mut hangup = listen(SignalKind::hangup())?;

        tokio::select! {
            result = self.run() => result,
            _ = interrupt.recv() => Err("interrupted by SIGINT".into()),
            _ = terminate.recv() => Err("interrupted by SIGTERM".into()),
            _ = hangup.recv() => Err("interrupted by SIGHUP".into()),
        }
    }

    async fn run(&self) -> Result<(), String> {
        let Self { clients, duration, seed, .. } = self;
        println!("{MEMBERS} members, {clients} clients, {} s, seed {seed}", duration.as_secs());

        let file = self.directory.path().join(HISTORY_FILE);
        let history = Arc::new(History::create(&file)?);
        let nemesis = self.run_cluster(&history).await;

        // The file is most needed after an error.
        let keys = history.finish()?;
        let nemesis = nemesis?;

        let porcupine = checkers::porcupine(&self.porcupine, &file).await?;
        let search = move || Verdict { holm: checkers::holm(&keys), porcupine, keys };
        let verdict = tokio::task::spawn_blocking(search).await;
        let verdict = verdict.map_err(|error| format!("Holm's checker panicked: {error}"))?;

        print!("{verdict}");
        verdict.check()?;
        nemesis.check_coverage()
    }

    /// Starts a cluster, applies the load to it, and keeps the members' logs.
    async fn run_cluster(&self, history: &Arc<History>) -> Result<Nemesis, String> {
        let network =
            Network::start().await.map_err(|error| format!("no proxy starts: {error}"))?;
        let cluster = Cluster::start_with_plan(&self.holm, network.plan(SETTINGS), TIMEOUT).await;
        let mut cluster = cluster.map_err(|error| error.to_string())?;

        let result = self.apply_load(&mut cluster, &network, history).await;

        for id in cluster.ids() {
            let copy = self.directory.path().join(format!("member-{id}.log"));
            if let Err(error) = std::fs::copy(cluster.log_of(id), copy) {
                eprintln!("load: cannot keep the log of member {id}: {error}");
            }
        }
        result
    }

    /// Runs the clients while faults are injected. Even the shortest run has each kind of fault.
    async fn apply_load(
        &self,
        cluster: &mut Cluster,
        network: &Network,
        history: &Arc<History>,
    ) -> Result<Nemesis, String> {
        let start_time = Instant::now();
        let mut random = Random::new(self.seed);
        let endpoints = cluster.endpoints();
        let clients = Clients::start(
            cluster.access(),
            &endpoints,
            self.clients,
            Arc::clone(history),
            &mut random,
        );

        let mut nemesis = Nemesis::default();
        let mut target = Target { cluster, network, history };
        let mut last_report = Instant::now();
        while start_time.elapsed() < self.duration || !nemesis.has_finished_a_round() {
            nemesis.inject_fault(&mut target, &mut random).await?;
            if clients.have_failed() {
                break;
            }

            if last_report.elapsed() > REPORT_INTERVAL {
                last_report = Instant::now();
                eprintln!("{} s: {} events", start_time.elapsed().as_secs(), history.events());
            }
        }

        clients.stop().await?;
        let leader = cluster.leader(TIMEOUT).await;
        leader.map_err(|error| format!("no leader after the last fault: {error}"))?;

        println!("{nemesis}, in {} s", start_time.elapsed().as_secs());
        Ok(nemesis)
    }
}

/// Says how to examine the files of a failed run.
fn explain_files(directory: &Path) {
    let directory = directory.display();
    println!("The run's files are in {directory}.");
    println!("To list the events of the key load-N, and the faults:");
    println!("  grep -nwE 'load-N|fault' {directory}/{HISTORY_FILE}");
    println!("If porcupine has found violations, open the pages load-*.html there in a browser.");
}

/// Returns the `chosen` program, or else the one called `name` next to this program. Cargo puts
/// examples into a subdirectory of the directory with the binaries.
fn find_program(chosen: Option<PathBuf>, name: &str) -> Result<PathBuf, String> {
    let own_path =
        std::env::current_exe().map_err(|error| format!("cannot locate this program: {error}"))?;
    let program = chosen.unwrap_or_else(|| own_path.with_file_name("..").join(name));

    if !program.exists() {
        return Err(format!("{} does not exist; `cargo xtask load` builds it", program.display()));
    }
    Ok(program)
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
