//! The core simulator: a discrete-event simulation of the Raft core and the write-ahead log,
//! without the async runtime or the transport. `holm_sim::core_sim` describes it.

mod announcements;
mod benchmark;
mod capacity;
mod clients;
mod connections;
mod context;
mod divergence;
mod exactness;
mod expectations;
#[doc(hidden)]
pub mod faults;
mod generate;
#[doc(hidden)]
pub mod guest;
mod iteration;
mod liveness;
mod measurements;
mod member;
mod member_trace;
#[doc(hidden)]
pub mod network;
mod operators;
mod outages;
mod pacing;
mod packet;
pub mod random;
mod rollbacks;
#[doc(hidden)]
pub mod schedule;
pub mod search;
mod slab;
#[doc(hidden)]
pub mod topology;
mod witness;

use crate::checkers::log_model::LogModel;
use crate::checkers::protocol::Protocol;
use crate::checkers::{Checkers, Violation};
pub use crate::common::coverage::Coverage;
pub use crate::common::machine;
use crate::common::outcome::catch_panic;
pub use crate::common::outcome::{Outcome, Tracing};
pub use crate::common::schedule::Mode;
use crate::common::schedule::deviation::Deviations;
use crate::common::schedule::step::Roles;
use crate::common::units::MILLISECOND;
use crate::common::{active_member, excuse};
use crate::trace::{Place, Trace, TraceEvent};
use clients::Clients;
#[doc(hidden)]
pub use generate::Overrides;
use guest::GuestFactory;
use holm_raft_core::{Configuration, Index, MemberId, NodeId, StatusSummary};
use member::{Effects, Job, Member};
use network::Network;
use random::{MEMBER_STREAMS, RandomStreams};
#[doc(inline)]
pub use schedule::Plan;
use search::Situations;
use slab::Slab;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
pub use topology::FixedTopology;
use witness::WitnessHistory;

/// The time of the simulated operator's first periodic check.
const FIRST_OPERATOR_TICK: u64 = 500 * MILLISECOND;

/// Generates the plan of `seed` and runs it, as the command line does.
#[must_use]
pub fn run(seed: u64, mode: Mode, tracing: Tracing) -> Outcome {
    run_plan(Plan::generate(seed, mode).degraded(), tracing)
}

/// Runs `plan`. The same plan always gives the same outcome.
pub fn run_plan(plan: Plan, tracing: Tracing) -> Outcome {
    Simulation::new(plan, tracing, None).run()
}

/// Runs `plan` with an application's state machine (the guest) in addition to the simulator's
/// built-in one.
#[doc(hidden)]
pub fn replay_with_guest(plan: Plan, tracing: Tracing, guests: Arc<dyn GuestFactory>) -> Outcome {
    Simulation::new(plan, tracing, Some(guests)).run()
}

/// An event in the simulator's event queue. Members are identified by their index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SimEvent {
    /// A member's timer fires. The second value is the timer's generation: the tick is ignored if
    /// the timer has been reset since.
    Tick(usize, u64),
    /// The message in this slot of `in_transit` arrives.
    Deliver(usize),
    /// The disk job in this slot of `jobs` completes.
    DiskJobDone(usize),
    /// A member processes the inputs that it has batched.
    Iteration(usize),
    /// The plan's action with this index begins, ends or repeats.
    BeginAction(usize),
    EndAction(usize),
    RepeatAction(usize),
    /// The plan's expectation with this index is checked for the first or the last time.
    BeginExpectation(usize),
    EndExpectation(usize),
    /// A member starts.
    Start(usize),
    /// The restart loop with this index in the plan restarts its member.
    Restart(usize),
    /// A client's attempt times out, or the client retries after a backoff. The values are the
    /// client and the attempt.
    ClientTimeout(u64, u64),
    ClientRetry(u64, u64),
    /// The simulated operator does its periodic work.
    OperatorTick,
    /// The simulator checks the progress during an outage.
    CheckOutage,
    /// The safety phase ends, and all faults with it.
    EndFaults,
    /// The simulator checks whether the cluster has converged.
    CheckConvergence,
    /// The simulator checks the progress of a second history.
    CheckFork,
    /// The simulator advances the benchmark.
    PollBenchmark,
}

/// A packet in transit.
struct InTransit {
    packet: packet::Packet,
    from: usize,
    /// The process of that member.
    sender: connections::Process,
    to: usize,
    id: u64,
}

