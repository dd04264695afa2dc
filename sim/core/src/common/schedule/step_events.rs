//! The events with which a trace shows a step. They have the older keywords, and numbers in place
//! of words.

use super::Site;
use super::actions::AnyAction;
use super::step::Step;
use super::value::FieldType;
use crate::trace::keywords::{is_split_off, reported_keyword};
use crate::trace::{Trace, TraceEvent};
use std::collections::BTreeMap;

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
