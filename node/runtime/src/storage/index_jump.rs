//! Chooses the index and the term at which the log continues after a restore or a recovery.
//!
//! Clients may hold log indexes, fencing tokens and revisions from the lost part of the log, or
//! from an earlier restore of the same backup. New numbers must exceed those, but no storage
//! records them. The log therefore continues at an index derived from the wall-clock time in
//! microseconds. That index exceeds all earlier ones, provided that the cluster has averaged fewer
//! than a million changes per second.

use crate::config::time::PLAUSIBLE_FROM;
use holm_raft_core::{EntryId, Index, Term, bug};
use std::time::Duration;

/// The offset that is added to the wall-clock time in microseconds to get a log index. Even with a
/// clock at 1970, the indexes below the offset remain for a cluster that was never restored. If the
/// clock is unusable, the index jumps by at least this amount instead.
const STEP: u64 = 1 << 40;
/// After a restore, the log continues at an index computed from the wall clock, so that no index
/// repeats. This limit on that index corresponds to the year 2112. A later time indicates a wrong
/// clock, and would leave too few indexes for future entries.
const CLOCK_MAX: u64 = 1 << 52;
/// The highest first index of an epoch. It leaves 2⁴⁴ indexes below 2⁵³, the limit up to which JSON
/// numbers (doubles) are exact.
const INDEX_MAX: u64 = (1 << 53) - (1 << 44);

/// Returns the id of the entry after which the log continues in a new epoch, given the highest term
/// and index that are still known. Terms are fencing tokens too, so the term jumps to the same
/// number as the index. Returns `None` if the range is exhausted.
pub(super) fn first_entry_of_epoch(
    term: Term,
    last: Index,
    wall_time: Duration,
) -> Option<EntryId> {
    let index = first_index_of_epoch(last.max(Index(term.0)), wall_time)?;
    bug!(NoTermJump => return Some(EntryId::new(term.next(), index)));
    Some(EntryId::new(Term(index.0), index))
}

/// Whether an entry that a peer has chosen is in the range of [`first_entry_of_epoch`].
pub(crate) fn may_start_epoch(entry: EntryId) -> bool {
    [entry.term.0, entry.index.0].iter().all(|number| (1..=INDEX_MAX).contains(number))
}

/// Returns the index at which the log continues after a restore or a disaster recovery (a new
/// epoch). The index must exceed all indexes of the lost history, so it is derived from
/// `wall_time`, the time since 1970. `last` is the last index that is still known. Returns `None`
/// if the index range is exhausted.
fn first_index_of_epoch(last: Index, wall_time: Duration) -> Option<Index> {
    bug!(NoIndexJump => return Some(last.next()));
    bug!(IndexJumpIgnoresClock => return Some(Index(last.0 + STEP)));

    // If the clock is usable, take its index as it is, even if that is only slightly above `last`.
    // Enforcing a minimum distance could put the index ahead of the clock, and a later restore of
    // an older backup would then start below that index.
    let index = index_from_clock(last, wall_time).unwrap_or_else(|| {
        // Even a wrong clock gives two restores of one backup different indexes.
        let offset = u64::try_from(wall_time.as_micros() % u128::from(STEP)).expect("below STEP");
        last.0.saturating_add(STEP + offset)
    });
    (index <= INDEX_MAX).then_some(Index(index))
}

/// Derives a log index from the wall clock: the microseconds since 1970, plus the fixed offset
/// `STEP`. Returns `None` if that index is not above `last`, the log's last index, or if the clock
/// is implausibly far ahead.
fn index_from_clock(last: Index, wall_time: Duration) -> Option<u64> {
    let index = u64::try_from(wall_time.as_micros()).ok()?.checked_add(STEP)?;
    (last.0 < index && index <= CLOCK_MAX).then_some(index)
}

/// Returns a warning for the operator if the wall clock is evidently wrong, or was ahead during an
/// earlier restore or recovery.
#[must_use]
pub fn clock_warning(last: Index, wall_time: Duration) -> Option<&'static str> {
    (wall_time < PLAUSIBLE_FROM || index_from_clock(last, wall_time).is_none()).then_some(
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

    fn next(last: u64, wall_time: Duration) -> u64 {
        first_index_of_epoch(Index(last), wall_time).unwrap().0
    }

    #[test]
    fn index_grows_with_correct_clock() {
        let (mut backups, mut issued) = (vec![9], 1_000_000);
        for (round, backup) in (1..).zip([0, 0, 2, 2, 1, 0, 6, 3]) {
            let wall_time = NOW + SECOND * round;
            assert_eq!(clock_warning(Index(backups[backup]), wall_time), None);
            let index = next(backups[backup], wall_time);
            assert!(index > issued, "round {round}");
            backups.push(index + 10);
            issued = index + 999_999;
        }
    }

    #[test]
    fn index_jumps_with_wrong_clock() {
        let restored = next(9, NOW);
        for (last, wall_time) in [
            (9, SECOND),
            (9, YEAR * 8_000),
            (restored, Duration::ZERO),
            (restored, NOW - YEAR),
            (restored, YEAR * 8_000),
        ] {
            let (first, second) = (next(last, wall_time), next(last, wall_time + SECOND));
            assert!(first >= last + STEP && second == first + 1_000_000, "{last} at {wall_time:?}");
            assert!(second < CLOCK_MAX && clock_warning(Index(last), wall_time).is_some());
        }
    }

    #[test]
    fn term_jumps_above_known_term_and_earlier_restore() {
        for known in [3, next(9, NOW + YEAR)] {
            let term = |time| first_entry_of_epoch(Term(known), Index(9), time).unwrap().term.0;
            assert!(term(NOW) >= known + STEP && term(NOW + SECOND) == term(NOW) + 1_000_000);
        }
    }

    #[test]
    fn repeated_jumps_stay_below_2_pow_53() {
        let jump = |last: &Index| first_index_of_epoch(*last, Duration::MAX);
        let all: Vec<_> = std::iter::successors(Some(Index(CLOCK_MAX)), jump).collect();
        assert!(all.len() > 2_000 && all.iter().all(|index| index.0 < 1 << 53));
        assert_eq!(first_index_of_epoch(Index(u64::MAX), NOW), None);
    }
}
