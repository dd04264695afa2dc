//! Benchmarks clusters with growing numbers of keys: write throughput, the longest pause between
//! acknowledged writes, memory use, and the time for a member to catch up after a crash and after
//! the loss of its disk.

use crate::cluster::Cluster;
use crate::data::{fill, request_with};
use crate::load::count;
use crate::outside::{HttpConnection, http_status};
use crate::recovery;
use crate::subject::{Executables, Subject};
use holm_benches::{csv, median};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

/// The key count of the small reference cluster, whose throughput is compared with that of the
/// cluster under test. The two clusters take turns, because the machine's speed varies within
/// minutes.
const SMALL_KEYS: u64 = 10_000;
const TURN: Duration = Duration::from_secs(10);
const SMALL_TURN: Duration = Duration::from_secs(2);
/// The CPU time from which the large cluster counts as busy during the small cluster's turn.
const BUSY_CPU_TIME: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The entries after the snapshot from which a member recovers. They are too few to cause another
/// snapshot.
const LOG_ENTRIES: u64 = 40_000;

/// Prints the table header, and runs the scale benchmark for each key count.
pub(crate) fn run(
    executables: &Executables,
    directory: &Path,
    scales: &[u64],
    time: Duration,
    kind: Keys,
) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;

    println!("\n{CLIENTS} clients write keys of 100 bytes for {} s, over HTTP", time.as_secs());
    println!(
        "      keys   filled s   writes/s  vs 10,000     longest pause ms   new terms   MB   \
         back s   wiped s   snapshot MB   received s   copied s   longest sync ms"
    );

    for keys in scales {
        measure(&runtime, executables, directory, *keys, time, kind)?;
    }
    Ok(())
}

/// Fills a cluster with `keys` keys and measures its write throughput, then the catch-up time of a
/// restarted follower and of a wiped follower. Prints one table row.
fn measure(
    runtime: &Runtime,
    executables: &Executables,
    directory: &Path,
    keys: u64,
    time: Duration,
    kind: Keys,
) -> Result<(), String> {
    let error_text = |error: std::io::Error| error.to_string();
    let mut cluster = Cluster::start(Subject::HolmHttp, executables, directory, false)?;
    let leader = cluster.leader()?;
    let started_at = Instant::now();
    let mut writers =
        runtime.block_on(Writers::fill(cluster.port(leader), keys, kind)).map_err(error_text)?;
    let fill_time = started_at.elapsed();

    // Measure the writes in alternation with a small reference cluster, and count the elections.
    let term = |port: u16| http_status(port, "term").unwrap_or(0);
    let leader = cluster.leader()?;
    let term_before = term(cluster.port(leader));
    let mut small = Cluster::start(Subject::HolmHttp, executables, directory, false)?;
    let small_leader = small.leader()?;
    let small_writers = Writers::fill(small.port(small_leader), SMALL_KEYS, kind);
    let small_writers = runtime.block_on(small_writers).map_err(error_text)?;
    let turns = alternate_writes(runtime, &cluster, &mut writers, small_writers, time);
    let (written, small_written, longest_sync) = turns.map_err(error_text)?;
    drop(small);

    let leader = cluster.leader()?;
    let new_terms = term(cluster.port(leader)) - term_before;
    let memory = cluster.anonymous_bytes();

    // Recovery time grows with the log after the snapshot, so every run gets the same log.
    recovery::take_snapshots(&cluster)?;
    runtime.block_on(writers.write_exactly(LOG_ENTRIES)).map_err(error_text)?;
    let recovery = recovery::measure(&mut cluster)?;
    let (megabytes, copy_seconds) = copy_snapshot(&cluster.dir(leader)).map_err(error_text)?;

    let case = format!("scale, {keys} keys");
    let record = |unit, values: &[f64]| csv::record(&case, Subject::HolmHttp.name(), unit, values);
    record("puts per second", &[written.rate()]);
    record("longest stall, ms", &[written.longest_pause.as_secs_f64() * 1e3]);
    record("memory, MB", &[count(memory) / 1e6]);
    record("seconds to recover from a kill", &recovery.restart_seconds);
    record("seconds to recover from disk loss", &recovery.wipe_seconds);

    let restart_seconds = median(recovery.restart_seconds);
    let wipe_seconds = median(recovery.wipe_seconds);
    let receive_seconds = median(recovery.receive_seconds);
    println!(
        "{keys:>10} {:>10.1} {:>8.0} {:>11.2} {:>20.0} {new_terms:>11} {:>4.0} \
         {restart_seconds:>8.1} {wipe_seconds:>9.1} {megabytes:>13.0} {receive_seconds:>12.1} \
         {copy_seconds:>10.1} {:>17.0}",
        fill_time.as_secs_f64(),
        written.rate(),
        written.rate() / small_written.rate(),
        written.longest_pause.as_secs_f64() * 1e3,
        count(memory) / 1e6,
        longest_sync.as_secs_f64() * 1e3,
    );
    Ok(())
}

