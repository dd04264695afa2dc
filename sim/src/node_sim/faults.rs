//! The fault injector of the node simulator. The [`Nemesis`] executes each fault and operator
//! action of a plan in its own task. At most one fault affects a member's process at a time. Those
//! of links, disks and clocks may overlap freely.

mod crash_points;
mod data_loss;
mod disks;
mod exactness;
mod failing_calls;
mod freeze;
mod joining;
mod links;
mod machines;
mod operators;
pub(crate) mod outages;
mod retries;
mod split;
mod state_machines;
mod upgrades;

use crate::common::random::Random;
use crate::node_sim::context::findings::deviate;
use crate::node_sim::context::findings::{
    count_action, has_violation, now, trace_event, with_trace,
};
use crate::node_sim::context::{cluster, timeline};
use crate::node_sim::schedule::{Action, Class, Plan, StateFault, Step, streams};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::network::Net;
use crate::node_sim::world::requests;
use crate::trace::TraceEvent;
use madsim::task::spawn_local;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Executes the faults and operator actions of a plan.
#[derive(Clone)]
pub(crate) struct Nemesis {
    pub(crate) plan: Arc<Plan>,
    pub(crate) net: Net,
    pub(crate) members: Rc<Vec<Member>>,
    started: Instant,
    /// The `stay-cut` actions, which take effect in the recovery phase.
    stay_cut_links: Rc<RefCell<Vec<Planned>>>,
    /// The faults that are being injected, by their numbers.
    active: Rc<RefCell<BTreeMap<u64, Planned>>>,
    random: Rc<RefCell<Random>>,
    /// Whether an operator action is in progress.
    is_operating: Rc<Cell<bool>>,
    /// The number of actions in progress that belong to no outage.
    transient_faults: Rc<Cell<u64>>,
    is_in_outage: Rc<Cell<bool>>,
    /// The latest time until which a fault is scheduled to last, in microseconds.
    scheduled_until: Rc<Cell<u64>>,
    /// The latest time at which links or processes may have changed, in microseconds, or 0.
    pub(crate) disturbed_at: Rc<Cell<u64>>,
}

impl Nemesis {
    pub(crate) fn new(
        plan: Arc<Plan>,
        net: Net,
        members: Rc<Vec<Member>>,
        started: Instant,
    ) -> Self {
        let random = Rc::new(RefCell::new(Random::new(plan.settings.seed, streams::NEMESIS)));
        Self {
            plan,
            net,
            members,
            started,
            stay_cut_links: Rc::default(),
            active: Rc::default(),
            random,
            is_operating: Rc::default(),
            transient_faults: Rc::default(),
            is_in_outage: Rc::default(),
            scheduled_until: Rc::default(),
            disturbed_at: Rc::default(),
        }
    }

    /// Executes the plan's scheduled actions, except client requests, each in its own task. Returns
    /// when the actions have ended and the fault phase is over.
    pub(crate) async fn run(&self) {
        // An outage consists of the faults that begin together and persist until the cluster has
        // made progress. All other faults are transient.
        let mut outages = BTreeMap::<_, Vec<_>>::new();
        let mut tasks = Vec::new();
        for (number, (time, step)) in (1..).zip(self.plan.steps.clone()) {
            let planned = Planned {
                number,
                time,
                step,
                is_retry: false,
                is_persisting: Rc::default(),
                has_begun: Rc::default(),
            };
            if planned.step.is_persistent {
                outages.entry(time).or_default().push(planned);
            } else if planned.step.action.class() != Class::Client {
                tasks.push(spawn_local(self.clone().execute(planned)));
            }
        }

        for (time, faults) in outages {
            timeline::wait_until_due(self.started, time).await;
            self.run_outage(faults).await;
        }

        for task in tasks {
            task.await.expect("no fault panics");
        }
        timeline::wait_until_due(self.started, self.plan.settings.faults_end).await;
    }

    /// Executes a transient action at its scheduled time.
    async fn execute(self, mut planned: Planned) {
        timeline::wait_until_due(self.started, planned.time).await;
        if !cluster::resolve_roles(planned.number, planned.time, &mut planned.step) {
            return;
        }
        if self.plan.settings.exact {
            self.wait_for_due_ends(planned.time).await;
        }

        self.prolong_faults(planned.step.action.duration().unwrap_or(0));
        self.as_transient_fault(self.clone().inject(planned)).await;
    }

    /// Records that a fault will last for this many more microseconds.
    fn prolong_faults(&self, micros: u64) {
        self.scheduled_until.update(|until| until.max(now().saturating_add(micros)));
    }

    /// Returns whether the caller's transient fault, which affects `member`, is the only fault.
    fn is_only_fault(&self, member: &Member) -> bool {
        self.transient_faults.get() == 1
            && !self.is_in_outage.get()
            && configured(&self.members).all(|other| other.node == member.node || other.is_formed())
    }

