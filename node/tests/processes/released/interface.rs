//! What scripts and clients of the releases rely on, with one fact on each line: commands, flags,
//! variables, exit codes, JSON output and the HTTP interface. The current facts come from golden
//! files, which other tests compare with the binary and the router.

use super::{RELEASES, check_kept};
use holm::server::file::{Overrides, ServeConfig};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The files in a folder of this crate, with their names without the extension.
fn files(folder: &str) -> Vec<(String, String)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let entries = fs::read_dir(folder).expect("a folder");
    let paths = entries.map(|entry| entry.expect("there").path()).filter(|path| path.is_file());
    let name = |path: &Path| path.file_stem().expect("a name").to_str().expect("text").to_owned();
    paths.map(|path| (name(&path), fs::read_to_string(&path).expect("text"))).collect()
}

/// The facts of a JSON value. The order of arrays does not matter.
fn facts(of: &str, value: &Value, found: &mut BTreeSet<String>) {
    // These are explanations, or limits that may be raised.
    let free = ["description", "summary", "pattern", "max", "min"];
    let is_free = |key: &str| free.iter().any(|free| key.starts_with(free));
    match value {
        Value::Object(object) => {
            for (key, value) in object.iter().filter(|(key, _)| !is_free(key)) {
                facts(&format!("{of} {key}"), value, found);
            }
        }
        Value::Array(values) => {
            for value in values {
                let name = value["name"].as_str().unwrap_or_default();
                facts(&format!("{of} [{name}]"), value, found);
            }
        }
        scalar => {
            found.insert(format!("{of} {scalar}").trim_start().to_owned());
        }
    }
}

/// The facts in the help of a command: usage, flags with their values, and variables.
fn facts_of_help(command: &str, help: &str, found: &mut BTreeSet<String>) {
    let mut flag = String::new();
    for line in help.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["Usage:", ..] => drop(found.insert(line.into())),
            ["-", value, ..] => {
                found.insert(format!("{command} {flag} {}", value.trim_end_matches(':')));
            }
            [first, ..] if line.starts_with("  ") && first.starts_with('-') => {
                let names = words.iter().take_while(|word| word.starts_with('-'));
                let names: Vec<_> = names.map(|name| name.trim_end_matches(',')).collect();
                let takes = words.get(names.len()).is_some_and(|word| word.starts_with('<'));
                for name in &names {
                    found.insert(format!("{command} {name}{}", if takes { " VALUE" } else { "" }));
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

/// Each command line with its exit code.
fn exit_codes(told: &str) -> impl Iterator<Item = String> {
    told.split("$ ").skip(1).filter_map(|run| {
        let code = run.lines().find_map(|line| line.strip_prefix("= "))?;
        Some(format!("{} = {code}", run.lines().next()?))
    })
}

#[test]
fn the_releases_command_lines_json_and_exit_codes_are_still_there() {
    let mut today = BTreeSet::new();
    for (name, help) in files("tests/golden/cli/help") {
        facts_of_help(&name.replace('-', " "), &help, &mut today);
    }
    for (name, json) in files("tests/golden/cli/json") {
        facts(&name, &serde_json::from_str(&json).expect("JSON"), &mut today);
    }
    for (_, told) in files("tests/golden/cli").into_iter().filter(|(_, told)| told.contains("$ ")) {
        today.extend(exit_codes(&told));
    }
    check_kept("command-line.txt", &today);
}

#[test]
fn the_releases_http_interface_is_still_there() {
    let mut today = BTreeSet::new();
    for (_, json) in files("src/server/http/openapi") {
        facts("", &serde_json::from_str(&json).expect("JSON"), &mut today);
    }
    check_kept("http.txt", &today);
}

#[test]
fn the_releases_configuration_file_is_still_read() {
    for release in &RELEASES {
        let path = release.golden("every-setting.toml");
        let config = ServeConfig::load(&path, &Overrides::default()).unwrap();
        assert_eq!((config.cluster.as_str(), config.snapshot_entries), ("kept", Some(60_000)));
    }
}
