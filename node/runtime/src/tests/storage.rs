//! The size limit of the store across members and restarts, `Node::snapshot`, and the memory
//! that large snapshots and backups need.

use crate::handle::NodeInternals;
use crate::storage::backup::NAMED_VERSION;
use crate::store::{Command, Store};
use crate::testing::{Cluster, Counter, wait_until};
use crate::{Backup, Error, ReadOptions};
use bytes::Bytes;
use std::time::Duration;

fn put(key: &str, bytes: usize) -> Command {
    Command::Put { key: key.into(), value: vec![1; bytes].into(), expect: None }
}

#[tokio::test(start_paused = true)]
async fn lowest_limit_binds_every_member() {
    let limit = |id| if id == 3 { 1_000 } else { 1 << 30 };
    let cluster =
        Cluster::new(3).with_options(move |id, it| it.store_bytes_max(limit(id))).started().await;
    wait_until(async || cluster[1].report().store.unwrap().limit_node == Some(3)).await;
    cluster[3].shutdown().await;
    let _ = cluster[1].client().propose(put("a", 900)).await.unwrap();
    let error = cluster[1].client().propose(put("b", 1)).await.unwrap_err();
    assert!(
        matches!(error, Error::StoreFull { bytes: 950, growth: 51, limit: 1_000, node: 3, .. }),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn store_above_limit_opens_and_shrinks() {
    let mut cluster = Cluster::<Store>::new(1);
    let node = cluster.open(1).await;
    for key in ["a", "b", "c"] {
        let _ = node.propose(put(key, 1_000)).await.unwrap();
    }
    node.shutdown().await;

    let node = cluster.builder(1).store_bytes_max(1_200).open(Store::default()).await.unwrap();
    // The member has not replayed its log yet, so its store looks empty.
    assert!(matches!(node.propose(put("d", 1)).await, Err(Error::StoreFull { bytes: 3_150, .. })));
    let _ = node.propose(put("a", 999)).await.unwrap();
    for key in ["b", "c"] {
        let _ = node.propose(Command::Delete { key: key.into(), expect: None }).await.unwrap();
    }
    let _ = node.propose(put("d", 1)).await.unwrap();
    let usage = node.report().store.unwrap();
    assert_eq!((usage.keys, usage.bytes), (2, 1_100));
}

#[tokio::test(start_paused = true)]
async fn snapshot_on_follower_includes_all_writes() {
    let cluster = Cluster::<Counter>::start(3).await;
    let written = cluster[1].propose(1).await.unwrap().index.0;
    let leader = cluster[1].status_now().leader;
    let follower = cluster.nodes().find(|node| Some(node.id()) != leader).unwrap();
    let report = follower.snapshot().await.unwrap();
    assert!(report.complete && report.index >= written + 2, "{report:?}");
    assert!(report.snapshot_bytes > 0 && report.disk_bytes_after > 0, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn snapshot_without_quorum_is_incomplete() {
    let cluster = Cluster::<Counter>::start(3).await;
    let written = cluster[1].propose(1).await.unwrap().index.0;
    tokio::join!(cluster[2].shutdown(), cluster[3].shutdown());
    let report =
        cluster[1].with_request_timeout(Duration::from_millis(20)).snapshot().await.unwrap();
    assert!(!report.complete && report.index >= written, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn long_names_exceed_first_scratch_space() {
    let mut cluster = Cluster::<Store>::new(1);
    let name = |number: u8| format!("{number:0>60000}").repeat(17);
    let node = cluster.open(1).await;
    for number in 0..17 {
        let _ = node.propose(Command::Add { name: name(number), by: 1 }).await.unwrap();
    }
    node.snapshot().await.unwrap();
    let usage = node.report().store.unwrap();
    node.shutdown().await;
    let node = cluster.open(1).await;
    assert_eq!(node.report().store.unwrap(), usage);
}

#[tokio::test(start_paused = true)]
async fn large_backup_streams_one_at_a_time() {
    let node = Cluster::<Store>::start(1).await.take(1);
    // The value is incompressible, and too long for the compressor to find its repetitions.
    let (mut seed, random) = (39, holm_raft_core::split_mix);
    let value: Bytes = (0..1 << 17).flat_map(|_| random(&mut seed).to_le_bytes()).collect();
    for key in (0..5).map(|number| format!("{number}")) {
        let _ =
            node.propose(Command::Put { key, value: value.clone(), expect: None }).await.unwrap();
    }
    let mut stream =
        node.handle().stream_backup(ReadOptions::default(), NAMED_VERSION).await.unwrap();
    let second = node.handle().stream_backup(ReadOptions::default(), NAMED_VERSION).await;
    assert!(matches!(second, Err(Error::Busy { limit: "backups_max" })), "{second:?}");
    let mut file = Vec::new();
    while let Some(chunk) = stream.chunks.recv().await {
        file.extend_from_slice(&chunk);
    }
    assert_eq!(file.len() as u64, stream.length);
    assert_eq!(Backup::read(file.into()).unwrap().index(), stream.index);
    assert!(node.handle().stream_backup(ReadOptions::default(), NAMED_VERSION).await.is_ok());
}
