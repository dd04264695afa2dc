//! Benchmarks of the key-value API: the time to list many keys, the latency of change
//! notifications, the cost of idle watchers, and the throughput of two-key transactions. All but
//! the cost of idle watchers are also measured for etcd, with its ranges, watches and transactions.

use crate::cluster::Cluster;
use crate::load::{Load, Workload, count, nanos};
use crate::outside::{EtcdConnection, HttpConnection, encode_http};
use crate::subject::{Executables, Subject};
use holm_benches::{csv, median, percentile};
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

/// The number of keys that one request writes when filling the store.
const FILL_BATCH_KEYS: usize = 100;
/// The number of connections that fill the store.
const FILL_CONNECTIONS: usize = 16;
/// The number of changes of which all watchers are notified.
const CHANGES: usize = 20;
const CHANGE_INTERVAL: Duration = Duration::from_millis(300);
/// The number of clients that run two-key transactions.
const TRANSACTION_CLIENTS: usize = 64;
const TRANSACTION_DURATION: Duration = Duration::from_secs(3);
/// The write load under which the cost of idle watchers is measured.
const BACKGROUND_LOAD: Load = Load {
    work: Workload::Put,
    clients: 64,
    warm_up: Duration::from_millis(500),
    measured: Duration::from_secs(3),
};
const ROUNDS: usize = 5;

/// The sizes of the benchmarks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// The number of keys to list.
    pub(crate) keys: usize,
    /// The number of watchers that are notified of each change.
    pub(crate) waiting: usize,
    /// The number of watchers that are never notified.
    pub(crate) idle: usize,
}

/// Runs the transaction, watch and listing benchmarks against each subject (system under
/// benchmark), and prints the results.
pub(crate) fn run(
    subjects: &[Subject],
    executables: &Executables,
    directory: &Path,
    sizes: Sizes,
    rounds: usize,
) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    println!("\ndistributed data, with {} watchers and {} keys", sizes.waiting, sizes.keys);

    let start = |subject: &Subject| {
        Ok((*subject, Cluster::start(*subject, executables, directory, false)?, vec![]))
    };
    let mut clusters = subjects.iter().map(start).collect::<Result<Vec<_>, String>>()?;

    for position in (0..rounds).flat_map(|_| 0..subjects.len()) {
        let (subject, cluster, figures) = &mut clusters[position];
        let describe = |error: io::Error| format!("{}: {error}", subject.name());
        let leader = cluster.leader()?;
        let is_etcd = *subject == Subject::Etcd;
        let changes = runtime.block_on(changes(cluster.port(leader), is_etcd)).map_err(describe)?;

        let latencies =
            runtime.block_on(watch_latencies(cluster.clients(), is_etcd, sizes.waiting));
        let mut latencies = latencies.map_err(describe)?;
        latencies.sort_unstable();
        let quantile = |permille| count(percentile(&latencies, permille)) / 1e6;
        figures.push([changes, quantile(500), quantile(990)]);
    }

    for (subject, mut cluster, figures) in clusters {
        let report = |case, unit, rounds: Vec<f64>| {
            csv::record(case, subject.name(), unit, &rounds);
            println!("{:<26} {:>9.2} {case}, {unit}", subject.name(), median(rounds));
        };
        let column = |position: usize| figures.iter().map(|round| round[position]).collect();
        report("two-key transactions", "per second", column(0));
        report("notification", "p50, ms", column(1));
        report("notification", "p99, ms", column(2));

        let ports = cluster.clients().to_vec();
        let leader = cluster.leader()?;
        if subject == Subject::HolmHttp && sizes.idle > 0 {
            idle(&mut cluster, &runtime, &ports, sizes.idle)?;
        }

        let listing = list(cluster.port(leader), subject == Subject::Etcd, sizes.keys);
        let time =
            runtime.block_on(listing).map_err(|error| format!("{}: {error}", subject.name()))?;
        report("listing", "seconds", vec![time.as_secs_f64()]);
    }
    Ok(())
}

/// Encodes an HTTP request with the given body.
pub(crate) fn request(method: &str, path: &str, body: &str) -> Vec<u8> {
    request_with(method, path, "", body)
}

/// Encodes an HTTP request with additional header lines and the given body.
pub(crate) fn request_with(method: &str, path: &str, lines: &str, body: &str) -> Vec<u8> {
    let mut request = Vec::new();
    encode_http(&mut request, format_args!("{method} {path}"), lines, body.as_bytes());
    request
}

/// Returns the value of the first JSON field with this name, as text.
fn field<'a>(response: &'a str, name: &str) -> &'a str {
    let value = response.split_once(&format!("\"{name}\":")).map_or("", |(_, rest)| rest);
    value.split([',', '}']).next().unwrap_or_default().trim_matches('"')
}

