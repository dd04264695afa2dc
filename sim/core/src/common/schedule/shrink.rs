//! Shrinks failing schedules to minimal reproductions.
//!
//! Shrinking shortens the run, removes members, actions and random faults, simplifies links and
//! settings, shortens the remaining faults and moves actions closer together. It keeps a change
//! only if the same checker still fails. When no change succeeds, it also tries each candidate with
//! other seeds. The [`Schedule`] trait makes it work for all simulators.
//!
//! A removed action changes all that follows it, so that later actions may miss their moments.
//! Shrinking therefore works from the end of the schedule to its start.

use crate::common::outcome::Outcome;
use std::collections::BTreeSet;

/// The operations that the shrinker needs on a simulator's schedule.
pub trait Schedule: Clone + PartialEq {
    /// The type of a scheduled action.
    type Happening;
    /// The keys of settings, such as random fault rates, that the shrinker may try to set to 0.
    const CALM: &'static [&'static str];

    /// Returns the scheduled actions, each with its time in microseconds.
    fn happenings(&mut self) -> &mut Vec<(u64, Self::Happening)>;
    /// Returns a mutable reference to the setting with this key, if there is one.
    fn value(&mut self, key: &str) -> Option<&mut u64>;
    /// Disables one of the settings in [`CALM`](Self::CALM).
    #[doc(hidden)]
    fn disable(&mut self, key: &str) {
        if let Some(value) = self.value(key) {
            *value = 0;
        }
    }
    /// Removes what the schedule expects of the members' states.
    #[doc(hidden)]
    fn remove_expectations(&mut self) {}
    /// Returns valid variants of the schedule whose members, links or settings are simpler.
    #[doc(hidden)]
    fn simplifications(&self) -> impl Iterator<Item = Self> {
        std::iter::empty()
    }
    /// Returns the number of members.
    fn members(&self) -> u64;
    /// Returns a copy that keeps only the members up to this number, or `None` if that schedule
    /// would be invalid.
    fn without_members_above(&self, members: u64) -> Option<Self>;
    /// Returns a name that similar actions share. The shrinker tries to remove them together.
    #[doc(hidden)]
    fn kind(_action: &Self::Happening) -> &'static str {
        ""
    }
    /// Returns the duration of an action in microseconds, if it has one.
    fn lasting(action: &Self::Happening) -> Option<u64>;
    /// Returns a copy of an action with another duration, in microseconds.
    fn shortened(action: &Self::Happening, duration: u64) -> Self::Happening;
}

/// The smallest failing schedule that the shrinker found.
#[derive(Clone, Debug)]
pub struct Shrunk<P> {
    /// The shrunk schedule.
    pub plan: P,
    /// The name of the checker that fails.
    pub checker: &'static str,
    /// The checker's message for the shrunk schedule.
    pub says: String,
    /// The number of schedules tried.
    pub tried: u64,
}

/// The progress of [`shrink_with_progress`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShrinkProgress {
    /// The number of schedules tried so far.
    pub tried: u64,
    /// The number of actions in the smallest failing schedule so far.
    pub actions: usize,
}

struct Shrinker<'a, P> {
    run: &'a dyn Fn(P) -> Outcome,
    report: &'a mut dyn FnMut(ShrinkProgress),
    checker: &'static str,
    tried: u64,
    tries_max: u64,
    /// The number of additional seeds with which each candidate is tried.
    other_seeds: u64,
}

/// The key of the setting that ends the fault injection phase.
const FAULTS_END: &str = "faults_end";
/// The number of additional seeds per candidate once shrinking stalls. A failure may depend on a
/// latency or timeout that the seed determines.
const OTHER_SEEDS: u64 = 6;
/// Another seed is the original one, XORed with a number below this.
const SEED_VARIANTS: u64 = 1_000;
/// The gap in microseconds that is left between two actions when they are moved closer together.
const MIN_GAP_MICROS: u64 = 20_000;

/// Shrinks a schedule that fails under `run`, trying at most `tries_max` candidates. Returns `None`
/// if the schedule does not fail.
pub fn shrink<P: Schedule>(
    run: &dyn Fn(P) -> Outcome,
    plan: &P,
    tries_max: u64,
) -> Option<Shrunk<P>> {
    shrink_with_progress(run, plan, tries_max, &mut |_| ())
}

