//! Benchmarks the commands that move many keys, as whole processes, beside those of `etcdctl`.

use crate::cluster::Cluster;
use crate::load::nanos;
use crate::outside::EtcdConnection;
use crate::subject::{Executables, Subject};
use base64::prelude::{BASE64_STANDARD, Engine};
use holm_benches::{Result, csv, median};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// The name of each data set, its number of keys, and the size of its random values.
const SIZES: [(&str, usize, usize); 2] = [("small", 200_000, 100), ("large", 3_000, 16 << 10)];
/// The keys in a transaction that fills etcd, which accepts 128 keys and 1.5 MiB.
const FILL_BATCH_KEYS: usize = 80;
/// A cluster is idle if it uses little CPU time in one period.
const IDLE_PERIOD: Duration = Duration::from_millis(200);
/// Two minutes.
const IDLE_PERIODS_MAX: u32 = 600;
const IDLE_CPU_MAX: Duration = Duration::from_millis(40);

/// A command of `holm`, and the command of `etcdctl` that does the same.
struct Step {
    name: &'static str,
    holm: &'static str,
    etcdctl: Option<&'static str>,
    output: Output,
}

/// What a step must print.
enum Output {
    Summary,
    Keys,
    KeysAndValues,
}

const STEPS: [Step; 6] = [
    Step {
        name: "import",
        holm: "kv import ../keys.jsonl",
        etcdctl: None,
        output: Output::Summary,
    },
    Step {
        name: "list",
        holm: "kv list k/ --keys-only",
        etcdctl: Some("get --prefix k/ --keys-only"),
        output: Output::Keys,
    },
    Step {
        name: "export",
        holm: "kv export k/",
        etcdctl: Some("get --prefix k/ --write-out json"),
        output: Output::KeysAndValues,
    },
    Step {
        name: "backup",
        holm: "backup saved",
        etcdctl: Some("snapshot save saved"),
        output: Output::Summary,
    },
    Step {
        name: "verify",
        holm: "verify",
        etcdctl: Some("endpoint hashkv --cluster"),
        output: Output::Summary,
    },
    Step {
        name: "delete",
        holm: "kv delete --prefix k/",
        etcdctl: Some("del --prefix k/"),
        output: Output::Summary,
    },
];

type Keys = [(String, Vec<u8>)];
/// The seconds of each step, if the subject has it.
type Round = Vec<Option<f64>>;

/// Runs the steps on a new cluster for each subject and round. Ratios refer to the first subject.
pub(crate) fn run(
    subjects: &[Subject],
    executables: &Executables,
    directory: &Path,
    rounds: usize,
) -> Result<()> {
    println!("\nmany keys: seconds, and their paired ratio to those of the first subject");
    let directory = tempfile::tempdir_in(directory.canonicalize()?)?;

    for (size, count, value_bytes) in SIZES {
        let value = || std::iter::repeat_with(|| fastrand::u8(..)).take(value_bytes).collect();
        let keys: Vec<_> = (0..count).map(|number| (format!("k/{number:08}"), value())).collect();
        write_export(&directory.path().join("keys.jsonl"), &keys)?;

        let mut measured = vec![Vec::new(); subjects.len()];
        let mut order: Vec<_> = subjects.iter().zip(&mut measured).collect();
        for _ in 0..rounds {
            fastrand::shuffle(&mut order);
            for (subject, rounds) in &mut order {
                let cluster = Cluster::start(**subject, executables, directory.path(), false)?;
                rounds.push(run_steps(**subject, cluster, &keys)?);
            }
        }

        for (subject, rounds) in subjects.iter().zip(&measured) {
            report(size, *subject, rounds, &measured[0]);
        }
    }
    Ok(())
}

fn write_export(path: &Path, keys: &Keys) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for (key, value) in keys {
        writeln!(file, r#"{{"key":"{key}","value":"{}"}}"#, BASE64_STANDARD.encode(value))?;
    }
    Ok(file.flush()?)
}

fn run_steps(subject: Subject, mut cluster: Cluster, keys: &Keys) -> Result<Round> {
    let leader = cluster.leader()?;
    if subject == Subject::Etcd {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(fill_etcd(cluster.port(leader), keys))?;
    }

    let run_step = |step: &Step| {
        let mut command = match (subject, step.etcdctl) {
            (Subject::Etcd, None) => return Ok(None),
            (Subject::Etcd, Some(line)) => cluster.etcdctl(leader, line),
            _ => cluster.holm(step.holm),
        };
        command.env("HOLM_ENDPOINT", format!("127.0.0.1:{}", cluster.port(leader)));
        let output = tempfile::tempfile_in(cluster.dir(leader))?;
        command.stdout(output.try_clone()?);

        wait_until_idle(&cluster);
        let started_at = Instant::now();
        let result = command.output()?;
        let seconds = started_at.elapsed().as_secs_f64();

        let bytes_min = |(key, value): &(String, Vec<u8>)| match step.output {
            Output::Summary => 0,
            Output::Keys => key.len() as u64,
            Output::KeysAndValues => (key.len() + value.len()) as u64,
        };
        let is_incomplete = output.metadata()?.len() < keys.iter().map(bytes_min).sum();
        if !result.status.success() || is_incomplete {
            let error = String::from_utf8_lossy(&result.stderr);
            return Err(format!("{}: {} failed: {error}", subject.name(), step.name).into());
        }
        Ok(Some(seconds))
    };
    STEPS.iter().map(run_step).collect()
}

/// Waits for the work that the previous step has left behind, such as a snapshot.
fn wait_until_idle(cluster: &Cluster) {
    for _ in 0..IDLE_PERIODS_MAX {
        let before = cluster.cpu();
        std::thread::sleep(IDLE_PERIOD);
        if cluster.cpu() - before < nanos(IDLE_CPU_MAX) {
            return;
        }
    }
    panic!("the cluster does not become idle");
}

async fn fill_etcd(port: u16, keys: &Keys) -> std::io::Result<()> {
    let mut connection = EtcdConnection::open(port).await?;
    for batch in keys.chunks(FILL_BATCH_KEYS) {
        connection.put_all(batch.iter().map(|(key, value)| (&**key, &**value))).await?;
    }
    Ok(())
}

fn report(size: &str, subject: Subject, rounds: &[Round], reference: &[Round]) {
    let name = match subject {
        Subject::Etcd => "etcdctl",
        Subject::HolmRelease => "holm, release",
        _ => "holm",
    };

    for (position, step) in STEPS.iter().enumerate() {
        let seconds: Vec<_> = rounds.iter().filter_map(|round| round[position]).collect();
        if seconds.is_empty() {
            continue;
        }

        let ratio = |(own, first): (&Round, &Round)| Some(own[position]? / first[position]?);
        let ratios: Vec<_> = rounds.iter().zip(reference).filter_map(ratio).collect();
        let case = format!("{size} values, {}", step.name);
        csv::record(&case, name, "seconds", &seconds);
        csv::record(&case, name, "ratio", &ratios);
        println!("{name:<14} {case:<22} {:>7.3} {:>6.2}", median(seconds), median(ratios));
    }
}
