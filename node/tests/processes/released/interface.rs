//! The interface that scripts and clients of the previous release rely on, one fact per line:
//! commands, flags, variables, exit codes, JSON output and the HTTP API. The current facts come
//! from golden files, which other tests compare with the binary and the router.

use super::{RELEASES, check_still_supported};
use holm_server::file::{Overrides, ServeConfig};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Reads the files in a directory of this crate. Returns each file's name, without extension, and
/// its text.
fn files(dir: &str) -> Vec<(String, String)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(dir);
    let entries = fs::read_dir(dir).expect("a folder");
    let paths = entries.map(|entry| entry.expect("there").path()).filter(|path| path.is_file());
    let name = |path: &Path| path.file_stem().expect("a name").to_str().expect("text").to_owned();
    paths.map(|path| (name(&path), fs::read_to_string(&path).expect("text"))).collect()
}

/// Flattens a JSON value into facts, one per scalar. The order of arrays does not matter.
fn facts(path: &str, value: &Value, found: &mut BTreeSet<String>) {
    // These keys hold explanations, or limits that may be raised.
    let ignored = ["description", "summary", "pattern", "max", "min"];
    let is_ignored = |key: &str| ignored.iter().any(|ignored| key.starts_with(ignored));
    match value {
        Value::Object(object) => {
            for (key, value) in object.iter().filter(|(key, _)| !is_ignored(key)) {
                facts(&format!("{path} {key}"), value, found);
            }
        }
        Value::Array(values) => {
            for value in values {
                let name = value["name"].as_str().unwrap_or_default();
                facts(&format!("{path} [{name}]"), value, found);
            }
        }
        scalar => {
            found.insert(format!("{path} {scalar}").trim_start().to_owned());
        }
    }
}

/// Extracts the facts from a command's help: usage, flags with their values, and variables.
fn facts_of_help(command: &str, help: &str, found: &mut BTreeSet<String>) {
    let mut flag = String::new();
    for line in help.lines() {
        let args: Vec<&str> = line.split_whitespace().collect();
        match args[..] {
            ["Usage:", ..] => drop(found.insert(line.into())),
            ["-", value, ..] => {
                found.insert(format!("{command} {flag} {}", value.trim_end_matches(':')));
            }
            [first, ..] if line.starts_with("  ") && first.starts_with('-') => {
                let names = args.iter().take_while(|word| word.starts_with('-'));
                let names: Vec<_> = names.map(|name| name.trim_end_matches(',')).collect();
                let takes_value = args.get(names.len()).is_some_and(|word| word.starts_with('<'));
                for name in &names {
                    found.insert(format!(
                        "{command} {name}{}",
                        if takes_value { " VALUE" } else { "" }
                    ));
                }
                flag = names.last().expect("one at least").to_string();
            }
            _ => {}
        }
        let bracketed = line.split('[').skip(1).filter_map(|text| text.split(']').next());
        for text in bracketed {
            if let Some(variable) = text.strip_prefix("env: ") {
                found.insert(format!("{command} {flag} {}", variable.trim_end_matches('=')));
            } else if let Some(values) = text.strip_prefix("possible values: ") {
                found.extend(values.split(", ").map(|value| format!("{command} {flag} {value}")));
            }
        }
    }
}

/// Extracts each command line with its exit code from a transcript.
fn exit_codes(transcript: &str) -> impl Iterator<Item = String> {
    transcript.split("$ ").skip(1).filter_map(|run| {
        let code = run.lines().find_map(|line| line.strip_prefix("= "))?;
        Some(format!("{} = {code}", run.lines().next()?))
    })
}

#[test]
fn released_cli_is_still_supported() {
    let mut current = BTreeSet::new();
    for (name, help) in files("tests/golden/cli/help") {
        facts_of_help(&name.replace('-', " "), &help, &mut current);
    }
    for (name, json) in files("tests/golden/cli/json") {
        facts(&name, &serde_json::from_str(&json).expect("JSON"), &mut current);
    }
    for (_, transcript) in
        files("tests/golden/cli").into_iter().filter(|(_, transcript)| transcript.contains("$ "))
    {
        current.extend(exit_codes(&transcript));
    }
    check_still_supported("command-line.txt", &current);
}

#[test]
fn released_http_api_is_still_supported() {
    let mut current = BTreeSet::new();
    for (_, json) in files("tests/golden/openapi") {
        facts("", &serde_json::from_str(&json).expect("JSON"), &mut current);
    }
    check_still_supported("http.txt", &current);
}

#[test]
fn released_config_file_still_loads() {
    for release in RELEASES {
        let path = release.golden("every-setting.toml");
        let config = ServeConfig::load(&path, &Overrides::default()).unwrap().member;
        assert_eq!((config.cluster.as_str(), config.snapshot_entries), ("kept", 60_000));
    }
}
