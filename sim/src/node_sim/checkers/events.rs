//! The record of all events of a run, against which the consumers are checked.
//!
//! Invariants:
//! - A position identifies one event, on all members and across a restore.
//! - A consumer receives the event that follows its position, or a gap.
//! - A gap occurs only beyond the outbox's capacity, after an event that a restore has undone, or
//!   in an outage.
//! - Once a delivery has started, no unacknowledged event is dropped.
//! - Each event is delivered before any later one, unless the handler is told of its loss.

use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::findings::{count_event, report};
use holm_state::Outbox;
use holm_state::outbox::read::{Batch, Event, Gap, GapCause, keeps_pending};
use std::collections::{BTreeMap, BTreeSet};

const UNIQUE: &str = "a position identifies one event";
pub(crate) const IN_ORDER: &str = "events arrive in order";
pub(crate) const REAL_GAPS: &str = "every gap has a cause";
pub(crate) const AT_LEAST_ONCE: &str = "events are delivered at least once";

#[derive(Default)]
pub(crate) struct History {
    /// The values of the events that are in effect, by position.
    events: BTreeMap<u64, u64>,
    /// The events that a restore has undone.
    undone: BTreeMap<u64, u64>,
    /// The positions that a handler has accepted, as an event or within a gap.
    delivered: BTreeSet<u64>,
}

impl RunState for History {}

impl History {
    pub(crate) fn last_position(&self) -> u64 {
        self.events.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns the position of a consumer that saw all events before the restore, if there was one.
    pub(crate) fn last_undone(&self) -> u64 {
        self.undone.keys().next_back().copied().unwrap_or(0)
    }

    pub(crate) fn record_push(&mut self, position: u64, value: u64) {
        if self.is_undone(position) || *self.events.entry(position).or_insert(value) != value {
            report!(UNIQUE, "two events have the position {position}");
        }
    }

    /// Records that only the events up to `last` are restored.
    pub(crate) fn record_restore(&mut self, last: u64) {
        self.undone = self.events.split_off(&(last + 1));
    }

    /// Checks and records a batch that a handler has accepted.
    pub(crate) fn record_delivery(&mut self, batch: &Batch<u64>) {
        if let Some(gap) = batch.gap {
            self.check_gap(gap.after, gap);
            let skipped = gap.after + 1..=gap.resumes_after;
            self.delivered.extend(self.events.keys().filter(|at| skipped.contains(*at)));
        }

        for event in &batch.events {
            let previous = self.events.range(..event.position).next_back().map_or(0, |(at, _)| *at);
            self.check_delivered(previous);
            self.check_event(previous, event);
            if !self.delivered.insert(event.position) {
                count_event("events delivered again");
            }
        }
    }

    /// Checks that handlers have accepted all events up to the position `last`.
    pub(crate) fn check_delivered(&self, last: u64) {
        let missing = self.events.range(..=last).find(|(at, _)| !self.delivered.contains(*at));
        if let Some((position, _)) = missing {
            report!(AT_LEAST_ONCE, "delivery has skipped event {position} without a gap");
        }
    }

    /// Checks the event that a consumer has received after the position `after`.
    pub(crate) fn check_event(&self, after: u64, event: &Event<u64>) {
        let expected = self.events.range(after + 1..).next();
        if self.is_undone(after) || expected != Some((&event.position, &event.value)) {
            report!(IN_ORDER, "event {} follows position {after} without a gap", event.position);
        }
    }

    /// Checks the gap that a consumer has received after the position `after`.
    pub(crate) fn check_gap(&self, after: u64, gap: Gap) {
        let has_cause = match gap.cause {
            GapCause::Overflow => {
                count_event("gaps of full outboxes");
                let newer = self.events.range(gap.resumes_after + 1..).count();
                after < gap.resumes_after
                    && newer as u64 >= setting(|settings| settings.outbox_capacity)
            }
            GapCause::NewEpoch => {
                let surviving = self.events.range(..after).next_back().map_or(0, |(at, _)| *at);
                self.is_undone(after) && gap.resumes_after == surviving
            }
            // All positions come from this outbox.
            _ => false,
        };

        if !has_cause || gap.after != after {
            report!(REAL_GAPS, "a consumer at position {after} is wrongly told that {gap}");
        }
    }

    fn is_undone(&self, position: u64) -> bool {
        self.undone.contains_key(&position)
    }
}

/// Checks an outbox that had `earlier_pending` unacknowledged events before a push.
pub(crate) fn check_push(outbox: &Outbox<u64>, earlier_pending: usize) {
    if keeps_pending(outbox) && outbox.pending() <= earlier_pending {
        report!(AT_LEAST_ONCE, "an outbox that is delivered drops an unacknowledged event");
    }
    if setting(|settings| settings.outbox_rejects) && earlier_pending >= outbox.capacity() {
        report!(AT_LEAST_ONCE, "an outbox at its capacity does not count as full");
    }
}
