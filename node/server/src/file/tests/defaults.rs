//! Tests that the settings agree with the defaults in effect, and with the reference.

use crate::file::{Overrides, ServeConfig};
use clap::Args;
use holm_runtime::cluster::topology::FileError;
use holm_runtime::config::settings::{FILE_ONLY, FLAGS, Settings, numbers};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const REQUIRED: &str = "cluster = \"a\"\nnode = 1\nstorage = \"memory\"\ninsecure = true\n\
    http = \"127.0.0.1\"\nauth = \"off\"\nmembers = [{ id = 1, island = \"here\" }]\n\
    islands = [{ name = \"here\" }]\n";

/// Describes the values in effect with the required settings plus `lines`.
fn effective_config(lines: &str) -> Result<String, FileError> {
    let text = format!("{REQUIRED}{lines}");
    let settings = Settings::parse(&text, Path::new(""), &Overrides::default())?;
    let ServeConfig { member, admin, store_bytes_max, .. } =
        ServeConfig::from_settings(&settings, Path::new("holm.toml"))?;

    let limits = admin.gate.limits();
    let idle_timeout = admin.gate.idle_timeout();
    Ok(format!("{member:?}, {limits:?}, {idle_timeout:?}, {store_bytes_max:?}"))
}

#[test]
fn settings_accept_units() {
    let parse = |text: &str, flag: &str| {
        let command = Overrides::augment_args(clap::Command::new("serve"));
        let matches = command.get_matches_from(["serve", "--request-timeout-ms", flag]);
        let overrides = clap::FromArgMatches::from_arg_matches(&matches).unwrap();
        Settings::parse(text, Path::new(""), &overrides)
    };
    let text = "heartbeat_ms = 20\nsegment_bytes = '8 MiB'\nidempotency_retention_s = '1h'";
    let read = parse(text, "1.5s").unwrap();
    assert_eq!((read.heartbeat_ms, read.request_timeout_ms), (Some(20), Some(1500)));
    assert_eq!((read.segment_bytes, read.idempotency_retention_s), (Some(8 << 20), Some(3600)));
    let error = parse("\nsegment_bytes = '5s'", "1").err().expect("not a size");
    assert_eq!((error.line, error.key.as_str()), (Some(2), "segment_bytes"));
}

#[test]
fn each_number_has_an_effect() {
    let default = effective_config("").unwrap();
    for (name, bounds) in numbers() {
        // One of the bounds may be the default, or contradict another setting.
        let has_effect = |value: &u64| {
            effective_config(&format!("{name} = {value}")).is_ok_and(|config| config != default)
        };
        assert!(has_effect(bounds.start()) || has_effect(bounds.end()), "{name} is never used");
    }
}

/// Returns the spellings of a number that the reference may use, such as 65,536, 64 KiB or
/// 2^16.
fn spellings(value: u64) -> Vec<String> {
    let number = value.to_string();
    let groups = number.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    let mut forms = vec![groups.collect::<Vec<_>>().join(",")];
    if value.is_power_of_two() {
        forms.push(format!("2^{}", value.ilog2()));
    }
    let units = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40), ("PiB", 50)].into_iter();
    let units = units.filter(|(_, bits)| value.trailing_zeros() >= *bits);
    forms.extend(units.map(|(unit, bits)| format!("{} {unit}", value >> bits)));
    forms
}

/// Returns the default and the meaning of each key in the reference.
fn documented_keys() -> BTreeMap<String, (&'static str, &'static str)> {
    let document = include_str!("../../../docs/reference/configuration.md");
    let keys = document.split("\n## ").find(|section| section.starts_with("Keys\n"));

    let mut rows = BTreeMap::new();
    for row in keys.expect("keys").lines().filter(|line| line.starts_with("| `")) {
        let (names, rest) = row[2..].split_once(" | ").expect("three columns");
        let columns = rest.split_once(" | ").expect("three columns");
        rows.extend(names.split(", ").map(|name| (name.replace(['`', '[', ']'], ""), columns)));
    }
    rows
}

#[test]
fn the_document_lists_each_setting() {
    // In the reference, a star marks the file-only keys. The topology keys are on a separate
    // page.
    let in_file = FILE_ONLY.iter().filter(|key| !["islands", "members", "links"].contains(key));
    let expected = FLAGS.iter().map(|name| (*name).to_owned());
    let expected: BTreeSet<_> = expected.chain(in_file.map(|key| format!("{key}*"))).collect();
    assert_eq!(documented_keys().into_keys().collect::<BTreeSet<_>>(), expected);
}

#[test]
fn the_document_has_the_bounds_and_the_default_of_each_number() {
    let rows = documented_keys();
    for (name, bounds) in numbers() {
        let (default, meaning) = rows[name];

        let lows = spellings(*bounds.start());
        let highs = spellings(*bounds.end());
        let has_bounds = lows
            .iter()
            .any(|low| highs.iter().any(|high| meaning.contains(&format!(" {low} to {high}"))));
        assert!(has_bounds, "{name} is in {bounds:?}, but the document says: {meaning}");

        let value = match (name, default) {
            ("snapshot_bytes_per_second", "no limit")
            | ("store_bytes_max", "derived from the memory") => continue,
            // Only the default rate limit exempts loopback clients, so the configurations differ.
            ("http_requests_per_second", "10,000") => continue,
            _ => default.replace(',', ""),
        };
        assert_eq!(effective_config(&format!("{name} = {value}")), effective_config(""), "{name}");
    }
}

#[test]
fn long_heartbeat_sets_default_election_timeout() {
    for (settings, ticks) in [
        ("heartbeat_ms = 75", 15),
        ("heartbeat_ms = 1000", 300),
        ("heartbeat_ms = 300000", 60_000),
        ("heartbeat_ms = 1000\nelection_timeout_ms = 2000", 200),
    ] {
        let config = effective_config(settings).unwrap();
        assert!(config.contains(&format!("election_ticks: {ticks},")), "{config}");
    }
}
