//! Converts the settings with which 0.1.4 selected separate scenarios into steps.
//!
//! Each such setting becomes random steps of its feature. It adds nothing to a single scenario, and
//! `events` adds nothing to a run of the store. `scenario long-faults` means `mixed`.

use crate::common::random::Random;
use crate::common::schedule::TextError;
use crate::common::schedule::text::File;
use crate::common::schedule::value::{FieldType, Notation};
use crate::node_sim::schedule::{Action, Plan, streams};
use std::collections::BTreeMap;

/// Adds the steps of a feature, with its gap at a time if it needs one.
type Addition = fn(&mut Plan, u64, &mut Random);

const FEATURES: [(&str, Addition); 4] = [
    ("events", |plan, _, random| plan.add_events(random)),
    ("separate_clusters", Plan::add_split),
    ("rolling_upgrade", Plan::add_rolling_upgrade),
    ("staged_restore", |plan, _, random| plan.add_restore(random)),
];

/// The removed settings that a file has.
#[derive(Default)]
pub(super) struct RemovedSettings {
    /// Whether each of the `FEATURES` is selected.
    features: [bool; FEATURES.len()],
    has_long_faults: bool,
}

impl RemovedSettings {
    /// Takes the lines with these settings out of a file.
    pub(super) fn take(file: &mut File<'_>) -> Result<Self, TextError> {
        let mut removed = Self::default();
        for (line, words) in std::mem::take(&mut file.lines) {
            match removed.parse_line(&words) {
                Some(result) => result.map_err(|what| TextError { line, what })?,
                None => file.lines.push((line, words)),
            }
        }
        Ok(removed)
    }

    /// Takes a line, or returns `None` if it has no removed setting.
    fn parse_line(&mut self, words: &[&str]) -> Option<Result<(), String>> {
        let [first, key, text] = words else { return None };
        if !first.eq_ignore_ascii_case("set") {
            return None;
        }

        // The steps of this scenario are those of a mixed run, which is the default.
        if key.eq_ignore_ascii_case("scenario") && text.eq_ignore_ascii_case("long-faults") {
            self.has_long_faults = true;
            return Some(Ok(()));
        }

        let position = FEATURES.iter().position(|(name, _)| name.eq_ignore_ascii_case(key))?;
        let (key, _) = FEATURES[position];
        let value = Notation::of::<bool>(key).parse(text);
        Some(value.map(|value| self.features[position] = bool::from_value(value)))
    }

    /// Adds the steps of each selected feature to a valid plan, after its own steps.
    pub(super) fn convert(self, plan: &mut Plan) {
        if !plan.is_mixed() {
            return;
        }
        if self.has_long_faults {
            add_requests_to_faults(plan);
        }

        let random = &mut Random::new(plan.settings.seed, streams::CONDITIONS);
        for ((_, add), _) in FEATURES.into_iter().zip(self.features).filter(|(_, is_on)| *is_on) {
            let ends = plan.steps.iter().map(|(time, _)| time.saturating_add(1));
            let time = ends.fold(plan.settings.faults_end, u64::max);
            add(plan, time, random);
        }
        plan.steps.sort_by_key(|(time, _)| *time);
    }
}

/// Adds the writes and the snapshots that the scenario `long-faults` requested during each fault.
fn add_requests_to_faults(plan: &mut Plan) {
    const PROPOSALS: u64 = 8;

    let faults =
        plan.steps.iter().filter_map(|(time, step)| Some((*time, step.action.duration()?)));
    for (start, duration) in faults.collect::<BTreeMap<_, _>>() {
        let middle = start.saturating_add(duration / 2);
        for at in 1..=plan.settings.members {
            for time in [start.saturating_add(1), middle] {
                plan.add(
                    time,
                    Action::ProposeMany { client: at, timeout: None, count: PROPOSALS, at },
                );
            }
            plan.add(middle, Action::BackUp { client: at, at });
        }
    }
}
