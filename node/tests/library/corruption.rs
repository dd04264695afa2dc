//! Tests of members whose files are corrupted or rolled back to an older copy, as HTTP clients see
//! them. No acknowledged write is lost silently, and no member serves a diverged history.

use axum::body::{Body, to_bytes};
use axum::http::Request;
use holm::status::{Role, Status};
use holm::store::{Command, Store};
use holm_runtime::testing::{Cluster, Medium, copy_directory, wait_for_status};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use tower::ServiceExt;

/// Changes the bytes of a segment, given the offset of a value. An empty segment is deleted.
type Corruption = fn(&mut Vec<u8>, usize);

async fn start() -> Cluster<Store> {
    let cluster = Cluster::on(Medium::Files, 3);
    cluster
        .configure(|it| (it.segment_bytes, it.command_bytes_max) = (1 << 20, 1 << 10))
        .started()
        .await
}

/// Stops members without letting them send another message.
async fn crash(cluster: &Cluster<Store>, ids: &[u64]) {
    ids.iter().for_each(|id| cluster.network.kill(*id));
    cluster.stop(ids.iter().copied()).await;
}

/// Returns the value written for key `number`, which the tests can locate in a segment file.
fn marker(number: u64) -> String {
    format!("value-{number:03}")
}

async fn write(cluster: &Cluster<Store>, numbers: Range<u64>) {
    let leader = &cluster[cluster.leader().await];
    for number in numbers {
        let (key, value) = (number.to_string(), marker(number).into());
        let _ = leader.propose(Command::Put { key, value, expect: None }).await.unwrap();
    }
}

async fn assert_has(cluster: &Cluster<Store>, id: u64, numbers: Range<u64>) {
    for number in numbers {
        let read = move |store: &Store| Some(store.get(&number.to_string())?.value.to_vec());
        assert_eq!(cluster[id].read(read).await, Ok(Some(marker(number).into())), "member {id}");
    }
}

/// Returns the status and body of a response from the member's HTTP API.
async fn get(cluster: &Cluster<Store>, id: u64, path: &str) -> (u16, String) {
    let request = Request::get(path).header("host", "localhost").body(Body::empty()).unwrap();
    let admin = holm::admin::Admin::from_toml("auth = 'off'").unwrap();
    let response = admin.store_router(&cluster[id]).unwrap().oneshot(request).await.unwrap();
    let (status, body) = (response.status().as_u16(), to_bytes(response.into_body(), usize::MAX));
    (status, String::from_utf8(body.await.unwrap().into()).unwrap())
}

fn newest_file(cluster: &Cluster<Store>, id: u64, prefix: &str) -> PathBuf {
    let files = fs::read_dir(cluster.path(id, "log")).unwrap().map(Result::unwrap);
    let files = files.filter(|file| file.file_name().to_string_lossy().starts_with(prefix));
    files.map(|file| file.path()).max().expect(prefix)
}

fn corrupt(cluster: &Cluster<Store>, id: u64, number: u64, corruption: Corruption) {
    let (path, marker) = (newest_file(cluster, id, "segment-"), marker(number));
    let mut bytes = fs::read(&path).unwrap();
    let offset = bytes.windows(marker.len()).position(|bytes| bytes == marker.as_bytes());
    corruption(&mut bytes, offset.expect("the value is in the log"));
    if bytes.is_empty() { fs::remove_file(path) } else { fs::write(path, bytes) }.unwrap();
}

#[tokio::test(start_paused = true)]
async fn lost_entries_block_stale_election() {
    let corruptions: [Corruption; 4] = [
        |bytes, offset| bytes[offset] ^= 4,
        Vec::truncate,
        |bytes, offset| bytes[offset..].fill(0),
        |bytes, _| bytes.clear(),
    ];
    let mut cluster = start().await;
    for (end, corruption) in [5, 10, 15, 20].into_iter().zip(corruptions) {
        crash(&cluster, &[2]).await;
        write(&cluster, end - 5..end).await;
        crash(&cluster, &[1, 3]).await;
        corrupt(&cluster, 3, end - 1, corruption);

        wait_for_status(&cluster.open(3).await, |status| status.role() == Role::Repairing).await;
        cluster.open(2).await;
        assert_eq!(get(&cluster, 3, "/health/ready").await.0, 503);
        // Member 2 lacks the key, so a leader of members 2 and 3 would respond with 404.
        assert_eq!(get(&cluster, 2, &format!("/v1/kv/{}", end - 1)).await.0, 503, "{end} keys");

        cluster.open(1).await;
        assert_has(&cluster, 3, 0..end).await;
        wait_for_status(&cluster[3], |status| status.role() != Role::Repairing).await;
        assert_has(&cluster, 2, 0..end).await;
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_follower_is_repaired_by_leader() {
    let mut cluster = start().await;
    write(&cluster, 0..10).await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    let commit = cluster[leader].status_now().commit;
    let has_all = |status: &Status| status.members.iter().all(|it| it.matched >= Some(commit));
    for node in cluster.nodes() {
        wait_for_status(node, has_all).await;
    }
    crash(&cluster, &[follower]).await;
    corrupt(&cluster, follower, 3, Vec::truncate);
    cluster.open(follower).await;
    assert_has(&cluster, follower, 0..10).await;
    let metrics = get(&cluster, follower, "/metrics").await.1;
    assert!(metrics.contains("holm_corruptions_total{file=\"log\"} 1\n"), "{metrics}");
    assert_eq!(cluster[leader].status_now().refused.get("older_copy"), None);
}

#[tokio::test(start_paused = true)]
async fn corrupt_leader_snapshot_is_replaced() {
    let mut cluster = start().await;
    crash(&cluster, &[3]).await;
    write(&cluster, 0..10).await;
    for id in [1, 2] {
        cluster[id].snapshot().await.unwrap();
        let file = fs::File::options().write(true).open(newest_file(&cluster, id, "snapshot-"));
        file.and_then(|file| file.write_all_at(b"corrupt!", file.metadata()?.len() - 8)).unwrap();
    }
    write(&cluster, 10..11).await;
    wait_for_status(&cluster.open(3).await, |status| status.snapshot > 10).await;
    assert_has(&cluster, 3, 0..11).await;
}

#[tokio::test(start_paused = true)]
async fn diverged_member_refuses_reads() {
    let mut cluster = start().await;
    let [log, copy] = ["log", "copy"].map(|name| cluster.path(3, name));
    crash(&cluster, &[2, 3]).await;
    copy_directory(&log, &copy);
    cluster.open(3).await;
    write(&cluster, 0..20).await;
    // Roll member 3 back to the copy, and let it elect a leader with member 2.
    crash(&cluster, &[1, 3]).await;
    copy_directory(&copy, &log);
    cluster.open(2).await;
    cluster.open(3).await;
    write(&cluster, 20..21).await;

    wait_for_status(&cluster.open(1).await, |status| status.role() == Role::Diverged).await;
    for path in ["/v1/kv/5", "/v1/kv", "/health/ready"] {
        assert_eq!(get(&cluster, 1, path).await.0, 503, "{path}");
    }
    assert_eq!(get(&cluster, 1, "/v1/kv/5?consistency=local").await, (200, marker(5)));
    let views = get(&cluster, 2, "/v1/cluster").await.1;
    assert!(views.contains(r#""role":"diverged""#), "{views}");
}
