//! The core and the log, event by event: members with simulated disks and links, under the faults
//! of a [plan](plan::Plan) that a seed generates. The checkers run after each event. When the
//! faults end, all members must catch up, and all clients must be answered.

mod chance;
mod clients;
mod draw;
mod faults;
pub(crate) mod guest;
pub mod happening;
mod liveness;
pub mod machine;
mod member;
mod network;
mod operators;
pub mod plan;
pub mod random;
pub mod search;
mod sending;
mod situations;
mod slab;
pub mod text;
mod topology;
mod turn;
mod wire;

use crate::checkers::shadow::Shadow;
use crate::checkers::{Checkers, Violation};
pub use crate::coverage::Coverage;
pub use crate::outcome::{Outcome, Tracing};
use crate::panics::caught;
pub use crate::schedule::Mode;
use crate::schedule::shrink::{self as shrinking, Shrunk};
use crate::trace::{Place, Trace, What};
use chance::Chance;
use clients::Clients;
pub(crate) use draw::Wishes;
use guest::GuestFactory;
use holm_raft_core::{Configuration, Glance, Index, MemberId, Message};
use member::{Effects, Job, Member};
use network::Network;
use plan::Plan;
use situations::Situations;
use slab::Slab;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
pub use topology::Given;

/// Runs the plan of a seed.
#[must_use]
pub fn run(seed: u64, mode: Mode, tracing: Tracing) -> Outcome {
    replay(Plan::draw(seed, mode), tracing)
}

/// Runs a plan.
#[must_use]
pub fn replay(plan: Plan, tracing: Tracing) -> Outcome {
    Simulation::new(plan, tracing, None).run()
}

/// Reduces a failing plan, with at most `tries_max` attempts; `None` if it does not fail.
#[must_use]
pub fn shrink(plan: &Plan, tries_max: u64) -> Option<Shrunk<Plan>> {
    shrinking::shrink(&|plan| replay(plan, Tracing::Off), plan, tries_max)
}

/// Runs a plan with an embedder's state machine besides the world's own.
pub(crate) fn replay_with_guest(
    plan: Plan,
    tracing: Tracing,
    guests: Arc<dyn GuestFactory>,
) -> Outcome {
    Simulation::new(plan, tracing, Some(guests)).run()
}

/// A scheduled event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// A member's timer, unless it was reset since.
    Tick(usize, u64),
    /// A message arrives.
    Deliver(usize),
    /// A disk finishes a job.
    Finish(usize),
    /// A member handles the inputs it has collected.
    Turn(usize),
    /// A happening of the plan begins, repeats or ends.
    Begin(usize),
    End(usize),
    Repeat(usize),
    /// A member starts or restarts.
    Start(usize),
    Bounce(usize),
    /// A client's request times out, or it retries.
    TimeOut(u64, u64),
    Retry(u64, u64),
    /// Operators check whether there is work for them.
    Operate,
    /// The safety phase ends.
    Calm,
    /// Checks whether all members have caught up.
    Settle,
}

/// A message in transit.
struct InTransit {
    message: Message,
    from: usize,
    to: usize,
    id: u64,
}

/// A running disk job.
struct DiskJob {
    at: usize,
    job: Job,
}

/// The state of the simulation.
struct Simulation {
    plan: Plan,
    now: u64,
    /// Random values for each member.
    chance: Chance,
    /// Scheduled events, by time and then in the order in which they were scheduled.
    events_due: BinaryHeap<Reverse<(u64, u64, Due)>>,
    planned: u64,
    events: u64,
    members: Vec<Member>,
    guests: Option<Arc<dyn GuestFactory>>,
    glances: Vec<Option<Glance>>,
    /// The terms in each member's log, as last written to the trace.
    traced_terms: Vec<Vec<(u64, u64)>>,
    /// How often each member's timer was reset.
    timers: Vec<u64>,
    /// Events that wait for paused members.
    backlogs: Vec<Vec<Due>>,
    network: Network,
    component: Vec<usize>,
    in_transit: Slab<InTransit>,
    jobs: Slab<DiskJob>,
    new_jobs: Vec<Job>,
    via: Vec<usize>,
    effects: Effects,
    clients: Clients,
    checkers: Checkers,
    coverage: Coverage,
    /// The latest configuration that any member has applied.
    configuration: (Index, Configuration),
    /// Members that lost their disk, with the log they had: other members may rely on it.
    lost_disks: Vec<(MemberId, Shadow)>,
    /// The current faults.
    active: BTreeSet<usize>,
    flipped: BTreeSet<usize>,
    /// For each happening that isolates a leader, that leader.
    isolated: BTreeMap<usize, usize>,
    /// How far clocks have jumped ahead, in milliseconds in all.
    jumped: u64,
    calm: bool,
    kept_down: Option<usize>,
    messages: u64,
    /// The situations reached, if a search needs them.
    situations: Option<Situations>,
    settled: bool,
    violation: Option<Violation>,
    trace: Trace,
}

