//! Members that are read from a directory form a cluster only with the mark of a new one.

use crate::config::mark::{MARK, MOVING_MARK};
use crate::members::Change;
use crate::storage::mark;
use crate::testing::{Cluster, Counter, Medium, readmit, wait_for_status, wait_until};
use crate::topology::Topology;
use crate::{Config, NodeBuilder, ReadOptions, Role, Stop, stage};
use std::fs;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Ample time for a formation.
const FORMATION_TIME: Duration = Duration::from_secs(10);

/// Makes the members need the mark. Their directory has none.
fn from_directory(cluster: Cluster<Counter>) -> Cluster<Counter> {
    let cluster = cluster.configure(|config| config.directory = Some("no-such-directory".into()));
    cluster.with_options(|_, builder| builder.form_if_new(true))
}

fn write_marks(cluster: &Cluster<Counter>, ids: impl IntoIterator<Item = u64>) {
    for id in ids {
        mark::save(&*cluster.disk(id).attach()).unwrap();
    }
}

/// Returns whether the mark would survive a power cut.
fn is_marked(cluster: &Cluster<Counter>, id: u64) -> bool {
    mark::is_present(&*cluster.disk(id).after_power_cut(id).attach()).unwrap()
}

async fn start(members: u64) -> Cluster<Counter> {
    let cluster = from_directory(Cluster::new(members).encrypted());
    write_marks(&cluster, 1..=members);
    let cluster = cluster.started().await;
    let _ = cluster[1].propose(7).await.unwrap();
    cluster
}

async fn wipe_all(cluster: &mut Cluster<Counter>, members: u64) {
    cluster.stop(1..=members).await;
    for id in 1..=members {
        cluster.wipe(id);
    }
}

#[tokio::test(start_paused = true)]
async fn wiped_cluster_forms_only_once_all_members_are_marked() {
    for members in [1, 3] {
        let mut cluster = start(members).await;
        wait_until(async || (1..=members).all(|id| !is_marked(&cluster, id))).await;
        wipe_all(&mut cluster, members).await;
        cluster.open_all().await;

        // The running members notice their marks.
        for id in 1..=members {
            sleep(FORMATION_TIME).await;
            assert_eq!(cluster[id].status_now().role(), Role::Waiting);
            assert!(cluster.nodes().all(|node| !node.status_now().formed));
            write_marks(&cluster, [id]);
        }
        assert_eq!(cluster[1].propose(1).await.unwrap().reply, 1);
        wait_until(async || (1..=members).all(|id| !is_marked(&cluster, id))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn first_start_survives_power_cut_at_any_operation() {
    for (members, victim) in [(1, 1), (2, 1), (2, 2)] {
        for operations in 0.. {
            let mut cluster = from_directory(Cluster::new(members));
            write_marks(&cluster, 1..=members);
            for id in (1..=members).filter(|id| *id != victim) {
                cluster.open(id).await;
            }

            let disk = cluster.disk(victim).clone();
            disk.stop_after(disk.operations() + operations);
            let opened = cluster.builder(victim).form_if_new(true).open(Counter::default()).await;
            sleep(FORMATION_TIME).await;
            let was_complete = !is_marked(&cluster, victim);
            if let Ok(node) = opened {
                disk.kill();
                node.shutdown().await;
            }
            disk.power_cut();
            disk.stop_after(u64::MAX);

            let node = cluster.open(victim).await;
            wait_for_status(&node, |status| status.leader.is_some()).await;
            wait_until(async || !is_marked(&cluster, victim)).await;
            if was_complete {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wiped_member_is_readmitted_and_loses_any_copied_mark() {
    for has_copy in [false, true] {
        let cluster = start(3).await;
        let mut cluster = cluster.with_options(|_, it| it.form_if_new(true).join_if_formed(true));
        cluster.stop([1]).await;
        cluster.wipe(1);
        if has_copy {
            write_marks(&cluster, [1]);
        }

        let node = cluster.open(1).await;
        wait_for_status(&node, |status| status.role() == Role::Waiting).await;
        wait_until(async || !is_marked(&cluster, 1)).await;
        readmit(&cluster[2], 1).await;
        assert_eq!(node.read(|counter| counter.0).await.unwrap(), 7);
    }
}

#[tokio::test(start_paused = true)]
async fn mark_is_void_once_member_has_heard_its_cluster() {
    let mut cluster = start(3).await;
    cluster.stop([1]).await;
    cluster.wipe(1);
    cluster[2].change_members(Change::Demote { node: 1 }, None).await.unwrap();

    // The topology file lacks the other members, as if they had joined later.
    cluster.topology.members.retain(|member| member.id == 1);
    cluster.open(1).await;
    sleep(FORMATION_TIME).await;
    cluster.stop([1, 2, 3]).await;

    write_marks(&cluster, [1]);
    let stop = timeout(FORMATION_TIME, cluster.open(1).await.stopped()).await.unwrap();
    assert!(matches!(stop, Stop::Refused(_)), "{stop}");
}

#[tokio::test(start_paused = true)]
async fn witness_and_members_in_memory_need_no_mark() {
    let with_witness = from_directory(Cluster::new(3).with_witness(3));
    write_marks(&with_witness, [1, 2]);

    for cluster in [with_witness, from_directory(Cluster::on(Medium::Memory, 3))] {
        assert_eq!(cluster.started().await[1].propose(1).await.unwrap().reply, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn restore_takes_the_place_of_the_mark() {
    let backup = start(1).await[1].backup(ReadOptions::default()).await.unwrap();

    let restored = from_directory(Cluster::new(1));
    write_marks(&restored, [1]);
    restored.restore(&backup).await.unwrap();
    assert!(!is_marked(&restored, 1));

    let mut staged = from_directory(Cluster::new(3).with_witness(3));
    write_marks(&staged, [1]);
    stage(&backup, "local", &staged.config(1), &staged.env(1)).await.unwrap();
    assert!(!is_marked(&staged, 1));

    // A member without the backup says so.
    staged.open_all().await;
    let stop = timeout(FORMATION_TIME, staged[2].stopped()).await.unwrap();
    assert!(stop.to_string().contains("this member has none"), "{stop}");

    stage(&backup, "local", &staged.config(2), &staged.env(2)).await.unwrap();
    let node = staged.open(2).await;
    assert_eq!(node.with_request_timeout(FORMATION_TIME).read(|counter| counter.0).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn mark_of_init_moves_to_the_storage_once() {
    // The second name is what a crash during the move leaves.
    for name in [MARK, MOVING_MARK] {
        let root = tempfile::tempdir().unwrap();
        let member = root.path().join("node1");
        let init = || Config::init(root.path(), "local", Topology::from_addresses(["hub.test"]));
        init().unwrap();
        assert!(!member.join("data").exists(), "a volume would hide a mark in `data`");
        fs::rename(member.join("mark").join(MARK), member.join("mark").join(name)).unwrap();

        let mut machines = Cluster::<Counter>::new(1);
        for forms in [true, false] {
            let builder = NodeBuilder::from_dir(&member).unwrap().environment(machines.env(1));
            let node = builder.form_if_new(true).open(Counter::default()).await.unwrap();
            sleep(FORMATION_TIME).await;
            assert_eq!(node.status_now().formed, forms);
            node.shutdown().await;

            // A program may call `init` at every start.
            machines.wipe(1);
            init().unwrap_err();
        }
    }
}
