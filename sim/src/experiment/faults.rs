//! Injects the faults of one run. A `[[faults]]` table becomes schedule lines when it is due, so
//! that both notations have the same effects.

use super::clients::Clients;
use super::scenario::{Fault, FaultKind, Names, Scenario};
use crate::Random;
use crate::common::schedule::deviation::{self, Deviations};
use crate::common::schedule::step::{Naming, Roles};
use crate::common::violation::Violation;
use crate::protocol::Protocol;
use crate::protocol::black_box::{Cluster, split_off_repetitions};
use crate::trace::TraceEvent;
use holm_sim_core::core_sim::schedule::{Action, Step};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The interval at which a table that is due checks for a leader, in microseconds.
const POSTPONE_MICROS: u64 = 1_000;
/// Distinguishes the random times of the faults from other uses of the seed.
const FAULT_TIMES_STREAM: u64 = 12;

/// The faults of one run. Times are in microseconds.
pub(super) struct Faults<'a> {
    scenario: &'a Scenario,
    random: Random,
    /// The faults that have not begun, by their time and their index in the scenario.
    queue: BTreeMap<(u64, usize), Pending>,
    roles: Roles,
    deviations: Deviations,
    /// The number of steps that were due.
    steps: u64,
    /// The times of the faults whose failover is measured.
    pub(super) times: BTreeSet<u64>,
    /// The number of lines and tables that did not happen as written.
    pub(super) skipped: u64,
}

enum Pending {
    Line(Step),
    /// A table with `after` keeps the `leader` of the previous table.
    Table {
        leader: Option<u64>,
    },
}

impl<'a> Faults<'a> {
    pub(super) fn new(scenario: &'a Scenario, seed: u64) -> Self {
        Self {
            scenario,
            random: Random::new(seed, FAULT_TIMES_STREAM),
            queue: BTreeMap::new(),
            roles: Roles::default(),
            deviations: Deviations::exact(),
            steps: 0,
            times: BTreeSet::new(),
            skipped: 0,
        }
    }

    /// Runs the cluster and its clients through the `measured` time, and injects the faults.
    pub(super) fn run(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        clients: &mut Clients<'_>,
        measured: Range<u64>,
    ) -> Result<(), Violation> {
        // A scenario has either lines or tables, so their indexes don't collide.
        for (index, (time, step)) in self.scenario.steps.iter().enumerate() {
            self.queue.insert((measured.start + time, index), Pending::Line(step.clone()));
        }
        for (index, table) in self.scenario.faults.iter().enumerate() {
            if let Some(at) = table.at {
                let time = measured.start + at.sample(&mut self.random);
                self.queue.insert((time, index), Pending::Table { leader: None });
            }
        }

        while let Some(next) = self.queue.first_entry()
            && next.key().0 < measured.end
        {
            let ((time, index), pending) = next.remove_entry();
            clients.advance(cluster, time)?;
            match pending {
                Pending::Line(step) => self.begin_line(cluster, index, step)?,
                Pending::Table { leader } => self.begin_table(cluster, index, leader)?,
            }
        }

        clients.advance(cluster, measured.end)?;
        self.skip_waiting_tables(cluster);
        Ok(())
    }

    /// Begins the first round of a line, and queues its other rounds.
    fn begin_line(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        index: usize,
        mut step: Step,
    ) -> Result<(), Violation> {
        let now = cluster.now;
        let leader = self.roles.leader_at(now, cluster.observer.leader());
        if step.naming == Naming::ById || leader.is_some() {
            step.resolve_roles(leader);
            if let Some((delay, rest)) = split_off_repetitions(&mut step) {
                self.queue.insert((now.saturating_add(delay), index), Pending::Line(rest));
            }
        }

        if self.begin_step(cluster, &step)? {
            self.times.insert(now);
        } else {
            self.skipped += 1;
        }
        Ok(())
    }

