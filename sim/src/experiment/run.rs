//! Runs one seed of a scenario, and extracts the measurements.

use super::scenario::{Fault, FaultKind, Names, Scenario};
use crate::Random;
use crate::common::outcome::catch_panic;
use crate::common::violation::Violation;
use crate::core_sim::action::Action;
use crate::protocol::Protocol;
use crate::protocol::black_box::Cluster;
use crate::protocol::black_box::observer::Observer;
use std::collections::BTreeSet;

/// The interval at which a fault that is due checks for a leader, in microseconds.
const POSTPONE_MICROS: u64 = 1_000;

/// The results of one run, after its warm-up. Times are in microseconds.
pub(super) struct Measurements {
    /// The time from each proposal to its commit on the same member.
    pub(super) latencies: Vec<u64>,
    /// The time from each measured fault to the first commit of a later proposal, if any.
    pub(super) failovers: Vec<Option<u64>>,
    pub(super) leaderless: u64,
    pub(super) elections: u64,
    /// The bytes sent to the members of each site, in the order of the sites.
    pub(super) bytes_to_sites: Vec<u64>,
}

/// The cluster and the workload of one run.
struct Run<'a, P: Protocol> {
    scenario: &'a Scenario,
    cluster: Cluster<P>,
    random: Random,
    commands: u64,
}

pub(super) fn measure<P: Protocol>(
    scenario: &Scenario,
    seed: u64,
) -> Result<Measurements, Violation> {
    let cluster = Cluster::<P>::new(scenario.plan(seed), scenario.witness());
    // 12 distinguishes the times of the faults from other uses of the seed.
    let mut run = Run { scenario, cluster, random: Random::new(seed, 12), commands: 0 };
    let (start, end) = (scenario.warmup.0, scenario.warmup.0 + scenario.duration.0);
    let result = catch_panic(|| {
        run.advance(start)?;
        run.cluster.observer.bytes_to.fill(0);
        let fault_times = run.inject_faults(start, end)?;
        run.advance(end).map(|()| fault_times)
    });
    Ok(extract(&run.cluster.observer, scenario, (start, end), &result.flatten()?))
}

impl<P: Protocol> Run<'_, P> {
    /// Runs the cluster until the time `end`, and proposes commands at the workload's rate.
    fn advance(&mut self, end: u64) -> Result<(), Violation> {
        let workload = &self.scenario.workload;
        while let Some(due) = (self.commands * 1_000_000).checked_div(workload.rate)
            && due < end
        {
            self.cluster.run_until(due)?;
            self.cluster.propose(None, workload.bytes)?;
            self.commands += 1;
        }
        self.cluster.run_until(end)
    }

    /// Injects the scenario's faults, and returns the times of the measured ones. A fault with `at`
    /// waits until there is a leader, and is skipped with its successors if none emerges.
    fn inject_faults(&mut self, start: u64, end: u64) -> Result<BTreeSet<u64>, Violation> {
        // Each fault with `at` begins a chain, which the faults with `after` continue.
        let (mut queue, mut times) = (BTreeSet::new(), BTreeSet::new());
        let faults = &self.scenario.faults;
        for (index, fault) in faults.iter().enumerate() {
            queue.extend(fault.at.map(|at| (start + at.sample(&mut self.random), index, None)));
        }
        while let Some((time, index, leader)) = queue.pop_first().filter(|(time, ..)| *time < end) {
            self.advance(time)?;
            let Some(leader) = leader.or_else(|| self.cluster.observer.leader()) else {
                queue.insert((time + POSTPONE_MICROS, index, None));
                continue;
            };
            self.inject(&faults[index], leader)?;
            times.extend(faults[index].measure.unwrap_or(true).then_some(time));
            if let Some(after) = faults.get(index + 1).and_then(|next| next.after) {
                queue.insert((time + after.sample(&mut self.random), index + 1, Some(leader)));
            }
        }
        Ok(times)
    }

    fn inject(&mut self, fault: &Fault, leader: u64) -> Result<(), Violation> {
        let resolve = |names: &Names| -> BTreeSet<u64> {
            names.0.iter().flat_map(|name| self.scenario.members_named(name, leader)).collect()
        };
        let (targets, mut others) = (resolve(&fault.target), resolve(&fault.from));
        if others.is_empty() {
            let members = 1..=self.scenario.member_sites().len() as u64;
            others = members.filter(|member| !targets.contains(member)).collect();
        }
        let lasting = fault.duration.map_or(u64::MAX, |span| span.sample(&mut self.random));
        if fault.kind == FaultKind::NoRelay {
            return self.cluster.begin(Action::NoRelay { lasting });
        }
        let actions = targets.into_iter().flat_map(|member| match fault.kind {
            FaultKind::Crash => vec![Action::PowerCut { member, lasting }],
            FaultKind::Kill => vec![Action::Kill { member, lasting }],
            FaultKind::Pause => vec![Action::Pause { member, lasting }],
            FaultKind::Stall => vec![Action::Stall { member, lasting }],
            FaultKind::Cut | FaultKind::NoRelay => {
                others.iter().map(|&b| Action::Part { a: member, b, lasting }).collect()
            }
        });
        actions.into_iter().try_for_each(|action| self.cluster.begin(action))
    }
}

fn extract(
    observer: &Observer,
    scenario: &Scenario,
    (start, end): (u64, u64),
    fault_times: &BTreeSet<u64>,
) -> Measurements {
    let since = |time: u64| {
        let first = observer.proposals.partition_point(|proposal| proposal.proposed_at < time);
        observer.proposals[first..].iter()
    };
    let failover = |time: &u64| Some(since(*time).filter_map(|it| it.committed_at).min()? - time);
    let overlap = |(from, to): &(u64, u64)| end.min(*to).saturating_sub(start.max(*from));
    let member_sites = scenario.member_sites();
    let bytes_to = |site: &String| {
        let members = member_sites.iter().zip(&observer.bytes_to);
        members.filter(|(name, _)| *name == site).map(|(_, bytes)| bytes).sum()
    };
    Measurements {
        latencies: since(start).filter_map(|it| Some(it.committed_at? - it.proposed_at)).collect(),
        failovers: fault_times.iter().map(failover).collect(),
        leaderless: observer.leaderless.iter().map(overlap).sum(),
        elections: observer.elections.values().filter(|(_, time)| *time > start).count() as u64,
        bytes_to_sites: scenario.sites.keys().map(bytes_to).collect(),
    }
}
