//! One member process of a benchmark cluster. It reads load commands from standard input, prints
//! their results and each new leader to standard output, and exits when its input closes.

use crate::load::{Client, Load, LoadResult, drive};
use clap::{Args, ValueEnum};
use rustix::time::{ClockId, clock_gettime};
use std::io::BufRead;
use std::path::PathBuf;
use tokio::sync::mpsc;

/// The identity of a member process, and the settings of its cluster.
#[derive(Args, Clone, Debug)]
pub struct MemberArgs {
    pub kind: Kind,
    /// The member's id: 1, 2 or 3
    #[arg(long)]
    pub id: u64,
    /// The loopback ports of all members
    #[arg(long, value_delimiter = ',')]
    pub ports: Vec<u16>,
    /// The port for clients
    #[arg(long, default_value_t = 0)]
    pub clients: u16,
    /// The member's directory, which must exist
    #[arg(long)]
    pub dir: PathBuf,
    /// Keep the log in memory
    #[arg(long)]
    pub memory: bool,
    /// Encrypt the links between members
    #[arg(long)]
    pub sealed: bool,
    /// Run a state machine of the application instead of the built-in store
    #[arg(long)]
    pub own_state: bool,
    /// Declare that this state machine never blocks
    #[arg(long)]
    pub non_blocking: bool,
    /// Make retries of writes safe in this way
    #[arg(long)]
    pub retries: Option<Retries>,
    /// Campaign as early as Holm does
    #[arg(long)]
    pub equal_timeouts: bool,
    /// Take no snapshots
    #[arg(long)]
    pub no_snapshots: bool,
    /// The member has run before
    #[arg(long)]
    pub restarted: bool,
    /// The number of runtime worker threads; 0 for a single-threaded runtime
    #[arg(long, default_value_t = 0)]
    pub workers: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    Holm,
    Openraft,
    Floor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Retries {
    /// A random idempotency key of 16 bytes for each write
    Key,
    /// A session for each client
    Session,
    /// Clients share entries, and in Holm their session
    Batcher,
}

impl MemberArgs {
    pub fn address(&self, id: u64) -> String {
        let position = usize::try_from(id).unwrap_or(0).saturating_sub(1);
        format!("127.0.0.1:{}", self.ports[position])
    }

    pub fn ids(&self) -> impl Iterator<Item = u64> + use<> {
        (1..).take(self.ports.len())
    }
}

/// Runs `member` on the runtime that `args` selects.
pub fn run(
    args: &MemberArgs,
    member: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let runtime = match args.workers {
        0 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        workers => {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(workers).enable_all().build()
        }
    };
    let runtime = runtime.map_err(|error| format!("no runtime: {error}"))?;
    runtime.block_on(member)
}

/// The lines of the standard input.
pub fn input_lines() -> impl Iterator<Item = String> {
    std::io::stdin().lock().lines().map_while(Result::ok)
}

/// Runs each load that arrives on standard input with fresh clients, and prints its result.
pub async fn run_loads<C: Client>(clients: impl Fn(Load) -> Vec<C>) -> Result<(), String> {
    let (sender, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in input_lines() {
            if sender.send(line).is_err() {
                return;
            }
        }
    });

    while let Some(line) = lines.recv().await {
        let load: Load = line.parse()?;
        let result: LoadResult = drive(clients(load), load).await;
        println!("{result}");
    }
    Ok(())
}

/// Prints the id of a new leader (0 for none) and the current time, for the parent process.
pub fn report_leader(leader: u64) {
    println!("leader {leader} {}", clock());
}

/// Spawns a task that reports each new leader of a Holm member.
#[cfg(feature = "holm")]
pub fn report_leader_changes(mut status: holm::status::StatusReceiver) {
    tokio::spawn(async move {
        let mut last_leader = None;
        loop {
            let leader = status.borrow_and_update().leader;
            if leader != last_leader {
                last_leader = leader;
                // The parent process reads leader 0 as "no leader".
                report_leader(leader.unwrap_or(0));
            }
            if status.changed().await.is_err() {
                return;
            }
        }
    });
}

/// Reads the monotonic clock that all processes share, in nanoseconds.
pub fn clock() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    let part = |part: i64| u64::try_from(part).unwrap_or(0);
    part(now.tv_sec) * 1_000_000_000 + part(now.tv_nsec)
}
