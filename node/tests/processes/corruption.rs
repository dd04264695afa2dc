//! Real processes whose files are corrupted or rolled back to an older copy. No acknowledged write
//! is lost silently, and no member serves reads from a diverged history.

use crate::checking::check;
use crate::recovery::{add, output_text, recover};
use holm::server::client::ClientRequest;
use holm::server::cluster::Cluster;
use holm::status::{Role, Status};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const PROGRAM: &str = env!("CARGO_BIN_EXE_holm");
/// The timeout for an event that must eventually happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

async fn start(members: usize, snapshot_entries: u64) -> Cluster {
    let settings = format!("segment_bytes = 8388608\nsnapshot_entries = {snapshot_entries}");
    Cluster::start(Path::new(PROGRAM), members, &settings, WAIT_TIMEOUT).await.unwrap()
}

/// Returns the value written for key `number`, which the tests can locate in a segment file.
fn marker(number: u64) -> String {
    format!("value-{number:03}")
}

/// Writes a key for each number through member 1.
async fn write(cluster: &Cluster, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let (method, path) = (axum::http::Method::PUT, format!("/v1/kv/k{number}"));
        let put =
            ClientRequest { method, path, key: Some(marker(number)), body: marker(number).into() };
        let endpoint = [cluster.endpoint(1).clone()];
        let response =
            cluster.client().send_with_retries(&endpoint, &put, WAIT_TIMEOUT).await.unwrap();
        assert!(response.status.is_success(), "{response:?}");
    }
}

async fn assert_has(cluster: &Cluster, id: u64, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let (get, endpoint) =
            (ClientRequest::get(format!("/v1/kv/k{number}")), cluster.endpoint(id).clone());
        let response =
            cluster.client().send_with_retries(&[endpoint], &get, WAIT_TIMEOUT).await.unwrap();
        assert_eq!(response.body, marker(number), "member {id}");
    }
}

/// Sends one GET request and returns its status code and body.
async fn get(cluster: &Cluster, id: u64, path: &str) -> (u16, String) {
    let response =
        cluster.send(id, &ClientRequest::get(path.to_owned()), WAIT_TIMEOUT).await.unwrap();
    (response.status.as_u16(), String::from_utf8_lossy(&response.body).into_owned())
}

/// Sends a GET request that is expected to time out, with a short timeout. Returns its status code.
async fn get_with_short_timeout(cluster: &Cluster, id: u64, path: &str) -> u16 {
    let (request, timeout_after) = (ClientRequest::get(path.to_owned()), Duration::from_secs(2));
    cluster.send(id, &request, timeout_after).await.unwrap().status.as_u16()
}

