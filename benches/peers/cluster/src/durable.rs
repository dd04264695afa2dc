//! Benchmarks the replicated SQLite of `examples/sqlite` with a database that is much larger than
//! the members' heap limit: writes, restarts, a wiped member, a backup and a restore.

mod cluster;
pub(crate) mod member;

use crate::load::{KEYS, Load, VALUE_BYTES, WARM_UP_DIVISOR, Workload, count};
use cluster::{MEMBERS, STEP_TIMEOUT, SqliteCluster};
use holm_benches::{csv, median};
use rusqlite::types::Value;
use rusqlite::{Connection, params_from_iter};
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

type Outcome<T> = holm::StateResult<T>;

/// Each member's `RLIMIT_DATA`.
const HEAP_BYTES_MAX: u64 = 256 << 20;
const CLIENTS: usize = 64;
const BYTES_PER_MB: u64 = 1_000_000;
/// The durations of the loads that run between two checks of a fill and of a readmission.
const FILL_LOAD_TIME: Duration = Duration::from_millis(100);
const READMIT_LOAD_TIME: Duration = Duration::from_millis(200);
/// The size of the rows that fill the database, which take two pages each.
const FILL_ROW_BYTES: usize = 8_000;
/// The number of those rows that one statement copies.
const COPIED_ROWS: u64 = 2_000;
const SCHEMA: [&str; 2] = [
    "CREATE TABLE IF NOT EXISTS events (id INTEGER PRIMARY KEY, value BLOB)",
    "CREATE TABLE IF NOT EXISTS settings (id INTEGER PRIMARY KEY, value BLOB)",
];
const LAST_ROW: &str = "query SELECT max(id) FROM events";

/// The kind of statement that a load sends. All values are random bytes.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Writes {
    /// Appends a large row.
    Fill,
    /// Appends a small row.
    Insert,
    /// Overwrites a random small row.
    Update,
}

/// Generates the statements of one client.
struct Writer {
    writes: Writes,
    random: u64,
}

impl Writer {
    fn new(writes: Writes) -> Outcome<Self> {
        let mut seed = [0; 8];
        std::fs::File::open("/dev/urandom")?.read_exact(&mut seed)?;
        Ok(Self { writes, random: u64::from_le_bytes(seed) | 1 })
    }

    /// Returns the next number of an xorshift generator.
    const fn draw(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }

    fn blob(&mut self, bytes: usize) -> Value {
        Value::Blob((0..bytes / 8).flat_map(|_| self.draw().to_le_bytes()).collect())
    }

    fn next_statement(&mut self) -> (&'static str, Vec<Value>) {
        let insert = "INSERT INTO events (value) VALUES (?)";
        match self.writes {
            Writes::Fill => (insert, vec![self.blob(FILL_ROW_BYTES)]),
            Writes::Insert => (insert, vec![self.blob(VALUE_BYTES)]),
            Writes::Update => {
                let id = Value::Integer((self.draw() % KEYS).cast_signed());
                ("REPLACE INTO settings VALUES (?, ?)", vec![id, self.blob(VALUE_BYTES)])
            }
        }
    }
}

/// Runs all measurements with a database of `megabytes`. `measured` is the duration of one
/// measurement of the write rate.
pub(crate) fn run(parent: &Path, megabytes: u64, rounds: usize, measured: Duration) -> Outcome<()> {
    let directory = tempfile::tempdir_in(parent.canonicalize()?)?;
    let directory = directory.path();
    let mut cluster = SqliteCluster::form(directory)?;
    println!("\nSQLite; disk space of an empty member: {:.1} MB", mb(cluster.disk_bytes()?));
    println!("seconds; peak memory of a member in MB, under RLIMIT_DATA and resident");

    step("fill", &mut cluster, |cluster| fill(cluster, megabytes))?;
    step("writes", &mut cluster, |cluster| compare_writes(cluster, directory, rounds, measured))?;
    let small = megabytes / 10;
    step("restarts", &mut cluster, |cluster| compare_restarts(cluster, directory, small, rounds))?;

    let wiped = cluster.follower()?;
    cluster.wipe(wiped)?;
    step("wiped member", &mut cluster, |cluster| readmit(cluster, wiped))?;
    step("verify", &mut cluster, |cluster| cluster.request(1, "verify"))?;

    let backup = directory.join("backup").display().to_string();
    step("backup", &mut cluster, |cluster| {
        let bytes = cluster.request(1, &format!("backup {backup}"))?.parse()?;
        Ok(format!("a file of {:.0} MB", mb(bytes)))
    })?;

    let last_row = cluster.retry(1, LAST_ROW)?;
    cluster = SqliteCluster::init(directory)?;
    step("restore", &mut cluster, |cluster| restore(cluster, &backup, &last_row))
}

