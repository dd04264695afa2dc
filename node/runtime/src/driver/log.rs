//! The log on disk, and the checks that it has lost nothing.

mod commit_hints;
pub(crate) mod entry_cache;
pub(crate) mod rollbacks;
pub(crate) mod space;
pub(crate) mod writer;

use crate::config::stop::Stop;
use crate::driver::context::Context;
use holm_raft_core::{Index, Metadata};
use rollbacks::RollbackDetector;
use writer::LogWriter;

pub(crate) struct Log {
    pub(crate) writer: LogWriter,
    pub(crate) rollbacks: RollbackDetector,
}

impl Log {
    /// Stores the Raft core's new metadata.
    pub(crate) fn save_metadata(&mut self, cx: &Context, metadata: Metadata) {
        self.writer.remove_expired_promises(cx, metadata.promise_millis);
        self.rollbacks.save_history(cx, metadata.history);
    }

    /// Checks the log, gives back its surplus space, and saves the commit index.
    pub(crate) fn advance(&mut self, cx: &Context, committed: Index, now: u64) -> Result<(), Stop> {
        self.writer.check()?;
        self.writer.adjust_files(cx, now);

        // A shrinking log needs an fsync without any write, and one that found the disk full is
        // retried. Each fsync saves the commit index, so only a pause needs a job of its own.
        self.writer.reset_hint_rate_limit();
        self.writer.start_sync(cx, committed);
        self.writer.sync_commit_hint(cx, committed);
        self.writer.write_commit_hint(cx, committed);

        self.writer.update_disk_status(cx, now);
        self.writer.name_deadline(cx, committed);
        Ok(())
    }
}
