//! The index at which the log continues after a restore or a recovery: `next_index`.
//!
//! Clients may hold indexes, fencing tokens and revisions from the lost part of the history, or
//! from an earlier restore of the same backup. No storage records those numbers, so the wall clock
//! bounds them: a new epoch starts at the current time in microseconds, and a cluster that averages
//! fewer than a million changes a second never overtakes that clock.

use holm_raft_core::{Index, bug};
use std::time::Duration;

/// Added to the clock, so that even a clock at 1970 leaves a range for a cluster's first epoch.
/// Also the minimum jump if the clock is unusable.
const STEP: u64 = 1 << 40;
/// A clock beyond this, in the year 2112, is wrong. Following it would use up the numbers.
const CLOCK_MAX: u64 = 1 << 52;
/// Leaves an epoch 2⁴⁴ numbers below 2⁵³, up to which a double, as in JSON, is exact.
const INDEX_MAX: u64 = (1 << 53) - (1 << 44);
/// The start of 2025, before any release.
const PLAUSIBLE_FROM: Duration = Duration::from_secs(1_735_689_600);

/// The first index of the epoch after the one that is known up to `last`. `wall` is the time since
/// 1970. `None` if the numbers are exhausted.
pub(super) fn next_index(last: Index, wall: Duration) -> Option<Index> {
    bug!(NoIndexJump => return Some(last.next()));
    bug!(IndexJumpIgnoresClock => return Some(Index(last.0 + STEP)));
    // No minimum step applies to a usable clock: it would put the index ahead of the clock, and a
    // later restore of an older backup would fall below it.
    let index = by_clock(last, wall).unwrap_or_else(|| {
        // Even a wrong clock separates two restores of one backup.
        let offset = u64::try_from(wall.as_micros() % u128::from(STEP)).expect("below STEP");
        last.0.saturating_add(STEP + offset)
    });
    (index <= INDEX_MAX).then_some(Index(index))
}

/// The index for this time; `None` if the clock is behind the log, or too far ahead.
fn by_clock(last: Index, wall: Duration) -> Option<u64> {
    let index = u64::try_from(wall.as_micros()).ok()?.checked_add(STEP)?;
    (last.0 < index && index <= CLOCK_MAX).then_some(index)
}

/// A warning for the operator, if the clock is evidently wrong or was wrong at an earlier jump.
#[must_use]
pub fn clock_warning(last: Index, wall: Duration) -> Option<&'static str> {
    (wall < PLAUSIBLE_FROM || by_clock(last, wall).is_none()).then_some(
        "this machine's clock is wrong, or a clock was ahead at an earlier restore or recovery. \
         Revisions and fencing tokens will exceed those of the cluster that this data is from, but \
         perhaps not those of another restore",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: Duration = Duration::from_secs(365 * 86_400);
    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const SECOND: Duration = Duration::from_secs(1);

    fn next(last: u64, wall: Duration) -> u64 {
        next_index(Index(last), wall).unwrap().0
    }

    #[test]
    fn next_index_correct_clock_grows_whichever_backup_is_restored() {
        let (mut backups, mut issued) = (vec![9], 1_000_000);
        for (round, backup) in (1..).zip([0, 0, 2, 2, 1, 0, 6, 3]) {
            let wall = NOW + SECOND * round;
            assert_eq!(clock_warning(Index(backups[backup]), wall), None);
            let index = next(backups[backup], wall);
            assert!(index > issued, "round {round}");
            backups.push(index + 10);
            issued = index + 999_999;
        }
    }

    #[test]
    fn next_index_wrong_clock_jumps_and_separates_two_restores() {
        let restored = next(9, NOW);
        for (last, wall) in [
            (9, SECOND),
            (9, YEAR * 8_000),
            (restored, Duration::ZERO),
            (restored, NOW - YEAR),
            (restored, YEAR * 8_000),
        ] {
            let (first, second) = (next(last, wall), next(last, wall + SECOND));
            assert!(first >= last + STEP && second == first + 1_000_000, "{last} at {wall:?}");
            assert!(second < CLOCK_MAX && clock_warning(Index(last), wall).is_some());
        }
    }

    #[test]
    fn next_index_repeated_stays_below_2_pow_53() {
        let jump = |last: &Index| next_index(*last, Duration::MAX);
        let all: Vec<_> = std::iter::successors(Some(Index(CLOCK_MAX)), jump).collect();
        assert!(all.len() > 2_000 && all.iter().all(|index| index.0 < 1 << 53));
        assert_eq!(next_index(Index(u64::MAX), NOW), None);
    }
}
