//! Asynchronous writes (thesis §10.2), crashes, and the repair of a corrupt log. Holm implements
//! them in `raft-core/src/{protocol/writes,extensions/repair}.rs`, in the log and in the driver.

use crate::{Check, Cluster, Entry, Guard, Id, Index, Member, Term, require};
use std::{fmt, iter};

/// The persistent state of figure 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Record {
    /// The current term.
    pub term: Term,
    /// The vote in that term.
    pub vote: Option<Id>,
    /// The log.
    pub log: Entry,
}

impl Cluster {
    /// Lets `me` issue a write that leaves `record` on its disk once it is synced. A write may omit
    /// the newest entries, as it does on a full disk.
    pub(crate) fn write(&mut self, me: Id, record: Record) -> Check {
        let state = self.members[me].state;
        let previous = self.members[me].written();
        let is_current = (record.term, record.vote) == (state.term, state.vote);
        require(is_current, "a write includes the current term and vote")?;
        require(self.contains(state.log, record.log), "a write leaves a prefix of the log")?;

        let kept = self.common(previous.log, record.log);
        let first_dropped = self.prefix(previous.log, kept.index + 1);
        let has_conflict = || self.is_superseded(first_dropped, previous.term, record.term);
        require(kept == previous.log || has_conflict(), "only a conflict truncates the log")?;

        if record != previous {
            self.members[me].writes.push(record);
        }
        Ok(())
    }

    /// Makes the oldest `count` writes in flight durable.
    pub(crate) fn sync(&mut self, me: Id, count: usize) -> Check {
        let member = &mut self.members[me];
        require(count <= member.writes.len(), "only writes in flight become durable")?;
        member.disk = member.writes.drain(..count).next_back().unwrap_or(member.disk);
        Ok(())
    }

    /// Lets `me` crash, and start with the recovered `state` and commit index. The crash may tear
    /// any write in flight, which stores the term and the vote first. A received snapshot has its
    /// own file, and may be ahead of every write.
    pub(crate) fn restart(&mut self, me: Id, state: Record, commit: Index) -> Check {
        let member = &self.members[me];
        let log = state.log;

        // Whether a crash during the write from `before` to `after` can leave `state`.
        let is_possible = |before: &Record, after: &Record| {
            // A member's term is at least that of any entry that it has or had. A vote is valid
            // only in the term in which it was written.
            let term = after.term.max(log.term).max(member.lost.term);
            let vote = after.vote.filter(|_| term == after.term);

            let kept = self.common(before.log, after.log);
            let is_torn = self.contains(after.log, log) && self.contains(log, kept);
            let is_snapshot = log.index == commit && !self.contains(kept, log);
            (state.term, state.vote) == (term, vote)
                && (log == before.log || is_torn || is_snapshot)
        };

        // The first transition, from the disk to itself, stands for the loss of all writes.
        let records = || iter::once(&member.disk).chain(&member.writes);
        let mut transitions = iter::once(&member.disk).chain(records()).zip(records());
        let is_recovered = transitions.any(|(before, after)| is_possible(before, after));
        require(
            is_recovered,
            "a restart recovers all that was durable, and only what was written",
        )?;

        let is_committed = self.contains(self.committed, self.prefix(log, commit));
        require(is_committed && commit <= log.index, "a recovered commit index is true")?;

        self.members[me] = Member {
            state,
            commit,
            granted: state.vote.map(|vote| (state.term, vote)).into_iter().collect(),
            is_repairing: member.lost.index > 0,
            // The member can't know for how long it was down.
            promised_until: self.now + member.recorded_promise,
            disk: state,
            lost: member.lost,
            recorded_promise: member.recorded_promise,
            is_witness: member.is_witness,
            pre_voters: member.pre_voters.clone(),
            is_reverted: member.is_reverted,
            ..Member::default()
        };
        self.drop_reports_of(me);
        Ok(())
    }

    /// Corrupts the disk of `me`, which keeps its term and vote and is left with `log`. `lost` is
    /// the last entry that the member knows it had. A restart follows.
    pub(crate) fn corrupt(&mut self, me: Id, log: Entry, lost: Entry) -> Check {
        let rule = "a salvaged log records the last entry that was durable";
        self.guard(Guard::LossIsRecorded, lost.max(log) >= self.durable_log(me), rule)?;

        let member = &mut self.members[me];
        member.disk.log = log;
        for write in &mut member.writes {
            write.log = log;
        }
        member.lost = member.lost.max(lost);
        Ok(())
    }

    /// Checks that `me`, after a corruption, may withdraw its acknowledgements beyond `index`.
    /// The leader then sends the entries again. Safety can't depend on the withdrawal, because a
    /// delayed acknowledgement may arrive after it.
    pub(crate) fn withdraw(&self, me: Id, index: Index) -> Check {
        let Member { verified, commit, .. } = &self.members[me];
        let is_verified = verified.values().chain([commit]).any(|verified| index <= *verified);
        require(is_verified, "a withdrawal includes all unverified entries")
    }

    /// Ends the repair of a corrupt log, once a leader's entries have made up for the lost ones.
    pub(crate) fn finish_repair(&mut self, me: Id) -> Check {
        let member = &self.members[me];
        let is_replaced = self.prefix(member.state.log, member.verified_index()) >= member.lost;
        let rule = "a repair lasts until the verified log is as up to date as the lost one";
        self.guard(Guard::RepairCoversLoss, is_replaced, rule)?;

        self.members[me].is_repairing = false;
        Ok(())
    }

    /// Returns the index up to which the log in memory survives any crash.
    #[must_use]
    pub fn durable(&self, me: Id) -> Index {
        self.common(self.durable_log(me), self.members[me].state.log).index
    }

    /// Returns the prefix of the log on disk that no write in flight truncates.
    fn durable_log(&self, me: Id) -> Entry {
        let Member { disk, writes, .. } = &self.members[me];
        writes.iter().fold(disk.log, |log, write| self.common(log, write.log))
    }
}

impl Member {
    /// Returns the state on disk once all writes in flight are durable.
    #[must_use]
    pub fn written(&self) -> Record {
        *self.writes.last().unwrap_or(&self.disk)
    }

    /// Returns the last entry that the member may have acknowledged, even if it is lost.
    pub(crate) fn last_acknowledged(&self) -> Entry {
        if self.is_repairing { self.state.log.max(self.lost) } else { self.state.log }
    }

    /// Returns the index up to which the log is known to match that of the current leader.
    pub(crate) fn verified_index(&self) -> Index {
        self.verified.get(&self.state.term).map_or(self.commit, |index| self.commit.max(*index))
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let vote = self.vote.map_or("no vote".to_owned(), |id| format!("a vote for #{id}"));
        write!(f, "term {}, {vote} and a log up to {}", self.term, self.log)
    }
}
