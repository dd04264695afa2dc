//! Backup and restore with real processes: a cluster restored from a backup taken under load has
//! the same data, and corrupt or mismatched backups are rejected.

use axum::http::StatusCode;
use holm::server::client::{Client, ClientRequest, Endpoint};
use holm::server::cluster::Cluster;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

const PROGRAM: &str = env!("CARGO_BIN_EXE_holm");
/// The timeout for an event that must eventually happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const CLIENTS: u64 = 8;

fn holm(args: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("HOLM_")) {
            command.env_remove(name);
        }
    }
    command.args(args).output().expect("it ran")
}

fn output_text(output: &Output) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    format!("{}{}", text(&output.stdout), text(&output.stderr))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

pub(crate) async fn request_value(cluster: &Cluster, request: &ClientRequest) -> i64 {
    let all = cluster.endpoints();
    let response = cluster.client().send_with_retries(&all, request, WAIT_TIMEOUT).await.unwrap();
    assert_eq!(response.status, StatusCode::OK, "{response:?}");
    response.json::<serde_json::Value>().unwrap()["value"].as_i64().unwrap_or_default()
}

/// Runs a client that increments a counter until `stop_flag` is set, and counts the acknowledged
/// increments.
pub(crate) async fn run_increments(
    endpoints: Vec<Endpoint>,
    name: u64,
    stop_flag: Arc<AtomicBool>,
    acknowledged: Arc<watch::Sender<i64>>,
) {
    let client = Client::new();
    for number in 0.. {
        if stop_flag.load(Ordering::Relaxed) {
            return;
        }
        let request = ClientRequest::add("hits", 1, Some(format!("client-{name}-{number}")));
        let response = client.send_with_retries(&endpoints, &request, WAIT_TIMEOUT).await.unwrap();
        assert_eq!(response.status, StatusCode::OK, "{response:?}");
        acknowledged.send_modify(|acknowledged| *acknowledged += 1);
    }
}

/// Returns the `--config` arguments for these members.
fn configs(cluster: &Cluster, ids: &[u64]) -> Vec<String> {
    let config = |id: &u64| cluster.directory().join(format!("node{id}")).join("holm.toml");
    ids.iter().flat_map(|id| ["--config".into(), text(&config(id)).to_owned()]).collect()
}

