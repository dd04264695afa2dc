//! Reads that are linearizable without a write to the log (paper §8; thesis §6.4).
//!
//! With ReadIndex ([`ReadQueue`]), a leader responds once a quorum has acknowledged a heartbeat
//! round that started after the read arrived. While the leader holds a [`Lease`] (thesis §6.4.1),
//! the leader responds immediately.

use crate::extensions::Promises;
use crate::mutation::bug;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::{Body, Boot, Index, MemberId, RequestNumber};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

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
    pub(super) fn push(&mut self, reader: Reader) {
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
    pub(super) fn take_confirmed(&mut self, number: u64) -> Vec<(Reader, Index)> {
        let mut served = Vec::new();
        while self.confirming.front().is_some_and(|round| round.number <= number) {
            let round = self.confirming.pop_front().expect("checked above");
            served.extend(round.readers.into_iter().map(|reader| (reader, round.index)));
        }
        served
    }

    pub(super) fn into_readers(self) -> Vec<Reader> {
        let confirming = self.confirming.into_iter().flat_map(|round| round.readers);
        confirming.chain(self.waiting).collect()
    }
}

/// The maximum number of unconfirmed heartbeat rounds that a lease tracks. The oldest round is
/// dropped first.
pub(crate) const ROUNDS_MAX: usize = 64;

/// A heartbeat round, with the leader's clock reading in milliseconds when it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SentRound {
    pub(crate) number: u64,
    pub(crate) sent_at: u64,
}

/// A leader lease, during which the leader serves reads without a heartbeat round. The lease starts
/// when a round is *sent*, provided that a quorum acknowledges the round. The lease is shorter than
/// an election timeout, so no member of that quorum votes for another leader before the lease
/// expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    unconfirmed_rounds: VecDeque<SentRound>,
    /// The clock reading when the latest confirmed round was sent.
    confirmed_round_sent_at: Option<u64>,
    /// Whether a leadership transfer has started in this term, so that another leader may be
    /// elected at any time.
    is_revoked: bool,
    /// The voters' promises, which further limit the lease.
    pub(crate) promises: Promises,
}

impl Lease {
    /// Records the start of a heartbeat round. `now` may be earlier than the true send time, but
    /// never later.
    pub(crate) fn round_sent(&mut self, round: u64, now: u64) {
        if self.unconfirmed_rounds.len() == ROUNDS_MAX {
            self.unconfirmed_rounds.pop_front();
        }
        self.unconfirmed_rounds.push_back(SentRound { number: round, sent_at: now });
    }

    /// Extends the lease, because a quorum has acknowledged all rounds up to `round`.
    pub(super) fn round_confirmed(&mut self, round: u64) {
        while let Some(SentRound { number, sent_at }) = self.unconfirmed_rounds.front().copied()
            && number <= round
        {
            self.confirmed_round_sent_at = Some(sent_at);
            self.unconfirmed_rounds.pop_front();
            bug!(LeaseFromTheLatestRound => if let Some(latest) = self.unconfirmed_rounds.back() {
                self.confirmed_round_sent_at = Some(latest.sent_at);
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
        let Some(sent_at) = self.confirmed_round_sent_at else { return false };
        !self.is_revoked && now.saturating_sub(sent_at) < duration_millis
    }
}

impl Raft {
    /// Handles a local ReadIndex request. A leader queues the read. A follower forwards the read to
    /// its leader, if the leader is known and the limit on outstanding requests allows. In all
    /// other cases the read is refused, which is reported as the read index `None`.
    pub(crate) fn read(&mut self, number: RequestNumber) {
        if let Role::Leader(leader) = &mut self.role {
            leader.reads.push(Reader::Local(number));
            return;
        }

        if let Some(leader) = self.leader()
            && self.core.can_forward(self.core.forwarded.reads.len())
        {
            self.core.forwarded.reads.insert(number);
            let boot = self.core.config.boot;
            self.core.send_now(leader, Body::Read { boot, number });
        } else {
            self.core.out.reads.push((number, None));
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
    /// enables, and on the [promises](Raft::promise_millis) of a quorum.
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
