//! Decides when an unchanged message without a response is sent again, in case it was lost.
//!
//! A loss is most likely while links change. The pauses therefore start over after a change of the
//! message or of any link, and then grow so fast that an idle link carries next to nothing.

const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 600_000;
const PAUSE_FACTOR: u64 = 8;

/// All times are uptimes. The periodic housekeeping is frequent enough, so none is a deadline.
#[derive(Default)]
pub(super) struct Repetition {
    /// The transport's count of changed links at the previous turn.
    link_changes: u64,
    pause_ms: u64,
    due_at_ms: u64,
}

impl Repetition {
    /// Records that the message has changed.
    pub(super) const fn restart(&mut self, now_ms: u64) {
        self.pause_ms = PAUSE_MS_MIN;
        self.due_at_ms = now_ms + PAUSE_MS_MIN;
    }

    /// Returns whether a repetition is due, and if so schedules the next one.
    pub(super) fn take_turn(&mut self, link_changes: u64, now_ms: u64) -> bool {
        // A link that keeps changing must not postpone the repetition.
        if std::mem::replace(&mut self.link_changes, link_changes) != link_changes {
            self.pause_ms = PAUSE_MS_MIN;
            self.due_at_ms = self.due_at_ms.min(now_ms + PAUSE_MS_MIN);
        }

        let is_due = now_ms >= self.due_at_ms;
        if is_due {
            self.pause_ms = (self.pause_ms * PAUSE_FACTOR).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
            self.due_at_ms = now_ms + self.pause_ms;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_until_a_link_changes() {
        let mut repetition = Repetition::default();
        repetition.restart(0);

        let is_due =
            |second: &u64| repetition.take_turn(u64::from(*second >= 1_500), second * 1_000);
        let seconds: Vec<u64> = (0..1_550).filter(is_due).collect();
        assert_eq!(seconds, [1, 9, 73, 585, 1_185, 1_501, 1_509]);
    }
}
