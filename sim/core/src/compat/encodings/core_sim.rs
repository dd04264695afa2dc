//! Converts the plans of the core simulator.

use crate::common::schedule::text::{File, Problem};
use crate::common::schedule::{Mode, TextError};
use crate::compat;
use crate::compat::core_sim::plan::{Plan, Settings};
use crate::compat::core_sim::text::CURRENT_INTERFACE;
use crate::compat::core_sim::text::VERSION;
use crate::core_sim::schedule::{self, Action, Fidelity, Interface};

/// The bit of the setting `seed` that marks a schedule of format version 2.
const VERSION_2_FLAG: u64 = 1 << 63;
/// The value of the setting `disk_low` that marks an adversarial run.
const ADVERSARIAL_DISK_LOW: u64 = 1;
/// The value of the setting `pre_vote` that turns off both pre-vote and check-quorum.
const PLAIN_RAFT: u64 = 2;
/// The length of the clock jump that stands for the action `campaign`.
const CAMPAIGN_MILLIS: u64 = u64::MAX;

impl Settings {
    /// Returns the seed for the random values of the run.
    pub(in crate::compat) const fn run_seed(&self) -> u64 {
        self.seed & !VERSION_2_FLAG
    }

    /// Returns the format version of the plan's schedule file.
    pub(in crate::compat) const fn version(&self) -> u64 {
        if self.seed & VERSION_2_FLAG == 0 { VERSION } else { 2 }
    }

    /// Records the format version of the file that the settings were read from.
    pub(in crate::compat) const fn record_version(&mut self, version: u64) {
        if version == 2 {
            self.seed |= VERSION_2_FLAG;
        }
    }

    fn decode(&self) -> schedule::Settings {
        let mut settings = schedule::Settings {
            seed: self.run_seed(),
            adversarial: self.disk_low == ADVERSARIAL_DISK_LOW,
            mode: if self.beyond == 0 { Mode::Within } else { Mode::BeyondDrift },
            ..super::decode_settings(self)
        };

        if self.pre_vote == PLAIN_RAFT {
            settings.pre_vote = false;
            settings.check_quorum = false;
        }

        // Schedules of version 2 replay with the simulator's behaviour at that version. All other
        // values of this type test the protocol that members run today.
        if self.version() == 2 {
            settings.fidelity = Fidelity::Simplified;
            settings.interface = Interface::Released;
        }
        settings
    }
}

impl Plan {
    #[doc(hidden)]
    pub fn to_current(&self) -> schedule::Plan {
        let mut plan = self.decode_literally();
        for (_, step) in &mut plan.steps {
            *step = super::decode_persistence(step.action.clone());
            step.normalize();
        }
        plan
    }

    /// Converts the plan for `holm_sim::protocol`, which has no persistent faults, and in which
    /// check-quorum follows pre-vote.
    #[doc(hidden)]
    pub fn to_current_timed(&self) -> schedule::Plan {
        let mut plan = self.decode_literally();
        plan.settings.check_quorum = plan.settings.pre_vote;
        plan
    }

    /// Converts the plan, and takes every duration literally.
    fn decode_literally(&self) -> schedule::Plan {
        let mut steps = Vec::new();
        for (time, action) in &self.happenings {
            let action = match super::decode_action(action) {
                Action::ClockJump { member, millis: CAMPAIGN_MILLIS } => {
                    Action::Campaign { member }
                }
                action => action,
            };
            steps.push((*time, action.into()));
        }

        schedule::Plan {
            settings: self.settings.decode(),
            islands: self.islands.iter().copied().map(super::decode_site).collect(),
            links: self.links.clone(),
            steps,
            expectations: Vec::new(),
        }
    }

    /// Converts a plan, without the steps and settings that have no released form.
    #[doc(hidden)]
    pub fn from_current(plan: &schedule::Plan) -> Self {
        let mut settings: Settings = super::encode_settings(&plan.settings);
        if plan.settings.is_simplified() {
            settings.record_version(2);
        }
        if !plan.settings.pre_vote && !plan.settings.check_quorum {
            settings.pre_vote = PLAIN_RAFT;
        }

        let actions = plan.steps.iter().filter_map(|(time, step)| {
            let action = match super::encode_persistence(step)? {
                Action::Campaign { member } => {
                    Action::ClockJump { member, millis: CAMPAIGN_MILLIS }
                }
                action => action,
            };
            Some((*time, super::encode_action(&action)?))
        });
        Self {
            settings,
            islands: plan.islands.iter().map(|site| site.island()).collect(),
            links: plan.links.clone(),
            happenings: actions.collect(),
        }
    }

    /// Like [`from_current`](Self::from_current), but fails if anything is lost.
    pub(in crate::compat) fn encode_exactly(
        plan: &compat::schedule::Plan,
    ) -> Result<Self, Problem> {
        let plan = &plan.to_current();
        let released = Self::from_current(plan);
        let decoded = released.to_current();
        super::check_settings(&plan.settings, &decoded.settings)?;
        super::check_steps(&plan.steps, &decoded.steps)?;
        Ok(released)
    }
}

impl schedule::Plan {
    pub fn from_old_file(file: &File<'_>, text: &str) -> Result<Self, TextError> {
        let mut plan = Plan::parse_old(file)?.to_current();
        file.assign_lines(&mut plan.steps);

        // A file of an earlier release must replay as it was recorded.
        if !text.lines().any(|line| line.trim() == CURRENT_INTERFACE) {
            plan.settings.interface = Interface::Released;
        }
        Ok(plan)
    }
}
