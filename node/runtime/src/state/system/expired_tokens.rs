//! [`ExpiredTokens`], which keeps a session token expired when a member's estimate of the log time
//! goes back.
//!
//! That happens during a catch-up, after a restart, and when a leader ends an outage. Keeping the
//! higher estimate for all tokens would refuse those that are issued afterwards.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The number of single tokens that a member remembers. It forgets the earliest expiry first.
const REFUSALS_MAX: usize = 1024;

/// A token, with its times in milliseconds of log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct DatedToken {
    pub(crate) expires: u64,
    pub(crate) issued: u64,
    /// A random number, because a token from after an outage can have the same times.
    pub(crate) id: u64,
}

/// The tokens that have expired by this member's clock, but perhaps not by its log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExpiredTokens {
    /// The tokens that were issued before an isolation, and had expired by its end.
    issued_before: u64,
    expired_by: u64,
    /// Other tokens that the member has refused.
    refusals: BTreeSet<DatedToken>,
}

impl ExpiredTokens {
    pub(super) fn contains(&self, token: DatedToken) -> bool {
        (token.issued < self.issued_before && token.expires <= self.expired_by)
            || self.refusals.contains(&token)
    }

    /// Records an isolation that began at the log time `start`, and has reached the `estimate`.
    pub(super) fn record_isolation(&mut self, start: u64, estimate: u64) {
        // A higher estimate of an earlier isolation does not apply to the tokens issued since.
        if estimate >= self.expired_by {
            self.issued_before = self.issued_before.max(start);
            self.expired_by = estimate;
        }
    }

    /// Records a refusal, and forgets the tokens that had expired by the log time `settled`.
    pub(super) fn record_refusal(&mut self, token: DatedToken, settled: u64) {
        self.refusals.insert(token);
        while let Some(first) = self.refusals.first()
            && (first.expires <= settled || self.refusals.len() > REFUSALS_MAX)
        {
            self.refusals.pop_first();
        }
    }
}
