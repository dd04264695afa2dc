//! [`Contact`]: when a member last knew that its state was current.
//!
//! An entry proves nothing, because it may have been committed long ago. The proof is a
//! *confirmation*: a linearizable read, which shows the state to be current as of the read's start.

use super::{LocalMs, TOLERANCE_MS};
use holm_raft_core::LogTime;
use serde::{Deserialize, Serialize};

/// The longest time between two confirmations of a member that is not isolated.
const CONFIRMATION_GAP_MS_MAX: LocalMs = 90_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contact {
    /// The origin as of the latest confirmation. `None` until an entry is applied.
    origin: Option<LocalMs>,
    /// The state has every entry that was committed before this time. `None` if that is unknown.
    current_at: Option<LocalMs>,
    /// The number of isolations that a confirmation has ended.
    isolations: u32,
    /// Whether this process has had a confirmation.
    #[serde(skip)]
    is_confirmed: bool,
}

impl Contact {
    pub(crate) const fn origin(&self) -> Option<LocalMs> {
        self.origin
    }

    pub(crate) const fn isolations(&self) -> u32 {
        self.isolations
    }

    pub(crate) const fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Returns the time for which the member may have missed entries.
    pub(crate) fn staleness_ms(&self, now: LocalMs) -> LocalMs {
        self.current_at.map_or(LocalMs::MAX, |current_at| now - current_at)
    }

    /// Records that the time since the latest confirmation can't be measured.
    pub(crate) const fn forget_confirmation(&mut self) {
        self.current_at = None;
    }

    /// Records that an entry with this log `time` was applied `now`.
    pub(crate) fn on_applied(&mut self, time: LogTime, now: LocalMs) {
        // Confirmations are not saved. After a restart, the log times of the entries stand in for
        // them, unless an entry seems to be from the future, which shows the clock to be behind.
        if !self.is_confirmed
            && let Some((origin, current_at)) = self.origin.zip(self.current_at)
        {
            let appended_at = origin + LocalMs::from(time.0);
            let is_clock_behind = appended_at > now + TOLERANCE_MS;
            self.current_at =
                (!is_clock_behind).then(|| current_at.max(appended_at - TOLERANCE_MS));
        }

        // No entry is applied before it is appended.
        let origin_max = now - LocalMs::from(time.0);
        self.origin = Some(self.origin.map_or(origin_max, |origin| origin.min(origin_max)));
    }

    /// Records a confirmation that began at `started_at`. The last entry has this log `time`.
    pub(crate) fn confirm(&mut self, started_at: LocalMs, applied_at: LocalMs, time: LogTime) {
        if self.staleness_ms(started_at.max(applied_at)) > CONFIRMATION_GAP_MS_MAX {
            self.isolations = self.isolations.wrapping_add(1);
        }
        self.current_at = self.current_at.max(Some(started_at));
        self.is_confirmed = true;

        // Log time has stood still if even the newest entry is late.
        let origin = started_at.min(applied_at) - LocalMs::from(time.0);
        if self.origin.is_none_or(|earlier| origin > earlier + TOLERANCE_MS) {
            self.origin = Some(origin);
        }
    }

    pub(crate) fn has_other_origin(&self, other: &Self) -> bool {
        let origins = self.origin.zip(other.origin);
        origins.is_none_or(|(origin, other)| (origin - other).abs() > TOLERANCE_MS)
    }

    /// Forgets all measurements, because no credential depends on them.
    pub(crate) fn reset(&mut self) {
        *self = Self { isolations: self.isolations, ..Self::default() };
    }
}
