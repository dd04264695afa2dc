//! [`Outages`], which makes sessions and tickets age while log time stands still.
//!
//! A credential keeps the origin from before the first outage that followed its issue. Its age
//! therefore includes all later outages, and no earlier one. A wall clock that was wrong once can
//! affect only the credentials that existed then.

use super::{LocalMs, TOLERANCE_MS};
use crate::state::system::LogPosition;
use crate::state::system::tickets::TicketHash;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of outages that a member tells apart. It merges the oldest, so that their tokens
/// expire early.
const OUTAGES_MAX: usize = 64;

/// The first bytes of a ticket's hash.
type TicketId = [u8; 8];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outages {
    /// The oldest is first.
    outages: Vec<Outage>,
    /// The origins of the tickets that have had an outage. The state has no issue times for them.
    tickets: BTreeMap<TicketId, LocalMs>,
    /// Whether the latest outage was recorded, and the member has not caught up since.
    is_recorded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Outage {
    /// A token that was sealed at a lower index, or at an earlier log time, precedes the outage.
    index: u64,
    time: u64,
    origin: LocalMs,
}

impl Outages {
    pub(crate) const fn is_recorded(&self) -> bool {
        self.is_recorded
    }

    /// Records a possible outage of everything before `end`, and of the valid `tickets`.
    pub(crate) fn record(
        &mut self,
        end: LogPosition,
        origin: LocalMs,
        tickets: impl Iterator<Item = TicketHash>,
    ) {
        self.is_recorded = true;
        for ticket in tickets {
            self.tickets.entry(id_of(&ticket)).or_insert(origin);
        }

        self.outages.push(Outage { index: end.index.0, time: end.time.0, origin });
        if self.outages.len() > OUTAGES_MAX {
            let oldest = self.outages.remove(0);
            self.outages[0].origin = oldest.origin;
        }
    }

    /// Records that the member has caught up.
    pub(crate) const fn end(&mut self) {
        self.is_recorded = false;
    }

    /// Handles a confirmation, which has found the cluster's `origin`. Keeps only the outages that
    /// affect one of the valid `tickets`, or a token from the log time `issued_min` or later.
    pub(crate) fn on_confirmed(
        &mut self,
        origin: LocalMs,
        issued_min: u64,
        tickets: impl Iterator<Item = TicketHash>,
    ) {
        self.end();

        // If the origin is unchanged, the cluster has run on, and only this member was away.
        let has_lost_time = |earlier: LocalMs| earlier + TOLERANCE_MS < origin;
        self.outages.retain(|outage| has_lost_time(outage.origin) && outage.time >= issued_min);

        if !self.tickets.is_empty() {
            let valid: BTreeSet<_> = tickets.map(|ticket| id_of(&ticket)).collect();
            self.tickets.retain(|id, earlier| has_lost_time(*earlier) && valid.contains(id));
        }
    }

    /// Returns the origin of a token that was sealed at this index and log time, if it has had an
    /// outage.
    pub(crate) fn origin_of_token(&self, index: u64, issued: u64) -> Option<LocalMs> {
        let is_later = |outage: &&Outage| index < outage.index || issued < outage.time;
        self.outages.iter().find(is_later).map(|outage| outage.origin)
    }

    /// Returns the origin of a ticket, if it has had an outage.
    pub(crate) fn origin_of_ticket(&self, ticket: &TicketHash) -> Option<LocalMs> {
        self.tickets.get(&id_of(ticket)).copied()
    }
}

fn id_of(ticket: &TicketHash) -> TicketId {
    *ticket.0.first_chunk().expect("a hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Index, LogTime};

    #[test]
    fn merged_outages_never_make_a_token_younger() {
        let mut outages = Outages::default();
        let count = OUTAGES_MAX as u64 + 2;
        for number in 1..=count {
            let end = LogPosition { index: Index(number), time: LogTime(0) };
            outages.record(end, number.into(), std::iter::empty());
        }

        let origins = [0, 1, 2, 3, count].map(|index| outages.origin_of_token(index, 0));
        assert_eq!(origins, [Some(1), Some(1), Some(1), Some(4), None]);
        assert_eq!(outages.outages.len(), OUTAGES_MAX);
    }
}
