//! Compatibility with the releases. What each has stored opens with all its data. The command
//! lines, JSON, HTTP interface and metrics of the previous release still exist, and its members can
//! be upgraded one by one under load.
//!
//! The files of a release are in `golden/released/VERSION`. Setting `RELEASE=VERSION` records those
//! that are missing, with the binary in a variable such as `HOLM_RELEASED_0_1_6`.

mod couriers;
mod embedded;
mod extended;
mod fixture;
mod interface;
mod keys;
mod membership;
mod record;
mod stored;
mod upgrade;
mod used;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Once;

/// A released version, as its major, minor and patch number.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Release(u32, u32, u32);

const V0_1_0: Release = Release(0, 1, 0);
const V0_1_1: Release = Release(0, 1, 1);
const V0_1_2: Release = Release(0, 1, 2);
const V0_1_3: Release = Release(0, 1, 3);
const V0_1_4: Release = Release(0, 1, 4);
const V0_1_5: Release = Release(0, 1, 5);
const V0_1_6: Release = Release(0, 1, 6);

const RELEASES: [Release; 7] = [V0_1_0, V0_1_1, V0_1_2, V0_1_3, V0_1_4, V0_1_5, V0_1_6];
const PREVIOUS: Release = RELEASES[RELEASES.len() - 1];

/// Returns all releases, oldest first, once any requested recording is complete.
fn releases() -> impl Iterator<Item = Release> {
    static RECORDING: Once = Once::new();
    RECORDING.call_once(|| {
        RELEASES.into_iter().filter(|it| it.is_being_recorded()).for_each(record::missing_fixtures);
    });

    // The output of a failed test thus ends with the release at fault.
    RELEASES.into_iter().inspect(|release| println!("release {}", release.version()))
}

impl Release {
    fn version(self) -> String {
        format!("{}.{}.{}", self.0, self.1, self.2)
    }

    fn is_being_recorded(self) -> bool {
        std::env::var("RELEASE").is_ok_and(|version| version == self.version())
    }

    fn binary(self) -> Option<PathBuf> {
        let variable = format!("HOLM_RELEASED_{}", self.version().replace('.', "_"));
        std::env::var_os(variable).map(PathBuf::from)
    }

    fn golden(self, name: &str) -> PathBuf {
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/released");
        released.join(self.version()).join(name)
    }
}

/// Checks that every line recorded for the previous release is still in `current`. New lines are
/// allowed.
fn check_still_supported(name: &str, current: &BTreeSet<String>) {
    let path = PREVIOUS.golden(name);
    if PREVIOUS.is_being_recorded() && !path.exists() {
        let lines: String = current.iter().map(|line| format!("{line}\n")).collect();
        fs::write(&path, lines).unwrap();
    }

    let released = fs::read_to_string(&path).unwrap();
    assert!(released.lines().count() > 20, "{name} holds nothing");

    let missing: Vec<_> = released.lines().filter(|line| !current.contains(*line)).collect();
    assert!(missing.is_empty(), "released, and gone or changed ({name}):\n{}", missing.join("\n"));
}
