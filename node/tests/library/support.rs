//! Functions that several files of this binary use.

use holm::{StateMachine, Stop};
use holm_runtime::testing::{Cluster, TIMEOUT};
use std::fs;
use std::path::Path;

/// Waits until one of three members stops by itself. A poison entry may not stop all members,
/// because the last member may never learn that the entry is committed.
pub(crate) async fn first_to_stop<S: StateMachine>(cluster: &Cluster<S>) -> Stop {
    tokio::select! {
        biased;
        stop = cluster[1].stopped() => stop,
        stop = cluster[2].stopped() => stop,
        stop = cluster[3].stopped() => stop,
        () = tokio::time::sleep(TIMEOUT) => panic!("no member stops"),
    }
}

/// Replaces the directory `to` with a copy of `from`.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}
