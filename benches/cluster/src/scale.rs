//! Clusters that hold ever more keys: how many writes a second they take, for how long no write is
//! acknowledged, what memory they need, and how soon a member is back after a kill, and after
//! the loss of its disk.

use crate::cluster::Cluster;
use crate::data::{fill, request_with};
use crate::load::count;
use crate::outside::{HttpConnection, http_status};
use crate::subject::{Programs, Subject};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const CLIENTS: u64 = 64;
const TTL_MS: u64 = 86_400_000;
/// About the most idempotency keys that one address may use.
const KEYED: u64 = 237_000;

/// The keys that are written.
#[derive(Clone, Copy)]
pub(crate) struct Keys {
    pub(crate) expiring: bool,
    /// Makes 100 bytes from a seed.
    pub(crate) value: fn(u64) -> String,
}

pub(crate) fn same_value(_: u64) -> String {
    "0123456789".repeat(10)
}

pub(crate) fn random_value(mut seed: u64) -> String {
    let letter = |_| {
        seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        char::from(b'A' + seed.to_be_bytes()[0] % 26 + (seed.to_be_bytes()[1] & 32))
    };
    (0..100).map(letter).collect()
}

/// When the latest write was acknowledged, the longest time between two, and their number.
struct Acknowledged {
    latest: Instant,
    longest: Duration,
    count: u64,
}

pub(crate) fn run(
    programs: &Programs,
    folder: &Path,
    scales: &[u64],
    time: Duration,
    kind: Keys,
) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    println!("\n{CLIENTS} clients write keys of 100 bytes for {} s, over HTTP", time.as_secs());
    println!(
        "      keys   filled s   each s   longest silence ms   new terms   MB   back s   wiped s   \
         snapshot MB   received s   copied s   longest sync ms"
    );
    for keys in scales {
        measure(&runtime, programs, folder, *keys, time, kind)?;
    }
    Ok(())
}

fn measure(
    runtime: &Runtime,
    programs: &Programs,
    folder: &Path,
    keys: u64,
    time: Duration,
    kind: Keys,
) -> Result<(), String> {
    let text = |error: std::io::Error| error.to_string();
    let mut cluster = Cluster::start(Subject::HolmHttp, programs, folder, false)?;
    let ports = cluster.clients().to_vec();
    let port = |id: u64| ports[usize::try_from(id - 1).unwrap_or(0)];
    let leader = cluster.leader()?;
    let begun = Instant::now();
    let count_of_keys = usize::try_from(keys).map_err(|error| error.to_string())?;
    let ttl_ms = kind.expiring.then_some(TTL_MS);
    runtime.block_on(fill(port(leader), false, count_of_keys, kind.value, ttl_ms)).map_err(text)?;
    let filled = begun.elapsed();

    let term = |port: u16| http_status(port, "term").unwrap_or(0);
    let leader = cluster.leader()?;
    let before = term(port(leader));
    let probe = tempfile::tempfile_in(folder).map_err(text)?;
    let probe = std::thread::spawn(move || longest_sync(&probe, time));
    let written = runtime.block_on(write(port(leader), keys, time, kind));
    let sync = probe.join().expect("it does not panic").map_err(text)?;
    let leader = cluster.leader()?;
    let terms = term(port(leader)) - before;
    let memory = cluster.anonymous();

    let follower = cluster.ids().find(|id| *id != leader).unwrap_or(1);
    cluster.kill(follower)?;
    let commit = http_status(port(leader), "commit").ok_or("the leader has no status")?;
    let caught_up = |begun: Instant| {
        while http_status(port(follower), "applied").is_none_or(|applied| applied < commit) {
            std::thread::sleep(Duration::from_millis(10));
        }
        begun.elapsed().as_secs_f64()
    };
    cluster.restart(follower)?;
    let back = caught_up(Instant::now());

    cluster.kill(follower)?;
    cluster.wipe(follower)?;
    cluster.restart(follower)?;
    let begun = Instant::now();
    replace(&cluster, follower, port(leader))?;
    let (replaced, has_snapshot) =
        (Instant::now(), |id| http_status(port(id), "snapshot") > Some(0));
    // A leader that still has its whole log sends no snapshot.
    let is_behind = || http_status(port(follower), "applied") < Some(commit);
    while !has_snapshot(follower) && is_behind() {
        std::thread::sleep(Duration::from_millis(10));
    }
    let received = replaced.elapsed().as_secs_f64();
    let wiped = caught_up(begun);
    let (megabytes, copied) = copy_snapshot(&cluster.dir(leader)).map_err(text)?;
    println!(
        "{keys:>10} {:>10.1} {:>8.0} {:>20.0} {terms:>11} {:>4.0} {back:>8.1} {wiped:>9.1} \
         {megabytes:>13.0} {received:>12.1} {copied:>10.1} {:>17.0}",
        filled.as_secs_f64(),
        count(written.count) / time.as_secs_f64(),
        written.longest.as_secs_f64() * 1e3,
        count(memory) / 1e6,
        sync.as_secs_f64() * 1e3,
    );
    Ok(())
}

