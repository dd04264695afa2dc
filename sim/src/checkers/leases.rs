//! The promises that leases rely on (thesis §6.4.1). A leader that has begun a leadership transfer
//! no longer reads by its lease. A member that has heard from its leader votes for no other for one
//! election time-out, except in a transfer. A member that has just restarted, and may have heard
//! from a leader before, grants no pre-vote for as long (thesis §4.2.3).

use super::{Check, ensure};
use holm_raft_core::{Ballot, Body, Cause, Glance, MemberId, Message, Term};
use std::collections::{BTreeMap, BTreeSet};

/// The promises so far.
#[derive(Debug, Default)]
pub struct Leases {
    /// Leaders that began a transfer, with their terms.
    handed_over: BTreeSet<(MemberId, Term)>,
    /// Targets of leadership transfers, with their terms: any member may vote for them.
    successors: BTreeSet<(MemberId, Term)>,
    /// The leader that each member heard last.
    heard: BTreeMap<MemberId, Heard>,
}

/// When a member last heard from its leader.
#[derive(Clone, Copy, Debug)]
struct Heard {
    leader: MemberId,
    term: Term,
    /// The member's uptime in ticks.
    ticks: u64,
}

impl Leases {
    const HANDED_OVER: &str = "no lease after a hand-over";
    const PROMISE: &str = "promises outlive a restart";
    const LOYALTY: &str = "who hears a leader helps no other";

    /// A member has started; its ticks count from 0.
    pub fn starts(&mut self, me: MemberId) {
        self.heard.remove(&me);
    }

    /// A member heard from the leader that it follows; `ticks` is its uptime.
    pub fn hears(&mut self, me: MemberId, (leader, term): (MemberId, Term), ticks: u64) {
        self.heard.insert(me, Heard { leader, term, ticks });
    }

    /// Checks a message of a member with an uptime of `ticks`.
    ///
    /// # Errors
    /// If it is a pre-vote within the first `election_ticks`, or a vote within `election_ticks` of
    /// hearing from the leader of an earlier term.
    pub fn sent(&mut self, message: &Message, ticks: u64, election_ticks: u64) -> Check {
        match message.body {
            Body::TimeoutNow => {
                self.handed_over.insert((message.from, message.term));
                Ok(())
            }
            Body::Vote { cause: Cause::Transfer, .. } => {
                self.successors.insert((message.from, message.term));
                Ok(())
            }
            Body::Voted(Ballot::Granted) => self.votes(message, ticks, election_ticks),
            Body::PreVoted(Ballot::Granted) => {
                ensure((ticks >= election_ticks).into(), Self::PROMISE, || {
                    format!("{} helps {} after {ticks} ticks", message.from, message.to)
                })
            }
            _ => Ok(()),
        }
    }

    /// The vote may have waited for the disk while the member heard from a later leader.
    fn votes(&self, message: &Message, ticks: u64, election_ticks: u64) -> Check {
        let (me, candidate, term) = (message.from, message.to, message.term);
        let Some(heard) = self.heard.get(&me).filter(|heard| heard.term < term) else {
            return Ok(());
        };
        let since = ticks - heard.ticks;
        let free = since >= election_ticks || self.successors.contains(&(candidate, term));
        ensure(free.into(), Self::LOYALTY, || {
            format!("{me} votes for {candidate} {since} ticks after it heard {}", heard.leader)
        })
    }

    /// Checks a read that is served at once, in the event that asked for it, and so by lease.
    ///
    /// # Errors
    /// If the member began a transfer in this term.
    pub fn served_at_once(&self, me: MemberId, glance: &Glance) -> Check {
        let over = glance.role == "leader" && self.handed_over.contains(&(me, glance.term));
        ensure((!over).into(), Self::HANDED_OVER, || {
            format!("{me} has handed over in term {} and reads by its lease", glance.term)
        })
    }
}
