//! Runs a schedule on a cluster of any protocol: its steps and expectations, and then the check
//! that the cluster recovers.

mod liveness;

use super::nemesis::Nemesis;
use super::{Cluster, Options, split_off_repetitions};
use crate::common::coverage::Coverage;
use crate::common::outcome::{Outcome, Tracing, catch_panic};
use crate::common::schedule::deviation::{self, Deviations};
use crate::common::schedule::expectation::{Actual, DOWN, Expectation, Key, MemberStates};
use crate::common::schedule::step::{LEADER, Naming, Roles};
use crate::common::violation::Violation;
use crate::protocol::summary::EventName;
use crate::protocol::{Protocol, Scope};
use crate::trace::{Place, Trace, TraceEvent, VERSION};
use holm_sim_core::core_sim::network::index_of_member;
use holm_sim_core::core_sim::schedule::{Action, Class, Plan, Step};
use std::collections::BTreeMap;

/// The commands of a schedule cycle through this many sizes, from the smallest one.
const COMMAND_SIZES: u64 = 5;
const COMMAND_BYTES_STEP: u64 = 4;
const COMMAND_BYTES_MIN: u64 = 8;
/// Twice what five members have in flight if each sends to all at every tick, with a delay of 5 s.
const PENDING_EVENTS_MAX: usize = 20_000;

const NEEDS_HOLM: &str = "only Holm's own simulator has that; remove it";

/// Runs a plan.
pub(crate) fn run<P: Protocol>(plan: Plan, tracing: Tracing) -> Outcome {
    let (outcome, _) = Run::<P>::new(plan, tracing, None).run();
    outcome
}

/// Runs a seed, whose faults follow what the members do. Also returns them as a plan, for which
/// [`run`] gives the same outcome.
pub(crate) fn explore<P: Protocol>(seed: u64, scope: Scope) -> (Outcome, Plan) {
    let (nemesis, plan) = Nemesis::new::<P>(seed, scope);
    Run::<P>::new(plan, Tracing::Off, Some(nemesis)).run()
}

/// Something that a schedule does at a given time.
enum Due {
    Step(Step),
    BeginExpectation(Expectation),
    /// The deadline of the open expectation with this key.
    EndExpectation(u64),
}

struct Run<P: Protocol> {
    cluster: Cluster<P>,
    /// The plan, which gains the nemesis's steps as they begin.
    plan: Plan,
    nemesis: Option<Nemesis>,
    /// The index in the plan of each of those steps, by its number in the cluster.
    steps_by_number: BTreeMap<u64, usize>,
    /// The rest of the schedule, by time and then in the order of its lines.
    queue: BTreeMap<(u64, u64), Due>,
    queued: u64,
    open_expectations: BTreeMap<u64, Expectation>,
    roles: Roles,
    deviations: Deviations,
    /// The client of each of the schedule's requests, by the request's number.
    clients: BTreeMap<usize, u64>,
    answered: u64,
    coverage: Coverage,
}

impl<P: Protocol> Run<P> {
    fn new(plan: Plan, tracing: Tracing, nemesis: Option<Nemesis>) -> Self {
        let options = Options {
            check_quorum: Some(plan.settings.check_quorum),
            pending_events_max: Some(PENDING_EVENTS_MAX),
            ..Options::default()
        };
        let mut cluster = Cluster::new(Plan { steps: Vec::new(), ..plan.clone() }, options);
        cluster.signs = nemesis.is_some().then(Vec::new);
        let redelivers = |(_, step): &(u64, Step)| matches!(step.action, Action::Redeliver { .. });
        cluster.sent = (nemesis.is_some() || plan.steps.iter().any(redelivers)).then(Vec::new);
        if tracing == Tracing::Kept {
            cluster.trace = Trace::recording();
            cluster.trace.program = Some(P::NAME.to_owned());
        }

        let mut run = Self {
            cluster,
            nemesis,
            steps_by_number: BTreeMap::new(),
            queue: BTreeMap::new(),
            queued: 0,
            open_expectations: BTreeMap::new(),
            roles: Roles::default(),
            deviations: if plan.settings.exact {
                Deviations::exact()
            } else {
                Deviations::default()
            },
            clients: BTreeMap::new(),
            answered: 0,
            coverage: Coverage::default(),
            plan,
        };
        run.enqueue_plan();
        run
    }