/// A disk job in progress on one member.
struct DiskJob {
    member_idx: usize,
    job: Job,
}

/// The complete state of one run of the core simulator.
struct Simulation {
    plan: Plan,
    /// The simulated time, in microseconds.
    now: u64,
    /// The random number streams of the members.
    streams: RandomStreams,
    /// The event queue, ordered by time and then by the order of scheduling.
    /// Most new events are due soon, so a sorted queue moves fewer of them than a heap.
    event_queue: VecDeque<(u64, SimEvent)>,
    events: u64,
    members: Vec<Member>,
    guests: Option<Arc<dyn GuestFactory>>,
    summaries: Vec<Option<StatusSummary>>,
    /// The terms in each member's log, as last recorded in the trace.
    traced_terms: Vec<Vec<(u64, u64)>>,
    traced_votes: Vec<u64>,
    /// The generation of each member's timer, which increases at each reset.
    timer_generations: Vec<u64>,
    /// For each member, the events that are deferred while the member is paused.
    backlogs: Vec<Vec<SimEvent>>,
    network: Network,
    /// For each member, the id of its connected component in the fault-free topology.
    component: Vec<usize>,
    in_transit: Slab<InTransit>,
    jobs: Slab<DiskJob>,
    new_jobs: Vec<Job>,
    relay_path: Vec<usize>,
    /// The buffers that iterations reuse, unless an iteration is in progress.
    effects: Option<Box<Effects>>,
    clients: Clients,
    checkers: Checkers,
    protocol: Rc<RefCell<Protocol>>,
    coverage: Coverage,
    /// The latest configuration that any member has applied.
    configuration: Configuration,
    /// The log index of that configuration.
    configuration_index: Index,
    /// The members that lost their disks, each with its log at that time.
    lost_disks: Vec<(MemberId, LogModel)>,
    /// The indexes of the plan's faults that are currently active.
    active_faults: BTreeSet<usize>,
    /// The indexes of the steps that have begun, and may not have had their whole effect yet.
    unfinished_steps: BTreeSet<usize>,
    /// The indexes of the expectations that have begun, and have not been met yet.
    open_expectations: BTreeSet<usize>,
    deviations: Deviations,
    roles: Roles,
    /// The leader's reason for refusing the latest membership change.
    change_error: Option<holm_raft_core::ChangeError>,
    links_flapped_down: BTreeSet<usize>,
    /// For each active fault that isolates a member, the index of that member.
    isolated: BTreeMap<usize, usize>,
    /// The sum of all clock jumps, in milliseconds.
    clock_jumps_millis: u64,
    outages: outages::Outages,
    benchmark: benchmark::Benchmark,
    rollbacks: rollbacks::Rollbacks,
    /// The second history that ends the run, if one is planned.
    fork: Option<divergence::Fork>,
    faults_ended: bool,
    /// The indexes of the members that stay down in the liveness phase.
    kept_down: Vec<usize>,
    witness: Option<WitnessHistory>,
    messages: u64,
    /// The situation coverage of this run, if a guided search needs it.
    situations: Option<Situations>,
    has_converged: bool,
    violation: Option<Violation>,
    trace: Trace,
}

