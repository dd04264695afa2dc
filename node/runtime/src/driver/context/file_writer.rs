//! Saves a small file in the background, with one job in flight at a time.

use super::Context;
use crate::config::stop::Stop;
use crate::storage::is_disk_full;
use holm_wal::Job;
use std::io;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self};

/// The number of ticks before a save is retried on a full disk.
const RETRY_TICKS: u64 = 100;

#[derive(Debug, Default)]
pub(crate) struct FileWriter {
    /// The tick at which the next save is due.
    due_at: Option<u64>,
    in_flight: Option<oneshot::Receiver<io::Result<()>>>,
}

impl FileWriter {
    /// Records that the file's content has changed.
    pub(crate) fn request(&mut self) {
        self.due_at.get_or_insert(0);
    }

    /// Whether all requested saves are durable.
    pub(crate) const fn is_idle(&self) -> bool {
        self.due_at.is_none() && self.in_flight.is_none()
    }

    /// Polls the save in flight, and starts `job` if a save of the file `name` is due. A full disk
    /// causes a later retry, and any other error stops the member.
    pub(crate) fn advance(
        &mut self,
        cx: &Context,
        name: &str,
        job: impl FnOnce() -> Job,
    ) -> Result<(), Stop> {
        match self.in_flight.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return Ok(()),
            Some(Ok(Err(error))) if is_disk_full(&error) => {
                self.due_at = Some(cx.ticks() + RETRY_TICKS)
            }
            // A failed directory fsync also affects the log, and is reported only once.
            Some(Ok(Err(error))) => return Err(file_failure("writing", name, &error)),
            None | Some(Ok(Ok(())) | Err(TryRecvError::Closed)) => {}
        }
        self.in_flight = None;

        if self.due_at.take_if(|tick| cx.schedule.has_reached(*tick)).is_some() {
            self.in_flight = Some(cx.run_disk_job(job()));
        }
        Ok(())
    }
}

pub(crate) fn file_failure(action: &str, name: &str, error: &io::Error) -> Stop {
    Stop::Disk(format!("{action} the file `{name}` failed: {error}; check the disk, then restart"))
}