/// Waits until a condition holds.
async fn wait_until(description: &str, condition: impl AsyncFn() -> bool) {
    let start_time = Instant::now();
    while !condition().await {
        assert!(start_time.elapsed() < WAIT_TIMEOUT, "it never happens: {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn wait_for_status(cluster: &Cluster, id: u64, condition: impl Fn(&Status) -> bool) {
    let description = format!("the expected status of member {id}");
    wait_until(&description, async || {
        cluster.status(id).await.is_some_and(|status| condition(&status))
    })
    .await;
}

/// Returns the sorted paths of a member's files whose names start with `prefix`.
fn files(cluster: &Cluster, id: u64, prefix: &str) -> Vec<PathBuf> {
    let names = cluster.files_of(id).unwrap().into_iter().map(|(name, _)| name);
    let names = names.filter(|name| name.starts_with(prefix) && !name.ends_with(".new"));
    let mut paths: Vec<_> = names.map(|name| cluster.data_of(id).join(name)).collect();
    paths.sort();
    paths
}

/// Corrupts a member's only segment. `change` receives the file's bytes and the offset of the value
/// for key `number`.
fn corrupt(cluster: &Cluster, id: u64, number: u64, change: fn(&mut Vec<u8>, usize)) {
    let [path] = &files(cluster, id, "segment-")[..] else { panic!("the log is short") };
    let (mut bytes, marker) = (fs::read(path).unwrap(), marker(number));
    let offset = bytes.windows(marker.len()).position(|bytes| bytes == marker.as_bytes());
    change(&mut bytes, offset.expect("the value is in the log"));
    let changed = if bytes.is_empty() { fs::remove_file(path) } else { fs::write(path, bytes) };
    changed.unwrap();
}

#[expect(clippy::ptr_arg, reason = "other corruptions change the length")]
fn flip(bytes: &mut Vec<u8>, offset: usize) {
    bytes[offset] ^= 4;
}

fn config(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.directory().join(format!("node{id}/holm.toml"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_entries_block_stale_election() {
    let corruptions: [fn(&mut Vec<u8>, usize); 4] = [
        flip,
        |bytes, offset| bytes.truncate(offset),
        |bytes, offset| bytes[offset..].fill(0),
        |item, _| item.clear(),
    ];
    let mut cluster = start(3, 1_000).await;
    for (round, corruption) in (0..).zip(corruptions) {
        let (first, end) = (round * 5, round * 5 + 5);
        cluster.kill(2).unwrap();
        write(&cluster, first..end).await;
        cluster.kill(3).unwrap();
        cluster.kill(1).unwrap();
        corrupt(&cluster, 3, end - 1, corruption);
        let (code, report) = check(&config(&cluster, 3), &[]);
        assert!(code == Some(3) && report.contains("were durable and are lost"), "{report}");

        cluster.restart(3).unwrap();
        cluster.restart(2).unwrap();
        wait_for_status(&cluster, 3, |status| status.role() == Role::Repairing).await;
        assert_eq!(get(&cluster, 3, "/health/ready").await.0, 503);
        // Member 2 lacks the key, so a leader of members 2 and 3 would answer 404.
        let last = format!("/v1/kv/k{}", end - 1);
        wait_for_status(&cluster, 2, |_| true).await;
        assert_eq!(get_with_short_timeout(&cluster, 2, &last).await, 503, "round {round}");

        cluster.restart(1).unwrap();
        assert_has(&cluster, 3, 0..end).await;
        wait_for_status(&cluster, 3, |status| status.role() != Role::Repairing).await;
        assert_has(&cluster, 2, 0..end).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_follower_is_repaired_by_leader() {
    let mut cluster = start(3, 1_000).await;
    write(&cluster, 0..10).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let (follower, commit) = (leader % 3 + 1, cluster.status(leader).await.unwrap().commit);
    let has_all = |status: &Status| status.members.iter().all(|item| item.matched >= Some(commit));
    for id in 1..=3 {
        wait_for_status(&cluster, id, has_all).await;
    }
    cluster.kill(follower).unwrap();
    corrupt(&cluster, follower, 3, |bytes, offset| bytes.truncate(offset));
    cluster.restart(follower).unwrap();
    assert_has(&cluster, follower, 0..10).await;
    let metrics = get(&cluster, follower, "/metrics").await.1;
    assert!(metrics.contains("holm_corruptions_total{file=\"log\"} 1\n"), "{metrics}");
    assert_eq!(cluster.status(leader).await.unwrap().refused.get("older_copy"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_single_member_needs_recovery() {
    let mut cluster = start(1, 1_000).await;
    write(&cluster, 0..5).await;
    cluster.kill(1).unwrap();
    corrupt(&cluster, 1, 4, flip);
    let segment = || fs::read(&files(&cluster, 1, "segment-")[0]).unwrap();
    let before = segment();
    let mut serve = Command::new(PROGRAM);
    serve.args(["serve", "--http", "127.0.0.1:0", "--config"]).arg(config(&cluster, 1));
    let refused = serve.env("HOLM_LOG", "off").output().unwrap();
    let unconfirmed = recover(&cluster, 1, &["--members", "1"]);
    assert_eq!((refused.status.code(), unconfirmed.status.code()), (Some(3), Some(1)));
    assert!(
        output_text(&refused).contains("`holm recover --members 1`"),
        "{}",
        output_text(&refused)
    );
    for output in
        [output_text(&refused), output_text(&unconfirmed), check(&config(&cluster, 1), &[]).1]
    {
        assert!(output.contains("were durable and are lost"), "{output}");
    }
    assert!(segment() == before, "the log was changed without a confirmation");

    let accepted = recover(&cluster, 1, &["--members", "1", "--yes"]);
    assert!(accepted.status.success(), "{}", output_text(&accepted));
    cluster.restart(1).unwrap();
    assert_has(&cluster, 1, 0..4).await;
    assert_eq!(get(&cluster, 1, "/v1/kv/k4").await.0, 404);
    assert_eq!(get(&cluster, 1, "/v1/kv/k3?consistency=local").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repairing_member_serves_health() {
    let mut cluster = start(3, 20).await;
    write(&cluster, 0..10).await;
    assert_has(&cluster, 3, 0..10).await;
    cluster.kill(3).unwrap();
    // The other members compact the corrupt entry away, so that only a snapshot can replace it.
    write(&cluster, 10..70).await;
    for id in [1, 2] {
        wait_for_status(&cluster, id, |status| status.snapshot >= 40).await;
    }
    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();
    corrupt(&cluster, 3, 4, flip);
    cluster.restart(3).unwrap();
    wait_for_status(&cluster, 3, |status| status.role() == Role::Repairing).await;
    assert_eq!(get(&cluster, 3, "/health/live").await.0, 200);
    for path in ["/health/ready", "/v1/kv/k1"] {
        let (code, problem) = get(&cluster, 3, path).await;
        assert!(code == 503 && problem.contains("is repairing"), "{problem}");
    }
    // Member 3 has to vote before a leader can send it the snapshot.
    cluster.restart(1).unwrap();
    assert_has(&cluster, 3, 0..70).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lossless_corruption_is_repaired_locally() {
    let mut cluster = start(1, 20).await;
    write(&cluster, 0..25).await;
    wait_for_status(&cluster, 1, |status| status.snapshot >= 20).await;
    cluster.kill(1).unwrap();
    let flip_snapshot = |path: &PathBuf| {
        let mut bytes = fs::read(path).unwrap();
        flip(&mut bytes, 70);
        fs::write(path, bytes).unwrap();
    };
    // Corrupt the only snapshot, then an entry that the next snapshot covers, then the older of two
    // snapshots.
    for (round, file) in (1..).zip(["snapshot", "log", "snapshot"]) {
        match file {
            "log" => corrupt(&cluster, 1, 2, flip),
            _ => flip_snapshot(&files(&cluster, 1, "snapshot-")[0]),
        }
        let (code, report) = check(&config(&cluster, 1), &[]);
        let expected =
            if file == "log" { (3, "No entry is lost") } else { (0, "corrupt snapshot-") };
        assert!(code == Some(expected.0) && report.contains(expected.1), "{report}");
        cluster.restart(1).unwrap();
        assert_has(&cluster, 1, 0..25 * round).await;
        let metrics = get(&cluster, 1, "/metrics").await.1;
        assert!(metrics.contains(&format!("holm_corruptions_total{{file=\"{file}\"}} 1\n")));
        wait_until("a clean check", async || {
            check(&config(&cluster, 1), &[]).1.contains("files are intact")
        })
        .await;
        write(&cluster, 25 * round..25 * round + 25).await;
        wait_until("two snapshots", async || files(&cluster, 1, "snapshot-").len() == 2).await;
        cluster.kill(1).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_leader_snapshot_is_replaced() {
    let mut cluster = start(3, 20).await;
    cluster.kill(3).unwrap();
    write(&cluster, 0..45).await;
    for id in [1, 2] {
        wait_for_status(&cluster, id, |status| status.snapshot >= 40).await;
    }
    write(&cluster, 45..46).await;
    for id in [1, 2] {
        let path = files(&cluster, id, "snapshot-").pop().unwrap();
        let file = fs::File::options().write(true).open(path).unwrap();
        let offset = file.metadata().unwrap().len() - 8;
        std::os::unix::fs::FileExt::write_all_at(&file, b"corrupt!", offset).unwrap();
    }
    cluster.restart(3).unwrap();
    assert_has(&cluster, 3, 0..46).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_member_refuses_reads() {
    let mut cluster = start(3, 1_000).await;
    write(&cluster, 0..1).await;
    assert_has(&cluster, 2, 0..1).await;
    assert_has(&cluster, 3, 0..1).await;
    cluster.kill(2).unwrap();
    cluster.kill(3).unwrap();
    let copy: Vec<_> =
        files(&cluster, 3, "").into_iter().map(|item| (fs::read(&item), item)).collect();
    cluster.restart(3).unwrap();
    write(&cluster, 1..20).await;
    // Roll member 3 back to the copy, and let it elect a leader with member 2.
    cluster.kill(1).unwrap();
    cluster.kill(3).unwrap();
    files(&cluster, 3, "").into_iter().for_each(|path| fs::remove_file(path).unwrap());
    copy.into_iter().for_each(|(bytes, path)| fs::write(path, bytes.unwrap()).unwrap());
    cluster.restart(3).unwrap();
    cluster.restart(2).unwrap();
    add(&cluster, 2, 1).await;

    cluster.restart(1).unwrap();
    wait_for_status(&cluster, 1, |status| status.role() == Role::Diverged).await;
    assert_eq!(get_with_short_timeout(&cluster, 1, "/v1/kv/k5").await, 503);
    assert_eq!(get_with_short_timeout(&cluster, 1, "/v1/kv").await, 503);
    assert_eq!(get(&cluster, 1, "/v1/kv/k5?consistency=local").await, (200, marker(5)));
    assert_eq!(get(&cluster, 1, "/health/ready").await.0, 503);
    let mut status = Command::new(PROGRAM);
    status.args(["status", "--cluster", "--endpoint", &cluster.endpoint(2).to_string()]);
    let shown = output_text(&status.output().unwrap());
    assert!(shown.contains("member 1 has diverged"), "{shown}");
}
