//! Tests that the state machine runs on its own task, so that a slow `apply` does not delay the
//! Raft protocol, and tests of the read consistency levels and the snapshot thresholds.

use crate::store::{self, Store};
use crate::testing::{Cluster, TIMEOUT, wait_for_status, wait_until};
use crate::tests::support::first_to_stop;
use crate::{
    Config, Consistency, Error, Index, Position, ReadOptions, ReadResult, StateMachine, Stop,
};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::time::Duration;

/// A sum with a slow `apply`, although `may_block` returns `false`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum(u64);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Command {
    Add(u64),
    AddSlowly(u64),
    AddVerySlowly(u64),
    Panic,
}

thread_local! {
    /// True on the thread that runs the members' async tasks. Blocking that thread would stall the
    /// members.
    static IS_RUNTIME_THREAD: Cell<bool> = const { Cell::new(false) };
}

const SLOW: Duration = Duration::from_millis(100);
/// Longer than the timeout of one read attempt.
const VERY_SLOW: Duration = Duration::from_millis(1_200);

impl StateMachine for Sum {
    type Command = Command;
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, command: Command) -> u64 {
        match command {
            Command::Add(add) => self.0 += add,
            Command::AddSlowly(add) => {
                std::thread::sleep(SLOW);
                self.0 += add;
            }
            Command::AddVerySlowly(add) => {
                std::thread::sleep(VERY_SLOW);
                self.0 += add;
            }
            Command::Panic => panic!("a command that can't be applied"),
        }
        self.0
    }

    fn may_block(&self, _: Position) -> bool {
        false
    }

    fn snapshot(&self) -> Self {
        assert!(!IS_RUNTIME_THREAD.get(), "this call would delay heartbeats");
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

/// Proposes `commands` commands concurrently, distributed round-robin over the members.
async fn propose_all(cluster: &Cluster<Sum>, commands: u64, command: Command) {
    let propose = |position: u64| {
        let node = cluster[position % 3 + 1].clone();
        tokio::task::spawn(async move { node.propose(command).await })
    };
    let proposals: Vec<_> = (0..commands).map(propose).collect();
    for proposal in proposals {
        if let Err(error) = proposal.await.unwrap() {
            let all: Vec<_> = cluster.nodes().map(|node| node.status_now()).collect();
            panic!("{error}; the members are {all:#?}");
        }
    }
}

/// Starts a cluster for a test in real time. In virtual time, `apply` is never slow.
async fn start_in_real_time(adjust: fn(&mut Config)) -> Cluster<Sum> {
    Cluster::new(3).configure(|it| it.request_timeout = TIMEOUT).configure(adjust).started().await
}

async fn check_slow_apply_causes_no_election() {
    // An election would start after 300 ms without a heartbeat.
    let cluster = start_in_real_time(|config| config.election_ticks = 30).await;
    let _ = cluster[1].propose(Command::Add(1)).await.unwrap();
    let elections = || cluster.nodes().map(|node| node.status().borrow().elections).sum::<u64>();
    let before = elections();
    propose_all(&cluster, 30, Command::AddSlowly(1)).await;
    assert_eq!(elections(), before, "a slow apply caused an election");
    assert_eq!(cluster[3].read(|sum| sum.0).await.unwrap(), 31);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_apply_multi_thread_causes_no_election() {
    check_slow_apply_causes_no_election().await;
}

#[tokio::test]
async fn slow_apply_single_thread_causes_no_election() {
    check_slow_apply_causes_no_election().await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_runs_off_runtime_thread() {
    let cluster = Cluster::<Sum>::start_with(3, |config| config.snapshot_entries = 2).await;
    // Set the flag only now: opening a member takes an initial snapshot on this thread, before any
    // task runs.
    IS_RUNTIME_THREAD.set(true);
    propose_all(&cluster, 6, Command::Add(1)).await;
    let has_snapshot_or_stopped =
        |status: &crate::Status| status.snapshot > 0 || status.stopped.is_some();
    let status = wait_for_status(&cluster[1], has_snapshot_or_stopped).await;
    assert_eq!(status.stopped, None);
    cluster[1].backup(ReadOptions::default()).await.unwrap();
}

/// A timer that records whether its expiry ran on the runtime's thread.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Alarm {
    now: Duration,
    due: Option<Duration>,
    expired_on_runtime_thread: Option<bool>,
}

impl StateMachine for Alarm {
    type Command = Duration;
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, after: Duration) {
        assert!(!IS_RUNTIME_THREAD.get(), "this call would delay heartbeats");
        self.due = Some(self.now + after);
    }

    fn advance(&mut self, to: Position) {
        self.now = to.time;
        if self.due.take_if(|due| *due <= to.time).is_some() {
            self.expired_on_runtime_thread = Some(IS_RUNTIME_THREAD.get());
        }
    }

    fn due(&self) -> Option<Duration> {
        self.due
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

#[tokio::test(start_paused = true)]
async fn first_apply_and_expiry_run_off_runtime_thread() {
    let cluster = Cluster::<Alarm>::start(3).await;
    IS_RUNTIME_THREAD.set(true);
    let _ = cluster[1].propose(Duration::from_millis(100)).await.unwrap();
    wait_until(async || cluster[1].read(|alarm| alarm.due.is_none()).await.unwrap()).await;
    assert_eq!(
        cluster[1].read(|alarm| alarm.expired_on_runtime_thread).await.unwrap(),
        Some(false)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_read_waits_for_slow_apply() {
    let cluster = start_in_real_time(|_| ()).await;
    let before = cluster[1].propose(Command::Add(1)).await.unwrap().index.0;
    let slow = cluster[1].clone();
    let slow = tokio::task::spawn(async move { slow.propose(Command::AddVerySlowly(1)).await });
    wait_for_status(&cluster[3], |status| status.commit > before).await;
    assert_eq!(cluster[3].read(|sum| sum.0).await.unwrap(), 2);
    let _ = slow.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_apply_limits_waiting_requests() {
    let cluster = start_in_real_time(|config| config.waiting_requests_max = 5).await;
    let _ = cluster[1].propose(Command::Add(1)).await.unwrap();
    let propose = || {
        let node = cluster[1].clone();
        tokio::task::spawn(async move { node.propose(Command::AddSlowly(1)).await })
    };
    let proposals: Vec<_> = (0..50).map(|_| propose()).collect();
    let (mut applied, mut busy) = (0, 0);
    for proposal in proposals {
        match proposal.await.unwrap() {
            Ok(_) => applied += 1,
            Err(Error::Busy { limit: "waiting_requests_max" }) => busy += 1,
            Err(other) => panic!("{other}"),
        }
    }
    assert!(applied >= 5 && busy >= 20, "{applied} applied, {busy} refused");
    assert_eq!(cluster[1].read(|sum| sum.0).await.unwrap(), 1 + applied);
}

#[tokio::test(start_paused = true)]
async fn waiting_commands_are_limited_in_bytes() {
    const VALUE_BYTES: usize = 3_000;
    let cluster = Cluster::<Store>::start_with(1, |config| {
        config.command_bytes_max = 4_096;
        config.waiting_bytes_max = 4_096;
    })
    .await;
    let put = || {
        let value = vec![7; VALUE_BYTES].into();
        cluster[1].propose(store::Command::Put { key: "key".into(), value, expect: None })
    };

    let (first, second) = tokio::join!(put(), put());
    let _ = first.unwrap();
    assert_eq!(second, Err(Error::Busy { limit: "waiting_bytes_max" }));

    // An applied command no longer counts.
    let _ = put().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn apply_panic_stops_member_with_fault() {
    let cluster = Cluster::<Sum>::start(3).await;
    let caller = cluster[1].clone();
    let proposed = tokio::task::spawn(async move { caller.propose(Command::Panic).await });
    let Stop::Fault(why) = first_to_stop(&cluster).await else { panic!("expected a fault") };
    assert!(why.contains("the state machine panicked at the command with index "), "{why}");
    cluster.stop(1..=3).await;
    let failed = proposed.await.unwrap().unwrap_err();
    assert!(matches!(failed, Error::Stopped { .. } | Error::Unknown { .. }), "{failed}");
}

#[tokio::test(start_paused = true)]
async fn read_from_index_sees_remote_write() {
    let cluster = Cluster::<Sum>::start(3).await;
    for (position, writer) in cluster.nodes().enumerate() {
        let written = writer.propose(Command::Add(1)).await.unwrap();
        for reader in cluster.nodes() {
            let result = reader.read_from(written.index, |sum| sum.0).await.unwrap();
            assert_eq!(result.value, position as u64 + 1);
            assert!(result.index >= written.index);
        }
    }
    let options = ReadOptions {
        consistency: Consistency::From(Index(1_000)),
        timeout: Some(Duration::from_millis(100)),
    };
    let early = cluster[1].read_with(options, |sum| sum.0).await.unwrap_err();
    assert!(matches!(early, Error::Unavailable { .. }), "{early}");
}

#[tokio::test(start_paused = true)]
async fn lease_read_sees_earlier_writes() {
    let cluster = Cluster::<Sum>::start(3).await;
    for written in 1..=20 {
        let _ = cluster[1].propose(Command::Add(1)).await.unwrap();
        for reader in cluster.nodes() {
            assert_eq!(reader.read_lease(|sum| sum.0).await.unwrap(), written);
        }
    }
    let ReadResult { value, index } = cluster[1].read_local(|sum| sum.0).await.unwrap();
    assert_eq!(value, 20);
    assert!(index.0 > 20, "{index}");
}

#[tokio::test(start_paused = true)]
async fn log_bytes_threshold_triggers_snapshot() {
    let cluster = Cluster::<Sum>::start_with(3, |config| config.snapshot_log_bytes = 2_000).await;
    for _ in 0..40 {
        let _ = cluster[1].propose(Command::Add(1)).await.unwrap();
    }
    let mut status = cluster[1].status();
    let snapshot_index = status.wait_for(|status| status.snapshot > 0).await.unwrap().snapshot;
    assert!(snapshot_index < 40, "{snapshot_index}");
}

#[tokio::test(start_paused = true)]
async fn snapshot_interval_scales_with_state_size() {
    let mut seed = 21;
    let noise = (0..100_000).map(|_| holm_raft_core::split_mix(&mut seed).to_le_bytes()[0]);
    for (large, entries) in [(vec![7; 100_000], 50), (noise.collect(), 100)] {
        let cluster =
            Cluster::<Store>::start_with(3, |config| config.snapshot_log_bytes = 4_096).await;
        let put = async |key: &str, value: Vec<u8>| {
            let put = store::Command::Put { key: key.into(), value: value.into(), expect: None };
            cluster[1].propose(put).await.unwrap().index.0
        };
        let mut status = cluster[1].status();
        let first = put("large", large).await;
        let first = status.wait_for(|status| status.snapshot >= first).await.unwrap().snapshot;
        for _ in 0..entries + 10 {
            // Including its envelope, each entry counts as about 1,000 bytes.
            put("small", vec![0; 907]).await;
        }
        let second = status.wait_for(|status| status.snapshot > first).await.unwrap().snapshot;
        assert!((entries..entries + 5).contains(&(second - first)), "{first}, then {second}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_state_defers_next_snapshot() {
    let node = Cluster::<Store>::start_with(1, |config| config.snapshot_entries = 10).await.take(1);
    let put = async |key: &str, bytes: usize| {
        let value = vec![7; bytes].into();
        node.propose(store::Command::Put { key: key.into(), value, expect: None }).await.unwrap()
    };
    let _ = put("large", 1 << 20).await;
    for _ in 0..20 {
        let _ = put("small", 10).await;
    }
    let mut status = node.status();
    let taken = status.wait_for(|status| status.snapshot > 0).await.unwrap().snapshot;
    for _ in 0..200 {
        let _ = put("small", 10).await;
    }
    assert_eq!(node.status_now().snapshot, taken);
    let _ = put("large", 1 << 20).await;
    status.wait_for(|status| status.snapshot > taken).await.unwrap();
}
