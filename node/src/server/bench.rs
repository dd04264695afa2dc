//! `holm bench`: [`run`] measures increments per second through the leader of three members on this
//! machine.

use super::cli::{Failure, print};
use super::client::{Ask, Client, Endpoint};
use super::cluster::Cluster;
use super::descriptors;
use super::progress::Spinner;
use super::signals::until_interrupted;
use axum::http::StatusCode;
use clap::Args;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// How long a cluster may take to elect its leader.
const START_MAX: Duration = Duration::from_secs(10);
/// How long one increment may take.
const REQUEST_MAX: Duration = Duration::from_secs(5);
/// How long each round runs before the measurement begins.
const WARM_UP: Duration = Duration::from_millis(500);
/// The most clients of one round.
const CLIENTS_MAX: u64 = 10_000;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm bench
  holm bench --clients 1,16,256 --seconds 10";

#[derive(Args)]
pub(super) struct BenchArgs {
    /// Number of clients at a time; one round for each number
    #[arg(
        long,
        value_name = "N,N",
        value_delimiter = ',',
        default_value = "1,64",
        value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX)
    )]
    clients: Vec<u64>,
    /// Length of a round, in seconds
    #[arg(
        long,
        value_name = "S",
        default_value_t = 5,
        value_parser = clap::value_parser!(u64).range(1..=3600)
    )]
    seconds: u64,
}

/// The result of a round.
struct RoundResult {
    clients: u64,
    elapsed: Duration,
    /// The latency of each acknowledged increment, ascending.
    latencies: Vec<Duration>,
    failed: u64,
}

/// Starts the cluster, runs the rounds and prints a table.
pub(super) async fn run(args: &BenchArgs) -> Result<(), Failure> {
    until_interrupted(rounds(args)).await
}

async fn rounds(args: &BenchArgs) -> Result<(), Failure> {
    let most = args.clients.iter().max().copied().unwrap_or_default();
    descriptors::raise_limit();
    // One for each client, and some to ask for the members' status.
    let connections = most + 64;
    let settings = format!(
        "http_connections_max = {connections}\nhttp_connections_per_address_max = {connections}\n"
    );
    let starting = Spinner::of_work("starting three members");
    let mut cluster = Cluster::start_own(MEMBERS, &settings, START_MAX).await?;
    drop(starting);
    let header = format!(
        "{MEMBERS} members on this machine, logs in {}; increments through the leader without \
         idempotency keys, {} s each\n{:>8}{:>14}{:>10}{:>10}{:>9}\n",
        cluster.folder().parent().unwrap_or(cluster.folder()).display(),
        args.seconds,
        "clients",
        "increments/s",
        "p50 ms",
        "p99 ms",
        "failed"
    );
    print(header.as_bytes())?;
    for clients in &args.clients {
        let leader = cluster.leader(START_MAX).await?;
        let endpoint = cluster.endpoint(leader).clone();
        measure(&endpoint, *clients, WARM_UP).await?;
        let round = measure(&endpoint, *clients, Duration::from_secs(args.seconds)).await?;
        print(format!("{}\n", line(&round)).as_bytes())?;
    }
    Ok(())
}

async fn measure(
    endpoint: &Endpoint,
    clients: u64,
    duration: Duration,
) -> Result<RoundResult, String> {
    let start = Instant::now();
    let end = start + duration;
    let progress = Spinner::of_seconds(format!("{clients} clients"), duration.as_secs());
    let tasks: Vec<_> =
        (0..clients).map(|_| tokio::task::spawn(increment(endpoint.clone(), end))).collect();
    let mut round =
        RoundResult { clients, elapsed: Duration::ZERO, latencies: Vec::new(), failed: 0 };
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    for mut task in tasks {
        let ended = loop {
            tokio::select! {
                ended = &mut task => break ended,
                _ = ticks.tick() => progress.set(start.elapsed().as_secs()),
            }
        };
        let (latencies, failed) = ended.map_err(|error| format!("a client broke: {error}"))?;
        round.latencies.extend(latencies);
        round.failed += failed;
    }
    round.elapsed = start.elapsed();
    round.latencies.sort_unstable();
    Ok(round)
}

/// One client, which keeps its connection open. Returns the latencies, and how many requests
/// failed.
async fn increment(endpoint: Endpoint, end: Instant) -> (Vec<Duration>, u64) {
    let client = Client::new();
    let ask = Ask::add("bench", 1, None);
    let mut latencies = Vec::new();
    let mut failed = 0;
    while Instant::now() < end {
        let begun = Instant::now();
        match client.ask(&endpoint, &ask, REQUEST_MAX).await {
            Ok(answer) if answer.status == StatusCode::OK => latencies.push(begun.elapsed()),
            _ => failed += 1,
        }
    }
    (latencies, failed)
}

fn line(round: &RoundResult) -> String {
    let count = u32::try_from(round.latencies.len()).unwrap_or(u32::MAX);
    let rate = f64::from(count) / round.elapsed.as_secs_f64();
    let millis = |hundredths| quantile(&round.latencies, hundredths).as_secs_f64() * 1000.0;
    format!(
        "{:>8}{rate:>14.0}{:>10.2}{:>10.2}{:>9}",
        round.clients,
        millis(50),
        millis(99),
        round.failed
    )
}

/// The latency at percentile `hundredths`; zero if there are no samples.
fn quantile(ascending: &[Duration], hundredths: usize) -> Duration {
    let rank = (ascending.len() * hundredths).div_ceil(100);
    ascending.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_the_nearest_rank() {
        let latencies: Vec<_> = (1..=200).map(Duration::from_millis).collect();
        assert_eq!(quantile(&latencies, 50), Duration::from_millis(100));
        assert_eq!(quantile(&latencies, 99), Duration::from_millis(198));
        assert_eq!(quantile(&latencies[..1], 99), Duration::from_millis(1));
        assert_eq!(quantile(&[], 50), Duration::ZERO);
    }
}