    /// Awaits a fault. Meanwhile no outage begins, and the time for a failover does not count.
    async fn as_transient_fault(&self, fault: impl Future<Output = ()>) {
        self.transient_faults.update(|count| count + 1);
        fault.await;
        self.transient_faults.update(|count| count - 1);
        self.disturbed_at.set(now());
    }

    /// Executes an action, unless an invariant has been violated.
    async fn inject(self, planned: Planned) {
        if has_violation() || !self.admit(&planned) {
            return;
        }

        let obstacle = self.likely_obstacle(&planned);
        self.active.borrow_mut().insert(planned.number, planned.clone());
        requests::overlap_with(planned.step.action.class(), self.dispatch(&planned)).await;
        self.active.borrow_mut().remove(&planned.number);

        if !planned.has_begun.get() {
            planned.deviate(obstacle);
        }
    }

    async fn dispatch(&self, planned: &Planned) {
        let action = &planned.step.action;
        match *action {
            Action::CrashPoint { .. } => self.crash_between_steps(planned).await,
            Action::CrashAfter { operations, .. } => self.crash_after(planned, operations).await,
            Action::Freeze {} => self.freeze(planned).await,
            Action::Split { cause, .. } => self.split(planned, cause).await,
            Action::Upgrade { release, state_version, .. } => {
                self.upgrade(planned, release, state_version).await
            }
            // The founders have staged the file before the first step.
            Action::Restore { .. } => planned.record_begin(),
            Action::Wipe { .. }
            | Action::IgnoreSyncs { .. }
            | Action::CorruptLog { .. }
            | Action::LoseFile { .. }
            | Action::FlipBit { .. }
            | Action::MisdirectWrite { .. } => self.inject_data_loss(planned).await,
            _ if let Some((fault, member)) = StateFault::of(action) => {
                self.inject_state_fault(planned, fault, member).await
            }
            _ => self.inject_by_class(planned).await,
        }
    }

    async fn inject_by_class(&self, planned: &Planned) {
        match planned.step.action.class() {
            Class::Link => self.inject_link_fault(planned).await,
            Class::Process => self.inject_process_fault(planned).await,
            Class::Disk => self.inject_disk_fault(planned).await,
            Class::Clock => self.inject_clock_fault(planned).await,
            Class::Operator => self.run_operator_action(planned).await,
            Class::Client => {}
        }
    }

    /// Returns the member that an action targets.
    fn target(&self, planned: &Planned) -> Option<&Member> {
        self.member(planned.step.action.field("member")?)
    }

    pub(crate) fn member(&self, node: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Returns the leader with the highest term.
    pub(crate) fn leader(&self) -> Option<&Member> {
        self.member(cluster::leader()?)
    }

    /// Picks a random item, or returns `None` if there is none.
    pub(crate) fn pick<T>(&self, items: impl Iterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = items.collect();
        let index = self.between(0, u64::try_from(all.len()).expect("small value").checked_sub(1)?);
        Some(all.swap_remove(usize::try_from(index).expect("small value")))
    }

    /// Returns true with a probability of `1 / count`.
    pub(crate) fn one_in(&self, count: u64) -> bool {
        self.random.borrow_mut().one_in(count)
    }

    fn in_range(&self, range: RangeInclusive<u64>) -> u64 {
        self.random.borrow_mut().in_range(range)
    }

    pub(crate) fn between(&self, low: u64, high: u64) -> u64 {
        self.random.borrow_mut().between(low, high)
    }
}

/// A fault or an operator action, with its position in the plan, starting at 1.
#[derive(Clone)]
struct Planned {
    number: u64,
    time: u64,
    step: Step,
    /// Whether the simulator has added this step, which therefore can't deviate from the plan.
    is_retry: bool,
    /// Whether the fault's outage is in progress.
    is_persisting: Rc<Cell<bool>>,
    has_begun: Rc<Cell<bool>>,
}

impl Planned {
    /// Counts the action and records its start in the trace.
    fn record_begin(&self) {
        self.has_begun.set(true);
        count_action(self.step.action.keyword());
        with_trace(|trace| trace.begin_step(now(), self.number, &self.step));
    }

    /// Reports that the action does not happen as written.
    fn deviate(&self, reason: impl Display) {
        if !self.is_retry {
            deviate(self.number, &self.step, reason);
        }
    }

    fn record_end(&self) {
        trace_event(|| TraceEvent::end_of(self.number, &self.step.action));
    }

    /// Sleeps for the action's duration. A fault that is part of an outage then lasts until the
    /// cluster has made progress despite it. For a steady fault, a freeze does not count.
    async fn sleep_for_duration(&self) {
        let micros = self.step.action.duration().unwrap_or(0);
        if self.is_steady() {
            timeline::wait_for(micros).await;
        } else {
            sleep(Duration::from_micros(micros)).await;
        }

        while self.is_persisting.get() {
            sleep(outages::POLL_INTERVAL).await;
        }
    }
}
