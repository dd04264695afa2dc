//! The load generator: closed-loop clients that each send one request at a time, the workloads, and
//! the result of one load.

use clap::ValueEnum;
use holm_benches::percentile;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};

/// The size of a written value, in bytes.
pub const VALUE_BYTES: usize = 128;
/// The number of distinct keys that are written in rotation.
pub const KEYS: u64 = 10_000;
/// The staleness that [`Workload::Bounded`] allows.
pub const STALENESS_MAX: Duration = Duration::from_secs(10);
/// A warm-up takes the measured time divided by this number.
pub const WARM_UP_DIVISOR: u32 = 4;
/// The distance between the first keys of two clients, which is prime.
const CLIENT_KEY_STRIDE: u64 = 7919;
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// The kind of request that a load sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Increments of one counter.
    Add,
    /// Puts of 128 bytes.
    Put,
    /// Linearizable reads of a key.
    Read,
    /// Reads of a key that are at most 10 s stale.
    Bounded,
    /// Puts of 16 bytes.
    Put16,
    /// Batches of 64 puts of 16 bytes.
    Batch16,
    /// Batches of 64 puts of 128 bytes.
    Batch128,
    /// `POST /v1/kv` with 128 keys of 128 bytes.
    Change128,
}

impl Workload {
    /// The number of operations in one request.
    pub const fn batch_size(self) -> u64 {
        match self {
            Self::Batch16 | Self::Batch128 => 64,
            Self::Change128 => 128,
            Self::Add | Self::Put | Self::Put16 | Self::Read | Self::Bounded => 1,
        }
    }

    /// The value that a put writes.
    pub const fn value(self) -> &'static [u8] {
        if matches!(self, Self::Put16 | Self::Batch16) { &[7; 16] } else { &[7; VALUE_BYTES] }
    }

    /// Returns the keys that request `number` of `client` writes.
    pub fn keys(self, client: usize, number: u64) -> impl Iterator<Item = String> {
        let first = number * self.batch_size();
        (first..first + self.batch_size()).map(move |number| key(client, number))
    }
}

/// A benchmark client that has one request in flight at a time.
pub trait Client: Send + 'static {
    /// Sends the request with sequence number `number`, and returns whether it succeeded.
    fn send_request(&mut self, number: u64) -> impl Future<Output = bool> + Send;
}

/// A workload with its number of clients and its duration.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Load {
    pub work: Workload,
    pub clients: usize,
    pub warm_up: Duration,
    pub measured: Duration,
}

/// The result of a load. Latencies are in nanoseconds, and cover the requests that ended within
/// the measurement period. Requiring their start there too would undercount slow requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadResult {
    /// The number of requests that succeeded within the measurement period.
    pub done: u64,
    /// The number of requests that succeeded, including the warm-up.
    pub total: u64,
    pub failed: u64,
    /// The length of the measurement period, in nanoseconds.
    pub nanos: u64,
    pub p50: u64,
    pub p99: u64,
    pub p999: u64,
}

/// Returns the key for request `number` of `client`. Each client cycles through all keys, and the
/// multiplication by a prime gives each client a different starting key.
pub fn key(client: usize, number: u64) -> String {
    let client = u64::try_from(client).unwrap_or(0);
    format!("k{:06}", (client.wrapping_mul(CLIENT_KEY_STRIDE).wrapping_add(number)) % KEYS)
}

/// Runs all clients for the duration of the load, and aggregates their counts and latencies.
pub async fn drive<C: Client>(clients: Vec<C>, load: Load) -> LoadResult {
    let measure_from = Instant::now() + load.warm_up;
    let deadline = measure_from + load.measured;
    let tasks: Vec<_> = clients
        .into_iter()
        .map(|client| tokio::spawn(run_client(client, measure_from, deadline)))
        .collect();

    let mut result = LoadResult::default();
    let mut latencies = Vec::new();
    for task in tasks {
        let Ok((counts, client_latencies)) = task.await else {
            result.failed += 1;
            continue;
        };
        result.done += counts.done;
        result.total += counts.total;
        result.failed += counts.failed;
        latencies.extend(client_latencies);
    }
    result.nanos = nanos(load.measured);

    latencies.sort_unstable();
    let quantile = |permille| u64::from(percentile(&latencies, permille));
    result.p50 = quantile(500);
    result.p99 = quantile(990);
    result.p999 = quantile(999);
    result
}