    /// Queues the plan's steps, and its expectations in their places between them.
    fn enqueue_plan(&mut self) {
        let mut expectations = self.plan.expectations.clone().into_iter().peekable();
        for (index, (time, step)) in self.plan.steps.clone().into_iter().enumerate() {
            while let Some(earlier) = expectations.next_if(|next| next.steps_before <= index) {
                self.enqueue(earlier.time, Due::BeginExpectation(earlier));
            }
            self.enqueue(time, Due::Step(step));
        }

        for expectation in expectations {
            self.enqueue(expectation.time, Due::BeginExpectation(expectation));
        }
    }

    fn enqueue(&mut self, time: u64, due: Due) {
        self.queued += 1;
        self.queue.insert((time, self.queued), due);
    }

    fn run(mut self) -> (Outcome, Plan) {
        self.trace_header();
        let result = catch_panic(|| {
            self.require_all_voters()?;
            self.run_faults()?;
            self.check_liveness()
        });

        self.count_cluster();
        let mut violation = result.flatten().err();
        if self.coverage.others.contains_key(EventName::RESTARTS) && !self.cluster.has_persisted {
            let hint = "no member has persisted anything, so try `check --no-restarts`";
            violation = violation.map(|violation| violation.with_context(hint));
        }

        let Cluster { mut trace, observer, now, scheduled, .. } = self.cluster;
        if let Some(Violation { checker, says }) = &violation {
            trace.record(now, || TraceEvent::Violation { checker, says: says.clone() });
        }

        self.deviations.count(&mut self.coverage);
        let outcome = Outcome {
            seed: self.plan.settings.seed,
            commits: observer.commits(),
            elections: observer.elections.len() as u64,
            installed: observer.restores,
            operations: self.clients.len() as u64,
            answered: self.answered,
            stale_leases: 0,
            messages: 0,
            events: scheduled,
            micros: now,
            digest: 0,
            coverage: self.coverage,
            violation,
            trace,
        };
        (outcome, self.plan)
    }

    /// Counts what the summary of a sweep needs to know about the members.
    fn count_cluster(&mut self) {
        let machines = &self.cluster.machines;
        for (has_occurred, event) in [
            (machines.len() == 1, EventName::SOLE_MEMBER),
            (machines.len() >= 5, EventName::FIVE_MEMBERS),
            (machines.iter().any(|machine| machine.starts > 1), EventName::RESTARTS),
        ] {
            if has_occurred {
                self.coverage.count_event(event);
            }
        }
    }

    /// Fails if an exact plan has members that don't vote, which a protocol can't be told.
    fn require_all_voters(&self) -> Result<(), Violation> {
        let settings = &self.plan.settings;
        if settings.exact && settings.voters < settings.members {
            let says = format!("`set voters` does not run as written: {NEEDS_HOLM}");
            return Err(Violation::found(deviation::CHECKER, says));
        }
        Ok(())
    }

    fn trace_header(&mut self) {
        let plan = &self.plan;
        let trace = &mut self.cluster.trace;
        let places =
            (1..).zip(&plan.islands).map(|(node, site)| Place { node, island: site.island() });
        trace.record(0, || TraceEvent::Holm {
            version: VERSION,
            world: "protocol",
            seed: plan.settings.seed,
            members: places.collect(),
            links: plan.links.iter().map(|link| (link.from, link.to)).collect(),
            faults_end: plan.settings.faults_end,
        });
        trace.record(0, || TraceEvent::Phase { phase: "safety" });
    }

    /// Runs the cluster until the faults end. A step precedes the other events of its time.
    fn run_faults(&mut self) -> Result<(), Violation> {
        self.cluster.run_until(0)?;

        loop {
            self.after_event()?;
            let faults_end = self.plan.settings.faults_end;
            let next = self.queue.keys().next().map(|(time, _)| *time);
            let next = next.filter(|time| *time <= faults_end);

            let until = next.unwrap_or(faults_end);
            if until > self.cluster.now && self.cluster.run_next(until - 1)? {
                continue;
            }
            self.cluster.now = until;

            let Some(((_, key), due)) = next.and_then(|_| self.queue.pop_first()) else { break };
            self.begin(key, due)?;
        }

        for ((_, key), due) in std::mem::take(&mut self.queue) {
            if let (Due::Step(step), None) = (due, &self.nemesis) {
                self.deviate(key, &step, deviation::AFTER_FAULTS_END)?;
            }
        }
        Ok(())
    }

    /// Lets the clients, the expectations and the nemesis see what the last event has done.
    fn after_event(&mut self) -> Result<(), Violation> {
        self.record_responses();

        let is_met = |_: &u64, expectation: &mut Expectation| expectation.is_met(&self.cluster);
        let met: Vec<_> = self.open_expectations.extract_if(.., is_met).collect();
        for (_, expectation) in met {
            self.conclude(&expectation)?;
        }

        self.follow_nemesis();
        Ok(())
    }