/// Shrinks a schedule that fails under `run`, trying at most `tries_max` candidates, and calls
/// `report` before each of them. Returns `None` if the schedule does not fail.
pub fn shrink_with_progress<P: Schedule>(
    run: &dyn Fn(P) -> Outcome,
    plan: &P,
    tries_max: u64,
    report: &mut dyn FnMut(ShrinkProgress),
) -> Option<Shrunk<P>> {
    let outcome = run(plan.clone());
    let checker = outcome.violation?.checker;
    let mut shrinker = Shrinker { run, report, checker, tried: 0, tries_max, other_seeds: 0 };

    // Expectations describe the whole schedule, and would fail on nearly every part of it.
    let mut plan = plan.clone();
    plan.remove_expectations();

    loop {
        let before = plan.clone();
        shrinker.truncate(&mut plan, outcome.micros);
        shrinker.remove_end(&mut plan);
        shrinker.remove_kinds(&mut plan);
        shrinker.remove_actions(&mut plan);
        shrinker.remove_members(&mut plan);
        shrinker.disable_settings(&mut plan);
        shrinker.simplify(&mut plan);
        shrinker.shorten_durations(&mut plan);
        shrinker.close_gaps(&mut plan);

        if shrinker.tried >= shrinker.tries_max {
            break;
        }
        if plan == before {
            // No progress: retry once more with additional seeds per candidate, and stop when that
            // stalls too.
            if shrinker.other_seeds > 0 {
                break;
            }
            shrinker.other_seeds = OTHER_SEEDS;
        }
    }

    let says = run(plan.clone()).violation?.says;
    Some(Shrunk { plan, checker, says, tried: shrinker.tried })
}

