//! What clients send to the queue, and what they get back.

use serde::{Deserialize, Serialize};

/// A change to the queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Adds a job.
    Enqueue { payload: String },
    /// Leases the job that has been ready for the longest time.
    Take { lease_ms: u64 },
    /// Ends a job, unless its lease has expired.
    Finish { lease: u64, result: String },
    /// Acknowledges the events up to this position. `Node::deliver` proposes it.
    Delivered(u64),
}

/// The result of a [`Command`]. A rejection is a reply too, because all members must agree on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The new job's id.
    Enqueued(u64),
    /// The job belongs to the caller until `lease` expires.
    Leased { job: Job, lease: u64 },
    /// `Finish` or `Delivered` has taken effect.
    Done,
    /// No job is ready.
    Empty,
    /// The lease has expired, or its job is already finished.
    LeaseLost,
    /// There are too many unfinished jobs and undelivered events.
    Full,
    /// The payload or the result exceeds [`TEXT_BYTES_MAX`](crate::TEXT_BYTES_MAX).
    TooLarge,
}

/// A read of the queue, which writes nothing to the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    Counts,
}

/// The number of jobs in each stage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub ready: usize,
    pub leased: usize,
    pub delayed: usize,
    /// The jobs that have ended, but whose events are not delivered yet.
    pub undelivered: usize,
}

impl Counts {
    pub fn total(&self) -> usize {
        self.ready + self.leased + self.delayed + self.undelivered
    }
}

/// The end of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Finished { id: u64, result: String },
    Abandoned { id: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub id: u64,
    pub payload: String,
    /// How often the job has been leased.
    pub attempts: u32,
}
