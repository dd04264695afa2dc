//! Tests of [`Batcher`]. The node simulator covers failovers.

use crate::store::{Command, Store};
use crate::testing::{Cluster, Counter, wait_for_status};
use crate::{Applied, Batcher, Error, Node, StateMachine};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::task::JoinHandle;

type Proposal<R> = JoinHandle<Result<Applied<R>, Error>>;

/// Returns a batcher that has a session.
async fn ready<S: StateMachine>(node: &Node<S>, first: S::Command) -> Batcher<S> {
    let batcher = node.batcher();
    let _ = batcher.propose(first).await.unwrap();
    batcher
}

fn spawn<S: StateMachine>(batcher: &Batcher<S>, command: S::Command) -> Proposal<S::Reply> {
    let batcher = batcher.clone();
    tokio::spawn(async move { batcher.propose(command).await })
}

async fn propose_all<S: StateMachine>(
    batcher: &Batcher<S>,
    commands: impl IntoIterator<Item = S::Command>,
) -> Vec<Result<Applied<S::Reply>, Error>> {
    let tasks: Vec<_> = commands.into_iter().map(|command| spawn(batcher, command)).collect();
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.unwrap());
    }
    results
}

fn count_entries<R>(results: &[Result<Applied<R>, Error>]) -> usize {
    results.iter().flatten().map(|applied| applied.index).collect::<BTreeSet<_>>().len()
}

fn put(key: usize, bytes: usize) -> Command {
    Command::Put { key: key.to_string(), value: vec![1; bytes].into(), expect: None }
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_share_an_entry() {
    let cluster = Cluster::<Counter>::start(3).await;

    // A new batcher has no session yet.
    let results = propose_all(&cluster[2].batcher(), [1; 100]).await;
    assert_eq!(count_entries(&results), 2, "only the first caller is alone");
    assert!(results.into_iter().map(|result| result.unwrap().reply).eq(1..=100));
}

#[tokio::test(start_paused = true)]
async fn entries_and_waiting_bytes_are_limited() {
    let cluster = Cluster::<Store>::new(1).configure(|config| {
        config.command_bytes_max = 100_000;
        config.waiting_bytes_max = 200_000;
    });
    let cluster = cluster.started().await;
    let batcher = ready(&cluster[1], put(0, 0)).await;

    let results = propose_all(&batcher, (0..30).map(|key| put(key, 10_000))).await;
    let (accepted, refused) = results.split_at(19);
    assert!(refused.iter().all(|result| matches!(result, Err(Error::Busy { .. }))), "{refused:?}");
    assert!(accepted.iter().all(Result::is_ok), "{accepted:?}");
    assert_eq!(count_entries(accepted), 1 + 3, "six commands fit into a shared entry");
    assert!(accepted.iter().flatten().is_sorted_by_key(|applied| applied.index), "{accepted:?}");
}

#[tokio::test(start_paused = true)]
async fn bad_command_fails_alone() {
    let cluster = Cluster::<Counter>::start(1).await;
    let batcher = ready(&cluster[1], 0).await;
    let results = propose_all(&batcher, [1, 1, Counter::UNSUPPORTED_COMMAND, 1]).await;
    assert!(matches!(&results[..], [Ok(_), Ok(_), Err(Error::NotUpgraded { .. }), Ok(_)]));

    let builder = Cluster::<Store>::new(1).builder(1).store_bytes_max(5_000);
    let batcher = ready(&builder.open(Store::default()).await.unwrap(), put(0, 0)).await;
    let commands = [put(1, 1), put(2, 1), put(3, 6_000), put(4, 5 << 20), put(5, 1)];
    let results = propose_all(&batcher, commands).await;
    let is_alone = matches!(
        &results[..],
        [Ok(_), Ok(_), Err(Error::StoreFull { .. }), Err(Error::TooLarge { .. }), Ok(_)]
    );
    assert!(is_alone, "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn caller_that_leaves_before_submission_has_no_effect() {
    const SHORT: Duration = Duration::from_millis(1);

    let cluster = Cluster::<Counter>::new(3).configure(|config| {
        config.command_bytes_max = 10_000;
        config.waiting_bytes_max = 20_000;
    });
    let cluster = cluster.started().await;
    let leader = cluster.leader().await;
    let batcher = ready(&cluster[leader], 0).await;
    let last = batcher.propose(0).await.unwrap().index.0;

    // The cut keeps a lone command and a shared entry in flight.
    cluster.isolate(leader);
    let lone = spawn(&batcher, 1);
    let sharing = spawn(&batcher, 10);
    let hasty = batcher.clone();
    let submitted = tokio::spawn(async move { hasty.propose_within(SHORT, 100).await });
    wait_for_status(&cluster[leader], |status| status.last == last + 2).await;
    assert!(matches!(submitted.await.unwrap(), Err(Error::Unknown { .. })));

    // Together, these callers would exceed the limit on waiting bytes.
    for _ in 0..200 {
        let timed_out = batcher.propose_within(Duration::ZERO, 1_000).await;
        assert!(matches!(timed_out, Err(Error::Unavailable { .. })), "{timed_out:?}");
    }
    tokio::time::timeout(SHORT, batcher.propose(10_000)).await.unwrap_err();
    let waiting = spawn(&batcher, 100_000);

    cluster.heal();
    for proposal in [lone, sharing, waiting] {
        let _ = proposal.await.unwrap().unwrap();
    }
    assert_eq!(cluster[leader].read(|counter| counter.0).await, Ok(100_111));
}

#[tokio::test(start_paused = true)]
async fn refused_command_has_known_outcome_after_its_deadline() {
    const TIMEOUT: Duration = Duration::from_secs(1);

    let builder = Cluster::<Store>::new(1).builder(1).store_bytes_max(5_000);
    let batcher = ready(&builder.open(Store::default()).await.unwrap(), put(0, 0)).await;

    // The large command fails the shared entry, of which `late` learns only after its deadline.
    let mut lone = pin!(batcher.propose(put(1, 1)));
    let mut late = pin!(batcher.propose_within(TIMEOUT, put(2, 1)));
    let mut large = pin!(batcher.propose(put(3, 6_000)));
    poll_fn(|cx| {
        assert!(lone.as_mut().poll(cx).is_pending() && late.as_mut().poll(cx).is_pending());
        assert!(large.as_mut().poll(cx).is_pending());
        Poll::Ready(())
    })
    .await;
    tokio::time::sleep(2 * TIMEOUT).await;

    let result = late.await;
    assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
}
