//! The state machine: ordinary synchronous code, without a clock or I/O.

use crate::{Command, Counts, Event, Job, Query, Reply};
use holm::{Map, Outbox, Position, Queryable, StateMachine};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;

/// The number of expired leases after which a job is abandoned.
pub const ATTEMPTS_MAX: u32 = 3;
/// The size limit of a payload and of a result.
pub const TEXT_BYTES_MAX: usize = 1024;
/// The delay after a job's first expired lease. It doubles with each further one.
const FIRST_DELAY: Duration = Duration::from_secs(1);

/// The replicated state. Each unfinished job is in exactly one of `ready`, `leased` and `delayed`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Queue {
    /// The log time: the leader's timestamp on the latest entry, which all members agree on.
    now: Duration,
    last_id: u64,
    ready: VecDeque<Job>,
    /// By the id of their lease.
    leased: Map<u64, Job>,
    delayed: Map<u64, Job>,
    outbox: Outbox<Event>,
}

impl StateMachine for Queue {
    const STATE_NAME: &'static str = "jobs";
    type Command = Command;
    type Reply = Reply;
    type Snapshot = Self;

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Enqueue { payload } => self.enqueue(payload),
            Command::Take { lease_ms } => self.take(lease_ms),
            Command::Finish { lease, result } => self.finish(lease, result),
            Command::Delivered(position) => {
                self.outbox.acknowledge(position);
                Reply::Done
            }
        }
    }

    /// Runs before each command, and when the time from `due` has come.
    fn advance(&mut self, to: Position) {
        self.now = to.time;

        for (_, job) in self.leased.expire(self.now) {
            self.retry_or_abandon(job);
        }
        for (_, job) in self.delayed.expire(self.now) {
            self.ready.push_back(job);
        }
    }

    fn due(&self) -> Option<Duration> {
        [self.leased.due(), self.delayed.due()].into_iter().flatten().min()
    }

    /// A restore loses the newest commands, whose ids must not be issued again.
    fn on_new_epoch(&mut self, floor: u64) {
        self.last_id = self.last_id.max(floor);
    }

    /// Only `ready` is copied. A `Map` and an `Outbox` are cloned in constant time.
    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

impl Queryable for Queue {
    type Query = Query;
    type Answer = Counts;

    fn query(&self, query: Query) -> Counts {
        match query {
            Query::Counts => self.counts(),
        }
    }
}

impl Queue {
    pub fn outbox(&self) -> &Outbox<Event> {
        &self.outbox
    }

    pub fn counts(&self) -> Counts {
        Counts {
            ready: self.ready.len(),
            leased: self.leased.len(),
            delayed: self.delayed.len(),
            undelivered: self.outbox.pending(),
        }
    }

    fn enqueue(&mut self, payload: String) -> Reply {
        if payload.len() > TEXT_BYTES_MAX {
            return Reply::TooLarge;
        }

        // Each job reserves space for its event, so an outage of the receiver limits the memory.
        if self.counts().total() >= self.outbox.capacity() {
            return Reply::Full;
        }

        let id = self.next_id();
        self.ready.push_back(Job { id, payload, attempts: 0 });
        Reply::Enqueued(id)
    }

    fn take(&mut self, lease_ms: u64) -> Reply {
        let Some(mut job) = self.ready.pop_front() else { return Reply::Empty };
        job.attempts += 1;

        // A client's number could overflow `+`, and a panic in `apply` stops every member.
        let expiry = self.now.saturating_add(Duration::from_millis(lease_ms));
        let lease = self.next_id();
        self.leased.insert_until(lease, job.clone(), expiry);
        Reply::Leased { job, lease }
    }

    fn finish(&mut self, lease: u64, result: String) -> Reply {
        if result.len() > TEXT_BYTES_MAX {
            return Reply::TooLarge;
        }

        let Some(job) = self.leased.remove(&lease) else { return Reply::LeaseLost };
        self.outbox.push(Event::Finished { id: job.id, result });
        Reply::Done
    }

    fn retry_or_abandon(&mut self, job: Job) {
        if job.attempts < ATTEMPTS_MAX {
            let delay = FIRST_DELAY * 2_u32.pow(job.attempts - 1);
            self.delayed.insert_until(job.id, job, self.now + delay);
        } else {
            self.outbox.push(Event::Abandoned { id: job.id });
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}
