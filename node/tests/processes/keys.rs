//! `holm kv` with real processes: export and import, TTLs, prefix deletion and unusual values.

use crate::polling::WAIT_TIMEOUT;
use base64ct::{Base64, Encoding};
use holm::server::cluster::Cluster;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

const PROGRAM: &str = env!("CARGO_BIN_EXE_holm");

async fn start() -> Cluster {
    Cluster::start(Path::new(PROGRAM), 1, "", WAIT_TIMEOUT).await.unwrap()
}

/// Runs `holm kv` with `input` in a pipe. Returns standard output, or the error.
fn kv(cluster: &Cluster, args: &[&str], input: &str) -> Result<String, String> {
    let endpoint = cluster.endpoints()[0].to_string();
    let mut command = Command::new(PROGRAM);
    command.arg("kv").args(args).args(["--endpoint", &endpoint, "--timeout", "60s"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Returns each key of a listing with its value, and whether the key has a TTL.
fn contents(lines: &str) -> BTreeMap<String, (Value, bool)> {
    let entry = |line| {
        let line: Value = serde_json::from_str(line).unwrap();
        (line["key"].as_str().unwrap().to_owned(), (line["value"].clone(), line["ttl_ms"].is_u64()))
    };
    lines.lines().map(entry).collect()
}

#[tokio::test]
async fn export_and_import_round_trip() {
    let cluster = start().await;
    let record = |key: &str, length: usize, ttl_ms: Option<u64>| {
        let value: Vec<u8> = (0..=255).cycle().take(length).collect();
        format!(
            "{}\n",
            json!({ "key": key, "value": Base64::encode_string(&value), "ttl_ms": ttl_ms })
        )
    };
    let odd_keys = ["..", "/", "a//b/", "%2F+ ", "line\nbreak\0", "ключ🦀", &"\u{1}".repeat(1024)];
    let mut original: String = odd_keys.map(|key| record(key, 256, Some(3_600_000))).concat();
    original.extend((0..300).map(|number| record(&format!("many/{number}"), number, None)));
    original += &record("large/.", 1 << 20, Some(3_600_000));
    let superseded = record("gone", 1, None) + "{\"key\":\"gone\",\"removed\":true}\n";
    kv(&cluster, &["import"], &(superseded + &original)).unwrap();
    let export = kv(&cluster, &["export"], "").unwrap();
    assert_eq!(kv(&cluster, &["delete", "--prefix", "many/"], "").unwrap(), "deleted 300 keys\n");
    assert_eq!(kv(&cluster, &["delete", "--all"], "").unwrap(), "deleted 8 keys\n");

    let truncated = export.trim_end().rsplit_once('\n').unwrap().0;
    assert!(kv(&cluster, &["import", "-"], truncated).unwrap_err().contains("truncated"));
    assert_eq!(kv(&cluster, &["list"], "").unwrap(), "");
    assert!(
        kv(&cluster, &["apply", "-"], &record("a", 1, None)).unwrap_err().contains("kv import")
    );

    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(export.as_bytes()).unwrap();
    let imported = kv(&cluster, &["import", file.path().to_str().unwrap()], "");
    assert_eq!(imported.unwrap(), "imported 308 records\n");
    assert!(contents(&kv(&cluster, &["list", "-o", "json"], "").unwrap()) == contents(&original));
}

#[tokio::test]
async fn pem_value_is_stored_and_renewed() {
    let cluster = start().await;
    let run = |args: &[&str]| kv(&cluster, args, "").unwrap();
    let pem = "-----BEGIN KEY-----\nc2VjcmV0\n-----END KEY-----";
    assert_eq!(run(&["put", "k", "-x"]), "1\n");
    assert_eq!(run(&["get", "k", "--ttl"]), "none\n");
    assert_eq!(run(&["put", "k", "--ttl", "10m", "-x=y"]), "2\n");
    assert_eq!(run(&["renew", "k", "--ttl", "2h"]), "2\n");
    assert_eq!(run(&["put", "k", pem, "--keep-ttl"]), "3\n");
    assert_eq!(run(&["get", "k"]), pem);
    let ttl_ms: u64 = run(&["get", "k", "--ttl"]).trim_end_matches("ms\n").parse().unwrap();
    assert!((600_001..=7_200_000).contains(&ttl_ms), "{ttl_ms}");
}
