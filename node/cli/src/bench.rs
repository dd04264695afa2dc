//! `holm bench`: starts three members on this machine, and benchmarks the throughput and latency of
//! counter increments sent to the leader.

use crate::client::{Access, Client, ClientRequest, Endpoint};
use crate::cluster::Cluster;
use crate::commands::{Failure, print};
use crate::interrupt::until_interrupted;
use crate::progress::Spinner;
use axum::http::StatusCode;
use clap::Args;
use holm_server::limits;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// The time allowed for the cluster to elect a leader.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of one increment.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The warm-up time before each measured round.
const WARM_UP: Duration = Duration::from_millis(500);
/// The maximum number of concurrent clients in a round.
const CLIENTS_MAX: u64 = 10_000;
/// The connections that a member allows besides one per client, for status requests.
const SPARE_CONNECTIONS: u64 = 64;
const ROUND_DURATION_MAX: Duration = Duration::from_hours(1);

pub(crate) const EXAMPLES: &str = "\
Examples:
  holm bench
  holm bench --clients 1,16,256 --seconds 10";

#[derive(Args)]
pub(crate) struct BenchArgs {
    /// Number of concurrent clients; one round is run for each number
    #[arg(
        long,
        value_name = "N,N",
        value_delimiter = ',',
        default_value = "1,64",
        value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX)
    )]
    clients: Vec<u64>,
    /// Duration of each round, in seconds
    #[arg(
        long,
        value_name = "S",
        default_value_t = 5,
        value_parser = parse_round_s
    )]
    seconds: u64,
    /// Print CSV instead of a table
    #[arg(long)]
    csv: bool,
}

fn parse_round_s(text: &str) -> Result<u64, String> {
    let range = Duration::from_secs(1)..=ROUND_DURATION_MAX;
    holm_server::units::parse_duration(text, range).map(|duration| duration.as_secs())
}

/// The measurements of one benchmark round.
struct RoundResult {
    clients: u64,
    elapsed: Duration,
    /// The latency of each acknowledged increment, in ascending order.
    latencies: Vec<Duration>,
    failed: u64,
}

/// Starts the cluster, runs the benchmark rounds and prints the results as a table.
pub(crate) async fn run(args: &BenchArgs) -> Result<(), Failure> {
    until_interrupted(run_rounds(args)).await
}

/// Runs one warm-up and one measured round for each client count, and prints one table row per
/// round.
async fn run_rounds(args: &BenchArgs) -> Result<(), Failure> {
    let clients_max = args.clients.iter().max().copied().unwrap_or_default();
    limits::raise_open_files_limit();
    let connections = clients_max + SPARE_CONNECTIONS;
    let settings = format!(
        "http_connections_max = {connections}\nhttp_connections_per_address_max = {connections}\n"
    );

    let spinner = Spinner::indefinite("starting three members");
    let mut cluster = Cluster::start_current_exe(MEMBERS, &settings, STARTUP_TIMEOUT).await?;
    drop(spinner);

    let header = format!(
        "{MEMBERS} members on this machine, logs in {}; increments through the leader without \
         idempotency keys, {} s each\n{:>8}{:>14}{:>10}{:>10}{:>9}\n",
        cluster.directory().parent().unwrap_or(cluster.directory()).display(),
        args.seconds,
        "clients",
        "increments/s",
        "p50 ms",
        "p99 ms",
        "failed"
    );
    let csv_header = "clients,increments_per_second,p50_ms,p99_ms,failed\n";
    print(if args.csv { csv_header } else { &header }.as_bytes())?;

    for clients in &args.clients {
        let leader = cluster.leader(STARTUP_TIMEOUT).await?;
        let endpoint = cluster.endpoint(leader).clone();
        measure(cluster.access(), &endpoint, *clients, WARM_UP).await?;
        let round =
            measure(cluster.access(), &endpoint, *clients, Duration::from_secs(args.seconds))
                .await?;

        let row = format_row(&round);
        let row = if args.csv { row.split_whitespace().collect::<Vec<_>>().join(",") } else { row };
        print(format!("{row}\n").as_bytes())?;
    }
    Ok(())
}

/// Runs `clients` concurrent clients against `endpoint` for `duration`, and collects their
/// latencies.
async fn measure(
    access: &Access,
    endpoint: &Endpoint,
    clients: u64,
    duration: Duration,
) -> Result<RoundResult, String> {
    let start = Instant::now();
    let end = start + duration;
    let progress = Spinner::timed(format!("{clients} clients"), duration.as_secs());
    let spawn =
        |_| tokio::task::spawn(run_client(Client::with(access.clone()), endpoint.clone(), end));
    let tasks: Vec<_> = (0..clients).map(spawn).collect();

    let mut round =
        RoundResult { clients, elapsed: Duration::ZERO, latencies: Vec::new(), failed: 0 };

    // While waiting for each client, update the progress bar once a second.
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    for mut task in tasks {
        let result = loop {
            tokio::select! {
                result = &mut task => break result,
                _ = ticks.tick() => progress.set(start.elapsed().as_secs()),
            }
        };
        let (latencies, failed) =
            result.map_err(|error| format!("a client task failed: {error}"))?;
        round.latencies.extend(latencies);
        round.failed += failed;
    }

    round.elapsed = start.elapsed();
    round.latencies.sort_unstable();
    Ok(round)
}

/// Sends increments over one persistent connection until `end`. Returns the latencies of the
/// successful requests and the number of failed requests.
async fn run_client(client: Client, endpoint: Endpoint, end: Instant) -> (Vec<Duration>, u64) {
    // Add 1 to the counter `bench`, without an idempotency key.
    let request = ClientRequest::add("bench", 1, None);

    let mut latencies = Vec::new();
    let mut failed = 0;
    while Instant::now() < end {
        let started = Instant::now();
        match client.send(&endpoint, &request, REQUEST_TIMEOUT).await {
            Ok(response) if response.status == StatusCode::OK => latencies.push(started.elapsed()),
            _ => failed += 1,
        }
    }
    (latencies, failed)
}

/// Formats one row of the result table: clients, throughput, p50, p99 and failures.
fn format_row(round: &RoundResult) -> String {
    let count = u32::try_from(round.latencies.len()).unwrap_or(u32::MAX);
    let rate = f64::from(count) / round.elapsed.as_secs_f64();
    let millis = |percent| percentile(&round.latencies, percent).as_secs_f64() * 1000.0;
    format!(
        "{:>8}{rate:>14.0}{:>10.2}{:>10.2}{:>9}",
        round.clients,
        millis(50),
        millis(99),
        round.failed
    )
}

/// Returns the nearest-rank percentile of the sorted latencies, or zero if there are no samples.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_uses_nearest_rank() {
        let latencies: Vec<_> = (1..=200).map(Duration::from_millis).collect();
        assert_eq!(percentile(&latencies, 50), Duration::from_millis(100));
        assert_eq!(percentile(&latencies, 99), Duration::from_millis(198));
        assert_eq!(percentile(&latencies[..1], 99), Duration::from_millis(1));
        assert_eq!(percentile(&[], 50), Duration::ZERO);
    }
}
