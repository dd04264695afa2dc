//! [`Outbox`], the sequence of events that a state machine publishes.
//!
//! An outbox is encoded with serde, as a part of the application's state:
//!
//! ```text
//! format │ capacity │ last │ dropped │ acknowledged │ pending │ floor │ position → event, …
//! ```

pub mod read;
#[cfg(test)]
mod tests;

use crate::collections::tree::Tree;
use crate::context::{ApplyContext, Notes};
use holm_raft_core::bug;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

const DEFAULT_CAPACITY_EVENTS: usize = 10_000;

/// The newest events of a state machine, as a field of its state. `apply` calls
/// [`push`](Self::push), `Node::subscribe` streams the events on any member, and `Node::deliver`
/// passes them to a handler on the leader.
///
/// Each event has a *position*, which is the same on all members. Positions start at 1 and
/// increase. They jump after a restore or recovery, so none is used twice.
///
/// The outbox retains its newest events, by default 10,000, and a subscriber that needs an older
/// one receives a `Gap`. Once `Node::deliver` has been called for it, it also keeps every
/// unacknowledged event. To limit their number, reject commands while the outbox
/// [is full](Self::is_full). To end its delivery, replace it with a new one.
///
/// Cloning takes constant time.
///
/// ```
/// # use holm_state as holm;
/// let mut outbox = holm::Outbox::with_capacity(2);
/// let position = outbox.push("paid");
/// outbox.push("shipped");
/// assert!(outbox.is_full());
///
/// outbox.acknowledge(position);
/// assert_eq!(outbox.pending(), 1);
/// ```
///
/// # In a database
///
/// A [`DurableStateMachine`](crate::DurableStateMachine) keeps its outbox in a field, and writes
/// each change to the database in the same transaction. Consumers see an event only after its
/// commit.
///
/// - After `push`, insert a row with the returned position and the event.
/// - In `commit`, store [`without_events`](Self::without_events), encoded with serde. Delete the
///   rows before the first position of [`iter`](Self::iter).
/// - On opening, and in `load`, decode the stored value, and pass the rows to
///   [`with_events`](Self::with_events).
/// - In `save` and `hash_state`, include the stored value and the rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "E: Clone + Deserialize<'de>"))]
pub struct Outbox<E> {
    format: Format,
    capacity: usize,
    /// The position of the newest event, or 0.
    last: u64,
    /// The position of the newest event that is no longer retained, or 0.
    dropped: u64,
    /// The position of the newest acknowledged event, or 0.
    acknowledged: u64,
    /// The number of retained events after `acknowledged`.
    pending: usize,
    /// The number above which the positions of the current epoch lie.
    floor: u64,
    /// All events after `dropped`.
    events: Tree<u64, E>,
}

/// The version of the encoding. Serde rejects an unknown variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Format {
    /// The outbox drops its oldest events, whether they are acknowledged or not.
    V1,
    /// The outbox is delivered, and drops only acknowledged events. The fields are the same.
    V2,
}

impl<E> Default for Outbox<E> {
    fn default() -> Self {
        Self::with_capacity(DEFAULT_CAPACITY_EVENTS)
    }
}