impl Simulation {
    /// Creates a run of `plan` at time 0, with all members stopped. `guests` creates replicas of
    /// the application's state machine, if the run tests one.
    fn new(plan: Plan, tracing: Tracing, guests: Option<Arc<dyn GuestFactory>>) -> Self {
        let mut streams = RandomStreams::for_plan(&plan, MEMBER_STREAMS, plan.islands.len());
        let members: Vec<Member> = (0..plan.islands.len())
            .map(|member_idx| {
                Member::new(member_idx, &plan, streams.stream(member_idx, 0).next(), guests.clone())
            })
            .collect();

        let count = members.len();
        let network = Network::for_plan(&plan);
        let trace = if tracing == Tracing::Kept { Trace::recording() } else { Trace::default() };

        Self {
            now: 0,
            streams,
            event_queue: VecDeque::new(),
            events: 0,
            summaries: vec![None; count],
            traced_terms: vec![Vec::new(); count],
            traced_votes: vec![0; count],
            timer_generations: vec![0; count],
            backlogs: (0..count).map(|_| Vec::new()).collect(),
            component: network.components(&[]),
            network,
            in_transit: Slab::default(),
            jobs: Slab::default(),
            new_jobs: Vec::new(),
            relay_path: Vec::new(),
            effects: None,
            clients: Clients::new(guests.as_ref().map(|guests| guests.clients())),
            checkers: Checkers::default(),
            protocol: Rc::new(Protocol::new(plan.settings.assumptions()).into()),
            coverage: Coverage::default(),
            configuration: Configuration::default(),
            configuration_index: Index(0),
            lost_disks: Vec::new(),
            active_faults: BTreeSet::new(),
            unfinished_steps: BTreeSet::new(),
            open_expectations: BTreeSet::new(),
            deviations: if plan.settings.exact {
                Deviations::exact()
            } else {
                Deviations::default()
            },
            roles: Roles::default(),
            change_error: None,
            links_flapped_down: BTreeSet::new(),
            isolated: BTreeMap::new(),
            clock_jumps_millis: 0,
            outages: outages::Outages::default(),
            rollbacks: rollbacks::Rollbacks::new(&plan),
            fork: None,
            benchmark: benchmark::Benchmark::default(),
            faults_ended: false,
            kept_down: Vec::new(),
            witness: plan.witness().map(|id| WitnessHistory::new(network::index_of_member(id))),
            messages: 0,
            situations: None,
            has_converged: false,
            violation: None,
            trace,
            members,
            guests,
            plan,
        }
    }

    /// Starts all members, bootstraps the cluster on the initial voters, and schedules the plan's
    /// actions, the end of the faults and the simulated operator's first check.
    /// Times are in microseconds.
    fn begin(&mut self) {
        self.trace_header();

        let voters = usize::try_from(self.plan.settings.voters).expect("bounded by the settings");
        let founders = self.members.iter().take(voters).map(Member::as_raft_member);
        let mut initial = Configuration::new(founders);
        if let Some(witness) = self.plan.witness() {
            initial = initial.with_witness(NodeId(witness));
        }
        self.configuration = initial.clone();

        for member_idx in 0..self.members.len() {
            self.start(member_idx);
            if member_idx < voters {
                self.handle(member_idx, holm_raft_core::Input::Form(initial.clone()));
            }
        }

        self.schedule_plan();
        self.schedule_at(self.plan.settings.faults_end, SimEvent::EndFaults);
        self.schedule_at(FIRST_OPERATOR_TICK, SimEvent::OperatorTick);
    }

    /// Records the header of the trace: the seed, the topology and the start of the safety phase.
    fn trace_header(&mut self) {
        let plan = &self.plan;
        self.trace.record(0, || TraceEvent::Holm {
            version: crate::trace::VERSION,
            world: "core",
            seed: plan.settings.seed,
            members: (1..)
                .zip(&plan.islands)
                .map(|(node, island)| Place { node, island: island.island() })
                .collect(),
            links: plan.links.iter().map(|link| (link.from, link.to)).collect(),
            faults_end: plan.settings.faults_end,
        });
        self.trace.record(0, || TraceEvent::Phase { phase: "safety" });
    }

    fn run(self) -> Outcome {
        let (outcome, _) = self.run_observed();
        outcome
    }

    /// Runs the simulation to its end. Returns the outcome and, in a coverage-guided search, the
    /// situations (summaries of a member's state at each message) that the run reached.
    fn run_observed(mut self) -> (Outcome, Option<Situations>) {
        excuse::reset();

        // A panic in the core or the log counts as an invariant violation.
        let result = catch_panic(|| {
            self.begin();
            self.run_events();
            self.check_pacing();
        });
        if let Err(violation) = result {
            self.record_violation(violation);
        }

        let situations = self.situations.take();
        (self.finish(), situations)
    }

    /// Processes events in time order until an invariant is violated or the cluster has converged.
    fn run_events(&mut self) {
        while self.violation.is_none()
            && !self.has_converged
            && let Some((time, event)) = self.event_queue.pop_front()
        {
            self.now = time;
            self.events += 1;
            self.protocol.borrow_mut().set_time(time);
            self.dispatch(event);

            let violation = self.protocol.borrow().violation.clone();
            if let Some(violation) = violation {
                self.record_violation(violation);
            }
            self.poll_expectations();
        }
    }

    fn schedule_after(&mut self, delay: u64, event: SimEvent) {
        self.schedule_at(self.now + delay, event);
    }

