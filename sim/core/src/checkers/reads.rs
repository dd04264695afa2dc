//! The invariants of linearizable reads.
//!
//! Reads are never stale (thesis §6.4; no name in TLA+): a linearizable read is served at an index
//! that covers every entry that any member had applied before the read started.
//!
//! The guarantees that leader leases rely on (thesis §6.4.1):
//!
//! - Leader stickiness: after a message from its leader, a member votes for no other candidate for
//!   one election timeout, except in a leadership transfer.
//! - A restarted member grants no pre-vote for one election timeout (thesis §4.2.3).

use super::{Check, Violation, ensure};
use holm_raft_core::{Ballot, Body, Cause, Index, MemberId, Message, Term};
use std::collections::{BTreeMap, BTreeSet};

/// Tracks the highest index that any member has applied, to detect stale reads.
#[derive(Clone, Debug, Default)]
pub struct FreshReads {
    applied: Index,
    /// The number of stale lease reads. Counted only in the mode in which clocks drift more than
    /// leases tolerate.
    pub stale_leases: u64,
}

/// The method by which a linearizable read is confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadMethod {
    /// ReadIndex, with a heartbeat round.
    Round,
    /// The leader's lease.
    Lease,
}

impl FreshReads {
    /// The checker's name.
    pub const NAME: &str = "fresh reads";

    /// Records that a member has applied everything up to `index`.
    pub fn record_applied(&mut self, index: Index) {
        self.applied = self.applied.max(index);
    }

    /// Returns the lowest index at which a read that starts now may be served.
    #[must_use]
    pub const fn required_index(&self) -> Index {
        self.applied
    }

    /// Checks that a read served at `index` covers `required_index`, the highest index applied when
    /// the read started.
    ///
    /// # Errors
    /// Fails if the read is stale.
    pub fn check_read(&self, method: ReadMethod, required_index: Index, index: Index) -> Check {
        if index >= required_index {
            return Ok(());
        }

        let kind = if method == ReadMethod::Lease { "lease" } else { "ReadIndex" };
        let says = format!(
            "a {kind} read is served at index {index}, but entry {required_index} was applied \
             before the read started"
        );
        Err(Violation::found(Self::NAME, says))
    }
}

/// Checks the guarantees behind leader leases. Tracks leader contact and leadership transfers.
#[derive(Clone, Debug, Default)]
pub struct Leases {
    /// The targets of leadership transfers, with their terms. Leader stickiness does not apply to
    /// these candidates.
    successors: BTreeSet<(MemberId, Term)>,
    /// Each member's last contact with a leader.
    last_contact: BTreeMap<MemberId, LeaderContact>,
}

/// A member's last contact with its leader.
#[derive(Clone, Copy, Debug)]
struct LeaderContact {
    leader: MemberId,
    term: Term,
    /// The member's uptime in ticks at the time of the contact.
    ticks: u64,
}

impl Leases {
    const PROMISE: &str = "promises outlive a restart";
    const STICKINESS: &str = "leader stickiness";

    /// Records that a member has started, so that its uptime counts from 0.
    pub fn record_start(&mut self, me: MemberId) {
        self.last_contact.remove(&me);
    }

    /// Records a message from a member's leader. `ticks` is the member's uptime.
    pub fn record_leader_contact(
        &mut self,
        me: MemberId,
        (leader, term): (MemberId, Term),
        ticks: u64,
    ) {
        self.last_contact.insert(me, LeaderContact { leader, term, ticks });
    }

    /// Checks an outgoing vote or pre-vote against the waiting periods that leader leases rely on,
    /// and records leadership transfers for later checks. `ticks` is the sender's uptime.
    ///
    /// # Errors
    /// Fails if the member grants a pre-vote within `election_ticks` of its start, or grants a vote
    /// within `election_ticks` of contact with the leader of an earlier term.
    pub fn check_sent(&mut self, message: &Message, ticks: u64, election_ticks: u64) -> Check {
        match message.body {
            Body::Vote { cause: Cause::Transfer, .. } => {
                self.successors.insert((message.from, message.term));
                Ok(())
            }
            Body::Voted(Ballot::Granted) => self.check_stickiness(message, ticks, election_ticks),
            Body::PreVoted(Ballot::Granted) => {
                ensure((ticks >= election_ticks).into(), Self::PROMISE, || {
                    format!(
                        "member {} grants a pre-vote to member {} only {ticks} ticks after its \
                         start, within its election timeout of {election_ticks} ticks",
                        message.from.node, message.to.node
                    )
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks leader stickiness: a member grants no vote within `election_ticks` of contact with
    /// its leader, except to the target of a leadership transfer. `ticks` is the member's uptime.
    /// Contact with a leader of the vote's term or a later term is ignored, because that contact
    /// may have occurred while the vote waited for the disk.
    fn check_stickiness(&self, message: &Message, ticks: u64, election_ticks: u64) -> Check {
        let Message { from: me, to: candidate, term, .. } = *message;
        let Some(last_contact) =
            self.last_contact.get(&me).filter(|last_contact| last_contact.term < term)
        else {
            return Ok(());
        };

        let elapsed_ticks = ticks - last_contact.ticks;
        let may_vote =
            elapsed_ticks >= election_ticks || self.successors.contains(&(candidate, term));
        ensure(may_vote.into(), Self::STICKINESS, || {
            format!(
                "member {me} votes for member {} only {elapsed_ticks} ticks after a message from \
                 its leader, member {}",
                candidate.node,
                last_contact.leader.node,
                me = me.node
            )
        })
    }
}
