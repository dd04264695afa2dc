//! Client interaction (paper §8). Any member takes proposals and reads, and a follower forwards
//! them to its leader.
//!
//! A follower forwards a proposal once, and the leader appends it at most once. If no answer comes,
//! the caller retries with a new number or reports the outcome as unknown.
//!
//! Reads are linearizable without a write to the log (thesis §6.4). A leader answers a read after a
//! heartbeat round that began later than the read and that a majority answered ([`ReadQueue`]), or
//! at once while it holds a [`Lease`] (thesis §6.4.1).

use crate::interface::Fate;
use crate::message::Body;
use crate::mutation::bug;
use crate::promise::Promises;
use crate::quorum;
use crate::raft::{Core, Raft, Role};
use crate::types::{Boot, EntryId, EntryKind, Index, MemberId, RequestNumber};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;

/// The forwarded proposals that a leader received from one member in this term: the latest 128
/// numbers of each of the latest 16 boots. Older numbers count as received, so that nothing is
/// appended twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Dedup {
    boots: VecDeque<(Boot, SeenNumbers)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SeenNumbers {
    newest: u64,
    /// Bit n stands for `newest - n`.
    bits: u128,
}

impl Dedup {
    const BOOTS_MAX: usize = 16;

    /// Records a proposal. Returns whether it is the first with this boot and number.
    fn insert(&mut self, boot: Boot, number: RequestNumber) -> bool {
        if !self.boots.iter().any(|(known, _)| *known == boot) {
            if self.boots.len() == Self::BOOTS_MAX {
                self.boots.pop_front();
            }
            self.boots.push_back((boot, SeenNumbers::default()));
        }
        let (_, window) =
            self.boots.iter_mut().find(|(known, _)| *known == boot).expect("added above");
        window.insert(number.0)
    }
}

impl SeenNumbers {
    fn insert(&mut self, number: u64) -> bool {
        if number > self.newest {
            let shift = number - self.newest;
            self.bits =
                u32::try_from(shift).ok().and_then(|by| self.bits.checked_shl(by)).unwrap_or(0);
            self.bits |= 1;
            self.newest = number;
            return true;
        }
        let back = self.newest - number;
        if back >= 128 {
            return false;
        }
        let bit = 1u128 << back;
        let new = self.bits & bit == 0;
        self.bits |= bit;
        new
    }
}

/// Requests that this member passed on to its leader and that have no answer yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Forwarded {
    pub(crate) proposals: BTreeSet<RequestNumber>,
    pub(crate) reads: BTreeSet<RequestNumber>,
}

impl Raft {
    pub(crate) fn propose(&mut self, number: RequestNumber, data: Bytes) {
        let core = &mut self.core;
        match &self.role {
            Role::Leader(_) => {
                let fate = self.accept(data).map_or(Fate::Refused, Fate::Appended);
                self.core.out.proposals.push((number, fate));
            }
            Role::Follower(follower) => match follower.leader {
                Some(leader)
                    if core.forwarding.is_on()
                        && core.forwarded.proposals.len() < core.config.forwarded_requests_max =>
                {
                    core.forwarded.proposals.insert(number);
                    let boot = core.config.boot;
                    core.answer(leader, Body::Propose { boot, number, data });
                }
                _ => core.out.proposals.push((number, Fate::Refused)),
            },
            _ => core.out.proposals.push((number, Fate::Refused)),
        }
    }

    /// A follower passes a proposal on. A repeated message is not a second proposal.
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
        let appended = self.accept(data);
        self.core.answer(from, Body::Proposed { boot, number, appended });
    }

    /// Appends a command, unless a transfer is under way, the disk is full, or too many bytes are
    /// uncommitted.
    fn accept(&mut self, data: Bytes) -> Option<EntryId> {
        let Role::Leader(leader) = &self.role else { return None };
        let core = &self.core;
        let waiting = || core.weights.between(core.log.committed(), core.log.last().index);
        // A command larger than the limit may wait alone.
        let alone = core.log.committed() == core.log.last().index;
        let fits = alone
            || waiting().saturating_add(data.len() as u64) <= core.config.uncommitted_bytes_max;
        let accepts = leader.transfer.is_none() && !core.writes.is_full() && fits;
        accepts.then(|| self.append(EntryKind::Command, data))
    }
}

impl Core {
    /// Records a forwarded proposal. Returns whether it is new to this member, which leads or led
    /// in this term.
    fn is_new_proposal(&mut self, from: MemberId, boot: Boot, number: RequestNumber) -> bool {
        let Some(dedup) = &mut self.dedup else { return false };
        bug!(ProposalAppendedTwice => return true);
        dedup.entry(from).or_default().insert(boot, number)
    }

