//! The core simulator's plan as 0.1.5 released it, without expectations.

use super::action::convert_step;
use super::{Action, Step};
use crate::common::schedule::Site;
use crate::common::schedule::file::ScheduleFile;
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::text::{File, Problem};
use crate::compat::encodings::inexpressible;
use crate::core_sim::schedule::text::FORMAT;
use crate::core_sim::schedule::{self as current, Link, Settings};
use crate::core_sim::{FixedTopology, Overrides};
use crate::{Mode, Outcome, Schedule, ShrinkProgress, Shrunk, TextError, shrink_with_progress};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub settings: Settings,
    pub islands: Vec<Site>,
    pub links: Vec<Link>,
    pub steps: Vec<(u64, Step)>,
}

impl Plan {
    pub(in crate::compat) fn to_current(&self) -> current::Plan {
        let Self { settings, islands, links, steps } = self.clone();
        let steps = steps.iter().map(|(time, step)| (*time, convert_step(step))).collect();
        current::Plan { settings, islands, links, steps, expectations: Vec::new() }
    }

    /// Drops what this type can't express. Generated plans have none of that.
    pub(super) fn from_current(plan: current::Plan) -> Self {
        let current::Plan { settings, islands, links, steps, .. } = plan;
        let steps = steps.iter().map(|(time, step)| (*time, convert_step(step))).collect();
        Self { settings, islands, links, steps }
    }

    /// Like [`from_current`](Self::from_current), but fails if anything is lost.
    fn from_current_exactly(plan: &current::Plan) -> Result<Self, Problem> {
        if let Some(expectation) = plan.expectations.first() {
            return Err(inexpressible(expectation.item(), &expectation.to_string()));
        }

        for (index, (_, step)) in plan.steps.iter().enumerate() {
            if convert_step(&convert_step::<Action>(step)) != *step {
                return Err(inexpressible(step.item(index), &step.text()));
            }
        }
        Ok(Self::from_current(plan.clone()))
    }

    pub fn generate(seed: u64, mode: Mode) -> Self {
        Self::from_current(current::Plan::generate(seed, mode))
    }

    pub fn generate_with_witness(seed: u64, mode: Mode) -> Self {
        Self::from_current(current::Plan::generate_with_witness(seed, mode))
    }

    pub fn generate_on(seed: u64, mode: Mode, fixed: &FixedTopology) -> Self {
        Self::from_current(current::Plan::generate_on(seed, mode, fixed))
    }

    pub fn generate_with(seed: u64, mode: Mode, overrides: &Overrides) -> Self {
        Self::from_current(current::Plan::generate_with(seed, mode, overrides))
    }

    pub fn degraded(self) -> Self {
        Self::from_current(self.to_current().degraded())
    }

    pub fn parse(text: &str) -> Result<Self, TextError> {
        let plan = current::Plan::parse(text)?;
        let file = FORMAT.read(text)?;
        Self::from_current_exactly(&plan).map_err(|problem| file.locate(problem))
    }

    pub fn from_old_file(file: &File<'_>, text: &str) -> Result<Self, TextError> {
        current::Plan::from_old_file(file, text).map(Self::from_current)
    }

    pub fn add(&mut self, time: u64, action: Action) {
        self.steps.push((time, action.into()));
    }

    pub fn extend(&mut self, actions: impl IntoIterator<Item = (u64, Action)>) {
        self.steps.extend(actions.into_iter().map(|(time, action)| (time, action.into())));
    }

    pub fn validate(&self) -> Result<(), Problem> {
        self.to_current().validate()
    }

    pub fn witness(&self) -> Option<u64> {
        self.to_current().witness()
    }

    pub fn summary(&self) -> String {
        self.to_current().summary()
    }

    pub fn text(&self) -> String {
        self.to_current().text()
    }

    pub fn text_with(&self, format_step: impl Fn(&Step) -> String) -> String {
        self.to_current().text_with(|step| format_step(&convert_step(step)))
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
        Self::from_current(self.to_current().with_seed(seed))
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
    const CALM: &'static [&'static str] = current::Plan::CALM;

    fn happenings(&mut self) -> &mut Vec<(u64, Step)> {
        &mut self.steps
    }

    fn value(&mut self, key: &str) -> Option<&mut u64> {
        self.settings.shrinkable_value(key)
    }

    fn disable(&mut self, key: &str) {
        self.settings.disable(key);
    }

    fn simplifications(&self) -> impl Iterator<Item = Self> {
        let variants: Vec<_> = self.to_current().simplifications().collect();
        variants.into_iter().map(Self::from_current)
    }

    fn members(&self) -> u64 {
        self.settings.members
    }

    fn without_members_above(&self, members: u64) -> Option<Self> {
        self.to_current().without_members_above(members).map(Self::from_current)
    }

    fn lasting(step: &Step) -> Option<u64> {
        current::Plan::lasting(&convert_step(step))
    }

    fn shortened(step: &Step, duration: u64) -> Step {
        convert_step(&current::Plan::shortened(&convert_step(step), duration))
    }
}