/// Runs one step, and prints its duration, the members' peak memory and the step's own remark.
fn step(
    name: &str,
    cluster: &mut SqliteCluster,
    run: impl FnOnce(&mut SqliteCluster) -> Outcome<String>,
) -> Outcome<()> {
    let started_at = Instant::now();
    let remark = run(cluster)?;
    let seconds = started_at.elapsed().as_secs_f64();

    let [private, resident] = cluster.take_peaks()?.map(mb);
    csv::record(name, "holm with SQLite", "seconds", &[seconds]);
    csv::record(name, "holm with SQLite", "heap, MB", &[private]);
    println!("{name:<14}{seconds:>7.1}{private:>7.0}{resident:>7.0}  {remark}");
    Ok(())
}

fn load(clients: usize, warm_up: Duration, measured: Duration) -> Load {
    Load { work: Workload::Put, clients, warm_up, measured }
}

/// Fills a tenth of the database through the log, and the rest with copies of those rows. The
/// copies are too far apart for the compression to find them.
fn fill(cluster: &mut SqliteCluster, megabytes: u64) -> Outcome<String> {
    let load = load(CLIENTS, Duration::ZERO, FILL_LOAD_TIME);
    let target_bytes = megabytes * BYTES_PER_MB;

    let started_at = Instant::now();
    let mut copied = 0;
    let mut failed = 0;
    while cluster.database_bytes()? < target_bytes {
        if started_at.elapsed() > STEP_TIMEOUT {
            return Err(format!("the database is not full after {failed} failed writes").into());
        }

        if cluster.database_bytes()? < target_bytes / 10 {
            failed += cluster.write(Writes::Fill, load)?.failed;
        } else {
            let copy = format!(
                "execute INSERT INTO events (value) \
                 SELECT value FROM events WHERE id > {copied} % (SELECT max(id) FROM events) \
                 ORDER BY id LIMIT {COPIED_ROWS}"
            );
            if cluster.try_request(1, &copy)?.is_err() {
                failed += 1;
            }
            copied += COPIED_ROWS;
            cluster.catch_up()?;
        }
    }

    let database = mb(cluster.database_bytes()?);
    let disk = mb(cluster.disk_bytes()?);
    Ok(format!("a database of {database:.0} MB, {disk:.0} MB in all; {failed} writes failed"))
}

/// Alternates between the cluster and one local connection that syncs each write.
fn compare_writes(
    cluster: &mut SqliteCluster,
    directory: &Path,
    rounds: usize,
    measured: Duration,
) -> Outcome<String> {
    let local = Connection::open(directory.join("local.sqlite"))?;
    local.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")?;
    local.execute_batch(&SCHEMA.join(";"))?;

    let warm_up = measured / WARM_UP_DIVISOR;
    let mut table = format!("per second, median (range) of {rounds} rounds:");
    for writes in [Writes::Insert, Writes::Update] {
        let mut replicated = Vec::new();
        let mut single = Vec::new();
        let mut failed = 0;
        for _ in 0..rounds {
            let result = cluster.write(writes, load(CLIENTS, warm_up, measured))?;
            replicated.push(result.rate());
            failed += result.failed;
            cluster.catch_up()?;

            write_locally(&local, writes, warm_up)?;
            single.push(write_locally(&local, writes, measured)?);
        }

        csv::record(&format!("{writes:?}"), "holm with SQLite", "per second", &replicated);
        csv::record(&format!("{writes:?}"), "local SQLite", "per second", &single);
        let ratios = replicated.iter().zip(&single).map(|(one, other)| one / other).collect();
        table += &format!(
            "\n  {writes:?}: {CLIENTS} clients {}, local connection {}, ratio {}; {failed} failed",
            summary(replicated, 0),
            summary(single, 0),
            summary(ratios, 1),
        );
    }
    Ok(table)
}