/// Sends one client's requests back to back until `deadline`. Returns the client's counts, and the
/// latencies of the requests that ended after `measure_from`.
async fn run_client<C: Client>(
    mut client: C,
    measure_from: Instant,
    deadline: Instant,
) -> (LoadResult, Vec<u32>) {
    let mut counts = LoadResult::default();
    let mut latencies = Vec::new();
    let mut sent_at = Instant::now();
    while sent_at < deadline {
        let succeeded = client.send_request(counts.total + counts.failed).await;
        let completed_at = Instant::now();

        if succeeded {
            // `total` counts all successful requests, and `done` only those within the measurement
            // period.
            counts.total += 1;
            if (measure_from..=deadline).contains(&completed_at) {
                counts.done += 1;
                let latency = u32::try_from((completed_at - sent_at).as_nanos());
                latencies.push(latency.unwrap_or(u32::MAX));
            }
        } else {
            counts.failed += 1;
            // Pause, so that requests that fail immediately do not cause a busy loop.
            tokio::time::sleep(RETRY_DELAY).await;
        }
        sent_at = Instant::now();
    }
    (counts, latencies)
}

pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl LoadResult {
    /// The throughput, in requests per second.
    pub fn rate(&self) -> f64 {
        count(self.done) / (count(self.nanos.max(1)) / 1e9)
    }
}

/// Converts a count to a float, which is exact below 2^53.
#[allow(clippy::cast_precision_loss)]
pub fn count(count: u64) -> f64 {
    count as f64
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let work = format!("{:?}", self.work).to_lowercase();
        let warm_up = self.warm_up.as_millis();
        let measured = self.measured.as_millis();
        write!(f, "load {work} {} {warm_up} {measured}", self.clients)
    }
}

impl FromStr for Load {
    type Err = String;

    /// Parses the line `load WORKLOAD CLIENTS WARM_UP_MS MEASURED_MS`, which `Display` writes.
    fn from_str(line: &str) -> Result<Self, String> {
        let parse_error = || format!("`{line}` is not a load");
        let words: Vec<&str> = line.split_whitespace().collect();
        let ["load", work, clients, warm_up, measured] = words[..] else {
            return Err(parse_error());
        };

        let work = Workload::from_str(work, false)?;
        let millis =
            |text: &str| text.parse().map(Duration::from_millis).map_err(|_| parse_error());
        let clients = clients.parse().map_err(|_| parse_error())?;
        Ok(Self { work, clients, warm_up: millis(warm_up)?, measured: millis(measured)? })
    }
}

impl fmt::Display for LoadResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { done, total, failed, nanos, p50, p99, p999 } = self;
        write!(f, "loaded {done} {total} {failed} {nanos} {p50} {p99} {p999}")
    }
}

impl FromStr for LoadResult {
    type Err = String;

    /// Parses the line that `Display` writes: the word `loaded`, followed by the seven fields.
    fn from_str(line: &str) -> Result<Self, String> {
        let numbers: Option<Vec<u64>> =
            line.split_whitespace().skip(1).map(|word| word.parse().ok()).collect();
        match numbers.as_deref() {
            Some(&[done, total, failed, nanos, p50, p99, p999]) => {
                Ok(Self { done, total, failed, nanos, p50, p99, p999 })
            }
            _ => Err(format!("`{line}` is not the result of a load")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_and_result_round_trip_as_text() {
        let (warm_up, measured) = (Duration::from_millis(20), Duration::from_millis(300));
        let load = Load { work: Workload::Read, clients: 64, warm_up, measured };
        assert_eq!(load.to_string().parse(), Ok(load));
        let result = LoadResult { done: 1, total: 2, failed: 3, nanos: 4, p50: 5, p99: 6, p999: 7 };
        assert_eq!(result.to_string().parse(), Ok(result));
        assert!("load put 1".parse::<Load>().is_err());
        assert!("loaded 1".parse::<LoadResult>().is_err());
    }
}
