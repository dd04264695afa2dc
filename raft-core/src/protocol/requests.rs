//! Proposals, and the forwarding of requests (paper §8). Any member accepts proposals and reads,
//! and a follower forwards them to its leader.
//!
//! A follower forwards each proposal once, and the leader appends the proposal at most once.
//! Without a response, the caller retries with a new request number or reports an unknown outcome.

use crate::limit::{self, Limit};
use crate::mutation::bug;
use crate::protocol::raft::{Core, Raft, Role};
use crate::vocabulary::{Body, Boot, EntryId, EntryKind, MemberId, ProposalOutcome, RequestNumber};
use alloc::collections::{BTreeSet, VecDeque};
use bytes::Bytes;

/// Detects duplicates among the proposals that one member forwarded in this term. Tracks the latest
/// 128 request numbers for each of that member's latest 16 boots (process starts). Older numbers
/// count as duplicates, so that no proposal is appended twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Dedup {
    boots: VecDeque<(Boot, SeenNumbers)>,
}

/// A sliding window over the latest 128 request numbers of one boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SeenNumbers {
    newest: u64,
    /// Bit n is set if the number `newest - n` was seen.
    bits: u128,
}

impl Dedup {
    const BOOTS_MAX: usize = 16;

    /// Records a forwarded proposal. Returns false if the proposal is a duplicate.
    fn insert(&mut self, boot: Boot, number: RequestNumber) -> bool {
        // Each `boot` has its own window of seen request numbers. A new boot evicts the oldest one
        // if the list is full.
        if !self.boots.iter().any(|(seen_boot, _)| *seen_boot == boot) {
            if self.boots.len() == Self::BOOTS_MAX {
                self.boots.pop_front();
            }
            self.boots.push_back((boot, SeenNumbers::default()));
        }

        let (_, window) =
            self.boots.iter_mut().find(|(seen_boot, _)| *seen_boot == boot).expect("added above");
        window.insert(number.0)
    }
}

impl SeenNumbers {
    const WINDOW: u64 = u128::BITS as u64;

    /// Records a request number. Returns false if the number was already seen or is older than the
    /// window.
    fn insert(&mut self, number: u64) -> bool {
        // Bit n of the 128-bit window `bits` is set if the number `newest - n` was seen.
        if number > self.newest {
            // Slide the window forward. A long jump leaves no earlier number in it.
            let shift = number - self.newest;
            let earlier = if shift < Self::WINDOW { self.bits << shift } else { 0 };
            self.bits = earlier | 1;
            self.newest = number;
            return true;
        }

        let age = self.newest - number;
        if age >= Self::WINDOW {
            return false;
        }

        let bit = 1u128 << age;
        let is_new = self.bits & bit == 0;
        self.bits |= bit;
        is_new
    }
}

/// The requests that this member has forwarded to its leader and that await a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Forwarded {
    pub(crate) proposals: BTreeSet<RequestNumber>,
    pub(crate) reads: BTreeSet<RequestNumber>,
}

impl Raft {
    /// Handles a local proposal. A leader appends the command. A follower forwards the command to
    /// its leader, if the leader is known, forwarding is on, and the limit on outstanding requests
    /// allows. In all other cases the proposal is refused.
    pub(crate) fn propose(&mut self, number: RequestNumber, data: Bytes) {
        if self.is_leader() {
            let appended = self.try_append_command(data);
            let outcome = appended.map_or(ProposalOutcome::Refused, ProposalOutcome::Appended);
            self.core.out.proposals.push((number, outcome));
            return;
        }

        if let Some(leader) = self.leader()
            && self.core.forwarding.is_on()
            && self.core.can_forward(self.core.forwarded.proposals.len())
        {
            self.core.forwarded.proposals.insert(number);
            let boot = self.core.config.boot;
            self.core.send_now(leader, Body::Propose { boot, number, data });
        } else {
            self.core.out.proposals.push((number, ProposalOutcome::Refused));
        }
    }

    /// Handles a proposal that a follower has forwarded. A duplicated message is dropped.
    pub(crate) fn on_propose(
        &mut self,
        from: MemberId,
        boot: Boot,
        number: RequestNumber,
        data: Bytes,
    ) {
        if !self.core.is_new_proposal(from, boot, number) {
            self.core.dropped.outdated += 1;
            return;
        }

        let appended = self.try_append_command(data);
        self.core.send_now(from, Body::Proposed { boot, number, appended });
    }

