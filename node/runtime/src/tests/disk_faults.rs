//! Tests of full and stalled disks: the other members continue, no acknowledged write is lost, and
//! the affected member reports the problem and recovers afterwards.

use crate::members::{Change, MembershipError, Refusal};
use crate::storage::backup::Backup;
use crate::testing::{Cluster, TIMEOUT, wait_for_status, wait_until};
use crate::{
    Config, DiskState, Error, Node, OpenError, ProposeOptions, StateMachine, Status, VerifyLog,
};
use holm_wal::{File, SimDisk, Wal};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A state machine that records the number of each command, and counts its snapshots.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Numbers(Vec<u64>, #[serde(skip)] Arc<AtomicUsize>);

impl StateMachine for Numbers {
    type Command = (u64, Vec<u8>);
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, (number, _): Self::Command) {
        self.0.push(number);
    }

    fn snapshot(&self) -> Self {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

fn with_small_segments(members: u64) -> Cluster<Numbers> {
    Cluster::new(members)
        .configure(|it| (it.segment_bytes, it.command_bytes_max) = (64 << 10, 8 << 10))
}

async fn wait_for_disk(member: &Node<Numbers>, state: DiskState) -> Status {
    wait_for_status(member, |status| status.disk.state == state).await
}

/// Returns a command with a number and 4 KiB of padding.
fn command(number: u64) -> (u64, Vec<u8>) {
    (number, vec![7; 4 << 10])
}

/// Proposes each number through `member`, with an idempotency key, and waits for each reply.
async fn propose(member: &Node<Numbers>, numbers: Range<u64>) {
    for number in numbers {
        let options = ProposeOptions { key: Some(format!("{number}").into()), timeout: None };
        let _ = member.propose_with(command(number), options).await.unwrap();
    }
}

/// Returns the sorted numbers on a member, from a linearizable read.
async fn numbers(member: &Node<Numbers>) -> Vec<u64> {
    let mut numbers = member.read(|numbers| numbers.0.clone()).await.unwrap();
    numbers.sort_unstable();
    numbers
}

#[tokio::test(start_paused = true)]
async fn full_follower_reports_and_recovers() {
    let cluster = with_small_segments(3).started().await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    propose(&cluster[leader], 0..3).await;
    cluster.disk(follower).set_capacity(0);
    propose(&cluster[leader], 3..60).await;
    let status = wait_for_disk(&cluster[follower], DiskState::Full).await;
    assert!(status.stopped.is_none());
    let refused = cluster[follower].propose(command(1000)).await;
    assert_eq!(refused, Err(Error::DiskFull));
    propose(&cluster[leader], 60..70).await;
    cluster.disk(follower).set_capacity(u64::MAX);
    wait_for_disk(&cluster[follower], DiskState::Ok).await;
    assert_eq!(numbers(&cluster[follower]).await, Vec::from_iter(0..70));
    propose(&cluster[follower], 70..72).await;
    assert_eq!(numbers(&cluster[leader]).await, Vec::from_iter(0..72));
}

#[tokio::test(start_paused = true)]
async fn lost_file_stops_member_and_state_is_rescued() {
    for lost in ["segment-", "snapshot-"] {
        let cluster = with_small_segments(1).started().await;
        propose(&cluster[1], 0..2).await;
        cluster[1].snapshot().await.unwrap();
        propose(&cluster[1], 2..4).await;

        let disk = cluster.disk(1).attach();
        let find = |part| disk.list().unwrap().into_iter().rfind(|it| it.contains(part)).unwrap();
        let name = find(lost);
        cluster.disk(1).lose(&name);
        let status = wait_for_status(&cluster[1], |status| status.stopped.is_some()).await;
        let reason = status.stopped.unwrap();
        assert!(reason.contains(&name) && reason.contains(&find("rescued-")), "{reason}");

        let file = cluster.disk(1).after_power_cut(1).attach().open(&find("rescued-")).unwrap();
        let bytes = file.copy(0, file.len().try_into().unwrap()).unwrap();
        let mut restored = with_small_segments(1);
        restored.restore(&Backup::read(bytes).unwrap()).await.unwrap();
        assert_eq!(numbers(&restored.open(1).await).await, [0, 1, 2, 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn emptied_member_forms_no_cluster_beside_its_rescued_state() {
    let mut cluster = with_small_segments(1).started().await;
    propose(&cluster[1], 0..2).await;

    // A sync fails before the periodic check finds the loss.
    let disk = cluster.disk(1).clone();
    let names = disk.attach().list().unwrap();
    disk.lose(names.iter().find(|name| name.starts_with("segment-")).unwrap());
    disk.fail_syncs(1);
    cluster[1].propose(command(2)).await.unwrap_err();
    assert!(cluster[1].stopped().await.to_string().contains("rescued-"));

    cluster[1].shutdown().await;
    for name in disk.attach().list().unwrap().iter().filter(|it| !it.starts_with("rescued-")) {
        disk.attach().remove(name).unwrap();
    }
    assert_eq!(cluster.open(1).await.status_now().role, "waiting");
}

#[tokio::test(start_paused = true)]
async fn full_follower_restarts_and_votes() {
    let mut cluster = with_small_segments(3).started().await;
    let [leader, full, other] = cluster.leader_and_followers().await;
    cluster.disk(full).set_capacity(0);
    propose(&cluster[other], 0..60).await;
    wait_for_disk(&cluster[full], DiskState::Full).await;

    cluster.restart(full).await;
    wait_for_disk(&cluster[full], DiskState::Full).await;
    assert!(cluster[full].read_local(|numbers| numbers.0.contains(&0)).await.unwrap().value);

    // Only the full member's vote can elect the other one again.
    cluster[leader].shutdown().await;
    cluster.restart(other).await;
    wait_for_status(&cluster[other], |status| status.leader == Some(other)).await;
}

#[tokio::test(start_paused = true)]
async fn full_leader_transfers_without_data_loss() {
    let cluster = with_small_segments(3).started().await;
    let [leader, other, _] = cluster.leader_and_followers().await;
    propose(&cluster[other], 0..3).await;
    cluster.disk(leader).set_capacity(0);
    propose(&cluster[other], 3..60).await;
    let status = wait_for_status(&cluster[leader], |status| {
        status.disk.state == DiskState::Full && status.leader.is_some_and(|id| id != status.node)
    });
    assert_eq!(status.await.role, "follower");
    assert_eq!(numbers(&cluster[other]).await, Vec::from_iter(0..60));
    cluster.disk(leader).set_capacity(u64::MAX);
    wait_for_disk(&cluster[leader], DiskState::Ok).await;
    assert_eq!(numbers(&cluster[leader]).await, Vec::from_iter(0..60));
}

#[tokio::test(start_paused = true)]
async fn stalled_leader_transfers_and_catches_up() {
    let cluster = with_small_segments(3).started().await;
    let [leader, other, _] = cluster.leader_and_followers().await;
    propose(&cluster[other], 0..3).await;
    cluster.disk(leader).stall();
    propose(&cluster[other], 3..10).await;
    let has_new_leader = |status: &Status| status.leader.is_some_and(|id| id != leader);
    wait_for_status(&cluster[other], has_new_leader).await;
    let status = wait_for_disk(&cluster[leader], DiskState::Stalled).await;
    assert!(status.disk.for_ms >= 150, "{}", status.disk);
    propose(&cluster[other], 10..20).await;
    cluster.disk(leader).resume();
    wait_for_disk(&cluster[leader], DiskState::Ok).await;
    assert_eq!(numbers(&cluster[leader]).await, Vec::from_iter(0..20));
}

#[tokio::test(start_paused = true)]
async fn stalled_follower_acknowledges_nothing() {
    let cluster = with_small_segments(3).started().await;
    let [leader, stalled, third] = cluster.leader_and_followers().await;
    propose(&cluster[leader], 0..3).await;
    cluster.disk(stalled).stall();
    propose(&cluster[leader], 3..10).await;
    let status = wait_for_disk(&cluster[stalled], DiskState::Stalled).await;
    assert!(status.stopped.is_none());
    // A quorum needs two members, and only the leader can still write.
    cluster.disk(third).stall();
    let short_timeout = ProposeOptions { key: None, timeout: Some(Duration::from_millis(500)) };
    let lost = cluster[leader].propose_with(command(1000), short_timeout).await.unwrap_err();
    assert!(matches!(lost, Error::Unknown { .. } | Error::Unavailable { .. }), "{lost}");
    for id in [stalled, third] {
        cluster.disk(id).resume();
        wait_for_disk(&cluster[id], DiskState::Ok).await;
    }
    propose(&cluster[stalled], 10..20).await;
    let applied = numbers(&cluster[stalled]).await;
    assert!(Vec::from_iter(0..20).iter().all(|number| applied.contains(number)), "{applied:?}");
}

#[tokio::test(start_paused = true)]
async fn stalled_voter_is_the_only_one_that_may_leave() {
    let cluster = with_small_segments(3).started().await;
    let [leader, stalled, healthy] = cluster.leader_and_followers().await;
    let node = &cluster[leader];
    propose(&cluster[stalled], 0..3).await;

    cluster.disk(stalled).stall();
    propose(node, 3..4).await;
    wait_for_disk(&cluster[stalled], DiskState::Stalled).await;
    wait_until(async || {
        node.fault_tolerance().unwrap().losses.iter().any(|loss| !loss.keeps_quorum)
    })
    .await;

    let no_quorum = Refusal::NoQuorum { reached: 1, voters: 2, missing: vec![stalled] };
    for change in [Change::Remove { node: healthy }, Change::Demote { node: leader }] {
        let result = node.change_members(change, None).await;
        assert_eq!(result, Err(MembershipError::Refused(no_quorum.clone())));
    }

    node.change_members(Change::Remove { node: stalled }, None).await.unwrap();
    propose(node, 4..6).await;
    cluster.disk(stalled).resume();
}

#[tokio::test(start_paused = true)]
async fn stalled_leader_power_loss_keeps_writes() {
    let mut cluster = with_small_segments(3).started().await;
    let [leader, second, third] = cluster.leader_and_followers().await;
    propose(&cluster[second], 0..3).await;
    cluster.disk(leader).stall();
    // These entries include some that the member with the stalled disk acknowledged.
    propose(&cluster[second], 3..30).await;
    wait_for_disk(&cluster[leader], DiskState::Stalled).await;
    cluster.kill(leader);
    cluster.disk(leader).power_cut();
    propose(&cluster[third], 30..40).await;
    let restarted = cluster.open(leader).await;
    assert_eq!(numbers(&restarted).await, Vec::from_iter(0..40));
    propose(&restarted, 40..42).await;
}

/// Returns a disk that stalls as soon as a snapshot from the leader is completely stored, and a
/// slot that becomes `None` at that moment.
fn disk_stalling_after_snapshot() -> (SimDisk, Arc<Mutex<Option<SimDisk>>>) {
    let armed = Arc::new(Mutex::new(None::<SimDisk>));
    let watched = Arc::clone(&armed);
    let runner = move |job: Box<dyn FnOnce() + Send>| {
        job();
        let mut disk = watched.lock().unwrap();
        let progress = disk.as_ref().and_then(|disk| disk.attach().open("receiving.progress").ok());
        // Compare the snapshot's length with the stored byte count, in both slots of the progress
        // file.
        let is_complete = |progress: &Arc<dyn File>| {
            [32, 512 + 32].into_iter().any(|offset| {
                let bytes = progress.copy(offset, 16).unwrap();
                bytes[..8] == bytes[8..] && bytes[..8] != [0; 8]
            })
        };
        if progress.is_some_and(|progress| is_complete(&progress)) {
            disk.take().unwrap().stall();
        }
    };
    let disk = SimDisk::new(1, Arc::new(runner));
    *armed.lock().unwrap() = Some(disk.clone());
    (disk, armed)
}

#[tokio::test(start_paused = true)]
async fn stall_after_snapshot_still_forwards_proposals() {
    let (stalling_disk, armed) = disk_stalling_after_snapshot();
    let mut cluster = with_small_segments(3).configure(|config| config.snapshot_entries = 4);
    cluster.set_disk(3, stalling_disk);
    cluster.open_all().await;
    propose(&cluster[1], 0..3).await;
    cluster[3].shutdown().await;
    propose(&cluster[1], 3..60).await;

    cluster.open(3).await;
    wait_until(async || armed.lock().unwrap().is_none()).await;
    let forwarded = async {
        wait_until(async || numbers(&cluster[1]).await.len() == 61).await;
        cluster.disk(3).resume();
    };
    tokio::join!(propose(&cluster[3], 60..61), forwarded);
    assert_eq!(numbers(&cluster[3]).await, Vec::from_iter(0..61));
}

#[tokio::test(start_paused = true)]
async fn snapshot_on_full_disk_is_retried_with_backoff() {
    let cluster = with_small_segments(1).configure(|it| it.snapshot_entries = 4).started().await;
    let member = &cluster[1];
    cluster.disk(1).set_capacity(0);
    propose(member, 0..10).await;
    assert_eq!(numbers(member).await, Vec::from_iter(0..10));
    assert_eq!(member.status().borrow().snapshot, 0);

    // Constant pauses of a second would give 60 attempts. A stamp copies the state too.
    tokio::time::sleep(Duration::from_mins(1)).await;
    let copies = member.read(|numbers| numbers.1.load(Ordering::Relaxed)).await.unwrap();
    let attempts = copies - 1; // One copy shows `open` that the state has no `advance`.
    assert!((16..=21).contains(&attempts), "{attempts}");

    cluster.disk(1).set_capacity(u64::MAX);
    wait_for_status(member, |status| status.snapshot > 0).await;
}

#[tokio::test(start_paused = true)]
async fn verify_tail_skips_sealed_segments() {
    let mut cluster = with_small_segments(1).configure(|it| it.verify_log = VerifyLog::Tail);
    propose(&cluster.open(1).await, 0..60).await;
    assert_eq!(numbers(&cluster.restart(1).await).await, Vec::from_iter(0..60));
    cluster[1].shutdown().await;
    // Corrupt an entry in the first segment.
    cluster.disk(1).flip("segment-00000001.wal", 20_000, 1);
    let config = Config { verify_log: VerifyLog::All, ..cluster.config(1) };
    let error = Node::open_with(config, cluster.env(1), Numbers::default()).await.err().unwrap();
    assert!(matches!(error, OpenError::Log(holm_wal::Error::Damaged { .. })), "{error}");
    cluster.open(1).await;
}

#[tokio::test(start_paused = true)]
async fn corruption_below_snapshot_loses_no_data() {
    let mut cluster = with_small_segments(1).configure(|config| config.snapshot_entries = 12);
    let member = cluster.open(1).await;
    propose(&member, 0..30).await;
    // The log starts after the second newest snapshot, within the first segment, which ends at
    // about entry 17.
    wait_for_status(&member, |status| status.snapshot >= 24).await;
    member.shutdown().await;
    let disk = cluster.disk(1);
    // Corrupt an entry after entry 12.
    disk.flip("segment-00000001.wal", 56_000, 1);
    assert!(Wal::plan_repair(&*disk.attach()).unwrap().is_some());
    let restarted_member = cluster.open(1).await;
    assert_eq!(numbers(&restarted_member).await, Vec::from_iter(0..30));
    propose(&restarted_member, 30..40).await;
    assert_eq!(numbers(&restarted_member).await, Vec::from_iter(0..40));
}

#[tokio::test(start_paused = true)]
async fn verify_tail_does_not_wait_for_repair() {
    let mut cluster = with_small_segments(3).configure(|it| it.verify_log = VerifyLog::Tail);
    cluster.open_all().await;
    propose(&cluster[3], 0..60).await;
    cluster.stop(1..=3).await;
    cluster.disk(3).flip("segment-00000001.wal", 20_000, 1);
    let opened = tokio::time::timeout(TIMEOUT, cluster.open(3)).await;
    assert_eq!(opened.expect("opening does not wait for peers").status_now().stopped, None);
}

#[tokio::test(start_paused = true)]
async fn shutdown_makes_sync_point_durable() {
    let mut cluster = with_small_segments(1);
    let disk = cluster.disk(1).clone();
    let sync_points = || {
        let file = disk.attach().open("committed").unwrap();
        [32, 512 + 32].map(|offset| file.copy(offset, 128).unwrap())
    };

    for number in 0..5 {
        propose(&cluster.open(1).await, number..number + 1).await;
        cluster[1].shutdown().await;

        let before = sync_points();
        disk.power_cut();
        assert_eq!(sync_points(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn quiet_member_continues_in_small_segment() {
    let cluster = with_small_segments(1).configure(|it| it.snapshot_entries = 4).started().await;
    propose(&cluster[1], 0..100).await;

    let disk = cluster.disk(1).attach();
    let active_bytes = || {
        let name = disk.list().unwrap().into_iter().rfind(|name| name.starts_with("segment-"));
        disk.open(&name.unwrap()).unwrap().len()
    };

    // Snapshots run beside the burst, so it may end in a small segment. It then continues.
    let mut number = 100;
    while active_bytes() < 64 << 10 {
        assert!(number < 200, "the segments stay small under load");
        propose(&cluster[1], number..number + 1).await;
        number += 1;
    }

    wait_until(async || active_bytes() <= 32 << 10).await;
}
