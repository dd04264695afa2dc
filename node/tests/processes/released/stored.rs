//! The stored cluster and the backup of each release, in `golden/released`: the folders of three
//! members as the released `holm init` and `holm serve` left them, with long files compressed.

use super::{RELEASES, Release, TODAY, check_kept, extended, used};
use crate::looking::STUCK;
use holm::server::client::{Ask, Client, Endpoint};
use holm::server::cluster::free_ports;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The addresses of the members are in the log, so only one test at a time can use them: the one
/// that listens here.
const TURN: &str = "127.83.17.100:17601";
const ADDRESSES: [&str; 3] = ["127.83.17.1:17601", "127.83.17.2:17601", "127.83.17.3:17601"];
const FLAGS: [&str; 4] = ["--segment-bytes", "8388608", "--snapshot-entries", "100"];
/// The longest file that is not compressed, in bytes.
const PLAIN_BYTES_MAX: u64 = 64 * 1024;

struct Members {
    running: Vec<Child>,
    endpoints: Vec<Endpoint>,
    client: Client,
    folder: TempDir,
    _turn: TcpListener,
}

async fn turn() -> TcpListener {
    let start = Instant::now();
    loop {
        match TcpListener::bind(TURN) {
            Ok(turn) => return turn,
            Err(error) => assert!(start.elapsed() < STUCK, "{TURN} stays taken: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Runs `holm` without the caller's `HOLM_` variables.
pub(super) fn holm(program: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("HOLM_")) {
            command.env_remove(name);
        }
    }
    command.args(words).env("HOLM_LOG", "error");
    command
}

/// Returns the output of a command that must succeed.
pub(super) fn succeeds(mut command: Command) -> String {
    let output = command.output().expect("it ran");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {told}");
    String::from_utf8(output.stdout).expect("text").trim_end().to_owned()
}

/// A file's name, and what is in it.
type Named = (String, Vec<u8>);

/// Copies a folder; `copied` converts each file.
fn copy(from: &Path, to: &Path, copied: &dyn Fn(&str, Vec<u8>) -> Named) {
    DirBuilder::new().recursive(true).mode(0o700).create(to).expect("made");
    for entry in fs::read_dir(from).expect("readable") {
        let path = entry.expect("readable").path();
        let name = path.file_name().and_then(|name| name.to_str()).expect("text");
        if path.is_dir() {
            copy(&path, &to.join(name), copied);
        } else {
            let (name, bytes) = copied(name, fs::read(&path).expect("readable"));
            let file = File::options().write(true).create_new(true).mode(0o600).open(to.join(name));
            file.and_then(|mut file| file.write_all(&bytes)).expect("written");
        }
    }
}

fn packed(name: &str, bytes: Vec<u8>) -> Named {
    if bytes.len() as u64 <= PLAIN_BYTES_MAX {
        return (name.into(), bytes);
    }
    (format!("{name}.zst"), zstd::encode_all(&bytes[..], 19).expect("packed"))
}

fn unpacked(name: &str, bytes: Vec<u8>) -> Named {
    match name.strip_suffix(".zst") {
        Some(name) => (name.into(), zstd::decode_all(&bytes[..]).expect("whole")),
        None => (name.into(), bytes),
    }
}

impl Members {
    async fn new() -> Self {
        let http = free_ports(ADDRESSES.len()).expect("free ports").into_iter();
        let http = http.map(|port| Endpoint::parse(&format!("127.0.0.1:{port}")).expect("sound"));
        Self {
            running: Vec::new(),
            endpoints: http.collect(),
            client: Client::new(),
            folder: tempfile::tempdir().expect("a folder"),
            _turn: turn().await,
        }
    }

    fn start(&mut self, program: &Path, more: &[&str]) {
        for (at, endpoint) in (1..).zip(&self.endpoints) {
            let config = self.folder.path().join(format!("cluster/node{at}/holm.toml"));
            let http = endpoint.to_string().replace("http://", "");
            let mut command = holm(program, &["serve", "--http", &http, "--stop-with-stdin"]);
            command.args(FLAGS).args(more).arg("--config").arg(config).stdin(Stdio::piped());
            self.running.push(command.spawn().expect("it starts"));
        }
    }

    /// Stops them cleanly.
    fn stop(&mut self) {
        self.running.iter_mut().for_each(|member| drop(member.stdin.take()));
        for mut member in self.running.drain(..) {
            assert!(member.wait().expect("it ended").success());
        }
    }

    /// Writes the stored cluster with the release's binary, or with this build if it is the
    /// release.
    async fn keep(&mut self, release: &Release) {
        let program = release.binary().unwrap_or(TODAY.into());
        let cluster = self.folder.path().join("cluster");
        let mut init = holm(&program, &["init", "--cluster", "kept", "--dir"]);
        init.arg(&cluster).args(ADDRESSES.iter().flat_map(|address| ["--address", address]));
        succeeds(init);
        self.start(&program, &["--bootstrap"]);
        used::fill(&self.client, &self.endpoints).await;
        if release.is_extended() {
            let files = cluster.join("courier");
            extended::fill(&program, &files, &self.client, &self.endpoints).await;
        }
        let backup = self.folder.path().join("cluster.backup");
        let mut command = holm(&program, &["backup", "--endpoint", &self.endpoints[0].to_string()]);
        command.arg(&backup);
        succeeds(command);
        self.stop();
        for id in 1..=ADDRESSES.len() {
            fs::remove_file(cluster.join(format!("node{id}/data/lock"))).expect("removed");
        }
        let _ = fs::remove_dir_all(release.golden("cluster"));
        copy(&cluster, &release.golden("cluster"), &packed);
        fs::copy(&backup, release.golden("cluster.backup")).expect("kept");
        fs::remove_dir_all(&cluster).expect("removed");
    }

    /// Checks that the members have all that the release stored.
    async fn check(&self, release: &Release) {
        used::check(&self.client, &self.endpoints).await;
        if release.is_extended() {
            let files = self.folder.path().join("cluster/courier");
            extended::check(&files, &self.endpoints);
        }
    }

    /// The names of all metrics.
    async fn metrics(&self) -> BTreeSet<String> {
        let asked = Ask::get("/metrics");
        let answer = self.client.ask_until_answered(&self.endpoints, &asked, STUCK).await.unwrap();
        let text = String::from_utf8(answer.body.to_vec()).expect("text");
        let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        types.filter_map(|line| line.split(' ').next()).map(String::from).collect()
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for member in &mut self.running {
            // Nothing can be done if this fails.
            let _ = member.kill().and_then(|()| member.wait());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_releases_stored_cluster_opens_with_all_that_it_held() {
    let mut metrics = BTreeSet::new();
    for release in &RELEASES {
        println!("release {}", release.0);
        let mut members = Members::new().await;
        if release.is_being_recorded() {
            members.keep(release).await;
        }
        copy(&release.golden("cluster"), &members.folder.path().join("cluster"), &unpacked);
        members.start(Path::new(TODAY), &[]);
        members.check(release).await;
        // Some metrics exist only once a feature is used.
        metrics.extend(members.metrics().await);
        members.stop();
    }
    check_kept("metrics.txt", &metrics);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_releases_backup_is_restored_with_all_that_it_held() {
    for release in &RELEASES {
        println!("release {}", release.0);
        let mut members = Members::new().await;
        let cluster = members.folder.path().join("cluster");
        copy(&release.golden("cluster"), &cluster, &unpacked);
        let mut restore = holm(Path::new(TODAY), &["restore"]);
        restore.arg(release.golden("cluster.backup"));
        for id in 1..=ADDRESSES.len() {
            let member = cluster.join(format!("node{id}"));
            fs::remove_dir_all(member.join("data")).expect("removed");
            restore.arg("--config").arg(member.join("holm.toml"));
        }
        succeeds(restore);
        members.start(Path::new(TODAY), &[]);
        members.check(release).await;
        members.stop();
    }
}
