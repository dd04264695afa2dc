//! A worker, which is not a member and stores nothing. If it dies, its lease expires and another
//! worker gets the job.

use holm::{Remote, StateResult};
use jobs::{Command, Job, Query, Queue, Reply};
use std::time::Duration;
use tokio::time::sleep;

const LEASE_MS: u64 = 30_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const WORK_TIME: Duration = Duration::from_millis(100);

/// Runs one job after another. Returns only if a request fails for good.
pub async fn work(queue: &Remote<Queue>) -> StateResult<()> {
    loop {
        let reply = queue.propose(Command::Take { lease_ms: LEASE_MS }).await?.reply;
        let Reply::Leased { job, lease } = reply else {
            wait_for_job(queue).await?;
            continue;
        };

        let result = execute(&job).await;

        match queue.propose(Command::Finish { lease, result }).await?.reply {
            Reply::Done => tracing::info!("finished job {}", job.id),
            reason => tracing::warn!("the result of job {} was rejected: {reason:?}", job.id),
        }
    }
}

/// Polls with a query instead of `Take`, so that an idle cluster writes nothing.
async fn wait_for_job(queue: &Remote<Queue>) -> StateResult<()> {
    while queue.query(Query::Counts).await?.ready == 0 {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Stands in for real work, which must be safe to repeat after an expired lease.
async fn execute(job: &Job) -> String {
    sleep(WORK_TIME).await;
    job.payload.to_ascii_uppercase()
}
