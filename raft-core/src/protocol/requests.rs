//! Client interaction (paper §8). Any member accepts proposals and reads, and a follower forwards
//! them to its leader.
//!
//! A follower forwards each proposal once, and the leader appends the proposal at most once.
//! Without a response, the caller retries with a new request number or reports an unknown outcome.
//!
//! Reads are linearizable without a write to the log (thesis §6.4). With ReadIndex ([`ReadQueue`]),
//! a leader responds once a quorum has acknowledged a heartbeat round that started after the read
//! arrived. While the leader holds a [`Lease`] (thesis §6.4.1), the leader responds immediately.

use crate::extensions::promise::Promises;
use crate::interface::output::ProposalOutcome;
use crate::limit::{self, Limit};
use crate::mutation::bug;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::quorum;
use crate::vocabulary::message::Body;
use crate::vocabulary::types::{Boot, EntryId, EntryKind, Index, MemberId, RequestNumber};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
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
    /// Records a request number. Returns false if the number was already seen or is older than the
    /// window.
    fn insert(&mut self, number: u64) -> bool {
        // Bit n of the 128-bit window `bits` is set if the number `newest - n` was seen.
        if number > self.newest {
            let shift = number - self.newest;
            self.bits = u32::try_from(shift)
                .ok()
                .and_then(|shift_bits| self.bits.checked_shl(shift_bits))
                .unwrap_or(0);
            self.bits |= 1;
            self.newest = number;
            return true;
        }
        let age = self.newest - number;
        if age >= 128 {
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
        let core = &mut self.core;
        match &self.role {
            Role::Leader(_) => {
                let outcome = self
                    .try_append_command(data)
                    .map_or(ProposalOutcome::Refused, ProposalOutcome::Appended);
                self.core.out.proposals.push((number, outcome));
            }
            Role::Follower(follower) => match follower.leader {
                Some(leader)
                    if core.forwarding.is_on()
                        && !core.is_witness()
                        && core.can_forward(core.forwarded.proposals.len()) =>
                {
                    core.forwarded.proposals.insert(number);
                    let boot = core.config.boot;
                    core.send_now(leader, Body::Propose { boot, number, data });
                }
                _ => core.out.proposals.push((number, ProposalOutcome::Refused)),
            },
            _ => core.out.proposals.push((number, ProposalOutcome::Refused)),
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
        let can_accept = leader.transfer.is_none() && !core.writes.is_full() && is_within_limit;
        can_accept.then(|| self.append(EntryKind::Command, data))
    }
}

impl Core {
    /// Whether a follower with this many outstanding proposals or reads may forward another.
    fn can_forward(&self, outstanding: usize) -> bool {
        !limit::is_hit(Limit::ForwardedRequests, outstanding >= self.config.forwarded_requests_max)
    }
}

impl Core {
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

    fn is_current_boot(&self, boot: Boot) -> bool {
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

/// The origin of a read request. Member, incarnation, boot id and request number together identify
/// a read uniquely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reader {
    /// A caller on this member.
    Local(RequestNumber),
    /// A follower, on behalf of one of its callers.
    Follower { member: MemberId, boot: Boot, number: RequestNumber },
}

/// A leader's pending ReadIndex requests. Each request waits for a heartbeat round to start, and
/// then for a quorum to acknowledge the round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ReadQueue {
    waiting: Vec<Reader>,
    confirming: VecDeque<ReadRound>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ReadRound {
    number: u64,
    /// The read index: the commit index at the start of the round, when all of the round's reads
    /// had arrived.
    index: Index,
    readers: Vec<Reader>,
}

impl ReadQueue {
    fn push(&mut self, reader: Reader) {
        self.waiting.push(reader);
    }

    /// Whether waiting reads need a new heartbeat round. Only one round is started at a time, and
    /// reads that arrive in the meantime share the next round.
    pub(crate) fn needs_round(&self) -> bool {
        !self.waiting.is_empty() && self.confirming.is_empty()
    }

    /// Assigns all waiting reads to the heartbeat round `number`, with the read index `index`.
    pub(crate) fn begin(&mut self, number: u64, index: Index) {
        if !self.waiting.is_empty() {
            let readers = core::mem::take(&mut self.waiting);
            self.confirming.push_back(ReadRound { number, index, readers });
        }
    }

    /// Whether any reads are waiting for responses to their heartbeat round.
    pub(crate) fn is_confirming(&self) -> bool {
        !self.confirming.is_empty()
    }

    /// Removes and returns the reads of all rounds up to `number`, which a quorum has acknowledged.
    /// Each read is paired with its read index.
    fn take_confirmed(&mut self, number: u64) -> Vec<(Reader, Index)> {
        let mut served = Vec::new();
        while self.confirming.front().is_some_and(|round| round.number <= number) {
            let round = self.confirming.pop_front().expect("checked above");
            served.extend(round.readers.into_iter().map(|reader| (reader, round.index)));
        }
        served
    }

    fn into_readers(self) -> Vec<Reader> {
        let confirming = self.confirming.into_iter().flat_map(|round| round.readers);
        confirming.chain(self.waiting).collect()
    }
}

/// The maximum number of unconfirmed heartbeat rounds that a lease tracks. The oldest round is
/// dropped first.
pub(crate) const ROUNDS_MAX: usize = 64;

/// A leader lease, during which the leader serves reads without a heartbeat round. The lease starts
/// when a round is *sent*, provided that a quorum acknowledges the round. The lease is shorter than
/// an election timeout, so no member of that quorum votes for another leader before the lease
/// expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    /// Each unconfirmed round, with the clock reading in milliseconds when the round was sent.
    unconfirmed_rounds: VecDeque<(u64, u64)>,
    /// The clock reading when the latest confirmed round was sent.
    confirmed_round_sent_at: Option<u64>,
    /// Whether a leadership transfer has started in this term, so that another leader may be
    /// elected at any time.
    is_revoked: bool,
    /// The voters' promises, which further limit the lease if members exchange promises.
    pub(crate) promises: Promises,
}

impl Lease {
    /// Records the start of a heartbeat round. `now` may be earlier than the true send time, but
    /// never later.
    pub(crate) fn round_sent(&mut self, round: u64, now: u64) {
        if self.unconfirmed_rounds.len() == ROUNDS_MAX {
            self.unconfirmed_rounds.pop_front();
        }
        self.unconfirmed_rounds.push_back((round, now));
    }

    /// Extends the lease, because a quorum has acknowledged all rounds up to `round`.
    fn round_confirmed(&mut self, round: u64) {
        while let Some((number, sent_at)) = self.unconfirmed_rounds.front().copied()
            && number <= round
        {
            self.confirmed_round_sent_at = Some(sent_at);
            self.unconfirmed_rounds.pop_front();
            bug!(LeaseFromTheLatestRound => if let Some(latest) = self.unconfirmed_rounds.back() {
                self.confirmed_round_sent_at = Some(latest.1);
            });
        }
    }

    /// Revokes the lease for the rest of the term.
    pub(crate) fn revoke(&mut self) {
        bug!(LeaseKeptOnTransfer => return);
        self.is_revoked = true;
    }

    /// Whether a lease of `duration_millis` is valid at the clock reading `now`.
    pub(crate) fn is_valid_at(&self, now: u64, duration_millis: u64) -> bool {
        !self.is_revoked
            && self
                .confirmed_round_sent_at
                .is_some_and(|sent_at| now.saturating_sub(sent_at) < duration_millis)
    }
}

impl Raft {
    /// Handles a local ReadIndex request. A leader queues the read. A follower forwards the read to
    /// its leader, if the leader is known and the limit on outstanding requests allows. In all
    /// other cases the read is refused, which is reported as the read index `None`.
    pub(crate) fn read(&mut self, number: RequestNumber) {
        let core = &mut self.core;
        match &mut self.role {
            Role::Leader(leader) => leader.reads.push(Reader::Local(number)),
            Role::Follower(follower) => match follower.leader {
                Some(leader)
                    if !core.is_witness() && core.can_forward(core.forwarded.reads.len()) =>
                {
                    core.forwarded.reads.insert(number);
                    let boot = core.config.boot;
                    core.send_now(leader, Body::Read { boot, number });
                }
                _ => core.out.reads.push((number, None)),
            },
            _ => core.out.reads.push((number, None)),
        }
    }

    /// Serves a read immediately if the lease is valid, and otherwise falls back to ReadIndex.
    pub(crate) fn read_by_lease(&mut self, number: RequestNumber, now: u64) {
        // Extend the lease with the heartbeat responses received so far.
        self.confirm_reads();
        match self.leased_index(now) {
            Some(index) => self.core.out.reads.push((number, Some(index))),
            None => self.read(number),
        }
    }

    /// Queues a follower's ReadIndex request. A duplicated request only causes a second response.
    pub(crate) fn on_read(&mut self, member: MemberId, boot: Boot, number: RequestNumber) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reads.push(Reader::Follower { member, boot, number });
    }

    /// Serves the reads of every heartbeat round that a quorum has acknowledged, and extends the
    /// lease.
    pub(crate) fn confirm_reads(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let confirmed_round = self.core.confirmed_round(leader);
        self.core.lease.round_confirmed(confirmed_round);
        for (reader, index) in leader.reads.take_confirmed(confirmed_round) {
            self.core.respond_to_reader(reader, Some(index));
        }
    }

    /// Returns the commit index as a read index if this member holds a valid leader lease at `now`.
    fn leased_index(&self, now: u64) -> Option<Index> {
        let index = self.core.has_lease(now).then_some(self.core.log.committed());
        bug!(LeaseKeptOnStepDown => if self.leader() != Some(self.core.config.me) { return index });
        index.filter(|_| self.core.has_committed_in_term())
    }
}

