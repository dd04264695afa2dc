//! Runs one seed of a scenario, and extracts the measurements.

use super::clients::{Clients, Commit, Request};
use super::faults::Faults;
use super::scenario::{Choice, Scenario};
use super::statistics::Sample;
use super::units::MICROS_PER_SECOND;
use crate::common::outcome::catch_panic;
use crate::common::violation::Violation;
use crate::protocol::Protocol;
use crate::protocol::black_box::Cluster;
use crate::trace::{Place, Trace, TraceEvent, VERSION};
use holm_sim_core::core_sim::schedule::Plan;
use std::collections::BTreeSet;
use std::ops::Range;

/// A warm-up waits for the first election for at most this time plus `START_TIMEOUTS_MAX`.
const START_MICROS_MAX: u64 = 60 * MICROS_PER_SECOND;
/// The part of that wait that grows with the election timeout.
const START_TIMEOUTS_MAX: u64 = 20;
/// The longest wait for the end of an outage, after the measured time.
const RECOVERY_MICROS_MAX: u64 = 5 * MICROS_PER_SECOND;

/// The results of one run, after its warm-up. Times are in microseconds.
pub(super) struct Measurements {
    pub(super) warm_up: WarmUp,
    /// The end of the warm-up.
    pub(super) start: u64,
    /// All requests, including those before and after the measured time.
    pub(super) requests: Vec<Request>,
    /// The time from each measured fault to the first commit of a later proposal. Empty without
    /// commands.
    pub(super) failovers: Vec<Sample>,
    /// `None` without commands.
    pub(super) longest_pause: Option<Sample>,
    pub(super) skipped_faults: u64,
    pub(super) leaderless: Sample,
    pub(super) elections: u64,
    /// The bytes sent to the members of each site, in the order of the sites.
    pub(super) bytes_to_sites: Vec<u64>,
    /// Whether the run has executed the code of a mutation.
    pub(super) was_mutated: bool,
}

/// Whether a run's warm-up has covered the first election.
#[derive(Clone, Copy)]
pub(super) enum WarmUp {
    Sufficient,
    /// It has, because it took longer than planned.
    Extended,
    /// The scenario has no warm-up, or the cluster did not start.
    Insufficient,
}

/// The cluster and the workload of one run.
struct Run<'a, P: Protocol> {
    scenario: &'a Scenario,
    cluster: Cluster<P>,
    clients: Clients<'a>,
    faults: Faults<'a>,
}

/// Runs one seed, and records its events in `trace`.
pub(super) fn measure<P: Protocol>(
    scenario: &Scenario,
    seed: u64,
    trace: &mut Trace,
) -> Result<Measurements, Violation> {
    // The header states the end of the measured time, which only a trial of the warm-up reveals.
    if trace.is_recording() {
        let mut trial = Run::<P>::new(scenario, seed);
        let _ = catch_panic(|| trial.warm_up());
        let end = trial.cluster.now.max(scenario.warmup.0) + scenario.duration.0;
        trace_header(scenario, &scenario.plan(seed), end, trace);
    }

    let mut run = Run::<P>::new(scenario, seed);
    run.cluster.trace = std::mem::take(trace);
    let result = catch_panic(|| run.measure()).flatten();

    *trace = run.cluster.trace;
    if let Err(Violation { checker, says }) = &result {
        trace.record(run.cluster.now, || TraceEvent::Violation { checker, says: says.clone() });
    }
    result
}

/// Records the events that begin a trace: the members, their sites and the first configuration.
fn trace_header(scenario: &Scenario, plan: &Plan, faults_end: u64, trace: &mut Trace) {
    let places = (1..).zip(&plan.islands).map(|(node, site)| Place { node, island: site.island() });
    trace.record(0, || TraceEvent::Holm {
        version: VERSION,
        world: "experiment",
        seed: plan.settings.seed,
        members: places.collect(),
        links: plan.links.iter().map(|link| (link.from, link.to)).collect(),
        faults_end,
    });

    trace.record(0, || TraceEvent::Note { says: Choice::name(&scenario.choices) });
    for site in BTreeSet::from_iter(scenario.member_sites()) {
        let number = scenario.island(site).island();
        let says = || format!("island {number} is the site {site}");
        trace.record(0, || TraceEvent::Note { says: says() });
    }

    let voters = (1..=plan.settings.members).collect();
    trace.record(0, || TraceEvent::Configured {
        index: 1,
        voters,
        outgoing: Vec::new(),
        learners: Vec::new(),
    });
    trace.record(0, || TraceEvent::Phase { phase: "warm-up" });
}

impl<'a, P: Protocol> Run<'a, P> {
    fn new(scenario: &'a Scenario, seed: u64) -> Self {
        Self {
            scenario,
            cluster: Cluster::new(scenario.plan(seed), scenario.options()),
            clients: Clients::new(scenario),
            faults: Faults::new(scenario, seed),
        }
    }

