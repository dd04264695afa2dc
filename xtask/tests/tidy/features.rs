//! The tests of each crate reuse the build of `cargo test`, and shipped builds lack its features.

use super::{CRATES, root};
use std::collections::BTreeSet;
use std::process::Command;

/// Returns a line with the features of each library that a build in `directory` compiles.
fn libraries(directory: &str, edges: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix", "none", "--format", "{p} {f}"])
        .args(["--edges", edges, "--edges", "no-proc-macro"])
        .current_dir(root().join(directory))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_of_each_crate_share_their_features() {
    let without_shared_tests = ["node/text", "node/version", "sim/core", "benches", "xtask"];
    let whole = libraries(".", "normal,dev");

    for (directory, _) in CRATES.iter().filter(|(name, _)| !without_shared_tests.contains(name)) {
        // A crate that enabled its own features would be compiled twice after each edit.
        let tested = format!("({})", root().join(directory).display());
        // `holm` only re-exports, and the simulator's tests use it without the server.
        let is_exempt = |line: &str| line.contains(&tested) || line.starts_with("holm ");

        let own = libraries(directory, "normal,dev");
        let other: Vec<_> = own.difference(&whole).filter(|line| !is_exempt(line)).collect();
        assert!(
            other.is_empty(),
            "{directory} lacks features, see xtask/test-features: {other:#?}"
        );
    }
}

#[test]
fn shipped_builds_have_no_test_feature() {
    let test_features = ["test-util", "testing", "fuzzing", "mutations", "portable", "floors"];
    for directory in [".", "node"] {
        for line in libraries(directory, "normal") {
            let mut words = line.split([' ', ',']);
            assert!(!words.any(|word| test_features.contains(&word)), "{line}");
        }
    }
}
