//! A new directory for each test, so that no test meets the files of another run or user.

use std::path::PathBuf;

thread_local! {
    /// Each test has a thread of its own, so its directory is removed when the test ends.
    static DIRECTORY: tempfile::TempDir =
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
}

/// Returns the calling test's directory, which is empty at first.
pub(crate) fn directory() -> PathBuf {
    DIRECTORY.with(|directory| directory.path().to_owned())
}