/// Lets a follower with an empty disk take its old place.
fn replace(cluster: &Cluster, follower: u64, port: u16) -> Result<(), String> {
    let begun = Instant::now();
    let line = format!("members replace {follower} --timeout 60s --endpoint 127.0.0.1:{}", port);
    // It is refused until the leader has heard of the new incarnation.
    while let output = cluster.holm(&line).output().map_err(|error| error.to_string())?
        && !output.status.success()
    {
        if begun.elapsed() > Duration::from_secs(120) {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// The longest time that the disk takes to sync one byte for a bystander. Members share the disk,
/// so they wait as well.
fn longest_sync(file: &std::fs::File, time: Duration) -> std::io::Result<Duration> {
    let (begun, mut longest) = (Instant::now(), Duration::ZERO);
    while begun.elapsed() < time {
        let asked = Instant::now();
        file.write_all_at(&[1], 0)?;
        file.sync_data()?;
        longest = longest.max(asked.elapsed());
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(longest)
}

/// What the disk allows: the megabytes of a member's newest snapshot, and the seconds that a
/// durable copy of it takes.
fn copy_snapshot(member: &Path) -> std::io::Result<(f64, f64)> {
    let files = std::fs::read_dir(member.join("data"))?;
    let names = files.flatten().filter_map(|file| file.file_name().into_string().ok());
    let newest =
        names.filter(|name| name.starts_with("snapshot-") && name.ends_with(".holm")).max();
    let Some(newest) = newest else { return Ok((0.0, 0.0)) };
    let begun = Instant::now();
    let bytes = std::fs::copy(member.join("data").join(newest), member.join("copy"))?;
    std::fs::File::open(member.join("copy"))?.sync_data()?;
    Ok((count(bytes) / 1e6, begun.elapsed().as_secs_f64()))
}

/// All clients write random keys, one after the other. After an error they connect again.
async fn write(port: u16, keys: u64, time: Duration, kind: Keys) -> Acknowledged {
    let begun = Instant::now();
    let none = Acknowledged { latest: begun, longest: Duration::ZERO, count: 0 };
    let acknowledged = Arc::new(Mutex::new(none));
    let mut clients = JoinSet::new();
    for client in 1..=CLIENTS {
        let acknowledged = Arc::clone(&acknowledged);
        clients.spawn(async move {
            let mut random = client;
            let query = if kind.expiring { format!("?ttl_ms={TTL_MS}") } else { String::new() };
            let mut keyed = 0..if kind.expiring { KEYED / CLIENTS } else { 0 };
            while begun.elapsed() < time {
                let Ok(mut connection) = HttpConnection::open(port).await else { continue };
                while begun.elapsed() < time {
                    random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                    let path = format!("/v1/kv/list%2F{:08}{query}", (random >> 33) % keys);
                    let key =
                        keyed.next().map(|nth| format!("Idempotency-Key: {client}-{nth}\r\n"));
                    let request =
                        request_with("PUT", &path, &key.unwrap_or_default(), &(kind.value)(random));
                    if connection.say(&request).await.is_err() {
                        break;
                    }
                    let mut seen = acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
                    let now = Instant::now();
                    seen.longest = seen.longest.max(now - seen.latest);
                    seen.latest = now;
                    seen.count += 1;
                }
            }
        });
    }
    while clients.join_next().await.is_some() {}
    let seen = Arc::into_inner(acknowledged).expect("all clients have ended");
    let mut seen = seen.into_inner().unwrap_or_else(PoisonError::into_inner);
    seen.longest = seen.longest.max(seen.latest.elapsed());
    seen
}
