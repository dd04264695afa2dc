//! Messages leave their member: `send` checks them, and the network delays or loses them.

use super::network::Sent;
use super::slab::Slab;
use super::{Due, InTransit, Simulation, wire};
use crate::checkers::leases::Leases;
use crate::checkers::{Check, completeness};
use crate::trace::What;
use holm_raft_core::{Body, Event, Message};

impl Simulation {
    /// Checks a message that leaves a member, and puts it on its way.
    pub(super) fn send(&mut self, from: usize, message: Message) {
        self.checkers.up_to_date.asks(&message);
        // Later in its turn, the log may have more than when the pre-vote was granted.
        if self.plan.settings.turn == 0
            && matches!(message.body, Body::PreVoted(_))
            && let Err(violation) =
                self.checkers.up_to_date.will_say(&message, &self.members[from].shadow)
        {
            self.broken(violation);
        }
        let clock = self.members[from].clock.millis(self.now);
        self.checkers.rounds.leaves(&message, (self.events, clock));
        self.members[from].sends(&message);
        let sender = &self.members[from];
        let (ticks, patience) = (sender.ticks, sender.own.settings.election_ticks);
        let lent = self.checkers.leases.sent(&message, ticks, patience);
        let lent = lent.and_then(|()| self.check_leases(&message));
        if let Err(violation) = lent.and_then(|()| self.checkers.votes.sent(&message)) {
            self.broken(violation);
        }
        let to = super::network::index(message.to.node.0);
        if to >= self.members.len() {
            return;
        }
        // Later in its turn, a leader may have appended more.
        if self.plan.settings.turn == 0
            && matches!(message.body, Body::TimeoutNow)
            && message.to == self.members[to].me
        {
            let next = (message.to, &self.members[to].shadow);
            let log = &self.members[from].shadow;
            if let Err(violation) = completeness::hands_over(message.from, log, next) {
                self.broken(violation);
            }
        }
        self.messages += 1;
        let id = self.messages;
        let mut via = std::mem::take(&mut self.via);
        let sent = self.network.send(self.now, (from, to), wire::bytes(&message), &mut via);
        if !via.is_empty() {
            self.coverage.other("relayed");
        }
        let ends = (from as u64 + 1, to as u64 + 1);
        let kind = message.body.name();
        match sent {
            Sent::Lost(why) => {
                self.note_unsent(from, &message, why);
                let (from, to) = ends;
                self.trace.say(self.now, || What::Lost { id, kind, from, to, why });
            }
            Sent::Arrives { due, again } => {
                self.trace_sent(id, &message, ends, &via, due);
                if let Some(again) = again {
                    self.messages += 1;
                    let id = self.messages;
                    self.coverage.other("arrived twice");
                    self.trace_sent(id, &message, ends, &via, again);
                    let copy = InTransit { message: message.clone(), from, to, id };
                    self.schedule_delivery(copy, again);
                }
                self.schedule_delivery(InTransit { message, from, to, id }, due);
            }
        }
        self.via = via;
    }

    /// A request that can't even leave its member is given back to its core, which can refuse it.
    fn note_unsent(&mut self, from: usize, message: &Message, why: &str) {
        let is_old = self.plan.settings.is_version_2();
        let (Body::Propose { number, .. } | Body::Read { number, .. }) = message.body else {
            return;
        };
        if !is_old && ["no way", "full queue"].contains(&why) {
            self.members[from].handle(Event::Unsent { number });
            self.schedule_after(0, Due::Turn(from));
        }
    }

    fn schedule_delivery(&mut self, flight: InTransit, due: u64) {
        let in_transit: &mut Slab<InTransit> = &mut self.in_transit;
        let slot = in_transit.put(flight);
        self.schedule_at(due, Due::Deliver(slot));
    }

    fn trace_sent(
        &mut self,
        id: u64,
        message: &Message,
        (from, to): (u64, u64),
        via: &[usize],
        due: u64,
    ) {
        self.trace.say(self.now, || What::Sent {
            id,
            kind: message.body.name(),
            from,
            to,
            term: message.term.0,
            via: via.iter().map(|relay| *relay as u64 + 1).collect(),
            due,
            says: message.body.to_string(),
        });
    }

    /// Checks the sender's promises and, at a leader's first heartbeat, all earlier leases. Both
    /// depend on clocks within the tolerated drift.
    fn check_leases(&mut self, message: &Message) -> Check {
        if self.plan.settings.beyond == 1 {
            return Ok(());
        }
        if matches!(message.body, Body::Heartbeat { .. }) && message.body.round() == Some(1) {
            for member in &self.members {
                let Some(running) = &member.running else { continue };
                Leases::has_expired(&running.raft, member.clock.millis(self.now), message.term)?;
            }
        }
        self.checkers.leases.keeps_stated_promise(message, self.now)
    }
}