impl Core {
    /// Returns the latest heartbeat round that a quorum has acknowledged.
    pub(crate) fn confirmed_round(&self, leader: &Leader) -> u64 {
        // The leader is not among the followers, and counts with its latest round.
        quorum::majority_value(self.configuration(), |node| {
            leader.followers.get(&node).map_or(leader.round, |progress| progress.round)
        })
    }

    /// Whether this leader may serve reads. A leader must first commit an entry of its own term
    /// (§8).
    pub(crate) fn can_serve_reads(&self) -> bool {
        bug!(ReadBeforeOwnTermCommit => return true);
        self.has_committed_in_term()
    }

    /// Whether the lease is valid at `now`. It relies on leader stickiness, which check-quorum
    /// enables, and on the [promises](crate::extensions::promise) of a quorum.
    fn has_lease(&self, now: u64) -> bool {
        bug!(LeaseFromMeasuredTimeout => if self.has_measured_lease(now) { return true });
        self.lease.is_valid_at(now, self.config.lease_millis())
            && self.config.check_quorum.is_on()
            && self.quorum_has_promised(now)
    }

    /// Reports the leader's response to a forwarded read, unless the request belongs to an earlier
    /// boot or is no longer pending.
    pub(crate) fn on_read_at(&mut self, boot: Boot, number: RequestNumber, index: Option<Index>) {
        if self.is_current_boot(boot) && self.forwarded.reads.remove(&number) {
            // Refuse the read (`None`) if this member's log has diverged from the leader's.
            let index = index.and_then(|index| self.checked_read_index(index));
            self.out.reads.push((number, index));
        } else {
            self.dropped.outdated += 1;
        }
    }

    /// Drops the lease and refuses all pending reads at the end of a leadership. The callers must
    /// retry with the next leader.
    pub(crate) fn abort_reads(&mut self, reads: ReadQueue) {
        let lease = core::mem::take(&mut self.lease);
        bug!(LeaseKeptOnStepDown => self.lease = Lease { is_revoked: false, ..lease });
        for reader in reads.into_readers() {
            self.respond_to_reader(reader, None);
        }
    }

    /// Reports a read index to a local caller or to a follower. `None` refuses the read.
    fn respond_to_reader(&mut self, reader: Reader, index: Option<Index>) {
        match reader {
            Reader::Local(number) => self.out.reads.push((number, index)),
            Reader::Follower { member, boot, number } => {
                self.send_now(member, Body::ReadAt { boot, number, index });
            }
        }
    }
}

#[cfg(test)]
mod tests;
