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
/// The shortest interval between two probes, in microseconds. Probes are not part of the validated
/// workload, so this bounds their memory.
const PROBE_MICROS_MIN: u64 = 10_000;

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

/// An attempt that has committed a command. Times are in microseconds.
pub(super) struct Commit {
    pub(super) proposed_at: u64,
    pub(super) committed_at: u64,
}

pub(super) struct Clients<'a> {
    scenario: &'a Scenario,
    pub(super) requests: Vec<Request>,
    /// The beginning of the latest warm-up.
    origin: u64,
    /// The number of requests of each kind that have been due since then.
    counts: [u64; 2],
    /// Whether a request of each kind has completed.
    has_response: [bool; 2],
    /// The request and the start of each attempt, by the observer's numbers.
    attempts: Vec<(usize, u64)>,
    /// The first response to each command, in their order.
    pub(super) commits: Vec<Commit>,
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
            origin: 0,
            counts: [0; 2],
            has_response: [false; 2],
            attempts: Vec::new(),
            commits: Vec::new(),
            term: None,
            unsent: 0,
            oldest: 0,
        }
    }

    /// Returns the kinds of requests that the workload has, each with its rate per second.
    fn rates(&self) -> impl Iterator<Item = (Kind, u64)> + use<> {
        let workload = &self.scenario.workload;
        let rates = [(Kind::Command, workload.rate), (Kind::Read, workload.read_rate)];
        rates.into_iter().filter(|(_, rate)| *rate > 0)
    }

    /// Returns whether the first election is over: a command has committed, or a read in a workload
    /// of only reads. Without any requests, a leader is enough.
    pub(super) fn has_cluster_started(&self) -> bool {
        match self.rates().next() {
            Some((kind, _)) => self.has_response[kind as usize],
            None => self.term.is_some(),
        }
    }

    /// Begins the workload again at the time `origin`, with a new warm-up.
    pub(super) const fn restart(&mut self, origin: u64) {
        self.origin = origin;
        self.counts = [0; 2];
    }

    /// Runs the cluster until the time `end`, in microseconds. Issues commands and reads at their
    /// fixed rates, whether or not earlier requests have completed.
    pub(super) fn advance(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        end: u64,
    ) -> Result<(), Violation> {
        loop {
            let due = self.rates().map(|(kind, rate)| {
                (self.origin + self.counts[kind as usize] * MICROS_PER_SECOND / rate, kind)
            });
            let next = due.min().filter(|(time, _)| *time < end);

            while cluster.run_next(next.map_or(end, |(time, _)| time))? {
                self.poll(cluster)?;
            }

            let Some((offered_at, kind)) = next else { return Ok(()) };
            self.counts[kind as usize] += 1;

            // Skip the warm-up's requests until a leader exists, because their backlog would
            // distort the measurements.
            if self.term.is_some() || offered_at >= self.origin + self.scenario.warmup.0 {
                self.offer(cluster, kind)?;
            }
        }
    }

    /// Runs the cluster until `is_done` or the time `deadline`. Instead of the workload, it gets
    /// probes: requests that only reveal when it works, and have no latency in the report.
    pub(super) fn probe(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        deadline: u64,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        let probed = self.rates().next();
        let interval = probed.map_or(0, |(_, rate)| MICROS_PER_SECOND / rate).max(PROBE_MICROS_MIN);

        while !is_done(self) && cluster.now < deadline {
            if let Some((kind, _)) = probed
                && self.term.is_some()
            {
                self.offer(cluster, kind)?;
            }

            let next = deadline.min(cluster.now + interval);
            while !is_done(self) && cluster.run_next(next)? {
                self.poll(cluster)?;
            }
        }
        Ok(())
    }

    /// Runs the cluster without new requests, until each request that was due before the time `end`
    /// has completed or timed out.
    pub(super) fn drain(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        end: u64,
    ) -> Result<(), Violation> {
        let deadline = cluster.now.max(end + self.scenario.workload.timeout.0);
        let measured = self.requests.partition_point(|request| request.offered_at < end);
        while self.oldest < measured && cluster.run_next(deadline)? {
            self.poll(cluster)?;
        }
        Ok(())
    }

    /// Adds a request that is due now.
    fn offer(&mut self, cluster: &mut Cluster<impl Protocol>, kind: Kind) -> Result<(), Violation> {
        let offered_at = cluster.now;
        self.requests.push(Request { kind, offered_at, completed_at: None, attempts: 0 });
        self.poll(cluster)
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

            // A retried request may get several responses, of which only the first counts.
            if request.completed_at.is_some() {
                continue;
            }

            request.completed_at = Some(now);
            self.has_response[request.kind as usize] = true;
            if request.kind == Kind::Command {
                self.commits.push(Commit { proposed_at: started_at, committed_at: now });
            }

            let op = index as u64 + 1;
            let client = request.kind.client();
            cluster.trace.record(now, || TraceEvent::Answered { op, client, value: 0 });
        }
    }
}
