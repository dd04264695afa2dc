//! Rules for every file: its length and first paragraph, which crates and rooms of `node/` it may
//! import, where `unsafe` is allowed, and the licences of dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The crates of the workspace, and those that each may depend on outside tests.
const ARROWS: [(&str, &[&str]); 9] = [
    ("raft-core", &[]),
    ("wal", &["holm-raft-core"]),
    ("transport", &["holm-raft-core"]),
    ("node/runtime", &["holm-raft-core", "holm-transport", "holm-wal"]),
    ("node/version", &[]),
    ("node", &["holm-raft-core", "holm-runtime", "holm-transport", "holm-version", "holm-wal"]),
    ("sim", &["holm", "holm-raft-core", "holm-transport", "holm-wal"]),
    ("benches", &["holm", "holm-raft-core", "holm-transport", "holm-wal"]),
    ("xtask", &[]),
];

/// The rooms of each half of `node/`, from top to bottom. Each may only import from those below it.
const ROOMS: [(&str, &[&str]); 2] = [
    ("node/src/", &["server", "rendezvous", "session", "web", "picture"]),
    (
        "node/runtime/src/",
        &[
            "courier",
            "rendezvous",
            "session",
            "node",
            "driver",
            "storage",
            "state",
            "config",
            "cluster",
        ],
    ),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The Rust files of the workspace, of `fuzz` and of the examples, by their paths within it.
fn sources() -> BTreeMap<String, String> {
    fn visit(folder: &Path, found: &mut BTreeMap<String, String>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.ends_with("target") {
                visit(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
                found.insert(name, std::fs::read_to_string(&path).unwrap());
            }
        }
    }
    let mut found = BTreeMap::new();
    for (folder, _) in ARROWS {
        visit(&root().join(folder), &mut found);
    }
    visit(&root().join("fuzz").join("fuzz_targets"), &mut found);
    visit(&root().join("examples"), &mut found);
    assert!(found.len() > 60, "{} files were found", found.len());
    found
}

#[test]
fn files_functions_and_lines_fit() {
    let mut wrong = Vec::new();
    for (name, text) in sources() {
        let lines: Vec<&str> = text.lines().collect();
        if lines.len() > 500 {
            wrong.push(format!("{name}: {} lines, at most 500", lines.len()));
        }
        for (at, line) in (1..).zip(&lines) {
            if line.chars().count() > 100 && !line.contains("\"") {
                wrong.push(format!("{name}:{at}: longer than 100 characters"));
            }
        }
        wrong.extend(long_functions(&lines).map(|at| format!("{name}:{at}: over 70 lines")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The first lines of functions with more than 70 lines. rustfmt aligns the last brace of a
/// function with its first line, so indentation shows where it ends.
fn long_functions<'a>(lines: &'a [&'a str]) -> impl Iterator<Item = usize> + 'a {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let begins = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().take(5).collect();
        words.contains(&"fn") && !line.trim_start().starts_with("//")
    };
    lines.iter().enumerate().filter(move |(_, line)| begins(line)).filter_map(move |(at, line)| {
        let close = format!("{}}}", " ".repeat(indent(line)));
        let end = lines[at..].iter().position(|line| **line == close)?;
        (end > 70).then_some(at + 1)
    })
}

#[test]
fn every_file_says_first_what_it_holds() {
    let silent: Vec<String> = sources()
        .into_iter()
        .filter(|(_, text)| !text.starts_with("//! ") && !text.starts_with("//!\n"))
        .map(|(name, _)| name)
        .collect();
    assert!(silent.is_empty(), "no first paragraph: {silent:?}");
}

#[test]
fn unsafe_stands_in_one_file_of_the_log() {
    let allowed = "wal/src/disk/map.rs";
    for (name, text) in sources() {
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let uses =
            code.clone().any(|line| line.contains("unsafe {") || line.contains("unsafe impl"));
        assert!(!uses || name == allowed || name == "xtask/tests/tidy.rs", "{name} is unsafe");
    }
    for (folder, _) in ARROWS.into_iter().filter(|(folder, _)| *folder != "wal") {
        let roots = ["src/lib.rs", "src/main.rs"].map(|file| root().join(folder).join(file));
        let forbids = |path: &PathBuf| {
            std::fs::read_to_string(path).is_ok_and(|text| text.contains("#![forbid(unsafe_code)]"))
        };
        assert!(folder == "xtask" || roots.iter().any(forbids), "{folder} does not forbid unsafe");
    }
}

#[test]
fn published_crates_read_only_their_own_files() {
    // A package holds the crate's folder alone.
    let folders = ARROWS.map(|(folder, _)| folder);
    let published = || folders.into_iter().filter(|folder| !["benches", "xtask"].contains(folder));
    let mut wrong = Vec::new();
    for (name, text) in sources() {
        let within = published().filter_map(|folder| name.strip_prefix(folder)?.strip_prefix('/'));
        let Some(path) = within.min_by_key(|path| path.len()) else { continue };
        let depth = path.matches('/').count();
        for line in text.lines() {
            let up = line.matches("../").count();
            let beside = ["include_str!", "include_bytes!", "#[path"];
            let from_here = beside.iter().any(|word| line.contains(word));
            if (from_here && up > depth) || (line.contains("CARGO_MANIFEST_DIR") && up > 0) {
                wrong.push(format!("{name}: {}", line.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "link these into the crate's folder:\n{}", wrong.join("\n"));
}

#[test]
fn no_test_is_switched_off_and_nothing_is_left_to_do() {
    for (name, text) in sources() {
        for word in [concat!("to", "do!("), concat!("unimplemen", "ted!(")] {
            assert!(!text.contains(word), "{name} contains {word}");
        }
        for line in text.lines().filter(|line| line.trim_start().starts_with("#[ignore")) {
            let has_reason = line.contains("= \"needs ") && line.contains("; run `cargo xtask ");
            assert!(has_reason, "{name}: write \"needs WHAT; run `cargo xtask ignored`\": {line}");
        }
    }
}

/// A test that returns early prints `ok`. Only a test that runs itself in a child process may
/// return, in the branch that reads the child's environment variable.
#[test]
fn tests_with_a_missing_prerequisite_do_not_return_early() {
    let mut wrong = Vec::new();
    for (name, text) in sources() {
        // The indentation of the current test, and the first line of its current statement.
        let (mut test, mut statement) = (None, "");
        for (at, line) in (1..).zip(text.lines()) {
            let code = line.trim_start();
            let indent = line.len() - code.len();
            if code == "#[test]" || code.starts_with("#[tokio::test") {
                test = Some(indent);
            } else if test == Some(indent) && code == "}" {
                (test, statement) = (None, "");
            } else if test.is_some_and(|test| test + 4 == indent) && code != "else {" {
                statement = code;
            }
            let is_guard = ["if ", "let Some", "let Ok"].iter().any(|it| statement.starts_with(it));
            let returns = code == "return;" || code.ends_with(" else { return };");
            if is_guard && returns && !statement.contains("env::var") {
                wrong.push(format!("{name}:{at}"));
            }
        }
    }
    assert!(wrong.is_empty(), "ignore these tests with a reason instead: {wrong:#?}");
}

fn metadata() -> serde_json::Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn packages(metadata: &serde_json::Value) -> impl Iterator<Item = &serde_json::Value> {
    metadata["packages"].as_array().unwrap().iter()
}

#[test]
fn crates_depend_on_each_other_only_along_the_maps_arrows() {
    let metadata = metadata();
    for (folder, allowed) in ARROWS {
        let manifest = root().join(folder).join("Cargo.toml");
        let package = packages(&metadata)
            .find(|package| Path::new(package["manifest_path"].as_str().unwrap()) == manifest)
            .unwrap_or_else(|| panic!("{folder} is no package of the workspace"));
        for dependency in package["dependencies"].as_array().unwrap() {
            let name = dependency["name"].as_str().unwrap();
            let tests_only = dependency["kind"].as_str() == Some("dev");
            if name.starts_with("holm") && !tests_only {
                assert!(allowed.contains(&name), "{folder} must not depend on {name}");
            }
        }
    }
}

#[test]
fn rooms_of_the_node_import_only_from_those_below_them() {
    let files = sources();
    let wrong: Vec<String> =
        ROOMS.iter().flat_map(|(folder, rooms)| wrong_imports(&files, folder, rooms)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The imports of files in `folder` from a room beside or above their own.
fn wrong_imports(files: &BTreeMap<String, String>, folder: &str, rooms: &[&str]) -> Vec<String> {
    let floor = |room: &str| rooms.iter().position(|known| *known == room);
    let exported = exported(&files[&format!("{folder}lib.rs")], rooms);
    let mut wrong = Vec::new();
    for (name, text) in files.iter().filter(|(name, _)| !name.contains("/tests")) {
        let Some(path) = name.strip_prefix(folder) else { continue };
        let modules: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        if ["lib", "bin"].contains(&modules[0]) {
            continue;
        }
        let Some(own) = floor(modules[0]) else {
            wrong.push(format!("{name} is in no room: move it to one of {rooms:?}"));
            continue;
        };
        let code = shipped(text);
        for (at, path) in code.match_indices("crate::") {
            let item = first_name(&code[at + path.len()..]);
            let room = exported.get(item).copied().unwrap_or(item);
            if floor(room).is_none_or(|floor| floor < own) {
                wrong.push(format!("{name} imports crate::{item}, which is in no room below"));
            }
        }
        if code.contains(&"super::".repeat(modules.len())) {
            wrong.push(format!("{name} leaves its room by super::, say crate:: instead"));
        }
    }
    wrong
}

fn first_name(path: &str) -> &str {
    path.split(|char: char| !char.is_alphanumeric() && char != '_').next().unwrap_or_default()
}

/// The names that `lib.rs` exports from the rooms, with their rooms.
fn exported<'a>(lib: &'a str, rooms: &[&str]) -> BTreeMap<&'a str, &'a str> {
    let exports = lib.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next());
    let names = exports.flat_map(|export| {
        let (path, last) = export.rsplit_once("::").expect("a path");
        let names = last.trim_matches(['{', '}']).split(',');
        names.map(move |name| (name.rsplit(' ').next().unwrap_or_default(), first_name(path)))
    });
    names.filter(|(_, room)| rooms.contains(room)).collect()
}

/// The code of a file without its comments and tests.
fn shipped(text: &str) -> String {
    let mut lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let mut kept = String::new();
    while let Some(line) = lines.next() {
        if line.trim_start() == "#[cfg(test)]" {
            // An item under `#[cfg(test)]` ends with the first closing line of the same
            // indentation.
            let indent = &line[..line.len() - line.trim_start().len()];
            let ends = |line: &str| {
                let rest = line.strip_prefix(indent).unwrap_or_default();
                !rest.starts_with(' ') && rest.ends_with(['}', ';', ','])
            };
            lines.by_ref().find(|line| ends(line));
        } else {
            kept.extend([line, "\n"]);
        }
    }
    kept
}

#[test]
fn every_dependency_may_be_used_freely() {
    let free = [
        "MIT",
        "Apache-2.0",
        "BSD-2-Clause",
        "BSD-3-Clause",
        "ISC",
        "Zlib",
        "Unicode-3.0",
        "0BSD",
        "Unlicense",
        "CC0-1.0",
        "BSL-1.0",
        "MPL-2.0",
        "Apache-2.0 WITH LLVM-exception",
    ];
    let metadata = metadata();
    for package in packages(&metadata) {
        let name = package["name"].as_str().unwrap();
        let licence =
            package["license"].as_str().unwrap_or_else(|| panic!("{name} has no licence"));
        let every_part = licence.replace(['(', ')'], "").replace('/', " OR ");
        let usable = every_part
            .split(" AND ")
            .all(|part| part.split(" OR ").any(|one| free.contains(&one.trim())));
        assert!(usable, "{name} is under {licence}");
    }
}

#[test]
fn no_crate_comes_in_two_versions_without_a_reason() {
    let excused: BTreeSet<&str> = include_str!("duplicates.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    let metadata = metadata();
    let mut versions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for package in packages(&metadata) {
        let name = package["name"].as_str().unwrap();
        versions.entry(name).or_default().insert(package["version"].as_str().unwrap());
    }
    let twice: BTreeSet<&str> = versions
        .into_iter()
        .filter(|(_, versions)| versions.len() > 1)
        .map(|(name, _)| name)
        .collect();
    let unexcused: Vec<_> = twice.difference(&excused).collect();
    assert!(unexcused.is_empty(), "twice without a reason in duplicates.txt: {unexcused:?}");
    let settled: Vec<_> = excused.difference(&twice).collect();
    assert!(settled.is_empty(), "no longer twice, remove from duplicates.txt: {settled:?}");
}

/// The crates that a build on Linux compiles, with their versions. `choice` selects a package and
/// its features.
fn compiled(choice: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--target", "x86_64-unknown-linux-gnu"])
        .args(["--edges", "normal,build", "--prefix", "none", "--format", "{p}"])
        .args(choice)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    let name_and_version = |line: &str| {
        let mut words = line.split(' ');
        Some(format!("{} {}", words.next()?, words.next()?))
    };
    let crates: BTreeSet<String> = tree.lines().filter_map(name_and_version).collect();
    assert!(crates.len() > 10, "{tree}");
    crates
}

#[test]
fn the_library_alone_is_light_and_needs_no_c_compiler() {
    let library = compiled(&["--package", "holm", "--no-default-features"]);
    assert!(library.len() <= 60, "{} crates: {library:#?}", library.len());
    let calls_c = |name: &&String| ["cc ", "cmake "].iter().any(|tool| name.starts_with(tool));
    assert_eq!(library.iter().find(calls_c), None);
    let simulator = compiled(&["--package", "holm-sim", "--no-default-features"]);
    let more: Vec<&String> = simulator.difference(&library).collect();
    // `serde_fmt` shows the commands of a failing run.
    let names: Vec<&str> = more.iter().filter_map(|name| name.split(' ').next()).collect();
    assert_eq!(names, ["holm-sim", "serde_fmt"]);
}

#[test]
fn nothing_draws_from_a_source_that_the_simulator_cannot_seed() {
    let library = compiled(&["--package", "holm", "--no-default-features"]);
    for unseeded in ["rand v0.8", "getrandom v0.2", "ahash v"] {
        let drawn = library.iter().find(|name| name.starts_with(unseeded));
        assert_eq!(drawn, None, "holm depends on it");
    }
}

#[test]
fn the_transport_holds_no_source_of_entropy() {
    // Keys and challenges must come from the configured seed, in production as in the simulator.
    let crates = compiled(&["--package", "holm-transport", "--all-features"]);
    let sources = ["getrandom", "rand", "rand_core", "rand_chacha", "fastrand", "ahash", "ring"];
    let held: Vec<&String> = crates
        .iter()
        .filter(|name| name.split(' ').next().is_some_and(|name| sources.contains(&name)))
        .collect();
    assert!(held.is_empty(), "holm-transport depends on {held:?}");
}
