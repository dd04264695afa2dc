//! The open-loop workload of an experiment. Requests are due at equal intervals. A request waits
//! for a leader, and is retried at each new leader until it gets a response or times out.

use super::scenario::Scenario;
use super::units::MICROS_PER_SECOND;
use crate::common::violation::Violation;
use crate::protocol::Protocol;
use crate::protocol::black_box::Cluster;
use crate::trace::TraceEvent;

/// The limit on the attempts of one request, each of which may add an entry to the logs.
const ATTEMPTS_MAX: u64 = 8;

/// The kind of a request. In traces, each kind is one client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Command,
    Read,
}

impl Kind {
    /// Returns the number of the client that sends this kind of request in traces.
    const fn client(self) -> u64 {
        self as u64 + 1
    }
}

/// A command or a read. Times are in microseconds.
pub(super) struct Request {
    pub(super) kind: Kind,
    pub(super) offered_at: u64,
    /// The time of the first response, which may follow the timeout.
    pub(super) completed_at: Option<u64>,
    attempts: u64,
}

impl Request {
    /// Returns whether the request has neither completed nor timed out.
    const fn is_pending(&self, now: u64, timeout: u64) -> bool {
        self.completed_at.is_none() && now <= self.offered_at + timeout
    }
}

pub(super) struct Clients<'a> {
    scenario: &'a Scenario,
    pub(super) requests: Vec<Request>,
    /// The number of requests of each kind that have been due.
    counts: [u64; 2],
    /// The request and the start of each attempt, by the observer's numbers.
    attempts: Vec<(usize, u64)>,
    /// The start and the end of each attempt that has committed a command, in commit order.
    pub(super) commits: Vec<(u64, u64)>,
    /// The newest term with a leader, and the first request that this leader has not received.
    term: Option<u64>,
    unsent: usize,
    /// The first request that has neither completed nor timed out.
    oldest: usize,
}

impl<'a> Clients<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        Self {
            scenario,
            requests: Vec::new(),
            counts: [0; 2],
            attempts: Vec::new(),
            commits: Vec::new(),
            term: None,
            unsent: 0,
            oldest: 0,
        }
    }

    /// Runs the cluster until the time `end`, in microseconds. Issues commands and reads at their
    /// fixed rates, whether or not earlier requests have completed.
    pub(super) fn advance(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        end: u64,
    ) -> Result<(), Violation> {
        let Scenario { workload, warmup, .. } = self.scenario;
        loop {
            let rates = [(Kind::Command, workload.rate), (Kind::Read, workload.read_rate)];
            let due = rates.into_iter().filter_map(|(kind, rate)| {
                // With a rate of zero, no request is ever due.
                let time = (self.counts[kind as usize] * MICROS_PER_SECOND).checked_div(rate)?;
                Some((time, kind))
            });
            let next = due.min().filter(|(time, _)| *time < end);

            while cluster.run_next(next.map_or(end, |(time, _)| time))? {
                self.poll(cluster)?;
            }

            let Some((offered_at, kind)) = next else { return Ok(()) };
            self.counts[kind as usize] += 1;
            // Skip the warm-up's requests until a leader exists, because their backlog would
            // distort the measurements.
            if self.term.is_some() || offered_at >= warmup.0 {
                self.requests.push(Request { kind, offered_at, completed_at: None, attempts: 0 });
                self.poll(cluster)?;
            }
        }
    }

    /// Runs the cluster without new requests, until each request has completed or timed out.
    pub(super) fn drain(&mut self, cluster: &mut Cluster<impl Protocol>) -> Result<(), Violation> {
        let deadline = cluster.now + self.scenario.workload.timeout.0;
        while self.oldest < self.requests.len() && cluster.run_next(deadline)? {
            self.poll(cluster)?;
        }
        Ok(())
    }

    /// Sends the leader the pending requests that it has not received, and records the responses.
    fn poll(&mut self, cluster: &mut Cluster<impl Protocol>) -> Result<(), Violation> {
        let now = cluster.now;
        let timeout = self.scenario.workload.timeout.0;
        while let Some(request) = self.requests.get(self.oldest)
            && !request.is_pending(now, timeout)
        {
            self.oldest += 1;
        }

        // A new leader may lack what its predecessor received, so it gets all pending requests.
        let term = cluster.observer.elections.keys().next_back().copied();
        if term != self.term {
            self.term = term;
            self.unsent = self.oldest;
        }

        self.send_pending(cluster, now)?;
        self.record_responses(cluster, now);
        Ok(())
    }

    /// Sends the leader, if there is one, the pending requests that it has not received.
    fn send_pending(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        now: u64,
    ) -> Result<(), Violation> {
        let workload = &self.scenario.workload;
        while let Some(request) = self.requests.get_mut(self.unsent)
            && let Some(at) = cluster.available_leader()
        {
            let index = self.unsent;
            self.unsent += 1;
            if !request.is_pending(now, workload.timeout.0) || request.attempts == ATTEMPTS_MAX {
                continue;
            }

            // The requests are opaque, so the trace's key and value are placeholders.
            cluster.trace.record(now, || TraceEvent::Asks {
                op: index as u64 + 1,
                client: request.kind.client(),
                what: if request.kind == Kind::Read { "read" } else { "put" },
                key: 0,
                value: 0,
                at,
                again: request.attempts,
            });

            request.attempts += 1;
            self.attempts.push((index, now));
            match request.kind {
                Kind::Command => cluster.propose(Some(at), workload.bytes)?,
                Kind::Read => cluster.read(at)?,
            }
        }
        Ok(())
    }

    /// Records the responses that the cluster has given since the last call.
    fn record_responses(&mut self, cluster: &mut Cluster<impl Protocol>, now: u64) {
        for attempt in cluster.observer.responses.drain(..) {
            let (index, started_at) = self.attempts[attempt];
            let request = &mut self.requests[index];
            if request.kind == Kind::Command {
                self.commits.push((started_at, now));
            }

            // A retried request may get several responses, of which only the first counts.
            if request.completed_at.is_none() {
                request.completed_at = Some(now);
                let op = index as u64 + 1;
                let client = request.kind.client();
                cluster.trace.record(now, || TraceEvent::Answered { op, client, value: 0 });
            }
        }
    }
}
