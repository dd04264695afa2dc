//! Notices a mark that is written while the member runs. On Kubernetes, only a running pod gives
//! the operator access to its volume.

use crate::driver::context::Context;
use crate::storage::mark;
use holm_raft_core::bug;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The time between two looks at the storage.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct MarkWatcher {
    /// The look in progress, which succeeds if it finds the mark.
    job: Option<oneshot::Receiver<io::Result<()>>>,
    /// The earliest tick of the next look.
    due_at: u64,
}

impl MarkWatcher {
    /// Returns whether the mark has appeared. A failed look is repeated like one without a result.
    pub(super) fn poll(&mut self, cx: &Context) -> bool {
        bug!(MarkOverlooked => return false);
        match self.job.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Ok(Ok(()))) => return true,
            Some(Err(TryRecvError::Empty)) => return false,
            _ => self.job = None,
        }

        if cx.schedule.has_reached(self.due_at) {
            self.due_at = cx.schedule.tick_after(POLL_INTERVAL);

            let disk = Arc::clone(&cx.env.disk);
            let look = move || {
                if mark::is_present(&*disk)? { Ok(()) } else { Err(ErrorKind::NotFound.into()) }
            };
            self.job = Some(cx.run_disk_job(Box::new(look)));
        }
        false
    }
}
