//! Rules for the source tree that no linter checks: file size, layering of crates and modules,
//! and the library's dependency budget. `deny.toml` has the rules for licences, duplicate crates
//! and crates with entropy of their own.

#[path = "tidy/core_layout.rs"]
mod core_layout;
#[path = "tidy/features.rs"]
mod features;
#[path = "tidy/guarantees.rs"]
mod guarantees;
#[path = "tidy/manual.rs"]
mod manual;
#[path = "tidy/paths.rs"]
mod paths;
#[path = "tidy/requests.rs"]
mod requests;
#[path = "tidy/runtime_layout.rs"]
mod runtime_layout;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The crates of the workspace. Outside tests, each may depend on the listed crates and on what
/// those may depend on.
const CRATES: [(&str, &[&str]); 18] = [
    ("raft-core", &[]),
    ("wal", &["raft-core"]),
    ("node/text", &[]),
    ("transport", &["node/text", "raft-core"]),
    ("node/state", &["wal"]),
    ("node/store", &["node/state", "transport"]),
    ("node/topology", &["transport"]),
    ("node/runtime", &["node/store", "node/topology"]),
    ("node/picture", &[]),
    ("node/server", &["node/picture", "node/runtime"]),
    ("node/cli", &["node/server"]),
    ("node/version", &[]),
    ("node", &["node/cli", "node/version"]),
    ("sim/spec", &[]),
    ("sim/core", &["node/picture", "node/topology", "node/version", "sim/spec", "wal"]),
    ("sim", &["node/runtime", "sim/core"]),
    ("benches", &["node"]),
    ("xtask", &["node/picture"]),
];

/// The modules in a directory, from top to bottom. A layer may import only from the layers below.
const LAYERS: [(&str, &str); 4] = [
    (
        "node/runtime/src/",
        "testing fuzzing node rendezvous session handle driver storage state \
         config messages health cluster legacy",
    ),
    (
        "sim/src/",
        "main guides cli fuzz core_sim enumeration any_schedule experiment legacy node_sim \
         restarts check protocol common",
    ),
    (
        "sim/core/src/",
        "main cli mutations legacy report core_sim node_schedule view checkers common trace",
    ),
    (
        "sim/src/node_sim/",
        "mutations couriers check runner scenarios faults truth workloads world checkers context \
         courier_schedule schedule",
    ),
];

