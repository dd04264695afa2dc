//! The state machine has a task of its own, so a slow `apply` does not slow the member down; and
//! readers choose how fresh the state has to be.

use crate::local::{first_to_stop, open};
use holm::store::{self, Store};
use holm::{Consistency, Error, Index, Node, Position, ReadOptions, Seen, StateMachine, Stop};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::time::Duration;

/// A sum with a slow `apply`, which claims to be quick.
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
    /// Whether members run on this thread, and would stop while the state is copied here.
    static RUNS_MEMBERS: Cell<bool> = const { Cell::new(false) };
}

const SLOW: Duration = Duration::from_millis(100);
/// Longer than one attempt to read.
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
        assert!(!RUNS_MEMBERS.get(), "heartbeats wait for this");
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

/// Proposes all commands at once, on the members in turn.
async fn propose_all(nodes: &[Node<Sum>], commands: usize, command: Command) {
    let propose = |nth: usize| {
        let node = nodes[nth % nodes.len()].clone();
        tokio::task::spawn(async move { node.propose(command).await })
    };
    let proposals: Vec<_> = (0..commands).map(propose).collect();
    for proposal in proposals {
        if let Err(error) = proposal.await.unwrap() {
            let all: Vec<_> = nodes.iter().map(|node| node.status().borrow().clone()).collect();
            panic!("{error}; the members are {all:#?}");
        }
    }
}

async fn a_slow_apply_delays_neither_heartbeats_nor_appends() {
    // An election would begin after 300 ms without a heartbeat.
    let nodes = open::<Sum>(|config| config.election_ticks = 30).await;
    nodes[0].propose(Command::Add(1)).await.unwrap();
    let elections = || nodes.iter().map(|node| node.status().borrow().elections).sum::<u64>();
    let before = elections();
    propose_all(&nodes, 30, Command::AddSlowly(1)).await;
    assert_eq!(elections(), before, "somebody missed the leader while the state was busy");
    assert_eq!(nodes[2].read(|sum| sum.0).await.unwrap(), 31);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_apply_delays_neither_heartbeats_nor_appends_on_several_threads() {
    a_slow_apply_delays_neither_heartbeats_nor_appends().await;
}

#[tokio::test]
async fn a_slow_apply_delays_neither_heartbeats_nor_appends_on_one_thread() {
    a_slow_apply_delays_neither_heartbeats_nor_appends().await;
}

#[tokio::test]
async fn the_state_is_frozen_and_copied_on_another_thread_than_the_members() {
    let nodes = open::<Sum>(|config| config.snapshot_entries = 2).await;
    // Opening a node freezes its first state here, while nothing runs yet.
    RUNS_MEMBERS.set(true);
    propose_all(&nodes, 6, Command::Add(1)).await;
    let goes_on = |status: &holm::Status| status.snapshot > 0 || status.stopped.is_some();
    let status = nodes[0].status().wait_for(goes_on).await.unwrap().clone();
    assert_eq!(status.stopped, None);
    nodes[0].backup(ReadOptions::default()).await.unwrap();
}

/// Notes whether it has expired on the members' thread.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Alarm {
    now: Duration,
    due: Option<Duration>,
    held_up_members: Option<bool>,
}

