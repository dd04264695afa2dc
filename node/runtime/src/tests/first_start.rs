//! Tests of the state version and the state machine's name with which a new cluster begins.

use crate::handle::NodeInternals;
use crate::store::Store;
use crate::testing::{Cluster, wait_for_status};
use crate::{Node, Position, ReadOptions, StateMachine, import_into, stage, stage_import};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Stands for a database whose tables `on_upgrade` creates.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Schema {
    version: u32,
}

impl Schema {
    fn query(&self) -> u32 {
        assert_eq!(self.version, Self::STATE_VERSION, "no such table");
        self.version
    }
}

impl StateMachine for Schema {
    type Command = u8;
    type Reply = u32;
    type Snapshot = Self;

    const STATE_VERSION: u32 = 2;
    const STATE_NAME: &'static str = "schema";

    fn on_upgrade(&mut self, version: u32) {
        self.version = version;
    }

    fn apply(&mut self, _: u8) -> u32 {
        self.query()
    }

    fn advance(&mut self, _: Position) {
        self.query();
    }

    fn due(&self) -> Option<Duration> {
        self.query();
        None
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

async fn open(cluster: &Cluster<Schema>, id: u64) -> Node<Schema> {
    cluster.builder(id).open(Schema::default()).await.unwrap()
}

async fn assert_serves(node: &Node<Schema>) {
    let mut watch = node.watch(|schema| Some(schema.query())).unwrap();
    let (watched, local, read, applied) = tokio::join!(
        watch.next(),
        node.read_local(Schema::query),
        node.read(Schema::query),
        node.propose(0),
    );
    let versions = [watched.unwrap(), local.unwrap().value, read.unwrap(), applied.unwrap().reply];
    assert_eq!(versions, [Schema::STATE_VERSION; 4]);
}

#[tokio::test(start_paused = true)]
async fn first_requests_follow_the_upgrade() {
    for (size, cluster) in [(1, Cluster::new(1)), (3, Cluster::new(3).with_witness(3))] {
        let mut nodes = Vec::new();
        for id in 1..=size {
            nodes.push(open(&cluster, id).await);
        }
        assert_serves(&nodes[0]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn test_cluster_starts_and_restarts_upgraded() {
    let mut cluster = crate::testing::public::Cluster::start(3, Schema::default).await;
    cluster.isolate(1);
    cluster.isolate(2);
    for id in 1..=3 {
        cluster.node(id).read_local(Schema::query).await.unwrap();
        cluster.kill(id);
    }

    cluster.heal();
    cluster.restart_all().await;
    cluster.advance(Duration::from_secs(600)).await;
    assert_serves(&cluster.node(1)).await;
}

#[tokio::test(start_paused = true)]
async fn quorum_of_restarted_founders_upgrades() {
    let cluster = Cluster::new(3).configure(|config| config.election_ticks = 100);
    let nodes = [open(&cluster, 1).await, open(&cluster, 2).await, open(&cluster, 3).await];
    for node in &nodes {
        assert_eq!(wait_for_status(node, |status| status.formed).await.leader, None);
    }
    for node in nodes {
        node.shutdown().await;
    }

    let second = open(&cluster, 2).await;
    let third = open(&cluster, 3).await;
    tokio::join!(assert_serves(&second), assert_serves(&third));
}

#[tokio::test(start_paused = true)]
async fn import_upgrades_without_an_absent_member() {
    let cluster = Cluster::<Schema>::new(3);
    let storages = [1, 2, 3].map(|id| (cluster.config(id), cluster.env(id)));
    import_into(Schema { version: 1 }, 1, &storages).await.unwrap();
    drop(storages);

    let first = open(&cluster, 1).await;
    let second = open(&cluster, 2).await;
    tokio::join!(assert_serves(&first), assert_serves(&second));
    assert_serves(&open(&cluster, 3).await).await;
}

#[tokio::test(start_paused = true)]
async fn created_storage_refuses_another_state_machine() {
    let source = Cluster::<Schema>::new(1);
    let backup = open(&source, 1).await.backup(ReadOptions::default()).await.unwrap();

    let clusters = [(); 4].map(|()| Cluster::<Schema>::new(1));
    let [restored, staged, imported, staged_import] = &clusters;
    restored.restore(&backup).await.unwrap();
    stage(&backup, backup.cluster(), &staged.config(1), &staged.env(1)).await.unwrap();
    import_into(Schema::default(), 0, &[(imported.config(1), imported.env(1))]).await.unwrap();
    stage_import(Schema::default(), 0, &staged_import.config(1), &staged_import.env(1))
        .await
        .unwrap();

    for cluster in &clusters {
        let error = cluster.builder(1).open(Store::default()).await.map(drop).unwrap_err();
        assert!(error.to_string().contains("belongs to the state machine \"schema\""), "{error}");
        assert_serves(&open(cluster, 1).await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn streamed_backup_has_a_format_that_its_reader_supports() {
    let cluster = Cluster::<Schema>::new(1);
    let node = open(&cluster, 1).await;

    for (format_max, prefix) in [(1, b"HOLMBACK\x01"), (2, b"HOLMBACK\x02"), (4, b"HOLMBACK\x03")] {
        let mut stream =
            node.handle().stream_backup(ReadOptions::default(), format_max).await.unwrap();
        assert!(stream.chunks.recv().await.unwrap().starts_with(prefix), "{format_max}");
    }
}
