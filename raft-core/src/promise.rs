//! Leases among members with different settings (thesis §6.4.1). A voter that acknowledges a
//! heartbeat *promises* not to help elect another leader for some time, and says for how long. The
//! leader's lease is valid only while the promises of a quorum are.
//!
//! The promise is in the upper bits of the round number. A member that makes no promises echoes
//! these bits, and a leader that does not request promises never receives one:
//!
//! ```text
//! bits       63..62 │ 61..48                                        │ 47..0
//! heartbeat  0      │ 1: a promise is requested                     │ round
//! response   0      │ the promise in milliseconds; 0 or 1: none     │ round
//! ```

use crate::config::Config;
use crate::message::Body;
use crate::mutation::bug;
use crate::quorum;
use crate::raft::{Core, Raft};
use crate::requests::ROUNDS_MAX;
use crate::types::MemberId;
use alloc::collections::{BTreeMap, VecDeque};

const ROUND_BITS: u32 = 48;
const REQUESTED: u64 = 1;
/// The longest promise that fits into a response, in milliseconds.
const PROMISE_MILLIS_MAX: u64 = (1 << 14) - 1;

/// What this member promises to leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Promise {
    /// The length of each promise, in milliseconds of real time.
    millis: u64,
    /// Ticks until the promises from before the restart have expired.
    earlier_ticks: u64,
}

/// The promises that a leader has received in its term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Promises {
    /// The latest rounds, each with the leader's clock when it was sent.
    sent: VecDeque<(u64, u64)>,
    /// When each member's promise expires, by the leader's clock.
    expiry: BTreeMap<MemberId, u64>,
}

impl Config {
    fn promise_millis(&self) -> u64 {
        let by_own_clock = if self.check_quorum.is_on() { self.kept_millis() } else { 0 };
        let real = by_own_clock.saturating_mul(1000) / (1000 + self.clock_drift_permille);
        real.min(PROMISE_MILLIS_MAX)
    }

    /// The ticks that last at least this many milliseconds of real time. Two ticks may come at
    /// once.
    fn ticks_covering(&self, millis: u64) -> u64 {
        let by_own_clock = millis.saturating_mul(1000 + self.clock_drift_permille).div_ceil(1000);
        if millis == 0 { 0 } else { by_own_clock.div_ceil(self.tick_millis) + 2 }
    }
}

impl Raft {
    /// Makes leases safe among members with different settings. Call it right after
    /// [`new`](Self::new). This member then states its promise in heartbeat responses, and as
    /// leader relies only on stated promises; without a quorum of them, a lease read takes a round.
    ///
    /// `recorded_millis` must be durable, and at least as long as every promise that this member
    /// may still owe from before its restart. The member neither votes nor campaigns for that long,
    /// and never promises more. So record the greater of the previous record and
    /// [`promise_millis`](Self::promise_millis) first. The record may be lowered to the latter once
    /// [`keeps_earlier_promise`](Self::keeps_earlier_promise) is false.
    pub fn exchange_promises(&mut self, recorded_millis: u64) {
        let config = &self.core.config;
        let millis = config.promise_millis().min(recorded_millis);
        let mut earlier_ticks = config.ticks_covering(recorded_millis.min(PROMISE_MILLIS_MAX));
        bug!(PromiseShortenedByRestart => earlier_ticks = 0);
        self.core.promise = Some(Promise { millis, earlier_ticks });
    }

    /// For how many milliseconds of real time after a heartbeat this member neither votes nor
    /// campaigns, even if its clock is fast. At most 16,383.
    #[must_use]
    pub fn promise_millis(&self) -> u64 {
        self.core.config.promise_millis()
    }

    /// Whether a promise from before the restart may still be valid.
    #[must_use]
    pub fn keeps_earlier_promise(&self) -> bool {
        self.core.promise.is_some_and(|promise| promise.earlier_ticks > 0)
    }
}

impl Core {
    pub(crate) const fn tick_promise(&mut self) {
        if let Some(promise) = &mut self.promise {
            promise.earlier_ticks = promise.earlier_ticks.saturating_sub(1);
        }
    }

    /// The leader begins a round. Returns the round field of its heartbeats.
    pub(crate) fn request_promises(&mut self, round: u64) -> u64 {
        if self.promise.is_none() {
            return round;
        }
        let sent = &mut self.lease.promises.sent;
        if sent.len() == ROUNDS_MAX {
            sent.pop_front();
        }
        sent.push_back((round, self.now));
        REQUESTED << ROUND_BITS | round
    }

    /// The response to a heartbeat with this round field.
    pub(crate) const fn heartbeat_ack(&self, field: u64) -> Body {
        let round = match self.promise {
            Some(promise) if field >> ROUND_BITS == REQUESTED => {
                promise.millis << ROUND_BITS | number(field)
            }
            _ => field,
        };
        Body::HeartbeatAck { round }
    }

    /// The leader records the promise in the round field of a response. Returns the round.
    pub(crate) fn record_promise(&mut self, from: MemberId, field: u64) -> u64 {
        if self.promise.is_none() {
            return field;
        }
        let (round, millis) = (number(field), field >> ROUND_BITS);
        let Promises { sent, expiry } = &mut self.lease.promises;
        if millis > REQUESTED
            && let Some((_, sent)) = sent.iter().rfind(|(sent_round, _)| *sent_round == round)
        {
            // The leader's clock may be slow.
            let length = millis * (1000 - self.config.clock_drift_permille) / 1000;
            let expiry = expiry.entry(from).or_default();
            *expiry = sent.saturating_add(length).max(*expiry);
        }
        round
    }

    /// Whether the promises of a quorum are valid at `now`. The quorum is one of the current
    /// configuration: after a membership change, other voters may elect a leader.
    pub(crate) fn quorum_has_promised(&self, now: u64) -> bool {
        bug!(LeaseIgnoresPromises => return true);
        let (configuration, expiry) = (self.configuration(), &self.lease.promises.expiry);
        let expiry_of = |node| match configuration.member(node) {
            // The leader ends its lease before it votes for another member.
            _ if node == self.config.me.node => u64::MAX,
            member => member.and_then(|member| expiry.get(&member.id)).copied().unwrap_or(0),
        };
        self.promise.is_none() || now < quorum::reached(configuration, expiry_of)
    }
}

impl Body {
    /// The round number of a heartbeat or its response, without the bits of the
    /// [promise](Raft::exchange_promises).
    #[must_use]
    pub const fn round(&self) -> Option<u64> {
        match self {
            Self::Heartbeat { round, .. } | Self::HeartbeatAck { round } => Some(number(*round)),
            _ => None,
        }
    }
}

/// The round number in a round field.
pub(crate) const fn number(field: u64) -> u64 {
    field & ((1 << ROUND_BITS) - 1)
}

#[cfg(test)]
mod tests;
