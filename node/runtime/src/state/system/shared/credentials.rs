//! How a member judges sessions and tickets by its [local time](crate::state::system::local_time):
//! whether it is cut off, and how old a credential is after an outage.

use super::{AppliedState, EXTRAPOLATION_MS_MAX, LogPosition, SharedState};
use crate::config::time::millis;
use crate::state::system::local_time::{LocalClock, LocalMs, LocalTime, MemberTags, Provenance};
use crate::state::system::tickets::TicketHash;
use holm_raft_core::{Index, LogTime, MemberId, bug};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time between two confirmations that the state is current, in milliseconds.
const CONFIRMATION_INTERVAL_MS: LocalMs = 60_000;

impl SharedState {
    /// Continues the local time that the member `me` has saved before its restart.
    pub(crate) fn resume_local_time(&self, me: MemberId, saved: LocalTime) {
        let (local_clock, is_gap_known) = LocalClock::resume(&*self.clock, saved.saved_at);

        let mut current = self.write();
        current.tags = MemberTags::new(me);
        current.local_clock = local_clock;
        current.local_time = saved.clone();
        current.saved_local_time = saved;

        bug!(WrongClockTrusted => return);
        if !is_gap_known {
            current.local_time.contact.forget_confirmation();
        }
    }

    /// Records that the state has every entry that was committed at the clock time `started_ms`.
    pub(crate) fn confirm_current(&self, started_ms: u64) {
        let current = &mut *self.write();
        if !current.state.has_credentials() {
            return;
        }

        // A real outage is followed by a new leader's entry. Tokens that are sealed at the last
        // entry are therefore newer than any outage, whatever this member's wall clock has claimed.
        current.record_outage(current.position.index, self.clock.now());

        let LocalTime { contact, outages, .. } = &mut current.local_time;
        let time = current.position.time;
        let applied_at = current.local_clock.at(current.applied_at_ms);
        contact.confirm(current.local_clock.at(started_ms), applied_at, time);

        let origin = contact.origin().expect("a confirmation sets the origin");
        let issued_min = time.0.saturating_sub(current.state.keys.token_lifetime_ms_max());
        outages.on_confirmed(origin, issued_min, current.state.tickets.stages());
    }

    /// Returns the time until the next confirmation is due, or `None` if no credential needs one.
    pub(crate) fn ms_until_confirmation(&self) -> Option<u64> {
        let current = self.read();
        if !current.state.has_credentials() {
            return None;
        }

        let contact = &current.local_time.contact;
        if !contact.is_confirmed() {
            return Some(0);
        }
        bug!(ContactConfirmedOnlyOnce => return None);

        let staleness_ms = contact.staleness_ms(current.local_clock.at(self.clock.now()));
        Some(u64::try_from(CONFIRMATION_INTERVAL_MS - staleness_ms).unwrap_or(0))
    }

    /// Whether an outage may have happened that this member has not measured yet.
    pub(crate) fn needs_confirmation(&self) -> bool {
        self.read().needs_confirmation(self.clock.now())
    }

    /// Whether this member may have missed entries for longer than `limit`.
    pub(crate) fn is_cut_off(&self, limit: Duration) -> bool {
        // Nothing is committed without the only voter.
        if self.is_only_voter.load(Ordering::Relaxed) {
            return false;
        }

        let current = self.read();
        let contact = &current.local_time.contact;
        bug!(RestartEndsIsolation => if !contact.is_confirmed() { return false });
        bug!(CutOffMemberOpensAllSessions => return false);

        let now = current.local_clock.at(self.clock.now());
        contact.staleness_ms(now) > LocalMs::from(millis(limit))
    }

    /// Returns the provenance of a token that this member seals now, while it is not cut off.
    pub(crate) fn new_provenance(&self) -> Provenance {
        let current = self.read();

        // The last entry may precede an outage, but the token does not.
        if current.needs_confirmation(self.clock.now()) {
            return Provenance::of_member(current.tags.ordinary(), self.estimated_origin(&current));
        }
        Provenance::of_index(current.position.index)
    }

