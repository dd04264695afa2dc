//! A real process on a full file system (a small tmpfs). The member rejects writes, still serves
//! reads, and accepts writes again once space is free. Acknowledged writes survive a kill. More
//! disk failures are tested on a simulated disk in the library tests.
//!
//! A real process on a hanging disk. The member reports the stall, stays responsive, rejects
//! writes, and accepts writes again once the disk recovers. The disk is an ext4 image, frozen with
//! `fsfreeze` so that writes hang. The test needs root and loop devices.
#![cfg(target_os = "linux")]

use crate::memory::usage;
use crate::support::{RUNTIME, Run, TestCluster, assert_contains, command, poll, request};
use holm::server::client::{ClientRequest, ClientResponse};
use holm::status::DiskState;
use holm::store::LimitCause;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

/// The environment variable that passes the mount point to a test's child process.
const MOUNT_POINT: &str = "DISK_TEST_MOUNT_POINT";
/// The timeout for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The free space to leave. Less than the smallest segment, so no new segment fits.
const FREE_BYTES: usize = 4 << 20;
const VALUE_BYTES: usize = 48 << 10;

fn put(number: usize) -> ClientRequest {
    ClientRequest::put(&number.to_string(), value(number), Some(format!("put-{number}")))
}

fn value(number: usize) -> Vec<u8> {
    vec![u8::try_from(number % 251).expect("small"); VALUE_BYTES]
}

/// Fills the file system until only [`FREE_BYTES`] remain.
fn fill(path: &Path) {
    let chunk = vec![1; 64 << 10];
    let mut ballast = File::create(path).expect("made");
    let mut written = 0;
    loop {
        match ballast.write(&chunk) {
            Ok(bytes) => written += bytes,
            Err(error) if error.kind() == ErrorKind::StorageFull => break,
            Err(error) => panic!("{error}"),
        }
    }
    ballast.set_len(u64::try_from(written - FREE_BYTES).expect("more was written")).expect("cut");
}

/// Runs the current test again in the namespaces that `unshare_flags` select. There, `mount` mounts
/// a file system at `$0`, and `test` gets a member whose data directory is on that file system.
fn on_file_system(unshare_flags: &str, mount: &str, test: fn(TestCluster, &Path)) {
    if let Some(mount_point) = std::env::var_os(MOUNT_POINT) {
        let (cluster, data) = (TestCluster::new(1, ""), Path::new(&mount_point).join("data"));
        fs::create_dir(&data).unwrap();
        symlink(data, cluster.data_of(1)).unwrap();
        return test(cluster.bootstrap(), mount_point.as_ref());
    }
    let dir = tempfile::tempdir().expect("a folder");
    let unshare = |script: &str| {
        let mut unshare = command("unshare", unshare_flags);
        unshare.args(["sh", "-ec", script]).arg(dir.path()).env(MOUNT_POINT, dir.path());
        unshare
    };
    let probe = unshare(mount).output();
    let is_possible = probe.as_ref().is_ok_and(|output| output.status.success());
    assert!(is_possible, "NOT RUN: the file system can't be mounted: {probe:?}");
    let mut child = unshare(&format!("{mount}; exec \"$@\" --exact --include-ignored"));
    child.arg(std::env::current_exe().unwrap()).arg(std::thread::current().name().unwrap());
    assert_contains(&child.ok(), " 1 passed");
}

fn wait_for_disk(cluster: &TestCluster, state: DiskState) {
    cluster.wait_for_status(1, |status| status.disk.state == state);
}

/// Sends a request that may time out on the member, without retries.
fn attempt(cluster: &TestCluster, request: &ClientRequest) -> Option<ClientResponse> {
    RUNTIME.block_on(cluster.client().send(cluster.endpoint(1), request, ATTEMPT_TIMEOUT)).ok()
}

#[test]
#[ignore = "needs user namespaces; run `cargo xtask ignored`"]
fn full_disk_rejects_writes_then_recovers() {
    let mount = r#"mount -t tmpfs -o size=256m holm "$0""#;
    on_file_system("--user --map-root-user --mount", mount, fill_and_recover);
}