impl<E> Outbox<E> {
    /// Creates an outbox that retains `capacity` events, but at least one. The capacity is
    /// replicated state, so an existing cluster keeps its own.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        Self {
            format: Format::V1,
            capacity: capacity.max(1),
            last: 0,
            dropped: 0,
            acknowledged: 0,
            pending: 0,
            floor: 0,
            events: Tree::default(),
        }
    }

    /// Returns the number of events that the outbox retains for subscribers.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        self.capacity
    }

    /// Changes the capacity to at least one event, in `apply` or `on_upgrade`. Surplus events
    /// remain at most until the next [`push`](Self::push).
    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity.max(1);
    }

    /// Returns the number of retained events that are not acknowledged.
    #[must_use]
    pub const fn pending(&self) -> usize {
        self.pending
    }

    /// Returns whether the unacknowledged events have reached the capacity. Without
    /// `Node::deliver`, nothing is acknowledged, and this is the normal condition.
    #[must_use]
    pub fn is_full(&self) -> bool {
        bug!(OutboxFullTooLate => return self.pending > self.capacity);
        self.pending >= self.capacity
    }

    /// Returns the position of the newest event, or 0 before the first. A subscription after this
    /// position receives exactly the events that the current state does not reflect.
    #[must_use]
    pub const fn last_position(&self) -> u64 {
        self.last
    }

    /// Iterates over the retained events and their positions, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &E)> {
        self.after(0)
    }

    /// Continues the positions above `floor`, for
    /// [`StateMachine::on_new_epoch`](crate::StateMachine::on_new_epoch). The call is optional,
    /// because the next `push` does the same. Retained events keep their positions.
    pub fn on_new_epoch(&mut self, floor: u64) {
        bug!(OutboxReusesPositions => return);
        self.floor = self.floor.max(floor);
    }

    /// Returns a copy without the events, for a database that stores each event as a row. The copy
    /// is only for encoding, and [`with_events`](Self::with_events) completes it again.
    #[must_use]
    pub fn without_events(&self) -> Self {
        Self { events: Tree::default(), ..*self }
    }

    fn after(&self, position: u64) -> impl Iterator<Item = (u64, &E)> {
        self.events.range(Bound::Excluded(&position)).map(|(at, event)| (*at, event))
    }
}

impl<E: Clone> Outbox<E> {
    /// Appends an event, and returns its position.
    pub fn push(&mut self, event: E) -> u64 {
        self.on_new_epoch(ApplyContext::current().epoch_floor);
        self.last = read::highest_position(self) + 1;
        self.events.insert(self.last, event);
        self.pending += 1;

        self.drop_surplus();
        if self.pending > self.capacity {
            Notes::set_backlog(true);
        }
        self.last
    }

    /// Records that all events up to the one at `position` are delivered. They remain available to
    /// subscribers. A repeated or outdated acknowledgement acknowledges nothing, and neither does a
    /// position that no event has.
    pub fn acknowledge(&mut self, position: u64) {
        if ApplyContext::current().keeps_pending_events {
            self.format = Format::V2;
        }

        let is_known = position <= self.dropped || self.events.contains_key(&position);
        if !is_known || position <= self.acknowledged {
            return;
        }

        let count = self.after(self.acknowledged).take_while(|(at, _)| *at <= position).count();
        self.pending = self.pending.saturating_sub(count);
        self.acknowledged = position;
        Notes::set_backlog(false);
        bug!(OutboxDropsAcknowledged => self.dropped = self.dropped.max(position));

        // A backlog must not stay in memory until the next push.
        if self.format == Format::V2 {
            self.drop_surplus();
        }
    }

    /// Drops the oldest events beyond the capacity, unless a delivery needs them.
    fn drop_surplus(&mut self) {
        #[allow(unused_mut, reason = "an injected bug modifies it")]
        let mut kept = match self.format {
            Format::V1 => self.capacity,
            Format::V2 => self.capacity.max(self.pending),
        };
        bug!(OutboxDropsPending => kept = self.capacity);

        while self.events.len() > kept
            && let Some((position, _)) = self.events.pop_first()
        {
            self.dropped = position;
        }
        self.pending = self.pending.min(self.events.len());
    }

    /// Reverses [`without_events`](Self::without_events). `rows` must include all retained events
    /// with their positions, in any order. Other rows are ignored.
    #[must_use]
    pub fn with_events(self, rows: impl IntoIterator<Item = (u64, E)>) -> Self {
        let is_retained = |position: u64| self.dropped < position && position <= self.last;
        let events = rows.into_iter().filter(|(position, _)| is_retained(*position)).collect();
        Self { events, ..self }
    }
}