fn restore(file: &Path, extra_args: &[String]) -> Output {
    let extra_args: Vec<&str> = extra_args.iter().map(String::as_str).collect();
    holm(&[&["restore", text(file)][..], &extra_args].concat())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_under_load_restores_all_writes() {
    let settings = "snapshot_entries = 500";
    let mut cluster = Cluster::start(Path::new(PROGRAM), 3, settings, WAIT_TIMEOUT).await.unwrap();
    for number in 0..50 {
        let put = ClientRequest::put(&format!("key-{number}"), format!("value {number}"), None);
        request_value(&cluster, &put).await;
    }
    let stop_flag = Arc::new(AtomicBool::new(false));
    let acknowledged = Arc::new(watch::Sender::new(0));
    let mut progress = acknowledged.subscribe();
    let start = |name| {
        tokio::spawn(run_increments(
            cluster.endpoints(),
            name,
            stop_flag.clone(),
            acknowledged.clone(),
        ))
    };
    let clients: Vec<JoinHandle<()>> = (0..CLIENTS).map(start).collect();
    progress.wait_for(|acknowledged| *acknowledged >= 1_000).await.unwrap();

    // Take the backup from a follower while the clients keep writing.
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = cluster.endpoint(leader % 3 + 1).to_string();
    let file = cluster.directory().join("harbour.backup");
    let before = *progress.borrow();
    let args = ["backup", text(&file), "--endpoint", &follower].map(String::from);
    let backup_output =
        tokio::task::spawn_blocking(move || holm(&args.each_ref().map(|word| &word[..])));
    let backup_output = backup_output.await.unwrap();
    assert!(backup_output.status.success(), "{}", output_text(&backup_output));
    assert!(backup_output.stderr.is_empty(), "a progress bar: {}", output_text(&backup_output));
    let started_increments = *progress.borrow() + i64::try_from(CLIENTS).unwrap();
    progress
        .wait_for(|acknowledged| *acknowledged >= before + 500)
        .await
        .expect("the clients keep writing");
    stop_flag.store(true, Ordering::Relaxed);
    for client in clients {
        client.await.unwrap();
    }
    let summary = output_text(&holm(&["inspect", "backup", text(&file)]));
    assert!(summary.starts_with("cluster local up to index "), "{summary}");

    // Delete everything except the configurations and the backup.
    let ids = [1, 2, 3];
    let mut old = Vec::new();
    for id in ids {
        old.push(cluster.status(id).await.unwrap().incarnation);
        cluster.kill(id).unwrap();
        fs::remove_dir_all(cluster.data_of(id)).unwrap();
    }
    let restored = restore(&file, &configs(&cluster, &ids));
    assert!(restored.status.success(), "{}", output_text(&restored));
    assert_output_contains(&restored, "of members 1, 2, 3");
    for id in ids {
        cluster.restart(id).unwrap();
    }
    let hits = request_value(&cluster, &ClientRequest::get("/v1/counters/hits")).await;
    assert!(
        (before..=started_increments).contains(&hits),
        "{before} to {started_increments}: {hits}"
    );
    assert_has_initial_keys(&cluster).await;
    for (id, old) in ids.into_iter().zip(old) {
        assert_ne!(cluster.status(id).await.unwrap().incarnation, old, "member {id} is another");
    }
    // Idempotency keys from before the backup are still cached, and new increments add to the old
    // value.
    let retry = ClientRequest::add("hits", 1, Some("client-0-0".into()));
    assert!(request_value(&cluster, &retry).await <= before, "its first answer");
    assert_eq!(
        request_value(&cluster, &ClientRequest::add("hits", 1, Some("new".into()))).await,
        hits + 1
    );
}

/// Asserts that a command printed `expected`.
fn assert_output_contains(output: &std::process::Output, expected: &str) {
    assert!(output_text(output).contains(expected), "{expected}: {}", output_text(output));
}

/// Asserts that the cluster has the keys that `backup_under_load_restores_all_writes` wrote.
async fn assert_has_initial_keys(cluster: &Cluster) {
    for number in 0..50 {
        let get = ClientRequest::get(format!("/v1/kv/key-{number}"));
        let endpoints = cluster.endpoints();
        let response = cluster.client().send_with_retries(&endpoints, &get, WAIT_TIMEOUT).await;
        assert_eq!(response.unwrap().body, format!("value {number}"));
    }
}

/// Returns whether a member's storage contains nothing except the lock file.
fn is_empty(cluster: &Cluster, id: u64) -> bool {
    let files = cluster.files_of(id).unwrap_or_default();
    files.iter().all(|(name, _)| name == "lock")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_restore_changes_nothing() {
    let mut cluster = Cluster::start(Path::new(PROGRAM), 3, "", WAIT_TIMEOUT).await.unwrap();
    request_value(&cluster, &ClientRequest::add("hits", 5, None)).await;
    let good = cluster.directory().join("good");
    let backup_output =
        holm(&["backup", text(&good), "--endpoint", &cluster.endpoint(1).to_string()]);
    assert!(backup_output.status.success(), "{}", output_text(&backup_output));
    let again = holm(&["backup", text(&good), "--endpoint", &cluster.endpoint(1).to_string()]);
    assert_output_contains(&again, "already exists");
    let all = configs(&cluster, &[1, 2, 3]);

    // Restoring fails for a running member, and for a stopped member whose storage is not empty.
    let while_running = restore(&good, &all);
    assert!(
        !while_running.status.success() && output_text(&while_running).contains("use"),
        "{}",
        output_text(&while_running)
    );
    for id in [1, 2, 3] {
        cluster.kill(id).unwrap();
    }
    let full = restore(&good, &all);
    assert_output_contains(&full, "the storage of member 1 is not empty");
    for id in [1, 2] {
        fs::remove_dir_all(cluster.data_of(id)).unwrap();
    }
    let full = restore(&good, &all);
    assert_output_contains(&full, "the storage of member 3 is not empty");
    assert!(is_empty(&cluster, 1) && is_empty(&cluster, 2));
    fs::remove_dir_all(cluster.data_of(3)).unwrap();

    let bytes = fs::read(&good).unwrap();
    let variant = |name: &str, bytes: &[u8]| -> PathBuf {
        let path = cluster.directory().join(name);
        fs::write(&path, bytes).unwrap();
        path
    };
    let mut altered = bytes.clone();
    let middle = bytes.len() / 2;
    altered[middle] ^= 1;
    let to_strings = |args: &[&str]| args.iter().map(ToString::to_string).collect::<Vec<_>>();
    let of_other = [to_strings(&["--of", "lagoon"]), all.clone()].concat();
    let twice = [all.clone(), configs(&cluster, &[2])].concat();
    let missing = to_strings(&["--config", "nowhere.toml"]);
    for (file, extra_args, expected) in [
        (variant("cut", &bytes[..bytes.len() - 1]), &all, "it was truncated or extended"),
        (variant("altered", &altered), &all, "the backup was altered"),
        (variant("text", b"an unrelated document"), &all, "not a Holm backup"),
        (cluster.directory().join("nothing"), &all, "cannot be read"),
        (good.clone(), &of_other, "is of cluster \"local\", not of \"lagoon\""),
        (good.clone(), &twice, "in use"),
    ] {
        let refused = restore(&file, extra_args);
        assert_eq!(refused.status.code(), Some(1), "{}", output_text(&refused));
        assert!(output_text(&refused).contains(expected), "{expected}: {}", output_text(&refused));
        for id in [1, 2, 3] {
            assert!(is_empty(&cluster, id), "member {id} after {expected}");
        }
    }
    let refused = restore(&good, &missing);
    assert_eq!(refused.status.code(), Some(2), "{}", output_text(&refused));
    // If only some members are restored, the output lists the others.
    let partial = restore(&good, &configs(&cluster, &[2]));
    assert_output_contains(&partial, "add them once the cluster is running: 1, 3");
    cluster.restart(2).unwrap();
    let two = [cluster.endpoint(2).clone()];
    let read = ClientRequest::get("/v1/counters/hits");
    let response = cluster.client().send_with_retries(&two, &read, WAIT_TIMEOUT).await.unwrap();
    assert_eq!(response.json::<serde_json::Value>().unwrap()["value"], 5);
}

/// Starts a mock server that responds to each request with the next body. The `Content-Length`
/// header overstates each body by the paired number of bytes. Returns the server's address.
fn serve_bodies(bodies: Vec<(Vec<u8>, usize)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for (body, missing) in bodies {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 4096];
            let _ = stream.read(&mut request).unwrap();
            let length = body.len() + missing;
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
            // The client may have closed the connection.
            let _ = stream.write_all(&[head.as_bytes(), &body].concat());
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_backup_download_leaves_no_file() {
    let cluster = Cluster::start(Path::new(PROGRAM), 1, "", WAIT_TIMEOUT).await.unwrap();
    request_value(&cluster, &ClientRequest::add("hits", 5, None)).await;
    let dir = tempfile::tempdir().unwrap();
    let (first, file) = (dir.path().join("first"), dir.path().join("second"));
    let backup_output =
        holm(&["backup", text(&first), "--endpoint", &cluster.endpoint(1).to_string()]);
    assert!(backup_output.status.success(), "{}", output_text(&backup_output));
    let whole = fs::read(&first).unwrap();
    fs::remove_file(&first).unwrap();
    let mut altered = whole.clone();
    altered[whole.len() / 2] ^= 1;
    let cut = whole[..whole.len() - 7].to_vec();
    let letter = b"an unrelated document".to_vec();
    let address =
        serve_bodies(vec![(cut.clone(), 0), (altered, 0), (letter, 0), (cut, 7), (whole, 0)]);
    for expected in ["it was truncated or extended", "was altered", "not a Holm backup"] {
        let backup_output = holm(&["backup", text(&file), "--endpoint", &address]);
        assert_eq!(backup_output.status.code(), Some(1), "{}", output_text(&backup_output));
        assert!(
            output_text(&backup_output).contains(expected),
            "{expected}: {}",
            output_text(&backup_output)
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{expected}");
    }
    // The download is interrupted once, and starts again.
    let backup_output = holm(&["backup", text(&file), "--endpoint", &address]);
    assert!(backup_output.status.success(), "{}", output_text(&backup_output));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    assert!(holm(&["inspect", "backup", text(&file)]).status.success());
}
