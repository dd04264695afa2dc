//! [`Enumeration`] gives the `holm-sim` binary the repetitions of a run with a fault at each call.

use crate::common::schedule::file::ScheduleFile;
use crate::common::schedule::value::{FieldType, Value};
use crate::node_sim::schedule::enumeration::{HIT_NOTE, PROCEDURE_COUNT, list_faults};
use crate::node_sim::schedule::{CallFault, Plan};
use crate::trace::TraceEvent;
use crate::{AnySchedule, Mode, Outcome};

/// The plans that repeat one run of the node simulator, each with one fault at one call. Any prefix
/// is a broad sample. This type is not part of the stable API.
pub struct Enumeration {
    plan: Plan,
    faults: std::vec::IntoIter<(CallFault, u64)>,
}

impl Enumeration {
    /// The number of consecutive seeds that have each procedure once.
    pub const PROCEDURES: u64 = PROCEDURE_COUNT;

    /// Returns the name of a seed's procedure, and its plan with numbered calls.
    pub fn procedure(seed: u64) -> (&'static str, AnySchedule) {
        let (name, plan) = Plan::with_procedure(seed);
        (name, AnySchedule::from_node(plan.with_numbered_calls()))
    }

    /// Returns a schedule with numbered calls, unless its runs can't have a fault at a call.
    pub fn with_numbered_calls(schedule: &AnySchedule) -> Option<AnySchedule> {
        let is_ordinary = |plan: &&Plan| plan.is_mixed() && plan.settings.mode == Mode::Within;
        let plan = schedule.as_node().filter(is_ordinary)?;
        Some(AnySchedule::from_node(plan.with_numbered_calls()))
    }

    /// Lists the faults of a `schedule` with numbered calls, from the `outcome` of its traced run.
    ///
    /// # Panics
    /// Panics if the schedule is for another simulator.
    pub fn new(schedule: &AnySchedule, outcome: &Outcome) -> Self {
        let plan = schedule.as_node().expect("only a node's calls are numbered").clone();
        Self { plan, faults: list_faults(&outcome.trace, schedule.seed()).into_iter() }
    }

    /// Describes the fault of a `schedule` and its call, from the `outcome` of its traced run.
    pub fn describe_fault(schedule: &AnySchedule, outcome: &Outcome) -> Option<String> {
        let Value::Word(fault) = schedule.as_node()?.settings.call_fault.value() else {
            return None;
        };
        outcome.trace.lines().iter().find_map(|line| match &line.what {
            TraceEvent::Note { says } if says.ends_with(HIT_NOTE) => {
                Some(format!("{says} `{fault}`"))
            }
            _ => None,
        })
    }
}

impl Iterator for Enumeration {
    type Item = AnySchedule;

    fn next(&mut self) -> Option<AnySchedule> {
        let (fault, call) = self.faults.next()?;
        Some(AnySchedule::from_node(self.plan.with_call_fault(fault, call)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.faults.size_hint()
    }
}

impl ExactSizeIterator for Enumeration {}