impl Simulation {
    fn new(plan: Plan, tracing: Tracing, guests: Option<Arc<dyn GuestFactory>>) -> Self {
        let settings = &plan.settings;
        let mut chance = Chance::new(&plan, 3, plan.islands.len());
        let members: Vec<Member> = (0..plan.islands.len())
            .map(|at| Member::new(at, settings, chance.at(at, 0).next(), guests.clone()))
            .collect();
        let count = members.len();
        let network = Network::new(&plan);
        let trace = if tracing == Tracing::Kept { Trace::kept() } else { Trace::default() };
        Self {
            now: 0,
            chance,
            events_due: BinaryHeap::new(),
            planned: 0,
            events: 0,
            glances: vec![None; count],
            traced_terms: vec![Vec::new(); count],
            timers: vec![0; count],
            backlogs: (0..count).map(|_| Vec::new()).collect(),
            component: network.components(None),
            network,
            in_transit: Slab::default(),
            jobs: Slab::default(),
            new_jobs: Vec::new(),
            via: Vec::new(),
            effects: Effects::default(),
            clients: Clients::new(guests.as_ref().map(|guests| guests.clients())),
            checkers: Checkers::default(),
            coverage: Coverage::default(),
            configuration: (Index(0), Configuration::default()),
            lost_disks: Vec::new(),
            active: BTreeSet::new(),
            flipped: BTreeSet::new(),
            isolated: BTreeMap::new(),
            jumped: 0,
            calm: false,
            kept_down: None,
            messages: 0,
            situations: None,
            settled: false,
            violation: None,
            trace,
            members,
            guests,
            plan,
        }
    }

    fn begin(&mut self) {
        self.trace_beginning();
        let voters = usize::try_from(self.plan.settings.voters).expect("bounded by the settings");
        let formed = self.members.iter().take(voters).map(Member::configured);
        let formed = Configuration::new(formed);
        self.configuration = (Index(0), formed.clone());
        for at in 0..self.members.len() {
            self.start(at);
            if at < voters {
                self.handle(at, holm_raft_core::Event::Form(formed.clone()));
            }
        }
        for n in 0..self.plan.happenings.len() {
            let time = self.plan.happenings[n].0;
            self.schedule_at(time, Due::Begin(n));
        }
        self.schedule_at(self.plan.settings.faults_end, Due::Calm);
        self.schedule_at(500_000, Due::Operate);
    }

    fn trace_beginning(&mut self) {
        let plan = &self.plan;
        self.trace.say(0, || What::Holm {
            version: crate::trace::VERSION,
            world: "core",
            seed: plan.settings.plain_seed(),
            members: (1..)
                .zip(&plan.islands)
                .map(|(node, island)| Place { node, island: *island })
                .collect(),
            links: plan.links.iter().map(|link| (link.from, link.to)).collect(),
            faults_end: plan.settings.faults_end,
        });
        self.trace.say(0, || What::Phase { phase: "safety" });
    }

    fn run(self) -> Outcome {
        self.run_observed().0
    }

    /// Also returns the situations reached.
    fn run_observed(mut self) -> (Outcome, Option<Situations>) {
        // A failed assertion in the core or the log is a broken invariant, too.
        let ended = caught(|| {
            self.begin();
            self.run_events();
        });
        if let Err(violation) = ended {
            self.broken(violation);
        }
        let situations = self.situations.take();
        (self.finish(), situations)
    }

    fn run_events(&mut self) {
        while self.violation.is_none()
            && !self.settled
            && let Some(Reverse((time, _, due))) = self.events_due.pop()
        {
            self.now = time;
            self.events += 1;
            self.dispatch(due);
        }
    }

    fn schedule_after(&mut self, after: u64, due: Due) {
        self.schedule_at(self.now + after, due);
    }

    fn schedule_at(&mut self, time: u64, due: Due) {
        self.planned += 1;
        self.events_due.push(Reverse((time, self.planned, due)));
    }

    fn dispatch(&mut self, due: Due) {
        match due {
            Due::Tick(at, timer) => self.tick(at, timer),
            Due::Deliver(slot) => self.deliver(slot, due),
            Due::Finish(slot) => {
                let at = self.jobs.get(slot).at;
                if self.members[at].paused > 0 {
                    self.backlogs[at].push(due);
                    return;
                }
                let DiskJob { at, job } = self.jobs.take(slot);
                job();
                self.act(at);
            }
            Due::Turn(at) => self.take_turn(at),
            Due::Begin(n) => self.begin_happening(n),
            Due::End(n) => self.end_happening(n),
            Due::Repeat(n) => self.repeat_happening(n),
            Due::Start(at) => self.start(at),
            Due::Bounce(at) => self.restart_unless_damaged(at),
            Due::TimeOut(client, request) => self.time_out(client, request),
            Due::Retry(client, request) => self.retry(client, request),
            Due::Operate => self.operate(),
            Due::Calm => self.calm(),
            Due::Settle => self.settle(),
        }
    }

    /// An invariant is broken: the run ends with this event.
    fn broken(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    fn finish(mut self) -> Outcome {
        if self.violation.is_none()
            && let Err(violation) = self.checkers.history.check()
        {
            self.broken(violation);
        }
        if let Err(violation) = self.checkers.committed.counted(self.now / 500 + self.jumped) {
            self.broken(violation);
        }
        let (operations, answered) = self.checkers.history.counts();
        if self.violation.is_none() && (self.checkers.committed.last().0 < 2) {
            let says = "nothing was committed in the whole run".to_owned();
            self.broken(Violation { checker: "something happens", says });
        }
        if let Some(Violation { checker, says }) = &self.violation {
            self.trace.say(self.now, || What::Violation { checker, says: says.clone() });
        }
        Outcome {
            seed: self.plan.settings.plain_seed(),
            commits: self.checkers.committed.last().0,
            elections: self.checkers.election.terms(),
            installed: self.checkers.machine.installed,
            operations,
            answered,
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
