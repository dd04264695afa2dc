//! The problems of three nodes. Unless a cause says otherwise, member 1 leads.

use super::nodes::{Action, EARLY_KEY, LARGE_KEY, Nodes, put};
use holm::config::{KeyRing, Secret, Security};
use holm::store::Store;
use holm_runtime::testing::{Cluster, Counter, Medium, Shape, wait_for_status};
use std::collections::BTreeMap;
use std::time::Duration;

const SEGMENT_BYTES: u64 = 64 << 10;
const VALUE_BYTES: usize = 900;

fn three() -> Cluster<Store> {
    Cluster::new(3).encrypted().configure(|config| {
        config.segment_bytes = SEGMENT_BYTES;
        config.command_bytes_max = 4 * VALUE_BYTES;
    })
}

async fn healthy(cluster: Cluster<Store>) -> Nodes {
    let cluster = cluster.started().await;
    cluster[1].transfer(Some(1)).await.unwrap();

    let endpoints = cluster.nodes().map(|node| (node.id(), node.clone())).collect();
    let nodes = Nodes { cluster, endpoints, hidden: None, other_program: None, has_data: true };
    write_everywhere(&nodes, EARLY_KEY).await;
    nodes
}

/// Writes a key, and waits until all members know that the running ones have it.
async fn write_everywhere(nodes: &Nodes, key: &str) {
    let (_, first) = nodes.endpoints.first_key_value().unwrap();
    let index = first.propose(put(key, 1)).await.unwrap().index.0;

    for node in nodes.endpoints.values() {
        wait_for_status(node, |status| {
            let mut running =
                status.members.iter().filter(|it| nodes.endpoints.contains_key(&it.node));
            running.all(|member| member.matched >= Some(index))
        })
        .await;
    }
}

async fn after(cluster: Cluster<Store>, actions: &[Action]) -> Nodes {
    let mut nodes = healthy(cluster).await;
    for action in actions {
        nodes.perform(*action).await;
    }
    nodes
}

/// Starts only two of the three founders.
async fn unformed(cluster: Cluster<Store>, ids: [u64; 2]) -> Nodes {
    let endpoints = BTreeMap::new();
    let mut nodes =
        Nodes { cluster, endpoints, hidden: None, other_program: None, has_data: false };
    for id in ids {
        nodes.start(id).await;
    }
    nodes
}

pub(super) async fn founder_missing() -> Nodes {
    unformed(three(), [1, 2]).await
}

pub(super) async fn one_stopped() -> Nodes {
    after(three(), &[Action::Stop(3)]).await
}

pub(super) async fn two_stopped() -> Nodes {
    after(three(), &[Action::Stop(2), Action::Stop(3)]).await
}

pub(super) async fn one_disk_lost() -> Nodes {
    after(three(), &[Action::MoveAside(3), Action::Start(3)]).await
}

const LOSE_TWO_DISKS: &[Action] =
    &[Action::MoveAside(2), Action::MoveAside(3), Action::Start(2), Action::Start(3)];

pub(super) async fn two_disks_lost() -> Nodes {
    after(three(), LOSE_TWO_DISKS).await
}

pub(super) async fn site_and_witness_lost() -> Nodes {
    after(three().with_witness(3), LOSE_TWO_DISKS).await
}

pub(super) async fn old_data_after_recovery() -> Nodes {
    use Action::{Recover, Start, Stop};
    after(three(), &[Stop(2), Stop(3), Recover(1), Start(2), Start(3)]).await
}

pub(super) async fn slow_snapshot() -> Nodes {
    let cluster = three().configure(|config| {
        config.snapshot_entries = 10;
        config.snapshot_bytes_per_second = Some(64 << 10);
    });
    let mut nodes = after(cluster, &[Action::MoveAside(3)]).await;

    for number in 0..200 {
        let _ =
            nodes.cluster[1].propose(put(&"k".repeat(number + 1), 3 * VALUE_BYTES)).await.unwrap();
    }
    nodes.start(3).await;
    nodes.perform(Action::Replace(3)).await;
    nodes
}

/// Returns a stopped cluster in which the disks of `ids` lack a write that they acknowledged.
async fn rolled_back(ids: &[u64]) -> Nodes {
    let mut nodes = healthy(three()).await;
    let copies: Vec<_> = ids.iter().map(|id| nodes.cluster.disk(*id).duplicate()).collect();
    write_everywhere(&nodes, "lost").await;

    for (id, copy) in ids.iter().zip(copies) {
        nodes.stop(*id).await;
        nodes.cluster.set_disk(*id, copy);
    }
    nodes
}

pub(super) async fn one_rolled_back() -> Nodes {
    let mut nodes = rolled_back(&[3]).await;
    nodes.start(3).await;
    nodes
}

pub(super) async fn two_rolled_back() -> Nodes {
    let mut nodes = rolled_back(&[1, 2]).await;
    nodes.stop(3).await;
    nodes.start(1).await;
    nodes.start(2).await;

    for key in ["other", "history"] {
        write_everywhere(&nodes, key).await;
    }
    nodes.start(3).await;
    nodes
}