/// Returns the writes per second of one connection.
fn write_locally(local: &Connection, writes: Writes, duration: Duration) -> Outcome<f64> {
    let mut writer = Writer::new(writes)?;
    let mut done = 0;
    let started_at = Instant::now();
    while started_at.elapsed() < duration {
        let (sql, params) = writer.next_statement();
        local.prepare_cached(sql)?.execute(params_from_iter(params))?;
        done += 1;
    }
    Ok(count(done) / started_at.elapsed().as_secs_f64())
}

/// Kills a follower right after a load, and measures its restart. Alternates between `large` and a
/// new cluster with a database of `megabytes`.
fn compare_restarts(
    large: &mut SqliteCluster,
    directory: &Path,
    megabytes: u64,
    rounds: usize,
) -> Outcome<String> {
    let mut small = SqliteCluster::form(directory)?;
    fill(&mut small, megabytes)?;
    let mut subjects = [&mut small, large].map(|cluster| (cluster, Vec::new(), Vec::new()));

    // A restart verifies the log, so both logs should have the same length.
    for (cluster, ..) in &mut subjects {
        for id in 1..=MEMBERS {
            cluster.request(id, "compact")?;
        }
    }

    for _ in 0..rounds {
        for (cluster, opens, reads) in &mut subjects {
            cluster.write(Writes::Insert, load(CLIENTS, Duration::ZERO, Duration::from_secs(1)))?;
            let follower = cluster.follower()?;
            cluster.kill(follower);

            let started_at = Instant::now();
            cluster.start(follower, &[])?;
            // A member responds to `peaks` as soon as it is open.
            cluster.request(follower, "peaks")?;
            opens.push(started_at.elapsed().as_secs_f64() * 1e3);
            cluster.retry(follower, LAST_ROW)?;
            reads.push(started_at.elapsed().as_secs_f64() * 1e3);
        }
    }

    let mut table = "of a follower after SIGKILL, in milliseconds:".to_owned();
    for (cluster, opens, reads) in subjects {
        let size = mb(cluster.database_bytes()?);
        let open = summary(opens, 0);
        let read = summary(reads, 0);
        table += &format!("\n  {size:.0} MB: open {open}, first linearizable read {read}");
    }
    Ok(table)
}

/// Readmits a wiped member, and lets one client write until that member has caught up.
fn readmit(cluster: &mut SqliteCluster, wiped: u64) -> Outcome<String> {
    cluster.start(wiped, &["--join"])?;
    let leader = cluster.leader()?;
    let started_at = Instant::now();
    cluster.retry(leader, &format!("readmit {wiped}"))?;

    let mut done = 0;
    let mut failed = 0;
    while let Err(error) = cluster.try_request(wiped, LAST_ROW)? {
        if started_at.elapsed() > STEP_TIMEOUT {
            return Err(error.into());
        }

        let load = load(1, Duration::ZERO, READMIT_LOAD_TIME);
        let result = cluster.write(Writes::Insert, load)?;
        done += result.total;
        failed += result.failed;
    }
    Ok(format!("meanwhile {done} writes succeeded and {failed} failed"))
}

/// Restores three members, and waits until each has the backup's last row. The members load their
/// databases one after the other, which limits the temporary disk space.
fn restore(cluster: &mut SqliteCluster, backup: &str, last_row: &str) -> Outcome<String> {
    cluster.start(1, &["--restore", backup])?;
    for id in 2..=MEMBERS {
        // A member responds once it is open. Unlike `peaks`, this request resets nothing.
        let _ = cluster.try_request(id - 1, LAST_ROW)?;
        cluster.start(id, &[])?;
    }

    for id in 1..=MEMBERS {
        if cluster.retry(id, LAST_ROW)? != last_row {
            return Err(format!("member {id} lacks rows after the restore").into());
        }
    }
    Ok("three members".to_owned())
}

fn mb(bytes: u64) -> f64 {
    count(bytes) / 1e6
}

/// Formats the median and the range of `values`.
fn summary(values: Vec<f64>, decimals: usize) -> String {
    let low = values.iter().copied().fold(f64::INFINITY, f64::min);
    let high = values.iter().copied().fold(0.0, f64::max);
    format!("{:.decimals$} ({low:.decimals$} to {high:.decimals$})", median(values))
}
