//! The log time that has passed since the last entry.
//!
//! An idle leader writes nothing, so its successor would lose that time, and delay every expiry by
//! it. Each member therefore measures for how long the leader has outlasted its last entry. Both
//! ends of the measurement err towards less time, so no expiry is early.

use crate::mutation::bug;
use crate::protocol::raft::Core;
use crate::vocabulary::LogTime;

/// Starts over whenever the log gets a new last entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct IdleTime {
    /// The first clock reading after the entry, or 0 until then. The previous reading may be older
    /// than the entry itself.
    since: u64,
    millis: u64,
}

impl IdleTime {
    pub(crate) const fn on_clock_reading(&mut self, now: u64) {
        if self.since == 0 {
            self.since = now;
        }
    }
}

impl Core {
    /// Records that the current term still has its leader.
    pub(crate) fn extend_idle_time(&mut self) {
        // After an entry of an earlier term, the cluster had no leader for an unknown time.
        if self.idle_time.since > 0 && self.log.last().term == self.term {
            self.idle_time.millis = self.now - self.idle_time.since;
        }
    }

    /// Returns the log time from which a new leader continues. Clocks of members are unrelated.
    pub(crate) fn initial_log_time(&self) -> LogTime {
        bug!(LogTimeOfTheLeadersClock => return LogTime(self.now));
        LogTime(self.log.last_time().0.saturating_add(self.idle_time.millis))
    }
}
