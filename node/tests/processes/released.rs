//! Compatibility with the releases. The stored cluster and backup of each open with all their data,
//! and its command lines, JSON, HTTP interface and metrics still exist. Members of the previous
//! release can be upgraded one by one under load.
//!
//! The files of a release are in `golden/released/VERSION`. Setting `RELEASE=VERSION` records them
//! with this build, which is allowed only for a new release. A variable such as
//! `HOLM_RELEASED_0_1_6` names the binary of a release.

mod extended;
mod interface;
mod stored;
mod upgrade;
mod used;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// A released version.
struct Release(&'static str);

/// The releases that have a record, oldest first.
const RELEASES: [Release; 6] = [
    Release("0.1.0"),
    Release("0.1.1"),
    Release("0.1.2"),
    Release("0.1.3"),
    Release("0.1.4"),
    Release("0.1.5"),
];

impl Release {
    /// Returns whether the release has the features that [`extended`] uses.
    fn is_extended(&self) -> bool {
        self.0 != "0.1.0"
    }

    fn is_being_recorded(&self) -> bool {
        std::env::var_os("RELEASE").is_some_and(|version| version == self.0)
    }

    fn binary(&self) -> Option<PathBuf> {
        std::env::var_os(format!("HOLM_RELEASED_{}", self.0.replace('.', "_"))).map(PathBuf::from)
    }

    fn golden(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/released").join(self.0).join(name)
    }
}

/// Checks that every line recorded for each release is still in `current`; new lines are allowed.
/// The file of a release holds only the lines that earlier releases lack.
fn check_still_supported(name: &str, current: &BTreeSet<String>) {
    let mut released = BTreeSet::new();
    for release in &RELEASES {
        let path = release.golden(name);
        if release.is_being_recorded() {
            let added: String =
                current.difference(&released).map(|line| format!("{line}\n")).collect();
            fs::create_dir_all(release.golden("")).expect("made");
            fs::write(&path, added).expect("written");
        }
        released.extend(fs::read_to_string(&path).expect("kept").lines().map(String::from));
        assert!(released.len() > 20, "{name} holds nothing");
        let missing: Vec<&str> = released.difference(current).map(String::as_str).collect();
        let (version, lines) = (release.0, missing.join("\n"));
        assert!(
            missing.is_empty(),
            "released in {version}, and gone or changed ({name}):\n{lines}"
        );
    }
}
