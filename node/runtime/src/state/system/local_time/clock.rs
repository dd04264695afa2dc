//! [`LocalClock`], which measures local time with the monotonic clock while the member runs, and
//! with the wall clock across a restart.

use super::{LocalMs, TOLERANCE_MS};
use crate::config::environment::Clock;
use crate::config::time::{PLAUSIBLE_FROM, millis};
use holm_raft_core::bug;
use serde::{Deserialize, Serialize};

/// The local time and the wall-clock time of one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(super) local_ms: LocalMs,
    /// `None` if the wall clock was evidently wrong.
    pub(super) wall_ms: Option<LocalMs>,
}

impl Reading {
    /// Whether the wall clock was set between the two readings.
    pub(crate) fn has_wall_clock_step(self, other: Self) -> bool {
        match (self.wall_offset(), other.wall_offset()) {
            (Some(offset), Some(other)) => (offset - other).abs() > TOLERANCE_MS,
            (offset, other) => offset != other,
        }
    }

    fn wall_offset(self) -> Option<LocalMs> {
        Some(self.wall_ms? - self.local_ms)
    }
}

/// Converts the monotonic time of this process to local time.
#[derive(Clone, Copy, Default)]
pub(crate) struct LocalClock {
    offset: LocalMs,
}

impl LocalClock {
    /// Continues from the reading that an earlier process has saved. Also returns whether the time
    /// since is known, which it is not if the wall clock is evidently wrong, or has gone back.
    pub(crate) fn resume(clock: &dyn Clock, saved: Reading) -> (Self, bool) {
        let walls = wall_ms(clock).zip(saved.wall_ms);
        let mut gap = walls.map(|(now, then)| now - then).filter(|gap| *gap >= 0);
        bug!(TimeWithoutPowerIgnored => gap = gap.map(|_| 0));

        let local_ms = saved.local_ms + gap.unwrap_or(0);
        (Self { offset: local_ms - LocalMs::from(clock.now()) }, gap.is_some())
    }

    pub(crate) fn at(self, monotonic_ms: u64) -> LocalMs {
        self.offset + LocalMs::from(monotonic_ms)
    }

    pub(crate) fn read(self, clock: &dyn Clock) -> Reading {
        Reading { local_ms: self.at(clock.now()), wall_ms: wall_ms(clock) }
    }
}

fn wall_ms(clock: &dyn Clock) -> Option<LocalMs> {
    let wall_time = clock.wall_time();
    (wall_time >= PLAUSIBLE_FROM).then(|| millis(wall_time).into())
}