pub(super) async fn failed_sync() -> Nodes {
    let nodes = healthy(three()).await;
    nodes.cluster.disk(3).fail_syncs(1);
    let _ = nodes.cluster[1].propose(put("k", 1)).await.unwrap();
    nodes
}

pub(super) async fn non_member() -> Nodes {
    let mut nodes = healthy(three()).await;
    nodes.cluster.add_machine(4, Medium::Simulated);
    nodes.start(4).await;
    nodes
}

pub(super) async fn copy_runs() -> Nodes {
    let mut cluster = three();
    cluster.member(3).address = None;
    let mut nodes = healthy(cluster).await;

    let copy = nodes.cluster.builder(3).disk(nodes.cluster.disk(3).duplicate().attach());
    nodes.hidden = Some(copy.open(Store::default()).await.unwrap());
    nodes
}

pub(super) async fn other_cluster_name() -> Nodes {
    let mut nodes = one_stopped().await;
    let misnamed = nodes.cluster.builder(3).disk(holm_runtime::Environment::in_memory().disk);
    let misnamed = misnamed.configure(|config| config.cluster = "other".into());
    nodes.hidden = Some(misnamed.open(Store::default()).await.unwrap());
    nodes
}

/// The cluster has a witness and is not formed yet, because otherwise member 3 would stop itself.
pub(super) async fn other_program() -> Nodes {
    let mut nodes = unformed(three().with_witness(1), [1, 2]).await;
    nodes.other_program = Some(nodes.cluster.builder(3).open(Counter::default()).await.unwrap());
    nodes
}

fn new_secret() -> Secret {
    Secret::generate(&mut |bytes| bytes.fill(9))
}

/// Only the refusals reveal the secret, because member 3 can't be asked.
pub(super) async fn other_secret() -> Nodes {
    let mut nodes = one_stopped().await;
    let builder = nodes.cluster.builder(3).configure(|config| {
        let Security::Sealed { ring, .. } = &mut config.security else { panic!("no secret") };
        *ring = KeyRing::from_secret(new_secret());
    });
    nodes.hidden = Some(builder.open(Store::default()).await.unwrap());
    nodes
}

pub(super) async fn other_secret_at_endpoint() -> Nodes {
    let mut nodes = other_secret().await;
    nodes.endpoints.insert(3, nodes.hidden.take().unwrap());
    nodes
}

/// The links are still open.
pub(super) async fn unshared_new_secret() -> Nodes {
    let nodes = healthy(three()).await;
    nodes.cluster[3].change_secrets(KeyRing::from_secret(new_secret())).await.unwrap();
    nodes
}

pub(super) async fn isolated() -> Nodes {
    let nodes = healthy(three()).await;
    nodes.cluster.isolate(3);
    nodes
}

pub(super) async fn link_cut() -> Nodes {
    let nodes = healthy(three()).await;
    nodes.cluster.network.cut(1, 3);
    nodes
}

pub(super) async fn distant_leader() -> Nodes {
    let mut cluster = three();
    cluster.member(1).address = None;
    cluster.network.set_shape(1, Shape { round_trip: Duration::from_millis(400), ..Shape::LAN });
    healthy(cluster).await
}

pub(super) async fn site_down() -> Nodes {
    let nodes = after(three().with_witness(3), &[Action::Stop(2)]).await;
    let _ = nodes.cluster[1].propose(put("k", 1)).await.unwrap();
    nodes
}

pub(super) async fn witness_down() -> Nodes {
    after(three().with_witness(3), &[Action::Stop(3)]).await
}

pub(super) async fn sites_failed_in_turn() -> Nodes {
    let mut nodes = site_down().await;
    nodes.stop(1).await;
    nodes.start(2).await;
    nodes
}

pub(super) async fn low_disk() -> Nodes {
    let nodes = healthy(three()).await;
    nodes.cluster.disk(3).set_capacity(4 << 20);
    nodes
}

pub(super) async fn two_full_disks() -> Nodes {
    let nodes = healthy(three()).await;
    for id in [2, 3] {
        nodes.cluster.disk(id).set_capacity(0);
    }
    while nodes.cluster[1].propose(put("k", VALUE_BYTES)).await.is_ok() {}
    nodes
}

pub(super) async fn stalled_disk() -> Nodes {
    let nodes = healthy(three()).await;
    nodes.cluster.disk(3).stall();
    let _ = nodes.cluster[1].propose(put("k", 1)).await.unwrap();
    nodes
}

pub(super) async fn full_store() -> Nodes {
    let cluster = three().with_options(|_, builder| builder.store_bytes_max(4_000));
    let nodes = healthy(cluster).await;
    let _ = nodes.cluster[1].propose(put(LARGE_KEY, 3_200)).await.unwrap();
    nodes
}
