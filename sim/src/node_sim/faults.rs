//! The fault injector of the node simulator. The [`Nemesis`] executes each fault and operator
//! action of a plan in its own task. At most one fault affects a member's process at a time, and at
//! most one its disk; link and clock faults may overlap freely.

mod crash_points;
mod data_loss;
mod joining;
mod links;
mod machines;
mod operators;

use crate::common::random::Random;
use crate::node_sim::action::{Action, Class};
use crate::node_sim::context::findings::{count_action, has_violation, trace_event};
use crate::node_sim::plan::Plan;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::network::Net;
use crate::trace::TraceEvent;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// Executes the faults and operator actions of a plan.
#[derive(Clone)]
pub(crate) struct Nemesis {
    pub(crate) plan: Arc<Plan>,
    pub(crate) net: Net,
    pub(crate) members: Rc<Vec<Member>>,
    started: Instant,
    /// The links that `stay-cut` actions have selected for the recovery phase.
    stay_cut_links: Rc<RefCell<Vec<(u64, u64)>>>,
    random: Rc<RefCell<Random>>,
    /// Whether an operator action is in progress.
    is_operating: Rc<Cell<bool>>,
}

impl Nemesis {
    pub(crate) fn new(
        plan: Arc<Plan>,
        net: Net,
        members: Rc<Vec<Member>>,
        started: Instant,
    ) -> Self {
        let random = Random::new(plan.settings.seed, 7);
        Self {
            plan,
            net,
            members,
            started,
            stay_cut_links: Rc::default(),
            random: Rc::new(RefCell::new(random)),
            is_operating: Rc::default(),
        }
    }

    /// Executes the plan's scheduled actions, except client requests, each in its own task. Returns
    /// when the actions have ended and the fault phase is over.
    pub(crate) async fn run(&self) {
        let planned = (0..).zip(&self.plan.happenings);
        let planned = planned.filter(|(_, (_, action))| action.class() != Class::Client);
        let tasks: Vec<_> = planned
            .map(|(action_index, (time, action))| {
                (self.clone(), action_index, *time, action.clone())
            })
            .map(|(nemesis, action_index, time, action)| {
                madsim::task::spawn_local(async move {
                    nemesis.execute(action_index, time, action).await
                })
            })
            .collect();
        for task in tasks {
            task.await.expect("no fault panics");
        }
        sleep_until(self.started + Duration::from_micros(self.plan.settings.faults_end)).await;
    }

    /// Waits until the action's scheduled time, then executes it unless an invariant has been
    /// violated.
    async fn execute(&self, action_index: u64, time: u64, action: Action) {
        sleep_until(self.started + Duration::from_micros(time)).await;
        if has_violation() {
            return;
        }
        match action.class() {
            // Faults that lose acknowledged writes span several classes, and share one handler.
            _ if matches!(
                action,
                Action::Wipe { .. }
                    | Action::Rot { .. }
                    | Action::Misdirect { .. }
                    | Action::Lie { .. }
            ) =>
            {
                self.inject_data_loss(action_index, &action).await;
            }
            _ if matches!(action, Action::CutAmidStall { lasting: 0, .. }) => {
                self.crash_between_steps(action_index, time, &action).await;
            }
            Class::Link => self.inject_link_fault(action_index, &action).await,
            Class::Process => self.inject_process_fault(action_index, &action).await,
            Class::Disk => self.inject_disk_fault(action_index, &action).await,
            Class::Clock => self.inject_clock_fault(action_index, &action).await,
            Class::Operator => self.run_operator_action(action_index, &action).await,
            Class::Client => {}
        }
    }

    /// Counts an action and records its start in the trace. Actions that are skipped are never
    /// recorded.
    fn record_begin(&self, action_index: u64, action: &Action) {
        count_action(action.keyword());
        trace_event(|| TraceEvent::Begin {
            // Trace lines number the actions from 1.
            n: action_index + 1,
            what: action.keyword(),
            with: action.fields().into_iter().collect(),
        });
    }

    /// Records the end of an action in the trace.
    fn record_end(&self, action_index: u64, action: &Action) {
        trace_event(|| TraceEvent::End { n: action_index + 1, what: action.keyword() });
    }

    /// Sleeps for the duration of an action.
    async fn sleep_for_duration(&self, action: &Action) {
        sleep(Duration::from_micros(action.duration().unwrap_or(0))).await;
    }

    /// Returns the member that an action targets.
    fn target(&self, action: &Action) -> Option<&Member> {
        let node = action.field("member")?;
        self.members.iter().find(|member| member.node == node)
    }

    pub(crate) fn between(&self, low: u64, high: u64) -> u64 {
        self.random.borrow_mut().between(low, high)
    }
}