    /// Returns the provenance of a token that this member seals now, while it is cut off.
    pub(crate) fn new_cut_off_provenance(&self) -> Provenance {
        let current = self.read();
        Provenance::of_member(current.cut_off_tag(), self.estimated_origin(&current))
    }

    /// Whether this member has sealed a token while it was cut off in the current isolation.
    pub(crate) fn is_from_this_isolation(&self, provenance: Provenance) -> bool {
        provenance.tag() == self.read().cut_off_tag()
    }

    /// Like [`now`](Self::now), plus the outages that have followed the issue of a session token.
    pub(crate) fn now_for_token(&self, provenance: Provenance, issued: u64) -> LogTime {
        let current = self.read();
        let estimate = self.estimate(&current);
        let now_ms = self.clock.now();

        // A token with this member's tag carries its own origin.
        if current.tags.has_sealed(provenance, current.local_time.contact.isolations()) {
            let lost_ms = provenance.lost_ms(self.estimated_origin(&current));
            return to_log_time(LocalMs::from(estimate.0) + lost_ms);
        }

        // An outage is recorded only when it ends.
        let position = current.position;
        let is_applied = provenance.0 <= position.index.0 || issued < position.time.0;
        let ongoing = current.unrecorded_origin(now_ms).filter(|_| is_applied);
        match current.local_time.outages.origin_of_token(provenance.0, issued).or(ongoing) {
            Some(origin) => estimate.max(to_log_time(current.local_clock.at(now_ms) - origin)),
            None => estimate,
        }
    }

    /// Whether a ticket, or its consumer's time for retries, has expired if outages are counted.
    pub(crate) fn has_outage_expired(&self, ticket: &TicketHash) -> bool {
        self.read().has_outage_expired(ticket, self.clock.now())
    }

    /// Returns the number of tickets for `purpose` that can still be consumed.
    pub(crate) fn count_valid_tickets(&self, purpose: &[u8]) -> usize {
        let current = self.read();
        let now_ms = self.clock.now();
        let open = current.state.tickets.open(purpose, current.position.time);
        open.filter(|ticket| !current.has_outage_expired(ticket, now_ms)).count()
    }

    /// Whether a restart would misjudge credentials, because the local time has changed in a way
    /// that the wall clock does not tell.
    pub(crate) fn has_unsaved_local_time(&self) -> bool {
        let current = self.read();
        if !current.state.has_credentials() {
            return false;
        }

        let LocalTime { contact, outages, .. } = &current.local_time;
        let saved = &current.saved_local_time;
        let has_ended_isolation = contact.isolations() != saved.contact.isolations();
        contact.has_other_origin(&saved.contact)
            || outages.is_recorded() != saved.outages.is_recorded()
            || current.local_clock.read(&*self.clock).has_wall_clock_step(saved.saved_at)
            || (has_ended_isolation && current.state.keys.policy().is_some())
    }

    /// Whether the state is confirmed, and `file` has all that a restart needs of the local time.
    #[cfg(test)]
    pub(crate) fn is_local_time_saved(&self, file: &super::IsolationRecord) -> bool {
        let is_newest = file.local_time.saved_at == self.read().saved_local_time.saved_at;
        is_newest && !self.needs_confirmation() && !self.has_unsaved_expiry()
    }

    /// Returns the local time for saving.
    pub(super) fn take_local_time(&self, current: &mut AppliedState) -> LocalTime {
        current.local_time.saved_at = current.local_clock.read(&*self.clock);
        current.saved_local_time = current.local_time.clone();
        current.local_time.clone()
    }

    /// Ends any outage before the state advances to `index`.
    pub(super) fn before_advance(&self, current: &mut AppliedState, index: Index) {
        // An entry from before the restart ends no outage.
        let last_known = current.position.index.max(current.previous_run.last.index);
        if index <= last_known {
            return;
        }

        // Without credentials, nothing keeps the origin up to date.
        if !current.state.has_credentials() {
            current.local_time.contact.reset();
        } else if current.record_outage(last_known.next(), self.clock.now()) {
            current.has_unsaved_expiry = true;
        }
    }