/// Writes to the large `cluster` and to a small reference cluster in alternating turns, until the
/// large cluster's turns add up to `time`. Returns the write statistics of the large and of the
/// small cluster, and the longest fsync of a probe file during the large cluster's turns.
fn alternate_writes(
    runtime: &Runtime,
    cluster: &Cluster,
    writers: &mut Writers,
    mut small_writers: Writers,
    mut time: Duration,
) -> std::io::Result<(WriteStats, WriteStats, Duration)> {
    let probe = tempfile::tempfile_in(cluster.dir(1))?;
    let turn = |writers: &mut Writers, time| {
        std::thread::scope(|scope| {
            let probing = scope.spawn(|| longest_sync(&probe, time));
            let written = runtime.block_on(writers.turn(time));
            probing.join().expect("the probe thread does not panic").map(|sync| (written, sync))
        })
    };

    let mut written = WriteStats::default();
    let mut small_written = WriteStats::default();
    let mut longest = Duration::ZERO;
    while !time.is_zero() {
        let (turn_stats, sync) = turn(writers, time.min(TURN))?;
        written.add(turn_stats);
        longest = longest.max(sync);
        time = time.saturating_sub(TURN);

        let before = cluster.cpu();
        let (turn_stats, _) = turn(&mut small_writers, SMALL_TURN)?;
        // Discard the small cluster's turn if the large cluster was busy during it, for example
        // with a snapshot.
        if Duration::from_nanos(cluster.cpu().saturating_sub(before)) < BUSY_CPU_TIME {
            small_written.add(turn_stats);
        }
    }
    Ok((written, small_written, longest))
}

