//! `holm kv` with real processes: export and import, TTLs, prefix deletion and unusual values.

use crate::support::{Run, TestCluster};
use base64ct::{Base64, Encoding};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{PipeReader, Write};

/// Returns a pipe that yields `input`.
fn pipe(input: String) -> PipeReader {
    let (reader, mut writer) = std::io::pipe().unwrap();
    std::thread::spawn(move || writer.write_all(input.as_bytes()));
    reader
}

/// Returns each key of a listing with its value, and whether the key has a TTL.
fn contents(lines: &str) -> BTreeMap<String, (Value, bool)> {
    let entry = |line| {
        let line: Value = serde_json::from_str(line).unwrap();
        (line["key"].as_str().unwrap().to_owned(), (line["value"].clone(), line["ttl_ms"].is_u64()))
    };
    lines.lines().map(entry).collect()
}

#[test]
fn export_and_import_round_trip() {
    let cluster = TestCluster::start(1, "");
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
    let superseded = record("gone", 1, None) + "{\"key\":\"gone\",\"removed\":true}\n";
    let holm = |line| cluster.holm(1, line);
    holm("kv import").stdin(pipe(superseded + &original)).ok();
    let truncated = holm("kv export").ok().rsplit_once('\n').unwrap().0.to_owned();
    // Base64 is slow in an unoptimized build, so the largest value is converted only once each way.
    let large: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    std::fs::write(cluster.path("large"), &large).unwrap();
    holm("kv put large/. - --ttl 1h").stdin(File::open(cluster.path("large")).unwrap()).ok();
    holm("kv export").stdout(File::create(cluster.path("export")).unwrap()).ok();
    assert_eq!(holm("kv delete --prefix many/").ok(), "deleted 300 keys");
    assert_eq!(holm("kv delete --all").ok(), "deleted 8 keys");

    holm("kv import -").stdin(pipe(truncated)).fails(1, "truncated");
    assert_eq!(holm("kv list").ok(), "");
    holm("kv apply -").stdin(pipe(record("a", 1, None))).fails(1, "kv import");

    assert_eq!(holm("kv import export").ok(), "imported 308 records");
    assert!(cluster.get(1, "large%2F.").body == large);
    assert!(holm("kv get large/. --ttl").ok().ends_with("ms"));
    holm("kv delete large/.").ok();
    assert!(contents(&holm("kv list -o json").ok()) == contents(&original));
}

#[test]
fn pem_value_is_stored_and_renewed() {
    let cluster = TestCluster::start(1, "");
    let run = |args: &[&str]| cluster.holm(1, "kv").args(args).ok_without_warning();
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
