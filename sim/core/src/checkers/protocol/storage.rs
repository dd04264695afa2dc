//! Validates what a driver writes and syncs, and what a start recovers.

use super::messages::Outputs;
use super::validator::{Validator, entry};
use crate::checkers::Check;
use crate::common::units::{MILLISECOND, PERMILLE};
use holm_raft_core::probe::View;
use holm_raft_core::{Index, Persist};
use holm_spec::{Action, Id, Time};

impl Validator {
    /// Validates the state that a member has recovered at its start.
    pub(super) fn start(&mut self, me: Id, view: View<'_>) -> Check {
        let now = view.variables();
        let status = now.status;
        let record = self.record(&now);
        let lost = entry(now.lost);

        // The disk may have been replaced while the member was down.
        let previous = std::mem::take(&mut self.processes[me]);
        let had_no_log = previous.variables.is_none()
            || self.spec.members[me].written().log.index == 0
                && status.start == status.last
                && !self.snapshots.contains(&(me, record.log));
        if self.reverted.remove(&self.members[me].node) {
            self.before_rollback(me);
            self.take(me, Action::Revert(record))?;
        } else if had_no_log && record.log.index > 0 {
            // A restore has written the first entry, perhaps since an earlier start.
            self.bootstrap(me, view)?;
            self.take(me, Action::Write(record))?;
        }

        // A newly recorded loss shows a corruption. So does a state that no crash can explain,
        // if an earlier loss is still on record.
        let restart = Action::Restart(record, status.committed.0);
        if lost > self.spec.members[me].lost
            || (lost.index > 0 && self.spec.step(me, &restart).is_err())
        {
            self.take(me, Action::Corrupt(record.log, lost))?;
        }
        self.take(me, restart)?;

        self.compare_recovered_log(me, view, status.start.index, record.log)?;
        self.restore_promise(me, view)?;
        self.step(me, view, Outputs::in_outbox(view))
    }

    /// Checks the id of each recovered entry from `start` to `last`. The specification identifies a
    /// log by its last entry alone, and would not notice a difference in an earlier one.
    fn compare_recovered_log(
        &self,
        me: Id,
        view: View<'_>,
        start: Index,
        last: holm_spec::Entry,
    ) -> Check {
        let mut expected = last;
        for index in (start.0..=last.index).rev() {
            expected = self.spec.prefix(expected, index);
            let is_same = view.entry(Index(index)).map(entry) == Some(expected);
            self.require(me, is_same, "log matching", || format!("recovers no entry {expected}"))?;
        }
        Ok(())
    }

    /// Checks that a restarted member refuses to vote for as long as a lease may rely on it.
    fn restore_promise(&mut self, me: Id, view: View<'_>) -> Check {
        // The record is only as good as the time for which the new process refuses to vote.
        let (_, earlier_ticks) = view.promise();
        let wait = self.real_time(view, earlier_ticks);
        let recorded = self.spec.members[me].recorded_promise.max(self.promise(view)).min(wait);
        self.take(me, Action::RecordPromise(recorded.max(self.assumptions.implicit_promise)))?;

        // The driver may have saved a longer promise before it reported the start.
        self.raise_promise(me, view)
    }

    /// Lets the record cover the promises that the member makes from now on. The next start shows
    /// whether the record was durable.
    pub(super) fn raise_promise(&mut self, me: Id, view: View<'_>) -> Check {
        let recorded = self.spec.members[me].recorded_promise.max(self.promise(view));
        self.take(me, Action::RecordPromise(recorded))
    }

    /// Validates the first entry of a member's log, which holds the initial configuration.
    pub(super) fn bootstrap(&mut self, me: Id, view: View<'_>) -> Check {
        let first = entry(view.0.status_summary().last);
        let voters = self.voters(first, view.0.configuration());
        self.take(me, Action::Bootstrap(first, voters))
    }

    /// Returns the longest time, in microseconds, for which the member may promise a leader not to
    /// vote. A member keeps such a promise for only one election timeout.
    pub(super) fn promise(&self, view: View<'_>) -> Time {
        let (millis, _) = view.promise();
        let stated = millis * MILLISECOND;
        let kept = self.real_time(view, view.config().election_ticks);
        stated.min(kept).max(self.assumptions.implicit_promise)
    }

    /// Returns the least real time that a number of ticks take. Two ticks may arrive at once.
    fn real_time(&self, view: View<'_>, ticks: u32) -> Time {
        let millis = u64::from(ticks.saturating_sub(2)) * view.config().tick_millis;
        millis * MILLISECOND * PERMILLE / (PERMILLE + self.assumptions.drift)
    }

    /// Validates a write, by applying its parts to the state that all earlier writes leave.
    pub(super) fn write(&mut self, me: Id, persist: &Persist) -> Check {
        let mut record = self.spec.members[me].written();
        if let Some(state) = persist.hard_state {
            record.term = state.term.0;
            record.vote = state.vote.map(|vote| self.id(vote));
        }

        if let Some(start) = persist.compact.map(|start| entry(start.id)) {
            let is_committed = self.spec.contains(self.spec.committed, start);
            self.require(me, is_committed, "a snapshot holds only committed entries", || {
                format!("compacts its log up to {start}")
            })?;
            if !self.spec.contains(record.log, start) {
                record.log = start;
            }
        }

        if let Some(from) = persist.truncate {
            record.log = self.spec.prefix(record.log, from.prev().0);
            self.take(me, Action::Write(record))?;
        }

        for next in persist.entries.iter().map(|written| entry(written.id)) {
            let previous = std::mem::replace(&mut record.log, next);
            let follows = self.spec.prefix(next, next.index - 1) == previous;
            self.require(me, follows, "log matching", || {
                format!("writes {next} after {previous}")
            })?;
        }

        self.take(me, Action::Write(record))
    }

    /// Records how many writes a sync covers: only those issued before the sync starts.
    pub(super) fn start_sync(&mut self, me: Id) {
        self.processes[me].syncing = self.spec.members[me].writes.len();
    }

    pub(super) fn finish_sync(&mut self, me: Id) -> Check {
        let count = std::mem::take(&mut self.processes[me].syncing);
        self.take(me, Action::Sync(count))
    }
}
