//! [`Raft::start`]: the constructor.

use crate::interface::stored::{Metadata, Stored};
use crate::mutation::bug;
use crate::protocol::outbox::IssuedMetadata;
use crate::protocol::raft::Raft;
use crate::vocabulary::{Config, ConfigError};

impl Raft {
    /// Creates a follower from its stored state.
    ///
    /// # Errors
    /// Fails if the settings are invalid.
    ///
    /// # Panics
    /// Panics if `stored.log` is inconsistent, which means that the log is corrupt.
    pub fn start(config: Config, stored: Stored) -> Result<Self, ConfigError> {
        let Stored { log, metadata, committed, lost } = stored;
        let mut raft = Self::restore(config, log)?;

        // A committed entry can prove that the loss was repaired before, so those come first.
        for last in committed {
            raft.restore_commit(last);
        }
        raft.begin_repair(lost);

        raft.restore_metadata(metadata);
        Ok(raft)
    }

    fn restore_metadata(&mut self, mut metadata: Metadata) {
        bug!(StoredHistoryIgnored => metadata.history.clear());
        bug!(StoredAlarmIgnored => metadata.has_diverged = false; metadata.rollback = None);
        let Metadata { promise_millis, history, has_diverged, rollback } = metadata;

        self.restore_promise(promise_millis);
        self.core.exchange.restore_history(&history);
        self.core.discard_stale_history();
        self.core.infer_leaderships();

        // The peer that revealed a fault may be gone, so an alarm outlasts the restart.
        if has_diverged {
            self.core.exchange.restore_divergence();
        }
        if let Some(rollback) = rollback {
            self.core.restore_rollback(rollback);
        }

        let is_withdrawn = self.core.is_withdrawn();
        self.core.issued_metadata = IssuedMetadata { promise_millis, is_withdrawn };
    }
}