    /// Shows the last event to the nemesis, and makes its reaction a part of the plan.
    fn follow_nemesis(&mut self) {
        let Some(nemesis) = &mut self.nemesis else { return };
        let now = self.cluster.now;
        let signs = self.cluster.signs.replace(Vec::new()).unwrap_or_default();
        let reaction = nemesis.react(now, &signs, &self.cluster.observer.claimants());

        if reaction.ends_faults {
            for number in self.cluster.shorten_faults(now + 1) {
                let (began_at, step) = &mut self.plan.steps[self.steps_by_number[&number]];
                step.action = step.action.with("lasting", now + 1 - *began_at);
            }
        }
        for (time, action) in reaction.steps {
            self.enqueue(time, Due::Step(action.into()));
        }

        let faults_end = &mut self.plan.settings.faults_end;
        *faults_end = reaction.faults_end.map_or(*faults_end, |end| end.min(*faults_end));
    }

    fn record_responses(&mut self) {
        let Cluster { observer, trace, now, .. } = &mut self.cluster;
        for number in std::mem::take(&mut observer.responses) {
            let Some(&client) = self.clients.get(&number) else { continue };
            self.answered += 1;
            if observer.is_read(number) {
                self.coverage.count_event(EventName::READS);
            }
            trace.record(*now, || TraceEvent::Answered { op: number as u64 + 1, client, value: 0 });
        }
    }

    fn begin(&mut self, key: u64, due: Due) -> Result<(), Violation> {
        let now = self.cluster.now;
        let leader = self.roles.leader_at(now, self.cluster.observer.leader());
        if self.plan.settings.exact {
            self.cluster.end_faults_due_by(now)?;
        }

        match due {
            Due::Step(step) => self.begin_step(key, step, leader),
            Due::BeginExpectation(mut expectation) => {
                expectation.resolve_roles(leader);
                if expectation.within == 0 {
                    return self.conclude(&expectation);
                }

                self.enqueue(expectation.deadline(), Due::EndExpectation(key));
                self.open_expectations.insert(key, expectation);
                Ok(())
            }
            Due::EndExpectation(key) => match self.open_expectations.remove(&key) {
                Some(expectation) => self.conclude(&expectation),
                None => Ok(()),
            },
        }
    }

    fn conclude(&mut self, expectation: &Expectation) -> Result<(), Violation> {
        let failure = expectation.find_failure(&self.cluster);
        expectation.conclude(failure, self.cluster.now, &mut self.cluster.trace)
    }

    fn begin_step(
        &mut self,
        key: u64,
        mut step: Step,
        leader: Option<u64>,
    ) -> Result<(), Violation> {
        if self.nemesis.is_some() {
            self.steps_by_number.insert(self.cluster.actions + 1, self.plan.steps.len());
            self.plan.steps.push((self.cluster.now, step.clone()));
        }

        if let Action::IsolateLeader { lasting } = step.action {
            step.action = Action::Isolate { member: LEADER, lasting };
            step.naming = Naming::ByRole;
        }
        if step.naming == Naming::ByRole && leader.is_none() {
            return self.deviate(key, &step, deviation::NO_LEADER);
        }
        step.resolve_roles(leader);

        let keyword = step.action.keyword();
        match self.try_step(step.clone())? {
            Some(obstacle) => return self.deviate(key, &step, obstacle),
            None => self.coverage.count_action(keyword),
        }
        Ok(())
    }

