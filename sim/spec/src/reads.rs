//! Linearizable reads by ReadIndex (thesis §6.4), and leases that rely on the voters' promises.
//! Holm implements them in `raft-core/src/{protocol/reads,extensions/promise}.rs`.
//!
//! Assumption: a leader's `clock`, corrected for the maximum drift, is never slower than real time.

use crate::{Check, Cluster, Guard, Id, Index, Leadership, Time, require};

impl Cluster {
    /// Lets the leader `me` start a heartbeat round when its own clock shows `clock`.
    pub(crate) fn heartbeat(&mut self, me: Id, clock: Time) -> Check {
        let term = self.leading(me)?.log.term;
        self.leadership_mut(term).rounds.push(clock);
        Ok(())
    }

    /// Lets the follower `me` acknowledge a heartbeat `round` (from 1), and promise not to help
    /// elect another leader for `duration`. The follower counts its promise from now, and the
    /// leader from the start of the round, so the lease never outlasts the promise.
    pub(crate) fn promise(&mut self, me: Id, round: usize, duration: Time) -> Check {
        let Leadership { log, rounds, .. } = self.following(me)?;
        require((1..=rounds.len()).contains(&round), "a response names a round of its term")?;
        let is_recorded = duration <= self.members[me].recorded_promise;
        self.guard(Guard::PromiseIsRecorded, is_recorded, "a promise is recorded beforehand")?;

        let start = rounds[round - 1];
        let progress = self.progress_mut(log.term, me);
        progress.round = progress.round.max(round);
        progress.promised_until = progress.promised_until.max(start + duration);
        self.members[me].promised_until = self.members[me].promised_until.max(self.now + duration);
        Ok(())
    }

    /// Lets `me` record durably for how long it must refuse to vote after a restart, so that a
    /// crash breaks no promise on which a lease relies.
    pub(crate) fn record_promise(&mut self, me: Id, duration: Time) -> Check {
        let covers = self.now + duration >= self.members[me].promised_until;
        self.guard(Guard::RecordCoversPromises, covers, "the record covers all earlier promises")?;
        self.members[me].recorded_promise = duration;
        Ok(())
    }

    /// Checks that the leader `me` may confirm a read at `index` (thesis §6.4). `arrival` holds the
    /// leader's latest heartbeat round and its commit index when the read arrived.
    pub(crate) fn read(&self, me: Id, arrival: (usize, Index), index: Index) -> Check {
        let (round, commit_at_arrival) = arrival;
        let Leadership { log, commit, inherited, .. } = *self.established(me)?;

        // The leader's no-op follows everything that earlier leaders have committed.
        let noop_index = inherited.index + 1;
        require((commit_at_arrival.max(noop_index)..=commit).contains(&index), READ_INDEX)?;

        let confirms = |id| id == me || self.progress(log.term, id).round > round;
        require(self.is_quorum(log, confirms), "a quorum confirms a round that follows the read")
    }

    /// The action [`LeaseRead`](crate::Action::LeaseRead), which has no effect. The leader needs no
    /// promise of its own, because it steps down before it votes.
    ///
    /// # Errors
    /// Fails unless `me` holds a lease, and `index` is its commit index.
    pub fn lease_read(&self, me: Id, clock: Time, index: Index) -> Check {
        let Leadership { log, commit, followers, configurations, .. } = self.established(me)?;
        require(index == *commit, READ_INDEX)?;
        let has_successor = followers.iter().any(|follower| follower.is_successor);
        self.guard(Guard::TransferEndsLease, !has_successor, "a transfer ends the lease")?;

        let promises =
            |id: Id| id == me || followers.get(id).is_some_and(|peer| clock < peer.promised_until);
        if self.is_quorum(*log, promises) {
            return Ok(());
        }

        // There is no lease. Two guards forbid the read, so that each can be switched off alone.
        if configurations.iter().any(|(_, voters)| voters.is_quorum(promises)) {
            self.guard(Guard::LeaseOfCurrentVoters, false, "a lease relies on the current voters")
        } else {
            self.guard(Guard::LeaseNeedsPromises, false, "a lease ends with a quorum's promises")
        }
    }
}

const READ_INDEX: &str =
    "a read sees all that was committed at its arrival, and nothing uncommitted";
