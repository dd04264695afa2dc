//! Records which places in the source have reported a violation, for `cargo xtask dead-checks`.
//!
//! A check that no mutation and no test has ever made fail may be unable to fail.

use std::collections::BTreeSet;
use std::io::Write;
use std::panic::Location;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};

/// The file to which each place is appended as `FILE:LINE`. Several processes may share it.
static LIST: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("HOLM_SIM_REACHED").map(PathBuf::from));
static RECORDED: Mutex<BTreeSet<&Location<'static>>> = Mutex::new(BTreeSet::new());
static CONTINUES: AtomicBool = AtomicBool::new(false);

/// Records that the caller has found a violation.
#[track_caller]
pub(crate) fn record() {
    let place = Location::caller();
    let Some(list) = &*LIST else { return };
    if !RECORDED.lock().unwrap_or_else(PoisonError::into_inner).insert(place) {
        return;
    }

    // One write keeps the lines of different processes apart. A lost line shows as a dead check.
    let line = format!("{}:{}\n", place.file(), place.line());
    if let Ok(mut file) = std::fs::File::options().create(true).append(true).open(list) {
        _ = file.write_all(line.as_bytes());
    }
}

/// Lets the runs of this process continue past their violations, so that one mutation reaches the
/// checks behind the first. A core run still ends when it makes no progress.
pub fn set_continuing(continues: bool) {
    CONTINUES.store(continues, Ordering::Relaxed);
}

/// Returns whether runs continue past their violations.
pub fn continues() -> bool {
    CONTINUES.load(Ordering::Relaxed)
}
