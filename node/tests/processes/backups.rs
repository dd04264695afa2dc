//! Backup and restore with real processes: a cluster restored from a backup taken under load has
//! the same data, and corrupt or mismatched backups are rejected.

use crate::support::{Clients, Run, TestCluster, assert_contains, poll};
use holm::config::Start;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;

pub(crate) const ALL_CONFIGS: &str =
    "--config node1/holm.toml --config node2/holm.toml --config node3/holm.toml";

#[test]
fn backup_under_load_restores_all_writes() {
    let mut cluster = TestCluster::start(3, "snapshot_entries = 50");
    let clients = Clients::start(&cluster);
    (0..20).for_each(|number| cluster.put(1, &format!("key-{number}"), format!("value {number}")));
    let follower = cluster.leader() % 3 + 1;
    cluster.wait_for_status(follower, |status| status.snapshot > 0);
    let before = clients.acknowledged();
    cluster.holm(follower, "backup file").ok_without_warning();
    let started = clients.acknowledged() + i64::try_from(Clients::COUNT).unwrap();
    clients.stop();
    let summary = cluster.holm(1, "inspect backup file").ok();
    assert!(summary.starts_with("cluster local up to index "), "{summary}");

    let incarnations = [1, 2, 3].map(|id| (id, cluster.status(id).incarnation));
    (1..=3).for_each(|id| cluster.wipe(id));
    let restored = cluster.holm(1, &format!("restore file {ALL_CONFIGS}")).ok();
    assert_contains(&restored, "of members 1, 2, 3");
    cluster.launch_all(Start::Join);
    let hits = cluster.hits(1);
    assert!((before..=started).contains(&hits), "{before} to {started}: {hits}");
    for number in 0..20 {
        assert_eq!(cluster.get(1, &format!("key-{number}")).body, format!("value {number}"));
    }
    for (id, old) in incarnations {
        assert_ne!(cluster.status(id).incarnation, old, "member {id}");
    }
    let retried = cluster.json(1, &Clients::increment(0, 0))["value"].as_i64().unwrap();
    assert!(retried <= before, "a retry gets its first response");
    assert_eq!(cluster.add(1, 1), hits + 1);
}

#[test]
fn restore_on_each_machine_forms_one_cluster() {
    let mut cluster = TestCluster::start(3, "");
    back_up(&cluster);
    cluster.add(1, 100);
    cluster.kill_all();

    // Staging names the file's fingerprint, and the members that a smaller topology omits.
    let summary = cluster.holm(1, "inspect backup good").ok();
    let fingerprint = summary.lines().find(|line| line.starts_with("fingerprint ")).unwrap();
    let smaller = TestCluster::new(2, "");
    fs::copy(cluster.path("good"), smaller.path("good")).unwrap();
    let staged = smaller.holm(1, "restore good --stage --config node1/holm.toml").run();
    assert_contains(&staged.stdout, fingerprint);
    assert_contains(&staged.stderr, "lacks members of the backup: 3.");

    let command = |id| format!("restore good --stage --config node{id}/holm.toml");
    cluster.holm(1, &command(1)).fails(1, "the storage of member 1 is not empty");
    for id in 1..=3 {
        cluster.wipe(id);
        assert_contains(&cluster.holm(id, &command(id)).ok(), "once members 1, 2, 3 run");
    }
    cluster.launch_all(Start::Join);
    assert_eq!([1, 2, 3].map(|id| cluster.add(id, 1)), [6, 7, 8]);

    // An init container repeats the command before each start.
    cluster.kill_all();
    for id in 1..=3 {
        cluster.holm(id, &command(id)).fails(1, "was already restored from this backup");
        cluster.holm(id, &command(id)).arg("--skip-if-restored").ok();
    }
    cluster.launch_all(Start::Join);
    assert_eq!(cluster.hits(1), 8);
}

/// Returns whether a member's storage contains nothing except the lock file.
fn is_empty(cluster: &TestCluster, id: u64) -> bool {
    cluster.files_of(id).unwrap_or_default().iter().all(|(name, _)| name == "lock")
}

