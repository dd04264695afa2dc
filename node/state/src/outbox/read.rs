//! What subscribers and delivery handlers receive from an [`Outbox`]. The functions are for the
//! runtime, and `holm` exports only the types.

use super::{Format, Outbox};
use holm_raft_core::bug;
use holm_raft_core::limit::{self, Limit};
use serde::{Deserialize, Serialize};

/// The size of the largest batch.
pub const BATCH_EVENTS_MAX: usize = 1_000;

/// An event from an [`Outbox`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event<E> {
    /// Identifies the event on all members. Use it to resume, and to detect a duplicate.
    pub position: u64,
    /// The value that the state machine has pushed.
    pub value: E,
}

/// The events for one call of a delivery handler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Batch<E> {
    /// Set if the outbox has dropped unacknowledged events before these. It does so only before its
    /// first delivery, or until all members are upgraded from 0.1.6.
    pub gap: Option<Gap>,
    /// Between 1 and 1,000 consecutive events, oldest first.
    pub events: Vec<Event<E>>,
}

impl<E> IntoIterator for Batch<E> {
    type Item = Event<E>;
    type IntoIter = std::vec::IntoIter<Event<E>>;

    fn into_iter(self) -> Self::IntoIter {
        self.events.into_iter()
    }
}

/// A break in the sequence of events. What the consumer has derived from earlier events may no
/// longer match the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[error("the events have a gap after position {after}: {}", .cause.description())]
pub struct Gap {
    /// The position that the consumer had reached.
    pub after: u64,
    /// The position after which the events continue. It can be lower than `after`.
    pub resumes_after: u64,
    /// The reason for the gap.
    pub cause: GapCause,
}

impl Gap {
    /// Returns advice on what to do.
    #[must_use]
    pub const fn hint(&self) -> &'static str {
        "read the state together with `Outbox::last_position`, and continue after that position"
    }
}

/// The reason for a [`Gap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum GapCause {
    /// The consumer has fallen behind by more than the outbox's capacity. The events continue with
    /// the oldest retained one.
    Overflow,
    /// A restore or a disaster recovery has undone events that the consumer has seen. The events
    /// continue with the new epoch's first one.
    NewEpoch,
    /// The cluster has not reached the position, which may be from another cluster or outbox. The
    /// events continue with the oldest retained one.
    UnknownPosition,
    /// For a whole request timeout, the member has had no leader or could not apply entries, so it
    /// may lack newer events. They follow when it has recovered. An outage is reported once.
    Outage,
}

impl GapCause {
    const fn description(self) -> &'static str {
        match self {
            Self::Overflow => "the outbox has dropped the next events",
            Self::NewEpoch => "a restore or recovery has undone that event",
            Self::UnknownPosition => "the outbox has not reached that position",
            Self::Outage => "this member is cut off or stalled, and may lack newer events",
        }
    }
}

/// Returns what follows the position `after`, or `None` if that is the newest event's. In the
/// outbox of a member that lags, a valid position can be [unknown](GapCause::UnknownPosition).
pub fn next_after<E: Clone>(outbox: &Outbox<E>, after: u64) -> Option<Result<Event<E>, Gap>> {
    match gap_after(outbox, after) {
        Some(gap) => Some(Err(gap)),
        None => events_after(outbox, after).next().map(Ok),
    }
}

/// Returns up to `count` unacknowledged events after the position `delivered`, if there are any.
pub fn next_batch<E: Clone>(outbox: &Outbox<E>, delivered: u64, count: usize) -> Option<Batch<E>> {
    let after = outbox.acknowledged.max(delivered);
    let events_max = limit::value(Limit::DeliveryBatchEvents, BATCH_EVENTS_MAX);
    let events: Vec<_> = events_after(outbox, after).take(events_max.min(count)).collect();
    limit::is_hit(Limit::DeliveryBatchEvents, events.len() == events_max);
    if events.is_empty() {
        return None;
    }

    Some(Batch { gap: gap_after(outbox, after), events })
}

/// Returns the highest position that an event can have had, including those of a lost history.
pub fn highest_position<E>(outbox: &Outbox<E>) -> u64 {
    outbox.last.max(outbox.floor)
}

/// Returns the position of the newest acknowledged event, or 0.
pub const fn acknowledged<E>(outbox: &Outbox<E>) -> u64 {
    outbox.acknowledged
}

/// Returns whether the outbox keeps every unacknowledged event.
pub fn keeps_pending<E>(outbox: &Outbox<E>) -> bool {
    outbox.format == Format::V2
}

/// Returns the gap that tells a subscriber at `position` of its member's outage.
pub const fn outage_at(position: u64) -> Gap {
    Gap { after: position, resumes_after: position, cause: GapCause::Outage }
}

fn events_after<E: Clone>(outbox: &Outbox<E>, after: u64) -> impl Iterator<Item = Event<E>> {
    outbox.after(after).map(|(position, value)| Event { position, value: value.clone() })
}

fn gap_after<E>(outbox: &Outbox<E>, after: u64) -> Option<Gap> {
    let gap = |cause, resumes_after| Some(Gap { after, resumes_after, cause });
    if after < outbox.dropped {
        bug!(OutboxHidesOverflow => return None);
        return gap(GapCause::Overflow, outbox.dropped);
    }
    if after > highest_position(outbox) {
        return gap(GapCause::UnknownPosition, outbox.dropped);
    }

    // Only a new epoch skips positions, so a position without an event is from a lost history.
    bug!(OutboxHidesNewEpoch => return None);
    let surviving = outbox.events.floor(&after).map_or(outbox.dropped, |(position, _)| *position);
    if surviving == after { None } else { gap(GapCause::NewEpoch, surviving) }
}
