//! Tests that the library reads every file that `holm serve --check` accepts, with the same result.

use super::generator::{Files, Generator};
use crate::file::{Overrides, ServeConfig};
use crate::serve::{Bootstrap, check};
use holm_runtime::Config;
use holm_runtime::cluster::topology::{FileError, Topology};
use holm_runtime::config::settings::Settings;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const CASES: usize = 600;
const ACCEPTED_MIN: usize = 150;

#[test]
fn library_reads_each_file_that_the_server_accepts() {
    for_each_accepted_file(|directory, text, server| {
        let library = Config::from_dir(directory);
        let library = library.unwrap_or_else(|error| panic!("{error}, in:\n{text}"));
        assert_eq!(format!("{library:?}"), format!("{server:?}"), "in:\n{text}");
    });
}

#[test]
fn each_key_occurs_in_an_accepted_file() {
    let mut untested = known_keys();
    for_each_accepted_file(|_, text, _| untested = &untested - &keys_in(text));
    assert!(untested.is_empty(), "no accepted file has {untested:?}; extend generator.rs");
}

/// Generates files. For each that the server accepts, calls `test` with the member's directory, the
/// text of its `holm.toml`, and the server's configuration of the member.
fn for_each_accepted_file(mut test: impl FnMut(&Path, &str, &Config)) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("holm.toml");
    let mut generator = Generator::new(directory.path());

    let mut accepted = 0;
    for _ in 0..CASES {
        let Files { settings, topology } = generator.files();
        fs::write(&path, &settings).unwrap();
        fs::write(directory.path().join("topology.toml"), topology).unwrap();

        // `holm serve --check` makes these two calls.
        if let Ok(server) = ServeConfig::load(&path, &Overrides::default())
            && check(&server, Bootstrap::Never).is_ok()
        {
            test(directory.path(), &settings, &server.member);
            accepted += 1;
        }
    }

    println!("the server accepted {accepted} of {CASES} files");
    assert!(accepted >= ACCEPTED_MIN, "too few files are valid");
}

/// Returns the keys of all tables, such as `node` and `members.id`. The parsers list them when they
/// refuse an unknown key.
fn known_keys() -> BTreeSet<String> {
    let refuse = |text: &str| {
        Settings::parse(text, Path::new(""), &Overrides::default()).err().expect("an unknown key")
    };

    let mut keys = expected_keys(&refuse("unknown = 1"), "");
    keys.extend(expected_keys(&Topology::parse("unknown = 1").unwrap_err(), ""));

    // Only a table refuses the entry because of its key.
    for table in keys.clone() {
        let error = refuse(&format!("[[{table}]]\nunknown = 1"));
        if error.problem.starts_with("unknown field `unknown`") {
            keys.extend(expected_keys(&error, &format!("{table}.")));
        }
    }

    assert!(keys.contains("priority") && keys.contains("members.witness"), "{keys:?}");
    keys
}

/// Returns `a` and `b`, each after `prefix`, for "unknown field `unknown`, expected `a` or `b`".
fn expected_keys(error: &FileError, prefix: &str) -> BTreeSet<String> {
    let (_, expected) = error.problem.split_once("expected").expect("a list of keys");
    let quoted = expected.split('`').skip(1).step_by(2);
    quoted.map(|key| format!("{prefix}{key}")).collect()
}

/// Returns the keys of a generated file, named as in [`known_keys`].
fn keys_in(text: &str) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    let mut prefix = String::new();
    for line in text.lines() {
        if let Some((key, _)) = line.split_once(" = ") {
            keys.insert(format!("{prefix}{key}"));
        } else {
            let table = line.trim_matches(['[', ']']);
            keys.insert(table.to_owned());
            prefix = format!("{table}.");
        }
    }
    keys
}