    /// A proposal reaches a member that does not lead. "Refused" promises that it never takes
    /// effect. This may be the second copy of a message whose first copy was appended here: then
    /// there is no answer, and the sender reports an unknown outcome once the leader changes.
    pub(crate) fn refuse_proposal(&mut self, from: MemberId, boot: Boot, number: RequestNumber) {
        // A leader has its own vote, and a restart does not forget votes.
        let mut never_led = self.vote != Some(self.config.me);
        bug!(RefusedThoughAppended => never_led = true);
        if never_led || self.is_new_proposal(from, boot, number) {
            self.answer(from, Body::Proposed { boot, number, appended: None });
        } else {
            self.dropped.outdated += 1;
        }
    }

    pub(crate) fn on_proposed(
        &mut self,
        boot: Boot,
        number: RequestNumber,
        appended: Option<EntryId>,
    ) {
        let mut mine = boot == self.config.boot;
        bug!(AnswerToAnEarlierBoot => mine = true);
        if mine && self.forwarded.proposals.remove(&number) {
            let fate = appended.map_or(Fate::Refused, Fate::Appended);
            self.out.proposals.push((number, fate));
        } else {
            self.dropped.outdated += 1;
        }
    }

    /// The request never left this member, so it can't have taken effect.
    pub(crate) fn unsent(&mut self, number: RequestNumber) {
        if self.forwarded.proposals.remove(&number) {
            self.out.proposals.push((number, Fate::Refused));
        }
        if self.forwarded.reads.remove(&number) {
            self.out.reads.push((number, None));
        }
    }

    pub(crate) fn forget(&mut self, number: RequestNumber) {
        self.forwarded.proposals.remove(&number);
        self.forwarded.reads.remove(&number);
    }

    /// The leader changed or is lost. Forwarded proposals without an answer may still take effect;
    /// reads can simply be repeated.
    pub(crate) fn settle_forwarded(&mut self) {
        let forwarded = core::mem::take(&mut self.forwarded);
        self.out.proposals.extend(forwarded.proposals.into_iter().map(|n| (n, Fate::Unknown)));
        self.out.reads.extend(forwarded.reads.into_iter().map(|n| (n, None)));
    }
}

/// Who reads. Member, incarnation, boot and number together tell every read from every other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reader {
    /// A caller on this member.
    Own(RequestNumber),
    /// A follower, for one of its callers.
    Member { member: MemberId, boot: Boot, number: RequestNumber },
}

/// A leader's reads: they wait for a round to begin, then for a majority to answer it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ReadQueue {
    waiting: Vec<Reader>,
    confirming: VecDeque<Round>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    number: u64,
    /// The commit index when the round began, after all its reads had arrived.
    index: Index,
    readers: Vec<Reader>,
}

impl ReadQueue {
    fn push(&mut self, reader: Reader) {
        self.waiting.push(reader);
    }

    /// Whether reads need a new round. One at a time: reads that arrive meanwhile share the next.
    pub(crate) fn wants_round(&self) -> bool {
        !self.waiting.is_empty() && self.confirming.is_empty()
    }

    /// A round begins. It serves all reads that are waiting.
    pub(crate) fn begin(&mut self, number: u64, index: Index) {
        if !self.waiting.is_empty() {
            let readers = core::mem::take(&mut self.waiting);
            self.confirming.push_back(Round { number, index, readers });
        }
    }

    /// Whether reads wait for answers to a round.
    pub(crate) fn is_confirming(&self) -> bool {
        !self.confirming.is_empty()
    }

    /// A majority answered round `number` or a later one. Returns the reads to serve.
    fn confirmed(&mut self, number: u64) -> Vec<(Reader, Index)> {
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

/// The most unanswered rounds that a lease remembers; the oldest go first.
pub(crate) const ROUNDS_MAX: usize = 64;

/// For how long a leader may answer reads alone. A lease runs from the *sending* of a round that a
/// majority answered, and is shorter than an election time-out: until then nobody who answered
/// helps another leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    /// Unconfirmed rounds, each with the clock in milliseconds when it was sent.
    sent: VecDeque<(u64, u64)>,
    /// When the latest confirmed round was sent.
    confirmed: Option<u64>,
    /// A transfer began in this term: the next leader may take over at any time.
    ended: bool,
    /// Further limits the lease, if members exchange promises.
    pub(crate) promises: Promises,
}

impl Lease {
    /// A round is sent. `now` may be an older reading of the clock, never a newer one.
    pub(crate) fn round_sent(&mut self, round: u64, now: u64) {
        if self.sent.len() == ROUNDS_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((round, now));
    }

