//! Steps in coverage counts and JSON traces. Programs read both, so they keep the released
//! keywords, and have numbers in place of words.

use crate::common::schedule::Site;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::step::Step;
use crate::common::schedule::value::FieldType;
use crate::trace::{Trace, TraceEvent};
use std::collections::BTreeMap;

/// The keywords that have changed, each followed by the released one.
pub(crate) const RENAMED: &[(&str, &str)] = &[
    ("partition", "part"),
    ("duplicate", "repeat"),
    ("throttle", "narrow"),
    ("isolate-island", "island-off"),
    ("corrupt-packets", "garble"),
    ("power-cut-in-io", "lights-out"),
    ("power-cut-at-file-change", "cut-at-files"),
    ("power-cut-at-term", "cut-at-term"),
    ("power-cut-in-stall", "cut-amid-stall"),
    ("power-cut-after-failed-sync", "fail-sync-and-cut"),
    ("fill-disk", "fill"),
    ("flip-bit", "rot"),
    ("misdirect-write", "misdirect"),
    ("ignore-syncs", "lie"),
    ("clock-rate", "rate"),
    ("clock-jump", "jump"),
    ("add-learner", "learn"),
    ("replace", "swap"),
    ("monotonic-read", "read-on"),
    ("issue-ticket", "issue"),
    ("present-ticket", "present"),
    ("update-session", "browse"),
];

/// The actions that were released as another action with `lasting=0`.
pub(super) const SPLIT_OFF: &[(&str, &str)] =
    &[("corrupt-log", "rot"), ("crash-point", "cut-amid-stall")];

/// Returns the keyword under which an action is counted and traced.
pub fn reported_keyword(keyword: &'static str) -> &'static str {
    let changed = RENAMED.iter().chain(SPLIT_OFF).find(|(current, _)| *current == keyword);
    changed.map_or(keyword, |(_, released)| released)
}

pub(super) fn is_split_off(keyword: &str) -> bool {
    SPLIT_OFF.iter().any(|(current, _)| *current == keyword)
}

impl Trace {
    /// Records the beginning of a fault or an operator's action, whose roles have been resolved.
    /// `n` is its position in the plan, from 1.
    #[doc(hidden)]
    pub fn begin_step(&mut self, time: u64, n: u64, step: &Step<impl AnyAction>) {
        if !self.is_recording() {
            return;
        }

        let mut with = BTreeMap::new();
        for (field, value) in step.action.values() {
            if field.name == "island" {
                with.insert(field.name, Site::from_value(value).island());
            } else if let Some(number) = value.number() {
                with.insert(field.name, number);
            }
        }

        let keyword = step.action.kind().keyword;
        if is_split_off(keyword) {
            with.insert("lasting", 0);
        }

        self.record(time, || TraceEvent::Begin { n, what: reported_keyword(keyword), with });
        self.name_step(n, step.text());
    }
}

impl TraceEvent {
    /// Returns the end of the `n`-th step of a plan.
    #[doc(hidden)]
    pub fn end_of(n: u64, action: &impl AnyAction) -> Self {
        Self::End { n, what: reported_keyword(action.kind().keyword) }
    }
}
