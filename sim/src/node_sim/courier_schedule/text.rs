//! The schedule file of the courier simulation.
//!
//! ```text
//! holm-courier-schedule 3
//! set plant_members 1
//! at 1s write cluster=harbour seed=7
//! at 2s export cluster=harbour bundle=1 full=off seed=3
//! at 3s kill cluster=plant member=1 for=300ms
//! at 4s import bundle=1 reset=off force=off power_cut_at_chunk=none
//! ```

use super::{Action, Plan, Settings};
use crate::common::schedule::TextError;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::cluster::check_effects;
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::step::{Naming, Step, TIME};
use crate::common::schedule::text::{Format, Problem, step_line};
use std::collections::BTreeSet;

pub(crate) const FORMAT: Format =
    Format { name: "holm-courier-schedule", oldest_version: 1, worded_version: 2, version: 3 };

/// The upper bound of times and durations: ten minutes, in microseconds. The checkers assume that
/// no key outlives its TTL of an hour.
const MICROS_MAX: u64 = 600_000_000;
/// The number of actions that may start a new history, which the checkers number with one byte.
const DISASTERS_MAX: usize = 250;

/// The largest jump of a clock.
const CLOCK_JUMP_MS_MAX: u64 = 5_000;

impl Plan {
    /// Returns the plan as the text of a schedule file.
    pub(crate) fn text(&self) -> String {
        let mut text =
            FORMAT.header() + &self.settings.text(&Settings { exact: true, ..Settings::default() });
        for (time, step) in &self.actions {
            text += &step_line(*time, &step.text());
        }
        text
    }

    /// Parses and validates a schedule file of any version.
    pub(crate) fn parse(text: &str) -> Result<Self, TextError> {
        let file = FORMAT.read(text)?;
        if file.version < FORMAT.worded_version {
            return Self::parse_numeric(&file);
        }

        let mut plan = Self::default();
        plan.settings.exact = file.version == FORMAT.version;
        file.parse_settings(&mut plan.settings)?;
        file.parse_lines(|words| match words {
            ["set" | "at", ..] => Ok(()),
            _ => Err(format!("`{}` can't begin a line; write `set` or `at`", words[0])),
        })?;

        plan.actions = file.parse_steps()?;
        for (index, (_, step)) in plan.actions.iter().enumerate() {
            if step.is_persistent || step.naming == Naming::ByRole {
                let what = "a courier schedule has no roles and no `until`; write ids and `for`";
                return Err(file.locate(step.item(index).problem(what)));
            }
        }

        plan.validate().map_err(|problem| file.locate(problem))?;
        Ok(plan)
    }

    /// Checks each action, and the constraints that span several of them.
    pub(crate) fn validate(&self) -> Result<(), Problem> {
        let Settings { exact, wrong_clocks, .. } = self.settings;
        let is_ignored = exact && wrong_clocks && !self.settings.can_roll_back();
        check_effects(&[("wrong_clocks", is_ignored, "checkpoints in both clusters")])?;

        let mut bundles = BTreeSet::new();
        let mut disasters = 0;

        for (index, (time, step)) in self.actions.iter().enumerate() {
            let action = &step.action;
            let at_step = |what| step.item(index).problem(what);
            self.check_action(*time, action).map_err(at_step)?;

            if let Action::Export { bundle, .. } = action
                && !bundles.insert(*bundle)
            {
                return Err(at_step(format!(
                    "`bundle` {bundle} is exported twice; write a new number"
                )));
            }

            disasters += usize::from(action.starts_history());
            if disasters > DISASTERS_MAX {
                return Err(at_step(format!(
                    "there are more than {DISASTERS_MAX} rollbacks, restores, recoveries and \
                     re-added couriers; remove some"
                )));
            }
        }
        Ok(())
    }

    /// Checks the bounds of an action's time and values.
    fn check_action(&self, time: u64, action: &Action) -> Result<(), String> {
        TIME.within(0..=MICROS_MAX).check_bounds(time)?;
        for (field, value) in action.values() {
            let bounds = match field.name {
                "lasting" => 0..=MICROS_MAX,
                "millis" => 0..=CLOCK_JUMP_MS_MAX,
                "cut_at" => 1..=u64::MAX,
                _ => continue,
            };
            if let Some(number) = value.number() {
                field.notation().within(bounds).check_bounds(number)?;
            }
        }

        if matches!(action, Action::Partition { a, b, .. } if a == b) {
            return Err("the link names the same member twice; use two different members".into());
        }

        let Some(cluster) = action.cluster() else { return Ok(()) };
        Step::from(action.clone()).check_members(self.settings.members(cluster))
    }
}
