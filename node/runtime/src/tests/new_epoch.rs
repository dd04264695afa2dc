//! Tests that revisions, log indexes and fencing tokens never repeat after a restore or a recovery,
//! and that a recovery survives a power failure at any point.

use crate::members::Change;
use crate::store::{Command, Reply, Store};
use crate::testing::{Cluster, Medium};
use crate::{Backup, Node, ReadOptions, RecoverError, Staged, stage};
use holm_wal::{Disk, SimDisk};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(600);

fn put(key: &str, expect: Option<u64>) -> Command {
    Command::Put { key: key.into(), value: "value".into(), expect }
}

/// Writes a key and claims another. Returns the revision, the log index and the fencing token.
async fn next_numbers(node: &Node<Store>) -> [u64; 3] {
    let applied = node.propose(put("changed", None)).await.unwrap();
    let Reply::Put { revision } = applied.reply else { panic!("{applied:?}") };
    let claim = node.claim("job", LONG).await.unwrap();
    let token = claim.token();
    claim.release().await.unwrap();
    [revision, applied.index.0, token]
}

fn assert_above(new: [u64; 3], old: [u64; 3]) {
    let is_above = new.into_iter().zip(old).all(|(new, old)| old < new && new < 1 << 53);
    assert!(is_above, "{new:?} follow {old:?}");
}

async fn restored(backup: &Backup, members: u64) -> Cluster<Store> {
    let cluster = Cluster::new(members);
    cluster.restore(backup).await.unwrap();
    cluster.started().await
}

#[tokio::test(start_paused = true)]
async fn staged_restore_includes_members_without_the_backup() {
    // The backup comes from a learner, whose role the new cluster does not inherit.
    let old = Cluster::<Store>::start(3).await;
    old[1].change_members(Change::Demote { node: 3 }, None).await.unwrap();
    let mut issued = next_numbers(&old[1]).await;
    let backup = old[3].backup(ReadOptions::default()).await.unwrap();

    // In both clusters, the lowest id can't be the founder.
    let with_witness = Cluster::<Store>::new(3).with_witness(1);
    let mut with_memory = Cluster::new(3).with_options(|_, builder| builder.form_if_new(true));
    with_memory.add_machine(1, Medium::Memory);

    for cluster in [with_witness, with_memory] {
        for (id, expected) in [(1, Staged::NotNeeded), (2, Staged::Ready), (3, Staged::Ready)] {
            let staged = stage(&backup, "local", &cluster.config(id), &cluster.env(id)).await;
            assert_eq!(staged.unwrap(), expected);
        }
        let cluster = cluster.started().await;

        cluster.stop([2]).await;
        cluster.leader().await;
        assert_eq!(cluster[3].read(|store| store.get("changed").is_some()).await, Ok(true));
        let numbers = next_numbers(&cluster[3]).await;
        assert_above(numbers, issued);
        issued = numbers;
    }
}

#[tokio::test(start_paused = true)]
async fn restore_never_repeats_numbers() {
    let cluster = Cluster::<Store>::start(3).await;
    assert_eq!(cluster[1].epoch().await, Ok(0));
    let _ = cluster[1].propose(put("kept", None)).await.unwrap();
    let mut backups = vec![cluster[1].backup(ReadOptions::default()).await.unwrap()];
    next_numbers(&cluster[1]).await;
    let mut issued = next_numbers(&cluster[1]).await;
    for (backup, members) in [(0, 3), (0, 1), (2, 1), (2, 1), (0, 1)] {
        let cluster = restored(&backups[backup], members).await;
        backups.push(cluster[1].backup(ReadOptions::default()).await.unwrap());
        let numbers = next_numbers(&cluster[1]).await;
        assert_above(numbers, issued);
        for node in cluster.nodes() {
            let revisions = |store: &Store| (store.get("kept").unwrap().revision, store.revision());
            assert_eq!(node.read(revisions).await, Ok((1, numbers[0])));
        }
        let stale = cluster[1].propose(put("changed", Some(issued[0]))).await.unwrap();
        assert_eq!(stale.reply, Reply::Conflict { revision: numbers[0] });
        issued = numbers;
    }
}