    /// Appends a command, unless a leadership transfer is in progress, the disk is full, or the
    /// limit on uncommitted bytes is reached.
    fn try_append_command(&mut self, data: Bytes) -> Option<EntryId> {
        let Role::Leader(leader) = &self.role else { return None };
        let core = &self.core;
        let uncommitted_bytes =
            || core.weights.between(core.log.committed(), core.log.last().index);

        // A command larger than the limit is accepted if no other entry is uncommitted.
        let is_only_uncommitted = core.log.committed() == core.log.last().index;
        let is_within_limit = is_only_uncommitted
            || uncommitted_bytes().saturating_add(data.len() as u64)
                <= core.config.uncommitted_bytes_max;
        limit::is_hit(Limit::UncommittedBytes, !is_within_limit);

        if leader.transfer.is_some() || core.writes.is_full() || !is_within_limit {
            return None;
        }
        Some(self.append(EntryKind::Command, data))
    }
}

impl Core {
    /// Whether a follower with this many outstanding proposals or reads may forward another.
    pub(super) fn can_forward(&self, outstanding: usize) -> bool {
        if self.is_witness() {
            return false;
        }

        let total = || self.forwarded.proposals.len() + self.forwarded.reads.len();
        limit::record_usage(Limit::ForwardedRequests, total);
        !limit::is_hit(Limit::ForwardedRequests, outstanding >= self.config.forwarded_requests_max)
    }

    /// Records a forwarded proposal. Returns true only if this member has led the current term
    /// since its boot and has not received the proposal before.
    fn is_new_proposal(&mut self, from: MemberId, boot: Boot, number: RequestNumber) -> bool {
        let Some(dedup) = &mut self.dedup else { return false };
        bug!(ProposalAppendedTwice => return true);
        dedup.entry(from).or_default().insert(boot, number)
    }

    /// Refuses a forwarded proposal on a member that is not the leader.
    ///
    /// A refusal guarantees that the proposal never takes effect. If this member was the leader
    /// earlier in the term, it may already have appended the proposal from another copy of the
    /// message. Unless the member can rule that out, it sends no response, and the sender reports
    /// an unknown outcome once the leader changes.
    pub(crate) fn refuse_proposal(&mut self, from: MemberId, boot: Boot, number: RequestNumber) {
        if !self.may_have_led_term() || self.is_new_proposal(from, boot, number) {
            self.send_now(from, Body::Proposed { boot, number, appended: None });
        } else {
            self.dropped.outdated += 1;
        }
    }

    /// A leader has voted for itself, and the vote survives a restart.
    fn may_have_led_term(&self) -> bool {
        bug!(AppendedProposalRefused => return false);
        self.vote == Some(self.config.me)
    }

    /// Reports the leader's response to a forwarded proposal, unless the request belongs to an
    /// earlier boot or is no longer pending.
    pub(crate) fn on_proposed(
        &mut self,
        boot: Boot,
        number: RequestNumber,
        appended: Option<EntryId>,
    ) {
        if self.is_current_boot(boot) && self.forwarded.proposals.remove(&number) {
            let outcome = appended.map_or(ProposalOutcome::Refused, ProposalOutcome::Appended);
            self.out.proposals.push((number, outcome));
        } else {
            self.dropped.outdated += 1;
        }
    }

    /// Whether a response is meant for this process. Request numbers repeat after a restart.
    pub(super) fn is_current_boot(&self, boot: Boot) -> bool {
        bug!(ResponseToEarlierBoot => return true);
        boot == self.config.boot
    }

    /// Refuses a forwarded request that was never sent, and therefore cannot have taken effect.
    pub(crate) fn on_unsent(&mut self, number: RequestNumber) {
        if self.forwarded.proposals.remove(&number) {
            self.out.proposals.push((number, ProposalOutcome::Refused));
        }
        if self.forwarded.reads.remove(&number) {
            self.out.reads.push((number, None));
        }
    }

    /// Stops waiting for the response to a forwarded request.
    pub(crate) fn forget(&mut self, number: RequestNumber) {
        self.forwarded.proposals.remove(&number);
        self.forwarded.reads.remove(&number);
    }

    /// Resolves all forwarded requests after a leader change. Proposals get an unknown outcome,
    /// because they may still take effect. Reads are refused and can be retried.
    pub(crate) fn resolve_forwarded(&mut self) {
        let forwarded = core::mem::take(&mut self.forwarded);
        self.out.proposals.extend(
            forwarded.proposals.into_iter().map(|number| (number, ProposalOutcome::Unknown)),
        );
        self.out.reads.extend(forwarded.reads.into_iter().map(|number| (number, None)));
    }
}

#[cfg(test)]
mod tests;
