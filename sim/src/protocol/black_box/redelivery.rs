//! The action `redeliver`, which makes messages arrive long after they were sent.
//!
//! A delay must be chosen when a message leaves, but whether the message can do harm shows only
//! later, for example when its receiver leads again. A redelivery chooses in hindsight. To the
//! members, it is a late duplicate, or a late original if the message was lost.

use super::transport::Envelope;
use super::{Cluster, Event};
use crate::common::schedule::deviation;
use crate::protocol::Protocol;
use holm_sim_core::core_sim::network::index_of_member;
use holm_sim_core::core_sim::schedule::Action;

impl<P: Protocol> Cluster<P> {
    /// Returns the messages that a `redeliver` action names, or the reason why there are none.
    pub(super) fn find_late_messages(
        &self,
        action: &Action,
    ) -> Result<Vec<Envelope<P::Message>>, &'static str> {
        let &Action::Redeliver { from, to, age, period } = action else { return Ok(Vec::new()) };
        let sent = self.sent.as_ref().ok_or(deviation::NEEDS_BLACK_BOX)?;

        let first = sent.partition_point(|(time, _)| self.now - time > age);
        let end = self.now.saturating_add(period).saturating_sub(age);
        let messages: Vec<_> = sent[first..]
            .iter()
            .take_while(|(time, _)| *time < end)
            .filter(|(_, it)| [it.from, it.to] == [from, to].map(index_of_member))
            .map(|(_, envelope)| envelope.clone())
            .collect();

        if messages.is_empty() {
            Err("no such message was sent in that period")
        } else {
            Ok(messages)
        }
    }

    /// Delivers those messages now. They have been in flight, so no cut stops them.
    pub(super) fn redeliver(&mut self, action: &Action) {
        for envelope in self.find_late_messages(action).unwrap_or_default() {
            let copy = Envelope { line: self.trace.lines().len(), ..envelope };
            self.trace_sent(&copy);
            self.allow_pending_events(1);
            self.schedule(self.now, Event::Deliver(copy));
        }
    }
}
