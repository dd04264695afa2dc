//! Benchmarks the time and memory of exporting and importing courier bundles (files that carry keys
//! from one cluster to another) of increasing size, between two clusters of three members.

use crate::cluster::Cluster;
use crate::cluster::memory;
use crate::load::count;
use crate::outside::HttpConnection;
use crate::subject::{Executables, Subject};
use holm_benches::csv;
use std::error::Error;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 16 << 10;
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// Exports 16, 64 and 256 MiB of random values from one cluster with `holm courier export`, imports
/// the files into another cluster with `holm courier import`, and prints the time and memory of
/// each step.
pub(crate) fn run(executables: &Executables, directory: &Path) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!("\nseconds, and peak memory of the command; then a member's memory before and after");
    println!("  MiB   pack s    MB   take s    MB    source MB  target MB");

    for mebibytes in [16, 64, 256] {
        let start = || Cluster::start(Subject::HolmHttp, executables, directory, false);
        let source = start()?;
        let target = start()?;
        let medium = tempfile::tempdir_in(directory.canonicalize()?)?;

        // Register each cluster's public key with the other cluster. `--gives k` selects the keys
        // that start with `k` for export.
        for (one, other) in [(&source, &target), (&target, &source)] {
            let key = String::from_utf8(other.holm("keygen --out courier.key").output()?.stdout)?;
            measure(one.holm("courier add other --gives k --key").arg(key.trim()))?;
        }
        runtime.block_on(fill(source.port(1), (mebibytes << 20) / VALUE_BYTES))?;

        let megabytes = || [&source, &target].map(|cluster| cluster.anonymous_bytes() / 1_000_000);
        let before = megabytes();
        let pack = measure(source.holm("courier export other").arg(medium.path()))?;
        let take = measure(target.holm("courier import").arg(medium.path()))?;
        let after = megabytes();

        let source = format!("{}, {}", before[0], after[0]);
        let target = format!("{}, {}", before[1], after[1]);
        let record = |step: &str, Cost { seconds, peak_mb }: Cost| {
            let case = format!("courier {step}, {mebibytes} MiB");
            csv::record(&case, "holm", "seconds", &[seconds]);
            csv::record(&case, "holm", "peak memory, MB", &[peak_mb]);
            format!("{seconds:>8.1} {peak_mb:>5.0}")
        };
        let pack = record("export", pack);
        let take = record("import", take);
        println!("{mebibytes:>5} {pack} {take} {source:>11} {target:>10}");
    }
    Ok(())
}

/// Writes `keys` keys with random values through the HTTP API at `port`.
async fn fill(port: u16, keys: usize) -> io::Result<()> {
    let mut connection = HttpConnection::open(port).await?;
    let mut random = std::fs::File::open("/dev/urandom")?;
    for key in 0..keys {
        let path = format!("/v1/kv/k{key}");
        // Encode the request with a placeholder body, then overwrite the body with random bytes.
        let mut request = crate::data::request("PUT", &path, &" ".repeat(VALUE_BYTES));
        let body_start = request.len() - VALUE_BYTES;
        random.read_exact(&mut request[body_start..])?;
        connection.round_trip(&request).await?;
    }
    Ok(())
}

/// The run time and the peak memory of a command.
struct Cost {
    seconds: f64,
    peak_mb: f64,
}

/// Runs a command, which must succeed.
fn measure(command: &mut Command) -> Result<Cost, Box<dyn Error>> {
    let started_at = Instant::now();
    let mut child = command.stdout(Stdio::null()).spawn()?;

    let mut peak = 0;
    while child.try_wait()?.is_none() {
        std::thread::sleep(MEMORY_SAMPLE_INTERVAL);
        // `VmHWM` is the peak resident memory of the process.
        peak = peak.max(memory(child.id(), "VmHWM:"));
    }

    if !child.wait()?.success() {
        return Err(format!("{command:?} failed").into());
    }
    Ok(Cost { seconds: started_at.elapsed().as_secs_f64(), peak_mb: count(peak) / 1e6 })
}
