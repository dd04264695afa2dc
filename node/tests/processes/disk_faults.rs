//! A real process on a full file system (a small tmpfs). The member rejects writes, still serves
//! reads, and accepts writes again once space is free. Acknowledged writes survive a kill. More
//! disk failures are tested on a simulated disk in the library tests.
//!
//! A real process on a hanging disk. The member reports the stall, stays responsive, rejects
//! writes, and accepts writes again once the disk recovers. The disk is an ext4 image, frozen with
//! `fsfreeze` so that writes hang. The test needs root and loop devices.

use axum::http::{Method, StatusCode};
use holm::server::client::{ClientRequest, ClientResponse};
use holm::server::cluster::Cluster;
use holm::status::DiskState;
use std::fs::{self, File};
use std::future::poll_fn;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::task::Poll;
use std::time::{Duration, Instant};

/// The environment variable that marks the test's child process, whose temporary directory is the
/// small file system.
const CHILD: &str = "FULL_DISK_TEST_CHILD";
/// The timeout for an event that must eventually happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The free space to leave. Less than the smallest segment, so no new segment fits.
const FREE_BYTES: usize = 4 << 20;
const VALUE_BYTES: usize = 48 << 10;

fn put(number: usize) -> ClientRequest {
    ClientRequest {
        method: Method::PUT,
        path: format!("/v1/kv/key-{number}"),
        key: Some(format!("put-{number}")),
        body: value(number).into(),
    }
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

/// Retries a write until the response is neither "unavailable" nor "unknown outcome".
async fn write_until_decided(cluster: &Cluster, number: usize) {
    let endpoint = [cluster.endpoint(1).clone()];
    let response = cluster.client().send_with_retries(&endpoint, &put(number), WAIT_TIMEOUT).await;
    assert_eq!(response.expect("an answer").status, StatusCode::OK, "write {number}");
}

async fn read(cluster: &Cluster, number: usize) -> ClientResponse {
    let request = ClientRequest::get(format!("/v1/kv/key-{number}"));
    let endpoint = [cluster.endpoint(1).clone()];
    cluster.client().send_with_retries(&endpoint, &request, WAIT_TIMEOUT).await.expect("an answer")
}

/// Waits until the member reports this disk state. The member must not exit meanwhile.
async fn wait_until(cluster: &mut Cluster, state: DiskState) {
    let start = Instant::now();
    loop {
        cluster.leader(WAIT_TIMEOUT).await.expect("it runs, and leads");
        let status = cluster.status(1).await;
        if status.as_ref().is_some_and(|status| status.disk.state == state) {
            return;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "not {state:?}: {status:#?}");
    }
}

async fn fill_and_recover() {
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    let settings = "segment_bytes = 8388608";
    let mut cluster = Cluster::start(program, 1, settings, WAIT_TIMEOUT).await.expect("started");
    write_until_decided(&cluster, 0).await;
    let ballast = cluster.directory().join("ballast");
    fill(&ballast);
    // Write until the first write fails.
    let mut acknowledged = 1;
    let refused = loop {
        let response =
            cluster.send(1, &put(acknowledged), ATTEMPT_TIMEOUT).await.expect("an answer");
        if response.status != StatusCode::OK {
            break response;
        }
        acknowledged += 1;
        assert!(acknowledged < 2_000, "it never fills up");
    };
    // The entry that did not fit waits in memory, so its outcome is unknown.
    assert!(refused.is_retryable(), "{refused:?}");
    wait_until(&mut cluster, DiskState::Full).await;
    let more = cluster.send(1, &put(acknowledged + 1), ATTEMPT_TIMEOUT).await.expect("an answer");
    assert_eq!(more.status, StatusCode::SERVICE_UNAVAILABLE, "{more:?}");
    assert!(String::from_utf8_lossy(&more.body).contains("disk"), "{more:?}");
    assert_eq!(read(&cluster, acknowledged - 1).await.body, value(acknowledged - 1));

    fs::remove_file(&ballast).expect("removed");
    wait_until(&mut cluster, DiskState::Ok).await;
    for number in acknowledged..acknowledged + 20 {
        write_until_decided(&cluster, number).await;
    }
    cluster.kill(1).expect("killed");
    cluster.restart(1).expect("started again");
    cluster.leader(WAIT_TIMEOUT).await.expect("it leads again");
    for number in 0..acknowledged + 20 {
        assert_eq!(read(&cluster, number).await.body, value(number), "write {number}");
    }
    println!("filled, and recovered");
}

/// Runs in its own mount namespace, which needs no privileges if the kernel supports user
/// namespaces.
#[test]
#[ignore = "needs user namespaces; run `cargo xtask ignored`"]
fn full_disk_rejects_writes_then_recovers() {
    const NAME: &str = "disk_faults::full_disk_rejects_writes_then_recovers";
    if std::env::var_os(CHILD).is_some() {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        return runtime.expect("a runtime").block_on(fill_and_recover());
    }
    let dir = tempfile::tempdir().expect("a folder");
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", script, "sh"]);
        command.arg(dir.path());
        command
    };
    let mount = "mount -t tmpfs -o size=64m holm \"$1\"";
    let probe = unshare(mount).output();
    let is_possible = probe.as_ref().is_ok_and(|output| output.status.success());
    assert!(is_possible, "NOT RUN: a tmpfs can't be mounted: {probe:?}");
    let test = std::env::current_exe().expect("this test");
    let output = unshare(&format!("{mount} && shift && exec \"$@\""))
        .arg(test)
        .args(["--exact", NAME, "--nocapture", "--include-ignored"])
        .env(CHILD, "")
        .env("TMPDIR", dir.path())
        .output()
        .expect("it ran before");
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {text}{errors}", output.status);
    assert!(text.contains("filled, and recovered"), "{text}{errors}");
}

