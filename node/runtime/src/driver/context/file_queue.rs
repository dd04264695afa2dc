//! Saves the member's small files in the background, with one job in flight for each file.

use super::Context;
use crate::config::stop::Stop;
use crate::storage::is_disk_full;
use crate::storage::member_files::Update;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The number of ticks before a save is retried on a full disk.
const RETRY_TICKS: u64 = 100;

/// The updates that are not durable yet, by file. Components add them while they share the context.
#[derive(Default)]
pub(crate) struct FileQueue(RefCell<BTreeMap<&'static str, PendingFile>>);

#[derive(Default)]
struct PendingFile {
    in_flight: Option<(Update, oneshot::Receiver<io::Result<()>>)>,
    next: Option<Update>,
    /// The earliest tick for the next job.
    due_at: u64,
}

impl FileQueue {
    /// Queues `update`, in place of any that still waits for the same file.
    pub(crate) fn save(&self, update: Update) {
        let file = update.file();
        self.0.borrow_mut().entry(file).or_default().next = Some(update);
    }

    /// Whether all updates of `file` are durable.
    pub(crate) fn is_saved(&self, file: &str) -> bool {
        !self.0.borrow().contains_key(file)
    }

    /// Collects the finished jobs, and starts the due ones.
    pub(crate) fn advance(&self, cx: &Context) -> Result<(), Stop> {
        let mut files = self.0.borrow_mut();
        for file in files.values_mut() {
            file.poll(cx)?;
            file.start_if_due(cx);
        }

        files.retain(|_, file| file.in_flight.is_some() || file.next.is_some());
        Ok(())
    }
}

impl PendingFile {
    /// Collects the job's result. A full disk causes a retry, and any other error stops the member.
    fn poll(&mut self, cx: &Context) -> Result<(), Stop> {
        let Some((update, mut job)) = self.in_flight.take() else { return Ok(()) };
        match job.try_recv() {
            Err(TryRecvError::Empty) => self.in_flight = Some((update, job)),
            Ok(Ok(())) | Err(TryRecvError::Closed) => {}
            Ok(Err(error)) if is_disk_full(&error) => {
                self.next.get_or_insert(update);
                self.due_at = cx.ticks() + RETRY_TICKS;
            }
            // A failed directory fsync also affects the log, and is reported only once.
            Ok(Err(error)) => {
                let name = update.file();
                return Err(Stop::Disk(format!(
                    "writing the file `{name}` failed: {error}; check the disk, then restart"
                )));
            }
        }
        Ok(())
    }

    fn start_if_due(&mut self, cx: &Context) {
        if self.in_flight.is_some() {
            return;
        }
        let Some(update) = self.next.take_if(|_| cx.schedule.has_reached(self.due_at)) else {
            return;
        };

        let disk = Arc::clone(&cx.env.disk);
        let me = cx.me;
        let content = update.clone();
        let job = cx.run_disk_job(Box::new(move || content.write(&*disk, me)));
        self.in_flight = Some((update, job));
    }
}