fn fill_and_recover(mut cluster: TestCluster, mount_point: &Path) {
    cluster.json(1, &put(0));
    let ballast = mount_point.join("ballast");
    fill(&ballast);

    // The store may no longer grow, but overwrites still fill the log.
    File::options().append(true).open(&ballast).unwrap().write_all(&vec![1; FREE_BYTES]).unwrap();
    poll(|| usage(&cluster, 1), |it| it.limit_bytes == Some(0));
    let overwrite = || attempt(&cluster, &ClientRequest::put("0", value(0), None)).unwrap();
    let refused = (1..2_000).map(|_| overwrite()).find(|it| it.status != 200).expect("a full disk");
    // The entry that did not fit waits in memory, so its outcome is unknown.
    assert!(refused.is_retryable(), "{refused:?}");
    wait_for_disk(&cluster, DiskState::Full);
    let next = overwrite();
    assert!(next.status == 503 && String::from_utf8_lossy(&next.body).contains("disk"), "{next:?}");
    assert_eq!(cluster.get(1, "0").body, value(0));

    fs::remove_file(&ballast).expect("removed");
    poll(
        || usage(&cluster, 1),
        |it| it.limit_cause == LimitCause::DiskSpace && !it.is_nearly_full(),
    );
    wait_for_disk(&cluster, DiskState::Ok);
    for number in 1..20 {
        cluster.json(1, &put(number));
    }
    cluster.kill(1);
    cluster.restart(1);
    for number in 0..20 {
        assert_eq!(cluster.get(1, &number.to_string()).body, value(number), "write {number}");
    }
}

#[test]
#[ignore = "needs user namespaces; run `cargo xtask ignored`"]
fn store_that_fills_its_disk_can_be_emptied() {
    let mount = r#"mount -t tmpfs -o size=64m holm "$0""#;
    on_file_system("--user --map-root-user --mount", mount, |cluster, _| {
        let mut writes = (0..2_000).map(|number| attempt(&cluster, &put(number)).unwrap());
        let refused = writes.find(|it| it.status != 200).expect("a limit");
        assert_eq!(refused.status, 507);
        assert_contains(&String::from_utf8_lossy(&refused.body), "short of disk space");
        for line in ["compact", "kv delete --all", "compact"] {
            cluster.holm(1, line).ok();
        }
        cluster.json(1, &put(2_000));
    });
}

/// A frozen file system. Writes hang until this guard is dropped.
struct Frozen<'a>(&'a Path);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        command("fsfreeze", "--unfreeze").arg(self.0).ok();
    }
}

/// Sends 40 MiB of concurrent writes, which is more than a segment and its spare file hold.
fn put_large_batch<T: Send>(send: impl Fn(&ClientRequest) -> T + Sync) -> Vec<T> {
    let put = ClientRequest::put("large", vec![7; 1 << 20], None);
    std::thread::scope(|scope| {
        let threads = [(); 40].map(|()| scope.spawn(|| send(&put)));
        threads.map(|thread| thread.join().unwrap()).into()
    })
}

#[test]
#[ignore = "needs root and loop devices; run `cargo xtask ignored`"]
fn hanging_disk_is_reported_then_recovers() {
    let mount = r#"image=$(mktemp -p "$0"); truncate -s 512M "$image"; mkfs.ext4 -q "$image"
        mount -o loop "$image" "$0"; fsfreeze --freeze "$0"; fsfreeze --unfreeze "$0""#;
    on_file_system("--mount", mount, hang_and_recover);
}

fn hang_and_recover(cluster: TestCluster, mount_point: &Path) {
    put_large_batch(|put| cluster.json(1, put));
    command("fsfreeze", "--freeze").arg(mount_point).ok();
    let frozen = Frozen(mount_point);
    // These writes need new segment files, and the driver must not block on creating them.
    let responses = put_large_batch(|put| attempt(&cluster, put));
    assert!(responses.iter().flatten().any(ClientResponse::is_retryable), "{responses:?}");
    wait_for_disk(&cluster, DiskState::Stalled);
    assert_eq!(cluster.send_once(1, &request("GET /health/live")).0, 200);
    assert_ne!(attempt(&cluster, &put(0)).unwrap().status, 200);
    drop(frozen);

    wait_for_disk(&cluster, DiskState::Ok);
    cluster.json(1, &put(1));
}