#[tokio::test(start_paused = true)]
async fn restored_claim_blocks_key_and_fails_fence() {
    let cluster = Cluster::<Store>::start(3).await;
    let claim = cluster[1].claim("job", LONG).await.unwrap();
    let fence = claim.fence().clone();
    let backup = cluster[1].backup(ReadOptions::default()).await.unwrap();
    claim.release().await.unwrap();
    let successor = cluster[2].claim("job", LONG).await.unwrap().token();
    let node = restored(&backup, 1).await.take(1);
    assert!(node.claim("job", LONG).await.is_err(), "the first holder may still rely on its claim");
    assert!(node.holder(b"job").unwrap().token > successor);
    let fenced = node.propose_fenced(fence, put("key", None), Default::default()).await;
    assert!(matches!(fenced, Err(crate::rendezvous::ClaimError::Lost)), "{fenced:?}");
}

fn copy_of(from: &dyn Disk, seed: u64) -> SimDisk {
    let copy = SimDisk::new(seed, SimDisk::inline_runner());
    let to = copy.attach();
    for name in from.list().unwrap() {
        let file = from.open(&name).unwrap();
        let bytes = file.copy(0, file.len().try_into().unwrap()).unwrap();
        let new = to.create(&name, file.len()).unwrap();
        new.write(0, &[&bytes]).and_then(|()| new.sync()).unwrap();
    }
    to.sync_directory().unwrap();
    copy.power_cut();
    copy
}

#[tokio::test(start_paused = true)]
async fn recovery_survives_power_loss_at_any_point() {
    // With small segments, a disk is quick to copy, and the recovery deletes some of them.
    let mut cluster = Cluster::<Store>::start_with(3, |it| {
        (it.segment_bytes, it.command_bytes_max, it.snapshot_entries) = (32 << 10, 8 << 10, 10);
    })
    .await;
    for number in 1..=25 {
        let (key, value) = (format!("key {number}"), vec![7; 4_000].into());
        let _ = cluster[1].propose(Command::Put { key, value, expect: None }).await.unwrap();
    }
    cluster[1].shutdown().await;
    // The survivor never receives these writes.
    let client = cluster[2].client();
    let _ = client.propose(put("changed", None)).await.unwrap();
    let lost = next_numbers(&cluster[2]).await;
    cluster.stop(1..=3).await;
    let original = cluster.disk(1).clone();
    for operations in 0.. {
        let completed = recover_with_power_loss(&mut cluster, &original, operations).await;
        let node = cluster.open(1).await;
        let revisions = |store: &Store| -> Vec<_> {
            (1..=25)
                .filter_map(|number| Some(store.get(&format!("key {number}"))?.revision))
                .collect()
        };
        assert_eq!(node.read(revisions).await, Ok((1..=25).collect()), "{operations} operations");
        assert_above(next_numbers(&node).await, lost);
        node.shutdown().await;
        if completed {
            assert!(operations > 5, "the power cuts had no effect");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_recovery_keeps_configuration_after_corrupt_entry() {
    let mut cluster = Cluster::<Store>::start(3).await;
    cluster[1].change_members(crate::members::Change::Remove { node: 3 }, None).await.unwrap();
    let _ = cluster[1].client().propose(put("key", None)).await.unwrap();
    cluster.stop(1..=3).await;
    let original = cluster.disk(1).clone();
    let files = original.attach();
    let name = files.list().unwrap().into_iter().find(|it| it.starts_with("segment-")).unwrap();
    let (bytes, address) = (files.open(&name).unwrap().copy(0, 4_096).unwrap(), cluster.address(2));
    // The first entry is a configuration, which contains the address.
    let offset = bytes.windows(address.len()).position(|it| it == address.as_bytes()).unwrap();
    original.flip(&name, offset, 1);
    for operations in 0.. {
        let completed = recover_with_power_loss(&mut cluster, &original, operations).await;
        let node = cluster.open(1).await;
        assert_eq!(node.members().await.unwrap().members.len(), 1, "{operations} operations");
        node.shutdown().await;
        if completed {
            break;
        }
    }
}

/// Recovers member 1 from a copy of `original`, with a power failure after `operations`, and then
/// again if necessary. Returns whether the first attempt completed.
async fn recover_with_power_loss(
    cluster: &mut Cluster<Store>,
    original: &SimDisk,
    operations: u64,
) -> bool {
    let disk = copy_of(&*original.attach(), operations);
    cluster.set_disk(1, disk.clone());
    let recovery = cluster.plan_recovery(1, &[1]).await.unwrap();
    disk.stop_after(disk.operations() + operations);
    let completed = recovery.execute().await.is_ok();
    disk.power_cut();
    match cluster.plan_recovery(1, &[1]).await {
        Ok(again) if !completed => drop(again.execute().await.unwrap()),
        Err(RecoverError::Quorum { .. }) => {}
        other => panic!("after {operations} operations: {:?}", other.err()),
    }
    disk.power_cut();
    completed
}