    /// Returns the origin according to this member's estimate of the log time.
    fn estimated_origin(&self, current: &AppliedState) -> LocalMs {
        let estimate = self.estimate(current);
        current.local_clock.at(self.clock.now()) - LocalMs::from(estimate.0)
    }
}

/// In these methods, `now_ms` is the monotonic time.
impl AppliedState {
    /// Records that the state has just advanced to its position.
    pub(super) fn after_advance(&mut self) {
        // A restore drops its tickets with a command that has this time, which no clock has shown.
        if self.position.time == LogTime(u64::MAX) {
            return;
        }

        let applied_at = self.local_clock.at(self.applied_at_ms);
        self.local_time.contact.on_applied(self.position.time, applied_at);

        // A punctual entry shows that log time has run on, so the next delay is another outage.
        if self.overdue_origin(self.applied_at_ms).is_none() {
            self.local_time.outages.end();
        }
    }

    /// Returns the origin, if a leader would have appended another entry by now.
    fn overdue_origin(&self, now_ms: u64) -> Option<LocalMs> {
        let origin = self.local_time.contact.origin()?;
        let appended_at = origin + LocalMs::from(self.position.time.0);
        let age_ms = self.local_clock.at(now_ms) - appended_at;
        (age_ms > LocalMs::from(EXTRAPOLATION_MS_MAX)).then_some(origin)
    }

    /// Returns the origin from before a possible outage that is not recorded yet.
    fn unrecorded_origin(&self, now_ms: u64) -> Option<LocalMs> {
        self.overdue_origin(now_ms).filter(|_| !self.local_time.outages.is_recorded())
    }

    fn needs_confirmation(&self, now_ms: u64) -> bool {
        !self.local_time.contact.is_confirmed() || self.overdue_origin(now_ms).is_some()
    }

    /// Records a possible outage of the credentials before `index`. Returns whether there is one.
    fn record_outage(&mut self, index: Index, now_ms: u64) -> bool {
        let Some(origin) = self.unrecorded_origin(now_ms) else { return false };

        let end = LogPosition { index, time: self.position.time };
        self.local_time.outages.record(end, origin, self.state.tickets.stages());
        true
    }

    fn has_outage_expired(&self, ticket: &TicketHash, now_ms: u64) -> bool {
        let Some((stage, end)) = self.state.tickets.stage_of(ticket) else { return false };
        let origin = self.local_time.outages.origin_of_ticket(&stage);
        bug!(TicketExpiresWithoutOutage => if origin.is_none() { return true });
        origin.is_some_and(|origin| self.local_clock.at(now_ms) - origin >= LocalMs::from(end))
    }

    fn cut_off_tag(&self) -> u32 {
        self.tags.cut_off(self.local_time.contact.isolations())
    }
}

fn to_log_time(time_ms: LocalMs) -> LogTime {
    LogTime(u64::try_from(time_ms.max(0)).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::super::tests::ManualClock;
    use super::*;
    use crate::state::system::{Command, keys};
    use holm_transport::Epoch;
    use std::sync::Arc;

    #[test]
    fn backlog_of_entries_is_no_contact() {
        const MINUTE_MS: u64 = 60_000;
        let clock = Arc::new(ManualClock::default());
        let shared = SharedState::new(Arc::<ManualClock>::clone(&clock), "harbour", Epoch::FIRST);
        let policy = keys::RotationPolicy { rotation: 1, grace: 1 };
        shared.apply(Command::Key(keys::Command::SetPolicy(policy)), Index(1), LogTime(0));
        shared.confirm_current(0);

        // An entry arrives each minute, but they were appended a second apart.
        let is_cut_off = [1, 2, 3, 4, 5, 6].map(|minute| {
            clock.0.store(minute * MINUTE_MS, Ordering::Relaxed);
            shared.set_applied(Index(1 + minute), LogTime(minute * 1_000));
            shared.is_cut_off(Duration::from_mins(5))
        });
        assert_eq!(is_cut_off, [false, false, false, false, false, true]);

        // A slow confirmation counts from its start.
        shared.confirm_current(MINUTE_MS / 2);
        assert!(shared.is_cut_off(Duration::from_mins(5)));
    }
}