/// Benchmarks the number of two-key transactions per second.
async fn changes(port: u16, is_etcd: bool) -> io::Result<f64> {
    let deadline = Instant::now() + TRANSACTION_DURATION;
    let mut clients = JoinSet::new();
    for client in 0..TRANSACTION_CLIENTS {
        clients.spawn(async move {
            let mut done = 0_u64;
            let keys = [format!("t{client}/1"), format!("t{client}/2")];
            if is_etcd {
                let mut connection = EtcdConnection::open(port).await?;
                while Instant::now() < deadline {
                    connection.put_in_transaction(&keys).await?;
                    done += 1;
                }
                return Ok(done);
            }

            let mut connection = HttpConnection::open(port).await?;
            let [one, other] = &keys;
            let body = format!(
                "{{\"put\":{{\"{one}\":{{\"text\":\"v\"}},\"{other}\":{{\"text\":\"v\"}}}}}}"
            );
            let request = request("POST", "/v1/kv", &body);
            while Instant::now() < deadline {
                connection.round_trip(&request).await?;
                done += 1;
            }
            io::Result::Ok(done)
        });
    }

    let mut done = 0;
    while let Some(client) = clients.join_next().await {
        done += client.map_err(io::Error::other)??;
    }
    Ok(count(done) / TRANSACTION_DURATION.as_secs_f64())
}

/// Measures the latency from the start of a write until each watcher is notified, in nanoseconds.
/// The watchers are spread over the members, which are otherwise idle.
async fn watch_latencies(ports: &[u16], is_etcd: bool, watchers: usize) -> io::Result<Vec<u64>> {
    let (notify, mut notifications) = unbounded_channel();
    let mut clients = JoinSet::new();
    for (_, port) in (0..watchers).zip(ports.iter().copied().cycle()) {
        clients.spawn(listen(port, is_etcd, notify.clone()));
    }

    // Returns the time at which the next watcher was notified, or the error of a failed watcher.
    let mut next = async || {
        tokio::select! {
            time = notifications.recv() => time.ok_or_else(|| io::ErrorKind::BrokenPipe.into()),
            Some(ended) = clients.join_next() => match ended.map_err(io::Error::other)? {
                Ok(never) => match never {},
                Err(error) => Err(error),
            },
        }
    };

    // Each watcher's first response shows that the watcher is ready, and is not measured.
    for _ in 0..watchers {
        next().await?;
    }

    let mut latencies = Vec::new();
    let mut writer = Writer::open(ports[0], is_etcd).await?;
    for _ in 0..CHANGES {
        // Give all watchers time to send their next request.
        tokio::time::sleep(CHANGE_INTERVAL).await;

        let started_at = Instant::now();
        writer.write("news").await?;
        for _ in 0..watchers {
            latencies.push(nanos(next().await? - started_at));
        }
    }
    Ok(latencies)
}

/// Watches the key `news` until an error occurs, and sends the arrival time of each response to
/// `notify`. etcd streams its responses. Holm is long-polled with the `since` cursor of the
/// previous response.
async fn listen(
    port: u16,
    is_etcd: bool,
    notify: UnboundedSender<Instant>,
) -> io::Result<Infallible> {
    if is_etcd {
        let mut watch = EtcdConnection::open(port).await?.watch("news").await?;
        loop {
            // The first response only confirms that the watch was created.
            watch.next().await?;
            notify.send(Instant::now()).map_err(io::Error::other)?;
        }
    }

    let mut connection = HttpConnection::open(port).await?;
    let mut path = "/v1/kv?key=news".to_owned();
    loop {
        let response = connection.round_trip(&request("GET", &path, "")).await?;
        notify.send(Instant::now()).map_err(io::Error::other)?;
        let response = String::from_utf8_lossy(response);
        path = format!("/v1/kv?key=news&timeout_ms=60000&since={}", field(&response, "since"));
    }
}

enum Writer {
    Holm(HttpConnection),
    Etcd(EtcdConnection),
}

impl Writer {
    async fn open(port: u16, is_etcd: bool) -> io::Result<Self> {
        Ok(if is_etcd {
            Self::Etcd(EtcdConnection::open(port).await?)
        } else {
            Self::Holm(HttpConnection::open(port).await?)
        })
    }

    async fn write(&mut self, key: &str) -> io::Result<()> {
        match self {
            Self::Holm(connection) => connection
                .round_trip(&request("PUT", &format!("/v1/kv/{key}"), "v"))
                .await
                .map(drop),
            Self::Etcd(connection) => connection.put_in_transaction(&[key.to_owned()]).await,
        }
    }
}

