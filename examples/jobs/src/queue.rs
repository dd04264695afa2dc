//! The state machine: ordinary synchronous code, without a clock or I/O.

use crate::{Command, Counts, Event, Job, Query, Reply, Timer};
use holm::{Outbox, Position, Queryable, StateMachine};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The number of expired leases after which a job is abandoned.
pub const ATTEMPTS_MAX: u32 = 3;
/// The size limit of a payload and of a result.
pub const TEXT_BYTES_MAX: usize = 1024;
/// The delay after a job's first expired lease. It doubles with each further one.
const FIRST_DELAY_MS: u64 = 1000;

/// The replicated state. Each unfinished job is in exactly one of `ready`, `leased` and `delayed`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Queue {
    /// The log time: the leader's timestamp on the latest entry, which all members agree on.
    now_ms: u64,
    last_id: u64,
    ready: VecDeque<Job>,
    leased: BTreeMap<Timer, Job>,
    delayed: BTreeMap<Timer, Job>,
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
        self.now_ms = u64::try_from(to.time.as_millis()).unwrap_or(u64::MAX);

        while let Some(job) = pop_expired(&mut self.leased, self.now_ms) {
            self.retry_or_abandon(job);
        }
        while let Some(job) = pop_expired(&mut self.delayed, self.now_ms) {
            self.ready.push_back(job);
        }
    }

    fn due(&self) -> Option<Duration> {
        let first_timers = [self.leased.keys().next(), self.delayed.keys().next()];
        let earliest = first_timers.into_iter().flatten().min()?;
        Some(Duration::from_millis(earliest.expires_at_ms))
    }

    /// A restore loses the newest commands, whose ids and positions must not be issued again.
    fn on_new_epoch(&mut self, floor: u64) {
        self.last_id = self.last_id.max(floor);
        self.outbox.on_new_epoch(floor);
    }

    /// The queue is small enough to copy. A `holm::Table` would be cloned in constant time.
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

        // Each job reserves room for its event, so the outbox never drops an undelivered one.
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

        let lease = self.new_timer(lease_ms);
        self.leased.insert(lease, job.clone());
        Reply::Leased { job, lease }
    }

    fn finish(&mut self, lease: Timer, result: String) -> Reply {
        if result.len() > TEXT_BYTES_MAX {
            return Reply::TooLarge;
        }

        let Some(job) = self.leased.remove(&lease) else { return Reply::LeaseLost };
        self.outbox.push(Event::Finished { id: job.id, result });
        Reply::Done
    }

    fn retry_or_abandon(&mut self, job: Job) {
        if job.attempts < ATTEMPTS_MAX {
            let delay = self.new_timer(FIRST_DELAY_MS << (job.attempts - 1));
            self.delayed.insert(delay, job);
        } else {
            self.outbox.push(Event::Abandoned { id: job.id });
        }
    }

    fn new_timer(&mut self, duration_ms: u64) -> Timer {
        // A client's number could overflow `+`, and a panic in `apply` stops every member.
        let expires_at_ms = self.now_ms.saturating_add(duration_ms);
        Timer { expires_at_ms, id: self.next_id() }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

/// Removes the job with the earliest timer, if that timer has expired.
fn pop_expired(jobs: &mut BTreeMap<Timer, Job>, now_ms: u64) -> Option<Job> {
    let first = jobs.first_entry()?;
    if first.key().expires_at_ms > now_ms {
        return None;
    }
    Some(first.remove())
}
