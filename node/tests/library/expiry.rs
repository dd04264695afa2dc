//! State that expires by log time: all members forget it at the same entry, without a wall clock
//! and without a command.

use crate::forward::Forward;
use crate::local::open;
use holm::{Config, Edges, Index, Node, Position, Start, StateMachine, Storage};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Users who are logged in, and when each login ends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Logins {
    now: Duration,
    index: u64,
    ends: BTreeMap<String, Duration>,
    /// The log time at which each command was applied, and at which each login was forgotten.
    history: Vec<(u64, Duration, String)>,
}

impl StateMachine for Logins {
    type Command = (String, Duration);
    type Reply = (u64, Duration);
    type Snapshot = Self;

    fn apply(&mut self, (user, lasts): (String, Duration)) -> (u64, Duration) {
        self.history.push((self.index, self.now, format!("{user} comes")));
        self.ends.insert(user, self.now + lasts);
        (self.index, self.now)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }

    fn advance(&mut self, to: Position) {
        (self.now, self.index) = (to.time, to.index.0);
        for (user, _) in self.ends.extract_if(.., |_, end| *end <= to.time) {
            self.history.push((to.index.0, to.time, format!("{user} goes")));
        }
    }

    fn due(&self) -> Option<Duration> {
        self.ends.values().min().copied()
    }
}

/// Waits until nobody is logged in on this member, and returns its state.
async fn until_empty(node: &Node<Logins>) -> Logins {
    let mut status = node.status();
    loop {
        status.borrow_and_update();
        let seen = node.read_local(Logins::clone).await.unwrap().value;
        if seen.ends.is_empty() && !seen.history.is_empty() {
            return seen;
        }
        status.changed().await.unwrap();
    }
}

#[tokio::test]
async fn every_member_forgets_at_the_same_entry_although_no_command_comes() {
    let nodes = open::<Logins>(|_| ()).await;
    let lasts = Duration::from_millis(300);
    let first = nodes[0].propose(("ada".into(), lasts)).await.unwrap();
    assert_eq!(first.reply.0, first.index.0, "`apply` knew its index");
    let states = [until_empty(&nodes[0]).await, until_empty(&nodes[1]).await];
    assert_eq!(states[0].history, states[1].history);
    let [(_, came, _), (at, went, _)] = &states[0].history[..] else { panic!("{states:?}") };
    assert!(*at > first.index.0 && *went >= *came + lasts, "{states:?}");
}

#[tokio::test]
async fn a_restarted_member_sees_the_same_indexes_and_log_times_again() {
    let directory = tempfile::tempdir().unwrap();
    let open = async |start: Start, snapshot_entries: u64| {
        let mut config = Config::local_cluster(1).await.unwrap().remove(0);
        config.storage = Storage::Disk(directory.path().into());
        (config.start, config.snapshot_entries) = (start, snapshot_entries);
        config.request_timeout = Duration::from_secs(60);
        Node::open(config, Logins::default()).await.unwrap()
    };
    // Replays the log, then restores a snapshot.
    let mut before = None;
    for (start, snapshot_entries) in
        [(Start::Bootstrap, 1_000), (Start::Join, 1_000), (Start::Join, 3), (Start::Join, 3)]
    {
        let node = open(start, snapshot_entries).await;
        let seen = node.read(Logins::clone).await.unwrap();
        if let Some(before) = before {
            assert_eq!(seen.history, before);
        }
        for user in ["ada", "bob", "eve", "joe"] {
            let applied = node.propose((user.into(), Duration::from_secs(3600))).await.unwrap();
            let (index, time) = applied.reply;
            assert_eq!(Index(index), applied.index);
            assert!(time >= seen.now, "log time goes back");
        }
        if snapshot_entries == 3 {
            node.status().wait_for(|status| status.snapshot > 0).await.unwrap();
        }
        before = Some(node.read(|logins| logins.history.clone()).await.unwrap());
        node.shutdown().await;
    }
}

#[tokio::test]
async fn ttl_on_idle_member_with_restarts_counts_every_leadership() {
    let directory = tempfile::tempdir().unwrap();
    // Three leaderships of 20 s. Each is shorter than the TTL and than the longest mark interval.
    for (start, logins) in [(Start::Bootstrap, 1), (Start::Join, 1), (Start::Join, 0)] {
        let mut config = Config::local_cluster(1).await.unwrap().remove(0);
        (config.start, config.request_timeout) = (start, Duration::from_secs(60));
        let (edges, clock) = Forward::install(Edges::in_directory(directory.path()).unwrap());
        let node = Node::open_with(config, edges, Logins::default()).await.unwrap();
        if start == Start::Bootstrap {
            node.propose(("ada".into(), Duration::from_secs(59))).await.unwrap();
        }
        let before = node.read(|state| state.now).await.unwrap();
        clock.by.store(20_000, Ordering::SeqCst);
        let advanced = move |state: &Logins| {
            (state.now >= before + Duration::from_secs(20)).then_some(state.ends.len())
        };
        let mut marked = node.watch(advanced).unwrap();
        let left = tokio::time::timeout(Duration::from_secs(15), marked.next()).await;
        assert_eq!(left.expect("the idle leader records log time"), Some(logins));
        node.shutdown().await;
    }
}