    /// Begins a step without roles. Returns the reason if it can't happen.
    fn try_step(&mut self, mut step: Step) -> Result<Option<&'static str>, Violation> {
        let is_exact = self.plan.settings.exact;
        match step.action {
            _ if step.is_persistent || !applies(&step.action, &self.plan) => Ok(Some(NEEDS_HOLM)),
            Action::PauseRetries { .. } => Ok(None),
            Action::Put { client, at, .. } | Action::AddTo { client, at, .. } => {
                self.request("put", client, at)
            }
            Action::Read { client, at, .. } | Action::LeaseRead { client, at, .. } => {
                self.request("read", client, at)
            }
            Action::Snapshot { member } => self.take_snapshot(&step, index_of_member(member)),
            Action::Campaign { member } => self.campaign(&step, index_of_member(member)),
            _ if is_exact => {
                if let Some((delay, rest)) = split_off_repetitions(&mut step) {
                    self.enqueue(self.cluster.now.saturating_add(delay), Due::Step(rest));
                }
                self.cluster.begin_written(&step)
            }
            // A generated fault also hits a member that is down, or a link that has another fault.
            _ => self.cluster.begin(step.action).map(|()| None),
        }
    }

    fn deviate(&mut self, key: u64, step: &Step, reason: &str) -> Result<(), Violation> {
        self.deviations.record(key, step, reason, self.cluster.now, &mut self.cluster.trace)
    }

    /// Gives a request to the member `at` if that claims to lead, and else to the newest leader.
    fn request(
        &mut self,
        what: &'static str,
        client: u64,
        at: u64,
    ) -> Result<Option<&'static str>, Violation> {
        let observer = &self.cluster.observer;
        let claimant = Some(at).filter(|at| observer.is_leader(index_of_member(*at)));
        let Some(at) = claimant.or(observer.leader()) else {
            return Ok(Some(deviation::NO_LEADER));
        };
        if self.cluster.machines[index_of_member(at)].paused > 0 {
            return Ok(Some(deviation::NOT_RUNNING));
        }

        // A command has only its number, which stands in for the value.
        self.clients.insert(observer.next_number(), client);
        let value = observer.next_number() as u64;
        let asks = TraceEvent::Asks { op: value + 1, client, what, key: 0, value, at, again: 0 };
        self.cluster.trace.record(self.cluster.now, || asks);

        if what == "read" {
            self.cluster.read(at)?;
        } else {
            let bytes = COMMAND_BYTES_MIN + (value + 1) % COMMAND_SIZES * COMMAND_BYTES_STEP;
            self.cluster.propose(Some(at), bytes)?;
        }
        Ok(None)
    }

    fn take_snapshot(
        &mut self,
        step: &Step,
        member: usize,
    ) -> Result<Option<&'static str>, Violation> {
        let machine = &self.cluster.machines[member];
        let Some(process) = machine.process.as_ref().filter(|_| machine.paused == 0) else {
            return Ok(Some(deviation::NOT_RUNNING));
        };

        // The snapshot must cover all that the protocol has committed.
        if process.holds_state_change() {
            return Ok(Some("a commit of the member still waits for its disk"));
        }

        self.cluster.actions += 1;
        self.cluster.trace.begin_step(self.cluster.now, self.cluster.actions, step);
        if !self.cluster.compact(member)? {
            return Ok(Some("the member does not take the snapshot"));
        }
        self.coverage.count_event(EventName::SNAPSHOTS);
        Ok(None)
    }

    fn campaign(&mut self, step: &Step, member: usize) -> Result<Option<&'static str>, Violation> {
        // A leader has no election timer.
        if self.cluster.observer.is_leader(member) {
            return Ok(Some("the member leads"));
        }

        let obstacle = self.cluster.begin_written(step)?;
        if obstacle.is_none() {
            self.coverage.count_event(EventName::CAMPAIGNS);
        }
        Ok(obstacle)
    }
}

/// Returns whether an action means something for any protocol.
fn applies(action: &Action, plan: &Plan) -> bool {
    match action {
        // No protocol has a way to replace a member.
        Action::Wipe { .. } | Action::SlowStart { .. } => false,
        Action::Stall { .. } | Action::Snapshot { .. } | Action::Campaign { .. } => true,
        Action::PauseRetries { .. } => true,
        // The core simulator's plans have these at random, and a lease may rely on the clocks.
        Action::SlowDisk { .. } | Action::ClockRate { .. } | Action::ClockJump { .. } => {
            plan.settings.exact
        }
        _ => matches!(action.class(), Class::Link | Class::Process | Class::Client),
    }
}

impl<P: Protocol> MemberStates for Cluster<P> {
    fn leader(&self) -> Option<u64> {
        self.observer.leader()
    }

    fn get(&self, member: u64, key: Key) -> Option<Actual> {
        let Some(process) = &self.machines[index_of_member(member)].process else {
            return (key == Key::Role).then_some(Actual::Role(DOWN));
        };
        let (state, terms) = process.protocol.trace_state();

        Some(match key {
            Key::Role => Actual::Role(state.role),
            Key::Term => Actual::Number(state.term),
            Key::Leader => Actual::Member(state.leader),
            Key::Start => Actual::Number(state.start),
            Key::Last => Actual::Number(state.last),
            Key::Log => {
                let term_at = |index| terms.iter().rfind(|(first, _)| *first <= index);
                let entries = (state.start.saturating_add(1)..=state.last).map(term_at);
                Actual::List(entries.map(|run| Some(run?.1)).collect::<Option<_>>()?)
            }
            Key::Durable => Actual::Number(state.durable),
            Key::Commit => Actual::Number(state.commit),
            Key::Applied => Actual::Number(state.applied),
            Key::Vote | Key::Voters | Key::Outgoing | Key::Learners => return None,
        })
    }
}
