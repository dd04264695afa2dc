//! [`SlowStart`]: how much a leader sends at once after a loss on a congested link.
//!
//! A follower discards all that follows a lost message. If the leader repeated its whole window, a
//! link that loses frames often would carry little else than data for the follower to discard.

/// Limits a window to what the follower has acknowledged since the last loss, so that the window
/// grows exponentially, as in TCP. The owner chooses the unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SlowStart {
    /// This stays set, because the small window itself may end the congestion.
    was_congested: bool,
    /// The amount since the last loss, if there was one.
    acknowledged: Option<u64>,
}

impl SlowStart {
    pub(crate) const UNLIMITED: Self = Self { was_congested: false, acknowledged: None };

    pub(crate) const fn on_congestion(&mut self) {
        self.was_congested = true;
    }

    /// Closes the window, unless the link has always had capacity to spare for a repetition.
    pub(crate) const fn on_loss(&mut self) {
        if self.was_congested {
            self.acknowledged = Some(0);
        }
    }

    pub(crate) const fn on_acknowledged(&mut self, amount: u64) {
        if let Some(acknowledged) = &mut self.acknowledged {
            *acknowledged = acknowledged.saturating_add(amount);
        }
    }

    pub(crate) const fn is_active(self) -> bool {
        self.acknowledged.is_some()
    }

    /// Returns the usable part of `window`, which is at least one unit.
    pub(crate) fn limit(self, window: u64) -> u64 {
        self.acknowledged.map_or(window, |acknowledged| window.min(acknowledged.max(1)))
    }
}
