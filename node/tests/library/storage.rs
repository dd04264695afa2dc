//! The size limit of the store across members and restarts, `Node::snapshot`, and the memory
//! that large snapshots and backups need.

use crate::support::{Counter, open};
use bytes::Bytes;
use holm::backup::Backup;
use holm::env::Environment;
use holm::store::{Command, Store};
use holm::{Config, Error, Node, NodeBuilder, ReadOptions};
use holm_runtime::handle::NodeInternals;
use std::time::Duration;

fn put(key: &str, bytes: usize) -> Command {
    Command::Put { key: key.into(), value: vec![1; bytes].into(), expect: None }
}

#[tokio::test]
async fn lowest_limit_binds_every_member() {
    let mut nodes = Vec::new();
    for mut config in Config::local_cluster(3).await.unwrap() {
        config.request_timeout = Duration::from_secs(60);
        let limit = if config.node == 3 { 1_000 } else { 1 << 30 };
        let builder = Node::builder(config).store_bytes_max(limit);
        nodes.push(builder.open(Store::default()).await.unwrap());
    }
    let has_learned = async {
        while nodes[0].store_usage().limit_node != Some(3) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), has_learned).await.unwrap();
    nodes[2].shutdown().await;
    nodes[0].client().propose(put("a", 900)).await.unwrap();
    let error = nodes[0].client().propose(put("b", 1)).await.unwrap_err();
    assert!(
        matches!(error, Error::StoreFull { bytes: 950, growth: 51, limit: 1_000, node: 3, .. }),
        "{error}"
    );
}

/// Returns a builder for the only member of a cluster, with its storage in `env`.
async fn single_member(env: &Environment) -> NodeBuilder<Store> {
    let config = Config::local_cluster(1).await.unwrap().remove(0);
    Node::builder(config).environment(env.clone()).form_if_new(true)
}

#[tokio::test]
async fn store_above_limit_opens_and_shrinks() {
    let env = Environment::in_memory();
    let node = single_member(&env).await.open(Store::default()).await.unwrap();
    for key in ["a", "b", "c"] {
        node.propose(put(key, 1_000)).await.unwrap();
    }
    node.shutdown().await;

    let node =
        single_member(&env).await.store_bytes_max(1_200).open(Store::default()).await.unwrap();
    // The member has not replayed its log yet, so its store looks empty.
    assert!(matches!(node.propose(put("d", 1)).await, Err(Error::StoreFull { bytes: 3_150, .. })));
    node.propose(put("a", 999)).await.unwrap();
    for key in ["b", "c"] {
        node.propose(Command::Delete { key: key.into(), expect: None }).await.unwrap();
    }
    node.propose(put("d", 1)).await.unwrap();
    assert_eq!((node.store_usage().keys, node.store_usage().bytes), (2, 1_100));
}

#[tokio::test]
async fn snapshot_on_follower_includes_all_writes() {
    let nodes = open::<Counter>(|_| ()).await;
    let written = nodes[0].propose(1).await.unwrap().index.0;
    let leader = nodes[0].status_now().leader;
    let follower = nodes.iter().find(|node| Some(node.id()) != leader).unwrap();
    let report = follower.snapshot().await.unwrap();
    assert!(report.complete && report.index >= written + 2, "{report:?}");
    assert!(report.snapshot_bytes > 0 && report.disk_bytes_after > 0, "{report:?}");
}

#[tokio::test]
async fn snapshot_without_quorum_is_incomplete() {
    let nodes = open::<Counter>(|_| ()).await;
    let written = nodes[0].propose(1).await.unwrap().index.0;
    tokio::join!(nodes[1].shutdown(), nodes[2].shutdown());
    let report = nodes[0].with_request_timeout(Duration::from_millis(20)).snapshot().await.unwrap();
    assert!(!report.complete && report.index >= written, "{report:?}");
}

#[tokio::test]
async fn long_names_exceed_first_scratch_space() {
    let (env, name) =
        (Environment::in_memory(), |number: u8| format!("{number:0>60000}").repeat(17));
    let node = single_member(&env).await.open(Store::default()).await.unwrap();
    for number in 0..17 {
        node.propose(Command::Add { name: name(number), by: 1 }).await.unwrap();
    }
    node.snapshot().await.unwrap();
    let usage = node.store_usage();
    node.shutdown().await;
    let node = single_member(&env).await.open(Store::default()).await.unwrap();
    assert_eq!(node.store_usage(), usage);
}

#[tokio::test]
async fn large_backup_streams_one_at_a_time() {
    let node = single_member(&Environment::in_memory()).await.open(Store::default()).await.unwrap();
    // The value is incompressible, and too long for the compressor to find its repetitions.
    let (mut seed, random) = (39, holm_raft_core::split_mix);
    let value: Bytes = (0..1 << 17).flat_map(|_| random(&mut seed).to_le_bytes()).collect();
    for key in (0..5).map(|number| format!("{number}")) {
        node.propose(Command::Put { key, value: value.clone(), expect: None }).await.unwrap();
    }
    let mut stream = node.stream_backup(ReadOptions::default()).await.unwrap();
    let second = node.stream_backup(ReadOptions::default()).await;
    assert!(matches!(second, Err(Error::Busy { limit: "backups_max" })), "{second:?}");
    let mut file = Vec::new();
    while let Some(chunk) = stream.chunks.recv().await {
        file.extend_from_slice(&chunk);
    }
    assert_eq!(file.len() as u64, stream.length);
    assert_eq!(Backup::read(file.into()).unwrap().index(), stream.index);
    assert!(node.stream_backup(ReadOptions::default()).await.is_ok());
}
