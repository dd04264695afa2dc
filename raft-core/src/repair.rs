//! The repair of a log that has lost durable entries to corruption.
//!
//! Raft's safety proof assumes that a member keeps what it has acknowledged. A member that has lost
//! entries still knows its term, its vote, and the id of the last lost entry. Three rules restore
//! the proof's assumptions (compare Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST 2018):
//!
//! 1. The member votes as if its log still ended in the last lost entry (§5.4.1), and does not
//!    campaign while its log ends earlier.
//! 2. The member commits only entries that a leader has verified since the restart. The loss may
//!    include a truncation, so the remaining entries may differ from the acknowledged ones.
//! 3. The member withdraws its earlier acknowledgements from the leader, so that ordinary
//!    replication sends the lost entries again.

use crate::mutation::bug;
use crate::raft::{Core, Raft, Role};
use crate::types::{EntryId, Index, MemberId};

/// A follower's report that it has lost entries, and that its acknowledgements beyond `verified`
/// no longer hold.
#[derive(Clone, Copy)]
pub(crate) struct Withdrawal {
    pub(crate) verified: Index,
}

/// A repair in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Repair {
    /// The last entry that the log had before the corruption.
    lost: EntryId,
    /// The log matches a leader's log up to this index.
    verified: Index,
    /// The leader's commit index in the first append since the restart. The repair lasts until the
    /// log has reached this index, because after a power cut `lost` may be earlier than the true
    /// end of the log.
    leader_commit: Index,
}

impl Raft {
    /// Reports to a new core that its log ended with `last` before entries were lost to corruption.
    /// The restored term and vote must be intact. Until a leader has replaced the entries, this
    /// member does not campaign, and votes only for a candidate whose log is at least as up to date
    /// as `last`.
    ///
    /// Call this method at every start until this member has committed an entry that is not older
    /// than `last`. After that, and for [`EntryId::ZERO`], the call has no effect.
    pub fn recall_loss(&mut self, last: EntryId) {
        self.core.repair = Some(Repair { lost: last, verified: Index(0), leader_commit: Index(0) });
        self.finish_repair_if_complete();
    }

    /// Whether this member waits for a leader to replace lost entries: see
    /// [`recall_loss`](Self::recall_loss).
    #[must_use]
    pub const fn is_repairing(&self) -> bool {
        self.core.repair.is_some()
    }

    /// Ends the repair of a log that lost entries to corruption, if this member is the leader or
    /// has recovered. The member has recovered once the part of its log that matches a leader's log
    /// is as up to date as the last lost entry, and reaches the commit index that the leader first
    /// reported.
    pub(crate) fn finish_repair_if_complete(&mut self) {
        let Some(repair) = self.core.repair else { return };
        let verified = self.core.verified_index();
        let is_complete = self.core.log.id(verified).is_some_and(|id| id >= repair.lost)
            && verified >= repair.leader_commit;
        if is_complete || matches!(self.role, Role::Leader(_)) {
            self.core.repair = None;
        }
    }

    /// Resets the follower's progress, so that the leader probes the follower again.
    pub(crate) fn on_withdrawal(&mut self, from: MemberId, Withdrawal { verified }: Withdrawal) {
        let next = self.core.log.last().index.next();
        bug!(WithdrawalIgnored => return);
        if let Some(progress) =
            self.progress_mut(from).filter(|follower| follower.matched > verified)
        {
            progress.restart(next);
        }
    }
}

impl Core {
    /// Returns the entry that a candidate's log must reach: the last one that this member may have
    /// acknowledged, even if it is lost, or a later one that a peer has committed.
    pub(crate) fn last_required(&self) -> EntryId {
        bug!(LostEntriesIgnoredInElections => return self.log.last());
        self.log.last().max(self.last_lost()).max(self.last_committed_by_peers())
    }

    /// Returns the last entry that was lost to corruption, or zero outside a repair.
    pub(crate) fn last_lost(&self) -> EntryId {
        self.repair.map_or(EntryId::ZERO, |repair| repair.lost)
    }

    /// Returns the highest index that a heartbeat may commit. Normally there is no limit. While a
    /// log that lost entries is being repaired, the limit is the last entry known to be committed
    /// or to match a leader's log.
    pub(crate) fn verified_index(&self) -> Index {
        let Some(repair) = self.repair else { return Index(u64::MAX) };
        repair.verified.max(self.log.committed())
    }

