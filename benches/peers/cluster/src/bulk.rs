//! Benchmarks the commands that move many keys, as whole processes, beside those of `etcdctl`.

use crate::cluster::Cluster;
use crate::outside::EtcdConnection;
use crate::subject::{Executables, Subject};
use base64::prelude::{BASE64_STANDARD, Engine};
use holm_benches::{Result, csv, median};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Instant;

/// The name of each data set, its number of keys, and the size of its random values.
const SIZES: [(&str, usize, usize); 2] = [("small", 200_000, 100), ("large", 3_000, 16 << 10)];
/// The keys in a transaction that fills etcd, which accepts 128 keys and 1.5 MiB.
const FILL_BATCH_KEYS: usize = 80;

/// A command of `holm`, and the command of `etcdctl` that does the same.
struct Step {
    name: &'static str,
    holm: &'static str,
    etcdctl: Option<&'static str>,
    /// Whether the output has all keys.
    lists_keys: bool,
}

const STEPS: [Step; 6] = [
    Step { name: "import", holm: "kv import ../keys.jsonl", etcdctl: None, lists_keys: false },
    Step { name: "list", holm: "kv list k/", etcdctl: Some("get --prefix k/"), lists_keys: true },
    Step {
        name: "export",
        holm: "kv export k/",
        etcdctl: Some("get --prefix k/ --write-out json"),
        lists_keys: true,
    },
    Step {
        name: "backup",
        holm: "backup saved",
        etcdctl: Some("snapshot save saved"),
        lists_keys: false,
    },
    Step {
        name: "verify",
        holm: "verify",
        etcdctl: Some("endpoint hashkv --cluster"),
        lists_keys: false,
    },
    Step {
        name: "delete",
        holm: "kv delete --prefix k/",
        etcdctl: Some("del --prefix k/"),
        lists_keys: false,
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

        let started_at = Instant::now();
        let result = command.output()?;
        let seconds = started_at.elapsed().as_secs_f64();

        let key_bytes: usize = keys.iter().map(|(key, _)| key.len()).sum();
        let is_incomplete = step.lists_keys && output.metadata()?.len() < key_bytes as u64;
        if !result.status.success() || is_incomplete {
            let error = String::from_utf8_lossy(&result.stderr);
            return Err(format!("{}: {} failed: {error}", subject.name(), step.name).into());
        }
        Ok(Some(seconds))
    };
    STEPS.iter().map(run_step).collect()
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
