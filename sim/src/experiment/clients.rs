//! The open-loop workload of an experiment. Requests are due at equal intervals. A request waits
//! for a leader, and is retried at each new leader until it gets a response or times out.

use super::scenario::Scenario;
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

/// A command or a read. Times are in microseconds.
pub(super) struct Request {
    pub(super) kind: Kind,
    pub(super) offered_at: u64,
    /// The time of the first response, which may follow the timeout.
    pub(super) completed_at: Option<u64>,
    attempts: u64,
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
        let (requests, counts, attempts, commits) = Default::default();
        Self { scenario, requests, counts, attempts, commits, term: None, unsent: 0, oldest: 0 }
    }

    /// Runs the cluster until the time `end`, and offers the requests that become due.
    pub(super) fn advance(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        end: u64,
    ) -> Result<(), Violation> {
        let Scenario { workload, warmup, .. } = self.scenario;
        loop {
            let rates = [(Kind::Command, workload.rate), (Kind::Read, workload.read_rate)];
            let due = rates.into_iter().filter_map(|(kind, rate)| {
                Some(((self.counts[kind as usize] * 1_000_000).checked_div(rate)?, kind))
            });
            let next = due.min().filter(|(time, _)| *time < end);
            while cluster.run_next(next.map_or(end, |(time, _)| time))? {
                self.poll(cluster)?;
            }
            let Some((offered_at, kind)) = next else { return Ok(()) };
            self.counts[kind as usize] += 1;
            // A backlog from the first election would distort the measurements.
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
        let (now, workload) = (cluster.now, &self.scenario.workload);
        let is_pending =
            |it: &Request| it.completed_at.is_none() && now <= it.offered_at + workload.timeout.0;
        self.oldest += self.requests[self.oldest..].iter().take_while(|it| !is_pending(it)).count();
        let term = cluster.observer.elections.keys().next_back().copied();
        if term != self.term {
            (self.term, self.unsent) = (term, self.oldest);
        }
        while let Some(request) = self.requests.get_mut(self.unsent)
            && let Some(at) = cluster.available_leader()
        {
            self.unsent += 1;
            if !is_pending(request) || request.attempts == ATTEMPTS_MAX {
                continue;
            }
            let (op, client, again) =
                (self.unsent as u64, request.kind as u64 + 1, request.attempts);
            let what = if request.kind == Kind::Read { "read" } else { "put" };
            let event = || TraceEvent::Asks { op, client, what, key: 0, value: 0, at, again };
            cluster.trace.record(now, event);
            request.attempts += 1;
            self.attempts.push((self.unsent - 1, now));
            match request.kind {
                Kind::Command => cluster.propose(Some(at), workload.bytes)?,
                Kind::Read => cluster.read(at)?,
            }
        }
        for (index, started_at) in cluster.observer.responses.drain(..).map(|it| self.attempts[it])
        {
            let request = &mut self.requests[index];
            self.commits.extend((request.kind == Kind::Command).then_some((started_at, now)));
            if request.completed_at.is_none() {
                request.completed_at = Some(now);
                let (op, client) = (index as u64 + 1, request.kind as u64 + 1);
                cluster.trace.record(now, || TraceEvent::Answered { op, client, value: 0 });
            }
        }
        Ok(())
    }
}