    /// Records an accepted append during the repair of a corrupt log: the log now matches the
    /// leader's log up to `matched`. The first non-zero `leader_commit` is kept as the index that
    /// the repair must reach.
    pub(crate) fn record_verified(&mut self, matched: Index, leader_commit: Index) {
        let Some(repair) = &mut self.repair else { return };
        // The append may have truncated entries that an earlier leader verified.
        repair.verified = repair.verified.min(self.log.last().index).max(matched);
        if repair.leader_commit == Index(0) {
            repair.leader_commit = leader_commit;
        }
    }

    /// During a repair, sends the leader a [`Withdrawal`]. The report is repeated for every
    /// heartbeat, because a report may be lost, or a delayed acknowledgement may arrive after it.
    pub(crate) fn withdraw_acknowledgements(&mut self, leader: MemberId) {
        if self.repair.is_some() {
            self.send_now(leader, Withdrawal { verified: self.verified_index() }.encode());
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::*;
    use alloc::vec;
    use alloc::vec::Vec;
    use bytes::Bytes;

    const WITHDRAWN: Index = Index(1 << 62);
    const ME: MemberId = MemberId { node: NodeId(1), incarnation: Incarnation(1) };
    const PEER: MemberId = MemberId { node: NodeId(2), incarnation: Incarnation(2) };

    fn id(term: u64, index: u64) -> EntryId {
        EntryId::new(Term(term), Index(index))
    }

    /// One of two voters in term 2, with five entries of that term, after a long time without a
    /// leader.
    fn member() -> Raft {
        let members = [ME, PEER].map(|id| Member { id, info: Bytes::new() });
        let restored = Restored {
            hard_state: HardState { term: Term(2), vote: None },
            terms: vec![id(2, 1)],
            last: Index(5),
            configurations: vec![(Index(1), Configuration::new(members))],
            ..Restored::default()
        };
        let mut raft = Raft::new(Config::new(ME, Boot(1), 1), restored).unwrap();
        raft.set_election_timeout(u32::MAX);
        (0..100).for_each(|now| raft.handle(Event::Tick { now }));
        raft
    }

    /// Completes all writes, and returns the messages that the member sends.
    fn sent(raft: &mut Raft) -> Vec<Body> {
        let ready = raft.ready();
        let mut bodies = Vec::new();
        for outbound in ready.send {
            bodies.push(match outbound {
                Outbound::Message(message) => message.body,
                Outbound::Entries { prev, commit, .. } => {
                    Body::Append { prev, entries: vec![], commit }
                }
                Outbound::Snapshot { .. } => panic!("the log is complete"),
            });
        }
        if let Some(persist) = ready.persist {
            raft.handle(Event::Persisted(persist.number));
            bodies.extend(persist.then.into_iter().map(|message| message.body));
        }
        bodies
    }

    fn receive(raft: &mut Raft, term: u64, body: Body) -> Vec<Body> {
        raft.handle(Event::Message(Message { from: PEER, to: ME, term: Term(term), body }));
        sent(raft)
    }

    fn append(prev: EntryId, ids: &[EntryId], commit: u64) -> Body {
        let entry = |id: &EntryId| Entry {
            id: *id,
            time: LogTime(0),
            kind: EntryKind::Noop,
            data: Bytes::new(),
        };
        Body::Append { prev, entries: ids.iter().map(entry).collect(), commit: Index(commit) }
    }

    #[test]
    fn vote_after_loss_requires_the_lost_entries() {
        for (last, ballot) in [(id(2, 7), Ballot::Refused), (id(2, 8), Ballot::Granted)] {
            let mut raft = member();
            raft.recall_loss(id(2, 8));
            assert_eq!(receive(&mut raft, 3, Body::PreVote { last }), [Body::PreVoted(ballot)]);
            let vote = Body::Vote { last, cause: Cause::Timeout };
            assert_eq!(receive(&mut raft, 3, vote), [Body::Voted(ballot)]);
        }
    }

    #[test]
    fn vote_after_total_loss_needs_no_configuration() {
        for (lost, ballot) in [(EntryId::ZERO, Ballot::Refused), (id(2, 8), Ballot::Granted)] {
            let hard_state = HardState { term: Term(2), vote: None };
            let restored = Restored { hard_state, ..Restored::default() };
            let mut raft = Raft::new(Config::new(ME, Boot(1), 1), restored).unwrap();
            raft.recall_loss(lost);
            let vote = Body::Vote { last: id(2, 8), cause: Cause::Transfer };
            assert_eq!(receive(&mut raft, 3, vote), [Body::Voted(ballot)]);
        }
    }

    #[test]
    fn campaign_after_loss_requires_the_lost_entries() {
        for (lost, campaigns) in [(id(2, 6), false), (id(2, 5), true)] {
            let mut raft = member();
            raft.recall_loss(lost);
            raft.set_election_timeout(1);
            raft.handle(Event::Tick { now: 100 });
            assert_eq!(!sent(&mut raft).is_empty(), campaigns, "{lost}");
        }
    }

    #[test]
    fn transfer_after_loss_requires_the_lost_entries() {
        for (lost, campaigns) in [(id(2, 6), false), (id(2, 5), true)] {
            let mut raft = member();
            raft.recall_loss(lost);
            receive(&mut raft, 2, Body::Heartbeat { round: 1, commit: Index(0) });
            assert_eq!(!receive(&mut raft, 2, Body::TimeoutNow).is_empty(), campaigns, "{lost}");
        }
    }

    #[test]
    fn repair_commits_only_verified_entries() {
        let mut raft = member();
        raft.recall_loss(id(2, 6));
        let heartbeat = Body::Heartbeat { round: 1, commit: Index(7) };
        let withdrawal = |index| Body::Rejected { prev: WITHDRAWN, hint: id(0, index) };
        assert!(receive(&mut raft, 2, heartbeat.clone()).contains(&withdrawal(0)));
        assert_eq!(raft.status_summary().committed, Index(0));

        receive(&mut raft, 2, append(id(2, 5), &[id(2, 6)], 7));
        assert!(receive(&mut raft, 2, heartbeat.clone()).contains(&withdrawal(6)));
        assert!(raft.is_repairing(), "the leader has committed more than was known to be lost");

        receive(&mut raft, 2, append(id(2, 6), &[id(2, 7)], 7));
        assert!(!raft.is_repairing());
        assert!(!receive(&mut raft, 2, heartbeat).contains(&withdrawal(7)));
    }

    #[test]
    fn withdrawal_restarts_probing() {
        let mut raft = member();
        raft.set_election_timeout(1);
        raft.handle(Event::Tick { now: 100 });
        receive(&mut raft, 3, Body::PreVoted(Ballot::Granted));
        receive(&mut raft, 3, Body::Voted(Ballot::Granted));
        receive(&mut raft, 3, Body::Appended { matched: Index(6) });
        let mut withdraw = |index| {
            let sent =
                receive(&mut raft, 3, Body::Rejected { prev: WITHDRAWN, hint: id(0, index) });
            let probes = sent.iter().any(|body| matches!(body, Body::Append { .. }));
            (raft.status().followers[&PEER.node].matched, probes)
        };
        assert_eq!(withdraw(6), (Index(6), false));
        assert_eq!(withdraw(5), (Index(0), true));
    }

    /// The read index that the member accepts from the leader of term 3.
    fn read(raft: &mut Raft, index: u64) -> Option<Index> {
        let number = RequestNumber(index);
        receive(raft, 3, Body::Heartbeat { round: 1, commit: Index(0) });
        raft.handle(Event::Read { number });
        let body = Body::ReadAt { boot: Boot(1), number, index: Some(Index(index)) };
        raft.handle(Event::Message(Message { from: PEER, to: ME, term: Term(3), body }));
        raft.ready().reads[0].1
    }

    #[test]
    fn diverged_member_refuses_reads() {
        let mut raft = member();
        raft.recall_commit(id(2, 5));
        assert_eq!(read(&mut raft, 6), Some(Index(6)));
        assert!(!raft.has_diverged());
        assert_eq!(read(&mut raft, 4), None, "the leader's first entry is at or before index 4");
        assert!(raft.has_diverged());
        assert_eq!(read(&mut raft, 7), None);
    }

    #[test]
    fn contradicted_compacted_entry_is_divergence() {
        let mut raft = member();
        raft.recall_commit(id(2, 5));
        sent(&mut raft);
        raft.handle(Event::Compact(LogStart { id: id(2, 5), time: LogTime(0) }));
        receive(&mut raft, 3, append(id(2, 2), &[id(2, 3)], 0));
        assert!(!raft.has_diverged());
        assert_eq!(receive(&mut raft, 3, append(id(2, 2), &[id(3, 3)], 0)), []);
        assert!(raft.has_diverged());
        assert_eq!(receive(&mut raft, 4, append(id(2, 5), &[id(4, 6)], 6)), []);
        assert_eq!((raft.has_diverged(), raft.status_summary().last), (true, id(2, 5)));
    }
}
