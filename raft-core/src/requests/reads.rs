//! Linearizable reads without writing to the log (thesis §6.4). A leader answers a read after a
//! heartbeat round that began later than the read and that a majority answered ([`ReadQueue`]), or
//! at once while it holds a [`Lease`] (thesis §6.4.1). Followers ask their leader.

use crate::message::Body;
use crate::mutation::bug;
use crate::quorum;
use crate::raft::{Core, Raft, Role};
use crate::types::{Boot, Index, MemberId, RequestNumber};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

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
const ROUNDS_MAX: usize = 64;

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
        valid.then_some(core.log.committed())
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
mod tests {
    use super::*;
    use crate::interface::config::Config;

    #[test]
    fn a_round_serves_only_reads_that_arrived_before_it_began() {
        let mut reads = ReadQueue::default();
        reads.push(Reader::Own(RequestNumber(1)));
        assert!(reads.wants_round());
        reads.begin(4, Index(7));
        reads.push(Reader::Own(RequestNumber(2)));
        assert!(!reads.wants_round(), "one round at a time");
        assert_eq!(reads.confirmed(3), []);
        assert_eq!(reads.confirmed(4), [(Reader::Own(RequestNumber(1)), Index(7))]);
        assert!(reads.wants_round());
    }

    #[test]
    fn a_lease_ends_before_its_voters_are_free_even_if_clocks_drift_by_a_tenth() {
        for election_ticks in 2..200 {
            let shared = Config::new(MemberId::default(), Boot(1), 1);
            let config = Config { election_ticks, ..shared };
            // In hundredths of a millisecond of real time. The voter's clock is fast, and the first
            // two ticks come at once; the leader's clock is slow.
            let free = u64::from(election_ticks - 2) * config.tick_millis * 10_000 / 110;
            let ends = |lease_millis: u64| lease_millis * 10_000 / 90;
            assert!(ends(config.lease_millis()) <= free, "{election_ticks}");
            assert!(ends(config.lease_millis() + 1) > free, "it need not be shorter");
        }
    }

    #[test]
    fn a_lease_runs_from_the_sending_of_a_confirmed_round() {
        let mut lease = Lease::default();
        assert!(!lease.holds(0, 100));
        lease.round_sent(1, 1000);
        lease.round_sent(2, 1050);
        assert!(!lease.holds(1051, 100), "nobody answered");
        lease.round_confirmed(1);
        assert!(lease.holds(1099, 100) && !lease.holds(1100, 100));
        lease.round_confirmed(2);
        assert!(lease.holds(1149, 100) && !lease.holds(1150, 100));
        lease.end();
        lease.round_sent(3, 1150);
        lease.round_confirmed(3);
        assert!(!lease.holds(1151, 100), "once offered away, it never comes back");
    }
}