impl StateMachine for Alarm {
    type Command = Duration;
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, after: Duration) {
        assert!(!RUNS_MEMBERS.get(), "heartbeats wait for this");
        self.due = Some(self.now + after);
    }

    fn advance(&mut self, to: Position) {
        self.now = to.time;
        if self.due.take_if(|due| *due <= to.time).is_some() {
            self.held_up_members = Some(RUNS_MEMBERS.get());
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

#[tokio::test]
async fn commands_and_expiry_run_on_another_thread_than_the_members_even_the_first_time() {
    let nodes = open::<Alarm>(|_| ()).await;
    RUNS_MEMBERS.set(true);
    nodes[0].propose(Duration::from_millis(100)).await.unwrap();
    while nodes[0].read(|alarm| alarm.due.is_some()).await.unwrap() {}
    assert_eq!(nodes[0].read(|alarm| alarm.held_up_members).await.unwrap(), Some(false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_confirmed_read_waits_for_a_busy_state() {
    let nodes = open::<Sum>(|_| ()).await;
    let before = nodes[0].propose(Command::Add(1)).await.unwrap().index.0;
    let slow = nodes[0].clone();
    let slow = tokio::task::spawn(async move { slow.propose(Command::AddVerySlowly(1)).await });
    nodes[2].status().wait_for(|status| status.commit > before).await.unwrap();
    assert_eq!(nodes[2].read(|sum| sum.0).await.unwrap(), 2);
    slow.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_of_a_slow_state_machine_are_bounded() {
    let nodes = open::<Sum>(|config| config.waiting_requests_max = 5).await;
    nodes[0].propose(Command::Add(1)).await.unwrap();
    let propose = || {
        let node = nodes[0].clone();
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
    assert_eq!(nodes[0].read(|sum| sum.0).await.unwrap(), 1 + applied);
}

#[tokio::test]
async fn a_panic_in_apply_stops_the_member_and_is_reported() {
    let nodes = open::<Sum>(|_| ()).await;
    let caller = nodes[0].clone();
    let proposed = tokio::task::spawn(async move { caller.propose(Command::Panic).await });
    let Stop::Fault(why) = first_to_stop(&nodes).await else { panic!("it was no fault") };
    assert!(why.contains("the state machine panicked at the command with index "), "{why}");
    for node in nodes {
        node.shutdown().await;
    }
    let failed = proposed.await.unwrap().unwrap_err();
    assert!(matches!(failed, Error::Stopped { .. } | Error::Unknown { .. }), "{failed}");
}

#[tokio::test]
async fn a_read_from_an_index_sees_what_was_written_elsewhere_up_to_it() {
    let nodes = open::<Sum>(|_| ()).await;
    for (nth, writer) in nodes.iter().enumerate() {
        let written = writer.propose(Command::Add(1)).await.unwrap();
        for reader in &nodes {
            let seen = reader.read_from(written.index, |sum| sum.0).await.unwrap();
            assert_eq!(seen.value, nth as u64 + 1);
            assert!(seen.index >= written.index);
        }
    }
    let options = ReadOptions {
        consistency: Consistency::From(Index(1_000)),
        timeout: Some(Duration::from_millis(100)),
    };
    let early = nodes[0].read_with(options, |sum| sum.0).await.unwrap_err();
    assert!(matches!(early, Error::Unavailable { .. }), "{early}");
}

#[tokio::test]
async fn a_read_by_lease_sees_what_was_written_before_it_on_any_member() {
    let nodes = open::<Sum>(|_| ()).await;
    for written in 1..=20 {
        nodes[0].propose(Command::Add(1)).await.unwrap();
        for reader in &nodes {
            assert_eq!(reader.read_lease(|sum| sum.0).await.unwrap(), written);
        }
    }
    let Seen { value, index } = nodes[0].read_local(|sum| sum.0).await.unwrap();
    assert_eq!(value, 20);
    assert!(index.0 > 20, "{index}");
}

#[tokio::test]
async fn a_snapshot_is_taken_after_many_bytes_in_few_entries() {
    let nodes = open::<Sum>(|config| config.snapshot_log_bytes = 2_000).await;
    for _ in 0..40 {
        nodes[0].propose(Command::Add(1)).await.unwrap();
    }
    let mut status = nodes[0].status();
    let taken = status.wait_for(|status| status.snapshot > 0).await.unwrap().snapshot;
    assert!(taken < 40, "{taken}");
}

#[tokio::test]
async fn the_log_grows_to_the_last_snapshot_s_file_or_to_half_its_plain_size() {
    let mut seed = 21;
    let noise = (0..100_000).map(|_| holm_raft_core::split_mix(&mut seed).to_le_bytes()[0]);
    for (large, entries) in [(vec![7; 100_000], 50), (noise.collect(), 100)] {
        let nodes = open::<Store>(|config| config.snapshot_log_bytes = 4_096).await;
        let put = async |key: &str, value: Vec<u8>| {
            let put = store::Command::Put { key: key.into(), value: value.into(), expect: None };
            nodes[0].propose(put).await.unwrap().index.0
        };
        let mut status = nodes[0].status();
        let first = put("large", large).await;
        let first = status.wait_for(|status| status.snapshot >= first).await.unwrap().snapshot;
        for _ in 0..entries + 10 {
            // With its envelope, each counts for about 1,000 bytes.
            put("small", vec![0; 907]).await;
        }
        let second = status.wait_for(|status| status.snapshot > first).await.unwrap().snapshot;
        assert!((entries..entries + 5).contains(&(second - first)), "{first}, then {second}");
    }
}