/// Writes the backup `good`. Returns invalid variants of it, each with its expected error.
fn back_up(cluster: &TestCluster) -> [(Vec<u8>, &'static str); 3] {
    cluster.add(1, 5);
    cluster.holm(1, "backup good").ok();
    let bytes = fs::read(cluster.path("good")).unwrap();
    let mut altered = bytes.clone();
    altered[bytes.len() / 2] ^= 1;
    [
        (bytes[..bytes.len() - 1].into(), "it was truncated or extended"),
        (altered, "the backup was altered"),
        (b"an unrelated document".into(), "not a Holm backup"),
    ]
}

#[test]
fn invalid_restore_changes_nothing() {
    let mut cluster = TestCluster::start(3, "");
    let invalid_backups = back_up(&cluster);
    cluster.holm(1, "backup good").fails(1, "already exists");

    let mut restore = cluster.holm(1, &format!("restore good {ALL_CONFIGS}"));
    restore.fails(1, "in use");
    cluster.kill_all();
    restore.fails(1, "the storage of member 1 is not empty");
    (1..=2).for_each(|id| cluster.wipe(id));
    restore.fails(1, "the storage of member 3 is not empty");
    assert!(is_empty(&cluster, 1) && is_empty(&cluster, 2));
    cluster.wipe(3);

    let assert_refused = |arguments: &str, expected: &str| {
        cluster.holm(1, &format!("restore {ALL_CONFIGS} {arguments}")).fails(1, expected);
        assert!((1..=3).all(|id| is_empty(&cluster, id)), "after {expected}");
    };
    for (bytes, expected) in invalid_backups {
        fs::write(cluster.path("invalid"), bytes).unwrap();
        assert_refused("invalid", expected);
    }
    assert_refused("nothing", "cannot be read");
    assert_refused("good --of lagoon", "is of cluster \"local\", not of \"lagoon\"");
    assert_refused("good --config node2/holm.toml", "in use");
    cluster.holm(1, "restore good --config nowhere.toml").fails(2, "cannot be read");

    // The same command on the other machines would create two more clusters.
    cluster.holm(2, "restore good --config node2/holm.toml").fails(1, "also has members 1, 3");
    assert!(is_empty(&cluster, 2));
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

#[test]
fn failed_backup_download_leaves_no_file() {
    let cluster = TestCluster::start(1, "");
    fs::create_dir(cluster.path("out")).unwrap();
    let file_count = || fs::read_dir(cluster.path("out")).unwrap().count();
    let download =
        |bodies| cluster.holm(1, &format!("backup out/file --endpoint {}", serve_bodies(bodies)));
    for (bytes, expected) in back_up(&cluster) {
        download(vec![(bytes, 0)]).fails(1, expected);
        assert_eq!(file_count(), 0, "{expected}");
    }
    // The download is interrupted once, and starts again.
    let good = fs::read(cluster.path("good")).unwrap();
    download(vec![(good[..good.len() - 7].into(), 7), (good, 0)]).ok();
    assert_eq!(file_count(), 1);
    cluster.holm(1, "inspect backup out/file").ok();
}

#[test]
fn backup_streamed_or_interrupted_leaves_no_file() {
    let cluster = TestCluster::start(1, "");
    let piped = fs::File::create(cluster.path("piped")).unwrap();
    let count_files = || fs::read_dir(cluster.directory()).unwrap().count();
    let before = count_files();
    cluster.holm(1, "backup -").stdout(piped).ok_without_warning();
    cluster.holm(1, "inspect backup piped").ok();
    cluster.pause(1).unwrap();
    let mut backup = cluster.holm(1, "backup file").background();
    poll(count_files, |count| *count > before);
    kill_process(Pid::from_child(&backup.0), Signal::TERM).unwrap();
    assert_eq!((backup.wait_for_signal(), count_files()), (Some(Signal::TERM), before));
}
