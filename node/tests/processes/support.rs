//! What all process tests share: a cluster of processes, clients, commands, and [`poll`].
//!
//! A busy machine can pause any process for longer than an election timeout. A test therefore waits
//! for conditions, retries its requests with idempotency keys, and relies on the leader only after
//! [`TestCluster::bootstrap_with_stable_leader`].

mod clients;
mod cluster;
mod command;
pub(crate) mod plain_http;

pub(crate) use clients::Clients;
pub(crate) use cluster::{TestCluster, request, route};
pub(crate) use command::{Outcome, PROGRAM, Process, Run, command, holm};
pub(crate) use holm_runtime::testing::{admit, admit_alone};

use holm_cli::cluster::free_ports;
use std::fmt::Debug;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The timeout for an event that must eventually happen.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The runtime of the HTTP clients and proxies. The tests themselves block.
pub(crate) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// Calls `observe` until its result satisfies `condition`, and returns that result. Panics with the
/// last result after [`WAIT_TIMEOUT`].
#[track_caller]
pub(crate) fn poll<T: Debug>(mut observe: impl FnMut() -> T, condition: impl Fn(&T) -> bool) -> T {
    let start = Instant::now();
    loop {
        let observed = observe();
        if condition(&observed) {
            return observed;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out; last observed: {observed:#?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "no {expected:?} in:\n{text}");
}

pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_ports(1).unwrap()[0])
}

pub(crate) fn write_file(path: &Path, contents: impl AsRef<[u8]>, mode: u32) {
    fs::write(path, contents).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}
