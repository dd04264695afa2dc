//! The date and the author of an action, and the judgement of the dates.

use holm_runtime::EntryNote;
use holm_runtime::config::time::PLAUSIBLE_FROM;
use holm_runtime::store::actions::{Action, EXPIRE};
use serde::{Serialize, Serializer};
use std::fmt;
use std::time::{Duration, SystemTime};

/// The difference between two clocks that causes no doubt.
const TOLERANCE: Duration = Duration::from_secs(60);

/// When and by whom an action was requested.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Origin<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) date: Option<Date>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) doubtful_date: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) author: Option<&'a str>,
    /// The member that has accepted the request.
    pub(super) via: u64,
}

impl Origin<'_> {
    /// A key expires at whichever entry comes next, whose author has no part in that.
    pub(super) fn of_action(self, action: &Action) -> Self {
        Self { author: self.author.filter(|_| action.kind != EXPIRE), ..self }
    }
}

/// A time that is shown as in RFC 3339, in UTC.
#[derive(Clone, Copy)]
pub(super) struct Date(SystemTime);

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_rfc3339_seconds(self.0).fmt(f)
    }
}

impl Serialize for Date {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Compares each date with the present, and with the dates of the earlier entries.
pub(super) struct Calendar {
    /// `None` if this machine's clock is evidently wrong.
    now: Option<SystemTime>,
    /// The latest date so far that is not in the future.
    latest: SystemTime,
}

impl Calendar {
    pub(super) fn new(now: SystemTime) -> Self {
        let now = Some(now).filter(|now| *now >= SystemTime::UNIX_EPOCH + PLAUSIBLE_FROM);
        Self { now, latest: SystemTime::UNIX_EPOCH }
    }

    /// Describes the note of the next entry. A doubtful date is marked, and never corrected.
    pub(super) fn judge<'a>(&mut self, note: &'a EntryNote) -> Origin<'a> {
        let doubtful_date = note.date.is_some_and(|date| !self.admit(date));
        let author = note.author.as_deref();
        Origin { date: note.date.map(Date), doubtful_date, author, via: note.member }
    }

    fn admit(&mut self, date: SystemTime) -> bool {
        // A date in the future must not cast doubt on all that follow.
        if self.now.is_some_and(|now| date > now + TOLERANCE) {
            return false;
        }

        self.latest = self.latest.max(date);
        date + TOLERANCE >= self.latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_is_doubtful_in_the_future_or_before_an_earlier_one() {
        let at = |seconds| SystemTime::UNIX_EPOCH + PLAUSIBLE_FROM + Duration::from_secs(seconds);
        let mut calendar = Calendar::new(at(1_000));
        let verdicts = [500, 440, 439, 1_061, 501, 1_060].map(|date| calendar.admit(at(date)));
        assert_eq!(verdicts, [true, true, false, false, true, true]);

        assert!(Calendar::new(SystemTime::UNIX_EPOCH).admit(at(0)), "the reader's clock is wrong");
    }
}