/// For `time`, repeatedly writes and syncs one byte of `file`, and returns the duration of the
/// slowest sync. The file is on the members' disk, so the result estimates the members' own disk
/// stalls.
fn longest_sync(file: &std::fs::File, time: Duration) -> std::io::Result<Duration> {
    let started_at = Instant::now();
    let mut longest = Duration::ZERO;
    while started_at.elapsed() < time {
        let sync_started_at = Instant::now();
        file.write_all_at(&[1], 0)?;
        file.sync_data()?;
        longest = longest.max(sync_started_at.elapsed());
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(longest)
}

/// Measures a baseline for snapshot transfer. Returns the size of a member's newest snapshot in MB,
/// and the seconds that a durable local copy takes.
fn copy_snapshot(member: &Path) -> std::io::Result<(f64, f64)> {
    let files = std::fs::read_dir(member.join("data"))?;
    let names = files.flatten().filter_map(|file| file.file_name().into_string().ok());
    let newest =
        names.filter(|name| name.starts_with("snapshot-") && name.ends_with(".holm")).max();
    let Some(newest) = newest else { return Ok((0.0, 0.0)) };

    let started_at = Instant::now();
    let bytes = std::fs::copy(member.join("data").join(newest), member.join("copy"))?;
    std::fs::File::open(member.join("copy"))?.sync_data()?;
    Ok((count(bytes) / 1e6, started_at.elapsed().as_secs_f64()))
}

const CLIENTS: u64 = 64;
const TTL_MS: u64 = 86_400_000;
/// Approximately the maximum number of idempotency keys that one client address may use.
const KEYED: u64 = 237_000;
/// The multiplier of the linear congruential generators.
const LCG_MULTIPLIER: u64 = 0x5851_f42d_4c95_7f2d;

/// The properties of the keys that are written.
#[derive(Clone, Copy)]
pub(crate) struct Keys {
    pub(crate) expiring: bool,
    /// Generates a 100-byte value from a seed.
    pub(crate) value: fn(u64) -> String,
}

pub(crate) fn same_value(_: u64) -> String {
    "0123456789".repeat(10)
}

/// Generates 100 pseudo-random letters from a seed.
pub(crate) fn random_value(mut seed: u64) -> String {
    const LETTERS: u8 = 26;
    const LOWER_CASE_BIT: u8 = b'a' - b'A';

    let letter = |_| {
        // Step a linear congruential generator. Its top byte selects the letter, and one bit of the
        // next byte selects the case.
        seed = seed.wrapping_mul(LCG_MULTIPLIER).wrapping_add(1);
        let [top, next, ..] = seed.to_be_bytes();
        char::from(b'A' + top % LETTERS + (next & LOWER_CASE_BIT))
    };
    (0..100).map(letter).collect()
}

/// All writing clients of one cluster.
struct Writers(Vec<Writer>);

struct Writer {
    port: u16,
    keys: u64,
    kind: Keys,
    number: u64,
    random: u64,
    /// The numbers of the client's remaining idempotency keys.
    keyed: Range<u64>,
}

/// Statistics of the acknowledged writes in one or more turns.
#[derive(Clone, Copy, Default)]
struct WriteStats {
    count: u64,
    time: Duration,
    /// The longest interval without an acknowledged write.
    longest_pause: Duration,
}

impl Writers {
    /// Writes each key once, and returns the clients for the following turns.
    async fn fill(port: u16, keys: u64, kind: Keys) -> io::Result<Self> {
        let count = usize::try_from(keys).map_err(io::Error::other)?;
        fill(port, false, count, kind.value, kind.expiring.then_some(TTL_MS)).await?;

        // With expiring keys, each client also gets an equal share of the idempotency keys.
        let keyed = 0..if kind.expiring { KEYED / CLIENTS } else { 0 };
        let writer =
            |number| Writer { port, keys, kind, number, random: number, keyed: keyed.clone() };
        Ok(Self((1..=CLIENTS).map(writer).collect()))
    }

    /// Writes `total` times, which must be a multiple of the number of clients.
    async fn write_exactly(self, total: u64) -> io::Result<()> {
        let write = |mut writer: Writer| async move {
            let mut connection = HttpConnection::open(writer.port).await?;
            for _ in 0..total / CLIENTS {
                connection.round_trip(&writer.request()).await?;
            }
            Ok(())
        };

        let tasks: JoinSet<_> = self.0.into_iter().map(write).collect();
        tasks.join_all().await.into_iter().collect()
    }

    /// Runs all clients for `time`, waits for their last responses, and returns the statistics.
    async fn turn(&mut self, time: Duration) -> WriteStats {
        let started_at = Instant::now();
        let tasks: JoinSet<_> =
            self.0.drain(..).map(|writer| writer.write_until(started_at + time)).collect();
        let (writers, responses): (_, Vec<_>) = tasks.join_all().await.into_iter().unzip();
        let ended = Instant::now();
        let mut times = responses.concat();
        let count = times.len() as u64;

        // The times before the first and after the last response are pauses too.
        times.extend([started_at, ended]);
        times.sort_unstable();
        let longest_pause =
            times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();

        self.0 = writers;
        WriteStats { count, time: ended - started_at, longest_pause }
    }
}

impl Writer {
    /// Writes until `deadline`, reconnecting after errors. Returns the writer and the time of each
    /// acknowledgement.
    async fn write_until(mut self, deadline: Instant) -> (Self, Vec<Instant>) {
        let mut responses = Vec::new();
        while Instant::now() < deadline {
            let Ok(mut connection) = HttpConnection::open(self.port).await else { continue };
            while Instant::now() < deadline && connection.round_trip(&self.request()).await.is_ok()
            {
                responses.push(Instant::now());
            }
        }
        (self, responses)
    }

    /// Encodes a PUT request for a random key, with an idempotency key while any remain.
    fn request(&mut self) -> Vec<u8> {
        // Step a linear congruential generator, whose high bits select the key.
        self.random = self.random.wrapping_mul(LCG_MULTIPLIER).wrapping_add(1);

        let query = if self.kind.expiring { format!("?ttl_ms={TTL_MS}") } else { String::new() };
        let path = format!("/v1/kv/list%2F{:08}{query}", (self.random >> 33) % self.keys);
        let key =
            self.keyed.next().map(|nth| format!("Idempotency-Key: {}-{nth}\r\n", self.number));
        request_with("PUT", &path, &key.unwrap_or_default(), &(self.kind.value)(self.random))
    }
}

impl WriteStats {
    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.time += other.time;
        self.longest_pause = self.longest_pause.max(other.longest_pause);
    }

    /// The throughput, in writes per second.
    fn rate(self) -> f64 {
        count(self.count) / self.time.as_secs_f64()
    }
}
