//! A real process on a hanging disk: it reports that, keeps answering, refuses writes, and accepts
//! them again once the disk works. The disk is an ext4 file system in a file, frozen with
//! `fsfreeze` so that writes hang. This needs root and loop devices.

use axum::http::{Method, StatusCode};
use holm::DiskState;
use holm::server::client::{Answer, Ask};
use holm::server::cluster::Cluster;
use std::fs::{self, File};
use std::future::poll_fn;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::task::Poll;
use std::time::{Duration, Instant};

/// The variable that tells the child process of this test where the disk is.
const CHILD: &str = "HANGING_DISK_TEST_CHILD";
/// How long to wait for something that has to happen.
const STUCK: Duration = Duration::from_secs(60);
/// How long one attempt may take.
const ATTEMPT: Duration = Duration::from_secs(10);

/// A frozen file system: writes hang until this is dropped.
struct Frozen(PathBuf);

impl Frozen {
    fn new(mounted: &Path) -> Self {
        let frozen = Self(mounted.to_owned());
        frozen.ask("--freeze");
        frozen
    }

    fn ask(&self, what: &str) {
        let status = Command::new("fsfreeze").arg(what).arg(&self.0).status().expect("it runs");
        assert!(status.success(), "{what}: {status}");
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.ask("--unfreeze");
    }
}

async fn put(cluster: &Cluster, number: u64) -> Answer {
    let path = format!("/v1/kv/{number}");
    let ask = Ask { method: Method::PUT, path, key: None, body: "value".into() };
    cluster.ask(1, &ask, ATTEMPT).await.expect("an answer")
}

/// Writes 40 MiB at once: more than half a segment of the log. Returns the answers.
async fn put_much(cluster: &Cluster, within: Duration) -> Vec<Answer> {
    let ask = |number| {
        let path = format!("/v1/kv/large-{number}");
        Ask { method: Method::PUT, path, key: None, body: vec![7; 1 << 20].into() }
    };
    let asks: Vec<Ask> = (0..40).map(ask).collect();
    let mut puts: Vec<_> = asks.iter().map(|ask| Box::pin(cluster.ask(1, ask, within))).collect();
    let mut answers = Vec::new();
    poll_fn(|context| {
        puts.retain_mut(|put| match put.as_mut().poll(context) {
            Poll::Ready(answer) => {
                answers.extend(answer.ok());
                false
            }
            Poll::Pending => true,
        });
        if puts.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    answers
}

async fn until(cluster: &Cluster, state: DiskState) {
    let start = Instant::now();
    while cluster.status(1).await.is_none_or(|status| status.disk.state != state) {
        assert!(start.elapsed() < STUCK, "not {state:?}");
    }
}

async fn hang_and_go_on(mounted: &Path) {
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    let mut cluster = Cluster::start(program, 1, "", STUCK).await.expect("started");
    cluster.kill(1).expect("killed");
    // The log of the process goes to another disk, which does not hang.
    let data = cluster.data_of(1);
    let copied = Command::new("cp").arg("-r").arg(&data).arg(mounted.join("data")).status();
    assert!(copied.expect("it runs").success());
    fs::remove_dir_all(&data).expect("removed");
    symlink(mounted.join("data"), &data).expect("made");
    cluster.restart(1).expect("started again");
    cluster.leader(STUCK).await.expect("it leads");
    let known = put_much(&cluster, STUCK).await;
    assert_eq!(known.iter().filter(|answer| answer.status == StatusCode::OK).count(), 40);

    let frozen = Frozen::new(mounted);
    // The segment ends meanwhile, and the member's own thread waits for nothing.
    let unknown = put_much(&cluster, ATTEMPT).await;
    assert!(unknown.iter().any(Answer::is_undecided), "{unknown:?}");
    until(&cluster, DiskState::Stalled).await;
    let live = cluster.ask(1, &Ask::get("/health/live"), STUCK).await.expect("an answer");
    assert_eq!(live.status, StatusCode::OK);
    assert_ne!(put(&cluster, 2).await.status, StatusCode::OK);
    drop(frozen);

    until(&cluster, DiskState::Ok).await;
    cluster.leader(STUCK).await.expect("it leads again");
    assert_eq!(put(&cluster, 3).await.status, StatusCode::OK);
    println!("hung, and went on");
}

#[test]
#[ignore = "needs root and loop devices; run `cargo xtask ignored`"]
fn a_process_on_a_disk_that_hangs_answers_and_goes_on_with_the_disk() {
    const NAME: &str =
        "hanging_disk::a_process_on_a_disk_that_hangs_answers_and_goes_on_with_the_disk";
    if let Some(mounted) = std::env::var_os(CHILD) {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        return runtime.expect("a runtime").block_on(hang_and_go_on(Path::new(&mounted)));
    }
    let folder = tempfile::tempdir().expect("a folder");
    let (image, mounted) = (folder.path().join("image"), folder.path().join("mounted"));
    fs::create_dir(&mounted).expect("made");
    File::create(&image).and_then(|file| file.set_len(512 << 20)).expect("made");
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, "sh"]).args([&image, &mounted]);
        command
    };
    let mount = "mount -o loop \"$1\" \"$2\"";
    let freeze = "fsfreeze --freeze \"$2\" && fsfreeze --unfreeze \"$2\"";
    let possible = unshare(&format!("mkfs.ext4 -q \"$1\" && {mount} && {freeze}")).output();
    let is_possible = possible.as_ref().is_ok_and(|output| output.status.success());
    assert!(is_possible, "NOT RUN: a file system can't be frozen: {possible:?}");
    let output = unshare(&format!("{mount} && shift 2 && exec \"$@\""))
        .arg(std::env::current_exe().expect("this test"))
        .args(["--exact", NAME, "--nocapture", "--include-ignored"])
        .env(CHILD, &mounted)
        .output()
        .expect("it ran before");
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {text}{errors}", output.status);
    assert!(text.contains("hung, and went on"), "{text}{errors}");
}