    fn schedule_at(&mut self, time: u64, event: SimEvent) {
        let position = self.event_queue.partition_point(|(due, _)| *due <= time);
        self.event_queue.insert(position, (time, event));
    }

    /// Processes one event from the queue.
    fn dispatch(&mut self, event: SimEvent) {
        match event {
            SimEvent::Tick(member_idx, timer) => self.tick(member_idx, timer),
            SimEvent::Deliver(slot) => self.deliver(slot, event),
            SimEvent::DiskJobDone(slot) => {
                let member_idx = self.jobs.get(slot).member_idx;
                // Defer the job until the member resumes.
                if self.members[member_idx].paused > 0 {
                    self.backlogs[member_idx].push(event);
                    return;
                }

                let DiskJob { member_idx, job } = self.jobs.remove(slot);
                let _scope = active_member::enter(member_idx);
                job();
                self.run_iteration(member_idx);
            }
            SimEvent::Iteration(member_idx) => self.run_batched_iteration(member_idx),
            SimEvent::BeginAction(action_idx) => self.on_action_due(action_idx),
            SimEvent::EndAction(action_idx) => self.end_action(action_idx),
            SimEvent::RepeatAction(action_idx) => self.repeat_action(action_idx),
            SimEvent::BeginExpectation(idx) => self.begin_expectation(idx),
            SimEvent::EndExpectation(idx) => self.end_expectation(idx),
            SimEvent::Start(member_idx) => self.start(member_idx),
            SimEvent::Restart(action_idx) => self.continue_restart_loop(action_idx),
            SimEvent::ClientTimeout(client, request) => self.on_client_timeout(client, request),
            SimEvent::ClientRetry(client, request) => self.retry(client, request),
            SimEvent::OperatorTick => self.run_operator(),
            SimEvent::CheckOutage => self.check_outage(),
            // Persistent faults prolong the phase. `check_outage` ends it after the last one.
            SimEvent::EndFaults if !self.outages.are_over() => {}
            SimEvent::EndFaults => self.end_faults(),
            SimEvent::CheckConvergence => self.check_convergence(),
            SimEvent::CheckFork => self.advance_fork(),
            SimEvent::PollBenchmark => self.poll_benchmark(),
        }
    }

    /// Runs the final checks. The clients' history must be linearizable, log time must not have run
    /// too fast, and at least two entries must have been committed.
    fn check_whole_run(&mut self) {
        if self.violation.is_none()
            && let Err(violation) = self.checkers.history.check()
        {
            self.record_violation(violation);
        }

        // Allow twice the simulated time, plus all clock jumps.
        let log_millis_max = self.now / (MILLISECOND / 2) + self.clock_jumps_millis;
        if let Err(violation) = self.checkers.committed.check_log_time(log_millis_max) {
            self.record_violation(violation);
        }

        // The first entry is only the initial configuration. No progress is required if the witness
        // is ahead of all remaining data voters, because none of them can be elected.
        let has_committed = self.checkers.committed.last().0 >= 2;
        if self.violation.is_none() && !has_committed && !self.is_beyond_witness_limit() {
            let message = "nothing was committed in the whole run".to_owned();
            self.record_violation(Violation::found("progress", message));
        }
    }

    /// Runs the final checks and builds the run's outcome.
    fn finish(mut self) -> Outcome {
        self.check_whole_run();
        if self.violation.is_none() {
            self.report_remaining_steps();
        }
        if let Some(Violation { checker, says }) = &self.violation {
            self.trace.record(self.now, || TraceEvent::Violation { checker, says: says.clone() });
        }

        if self.plan.settings.is_wide_area() {
            self.coverage.count_event("wide-area runs");
        }
        self.coverage.count_pairs();
        self.deviations.count(&mut self.coverage);

        self.protocol.borrow().count_steps(&mut self.coverage);
        excuse::collect(&mut self.coverage);

        Outcome {
            seed: self.plan.settings.seed,
            commits: self.checkers.committed.last().0,
            elections: self.checkers.election.terms(),
            installed: self.checkers.machine.installed,
            operations: self.clients.scheduled_requests,
            answered: self.clients.scheduled_responses,
            stale_leases: self.checkers.fresh_reads.stale_leases,
            messages: self.messages,
            events: self.events,
            micros: self.now,
            digest: self.checkers.machine.digest,
            coverage: self.coverage,
            violation: self.violation,
            trace: self.trace,
        }
    }
}