    /// Runs the warm-up, then the measured time with its faults, and then waits for the end of the
    /// last outage and for the pending requests.
    fn measure(&mut self) -> Result<Measurements, Violation> {
        let warm_up = self.warm_up()?;
        let start = self.cluster.now;
        let end = start + self.scenario.duration.0;

        // The warm-up's traffic does not count.
        self.cluster.observer.bytes_to.fill(0);
        self.cluster.trace.record(start, || TraceEvent::Phase { phase: "measurement" });
        self.faults.run(&mut self.cluster, &mut self.clients, start..end)?;
        let mut measurements = self.extract(warm_up, start..end);

        self.cluster.trace.record(end, || TraceEvent::Phase { phase: "drain" });
        self.await_recovery(end)?;

        // The drain's length depends on the clients' timeout. It may reveal the end of an outage,
        // but a lower bound stops here.
        let observed_until = self.cluster.now;
        self.clients.drain(&mut self.cluster, end)?;
        if self.scenario.workload.rate > 0 {
            measurements.longest_pause = Some(self.longest_pause(start..end, observed_until));
            let failovers = self.faults.times.iter().map(|at| self.failover(*at, observed_until));
            measurements.failovers = failovers.collect();
        }

        measurements.requests = std::mem::take(&mut self.clients.requests);
        Ok(measurements)
    }

    /// Runs the cluster until the measurements may begin. If the first election outlasts the
    /// warm-up, waits for its end, and then repeats the warm-up.
    fn warm_up(&mut self) -> Result<WarmUp, Violation> {
        // A scenario without a warm-up asks for the cluster's start to be measured.
        let planned = self.scenario.warmup.0;
        self.clients.advance(&mut self.cluster, planned)?;
        if planned == 0 {
            return Ok(WarmUp::Insufficient);
        }
        if self.clients.has_cluster_started() {
            return Ok(WarmUp::Sufficient);
        }

        let wait_max = START_MICROS_MAX + START_TIMEOUTS_MAX * self.scenario.election_timeout_max();
        self.clients.probe(&mut self.cluster, planned + wait_max, Clients::has_cluster_started)?;

        // A whole second keeps the times of the requests the same in all runs.
        let origin = self.cluster.now.next_multiple_of(MICROS_PER_SECOND);
        self.clients.restart(origin);
        self.clients.advance(&mut self.cluster, origin + planned)?;
        Ok(if self.clients.has_cluster_started() { WarmUp::Extended } else { WarmUp::Insufficient })
    }

    /// Runs the cluster beyond `end`, until a commit has ended the last pause and every failover.
    fn await_recovery(&mut self, end: u64) -> Result<(), Violation> {
        if self.scenario.workload.rate == 0 {
            return Ok(());
        }

        let last_fault = self.faults.times.last().copied().unwrap_or(0);
        let is_recovery =
            |commit: &Commit| commit.committed_at >= end && commit.proposed_at >= last_fault;
        let has_recovered = |clients: &Clients<'_>| clients.commits.last().is_some_and(is_recovery);
        self.clients.probe(&mut self.cluster, end + RECOVERY_MICROS_MAX, has_recovered)
    }

    /// Returns the longest time without a commit that begins in the `measured` time.
    fn longest_pause(&self, measured: Range<u64>, observed_until: u64) -> Sample {
        let mut previous = measured.start;
        let mut longest = 0;
        for &Commit { committed_at, .. } in &self.clients.commits {
            if previous < measured.end && committed_at > previous {
                longest = longest.max(committed_at - previous);
                previous = committed_at;
            }
        }

        if previous < measured.end {
            return Sample::lower_bound(longest.max(observed_until - previous));
        }
        Sample::exact(longest)
    }

    /// Returns the time from a fault to the first commit of a later proposal.
    fn failover(&self, fault_time: u64, observed_until: u64) -> Sample {
        match self.clients.commits.iter().find(|commit| commit.proposed_at >= fault_time) {
            Some(commit) => Sample::exact(commit.committed_at - fault_time),
            None => Sample::lower_bound(observed_until - fault_time),
        }
    }

    /// Returns the measurements that are complete at the end of the `measured` time, which is now.
    fn extract(&self, warm_up: WarmUp, measured: Range<u64>) -> Measurements {
        let Range { start, end } = measured;
        let observer = &self.cluster.observer;

        let overlap = |&(from, to): &(u64, u64)| end.min(to).saturating_sub(start.max(from));
        let leaderless = Sample {
            value: observer.leaderless.iter().map(overlap).sum(),
            is_lower_bound: observer.leader().is_none(),
        };

        let member_sites = self.scenario.member_sites();
        let bytes_to = |site: &String| {
            let members = member_sites.iter().zip(&observer.bytes_to);
            members.filter(|(name, _)| *name == site).map(|(_, bytes)| bytes).sum()
        };

        Measurements {
            warm_up,
            start,
            requests: Vec::new(),
            failovers: Vec::new(),
            longest_pause: None,
            skipped_faults: self.faults.skipped,
            leaderless,
            elections: observer.elections.values().filter(|(_, time)| *time > start).count() as u64,
            bytes_to_sites: self.scenario.sites.keys().map(bytes_to).collect(),
            was_mutated: false,
        }
    }
}
