//! [`Arrivals`] decides whether the trace shows a message that has arrived as delivered.
//!
//! Holm's core screens each message before Raft's rules see it. It drops some messages, and holds
//! back others until it has checked their sender. Only a message that passes counts as delivered.

use super::TraceEvent;
use holm_raft_core::Input;
use holm_raft_core::probe::{Probe, Unhandled};
use std::collections::BTreeMap;

/// The messages that have arrived at one member, and whose outcome the trace has yet to show.
#[derive(Default)]
pub struct Arrivals {
    /// The message that the core screens next.
    current: Option<Arrival>,
    /// Whether the core has held back that message before.
    is_released: bool,
    /// The election message that the core holds back from each sender.
    held: BTreeMap<u64, Arrival>,
    events: Vec<TraceEvent>,
}

/// A message, as the trace names it.
#[derive(Clone, Copy)]
pub struct Arrival {
    pub id: u64,
    pub kind: &'static str,
    pub from: u64,
    pub to: u64,
}

impl Arrivals {
    /// Records the message that the member's core is about to receive.
    pub const fn record(&mut self, arrival: Arrival) {
        self.current = Some(arrival);
        self.is_released = false;
    }

    /// Follows an event of the member's core.
    pub fn observe(&mut self, probe: Probe<'_>) {
        match probe {
            Probe::Screened(result) => self.on_screened(result),
            Probe::Releasing(_, message) => {
                self.current = self.held.remove(&message.from.node.0);
                self.is_released = true;
            }
            Probe::Handling(_, Input::Connected(peer) | Input::Disconnected(peer)) => {
                self.lose_held(peer.node.0, "its connection closed while it was held back");
            }
            _ => {}
        }
    }

    /// Loses the messages that the member's process held back when it ended.
    pub fn on_process_ended(&mut self) {
        for arrival in std::mem::take(&mut self.held).into_values() {
            self.events.push(arrival.lost("its receiver stopped while it was held back"));
        }
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<TraceEvent> {
        std::mem::take(&mut self.events)
    }

    fn on_screened(&mut self, result: Result<(), Unhandled>) {
        let Some(arrival) = self.current.take() else { return };
        let Err(reason) = result else {
            return self.events.push(TraceEvent::Delivered { id: arrival.id });
        };

        let why = match reason {
            Unhandled::Held => return self.hold(arrival),
            Unhandled::Misdirected => "it is for another incarnation of its receiver",
            Unhandled::NonMember => "its sender is not in the receiver's configuration",
            Unhandled::Impossible => "no correct member sends it",
            Unhandled::RolledBack => {
                "one of the two contradicts its own past, as if its disk were old"
            }
            Unhandled::Diverged => "its receiver has another history",
            Unhandled::NotConnected => "its receiver has no connection to the sender",
            Unhandled::Unverified => "its receiver has yet to compare their histories",
        };
        self.events.push(arrival.lost(why));
    }

    fn hold(&mut self, arrival: Arrival) {
        let Arrival { id, from, to, .. } = arrival;
        self.lose_held(from, "a later message replaced it while it was held back");
        self.held.insert(from, arrival);

        // The core tries a held message again at each tick.
        if !self.is_released {
            let says = format!("{to} holds back #{id} until it has checked {from} for a rollback");
            self.events.push(TraceEvent::Note { says });
        }
    }

    fn lose_held(&mut self, from: u64, why: &'static str) {
        if let Some(arrival) = self.held.remove(&from) {
            self.events.push(arrival.lost(why));
        }
    }
}

impl Arrival {
    /// Returns the event for the loss of this message.
    pub const fn lost(self, why: &'static str) -> TraceEvent {
        let Self { id, kind, from, to } = self;
        TraceEvent::Lost { id, kind, from, to, why }
    }
}
