//! The driver's task: `spawn` runs the driver and reports why it stopped, even if the driver panics
//! or the runtime drops the task.

use super::Driver;
use crate::cluster::status::Status;
use crate::config::stop::Stop;
use crate::storage::tracked::Tracked;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::watch;

/// Runs the driver on a new task. `stopped` receives the reason once the disk is closed.
pub(super) fn spawn(driver: Driver, disk: Arc<Tracked>, stopped: watch::Sender<Option<Stop>>) {
    // Created outside the task, which may be dropped before its first poll.
    let report = StopReport { status: driver.status.clone(), stopped, stop: None, polling: false };
    tokio::task::spawn(async move {
        // Declared first, so dropped after the driver.
        let mut report = report;
        let mut run = pin!(driver.run());
        let run = poll_fn(|cx| {
            report.polling = true;
            let poll = run.as_mut().poll(cx);
            report.polling = false;
            poll
        });
        report.stop = Some(run.await);
        disk.idle().await;
        // This is the last reference, so the disk is closed here.
        drop(disk);
    });
}

/// Reports the stop to the node's handles when it is dropped.
struct StopReport {
    status: watch::Sender<Status>,
    stopped: watch::Sender<Option<Stop>>,
    /// The driver's result, once the driver has returned.
    stop: Option<Stop>,
    /// Whether the driver is being polled. Only a panic leaves this set.
    polling: bool,
}

impl Drop for StopReport {
    fn drop(&mut self) {
        let stop = self.stop.take().unwrap_or_else(|| {
            let (stop, why) = if self.polling {
                let why = "the driver panicked; see its message";
                (Stop::Fault(why.into()), why)
            } else {
                (Stop::Shutdown, "its tokio runtime was shut down")
            };
            self.status.send_modify(|status| {
                (status.role, status.leader) = ("stopped".into(), None);
                status.stopped.get_or_insert_with(|| why.into());
            });
            stop
        });
        self.stopped.send_replace(Some(stop));
    }
}
