//! [`AnySchedule`] gives the `holm-sim` binary access to the simulators' private plans.

mod help;
#[cfg(test)]
mod tests;

pub use help::ScheduleHelp;

use crate::common::schedule::file::ScheduleFile;
use crate::common::schedule::text::format_name;
use crate::node_sim::courier_schedule;
use crate::{
    Mode, Outcome, Schedule, ShrinkProgress, Shrunk, TextError, Tracing, node_sim,
    shrink_with_progress,
};
use holm_sim_core::core_sim;
use holm_sim_core::core_sim::FixedTopology;
use holm_sim_core::core_sim::search::Search;

/// The plan of a run in any simulator. This type is not part of the stable API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnySchedule(Plan);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Plan {
    Core(core_sim::schedule::Plan),
    Node(node_sim::schedule::Plan),
    Couriers(courier_schedule::Plan),
}

impl AnySchedule {
    /// Generates a seed's plan for the core simulator.
    pub fn core(seed: u64, mode: Mode) -> Self {
        Self(Plan::Core(core_sim::schedule::Plan::generate(seed, mode).degraded()))
    }

    /// Generates a seed's plan for the core simulator, with a witness.
    pub fn core_with_witness(seed: u64, mode: Mode) -> Self {
        Self(Plan::Core(core_sim::schedule::Plan::generate_with_witness(seed, mode).degraded()))
    }

    /// Generates a seed's plan for the core simulator, on a fixed topology.
    pub fn core_on(seed: u64, mode: Mode, topology: &FixedTopology) -> Self {
        Self(Plan::Core(core_sim::schedule::Plan::generate_on(seed, mode, topology)))
    }

    /// Generates a seed's plan for the node simulator.
    pub fn node(seed: u64, mode: Mode) -> Self {
        Self(Plan::Node(node_sim::schedule::Plan::for_seed(seed, mode)))
    }

    /// Generates a seed's plan for the node simulator, with a witness.
    pub fn node_with_witness(seed: u64, mode: Mode) -> Self {
        Self(Plan::Node(node_sim::schedule::Plan::generate_with_witness(seed, mode)))
    }

    /// Generates a seed's short plan for the node simulator.
    pub fn short(seed: u64) -> Self {
        Self(Plan::Node(node_sim::schedule::Plan::short(seed)))
    }

    /// Returns the plan, if it is for the node simulator.
    pub(crate) const fn as_node(&self) -> Option<&node_sim::schedule::Plan> {
        match &self.0 {
            Plan::Node(plan) => Some(plan),
            _ => None,
        }
    }

    pub(crate) const fn from_node(plan: node_sim::schedule::Plan) -> Self {
        Self(Plan::Node(plan))
    }

    /// Generates a seed's plan for the courier simulation.
    pub fn couriers(seed: u64) -> Self {
        Self(Plan::Couriers(courier_schedule::Plan::generate(seed)))
    }

    /// Wraps a plan in the core simulator's format.
    pub const fn from_core(plan: core_sim::schedule::Plan) -> Self {
        Self(Plan::Core(plan))
    }

    /// Returns the plan, if it has the core simulator's format.
    pub const fn as_core(&self) -> Option<&core_sim::schedule::Plan> {
        match &self.0 {
            Plan::Core(plan) => Some(plan),
            _ => None,
        }
    }

    /// Runs the next plan of a search, and returns it with its outcome.
    pub fn search(search: &mut Search) -> (Self, Outcome) {
        let plan = search.choose_plan();
        let outcome = search.try_plan(&plan);
        (Self(Plan::Core(plan)), outcome)
    }

    /// Returns the number of faults, operator actions and requests.
    pub fn step_count(&self) -> usize {
        match &self.0 {
            Plan::Core(plan) => plan.steps.len(),
            Plan::Node(plan) => plan.steps.len(),
            Plan::Couriers(plan) => plan.actions.len(),
        }
    }

