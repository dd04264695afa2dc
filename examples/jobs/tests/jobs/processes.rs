//! Runs three members and two workers as processes, and kills each member once.

use crate::deployment::{Deployment, MEMBERS};
use holm::{Error, Remote};
use jobs::{Command, Event, Query, Queue, Reply};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const JOBS_PER_KILL: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of each job, by id.
type Results = BTreeMap<u64, String>;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_job_finishes_exactly_once_when_each_member_is_killed() {
    let mut deployment = Deployment::start();
    let queue = Remote::<Queue>::new(deployment.endpoints.values())
        .token(&deployment.token)
        .timeout(TIMEOUT);
    let mut expected = Results::new();

    // The test holds one job itself, so that a lease spans the kills however fast the workers are.
    expected.insert(enqueue(&queue, "held").await, "HELD".into());
    let reply = queue.propose(Command::Take { lease_ms: u64::MAX }).await.unwrap().reply;
    let Reply::Leased { lease, .. } = reply else { panic!("no lease: {reply:?}") };

    // No client can make the delivery skip an event.
    let error = queue.propose(Command::Delivered(u64::MAX)).await.unwrap_err();
    assert!(matches!(&error, Error::Rejected { code, .. } if code == "forbidden"), "{error}");

    deployment.start_worker();
    deployment.start_worker();
    for id in 1..=MEMBERS {
        expected.extend(enqueue_during_kill(&queue, &mut deployment, id).await);

        // A linearizable query shows that the member has caught up, before the next one is killed.
        deployment.start_member(id);
        let member = Remote::<Queue>::new([&deployment.endpoints[&id]])
            .token(&deployment.token)
            .timeout(TIMEOUT);
        assert!(member.query(Query::Counts).await.unwrap().leased > 0);
    }

    let finish = Command::Finish { lease, result: "HELD".into() };
    assert_eq!(queue.propose(finish).await.unwrap().reply, Reply::Done);
    wait_until_drained(&queue).await;
    deployment.kill_workers();

    // An `Enqueue` that was applied twice would appear as an unexpected job.
    assert_eq!(delivered_results(&deployment), expected);

    #[cfg(unix)]
    {
        assert!(deployment.signal_member(1, "TERM").success());
        assert!(deployment.signal_member(2, "INT").success());
    }
}

/// Kills a member halfway through a series of new jobs. Returns the results that they should have.
async fn enqueue_during_kill(
    queue: &Remote<Queue>,
    deployment: &mut Deployment,
    member: usize,
) -> Results {
    let (halfway_sender, mut halfway) = mpsc::unbounded_channel();
    let queue = queue.clone();
    let producer = tokio::spawn(async move {
        let mut expected = Results::new();
        for number in 0..JOBS_PER_KILL {
            if number == JOBS_PER_KILL / 2 {
                halfway_sender.send(()).unwrap();
            }
            let payload = format!("job {member}.{number}");
            let id = enqueue(&queue, &payload).await;
            expected.insert(id, payload.to_ascii_uppercase());
        }
        expected
    });

    halfway.recv().await.unwrap();
    deployment.kill_member(member);

    let expected = producer.await.unwrap();
    assert_eq!(expected.len(), JOBS_PER_KILL, "each job has its own id");
    expected
}

async fn enqueue(queue: &Remote<Queue>, payload: &str) -> u64 {
    match queue.propose(Command::Enqueue { payload: payload.into() }).await.unwrap().reply {
        Reply::Enqueued(id) => id,
        other => panic!("unexpected reply: {other:?}"),
    }
}

/// Waits until all jobs have ended, and their events are delivered.
async fn wait_until_drained(queue: &Remote<Queue>) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let counts = queue.query(Query::Counts).await.unwrap();
        if counts.total() == 0 {
            break;
        }

        assert!(Instant::now() < deadline, "the queue is stuck at {counts:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the results in the delivered events. Panics if a job did not finish exactly once.
fn delivered_results(deployment: &Deployment) -> Results {
    // A new leader may repeat an event, but only at the same position.
    let mut events = BTreeMap::new();
    for event in deployment.printed_events() {
        if let Some(earlier) = events.insert(event.position, event.value.clone()) {
            assert_eq!(earlier, event.value, "two events share position {}", event.position);
        }
    }

    let mut results = Results::new();
    for event in events.into_values() {
        let Event::Finished { id, result } = event else { panic!("unexpected event: {event:?}") };
        assert_eq!(results.insert(id, result), None, "job {id} has finished twice");
    }
    results
}
