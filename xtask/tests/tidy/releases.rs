//! Every list of releases has all versions before the current one. The lists are in crates that
//! can't share code, and a release that one of them lacks is silently not tested.

use super::root;
use std::fs;

/// Each file with a list, and the text by which it names the release 0.1.N.
const LISTS: [(&str, &str); 7] = [
    ("CHANGELOG.md", "## [0.1.N]"),
    ("docs/reference/compatibility.md", "0.1.N (commit "),
    ("node/runtime/src/compat/releases.rs", "//! 0.1.N "),
    ("node/tests/processes/released.rs", "Release(\"0.1.N\")"),
    ("sim/core/src/node_schedule/action.rs", "Self::V0_1_N"),
    ("sim/core/src/node_schedule/action.rs", "\"v0.1.N\" => Release::V0_1_N"),
    ("xtask/src/compat.rs", "version: \"0.1.N\""),
];

#[test]
fn each_list_has_every_release() {
    let patch = env!("CARGO_PKG_VERSION").strip_prefix("0.1.").expect("the lists know only 0.1");
    let current: u32 = patch.parse().unwrap();

    for (path, pattern) in LISTS {
        let text = fs::read_to_string(root().join(path)).unwrap();
        for release in 0..current {
            let name = pattern.replace('N', &release.to_string());
            assert!(text.contains(&name), "{path} lacks `{name}`");
        }
    }
}
