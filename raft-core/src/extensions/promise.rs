//! Leader leases among members with different settings (thesis §6.4.1). A voter that acknowledges a
//! heartbeat *promises* not to help elect another leader for a stated time. The leader's lease is
//! valid only while the promises of a quorum are valid.

use crate::mutation::bug;
use crate::protocol::deadline::NO_DEADLINE;
use crate::protocol::quorum;
use crate::protocol::raft::{Core, Raft};
use crate::protocol::reads::{ROUNDS_MAX, SentRound};
use crate::vocabulary::{
    Body, Config, MemberId, PERMILLE, PROMISE_MILLIS_MAX, PromiseStatus, Round, TICK_MARGIN,
};
use alloc::collections::{BTreeMap, VecDeque};

/// The promise that this member makes to leaders in its heartbeat responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Promise {
    /// The duration of each promise, in milliseconds of real time.
    millis: u64,
    /// Ticks until the promises from before the restart have expired.
    earlier_ticks: u64,
    /// The duration that the durable record must have, to cover those promises and the new ones.
    record_millis: u64,
}

impl Promise {
    pub(crate) const fn millis(self) -> u64 {
        self.millis
    }

    pub(crate) const fn earlier_ticks(self) -> u64 {
        self.earlier_ticks
    }

    pub(crate) const fn record_millis(self) -> u64 {
        self.record_millis
    }
}

/// The promises that a leader has received in its term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Promises {
    /// The most recent heartbeat rounds.
    sent_rounds: VecDeque<SentRound>,
    /// The expiry of each member's promise, on the leader's clock.
    expiry: BTreeMap<MemberId, u64>,
}

impl Config {
    /// Returns the minimum real time in milliseconds for which leader stickiness holds after a
    /// heartbeat, assuming a fast local clock. Without check-quorum, the result is 0.
    fn promise_millis(&self) -> u64 {
        let local_millis = if self.check_quorum.is_on() { self.stickiness_millis() } else { 0 };
        let real_millis = local_millis.saturating_mul(PERMILLE) / self.fast_clock_permille();
        real_millis.min(PROMISE_MILLIS_MAX)
    }

    /// Returns a number of ticks that lasts at least `millis` of real time, even if the local clock
    /// is fast. Two extra ticks allow for a late tick and its successor arriving together.
    fn ticks_covering(&self, millis: u64) -> u64 {
        if millis == 0 {
            return 0;
        }

        let local_millis = millis.saturating_mul(self.fast_clock_permille()).div_ceil(PERMILLE);
        local_millis.div_ceil(self.tick_millis) + TICK_MARGIN
    }
}

impl Raft {
    /// Restores the promise of earlier starts. The member neither votes nor campaigns for the
    /// durably `recorded_millis`, and promises no longer time until a new record is saved.
    pub(crate) fn restore_promise(&mut self, recorded_millis: u64) {
        let config = &self.core.config;
        let millis = config.promise_millis().min(recorded_millis);

        let mut earlier_ticks = config.ticks_covering(recorded_millis.min(PROMISE_MILLIS_MAX));
        bug!(PromiseShortenedByRestart => earlier_ticks = 0);

        // The record must cover both the earlier promises and the new ones.
        let record_millis = config.promise_millis().max(recorded_millis);
        self.core.promise = Promise { millis, earlier_ticks, record_millis };
    }

    /// Returns the real time in milliseconds after a heartbeat during which this member neither
    /// votes nor campaigns, even if its clock is fast. At most 16,383.
    #[must_use]
    pub fn promise_millis(&self) -> u64 {
        self.core.config.promise_millis()
    }

    /// Whether this member may still be bound by a promise, made to a leader before the restart,
    /// not to vote or campaign.
    #[must_use]
    pub fn keeps_earlier_promise(&self) -> bool {
        self.core.promise.earlier_ticks > 0
    }
}

impl Core {
    /// Counts down the ticks for which promises from before the restart forbid voting.
    pub(crate) fn tick_promise(&mut self) {
        // Once the earlier promises expire, the record needs to cover only the new ones.
        let promise = &mut self.promise;
        if promise.earlier_ticks == 1 {
            promise.record_millis = self.config.promise_millis();
        }
        promise.earlier_ticks = promise.earlier_ticks.saturating_sub(1);
    }

    /// Returns the ticks until the promises from before the restart expire.
    pub(crate) fn promise_deadline(&self) -> u32 {
        match self.promise.earlier_ticks {
            0 => NO_DEADLINE,
            ticks => u32::try_from(ticks).unwrap_or(NO_DEADLINE),
        }
    }

    /// Raises the promises to their configured duration, which every issued record covers.
    pub(crate) fn on_promise_recorded(&mut self) {
        self.promise.millis = self.config.promise_millis();
    }

    /// Records the start of a heartbeat round, which requests promises.
    pub(crate) fn request_promises(&mut self, number: u64) -> Round {
        let sent_rounds = &mut self.lease.promises.sent_rounds;
        if sent_rounds.len() == ROUNDS_MAX {
            sent_rounds.pop_front();
        }
        sent_rounds.push_back(SentRound { number, sent_at: self.now });

        Round { number, promise: PromiseStatus::Requested }
    }

    /// Builds the response to a heartbeat, with a promise if the leader has requested one.
    pub(crate) const fn heartbeat_ack(&self, mut round: Round) -> Body {
        if matches!(round.promise, PromiseStatus::Requested | PromiseStatus::RequestedQuietly) {
            round.promise = PromiseStatus::Given { millis: self.promise.millis };
        }
        Body::HeartbeatAck { round: round.encode() }
    }

    /// Records, on the leader, the promise in a heartbeat response.
    pub(crate) fn record_promise(&mut self, from: MemberId, round: Round) {
        let Promises { sent_rounds, expiry } = &mut self.lease.promises;
        let PromiseStatus::Given { millis } = round.promise else { return };
        let Some(sent) = sent_rounds.iter().rfind(|sent| sent.number == round.number) else {
            return;
        };

        // Shorten the promise by the maximum drift, because the leader's clock may be slow.
        let duration_millis = millis * self.config.slow_clock_permille() / PERMILLE;
        let expiry = expiry.entry(from).or_default();
        *expiry = sent.sent_at.saturating_add(duration_millis).max(*expiry);
        bug!(LeaseFromTheLatestRound => if let Some(latest) = sent_rounds.back() {
            *expiry = latest.sent_at.saturating_add(duration_millis).max(*expiry);
        });
    }

    /// Whether a quorum's promises to reject other candidates are still valid at `now`. The quorum
    /// is taken from the current configuration, because different voters may elect a leader after a
    /// membership change.
    pub(crate) fn quorum_has_promised(&self, now: u64) -> bool {
        bug!(LeaseIgnoresPromises => return true);

        let configuration = self.configuration();
        let expiry_of = |node| {
            // The leader ends its lease before it votes for another member.
            if node == self.config.me.node {
                return u64::MAX;
            }
            let Some(member) = configuration.member(node) else { return 0 };
            self.lease.promises.expiry.get(&member.id).copied().unwrap_or(0)
        };
        now < quorum::majority_value(configuration, expiry_of)
    }
}

#[cfg(test)]
mod tests;