/// The environment variable that passes the mount point to the test's child process.
const MOUNT_POINT: &str = "HANGING_DISK_TEST_CHILD";

/// A frozen file system. Writes hang until this guard is dropped.
struct Frozen(PathBuf);

impl Frozen {
    fn new(mounted: &Path) -> Self {
        let frozen = Self(mounted.to_owned());
        frozen.fsfreeze("--freeze");
        frozen
    }

    fn fsfreeze(&self, flag: &str) {
        let status = Command::new("fsfreeze").arg(flag).arg(&self.0).status().expect("it runs");
        assert!(status.success(), "{flag}: {status}");
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.fsfreeze("--unfreeze");
    }
}

async fn put_small(cluster: &Cluster, number: u64) -> ClientResponse {
    let path = format!("/v1/kv/{number}");
    let request = ClientRequest { method: Method::PUT, path, key: None, body: "value".into() };
    cluster.send(1, &request, ATTEMPT_TIMEOUT).await.expect("an answer")
}

/// Writes 40 MiB concurrently, which is more than a segment and its spare file hold. Returns the
/// responses.
async fn put_large_batch(cluster: &Cluster, timeout_after: Duration) -> Vec<ClientResponse> {
    let make_request = |number| {
        let path = format!("/v1/kv/large-{number}");
        ClientRequest { method: Method::PUT, path, key: None, body: vec![7; 1 << 20].into() }
    };
    let requests: Vec<ClientRequest> = (0..40).map(make_request).collect();
    let mut puts: Vec<_> =
        requests.iter().map(|request| Box::pin(cluster.send(1, request, timeout_after))).collect();
    let mut responses = Vec::new();
    poll_fn(|context| {
        puts.retain_mut(|put| match put.as_mut().poll(context) {
            Poll::Ready(response) => {
                responses.extend(response.ok());
                false
            }
            Poll::Pending => true,
        });
        if puts.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    responses
}

async fn wait_for_disk_state(cluster: &Cluster, state: DiskState) {
    let start = Instant::now();
    while cluster.status(1).await.is_none_or(|status| status.disk.state != state) {
        assert!(start.elapsed() < WAIT_TIMEOUT, "not {state:?}");
    }
}

async fn hang_and_recover(mounted: &Path) {
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    let settings = "segment_bytes = 8388608";
    let mut cluster = Cluster::start(program, 1, settings, WAIT_TIMEOUT).await.expect("started");
    cluster.kill(1).expect("killed");
    // The process's log output goes to another disk, which does not hang.
    let data = cluster.data_of(1);
    let copied = Command::new("cp").arg("-r").arg(&data).arg(mounted.join("data")).status();
    assert!(copied.expect("it runs").success());
    fs::remove_dir_all(&data).expect("removed");
    symlink(mounted.join("data"), &data).expect("made");
    cluster.restart(1).expect("started again");
    cluster.leader(WAIT_TIMEOUT).await.expect("it leads");
    let before_freeze = put_large_batch(&cluster, WAIT_TIMEOUT).await;
    assert_eq!(
        before_freeze.iter().filter(|response| response.status == StatusCode::OK).count(),
        40
    );

    let frozen = Frozen::new(mounted);
    // These writes need new segment files, and the driver must not block on creating them.
    let during_freeze = put_large_batch(&cluster, ATTEMPT_TIMEOUT).await;
    assert!(during_freeze.iter().any(ClientResponse::is_retryable), "{during_freeze:?}");
    wait_for_disk_state(&cluster, DiskState::Stalled).await;
    let live = cluster
        .send(1, &ClientRequest::get("/health/live"), WAIT_TIMEOUT)
        .await
        .expect("an answer");
    assert_eq!(live.status, StatusCode::OK);
    assert_ne!(put_small(&cluster, 2).await.status, StatusCode::OK);
    drop(frozen);

    wait_for_disk_state(&cluster, DiskState::Ok).await;
    cluster.leader(WAIT_TIMEOUT).await.expect("it leads again");
    assert_eq!(put_small(&cluster, 3).await.status, StatusCode::OK);
    println!("hung, and recovered");
}

#[test]
#[ignore = "needs root and loop devices; run `cargo xtask ignored`"]
fn hanging_disk_is_reported_then_recovers() {
    const NAME: &str = "disk_faults::hanging_disk_is_reported_then_recovers";
    if let Some(mounted) = std::env::var_os(MOUNT_POINT) {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        return runtime.expect("a runtime").block_on(hang_and_recover(Path::new(&mounted)));
    }
    let dir = tempfile::tempdir().expect("a folder");
    let (image, mounted) = (dir.path().join("image"), dir.path().join("mounted"));
    fs::create_dir(&mounted).expect("made");
    File::create(&image).and_then(|file| file.set_len(512 << 20)).expect("made");
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, "sh"]).args([&image, &mounted]);
        command
    };
    let mount = "mount -o loop \"$1\" \"$2\"";
    let freeze = "fsfreeze --freeze \"$2\" && fsfreeze --unfreeze \"$2\"";
    let probe = unshare(&format!("mkfs.ext4 -q \"$1\" && {mount} && {freeze}")).output();
    let is_possible = probe.as_ref().is_ok_and(|output| output.status.success());
    assert!(is_possible, "NOT RUN: a file system can't be frozen: {probe:?}");
    let output = unshare(&format!("{mount} && shift 2 && exec \"$@\""))
        .arg(std::env::current_exe().expect("this test"))
        .args(["--exact", NAME, "--nocapture", "--include-ignored"])
        .env(MOUNT_POINT, &mounted)
        .output()
        .expect("it ran before");
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {text}{errors}", output.status);
    assert!(text.contains("hung, and recovered"), "{text}{errors}");
}