/// Benchmarks and prints the CPU time per write and the memory that idle watchers add, while other
/// clients write to different keys.
fn idle(
    cluster: &mut Cluster,
    runtime: &Runtime,
    ports: &[u16],
    clients: usize,
) -> Result<(), String> {
    let cpu_per_write = |measured: &crate::cluster::Measurement| {
        count(measured.cpu) / count(measured.result.total.max(1)) / 1e3
    };

    // Run one unmeasured load to fill the store. Memory is compared only in the first round,
    // because members keep the memory of the watcher connections that earlier rounds closed.
    cluster.load(BACKGROUND_LOAD)?;
    let mut memory = None;
    let mut cpu_without = Vec::new();
    let mut cpu_with = Vec::new();
    for _ in 0..ROUNDS {
        let baseline = cluster.load(BACKGROUND_LOAD)?;
        let watchers = runtime.block_on(open_idle_watchers(ports, clients));
        let watchers = watchers.map_err(|error| error.to_string())?;
        let with_watchers = cluster.load(BACKGROUND_LOAD)?;
        drop(watchers);

        memory =
            memory.or(Some(with_watchers.anonymous_bytes.saturating_sub(baseline.anonymous_bytes)));
        cpu_without.push(cpu_per_write(&baseline));
        cpu_with.push(cpu_per_write(&with_watchers));
    }

    let cpu_without = median(cpu_without);
    let cpu_with = median(cpu_with);
    let overhead_percent = (cpu_with / cpu_without - 1.0) * 100.0;
    csv::record("idle watchers", Subject::HolmHttp.name(), "CPU overhead, %", &[overhead_percent]);

    let watchers_per_member = clients.div_ceil(ports.len());
    let bytes = count(memory.unwrap_or(0)) / count(u64::try_from(watchers_per_member).unwrap_or(1));
    println!(
        "{:<26} {cpu_with:>9.2} us of CPU time per write with {clients} idle watchers, \
         {cpu_without:.2} without ({overhead_percent:+.1} %); {:.1} kB of memory each",
        Subject::HolmHttp.name(),
        bytes / 1e3
    );
    Ok(())
}

/// Opens connections that each have a pending watch request for a prefix that is never written.
async fn open_idle_watchers(ports: &[u16], clients: usize) -> io::Result<Vec<HttpConnection>> {
    let mut waiting = Vec::new();
    for (client, port) in (0..clients).zip(ports.iter().copied().cycle()) {
        let mut connection = HttpConnection::open(port).await?;
        let path = format!("/v1/kv?prefix=idle/{client}/");
        // The first response carries a cursor (`since`). A request with that cursor is a long poll,
        // which stays pending until a key changes.
        let response = connection.round_trip(&request("GET", &path, "")).await?;
        let since = field(&String::from_utf8_lossy(response), "since").to_owned();
        let path = format!("{path}&timeout_ms=60000&since={since}");
        connection.send(&request("GET", &path, "")).await?;
        waiting.push(connection);
    }
    Ok(waiting)
}

/// Writes `keys` keys, and returns the time that it takes to list them.
async fn list(port: u16, is_etcd: bool, keys: usize) -> io::Result<Duration> {
    fill(port, is_etcd, keys, |_| "v".into(), None).await?;

    let started_at = Instant::now();
    let mut listed_keys = 0;
    if is_etcd {
        listed_keys = EtcdConnection::open(port).await?.list("list/").await?;
    } else {
        let mut connection = HttpConnection::open(port).await?;
        // Holm returns the keys in pages. `since` is the cursor for the next page, and `more`
        // states whether there is one.
        let mut path = "/v1/kv?prefix=list/".to_owned();
        loop {
            let response = connection.round_trip(&request("GET", &path, "")).await?;
            let response = String::from_utf8_lossy(response);
            listed_keys += response.matches("{\"key\":").count();
            path = format!("/v1/kv?prefix=list/&since={}", field(&response, "since"));
            if field(&response, "more") == "false" {
                break;
            }
        }
    }

    if listed_keys != keys {
        return Err(io::Error::other(format!("{listed_keys} of {keys} keys were listed")));
    }
    Ok(started_at.elapsed())
}

/// Writes `keys` keys named `list/00000000` and so on, in batches over several connections. For
/// Holm, `value` generates each value from the key's number, and `ttl_ms` is the keys' time to
/// live. For etcd, both are ignored.
pub(crate) async fn fill(
    port: u16,
    is_etcd: bool,
    keys: usize,
    value: fn(u64) -> String,
    ttl_ms: Option<u64>,
) -> io::Result<()> {
    let mut clients = JoinSet::new();
    for client in 0..FILL_CONNECTIONS {
        clients.spawn(async move {
            let mut writer = Writer::open(port, is_etcd).await?;
            let ttl = ttl_ms.map_or_else(String::new, |ms| format!(",\"ttl_ms\":{ms}"));

            // The connections take turns: each one writes every `FILL_CONNECTIONS`-th batch.
            for first in (0..keys).step_by(FILL_BATCH_KEYS).skip(client).step_by(FILL_CONNECTIONS) {
                let range = first..(first + FILL_BATCH_KEYS).min(keys);
                let names: Vec<_> = range.map(|key| format!("list/{key:08}")).collect();
                match &mut writer {
                    Writer::Etcd(connection) => connection.put_in_transaction(&names).await?,
                    Writer::Holm(connection) => {
                        let put: Vec<_> = names
                            .iter()
                            .zip((first as u64..).map(value))
                            .map(|(key, text)| format!("\"{key}\":{{\"text\":\"{text}\"{ttl}}}"))
                            .collect();
                        let body = format!("{{\"put\":{{{}}}}}", put.join(","));
                        connection.round_trip(&request("POST", "/v1/kv", &body)).await?;
                    }
                }
            }
            io::Result::Ok(())
        });
    }

    while let Some(client) = clients.join_next().await {
        client.map_err(io::Error::other)??;
    }
    Ok(())
}
