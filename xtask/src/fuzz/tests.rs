//! Checks that the layout of `fuzz` works with cargo-fuzz.

use super::*;
use crate::{output, remove_directory, target};
use std::fs;
use std::path::PathBuf;

/// What `cargo fuzz add layout_check` appends to the manifest.
const ADDED_TABLE: &str = r#"
[[bin]]
name = "layout_check"
path = "fuzz_targets/layout_check.rs"
test = false
doc = false
bench = false
"#;

#[test]
fn each_target_is_seeded_and_listed() {
    let fuzz = root().join("fuzz");
    let names = targets(&fuzz).unwrap();
    assert_eq!(names, runnable_targets(&fuzz));

    let corpora = fuzz.join("corpus").read_dir().unwrap().map(Result::unwrap);
    let seeded = corpora.filter(|entry| entry.path().join("seeds").is_dir());
    let mut seeded: Vec<_> = seeded.flat_map(|entry| entry.file_name().into_string()).collect();
    seeded.sort();
    assert_eq!(names, seeded, "each target needs fuzz/corpus/TARGET/seeds");

    let readme = fs::read_to_string(fuzz.join("README.md")).unwrap();
    for name in names {
        assert!(readme.contains(&format!("| `{name}` |")), "README.md lacks {name}");
    }
}

/// Makes the edits of `cargo fuzz add` itself, because compiling cargo-fuzz is too slow for CI.
#[test]
fn added_target_is_listed_and_runnable() {
    let fuzz = scratch_checkout("fuzz-layout").join("fuzz");
    let manifest = fs::read_to_string(fuzz.join("Cargo.toml")).unwrap();
    fs::write(fuzz.join("Cargo.toml"), manifest + ADDED_TABLE).unwrap();
    fs::write(fuzz.join("fuzz_targets/layout_check.rs"), "").unwrap();

    let names = targets(&fuzz).unwrap();
    assert!(names.iter().any(|name| name == "layout_check"), "{names:?}");
    assert_eq!(names, runnable_targets(&fuzz));
}

#[test]
#[ignore = "needs cargo-fuzz; run `cargo xtask ignored`"]
fn cargo_fuzz_adds_and_runs_a_target() {
    assert!(output("cargo", &["fuzz", "--version"]).is_ok(), "NOT RUN: cargo-fuzz is missing");

    let checkout = scratch_checkout("fuzz-add");
    let run_in_checkout = |arguments: &[&str]| {
        let mut command = cargo(arguments);
        command.current_dir(&checkout).env("CARGO_TARGET_DIR", target());
        run(command).unwrap();
    };

    run_in_checkout(&["fuzz", "add", "layout_check"]);
    let manifest = fs::read_to_string(checkout.join("fuzz/Cargo.toml")).unwrap();
    assert!(manifest.ends_with(ADDED_TABLE), "{manifest}");

    run_in_checkout(&[
        "fuzz",
        "run",
        "layout_check",
        "--dev",
        "--sanitizer",
        "none",
        "--",
        "-runs=100",
    ]);
}

/// Returns the sorted names that `cargo fuzz run` can build: the binaries of the default members.
fn runnable_targets(fuzz: &Path) -> Vec<String> {
    let mut command = cargo(&["metadata", "--no-deps", "--format-version", "1"]);
    let result = command.current_dir(fuzz).output().unwrap();
    assert!(result.status.success(), "{}", String::from_utf8_lossy(&result.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&result.stdout).unwrap();

    let default_members = metadata["workspace_default_members"].as_array().unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let mut names = Vec::new();
    for package in packages.iter().filter(|package| default_members.contains(&package["id"])) {
        let mut dependencies = package["dependencies"].as_array().unwrap().iter();
        let has_libfuzzer = dependencies.any(|dependency| dependency["name"] == "libfuzzer-sys");
        assert!(has_libfuzzer, "{} lacks libfuzzer-sys", package["name"]);

        for target in package["targets"].as_array().unwrap() {
            if target["kind"][0] == "bin" {
                names.push(target["name"].as_str().unwrap().to_owned());
            }
        }
    }

    names.sort();
    names
}

/// Creates a checkout in the target directory, with a copy of `fuzz` and links to everything else.
fn scratch_checkout(name: &str) -> PathBuf {
    let checkout = target().join(name);
    remove_directory(&checkout).unwrap();
    fs::create_dir_all(checkout.join("fuzz")).unwrap();

    for entry in entries_except(root(), &["fuzz", "target", ".cargo", ".git"]) {
        std::os::unix::fs::symlink(entry.path(), checkout.join(entry.file_name())).unwrap();
    }

    let sources =
        entries_except(&root().join("fuzz"), &["artifacts", "corpus", "coverage", "target"]);
    let mut copy = Command::new("cp");
    copy.arg("-RP").args(sources.iter().map(fs::DirEntry::path)).arg(checkout.join("fuzz"));
    run(copy).unwrap();
    checkout
}

fn entries_except(directory: &Path, excluded: &[&str]) -> Vec<fs::DirEntry> {
    let entries = directory.read_dir().unwrap().map(Result::unwrap);
    entries.filter(|entry| excluded.iter().all(|name| entry.file_name() != *name)).collect()
}
