//! Tests of `Node::subscribe` and `Node::deliver`. The node simulator covers crashes and restores.

use crate::cluster::members::Change;
use crate::health::diagnosis::ProblemCode;
use crate::testing::{Cluster, wait_until};
use crate::{Node, Outbox, ReadOptions, StateMachine, StateProblem, Stop};
use holm_state::outbox::read::{GapCause, keeps_pending};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Longer than any timeout or backoff.
const LONG: Duration = Duration::from_secs(15);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Feed(Outbox<char>);

#[derive(Serialize, Deserialize)]
enum Command {
    Publish(char),
    Delivered(u64),
}

impl StateMachine for Feed {
    type Command = Command;
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, command: Command) {
        match command {
            Command::Publish(letter) => {
                self.0.push(letter);
            }
            Command::Delivered(position) => self.0.acknowledge(position),
        }
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

async fn publish(node: &Node<Feed>, letters: &str) {
    for letter in letters.chars() {
        let _ = node.propose(Command::Publish(letter)).await.unwrap();
    }
}

async fn wait_for_delivery(node: &Node<Feed>) {
    wait_until(async || node.read(|feed| feed.0.pending()).await == Ok(0)).await;
}

#[tokio::test(start_paused = true)]
async fn subscription_on_lagging_member_waits() {
    let cluster = Cluster::<Feed>::start(3).await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    cluster.isolate(follower);
    publish(&cluster[leader], "abc").await;

    let mut events = cluster[follower].subscribe(|feed| &feed.0, 2).unwrap();
    assert_eq!(events.next().await.unwrap().unwrap_err().cause, GapCause::Outage);
    assert!(timeout(LONG, events.next()).await.is_err());

    cluster.heal();
    assert_eq!(events.next().await.unwrap().unwrap().value, 'c');

    cluster[follower].shutdown().await;
    assert_eq!(events.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn subscription_reports_each_long_outage_once_and_loses_nothing() {
    let cluster = Cluster::<Feed>::start(3).await;
    let [leader, successor, follower] = cluster.leader_and_followers().await;
    let mut events = cluster[follower].subscribe(|feed| &feed.0, 0).unwrap();

    let (transfer, next) =
        tokio::join!(cluster[leader].transfer(Some(successor)), timeout(LONG, events.next()));
    assert!(transfer.is_ok() && next.is_err(), "an election is no outage");

    for (position, letter) in (0..).zip(["a", "b"]) {
        cluster.isolate(follower);
        publish(&cluster[leader], letter).await;
        let gap = timeout(LONG, events.next()).await.unwrap().unwrap().unwrap_err();
        assert_eq!((gap.cause, gap.resumes_after), (GapCause::Outage, position));
        assert!(timeout(LONG, events.next()).await.is_err());

        // The subscriber does not wait while its member is connected.
        cluster.heal();
        cluster[follower].read(|_| ()).await.unwrap();
        assert_eq!(events.next().await.unwrap().unwrap().position, position + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_subscription_does_not_keep_member_running() {
    let mut cluster = Cluster::<Feed>::start(3).await;
    cluster.isolate(1);
    let status = cluster[1].status();

    let mut events = cluster[1].subscribe(|feed| &feed.0, 1).unwrap();
    assert!(timeout(cluster[1].handle.request_timeout() / 2, events.next()).await.is_err());

    drop(cluster.take(1));
    wait_until(async || status.borrow().stopped.is_some()).await;
    assert_eq!(events.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn subscription_after_unknown_position_reports_gap() {
    let cluster = Cluster::<Feed>::start(1).await;
    publish(&cluster[1], "a").await;

    let mut events = cluster[1].subscribe(|feed| &feed.0, u64::MAX).unwrap();
    assert_eq!(events.next().await.unwrap().unwrap_err().cause, GapCause::UnknownPosition);
    assert_eq!(events.next().await.unwrap().unwrap().value, 'a');
}

#[tokio::test(start_paused = true)]
async fn delivery_retries_and_then_writes_nothing() {
    let cluster = Cluster::<Feed>::start(1).await;
    let node = &cluster[1];
    publish(node, "ab").await;

    let (sender, mut calls) = mpsc::unbounded_channel();
    let mut attempt = 0;
    let delivery = tokio::spawn(node.deliver(
        |feed| &feed.0,
        Command::Delivered,
        move |batch| {
            sender.send(batch.into_iter().map(|event| event.value).collect::<String>()).unwrap();
            attempt += 1;
            async move {
                match attempt {
                    1 => Err("the receiver is down".into()),
                    2 => panic!("a bug in the handler"),
                    _ => Ok(()),
                }
            }
        },
    ));
    wait_for_delivery(node).await;

    let applied = async || node.read_local(|_| ()).await.unwrap().index;
    let before = applied().await;
    sleep(LONG).await;
    assert_eq!(applied().await, before);

    node.shutdown().await;
    assert!(matches!(delivery.await, Ok(Stop::Shutdown)));
    assert_eq!(Vec::from_iter(std::iter::from_fn(|| calls.try_recv().ok())), ["a", "a", "a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn delivery_follows_the_leadership() {
    let cluster = Cluster::<Feed>::start(3).await;
    let [first, second, _] = cluster.leader_and_followers().await;

    // No call returns, so each leader receives the same event.
    let (sender, mut calls) = mpsc::unbounded_channel();
    for id in [first, second] {
        let sender = sender.clone();
        tokio::spawn(cluster[id].deliver(
            |feed| &feed.0,
            Command::Delivered,
            move |batch| {
                sender.send((id, batch.events[0].value)).unwrap();
                std::future::pending()
            },
        ));
    }
    publish(&cluster[first], "a").await;
    assert_eq!(calls.recv().await, Some((first, 'a')));

    for (from, to) in [(first, second), (second, first)] {
        cluster[from].transfer(Some(to)).await.unwrap();
        assert_eq!(calls.recv().await, Some((to, 'a')));
    }
}

#[tokio::test(start_paused = true)]
async fn delivery_works_when_subscribers_hold_all_watches() {
    let cluster = Cluster::<Feed>::new(1).with_options(|_, builder| builder.watches_max(1));
    let cluster = cluster.started().await;
    let node = &cluster[1];
    let mut events = node.subscribe(|feed| &feed.0, 0).unwrap();

    tokio::spawn(node.deliver(|feed| &feed.0, Command::Delivered, |_| async { Ok(()) }));
    publish(node, "a").await;
    wait_for_delivery(node).await;
    assert_eq!(events.next().await.unwrap().unwrap().value, 'a');
}

#[tokio::test(start_paused = true)]
async fn batches_adapt_to_limited_receiver() {
    let cluster = Cluster::<Feed>::start(1).await;
    publish(&cluster[1], "abcdefg").await;

    let (sender, mut sizes) = mpsc::unbounded_channel();
    tokio::spawn(cluster[1].deliver(
        |feed| &feed.0,
        Command::Delivered,
        move |batch| {
            sender.send(batch.events.len()).unwrap();
            std::future::ready(if batch.events.len() < 4 { Ok(()) } else { Err("too many".into()) })
        },
    ));
    wait_for_delivery(&cluster[1]).await;

    assert_eq!(Vec::from_iter(std::iter::from_fn(|| sizes.try_recv().ok())), [1, 2, 4, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn persistent_failure_is_problem_until_events_are_acknowledged() {
    let cluster = Cluster::<Feed>::start(2).await;
    let [leader, follower] = cluster.leader_and_followers().await;
    let problem = async || {
        let problems = cluster[follower].diagnose().await.problems;
        problems.into_iter().find(|problem| problem.code == ProblemCode::DeliveryStalled)
    };

    let refuse = |_| async { Err("refused".into()) };
    tokio::spawn(cluster[leader].deliver(|feed| &feed.0, Command::Delivered, refuse));
    publish(&cluster[leader], "abc").await;
    sleep(LONG).await;
    assert_eq!(problem().await, None);

    sleep(4 * LONG).await;
    assert!(problem().await.unwrap().description.ends_with("(3 pending): refused"));
    assert_eq!(cluster.leader().await, leader);

    let _ = cluster[follower].propose(Command::Delivered(3)).await.unwrap();
    wait_until(async || problem().await.is_none()).await;
}

/// Starts a delivery whose handler never returns.
fn deliver_to_hung_receiver(node: &Node<Feed>) {
    tokio::spawn(node.deliver(|feed| &feed.0, Command::Delivered, |_| std::future::pending()));
}

async fn keeps_events(node: &Node<Feed>) -> bool {
    node.read(|feed| keeps_pending(&feed.0)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn backlog_beyond_capacity_is_kept_and_reported() {
    let cluster = Cluster::<Feed>::start(2).await;
    let [leader, follower] = cluster.leader_and_followers().await;
    deliver_to_hung_receiver(&cluster[leader]);

    let has_backlog = async || {
        let problems = cluster[follower].diagnose().await.problems;
        problems.iter().any(|problem| problem.code == ProblemCode::DeliveryBacklog)
    };
    let _ =
        cluster[leader].propose_batch((0..10_000).map(|_| Command::Publish('a'))).await.unwrap();
    wait_until(async || cluster[leader].report().deliveries[0].pending == 10_000).await;
    assert!(!has_backlog().await);

    publish(&cluster[leader], "b").await;
    assert_eq!(cluster[follower].read(|feed| feed.0.pending()).await, Ok(10_001));
    wait_until(has_backlog).await;
}

#[tokio::test(start_paused = true)]
async fn outbox_keeps_its_ring_until_all_members_are_upgraded() {
    let mut cluster = Cluster::<Feed>::start(3).await;
    let [leader, _, last] = cluster.leader_and_followers().await;
    cluster.stop([last]).await;
    let old = cluster.builder(last).declare_protocol(4).open(Feed::default()).await.unwrap();
    publish(&old, "a").await;

    // An older member computes the same state, also while it is absent.
    deliver_to_hung_receiver(&cluster[leader]);
    let _ = old.propose(Command::Delivered(1)).await.unwrap();
    old.shutdown().await;
    sleep(LONG).await;
    assert!(!keeps_events(&cluster[leader]).await);

    cluster.open(last).await;
    sleep(LONG).await;
    assert!(keeps_events(&cluster[leader]).await);
}

#[tokio::test(start_paused = true)]
async fn outbox_keeps_its_ring_while_a_learners_release_is_unknown() {
    let mut cluster = Cluster::<Feed>::new(3);
    let old = cluster.builder(3).declare_protocol(4).open(Feed::default()).await.unwrap();
    cluster.open(1).await;
    cluster.open(2).await;
    wait_until(async || cluster[1].transfer(Some(1)).await.is_ok()).await;
    cluster[1].change_members(Change::Demote { node: 3 }, None).await.unwrap();
    old.shutdown().await;

    // The others forget a learner's build when they restart.
    cluster.restart(1).await;
    cluster.restart(2).await;
    deliver_to_hung_receiver(&cluster[1]);
    deliver_to_hung_receiver(&cluster[2]);
    sleep(LONG).await;
    assert!(!keeps_events(&cluster[1]).await);

    cluster.open(3).await;
    wait_until(async || keeps_events(&cluster[1]).await).await;
}

#[tokio::test(start_paused = true)]
async fn positions_jump_after_restore_without_on_new_epoch() {
    let last_position = async |node: &Node<Feed>| node.read(|feed| feed.0.last_position()).await;
    let lost = Cluster::<Feed>::start(1).await;
    publish(&lost[1], "a").await;
    let backup = lost[1].backup(ReadOptions::default()).await.unwrap();
    publish(&lost[1], "b").await;

    let cluster = Cluster::<Feed>::new(1);
    cluster.restore(&backup).await.unwrap();
    let mut cluster = cluster.started().await;

    // The first push comes after the restore's own snapshot is gone.
    cluster[1].snapshot().await.unwrap();
    let node = cluster.restart(1).await;
    let gap = node.subscribe(|feed| &feed.0, 2).unwrap().next().await.unwrap().unwrap_err();
    assert_eq!((gap.cause, gap.resumes_after), (GapCause::NewEpoch, 1));

    publish(&node, "c").await;
    assert!(last_position(&node).await.unwrap() > last_position(&lost[1]).await.unwrap());
}

async fn problem_codes(node: &Node<Feed>) -> Vec<ProblemCode> {
    node.diagnose().await.problems.iter().map(|problem| problem.code).collect()
}

#[tokio::test(start_paused = true)]
async fn delivery_on_a_follower_keeps_the_first_events_and_its_absence_is_reported() {
    let cluster = Cluster::<Feed>::start(3).await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    let node = &cluster[follower];

    // The future is never polled.
    let delivery = node.deliver(|feed| &feed.0, Command::Delivered, |_| std::future::pending());
    let _ = node.propose_batch((0..10_001).map(|_| Command::Publish('a'))).await.unwrap();
    assert_eq!(node.read(|feed| feed.0.pending()).await, Ok(10_001));
    assert!(problem_codes(node).await.contains(&ProblemCode::DeliveryFault));

    wait_until(async || cluster[leader].state_problem() == Some(StateProblem::Undelivered)).await;
    drop(delivery);
    let _ = node.propose(Command::Delivered(10_001)).await.unwrap();
    wait_until(async || problem_codes(node).await.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn second_delivery_and_ineffective_acknowledgement_are_reported() {
    let cluster = Cluster::<Feed>::start(1).await;
    let node = &cluster[1];
    let fault = async || node.report().deliveries[0].fault.clone().unwrap_or_default();

    let wrong = node.deliver(|feed| &feed.0, |_| Command::Publish('x'), |_| std::future::pending());
    wait_until(async || fault().await.contains("has no effect")).await;
    assert!(problem_codes(node).await.contains(&ProblemCode::DeliveryFault));
    drop(wrong);
    wait_until(async || node.report().deliveries.is_empty()).await;

    deliver_to_hung_receiver(node);
    assert_eq!(fault().await, "");
    deliver_to_hung_receiver(node);
    assert!(fault().await.contains("two deliveries"));
}
