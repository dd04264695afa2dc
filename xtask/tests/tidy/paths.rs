//! No tracked file refers to a path outside the repository, which another checkout would lack.

use super::root;
use std::path::Path;
use std::process::Command;

/// The directories below `/` whose contents differ between contributors' machines.
const PERSONAL_DIRECTORIES: [&str; 4] = ["Users", "home", "root", "work"];

#[test]
fn tracked_files_name_no_outside_path() {
    let listing = Command::new("git").args(["ls-files", "-z"]).current_dir(root()).output();
    let listing = String::from_utf8(listing.unwrap().stdout).unwrap();
    let names: Vec<&str> = listing.split_terminator('\0').collect();
    assert!(names.contains(&file!()), "{} files were found", names.len());

    let mut violations = Vec::new();
    // This file has examples of such paths.
    for name in names.into_iter().filter(|name| *name != file!()) {
        let file = root().join(name);
        if file.is_symlink() {
            let target = file.read_link().unwrap();
            if target.is_absolute() || names_outside_path(name, target.to_str().unwrap()) {
                violations.push(format!("{name} links to {}", target.display()));
            }
            continue;
        }

        // Binary files contain no paths.
        let Ok(text) = std::fs::read_to_string(file) else { continue };
        for line in text.lines().filter(|line| names_outside_path(name, line)) {
            violations.push(format!("{name}: {}", line.trim()));
        }
    }
    assert!(violations.is_empty(), "these leave the repository:\n{}", violations.join("\n"));
}

#[test]
fn outside_paths_are_told_from_inside_paths() {
    for (name, line, is_outside) in [
        ("README.md", "[data](../data)", true),
        ("docs/SUMMARY.md", "[licence](../LICENSE-MIT)", false),
        (".ci/run", "cd $here/../../../data", true),
        (".ci/run", "cat /home/me/data", true),
        (".ci/run", "cat system/root/data", false),
        ("wal/tests/real.rs", r#"include_str!("../../README.md")"#, false),
        ("wal/tests/real.rs", r#"concat!(env!("CARGO_MANIFEST_DIR"), "/../../data")"#, true),
    ] {
        assert_eq!(names_outside_path(name, line), is_outside, "{name}: {line}");
    }
}

/// Whether `line` of the tracked file `name` has a path that leaves the repository.
fn names_outside_path(name: &str, line: &str) -> bool {
    // A relative path starts at the file's directory, unless the line names the package's.
    let mut directories = Path::new(name).ancestors().skip(1);
    let start = if line.contains("CARGO_MANIFEST_DIR") {
        directories.find(|directory| root().join(directory).join("Cargo.toml").exists())
    } else {
        directories.next()
    };
    let depth = start.unwrap().components().count();

    let words = line.split(|char: char| !char.is_alphanumeric() && !"/._-".contains(char));
    let mut paths = words.filter(|word| word.contains('/'));
    paths.any(|path| is_personal(path) || climbs_above_root(path, depth))
}

fn is_personal(path: &str) -> bool {
    let parts = path.strip_prefix('/').and_then(|rest| rest.split_once('/'));
    parts.is_some_and(|(directory, _)| PERSONAL_DIRECTORIES.contains(&directory))
}

/// Whether `path` leaves the repository, if it starts `depth` directories below the root.
fn climbs_above_root(path: &str, mut depth: usize) -> bool {
    for component in path.split('/') {
        match component {
            ".." if depth == 0 => return true,
            ".." => depth -= 1,
            "" | "." => {}
            _ => depth += 1,
        }
    }
    false
}
