//! The core simulator's `Plan` and `Action` as 0.1.5 released them. They are exhaustive, so they
//! can't gain what the current ones have. Each function converts them, and calls the current one.

mod action;
mod plan;

pub use action::Action;
pub use plan::Plan;

use crate::common::schedule::{Site, step};
use crate::compat::core_sim::plan::Plan as NumericPlan;
use crate::core_sim::faults::{self, Phase};
use crate::core_sim::guest::GuestFactory;
use crate::core_sim::network::{LinkDirection, Network};
use crate::core_sim::random::RandomStreams;
use crate::core_sim::search::Search;
use crate::{Outcome, Tracing, core_sim};
use action::convert_action;
use std::sync::Arc;

pub type Step = step::Step<Action>;

pub fn run_plan(plan: Plan, tracing: Tracing) -> Outcome {
    core_sim::run_plan(plan.to_current(), tracing)
}

pub fn replay_with_guest(plan: Plan, tracing: Tracing, guests: Arc<dyn GuestFactory>) -> Outcome {
    core_sim::replay_with_guest(plan.to_current(), tracing, guests)
}

pub fn affected_links(action: &Action, islands: &[Site]) -> Vec<(usize, usize)> {
    faults::affected_links(&convert_action(action), islands)
}

pub fn apply_link_fault(link: &mut LinkDirection, action: &Action, phase: Phase) {
    faults::apply_link_fault(link, &convert_action(action), phase);
}

impl Network {
    pub fn new(plan: &Plan) -> Self {
        Self::for_plan(&plan.to_current())
    }
}

impl RandomStreams {
    /// Creates `stream_count` streams from the plan's seed. Each `purpose` gives independent
    /// streams.
    pub fn new(plan: &Plan, purpose: u64, stream_count: usize) -> Self {
        Self::for_plan(&plan.to_current(), purpose, stream_count)
    }
}

impl Search {
    #[doc(hidden)]
    pub fn next_plan(&mut self) -> Plan {
        Plan::from_current(self.choose_plan())
    }

    #[doc(hidden)]
    pub fn run(&mut self, plan: &Plan) -> Outcome {
        self.try_plan(&plan.to_current())
    }
}

impl NumericPlan {
    #[doc(hidden)]
    pub fn decode(&self) -> Plan {
        Plan::from_current(self.to_current())
    }

    #[doc(hidden)]
    pub fn decode_timed(&self) -> Plan {
        Plan::from_current(self.to_current_timed())
    }

    #[doc(hidden)]
    pub fn encode(plan: &Plan) -> Self {
        Self::from_current(&plan.to_current())
    }
}