impl<P: Schedule> Shrinker<'_, P> {
    /// Runs a candidate and returns whether the original checker fails. Returns false once the
    /// budget of tries is used up.
    fn still_fails(&mut self, plan: &P) -> bool {
        if self.tried >= self.tries_max {
            return false;
        }

        self.tried += 1;
        let violation = (self.run)(plan.clone()).violation;
        violation.is_some_and(|violation| violation.checker == self.checker)
    }

    /// Applies `change` to a copy of the plan, and adopts the copy if it still fails, possibly with
    /// another seed. Returns whether the copy was adopted.
    fn try_change(&mut self, plan: &mut P, change: impl FnOnce(&mut P)) -> bool {
        let mut candidate = plan.clone();
        change(&mut candidate);
        if candidate == *plan || self.tried >= self.tries_max {
            return false;
        }

        for retry in 0..=self.other_seeds {
            (self.report)(ShrinkProgress { tried: self.tried, actions: plan.happenings().len() });
            if retry > 0 {
                let Some(seed) = candidate.value("seed") else { return false };
                // Derive another seed from the try counter, which `still_fails` increments.
                *seed ^= self.tried % SEED_VARIANTS;
            }

            if self.still_fails(&candidate) {
                *plan = candidate;
                return true;
            }
        }
        false
    }

    /// Tries to remove all scheduled actions after `micros`, the time of the
    /// failure, and to cut the fault injection phase to an eighth, a quarter or a half.
    fn truncate(&mut self, plan: &mut P, micros: u64) {
        self.try_change(plan, |plan| plan.happenings().retain(|(time, _)| *time <= micros));

        for divisor in [8, 4, 2] {
            self.try_change(plan, |plan| {
                let Some(end) = plan.value(FAULTS_END) else { return };
                *end /= divisor;
                let end = *end;
                plan.happenings().retain(|(time, _)| *time < end);
            });
        }
    }

    /// Searches by bisection for the first action at which the faults can end.
    fn remove_end(&mut self, plan: &mut P) {
        let mut needed = 0;
        while needed < plan.happenings().len() {
            let kept = needed.midpoint(plan.happenings().len());
            let is_removed = self.try_change(plan, |plan| {
                let (time, _) = plan.happenings()[kept];
                plan.happenings().truncate(kept);
                if let Some(end) = plan.value(FAULTS_END) {
                    *end = time.saturating_add(1).min(*end);
                }
            });
            if !is_removed {
                needed = kept + 1;
            }
        }
    }

    /// Tries to remove all actions of one [kind](Schedule::kind) at a time.
    fn remove_kinds(&mut self, plan: &mut P) {
        let kinds: BTreeSet<_> = plan.happenings().iter().map(|(_, it)| P::kind(it)).collect();
        for kind in kinds {
            self.try_change(plan, |plan| plan.happenings().retain(|(_, it)| P::kind(it) != kind));
        }
    }

    /// Tries to remove chunks of consecutive actions, halving the chunk size down to single actions
    /// (delta debugging).
    fn remove_actions(&mut self, plan: &mut P) {
        let mut chunk_len = plan.happenings().len().div_ceil(2);
        while chunk_len > 0 {
            let mut end = plan.happenings().len();
            while end > 0 {
                let start = end.saturating_sub(chunk_len);
                self.try_change(plan, |plan| {
                    plan.happenings().drain(start..end);
                });
                end = start;
            }
            chunk_len = if chunk_len == 1 { 0 } else { chunk_len.div_ceil(2) };
        }
    }

    /// Removes the highest-numbered member for as long as the plan still fails.
    fn remove_members(&mut self, plan: &mut P) {
        while plan.members() > 1
            && let Some(fewer) = plan.without_members_above(plan.members() - 1)
        {
            if !self.try_change(plan, |plan| *plan = fewer) {
                return;
            }
        }
    }

    /// Tries to disable each random fault and optional feature in [`Schedule::CALM`].
    fn disable_settings(&mut self, plan: &mut P) {
        for key in P::CALM {
            self.try_change(plan, |plan| plan.disable(key));
        }
    }

    /// Tries each of the [`Schedule::simplifications`].
    fn simplify(&mut self, plan: &mut P) {
        // Settings that don't suit each other can prevent progress without any bug.
        if ["liveness", "progress"].contains(&self.checker) {
            return;
        }

        // An adopted variant leaves the list, so the next one takes its position.
        let mut rejected = 0;
        loop {
            let original = plan.clone();
            let mut variants = original.simplifications().skip(rejected);
            match variants.position(|simpler| self.try_change(plan, |plan| *plan = simpler)) {
                Some(position) => rejected += position,
                None => return,
            }
        }
    }

    /// Tries to shrink the idle gap before each scheduled action, moving that action
    /// and all later ones to an earlier time.
    fn close_gaps(&mut self, plan: &mut P) {
        for index in 0..plan.happenings().len() {
            // Remove all of the gap's excess over the minimum, or else half of the excess.
            for divisor in [1, 2] {
                let actions = plan.happenings();
                let previous_time = actions[..index].last().map_or(0, |(time, _)| *time);
                let (action_time, _) = actions[index];

                // A caller's schedule may be unsorted, or have actions after the end of the faults.
                let gap = action_time.saturating_sub(previous_time);
                let shift = gap.saturating_sub(MIN_GAP_MICROS) / divisor;

                // Leave short gaps alone. The end of the faults moves together with the actions.
                let moved = gap > 2 * MIN_GAP_MICROS
                    && self.try_change(plan, |plan| {
                        for (time, _) in &mut plan.happenings()[index..] {
                            *time = time.saturating_sub(shift);
                        }
                        if let Some(end) = plan.value(FAULTS_END) {
                            *end = end.saturating_sub(shift);
                        }
                    });
                if moved {
                    break;
                }
            }
        }
    }

    /// Tries to cut the duration of each action to a quarter or a half.
    fn shorten_durations(&mut self, plan: &mut P) {
        for index in 0..plan.happenings().len() {
            let Some(duration) = P::lasting(&plan.happenings()[index].1) else { continue };

            for shorter in [duration / 4, duration / 2] {
                let shorter = P::shortened(&plan.happenings()[index].1, shorter);
                if self.try_change(plan, |plan| plan.happenings()[index].1 = shorter) {
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core_sim;
    use crate::core_sim::{Mode, Plan, Tracing};

    #[test]
    fn progress_each_try_is_reported() {
        let (mut plan, mut reports) = (Plan::generate(7, Mode::Within), Vec::new());
        // Without time to recover, every schedule fails.
        plan.settings.recovery_timeout = 0;
        let run = |plan| core_sim::run_plan(plan, Tracing::Off);
        let shrunk = shrink_with_progress(&run, &plan, 8, &mut |it| reports.push(it));
        assert_eq!(shrunk.expect("the plan fails").tried, 8);
        assert!(reports.iter().map(|report| report.tried).eq(0..8), "{reports:?}");
        assert_eq!(reports[0].actions, plan.steps.len());
        assert!(reports[7].actions < reports[0].actions / 2, "{reports:?}");
    }

    #[test]
    fn late_and_unsorted_actions_shrink() {
        let mut plan = Plan::generate(1, Mode::Within);
        let action = plan.steps[0].1.clone();
        plan.steps = [9_000_000, 1_000].map(|time| (time, action.clone())).into();
        plan.settings.faults_end = 1_000;
        let mut outcome = core_sim::run(1, Mode::Within, Tracing::Off);
        outcome.violation = Some(crate::Violation { checker: "test", says: String::new() });
        let run = |_| outcome.clone();
        let mut shrinker = Shrinker {
            run: &run,
            report: &mut |_| (),
            checker: "test",
            tried: 0,
            tries_max: 10,
            other_seeds: 0,
        };
        shrinker.close_gaps(&mut plan);
        let times: Vec<u64> = plan.steps.iter().map(|(time, _)| *time).collect();
        assert_eq!((times, plan.settings.faults_end), (vec![MIN_GAP_MICROS, 0], 0));
    }
}
