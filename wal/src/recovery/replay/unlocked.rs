//! Replay without the directory's lock, while a writer may be changing the log.
//!
//! A single replay can mistake the writer's work for corruption in three ways:
//!
//! - The replay reaches the end of the log, and then finds proof that later records are durable.
//!   Such proof counts only against the next attempt, which reads those records after the proof.
//!   Appends therefore cost one more attempt, however fast they come.
//! - A segment is recycled while it is read, and seems to end early. Segments lose their names
//!   before their contents, oldest first, so an attempt counts only if the segment in which it
//!   ended still exists afterwards.
//! - A listed file is gone, or has a new header. The next attempt does not list that file, so an
//!   error counts only if it occurs twice in a row.

use crate::disk::Disk;
use crate::error::Error;
use crate::recovery::replay::{Replay, ReplayMode};
use std::io::{self, ErrorKind};

/// The maximum number of replays of a log whose segments keep being removed during the replay.
const ATTEMPTS_MAX: usize = 64;

impl Replay {
    /// Replays and validates a log that may be in use. The result includes every record that was
    /// durable before the call.
    ///
    /// # Errors
    /// As for [`run`](Self::run) and [`validate`](Self::validate). [`Error::Io`] of the kind
    /// `ResourceBusy` if no attempt was conclusive.
    pub(crate) fn run_unlocked(disk: &dyn Disk) -> Result<Self, Error> {
        let mut proven_end = None;
        let mut previous_failure = None;

        for _ in 0..ATTEMPTS_MAX {
            let error = match Self::attempt(disk, &mut proven_end) {
                Ok(replay) => return Ok(replay),
                Err(error) => error,
            };

            // `Error` has no `PartialEq`, but its `Debug` output includes every field.
            let failure = Some(format!("{error:?}"));
            if failure == previous_failure {
                return Err(error);
            }
            previous_failure = failure;
        }

        let reason = "the writer removes segments faster than they can be read; try again";
        Err(Error::io("reading", "the log")(io::Error::new(ErrorKind::ResourceBusy, reason)))
    }

    /// Replays and validates the log once. `proven_end` carries the position up to which the log is
    /// known to be durable from one attempt to the next.
    fn attempt(disk: &dyn Disk, proven_end: &mut Option<u64>) -> Result<Self, Error> {
        let names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        let mut replay = Self::run(disk, &names, ReplayMode::All)?;

        // A segment that still has its name was not recycled during the replay.
        let last_segment = replay.segments.back().ok_or(Error::Absent)?;
        let name = last_segment.name();
        disk.open(&name).map_err(Error::io("opening", &name))?;

        // If only new proof points beyond the replayed records, the log has grown meanwhile.
        let end = last_segment.end();
        let has_proven_records = proven_end.is_some_and(|position| position <= end);
        if has_proven_records && replay.durable_end > end {
            replay.stop = None;
        }
        *proven_end = Some(replay.durable_end);

        replay.validate()?;
        Ok(replay)
    }
}