    /// A majority answered this round or a later one.
    fn round_confirmed(&mut self, round: u64) {
        while let Some((number, sent)) = self.sent.front().copied()
            && number <= round
        {
            self.confirmed = Some(sent);
            self.sent.pop_front();
            bug!(LeaseFromTheLatestRound =>
                self.confirmed = self.sent.back().map(|(_, latest)| *latest).or(self.confirmed));
        }
    }

    /// Ends the lease for the rest of the term.
    pub(crate) fn end(&mut self) {
        bug!(LeaseKeptOnTransfer => return);
        self.ended = true;
    }

    /// Whether a lease of `length` milliseconds holds at `now`.
    fn holds(&self, now: u64, length: u64) -> bool {
        !self.ended && self.confirmed.is_some_and(|sent| now.saturating_sub(sent) < length)
    }
}

impl Raft {
    pub(crate) fn read(&mut self, number: RequestNumber) {
        let core = &mut self.core;
        match &mut self.role {
            Role::Leader(leader) => leader.reads.push(Reader::Own(number)),
            Role::Follower(follower) => match follower.leader {
                Some(leader) if core.forwarded.reads.len() < core.config.forwarded_requests_max => {
                    core.forwarded.reads.insert(number);
                    let boot = core.config.boot;
                    core.answer(leader, Body::Read { boot, number });
                }
                _ => core.out.reads.push((number, None)),
            },
            _ => core.out.reads.push((number, None)),
        }
    }

    /// Answers a read at once if the lease holds; otherwise it takes a round.
    pub(crate) fn read_by_lease(&mut self, number: RequestNumber, now: u64) {
        self.confirm_reads();
        match self.leased_index(now) {
            Some(index) => self.core.out.reads.push((number, Some(index))),
            None => self.read(number),
        }
    }

    /// A follower asks for a read. A repeated message costs only a second answer.
    pub(crate) fn on_read(&mut self, member: MemberId, boot: Boot, number: RequestNumber) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reads.push(Reader::Member { member, boot, number });
    }

    /// Serves the reads of every round that a majority has answered, and extends the lease.
    pub(crate) fn confirm_reads(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let own = leader.round;
        let confirmed = quorum::reached(self.core.configuration(), |node| {
            leader.followers.get(&node).map_or(own, |progress| progress.round)
        });
        self.core.lease.round_confirmed(confirmed);
        for (reader, index) in leader.reads.confirmed(confirmed) {
            self.core.serve_read(reader, Some(index));
        }
    }

    /// The index of a read at `now`, if the lease holds. Only a leader has a lease.
    fn leased_index(&self, now: u64) -> Option<Index> {
        let core = &self.core;
        let mut knows_commits = core.has_committed_in_term();
        bug!(LeaseKeptOnStepDown => knows_commits |= self.leader() != Some(core.config.me));
        let holds = core.lease.holds(now, core.config.lease_millis());
        let valid = knows_commits && holds && core.config.check_quorum.is_on();
        (valid && core.quorum_has_promised(now)).then_some(core.log.committed())
    }
}

impl Core {
    /// Whether a round may serve reads: not before this leader knows what is committed (§8).
    pub(crate) fn may_serve_reads(&self) -> bool {
        bug!(ReadBeforeOwnTermCommit => return true);
        self.has_committed_in_term()
    }

    pub(crate) fn on_read_at(&mut self, boot: Boot, number: RequestNumber, index: Option<Index>) {
        let mut mine = boot == self.config.boot;
        bug!(AnswerToAnEarlierBoot => mine = true);
        if mine && self.forwarded.reads.remove(&number) {
            let index = index.and_then(|index| self.checked_read_index(index));
            self.out.reads.push((number, index));
        } else {
            self.dropped.outdated += 1;
        }
    }

    /// Leadership ended, and the lease with it. Waiting readers must ask the next leader.
    pub(crate) fn end_reads(&mut self, reads: ReadQueue) {
        let lease = core::mem::take(&mut self.lease);
        bug!(LeaseKeptOnStepDown => self.lease = Lease { ended: false, ..lease });
        for reader in reads.into_readers() {
            self.serve_read(reader, None);
        }
    }

    fn serve_read(&mut self, reader: Reader, index: Option<Index>) {
        match reader {
            Reader::Own(number) => self.out.reads.push((number, index)),
            Reader::Member { member, boot, number } => {
                self.answer(member, Body::ReadAt { boot, number, index });
            }
        }
    }
}

#[cfg(test)]
mod tests;