    /// Runs the plan. Returns `None` if this build lacks its simulator.
    pub fn run(&self, tracing: Tracing) -> Option<Outcome> {
        match self.0.clone() {
            Plan::Core(plan) => Some(core_sim::run_plan(plan, tracing)),
            #[cfg(madsim)]
            Plan::Node(plan) => Some(node_sim::run_plan(plan, tracing)),
            #[cfg(madsim)]
            Plan::Couriers(plan) => Some(node_sim::couriers::run_plan(plan, tracing)),
            #[cfg(not(madsim))]
            _ => None,
        }
    }

    /// Runs the plan with a mutation of the node. Returns `None` for the core simulator.
    #[cfg(all(madsim, feature = "mutations"))]
    pub fn run_with(&self, bug: node_sim::Bug, tracing: Tracing) -> Option<Outcome> {
        let (outcome, _) = match self.0.clone() {
            Plan::Core(_) => return None,
            Plan::Node(plan) => bug.run_plan(plan, tracing),
            Plan::Couriers(plan) => bug.run_couriers(plan, tracing),
        };
        Some(outcome)
    }
}

impl ScheduleFile for AnySchedule {
    /// The first word of the file names its simulator.
    fn parse(text: &str) -> Result<Self, TextError> {
        let name = format_name(text);
        let plan = if name == node_sim::schedule::text::FORMAT.name {
            Plan::Node(node_sim::schedule::Plan::parse(text)?)
        } else if name == courier_schedule::text::FORMAT.name {
            Plan::Couriers(courier_schedule::Plan::parse(text)?)
        } else {
            Plan::Core(core_sim::schedule::Plan::parse(text)?)
        };
        Ok(Self(plan))
    }

    fn text(&self) -> String {
        match &self.0 {
            Plan::Core(plan) => plan.text(),
            Plan::Node(plan) => plan.text(),
            Plan::Couriers(plan) => plan.text(),
        }
    }

    fn summary(&self) -> String {
        match &self.0 {
            Plan::Core(plan) => plan.summary(),
            Plan::Node(plan) => plan.summary(),
            Plan::Couriers(plan) => plan.summary(),
        }
    }

    fn seed(&self) -> u64 {
        match &self.0 {
            Plan::Core(plan) => plan.settings.seed,
            Plan::Node(plan) => plan.settings.seed,
            Plan::Couriers(plan) => plan.settings.seed,
        }
    }

    fn with_seed(&self, seed: u64) -> Self {
        let mut copy = self.clone();
        match &mut copy.0 {
            Plan::Core(plan) => *plan = plan.with_seed(seed),
            Plan::Node(plan) => plan.settings.seed = seed,
            Plan::Couriers(plan) => plan.settings.seed = seed,
        }
        copy
    }

    fn is_core(&self) -> bool {
        matches!(self.0, Plan::Core(_))
    }

    fn shrink(
        &self,
        run: &dyn Fn(Self) -> Outcome,
        tries_max: u64,
        report: &mut dyn FnMut(ShrinkProgress),
    ) -> Option<Shrunk<Self>> {
        match &self.0 {
            Plan::Core(plan) => shrink(plan, Plan::Core, run, tries_max, report),
            Plan::Node(plan) => shrink(plan, Plan::Node, run, tries_max, report),
            Plan::Couriers(plan) => shrink(plan, Plan::Couriers, run, tries_max, report),
        }
    }
}

/// Shrinks the plan of one simulator, whose variant is `wrap`.
fn shrink<P: Schedule>(
    plan: &P,
    wrap: fn(P) -> Plan,
    run: &dyn Fn(AnySchedule) -> Outcome,
    tries_max: u64,
    report: &mut dyn FnMut(ShrinkProgress),
) -> Option<Shrunk<AnySchedule>> {
    let run = |plan| run(AnySchedule(wrap(plan)));
    let Shrunk { plan, checker, says, tried } =
        shrink_with_progress(&run, plan, tries_max, report)?;
    Some(Shrunk { plan: AnySchedule(wrap(plan)), checker, says, tried })
}