/// The layer of the items that a crate re-exports from other crates.
const OTHER_CRATE: &str = "another crate";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The Rust files of the workspace, of `fuzz` and of the examples, by their paths within it.
fn sources() -> BTreeMap<String, String> {
    fn visit(directory: &Path, found: &mut BTreeMap<String, String>) {
        for entry in std::fs::read_dir(directory).unwrap() {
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
    for (directory, _) in CRATES {
        visit(&root().join(directory), &mut found);
    }
    visit(&root().join("fuzz"), &mut found);
    visit(&root().join("examples"), &mut found);
    assert!(found.len() > 60, "{} files were found", found.len());
    found
}

#[test]
fn files_and_lines_are_within_limits() {
    let mut violations = Vec::new();
    for (name, text) in sources() {
        let lines: Vec<&str> = text.lines().collect();
        if lines.len() > 900 {
            violations.push(format!("{name}: {} lines, at most 900", lines.len()));
        }
        for (at, line) in (1..).zip(&lines) {
            if line.chars().count() > 100 && !line.contains("\"") {
                violations.push(format!("{name}:{at}: longer than 100 characters"));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn published_crates_are_self_contained() {
    // A package holds the crate's directory alone.
    let directories = CRATES.map(|(directory, _)| directory);
    let published =
        || directories.into_iter().filter(|directory| !["benches", "xtask"].contains(directory));
    let mut violations = Vec::new();
    for (name, text) in sources() {
        let within =
            published().filter_map(|directory| name.strip_prefix(directory)?.strip_prefix('/'));
        let Some(path) = within.min_by_key(|path| path.len()) else { continue };
        let depth = path.matches('/').count();
        for line in text.lines() {
            let up = line.matches("../").count();
            let beside = ["include_str!", "include_bytes!", "#[path"];
            let from_here = beside.iter().any(|word| line.contains(word));
            if (from_here && up > depth) || (line.contains("CARGO_MANIFEST_DIR") && up > 0) {
                violations.push(format!("{name}: {}", line.trim()));
            }
        }
    }
    assert!(
        violations.is_empty(),
        "link these into the crate's directory:\n{}",
        violations.join("\n")
    );
}

/// Git on Windows writes a link as a file that holds the path, which would be embedded instead.
#[test]
fn shipped_code_embeds_no_symbolic_link() {
    let mut violations = Vec::new();
    for (name, text) in sources().iter().filter(|(name, _)| !name.contains("/tests")) {
        let code = shipped(text);
        let lines = code.lines().filter(|line| !line.starts_with("#[doc = "));
        let arguments = lines.flat_map(|line| line.split("include_str!(\"").skip(1));
        for file in arguments.filter_map(|argument| argument.split('"').next()) {
            let path = root().join(name).with_file_name(file);
            if path.ancestors().take_while(|path| *path != root()).any(Path::is_symlink) {
                violations.push(format!("{name}: {file}"));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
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

fn may_depend(directory: &str, path: &str) -> bool {
    let (_, below) = CRATES.iter().find(|(known, _)| *known == directory).unwrap();
    below.iter().any(|lower| root().join(lower) == Path::new(path) || may_depend(lower, path))
}

#[test]
fn crate_dependencies_follow_layers() {
    let metadata = metadata();
    for (directory, _) in CRATES {
        let manifest = root().join(directory).join("Cargo.toml");
        let package = packages(&metadata)
            .find(|package| Path::new(package["manifest_path"].as_str().unwrap()) == manifest)
            .unwrap_or_else(|| panic!("{directory} is no package of the workspace"));
        for dependency in package["dependencies"].as_array().unwrap() {
            let name = dependency["name"].as_str().unwrap();
            let tests_only = dependency["kind"].as_str() == Some("dev");
            if let Some(path) = dependency["path"].as_str().filter(|_| !tests_only) {
                assert!(may_depend(directory, path), "{directory} must not depend on {name}");
            }
        }
    }
}

#[test]
fn modules_import_only_lower_layers() {
    for (directory, layers) in LAYERS {
        check_layers(directory, "lib bin", layers, |name| name == OTHER_CRATE);
    }
}

#[test]
fn generic_node_does_not_name_the_store() {
    let exempt = ["node/store", "lib.rs", "legacy.rs", "fuzzing", "testing"];
    for (name, text) in sources().iter().filter(|(name, _)| !name.contains("/tests")) {
        let Some(path) = name.strip_prefix("node/runtime/src/") else { continue };
        let code = shipped(text).replace("crate::store", "holm_store");
        let mut words = code.split(|char: char| !char.is_alphanumeric() && char != '_');
        let names_store = words.any(|word| word == "Store" || word == "holm_store");
        let is_exempt = exempt.iter().any(|prefix| path.starts_with(prefix));
        assert!(!names_store || is_exempt, "{name} names the store: use a hook or node/store.rs");
    }
}

/// Checks that each of the `layers` in `directory` imports only the layers after it, and the names
/// that `is_shared` accepts. Other modules must be listed in `top`, and may import anything.
fn check_layers(directory: &str, top: &str, layers: &str, is_shared: impl Fn(&str) -> bool) {
    let layers: Vec<&str> = layers.split(' ').collect();
    let parent = format!("crate::{}", directory.split_once("src/").unwrap().1.replace('/', "::"));

    let mut files = sources();
    files.retain(|name, _| name.starts_with(directory) && !name.contains("/tests"));
    assert!(!files.is_empty(), "{directory} has no code");
    let lib = files.get(&format!("{directory}lib.rs"));
    let exported = exported(lib.map_or("", String::as_str), &layers);

    let mut violations = Vec::new();
    for (name, text) in &files {
        let path = &name[directory.len()..];
        let own = first_name(path);
        if top.split(' ').any(|module| module == own) {
            continue;
        }
        let Some(depth) = layers.iter().position(|layer| *layer == own) else {
            violations.push(format!("{name} is in no layer: move it to one of {layers:?}"));
            continue;
        };

        let code = shipped(text);
        for item in code.split(&parent).skip(1).flat_map(first_names) {
            let layer = exported.get(item).copied().unwrap_or(item);
            if !layers[depth..].contains(&layer) && !is_shared(layer) {
                violations
                    .push(format!("{name} imports {parent}{item}, which is in no layer below"));
            }
        }
        if leaves_through_super(path, &code) {
            violations.push(format!("{name} leaves its layer through super::; write crate::"));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Whether the file at `path` uses `super::` to leave the first module of that path.
fn leaves_through_super(path: &str, code: &str) -> bool {
    code.contains(&"super::".repeat(path.split('/').count()))
}

/// The first name of a path, or of each path in a group such as `{a, b::c}`.
fn first_names(path: &str) -> Vec<&str> {
    let Some((group, _)) = path.strip_prefix('{').and_then(|rest| rest.split_once('}')) else {
        return vec![first_name(path)];
    };
    group.split_whitespace().map(first_name).collect()
}

fn first_name(path: &str) -> &str {
    path.split(|char: char| !char.is_alphanumeric() && char != '_').next().unwrap_or_default()
}

/// The names that `lib.rs` exports from the layers, with their layers.
fn exported<'a>(lib: &'a str, layers: &[&str]) -> BTreeMap<&'a str, &'a str> {
    let exports = lib.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next());
    let names = exports.flat_map(|export| {
        let (path, last) = export.rsplit_once("::").expect("a path");
        let names = last.trim_matches(['{', '}']).split(',');
        names.map(move |name| (name.rsplit(' ').next().unwrap_or_default(), first_name(path)))
    });
    // The items of other crates are available to every layer.
    names
        .map(|(name, layer)| (name, if layers.contains(&layer) { layer } else { OTHER_CRATE }))
        .collect()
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
    assert!(crates.len() > 5, "{tree}");
    crates
}

#[test]
fn library_stays_in_dependency_budget() {
    let library = compiled(&["--package", "holm", "--no-default-features"]);
    let count = library.iter().filter(|name| !name.starts_with("holm")).count();
    assert!(count <= 60, "{count} crates: {library:#?}");
    let calls_c = |name: &&String| ["cc ", "cmake "].iter().any(|tool| name.starts_with(tool));
    assert_eq!(library.iter().find(calls_c), None);
    let simulator = compiled(&["--package", "holm-sim", "--no-default-features"]);
    let more: Vec<&String> = simulator.difference(&library).collect();
    // `serde_fmt` shows the commands of a failing run, and `base16ct` saves them.
    let names: Vec<&str> = more.iter().filter_map(|name| name.split(' ').next()).collect();
    assert_eq!(names, ["base16ct", "holm-sim", "holm-sim-core", "holm-spec", "serde_fmt"]);
}

#[test]
fn core_simulator_omits_the_runtime() {
    let crates = compiled(&["--package", "holm-sim-core", "--features", "mutations"]);
    assert!(!crates.iter().any(|name| name.contains("tokio") || name.contains("holm-runtime")));
}

#[test]
fn admin_feature_omits_the_command_line() {
    let crates = compiled(&["--package", "holm", "--no-default-features", "--features", "admin"]);
    assert!(!crates.iter().any(|name| name.starts_with("clap") || name.starts_with("holm-cli")));
}

/// Also fails if `fuzz/Cargo.lock` is outdated, because fuzzing would then change that file. To
/// update it, run `cargo tree --manifest-path fuzz/Cargo.toml`.
#[test]
fn core_fuzz_targets_omit_the_server() {
    let crates = compiled(&["--manifest-path", "fuzz/Cargo.toml", "--package", "holm-fuzz-core"]);
    assert!(crates.len() <= 12, "{crates:#?}");
}

#[test]
fn log_fuzz_targets_omit_the_server() {
    let crates = compiled(&["--manifest-path", "fuzz/Cargo.toml", "--package", "holm-fuzz-wal"]);
    let names = crates.iter().filter_map(|name| name.split(' ').next());
    let own_names: Vec<_> = names.filter(|name| name.starts_with("holm")).collect();
    assert_eq!(
        own_names,
        ["holm-fuzz", "holm-fuzz-switch", "holm-fuzz-wal", "holm-raft-core", "holm-wal"]
    );
}

#[test]
fn transport_has_no_entropy_source() {
    // Keys and challenges must come from the configured seed, in production as in the simulator.
    let crates = compiled(&["--package", "holm-transport", "--all-features"]);
    let sources = ["getrandom", "rand", "rand_core", "rand_chacha", "fastrand", "ahash", "ring"];
    let found: Vec<&String> = crates
        .iter()
        .filter(|name| name.split(' ').next().is_some_and(|name| sources.contains(&name)))
        .collect();
    assert!(found.is_empty(), "holm-transport depends on {found:?}");
}
