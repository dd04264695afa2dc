//! The plan of a run: everything that a seed decides, as data. Random values within the run, such
//! as latencies, derive from the plan's seed, so equal plans give equal runs.

mod action;
mod links;
mod settings;
mod simplify;
pub mod text;
mod validate;

pub use crate::common::schedule::Class;
use crate::common::schedule::expectation::Expectation;
use crate::common::schedule::file::ScheduleFile;
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::{Site, step, summarize};
use crate::{Outcome, Schedule, ShrinkProgress, Shrunk, TextError, shrink_with_progress};
pub use action::{Action, Members, Recipient};
pub use settings::{Fidelity, Latency, Minority, SEED_MAX, Settings, Variation};

pub type Step = step::Step<Action>;

/// A complete description of one run of the core simulator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The settings of the members, the network and the disks.
    pub settings: Settings,
    /// The island (group of members on one network) of each member.
    pub islands: Vec<Site>,
    /// The links between members.
    pub links: Vec<Link>,
    /// The steps in time order, each with its time in microseconds.
    pub steps: Vec<(u64, Step)>,
    /// The expectations in time order.
    pub expectations: Vec<Expectation>,
}

/// A link between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The member that dials.
    pub from: u64,
    /// The member that is dialled.
    pub to: u64,
    /// The minimum latency, in microseconds.
    pub low: u64,
    /// The maximum latency in microseconds, except for the distribution with a long tail.
    pub high: u64,
}

impl Plan {
    /// Appends an action at a time in microseconds. The caller must sort the steps afterwards.
    pub fn add(&mut self, time: u64, action: Action) {
        self.steps.push((time, action.into()));
    }

    /// Like [`add`](Self::add), for several actions.
    pub fn extend(&mut self, actions: impl IntoIterator<Item = (u64, Action)>) {
        for (time, action) in actions {
            self.add(time, action);
        }
    }

    /// Summarizes the plan by its numbers of members, faults, operator actions and requests.
    pub fn summary(&self) -> String {
        let actions = self.steps.iter().map(|(_, step)| &step.action);
        let classes: Vec<_> =
            actions.map(|action| (action.class(), action.field("client"))).collect();
        summarize(self.settings.members, &classes)
    }

    pub(super) fn step(&self, action_idx: usize) -> &Step {
        let (_, step) = &self.steps[action_idx];
        step
    }

    pub(super) fn action(&self, action_idx: usize) -> &Action {
        &self.step(action_idx).action
    }

    /// Returns the member that is the witness whenever it is in the configuration.
    pub fn witness(&self) -> Option<u64> {
        (1..).zip(&self.islands).find(|(_, island)| **island == Site::Witness).map(|(id, _)| id)
    }
}

impl ScheduleFile for Plan {
    fn parse(text: &str) -> Result<Self, TextError> {
        Self::parse(text)
    }

    fn text(&self) -> String {
        Self::text(self)
    }

    fn summary(&self) -> String {
        Self::summary(self)
    }

    fn seed(&self) -> u64 {
        self.settings.seed
    }

    fn with_seed(&self, seed: u64) -> Self {
        let mut plan = self.clone();
        plan.settings.seed = seed & SEED_MAX;
        plan
    }

    fn is_core(&self) -> bool {
        true
    }

    fn shrink(
        &self,
        run: &dyn Fn(Self) -> Outcome,
        tries_max: u64,
        report: &mut dyn FnMut(ShrinkProgress),
    ) -> Option<Shrunk<Self>> {
        shrink_with_progress(run, self, tries_max, report)
    }
}

impl Schedule for Plan {
    type Happening = Step;
    const CALM: &'static [&'static str] =
        &["loss", "duplicates", "reorders", "latency", "keep_down", "idle", "minority"];

    fn happenings(&mut self) -> &mut Vec<(u64, Step)> {
        &mut self.steps
    }

    fn value(&mut self, key: &str) -> Option<&mut u64> {
        match key {
            "seed" => Some(&mut self.settings.seed),
            "faults_end" => Some(&mut self.settings.faults_end),
            _ => None,
        }
    }

    fn disable(&mut self, key: &str) {
        self.settings.disable(key);
    }

    fn remove_expectations(&mut self) {
        self.expectations.clear();
    }

    fn simplifications(&self) -> impl Iterator<Item = Self> {
        simplify::variants(self)
    }

    fn members(&self) -> u64 {
        self.settings.members
    }

    fn without_members_above(&self, members: u64) -> Option<Self> {
        let mut plan = self.clone();
        plan.settings.members = members;
        plan.settings.voters = plan.settings.voters.min(members);
        plan.islands.truncate(usize::try_from(members).unwrap_or(usize::MAX));
        plan.links.retain(|link| link.from <= members && link.to <= members);
        plan.steps.retain(|(_, Step { action, .. })| !action.involves_member_above(members));
        Some(plan)
    }

    fn kind(step: &Step) -> &'static str {
        step.action.keyword()
    }

    fn lasting(step: &Step) -> Option<u64> {
        step.action.duration().filter(|_| !step.is_persistent)
    }

    fn shortened(step: &Step, duration: u64) -> Step {
        Step { action: step.action.with("lasting", duration), ..*step }
    }
}
