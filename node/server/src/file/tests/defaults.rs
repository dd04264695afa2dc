//! Tests that the settings agree with the defaults in effect, and with the reference.

use crate::file::*;
use crate::limits::IDLE_TIMEOUT;
use clap::Args;
use holm_runtime::config::Start;
use holm_runtime::config::settings::{FILE_ONLY, FLAGS, numbers};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const REQUIRED: &str = "cluster = \"a\"\nnode = 1\nstorage = \"memory\"\ninsecure = true\n\
    http = \"127.0.0.1\"\nauth = \"off\"\nmembers = [{ id = 1, island = \"here\" }]\n\
    islands = [{ name = \"here\" }]\n";

/// Returns the debug output of a configuration that has the required settings plus `line`.
fn effective_config(line: &str) -> String {
    let (overrides, http) = (Overrides::default(), HttpOverrides::default());
    let text = format!("{REQUIRED}{line}");
    let settings = Settings::parse(&text, Path::new(""), &overrides, &http).expect("sound");
    let idle_timeout = settings.http_idle_timeout_ms.map_or(IDLE_TIMEOUT, Duration::from_millis);
    let config = ServeConfig::from_settings(&settings).expect("sound").config;
    let limits = config.serving.limits.clone();
    format!("{:?}, {limits:?}, {idle_timeout:?}", config.into_config(Start::Join))
}

#[test]
fn settings_accept_units() {
    let parse = |text: &str, flag: &str| {
        let command = Overrides::augment_args(clap::Command::new("serve"));
        let matches = command.get_matches_from(["serve", "--request-timeout-ms", flag]);
        let overrides = clap::FromArgMatches::from_arg_matches(&matches).unwrap();
        Settings::parse(text, Path::new(""), &overrides, &HttpOverrides::default())
    };
    let text = "heartbeat_ms = 20\nsegment_bytes = '8 MiB'\nidempotency_retention_s = '1h'";
    let read = parse(text, "1.5s").unwrap();
    assert_eq!((read.heartbeat_ms, read.request_timeout_ms), (Some(20), Some(1500)));
    assert_eq!((read.segment_bytes, read.idempotency_retention_s), (Some(8 << 20), Some(3600)));
    let error = parse("\nsegment_bytes = '5s'", "1").err().expect("not a size");
    assert_eq!((error.line, error.key.as_str()), (Some(2), "segment_bytes"));
}

#[test]
fn table_defaults_match_actual_defaults() {
    for (name, default, _) in numbers() {
        // The default rate limit exempts loopback clients, but an explicit value does not, so
        // the two configurations differ.
        let is_exempt = name == "http_requests_per_second";
        if !is_exempt && default != "no limit" {
            assert_eq!(
                effective_config(&format!("{name} = {default}")),
                effective_config(""),
                "{name}"
            );
        }
    }
}

/// Returns the spellings of a number that the reference may use, such as 65,536, 64 KiB or
/// 2^16.
fn spellings(number: &str) -> Vec<String> {
    let value: u64 = number.parse().expect("a number");
    let groups = number.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    let mut forms = vec![groups.collect::<Vec<_>>().join(",")];
    if value.is_power_of_two() {
        forms.push(format!("2^{}", value.ilog2()));
    }
    let units = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)].into_iter();
    let units = units.filter(|(_, bits)| value.trailing_zeros() >= *bits);
    forms.extend(units.map(|(unit, bits)| format!("{} {unit}", value >> bits)));
    forms
}

#[test]
fn the_document_lists_each_setting_with_its_default_and_bounds() {
    let document = include_str!("../../../docs/reference/configuration.md");
    let keys = document.split("\n## ").find(|section| section.starts_with("Keys\n"));
    let mut rows = BTreeMap::new();
    for row in keys.expect("keys").lines().filter(|line| line.starts_with("| `")) {
        let (names, rest) = row[2..].split_once(" | ").expect("three columns");
        rows.extend(names.split(", ").map(|name| (name.replace(['`', '[', ']'], ""), rest)));
    }
    for (name, default, bounds) in numbers() {
        let default = if default == "no limit" { default } else { spellings(&default).remove(0) };
        let (low, high) = bounds.split_once("..=").expect("two ends");
        let (lows, highs) = (spellings(low), spellings(high));
        let row = rows[name];
        let has_bounds = lows
            .iter()
            .any(|low| highs.iter().any(|high| row.contains(&format!(" {low} to {high}"))));
        let is_right = has_bounds && row.starts_with(&format!("{default} | "));
        assert!(is_right, "{name} is {default}, {bounds}, but in the document {row}");
    }
    // In the reference, a star marks the file-only keys. The topology keys are on a separate
    // page.
    let in_file = FILE_ONLY.iter().filter(|key| !["islands", "members", "links"].contains(key));
    let expected = FLAGS.iter().map(|name| (*name).to_owned());
    let expected: BTreeSet<_> = expected.chain(in_file.map(|key| format!("{key}*"))).collect();
    assert_eq!(rows.into_keys().collect::<BTreeSet<_>>(), expected);
}

#[test]
fn library_reads_each_setting_as_the_server_does() {
    let directory = tempfile::tempdir().unwrap();
    let mut text = format!("{REQUIRED}verify_log = 'tail'\nallow_memory_majority = true\n");
    for (name, _, bounds) in numbers().into_iter().filter(|(name, ..)| *name != "priority") {
        text += &format!("{name} = {}\n", bounds.split_once("..=").unwrap().1);
    }
    let path = directory.path().join("holm.toml");
    std::fs::write(&path, text).unwrap();
    let server = ServeConfig::load(&path, &Overrides::default()).unwrap().into_config(Start::Join);
    assert_eq!(format!("{:?}", Config::from_dir(&directory).unwrap()), format!("{server:?}"));
}

#[test]
fn long_heartbeat_sets_default_election_timeout() {
    for (settings, ticks) in [
        ("heartbeat_ms = 75", 15),
        ("heartbeat_ms = 1000", 300),
        ("heartbeat_ms = 300000", 60_000),
        ("heartbeat_ms = 1000\nelection_timeout_ms = 2000", 200),
    ] {
        let config = effective_config(settings);
        assert!(config.contains(&format!("election_ticks: {ticks},")), "{config}");
    }
}