    /// Begins the lines of a table, and queues the next table if that has `after`. Names are
    /// relative to the leader, so the table waits until there is one.
    fn begin_table(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        index: usize,
        leader: Option<u64>,
    ) -> Result<(), Violation> {
        let now = cluster.now;
        let Some(leader) = leader.or_else(|| cluster.observer.leader()) else {
            self.queue.insert((now + POSTPONE_MICROS, index), Pending::Table { leader: None });
            return Ok(());
        };

        let tables = &self.scenario.faults;
        let table = &tables[index];
        let lasting = table.duration.map_or(u64::MAX, |span| span.sample(&mut self.random));
        let actions = translate(self.scenario, table, leader, lasting);

        // Random times may make a table impossible in only some runs, so its lines have `try`.
        let mut begun = 0;
        for action in &actions {
            let step = Step { is_optional: true, ..action.clone().into() };

            // At random times, a crash may hit a member that is paused or down, and prolongs that.
            if matches!(action, Action::Kill { .. } | Action::PowerCut { .. }) {
                cluster.begin_regardless(&step)?;
                begun += 1;
            } else {
                begun += usize::from(self.begin_step(cluster, &step)?);
            }
        }

        if begun < actions.len() {
            self.skipped += 1;
        }
        if begun > 0 && table.measure.unwrap_or(true) {
            self.times.insert(now);
        }

        if let Some(after) = tables.get(index + 1).and_then(|next| next.after) {
            let time = now + after.sample(&mut self.random);
            self.queue.insert((time, index + 1), Pending::Table { leader: Some(leader) });
        }
        Ok(())
    }

    /// Begins a step, and returns whether it has begun. One that can't fails the run, unless it has
    /// `try`.
    fn begin_step(
        &mut self,
        cluster: &mut Cluster<impl Protocol>,
        step: &Step,
    ) -> Result<bool, Violation> {
        self.steps += 1;
        let obstacle = match step.naming {
            Naming::ById => cluster.begin_written(step)?,
            Naming::ByRole => Some(deviation::NO_LEADER),
        };

        if let Some(reason) = obstacle {
            self.deviations.record(self.steps, step, reason, cluster.now, &mut cluster.trace)?;
        }
        Ok(obstacle.is_none())
    }

    /// Counts the tables that have waited for a leader for too long, with those `after` them.
    fn skip_waiting_tables(&mut self, cluster: &mut Cluster<impl Protocol>) {
        for (&(_, first), pending) in &self.queue {
            let Pending::Table { .. } = pending else { continue };
            let later = &self.scenario.faults[first + 1..];
            let last = first + later.iter().take_while(|table| table.after.is_some()).count();

            for number in first + 1..=last + 1 {
                self.skipped += 1;
                let says = format!("not as written: fault {number}: there was no leader in time");
                cluster.trace.record(cluster.now, || TraceEvent::Note { says });
            }
        }
    }
}

/// Returns the actions of a table, at least one. Names such as `follower-1` are relative to
/// `leader`.
fn translate(scenario: &Scenario, table: &Fault, leader: u64, lasting: u64) -> Vec<Action> {
    let resolve = |names: &Names| -> BTreeSet<u64> {
        names.0.iter().flat_map(|name| scenario.members_named(name, leader)).collect()
    };
    let targets = resolve(&table.target);
    let on_each = |action: &dyn Fn(u64) -> Action| targets.iter().copied().map(action).collect();

    match table.kind {
        FaultKind::Crash => on_each(&|member| Action::PowerCut { member, lasting }),
        FaultKind::Kill => on_each(&|member| Action::Kill { member, lasting }),
        FaultKind::Pause => on_each(&|member| Action::Pause { member, lasting }),
        FaultKind::Stall => on_each(&|member| Action::Stall { member, lasting }),
        FaultKind::NoRelay => vec![Action::NoRelay { lasting }],
        FaultKind::Cut => translate_cut(scenario, &targets, resolve(&table.from), lasting),
    }
}

/// Returns a partition for each link between `targets` and `others`, by default all other members.
fn translate_cut(
    scenario: &Scenario,
    targets: &BTreeSet<u64>,
    mut others: BTreeSet<u64>,
    lasting: u64,
) -> Vec<Action> {
    let sites = scenario.member_sites();
    if others.is_empty() {
        others = (1..=sites.len() as u64).filter(|member| !targets.contains(member)).collect();
    }

    let mut partitions = Vec::new();
    for (a, site_a) in (1..).zip(&sites).filter(|(id, _)| targets.contains(id)) {
        for (b, site_b) in (1..).zip(&sites).filter(|(id, _)| others.contains(id)) {
            if a != b && scenario.are_linked(site_a, site_b) {
                partitions.push(Action::Partition { a, b, lasting });
            }
        }
    }

    // A cut without any link keeps one line, which then reports that obstacle.
    if partitions.is_empty() {
        let a = *targets.first().expect("a cut has a target");
        partitions.push(Action::Partition { a, b: others.pop_first().unwrap_or(a), lasting });
    }
    partitions
}
